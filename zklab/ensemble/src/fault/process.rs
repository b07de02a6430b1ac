//! Process faults: killing, stopping and pausing servers, and simulated host failures.

use std::sync::Arc;

use clap::Args;
use nix::sys::signal::Signal;
use serde::{Deserialize, Serialize};

use zklab_base::clock::{ms, now_us};
use zklab_base::error::{Exit, LabError, closest_match};
use zklab_base::event::FaultKind;
use zklab_base::id::NodeId;

use super::action::{
    ActionReport, NodeAction, build_action_report, node_action, running_voters, select_nodes,
    was_leader,
};
use super::context::FaultContext;
use super::definition::{EffectCondition, FaultDefinition, FaultProperties, RequiredLabFeatures};
use super::description::{ActionText, server_argument};
use super::disk::PowerCutOptions;
use super::options::{JvmOptionsParser, parse_millis, word_to_path};
use super::shape::LabShape;
use super::signal::{self, FailureMode, Termination, parse_failure_mode};
use super::timer::{FaultDuration, HealTimer};
use crate::cluster::Ensemble;
use crate::cluster::status::{NodeState, Status};
use crate::cluster::target::{self, Target};
use crate::disk::InterceptMode;
use crate::node::{NamedServer, ServerKind, SettingChanges};

/// Help for the nodes that a command acts on.
const NODES_HELP: &str = "Nodes (n1 n2 …) or roles: leader, followers, observers, minority, \
    majority, any, any-follower, not-leader, all";

/// Arguments of `zklab kill`.
#[derive(Debug, Args)]
pub struct KillArgs {
    /// Node selectors, such as `n1` or `leader`.
    #[arg(help = NODES_HELP, required_unless_present = "owner", value_name = "NODE")]
    pub(super) nodes: Vec<String>,
    /// Signal to send
    #[arg(long, default_value = "KILL", value_name = "NAME")]
    signal: String,
    /// Simulate the failure of a `process` or a `host`; with `host`, links are cut first, so peers
    /// get no TCP reset
    #[arg(long = "as", default_value = "process", value_parser = parse_failure_mode, value_name = "WHAT")]
    as_: FailureMode,
    /// Restart the nodes after this time
    #[arg(long, visible_alias = "for", value_parser = parse_millis, value_name = "DURATION")]
    restart_after: Option<u64>,
    /// Simulate power loss: discard data that was not fsynced
    #[arg(long)]
    lose_unsynced: bool,
    /// With --lose-unsynced: simulate a torn write by keeping a random prefix of the transaction
    /// log's unsynced data
    #[arg(long, requires = "lose_unsynced")]
    torn: bool,
    /// Wait until the nodes have restarted and are serving
    #[arg(long, requires = "restart_after")]
    wait: bool,
}

impl KillArgs {
    pub(super) fn into_request(self) -> Result<KillRequest, LabError> {
        Ok(KillRequest {
            signal: fatal_signal(&self.signal)? as i32,
            nodes: self.nodes,
            restart_after_ms: self.restart_after,
            lose_unsynced: self.lose_unsynced,
            torn: self.torn,
            failure_mode: self.as_,
            wait: self.wait,
        })
    }
}

/// Parses the name of a signal that terminates a process, with or without the `SIG` prefix.
fn fatal_signal(name: &str) -> Result<Signal, LabError> {
    const FATAL: [&str; 7] = ["KILL", "TERM", "INT", "QUIT", "ABRT", "SEGV", "BUS"];
    let upper = name.to_uppercase();
    let bare = upper.strip_prefix("SIG").unwrap_or(&upper);
    let signal = FATAL
        .contains(&bare)
        .then(|| format!("SIG{bare}").parse().ok())
        .flatten();
    signal.ok_or_else(|| {
        let guess = closest_match(bare, FATAL)
            .map(|word| format!("; did you mean {word}?"))
            .unwrap_or_default();
        LabError::usage(format!(
            "{name:?} is not a signal that terminates a server{guess}"
        ))
        .hint(format!(
            "one of {}; to suspend a node, use `zklab pause`",
            FATAL.join(" ")
        ))
    })
}

