//! `zklab kill-leader --owner`: kills the application that owns a znode, and times the takeover.
//!
//! All times come from the lab's events, so the polling here does not affect them.

use std::thread::sleep;
use std::time::{Duration, Instant};

use nix::sys::signal::Signal;
use serde::Serialize;
use serde_json::json;

use super::up::millis;
use super::{Context, events};
use crate::cli::KillLeaderArgs;
use crate::clock::{ms, now_us};
use crate::error::{Exit, LabError};
use crate::event::owner::{OwnerChange, OwnerChangeCause, ZnodeOwner};
use crate::event::{LabEvent, LabEventKind};
use crate::fault::owner::OwnerReport;
use crate::observe::ownership::changes_of;
use crate::observe::stall::LostTime;
use crate::report::format_ms;
use crate::report::terminal::progress::Progress;
use crate::supervisor::kill_leader::{BudgetVerdict, budget_verdict};
use crate::supervisor::protocol::{ActionReport, Fault, LabInfo, Request};

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Measurements of one kill. Times are in milliseconds since the victim exited.
#[derive(Debug, Serialize)]
struct Takeover {
    victim: ZnodeOwner,
    session_timeout_ms: u64,
    /// When the victim's session ended, unless a client deleted its znode before.
    session_ended_ms: Option<f64>,
    new_owner: Option<ZnodeOwner>,
    takeover_ms: Option<f64>,
    /// The changes from the victim's exit to the takeover.
    changes: Vec<TimedChange>,
    verdict: String,
    #[serde(skip)]
    exit: Exit,
}

#[derive(Debug, Serialize)]
struct TimedChange {
    ms: f64,
    #[serde(flatten)]
    change: OwnerChange,
}

