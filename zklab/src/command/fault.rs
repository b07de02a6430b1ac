//! Sends the request of a fault command, and prints its report.

use serde::Deserialize;
use serde::de::DeserializeOwned;
use zklab_base::error::{Exit, LabError};
use zklab_base::event::FaultDetails;
use zklab_ensemble::fault::action::ActionReport;
use zklab_ensemble::fault::command::FaultCommand;
use zklab_ensemble::fault::heal::HealReport;
use zklab_ensemble::fault::link_injection::FaultReport;
use zklab_ensemble::fault::message::DropOrHoldReport;
use zklab_ensemble::fault::request::FaultRequest;
use zklab_ensemble::supervisor::client::{Connection, InterimMessage};
use zklab_ensemble::supervisor::lab_dir::RuntimeDir;
use zklab_ensemble::supervisor::protocol::{MemberReport, ProgressMessage, Request};

use super::{Context, start};
use crate::report::terminal::progress::Progress;
use crate::report::terminal::{ensemble, network, relay};

/// The supervisor's response to an action on nodes.
#[derive(Deserialize)]
struct ActionResponse {
    #[serde(flatten)]
    report: ActionReport,
    #[serde(default)]
    injected: Vec<FaultDetails>,
}

pub(super) fn run(context: &Context, command: FaultCommand) -> Result<Exit, LabError> {
    let may_have_exited = matches!(command, FaultCommand::Start(_));
    let fault = command.into_request(&|path| {
        let report = context.find_owner(path)?;
        let app = report.application(may_have_exited)?;
        context.out.line(&format!("{app} owns {}", report.path));
        Ok(app.to_owned())
    })?;

    let out = &context.out;
    let request = &Request::Fault(fault.clone());
    match fault {
        FaultRequest::Partition(_) | FaultRequest::LinkSet(_) | FaultRequest::LinkReset(_) => {
            let report: FaultReport = context.request_supervisor(request)?;
            network::fault(out, &report);
            Ok(report.exit)
        }
        FaultRequest::LinkShow(_) => {
            network::links(out, &context.request_supervisor(request)?);
            Ok(Exit::Ok)
        }
        FaultRequest::Heal(_) => {
            let report: HealReport = context.request_supervisor(request)?;
            network::heal(out, &report);
            Ok(report.exit)
        }
        FaultRequest::Client(_) => {
            relay::fault(out, &context.request_supervisor(request)?);
            Ok(Exit::Ok)
        }
        FaultRequest::Withhold(rule) => {
            let Some(report) = call_with_progress::<DropOrHoldReport>(context, request, "arming")?
            else {
                return Ok(Exit::Interrupted);
            };
            network::print_drop_or_hold_report(out, &report, rule.hold);
            Ok(report.exit)
        }
        FaultRequest::Add(_) | FaultRequest::Rm(_) => {
            let Some(report) = call_with_progress::<MemberReport>(context, request, "working")?
            else {
                return Ok(Exit::Interrupted);
            };
            ensemble::membership_changed(out, &report);
            Ok(report.exit)
        }
        FaultRequest::Start(_) => {
            let exit = act_on_nodes(context, request)?;
            start::explain(context, exit)?;
            Ok(exit)
        }
        _ => act_on_nodes(context, request),
    }
}

/// Sends a request, and shows the supervisor's progress. Returns `None` if it is interrupted.
fn call_with_progress<T: DeserializeOwned>(
    context: &Context,
    request: &Request,
    label: &str,
) -> Result<Option<T>, LabError> {
    let out = &context.out;
    let mut connection = Connection::open(&RuntimeDir::open()?, &context.lab)?;
    let progress = Progress::start(out, label);
    connection.call(request, |message| {
        match message {
            InterimMessage::News(ProgressMessage::Act(act)) => {
                let text = format!("restarted {}", ensemble::format_action(out, &act));
                progress.line(out, &text);
            }
            InterimMessage::News(ProgressMessage::Doing(text)) => {
                progress.set_message(&text);
                out.print_verbose(&text);
            }
            _ => {}
        }
        true
    })
}

/// Sends the request to the supervisor and prints the result for each node.
fn act_on_nodes(context: &Context, request: &Request) -> Result<Exit, LabError> {
    let out = &context.out;
    let mut connection = Connection::open(&RuntimeDir::open()?, &context.lab)?;
    let mut has_printed = false;
    let report: Option<ActionResponse> = {
        let progress = Progress::start(out, "working");
        connection.call(request, |message| {
            if let InterimMessage::News(ProgressMessage::Act(act)) = message {
                has_printed = true;
                progress.line(out, &ensemble::format_action(out, &act));
            }
            true
        })?
    };
    let Some(ActionResponse { report, injected }) = report else {
        return Ok(Exit::Interrupted);
    };
    ensemble::print_actions(out, &report, &injected, has_printed);
    Ok(report.exit)
}
