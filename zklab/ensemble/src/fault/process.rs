//! Process faults: killing, stopping and pausing servers, and simulated host failures.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use nix::sys::signal::Signal;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;
use zklab_base::clock::{ms, now_us};
use zklab_base::error::{Exit, LabError};
use zklab_base::event::FaultKind;
use zklab_base::id::NodeId;

use super::action::{
    ActionReport, NodeAction, build_action_report, node_action, running_voters, select_nodes,
    was_leader,
};
use super::disk::PowerCutOptions;
use super::network::FaultDuration;
use super::signal::{self, Termination};
use super::step_parser::{
    FaultDescriptor, ParsedStep, RequiredLabFeatures, StepOptions, StepParseError, take_flag,
    us_to_ms_ceil, validate_nodes_or_apps,
};
use super::syntax::{fatal_signal, take_last_value, take_server, take_setting_changes};
use super::{FaultContext, HealTimer, Request};
use crate::cluster::status::{NodeState, Status};
use crate::cluster::target::{self, Target};
use crate::cluster::{Ensemble, select};
use crate::disk::InterceptMode;
use crate::node::{NamedServer, SettingChanges};

/// Entry of the process faults in the fault table.
pub(super) const DESCRIPTOR: FaultDescriptor = FaultDescriptor {
    verbs: &["kill", "stop", "start", "restart", "pause", "resume"],
    how: &[
        "as",
        "rolling",
        "hard",
        "lose-unsynced",
        "torn",
        "signal",
        "server",
    ],
    random: Some("process"),
    sort: Some("proc"),
    chaos: r#"  { kind = "process", do = ["kill", "pause"], weight = 3, max_down = "minority" },
"#,
    step: |words, options, count| parse_step(words[0], &words[1..], options, count),
};

/// Maximum time for a server to shut down gracefully.
pub const STOP_TIMEOUT: Duration = Duration::from_secs(10);

/// Maximum time for a server to start serving.
pub const SERVE_TIMEOUT: Duration = Duration::from_secs(30);

/// Whether a kill simulates the failure of a process or of its host.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum FailureMode {
    /// Only the process is killed. The kernel closes its connections, so peers notice at once.
    #[default]
    Process,
    /// The node's links are cut first, so peers receive no FIN or RST.
    Host,
}

impl fmt::Display for FailureMode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Process => "process",
            Self::Host => "host",
        })
    }
}

/// Options for killing nodes.
#[derive(Clone, Copy, Debug, Default)]
pub struct KillOptions<'a> {
    /// Whether the process or the whole host fails.
    pub death: FailureMode,
    /// If set, a power loss is simulated too.
    pub power: Option<&'a PowerCutOptions>,
}

/// Stops nodes gracefully, and restarts them later if the fault has a duration.
///
/// # Errors
/// Fails if a node does not exit in time.
pub async fn stop(
    lab: &Arc<FaultContext>,
    selectors: &[String],
    duration: FaultDuration,
) -> Result<ActionReport, LabError> {
    let options = KillOptions::default();
    terminate_nodes(lab, "stop", selectors, Signal::SIGTERM, options, duration).await
}

/// Terminates nodes with a signal, and restarts them later if the fault has a duration.
///
/// # Errors
/// Fails if the signal is unknown, a node does not exit, or the lab does not support the options.
pub async fn kill(
    lab: &Arc<FaultContext>,
    selectors: &[String],
    signal: i32,
    options: KillOptions<'_>,
    duration: FaultDuration,
) -> Result<ActionReport, LabError> {
    let signal = Signal::try_from(signal)
        .map_err(|_| LabError::usage(format!("unknown signal {signal}")))?;
    check_failure_mode(&lab.ensemble, signal, options.death)?;
    if let Some(power) = options.power {
        power.check(&lab.ensemble, signal)?;
    }
    terminate_nodes(lab, "kill", selectors, signal, options, duration).await
}

/// Checks that the lab and the signal support the failure mode.
///
/// # Errors
/// Fails for a host failure without SIGKILL or without emulated links.
pub fn check_failure_mode(
    lab: &Ensemble,
    signal: Signal,
    mode: FailureMode,
) -> Result<(), LabError> {
    if mode == FailureMode::Process {
        return Ok(());
    }
    if signal != Signal::SIGKILL {
        return Err(LabError::usage(format!(
            "--as host works only with KILL, not with {signal}"
        )));
    }
    if lab.net.links().is_none() {
        return Err(LabError::usage(format!(
            "lab {} cannot simulate a host failure: its network type is {}, which has no links to \
             cut",
            lab.spec.name,
            lab.net.kind()
        ))
        .hint("start the lab with `zklab up --net auto`, or use `--as process`"));
    }
    Ok(())
}

