//! Dispatches fault requests from commands to their implementations.
//!
//! Invariant: a fault is applied completely, with its timer, even if its command disconnects. Only
//! a rolling restart is cancelled, between two nodes.

use std::sync::Arc;

use serde::Serialize;
use serde_json::Value;
use zklab_base::error::{ErrorContext, LabError};

use super::protocol::{ActionReport, Fault, NetworkRequest, ProgressMessage};
use super::{CommandConnection, Lab, ProgressSink, apps, first_use, lifecycle, members};
use crate::cluster::action_scope::ActionScope;
use crate::fault::disk::PowerCutOptions;
use crate::fault::network::{FaultDuration, LinkSpec};
use crate::fault::process::KillOptions;
use crate::fault::{clock, heal, message, network, partition, process};

/// Executes a fault request and sends the response, whose field `injected` lists the new faults.
pub(super) async fn handle(lab: &Arc<Lab>, request: Fault, connection: CommandConnection) {
    let progress = connection.progress();
    let is_cancellable = matches!(request, Fault::Restart { rolling: true, .. });
    let work = lab.commands.record(&lab.ensemble, request.clone(), async {
        let mut response = Box::pin(execute(lab, request, &progress)).await?;
        if let Some(scope) = ActionScope::current() {
            response["injected"] = to_json(&scope.changes().injected)?;
        }
        Ok(response)
    });
    if is_cancellable {
        connection.respond_unless_disconnected(work).await;
    } else {
        connection.send_final_response(work.await).await;
    }
}

fn to_json(report: impl Serialize) -> Result<Value, LabError> {
    serde_json::to_value(report).doing(|| "cannot write the result".to_owned())
}

async fn execute(
    lab: &Arc<Lab>,
    request: Fault,
    progress: &ProgressSink,
) -> Result<Value, LabError> {
    let faults = &lab.faults;
    let ensemble = &lab.ensemble;
    if let Some(done) = apps::handle(lab, &request).await {
        return to_json(done?);
    }

    let report = match request {
        Fault::Network(request) => return on_network(lab, request).await,
        Fault::Client(request) => return first_use::handle_client_request(lab, request).await,
        Fault::Withhold(request) => {
            let armed = |id: &str| progress.send(ProgressMessage::Doing(format!("{id} armed")));
            return to_json(message::install_drop_or_hold_rule(faults, &request, armed).await?);
        }
        Fault::Add(request) => return to_json(members::add(lab, &request, progress).await?),
        Fault::Rm { node } => return to_json(members::rm(lab, &node, progress).await?),
        Fault::Start { nodes } => lifecycle::start(lab, &nodes).await,
        Fault::Stop {
            nodes,
            for_ms,
            wait,
        } => process::stop(faults, &nodes, FaultDuration { for_ms, wait }).await,
        Fault::Restart {
            nodes,
            rolling,
            hard,
            server,
            named_server,
            changes,
        } => {
            let options = lifecycle::RestartOptions {
                rolling,
                hard,
                server,
                named_server,
                changes,
            };
            lifecycle::restart(lab, &nodes, &options, progress).await
        }
        Fault::Kill {
            nodes,
            signal,
            restart_after_ms: for_ms,
            lose_unsynced,
            torn,
            death,
            wait,
        } => {
            let seed = faults.seed;
            let power = lose_unsynced.then_some(PowerCutOptions { torn, seed });
            let power = power.as_ref();
            let options = KillOptions { death, power };
            kill(lab, &nodes, signal, options, FaultDuration { for_ms, wait }).await
        }
        Fault::Pause {
            nodes,
            for_ms,
            wait,
        } => process::pause(ensemble, &nodes, for_ms, wait).await,
        Fault::Resume { nodes } => process::resume(ensemble, &nodes).await,
        Fault::Disk(request) => first_use::inject_disk_fault(lab, &request).await,
        Fault::Clock(request) => clock::skew_or_restore_clocks(ensemble, &request).await,
    };
    to_json(report?)
}

async fn kill(
    lab: &Lab,
    nodes: &[String],
    signal: i32,
    options: KillOptions<'_>,
    duration: FaultDuration,
) -> Result<ActionReport, LabError> {
    let work = process::kill(&lab.faults, nodes, signal, options, duration);
    if options.power.is_some() && signal == nix::libc::SIGKILL {
        return first_use::with_interception(lab, nodes, work).await;
    }
    work.await
}

async fn on_network(lab: &Lab, request: NetworkRequest) -> Result<Value, LabError> {
    let faults = &lab.faults;
    match request {
        NetworkRequest::LinkSet {
            links,
            change,
            profile,
            trace,
            for_ms,
            wait,
        } => {
            let duration = FaultDuration { for_ms, wait };
            let spec = LinkSpec {
                change,
                profile,
                trace,
            };
            to_json(network::inject_link_fault(faults, &links, spec, duration).await?)
        }
        NetworkRequest::LinkReset { links } => to_json(network::reset(faults, &links).await?),
        NetworkRequest::LinkShow { links } => {
            to_json(network::link_status_report(faults, &links).await?)
        }
        NetworkRequest::Partition(request) => {
            to_json(partition::partition(faults, &request).await?)
        }
        NetworkRequest::Heal { what, core, wait } => {
            to_json(heal::heal(faults, what.as_deref(), &core, wait).await?)
        }
    }
}