/// Request to terminate nodes with a signal.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct KillRequest {
    /// Node selectors, such as `n1` or `leader`.
    pub nodes: Vec<String>,
    /// The signal's number.
    pub signal: i32,
    /// Restart the nodes after this many milliseconds.
    pub restart_after_ms: Option<u64>,
    /// Simulate a power loss: discard data that was not fsynced.
    #[serde(default)]
    pub lose_unsynced: bool,
    /// Simulate a torn write: transaction logs keep a random prefix of the discarded data.
    #[serde(default)]
    pub torn: bool,
    /// Whether only the process fails, or its whole host.
    #[serde(default)]
    pub failure_mode: FailureMode,
    /// Respond only when the nodes have restarted and are serving.
    #[serde(default)]
    pub wait: bool,
}

impl FaultDefinition for KillRequest {
    fn action(&self) -> Option<ActionText> {
        let signal = Signal::try_from(self.signal)
            .ok()
            .filter(|signal| *signal != Signal::SIGKILL);
        let text = ActionText::new("kill", &self.nodes)
            .flag("lose-unsynced", self.lose_unsynced)
            .flag("torn", self.torn)
            .option(
                "signal",
                signal.map(|signal| signal.as_str().trim_start_matches("SIG")),
            )
            .option(
                "as",
                (self.failure_mode == FailureMode::Host).then_some(self.failure_mode),
            );
        Some(text.millis("restart-after", self.restart_after_ms))
    }

    fn selectors_mut(&mut self) -> Vec<&mut String> {
        self.nodes.iter_mut().collect()
    }

    fn check_targets(&self, lab: &LabShape<'_>) -> Result<(), LabError> {
        let as_host = (self.failure_mode == FailureMode::Host).then_some("as host");
        lab.check_processes(
            &self.nodes,
            as_host.or(self.lose_unsynced.then_some("lose-unsynced")),
        )
    }

    fn properties(&self) -> FaultProperties {
        let needs = RequiredLabFeatures {
            links: self.failure_mode == FailureMode::Host,
            disks: if self.lose_unsynced {
                InterceptMode::Syncs
            } else {
                InterceptMode::No
            },
            clocks: false,
        };
        FaultProperties {
            needs,
            lasts_ms: self.restart_after_ms,
            waits: self.wait,
            local_option: (self.signal != Signal::SIGKILL as i32).then_some("signal"),
            ..FaultProperties::new(EffectCondition::TargetChanges)
        }
    }
}

/// Arguments of `zklab stop`, which are also its request.
#[derive(Clone, Debug, Args, Serialize, Deserialize)]
pub struct StopRequest {
    /// Node selectors, such as `n1` or `leader`.
    #[arg(help = NODES_HELP, required_unless_present = "owner", value_name = "NODE")]
    pub nodes: Vec<String>,
    /// Restart the nodes after this time
    #[arg(long = "for", value_parser = parse_millis, value_name = "DURATION")]
    pub for_ms: Option<u64>,
    /// Wait until the nodes have restarted and are serving
    #[arg(long, requires = "for_ms")]
    #[serde(default)]
    pub wait: bool,
}

impl FaultDefinition for StopRequest {
    fn action(&self) -> Option<ActionText> {
        Some(ActionText::new("stop", &self.nodes).millis("for", self.for_ms))
    }

    fn selectors_mut(&mut self) -> Vec<&mut String> {
        self.nodes.iter_mut().collect()
    }

    fn check_targets(&self, lab: &LabShape<'_>) -> Result<(), LabError> {
        lab.check_processes(&self.nodes, None)
    }

    fn properties(&self) -> FaultProperties {
        FaultProperties {
            lasts_ms: self.for_ms,
            waits: self.wait,
            ..FaultProperties::new(EffectCondition::TargetChanges)
        }
    }
}

/// Arguments of `zklab start`, which are also its request.
#[derive(Clone, Debug, Args, Serialize, Deserialize)]
pub struct StartRequest {
    /// Node selectors, such as `n1` or `leader`.
    #[arg(help = NODES_HELP, required_unless_present = "owner", value_name = "NODE")]
    pub nodes: Vec<String>,
}

impl FaultDefinition for StartRequest {
    fn action(&self) -> Option<ActionText> {
        Some(ActionText::new("start", &self.nodes))
    }

    fn selectors_mut(&mut self) -> Vec<&mut String> {
        self.nodes.iter_mut().collect()
    }

    fn check_targets(&self, lab: &LabShape<'_>) -> Result<(), LabError> {
        lab.check_processes(&self.nodes, None)
    }

    fn properties(&self) -> FaultProperties {
        FaultProperties::of_undo()
    }
}

