//! Pauses and terminates the processes of nodes and applications, and heals those faults.
//!
//! Invariant: faults on one target stack. A process is resumed or restarted only when the last
//! fault that holds it ends, so healing one fault never ends another.

use std::fmt;
use std::sync::Arc;
use std::time::{Duration, Instant};

use nix::sys::signal::Signal;
use serde::{Deserialize, Serialize};
use zkd_proto::log;
use zklab_base::clock::now_us;
use zklab_base::error::LabError;
use zklab_base::event::FaultKind;
use zklab_base::id::NodeId;

use super::context::FaultContext;
use super::description::with_targets;
use super::network;
use super::timer::HealTimer;
use crate::cluster::Ensemble;
use crate::cluster::action_scope::ActionScope;
use crate::cluster::faults::{Fault, FaultEffect};
use crate::cluster::select::is_node_selector;
use crate::cluster::target::Target;

/// Maximum time for a killed process to exit.
const KILL_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum wait for a process to stop. A process in an uninterruptible system call stops only
/// when that call returns.
const PAUSE_TIMEOUT: Duration = Duration::from_secs(1);

/// Maximum time for a process to shut down gracefully. A server that must first write its data gets
/// the time that its settings allow for a synchronization too.
pub(crate) const STOP_TIMEOUT: Duration = Duration::from_secs(10);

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

/// Parses `process` or `host`.
pub(super) fn parse_failure_mode(text: &str) -> Result<FailureMode, String> {
    match text {
        "process" => Ok(FailureMode::Process),
        "host" => Ok(FailureMode::Host),
        _ => Err(format!("expected process or host, got {text:?}")),
    }
}

impl HealTimer {
    /// Starts the timer for pause faults.
    pub(crate) fn for_pauses(lab: &Arc<Ensemble>, after_ms: u64, ids: Vec<String>) -> Self {
        Self::start_with_non_async_heal(lab, after_ms, ids, |lab, id| {
            end_pause(lab, id);
            Ok(())
        })
    }

    /// Starts the timer for kill and stop faults.
    pub(crate) fn for_kills_and_stops(
        faults: &Arc<FaultContext>,
        after_ms: u64,
        ids: Vec<String>,
    ) -> Self {
        let faults = Arc::clone(faults);
        Self::start(after_ms, ids, move |id| {
            let faults = Arc::clone(&faults);
            async move { heal_kill_or_stop(&faults, &id).await }
        })
    }
}

/// Describes a fault by the current action. A fault that the lab itself needs has only its verb.
fn describe(lab: &Ensemble, verb: &str, target: Target) -> String {
    let name = lab.target_name(target);
    let Some(scope) = ActionScope::current() else {
        return format!("{verb} {name}");
    };
    // Of a list of names, each fault keeps its own. An event has no other field for applications.
    let is_name = |name: &str| name.parse::<NodeId>().is_ok() || lab.app(name).is_some();
    let words = Vec::from_iter(scope.action.split([' ', ',']));
    let count = words[1..].iter().take_while(|word| is_name(word)).count();
    let (names, options) = words[1..].split_at(count);
    if names.contains(&name.as_str()) && !options.iter().any(|word| is_node_selector(word)) {
        return [&[words[0], name.as_str()], options].concat().join(" ");
    }
    with_targets(&scope.action, &[name])
}

/// Returns true if a pause fault holds the target.
pub(crate) fn is_paused(lab: &Ensemble, target: Target) -> bool {
    !pauses_of(lab, target).is_empty()
}

fn pauses_of(lab: &Ensemble, target: Target) -> Vec<(String, FaultEffect)> {
    lab.effects_on(target, |what| what == FaultKind::Pause)
}

/// Pauses all the targets or none. Returns the ids of the new faults.
///
/// # Errors
/// Fails if a target is down.
pub(crate) fn pause(
    lab: &Ensemble,
    targets: &[Target],
    is_timed: bool,
) -> Result<Vec<String>, LabError> {
    lab.require_running(targets)?;
    let mut ids: Vec<String> = Vec::new();
    for &target in targets {
        let at_us = lab.signal_target(target, Signal::SIGSTOP);
        let at_us = at_us.inspect_err(|_| ids.iter().for_each(|id| end_pause(lab, id)))?;
        let earlier = pauses_of(lab, target);
        if is_timed || earlier.iter().all(|(_, effect)| effect.heals_on_timer) {
            let text = describe(lab, "pause", target);
            let fault = lab.new_fault(FaultKind::Pause, text).brief("paused");
            ids.push(lab.register_fault_on_target(
                at_us,
                fault,
                FaultEffect::new(target, is_timed),
            ));
        }
    }
    Ok(ids)
}

