//! Opens a server's database: collects the facts for [`crate::data_state`], and acts on its verdict.

use zkd_proto::log;

use crate::config::{Config, SnapshotCompression};
use crate::data_state::{
    ClientWrites, DataReason, DataReport, DataStatus, ProtectedData, StartFacts,
    has_no_client_changes,
};
use crate::error::ExitStatus;
use crate::ids::{Epoch, Zxid};
use crate::runtime::driver::identity::files::{IdentityFiles, reject_database_elsewhere};
use crate::runtime::error::ServeError;
use crate::runtime::os::clock;
use crate::runtime::storage::set_aside::{SetAside, outlasts_database};
use crate::storage::offline::list_snapshots;
use crate::storage::salvage::{self, ReadMode, ReadableData};
use crate::storage::{
    Compression, Dir, Disk, ReadOnlyDisk, RealDisk, RecoveredData, RecoveryNote, Storage,
    StorageError, StorageOptions,
};
use crate::tree::DataTree;

/// A database with which a server may start.
pub(super) struct Database {
    pub(super) storage: Storage<RealDisk>,
    pub(super) recovered: RecoveredData,
    pub(super) files: IdentityFiles,
    pub(super) report: DataReport,
    pub(super) protected: ProtectedData,
    /// True if the leader's snapshot must not simply replace the files.
    pub(super) preserves_files: bool,
}

impl Database {
    pub(super) fn open(
        config: &Config,
        disk: &RealDisk,
        stateful_set: Option<String>,
    ) -> Result<Self, ServeError> {
        reject_database_elsewhere(config)?;
        let mut files = IdentityFiles::read(config);
        files.record.stateful_set = stateful_set;
        let stored_epoch = salvage::stored_epochs(disk).1;
        let mut findings = Vec::new();
        let (storage, mut recovered) = recover(config, disk).or_else(|error| {
            findings.push(error.into_finding()?);
            Ok::<_, StorageError>(Storage::open_without_database(
                disk.clone(),
                storage_options(config),
            ))
        })?;
        let preserves_files = !findings.is_empty();
        recovered.notes.retain(|note| {
            findings.push(match note {
                RecoveryNote::Untrusted { why, told: false } => why.finding(),
                RecoveryNote::NoDatabase { .. } => (DataReason::NoDatabase, note.to_string()),
                _ => return true,
            });
            false
        });
        let is_unused = findings.is_empty() && has_no_client_changes(&recovered.tree);
        let mut report = assess(config, &files, recovered.last_zxid, findings, is_unused);
        if report.is_fatal {
            return Err(ServeError::new(
                ExitStatus::UnusableData,
                report.to_string(),
            ));
        }
        if is_unused && report.reason == DataReason::Intact {
            (files.record.ensemble, report.ensemble_id) = (None, None);
        }
        let mut database = Self {
            storage,
            recovered,
            files,
            report,
            protected: ProtectedData::None,
            preserves_files,
        };
        database.track_standalone_operation(config, stored_epoch);
        if config.is_distributed() {
            database.protect_writes()?;
        }
        Ok(database)
    }

    /// Records where the writes begin that no ensemble has replicated.
    fn track_standalone_operation(&mut self, config: &Config, stored_epoch: Epoch) {
        let (last, since) = (
            self.recovered.last_zxid,
            &mut self.files.record.standalone_since,
        );
        // The data was replaced, or Apache ZooKeeper has used it in an ensemble.
        since.take_if(|(zxid, _)| {
            last.0 < *zxid || Zxid(*zxid).epoch() < last.epoch() && last.epoch() <= stored_epoch
        });
        if !config.is_distributed() && (last.epoch() > Epoch(0) || stored_epoch > Epoch(0)) {
            since.get_or_insert((last.0, ClientWrites::fingerprint(&self.recovered.tree)));
        } else if config.is_distributed()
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
        let (tree, record) = (&self.recovered.tree, &mut self.files.record);
        let (last, reason) = (self.recovered.last_zxid, self.report.reason);
        let standalone = record.standalone_since.filter(|(zxid, _)| *zxid < last.0);
        let (is_unused, is_intact) = (has_no_client_changes(tree), reason == DataReason::Intact);
        if is_intact && !is_unused && record.ensemble.is_some() {
            self.protected = ProtectedData::AnyWrite;
        }
        if standalone.is_none() && reason != DataReason::OtherHistory {
            record.standalone_since = None;
            return Ok(());
        }
        let since = Zxid(standalone.map_or(0, |it| it.0));
        let writes = ClientWrites::collect(tree, since, standalone.map(|it| it.1));
        let is_unchanged = standalone.is_some_and(|it| it.1 == ClientWrites::fingerprint(tree));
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
        self.preserves_files = true;
        if !is_unused {
            self.protected = ProtectedData::Writes(writes);
        }
        Ok(())
    }

    /// Logs the state, and makes it known to the rest of the server.
    pub(super) fn publish_state(&self, status: &DataStatus) {
        let report = &self.report;
        match report.reason {
            DataReason::Intact => log::info!("{report}"),
            // A joining pod has no database, and needs no advice.
            DataReason::NoDatabase if self.files.record.stateful_set.is_some() => {
                log::info!("{}", report.finding())
            }
            _ => log::warn!("{report}"),
        }
        let mut facts = status.facts();
        (facts.reason, facts.ensemble_id) = (report.reason, report.ensemble_id.clone());
    }
}

