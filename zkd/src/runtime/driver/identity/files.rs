//! The `identity` files, which record who wrote a data directory, and the checks at startup that
//! keep a server from using the wrong or an incomplete one.
//!
//! | copy | read for |
//! |---|---|
//! | in `dataDir` | the server, and the ensemble. It stays behind when `version-2` is copied. |
//! | in `dataDir/version-2` | the ensemble again, and where the transaction logs were |
//! | in a separate `dataLogDir/version-2` | its presence and generation: the directory is the one that was used last |
//!
//! The ensemble id applies only while the first two agree. After a restore, or with a `version-2`
//! from elsewhere, the server has no id until it serves again.
//!
//! Invariant: a file that is missing, unreadable or unwritable never stops a server.

use std::fs::{self, File};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use tracing::warn;

use crate::config::Config;
use crate::runtime::driver::dynamic_config::write_atomically;
use crate::runtime::net::is_ensemble_id;
use crate::storage::{DiskFile, IDENTITY_FILE, StorageError};

const VERSION_DIR: &str = "version-2";
/// Maximum number of entries of one directory that are examined in the search for a database.
const SEARCHED_ENTRIES_MAX: usize = 64;

/// Contents of an `identity` file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct IdentityRecord {
    /// The server's id; `None` for a standalone server.
    server: Option<i64>,
    ensemble: Option<String>,
    /// `NAMESPACE/NAME`, if the server ran as a pod.
    stateful_set: Option<String>,
    /// `dataLogDir`, if it is not `dataDir`.
    log_dir: Option<String>,
    /// How often the server has replaced a lost `dataLogDir`.
    #[serde(default)]
    log_generation: u64,
    /// The file system's id of `dataDir/version-2`, which differs for a copy.
    directory: Option<u64>,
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
}

/// The identity that a server's data directories are to record.
#[derive(Clone, Debug)]
pub(in crate::runtime) struct IdentityFiles {
    data_dir: PathBuf,
    separate_log_dir: Option<PathBuf>,
    record: IdentityRecord,
    /// The id that the server had before its `version-2` directory was replaced.
    former_id: Option<String>,
    /// True while the files must keep showing that the data are not this server's whole history.
    is_outdated: bool,
}

impl IdentityFiles {
    /// Reads and updates the files. Call this with the directories locked, before recovery.
    ///
    /// # Errors
    /// If a standalone server has lost its transaction logs or would start empty beside a database.
    pub(in crate::runtime) fn open(
        config: &Config,
        stateful_set: Option<String>,
    ) -> Result<Self, StorageError> {
        reject_database_elsewhere(config)?;
        let snap_dir = config.data_dir.join(VERSION_DIR);
        let log_dir = Some(config.data_log_dir.join(VERSION_DIR))
            .filter(|dir| !crate::storage::disk::is_same_directory(dir, &snap_dir));
        // Files that have outlived their database describe nothing.
        let has_data = has_file(&snap_dir, "snapshot.");
        let read = |dir: &Path| has_data.then(|| IdentityRecord::read(dir)).flatten();
        let outer = read(&config.data_dir).unwrap_or_default();
        let inner = read(&snap_dir).unwrap_or_default();
        let log_copy = log_dir.as_deref().and_then(read).unwrap_or_default();
        let directory = File::open(&snap_dir).and_then(|dir| dir.identity()).ok();
        let mut files = Self {
            record: IdentityRecord {
                server: config.my_id.map(|id| id.0),
                ensemble: (inner.ensemble.clone()).filter(|_| inner.ensemble == outer.ensemble),
                stateful_set,
                log_dir: (log_dir.is_some()).then(|| config.data_log_dir.display().to_string()),
                log_generation: inner.log_generation.max(log_copy.log_generation),
                directory,
            },
            data_dir: config.data_dir.clone(),
            separate_log_dir: log_dir,
            former_id: outer.ensemble.clone(),
            is_outdated: false,
        };
        let lost_logs = has_data.then(|| files.find_lost_logs(&inner)).flatten();
        let lost_logs = lost_logs.or_else(|| find_replaced_logs(&log_copy, [&inner, &outer]));
        files.record.log_generation += u64::from(lost_logs.is_some());
        if let Some(what) = lost_logs.or_else(|| files.find_other_owner(&outer)) {
            files.distrust(config, what)?;
        }
        let is_needed = config.my_id.is_some() || files.record.log_dir != inner.log_dir;
        if !files.is_outdated && (is_needed || files.separate_log_dir.is_some()) {
            files.store_or_warn();
        }
        Ok(files)
    }

