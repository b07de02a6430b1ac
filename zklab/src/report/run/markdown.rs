//! Writes verdicts as Markdown, for a CI job summary or a comment, and comparisons of runs as a
//! table.

use anstream::adapter::strip_str;
use zklab_account::costs::table::{COLUMN_TITLES, CostEntry, CostTable};
use zklab_base::time_text::{format_ms, format_offset};
use zklab_scenario::artifacts::read::RunData;
use zklab_scenario::artifacts::record::{ProgramResult, RunRecord, Verdict};
use zklab_scenario::artifacts::recovery::Recovery;

use super::html::{ComparisonRow, rows, titles};
use super::{InconclusiveMapping, Totals, describe_attempts, describe_networks};
use crate::output::text::capitalize;
use crate::report::account::{self, AccountRow, RowStyle};
use crate::report::analysis::owners::takeovers_of;
use crate::report::analysis::root_cause::RootCause;
use crate::report::analysis::timeline::RunTimeline;
use crate::report::analysis::{rule_text, time_text, witness};
use crate::report::case_account::{CaseAccount, traffic_warnings};
use crate::report::costs::TABLE_LINES_MAX;
use crate::report::takeover::describe_outcome;

/// Escapes text so that Markdown shows it as it is, in a table cell, a list item or a paragraph.
pub(super) fn cell(text: &str) -> String {
    let text = strip_str(text).to_string();
    let text = text.trim_start().replace(['\n', '\r'], " ");
    let number_end = text.find(|character: char| !character.is_ascii_digit());

    let mut escaped = String::new();
    for (index, character) in text.char_indices() {
        let before = &text[..index];
        let after = &text[index + character.len_utf8()..];
        let is_markup = match character {
            '\\' | '`' | '*' | '[' | ']' | '~' | '|' | '&' | '$' => true,
            '_' => {
                !(before.ends_with(char::is_alphanumeric)
                    && after.starts_with(char::is_alphanumeric))
            }
            '#' => before.is_empty() || before.ends_with(' '),
            '>' | '-' => before.is_empty(),
            '+' => before.is_empty() && after.starts_with(' '),
            '.' | ')' => index > 0 && number_end == Some(index) && after.starts_with(' '),
            _ => false,
        };

        match character {
            '<' => escaped += "&lt;",
            _ if is_markup => escaped.extend(['\\', character]),
            _ => escaped.push(character),
        }
    }
    escaped
}

/// Formats text as inline code.
pub(super) fn code(text: &str) -> String {
    let text = strip_str(text).to_string().replace(['\n', '\r'], " ");
    let fence = "`".repeat(longest_backtick_run(&text) + 1);
    let padding = if text.contains('`') { " " } else { "" };
    format!("{fence}{padding}{text}{padding}{fence}")
}

fn longest_backtick_run(text: &str) -> usize {
    let runs = text.split(|character| character != '`');
    runs.map(str::len).max().unwrap_or(0)
}

/// Renders a table of the runs, followed by the details of each run that did not pass.
/// Adds the notes of the commands that ran the cases, and shows a single run's account in `style`.
pub(crate) fn markdown_of_cases(
    cases: &[(&RunData, InconclusiveMapping)],
    notes: &[String],
    style: RowStyle,
) -> String {
    if let [(lab, _)] = cases
        && lab.run.is_live()
    {
        return running_lab(lab, style);
    }

    let mut text = format!("{}\n\n", totals(cases));
    for note in notes {
        text += &format!("Note: {}.\n\n", cell(note));
    }

    text += "| verdict | scenario | seed | server | longest write pause | elections | convergence \
             | clients | reason |\n|---|---|---|---|---|---|---|---|---|\n";
    let are_pending_together = |first: &RunRecord, second: &RunRecord| {
        first.not_started > 0 && second.not_started > 0 && first.file == second.file
    };
    for group in cases.chunk_by(|first, second| are_pending_together(&first.0.run, &second.0.run)) {
        let (first, mapping) = group[0];
        let reason = match group.iter().map(|(data, _)| data.run.not_started).sum() {
            count @ 2_u64.. => format!("the run did not reach {count} cases, from this one on"),
            _ => rule_text::message_with_commands(&first.run),
        };
        text += &table_row(&first.run, mapping, &reason);
    }

    for (data, _) in cases {
        let run = &data.run;
        if run.verdict != Verdict::Pass && !run.is_unsupported() && run.not_started == 0 {
            text.push_str(&failure_details(data, style));
        } else if let Some(case) = CaseAccount::of(run).filter(|_| cases.len() == 1) {
            text += &format!(
                "\n### What each fault cost\n\n{}",
                account_text(&case, style)
            );
        }
        text.push_str(&applications(data));
    }
    text
}

