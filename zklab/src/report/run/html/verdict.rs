//! The first section of the report: the verdict, its evidence, and how to reproduce it.

use super::super::fate::Fate;
use super::super::story::Story;
use super::super::witness::Proof;
use super::super::words;
use super::{broken, fate, length, moment};
use crate::report::capital;
use crate::report::history::count;
use crate::report::markup::Markup;
use crate::report::run::sheet::Table;
use crate::scenario::folder::read::{Event, Folder, Outcome};

/// How long before the first witness operation events are listed as possible causes.
const BEFORE_US: u64 = 1_500_000;
/// Maximum number of preceding events to list.
const BEFORE_MAX: usize = 14;

/// Writes the page header: the verdict, the scenario and the key facts.
pub(super) fn header(page: &mut Markup, folder: &Folder) {
    let run = &folder.run;
    let class = format!("verdict {}", run.outcome.word());
    page.open("header", &[]);
    page.open("p", &[("class", &class)]);
    page.element("strong", &[], run.title());
    if run.outcome == Outcome::Bug {
        page.text(words::headline(run));
    }
    page.close("p");
    let name = if run.name.is_empty() {
        "Unnamed run"
    } else {
        &run.name
    };
    page.element("h1", &[], name);
    let mut facts = Vec::new();
    if !run.seed.is_empty() {
        facts.push(format!("seed {}", run.seed));
    }
    facts.push(run.server.clone());
    if run.nodes > 0 {
        let observers = match run.observers {
            0 => String::new(),
            1 => " and 1 observer".to_owned(),
            more => format!(" and {more} observers"),
        };
        let voters = if run.nodes == 1 { "voter" } else { "voters" };
        facts.push(format!("{} {voters}{observers}", run.nodes));
    }
    if run.ms > 0.0 {
        facts.push(format!("duration {:.1} s", run.ms / 1e3));
    }
    facts.push(words::time(&run.started));
    facts.retain(|fact| !fact.is_empty());
    page.element("p", &[("class", &"facts")], facts.join(" · "));
    page.close("header");
}

/// Writes the failure and its evidence or, for a run that passed, a summary. Ends with the commands
/// to reproduce the run.
pub(super) fn what_went_wrong(
    page: &mut Markup,
    folder: &Folder,
    story: &Story,
    proofs: &[Proof],
    fate: &Fate,
) {
    let run = &folder.run;
    let class = format!("card {}", run.outcome.word());
    page.open("section", &[("id", &"verdict"), ("class", &class)]);
    if run.outcome == Outcome::Pass {
        page.element("p", &[], passed(folder));
        incomplete(page, folder);
    } else {
        page.element("h2", &[], question(run.outcome));
        message(page, folder);
        incomplete(page, folder);
        let broken = run.failed_check().map_or(&run.rule, |check| &check.rule);
        if let Some(meaning) = words::meaning(broken) {
            said(page, "Guarantee", meaning.promise);
            if fate.findings.iter().all(|finding| !finding.is_wrong) {
                said(page, "Typical causes (not confirmed here)", meaning.cause);
            }
        }
        fate::findings(page, fate);
        let proved = run
            .failed_check()
            .is_some_and(|check| !check.witness.is_empty());
        proof(page, proofs, proved);
        broken::others(page, folder, fate);
        fate::table(page, fate);
        around(page, folder, story, proofs, fate);
        if !fate.steps.is_empty() {
            fate::tale(page, &fate.steps);
        }
    }
    commands(page, folder);
    page.close("section");
}

/// Writes the verdict's message and the missed expectations.
fn message(page: &mut Markup, folder: &Folder) {
    let run = &folder.run;
    let missed = run.expects.iter().filter(|expect| !expect.ok);
    let missed: Vec<String> = missed.map(words::missed).collect();
    // The verdict's message would only repeat the missed expectations.
    let has_all = run.outcome == Outcome::Missed && !missed.is_empty();
    // The check that is shown first may differ from the one that the verdict names.
    let check = run.failed_check().filter(|_| run.outcome == Outcome::Bug);
    let check = check.filter(|check| check.rule != run.rule);
    let told = check.map_or_else(|| words::message(run), |check| check.message.clone());
    if !told.is_empty() && !has_all {
        page.element("p", &[("class", &"message")], capital(&told));
    }
    if run.outcome == Outcome::Inconclusive {
        return;
    }
    for text in &missed {
        if has_all {
            page.element("p", &[("class", &"message")], capital(text));
        } else {
            said(page, "Also not met", text);
        }
    }
}

