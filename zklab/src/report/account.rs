//! Selects and lays out the steps of an account, for the terminal, Markdown, JUnit and HTML.

use std::collections::BTreeSet;
use std::ops::Range;

use zklab_base::time_text::{format_offset, format_time_of_day};
use zklab_ensemble::account::{Account, Finding, IncidentStep, are_simultaneous, length_us};
use zklab_scenario::artifacts::load_series::LoadSeries;
use zklab_scenario::artifacts::record::{RunRecord, Verdict};

use super::Printer;
use crate::analysis::witness;

/// Number of lines up to which the terminal shows every step.
const COMPLETE_LINES_MAX: usize = 34;
/// Maximum number of steps shown for a failure.
const FAILURE_STEPS_MAX: usize = 4;

/// One or more simultaneous steps, with what followed them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct AccountRow {
    /// The time since the start of the lab, such as `4.4 s`.
    pub(crate) time: String,
    pub(crate) heading: String,
    /// The time and the text of each finding.
    pub(crate) findings: Vec<(String, String)>,
}

/// How much of an account is shown, and on which clock.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct RowStyle {
    /// Whether every finding has a line, however many there are.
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

    fn format_time(self, us: u64) -> String {
        let Some(start_ms) = self.start_unix_ms else {
            return format_offset(us);
        };
        format_time_of_day(start_ms + us / 1000)
    }
}

/// Returns the rows of some steps.
pub(crate) fn rows_of<'a>(
    account: &Account,
    steps: impl IntoIterator<Item = &'a IncidentStep>,
    style: RowStyle,
) -> Vec<AccountRow> {
    let mut groups: Vec<(&IncidentStep, String, Vec<Finding>)> = Vec::new();
    for step in steps {
        let heading = step.heading_with(|us| style.format_time(us));
        let findings = account.findings_of(step, style.is_complete);
        match groups.last_mut() {
            Some((first, headings, known)) if is_of_same_command(first, known, step) => {
                *headings += &format!("; {heading}");
                known.extend(findings);
            }
            _ => groups.push((step, heading, findings)),
        }
    }

    let mut rows = Vec::new();
    for (first, heading, mut findings) in groups {
        findings.sort_by_key(|finding| finding.at_us);
        let findings = findings.into_iter();
        let findings = findings.map(|finding| (style.format_time(finding.at_us), finding.text));
        rows.push(AccountRow {
            time: style.format_time(first.at_us),
            heading,
            findings: findings.collect(),
        });
    }
    rows
}

/// Returns true if `next` shares the row of `first`, which has these findings. One command can
/// inject several faults at once, or start several servers before any of them serves.
fn is_of_same_command(first: &IncidentStep, findings: &[Finding], next: &IncidentStep) -> bool {
    let verb = first.what.split(' ').next();
    let is_simultaneous = are_simultaneous(first.at_us, next.at_us);
    let is_starting =
        verb == Some("start") && findings.iter().any(|finding| finding.at_us > next.at_us);
    verb == next.what.split(' ').next() && (is_simultaneous || is_starting)
}

/// Returns the rows of the first leader and of all steps.
pub(crate) fn all_rows(account: &Account, style: RowStyle) -> Vec<AccountRow> {
    let first = account.first_leader.iter().map(|election| AccountRow {
        time: style.format_time(election.at_us),
        heading: election.describe(),
        findings: Vec::new(),
    });
    first
        .chain(rows_of(account, account.steps(), style))
        .collect()
}

/// Returns all rows, or else those of the worst steps and a sentence that introduces them, if
/// `line_count` finds that all would not fit a screen.
pub(crate) fn screen_rows(
    account: &Account,
    style: RowStyle,
    line_count: impl Fn(&[AccountRow]) -> usize,
) -> (Option<String>, Vec<AccountRow>) {
    let rows = all_rows(account, style);
    if style.is_complete || line_count(&rows) <= COMPLETE_LINES_MAX {
        return (None, rows);
    }

    let intro = format!(
        "{} faults, starts and other events; -v and the HTML file list all. These had the \
         longest outage, write pause or catch-up, or came last:",
        account.steps().count()
    );
    (Some(intro), rows_of(account, worst_steps(account), style))
}

