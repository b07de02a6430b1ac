//! Selects and lays out the lines of an account's timeline, for the terminal, Markdown, JUnit and HTML.

use std::collections::BTreeSet;
use std::ops::Range;

use serde_json::{Value, json};
use zklab_account::{Account, LineKind, TimelineLine, length_us};
use zklab_base::time_text::{format_offset, format_time_of_day};
use zklab_scenario::artifacts::load_series::LoadSeries;
use zklab_scenario::artifacts::record::{RunRecord, Verdict};

use super::analysis::witness;
use crate::output::Printer;

/// Number of rows up to which the terminal shows the whole timeline.
const COMPLETE_ROWS_MAX: usize = 34;
/// Number of lines that an excerpt keeps at each end of a long period.
const EXCERPT_EDGE_LINES: usize = 6;
/// Maximum number of active faults that a failure names.
const NAMED_FAULTS_MAX: usize = 12;

/// One line of the timeline, or the mark for those that are left out.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct AccountRow {
    /// The time since the start of the lab, such as `4.4 s`.
    pub(crate) time: String,
    pub(crate) text: String,
    /// Whether the row is a fault, a heal, a start or an unexpected event.
    pub(crate) is_step: bool,
}

/// How much of an account is shown, and on which clock.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct RowStyle {
    /// Whether every line is shown, however many there are.
    pub(crate) is_complete: bool,
    /// The start of the lab in milliseconds since the Unix epoch, if times are times of day.
    start_unix_ms: Option<u64>,
}

impl RowStyle {
    /// The style that omits nothing.
    pub(crate) const COMPLETE: Self = Self {
        is_complete: true,
        start_unix_ms: None,
    };

    /// Returns the style of a terminal. With `-v`, it has the times of day, if the run knows them.
    pub(crate) fn of_terminal(out: &Printer, run: &RunRecord) -> Self {
        Self {
            is_complete: out.verbose,
            start_unix_ms: Some(run.lab_start_unix_ms).filter(|ms| out.verbose && *ms > 0),
        }
    }

    fn lines(self, account: &Account) -> Vec<TimelineLine> {
        let mut lines = account.timeline();
        lines.retain(|line| self.is_complete || !line.is_detail);
        lines
    }

    fn row(self, line: &TimelineLine) -> AccountRow {
        AccountRow {
            time: match self.start_unix_ms {
                Some(start_ms) => format_time_of_day(start_ms + line.at_us() / 1000),
                None => format_offset(line.at_us()),
            },
            text: line.text.clone(),
            is_step: line.kind == LineKind::Step,
        }
    }
}

/// Returns the rows of the whole timeline.
pub(crate) fn all_rows(account: &Account, style: RowStyle) -> Vec<AccountRow> {
    Vec::from_iter(style.lines(account).iter().map(|line| style.row(line)))
}

/// Returns a run's timeline for JSON. Each line has its time of day in UTC, if the run knows that.
pub(crate) fn timeline_json(run: &RunRecord) -> Value {
    let start_ms = Some(run.lab_start_unix_ms).filter(|ms| *ms > 0);
    let lines = run.account.iter().flat_map(Account::timeline);
    Value::from_iter(lines.map(|line| {
        let unix_ms = start_ms.map(|ms| ms + line.at_us() / 1000);
        let utc = unix_ms.map(format_time_of_day);
        json!({"at_us": line.at_us(), "unix_ms": unix_ms, "utc": utc, "text": line.text})
    }))
}

/// Returns all rows, or else the worst moments and a sentence that introduces them, if `row_count`
/// finds that all would not fit a screen.
pub(crate) fn screen_rows(
    account: &Account,
    style: RowStyle,
    row_count: impl Fn(&[AccountRow]) -> usize,
) -> (Option<String>, Vec<AccountRow>) {
    let rows = all_rows(account, style);
    if style.is_complete || row_count(&rows) <= COMPLETE_ROWS_MAX {
        return (None, rows);
    }

    let intro = "the worst moments and the end; -v and the HTML file have the whole timeline:";
    (Some(intro.to_owned()), worst_rows(account, style))
}

