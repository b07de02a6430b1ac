//! Terminal output for ensembles: `up`, `status`, `ls`, and actions on nodes.

use tabled::builder::Builder;
use tabled::settings::object::{Columns, Rows};
use tabled::settings::{Alignment, Modify, Padding, Style};

use super::{Out, age, apps, bytes, time};
use crate::ensemble::status::{DigestStatus, NodeStatus, State, Status};
use crate::event::Role;
use crate::failure::Exit;
use crate::node::Membership;
use crate::observe::waterfall::join;
use crate::supervisor::protocol::{
    ActReport, Beginning, DownReport, MemberReport, Step, StepNode, UpReport,
};

/// Formats a borderless table with two spaces between columns. The columns in `right` are
/// right-aligned.
#[must_use]
pub fn table(head: &[&str], rows: Vec<Vec<String>>, right: &[usize]) -> String {
    let mut builder = Builder::default();
    builder.push_record(head.iter().copied());
    for row in rows {
        builder.push_record(row);
    }
    let mut table = builder.build();
    table
        .with(Style::empty())
        .with(Padding::new(1, 1, 0, 0))
        .with(Modify::new(Rows::first()).with(Alignment::left()));
    for column in right {
        table.with(Modify::new(Columns::one(*column)).with(Alignment::right()));
    }
    table.to_string()
}

/// Prints the result of `up`.
pub fn up(out: &Out, report: &UpReport) {
    out.json(report);
    let paint = out.paint;
    let count = report.nodes.len();
    let mut net = format!("net {}", report.net);
    if report.rootless {
        net.push_str(" (rootless)");
    }
    if report.net.has_namespaces() {
        net.push_str(&format!("  seed {}", report.seed));
    }
    out.line(&format!(
        "lab {}  {count} × {}  {net}  data {}",
        paint.bold(&report.lab),
        report.server,
        report.data
    ));
    if let Some(why) = &report.no_links {
        out.line(&format!(
            "  network faults are unavailable: {why}; `zklab doctor` suggests a fix"
        ));
    }
    for doubt in &report.doubts {
        out.line(&format!("  {} {doubt}", paint.yellow("zoo.cfg:")));
    }
    if let Some(from) = &report.from {
        out.line(&format!("  {}", beginning(from)));
    }
    let width = report.nodes.iter().map(|n| n.addr.len()).max().unwrap_or(0);
    for row in report.nodes.chunks((out.width / (width + 25)).clamp(1, 3)) {
        let mut line = String::new();
        for node in row {
            let mut word = node.role.map_or("?".to_owned(), |role| role.to_string());
            if node.id == report.leader && word == "leader" {
                word = format!("leader  epoch {}", report.epoch);
            }
            let pad = " ".repeat(16_usize.saturating_sub(word.len()));
            let word = if node.id == report.leader {
                paint.green(&word)
            } else {
                word
            };
            line.push_str(&format!(
                "  {:<3} {:<width$}  {word}{pad}",
                node.id, node.addr
            ));
        }
        out.line(line.trim_end());
    }
    apps::up(out, report);
    let serving = paint.bold(&time(report.serving_ms));
    if report.steps.is_empty() {
        let phases: Vec<String> = report
            .phases
            .iter()
            .map(|(name, ms)| format!("{} {}", name.trim_start_matches("first "), short(*ms)))
            .collect();
        let text = format!("serving in {serving} ({})", phases.join(", "));
        out.line(&out.folded(&text, 2));
    } else {
        out.line(&format!("serving in {serving}, one by one"));
    }
}

/// Describes the data that was imported with `up --from`.
fn beginning(from: &Beginning) -> String {
    let logs = match &from.logs {
        Some(logs) => format!(", transaction logs from {}", logs.display()),
        None if from.has_logs => String::new(),
        None => "; no transaction logs were found with the snapshots (use --from-logs for a \
            separate dataLogDir)"
            .to_owned(),
    };
    format!(
        "copied from {}: {} znodes, last zxid {}{logs}",
        from.dir.display(),
        from.znodes,
        from.zxid
    )
}

