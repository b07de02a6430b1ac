//! `zkd backup` and `zkd restore`: copy a server's database to a single snapshot, and back.
//!
//! Invariant: the source is read as a server reads it at startup, with every checksum and digest,
//! and existing data are never overwritten.

use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};

use clap::Args;
use zkd::error::ExitStatus;
use zkd::ids::Zxid;
use zkd::storage::backup::{self, SnapshotOnlyDirKind};
use zkd::storage::{self, Dir, Disk, RealDisk, StorageError};
use zkd::tree::DataTree;
use zkd_replication::database;
use zkd_state::data_state::has_no_client_changes;

use super::data_dirs::{self, DataDirs};
use super::timeline::{self, Point, Selection, SourceArgs};
use super::{CommandError, print, print_stderr};

/// The first line of a restore. A server rejects a client that has seen a later zxid than its own.
const RESTART_CLIENTS: &str = "Restart every client that was connected before the restore: the \
    zxids go back, and the servers reject clients that have seen a later zxid\n";

/// The file in `dataDir` that lists the ensemble ids of all completed restores, one on each line.
const RESTORED_IDS_FILE: &str = "restored-ids";

/// Arguments of `backup`.
#[derive(Debug, Args)]
pub(crate) struct BackupArgs {
    /// The server's zoo.cfg, or its dataDir if that also holds the transaction logs. The server may
    /// be running.
    #[arg(value_name = "CONFIG|DATADIR")]
    from: PathBuf,

    /// New directory for the backup. It can also be used as a dataDir.
    #[arg(value_name = "DIR")]
    to: PathBuf,

    /// Back up the database as it was after this zxid or at this time, as `zkd tree show --at`
    /// prints it: 0x100000010, 2026-03-01T14:05:00Z or '15m ago'.
    #[arg(long, value_name = "ZXID|TIME", value_parser = Point::parse)]
    until: Option<Point>,
}

/// Arguments of `restore`.
#[derive(Debug, Args)]
pub(crate) struct RestoreArgs {
    /// A backup directory, a copy of a dataDir, or a single snapshot file.
    #[arg(value_name = "DIR|SNAPSHOT")]
    from: PathBuf,

    /// The target server's zoo.cfg, or its dataDir if that also holds the transaction logs. In an
    /// ensemble, restore every server before you start any.
    #[arg(value_name = "CONFIG|DATADIR")]
    to: PathBuf,

    /// Write a new ensemble id, which keeps out every server that still has the old id. Use this
    /// on all servers when you restore a whole ensemble. The id is computed from the backup and
    /// NAME, so give all servers the same NAME, and choose another one for each restore.
    #[arg(long, value_name = "NAME", num_args = 0..=1, require_equals = true)]
    #[arg(default_missing_value = "")]
    new_ensemble: Option<String>,
}

/// Writes a backup and prints what it contains.
pub(crate) fn run_backup(args: &BackupArgs) -> ExitStatus {
    let copied = DataDirs::find(Some(&args.from)).and_then(|from| {
        if storage::log_names(&from.open_read_only())?.is_empty() {
            if args.from.is_dir() {
                return Err(missing_logs_error(&args.from));
            }
            print_stderr(&format!(
                "warning: {}: no transaction logs; the backup contains only the newest snapshot, \
                 and the spare log if a container has left one",
                from.logs.display()
            ));
        }
        let tree = match args.until.map(Selection::At) {
            Some(point) => SourceArgs::of(&args.from).load_tree(point)?.0,
            None => load_database(&from)?,
        };
        let to = DataDirs::from_dir(&args.to);
        finish_writing_database(&lock_and_mark_incomplete(&to)?, &to, &tree)
    });
    report_result(copied)
}

/// Restores a backup for a server that has no data.
pub(crate) fn run_restore(args: &RestoreArgs) -> ExitStatus {
    let copied = DataDirs::find(Some(&args.to)).and_then(|to| {
        check_source(&args.from)?;
        // Mark the target before the source is read, which can take long: from here on, a failure
        // must not leave a directory from which a server starts with an empty database.
        let disk = lock_and_mark_incomplete(&to)?;
        let tree = if args.from.is_dir() {
            load_database(&DataDirs::from_dir(&args.from))?
        } else {
            load_snapshot(&args.from)?
        };
        if let Some(version) = to.config_version {
            backup::raise_epoch_above_config(&disk, &tree, version)?;
        }
        let output = match &args.new_ensemble {
            Some(name) => finish_as_new_ensemble(&disk, &to, &tree, name)?,
            None => finish_writing_database(&disk, &to, &tree)?,
        };
        Ok(RESTART_CLIENTS.to_owned() + &output)
    });
    report_result(copied)
}

