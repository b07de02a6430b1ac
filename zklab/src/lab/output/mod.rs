//! Terminal output for ensembles: `up`, `status`, `ls`, and actions on nodes.

pub(crate) mod apps;
pub(crate) mod pcap;

use std::path::PathBuf;

use zklab_account::join_names;
use zklab_base::error::Exit;
use zklab_base::event::{FaultDetails, FaultKind, Role};
use zklab_base::id::NodeId;
use zklab_base::time_text::format_ms;
use zklab_ensemble::cluster::status::{DigestStatus, NodeState, NodeStatus, Status};
use zklab_ensemble::fault::action::ActionReport;
use zklab_ensemble::node::VotingRole;
use zklab_ensemble::supervisor::protocol::{
    DownReport, ImportedData, MemberReport, NodeStateAfterStart, StateAfterNodeStart, UpReport,
};

use crate::output::text::table;
use crate::output::{Printer, format_bytes, format_uptime};

/// Prints the result of `up`.
pub(crate) fn up(out: &Printer, report: &UpReport) {
    out.json(report);
    let paint = out.paint;
    let count = report.nodes.len();
    let network = if report.net.has_namespaces() {
        "one network namespace each".to_owned()
    } else {
        format!("net {}", report.net)
    };
    let data = match report.data.as_str() {
        "tmpfs" => "on a RAM disk".to_owned(),
        "disk" => "on disk".to_owned(),
        dir => format!("in {dir}"),
    };
    out.line(&format!(
        "lab {}: {count} × {}, {network}, data {data}",
        paint.bold(&report.lab),
        report.server
    ));
    let rootless = if report.rootless { " (rootless)" } else { "" };
    out.detail(&format!(
        "  net {}{rootless}, seed {}",
        report.net, report.seed
    ));

    if let Some(why) = &report.no_links {
        out.line(&format!(
            "  network faults are unavailable: {why}; `zklab doctor` suggests a fix"
        ));
    } else if !report.net.has_namespaces() {
        out.line(&format!("  {}", report.net.description()));
    }
    for warning in &report.setting_warnings {
        out.line(&format!("  {} {warning}", paint.yellow("zoo.cfg:")));
    }
    if let Some(from) = &report.from {
        out.line(&format!("  {}", describe_import(from)));
        if from.has_lab_super_user {
            out.line("  the super user has a random password; `zklab env` prints it");
        }
    }

    out.line(&out.wrap(&format!("  {}", describe_roles(out, report)), 4));
    if !report.sites.is_empty() {
        out.line(&out.wrap(&format!("  {}", describe_sites(&report.sites)), 4));
    }
    for node in &report.nodes {
        out.detail(&format!("  {:<3} {}", node.id, node.addr));
    }
    print_ports(out, report);
    apps::up(out, report);

    let mut text = format!(
        "serving clients after {}",
        paint.bold(&format_ms(report.serving_ms))
    );
    if out.verbose && report.steps.is_empty() {
        let phases = report
            .phases
            .iter()
            .map(|(name, ms)| format!("{name} {}", short_ms(*ms)));
        text += &format!(" ({})", Vec::from_iter(phases).join(", "));
    }
    out.line(&out.wrap(&text, 2));
    print_ambiguous_name(out, &report.lab, count);
}

/// Describes the sites that have nodes, such as `site[1] n1 n3, site[2] n2`.
fn describe_sites(sites: &[Vec<NodeId>]) -> String {
    let used = (1..).zip(sites).filter(|(_, nodes)| !nodes.is_empty());
    let parts = used.map(|(number, nodes)| {
        let names = Vec::from_iter(nodes.iter().map(NodeId::to_string));
        format!("site[{number}] {}", names.join(" "))
    });
    Vec::from_iter(parts).join(", ")
}

/// Describes the roles in a new lab, such as `leader n3 (its term is epoch 1), followers n1 n2`.
fn describe_roles(out: &Printer, report: &UpReport) -> String {
    let mut parts = Vec::new();
    for role in [
        Role::Standalone,
        Role::Leader,
        Role::Follower,
        Role::Observer,
        Role::Looking,
    ] {
        let nodes = report.nodes.iter().filter(|node| node.role == Some(role));
        let names = Vec::from_iter(nodes.map(|node| node.id.to_string()));
        let list = names.join(" ");
        parts.push(match (role, names.len()) {
            (_, 0) => continue,
            (Role::Leader, _) => {
                format!(
                    "leader {} (its term is epoch {})",
                    out.paint.green(&list),
                    report.epoch
                )
            }
            (Role::Follower | Role::Observer, 2..) => format!("{role}s {list}"),
            _ => format!("{role} {list}"),
        });
    }
    parts.join(", ")
}

