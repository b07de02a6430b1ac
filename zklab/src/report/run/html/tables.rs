//! Tables of the HTML report: steps, expectations, checks, workload and environment.

use zklab_base::time_text::{format_exact_offset, format_ms};
use zklab_scenario::artifacts::omission::Omission;
use zklab_scenario::artifacts::read::RunData;
use zklab_scenario::artifacts::record::{CheckStatus, Verdict};

use crate::output::markup::Markup;
use crate::output::page::Table;
use crate::output::text::format_count;
use crate::report::analysis::{rule_text, time_text};

/// Writes a section with a heading.
fn section(page: &mut Markup, id: &str, title: &str, fill: impl FnOnce(&mut Markup)) {
    page.open("section", &[("id", &id)]);
    page.element("h2", &[], title);
    fill(page);
    page.close("section");
}

/// Writes the table of executed steps.
pub(super) fn steps(page: &mut Markup, run_dir: &RunData) {
    if run_dir.actions.is_empty() {
        return;
    }

    // The resolved action differs only if a step involved a role or a random choice.
    let has_resolved = run_dir
        .actions
        .iter()
        .any(|action| action.resolved != action.do_);
    let mut columns = vec!["", "time", "step", "action"];
    if has_resolved {
        columns.push("resolved to");
    }
    columns.push("result");

    section(page, "deeds", "Steps", |page| {
        let mut table = Table::begin(page, "cards", columns);
        for action in &run_dir.actions {
            let (class, word) = match action.ok {
                true => ("mark ok", "done"),
                false => ("mark fail", "failed"),
            };
            table.row("").cell(class, word);
            table.cell("number", format_exact_offset(action.t_us));
            table.cell("", &action.step).cell("", &action.do_);
            if has_resolved {
                table.cell("", &action.resolved);
            }
            table.cell("", &action.text);
        }
        table.end();
    });
}

/// Writes the table of expected and actual values.
pub(super) fn expectations(page: &mut Markup, run_dir: &RunData) {
    if run_dir.run.expects.is_empty() {
        return;
    }
    section(page, "expectations", "Expectations", |page| {
        let mut table = Table::begin(page, "cards", ["", "metric", "expected", "actual"]);
        for expect in &run_dir.run.expects {
            let (class, word) = match expect.ok {
                true => ("mark ok", "met"),
                false => ("mark fail", "not met"),
            };
            table.row("").cell(class, word);
            table.cell("", rule_text::describe_expectation_key(&expect.what));
            table.cell("number", time_text::format_wanted(expect));
            table.cell("number", time_text::format_got(expect));
        }
        table.end();
    });
}

/// Writes the table of consistency checks.
pub(super) fn checks(page: &mut Markup, run_dir: &RunData) {
    if run_dir.run.checks.is_empty() {
        return;
    }

    section(page, "checks", "Consistency checks", |page| {
        let columns = ["", "guarantee", "cases checked", "description"];
        let mut table = Table::begin(page, "cards", columns);
        for check in &run_dir.run.checks {
            let (class, word) = match check.status {
                CheckStatus::Pass => ("mark ok", "passed"),
                CheckStatus::Fail => ("mark fail", "VIOLATED"),
                CheckStatus::Skipped => ("mark skip", "not checked"),
            };
            table.row("").cell(class, word);
            table.markup_cell("rule", |page| {
                page.text(rule_text::rule_title(&check.rule)).text(" ");
                page.element("code", &[], &check.rule);
            });
            table.cell("number", format_count(check.count));
            table.markup_cell("", |page| {
                if !check.message.is_empty() {
                    page.element("b", &[], format!("{}. ", check.message));
                }
                if let Some(meaning) = rule_text::describe_rule(&check.rule) {
                    page.element("span", &[("class", &"promise")], meaning.guarantee);
                }
            });
        }
        table.end();

        if let Some(text) = Omission::describe_beyond(&run_dir.run.omissions, "", true) {
            page.element("p", &[("class", &"note")], text);
        }
    });
}

