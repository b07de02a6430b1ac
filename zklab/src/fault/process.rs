//! Process faults: killing, stopping and pausing servers, and simulated host failures.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use nix::sys::signal::Signal;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::action::{
    ActionReport, NodeAction, node_action, report, running_voters, select_nodes, was_leader,
};
use super::disk::PowerCut;
use super::network::{self, FaultDuration};
use super::registry::{
    FaultDescriptor, ParsedStep, Requirements, StepOptions, StepParseError, millis, take_flag,
    validate_nodes_or_apps,
};
use super::{Faults, Request};
use crate::clock::{ms, now_us};
use crate::disk::InterceptMode;
use crate::ensemble::Ensemble;
use crate::ensemble::status::{self, NodeStatus, Status};
use crate::error::{Exit, LabError};
use crate::event::FaultKind;
use crate::id::NodeId;

#[doc(hidden)]
pub use crate::compat::in_fault_process::*;

/// Entry of the process faults in the fault table.
pub(super) const DESCRIPTOR: FaultDescriptor = FaultDescriptor {
    verbs: &["kill", "stop", "start", "restart", "pause", "resume"],
    how: &["as", "rolling", "hard", "lose-unsynced", "torn"],
    random: Some("process"),
    sort: Some("proc"),
    chaos: r#"  { kind = "process", do = ["kill", "pause"], weight = 3, max_down = "minority" },
"#,
    step: |words, options, count| parse_step(words[0], &words[1..], options, count),
};

/// Maximum time for a killed process to exit.
const KILL_TIMEOUT: Duration = Duration::from_secs(10);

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
    pub power: Option<&'a PowerCut>,
}

/// Stops nodes gracefully, and restarts them later if the fault has a duration.
///
/// # Errors
/// Fails if a node does not exit in time.
pub async fn stop(
    lab: &Arc<Faults>,
    selectors: &[String],
    duration: FaultDuration,
) -> Result<ActionReport, LabError> {
    let (nodes, now) = select_nodes(&lab.ensemble, selectors).await?;
    let report = terminate_nodes(
        lab,
        "stop",
        &nodes,
        &now,
        Signal::SIGTERM,
        FailureMode::Process,
    )
    .await?;
    start_later(lab, nodes, duration, report).await
}

