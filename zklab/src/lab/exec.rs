//! `zklab exec`: runs a program whose connections use the links of a node or an application.
//!
//! The program is a child of this command, so the terminal, pipes and Ctrl-C work as usual. If the
//! lab has namespaces, the program and its descendants are killed when the lab stops.

use std::fs::File;
use std::os::unix::process::ExitStatusExt;
use std::process::Command;

use nix::sched::{CloneFlags, setns};
use zklab_base::error::{ErrorContext as _, Exit, LabError};
use zklab_ensemble::cluster::select::expand_numbers;
use zklab_ensemble::node::kind::on_path;
use zklab_ensemble::supervisor::protocol::{EndpointAccess, Request};
use zklab_net::links::proxy::extend_environment;
use zklab_net::links::{NamespacePaths, mount_own_proc};

use super::args::exec::ExecArgs;
use crate::context::Context;

const MISSING_PROGRAM_HINT: &str = "`exec` runs a program from this host's PATH. For the commands of \
    zkCli.sh, use `zklab cli n1 ls /`; for a server's state, use `zklab status --wide`";

/// Runs the program and exits with its exit code, or with 128 plus the signal number. Returns only
/// if the program could not be started.
pub(crate) fn run(context: &Context, args: &ExecArgs) -> Result<Exit, LabError> {
    let (program, arguments) = args.command.split_first().expect("clap requires a command");
    // Users of containers expect the server's tools here.
    let explain = |mut error: LabError| {
        if program
            .to_str()
            .is_some_and(|name| !name.contains('/') && on_path(name).is_none())
        {
            let earlier = error.hint.map(|hint| hint + ". ").unwrap_or_default();
            error.hint = Some(earlier + MISSING_PROGRAM_HINT);
        }
        error
    };

    let request = Request::EndpointAccess {
        node: expand_numbers(&args.node),
    };
    let access: EndpointAccess = context.request_supervisor(&request).map_err(explain)?;

    let cannot = || format!("cannot run {}", program.display());
    let mut command = Command::new(program);
    if let Some(paths) = &access.namespaces {
        let has_own_pids = !paths.has_host_pids();
        enter_namespaces(paths, has_own_pids)?;
        if has_own_pids {
            mount_own_proc(&mut command);
        }
    }
    extend_environment(&mut command, &access.environment);

    let status = command
        .args(arguments)
        .env("ZKLAB_NODE", expand_numbers(&args.node))
        .status()
        .doing(cannot)
        .map_err(explain)?;
    let code = status
        .code()
        .unwrap_or_else(|| 128 + status.signal().unwrap_or(0));
    std::process::exit(code);
}

/// Joins the node's namespaces, so that child processes start inside them.
fn enter_namespaces(paths: &NamespacePaths, has_own_pids: bool) -> Result<(), LabError> {
    let spaces = [
        (paths.user.as_ref(), CloneFlags::CLONE_NEWUSER),
        (Some(&paths.net), CloneFlags::CLONE_NEWNET),
        (has_own_pids.then_some(&paths.pid), CloneFlags::CLONE_NEWPID),
    ];

    // Open all files first, because the paths are valid only outside the namespaces.
    let mut files = Vec::new();
    for (path, kind) in spaces {
        if let Some(path) = path {
            let space = File::open(path)
                .doing(|| format!("cannot open {}", path.display()))
                .map_err(|failure| {
                    failure.hint("run this outside the lab, as the user who started the lab")
                })?;
            files.push((space, kind));
        }
    }

    for (space, kind) in files {
        setns(space, kind)
            .doing(|| "cannot enter the node's network namespace".to_owned())
            .map_err(|failure| failure.hint("run this as the user who started the lab"))?;
    }
    Ok(())
}