/// Returns the longest line of each kind, the first crash and the first loss of history, each with
/// the step before it, and the last lines.
fn worst_rows(account: &Account, style: RowStyle) -> Vec<AccountRow> {
    let lines = style.lines(account);
    let longest = |kind| {
        let of_kind = lines
            .iter()
            .enumerate()
            .filter(|(_, line)| line.kind == kind);
        Some(
            of_kind
                .max_by_key(|(_, line)| length_us(&line.during_us))?
                .0,
        )
    };
    let kinds = [
        LineKind::Quorum,
        LineKind::CatchUp,
        LineKind::Owner,
        LineKind::Wait,
    ];

    let crash_us = account
        .steps()
        .find(|step| step.is_crash)
        .map(|step| step.at_us);
    let mut elections = account.elections().into_iter();
    let loss_us = elections
        .find(|election| election.lost_history.is_some())
        .map(|election| election.at_us);
    let first_from = |at_us| lines.iter().position(|line| line.at_us() >= at_us);

    let mut chosen =
        BTreeSet::from_iter(lines.len().saturating_sub(EXCERPT_EDGE_LINES)..lines.len());
    let worst = kinds.map(longest).into_iter();
    for index in worst
        .chain([crash_us, loss_us].map(|us| first_from(us?)))
        .flatten()
    {
        chosen.insert(index);
        chosen.extend(step_before(&lines, lines[index].during_us.start));
    }
    excerpt(&lines, &chosen, style)
}

/// Returns the index of the last step up to a time.
fn step_before(lines: &[TimelineLine], at_us: u64) -> Option<usize> {
    (lines.iter()).rposition(|line| line.kind == LineKind::Step && line.at_us() <= at_us)
}

/// Returns the rows of the chosen lines, and says how many are left out between them.
fn excerpt(lines: &[TimelineLine], chosen: &BTreeSet<usize>, style: RowStyle) -> Vec<AccountRow> {
    let mut rows = Vec::new();
    let mut next = chosen.first().copied().unwrap_or_default();
    for &index in chosen {
        match index - next {
            0 => {}
            1 => rows.push(style.row(&lines[next])),
            count => rows.push(AccountRow {
                time: "…".to_owned(),
                text: format!("{count} more lines"),
                is_step: false,
            }),
        }
        rows.push(style.row(&lines[index]));
        next = index + 1;
    }
    rows
}

/// Formats rows as lines. `fit` breaks a line, whose continuation has the given indentation.
pub(crate) fn format_rows(rows: &[AccountRow], fit: impl Fn(&str, usize) -> String) -> Vec<String> {
    let width = rows
        .iter()
        .map(|row| row.time.chars().count())
        .fold(0, usize::max);

    let mut lines = Vec::new();
    for row in rows {
        let line = format!("{:>width$}  {}", row.time, row.text);
        lines.extend(fit(&line, width + 4).lines().map(str::to_owned));
    }
    lines
}

/// Prints the settings in one line. With `-v`, prints all of them.
pub(crate) fn print_settings(out: &Printer, account: &Account) {
    let Some(mut text) = account.describe_settings() else {
        return;
    };

    let settings = account.settings.as_deref().unwrap_or_default();
    for shown in (0..settings.len()).rev() {
        if out.verbose || text.chars().count() <= out.width {
            break;
        }
        let rest = format!("({} more with -v)", settings.len() - shown);
        text = format!(
            "settings: {}",
            [&settings[..shown], &[rest]].concat().join(" ")
        );
    }
    out.line(&out.wrap(&text, 2));
}

/// Prints the timeline of an account, or its worst moments if all would not fit a screen.
pub(crate) fn print_timeline(out: &Printer, account: &Account, style: RowStyle) {
    let fit = |text: &str, indent| out.wrap(text, indent);
    let (intro, rows) = screen_rows(account, style, |rows| format_rows(rows, fit).len());
    let intro = intro.or(style
        .start_unix_ms
        .map(|_| "times of day are in UTC".to_owned()));

    let mut lines = Vec::from_iter(intro.map(|intro| fit(&intro, 0)));
    lines.extend(format_rows(&rows, fit));
    if !lines.is_empty() {
        out.line(&format!("\n{}\n", lines.join("\n")));
    }
    for note in &account.notes {
        out.line(&fit(&format!("note: {note}"), 6));
    }
}