/// Formats milliseconds without a unit, with one decimal below 10.
fn short(ms: f64) -> String {
    if ms < 10.0 {
        format!("{ms:.1}")
    } else {
        format!("{ms:.0}")
    }
}

/// Formats one step of `up --one-by-one` as a line.
#[must_use]
pub fn step(out: &Out, step: &Step) -> String {
    let paint = out.paint;
    let names = |keep: &dyn Fn(&StepNode) -> bool| -> String {
        let names: Vec<String> = step
            .running
            .iter()
            .filter(|n| keep(n))
            .map(|n| n.id.to_string())
            .collect();
        names.join(" ")
    };
    let took = time(crate::clock::ms(step.took_us));
    let me = step.running.iter().find(|node| node.id == step.node);
    let text = match (step.leader, me) {
        (Some(leader), Some(me)) if me.id == leader => format!(
            "{}: {} votes, {} needed, epoch {}; followers {}",
            paint.green("LEADING"),
            step.running.len(),
            step.need,
            step.epoch.unwrap_or(0),
            names(&|node| node.state == Role::Follower)
        ),
        (Some(leader), Some(me)) => {
            let state = match me.state {
                Role::Follower => "FOLLOWING",
                Role::Observer => "OBSERVING",
                _ => "LOOKING",
            };
            let why = if me.id > leader && me.state == Role::Follower {
                " despite its higher id, because a leader with a quorum keeps its role"
            } else {
                ""
            };
            format!("{state} {leader}{why}")
        }
        _ => {
            let vote = me
                .and_then(|node| node.vote.as_ref())
                .map(|vote| format!(", {} would elect {vote}", names(&|_| true)))
                .unwrap_or_default();
            format!(
                "{}: {} of {} required votes{vote}",
                paint.yellow("LOOKING"),
                step.running.len(),
                step.need
            )
        }
    };
    format!(
        "{} started, {text}  ({took})",
        paint.bold(&step.node.to_string())
    )
}

/// Prints the status of an ensemble. `serves` is the result of `--check`, if it was given.
pub fn status(out: &Out, status: &Status, wide: bool, serves: Option<bool>) {
    if let Ok(mut value) = serde_json::to_value(status) {
        if let Some(serves) = serves {
            value["serves"] = serves.into();
        }
        out.json(&value);
    }
    let mut head = vec![
        "NODE", "STATE", "ROLE", "EPOCH", "ZXID", "LAG", "SESS", "UP", "PID",
    ];
    let has_sync_times = status.nodes.iter().any(|node| node.fsync_p99_ms.is_some());
    if has_sync_times && wide {
        head.push("FSYNC p99");
    }
    if wide {
        head.extend(["MEMORY", "ADDRESS", "VERSION"]);
    }
    let rows = status
        .nodes
        .iter()
        .map(|node| status_row(node, wide, has_sync_times))
        .collect();
    // Faults and notes can be long, so they go on a separate line below their node.
    let mut remarks = status.nodes.iter().map(remark);
    for (number, line) in table(&head, rows, &[]).lines().enumerate() {
        out.line(out.paint.states(line).trim_end());
        if number > 0
            && let Some(Some(remark)) = remarks.next()
        {
            let text = format!("{}{remark}", " ".repeat(REMARK));
            out.line(&out.folded(&text, REMARK));
        }
    }
    out.line(&quorum_line(out, status, serves));
    if let Some(digest) = &status.digest {
        out.line(&out.folded(&digest_line(out, digest), 2));
    }
    apps::status(out, &status.apps);
}

/// Start of the second column of the status table, where remarks are aligned.
const REMARK: usize = 7;

/// Returns a node's active faults and its note, if it has any.
fn remark(node: &NodeStatus) -> Option<String> {
    let remarks = node.faults.iter().chain(&node.note);
    let remarks: Vec<&str> = remarks.map(String::as_str).collect();
    (!remarks.is_empty()).then(|| remarks.join(", "))
}

