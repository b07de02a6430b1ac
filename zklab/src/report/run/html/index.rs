//! HTML index of several runs: one row each, with the reason for a failure and a link to its
//! report. Failures come first.

use std::path::{Component, Path, PathBuf};

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_encode};
use zklab_base::error::LabError;
use zklab_base::time_text::format_ms;
use zklab_scenario::artifacts::coverage::RecoveryCoverage;
use zklab_scenario::artifacts::record::{RunRecord, Verdict};

use super::super::junit::CaseEntry;
use super::super::{Totals, describe_attempts, describe_networks};
use crate::output::markup::Markup;
use crate::output::page;
use crate::output::page::Table;
use crate::output::text::{capitalize, format_count};
use crate::report::analysis::{rule_text, time_text};

/// Maximum number of passed cases that are shown without expanding the section.
const PASSED_SHOWN_EXPANDED_MAX: usize = 40;

/// The characters that a file name in a URL must encode (RFC 3986).
const RESERVED_IN_URL: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'_')
    .remove(b'.')
    .remove(b'~');

/// Contents of the index of several runs.
#[derive(Clone, Debug, Default)]
pub(crate) struct RunIndex {
    /// The runs, in the order in which they finished.
    pub cases: Vec<CaseEntry>,
    /// Title and path of each comparison report.
    pub compared: Vec<(String, PathBuf)>,
    /// Number of runs that were planned, or 0 if it is unknown.
    pub planned: usize,
    /// Whether the command was interrupted.
    pub interrupted: bool,
    /// What the command left out, and what its options overrode.
    pub(crate) notes: Vec<String>,
}

/// Writes `index.html` into `dir` and returns its path. Its links are relative, so it can be moved
/// together with the reports.
///
/// # Errors
/// Fails if the file cannot be written.
pub(crate) fn write_index(dir: &Path, index: &RunIndex) -> Result<PathBuf, LabError> {
    let name = dir.join("index.html");
    write_index_as(&name, index)?;
    Ok(name)
}

/// Like [`write_index`], but writes to the file `name`.
///
/// # Errors
/// Fails if the file cannot be written.
pub(crate) fn write_index_as(name: &Path, index: &RunIndex) -> Result<(), LabError> {
    let dir = name.parent().unwrap_or(Path::new(""));
    super::super::write(name, &index.page(dir))
}

/// Returns the section of a run: 0 for failed, 1 for no verdict, 2 for accepted, 3 for skipped,
/// 4 for not started, 5 for passed.
fn section_index(run: &RunRecord) -> usize {
    match run.verdict {
        _ if run.accepted.is_some() => 2,
        Verdict::Bug | Verdict::Died | Verdict::Missed | Verdict::Failed => 0,
        Verdict::Pass => 5,
        _ if run.not_started > 0 => 4,
        _ if run.is_unsupported() => 3,
        _ => 1,
    }
}

/// Returns the sort key of a run; the most severe outcome comes first.
fn severity_rank(run: &RunRecord) -> usize {
    let order = [
        Verdict::Bug,
        Verdict::Died,
        Verdict::Missed,
        Verdict::Failed,
        Verdict::Environment,
        Verdict::Interrupted,
        Verdict::Inconclusive,
        Verdict::Pass,
    ];
    let index = order.iter().position(|outcome| *outcome == run.verdict);
    index.unwrap_or(order.len())
}

impl RunIndex {
    /// Returns the kinds of recovery that the runs have reached.
    pub(crate) fn coverage(&self) -> RecoveryCoverage {
        let runs = self.cases.iter().flat_map(|case| &case.run.recovery);
        RecoveryCoverage::total(runs.map(|recovery| &recovery.reached))
    }

