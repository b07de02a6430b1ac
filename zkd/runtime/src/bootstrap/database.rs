//! Runs [`zkd_replication::database`] on the directories that a configuration names.

use zkd_config::{Config, ImageVariables, SnapshotCompression};
use zkd_proto::error::ExitStatus;
use zkd_replication::database::{self, DataDirs, Database, StartError, StartSettings};
use zkd_replication::storage::disk::is_same_directory;
use zkd_replication::storage::{Compression, ReadOnlyDisk, RealDisk, StorageError, StorageOptions};
use zkd_state::data_state::DataReport;

use crate::data_layout::{VERSION_DIR, reject_database_elsewhere};
use crate::error::ServeError;
use crate::os::clock;
use crate::storage::set_aside::DiscardedDirs;
use crate::storage::space::purge_before_start;

pub(super) fn open(
    config: &Config,
    dirs: &DataDirs<RealDisk>,
    stateful_set: Option<String>,
) -> Result<Database<RealDisk>, ServeError> {
    reject_database_elsewhere(config)?;
    let settings = StartSettings {
        stateful_set,
        ..start_settings(config)
    };
    if let Some(retain_count) = settings.retained_snapshots {
        // A server that would refuse its data keeps all files for the operator.
        let may_start = || inspect(config).is_ok_and(|report| !report.is_fatal);
        purge_before_start(&dirs.disk, retain_count, may_start);
    }

    Database::open(dirs, &settings, &mut DiscardedDirs::default()).map_err(|error| match error {
        StartError::Refused(why) => ServeError::new(ExitStatus::UnusableData, why.to_string()),
        StartError::Storage(error) => error.into(),
    })
}

/// Returns the state in which a server would start, as far as that is known without its tree.
pub(super) fn inspect(config: &Config) -> Result<DataReport, StorageError> {
    reject_database_elsewhere(config)?;
    let [snap, log] = [&config.data_dir, &config.data_log_dir].map(|dir| dir.join(VERSION_DIR));
    // A directory that does not exist yet has no files, and the other one has none of its kind.
    let source = match [&snap, &log].map(|dir| dir.exists()) {
        [true, true] => ReadOnlyDisk::new(&snap, &log),
        [true, false] => ReadOnlyDisk::new(&snap, &snap),
        [false, true] => ReadOnlyDisk::new(&log, &log),
        [false, false] => return Ok(DataReport::default()),
    };
    database::inspect(&read_only_dirs(config), &source, &start_settings(config))
}

pub(super) fn data_dirs(config: &Config, disk: &RealDisk) -> DataDirs<RealDisk> {
    DataDirs {
        disk: disk.clone(),
        parents: disk.parents(),
        separate_log_dir: separate_log_dir(config),
    }
}

pub(super) fn read_only_dirs(config: &Config) -> DataDirs<ReadOnlyDisk> {
    let (data, logs) = (&config.data_dir, &config.data_log_dir);
    DataDirs {
        disk: ReadOnlyDisk::new(&data.join(VERSION_DIR), &logs.join(VERSION_DIR)),
        parents: ReadOnlyDisk::new(data, logs),
        separate_log_dir: separate_log_dir(config),
    }
}

fn separate_log_dir(config: &Config) -> Option<String> {
    let [snap, log] = [&config.data_dir, &config.data_log_dir].map(|dir| dir.join(VERSION_DIR));
    (!is_same_directory(&snap, &log)).then(|| config.data_log_dir.display().to_string())
}

pub(super) fn start_settings(config: &Config) -> StartSettings {
    let myid = std::fs::read_to_string(config.data_dir.join("myid")).unwrap_or_default();
    let log_volume = std::env::var_os("ZOO_DATA_LOG_DIR");
    // The target `confluent` declares this volume, which is anonymous unless the user mounts it.
    let is_confluents = config.data_log_dir.as_os_str() == "/var/lib/zookeeper/log"
        && std::env::var_os(ImageVariables::TARGET).is_some_and(|it| it == "confluent");
    StartSettings {
        storage: storage_options(config),
        my_id: config.my_id,
        is_id_in_data_dir: config
            .my_id
            .is_some_and(|id| myid.trim().parse() == Ok(id.0)),
        stateful_set: None,
        retained_snapshots: (!config.never_purges).then_some(config.snap_retain_count as usize),
        trusts_damaged: config.history_trust_damaged,
        has_disposable_logs: separate_log_dir(config).is_some()
            && (is_confluents
                || log_volume.is_some_and(|volume| config.data_log_dir.starts_with(volume))),
    }
}

fn storage_options(config: &Config) -> StorageOptions {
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
