//! Keeps the server logs of a lab that failed to start.
//!
//! The lab's own files are removed with it. The copies stay next to the root directory until a lab
//! with the same name is created.

use std::fs;
use std::path::{Path, PathBuf};

use super::lab::Lab;

/// Copies the non-empty server logs, with each node's `zoo.cfg`, and returns their directory.
/// Returns `None` if there are none or the copy fails.
pub(super) fn save_startup_logs(lab: &Lab) -> Option<PathBuf> {
    let spec = &lab.ensemble.spec;
    let nodes = lab.ensemble.nodes();
    let mut with_logs = nodes
        .iter()
        .filter(|node| is_non_empty(&node.log_file()))
        .peekable();
    with_logs.peek()?;
    if spec.keep_data {
        return Some(spec.data_dir.clone());
    }
    let logs_dir = lab.root.startup_logs_dir(&spec.name).ok()?;
    for node in with_logs {
        let dir = logs_dir.join(node.id.to_string());
        fs::create_dir_all(&dir).ok()?;
        for file in [node.log_file(), node.config_file()] {
            fs::copy(&file, dir.join(file.file_name()?)).ok()?;
        }
    }
    Some(logs_dir)
}

fn is_non_empty(file: &Path) -> bool {
    file.metadata().is_ok_and(|meta| meta.len() > 0)
}