/// Arguments of `zklab pause`, which are also its request.
#[derive(Clone, Debug, Args, Serialize, Deserialize)]
pub struct PauseRequest {
    /// Node selectors, such as `n1` or `leader`.
    #[arg(help = NODES_HELP, required_unless_present = "owner", value_name = "NODE")]
    pub nodes: Vec<String>,
    /// Resume the nodes after this time
    #[arg(long = "for", value_parser = parse_millis, value_name = "DURATION")]
    pub for_ms: Option<u64>,
    /// Wait until the nodes have resumed and are serving
    #[arg(long, requires = "for_ms")]
    #[serde(default)]
    pub wait: bool,
}

impl FaultDefinition for PauseRequest {
    fn action(&self) -> Option<ActionText> {
        Some(ActionText::new("pause", &self.nodes).millis("for", self.for_ms))
    }

    fn selectors_mut(&mut self) -> Vec<&mut String> {
        self.nodes.iter_mut().collect()
    }

    fn check_targets(&self, lab: &LabShape<'_>) -> Result<(), LabError> {
        lab.check_processes(&self.nodes, None)
    }

    fn properties(&self) -> FaultProperties {
        FaultProperties {
            lasts_ms: self.for_ms,
            waits: self.wait,
            ..FaultProperties::new(EffectCondition::TargetChanges)
        }
    }
}

/// Arguments of `zklab resume`, which are also its request.
#[derive(Clone, Debug, Args, Serialize, Deserialize)]
pub struct ResumeRequest {
    /// Node selectors, such as `n1` or `leader`.
    #[arg(help = NODES_HELP, required_unless_present = "owner", value_name = "NODE")]
    pub nodes: Vec<String>,
}

impl FaultDefinition for ResumeRequest {
    fn action(&self) -> Option<ActionText> {
        Some(ActionText::new("resume", &self.nodes))
    }

    fn selectors_mut(&mut self) -> Vec<&mut String> {
        self.nodes.iter_mut().collect()
    }

    fn check_targets(&self, lab: &LabShape<'_>) -> Result<(), LabError> {
        lab.check_processes(&self.nodes, None)
    }

    fn properties(&self) -> FaultProperties {
        FaultProperties::of_undo()
    }
}

/// Arguments of `zklab restart`.
#[derive(Debug, Args)]
pub struct RestartArgs {
    /// Node selectors, such as `n1` or `leader`.
    #[arg(help = NODES_HELP, required_unless_present = "owner", value_name = "NODE")]
    pub(super) nodes: Vec<String>,
    /// Restart one node at a time, the leader last, and measure how long writes pause
    #[arg(long)]
    rolling: bool,
    /// Use SIGKILL instead of SIGTERM
    #[arg(long)]
    hard: bool,
    /// Switch to this server, as for `up --server`. `upgrade` is the lab's --upgrade-to, and
    /// `original` the server that each node started with
    #[arg(long, value_name = "SERVER")]
    server: Option<String>,
    /// Change a setting in each node's zoo.cfg, in that node's turn (repeatable)
    #[arg(long, value_name = "KEY=VALUE")]
    set: Vec<String>,
    /// Add or replace JVM flags in the same way: --jvm -Xmx2g (repeatable)
    #[arg(long, value_name = "OPTIONS", allow_hyphen_values = true, value_parser = JvmOptionsParser)]
    jvm: Vec<String>,
    /// Return a setting to the servers' default, or remove a JVM flag: --unset=-Xmx (repeatable)
    #[arg(long, value_name = "KEY")]
    unset: Vec<String>,
}

impl RestartArgs {
    pub(super) fn into_request(self) -> Result<RestartRequest, LabError> {
        let server = self
            .server
            .map(|word| NamedServer::or_program(&word_to_path(&word)));
        let (named_server, server) = server.transpose()?.unwrap_or_default();
        let set = Vec::from_iter(self.set.iter().map(|entry| word_to_path(entry)));
        let changes = SettingChanges::parse(&set, &self.unset).map_err(LabError::usage)?;

        Ok(RestartRequest {
            nodes: self.nodes,
            rolling: self.rolling,
            hard: self.hard,
            server,
            named_server,
            changes: changes.with_flags(&self.jvm).with_absolute_paths()?,
        })
    }
}