pub(super) fn run(context: &Context, args: &KillLeaderArgs, path: &str) -> Result<Exit, LabError> {
    let out = &context.out;
    let (mut kills, mut exit) = (Vec::new(), Exit::Ok);
    for number in 0..args.times {
        if number > 0 {
            sleep(args.every);
        }
        let kill = kill_once(context, args, path)?;
        if exit != Exit::Missed && kill.exit != Exit::Ok {
            exit = kill.exit;
        }
        let has_owner = kill.new_owner.is_some();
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

/// Polls the owner until `is_done` accepts it or the time is up, and returns the last report.
fn poll_owner(
    context: &Context,
    path: &str,
    (activity, limit): (&str, Duration),
    is_done: impl Fn(&OwnerReport) -> bool,
) -> Result<OwnerReport, LabError> {
    let (_progress, begin) = (Progress::start(&context.out, activity), Instant::now());
    loop {
        let report = context.find_owner(path)?;
        if is_done(&report) || begin.elapsed() >= limit {
            return Ok(report);
        }
        sleep(POLL_INTERVAL);
    }
}

fn has_live_owner(report: &OwnerReport) -> bool {
    (report.owner.as_ref()).is_some_and(|owner| !owner.has_exited)
}

fn kill_once(
    context: &Context,
    args: &KillLeaderArgs,
    pattern: &str,
) -> Result<Takeover, LabError> {
    let info: LabInfo = context.request_supervisor(&Request::Info)?;
    if info.apps.is_empty() {
        let cause = format!(
            "--owner selects an application, but lab {} has none",
            info.lab
        );
        return Err(LabError::usage(cause).hint("start each with `zklab up --app NAME=COMMAND`"));
    }
    let waiting = format!("waiting for an owner of {pattern}");
    let before = poll_owner(context, pattern, (&waiting, args.timeout), has_live_owner)?;
    let (app, path) = (before.application(false)?, &before.path);
    let Some(victim) =
        (context.find_owner(path)?.owner).filter(|it| before.owner.as_ref() == Some(it))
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
    let request = Fault::Kill {
        nodes: vec![app.to_owned()],
        signal: Signal::SIGKILL as i32,
        restart_after_ms: args.restart_after.map(millis),
        lose_unsynced: false,
        torn: false,
        death: args.as_,
        wait: false,
    };
    context.request_supervisor::<ActionReport>(&Request::Fault(request))?;
    let limit = (args.timeout).saturating_add(Duration::from_millis(before.timeout_ms));
    let waiting = format!("killed {app}; waiting for its session to expire, and for a new owner");
    poll_owner(context, path, (&waiting, limit), |report| {
        has_live_owner(report) && report.owner.as_ref() != Some(&victim)
    })?;
    let events = events::fetch_all(context)?;
    let kill = measure(&events, &before, victim, begin_us, args.budget)?;
    print_takeover(context, args, &kill, limit);
    restart(context, args, app)?;
    Ok(kill)
}

/// Restarts the victim, or waits for its timer, if the options ask for that.
fn restart(context: &Context, args: &KillLeaderArgs, app: &str) -> Result<(), LabError> {
    if let Some(after) = args.restart_after {
        let begin = Instant::now();
        while begin.elapsed() < after {
            let info: LabInfo = context.request_supervisor(&Request::Info)?;
            if info.apps.iter().any(|one| one.name == app && one.running) {
                break;
            }
            sleep(POLL_INTERVAL);
        }
    } else if args.restart || args.times > 1 {
        let nodes = vec![app.to_owned()];
        context.request_supervisor::<ActionReport>(&Request::Fault(Fault::Start { nodes }))?;
    }
    Ok(())
}

/// Extracts the takeover that followed the kill, which was requested at `begin_us`.
fn measure(
    events: &[LabEvent],
    before: &OwnerReport,
    victim: ZnodeOwner,
    begin_us: u64,
    budget: Option<Duration>,
) -> Result<Takeover, LabError> {
    let new = events.partition_point(|event| event.seq <= before.last_seq);
    let mut changes = changes_of(&before.path, &events[new..]);
    let exit = changes
        .first()
        .filter(|(t_us, change)| change.cause == OwnerChangeCause::Exited && *t_us >= begin_us);
    let Some(&(killed_us, _)) = exit else {
        let cause = format!(
            "{victim} was killed, but not seen to own {} then",
            before.path
        );
        return Err(
            LabError::new(Exit::Missed, cause).hint("see `zklab events` and `zklab status`")
        );
    };
    let takeover = changes.iter().position(|one| one.1.live_owner().is_some());
    changes.truncate(takeover.map_or(usize::MAX, |index| index + 1));
    let takeover = takeover.map(|index| &changes[index]);
    let stalls = LostTime::new(events.iter().filter_map(|event| match event.kind {
        LabEventKind::HostStall { ms } => Some((event.t_us, ms * 1000)),
        _ => None,
    }));
    let verdict = takeover.map(|(t_us, _)| {
        let stall_us = stalls.total_us(&(killed_us..*t_us));
        budget_verdict(budget.map(millis), t_us.saturating_sub(killed_us), stall_us)
    });
    let since_kill = |(t_us, _): &(u64, OwnerChange)| ms(t_us.saturating_sub(killed_us));
    let session_end = (changes.get(1)).filter(|one| one.1.cause == OwnerChangeCause::SessionEnded);
    Ok(Takeover {
        victim,
        session_timeout_ms: before.timeout_ms,
        session_ended_ms: session_end.map(since_kill),
        new_owner: takeover.and_then(|(_, change)| change.owner.clone()),
        takeover_ms: takeover.map(since_kill),
        changes: Vec::from_iter(changes.iter().map(|one| TimedChange {
            ms: since_kill(one),
            change: one.1.clone(),
        })),
        verdict: verdict.map_or_else(|| "no takeover".to_owned(), |it| it.to_string()),
        exit: match verdict {
            Some(BudgetVerdict::Pass) => Exit::Ok,
            Some(BudgetVerdict::Inconclusive) => Exit::Inconclusive,
            Some(BudgetVerdict::Exceeded) | None => Exit::Missed,
        },
    })
}

fn print_takeover(context: &Context, args: &KillLeaderArgs, kill: &Takeover, waited: Duration) {
    let (out, victim) = (&context.out, kill.victim.name());
    for (index, TimedChange { ms, change }) in kill.changes.iter().enumerate() {
        let text = match index {
            0 => format!("{victim} was killed"),
            _ => change.describe(),
        };
        out.line(&format!("  {} UTC {:>8.3} s  {text}", change.at, ms / 1e3));
    }
    let (Some(owner), Some(takeover_ms)) = (&kill.new_owner, kill.takeover_ms) else {
        return out.line(&format!(
            "no application took over within {} (the session timeout plus --timeout); see `zklab \
             status` and `zklab logs NAME`",
            format_ms(waited.as_secs_f64() * 1e3)
        ));
    };
    let ended_ms = (kill.session_ended_ms).filter(|ended_ms| *ended_ms < takeover_ms);
    let expiry = ended_ms.map_or_else(String::new, |ended_ms| {
        format!(
            ", {} after the session ended",
            format_ms(takeover_ms - ended_ms)
        )
    });
    out.line(&format!(
        "{} took over {} after the kill{expiry}",
        owner.name(),
        format_ms(takeover_ms)
    ));
    if let Some(budget) = args.budget.filter(|_| kill.exit != Exit::Ok) {
        let why = match kill.exit {
            Exit::Inconclusive => "; host stalls explain the excess, so the result is inconclusive",
            _ => "",
        };
        out.line(&format!(
            "over --budget {}{why}",
            format_ms(budget.as_secs_f64() * 1e3)
        ));
    }
}
