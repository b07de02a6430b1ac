//! `zklab kill-leader`: kills the leader and times the failover.

pub(crate) mod args;
pub(crate) mod output;
pub(crate) mod owner;

use std::path::Path;

use zklab_account::join_names;
use zklab_base::error::{Exit, LabError};
use zklab_base::time_text::format_ms;
use zklab_ensemble::cluster::status::{NodeState, Status};
use zklab_ensemble::observe::waterfall::BudgetVerdict;
use zklab_ensemble::supervisor::client::{Connection, InterimMessage};
use zklab_ensemble::supervisor::lab_dir::RuntimeDir;
use zklab_ensemble::supervisor::protocol::{
    KillLeaderRequest, KillReport, ProgressMessage, Request,
};

use self::args::KillLeaderArgs;
use crate::args::value::millis;
use crate::context::{Context, call_supervisor};
use crate::output::progress::Progress;
use crate::report::write_lab_page;

pub(crate) fn run(context: &Context, args: &KillLeaderArgs) -> Result<Exit, LabError> {
    if let Some(file) = &args.html {
        check_writable(file)?;
    }

    let (exit, epoch) = match &args.kills.owner {
        Some(path) => (owner::run(context, args, path)?, None),
        None => kill_servers(context, args)?,
    };

    match &args.html {
        Some(file) if exit != Exit::Interrupted => {
            write_lab_page(context, file, epoch)?;
            context
                .out
                .line(&format!("open {} in a browser", file.display()));
        }
        None if epoch.is_some() => {
            let lab = context
                .is_lab_explicit
                .then(|| format!(" -L {}", context.lab));
            let lab = lab.unwrap_or_default();
            context
                .out
                .line(&format!("watch it in slow motion: zklab{lab} report"));
        }
        _ => {}
    }
    Ok(exit)
}

/// Rejects a report file that cannot be written, before any process is killed.
fn check_writable(file: &Path) -> Result<(), LabError> {
    let is_new = file.symlink_metadata().is_err();
    let opened = std::fs::File::options()
        .append(true)
        .create(true)
        .open(file);
    let checked = opened.and_then(|_| {
        if is_new {
            std::fs::remove_file(file)
        } else {
            Ok(())
        }
    });
    checked.map_err(|error| {
        LabError::usage(format!("cannot write --html {}: {error}", file.display()))
            .hint("name a file in an existing, writable directory")
    })
}

/// Kills the leaders. Returns the exit status, and the epoch that followed the last kill.
fn kill_servers(context: &Context, args: &KillLeaderArgs) -> Result<(Exit, Option<i64>), LabError> {
    let out = &context.out;
    let at_once = (args.kills.restart || args.kills.times > 1).then_some(0);
    let request = Request::KillLeader(KillLeaderRequest {
        times: args.kills.times,
        every_ms: millis(args.kills.every.unwrap_or_default()),
        restart_after_ms: args.kills.restart_after.map(millis).or(at_once),
        failure_mode: args.kills.as_.unwrap_or_default(),
        budget_ms: args.budget.map(millis),
        timeout_ms: millis(args.timeout),
    });

    let mut connection = Connection::open(&RuntimeDir::open()?, &context.lab)?;
    let mut number = 0;
    let report: Option<KillReport> = {
        let progress = Progress::start(out, "waiting for a new leader");
        connection.call(&request, |message| {
            if let InterimMessage::News(ProgressMessage::Reelection(reelection)) = message {
                number += 1;
                if args.kills.times == 1 {
                    progress.line(out, &output::waterfall(out, &reelection));
                } else {
                    progress.line(out, &output::table_row(out, number, &reelection));
                    progress.set_message(&format!("{number} of {}", args.kills.times));
                }
            }
            true
        })?
    };
    let Some(report) = report else {
        return Ok((Exit::Interrupted, None));
    };

    if let [kill] = &report.kills[..]
        && (args.kills.restart || args.kills.restart_after.is_some())
    {
        out.line(&format!("{} was restarted, and serves again", kill.victim));
    }
    output::print_result(out, &report);
    if report.exit != Exit::Ok {
        print_unverified_nodes(context, &report);
    }
    if let Some(budget) = args.budget {
        print_over_budget(context, &report, budget.as_secs_f64() * 1e3);
    }
    Ok((report.exit, report.kills.last().map(|kill| kill.new_epoch)))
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
        Exit::Inconclusive if longest.verdict == BudgetVerdict::Inconclusive => format!(
            "; host stalls of up to {} can explain the excess, so the result is inconclusive",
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
