//! `zklab kill-leader --owner`: kills the application that owns a znode, and times the takeover.
//!
//! All times come from the lab's events, so the polling here does not affect them.

use std::ops::Range;
use std::thread::sleep;
use std::time::{Duration, Instant};

use nix::sys::signal::Signal;
use serde::Serialize;
use serde_json::json;
use zklab_base::clock::now_us;
use zklab_base::error::{Exit, LabError};
use zklab_base::event::owner::ZnodeOwner;
use zklab_base::event::{LabEvent, LabEventKind};
use zklab_base::time_text::format_ms;
use zklab_ensemble::fault::action::ActionReport;
use zklab_ensemble::fault::owner::OwnerReport;
use zklab_ensemble::fault::process::{KillRequest, StartRequest};
use zklab_ensemble::fault::request::FaultRequest;
use zklab_ensemble::fault::takeover::Takeover;
use zklab_ensemble::observe::stall::LostTime;
use zklab_ensemble::observe::waterfall::BudgetVerdict;
use zklab_ensemble::supervisor::kill_leader::budget_verdict;
use zklab_ensemble::supervisor::protocol::{LabInfo, Request};

use super::args::KillLeaderArgs;
use crate::args::value::millis;
use crate::context::Context;
use crate::lab::events;
use crate::output::progress::Progress;
use crate::report::takeover::{describe_outcome, timeline_lines};

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The takeover after one kill, and its verdict.
#[derive(Debug, Serialize)]
struct KillResult {
    #[serde(flatten)]
    takeover: Takeover,
    verdict: String,
    #[serde(skip)]
    exit: Exit,
}

pub(crate) fn run(context: &Context, args: &KillLeaderArgs, path: &str) -> Result<Exit, LabError> {
    let out = &context.out;
    let (mut kills, mut exit) = (Vec::new(), Exit::Ok);
    for number in 0..args.kills.times {
        if number > 0 {
            sleep(args.kills.every.unwrap_or_default());
        }
        let kill = kill_once(context, args, path)?;
        if exit != Exit::Missed && kill.exit != Exit::Ok {
            exit = kill.exit;
        }
        let has_owner = kill.takeover.new_owner.is_some();
        kills.push(kill);
        if !has_owner {
            break;
        }
    }
    out.line("the lab sees who owns the znode, not who acts as the leader");
    out.json(&json!({
        "v": 1, "cmd": "kill-leader", "lab": context.lab, "owner": path, "kills": kills, "exit": exit,
    }));
    Ok(exit)
}

/// Calls `read` until `is_done` accepts its result or the time is up, and returns the last result.
fn poll<T>(
    context: &Context,
    (activity, limit): (&str, Duration),
    read: impl Fn() -> Result<T, LabError>,
    is_done: impl Fn(&T) -> bool,
) -> Result<T, LabError> {
    let (_progress, begin) = (Progress::start(&context.out, activity), Instant::now());
    loop {
        let result = read()?;
        if is_done(&result) || begin.elapsed() >= limit {
            return Ok(result);
        }
        sleep(POLL_INTERVAL);
    }
}

fn has_live_owner(report: &OwnerReport) -> bool {
    !report.is_unidentified && (report.owner.as_ref()).is_some_and(|owner| !owner.has_exited)
}

