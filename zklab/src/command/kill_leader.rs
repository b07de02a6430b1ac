//! `zklab kill-leader`: kills the leader and times the failover.

use super::up::millis;
use super::{Context, call_supervisor};
use crate::cli::KillLeaderArgs;
use crate::ensemble::status::{NodeState, Status};
use crate::error::{Exit, LabError};
use crate::observe::waterfall::join_names;
use crate::report::format_ms;
use crate::report::terminal::election;
use crate::report::terminal::progress::Progress;
use crate::supervisor::client::{Connection, InterimMessage};
use crate::supervisor::kill_leader::BudgetVerdict;
use crate::supervisor::lab_dir::RuntimeDir;
use crate::supervisor::protocol::{KillLeaderRequest, KillReport, ProgressMessage, Request};

pub(super) fn run(context: &Context, args: &KillLeaderArgs) -> Result<Exit, LabError> {
    if let Some(path) = &args.owner {
        return super::kill_owner::run(context, args, path);
    }
    let out = &context.out;
    let at_once = (args.restart || args.times > 1).then_some(0);
    let request = Request::KillLeader(KillLeaderRequest {
        times: args.times,
        every_ms: millis(args.every),
        restart_after_ms: args.restart_after.map(millis).or(at_once),
        death: args.as_,
        budget_ms: args.budget.map(millis),
        timeout_ms: millis(args.timeout),
    });
    let mut connection = Connection::open(&RuntimeDir::open()?, &context.lab)?;
    let mut number = 0;
    let report: Option<KillReport> = {
        let progress = Progress::start(out, "waiting for a new leader");
        connection.call(&request, |message| {
            if let InterimMessage::News(ProgressMessage::Reelection(one)) = message {
                number += 1;
                if args.times == 1 {
                    progress.line(out, &election::waterfall(out, &one));
                } else {
                    progress.line(out, &election::table_row(out, number, &one));
                    progress.set_message(&format!("{number} of {}", args.times));
                }
            }
            true
        })?
    };
    let Some(report) = report else {
        return Ok(Exit::Interrupted);
    };
    election::print_result(out, &report);
    if report.exit != Exit::Ok {
        print_unverified_nodes(context, &report);
    }
    if let Some(budget) = args.budget {
        print_over_budget(context, &report, budget.as_secs_f64() * 1e3);
    }
    Ok(report.exit)
}

/// Prints the running nodes on which the acknowledged writes could not be verified.
fn print_unverified_nodes(context: &Context, report: &KillReport) {
    let status = call_supervisor::<Status>(&context.lab, &Request::Status);
    let nodes = status.iter().flat_map(|status| &status.nodes);
    let running = nodes.filter(|node| !matches!(node.state, NodeState::Down | NodeState::Paused));
    let unread: Vec<_> = running
        .map(|node| node.id)
        .filter(|id| !report.read_on.contains(id))
        .collect();
    if !unread.is_empty() {
        context.out.line(&format!(
            "could not read the writes back from {}; `zklab status` shows the active faults",
            join_names(&unread)
        ));
    }
}

/// Prints by how much the failover budget was exceeded, and whether a host stall makes that
/// inconclusive.
fn print_over_budget(context: &Context, report: &KillReport, budget_ms: f64) {
    let over = report
        .kills
        .iter()
        .filter(|kill| kill.ms.no_writes > budget_ms);
    let over: Vec<_> = over.collect();
    let longest = over
        .iter()
        .max_by(|a, b| a.ms.no_writes.total_cmp(&b.ms.no_writes));
    let Some(longest) = longest else { return };
    let why = match report.exit {
        Exit::Inconclusive if longest.has_verdict(BudgetVerdict::Inconclusive) => format!(
            "; host stalls of up to {} explain the excess, so the result is inconclusive",
            format_ms(longest.host_stall_max_ms)
        ),
        _ => String::new(),
    };
    context.out.line(&format!(
        "over --budget {}: {} without writes, in {} of {} kills{why}",
        format_ms(budget_ms),
        format_ms(longest.ms.no_writes),
        over.len(),
        report.kills.len(),
    ));
}