/// Prints what has followed a command: the outages, elections, catch-ups and waits of its account.
pub(crate) fn print_findings(out: &Printer, account: &Account) {
    for text in findings(account) {
        out.line(&out.wrap(&format!("  {text}"), 4));
    }
}

fn findings(account: &Account) -> Vec<String> {
    let mut account = account.clone();
    account.first_leader = None;
    for step in account
        .incidents
        .iter_mut()
        .flat_map(|incident| &mut incident.steps)
    {
        step.catch_ups.retain(|catch_up| !catch_up.is_interrupted);
    }

    let lines = account.timeline().into_iter();
    let is_shown = |line: &TimelineLine| {
        line.kind == LineKind::CatchUp || line.kind != LineKind::Step && !line.is_detail
    };
    lines.filter(is_shown).map(|line| line.text).collect()
}

/// The part of its account with which the report of a failed run starts.
#[derive(Debug)]
pub(crate) struct FailureAccount {
    /// When the run failed, and which faults were active.
    pub(crate) intro: String,
    /// The timeline around the failure.
    pub(crate) rows: Vec<AccountRow>,
    /// The settings that differ from the defaults.
    pub(crate) settings: Option<String>,
}

impl FailureAccount {
    /// Returns `None` if the run has not failed, or has no account.
    pub(crate) fn of(run: &RunRecord) -> Option<Self> {
        let account = run.account.as_ref().filter(|_| run.verdict.is_failure())?;
        let style = RowStyle::default();

        let (intro, rows) = match failure_period(run, account) {
            Some(period) => (
                describe_period(account, &period),
                rows_around(account, &period),
            ),
            None => {
                let intro = "the failure concerns the whole run; its worst moments and its end";
                (intro.to_owned(), worst_rows(account, style))
            }
        };
        Some(Self {
            intro,
            rows,
            settings: account.describe_settings(),
        })
    }

    /// Formats the account as lines. `fit` is that of [`format_rows`].
    pub(crate) fn lines(&self, fit: impl Fn(&str, usize) -> String) -> Vec<String> {
        let colon = if self.rows.is_empty() { "" } else { ":" };
        let mut lines = vec![fit(&format!("{}{colon}", self.intro), 2)];
        let rows = format_rows(&self.rows, &fit);
        lines.extend(rows.iter().map(|line| format!("  {line}")));
        lines.extend(self.settings.iter().map(|text| fit(text, 2)));
        Vec::from_iter(
            lines
                .iter()
                .flat_map(|text| text.lines())
                .map(str::to_owned),
        )
    }

    /// Formats the account for a terminal, with every line indented.
    pub(crate) fn terminal_lines(&self, out: &Printer, indent: usize) -> Vec<String> {
        let narrow = Printer {
            width: out.width - indent - 2,
            ..out.clone()
        };
        let lines = self.lines(|text, indent| narrow.wrap(text, indent));
        Vec::from_iter(lines.iter().map(|line| format!("{:indent$}{line}", "")))
    }
}

/// Returns the time within which a run has failed, if its evidence shows that.
fn failure_period(run: &RunRecord, account: &Account) -> Option<Range<u64>> {
    let end_us = account.end_us;
    match run.verdict {
        Verdict::Bug => {
            let witness = witness::of_run(run, &LoadSeries::default());
            let times_us = || witness.iter().filter_map(|entry| entry.from_us);
            let first_us = times_us().min()?;

            // The final state has no time, and a single operation may be a write that was lost later.
            let is_timed = witness.iter().all(|entry| entry.from_us.is_some());
            let last_us = times_us().max().filter(|_| is_timed && witness.len() > 1);
            return Some(first_us..last_us.unwrap_or(end_us));
        }
        Verdict::Died => {
            // A fault can excuse some of several exits.
            let crashes = || account.steps().filter(|step| step.is_crash);
            return Some(crashes().next()?.at_us..crashes().next_back()?.at_us);
        }
        _ => {}
    }

    let missed = run.expects.iter().find(|expect| !expect.ok)?;
    match missed.find_period() {
        Some(find) => find(account),
        None if missed.what == "all serve" => account.convergence_period(),
        None => run.program_failed_us().map(|us| us..us),
    }
}