/// Waits until each target has stopped, exited or been resumed. SIGSTOP takes effect only when the
/// process is next scheduled.
pub(crate) async fn wait_until_stopped(lab: &Ensemble, targets: &[Target]) {
    let deadline = Instant::now() + PAUSE_TIMEOUT;
    let is_stopping = |&target: &Target| {
        let process = lab.process_of(target);
        is_paused(lab, target) && process.is_some_and(|process| !process.is_stopped())
    };
    while targets.iter().any(is_stopping) && Instant::now() < deadline {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
}

/// Heals one pause fault, if it is still active.
pub(crate) fn end_pause(lab: &Ensemble, id: &str) {
    let Some(effect) = lab.effect_of(id) else {
        return;
    };
    if pauses_of(lab, effect.target).len() == 1 {
        resume(lab, effect.target);
    } else {
        lab.mark_fault_healed(now_us(), id);
    }
}

/// Heals all pause faults of the target, and resumes the processes that `pause-client` does not
/// hold.
pub(crate) fn resume(lab: &Ensemble, target: Target) {
    let at_us = now_us();
    lab.resume_processes(target);
    for (id, _) in pauses_of(lab, target) {
        lab.mark_fault_healed(at_us, &id);
    }
}

/// Options for terminating a process.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Termination {
    pub(crate) signal: Signal,
    pub(crate) mode: FailureMode,
    /// Whether a timer will heal the fault.
    pub(crate) heals_on_timer: bool,
    /// Whether the termination is the first half of a restart.
    pub(crate) is_restart: bool,
}

impl Termination {
    /// Creates the options for sending `signal` to a process, which then stays down.
    pub(crate) fn with_signal(signal: Signal) -> Self {
        Self {
            signal,
            mode: FailureMode::Process,
            heals_on_timer: false,
            is_restart: false,
        }
    }

    fn new_fault(self, lab: &Ensemble, target: Target) -> Fault {
        let (kind, verb, brief) = match (self.signal, self.mode) {
            _ if self.is_restart => (FaultKind::Restart, "restart", "restarting"),
            (_, FailureMode::Host) => (FaultKind::Kill, "kill", "host down"),
            (Signal::SIGTERM, _) => (FaultKind::Stop, "stop", "stopped"),
            _ => (FaultKind::Kill, "kill", "killed"),
        };
        lab.new_fault(kind, describe(lab, verb, target))
            .brief(brief)
    }
}

/// Result of terminating several targets.
#[derive(Debug, Default)]
pub(crate) struct TerminationResult {
    /// Ids of the new faults.
    pub(crate) ids: Vec<String>,
    /// The targets that had no process to terminate.
    pub(crate) already_down: Vec<Target>,
    /// The first error. The other targets were terminated regardless.
    pub(crate) first_error: Option<LabError>,
}

/// Sends the signal to a target and records the fault. For a host failure, cuts the node's links
/// first. Returns when the signal was sent, and the fault's id.
///
/// # Errors
/// Fails, without changing anything, if the target is down or its links cannot be cut.
pub(crate) async fn terminate(
    faults: &FaultContext,
    target: Target,
    how: Termination,
) -> Result<(u64, String), LabError> {
    let lab = &faults.ensemble;
    let mut fault = how.new_fault(lab, target);
    if let (FailureMode::Host, Some(id)) = (how.mode, target.node()) {
        network::cut_links_for_host_failure(faults, id, &mut fault).await?;
        // Pause the process so that it cannot react, then destroy its sockets so that they send
        // nothing after the links are healed.
        let discarded = lab.signal(id, Signal::SIGSTOP).map(|_| lab.net.forget(id));
        if let Ok(Err(error)) = discarded {
            log::warn!(%id, %error, "failed to discard the connections of the failed host");
        }
    }

    let sent = lab.signal_target(target, how.signal);
    // If the process has just exited on its own, no fault is recorded that could be healed later.
    let at_us = sent.inspect_err(|_| restore_links(faults, &fault.id))?;
    if how.signal != Signal::SIGKILL {
        // A paused process does not handle the signal until it is resumed.
        let _ = lab.signal_target(target, Signal::SIGCONT);
    }

    let effect = FaultEffect::new(target, how.heals_on_timer);
    Ok((at_us, lab.register_fault_on_target(at_us, fault, effect)))
}