fn table_row(run: &RunRecord, mapping: InconclusiveMapping, reason: &str) -> String {
    let mark = match run.verdict {
        _ if run.accepted.is_some() => "⚠️",
        _ if run.not_started > 0 || run.is_unfinished() => "⏹️",
        Verdict::Pass => "✅",
        Verdict::Inconclusive if mapping == InconclusiveMapping::Failed => "❌",
        Verdict::Inconclusive if run.is_unsupported() => "⏭️",
        Verdict::Inconclusive => "⚪",
        _ => "❌",
    };

    let pause_ms = run.load.write_pause_ms();
    let gap = pause_ms.map_or("–".to_owned(), format_ms);
    let recovery =
        |describe: fn(&Recovery) -> String| run.recovery.as_ref().map_or("–".to_owned(), describe);

    let clients = (run.recovery.as_ref()).and_then(|recovery| recovery.clients.as_deref());
    let mut reasons = Vec::from_iter((!reason.is_empty()).then(|| reason.to_owned()));
    reasons.extend(describe_attempts(&run.earlier_attempts));
    format!(
        "| {mark} {} | {} | {} | {} | {gap} | {} | {} | {} | {} |\n",
        run.title(),
        cell(&run.name),
        run.seed_text(),
        cell(&run.server),
        recovery(Recovery::describe_elections),
        recovery(Recovery::describe_convergence),
        cell(clients.unwrap_or("–")),
        cell(&reasons.join("; ")),
    )
}

/// Returns the number of runs with each kind of result, and the kind of network.
fn totals(cases: &[(&RunData, InconclusiveMapping)]) -> String {
    let mut totals = Totals::default();
    for (data, mapping) in cases {
        totals.add(&data.run, *mapping);
    }

    match describe_networks(cases.iter().map(|(data, _)| data.run.network())) {
        Some(network) => format!("**{totals}**, {}", cell(&network)),
        None => format!("**{totals}**"),
    }
}

/// Renders the state and the account of a running lab, and its applications' takeovers.
fn running_lab(lab: &RunData, style: RowStyle) -> String {
    let run = &lab.run;
    let mut text = format!(
        "**{}**, {}, network {}: {}\n\n",
        cell(&run.name),
        cell(&run.server),
        run.net,
        cell(&run.message)
    );
    text.extend(CaseAccount::of(run).map(|case| account_text(&case, style)));

    for record in takeovers_of(lab, (run.ms * 1e3) as u64) {
        let time = format_offset(record.fault.t_us + record.observed_us);
        let outcome = format!("{}: {}", record.path, describe_outcome(&record));
        text += &format!("\n{time}: {}\n", cell(&outcome));
    }
    text
}

/// Renders the summary, the table of costs and the settings. A complete style adds the timeline.
fn account_text(case: &CaseAccount<'_>, style: RowStyle) -> String {
    let account = case.account;
    let sentences = |lines: Vec<String>| {
        let sentences = lines.iter().map(|line| cell(&capitalize(line)) + ".");
        Vec::from_iter(sentences).join(" ")
    };
    let height = |entry: &CostEntry<'_>| entry.lines().len() + entry.remarks().len();
    let (table, rows) = match style.is_complete {
        true => (
            CostTable::new(&account.costs, |_| true),
            account::all_rows(account, style),
        ),
        false => (
            case.table().shortened(TABLE_LINES_MAX, height),
            case.excerpt(),
        ),
    };

    let rest = account.describe_settings().into_iter().chain(case.checks());
    let mut parts = vec![
        sentences(case.summary()),
        cost_table(&table, style),
        list(&rows),
        sentences(rest.collect()),
    ];
    parts.extend(account::notes(account).map(|note| format!("Note: {}.", cell(note))));

    let parts = parts.iter().map(|part| part.trim_end());
    Vec::from_iter(parts.filter(|part| !part.is_empty())).join("\n\n") + "\n"
}

/// Renders a table of costs, or nothing if it has no rows.
fn cost_table(table: &CostTable<'_>, style: RowStyle) -> String {
    if table.entries.is_empty() {
        return String::new();
    }

    let mut text = format!("| {} |\n|--:|---|---|--:|--:|\n", COLUMN_TITLES.join(" | "));
    for entry in &table.entries {
        for line in entry.lines() {
            let time = style.time(line.at_us);
            let figures = line.figures.join(" | ");
            text += &format!(
                "| {time} | {} | {figures} |\n",
                cell(&line.faults.join(" "))
            );
        }
        for remark in entry.remarks() {
            text += &format!("| | *{}* | | | |\n", cell(&remark));
        }
    }
    text.extend((table.describe_omitted()).map(|rest| format!("| … | {rest} | | | |\n")));
    text
}

/// Renders the rows of an account as a list.
fn list(rows: &[AccountRow]) -> String {
    let mut text = String::new();
    for row in rows {
        text += &format!("- {}: {}\n", row.time, cell(&row.text));
    }
    text
}

