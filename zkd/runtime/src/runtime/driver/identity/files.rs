//! The `identity` files, which record who wrote a data directory.
//!
//! | copy | purpose |
//! |---|---|
//! | in `dataDir/version-2` | travels with the data |
//! | in `dataDir` | names the server, and stands in after a purge or a restore |
//! | in a separate `dataLogDir/version-2` | shows that the directory is the one that was used last |
//!
//! Invariant: a file that is unreadable or unwritable never stops a server.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use serde::{Deserialize, Serialize};
use zkd_proto::log::warn;

use crate::config::Config;
use crate::data_state::{DataReason, DataReport, are_different_ids};
use crate::ids::Zxid;
use crate::runtime::driver::dynamic_config::write_atomically;
use crate::runtime::net::is_ensemble_id;
use crate::storage::disk::is_same_directory;
use crate::storage::{IDENTITY_FILE, StorageError};

const VERSION_DIR: &str = "version-2";
/// Maximum number of entries of one directory that are examined in the search for a database.
const SEARCHED_ENTRIES_MAX: usize = 64;

/// Contents of an `identity` file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::runtime) struct IdentityRecord {
    /// The server's id; `None` for a standalone server.
    pub server: Option<i64>,
    pub ensemble: Option<String>,
    /// The id that the operator has given up, until the new ensemble has its own.
    pub left_ensemble: Option<String>,
    /// `NAMESPACE/NAME`, if the server ran as a pod.
    pub stateful_set: Option<String>,
    /// `dataLogDir`, if it is not `dataDir`.
    log_dir: Option<String>,
    /// How often the server has replaced a lost `dataLogDir`.
    #[serde(default)]
    log_generation: u64,
    /// Zxid and digest of the tree when the server began to run standalone.
    pub standalone_since: Option<(i64, i64)>,
    /// The last zxid of a history that was in conflict with a leader's.
    pub conflict_at: Option<i64>,
    /// The last zxid of a stopped server, if a snapshot reaches it.
    pub stopped_at: Option<i64>,
}

impl IdentityRecord {
    fn read(dir: &Path) -> Option<Self> {
        let path = dir.join(IDENTITY_FILE);
        let record = serde_json::from_slice::<Self>(&fs::read(&path).ok()?).ok();
        let record = record.filter(|it| it.ensemble.as_deref().is_none_or(is_ensemble_id));
        if record.is_none() {
            warn!("ignoring {}: invalid contents", path.display());
        }
        record
    }

    fn store(&self, path: PathBuf) -> Result<(), StorageError> {
        let text = serde_json::to_string(self).expect("strings can be serialized") + "\n";
        if fs::read_to_string(&path).is_ok_and(|stored| stored == text) {
            let _ = File::open(&path).and_then(|file| file.set_modified(SystemTime::now()));
            return Ok(());
        }
        write_atomically(&path, &text, None).map_err(|source| StorageError::Io {
            action: "write",
            path,
            source,
        })
    }
}

/// The identity files as a server found them, and what they are to record.
#[derive(Debug)]
pub(in crate::runtime) struct IdentityFiles {
    pub record: IdentityRecord,
    data_dir: PathBuf,
    separate_log_dir: Option<PathBuf>,
    inner: IdentityRecord,
    outer: IdentityRecord,
    log_copy: IdentityRecord,
    /// True if there are snapshots, but the log directory has never been used.
    lacks_logs: bool,
}

impl IdentityFiles {
    /// Reads the files. Call this before recovery, which may create a database.
    pub(in crate::runtime) fn read(config: &Config) -> Self {
        let snap_dir = config.data_dir.join(VERSION_DIR);
        let log_dir = config.data_log_dir.join(VERSION_DIR);
        let is_separate = !is_same_directory(&snap_dir, &log_dir);
        // Files that have outlived their database describe nothing.
        let has_logs = has_file(&log_dir, "log.");
        let has_data = has_logs || has_file(&snap_dir, "snapshot.");
        let read = |dir: &Path| has_data.then(|| IdentityRecord::read(dir)).flatten();
        let (inner, outer) = (read(&snap_dir), read(&config.data_dir).unwrap_or_default());
        let log_copy = is_separate
            .then(|| read(&log_dir))
            .flatten()
            .unwrap_or_default();
        let lacks_logs =
            has_data && !has_logs && !(is_separate && has_file(&log_dir, IDENTITY_FILE));
        let stored = inner.clone().unwrap_or_else(|| outer.clone());
        let inner = inner.unwrap_or_default();
        let is_new_log_dir = lacks_logs && inner.log_dir.is_some()
            || find_replaced_logs(&log_copy, [&inner, &outer]).is_some();
        let server = config.my_id.map(|id| id.0);
        let copies = [&inner, &outer, &log_copy];
        let mut ids = copies.iter().flat_map(|it| &it.ensemble);
        let record = IdentityRecord {
            server,
            ensemble: ids
                .find(|id| Some(*id) != stored.left_ensemble.as_ref())
                .cloned(),
            log_dir: is_separate.then(|| config.data_log_dir.display().to_string()),
            log_generation: inner.log_generation.max(log_copy.log_generation)
                + u64::from(is_new_log_dir),
            // An operator who copies the data to other servers has chosen it.
            conflict_at: stored.conflict_at.filter(|_| stored.server == server),
            stopped_at: None,
            ..stored
        };
        Self {
            record,
            data_dir: config.data_dir.clone(),
            separate_log_dir: is_separate.then_some(log_dir),
            inner,
            outer,
            log_copy,
            lacks_logs,
        }
    }