    /// Renders the index, with links relative to `dir`.
    fn page(&self, dir: &Path) -> String {
        let mut groups: [Vec<&CaseEntry>; 6] = Default::default();
        for case in &self.cases {
            groups[section_index(&case.run)].push(case);
        }
        for cases in &mut groups {
            cases.sort_by_key(|case| (severity_rank(&case.run), case.run.signatures.clone()));
        }

        let title = self.title(&groups);
        let mut page = Markup::default();
        page::begin(&mut page, &title, "");
        self.header(&mut page, &title, &groups);
        self.comparisons(&mut page, dir);
        write_coverage(&mut page, &self.coverage());

        let heads = [
            "Failed",
            "No verdict",
            "Accepted",
            "Skipped on this host",
            "Not started",
            "Passed",
        ];
        for (head, cases) in heads.into_iter().zip(&groups) {
            if !cases.is_empty() {
                self.section(&mut page, head, cases, dir);
            }
        }
        page::end(&mut page);
        page.finish()
    }

    /// Returns the title, such as `2 of 20 runs failed`.
    fn title(
        &self,
        [failed, open, accepted, skipped, not_started, _]: &[Vec<&CaseEntry>; 6],
    ) -> String {
        let all = self.cases.len() - not_started.len();
        let runs = if all == 1 { "run" } else { "runs" };
        match (failed.len(), open.len()) {
            (0, 0) if !accepted.is_empty() => {
                format!("{} of {all} {runs} with an accepted find", accepted.len())
            }
            (0, 0) if !skipped.is_empty() => format!("{} of {all} {runs} skipped", skipped.len()),
            (0, 0) if !not_started.is_empty() => {
                format!("{all} {runs} passed, and the others did not start")
            }
            (0, 0) if all == 1 => "The run passed".to_owned(),
            (0, 0) => format!("All {all} runs passed"),
            (0, open) => format!("{open} of {all} {runs} without a verdict"),
            (failed, _) => format!("{failed} of {all} {runs} failed"),
        }
    }

    fn header(&self, page: &mut Markup, title: &str, groups: &[Vec<&CaseEntry>; 6]) {
        let worst = groups.iter().flatten().next();
        let label = worst.map_or("No verdict", |case| case.run.title());
        let worst = worst.map_or(Verdict::Interrupted, |case| case.run.verdict);
        page.open("header", &[]);
        let class = format!("verdict {worst}");
        page.open("p", &[("class", &class)]);
        page.element("strong", &[], label).close("p");
        page.element("h1", &[], title);

        let mut totals = Totals::default();
        for case in &self.cases {
            totals.add(&case.run, case.inconclusive_as);
        }
        page.element("p", &[("class", &"facts")], totals);
        for note in &self.notes {
            page.element("p", &[("class", &"facts")], format!("Note: {note}."));
        }

        let distinct = |of: fn(&RunRecord) -> &String| {
            let mut values: Vec<&str> = self
                .cases
                .iter()
                .map(|case| of(&case.run).as_str())
                .collect();
            values.sort_unstable();
            values.dedup();
            values.retain(|word| !word.is_empty());
            values.join(", ")
        };
        let started = self.cases.iter().map(|case| &case.run.started);
        let started = started.filter(|time| !time.is_empty()).min();
        let mut facts = vec![
            distinct(|run| &run.server),
            describe_networks(self.cases.iter().map(|case| case.run.network())).unwrap_or_default(),
            distinct(|run| &run.machine),
            started.map_or(String::new(), |time| time_text::format_utc(time)),
        ];
        facts.retain(|fact| !fact.is_empty());
        page.element("p", &[("class", &"facts")], facts.join(" · "));
        page.close("header");

        let started = self.cases.iter().filter(|case| case.run.not_started == 0);
        let started = started.count() as u64;
        let done = started - totals.unfinished as u64;
        let planned = (self.planned as u64).max(started.saturating_add(totals.not_started));
        let why = match (self.interrupted, done < planned) {
            (true, true) => format!("Interrupted after {done} of {planned} runs."),
            (true, false) => "Interrupted.".to_owned(),
            (false, true) => format!("Stopped early, after {done} of {planned} runs."),
            (false, false) => return,
        };
        page.open("section", &[("class", &"card interrupted")]);
        page.element("p", &[("class", &"message")], why);
        page.close("section");
    }

    fn comparisons(&self, page: &mut Markup, dir: &Path) {
        if self.compared.is_empty() {
            return;
        }
        page.open("section", &[("id", &"compared")]);
        page.element("h2", &[], "Comparisons").open("ul", &[]);
        for (title, path) in &self.compared {
            page.open("li", &[]);
            page.element("a", &[("href", &link(dir, path))], title);
            page.close("li");
        }
        page.close("ul").close("section");
    }

