//! Writes verdicts as Markdown, for a CI job summary or a comment, and comparisons of runs as a
//! table.

use super::fate::Fate;
use super::html::{Compared, rows, titles};
use super::story::Story;
use super::witness;
use super::words;
use crate::scenario::folder::read::{Folder, Outcome};

/// Escapes text so that it cannot end a table cell or start an HTML tag.
fn cell(text: &str) -> String {
    let text = text.replace('\\', "\\\\").replace('|', "\\|");
    let text = text.replace('<', "&lt;");
    text.replace(['\n', '\r'], " ")
}

/// Formats text as inline code.
fn code(text: &str) -> String {
    if text.contains('`') {
        format!("`` {text} ``")
    } else {
        format!("`{text}`")
    }
}

/// Renders a table of the runs, followed by the details of each run that did not pass.
#[must_use]
pub fn markdown(folders: &[Folder]) -> String {
    let mut text = String::from(
        "| verdict | scenario | seed | server | longest write pause | reason |\n\
         |---|---|---|---|---|---|\n",
    );
    for folder in folders {
        let run = &folder.run;
        let load = run.load.as_ref();
        let gap = load.map_or("–".to_owned(), |load| {
            format!("{:.0} ms", load.longest_gap_ms)
        });
        let mark = match run.outcome {
            Outcome::Pass => "✅",
            Outcome::Inconclusive => "⚪",
            _ => "❌",
        };
        text.push_str(&format!(
            "| {mark} {} | {} | {} | {} | {gap} | {} |\n",
            run.title(),
            cell(&run.name),
            cell(&run.seed),
            cell(&run.server),
            cell(&run.message),
        ));
    }
    for folder in folders {
        if folder.run.outcome != Outcome::Pass {
            text.push_str(&one(folder));
        }
    }
    text
}

/// Renders the details of a run that did not pass.
fn one(folder: &Folder) -> String {
    let run = &folder.run;
    let mut text = format!(
        "\n### {}: {} ({})\n\n",
        run.title(),
        cell(&run.name),
        run.seed
    );
    if !run.rule.is_empty() {
        text.push_str(&format!("**{}** ", cell(&run.rule)));
    }
    text.push_str(&format!("{}\n\n", cell(&run.message)));
    if let Some(meaning) = words::meaning(&run.rule) {
        text.push_str(&format!("Guarantee: {}\n\n", meaning.promise));
    }
    if let Some(cause) = Fate::of(folder, &Story::of(folder)).cause() {
        text.push_str(&format!("Cause: {}.\n\n", cell(cause)));
    }
    let proofs = witness::of_run(run, &folder.load);
    for proof in &proofs {
        text.push_str(&format!("- {}\n", code(&proof.line())));
    }
    for missed in run.expects.iter().filter(|expect| !expect.ok) {
        text.push_str(&format!(
            "- {}: expected {}, got {}\n",
            cell(&words::expectation(&missed.what)),
            cell(&words::amount(&missed.wanted)),
            cell(&words::amount(&missed.got))
        ));
    }
    for (word, command) in [("Reproduce", &run.repro), ("Minimize", &run.shrink)] {
        if !command.is_empty() {
            text.push_str(&format!("\n{word}: {}\n", code(command)));
        }
    }
    text
}

/// Returns the titles of the runs and the rows of their comparison.
#[must_use]
pub fn comparison(folders: &[Folder]) -> (Vec<String>, Vec<Compared>) {
    let stories: Vec<Story> = folders.iter().map(Story::of).collect();
    (titles(folders), rows(folders, &stories))
}

/// Renders the comparison of several runs as a Markdown table.
#[must_use]
pub fn compared(folders: &[Folder]) -> String {
    let (titles, rows) = comparison(folders);
    let titles: Vec<String> = titles.iter().map(|title| cell(title)).collect();
    let mut text = format!("| | {} |\n|---|", titles.join(" | "));
    text.push_str(&"---|".repeat(folders.len()));
    text.push('\n');
    for row in rows {
        let cells: Vec<String> = row.cells.iter().map(|text| cell(text)).collect();
        text.push_str(&format!(
            "| {} | {} |\n",
            cell(&row.title),
            cells.join(" | ")
        ));
    }
    text
}