/// Writes the workload's statistics.
pub(super) fn write_workload_stats(page: &mut Markup, run_dir: &RunData) {
    let Some(load) = run_dir.run.workload() else {
        return;
    };

    let third_party = match load.foreign {
        0 => String::new(),
        foreign => format!(", {foreign} of them using the zookeeper-client crate"),
    };

    section(page, "load", "Workload", |page| {
        write_definition_list(
            page,
            [
                ("clients", format!("{}{third_party}", load.clients)),
                (
                    "operations",
                    format!(
                        "{}: {} ok, {} rejected, {} without a response",
                        format_count(load.ops),
                        format_count(load.ok),
                        format_count(load.failed),
                        format_count(load.unknown)
                    ),
                ),
                (
                    "latency",
                    format!(
                        "median {}, p99 {}",
                        format_ms(load.p50_ms),
                        format_ms(load.p99_ms)
                    ),
                ),
                ("longest write pause", format_ms(load.longest_gap_ms)),
                (
                    "connections lost",
                    format_count(run_dir.load.lost_us.len() as u64),
                ),
                (
                    "sessions expired",
                    format_count(run_dir.load.expired_us.len() as u64),
                ),
            ],
        );
    });
}

/// Writes a definition list, omitting entries with an empty value.
fn write_definition_list<T: AsRef<str>>(
    page: &mut Markup,
    facts: impl IntoIterator<Item = (T, String)>,
) {
    page.open("dl", &[("class", &"facts")]);
    for (term, text) in facts {
        if !text.is_empty() {
            page.element("dt", &[], term.as_ref());
            page.element("dd", &[], text);
        }
    }
    page.close("dl");
}

/// Returns the server of each node, or nothing if all match the server in the page header.
fn servers_if_mixed(run_dir: &RunData) -> Vec<(String, String)> {
    let run = &run_dir.run;
    let alike = run
        .servers
        .values()
        .all(|server| run.server.ends_with(server.as_str()));
    let nodes = run.servers.iter().filter(|_| !alike);
    nodes
        .map(|(node, server)| (node.to_string(), server.clone()))
        .collect()
}

/// Writes the environment of the run, and notes on files that could not be read.
pub(super) fn environment(page: &mut Markup, run_dir: &RunData) {
    let run = &run_dir.run;
    let mut entries = vec![
        ("scenario", run.file.as_str().to_owned()),
        ("seed", run.seed_text()),
        ("started", time_text::format_utc(&run.started)),
        ("server", run.server.clone()),
    ];
    let servers = servers_if_mixed(run_dir);
    entries.extend(
        servers
            .iter()
            .map(|(node, server)| (node.as_str(), server.clone())),
    );
    entries.push(("network", run.network().to_owned()));
    let versions = run.versions.iter();
    entries.extend(versions.map(|(tool, version)| (tool.as_str(), version.clone())));
    entries.push(("host", run.machine.clone()));
    if run.host_stall_limit_ms > 0.0 || run.host_stall_max_ms > 0.0 {
        let text = format!(
            "{:.1} ms while the steps ran; above {:.0} ms, stalls excuse the time that they took",
            run.host_stall_max_ms, run.host_stall_limit_ms
        );
        entries.push(("longest host stall", text));
    }
    entries.push(("directory", run_dir.dir.display().to_string()));

    section(page, "environment", "Environment", |page| {
        write_definition_list(page, entries);
        if run.verdict != Verdict::Environment {
            for note in &run_dir.notes {
                page.element("p", &[("class", &"note")], format!("Note: {note}."));
            }
        }
        if !run_dir.scenario.is_empty() {
            page.open("details", &[]);
            page.element("summary", &[], "Resolved scenario");
            page.element("pre", &[], &run_dir.scenario);
            page.close("details");
        }
    });
}