    fn section(&self, page: &mut Markup, head: &str, cases: &[&CaseEntry], dir: &Path) {
        let hidden = head == "Passed" && cases.len() > PASSED_SHOWN_EXPANDED_MAX;
        page.open("section", &[]);
        page.element("h2", &[], format!("{head}: {}", cases.len()));
        if hidden {
            page.open("details", &[]);
            page.element("summary", &[], "Show all");
        }

        let has_servers = self
            .cases
            .iter()
            .any(|case| case.run.server != self.cases[0].run.server);
        let has_reasons = head != "Passed";
        let mut columns = vec!["", "run"];
        columns.extend(has_servers.then_some("server"));
        columns.extend(has_reasons.then_some("reason"));
        columns.extend(["faults", "operations", "longest write pause", "duration"]);

        let mut table = Table::begin(page, "cards cases", columns);
        for case in cases {
            let run = &case.run;
            let class = match section_index(run) {
                0 => "mark fail",
                1 | 2 | 4 => "mark skip",
                _ => "mark ok",
            };
            table.row("").cell(class, run.title());
            table.markup_cell("name", |page| write_case_name(page, case, dir));
            if has_servers {
                table.cell("", &run.server);
            }
            if has_reasons {
                table.markup_cell("reason", |page| write_failure_reason(page, case));
            }

            let load = run.workload();
            table.cell("number", format_count(run.faults as u64));
            table.cell(
                "number",
                load.map_or(String::new(), |load| format_count(load.ops)),
            );
            table.cell(
                "number",
                load.map_or(String::new(), |load| format_ms(load.longest_gap_ms)),
            );
            table.cell("number", format_ms(run.ms));
        }
        table.end();

        if hidden {
            page.close("details");
        }
        page.close("section");
    }
}

/// Writes the grid of interrupted synchronizations, if there were any.
fn write_coverage(page: &mut Markup, coverage: &RecoveryCoverage) {
    let counts = |sync| RecoveryCoverage::STEPS.map(|step| coverage.interruptions(sync, step));
    if RecoveryCoverage::SYNCS
        .into_iter()
        .flat_map(counts)
        .all(|count| count == 0)
    {
        return;
    }

    page.open("section", &[("id", &"coverage")]);
    page.element("h2", &[], "Interrupted synchronizations");
    page.element(
        "p",
        &[],
        format!("{}.", capitalize(&coverage.describe()[0])),
    );

    let mut table = Table::begin(
        page,
        "cards",
        [""].into_iter().chain(RecoveryCoverage::STEPS),
    );
    for sync in RecoveryCoverage::SYNCS {
        table.row("").cell("mark", sync);
        for count in counts(sync) {
            match count {
                0 => table.cell("mark skip", "not reached"),
                count => table.cell("mark ok", format!("{count} ×")),
            };
        }
    }
    table.end();
    page.close("section");
}

/// Writes the scenario's name and seed, as a link if the run has a report.
fn write_case_name(page: &mut Markup, case: &CaseEntry, dir: &Path) {
    let run = &case.run;
    let name = if run.name.is_empty() {
        "unnamed run"
    } else {
        &run.name
    };
    match &case.report {
        Some(path) => page.element("a", &[("href", &link(dir, Path::new(path)))], name),
        None => page.text(name),
    };
    page.text(" ").element("code", &[], run.seed);
    if let Some(attempts) = describe_attempts(&run.earlier_attempts) {
        page.element("div", &[("class", &"promise")], attempts);
    }
}

