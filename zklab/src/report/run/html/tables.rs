//! Tables of the HTML report: steps, expectations, checks, workload and environment.

use super::super::words;
use super::{length, moment};
use crate::report::history::count;
use crate::report::markup::Markup;
use crate::report::run::sheet::Table;
use crate::scenario::folder::read::{Folder, Outcome};

/// Writes a section with a heading.
fn section(page: &mut Markup, id: &str, title: &str, fill: impl FnOnce(&mut Markup)) {
    page.open("section", &[("id", &id)]);
    page.element("h2", &[], title);
    fill(page);
    page.close("section");
}

/// Writes the table of executed steps.
pub(super) fn deeds(page: &mut Markup, folder: &Folder) {
    if folder.deeds.is_empty() {
        return;
    }
    // The resolved action differs only if a step involved a role or a random choice.
    let chosen = folder
        .deeds
        .iter()
        .any(|deed| !deed.resolved.is_empty() && deed.resolved != deed.what);
    let mut columns = vec!["", "time", "step", "action"];
    if chosen {
        columns.push("resolved to");
    }
    columns.push("result");
    section(page, "deeds", "Steps", |page| {
        let mut table = Table::begin(page, "cards", columns);
        for deed in &folder.deeds {
            let (class, word) = match deed.ok {
                true => ("mark ok", "done"),
                false => ("mark fail", "failed"),
            };
            table.row("").cell(class, word);
            table.cell("number", moment(deed.t_us));
            table.cell("", &deed.step).cell("", &deed.what);
            if chosen {
                table.cell("", &deed.resolved);
            }
            table.cell("", &deed.text);
        }
        table.end();
    });
}

/// Writes the table of expected and actual values.
pub(super) fn expectations(page: &mut Markup, folder: &Folder) {
    if folder.run.expects.is_empty() {
        return;
    }
    section(page, "expectations", "Expectations", |page| {
        let mut table = Table::begin(page, "cards", ["", "metric", "expected", "actual"]);
        for expect in &folder.run.expects {
            let (class, word) = match expect.ok {
                true => ("mark ok", "met"),
                false => ("mark fail", "not met"),
            };
            table.row("").cell(class, word);
            table.cell("", words::expectation(&expect.what));
            table.cell("number", words::amount(&expect.wanted));
            table.cell("number", words::amount(&expect.got));
        }
        table.end();
    });
}

/// Writes the table of consistency checks.
pub(super) fn checks(page: &mut Markup, folder: &Folder) {
    if folder.run.checks.is_empty() {
        return;
    }
    section(page, "checks", "Consistency checks", |page| {
        let columns = ["", "guarantee", "cases checked", "description"];
        let mut table = Table::begin(page, "cards", columns);
        for check in &folder.run.checks {
            let (class, word) = match check.verdict.as_str() {
                "pass" => ("mark ok", "passed"),
                "fail" => ("mark fail", "VIOLATED"),
                _ => ("mark skip", "not checked"),
            };
            table.row("").cell(class, word);
            table.rich("rule", |page| {
                page.text(words::rule(&check.rule)).text(" ");
                page.element("code", &[], &check.rule);
            });
            table.cell("number", count(check.count));
            table.rich("", |page| {
                if !check.message.is_empty() {
                    page.element("b", &[], format!("{}. ", check.message));
                }
                if let Some(meaning) = words::meaning(&check.rule) {
                    page.element("span", &[("class", &"promise")], meaning.promise);
                }
            });
        }
        table.end();
    });
}

/// Writes the workload's statistics.
pub(super) fn load(page: &mut Markup, folder: &Folder) {
    let Some(load) = &folder.run.load else {
        return;
    };
    let foreign = match load.foreign {
        0 => String::new(),
        foreign => format!(", {foreign} of them using the zookeeper-client crate"),
    };
    let ms = |ms: f64| length((ms * 1e3) as u64);
    section(page, "load", "Workload", |page| {
        facts(
            page,
            [
                ("clients", format!("{}{foreign}", load.clients)),
                (
                    "operations",
                    format!(
                        "{}: {} ok, {} rejected, {} without a response",
                        count(load.ops),
                        count(load.ok),
                        count(load.failed),
                        count(load.unknown)
                    ),
                ),
                (
                    "latency",
                    format!("median {}, p99 {}", ms(load.p50_ms), ms(load.p99_ms)),
                ),
                ("longest write pause", ms(load.longest_gap_ms)),
                ("connections lost", count(folder.load.lost_us.len() as u64)),
                (
                    "sessions expired",
                    count(folder.load.expired_us.len() as u64),
                ),
            ],
        );
    });
}

/// Writes a definition list, omitting entries with an empty value.
fn facts<T: AsRef<str>>(page: &mut Markup, facts: impl IntoIterator<Item = (T, String)>) {
    page.open("dl", &[("class", &"facts")]);
    for (word, text) in facts {
        if !text.is_empty() {
            page.element("dt", &[], word.as_ref());
            page.element("dd", &[], text);
        }
    }
    page.close("dl");
}

/// Returns the server of each node, or nothing if all match the server in the page header.
fn servers(folder: &Folder) -> Vec<(&str, String)> {
    let run = &folder.run;
    let alike = run
        .servers
        .values()
        .all(|server| run.server.ends_with(server.as_str()));
    let nodes = run.servers.iter().filter(|_| !alike);
    nodes
        .map(|(node, server)| (node.as_str(), server.clone()))
        .collect()
}

/// Writes the environment of the run, and notes on files that could not be read.
pub(super) fn environment(page: &mut Markup, folder: &Folder) {
    let run = &folder.run;
    let mut told = vec![
        ("scenario", run.file.clone()),
        ("seed", run.seed.clone()),
        ("started", words::time(&run.started)),
        ("server", run.server.clone()),
    ];
    told.extend(servers(folder));
    told.push(("network", run.net.clone()));
    let versions = run.versions.iter();
    told.extend(versions.map(|(tool, version)| (tool.as_str(), version.clone())));
    told.push(("host", run.machine.clone()));
    if run.host_stall_limit_ms > 0.0 || run.host_stall_max_ms > 0.0 {
        let text = format!(
            "{:.1} ms while the steps ran; above {:.0} ms, timing failures are inconclusive",
            run.host_stall_max_ms, run.host_stall_limit_ms
        );
        told.push(("longest host stall", text));
    }
    told.push(("directory", folder.dir.display().to_string()));
    section(page, "environment", "Environment", |page| {
        facts(page, told);
        if run.outcome != Outcome::Environment {
            for note in &folder.notes {
                page.element("p", &[("class", &"note")], format!("Note: {note}."));
            }
        }
        if !folder.scenario.is_empty() {
            page.open("details", &[]);
            page.element("summary", &[], "Resolved scenario");
            page.element("pre", &[], &folder.scenario);
            page.close("details");
        }
    });
}
