//! Commands that act on nodes: `kill`, `start`, `stop`, `restart`, `pause`, `resume`, `disk` and
//! `clock`.

use serde::Deserialize;
use zklab_base::error::{Exit, LabError};
use zklab_base::event::FaultDetails;
use zklab_ensemble::fault::syntax::{fatal_signal, word_to_path};
use zklab_ensemble::node::{NamedServer, SettingChanges};
use zklab_ensemble::supervisor::client::{Connection, InterimMessage};
use zklab_ensemble::supervisor::lab_dir::RuntimeDir;
use zklab_ensemble::supervisor::protocol::{
    ActionReport, ClockRequest, DiskRequest, Fault, ProgressMessage, Request,
};

use super::Context;
use super::up::millis;
use crate::cli::{ClockArgs, DiskArgs, KillArgs, PauseArgs, RestartArgs, StopArgs};
use crate::report::terminal::ensemble;
use crate::report::terminal::progress::Progress;

/// The supervisor's response to an action on nodes.
#[derive(Deserialize)]
struct ActionResponse {
    #[serde(flatten)]
    report: ActionReport,
    #[serde(default)]
    injected: Vec<FaultDetails>,
}

/// Sends the request to the supervisor and prints the result for each node.
pub(super) fn execute(context: &Context, request: &Request) -> Result<Exit, LabError> {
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
    ensemble::print_actions_and_faults(out, &report, &injected, has_printed);
    Ok(report.exit)
}

pub(super) fn kill(context: &Context, args: KillArgs) -> Result<Exit, LabError> {
    let request = Request::Fault(Fault::Kill {
        nodes: context.targets(args.nodes)?,
        signal: fatal_signal(&args.signal)? as i32,
        restart_after_ms: args.restart_after.map(millis),
        lose_unsynced: args.lose_unsynced,
        torn: args.torn,
        death: args.as_,
        wait: args.wait,
    });
    execute(context, &request)
}

pub(super) fn stop(context: &Context, args: StopArgs) -> Result<Exit, LabError> {
    let request = Request::Fault(Fault::Stop {
        nodes: context.targets(args.nodes)?,
        for_ms: args.for_.map(millis),
        wait: args.wait,
    });
    execute(context, &request)
}

pub(super) fn disk(context: &Context, args: DiskArgs) -> Result<Exit, LabError> {
    let request = Request::Fault(Fault::Disk(DiskRequest {
        write_back: args.write_back,
        damage: args.file_damage(),
        wipe: args.wipe,
        nodes: context.targets(args.nodes)?,
        slow_fsync_ms: args.slow_fsync.map_or(0, millis),
        fail_every: args.fail_fsync.map_or(0, |_| args.every),
        full: args.full,
        bitflip: None,
        for_ms: args.for_.map(millis),
    }));
    execute(context, &request)
}

pub(super) fn clock(context: &Context, args: ClockArgs) -> Result<Exit, LabError> {
    let rate = if args.freeze {
        0.0
    } else {
        args.rate.unwrap_or(1.0)
    };
    let request = Request::Fault(Fault::Clock(ClockRequest {
        nodes: context.targets(args.nodes)?,
        jump_us: args.jump.unwrap_or(0),
        rate,
        reset: args.reset,
        for_ms: args.for_.map(millis),
    }));
    execute(context, &request)
}

pub(super) fn pause(context: &Context, args: PauseArgs) -> Result<Exit, LabError> {
    let request = Request::Fault(Fault::Pause {
        nodes: context.targets(args.nodes)?,
        for_ms: args.for_.map(millis),
        wait: args.wait,
    });
    execute(context, &request)
}

pub(super) fn restart(context: &Context, args: RestartArgs) -> Result<Exit, LabError> {
    let server = args.server.as_deref().map(NamedServer::or_program);
    let (named_server, server) = server.transpose()?.unwrap_or_default();
    let set = Vec::from_iter(args.set.iter().map(|entry| word_to_path(entry)));
    let changes = SettingChanges::parse(&set, &args.unset).map_err(LabError::usage)?;

    let request = Request::Fault(Fault::Restart {
        nodes: context.targets(args.nodes)?,
        rolling: args.rolling,
        hard: args.hard,
        server,
        named_server,
        changes: changes.with_absolute_paths()?,
    });
    execute(context, &request)
}
