//! Finds the files of a server's data directory by their kind.

use std::fs;
use std::io::{self, Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

/// Prefix of the directories into which zkd moves the files that it no longer uses.
const DISCARDED_PREFIX: &str = "discarded.";

/// Length of a transaction log's header: magic number, version and database id.
pub(super) const LOG_HEADER_BYTES: usize = 16;
/// Size of a disk block, in bytes.
pub(super) const BLOCK_BYTES: usize = 4096;
/// A block that was never written.
pub(super) const ZERO_BLOCK: [u8; BLOCK_BYTES] = [0; BLOCK_BYTES];

/// Kind of file in a server's data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum DataFile {
    /// The newest transaction log.
    Log,
    /// A transaction log other than the newest.
    OlderLog,
    /// The newest snapshot.
    Snapshot,
    /// A snapshot other than the newest.
    OlderSnapshot,
    /// The file `acceptedEpoch`.
    AcceptedEpoch,
    /// The file `currentEpoch`.
    CurrentEpoch,
    /// zkd's newest sync marker.
    SyncMarker,
    /// zkd's file `identity`.
    Identity,
    /// zkd's file `floor`.
    Floor,
    /// A file of any of the other kinds.
    Any,
}

impl DataFile {
    /// All kinds, in the order in which messages list them.
    pub const ALL: [Self; 10] = [
        Self::Log,
        Self::OlderLog,
        Self::Snapshot,
        Self::OlderSnapshot,
        Self::AcceptedEpoch,
        Self::CurrentEpoch,
        Self::SyncMarker,
        Self::Identity,
        Self::Floor,
        Self::Any,
    ];

    /// Returns the kind's name in commands and steps.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Log => "log",
            Self::OlderLog => "older-log",
            Self::Snapshot => "snapshot",
            Self::OlderSnapshot => "older-snapshot",
            Self::AcceptedEpoch => "accepted-epoch",
            Self::CurrentEpoch => "current-epoch",
            Self::SyncMarker => "sync-marker",
            Self::Identity => "identity",
            Self::Floor => "floor",
            Self::Any => "any",
        }
    }

    /// Returns the kind with this name.
    #[must_use]
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| kind.name() == name)
    }

    /// Returns the files of this kind among `paths`, oldest first. Logs and snapshots that have no
    /// contents yet do not count.
    pub(super) fn select(self, paths: &[PathBuf]) -> Vec<PathBuf> {
        let named = |name: &str| {
            paths
                .iter()
                .filter(|path| path.ends_with(name))
                .cloned()
                .collect()
        };
        let newest = |prefix| Vec::from_iter(numbered(paths, prefix).pop());
        let older = |prefix| {
            let mut files = numbered(paths, prefix);
            files.pop();
            files
        };

        match self {
            Self::Log => newest("log."),
            Self::OlderLog => older("log."),
            Self::Snapshot => newest("snapshot."),
            Self::OlderSnapshot => older("snapshot."),
            Self::AcceptedEpoch => named("acceptedEpoch"),
            Self::CurrentEpoch => named("currentEpoch"),
            Self::SyncMarker => newest("synced."),
            Self::Identity => named("identity"),
            Self::Floor => named("floor"),
            Self::Any => self
                .concrete_kinds()
                .iter()
                .flat_map(|kind| kind.select(paths))
                .collect(),
        }
    }

    /// Returns the kinds that this one stands for: itself, or all others for [`Self::Any`].
    pub(super) fn concrete_kinds(self) -> Vec<Self> {
        match self {
            Self::Any => Vec::from_iter(Self::ALL.into_iter().filter(|kind| *kind != Self::Any)),
            _ => vec![self],
        }
    }
}

/// Returns the files that are named by `prefix` and a zxid, and are not blank, in zxid order.
fn numbered(paths: &[PathBuf], prefix: &str) -> Vec<PathBuf> {
    let zxid_of = |path: &Path| {
        let suffix = path.file_name()?.to_str()?.strip_prefix(prefix)?;
        u64::from_str_radix(suffix.split('.').next()?, 16).ok()
    };

    let mut files = Vec::from_iter(paths.iter().filter(|path| zxid_of(path).is_some()).cloned());
    files.retain(|path| !is_blank(path));
    files.sort_by_key(|path| zxid_of(path));
    files
}

/// Returns true if a file has only zeros, apart from a log's header. A file that cannot be read is
/// not blank, so that its error is reported when it is damaged.
fn is_blank(path: &Path) -> bool {
    let Ok(mut file) = fs::File::open(path) else {
        return false;
    };
    let is_log = path
        .file_name()
        .is_some_and(|name| name.to_string_lossy().starts_with("log."));
    if is_log && file.seek(SeekFrom::Start(LOG_HEADER_BYTES as u64)).is_err() {
        return false;
    }

    let mut block = ZERO_BLOCK;
    loop {
        match file.read(&mut block) {
            Ok(0) => return true,
            Ok(_) if block == ZERO_BLOCK => {}
            _ => return false,
        }
    }
}

/// Returns the files below `root` in the order of their paths, without temporary and discarded
/// ones.
pub(super) fn list(root: &Path) -> io::Result<Vec<PathBuf>> {
    let mut paths = Vec::new();
    for entry in fs::read_dir(root)? {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        if name.starts_with(DISCARDED_PREFIX) || name.ends_with(".tmp") {
            continue;
        }

        if entry.path().is_dir() {
            paths.extend(list(&entry.path())?);
        } else {
            paths.push(entry.path());
        }
    }
    paths.sort();
    Ok(paths)
}
