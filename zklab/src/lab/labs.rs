//! Commands on whole labs: `down`, `ls`, `status` and `env`.

use std::net::SocketAddr;
use std::thread::sleep;
use std::time::Duration;

use zklab_base::error::{ErrorContext as _, Exit, LabError};
use zklab_base::process_stat::{has_exited, parent_of, stat_of};
use zklab_ensemble::cluster::status::{NodeState, Status};
use zklab_ensemble::supervisor::client::Connection;
use zklab_ensemble::supervisor::command_log::CommandsReport;
use zklab_ensemble::supervisor::lab_dir::RuntimeDir;
use zklab_ensemble::supervisor::protocol::{DownReport, LabInfo, Request};
use zklab_net::probe::readiness;
use zklab_scenario::program::variables;
use zklab_scenario::shell_join;

use super::args::observe::EnvArgs;
use super::args::{DownArgs, StatusArgs};
use super::output;
use crate::context::{Context, hangup};

/// Timeout for opening a session in `status --check`.
const SESSION_CHECK_TIMEOUT: Duration = Duration::from_secs(2);

pub(crate) fn down(context: &mut Context, args: DownArgs) -> Result<Exit, LabError> {
    let root = RuntimeDir::open()?;
    let labs = if args.all {
        root.list_running_and_clean_up()?
    } else {
        vec![args.name.clone().unwrap_or_else(|| context.lab.clone())]
    };

    for lab in labs {
        let is_running = root.list_running_and_clean_up()?.contains(&lab);
        if !is_running && args.if_up {
            output::not_up(&context.out, &lab, root.kept_data_dirs(&lab).first());
            continue;
        }
        if !is_running && !args.keep_data && root.remove_kept_data(&lab)? {
            output::kept_data_deleted(&context.out, &lab);
            continue;
        }
        if args.if_up {
            reject_lab_of_another_job(&root, &lab)?;
        }

        let mut connection = Connection::open(&root, &lab).map_err(|failure| {
            let hint = failure.hint.clone().unwrap_or_default();
            failure.hint(format!("{hint}; use --if-up to ignore this error"))
        })?;
        let request = Request::Down {
            keep_data: args.keep_data,
            is_named_by_user: true,
        };
        let report: Option<DownReport> = connection.call(&request, |_| true)?;
        connection.wait_for_supervisor_exit();
        if let Some(report) = report {
            output::down(&context.out, &report, args.all);
        }
    }
    Ok(Exit::Ok)
}

/// Fails if the lab's `--owner` is running, and has not started this command. Such a lab is no
/// leftover.
fn reject_lab_of_another_job(root: &RuntimeDir, lab: &str) -> Result<(), LabError> {
    // A lab that does not respond to this request must still be stoppable.
    let report = Connection::open(root, lab)
        .and_then(|mut connection| connection.call::<CommandsReport>(&Request::Commands, |_| true));
    let Some(owner) = report.ok().flatten().and_then(|report| report.up.owner) else {
        return Ok(());
    };

    let is_running = stat_of(owner).is_some_and(|stat| !has_exited(&stat));
    let mut ancestors = std::iter::successors(Some(std::process::id()), |pid| parent_of(pid));
    if !is_running || ancestors.any(|pid| pid == owner) {
        return Ok(());
    }

    let cause = format!("lab {lab} belongs to another job: its owner, process {owner}, is running");
    Err(LabError::usage(cause).hint(format!(
        "give each job its own lab with `export ZKLAB_LAB=job-$$`, or stop this one anyway with \
         `zklab down {lab}`"
    )))
}

pub(crate) fn ls(context: &Context) -> Result<Exit, LabError> {
    let root = RuntimeDir::open()?;
    let mut found: Vec<Status> = Vec::new();
    for lab in root.list_running_and_clean_up()? {
        // Skip a lab that does not respond because it is starting or stopping.
        let Ok(mut connection) = Connection::open(&root, &lab) else {
            continue;
        };
        if let Ok(Some(status)) = connection.call(&Request::Status, |_| true) {
            found.push(status);
        }
    }

    let labs: Vec<serde_json::Value> = found
        .iter()
        .map(|lab| {
            let up = lab.nodes.iter().filter(|node| node.pid.is_some()).count();
            serde_json::json!({
                "lab": lab.lab,
                "up": up,
                "nodes": lab.nodes.len(),
                "quorum": lab.quorum,
                "leader": lab.leader,
                "server": lab.server,
                "net": lab.net,
                "up_ms": lab.up_ms,
                "faults": lab.faults.len(),
            })
        })
        .collect();
    let value = serde_json::json!({ "v": 1, "cmd": "ls", "labs": labs });
    context.out.json(&value);
    output::labs(&context.out, &found);
    Ok(Exit::Ok)
}

pub(crate) fn status(context: &Context, args: &StatusArgs) -> Result<Exit, LabError> {
    if args.watch {
        hangup::exit_when_output_closes()?;
    }
    loop {
        let status: Status = context.request_supervisor(&Request::Status)?;
        if args.watch && context.out.paint.on {
            // Move the cursor to the top left corner and clear the screen.
            context.out.raw(b"\x1b[H\x1b[2J");
        }
        let serves = args.check.then(|| accepts_session(&status)).transpose()?;
        output::status(&context.out, &status, args.wide, serves);
        if !args.watch {
            return Ok(match serves {
                Some(false) => Exit::Missed,
                _ => Exit::Ok,
            });
        }
        sleep(Duration::from_secs(1));
    }
}

/// Checks whether a quorum is serving by opening a session.
fn accepts_session(status: &Status) -> Result<bool, LabError> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .doing(|| "cannot start a client".to_owned())?;
    let mut nodes: Vec<_> = status.nodes.iter().collect();
    // Try the nodes that are most likely serving first.
    nodes.sort_by_key(|node| (!node.is_leader(), node.state != NodeState::Serving));
    let servers = nodes.into_iter().filter_map(|node| node.addr.parse().ok());
    let servers: Vec<SocketAddr> = servers.collect();
    let served = runtime.block_on(readiness::first_accepting_session(
        &servers,
        SESSION_CHECK_TIMEOUT,
    ));
    Ok(served.is_some())
}

pub(crate) fn env(context: &Context, args: &EnvArgs) -> Result<Exit, LabError> {
    let info: LabInfo = context.request_supervisor(&Request::Info)?;
    let mut value = serde_json::json!({
        "v": 1,
        "cmd": "env",
        "lab": info.lab,
        "supervisor_pid": info.supervisor_pid,
        "nodes": info.nodes,
    });

    let common = variables(&info).map(|(name, set)| (name.to_owned(), set));
    for (name, set) in common.into_iter().chain(info.address_variables()) {
        let line = if args.github {
            format!("{name}={set}")
        } else {
            format!("export {name}={}", shell_join(&[set.as_str().into()]))
        };
        context.out.line(&line);
        value[name] = set.into();
    }
    context.out.json(&value);
    Ok(Exit::Ok)
}