/// Says when a run has failed, and names every fault that was active.
fn describe_period(account: &Account, period: &Range<u64>) -> String {
    let time = match [period.start, period.end].map(format_offset) {
        [from, to] if from == to => format!("at {from}"),
        [from, to] => format!("between {from} and {to}"),
    };

    let mut faults = account.faults_within(period);
    if faults.is_empty() {
        return format!("failed {time}, without an active fault");
    }
    if faults.len() > NAMED_FAULTS_MAX {
        let rest = faults.split_off(NAMED_FAULTS_MAX);
        faults.push(format!("{} later ones", rest.len()));
    }
    format!("failed {time}; active faults: {}", faults.join("; "))
}

/// Returns the rows from the last step before a period up to the last line that began within it.
fn rows_around(account: &Account, period: &Range<u64>) -> Vec<AccountRow> {
    let style = RowStyle::default();
    let lines = style.lines(account);
    let first = step_before(&lines, period.start).unwrap_or_default();
    let last = (lines.iter()).rposition(|line| line.during_us.start <= period.end);
    let end = last.map_or(first, |last| last + 1);

    let is_at_edge =
        |index: &usize| index - first < EXCERPT_EDGE_LINES || end - index <= EXCERPT_EDGE_LINES;
    excerpt(&lines, &(first..end).filter(is_at_edge).collect(), style)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::run::tests::partial_record;

    /// Returns a run with one fault of 1 s every 10 s, each with an outage of up to 7 ms.
    fn run_with(count: u64, mut run: Value) -> RunRecord {
        let incidents = (1..=count).map(|number| {
            let at_us = number * 10_000_000;
            let outage = json!({"from_us": at_us, "to_us": at_us + (1 + number % 7) * 1000});
            let step = json!({"at_us": at_us, "what": format!("fault {number}"), "fault": "f",
                "healed_us": at_us + 1_000_000, "outages": [outage], "is_crash": number == 3});
            json!({"from_us": at_us, "to_us": at_us + 1_000_000, "steps": [step]})
        });
        run["account"] = json!({"settings": ["forceSync=no"], "end_us": 100_000_000,
            "incidents": Vec::from_iter(incidents),
            "longest_write_pause_us": {"start": 20_000_100, "end": 20_900_000}});
        partial_record(run)
    }

    fn missed(what: &str) -> Value {
        json!({"verdict": "missed", "expects": [{"what": what, "wanted": "", "got": "", "ok": false}]})
    }

    fn failure(run: &RunRecord) -> String {
        let lines = FailureAccount::of(run).map(|failure| failure.lines(|text, _| text.to_owned()));
        lines.unwrap_or_default().join("\n")
    }

    #[test]
    fn failure_shows_its_timeline_its_faults_and_the_settings() {
        let program = |ended_us: u64| {
            let mut run = missed("your command");
            run["programs"] = json!([{"step": "", "command": "", "end": "", "ok": false, "ms": 0,
                "tail": [], "ended_us": ended_us}]);
            run
        };
        let bug = |times_us: &[u64]| {
            let op = |t_us| json!({"k": "op", "id": 1, "t0": t_us, "t1": t_us});
            let witness = Vec::from_iter(times_us.iter().map(op));
            json!({"verdict": "bug", "checks": [{"rule": "", "verdict": "fail", "witness": witness}]})
        };

        for (run, intro, faults) in [
            (bug(&[35_000_000]), "faults: fault 4; fault 5:", "45"),
            (bug(&[15_000_000, 25_000_000]), "faults: fault 2:", "2"),
            (missed("no_writes_max"), "faults: fault 2:", "2"),
            (missed("quorum_regained_within"), "faults: fault 5:", "5"),
            (
                json!({"verdict": "died"}),
                "at 30.0 s; active faults: fault 3:",
                "3",
            ),
            (program(41_000_000), "faults: fault 4:", ""),
            (program(41_000_001), "without an active fault", ""),
            (program(9_999_999), "without an active fault", ""),
            (missed("ops_min"), "concerns the whole run", "2345"),
        ] {
            let text = failure(&run_with(5, run));
            let shown = text.split("s  fault ").skip(1).map(|rest| &rest[..1]);
            assert_eq!(String::from_iter(shown), faults, "{text}");
            assert!(
                text.contains(intro) && text.ends_with("settings: forceSync=no"),
                "{text}"
            );
        }
        assert_eq!(failure(&run_with(5, json!({"verdict": "pass"}))), "");
    }

    #[test]
    fn failure_shows_the_wait_that_its_limit_has_read() {
        let mut run = run_with(2, missed("quorum_regained_within"));
        run.account.as_mut().unwrap().unexplained_pause_us = Some(20_000_000..20_720_000);
        assert!(
            failure(&run).contains("no write for 720 ms"),
            "{}",
            failure(&run)
        );
    }

    #[test]
    fn long_period_is_shortened_and_says_by_how_much() {
        for (count, rest) in [
            (NAMED_FAULTS_MAX, ""),
            (NAMED_FAULTS_MAX + 1, "; 1 later ones"),
        ] {
            let account = run_with(count as u64, json!({})).account.unwrap();
            let period = 10_000_000..u64::MAX;
            assert!(describe_period(&account, &period).ends_with(&format!("fault 12{rest}")));

            let rows = rows_around(&account, &period);
            let left_out = account.timeline().len() - 2 * EXCERPT_EDGE_LINES;
            assert_eq!(rows.len(), 2 * EXCERPT_EDGE_LINES + 1);
            assert_eq!(
                rows[EXCERPT_EDGE_LINES].text,
                format!("{left_out} more lines")
            );
        }
    }

    #[test]
    fn findings_of_a_command_are_in_time_order_and_final() {
        let catch_up = |to_us: u64, is_interrupted| {
            json!({"node": "n1", "after": "heal", "from_us": 0, "to_us": to_us,
                "is_interrupted": is_interrupted, "has_rejoined": false})
        };
        let steps = json!([{"catch_ups": [catch_up(900, false)]},
            {"catch_ups": [catch_up(100, true)], "outages": [{"from_us": 100, "to_us": 800}]}]);
        let account = json!({"incidents": [{"from_us": 0, "steps": steps}]});

        let expected = [
            "the leader has a majority again, after 0.7 ms without a quorum",
            "n1 caught up 0.9 ms after the heal",
        ];
        assert_eq!(
            findings(&serde_json::from_value(account).unwrap()),
            expected
        );
    }

    #[test]
    fn timeline_is_reduced_to_its_worst_moments_only_if_it_exceeds_a_screen() {
        let account = run_with(500, json!({})).account.unwrap();
        let rows_if = |count| screen_rows(&account, RowStyle::default(), |_| count).1;
        assert_eq!(rows_if(COMPLETE_ROWS_MAX).len(), account.timeline().len());

        let rows = rows_if(COMPLETE_ROWS_MAX + 1);
        let faults = rows
            .iter()
            .filter_map(|row| row.text.strip_prefix("fault "));
        assert_eq!(Vec::from_iter(faults), ["2", "3", "496", "499", "500"]);
    }

    #[test]
    fn json_has_the_times_of_day() {
        let run = run_with(1, json!({"lab_start_unix_ms": 3_600_000}));
        let expected = json!({"at_us": 10_000_000, "unix_ms": 3_610_000, "utc": "01:00:10.000", "text": "fault 1"});
        assert_eq!(timeline_json(&run)[0], expected);
    }
}