fn status_row(node: &NodeStatus, wide: bool, sync_times: bool) -> Vec<String> {
    let or_dash = |text: Option<String>| text.unwrap_or_else(|| "–".to_owned());
    let role = match (node.role, node.membership) {
        (Some(role), _) => Some(role.to_string()),
        (None, Membership::Observer) => Some("(observer)".to_owned()),
        (None, Membership::Voter) => None,
    };
    let mut row = vec![
        node.id.to_string(),
        node.state.to_string(),
        or_dash(role),
        or_dash(node.epoch.map(|epoch| epoch.to_string())),
        or_dash(node.zxid.map(|zxid| zxid.to_string())),
        or_dash(node.lag.map(|lag| lag.to_string())),
        or_dash(node.sessions.map(|count| count.to_string())),
        or_dash(node.up_ms.map(age)),
        or_dash(node.pid.map(|pid| pid.to_string())),
    ];
    if wide && sync_times {
        row.push(or_dash(node.fsync_p99_ms.map(|ms| format!("{ms:.1} ms"))));
    }
    if wide {
        let megabytes = node
            .rss
            .map(|bytes| format!("{} MB", bytes.div_ceil(1 << 20)));
        row.extend([
            or_dash(megabytes),
            node.addr.clone(),
            or_dash(node.version.clone()),
        ]);
    }
    row
}

fn quorum_line(out: &Out, status: &Status, serves: Option<bool>) -> String {
    let paint = out.paint;
    let leader = match (status.leader, status.epoch) {
        (Some(leader), Some(epoch)) => format!("leader {leader}, epoch {epoch}"),
        _ => "no leader".to_owned(),
    };
    let (have, need, voters) = (status.have, status.need, status.voters);
    if status.quorum && serves != Some(false) {
        return format!("quorum {have}/{voters} · {leader}");
    }
    let why = if have < need {
        format!("{have} of {voters} voters serving, {need} needed")
    } else if status.quorum {
        format!("{leader}, but no session can be opened")
    } else {
        // The voters still follow a leader that does not respond.
        let away = status.nodes.iter().filter(|node| {
            node.membership == Membership::Voter
                && matches!(node.state, State::Paused | State::Silent)
        });
        let away: Vec<String> = away
            .map(|node| format!("{} {}", node.id, node.state))
            .collect();
        let away = if away.is_empty() {
            String::new()
        } else {
            format!(" ({})", away.join(", "))
        };
        format!("no leader{away}")
    };
    format!("{}: {why}", paint.red("no quorum"))
}

fn digest_line(out: &Out, digest: &DigestStatus) -> String {
    let names = join(&digest.nodes);
    match &digest.value {
        Some(value) => format!(
            "digest equal at {} ({}) on {names}",
            digest.zxid,
            brief(value)
        ),
        None => format!(
            "{} at {} on {names}",
            out.paint.red("digest DIFFERS"),
            digest.zxid
        ),
    }
}

/// Abbreviates a long digest to its first and last digits, without leading zeros.
fn brief(value: &str) -> String {
    let value = value.trim_start_matches('0');
    if value.len() <= 10 {
        return value.to_owned();
    }
    let head = value.get(..4).unwrap_or(value);
    let tail = value.get(value.len() - 2..).unwrap_or_default();
    format!("{head}…{tail}")
}

/// Prints the running labs.
pub fn labs(out: &Out, labs: &[Status]) {
    if labs.is_empty() {
        out.line("no lab is running; start one with `zklab up`");
        return;
    }
    let rows = labs
        .iter()
        .map(|lab| {
            let running = lab.nodes.iter().filter(|node| node.pid.is_some()).count();
            vec![
                lab.lab.clone(),
                format!("{running}/{}", lab.nodes.len()),
                if lab.quorum { "yes" } else { "no" }.to_owned(),
                lab.leader.map_or("–".to_owned(), |id| id.to_string()),
                lab.server.clone(),
                lab.net.clone(),
                age(lab.up_ms),
                lab.faults.len().to_string(),
            ]
        })
        .collect();
    let head = [
        "NAME", "NODES", "QUORUM", "LEADER", "SERVER", "NET", "UP", "FAULTS",
    ];
    for line in table(&head, rows, &[]).lines() {
        out.line(line.trim_end());
    }
}