async fn terminate_nodes(
    faults: &Arc<FaultContext>,
    cmd: &str,
    selectors: &[String],
    signal: Signal,
    options: KillOptions<'_>,
    duration: FaultDuration,
) -> Result<ActionReport, LabError> {
    let lab = &*faults.ensemble;
    let (nodes, status) = select_nodes(lab, selectors).await?;
    let targets = target::from_nodes(&nodes);
    let how = Termination {
        mode: options.death,
        heals_on_timer: duration.for_ms.is_some(),
        ..Termination::with_signal(signal)
    };

    let begin = now_us();
    let busy = lab.mark_terminating(&targets);
    let outage = signal::terminate_all(faults, &targets, how).await;

    let mut actions = Vec::new();
    for id in &nodes {
        actions.push(if outage.already_down.contains(&Target::Node(*id)) {
            node_action(lab, *id, "is already down".to_owned(), None, false)
        } else {
            terminated_node_result(lab, *id, options.death, begin, &status)
        });
    }
    let mut report = build_action_report(lab, cmd, actions);
    let unaffected = outage.already_down.iter();
    report.unaffected = unaffected.map(|down| lab.target_name(*down)).collect();

    let mut result = outage.first_error.map_or(Ok(()), Err);
    if let Some(power) = options.power {
        result = result.and(power.apply(lab, &mut report).await);
    }
    drop(busy);

    // Start the timer even after an error, so that the fault does not outlast its duration.
    let start_timer = |after_ms| HealTimer::for_kills_and_stops(faults, after_ms, outage.ids);
    let timer = duration.for_ms.map(start_timer);
    result?;

    if duration.wait
        && let Some(timer) = timer
    {
        timer.wait().await?;
        await_recovery(lab, &mut report, "restarted").await;
    }
    Ok(report)
}

/// Returns the result for a node that was terminated at `begin`.
fn terminated_node_result(
    lab: &Ensemble,
    id: NodeId,
    mode: FailureMode,
    begin: u64,
    status: &Status,
) -> NodeAction {
    let exit_status = lab.reported_state(id).end.map(|end| end.how.to_string());
    let cut = match mode {
        FailureMode::Process => "",
        FailureMode::Host => "links cut, ",
    };
    let text = format!("{cut}exited ({})", exit_status.unwrap_or_default());
    let took = ms(now_us() - begin);
    node_action(lab, id, text, Some(took), was_leader(status, id))
}

/// Waits until the report's nodes serve again after their fault has ended, and updates the report.
/// Skips the nodes that another fault still holds.
async fn await_recovery(lab: &Ensemble, report: &mut ActionReport, verb: &str) {
    let mut released = Vec::new();
    for action in &mut report.nodes {
        let others = lab.effects_on(Target::Node(action.id), FaultKind::is_of_process);
        action.text = match others.first() {
            Some((other, _)) => format!("{}, still held by fault {other}", action.text),
            None => {
                released.push(action.id);
                format!("{}, {verb}", action.text)
            }
        };
    }

    let deadline = Instant::now() + SERVE_TIMEOUT;
    let has_recovered = |lab: &Ensemble| have_rejoined(lab, &released);
    if !lab.wait_until(deadline, has_recovered).await || released.len() < report.nodes.len() {
        report.exit = Exit::Missed;
    }

    for action in &mut report.nodes {
        action.pid = lab
            .reported_state(action.id)
            .process
            .map(|process| process.pid());
    }
    report.have = running_voters(lab);
    report.quorum = report.have >= lab.quorum_size();
}

/// Sends a terminating signal to a node and records the fault. For a host failure, cuts the node's
/// links first. Returns when the signal was sent.
///
/// # Errors
/// Fails if the node is down, or its links cannot be cut.
pub async fn terminate(
    lab: &FaultContext,
    id: NodeId,
    signal: Signal,
    mode: FailureMode,
) -> Result<u64, LabError> {
    let how = Termination {
        mode,
        ..Termination::with_signal(signal)
    };
    let (at_us, _) = signal::terminate(lab, Target::Node(id), how).await?;
    Ok(at_us)
}

