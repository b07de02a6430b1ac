//! Starts and stops a server's database, for the runtime and the simulator alike.
//!
//! [`Database::open`] collects the facts for [`zkd_state::data_state`], and acts on its verdict.
//! [`Upkeep`] decides on the snapshots of the running server, and [`IdentityFiles`] records who
//! wrote the directories. Threads and timers belong to the driver.

pub mod checked_json;
mod identity_files;
pub mod restore;
mod set_aside;
mod upkeep;

use std::io::ErrorKind;

use zkd_proto::ids::{Epoch, ServerId, Zxid};
use zkd_proto::log;
use zkd_state::data_state::{
    ClientWrites, DataReason, DataReport, DataStatus, ProtectedData, StartFacts, VoterRecord,
    has_no_client_changes,
};
use zkd_state::tree::DataTree;

pub use self::identity_files::{
    IdentityFiles, IdentityRecord, remove_roster, restored_ensemble_id,
};
pub use self::set_aside::{SetAside, replace_database};
pub use self::upkeep::{
    COMMIT_WAIT_MAX_MS, FILE_CHECK_INTERVAL_MS, SNAPSHOT_RETRY_MS, SnapshotActivity, SnapshotPlan,
    Upkeep,
};
use crate::storage::salvage::{self, ReadMode};
use crate::storage::{
    Dir, Disk, IntegrityError, RecoveredData, RecoveryNote, Storage, StorageError, StorageOptions,
    purge,
};

/// The directories of one server.
#[derive(Clone, Debug)]
pub struct DataDirs<D> {
    /// The two `version-2` directories.
    pub disk: D,
    /// `dataDir` and `dataLogDir` themselves.
    pub parents: D,
    /// The path of `dataLogDir`, if it is not `dataDir`.
    pub separate_log_dir: Option<String>,
}

/// The part of a server's configuration that decides how it opens its database.
#[derive(Clone, Debug, Default)]
pub struct StartSettings {
    /// The options of the storage, which also show whether the server is an ensemble member.
    pub storage: StorageOptions,
    /// The server's id; `None` for a standalone server.
    pub my_id: Option<ServerId>,
    /// True if a `myid` file in `dataDir` has that id.
    pub is_id_in_data_dir: bool,
    /// `NAMESPACE/NAME`, if the server runs as a pod.
    pub stateful_set: Option<String>,
    /// `history.trust.damaged`.
    pub trusts_damaged: bool,
    /// True if `dataLogDir` is the container image's second volume, which many Compose files do not
    /// keep.
    pub has_disposable_logs: bool,
    /// `autopurge.snapRetainCount`, unless the operator has turned purging off.
    pub retained_snapshots: Option<usize>,
}

/// Reason why a server does not start.
#[derive(Debug)]
pub enum StartError {
    /// The operator must decide about the data.
    Refused(DataReport),
    /// The disk has failed.
    Storage(StorageError),
}

impl From<StorageError> for StartError {
    fn from(error: StorageError) -> Self {
        Self::Storage(error)
    }
}

/// A database with which a server may start.
pub struct Database<D: Disk> {
    /// The writer of the transaction log and the epoch files.
    pub storage: Storage<D>,
    /// The data tree and the history.
    pub recovered: RecoveredData,
    /// The `identity` files, which are not updated yet.
    pub files: IdentityFiles,
    /// The state in which the server starts.
    pub report: DataReport,
    /// What the server must not lose to its first leader.
    pub protected: ProtectedData,
    /// What a member knows about its earlier part in the ensemble.
    pub voter: VoterRecord,
    /// The state for the storage thread.
    pub upkeep: Upkeep,
}

impl<D: Disk> Database<D> {
    /// Recovers the database, and decides whether the server may start with it.
    pub fn open(
        dirs: &DataDirs<D>,
        settings: &StartSettings,
        aside: &mut impl SetAside<D>,
    ) -> Result<Self, StartError> {
        match Self::try_open(dirs, settings, aside) {
            Err(StartError::Storage(error)) if purge_if_full(dirs, settings, &error) => {
                Self::try_open(dirs, settings, aside)
            }
            opened => opened,
        }
    }