/// Formats the result of an action on one node.
#[must_use]
pub fn act(out: &Out, act: &crate::supervisor::protocol::Act) -> String {
    let leader = if act.leader { " (leader)" } else { "" };
    let took = act
        .ms
        .map(|ms| format!(", {}", time(ms)))
        .unwrap_or_default();
    format!(
        "{}{leader} {}{took}",
        out.paint.bold(&act.id.to_string()),
        act.text
    )
}

/// Prints the result of an action on nodes. `has_printed` is true if the per-node lines were
/// already printed.
pub fn acted(out: &Out, report: &ActReport, told: bool) {
    out.json(report);
    if !told {
        for one in &report.nodes {
            out.line(&act(out, one));
        }
    }
    apps::acted(out, &report.apps);
    if let Some(paused) = report.writes_paused_ms {
        out.line(&format!("longest write pause {}", time(paused)));
    }
    if !report.quorum {
        let text = format!(
            "{}: {} of the {} required voters are running; `zklab start all` starts the others",
            out.paint.red("no quorum"),
            report.have,
            report.need
        );
        out.line(&out.folded(&text, 2));
    } else if report.exit == Exit::Missed {
        out.line(
            &out.paint
                .red("not every node is serving; see `zklab status`"),
        );
    }
}

/// Prints the result of `add` or `rm`. Restarts of other nodes were printed earlier.
pub fn changed(out: &Out, report: &MemberReport) {
    out.json(report);
    out.line(&changed_line(out, report));
    if let Some(paused) = report.writes_paused_ms {
        out.line(&format!(
            "{} voters, quorum size {}; longest write pause {}",
            report.voters,
            report.need,
            time(paused)
        ));
    }
}

/// Formats a membership change, such as `n6 10.77.0.6 observer, synchronized by SNAP 1.2 MB in 14
/// ms, serving after 31 ms`.
fn changed_line(out: &Out, report: &MemberReport) -> String {
    let id = out.paint.bold(&report.id.to_string());
    let took = time(report.ms);
    let role = report.role.map(|role| role.to_string());
    let Some(addr) = &report.addr else {
        let was = role.unwrap_or_else(|| report.membership.to_string());
        return format!("{id} ({was}) removed in {took}");
    };
    let role = role.unwrap_or_else(|| report.membership.to_string());
    let synced = report.synced.as_ref().map_or_else(String::new, |synced| {
        let mode = format!("{:?}", synced.mode).to_uppercase();
        let much = match synced.bytes {
            Some(count) => bytes(count),
            None if synced.txns == 1 => "of 1 txn".to_owned(),
            None => format!("of {} txns", synced.txns),
        };
        format!(", synchronized by {mode} {much} in {}", time(synced.ms))
    });
    format!("{id} {addr} {role}{synced}, serving after {took}")
}

/// Prints the result of `down --if-up` for a lab that is not running.
pub fn not_up(out: &Out, lab: &str) {
    out.json(&DownReport {
        v: 1,
        cmd: "down".to_owned(),
        lab: lab.to_owned(),
        nodes: 0,
        ms: 0.0,
        kept: None,
    });
    out.line(&format!("lab {lab} is not running; nothing to do"));
}

/// Prints the result of `down`.
pub fn down(out: &Out, report: &DownReport, is_named: bool) {
    out.json(report);
    let left = match &report.kept {
        Some(dir) => format!("data kept in {}", dir.display()),
        None => "nothing left".to_owned(),
    };
    let s = if report.nodes == 1 { "" } else { "s" };
    let name = if is_named {
        format!("{}: ", report.lab)
    } else {
        String::new()
    };
    out.line(&format!(
        "{name}down: {} node{s}, {}, {left}",
        report.nodes,
        time(report.ms)
    ));
}