fn kill_once(
    context: &Context,
    args: &KillLeaderArgs,
    pattern: &str,
) -> Result<KillResult, LabError> {
    let info: LabInfo = context.request_supervisor(&Request::Info)?;
    if info.apps.is_empty() {
        let cause = format!(
            "--owner selects an application, but lab {} has none",
            info.lab
        );
        return Err(LabError::usage(cause).hint("start each with `zklab up --app NAME=COMMAND`"));
    }

    if let Err(error) = context.find_owner(pattern)?.application(false)
        && error.exit == Exit::Missed
    {
        let limit = format_ms(args.timeout.as_secs_f64() * 1e3);
        let cause = error.cause;
        (context.out).line(&format!("{cause}; waiting up to {limit} for a new owner"));
    }

    let waiting = format!("waiting for an owner of {pattern}");
    let before = poll(
        context,
        (&waiting, args.timeout),
        || context.find_owner(pattern),
        has_live_owner,
    )?;

    let app = before.application(false)?;
    let path = &before.path;
    let Some(victim) =
        (context.find_owner(path)?.owner).filter(|owner| before.owner.as_ref() == Some(owner))
    else {
        let cause = format!("{app} is not first in line for {path}; nothing was killed");
        return Err(LabError::new(Exit::Missed, cause).hint(format!("use --owner {path}")));
    };
    let timeout = format_ms(before.timeout_ms as f64);
    (context.out).line(&format!(
        "{app} owns {path} (session {}, timeout {timeout})",
        victim.session
    ));

    let begin_us = now_us().saturating_sub(info.start_us);
    let request = FaultRequest::Kill(KillRequest {
        nodes: vec![app.to_owned()],
        signal: Signal::SIGKILL as i32,
        restart_after_ms: args.kills.restart_after.map(millis),
        lose_unsynced: false,
        torn: false,
        failure_mode: args.kills.as_.unwrap_or_default(),
        wait: false,
    });
    context.request_supervisor::<ActionReport>(&Request::Fault(request))?;

    let limit = (args.timeout).saturating_add(Duration::from_millis(before.timeout_ms));
    let waiting = format!("killed {app}; waiting for its session to expire, and for a new owner");
    let measure = || {
        let period = begin_us..now_us().saturating_sub(info.start_us);
        measure(
            &events::fetch_all(context)?,
            (path, &victim),
            &period,
            args.budget,
        )
    };
    // Only a new owner is worth fetching all events. It may still be paused or isolated.
    let has_successor = || {
        let report = context.find_owner(path)?;
        Ok(has_live_owner(&report) && measure()?.takeover.new_owner.is_some())
    };
    poll(context, (&waiting, limit), has_successor, |has| *has)?;

    let kill = measure()?;
    print_takeover(context, args, &kill);
    restart(context, args, app)?;
    Ok(kill)
}

/// Restarts the victim, or waits for its timer, if the options ask for that.
fn restart(context: &Context, args: &KillLeaderArgs, app: &str) -> Result<(), LabError> {
    if let Some(after) = args.kills.restart_after {
        let begin = Instant::now();
        while begin.elapsed() < after {
            let info: LabInfo = context.request_supervisor(&Request::Info)?;
            if info.apps.iter().any(|one| one.name == app && one.running) {
                break;
            }
            sleep(POLL_INTERVAL);
        }
    } else if args.kills.restart || args.kills.times > 1 {
        let nodes = vec![app.to_owned()];
        context.request_supervisor::<ActionReport>(&Request::Fault(FaultRequest::Start(
            StartRequest { nodes },
        )))?;
    }
    Ok(())
}

/// Extracts the takeover that followed the kill, which was requested at the start of `period`.
fn measure(
    events: &[LabEvent],
    (path, victim): (&str, &ZnodeOwner),
    period: &Range<u64>,
    budget: Option<Duration>,
) -> Result<KillResult, LabError> {
    let mut records = Takeover::all_in(events, period).into_iter();
    let Some(takeover) =
        records.find(|record| record.path == path && record.victim.session == victim.session)
    else {
        let cause = format!("{victim} was killed, but not seen to own {path} then");
        return Err(
            LabError::new(Exit::Missed, cause).hint("see `zklab events` and `zklab status`")
        );
    };

    let stalls = LostTime::new(events.iter().filter_map(|event| match event.kind {
        LabEventKind::HostStall { ms } => Some((event.t_us, ms * 1000)),
        _ => None,
    }));
    let killed_us = takeover.fault.t_us;
    let took_us = takeover.observed_us;
    let verdict = takeover.new_owner.is_some().then(|| {
        let stall_us = stalls.total_us(&(killed_us..killed_us + took_us));
        budget_verdict(budget.map(millis), took_us, stall_us)
    });

    Ok(KillResult {
        takeover,
        verdict: verdict.map_or_else(|| "no takeover".to_owned(), |verdict| verdict.to_string()),
        exit: match verdict {
            Some(BudgetVerdict::Pass) => Exit::Ok,
            Some(BudgetVerdict::Inconclusive) => Exit::Inconclusive,
            Some(BudgetVerdict::Exceeded) | None => Exit::Missed,
        },
    })
}

fn print_takeover(context: &Context, args: &KillLeaderArgs, kill: &KillResult) {
    let (out, outcome) = (&context.out, describe_outcome(&kill.takeover));
    for line in timeline_lines(&kill.takeover) {
        out.line(&line);
    }
    if kill.takeover.new_owner.is_none() {
        return out.line(&format!(
            "{outcome} (the session timeout plus --timeout); see `zklab status` and `zklab logs \
             NAME`"
        ));
    }
    out.line(&outcome);
    if let Some(budget) = args.budget.filter(|_| kill.exit != Exit::Ok) {
        let why = match kill.exit {
            Exit::Inconclusive => {
                "; host stalls can explain the excess, so the result is inconclusive"
            }
            _ => "",
        };
        out.line(&format!(
            "over --budget {}{why}",
            format_ms(budget.as_secs_f64() * 1e3)
        ));
    }
}