    fn try_open(
        dirs: &DataDirs<D>,
        settings: &StartSettings,
        aside: &mut impl SetAside<D>,
    ) -> Result<Self, StartError> {
        let disk = &dirs.disk;
        let is_member = settings.storage.distributed;
        let mut files = IdentityFiles::read(dirs, settings);
        files.record.stateful_set = settings.stateful_set.clone();
        files.settle_spare_snapshot(disk, aside)?;
        files.remove_spare_log_after_restore(disk);
        files.with_spare_log(disk).put_back(disk)?;

        files.claim_log_dir_of_new_database(dirs)?;

        let stored_epoch = salvage::stored_epochs(disk).1;
        let mut findings = Vec::new();
        let (storage, mut recovered) = recover(disk, settings, aside).or_else(|error| {
            findings.push(error.into_finding()?);
            let options = settings.storage.clone();
            Ok::<_, StorageError>(Storage::open_without_database(disk.clone(), options))
        })?;
        // A SNAP replaces nothing in a history that is merely too short.
        let has_gap = matches!(recovered.untrusted, Some(IntegrityError::Hole { .. }));
        let upkeep = Upkeep::new(settings, has_gap || !findings.is_empty());

        recovered.notes.retain(|note| {
            findings.push(match note {
                RecoveryNote::Untrusted { why, told: false } => why.finding(),
                RecoveryNote::NoDatabase { .. } => (DataReason::NoDatabase, note.to_string()),
                _ => return true,
            });
            false
        });

        let past = storage.past;
        files.keep_roster_if(past.has_own_floor && !settings.trusts_damaged);
        let is_unused = findings.is_empty() && has_no_client_changes(&recovered.tree);
        let mut report = assess(
            dirs,
            settings,
            &files,
            recovered.last_zxid,
            findings,
            is_unused,
        );
        let fsync_result = storage.fsync_salvaged_files(!report.is_fatal);
        if report.is_fatal {
            return Err(StartError::Refused(report));
        }
        fsync_result?;

        if is_unused && report.reason == DataReason::Intact {
            (files.record.ensemble, report.ensemble_id) = (None, None);
        }
        files.record.roster.take_if(|_| !is_member);
        let voter = VoterRecord {
            roster: files.record.roster.clone(),
            restored_epoch: past.restored_epoch,
            new_ensemble_zxid: files
                .record
                .restore
                .as_ref()
                .map(|origin| Zxid(origin.zxid)),
            has_apache_data: past.has_apache_data && is_member,
            committed: past.committed.filter(|_| is_member),
            is_kept: files.record.kept_at == Some(recovered.last_zxid),
            has_standalone_writes: false,
            trusts_damaged: settings.trusts_damaged,
        };
        let mut database = Self {
            voter,
            storage,
            recovered,
            files,
            report,
            protected: ProtectedData::None,
            upkeep,
        };
        database.track_standalone_operation(is_member, stored_epoch);
        if is_member {
            database.protect_writes()?;
            database.voter.has_standalone_writes = database.files.record.standalone_since.is_some();
        }
        if database.report.reason == DataReason::Intact {
            database.files.keep_clean_stop(database.recovered.last_zxid);
        }
        Ok(database)
    }

    /// Records where the writes begin that no ensemble has replicated.
    fn track_standalone_operation(&mut self, is_member: bool, stored_epoch: Epoch) {
        let (last, since) = (
            self.recovered.last_zxid,
            &mut self.files.record.standalone_since,
        );
        // The data was replaced, or Apache ZooKeeper has used it in an ensemble.
        since.take_if(|(zxid, _)| {
            last.0 < *zxid || Zxid(*zxid).epoch() < last.epoch() && last.epoch() <= stored_epoch
        });
        if !is_member && (last.epoch() > Epoch(0) || stored_epoch > Epoch(0)) {
            since.get_or_insert((last.0, ClientWrites::fingerprint(&self.recovered.tree)));
        } else if is_member
            && last > Zxid::ZERO
            && self.recovered.current_epoch == Epoch(0)
            && last.epoch() == Epoch(0)
        {
            *since = Some((0, ClientWrites::fingerprint(&DataTree::new())));
        }
    }

