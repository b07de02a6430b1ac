//! Compares several runs, such as one scenario on different servers, or before and after a change.

use zklab_account::Account;
use zklab_base::time_text::{format_duration, format_ms};
use zklab_scenario::LoadRecord;
use zklab_scenario::artifacts::availability::{Availability, FIGURE_TITLES};
use zklab_scenario::artifacts::read::RunData;
use zklab_scenario::artifacts::record::{RunRecord, Verdict};

use super::{end, timeline};
use crate::output::markup::Markup;
use crate::output::page;
use crate::output::page::Table;
use crate::output::text::format_count;
use crate::report::analysis::timeline::RunTimeline;
use crate::report::analysis::{rule_text, time_text};

const VERDICT_ROW_KEY: &str = "verdict";

/// One row of a comparison: a property and its value in each run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ComparisonRow {
    /// Stable key of the row, for scripts.
    pub key: String,
    /// Display name of the row.
    pub title: String,
    /// The value in each run.
    pub cells: Vec<String>,
    /// Whether a reader sees the row. Scripts get all rows.
    pub is_shown: bool,
}

/// Returns a title for each run: its server and seed, and its directory if those are not unique.
#[must_use]
pub(in crate::report::run) fn titles(runs: &[RunData]) -> Vec<String> {
    let title = |folder: &RunData| {
        let run = &folder.run;
        let mut parts = vec![run.server.clone(), run.seed_text()];
        parts.retain(|part| !part.is_empty());
        parts.join(" · ")
    };
    let names: Vec<String> = runs.iter().map(title).collect();
    let is_unique = |name: &String| names.iter().filter(|other| *other == name).count() == 1;
    let all = runs.iter().zip(&names);
    all.map(|(folder, name)| match folder.dir.file_name() {
        Some(dir) if !is_unique(name) => format!("{name} ({})", dir.to_string_lossy()),
        _ => name.clone(),
    })
    .collect()
}

/// Returns a row. The part of `what` before `=` is the key that scripts rely on, and the rest is the title.
fn row_of(runs: &[RunData], what: &str, cell_of: impl Fn(&RunRecord) -> String) -> ComparisonRow {
    let (key, title) = what.split_once('=').unwrap_or((what, what));
    ComparisonRow {
        key: key.to_owned(),
        title: title.to_owned(),
        cells: runs.iter().map(|data| cell_of(&data.run)).collect(),
        is_shown: true,
    }
}

/// Builds the rows of the comparison.
#[must_use]
pub(in crate::report::run) fn rows(runs: &[RunData]) -> Vec<ComparisonRow> {
    let mut rows = vec![
        row_of(runs, "scenario", |run| run.name.clone()),
        row_of(runs, VERDICT_ROW_KEY, |run| match run.verdict {
            Verdict::Bug => format!("{}: {}", run.title(), run.rule_name()),
            _ => run.title().to_owned(),
        }),
    ];
    if runs.iter().any(|data| data.run.verdict != Verdict::Pass) {
        rows.push(row_of(runs, "what happened=reason", rule_text::headline));
    }

    rows.extend(account_rows(runs));
    rows.extend(workload_rows(runs));
    let stall = "machine stood still, longest=longest host stall";
    rows.push(row_of(runs, stall, |run| format_ms(run.host_stall_max_ms)));

    add_availability_rows(runs, &mut rows);
    add_check_rows(runs, &mut rows);
    rows
}

/// Returns the rows of the clients' waits, the outages and the elections.
fn account_rows(runs: &[RunData]) -> [ComparisonRow; 7] {
    let row = |what, cell_of: fn(&Account) -> Option<String>| {
        let cell_of = |run: &RunRecord| run.account.as_ref().and_then(cell_of);
        row_of(runs, what, |run| {
            cell_of(run).unwrap_or_else(|| "–".to_owned())
        })
    };
    [
        row("client wait", |account| {
            match account.has_measured_clients() {
                true => account.describe_longest_wait(),
                false => Some("not measured".to_owned()),
            }
        }),
        row("sessions lost", |account| {
            let count = account.lost_session_count();
            Some(count.map_or("not measured".to_owned(), |count| count.to_string()))
        }),
        row("no quorum, in all", |account| {
            let lengths_us = account.outage_lengths_us();
            (!lengths_us.is_empty()).then(|| format_duration(lengths_us.iter().sum()))
        }),
        row("time to a leader, median=no quorum, median", |account| {
            outage_quantile(account, 50)
        }),
        row("time to a leader, longest=no quorum, longest", |account| {
            outage_quantile(account, 100)
        }),
        row("elections with a new leader=elections", |account| {
            Some(account.elections().len().to_string())
        }),
        row("epochs", |account| {
            let count = account
                .first_leader
                .iter()
                .chain(account.elections())
                .count();
            Some(count.to_string())
        }),
    ]
}

/// Returns the rows of the workload. The write pause is shown only in place of the clients' waits.
fn workload_rows(runs: &[RunData]) -> [ComparisonRow; 5] {
    let row = |what, cell_of: fn(&LoadRecord) -> String| {
        row_of(runs, what, |run| {
            run.workload().map_or("–".to_owned(), cell_of)
        })
    };
    let has_waits =
        |data: &RunData| (data.run.account.as_ref()).is_some_and(Account::has_measured_clients);
    let pause = "longest time without a write=longest write pause";
    [
        ComparisonRow {
            is_shown: !runs.iter().all(has_waits),
            ..row(pause, |load| format_ms(load.longest_gap_ms))
        },
        row("operations", |load| format_count(load.ops)),
        row("never answered=no response", |load| {
            format_count(load.unknown)
        }),
        row("median latency", |load| format_ms(load.p50_ms)),
        row("99th percentile=p99 latency", |load| format_ms(load.p99_ms)),
    ]
}