/// Renders the takeovers of a run and the notes on its applications, if it has any.
fn applications(run_dir: &RunData) -> String {
    let run = &run_dir.run;
    let takeovers = run.applications.takeovers.iter().map(|one| {
        format!(
            "{}, {}: {}",
            one.path,
            one.fault.text,
            describe_outcome(one)
        )
    });
    let items = takeovers.chain(run.applications.notes.iter().cloned());
    let items = Vec::from_iter(items.map(|item| format!("- {}\n", cell(&item))));
    if items.is_empty() {
        return String::new();
    }
    format!(
        "\n### Applications: {} ({})\n\n{}",
        cell(&run.name),
        run.seed,
        items.concat()
    )
}

/// Renders the details of a run that did not pass.
fn failure_details(run_dir: &RunData, style: RowStyle) -> String {
    let run = &run_dir.run;
    let mut text = format!(
        "\n### {}: {} ({})\n\n",
        run.title(),
        cell(&run.name),
        run.seed
    );
    if let Some(rule) = &run.rule {
        text.push_str(&format!("**{}** ", cell(rule)));
    }
    text += &format!("{}\n\n", cell(&rule_text::message_with_commands(run)));
    text.extend(run.failed_programs().map(last_output));
    for warning in traffic_warnings(run, &run_dir.dir) {
        text += &format!("Warning: {}\n\n", cell(&warning));
    }

    if let Some(meaning) = rule_text::describe_rule(run.rule_name()) {
        text.push_str(&format!("Guarantee: {}\n\n", meaning.guarantee));
    }

    let analysis = RootCause::of(run_dir, &RunTimeline::of(run_dir));
    for (cause, signature) in analysis.causes() {
        let signature = signature.map(|signature| format!(" Signature: {}", code(signature)));
        let label = if signature.is_some() { "Cause: " } else { "" };
        text += &format!(
            "{label}{}.{}\n\n",
            cell(&cause),
            signature.unwrap_or_default()
        );
    }
    if let Some(note) = &run.accepted {
        text.push_str(&format!("Accepted: {}\n\n", cell(note)));
    }

    let proofs = witness::of_run(run, &run_dir.load);
    for proof in &proofs {
        text.push_str(&format!("- {}\n", code(&proof.line())));
    }
    for missed in run.missed_limits() {
        text.push_str(&format!(
            "- {}: expected {}, got {}\n",
            cell(&rule_text::describe_expectation_key(&missed.what)),
            cell(&time_text::format_wanted(missed)),
            cell(&time_text::format_got(missed))
        ));
    }

    if let Some(case) = CaseAccount::of(run) {
        text = format!("{}\n\n{}", text.trim_end(), account_text(&case, style));
    }

    for (word, command) in [("Reproduce", &run.repro), ("Minimize", &run.shrink)] {
        if !command.is_empty() {
            text.push_str(&format!("\n{word}: {}\n", code(command)));
        }
    }
    text
}

/// Renders the last output of a failed program as a code block that none of its lines can end.
fn last_output(program: &ProgramResult) -> String {
    if program.tail.is_empty() {
        return String::new();
    }

    let output = strip_str(&program.tail.join("\n")).to_string();
    let fence = "`".repeat(longest_backtick_run(&output).max(2) + 1);
    let command = code(&program.command);
    format!("Last output of {command}:\n\n{fence}text\n{output}\n{fence}\n\n")
}

/// Returns the titles of the runs and the rows of their comparison.
#[must_use]
pub(crate) fn comparison(runs: &[RunData]) -> (Vec<String>, Vec<ComparisonRow>) {
    (titles(runs), rows(runs))
}

/// Renders the comparison of several runs as a Markdown table.
#[must_use]
pub(crate) fn comparison_markdown(runs: &[RunData]) -> String {
    let (titles, rows) = comparison(runs);
    let titles: Vec<String> = titles.iter().map(|title| cell(title)).collect();
    let mut text = format!("| | {} |\n|---|", titles.join(" | "));
    text.push_str(&"---|".repeat(runs.len()));
    text.push('\n');
    for row in rows.iter().filter(|row| row.is_shown) {
        let cells: Vec<String> = row.cells.iter().map(|text| cell(text)).collect();
        text.push_str(&format!(
            "| {} | {} |\n",
            cell(&row.title),
            cells.join(" | ")
        ));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_stays_text() {
        for (text, escaped) in [
            ("/a/*/b/*", r"/a/\*/b/\*"),
            ("__init__ [a](b)", r"\_\_init\_\_ \[a\](b)"),
            (
                "~a~ `b` &lt; <c> $d$ |",
                r"\~a\~ \`b\` \&lt; &lt;c> \$d\$ \|",
            ),
            ("# a\nb #", r"\# a b \#"),
            ("\u{1b}[31mred\u{1b}[0m", "red"),
            ("- a", r"\- a"),
            ("12. a", r"12\. a"),
            ("no_writes_max 1.5 s - 2. x", "no_writes_max 1.5 s - 2. x"),
        ] {
            assert_eq!(cell(text), escaped);
        }

        assert_eq!(code("a``b\nc"), "``` a``b c ```");
    }
}
