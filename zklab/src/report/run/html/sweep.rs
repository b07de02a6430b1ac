//! The report of a sweep: its failures, with links to the reports of the cases.

use std::path::{Path, PathBuf};

use zklab_base::time_text::format_ms;
use zklab_net::traffic::count_noun;
use zklab_scenario::apptest::sweep::{FailedRun, SweepOutcome};

use crate::output::markup::Markup;
use crate::output::page;
use crate::report::run::EXACT_VERDICT_ADVICE;

/// The manual's page on known bugs and their fixes.
const MANUAL_PAGE: &str = "docs/lab/application-bugs.md";

/// Renders the report. Its links are relative to the parent of the run directories.
pub(in crate::report::run) fn page(outcome: &SweepOutcome) -> String {
    let mut page = Markup::default();
    page::begin(&mut page, "Sweep", "");
    page.element("h1", &[], "Sweep");
    page.element("p", &[("class", &"message")], &outcome.message);
    for notice in &outcome.notices {
        page.element("p", &[("class", &"note")], notice);
    }

    let manual = (std::env::current_exe().ok()).and_then(|program| find_manual_page(&program));
    for group in outcome.sweep.misbehavior() {
        let first = group.runs[0];
        let caveat = if group.is_confirmed {
            ""
        } else {
            " (not confirmed)"
        };
        page.open("section", &[("class", &"card bug")]);
        page.element(
            "h2",
            &[],
            format!("The command {}{caveat}", first.message.replace('`', "")),
        );
        page.element("p", &[], first.describe_end(&format_ms(first.ms)));
        page.element("pre", &[], first.decisive_lines().join("\n"));
        if let Some(fix) = first.usual_fix {
            describe_fix(&mut page, fix, manual.as_deref());
        }
        page.open("p", &[]).text("Reproduce: ");
        page.element("code", &[], &first.repro).close("p");
        list_cases(&mut page, &group.runs);
        page.close("section");
    }

    let gave_up = outcome.sweep.all_that_gave_up();
    if !gave_up.is_empty() {
        page.open("section", &[("class", &"card inconclusive")]);
        let title = format!(
            "The command gave up in {}",
            count_noun(gave_up.len(), "case")
        );
        page.element("h2", &[], title);
        list_cases(&mut page, &gave_up);
        list_guesses(&mut page, &outcome.sweep.guesses());
        page.close("section");
    }

    list_recovered(&mut page, &outcome.sweep.recovered);
    page::end(&mut page);
    page.finish()
}

/// Returns the manual's page in the installation or the source tree that contains `program`.
fn find_manual_page(program: &Path) -> Option<PathBuf> {
    let roots = program.ancestors().skip(2).take(2);
    let dirs = roots.flat_map(|root| [root.join("share/doc/zkd"), root.to_owned()]);
    dirs.map(|dir| dir.join(MANUAL_PAGE))
        .find(|page| page.is_file())
}

fn describe_fix(page: &mut Markup, fix: &str, manual: Option<&Path>) {
    page.open("p", &[])
        .text(format!("Usual cause and fix: {fix} See "));
    match manual {
        Some(file) => {
            let link = format!("file://{}", file.display());
            page.element("a", &[("href", &link)], MANUAL_PAGE)
        }
        None => page.text(MANUAL_PAGE),
    };
    page.text(".").close("p");
}

fn list_guesses(page: &mut Markup, guesses: &[(&FailedRun, Vec<&str>)]) {
    if guesses.is_empty() {
        return;
    }
    let text = format!(
        "In {}, that is a guess from the last message; {EXACT_VERDICT_ADVICE}. The command printed these \
         lines only under faults:",
        count_noun(guesses.len(), "case")
    );
    page.element("p", &[], text);
    let lines = guesses.iter().flat_map(|(_, lines)| lines).copied();
    page.element("pre", &[], Vec::from_iter(lines).join("\n"));
}

fn list_recovered(page: &mut Markup, cases: &[String]) {
    page.open("section", &[("class", &"card")]);
    let title = format!(
        "The command recovered in {}",
        count_noun(cases.len(), "case")
    );
    page.element("h2", &[], title).open("ul", &[]);
    for case in cases {
        page.open("li", &[]).element("code", &[], case).close("li");
    }
    page.close("ul").close("section");
}

fn list_cases(page: &mut Markup, runs: &[&FailedRun]) {
    page.open("ul", &[]);
    for run in runs {
        let dir = Path::new(&run.folder).file_name().unwrap_or_default();
        let link = format!("{}/report.html", dir.display());
        page.open("li", &[]);
        page.element("a", &[("href", &link)], run.message.replace('`', ""));
        page.text(": ").element("code", &[], &run.cause.cause);
        page.close("li");
    }
    page.close("ul");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fix_links_to_the_manual_of_an_installation_or_a_source_tree() {
        for (program, docs) in [("bin/zklab", "share/doc/zkd"), ("target/release/zklab", "")] {
            let root = tempfile::tempdir().unwrap();
            let file = root.path().join(docs).join(MANUAL_PAGE);
            std::fs::create_dir_all(file.parent().unwrap()).unwrap();
            std::fs::write(&file, "").unwrap();
            let mut page = Markup::default();
            let manual = find_manual_page(&root.path().join(program));
            describe_fix(&mut page, "Retry.", manual.as_deref());
            let html = page.finish();
            assert!(
                html.contains(&format!("href=\"file://{}", file.display())),
                "{html}"
            );
        }
    }
}
