//! `zklab check --servers`: checks a history against the state that each server has now.

use std::fs::File;
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::time::Duration;

use zkd_proto::prng::Prng;
use zklab_base::clock::{ms, now_us};
use zklab_base::error::{ErrorContext as _, Exit, LabError};
use zklab_check::history::History;
use zklab_check::{Rule, check_history};
use zklab_ensemble::load::SubtreeClient;

use super::external::{ExternalEnsemble, ExternalServer};
use super::load::client_runtime;
use super::output;
use crate::args::external::ExternalArgs;
use crate::context::Context;

/// Longest session timeout that a server grants by default. The sessions of a killed workload may
/// keep their ephemerals for this long.
const SESSION_TIMEOUT_MAX: Duration = Duration::from_secs(40);

/// Checks `history`, which was read from `path`, against every server. A server that cannot be
/// read makes the result inconclusive, unless another has a violation.
pub(crate) fn run(
    context: &Context,
    servers: &str,
    args: &ExternalArgs,
    path: &Path,
    history: &History,
    rules: &[Rule],
) -> Result<Exit, LabError> {
    let runtime = client_runtime()?;
    let ensemble = runtime.block_on(ExternalEnsemble::connect(servers, args))?;
    let root = &history.root;
    let chroot = &ensemble.credentials_and_tls.chroot;
    if !root.starts_with(&format!("{chroot}/")) {
        let cause = format!("the workload's znodes are under {root}, outside the chroot {chroot}");
        return Err(LabError::usage(cause).hint("use the connect string of `zklab load`"));
    }

    let was_deleted = history.end.is_some() && !were_znodes_kept(path)?;
    let mut problems: Vec<String> = ensemble.errors().collect();
    let mut is_clean = true;
    for server in ensemble
        .servers
        .iter()
        .filter(|server| server.error.is_none())
    {
        let start_us = now_us();
        let read = history_with_final_state(&ensemble, server, history, was_deleted);
        match runtime.block_on(read) {
            Ok((current, note)) => {
                let mut verdict = check_history(&current, rules);
                verdict.notes.extend(note);
                let name = format!("{} on {}", path.display(), server.name);
                let took = ms(now_us() - start_us);
                output::print_verdict(&context.out, &name, current.ops.len(), took, &verdict);
                is_clean &= verdict.is_clean();
            }
            Err(cause) => problems.push(format!("{}: {cause}", server.name)),
        }
    }

    if !is_clean {
        if history.is_cut_off() && check_history(history, rules).is_clean() {
            let cause = format!(
                "{} may lack the last writes of a killed workload, so zklab cannot tell which of \
                 these violations are real",
                path.display()
            );
            return Err(LabError::new(Exit::Inconclusive, cause));
        }
        return Ok(Exit::Bug);
    }

    if problems.is_empty() {
        return Ok(Exit::Ok);
    }
    let cause = format!("not every server was checked: {}", problems.join("; "));
    Err(LabError::new(Exit::Inconclusive, cause))
}

/// Returns the history with the final state that `server` has now, and a note for the verdict.
async fn history_with_final_state(
    ensemble: &ExternalEnsemble,
    server: &ExternalServer,
    history: &History,
    was_deleted: bool,
) -> Result<(History, Option<String>), String> {
    let root = &history.root;
    let mut client = SubtreeClient::new(
        &server.addresses,
        &ensemble.credentials_and_tls,
        Prng::new(now_us()),
    );

    let mut current = history.clone();
    let exists = client.root_exists(root).await;
    if exists.is_some() && !was_deleted {
        current.finals.clear();
        current.end = None;
        // Only operations can be rejected by `push`.
        let read = client.read_final_state(root, SESSION_TIMEOUT_MAX, |line, details| {
            let _ = current.push_with(line, details);
        });
        read.await;
    }
    client.close().await;

    let note = match (exists.filter(|_| current.end.is_some()), was_deleted) {
        (None, _) => return Err(format!("failed to read {root}")),
        (Some(true), true) => return Err(format!("{root} exists, but `load` was to delete it")),
        (Some(true), false) => None,
        (Some(false), true) => Some(format!(
            "`load` deleted {root}, so this server was only checked for its absence; to check the \
             server's data, run `load` with --keep"
        )),
        (Some(false), false) => Some(format!(
            "{root} does not exist on this server; the violations do not apply if you deleted it, \
             or if the workload ran on another ensemble"
        )),
    };
    Ok((current, note))
}

/// Returns true unless the history's header shows that the workload was to delete its znodes.
fn were_znodes_kept(path: &Path) -> Result<bool, LabError> {
    let file = if path.is_dir() {
        path.join("history.ndjson")
    } else {
        path.to_owned()
    };
    let mut line = String::new();
    File::open(&file)
        .and_then(|file| BufReader::new(file).read_line(&mut line))
        .doing(|| format!("cannot read {}", file.display()))?;
    let header: serde_json::Value = serde_json::from_str(&line).unwrap_or_default();
    Ok(header["keep"] != false)
}