/// Returns the steps with the longest outage, write pause, catch-up and time without an owner, the
/// first crash, the first loss of history, the last outage and election, and the last step.
fn worst_steps(account: &Account) -> Vec<&IncidentStep> {
    let steps = Vec::from_iter(account.steps());
    let end_us = account.end_us;
    let longest = |length_us: &dyn Fn(&IncidentStep) -> Option<u64>| {
        let lengths = steps.iter().enumerate();
        let lengths = lengths.filter_map(|(index, step)| Some((length_us(step)?, index)));
        lengths.max().map(|(_, index)| index)
    };

    let chosen = [
        longest(&|step| longest_outage_us(step, end_us)),
        longest(&|step| step.write_pause_us.as_ref().map(length_us)),
        longest(&|step| {
            step.catch_ups
                .iter()
                .map(|catch_up| catch_up.length_us(end_us))
                .max()
        }),
        longest(&|step| {
            step.owner_gaps
                .iter()
                .map(|gap| length_us(&gap.during_us))
                .max()
        }),
        steps.iter().position(|step| step.is_crash),
        steps.iter().position(|step| {
            step.elections
                .iter()
                .any(|election| election.lost_history.is_some())
        }),
        steps.iter().rposition(|step| !step.outages.is_empty()),
        steps.iter().rposition(|step| !step.elections.is_empty()),
        steps.len().checked_sub(1),
    ];
    let chosen: BTreeSet<usize> = chosen.into_iter().flatten().collect();
    chosen.into_iter().map(|index| steps[index]).collect()
}

fn longest_outage_us(step: &IncidentStep, end_us: u64) -> Option<u64> {
    let outages = step.outages.iter().map(|outage| outage.during(end_us));
    outages.map(|outage| length_us(&outage)).max()
}

/// Formats rows as lines. `fit` breaks a line, whose continuation has the given indentation.
pub(crate) fn format_rows(rows: &[AccountRow], fit: impl Fn(&str, usize) -> String) -> Vec<String> {
    let findings = rows.iter().flat_map(|row| &row.findings);
    let times = findings
        .map(|(time, _)| time)
        .chain(rows.iter().map(|row| &row.time));
    let width = times.map(String::len).max().unwrap_or(0);

    let mut lines = Vec::new();
    for row in rows {
        let heading = format!("{:>width$}  {}", row.time, row.heading);
        lines.extend(fit(&heading, width + 2).lines().map(str::to_owned));
        for (time, finding) in &row.findings {
            let finding = format!("{time:>width$}    {finding}");
            lines.extend(fit(&finding, width + 6).lines().map(str::to_owned));
        }
    }
    lines
}