    /// Describes the loss if the database had its transaction logs in a directory that is gone.
    fn find_lost_logs(&self, inner: &IdentityRecord) -> Option<String> {
        let snap_dir = self.data_dir.join(VERSION_DIR);
        let separate = self.separate_log_dir.as_deref();
        let log_dir = separate.unwrap_or(&snap_dir);
        if has_file(log_dir, "log.") || separate.is_some_and(|dir| has_file(dir, IDENTITY_FILE)) {
            return None;
        }
        let Some(earlier) = &inner.log_dir else {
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

    /// Describes the other server that wrote the data. A copy that the operator has given a `myid`
    /// seeds a new server, and counts as this server's.
    fn find_other_owner(&self, outer: &IdentityRecord) -> Option<String> {
        let (owner, me) = outer.server.zip(self.record.server)?;
        let is_seed =
            outer.directory != self.record.directory && self.data_dir.join("myid").exists();
        (owner != me && !is_seed).then(|| {
            format!(
                "server {owner} wrote these data, but this is server {me}; check the volume and \
                 myid"
            )
        })
    }

    fn distrust(&mut self, config: &Config, what: String) -> Result<(), StorageError> {
        const OVERRIDE: &str = "start once with history.trust.damaged=true";
        let path = self.data_dir.clone();
        if config.history_trust_damaged {
            warn!(
                "{}: {what}. Using the data because of history.trust.damaged=true; remove that \
                 setting again",
                path.display()
            );
        } else if config.my_id.is_some() {
            self.is_outdated = true;
            warn!(
                "{}: {what}. This server will not vote until it has copied its leader's data (to \
                 use the data as they are, {OVERRIDE})",
                path.display()
            );
        } else {
            let what = format!("{what}, or {OVERRIDE} to serve the remaining data");
            return Err(StorageError::Layout { path, what });
        }
        Ok(())
    }

    /// Returns true if the server must copy its leader's data before it votes.
    pub(in crate::runtime) fn is_outdated(&self) -> bool {
        self.is_outdated
    }

    pub(super) fn take_is_outdated(&mut self) -> bool {
        std::mem::take(&mut self.is_outdated)
    }

    pub(in crate::runtime) fn ensemble_id(&self) -> Option<&str> {
        self.record.ensemble.as_deref()
    }

    /// Returns the id to continue with, so that a restore does not lock out the other servers.
    pub(super) fn former_id(&self) -> Option<&str> {
        self.former_id.as_deref()
    }

    /// Takes a learner's former id, if this server has none of its own.
    pub(super) fn offer_former_id(&mut self, id: Option<String>) {
        self.former_id = self.former_id.take().or(id);
    }

    pub(super) fn set_ensemble_id(&mut self, id: String) {
        self.record.ensemble = Some(id);
    }

    /// Writes the copies that have changed. The order leaves no false alarm after a crash.
    pub(super) fn store_or_warn(&self) {
        let outer = IdentityRecord {
            ensemble: self.ensemble_id().or(self.former_id()).map(str::to_owned),
            ..self.record.clone()
        };
        let snap_dir = self.data_dir.join(VERSION_DIR);
        let log_copy = self.separate_log_dir.iter().map(|dir| (dir, &self.record));
        for (dir, record) in log_copy.chain([(&self.data_dir, &outer), (&snap_dir, &self.record)]) {
            let path = dir.join(IDENTITY_FILE);
            let text = serde_json::to_string(record).expect("strings can be serialized") + "\n";
            if fs::read_to_string(&path).is_ok_and(|stored| stored == text) {
                continue;
            }
            if let Err(error) = write_atomically(&path, &text, None) {
                return warn!(%error, "failed to write {}; continuing without it", path.display());
            }
        }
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

/// Fails if the server has no database, but there is one in the wrong place on its volume.
///
/// A server that has run here before was wiped on purpose, and only logs what it found.
pub(in crate::runtime) fn reject_database_elsewhere(config: &Config) -> Result<(), StorageError> {
    let (data, logs) = (&config.data_dir, &config.data_log_dir);
    let expected = data.join(VERSION_DIR);
    if has_file(&expected, "snapshot.") || has_file(&logs.join(VERSION_DIR), "log.") {
        return Ok(());
    }
    let children = subdirectories(data);
    let grandchildren = children.iter().flat_map(|dir| subdirectories(dir));
    let nested = children.iter().cloned().chain(grandchildren);
    let mut candidates = std::iter::once(data.clone()).chain(nested.map(|it| it.join(VERSION_DIR)));
    let Some(path) = candidates.find(|dir| has_file(dir, "snapshot.")) else {
        return Ok(());
    };
    let what = format!(
        "found a database here, but none in {}. Move the files there or correct dataDir",
        expected.display()
    );
    let markers = [IDENTITY_FILE, "initialize"];
    if markers.iter().any(|name| data.join(name).exists()) {
        warn!("{}: {what}, unless it is obsolete", path.display());
        return Ok(());
    }
    let what =
        format!("{what}; to start without these data, create a file `initialize` in dataDir");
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