/// Appends a row for each figure of the canaries, if any of the runs had canaries.
fn add_availability_rows(runs: &[RunData], rows: &mut Vec<ComparisonRow>) {
    let measured: Vec<_> = runs
        .iter()
        .map(|run| Availability::read(&run.dir))
        .collect();
    if measured.iter().all(Option::is_none) {
        return;
    }
    for (index, title) in FIGURE_TITLES.iter().enumerate() {
        let title = format!("canaries: {title}");
        let cells = measured
            .iter()
            .map(|one| Availability::figure(one.as_ref(), index));
        rows.push(ComparisonRow {
            key: title.clone(),
            title,
            cells: cells.collect(),
            is_shown: true,
        });
    }
}

/// Removes duplicates, keeping the first occurrence of each name.
fn unique<'f>(names: impl Iterator<Item = &'f String>) -> Vec<&'f str> {
    let mut found: Vec<&str> = Vec::new();
    for name in names {
        if !found.contains(&name.as_str()) {
            found.push(name);
        }
    }
    found
}

/// Appends a row for every expectation and check that any of the runs has.
fn add_check_rows(runs: &[RunData], rows: &mut Vec<ComparisonRow>) {
    let mut row = |key: String, title: String, of: &dyn Fn(&RunData) -> Option<String>| {
        let cells = runs.iter().map(of);
        rows.push(ComparisonRow {
            key,
            title,
            cells: cells
                .map(|cell| cell.unwrap_or_else(|| "–".to_owned()))
                .collect(),
            is_shown: true,
        });
    };

    let expects = runs.iter().flat_map(|data| &data.run.expects);
    for what in unique(expects.map(|expect| &expect.what)) {
        let name = expectation_row_key(what);
        row(name.clone(), name, &|data| {
            let mut expects = data.run.expects.iter();
            let expect = expects.find(|expect| expect.what == what)?;
            let mark = if expect.ok { "" } else { " (NOT MET)" };
            let got = time_text::format_got(expect);
            Some(format!("{got}, {}{mark}", time_text::format_wanted(expect)))
        });
    }

    let checks = runs.iter().flat_map(|data| &data.run.checks);
    for rule in unique(checks.map(|check| &check.rule)) {
        let title = format!("guarantee: {}", rule_text::rule_title(rule));
        row(check_row_key(rule), title, &|data| {
            let check = data.run.checks.iter().find(|check| check.rule == rule)?;
            Some(format!(
                "{} ({} checked)",
                check.status,
                format_count(check.count)
            ))
        });
    }
}

fn expectation_row_key(what: &str) -> String {
    format!("expected: {}", rule_text::describe_expectation_key(what))
}

fn check_row_key(rule: &str) -> String {
    format!("check: {rule}")
}

/// Returns true if the row with this key shows a violation or a missed expectation of `run`.
fn is_failure(key: &str, run: &RunRecord) -> bool {
    let mut missed = run.expects.iter().filter(|expect| !expect.ok);
    let mut failed = run.checks.iter().filter(|check| check.has_failed());
    (key == VERDICT_ROW_KEY && run.verdict == Verdict::Bug)
        || missed.any(|expect| expectation_row_key(&expect.what) == key)
        || failed.any(|check| check_row_key(&check.rule) == key)
}

/// Formats a quantile of the outages' lengths, if there was an outage.
fn outage_quantile(account: &Account, percent: usize) -> Option<String> {
    let mut lengths_us = account.outage_lengths_us();
    lengths_us.sort_unstable();

    let rank = (lengths_us.len() * percent).div_ceil(100);
    Some(format_duration(*lengths_us.get(rank.checked_sub(1)?)?))
}

/// Renders the HTML comparison of several runs.
#[must_use]
pub(crate) fn compare(runs: &[RunData]) -> String {
    let timelines: Vec<RunTimeline> = runs.iter().map(RunTimeline::of).collect();
    let titles = titles(runs);
    let mut page = Markup::default();
    let names = unique(runs.iter().map(|data| &data.run.name)).join(", ");
    page::begin(&mut page, &format!("{names}: {}", titles.join(" and ")), "");

    page.open("header", &[]);
    page.element("h1", &[], format!("{names}, side by side"));
    page.open("ul", &[("class", &"verdicts")]);
    for (data, title) in runs.iter().zip(&titles) {
        let run = &data.run;
        let class = format!("verdict {}", run.verdict);
        page.open("li", &[]).element("b", &[], title).text(" ");
        page.open("span", &[("class", &class)]);
        page.element("strong", &[], run.title());
        page.text(rule_text::headline(run))
            .close("span")
            .close("li");
    }
    page.close("ul").close("header");

    page.open("section", &[("id", &"timeline")]);
    page.element("h2", &[], "Timeline");
    timeline::draw_stacked(&mut page, &titles, runs, &timelines);
    page.close("section");

    page.open("section", &[("id", &"differences")]);
    page.element("h2", &[], "Differences");
    let heads = std::iter::once("").chain(titles.iter().map(String::as_str));
    let mut table = Table::begin(&mut page, "compare", heads);
    for row in rows(runs).into_iter().filter(|row| row.is_shown) {
        let differs = row.cells.iter().any(|cell| *cell != row.cells[0]);
        table
            .row(if differs { "" } else { "same" })
            .row_heading(row.title);
        for (cell, data) in row.cells.into_iter().zip(runs) {
            let is_bad = is_failure(&row.key, &data.run);
            table.cell(if is_bad { "fail" } else { "" }, cell);
        }
    }
    table.end();
    page.close("section");

    end(&mut page);
    page.finish()
}
