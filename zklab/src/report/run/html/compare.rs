//! Compares several runs, such as one scenario on different servers, or before and after a change.

use zklab_account::views::elections::ElectionOutcome;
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

/// Builds the rows of the comparison.
#[must_use]
pub(in crate::report::run) fn rows(
    runs: &[RunData],
    timelines: &[RunTimeline],
) -> Vec<ComparisonRow> {
    let mut rows: Vec<ComparisonRow> = Vec::new();
    let mut row = |what: &str, of: &dyn Fn(&RunData, &RunTimeline) -> String| {
        let cells = runs.iter().zip(timelines);
        // The part before `=` is the key that scripts rely on, and the rest is the title.
        let (key, title) = what.split_once('=').unwrap_or((what, what));
        rows.push(ComparisonRow {
            key: key.to_owned(),
            title: title.to_owned(),
            cells: cells.map(|(data, timeline)| of(data, timeline)).collect(),
        });
    };

    row("scenario", &|data, _| data.run.name.clone());
    row(VERDICT_ROW_KEY, &|data, _| {
        let run = &data.run;
        match run.verdict {
            Verdict::Bug => format!("{}: {}", run.title(), run.rule_name()),
            _ => run.title().to_owned(),
        }
    });
    if runs.iter().any(|data| data.run.verdict != Verdict::Pass) {
        row("what happened=reason", &|data, _| {
            rule_text::headline(&data.run)
        });
    }

    row("operations", &|data, _| {
        load_cell_text(data, |load| format_count(load.ops))
    });
    row("never answered=no response", &|data, _| {
        load_cell_text(data, |load| format_count(load.unknown))
    });
    row("median latency", &|data, _| {
        load_cell_text(data, |load| format_ms(load.p50_ms))
    });
    row("99th percentile=p99 latency", &|data, _| {
        load_cell_text(data, |load| format_ms(load.p99_ms))
    });
    row(
        "longest time without a write=longest write pause",
        &|data, _| load_cell_text(data, |load| format_ms(load.longest_gap_ms)),
    );

    row("elections with a new leader", &|_, timeline| {
        election_times(timeline).len().to_string()
    });
    row(
        "time to a leader, median=median time to a new leader",
        &|_, timeline| quantile(election_times(timeline), 50),
    );
    row(
        "time to a leader, longest=longest time to a new leader",
        &|_, timeline| quantile(election_times(timeline), 100),
    );
    row("epochs", &|_, timeline| timeline.epochs.len().to_string());
    row(
        "machine stood still, longest=longest host stall",
        &|data, _| format_ms(data.run.host_stall_max_ms),
    );

    add_availability_rows(runs, &mut rows);
    add_check_rows(runs, &mut rows);
    rows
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

fn load_cell_text(data: &RunData, of: impl Fn(&LoadRecord) -> String) -> String {
    data.run.workload().map_or("–".to_owned(), of)
}

/// Returns the sorted durations of the elections that produced a leader, except the initial one.
fn election_times(timeline: &RunTimeline) -> Vec<u64> {
    let mut times: Vec<u64> = timeline
        .elections
        .iter()
        .filter_map(|election| match election.end {
            ElectionOutcome::Won { at_us, .. } => Some(at_us.saturating_sub(election.origin_us())),
            _ => None,
        })
        .skip(1)
        // An election whose start was not observed has no duration.
        .filter(|us| *us > 0)
        .collect();
    times.sort_unstable();
    times
}

fn quantile(times: Vec<u64>, percent: usize) -> String {
    let rank = (times.len() * percent).div_ceil(100);
    let time = times.get(rank.saturating_sub(1));
    time.map_or("–".to_owned(), |us| format_duration(*us))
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
    for row in rows(runs, &timelines) {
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