/// Warns if the history is incomplete, because the missing part was not checked.
fn incomplete(page: &mut Markup, folder: &Folder) {
    if !folder.load.is_empty() && !folder.load.is_complete {
        said(
            page,
            "The history is incomplete",
            "the workload was interrupted, or the final state could not be read, so writes lost \
             at the end cannot be detected.",
        );
    }
}

fn question(outcome: Outcome) -> &'static str {
    match outcome {
        Outcome::Bug => "Consistency violation",
        Outcome::Missed => "What failed",
        Outcome::Inconclusive => "Why the result is inconclusive",
        Outcome::Died => "Unexpected server exit",
        Outcome::Interrupted => "Why there is no verdict",
        _ => "Why the checks could not run",
    }
}

fn passed(folder: &Folder) -> String {
    let run = &folder.run;
    let number = |count: usize, one: &str, more: &str| match count {
        0 => String::new(),
        1 => format!("1 {one}"),
        _ => format!("{count} {more}"),
    };
    let checks = run.checks.iter().filter(|check| check.verdict == "pass");
    let expects = run.expects.iter().filter(|expect| expect.ok);
    let mut parts = vec![
        number(checks.count(), "check passed", "checks passed"),
        number(
            expects.count(),
            "expectation was met",
            "expectations were met",
        ),
    ];
    if let Some(load) = &run.load {
        parts.push(format!("the clients ran {} operations", count(load.ops)));
        parts.push(format!(
            "the longest write pause was {}",
            length((load.longest_gap_ms * 1e3) as u64)
        ));
    }
    parts.retain(|part| !part.is_empty());
    format!("{}.", capital(&parts.join("; ")))
}

fn said(page: &mut Markup, word: &str, text: &str) {
    page.open("p", &[("class", &"meaning")]);
    page.element("b", &[], format!("{word}:"));
    page.text(" ").text(text);
    page.close("p");
}

/// Writes the operations that prove the violation, the offending one last.
fn proof(page: &mut Markup, proofs: &[Proof], proved: bool) {
    if proofs.is_empty() {
        return;
    }
    let title = if proved {
        "Evidence, in time order"
    } else {
        "Writes involved"
    };
    page.element("h3", &[], title);
    lines(page, proofs, proved);
}

/// Writes witness entries as a table.
pub(super) fn lines(page: &mut Markup, proofs: &[Proof], proved: bool) {
    let titles = [
        "", "source", "server", "request", "response", "zxid", "time",
    ];
    let mut table = Table::begin(page, "cards proof", titles);
    for (index, proof) in proofs.iter().enumerate() {
        let last = proved && index + 1 == proofs.len();
        table.row(if last { "offending" } else { "" });
        table.cell("", &proof.name).rich("", |page| {
            page.text(&proof.who);
            if !proof.session.is_empty() {
                page.element("div", &[("class", &"promise")], &proof.session);
            }
        });
        table.cell("", &proof.server);
        table.cell("code", &proof.asked).cell("", &proof.answer);
        table.cell("code", &proof.zxid).cell("number", proof.span());
    }
    table.end();
}

