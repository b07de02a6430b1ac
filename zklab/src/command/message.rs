//! `zklab drop` and `zklab hold`: drop or delay messages between servers.

use zklab_base::error::{Exit, LabError};
use zklab_ensemble::supervisor::client::{Connection, InterimMessage};
use zklab_ensemble::supervisor::lab_dir::RuntimeDir;
use zklab_ensemble::supervisor::protocol::{
    DropOrHoldReport, DropOrHoldRequest, Fault, MessageSelection, ProgressMessage, Request,
};
use zklab_net::links::dissect::MessageType;

use super::Context;
use super::up::millis;
use crate::cli::MessageFaultArgs;
use crate::report::terminal::network;
use crate::report::terminal::progress::Progress;

pub(super) fn drop_or_hold_messages(
    context: &Context,
    args: MessageFaultArgs,
    hold: bool,
) -> Result<Exit, LabError> {
    let out = &context.out;
    // Reject an unknown message type before contacting the supervisor.
    let name: MessageType = args.message.parse().map_err(LabError::usage)?;
    let request = Request::Fault(Fault::Withhold(DropOrHoldRequest {
        message: MessageSelection {
            message: name.to_string(),
            from: args.from,
            to: args.to,
            zxid: args.zxid,
            nth: args.nth,
            count: args.count,
        },
        hold,
        for_ms: args.for_.map(millis),
        wait: args.wait,
        timeout_ms: millis(args.timeout),
    }));

    let mut connection = Connection::open(&RuntimeDir::open()?, &context.lab)?;
    let report: Option<DropOrHoldReport> = {
        let progress = Progress::start(out, "arming");
        connection.call(&request, |message| {
            if let InterimMessage::News(ProgressMessage::Doing(text)) = message {
                progress.set_message(&text);
                out.print_verbose(&text);
            }
            true
        })?
    };
    let Some(report) = report else {
        return Ok(Exit::Interrupted);
    };

    network::print_drop_or_hold_report(out, &report, hold);
    Ok(report.exit)
}
