//! Compares several runs, such as one scenario on different servers, or before and after a change.

use super::super::elections::End;
use super::super::story::Story;
use super::super::words;
use super::{end, length, timeline};
use crate::report::history::count;
use crate::report::markup::Markup;
use crate::report::run::sheet::{self, Table};
use crate::scenario::LoadRecord;
use crate::scenario::folder::read::{Folder, Outcome};

/// One row of a comparison: a property and its value in each run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Compared {
    /// Stable key of the row, for scripts.
    pub key: String,
    /// Display name of the row.
    pub title: String,
    /// The value in each run.
    pub cells: Vec<String>,
}

/// Returns a title for each run: its server and seed, and its directory if those are not unique.
#[must_use]
pub(in crate::report::run) fn titles(folders: &[Folder]) -> Vec<String> {
    let told = |folder: &Folder| {
        let run = &folder.run;
        let parts = [run.server.as_str(), run.seed.as_str()].into_iter();
        let parts: Vec<&str> = parts.filter(|part| !part.is_empty()).collect();
        parts.join(" · ")
    };
    let names: Vec<String> = folders.iter().map(told).collect();
    let is_alone = |name: &String| names.iter().filter(|other| *other == name).count() == 1;
    let all = folders.iter().zip(&names);
    all.map(|(folder, name)| match folder.dir.file_name() {
        Some(dir) if !is_alone(name) => format!("{name} ({})", dir.to_string_lossy()),
        _ => name.clone(),
    })
    .collect()
}

/// Builds the rows of the comparison.
#[must_use]
pub(in crate::report::run) fn rows(folders: &[Folder], stories: &[Story]) -> Vec<Compared> {
    let mut rows: Vec<Compared> = Vec::new();
    let mut row = |what: &str, of: &dyn Fn(&Folder, &Story) -> String| {
        let cells = folders.iter().zip(stories);
        let (key, title) = what.split_once('=').unwrap_or((what, what));
        rows.push(Compared {
            key: key.to_owned(),
            title: title.to_owned(),
            cells: cells.map(|(folder, story)| of(folder, story)).collect(),
        });
    };
    row("scenario", &|folder, _| folder.run.name.clone());
    row("verdict", &|folder, _| {
        let run = &folder.run;
        match run.outcome {
            Outcome::Bug => format!("{}: {}", run.title(), run.rule),
            _ => run.title().to_owned(),
        }
    });
    if folders
        .iter()
        .any(|folder| folder.run.outcome != Outcome::Pass)
    {
        row("what happened=reason", &|folder, _| {
            words::headline(&folder.run)
        });
    }
    row("operations", &|folder, _| {
        of_load(folder, |load| count(load.ops))
    });
    row("never answered=no response", &|folder, _| {
        of_load(folder, |load| count(load.unknown))
    });
    row("median latency", &|folder, _| {
        of_load(folder, |load| format!("{:.1} ms", load.p50_ms))
    });
    row("99th percentile=p99 latency", &|folder, _| {
        of_load(folder, |load| format!("{:.1} ms", load.p99_ms))
    });
    // The part before `=` is the key that scripts rely on, and the rest is the title.
    row(
        "longest time without a write=longest write pause",
        &|folder, _| of_load(folder, |load| length((load.longest_gap_ms * 1e3) as u64)),
    );
    row("elections with a new leader", &|_, story| {
        won(story).len().to_string()
    });
    row(
        "time to a leader, median=median election time",
        &|_, story| quantile(won(story), 50),
    );
    row(
        "time to a leader, longest=longest election time",
        &|_, story| quantile(won(story), 100),
    );
    row("epochs", &|_, story| story.epochs.len().to_string());
    row(
        "machine stood still, longest=longest host stall",
        &|folder, _| format!("{:.0} ms", folder.run.host_stall_max_ms),
    );
    judged(folders, &mut rows);
    rows
}

/// Removes duplicates, keeping the first occurrence of each name.
fn once<'f>(names: impl Iterator<Item = &'f String>) -> Vec<&'f str> {
    let mut found: Vec<&str> = Vec::new();
    for name in names {
        if !found.contains(&name.as_str()) {
            found.push(name);
        }
    }
    found
}

