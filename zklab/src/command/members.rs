//! `zklab add` and `zklab rm`: change the membership of a running lab.

use zklab_base::error::{Exit, LabError};
use zklab_ensemble::node::{ServerKind, VotingRole};
use zklab_ensemble::supervisor::client::{Connection, InterimMessage};
use zklab_ensemble::supervisor::lab_dir::RuntimeDir;
use zklab_ensemble::supervisor::protocol::{
    AddRequest, Fault, MemberReport, ProgressMessage, Request,
};

use super::Context;
use super::up::millis;
use crate::cli::{AddArgs, RmArgs};
use crate::report::terminal::ensemble;
use crate::report::terminal::progress::Progress;

pub(super) fn add(context: &Context, args: &AddArgs) -> Result<Exit, LabError> {
    let server = args.server.as_deref();
    let request = Fault::Add(AddRequest {
        membership: if args.observer {
            VotingRole::Observer
        } else {
            VotingRole::Voter
        },
        server: server
            .map(|wanted| ServerKind::find(Some(wanted)))
            .transpose()?,
        timeout_ms: millis(args.timeout),
    });
    change_membership(context, &Request::Fault(request))
}

pub(super) fn rm(context: &Context, args: RmArgs) -> Result<Exit, LabError> {
    change_membership(context, &Request::Fault(Fault::Rm { node: args.node }))
}

fn change_membership(context: &Context, request: &Request) -> Result<Exit, LabError> {
    let out = &context.out;
    let mut connection = Connection::open(&RuntimeDir::open()?, &context.lab)?;
    let report: Option<MemberReport> = {
        let progress = Progress::start(out, "working");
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
        })?
    };
    let Some(report) = report else {
        return Ok(Exit::Interrupted);
    };

    ensemble::membership_changed(out, &report);
    Ok(report.exit)
}