    /// Returns what the files show to be wrong with a database that ends at `last`.
    pub(in crate::runtime) fn findings(
        &self,
        last: Zxid,
        has_joined: bool,
    ) -> Vec<(DataReason, String)> {
        let replaced_logs = find_replaced_logs(&self.log_copy, [&self.inner, &self.outer]);
        let has_history = has_joined || last > Zxid::ZERO;
        let conflict = "the last leader had different client writes than this server";
        let findings = [
            (DataReason::MixedIds, self.find_mixed_ids()),
            (
                DataReason::LostLogDir,
                self.find_lost_logs(last).or(replaced_logs),
            ),
            (
                DataReason::OtherServer,
                self.find_other_owner().filter(|_| has_history),
            ),
            (
                DataReason::OtherHistory,
                (self.record.conflict_at == Some(last.0)).then(|| conflict.to_owned()),
            ),
        ];
        let located = |(reason, what): (_, Option<String>)| {
            Some((reason, format!("{}: {}", self.data_dir.display(), what?)))
        };
        findings.into_iter().filter_map(located).collect()
    }

    fn find_mixed_ids(&self) -> Option<String> {
        let own = self.record.ensemble.as_ref();
        // A standalone server's `dataDir` stands for no second history.
        let outer = self.record.server.and(self.outer.ensemble.as_ref());
        let mut copies = [
            ("dataDir", outer),
            ("dataLogDir", self.log_copy.ensemble.as_ref()),
        ]
        .into_iter();
        let (key, other) = copies.find(|(_, other)| are_different_ids(own, *other))?;
        Some(format!(
            "the snapshots belong to the ensemble {}, but {key} was last used by the ensemble {}",
            own?, other?
        ))
    }

    /// Describes the loss if the database had its transaction logs in a directory that is gone.
    fn find_lost_logs(&self, last: Zxid) -> Option<String> {
        if !self.lacks_logs || self.inner.stopped_at.is_some_and(|zxid| zxid <= last.0) {
            return None;
        }
        let snap_dir = self.data_dir.join(VERSION_DIR);
        let separate = self.separate_log_dir.as_deref();
        let log_dir = separate.unwrap_or(&snap_dir);
        let Some(earlier) = &self.inner.log_dir else {
            if !has_file(&snap_dir, "backup.")
                && !has_file(&snap_dir, IDENTITY_FILE)
                && separate.is_some()
            {
                warn!(
                    "{} has snapshots, but {} has no transaction logs. If this server has had \
                     clients, their latest writes are missing; check dataLogDir",
                    snap_dir.display(),
                    log_dir.display()
                );
            }
            return None;
        };
        Some(format!(
            "the transaction logs of this database were in dataLogDir {earlier}, but {} is empty; \
             mount that volume or correct dataLogDir",
            log_dir.display()
        ))
    }

    /// Describes the other server that wrote the data, unless a `myid` file assigns it to this one.
    fn find_other_owner(&self) -> Option<String> {
        let (owner, me) = self.outer.server.zip(self.record.server)?;
        let myid = fs::read_to_string(self.data_dir.join("myid")).unwrap_or_default();
        (owner != me && myid.trim().parse() != Ok(me)).then(|| {
            format!("server {owner} wrote these data, but this is server {me}; check the volume")
        })
    }

