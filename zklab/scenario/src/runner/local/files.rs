//! Copies the servers' logs and data to the run directory.

use std::os::unix::fs::MetadataExt;

use zklab_base::error::{ErrorContext, LabError};
use zklab_base::id::NodeId;

use crate::artifacts::{RunDir, copy_tree};
use crate::executor::Executor;
use crate::lab::Lab;

/// Saves each node's server log, without the values of secrets.
pub(super) fn save_server_logs(
    executor: &Executor,
    run_dir: &RunDir,
    nodes: &[NodeId],
) -> Result<(), LabError> {
    let lab = &executor.lab;
    let settings = executor.plan.all_settings();
    for &node in nodes {
        let to = run_dir.file(&node.to_string());
        std::fs::create_dir_all(&to).doing(|| format!("cannot create {}", to.display()))?;

        // A node that was never started has no log. On a full disk, the verdict matters more.
        if lab.node_dir(node).join("server.log").exists() {
            let log = settings.conceal_in_log(&lab.server_log(node));
            let _ = std::fs::write(to.join("log"), log);
        }
    }
    Ok(())
}

/// Saves each node's data directory.
pub(super) fn save_data_dirs(
    lab: &Lab,
    run_dir: &RunDir,
    nodes: &[NodeId],
) -> Result<(), LabError> {
    // Imported data is in directories that only their owner can enter, and reaches added nodes too.
    let is_private = |node: &NodeId| {
        let metadata = lab.node_dir(*node).join("data").metadata();
        metadata.is_ok_and(|metadata| metadata.mode() & 0o777 == 0o700)
    };
    let parent = if nodes.iter().any(is_private) {
        run_dir.create_private_dir()?
    } else {
        run_dir.path().to_owned()
    };

    for node in nodes {
        let to = parent.join(node.to_string()).join("data");
        let copied = copy_tree(&lab.node_dir(*node).join("data"), &to);
        // An existing lab keeps running, so its files can vanish during the copy.
        if lab.is_own() {
            copied?;
        }
    }
    Ok(())
}
