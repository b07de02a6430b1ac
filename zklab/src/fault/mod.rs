//! The fault commands: each sends its request, and prints the reply.

pub(crate) mod kill_leader;
pub(crate) mod output;
pub(crate) mod relay;
pub(crate) mod start;

use zklab_base::error::{Exit, LabError};
use zklab_ensemble::fault::command::FaultCommand;
use zklab_ensemble::fault::request::FaultRequest;
use zklab_ensemble::supervisor::client::{Connection, InterimMessage};
use zklab_ensemble::supervisor::lab_dir::RuntimeDir;
use zklab_ensemble::supervisor::protocol::{FaultReply, FaultResponse, ProgressMessage, Request};

use crate::context::Context;
use crate::lab::output as ensemble;
use crate::output::progress::Progress;

pub(super) fn run(context: &Context, command: FaultCommand) -> Result<Exit, LabError> {
    let may_have_exited = matches!(command, FaultCommand::Start(_));
    let fault = command.into_request(&|path| {
        let report = context.find_owner(path)?;
        let app = report.application(may_have_exited)?;
        context.out.line(&format!("{app} owns {}", report.path));
        Ok(app.to_owned())
    })?;

    let out = &context.out;
    if matches!(fault, FaultRequest::LinkShow(_)) {
        output::links(out, &context.request_supervisor(&Request::Fault(fault))?);
        return Ok(Exit::Ok);
    }

    let mut has_printed_actions = false;
    let Some(FaultResponse { reply, injected }) = send(context, &fault, &mut has_printed_actions)?
    else {
        return Ok(Exit::Interrupted);
    };
    match &reply {
        FaultReply::Action(report) => {
            ensemble::print_actions(out, report, &injected, has_printed_actions)
        }
        FaultReply::Links(report) => output::fault(out, report),
        FaultReply::Withheld(report) => {
            let is_hold = matches!(&fault, FaultRequest::Withhold(rule) if rule.hold);
            output::print_drop_or_hold_report(out, report, is_hold);
        }
        FaultReply::Client(report) => relay::output::fault(out, report),
        FaultReply::Heal(report) => output::heal(out, report),
        FaultReply::Member(report) => ensemble::membership_changed(out, report),
    }

    if matches!(fault, FaultRequest::Start(_)) {
        start::explain(context, reply.exit())?;
    }
    Ok(reply.exit())
}

/// Sends a request, and shows the supervisor's progress. Returns `None` if it is interrupted.
fn send(
    context: &Context,
    fault: &FaultRequest,
    has_printed_actions: &mut bool,
) -> Result<Option<FaultResponse>, LabError> {
    let out = &context.out;
    // The restarts are only a means to change the members.
    let is_of_members = matches!(fault, FaultRequest::Add(_) | FaultRequest::Rm(_));
    let prefix = if is_of_members { "restarted " } else { "" };

    let mut connection = Connection::open(&RuntimeDir::open()?, &context.lab)?;
    let progress = Progress::start(out, "working");
    connection.call(&Request::Fault(fault.clone()), |message| {
        match message {
            InterimMessage::News(ProgressMessage::Act(action)) => {
                *has_printed_actions = true;
                progress.line(
                    out,
                    &format!("{prefix}{}", ensemble::format_action(out, &action)),
                );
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
