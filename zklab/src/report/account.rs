//! Selects and lays out the lines of an account's timeline, for the terminal, Markdown, JUnit and HTML.

use std::collections::BTreeSet;
use std::ops::Range;

use serde_json::{Value, json};
use zklab_account::{Account, LineKind, TimelineLine};
use zklab_base::time_text::{format_offset, format_time_of_day};
use zklab_scenario::artifacts::record::RunRecord;

use super::costs::TableFormat;
use crate::output::Printer;
use crate::output::text::wrap;

/// Number of lines that an excerpt keeps at each end of a long period.
const EXCERPT_EDGE_LINES: usize = 6;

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

    /// Formats a time since the start of the lab.
    pub(crate) fn time(self, at_us: u64) -> String {
        match self.start_unix_ms {
            Some(start_ms) => format_time_of_day(start_ms + at_us / 1000),
            None => format_offset(at_us),
        }
    }

    fn row(self, line: &TimelineLine) -> AccountRow {
        AccountRow {
            time: self.time(line.at_us()),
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

/// Formats rows as lines of a maximum width.
pub(crate) fn format_rows(rows: &[AccountRow], line_width: usize) -> Vec<String> {
    let width = rows
        .iter()
        .map(|row| row.time.chars().count())
        .fold(0, usize::max);

    let mut lines = Vec::new();
    for row in rows {
        let line = format!("{:>width$}  {}", row.time, row.text);
        lines.extend(
            wrap(&line, line_width, width + 4)
                .lines()
                .map(str::to_owned),
        );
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

/// Returns the format of a table on the terminal.
pub(crate) fn table_format(out: &Printer, style: RowStyle) -> TableFormat {
    TableFormat {
        width: out.width,
        style,
        paint: out.paint,
    }
}

/// Returns the notes of an account, apart from those that its summary has.
pub(crate) fn notes(account: &Account) -> impl Iterator<Item = &String> {
    let is_in_summary =
        |note: &String| !account.has_measured_clients() && account.unmeasured.contains(note);
    account
        .notes
        .iter()
        .filter(move |note| !is_in_summary(note))
}

/// Prints the notes of an account, and which clock its times are on.
pub(crate) fn print_notes(out: &Printer, account: &Account, style: RowStyle) {
    let clock = style.start_unix_ms.map(|_| "times of day are in UTC");
    for note in notes(account).map(String::as_str).chain(clock) {
        out.line(&out.wrap(&format!("note: {note}"), 6));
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

/// Returns the rows from the last step before a period up to the last line that began within it.
pub(crate) fn rows_around(account: &Account, period: &Range<u64>) -> Vec<AccountRow> {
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

    /// Returns a run with one fault every 10 s.
    fn run_with(count: u64, mut run: Value) -> RunRecord {
        let steps = (1..=count).map(|number| {
            json!({"at_us": number * 10_000_000, "what": format!("fault {number}"), "fault": "f"})
        });
        run["account"] = json!({"incidents": [{"from_us": 0, "steps": Vec::from_iter(steps)}]});
        partial_record(run)
    }

    #[test]
    fn long_period_is_shortened_and_says_by_how_much() {
        let edges = 2 * EXCERPT_EDGE_LINES;
        for (count, middle) in [(edges + 1, "fault 7"), (edges + 2, "2 more lines")] {
            let account = run_with(count as u64, json!({})).account.unwrap();
            let rows = rows_around(&account, &(10_000_000..u64::MAX));
            assert_eq!(rows.len(), edges + 1);
            assert_eq!(rows[EXCERPT_EDGE_LINES].text, middle);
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
    fn json_has_the_times_of_day() {
        let run = run_with(1, json!({"lab_start_unix_ms": 3_600_000}));
        let expected = json!({"at_us": 10_000_000, "unix_ms": 3_610_000, "utc": "01:00:10.000", "text": "fault 1"});
        assert_eq!(timeline_json(&run)[0], expected);
    }
}
