//! Explains the election or synchronization that follows `zklab start`.

use std::time::Duration;

use zklab_account::{Account, describe_catch_ups};
use zklab_base::error::{Exit, LabError};
use zklab_ensemble::supervisor::protocol::{LabInfo, Request};

use crate::context::Context;
use crate::lab::wait::await_caught_up;

/// Prints what followed a start that has ended with `exit`.
pub(crate) fn explain(context: &Context, exit: Exit) -> Result<(), LabError> {
    if context.out.json || context.out.quiet {
        return Ok(());
    }

    let since_us = context.started_us;
    let account = context.request_supervisor(&Request::Account { since_us })?;
    print_account(context, &account);
    if exit == Exit::Missed {
        print_lagging_nodes(context)?;
    }
    Ok(())
}

fn print_account(context: &Context, account: &Account) {
    let out = &context.out;
    if let Some(record) = &account.last_election {
        out.line(&out.wrap(&record.explain(), 2));
        for line in record.describe_servers() {
            out.line(&out.wrap(&format!("  {line}"), 4));
        }
    }
    for line in describe_catch_ups(account.catch_ups(), account.end_us) {
        out.line(&out.wrap(&line, 2));
    }
}

/// Prints why the running nodes that do not serve have not caught up.
fn print_lagging_nodes(context: &Context) -> Result<(), LabError> {
    let info: LabInfo = context.request_supervisor(&Request::Info)?;
    let running = info.nodes.iter().filter(|node| node.running);
    let running = running.map(|node| node.id).collect();

    let report = await_caught_up(context, running, Duration::ZERO)?;
    for lag in report.lagging {
        context.out.line(&lag.why);
    }
    Ok(())
}
