//! The lengths and checksums with which a run directory shows that its evidence is complete.
//!
//! `run.json` holds them, because it is written last and is invalid if it is cut short.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, BufRead, BufReader};
use std::path::Path;

use serde::{Deserialize, Serialize};
use zklab_base::error::{ErrorContext, LabError};
use zklab_base::id::NodeId;

/// The JSON files that are written again after the verdict.
const RESULT_FILES: [&str; 2] = ["run.json", "summary.json"];

/// Length and CRC-32 of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileChecksum {
    length: u64,
    crc32: u32,
}

impl FileChecksum {
    fn of(path: &Path) -> io::Result<Self> {
        let mut file = BufReader::with_capacity(1 << 16, File::open(path)?);
        let mut hasher = crc32fast::Hasher::new();
        let mut length = 0;
        loop {
            let bytes = file.fill_buf()?;
            let count = bytes.len();
            if count == 0 {
                let crc32 = hasher.finalize();
                return Ok(Self { length, crc32 });
            }
            hasher.update(bytes);
            length += count as u64;
            file.consume(count);
        }
    }

    /// Describes how the file at `path` differs from this checksum, as the predicate of a sentence.
    pub(crate) fn describe_difference(self, path: &Path) -> Option<String> {
        match Self::of(path) {
            Ok(found) if found == self => None,
            Ok(found) if found.length < self.length => Some(format!(
                "has only {} of its {} bytes",
                found.length, self.length
            )),
            Ok(_) => Some("has changed since the run".to_owned()),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Some("is missing".to_owned()),
            Err(error) => Some(format!("is unreadable: {error}")),
        }
    }
}

/// Returns the checksums of the records and the server logs in `dir`, by their relative paths. The
/// other files may change: the user edits the scenario, and reports are written again.
pub(crate) fn of_evidence(dir: &Path) -> Result<BTreeMap<String, FileChecksum>, LabError> {
    let context = || format!("cannot read {}", dir.display());
    let mut checksums = BTreeMap::new();
    for entry in fs::read_dir(dir).doing(context)? {
        let mut name = entry.doing(context)?.file_name().display().to_string();
        let extension = name.rsplit_once('.').map(|(_, extension)| extension);
        if name.parse::<NodeId>().is_ok() {
            name.push_str("/log");
        } else if RESULT_FILES.contains(&&*name) || !matches!(extension, Some("json" | "ndjson")) {
            continue;
        }

        // A node that never ran has no log.
        let path = dir.join(&name);
        if path.is_file() {
            checksums.insert(name, FileChecksum::of(&path).doing(context)?);
        }
    }
    Ok(checksums)
}