/// Terminates the targets and waits until they have exited. The caller must have marked them with
/// [`Ensemble::mark_terminating`].
pub(crate) async fn terminate_all(
    faults: &FaultContext,
    targets: &[Target],
    how: Termination,
) -> TerminationResult {
    let lab = &faults.ensemble;
    let mut outage = TerminationResult::default();
    for &target in targets {
        let Some(process) = lab.process_of(target) else {
            outage.already_down.push(target);
            outage
                .ids
                .extend(record_fault_on_down_target(lab, target, how));
            continue;
        };
        match terminate(faults, target, how).await {
            Ok((_, id)) => outage.ids.push(id),
            Err(_) if !process.is_group_alive() => outage.already_down.push(target),
            Err(failure) => drop(outage.first_error.get_or_insert(failure)),
        }
    }

    for &target in targets {
        let timeout = match how.signal {
            Signal::SIGKILL => KILL_TIMEOUT,
            _ if target.node().is_some() => STOP_TIMEOUT + lab.synchronization_time(),
            _ => STOP_TIMEOUT,
        };
        if let Err(failure) = lab.wait_for_target_exit(target, timeout).await {
            outage.first_error.get_or_insert(failure);
        }
    }
    outage
}

/// Records a fault on a target that is already down, if that changes when it is restarted.
fn record_fault_on_down_target(lab: &Ensemble, target: Target, how: Termination) -> Option<String> {
    let earlier = lab.effects_on(target, FaultKind::ends_processes);
    let is_permanent = earlier.iter().any(|(_, effect)| !effect.heals_on_timer);
    if how.is_restart || is_permanent || earlier.is_empty() && !how.heals_on_timer {
        return None;
    }
    let mut fault = how.new_fault(lab, target).brief("kept down");
    fault.fault.push_str(": was already down");
    Some(lab.register_fault_on_target(
        now_us(),
        fault,
        FaultEffect::new(target, how.heals_on_timer),
    ))
}

/// Heals one kill, stop or restart fault, if it is still active. Must be called on the supervisor's
/// main thread.
///
/// # Errors
/// Fails if the program cannot be started.
pub(crate) async fn heal_kill_or_stop(faults: &FaultContext, id: &str) -> Result<(), LabError> {
    let lab = &faults.ensemble;
    let Some(FaultEffect { target, .. }) = lab.effect_of(id) else {
        return Ok(());
    };
    lab.wait_until_not_terminating(&[target]).await;
    let active = lab.effects_on(target, FaultKind::ends_processes);
    if !active.iter().any(|(known, _)| known == id) {
        return Ok(());
    }
    if active.len() > 1 {
        restore_links(faults, id);
        lab.mark_fault_healed(now_us(), id);
        return Ok(());
    }
    if lab.process_of(target).is_some() {
        // The process has not exited yet, or has ignored the signal.
        let _busy = lab.mark_terminating(&[target]);
        let _ = lab.signal_target(target, Signal::SIGKILL);
        lab.wait_for_target_exit(target, KILL_TIMEOUT).await?;
    }
    faults.start_target(target)
}

/// Starts the targets that are down, once no command is terminating them. Must be called on the
/// supervisor's main thread.
///
/// # Errors
/// Fails if a program cannot be started. The other targets are started regardless.
pub(crate) async fn start_down_targets(
    faults: &FaultContext,
    targets: &[Target],
) -> Result<(), LabError> {
    faults.ensemble.wait_until_not_terminating(targets).await;
    let mut result = Ok(());
    for &target in targets {
        result = result.and(faults.start_target(target));
    }
    result
}

/// Removes the link cuts of a host failure, if the fault has any.
fn restore_links(faults: &FaultContext, id: &str) {
    if faults.link_faults.contains(id) {
        drop(
            faults
                .link_faults
                .heal(&*faults.ensemble.net, |known| known == id),
        );
    }
}