/// Writes the nodes' states and the active faults at the time of the violation, and the events
/// before it.
fn around(page: &mut Markup, folder: &Folder, story: &Story, proofs: &[Proof], fate: &Fate) {
    let times = || proofs.iter().filter_map(|proof| proof.from_us);
    let (Some(first), Some(last)) = (times().min(), times().max()) else {
        return;
    };
    let roles: Vec<String> = story
        .lanes
        .iter()
        .filter_map(|lane| Some(format!("{} {}", lane.node, lane.at(last)?.word())))
        .collect();
    let faults: Vec<String> = story
        .standing(last)
        .map(|fault| format!("{} (since {})", fault.text, moment(fault.from_us)))
        .collect();
    let then = format!(
        "{}; {}",
        roles.join(", "),
        if faults.is_empty() {
            "no active faults".to_owned()
        } else {
            format!("active faults: {}", faults.join(", "))
        }
    );
    said(page, &format!("At {}", moment(last)), &then);
    if !fate.steps.is_empty() {
        return;
    }
    let begin = first.saturating_sub(BEFORE_US);
    let before: Vec<&Event> = folder
        .events
        .iter()
        .filter(|event| begin <= event.t_us && event.t_us <= last && tells(event))
        .collect();
    if before.is_empty() {
        return;
    }
    page.element("h3", &[], "Preceding events");
    let told = together(&before);
    page.open("ul", &[("class", &"before")]);
    for (at_us, nodes, text) in &told[told.len().saturating_sub(BEFORE_MAX)..] {
        page.open("li", &[]);
        page.element("time", &[], moment(*at_us));
        page.text(" ");
        page.element("b", &[], nodes.join(" "));
        page.text(format!(" {text}"));
        page.close("li");
    }
    page.close("ul");
}

/// Merges identical events of several nodes that occur within 50 ms.
fn together(events: &[&Event]) -> Vec<(u64, Vec<String>, String)> {
    let mut told: Vec<(u64, Vec<String>, String)> = Vec::new();
    for event in events {
        let text = sentence(event);
        let same = told
            .iter_mut()
            .rev()
            .take_while(|(at_us, ..)| event.t_us - at_us < 50_000)
            .find(|(_, _, other)| *other == text);
        match same {
            Some((_, nodes, _)) if !nodes.contains(&event.node) => nodes.push(event.node.clone()),
            Some(_) => {}
            None => told.push((event.t_us, vec![event.node.clone()], text)),
        }
    }
    told
}

fn tells(event: &Event) -> bool {
    // Both ends report a synchronization, so keep only the leader's event.
    let sync = event.kind == "sync" && event.text("to") != event.node;
    sync || matches!(
        event.kind.as_str(),
        "fault.on"
            | "fault.off"
            | "node.exited"
            | "node.spawned"
            | "node.stepped_down"
            | "leader.elected"
            | "quorum.lost"
            | "quorum.regained"
            | "session.expired"
            | "host.stall"
    )
}

/// Describes an event in a short phrase.
pub(super) fn sentence(event: &Event) -> String {
    let text = |key: &str| event.text(key);
    match event.kind.as_str() {
        "fault.on" => format!("fault: {}", text("fault")),
        "fault.off" => format!("fault healed: {}", text("fault")),
        "node.exited" if event.rest["expected"] == false => "exited UNEXPECTEDLY".to_owned(),
        "node.exited" => "exited as requested".to_owned(),
        "node.spawned" => "started".to_owned(),
        "node.stepped_down" => format!("no longer {}: {}", text("role"), text("why")),
        "leader.elected" => format!("leads epoch {}", text("epoch")),
        "quorum.lost" => format!(
            "quorum lost: {} voters serving, {} needed",
            text("have"),
            text("need")
        ),
        "quorum.regained" => "quorum regained".to_owned(),
        "sync" => format!(
            "synchronizes {} by {} from zxid {} to {}",
            text("to"),
            text("mode"),
            text("from_zxid"),
            text("to_zxid")
        ),
        "host.stall" => format!(
            "the host stalled for {}",
            length((event.rest["ms"].as_f64().unwrap_or_default() * 1e3) as u64)
        ),
        kind => kind.replace('.', " "),
    }
}

/// Writes the commands that reproduce and minimize the run.
fn commands(page: &mut Markup, folder: &Folder) {
    let run = &folder.run;
    let mut commands = vec![("Reproduce", &run.repro)];
    if run.outcome != Outcome::Pass {
        commands.push(("Minimize", &run.shrink));
    }
    if commands.iter().all(|(_, command)| command.is_empty()) {
        return;
    }
    page.open("dl", &[("class", &"commands")]);
    for (word, command) in commands {
        if command.is_empty() {
            continue;
        }
        page.element("dt", &[], word);
        page.open("dd", &[]).element("code", &[], command);
        page.close("dd");
    }
    page.close("dl");
}