/// Explains how `up 3` or `up n3` was read.
fn print_ambiguous_name(out: &Printer, name: &str, count: usize) {
    let other = match (name.parse::<u8>(), name.parse::<NodeId>()) {
        (Ok(_), _) => {
            format!("for {name} servers, run `zklab down {name}` and `zklab up --nodes {name}`")
        }
        (_, Ok(_)) => {
            format!("to start that node, run `zklab down {name}` and `zklab start {name}`")
        }
        _ => return,
    };
    out.line(&format!(
        "note: {name:?} was read as the name of a new lab, which has {count} servers; {other}"
    ));
}

/// Prints the lab's addresses. The nodes' own client addresses appear only if there are no others.
fn print_ports(out: &Printer, report: &UpReport) {
    let own = Vec::from_iter(report.nodes.iter().map(|node| node.addr.clone()));
    let is_other = |addresses: &[String]| !addresses.is_empty() && addresses != own;
    if !report
        .ports
        .iter()
        .any(|(purpose, addresses)| purpose == "client" && is_other(addresses))
    {
        out.line(&out.wrap(&format!("  client ports: {}", own.join(" ")), 4));
    }

    for (purpose, addresses) in &report.ports {
        if is_other(addresses) {
            let line = format!("  {purpose} ports: {}", addresses.join(" "));
            out.line(&out.wrap(&line, 4));
        }
        if purpose == "secure client" {
            out.line("  request faults and traces do not reach TLS clients; see `zklab env`");
        }
        if purpose == "relay" {
            out.line("  request faults reach only the clients of the relay ports; see `zklab env`");
        }
    }
}

/// Describes the data that was imported with `up --from`.
fn describe_import(from: &ImportedData) -> String {
    let logs = match &from.logs {
        Some(logs) => format!(", transaction logs from {}", logs.display()),
        None if from.has_logs => String::new(),
        None => "; no transaction logs were found with the snapshots (use --from-logs for a \
            separate dataLogDir)"
            .to_owned(),
    };
    let contents = match &from.unreadable {
        Some(reason) => format!("zkd would not start from it ({reason})"),
        None => format!("{} znodes, last zxid {}", from.znodes, from.zxid),
    };
    format!("copied from {}: {contents}{logs}", from.dir.display())
}

/// Formats milliseconds without a unit, with one decimal below 10.
fn short_ms(ms: f64) -> String {
    if ms < 10.0 {
        format!("{ms:.1}")
    } else {
        format!("{ms:.0}")
    }
}

