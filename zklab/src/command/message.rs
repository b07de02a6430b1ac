//! `zklab drop` and `zklab hold`: drop or delay messages between servers.

use super::Context;
use super::up::millis;
use crate::cli::MessageArgs;
use crate::error::{Exit, LabError};
use crate::net::dissect::MessageType;
use crate::report::terminal::network;
use crate::report::terminal::progress::Progress;
use crate::supervisor::client::{Connection, InterimMessage};
use crate::supervisor::lab_dir::RuntimeDir;
use crate::supervisor::protocol::{
    Fault, MessageRequest, ProgressMessage, Request, WithholdReport, WithholdRequest,
};

pub(super) fn withhold(context: &Context, args: MessageArgs, hold: bool) -> Result<Exit, LabError> {
    let out = &context.out;
    // Reject an unknown message type before contacting the supervisor.
    let name: MessageType = args.message.parse().map_err(LabError::usage)?;
    let request = Request::Fault(Fault::Withhold(WithholdRequest {
        message: MessageRequest {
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
    let report: Option<WithholdReport> = {
        let progress = Progress::start(out, "arming");
        connection.call(&request, |message| {
            if let InterimMessage::News(ProgressMessage::Doing(text)) = message {
                progress.set_message(&text);
                out.detail(&text);
            }
            true
        })?
    };
    let Some(report) = report else {
        return Ok(Exit::Interrupted);
    };
    network::withheld(out, &report, hold);
    Ok(report.exit)
}