/// Terminates nodes with a signal, and restarts them later if the fault has a duration.
///
/// # Errors
/// Fails if the signal is unknown, a node does not exit, or the lab does not support the options.
pub async fn kill(
    lab: &Arc<Faults>,
    selectors: &[String],
    signal: i32,
    options: KillOptions<'_>,
    duration: FaultDuration,
) -> Result<ActionReport, LabError> {
    let signal = Signal::try_from(signal)
        .map_err(|_| LabError::usage(format!("unknown signal {signal}")))?;
    check_failure_mode(&lab.ensemble, signal, options.death)?;
    let (nodes, now) = select_nodes(&lab.ensemble, selectors).await?;
    if let Some(power) = options.power {
        power.check(&lab.ensemble, signal)?;
    }
    let mut report = terminate_nodes(lab, "kill", &nodes, &now, signal, options.death).await?;
    if let Some(power) = options.power {
        power.apply(&lab.ensemble, &mut report).await?;
    }
    start_later(lab, nodes, duration, report).await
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

/// Schedules the restart of nodes if the fault has a duration, and optionally waits until they
/// serve.
async fn start_later(
    lab: &Arc<Faults>,
    nodes: Vec<NodeId>,
    duration: FaultDuration,
    mut report: ActionReport,
) -> Result<ActionReport, LabError> {
    let Some(after_ms) = duration.for_ms else {
        return Ok(report);
    };
    let starter = {
        let (lab, nodes) = (Arc::clone(lab), nodes.clone());
        tokio::spawn(async move {
            tokio::time::sleep(Duration::from_millis(after_ms)).await;
            for id in nodes {
                if let Err(failure) = lab.start(id) {
                    tracing::error!(%id, %failure, "failed to restart");
                }
            }
        })
    };
    if duration.wait {
        // The task cannot panic, and is cancelled only when the supervisor exits.
        let _ = starter.await;
        let deadline = Instant::now() + SERVE_TIMEOUT;
        if !lab
            .ensemble
            .wait_until(deadline, |lab| have_rejoined(lab, &nodes))
            .await
        {
            report.exit = Exit::Missed;
        }
        for act in &mut report.nodes {
            act.text = format!("{}, restarted", act.text);
            act.pid = lab
                .ensemble
                .view(act.id)
                .process
                .map(|process| process.pid());
        }
        let (have, need) = (running_voters(&lab.ensemble), lab.ensemble.quorum_size());
        report.have = have;
        report.quorum = have >= need;
    }
    Ok(report)
}

async fn terminate_nodes(
    faults: &Faults,
    cmd: &str,
    nodes: &[NodeId],
    status: &Status,
    signal: Signal,
    mode: FailureMode,
) -> Result<ActionReport, LabError> {
    let lab = &*faults.ensemble;
    let begin = now_us();
    let mut down = Vec::new();
    for id in nodes {
        if lab.view(*id).process.is_none() {
            down.push(*id);
            continue;
        }
        terminate(faults, *id, signal, mode).await?;
        if is_paused(status, *id) && signal != Signal::SIGKILL {
            // A paused process does not handle the signal until it is resumed.
            lab.signal(*id, Signal::SIGCONT)?;
        }
    }
    let timeout = if signal == Signal::SIGKILL {
        KILL_TIMEOUT
    } else {
        STOP_TIMEOUT
    };
    let mut actions = Vec::new();
    for id in nodes {
        if down.contains(id) {
            actions.push(node_action(
                lab,
                *id,
                "is already down".to_owned(),
                None,
                false,
            ));
            continue;
        }
        lab.wait_for_exit(*id, timeout).await?;
        let exit_status = lab.view(*id).end.map(|end| end.how.to_string());
        let cut = match mode {
            FailureMode::Process => "",
            FailureMode::Host => "links cut, ",
        };
        let text = format!("{cut}exited ({})", exit_status.unwrap_or_default());
        let took = ms(now_us() - begin);
        actions.push(node_action(
            lab,
            *id,
            text,
            Some(took),
            was_leader(status, *id),
        ));
    }
    Ok(report(lab, cmd, actions))
}

/// Sends a terminating signal to a node and records the fault. For a host failure, cuts the node's
/// links first. Returns when the signal was sent.
///
/// # Errors
/// Fails if the node is down, or its links cannot be cut.
pub async fn terminate(
    lab: &Faults,
    id: NodeId,
    signal: Signal,
    mode: FailureMode,
) -> Result<u64, LabError> {
    let ensemble = &lab.ensemble;
    let (kind, text, brief) = match (signal, mode) {
        (_, FailureMode::Host) => (
            FaultKind::Kill,
            format!("host failure of {id}"),
            "host down",
        ),
        (Signal::SIGTERM, _) => (FaultKind::Stop, format!("{signal} to {id}"), "stopped"),
        _ => (FaultKind::Kill, format!("{signal} to {id}"), "killed"),
    };
    let mut fault = ensemble.new_fault(kind, text).on_nodes([id]).brief(brief);
    if mode == FailureMode::Host {
        network::isolate_host(lab, id, &mut fault).await?;
        // Pause the process so that it cannot react, then destroy its sockets so that they send
        // nothing after the links are healed.
        let discarded = ensemble
            .signal(id, Signal::SIGSTOP)
            .map(|_| ensemble.net.forget(id));
        if let Ok(Err(error)) = discarded {
            tracing::warn!(%id, %error, "failed to discard the connections of the failed host");
        }
    }
    let at_us = match ensemble.signal(id, signal) {
        Ok(at_us) => at_us,
        Err(failure) => {
            // The process has just exited on its own. Restore the links, because no fault is
            // recorded that could be healed later.
            drop(lab.board.heal(&*ensemble.net, |known| known == fault.id));
            return Err(failure);
        }
    };
    ensemble.fault_on(at_us, fault);
    Ok(at_us)
}

fn is_paused(status: &Status, id: NodeId) -> bool {
    let paused = |node: &&NodeStatus| node.id == id && node.state == status::NodeState::Paused;
    status.nodes.iter().any(|node| paused(&node))
}

/// Pauses nodes with SIGSTOP, and resumes them after `for_ms` if it is given.
///
/// # Errors
/// Fails if a node is down.
pub async fn pause(
    lab: &Arc<Ensemble>,
    selectors: &[String],
    for_ms: Option<u64>,
    wait: bool,
) -> Result<ActionReport, LabError> {
    let (nodes, now) = select_nodes(lab, selectors).await?;
    for id in &nodes {
        set_paused(lab, *id, true)?;
    }
    let mut acts: Vec<NodeAction> = Vec::new();
    for id in &nodes {
        let text = match for_ms {
            Some(for_ms) if for_ms % 1000 == 0 => format!("paused for {} s", for_ms / 1000),
            Some(for_ms) => format!("paused for {for_ms} ms"),
            None => "paused".to_owned(),
        };
        acts.push(node_action(lab, *id, text, None, was_leader(&now, *id)));
    }
    let mut report = report(lab, "pause", acts);
    if let Some(for_ms) = for_ms {
        let resumer = tokio::spawn(resume_later(Arc::clone(lab), nodes.clone(), for_ms));
        if wait {
            // The task cannot panic, and is cancelled only when the supervisor exits.
            let _ = resumer.await;
            let deadline = Instant::now() + SERVE_TIMEOUT;
            if !lab
                .wait_until(deadline, |lab| have_rejoined(lab, &nodes))
                .await
            {
                report.exit = Exit::Missed;
            }
            for act in &mut report.nodes {
                act.text = format!("{}, resumed", act.text);
            }
        }
    }
    Ok(report)
}

/// Returns true if all the nodes serve in the current leader's epoch. A resumed node may still
/// report an old epoch.
fn have_rejoined(lab: &Ensemble, nodes: &[NodeId]) -> bool {
    let epoch = lab.serving_leader().map_or(0, |(_, view)| view.epoch);
    nodes.iter().all(|id| {
        let view = lab.view(*id);
        view.serving && view.epoch >= epoch
    })
}

async fn resume_later(lab: Arc<Ensemble>, nodes: Vec<NodeId>, after_ms: u64) {
    tokio::time::sleep(Duration::from_millis(after_ms)).await;
    for id in nodes {
        // Ignore the error: the node may have been killed in the meantime.
        let _ = set_paused(&lab, id, false);
    }
}

pub(super) fn set_paused(lab: &Ensemble, id: NodeId, paused: bool) -> Result<(), LabError> {
    let signal = if paused {
        Signal::SIGSTOP
    } else {
        Signal::SIGCONT
    };
    let at_us = lab.signal(id, signal)?;
    let active = lab.active_faults_on(id, |what| what == FaultKind::Pause);
    if !paused {
        for fault in active {
            lab.fault_off(at_us, &fault.id);
        }
    } else if active.is_empty() {
        let fault = lab.new_fault(FaultKind::Pause, format!("pause {id}"));
        lab.fault_on(at_us, fault.on_nodes([id]).brief("paused"));
    }
    Ok(())
}

/// Resumes paused nodes.
///
/// # Errors
/// Fails if a node is down.
pub async fn resume(lab: &Arc<Ensemble>, selectors: &[String]) -> Result<ActionReport, LabError> {
    let (nodes, now) = select_nodes(lab, selectors).await?;
    let mut acts = Vec::new();
    for id in &nodes {
        set_paused(lab, *id, false)?;
        let text = if is_paused(&now, *id) {
            "resumed"
        } else {
            "was not paused"
        };
        acts.push(node_action(lab, *id, text.to_owned(), None, false));
    }
    Ok(report(lab, "resume", acts))
}

fn parse_step(
    verb: &str,
    rest: &[&str],
    options: &StepOptions,
    node_count: u8,
) -> Result<ParsedStep, StepParseError> {
    let mut rest = rest.to_vec();
    let is_restart = verb == "restart";
    let rolling = is_restart && take_flag(&mut rest, "rolling");
    let hard = is_restart && take_flag(&mut rest, "hard");
    let (lose_unsynced, torn) = if verb == "kill" {
        take_power_cut_flags(&mut rest)?
    } else {
        (false, false)
    };
    let mut mode = options.as_.as_deref();
    if let [.., "as", value] = rest[..] {
        if verb != "kill" {
            return Err(StepParseError::new(format!(
                "{verb:?} does not accept \"as\""
            )));
        }
        mode = Some(value);
        rest.truncate(rest.len() - 2);
    }
    if rest.is_empty() {
        return Err(StepParseError::new(format!("{verb:?} needs a node"))
            .hint("n1, n2 … or a role: leader, followers, minority, all"));
    }
    let nodes = validate_nodes_or_apps(&rest, options, node_count)?;
    let request = match verb {
        "kill" => kill_request(nodes, mode, options, (lose_unsynced, torn))?,
        "stop" => Request::Stop {
            nodes,
            for_ms: options.for_us.map(millis),
            wait: false,
        },
        "start" => Request::Start { nodes },
        "resume" => Request::Resume { nodes },
        "pause" => Request::Pause {
            nodes,
            for_ms: options.for_us.map(millis),
            wait: false,
        },
        _ => Request::Restart {
            nodes,
            rolling,
            hard,
            server: None,
        },
    };
    let duration_us = options.for_us.or(options.restart_after_us).unwrap_or(0);
    let cuts_links = matches!(
        request,
        Request::Kill {
            death: FailureMode::Host,
            ..
        }
    );
    let needs = Requirements {
        links: cuts_links,
        disks: if lose_unsynced {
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

/// Removes trailing `lose-unsynced` and `torn` keywords, and returns whether each was present.
fn take_power_cut_flags(words: &mut Vec<&str>) -> Result<(bool, bool), StepParseError> {
    let (mut lose_unsynced, mut torn) = (false, false);
    while let Some(word @ ("lose-unsynced" | "torn")) = words.last().copied() {
        lose_unsynced |= word == "lose-unsynced";
        torn |= word == "torn";
        words.pop();
    }
    if torn && !lose_unsynced {
        return Err(StepParseError::new("\"torn\" requires \"lose-unsynced\""));
    }
    Ok((lose_unsynced, torn))
}

fn kill_request(
    nodes: Vec<String>,
    mode: Option<&str>,
    options: &StepOptions,
    (lose_unsynced, torn): (bool, bool),
) -> Result<Request, StepParseError> {
    let death = match mode {
        None | Some("process") => FailureMode::Process,
        Some("host") => FailureMode::Host,
        Some(value) => {
            let known = ["process", "host"];
            return Err(StepParseError::unknown("value for as", value, &known));
        }
    };
    Ok(Request::Kill {
        nodes,
        signal: Signal::SIGKILL as i32,
        restart_after_ms: options.restart_after_us.map(millis),
        lose_unsynced,
        torn,
        death,
        wait: false,
    })
}