    /// Determines what a member must not lose to its first leader. Standalone operation without any
    /// write is undone, because its sessions have used zxids that could win an election.
    fn protect_writes(&mut self) -> Result<(), StorageError> {
        let tree = &self.recovered.tree;
        let record = &mut self.files.record;
        let last = self.recovered.last_zxid;
        let reason = self.report.reason;
        let standalone = record.standalone_since.filter(|(zxid, _)| *zxid < last.0);
        let is_unused = has_no_client_changes(tree);
        let is_intact = reason == DataReason::Intact;

        if is_intact && !is_unused && record.ensemble.is_some() {
            self.protected = ProtectedData::AnyWrite;
        }
        if standalone.is_none() && reason != DataReason::OtherHistory {
            record.standalone_since = None;
            return Ok(());
        }

        let since = Zxid(standalone.map_or(0, |(zxid, _)| zxid));
        let writes =
            ClientWrites::collect(tree, since, standalone.map(|(_, fingerprint)| fingerprint));
        let is_unchanged = standalone
            .is_some_and(|(_, fingerprint)| fingerprint == ClientWrites::fingerprint(tree));
        if is_intact && writes.is_empty() && (is_unused || is_unchanged) {
            let notes = std::mem::take(&mut self.recovered.notes);
            self.recovered.tree = DataTree::new();
            self.recovered = if is_unused {
                self.storage.write_snapshot(&self.recovered.tree)?;
                self.storage.reload()?
            } else {
                self.storage.truncate(since)?
            };
            self.recovered.notes = notes;
            if self.recovered.last_zxid <= since {
                record.standalone_since = None;
                return Ok(());
            }
        }

        self.upkeep.preserves_files = true;
        if !is_unused {
            self.protected = ProtectedData::Writes(writes);
        }
        Ok(())
    }

    /// Logs the state, and makes it known to the rest of the server.
    pub fn publish_state(&self, status: &DataStatus) {
        let report = &self.report;
        match report.reason {
            DataReason::Intact => log::info!("{report}"),
            // A joining pod has no database.
            DataReason::NoDatabase if self.files.record.stateful_set.is_some() => {
                log::info!("{}", report.finding())
            }
            _ => log::warn!("{report}"),
        }
        let mut facts = status.facts();
        (facts.reason, facts.ensemble_id) = (report.reason, report.ensemble_id.clone());
        facts.start_report = report.clone();
        facts.is_pod = self.files.record.stateful_set.is_some();
        facts.roster = self.voter.roster.clone();
    }
}

/// Purges old files if `error` shows that a start lacks disk space. Returns true if that has
/// removed a file. A server that would refuse its data keeps all files for the operator.
pub fn purge_if_full<D: Disk>(
    dirs: &DataDirs<D>,
    settings: &StartSettings,
    error: &StorageError,
) -> bool {
    let is_full = matches!(error, StorageError::Io { source, .. }
        if matches!(source.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded));
    let may_start = || inspect(dirs, &dirs.disk, settings).is_ok_and(|report| !report.is_fatal);
    let Some(count) = settings
        .retained_snapshots
        .filter(|_| is_full && may_start())
    else {
        return false;
    };

    // A start on a volume that is known to be full has purged already, so a quota has run out.
    let removed = purge(&dirs.disk, count).unwrap_or_default();
    log::warn!("{error}; purged {} old files", removed.len());
    !removed.is_empty()
}

fn recover<D: Disk>(
    disk: &D,
    settings: &StartSettings,
    aside: &mut impl SetAside<D>,
) -> Result<(Storage<D>, RecoveredData), StorageError> {
    match open_storage(disk, settings, aside) {
        Err(error @ StorageError::Corrupt { .. }) if settings.trusts_damaged => {
            let data = salvage::read(disk, &settings.storage, ReadMode::Salvage)?;
            replace_database(disk, &data, &settings.storage, aside)?;
            log::warn!(
                "{error}; using the data up to transaction {} because of history.trust.damaged; {}",
                data.last_zxid,
                aside.describe().unwrap_or_default()
            );
            drop(data);
            open_storage(disk, settings, aside)
        }
        opened => opened,
    }
}