fn recover(
    config: &Config,
    disk: &RealDisk,
) -> Result<(Storage<RealDisk>, RecoveredData), StorageError> {
    let options = storage_options(config);
    if !config.history_trust_damaged {
        return Storage::open(disk.clone(), options);
    }
    match Storage::open_trusting_damaged(disk.clone(), options.clone()) {
        Err(error @ StorageError::Corrupt { .. }) => {
            let data = salvage::read(&read_only_disk(config), &options, ReadMode::Salvage)?;
            let mut aside = SetAside::default();
            replace_database(disk, &data, &options, &mut aside)?;
            log::warn!(
                "{error}; using the data up to transaction {} because of history.trust.damaged; {}",
                data.last_zxid,
                aside.describe().unwrap_or_default()
            );
            drop(data);
            Storage::open_trusting_damaged(disk.clone(), options)
        }
        opened => opened,
    }
}

/// Makes `data` the whole database. If this is interrupted, the same data can be read again.
pub(super) fn replace_database(
    disk: &RealDisk,
    data: &ReadableData,
    options: &StorageOptions,
    aside: &mut SetAside,
) -> Result<(), StorageError> {
    for (_, name) in list_snapshots(disk)?
        .iter()
        .filter(|it| it.0 == data.last_zxid)
    {
        aside.copy_file(&disk.path(Dir::Snap, name))?;
    }
    let snapshot = data.store(disk, options)?;
    aside.move_database(disk, |name| name == snapshot || outlasts_database(name))
}

/// Returns the state of a database that ends at `last`, and in which recovery made `findings`.
pub(super) fn assess(
    config: &Config,
    files: &IdentityFiles,
    last: Zxid,
    mut findings: Vec<(DataReason, String)>,
    is_unused: bool,
) -> DataReport {
    let has_joined = salvage::stored_epochs(&read_only_disk(config)).1 > Epoch(0)
        || files.record.ensemble.is_some();
    findings.extend(files.findings(last, has_joined));
    let record = &files.record;
    let facts = StartFacts {
        findings,
        is_member: config.is_distributed(),
        is_unused,
        may_be_only_copy: !has_joined
            || record.standalone_since.is_some()
            || record.conflict_at.is_some(),
        trusts_damaged: config.history_trust_damaged,
    };
    let verdict = facts.assess();
    DataReport {
        reason: verdict.reason,
        ensemble_id: record.ensemble.clone(),
        details: verdict.details,
        is_fatal: !verdict.may_start,
    }
}

/// Returns the state in which a server would start, as far as that is known without its tree.
pub(super) fn inspect(config: &Config) -> Result<DataReport, StorageError> {
    reject_database_elsewhere(config)?;
    let files = IdentityFiles::read(config);
    let [snap, log] = [&config.data_dir, &config.data_log_dir].map(|dir| dir.join("version-2"));
    // A directory that does not exist yet has no files, and the other one has none of its kind.
    let disk = match [&snap, &log].map(|dir| dir.exists()) {
        [true, true] => ReadOnlyDisk::new(&snap, &log),
        [true, false] => ReadOnlyDisk::new(&snap, &snap),
        [false, true] => ReadOnlyDisk::new(&log, &log),
        [false, false] => return Ok(DataReport::default()),
    };
    let data = salvage::read(&disk, &storage_options(config), ReadMode::LogsOnly)?;
    let mut report = assess(config, &files, data.last_zxid, data.findings, false);
    report.is_fatal &= !(config.history_trust_damaged && data.has_corrupt_record);
    Ok(report)
}

pub(super) fn read_only_disk(config: &Config) -> ReadOnlyDisk {
    ReadOnlyDisk::new(
        &config.data_dir.join("version-2"),
        &config.data_log_dir.join("version-2"),
    )
}

pub(super) fn storage_options(config: &Config) -> StorageOptions {
    StorageOptions {
        prealloc_bytes: config.pre_alloc_size_bytes,
        force_sync: config.force_sync,
        compression: match config.snapshot_compression {
            SnapshotCompression::None => Compression::None,
            SnapshotCompression::Gz => Compression::Gzip,
            SnapshotCompression::Snappy => Compression::Snappy,
        },
        digest_enabled: config.digest_enabled,
        commit_log_count: config.commit_log_count,
        snap_count: config.snap_count,
        snap_size_limit_bytes: config.snap_size_limit_bytes,
        scales_snapshots: !config.has_snapshot_limits,
        log_size_max: config.load.txn_log_size_limit_bytes,
        distributed: config.is_distributed(),
        db_autocreate: config.db_autocreate,
        initialize: [&config.data_dir, &config.data_log_dir]
            .iter()
            .any(|dir| dir.join("initialize").exists()),
        trust_empty_snapshot: config.snapshot_trust_empty,
        // Servers should not snapshot at the same time. The id varies the seed between servers, and
        // the clock between restarts.
        seed: clock::monotonic_us() ^ config.my_id.map_or(0, |id| id.0.cast_unsigned() << 48),
    }
}