/// Returns the names of the nodes whose state in `status` is selected.
fn names_with_state(
    status: &Status,
    nodes: &[NodeId],
    is_selected: impl Fn(NodeState) -> bool,
) -> Vec<String> {
    let named = status.nodes.iter().filter(|node| nodes.contains(&node.id));
    let selected = named.filter(|node| is_selected(node.state));
    selected.map(|node| node.id.to_string()).collect()
}

/// Pauses nodes with SIGSTOP, and resumes them after `for_ms` if it is given.
///
/// # Errors
/// Fails, without pausing any node, if one is down.
pub async fn pause(
    lab: &Arc<Ensemble>,
    selectors: &[String],
    for_ms: Option<u64>,
    wait: bool,
) -> Result<ActionReport, LabError> {
    let (nodes, status) = select_nodes(lab, selectors).await?;
    let targets = target::from_nodes(&nodes);
    let ids = signal::pause(lab, &targets, for_ms.is_some())?;

    let mut actions: Vec<NodeAction> = Vec::new();
    for id in &nodes {
        let text = match for_ms {
            Some(for_ms) if for_ms % 1000 == 0 => format!("paused for {} s", for_ms / 1000),
            Some(for_ms) => format!("paused for {for_ms} ms"),
            None => "paused".to_owned(),
        };
        actions.push(node_action(lab, *id, text, None, was_leader(&status, *id)));
    }
    let mut report = build_action_report(lab, "pause", actions);
    report.unaffected = names_with_state(&status, &nodes, |state| state == NodeState::Paused);

    let timer = for_ms.map(|for_ms| HealTimer::for_pauses(lab, for_ms, ids));
    signal::wait_until_stopped(lab, &targets).await;
    if wait && let Some(timer) = timer {
        timer.wait().await?;
        await_recovery(lab, &mut report, "resumed").await;
    }
    Ok(report)
}

/// Returns true if all the nodes serve in the current leader's epoch. A resumed node may still
/// report an old epoch.
fn have_rejoined(lab: &Ensemble, nodes: &[NodeId]) -> bool {
    let epoch = lab.serving_leader().map_or(0, |(_, view)| view.epoch);
    nodes.iter().all(|id| {
        let view = lab.reported_state(*id);
        view.serving && view.epoch >= epoch
    })
}

/// Resumes the selected nodes that are paused.
///
/// # Errors
/// Fails if all of them are down.
pub async fn resume(lab: &Arc<Ensemble>, selectors: &[String]) -> Result<ActionReport, LabError> {
    let (nodes, status) = select_nodes(lab, selectors).await?;
    let is_down = |id: &NodeId| lab.reported_state(*id).process.is_none();
    if nodes.iter().all(is_down) {
        lab.require_running(&target::from_nodes(&nodes))?;
    }

    // A process that was stopped from outside the lab has no fault.
    let stopped = names_with_state(&status, &nodes, |state| state == NodeState::Paused);
    let mut report = build_action_report(lab, "resume", Vec::new());
    for id in &nodes {
        let target = Target::Node(*id);
        let name = id.to_string();
        let text = if signal::is_paused(lab, target) || stopped.contains(&name) {
            "resumed"
        } else {
            report.unaffected.push(name);
            if is_down(id) {
                "is down"
            } else {
                "was not paused"
            }
        };

        signal::resume(lab, target);
        let action = node_action(lab, *id, text.to_owned(), None, false);
        report.nodes.push(action);
    }
    Ok(report)
}

