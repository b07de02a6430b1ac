//! Dispatches fault requests from commands to their implementations.
//!
//! Invariant: a fault is applied completely, with its timer, even if its command disconnects. Only
//! a rolling restart is cancelled, between two nodes.

use std::sync::Arc;

use serde::Serialize;
use serde_json::Value;
use zklab_base::error::{ErrorContext, LabError};

use super::connection::{CommandConnection, ProgressSink};
use super::lab::Lab;
use super::protocol::{FaultReply, FaultResponse, ProgressMessage};
use super::{apps, first_use, lifecycle, members, restart};
use crate::cluster::action_scope::ActionScope;
use crate::fault::action::ActionReport;
use crate::fault::client::ClientReply;
use crate::fault::process::{KillRequest, RestartRequest};
use crate::fault::request::FaultRequest;
use crate::fault::{clock, heal, link_settings, message, partition, process};

/// Executes a request and sends its response: a [`FaultResponse`], or the report of a query.
pub(super) async fn handle(lab: &Arc<Lab>, request: FaultRequest, connection: CommandConnection) {
    let progress = connection.progress();
    let is_cancellable = matches!(
        request,
        FaultRequest::Restart(RestartRequest { rolling: true, .. })
    );

    let work = Box::pin(execute(lab, request.clone(), &progress));
    let work = lab.commands.record(&lab.ensemble, request, work);
    if is_cancellable {
        connection.respond_unless_disconnected(work).await;
    } else {
        connection.send_final_response(work.await).await;
    }
}

fn to_json(report: impl Serialize) -> Result<Value, LabError> {
    serde_json::to_value(report).doing(|| "cannot write the result".to_owned())
}

/// Adds the faults that the current request has injected.
fn to_response(reply: FaultReply) -> Result<Value, LabError> {
    let injected = ActionScope::current().map(|scope| scope.changes().injected.clone());
    to_json(FaultResponse {
        reply,
        injected: injected.unwrap_or_default(),
    })
}

async fn execute(
    lab: &Arc<Lab>,
    request: FaultRequest,
    progress: &ProgressSink,
) -> Result<Value, LabError> {
    use FaultReply::{Action, Client, Heal, Links, Member, Withheld};

    let faults = &lab.faults;
    let ensemble = &lab.ensemble;
    if let Some(done) = apps::handle(lab, &request).await {
        return to_response(Action(done?));
    }

    to_response(match request {
        FaultRequest::Kill(request) => Action(kill(lab, &request).await?),
        FaultRequest::Stop(request) => Action(process::stop(faults, &request).await?),
        FaultRequest::Start(request) => Action(lifecycle::start(lab, &request.nodes).await?),
        FaultRequest::Restart(request) => {
            Action(restart::restart(lab, &request.nodes, &request, progress).await?)
        }
        FaultRequest::Pause(request) => {
            Action(process::pause(ensemble, &request.nodes, request.for_ms, request.wait).await?)
        }
        FaultRequest::Resume(request) => Action(process::resume(ensemble, &request.nodes).await?),
        FaultRequest::Partition(request) => Links(partition::partition(faults, &request).await?),
        FaultRequest::LinkSet(request) => {
            Links(link_settings::inject_link_fault(faults, &request).await?)
        }
        FaultRequest::LinkReset(request) => {
            Links(link_settings::reset(faults, &request.links).await?)
        }
        FaultRequest::LinkShow(request) => {
            return to_json(link_settings::link_status_report(faults, &request.links).await?);
        }
        FaultRequest::Withhold(request) => {
            let armed = |id: &str| progress.send(ProgressMessage::Doing(format!("{id} armed")));
            Withheld(message::install_drop_or_hold_rule(faults, &request, armed).await?)
        }
        FaultRequest::Disk(request) => Action(first_use::inject_disk_fault(lab, &request).await?),
        FaultRequest::Clock(request) => {
            Action(clock::skew_or_restore_clocks(ensemble, &request).await?)
        }
        FaultRequest::Client(request) => {
            match first_use::handle_client_request(lab, request).await? {
                ClientReply::Injected(report) => Client(report),
                ClientReply::Queried(report) => return Ok(report),
            }
        }
        FaultRequest::Heal(request) => {
            let report = heal::heal(faults, request.what.as_deref(), &request.core, request.wait);
            Heal(Box::new(report.await?))
        }
        FaultRequest::Add(request) => Member(members::add(lab, &request, progress).await?),
        FaultRequest::Rm(request) => Member(members::rm(lab, &request.node, progress).await?),
    })
}

async fn kill(lab: &Lab, request: &KillRequest) -> Result<ActionReport, LabError> {
    let work = process::kill(&lab.faults, request);
    if request.lose_unsynced && request.signal == nix::libc::SIGKILL {
        return first_use::with_interception(lab, &request.nodes, work).await;
    }
    work.await
}