/// Writes what failed, and the root cause if it is known.
fn write_failure_reason(page: &mut Markup, case: &CaseEntry) {
    if case.run.not_started > 0 {
        page.text(capitalize(&case.run.message));
        return;
    }

    let (head, text) = (
        rule_text::headline(&case.run),
        rule_text::readable_verdict_message(&case.run),
    );
    page.element("b", &[], capitalize(&head));
    if text != head && !text.is_empty() {
        page.element("div", &[], capitalize(&text));
    }
    if let Some(cause) = &case.cause {
        page.element("div", &[("class", &"promise")], format!("Cause: {cause}"));
    }
    let signatures = case.run.signatures.join(" ");
    let accepted = case.run.accepted.as_deref().unwrap_or_default();
    for (label, text) in [("Signature", signatures.as_str()), ("Accepted", accepted)] {
        if !text.is_empty() {
            page.element("div", &[("class", &"promise")], format!("{label}: {text}"));
        }
    }
}

/// Returns the relative URL from `dir` to `file`.
fn link(dir: &Path, file: &Path) -> String {
    // An empty path means the current directory.
    let absolute = |path: &Path| {
        let path = Path::new(".").join(path);
        std::path::absolute(&path).unwrap_or(path)
    };
    let (dir, file) = (absolute(dir), absolute(file));
    let (mut from, mut to) = (dir.components().peekable(), file.components().peekable());
    while from.peek().is_some() && from.peek() == to.peek() {
        let _ = (from.next(), to.next());
    }
    let up = from.map(|_| "..".to_owned());
    let down = to.map(|part| match part {
        Component::Normal(name) => {
            percent_encode(name.as_encoded_bytes(), RESERVED_IN_URL).to_string()
        }
        other => other.as_os_str().to_string_lossy().into_owned(),
    });
    let parts: Vec<String> = up.chain(down).collect();
    parts.join("/")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::report::run::tests::{assert_in_order, partial_record};

    fn case(name: &str, verdict: &str, rest: &serde_json::Value) -> CaseEntry {
        let mut value =
            json!({"name": name, "seed": "8f21c0", "verdict": verdict, "server": "zkd 0.1.0"});
        let rest = rest.as_object().unwrap().clone();
        value.as_object_mut().unwrap().extend(rest);
        CaseEntry {
            run: partial_record(value),
            report: Some(format!("runs/a/{name}/report.html")),
            ..CaseEntry::default()
        }
    }

    #[test]
    fn failures_come_first_with_links() {
        let mut index = RunIndex {
            cases: vec![
                case("calm", "pass", &json!({})),
                case(
                    "slow <b>",
                    "inconclusive",
                    &json!({"message": "host stall 300 ms > 100ms"}),
                ),
                case(
                    "late",
                    "missed",
                    &json!({"message": "sessions_lost 2, wanted at most 0",
                    "expects": [{"what": "sessions_lost", "got": "2", "wanted": "at most 0", "ok": false}]}),
                ),
                case(
                    "cut",
                    "bug",
                    &json!({"rule": "acked-writes", "message": "acked-writes: /a is gone"}),
                ),
            ],
            planned: 9,
            ..RunIndex::default()
        };
        index.cases[3].cause = Some("n1 forgot it".to_owned());
        let text = index.page(Path::new("runs/a"));
        let order = [
            "<title>2 of 4 runs failed</title>",
            "Stopped early, after 4 of 9 runs.",
            "<h2>Failed: 2</h2>",
            "<a href=\"cut/report.html\">cut</a>",
            "An acknowledged write was lost",
            "/a is gone",
            "Cause: n1 forgot it",
            "Sessions lost: 2, expected at most 0",
            "<h2>No verdict: 1</h2>",
            "<a href=\"slow%20%3Cb%3E/report.html\">slow &lt;b&gt;</a>",
            "The host stalled for 300 ms",
            "<h2>Passed: 1</h2>",
            "<a href=\"calm/report.html\">calm</a>",
        ];
        assert_in_order(&text, &order);
        index.interrupted = true;
        let text = index.page(Path::new("runs/a"));
        assert!(text.contains("Interrupted after 4 of 9 runs."));
    }

    #[test]
    fn links_are_relative_and_encoded() {
        let link = |dir: &str, file: &str| link(Path::new(dir), Path::new(file));
        assert_eq!(link("html", "html/a.html"), "a.html");
        assert_eq!(link("", "runs/a?/r.html"), "runs/a%3F/r.html");
        assert_eq!(link("out/html", "runs/1/r.html"), "../../runs/1/r.html");
    }
}