fn parse_step(
    verb: &str,
    rest: &[&str],
    options: &StepOptions,
    node_count: u8,
) -> Result<ParsedStep, StepParseError> {
    let mut rest = rest.to_vec();
    let is_restart = verb == "restart";
    let (server, signal) = match verb {
        "restart" if !options.has_app("server") => {
            (take_server(&mut rest, NamedServer::or_program)?, None)
        }
        "kill" if !options.has_app("signal") => (None, take_last_value(&mut rest, "signal")),
        _ => (None, None),
    };
    let (named_server, server) = server.unwrap_or_default();
    let changes = match is_restart && !options.has_app("set") && !options.has_app("unset") {
        true => take_setting_changes(&mut rest)?,
        false => SettingChanges::default(),
    };
    let rolling = is_restart && take_flag(&mut rest, "rolling");
    let hard = is_restart && take_flag(&mut rest, "hard");
    let power_cut = if verb == "kill" {
        take_power_cut_flags(&mut rest)?
    } else {
        PowerCutFlags::default()
    };

    if rest.is_empty() {
        return Err(StepParseError::new(format!("{verb:?} needs a node"))
            .hint("n1, n2 … or a role: leader, followers, minority, all"));
    }
    let nodes = validate_nodes_or_apps(&rest, options, node_count)?;
    let is_host = options.as_.as_deref() == Some("host");
    reject_apps_mixed_with_servers(
        &nodes,
        options,
        power_cut.lose_unsynced || is_host || rolling,
    )?;

    let request = match verb {
        "kill" => kill_request(nodes, signal, options, power_cut)?,
        "stop" => Request::Stop {
            nodes,
            for_ms: options.for_us.map(us_to_ms_ceil),
            wait: false,
        },
        "start" => Request::Start { nodes },
        "resume" => Request::Resume { nodes },
        "pause" => Request::Pause {
            nodes,
            for_ms: options.for_us.map(us_to_ms_ceil),
            wait: false,
        },
        _ => Request::Restart {
            nodes,
            rolling,
            hard,
            server,
            named_server,
            changes,
        },
    };

    let duration_us = options.for_us.or(options.restart_after_us).unwrap_or(0);
    let needs = RequiredLabFeatures {
        links: is_host,
        disks: if power_cut.lose_unsynced {
            InterceptMode::Syncs
        } else {
            InterceptMode::No
        },
        clocks: false,
    };
    Ok(ParsedStep {
        request,
        needs,
        lasts_us: duration_us,
    })
}

/// Rejects a step that names applications together with servers, or with an option for servers.
fn reject_apps_mixed_with_servers(
    selectors: &[String],
    options: &StepOptions,
    has_server_option: bool,
) -> Result<(), StepParseError> {
    let Some(app) = select::split(selectors).find(|name| options.has_app(name)) else {
        return Ok(());
    };
    if has_server_option {
        return Err(StepParseError::new(format!(
            "\"rolling\", \"as host\" and \"lose-unsynced\" apply only to servers, not to {app}"
        )));
    }
    if select::split(selectors).any(|name| !options.has_app(name)) {
        return Err(
            StepParseError::new("cannot mix applications and servers in one step")
                .hint("use one step for the applications and another for the servers"),
        );
    }
    Ok(())
}

/// Keywords of a `kill` step that simulate a power loss.
#[derive(Clone, Copy, Default)]
struct PowerCutFlags {
    lose_unsynced: bool,
    torn: bool,
}

/// Removes trailing `lose-unsynced` and `torn` keywords, and returns whether each was present.
fn take_power_cut_flags(words: &mut Vec<&str>) -> Result<PowerCutFlags, StepParseError> {
    let mut flags = PowerCutFlags::default();
    while let Some(word @ ("lose-unsynced" | "torn")) = words.last().copied() {
        flags.lose_unsynced |= word == "lose-unsynced";
        flags.torn |= word == "torn";
        words.pop();
    }
    if flags.torn && !flags.lose_unsynced {
        return Err(StepParseError::new("\"torn\" requires \"lose-unsynced\""));
    }
    Ok(flags)
}

fn kill_request(
    nodes: Vec<String>,
    signal: Option<&str>,
    options: &StepOptions,
    power_cut: PowerCutFlags,
) -> Result<Request, StepParseError> {
    let signal = signal.map_or(Ok(Signal::SIGKILL), fatal_signal);
    let death = match options.as_.as_deref() {
        None | Some("process") => FailureMode::Process,
        Some("host") => FailureMode::Host,
        Some(value) => {
            let known = ["process", "host"];
            return Err(StepParseError::unknown_token("value for as", value, &known));
        }
    };
    Ok(Request::Kill {
        nodes,
        signal: signal.map_err(StepParseError::from_lab_error)? as i32,
        restart_after_ms: options.restart_after_us.map(us_to_ms_ceil),
        lose_unsynced: power_cut.lose_unsynced,
        torn: power_cut.torn,
        death,
        wait: false,
    })
}