/// Appends a row for every expectation and check that any of the runs has.
fn judged(folders: &[Folder], rows: &mut Vec<Compared>) {
    let mut row = |key: String, title: String, of: &dyn Fn(&Folder) -> Option<String>| {
        let cells = folders.iter().map(of);
        rows.push(Compared {
            key,
            title,
            cells: cells
                .map(|cell| cell.unwrap_or_else(|| "–".to_owned()))
                .collect(),
        });
    };
    let expects = folders.iter().flat_map(|folder| &folder.run.expects);
    for what in once(expects.map(|expect| &expect.what)) {
        let name = format!("expected: {}", words::expectation(what));
        row(name.clone(), name, &|folder| {
            let mut expects = folder.run.expects.iter();
            let expect = expects.find(|expect| expect.what == what)?;
            let mark = if expect.ok { "" } else { " (NOT MET)" };
            let got = words::amount(&expect.got);
            Some(format!("{got}, {}{mark}", words::amount(&expect.wanted)))
        });
    }
    let checks = folders.iter().flat_map(|folder| &folder.run.checks);
    for rule in once(checks.map(|check| &check.rule)) {
        let title = format!("guarantee: {}", words::rule(rule));
        row(format!("check: {rule}"), title, &|folder| {
            let check = folder.run.checks.iter().find(|check| check.rule == rule)?;
            Some(format!("{} ({} cases)", check.verdict, count(check.count)))
        });
    }
}

fn of_load(folder: &Folder, of: impl Fn(&LoadRecord) -> String) -> String {
    folder.run.load.as_ref().map_or("–".to_owned(), of)
}

/// Returns the sorted durations of the elections that produced a leader, except the initial one.
fn won(story: &Story) -> Vec<u64> {
    let mut times: Vec<u64> = story
        .elections
        .iter()
        .filter_map(|election| match election.end {
            End::Won { at_us, .. } => Some(at_us.saturating_sub(election.from_us)),
            _ => None,
        })
        .skip(1)
        .collect();
    times.sort_unstable();
    times
}

fn quantile(times: Vec<u64>, percent: usize) -> String {
    let rank = (times.len() * percent).div_ceil(100);
    let time = times.get(rank.saturating_sub(1));
    time.map_or("–".to_owned(), |us| length(*us))
}

/// Renders the HTML comparison of several runs.
#[must_use]
pub fn compare(folders: &[Folder]) -> String {
    let stories: Vec<Story> = folders.iter().map(Story::of).collect();
    let titles = titles(folders);
    let mut page = Markup::default();
    let names = once(folders.iter().map(|folder| &folder.run.name)).join(", ");
    sheet::begin(&mut page, &format!("{names}: {}", titles.join(" and ")), "");
    page.open("header", &[]);
    page.element("h1", &[], format!("{names}, side by side"));
    page.open("ul", &[("class", &"verdicts")]);
    for (folder, title) in folders.iter().zip(&titles) {
        let run = &folder.run;
        let class = format!("verdict {}", run.outcome.word());
        page.open("li", &[]).element("b", &[], title).text(" ");
        page.open("span", &[("class", &class)]);
        page.element("strong", &[], run.title());
        page.text(words::headline(run)).close("span").close("li");
    }
    page.close("ul").close("header");
    page.open("section", &[("id", &"timeline")]);
    page.element("h2", &[], "Timeline");
    timeline::together(&mut page, &titles, folders, &stories);
    page.close("section");
    page.open("section", &[("id", &"differences")]);
    page.element("h2", &[], "Differences");
    let heads = std::iter::once("").chain(titles.iter().map(String::as_str));
    let mut table = Table::begin(&mut page, "compare", heads);
    for row in rows(folders, &stories) {
        let differs = row.cells.iter().any(|cell| *cell != row.cells[0]);
        table.row(if differs { "" } else { "same" }).head(row.title);
        for cell in row.cells {
            let is_bad = cell.contains("NOT MET")
                || cell.starts_with("fail")
                || cell.starts_with(Outcome::Bug.title());
            table.cell(if is_bad { "fail" } else { "" }, cell);
        }
    }
    table.end();
    page.close("section");
    end(&mut page);
    page.finish()
}