/// Prints the steps of an account, or the worst ones if all would not fit a screen.
pub(crate) fn print_steps(out: &Printer, account: &Account, style: RowStyle) {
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

/// Prints the outages, elections and catch-ups of an account, without the steps.
pub(crate) fn print_findings(out: &Printer, account: &Account) {
    for finding in final_findings(account) {
        out.line(&out.wrap(&format!("  {}", finding.text), 4));
    }
}

/// Returns the findings of all steps in time order, without the interrupted catch-ups.
fn final_findings(account: &Account) -> Vec<Finding> {
    let mut findings = Vec::new();
    for mut step in account.steps().cloned() {
        step.catch_ups.retain(|catch_up| !catch_up.is_interrupted);
        findings.extend(account.findings_of(&step, false));
    }
    findings.sort_by_key(|finding| finding.at_us);
    findings
}

/// The part of its account with which the report of a failed run starts.
#[derive(Debug)]
pub(crate) struct FailureAccount {
    /// How the steps relate to the failure.
    pub(crate) intro: String,
    pub(crate) rows: Vec<AccountRow>,
    /// The settings that differ from the defaults.
    pub(crate) settings: Option<String>,
}

impl FailureAccount {
    /// Returns `None` if the run has not failed, or has no account.
    pub(crate) fn of(run: &RunRecord) -> Option<Self> {
        let account = run.account.as_ref()?;
        if !run.verdict.is_failure() {
            return None;
        }

        let (mut intro, mut steps) = match failure_period(run, account) {
            Some(period) => steps_near(account, &period),
            None => {
                let intro = "the failure concerns the whole run; these are its worst incidents and the last one";
                (intro.to_owned(), worst_steps(account))
            }
        };
        if steps.is_empty() {
            "no fault or unexpected event preceded the failure".clone_into(&mut intro);
        } else if steps.len() > FAILURE_STEPS_MAX {
            intro += &format!(" (the first {FAILURE_STEPS_MAX} of {} steps)", steps.len());
            steps.truncate(FAILURE_STEPS_MAX);
        }

        Some(Self {
            intro,
            rows: rows_of(account, steps, RowStyle::default()),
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

/// Returns the steps of the incidents during `period`, or else of the last one before it, and a
/// phrase that says which they are.
fn steps_near<'a>(account: &'a Account, period: &Range<u64>) -> (String, Vec<&'a IncidentStep>) {
    let time = match [period.start, period.end].map(format_offset) {
        [from, to] if from == to => format!("at {from}"),
        [from, to] => format!("between {from} and {to}"),
    };

    let begun = (account.incidents).partition_point(|incident| incident.from_us <= period.end);
    let begun = &account.incidents[..begun];
    let ended =
        begun.partition_point(|incident| incident.to_us.is_some_and(|us| us < period.start));
    let (relation, incidents) = match &begun[ended..] {
        [] => ("after this incident", &begun[ended.saturating_sub(1)..]),
        [_] => ("in this incident", &begun[ended..]),
        several => ("in one of these incidents", several),
    };

    // Of a long incident, the steps from just before the period matter most.
    let steps = incidents.iter().flat_map(|incident| &incident.steps);
    let mut steps = Vec::from_iter(steps.filter(|step| step.at_us <= period.end));
    let earlier = steps.partition_point(|step| step.at_us <= period.start);
    let skipped = earlier
        .saturating_sub(2)
        .min(steps.len().saturating_sub(FAILURE_STEPS_MAX));
    steps.drain(..skipped);

    let omission = match skipped {
        0 => String::new(),
        count => format!(", after {count} earlier steps of it"),
    };
    (format!("failed {time}, {relation}{omission}"), steps)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    /// Returns a run with one incident of 1 s every 10 s, each with an outage of up to 6 ms.
    fn run_with(count: u64, mut run: Value) -> RunRecord {
        let incidents = (1..=count).map(|number| {
            let at_us = number * 10_000_000;
            let outage = json!({"from_us": at_us, "to_us": at_us + number % 7 * 1000});
            let step = json!({"at_us": at_us, "what": format!("fault {number}"),
                "outages": [outage], "is_crash": number == 3});
            json!({"from_us": at_us, "to_us": at_us + 1_000_000, "steps": [step]})
        });
        run["account"] = json!({"settings": ["forceSync=no"], "end_us": 100_000_000,
            "incidents": Vec::from_iter(incidents),
            "longest_write_pause_us": {"start": 20_000_100, "end": 20_900_000}});
        crate::report::run::tests::partial_record(run)
    }

    fn failure(run: Value) -> String {
        let failure = FailureAccount::of(&run_with(5, run));
        let lines = failure.map(|failure| failure.lines(|text, _| text.to_owned()));
        lines.unwrap_or_default().join("\n")
    }

    #[test]
    fn failure_names_its_incident_and_the_settings() {
        let missed = |what: &str| json!({"verdict": "missed", "expects": [{"what": what}]});
        let program = |ended_us: u64| {
            let mut run = missed("your command");
            run["programs"] = json!([{"ok": false, "ended_us": ended_us}]);
            run
        };

        let bug = |times_us: &[u64]| {
            let op = |t_us| json!({"k": "op", "id": 1, "t0": t_us, "t1": t_us});
            let witness = Vec::from_iter(times_us.iter().map(op));
            json!({"verdict": "bug", "checks": [{"verdict": "fail", "witness": witness}]})
        };

        for (run, intro, faults) in [
            (bug(&[35_000_000]), "in one of these incidents", "45"),
            (bug(&[15_000_000, 25_000_000]), "in this incident", "2"),
            (missed("no_writes_max"), "in this incident", "2"),
            (missed("quorum_regained_within"), "in this incident", "5"),
            (
                json!({"verdict": "died"}),
                "at 30.0 s, in this incident",
                "3",
            ),
            (program(41_000_000), "in this incident", "4"),
            (program(41_000_001), "after this incident", "4"),
            (program(9_999_999), "no fault", ""),
            (missed("ops_min"), "concerns the whole run", "35"),
        ] {
            let text = failure(run);
            let shown = text.split("s  fault ").skip(1).map(|rest| &rest[..1]);
            assert_eq!(String::from_iter(shown), faults, "{text}");
            assert!(
                text.contains(intro) && text.ends_with("settings: forceSync=no"),
                "{text}"
            );
        }
        assert_eq!(failure(json!({"verdict": "pass"})), "");
    }

    #[test]
    fn failure_shows_the_wait_that_its_limit_has_read() {
        let missed = json!({"verdict": "missed", "expects": [{"what": "quorum_regained_within"}]});
        let mut run = run_with(2, missed);
        let account = run.account.as_mut().unwrap();
        account.incidents[1].steps[0].write_pause_us = Some(20_000_000..20_900_000);
        account.unexplained_pause_us = Some(20_000_000..20_720_000);

        let lines = FailureAccount::of(&run)
            .unwrap()
            .lines(|text, _| text.to_owned());
        assert!(lines.join("").contains("no write for 720 ms"), "{lines:?}");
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

        let findings = final_findings(&serde_json::from_value(account).unwrap());
        let texts = Vec::from_iter(findings.iter().map(|finding| &finding.text));
        assert_eq!(
            texts,
            ["no quorum for 0.7 ms", "n1 caught up 0.9 ms after the heal"]
        );
    }

    #[test]
    fn long_account_is_reduced_to_its_worst_steps() {
        let mut account = run_with(500, json!({})).account.unwrap();
        account.incidents[499].steps[0].outages.clear();
        let worst = worst_steps(&account).into_iter().map(|step| &step.what);
        assert_eq!(
            Vec::from_iter(worst),
            ["fault 3", "fault 496", "fault 499", "fault 500"]
        );
    }
}