/// Formats one step of `up --one-by-one` as a line.
#[must_use]
pub(crate) fn format_startup_step(out: &Printer, step: &StateAfterNodeStart) -> String {
    let paint = out.paint;
    let names = |keep: &dyn Fn(&NodeStateAfterStart) -> bool| -> String {
        let names: Vec<String> = step
            .running
            .iter()
            .filter(|node| keep(node))
            .map(|node| node.id.to_string())
            .collect();
        names.join(" ")
    };

    let took = format_ms(zklab_base::clock::ms(step.took_us));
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
pub(crate) fn status(out: &Printer, status: &Status, wide: bool, serves: Option<bool>) {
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
    let mut remarks = status.nodes.iter().map(|node| remark(status, node));
    for (number, line) in table(&head, rows, &[]).lines().enumerate() {
        out.line(out.paint.color_state_names(line).trim_end());
        if number > 0
            && let Some(Some(remark)) = remarks.next()
        {
            let text = format!("{}{remark}", " ".repeat(REMARK_COLUMN));
            out.line(&out.wrap(&text, REMARK_COLUMN));
        }
    }

    out.line(&quorum_line(out, status, serves));
    if let Some(digest) = &status.digest {
        out.line(&out.wrap(&digest_line(out, digest), 2));
    }
    apps::status(out, &status.apps);

    if !status.faults.is_empty() {
        out.line("active faults (`zklab heal` removes them):");
    }
    for fault in &status.faults {
        let age = format_uptime(fault.since_ms);
        out.line(&out.wrap(&format!("  {} {} · {age} ago", fault.id, fault.fault), 4));
    }
}

/// Start of the second column of the status table, where remarks are aligned.
const REMARK_COLUMN: usize = 7;

/// Returns a node's active faults and its note, if it has any.
fn remark(status: &Status, node: &NodeStatus) -> Option<String> {
    let faults = status
        .faults
        .iter()
        .filter(|fault| fault.nodes.contains(&node.id));
    let faults = faults.map(|fault| format!("{} {}", fault.id, without_details(&fault.fault)));
    let remarks = Vec::from_iter(faults.chain(node.note.clone()));
    (!remarks.is_empty()).then(|| remarks.join("; "))
}

/// Returns the description of a fault without the details after its colon.
fn without_details(description: &str) -> &str {
    description.split(": ").next().unwrap_or_default()
}

fn status_row(node: &NodeStatus, wide: bool, sync_times: bool) -> Vec<String> {
    let or_dash = |text: Option<String>| text.unwrap_or_else(|| "–".to_owned());
    let role = match (node.role, node.membership) {
        (Some(role), _) => Some(role.to_string()),
        (None, VotingRole::Observer) => Some("(observer)".to_owned()),
        (None, VotingRole::Voter) => None,
    };
    let mut row = vec![
        node.id.to_string(),
        node.state.to_string(),
        or_dash(role),
        or_dash(node.epoch.map(|epoch| epoch.to_string())),
        or_dash(node.zxid.map(|zxid| zxid.to_string())),
        or_dash(node.lag.map(|lag| lag.to_string())),
        or_dash(node.sessions.map(|count| count.to_string())),
        or_dash(node.up_ms.map(format_uptime)),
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

fn quorum_line(out: &Printer, status: &Status, serves: Option<bool>) -> String {
    let paint = out.paint;
    let leader = match (status.leader, status.epoch) {
        (Some(leader), Some(epoch)) => format!("leader {leader}, epoch {epoch}"),
        _ => "no leader".to_owned(),
    };
    let have = status.have;
    let need = status.need;
    let voters = status.voters;
    if status.quorum && serves != Some(false) {
        return format!("quorum {have}/{voters} · {leader}");
    }

    let is_running =
        |node: &&NodeStatus| node.membership == VotingRole::Voter && node.pid.is_some();
    let running = status.nodes.iter().filter(is_running).count();
    let why = if let Some(leader) = status.leader.filter(|_| have < need) {
        format!("{have} of {voters} voters are with the leader {leader}, {need} needed")
    } else if status.quorum {
        format!("{leader}, but no session can be opened")
    } else if running < need {
        format!("{running} of {voters} voters running, {need} needed")
    } else {
        let unresponsive = status.nodes.iter().filter(|node| {
            node.membership == VotingRole::Voter
                && matches!(node.state, NodeState::Paused | NodeState::Silent)
        });
        let unresponsive: Vec<String> = unresponsive
            .map(|node| format!("{} {}", node.id, node.state))
            .collect();
        let unresponsive = if unresponsive.is_empty() {
            String::new()
        } else {
            format!(" ({})", unresponsive.join(", "))
        };
        format!("no leader{unresponsive}")
    };
    format!("{}: {why}", paint.red("no quorum"))
}

fn digest_line(out: &Printer, digest: &DigestStatus) -> String {
    let names = join_names(&digest.nodes);
    match &digest.value {
        Some(value) => format!(
            "digest equal at {} ({}) on {names}",
            digest.zxid,
            abbreviate(value)
        ),
        None => format!(
            "{} at {} on {names}",
            out.paint.red("digest DIFFERS"),
            digest.zxid
        ),
    }
}

/// Abbreviates a long digest to its first and last digits, without leading zeros.
fn abbreviate(value: &str) -> String {
    let value = value.trim_start_matches('0');
    if value.len() <= 10 {
        return value.to_owned();
    }
    let head = value.get(..4).unwrap_or(value);
    let tail = value.get(value.len() - 2..).unwrap_or_default();
    format!("{head}…{tail}")
}

/// Prints the running labs.
pub(crate) fn labs(out: &Printer, labs: &[Status]) {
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
                format_uptime(lab.up_ms),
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
pub(crate) fn format_action(
    out: &Printer,
    action: &zklab_ensemble::fault::action::NodeAction,
) -> String {
    let leader = if action.leader { " (leader)" } else { "" };
    let took = action
        .ms
        .map(|ms| format!(", {}", format_ms(ms)))
        .unwrap_or_default();
    format!(
        "{}{leader} {}{took}",
        out.paint.bold(&action.id.to_string()),
        action.text
    )
}

/// Prints the result of an action on nodes, and the faults that it injected. `has_printed` is true
/// if the per-node lines were already printed.
pub(crate) fn print_actions(
    out: &Printer,
    report: &ActionReport,
    injected: &[FaultDetails],
    has_printed: bool,
) {
    out.json(report);
    // The details after the colon are already a part of the node's result.
    let name =
        |fault: &FaultDetails| format!("fault id {}: {}", fault.id, without_details(&fault.fault));
    // A restart has already ended.
    let faults = || {
        injected
            .iter()
            .filter(|fault| fault.what != FaultKind::Restart)
    };

    if !has_printed {
        for node in &report.nodes {
            let fault = faults().find(|fault| fault.nodes == [node.id]);
            let fault = fault.map_or_else(String::new, |fault| format!("; {}", name(fault)));

            // How long an injection took says nothing about the servers.
            let mut action = node.clone();
            action.ms = action.ms.filter(|_| fault.is_empty() || out.verbose);
            // A disk or clock fault starts its result with its id, which the line also has at its end.
            if let Some((first, rest)) = node.text.split_once(' ')
                && faults().any(|fault| fault.id == first)
            {
                rest.clone_into(&mut action.text);
            }
            out.line(&(format_action(out, &action) + &fault));
        }
    }

    apps::print_actions(out, &report.apps);
    for fault in faults().filter(|fault| fault.nodes.is_empty()) {
        out.line(&name(fault));
    }

    for warning in &report.warnings {
        out.stderr_line(&format!("warning: {warning}"));
    }
    if let Some(paused) = report.writes_paused_ms {
        out.line(&format!("longest write pause {}", format_ms(paused)));
    }
    if !report.quorum {
        let text = format!(
            "{}: {} of the {} required voters are running; `zklab start all` starts the others",
            out.paint.red("no quorum"),
            report.have,
            report.need
        );
        out.line(&out.wrap(&text, 2));
    } else if report.exit == Exit::Missed {
        out.line(
            &out.paint
                .red("not every node is serving; see `zklab status`"),
        );
    }
}

/// Prints the result of `add` or `rm`. Restarts of other nodes were printed earlier.
pub(crate) fn membership_changed(out: &Printer, report: &MemberReport) {
    out.json(report);
    out.line(&changed_line(out, report));
    if let Some(paused) = report.writes_paused_ms {
        out.line(&format!(
            "{} voters, quorum size {}; longest write pause {}",
            report.voters,
            report.need,
            format_ms(paused)
        ));
    }
}

/// Formats a membership change, such as `n6 10.77.0.6 observer, synchronized by SNAP 1.2 MB in 14
/// ms, serving after 31 ms`.
fn changed_line(out: &Printer, report: &MemberReport) -> String {
    let id = out.paint.bold(&report.id.to_string());
    let took = format_ms(report.ms);
    let role = report.role.map(|role| role.to_string());
    let Some(addr) = &report.addr else {
        let was = role.unwrap_or_else(|| report.membership.to_string());
        return format!("{id} ({was}) removed in {took}");
    };
    let role = role.unwrap_or_else(|| report.membership.to_string());
    let synced = report.synced.as_ref().map_or_else(String::new, |synced| {
        let mode = format!("{:?}", synced.mode).to_uppercase();
        let amount = match synced.bytes {
            Some(count) => format_bytes(count),
            None if synced.txns == 1 => "of 1 txn".to_owned(),
            None => format!("of {} txns", synced.txns),
        };
        format!(
            ", synchronized by {mode} {amount} in {}",
            format_ms(synced.ms)
        )
    });
    format!("{id} {addr} {role}{synced}, serving after {took}")
}

/// Prints the result of `down --if-up` for a lab that is not running, and may have `kept` data.
pub(crate) fn not_up(out: &Printer, lab: &str, kept: Option<&PathBuf>) {
    let outcome = match kept {
        Some(dir) => format!("data kept in {}", dir.display()),
        None => "nothing to do".to_owned(),
    };
    out.json(&report_without_nodes(lab, kept.cloned()));
    out.line(&format!("lab {lab} is not running; {outcome}"));
}

/// Prints the result of `down` for a lab that had only kept data.
pub(crate) fn kept_data_deleted(out: &Printer, lab: &str) {
    out.json(&report_without_nodes(lab, None));
    out.line(&format!("lab {lab} is not running; kept data deleted"));
}

fn report_without_nodes(lab: &str, kept: Option<PathBuf>) -> DownReport {
    DownReport {
        v: 1,
        cmd: "down".to_owned(),
        lab: lab.to_owned(),
        nodes: 0,
        ms: 0.0,
        kept,
    }
}

/// Prints the result of `down`.
pub(crate) fn down(out: &Printer, report: &DownReport, is_named: bool) {
    out.json(report);
    let left = match &report.kept {
        Some(dir) => format!("data kept in {}", dir.display()),
        None => "data deleted".to_owned(),
    };
    let s = if report.nodes == 1 { "" } else { "s" };
    let name = if is_named {
        format!("{}: ", report.lab)
    } else {
        String::new()
    };
    out.line(&format!(
        "{name}down: {} node{s} stopped in {}, {left}",
        report.nodes,
        format_ms(report.ms)
    ));
}