/// Request to stop nodes and start them again.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct RestartRequest {
    /// Node selectors, such as `n1` or `leader`.
    pub nodes: Vec<String>,
    /// Restart one node at a time, the leader last, and wait for each.
    pub rolling: bool,
    /// Stop the nodes with SIGKILL.
    pub hard: bool,
    /// Switch the nodes to this server program.
    pub server: Option<ServerKind>,
    /// Switch the nodes to this server instead.
    pub named_server: Option<NamedServer>,
    /// Change these settings of the nodes.
    #[serde(default)]
    pub changes: SettingChanges,
}

impl FaultDefinition for RestartRequest {
    fn action(&self) -> Option<ActionText> {
        let text = ActionText::new("restart", &self.nodes)
            .flag("rolling", self.rolling)
            .flag("hard", self.hard)
            .setting_changes(&self.changes)
            .option("server", self.server.as_ref().map(server_argument));
        Some(text.option("server", self.named_server.map(NamedServer::word)))
    }

    fn selectors_mut(&mut self) -> Vec<&mut String> {
        self.nodes.iter_mut().collect()
    }

    fn check_targets(&self, lab: &LabShape<'_>) -> Result<(), LabError> {
        lab.check_processes(&self.nodes, self.rolling.then_some("rolling"))
    }

    fn properties(&self) -> FaultProperties {
        let options = [
            (
                "server",
                self.server.is_some() || self.named_server.is_some(),
            ),
            ("set", !self.changes.set.is_empty()),
            ("jvm", !self.changes.jvm.is_empty()),
            ("unset", !self.changes.unset.is_empty()),
        ];
        FaultProperties {
            local_option: options
                .into_iter()
                .find_map(|(name, is_given)| is_given.then_some(name)),
            ..FaultProperties::new(EffectCondition::Always)
        }
    }
}

/// Options for killing nodes.
#[derive(Clone, Copy, Debug, Default)]
struct KillOptions<'a> {
    /// Whether the process or the whole host fails.
    failure_mode: FailureMode,
    /// If set, a power loss is simulated too.
    power: Option<&'a PowerCutOptions>,
}

/// Stops nodes gracefully, and restarts them later if the fault has a duration.
///
/// # Errors
/// Fails if a node does not exit in time.
pub async fn stop(
    lab: &Arc<FaultContext>,
    request: &StopRequest,
) -> Result<ActionReport, LabError> {
    let duration = FaultDuration {
        for_ms: request.for_ms,
        wait: request.wait,
    };
    let options = KillOptions::default();
    terminate_nodes(
        lab,
        "stop",
        &request.nodes,
        Signal::SIGTERM,
        options,
        duration,
    )
    .await
}

/// Terminates nodes with a signal, and restarts them later if the fault has a duration.
///
/// # Errors
/// Fails if the signal is unknown, a node does not exit, or the lab does not support the options.
pub async fn kill(
    lab: &Arc<FaultContext>,
    request: &KillRequest,
) -> Result<ActionReport, LabError> {
    let power = PowerCutOptions {
        torn: request.torn,
        seed: lab.seed,
    };
    let options = KillOptions {
        failure_mode: request.failure_mode,
        power: request.lose_unsynced.then_some(&power),
    };
    let duration = FaultDuration {
        for_ms: request.restart_after_ms,
        wait: request.wait,
    };

    let signal = request.signal;
    let signal = Signal::try_from(signal)
        .map_err(|_| LabError::usage(format!("unknown signal {signal}")))?;
    check_failure_mode(&lab.ensemble, signal, options.failure_mode)?;
    if let Some(power) = options.power {
        power.check(&lab.ensemble, signal)?;
    }
    terminate_nodes(lab, "kill", &request.nodes, signal, options, duration).await
}

/// Checks that the lab and the signal support the failure mode.
///
/// # Errors
/// Fails for a host failure without SIGKILL or without emulated links.
pub(crate) fn check_failure_mode(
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
        mode: options.failure_mode,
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
            terminated_node_result(lab, *id, options.failure_mode, begin, &status)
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

    let has_recovered = |lab: &Ensemble| have_rejoined(lab, &released);
    if !lab.wait_for_rejoin(has_recovered).await {
        report.record_timeout(lab, &released);
    }
    if released.len() < report.nodes.len() {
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accepts_only_fatal_signals() {
        assert_eq!(fatal_signal("term"), Ok(Signal::SIGTERM));
        assert_eq!(fatal_signal("SIGKILL"), Ok(Signal::SIGKILL));
        let failure = fatal_signal("STOP").unwrap_err();
        assert!(failure.hint.unwrap().contains("pause"));
    }
}