    /// Returns false for a standalone server with one directory that was never part of an ensemble.
    pub(in crate::runtime) fn has_anything_to_record(&self) -> bool {
        [&self.record, &self.inner, &self.outer]
            .iter()
            .any(|it| **it != IdentityRecord::default())
    }

    /// Returns the paths of the copies, in an order that leaves no false alarm after a crash.
    fn paths(&self) -> impl Iterator<Item = PathBuf> {
        let others = [self.data_dir.clone(), self.data_dir.join(VERSION_DIR)];
        self.separate_log_dir
            .clone()
            .into_iter()
            .chain(others)
            .map(|dir| dir.join(IDENTITY_FILE))
    }

    pub(super) fn is_any_missing(&self) -> bool {
        self.paths().any(|path| !path.exists())
    }

    /// Writes the copies that have changed, and renews the time of the others for purges by age.
    pub(in crate::runtime) fn store(&self) -> Result<(), StorageError> {
        self.paths().try_for_each(|path| self.record.store(path))
    }

    /// Records that the server is empty on purpose, and belongs to no ensemble.
    pub(in crate::runtime) fn store_as_empty(self) -> Result<(), StorageError> {
        let record = IdentityRecord {
            stateful_set: self.record.stateful_set,
            ..IdentityRecord::default()
        };
        record.store(self.data_dir.join(IDENTITY_FILE))
    }
}

/// Describes the loss if `dataLogDir` is one that its server has since replaced, such as a volume
/// that was not mounted during the last run.
fn find_replaced_logs(log_copy: &IdentityRecord, others: [&IdentityRecord; 2]) -> Option<String> {
    let dir = log_copy.log_dir.as_ref()?;
    let is_newer = |other: &IdentityRecord| {
        other.server == log_copy.server && other.log_generation > log_copy.log_generation
    };
    others.into_iter().all(is_newer).then(|| {
        format!(
            "the server has run without the volume that is now at dataLogDir {dir}, so the latest \
             transaction logs are elsewhere; check the mounts"
        )
    })
}

/// Returns true if the last server on `data_dir` ran with `--kubernetes`.
pub(in crate::runtime) fn is_volume_of_a_pod(data_dir: &Path) -> bool {
    IdentityRecord::read(data_dir).is_some_and(|record| record.stateful_set.is_some())
}

/// Returns the directory of a database in the wrong place on the volume, if the server has none.
///
/// A server that has run here before was wiped on purpose, and only logs what it found.
pub(in crate::runtime) fn find_database_elsewhere(config: &Config) -> Option<PathBuf> {
    let (data, logs) = (&config.data_dir, &config.data_log_dir);
    let expected = data.join(VERSION_DIR);
    if has_file(&expected, "snapshot.") || has_file(&logs.join(VERSION_DIR), "log.") {
        return None;
    }
    let children = subdirectories(data);
    let grandchildren = children.iter().flat_map(|dir| subdirectories(dir));
    let nested = children.iter().cloned().chain(grandchildren);
    let mut candidates = std::iter::once(data.clone()).chain(nested.map(|it| it.join(VERSION_DIR)));
    let path = candidates.find(|dir| has_file(dir, "snapshot."))?;
    if [IDENTITY_FILE, "initialize"]
        .iter()
        .any(|name| data.join(name).exists())
    {
        warn!(
            "{}: found a database here, but none in {}; ignoring it",
            path.display(),
            expected.display()
        );
        return None;
    }
    Some(path)
}

/// Fails if the server would start empty beside a database.
pub(in crate::runtime) fn reject_database_elsewhere(config: &Config) -> Result<(), StorageError> {
    let Some(path) = find_database_elsewhere(config) else {
        return Ok(());
    };
    let expected = config.data_dir.join(VERSION_DIR);
    let report = DataReport {
        reason: DataReason::NoDatabase,
        is_fatal: true,
        ..DataReport::default()
    };
    let what = format!(
        "found a database here, but none in {}; check dataDir. {report}",
        expected.display()
    );
    Err(StorageError::Layout { path, what })
}

fn subdirectories(dir: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    let paths = entries.take(SEARCHED_ENTRIES_MAX).map(|entry| entry.path());
    paths.filter(|path| path.is_dir()).collect()
}

/// Returns true if `dir` has a complete file whose name starts with `prefix`.
fn has_file(dir: &Path, prefix: &str) -> bool {
    let mut entries = fs::read_dir(dir).into_iter().flatten().flatten();
    entries.any(|entry| {
        let name = entry.file_name();
        let name = name.to_string_lossy();
        name.starts_with(prefix) && !name.ends_with(".tmp")
    })
}
