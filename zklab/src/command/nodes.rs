//! Commands that act on nodes: `kill`, `start`, `stop`, `restart`, `pause`, `resume`, `disk` and
//! `clock`.

use nix::sys::signal::Signal;

use super::Context;
use super::up::millis;
use crate::cli::{ClockArgs, DiskArgs, KillArgs, PauseArgs, RestartArgs, StopArgs};
use crate::error::{Exit, LabError, closest_match};
use crate::node::ServerKind;
use crate::report::terminal::ensemble;
use crate::report::terminal::progress::Progress;
use crate::supervisor::client::{Connection, InterimMessage};
use crate::supervisor::lab_dir::RuntimeDir;
use crate::supervisor::protocol::{
    ActionReport, ClockRequest, DiskRequest, Fault, ProgressMessage, Request,
};

/// Sends the request to the supervisor and prints the result for each node.
pub(super) fn execute(context: &Context, request: &Request) -> Result<Exit, LabError> {
    let out = &context.out;
    let mut connection = Connection::open(&RuntimeDir::open()?, &context.lab)?;
    let mut has_printed = false;
    let report: Option<ActionReport> = {
        let progress = Progress::start(out, "working");
        connection.call(request, |message| {
            if let InterimMessage::News(ProgressMessage::Act(act)) = message {
                has_printed = true;
                progress.line(out, &ensemble::format_action(out, &act));
            }
            true
        })?
    };
    let Some(report) = report else {
        return Ok(Exit::Interrupted);
    };
    ensemble::print_actions(out, &report, has_printed);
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
        write_back: false,
        nodes: context.targets(args.nodes)?,
        slow_fsync_ms: args.slow_fsync.map_or(0, millis),
        fail_every: args.fail_fsync.map_or(0, |_| args.every),
        full: args.full,
        bitflip: args.bitflip.and_then(|file| file.parse().ok()),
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

/// Parses the name of a signal that terminates a process, with or without the `SIG` prefix.
fn fatal_signal(name: &str) -> Result<Signal, LabError> {
    const FATAL: [&str; 7] = ["KILL", "TERM", "INT", "QUIT", "ABRT", "SEGV", "BUS"];
    let upper = name.to_uppercase();
    let bare = upper.strip_prefix("SIG").unwrap_or(&upper);
    let signal = FATAL
        .contains(&bare)
        .then(|| format!("SIG{bare}").parse().ok())
        .flatten();
    signal.ok_or_else(|| {
        let guess = closest_match(bare, FATAL)
            .map(|word| format!("; did you mean {word}?"))
            .unwrap_or_default();
        LabError::usage(format!(
            "{name:?} is not a signal that terminates a server{guess}"
        ))
        .hint(format!(
            "one of {}; to suspend a node, use `zklab pause`",
            FATAL.join(" ")
        ))
    })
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
    let server = match args.server {
        None => None,
        Some(wanted) => Some(ServerKind::find(Some(&wanted))?),
    };
    let request = Request::Fault(Fault::Restart {
        nodes: context.targets(args.nodes)?,
        rolling: args.rolling,
        hard: args.hard,
        server,
    });
    execute(context, &request)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accepts_only_fatal_signals() {
        assert_eq!(fatal_signal("term"), Ok(Signal::SIGTERM));
        assert_eq!(fatal_signal("SIGKILL"), Ok(Signal::SIGKILL));
        let failure = fatal_signal("STOP").unwrap_err();
        assert!(failure.hint.unwrap().contains("pause"));
    }
}
