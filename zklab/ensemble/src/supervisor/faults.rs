//! Dispatches fault requests from commands to their implementations.
//!
//! Invariant: a fault is applied completely, with its timer, even if its command disconnects. Only
//! a rolling restart is cancelled, between two nodes.

use std::sync::Arc;

use serde::Serialize;
use serde_json::Value;
use zklab_base::error::{ErrorContext, LabError};

use super::protocol::ProgressMessage;
use super::{CommandConnection, Lab, ProgressSink, apps, first_use, lifecycle, members};
use crate::cluster::action_scope::ActionScope;
use crate::fault::action::ActionReport;
use crate::fault::process::{KillRequest, RestartRequest};
use crate::fault::request::FaultRequest;
use crate::fault::{clock, heal, link_settings, message, partition, process};

/// Executes a fault request and sends the response, whose field `injected` lists the new faults.
pub(super) async fn handle(lab: &Arc<Lab>, request: FaultRequest, connection: CommandConnection) {
    let progress = connection.progress();
    let is_cancellable = matches!(
        request,
        FaultRequest::Restart(RestartRequest { rolling: true, .. })
    );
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
    request: FaultRequest,
    progress: &ProgressSink,
) -> Result<Value, LabError> {
    let faults = &lab.faults;
    let ensemble = &lab.ensemble;
    if let Some(done) = apps::handle(lab, &request).await {
        return to_json(done?);
    }

    match request {
        FaultRequest::Kill(request) => to_json(kill(lab, &request).await?),
        FaultRequest::Stop(request) => to_json(process::stop(faults, &request).await?),
        FaultRequest::Start(request) => to_json(lifecycle::start(lab, &request.nodes).await?),
        FaultRequest::Restart(request) => {
            to_json(lifecycle::restart(lab, &request.nodes, &request, progress).await?)
        }
        FaultRequest::Pause(request) => {
            to_json(process::pause(ensemble, &request.nodes, request.for_ms, request.wait).await?)
        }
        FaultRequest::Resume(request) => to_json(process::resume(ensemble, &request.nodes).await?),
        FaultRequest::Partition(request) => to_json(partition::partition(faults, &request).await?),
        FaultRequest::LinkSet(request) => {
            to_json(link_settings::inject_link_fault(faults, &request).await?)
        }
        FaultRequest::LinkReset(request) => {
            to_json(link_settings::reset(faults, &request.links).await?)
        }
        FaultRequest::LinkShow(request) => {
            to_json(link_settings::link_status_report(faults, &request.links).await?)
        }
        FaultRequest::Withhold(request) => {
            let armed = |id: &str| progress.send(ProgressMessage::Doing(format!("{id} armed")));
            to_json(message::install_drop_or_hold_rule(faults, &request, armed).await?)
        }
        FaultRequest::Disk(request) => to_json(first_use::inject_disk_fault(lab, &request).await?),
        FaultRequest::Clock(request) => {
            to_json(clock::skew_or_restore_clocks(ensemble, &request).await?)
        }
        FaultRequest::Client(request) => first_use::handle_client_request(lab, request).await,
        FaultRequest::Heal(request) => {
            to_json(heal::heal(faults, request.what.as_deref(), &request.core, request.wait).await?)
        }
        FaultRequest::Add(request) => to_json(members::add(lab, &request, progress).await?),
        FaultRequest::Rm(request) => to_json(members::rm(lab, &request.node, progress).await?),
    }
}

async fn kill(lab: &Lab, request: &KillRequest) -> Result<ActionReport, LabError> {
    let work = process::kill(&lab.faults, request);
    if request.lose_unsynced && request.signal == nix::libc::SIGKILL {
        return first_use::with_interception(lab, &request.nodes, work).await;
    }
    work.await
}
