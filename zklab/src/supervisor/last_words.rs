//! Keeps the server logs of a lab that failed to start.
//!
//! The lab's own files are removed with it. The copies stay next to the root directory until a lab
//! with the same name is created.

use std::fs;
use std::path::{Path, PathBuf};

use super::Lab;

/// Copies the non-empty server logs, with each node's `zoo.cfg`, and returns their directory.
/// Returns `None` if there are none or the copy fails.
pub(super) fn keep(lab: &Lab) -> Option<PathBuf> {
    let spec = &lab.ensemble.spec;
    let nodes = lab.ensemble.nodes();
    let mut spoke = nodes
        .iter()
        .filter(|node| is_more_than_nothing(&node.log_file()))
        .peekable();
    spoke.peek()?;
    if spec.keep_data {
        return Some(spec.data_dir.clone());
    }
    let place = lab.root.last_words(&spec.name).ok()?;
    for node in spoke {
        let dir = place.join(node.id.to_string());
        fs::create_dir_all(&dir).ok()?;
        for file in [node.log_file(), node.config_file()] {
            fs::copy(&file, dir.join(file.file_name()?)).ok()?;
        }
    }
    Some(place)
}

fn is_more_than_nothing(file: &Path) -> bool {
    file.metadata().is_ok_and(|meta| meta.len() > 0)
}