/// Writes `tree` with an ensemble id that no earlier restore of this server has used.
fn finish_as_new_ensemble(
    disk: &RealDisk,
    to: &DataDirs,
    tree: &DataTree,
    name: &str,
) -> Result<String, CommandError> {
    let dirs = database::DataDirs {
        disk: disk.clone(),
        parents: disk.parents(),
        separate_log_dir: (to.logs != to.data).then(|| to.logs.display().to_string()),
    };
    let id = database::restored_ensemble_id(tree, name);
    let used_ids_path = to.data.join(RESTORED_IDS_FILE);
    let used_ids = fs::read_to_string(&used_ids_path).unwrap_or_default();
    if used_ids.lines().any(|used| used == id) {
        return Err(CommandError::invalid(format!(
            "{}: this backup was already restored under this name, so its ensemble id {id} would not \
             keep out the data of that restore. Restore all servers with --new-ensemble=NAME and a \
             new NAME. To restore one server of a running ensemble, omit --new-ensemble",
            used_ids_path.display()
        )));
    }
    database::store_restored_id(&dirs, &id)?;
    let summary = finish_writing_database(disk, to, tree)?;
    // This comes last, so that an interrupted restore can be repeated.
    let file = File::options()
        .create(true)
        .append(true)
        .open(&used_ids_path);
    let recorded = file.and_then(|mut file| writeln!(file, "{id}").and_then(|()| file.sync_all()));
    if let Err(error) = recorded {
        print_stderr(&format!(
            "warning: failed to write {}: {error}; a later restore will not detect a reused name",
            used_ids_path.display()
        ));
    }
    Ok(match has_no_client_changes(tree) {
        true => format!(
            "{summary}ensemble id none: the backup has no client writes, so a server that still has \
             its old data can replace it\n"
        ),
        false => format!("{summary}ensemble id {id}; it must be the same on every server\n"),
    })
}

/// Rejects a source that is missing, or whose file names show that it is not a complete database.
fn check_source(source: &Path) -> Result<(), CommandError> {
    let metadata = source.metadata().map_err(|error| StorageError::Io {
        action: "open",
        path: source.to_owned(),
        source: error,
    })?;
    let from = DataDirs::from_dir(source);
    if !metadata.is_dir() || !storage::log_names(&from.open_read_only())?.is_empty() {
        return Ok(());
    }
    match backup::classify(&from.open_read_only())? {
        SnapshotOnlyDirKind::Backup => Ok(()),
        SnapshotOnlyDirKind::Unmarked if !from.data.join("myid").exists() => {
            print_stderr(&format!(
                "warning: {}: one snapshot and no transaction logs. That is complete if `zkd \
                 backup` wrote it; if it is a server's dataDir, all writes after the snapshot are \
                 missing",
                source.display()
            ));
            Ok(())
        }
        SnapshotOnlyDirKind::Unmarked | SnapshotOnlyDirKind::PartialServerData => {
            Err(missing_logs_error(source))
        }
    }
}

/// Returns the error for a directory that has a server's snapshots but not its transaction logs.
fn missing_logs_error(directory: &Path) -> CommandError {
    CommandError::invalid(format!(
        "{}: no transaction logs in this directory, so the latest writes are missing. If the logs \
         are in dataLogDir, pass the server's zoo.cfg to `zkd backup`, or copy both into one \
         directory. To restore a single snapshot, pass that file to `zkd restore`",
        directory.display()
    ))
}

fn report_result(result: Result<String, CommandError>) -> ExitStatus {
    match result {
        Ok(text) => print(&text, ExitStatus::Success),
        Err(failure) => failure.report(),
    }
}

fn load_database(dirs: &DataDirs) -> Result<DataTree, CommandError> {
    timeline::guard_memory();
    let disk = storage::WithSpareLog::unless_logged(&dirs.open_read_only());
    let (tree, notes) = storage::read_database(&disk, None)?;
    for note in notes {
        print_stderr(&format!("warning: {note}"));
    }
    Ok(tree)
}

/// Loads the data tree from one snapshot, without replaying transaction logs.
fn load_snapshot(path: &Path) -> Result<DataTree, CommandError> {
    let (disk, names) = data_dirs::resolve_files(path, "snapshots", storage::snapshot_names)?;
    let read = storage::read_snapshot(&disk, &names[0])?;
    if let Some((offset, what)) = read.damage {
        return Err(CommandError {
            status: ExitStatus::UnusableData,
            problems: format!("{} at offset {offset}: {what}", path.display()),
        });
    }
    let newest = read.newest_zxid();
    let mut tree = read.tree;
    let start_zxid = tree.last_processed_zxid();
    let last = start_zxid.max(newest);
    if start_zxid != Zxid::ZERO && start_zxid != last {
        print_stderr(&format!(
            "warning: {}: fuzzy snapshot, written while transactions up to {last} were applied; \
             without the transaction logs some of them may be missing",
            path.display()
        ));
    }
    tree.set_last_processed_zxid(last);
    Ok(tree)
}

/// Locks the target and marks it as incomplete.
fn lock_and_mark_incomplete(to: &DataDirs) -> Result<RealDisk, CommandError> {
    let disk = to.create_and_lock()?;
    if let Some((dir, name)) = backup::find_blocking_file(&disk)? {
        return Err(data_dirs::not_empty_error(&disk.path(dir, ""), &name));
    }
    backup::begin(&disk)?;
    Ok(disk)
}

fn finish_writing_database(
    disk: &RealDisk,
    to: &DataDirs,
    tree: &DataTree,
) -> Result<String, CommandError> {
    let name = backup::finish(disk, tree, to.logs != to.data)?;
    Ok(format!(
        "{}: {} znodes, last zxid {}\n",
        disk.path(Dir::Snap, &name).display(),
        tree.node_count(),
        tree.last_processed_zxid()
    ))
}
