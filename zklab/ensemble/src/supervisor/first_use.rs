//! Gives a lab the client relay or the interception of disk calls when a command first needs
//! them, so that a plain lab does not pay for them.
//!
//! Invariant: data, sessions and client addresses stay valid.

use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};
use zklab_base::error::{Exit, LabError};
use zklab_base::event::FaultKind;
use zklab_net::relay::TRACE_FILE;

use super::lab::Lab;
use super::lifecycle::{await_startup, restart_targets};
use super::protocol::INTERCEPTION_NOTE;
use crate::cluster::action_scope::ActionScope;
use crate::cluster::target;
use crate::disk::{InterceptMode, check_host_support};
use crate::fault::action::{ActionReport, select_nodes};
use crate::fault::client::{self, ClientReply, ClientRequest};
use crate::fault::disk::{self, DiskRequest};

/// Longest time to wait for the clients to reconnect through the new relay.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// Longest time to wait for restarted servers while a network fault is active.
const PARTITIONED_STARTUP_TIMEOUT: Duration = Duration::from_secs(3);
/// Interval at which the reconnects are checked.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

const RELAY_NOTE: &str = "started the client relay; clients outside the lab were disconnected \
    once, and keep their sessions and addresses";

/// Executes a request for the lab's clients, and starts the relay first if the request needs it.
pub(super) async fn handle_client_request(
    lab: &Lab,
    request: ClientRequest,
) -> Result<ClientReply, LabError> {
    let needs_relay = match &request {
        ClientRequest::Inject { fault, .. } => fault.needs_relay(),
        other => matches!(other, ClientRequest::Trace),
    };
    let is_new = needs_relay && start_relay(lab).await?;
    let mut report = client::handle(&lab.ensemble, request).await?;
    match &mut report {
        ClientReply::Injected(report) if is_new => report.note = Some(RELAY_NOTE.to_owned()),
        ClientReply::Queried(report) if is_new => report["note"] = RELAY_NOTE.into(),
        _ => {}
    }
    Ok(report)
}

/// Starts the relay behind the forwarded ports, and waits for the clients. Returns false if the lab
/// has a relay, or has no forwarded ports.
async fn start_relay(lab: &Lab) -> Result<bool, LabError> {
    let (ensemble, relay) = (&lab.ensemble, lab.ensemble.relay());
    if relay.trace_path().is_some() || ensemble.net.port_forwarder().is_none() {
        return Ok(false);
    }
    // Without a quorum, there is no client to wait for.
    let mut connected = relay.sessions().await.unwrap_or_default();
    connected.retain(|session| session.server.is_some());
    if relay.trace_path().is_some() {
        // Another command has started it meanwhile.
        return Ok(false);
    }
    ensemble.enable_relay_behind_forwarded_ports(&lab.dir.log_file().with_file_name(TRACE_FILE))?;
    let deadline = Instant::now() + RECONNECT_TIMEOUT;
    while Instant::now() < deadline && !connected.iter().all(|one| relay.has_live_session(one.id)) {
        sleep(POLL_INTERVAL).await;
    }
    Ok(true)
}

/// Injects a disk fault, and starts the interception first if the fault needs it.
pub(super) async fn inject_disk_fault(
    lab: &Lab,
    request: &DiskRequest,
) -> Result<ActionReport, LabError> {
    let inject = disk::inject_disk_fault(&lab.ensemble, request);
    if request.intercept_mode() == InterceptMode::No {
        return inject.await;
    }

    // Damage that is impossible must not cause a restart.
    if let Some(damage) = request.requested_damage() {
        let (nodes, _) = select_nodes(&lab.ensemble, &request.nodes).await?;
        damage.check(&lab.ensemble, &nodes)?;
    }
    with_interception(lab, &request.nodes, inject).await
}

/// Runs an action on the selected nodes that needs their disk calls to be intercepted.
pub(super) async fn with_interception(
    lab: &Lab,
    selectors: &[String],
    action: impl Future<Output = Result<ActionReport, LabError>>,
) -> Result<ActionReport, LabError> {
    if lab.ensemble.intercept_mode() == InterceptMode::No {
        // An invalid selector must not cause a restart.
        select_nodes(&lab.ensemble, selectors).await?;
    }
    let has_restarted = start_interception(lab).await?;
    let mut report = action.await?;
    if let Some(first) = report.nodes.first_mut().filter(|_| has_restarted) {
        first.text += &format!(" ({INTERCEPTION_NOTE})");
    }
    Ok(report)
}

/// Restarts the servers with interception of their disk calls, which only a new process can get.
/// Returns false if the lab already intercepts them.
pub(super) async fn start_interception(lab: &Lab) -> Result<bool, LabError> {
    let ensemble = &lab.ensemble;
    if ensemble.intercept_mode() != InterceptMode::No {
        return Ok(false);
    }

    check_host_support()?;
    let faults = ensemble.active_faults();
    let mut pauses = faults.iter().filter(|fault| fault.what == FaultKind::Pause);
    if let Some(pause) = pauses.find(|fault| !fault.nodes.is_empty()) {
        let id = &pause.id;
        let cause =
            format!("the first disk fault restarts the servers, which would end pause {id}");
        return Err(LabError::usage(cause).hint(format!("run `zklab heal {id}` first")));
    }

    (ensemble.has_added_interception).store(true, Ordering::Relaxed);
    let states = ensemble.reported_states().into_iter();
    let running = states.filter(|(_, state)| state.process.is_some());
    let running = Vec::from_iter(running.map(|(id, _)| id));
    // These restarts are not a part of the fault that needs them.
    let restart = restart_targets(&lab.faults, target::from_nodes(&running), false);
    ActionScope::enter(None, restart).await?;

    let startup = await_startup(ensemble, &running);
    if faults.iter().any(|fault| fault.what.is_of_network()) {
        // A node that is cut off never serves.
        let _ = timeout(PARTITIONED_STARTUP_TIMEOUT, startup).await;
    } else if !startup.await {
        let timeout = ensemble.describe_rejoin_timeout();
        let cause = format!(
            "the servers were restarted for disk faults, and did not serve after {timeout}"
        );
        return Err(LabError::new(Exit::Missed, cause).hint("see `zklab logs`"));
    }
    Ok(true)
}