fn open_storage<D: Disk>(
    disk: &D,
    settings: &StartSettings,
    aside: &mut impl SetAside<D>,
) -> Result<(Storage<D>, RecoveredData), StorageError> {
    let mut keep_log = |name: &str| {
        aside.copy_file(disk, Dir::Log, name)?;
        log::warn!(
            "{} has valid records after a torn write, which are not used; {}",
            disk.path(Dir::Log, name).display(),
            aside.describe().unwrap_or_default()
        );
        Ok(())
    };
    let options = settings.storage.clone();
    Storage::open_with(
        disk.clone(),
        options,
        settings.trusts_damaged,
        &mut keep_log,
    )
}

/// Returns the state of a database that ends at `last`, and in which recovery made `findings`.
pub fn assess<D: Disk>(
    dirs: &DataDirs<D>,
    settings: &StartSettings,
    files: &IdentityFiles,
    last: Zxid,
    mut findings: Vec<(DataReason, String)>,
    is_unused: bool,
) -> DataReport {
    let record = &files.record;
    let has_joined = salvage::may_have_joined(&dirs.disk) || record.ensemble.is_some();
    findings.extend(files.findings(dirs, settings, last, has_joined));

    let facts = StartFacts {
        findings,
        is_member: settings.storage.distributed,
        is_unused,
        may_be_only_copy: !has_joined
            || record.standalone_since.is_some()
            || record.conflict_at.is_some(),
        trusts_damaged: settings.trusts_damaged,
    };
    let verdict = facts.assess();

    DataReport {
        reason: verdict.reason,
        ensemble_id: record.ensemble.clone(),
        details: verdict.details,
        is_fatal: !verdict.may_start,
        is_access_denied: verdict.reason != DataReason::Intact && has_forbidden_file(&dirs.disk),
        is_restore_mismatch: false,
    }
}

/// Returns true if this user may not read one of the files.
fn has_forbidden_file(disk: &impl Disk) -> bool {
    [Dir::Snap, Dir::Log].into_iter().any(|dir| {
        let names = disk.list(dir).unwrap_or_default();
        let mut errors = names.iter().filter_map(|name| disk.open(dir, name).err());
        errors.any(|error| error.kind() == ErrorKind::PermissionDenied)
    })
}

/// Returns the state in which a server would start, as far as that is known without its tree.
/// `source` has the snapshots and logs of `dirs`. Writes nothing.
pub fn inspect<D: Disk>(
    dirs: &DataDirs<D>,
    source: &D,
    settings: &StartSettings,
) -> Result<DataReport, StorageError> {
    let mut files = IdentityFiles::read(dirs, settings);
    let source = files.with_spare_log(source);
    let mut data = salvage::read(&source, &settings.storage, ReadMode::LogsOnly)?;
    data.findings.extend(files.last_met_ensemble());
    files.keep_roster_if(data.has_own_floor);
    let mut report = assess(dirs, settings, &files, data.last_zxid, data.findings, false);
    report.is_fatal &= !(settings.trusts_damaged && data.has_corrupt_record);
    Ok(report)
}

/// Empties the directories of a stopped server, which then belongs to no ensemble.
pub fn discard<D: Disk>(
    dirs: &DataDirs<D>,
    aside: &mut impl SetAside<D>,
) -> Result<(), StorageError> {
    if let Err(error) = restore::settle_current_id(dirs) {
        log::warn!("{error}; continuing without this file");
    }
    discard_except(dirs, aside, |_| false)
}

fn discard_except<D: Disk>(
    dirs: &DataDirs<D>,
    aside: &mut impl SetAside<D>,
    stays: impl Fn(&str) -> bool,
) -> Result<(), StorageError> {
    let files = IdentityFiles::read(dirs, &StartSettings::default());
    set_aside::move_database(&dirs.disk, aside, stays)?;
    files.store_as_empty(dirs)
}

#[cfg(test)]
mod tests;
