//! `zkd backup`: copies a server's database to a single snapshot.
//!
//! Invariant: the source is read as a server reads it at startup, with every checksum and digest,
//! and existing data are never overwritten.

use std::path::{Path, PathBuf};

use clap::Args;
use zkd::error::ExitStatus;
use zkd_replication::storage::{self, Dir, Disk, RealDisk, backup};
use zkd_state::tree::DataTree;

use super::data_dirs::{self, DataDirs};
use super::timeline::{self, Point, Selection, SourceArgs};
use super::{CommandError, print, print_stderr};

/// Arguments of `backup`.
#[derive(Debug, Args)]
// Clap's `allow_missing_positional` would reject an option between the two paths.
#[command(override_usage = "zkd backup [OPTIONS] [CONFIG|DATADIR] <DIR>")]
pub(crate) struct BackupArgs {
    /// The server's zoo.cfg, or its dataDir if that also holds the transaction logs. The server may
    /// be running. If only DIR is given, the configuration is found as for `zkd serve`.
    #[arg(value_name = "CONFIG|DATADIR")]
    first: PathBuf,

    /// New directory for the backup. It can also be used as a dataDir.
    #[arg(value_name = "DIR")]
    second: Option<PathBuf>,

    /// Back up the database as it was after this zxid or at this time, as `zkd tree show --at`
    /// prints it: 0x100000010, 2026-03-01T14:05:00Z or '15m ago'.
    #[arg(long, value_name = "ZXID|TIME", value_parser = Point::parse)]
    until: Option<Point>,
}

/// Writes a backup and prints what it contains.
pub(crate) fn run_backup(args: &BackupArgs) -> ExitStatus {
    let (source, target) = match &args.second {
        Some(target) => (Some(args.first.as_path()), target),
        None => (None, &args.first),
    };

    let copied = DataDirs::find(source).and_then(|from| {
        if storage::log_names(&from.open_read_only())?.is_empty() {
            if let Some(dir) = source.filter(|path| path.is_dir())
                && from.logs == from.data
            {
                return Err(missing_logs_error(dir));
            }
            print_stderr(&format!(
                "warning: {}: no transaction logs; the backup contains only the newest snapshot, \
                 and the spare log if a container has left one",
                from.logs.display()
            ));
        }

        let tree = match args.until.map(Selection::At) {
            Some(point) => SourceArgs::of(source).load_tree(point)?.0,
            None => load_database(&from)?,
        };

        let disk = lock_and_mark_incomplete(&DataDirs::from_dir(target))?;
        let name = backup::finish(&disk, &tree, false)?;
        Ok(describe_snapshot(&disk, &name, &tree))
    });
    report_result(copied)
}

/// Returns the error for a directory that has a server's snapshots but not its transaction logs.
pub(super) fn missing_logs_error(directory: &Path) -> CommandError {
    CommandError::invalid(format!(
        "{}: no transaction logs in this directory, so the latest writes are missing. If the logs \
         are in dataLogDir, pass the server's zoo.cfg to `zkd backup`, or copy both into one \
         directory. To restore a single snapshot, pass that file to `zkd restore`",
        directory.display()
    ))
}

pub(super) fn report_result(result: Result<String, CommandError>) -> ExitStatus {
    match result {
        Ok(text) => print(&text, ExitStatus::Success),
        Err(failure) => failure.report(),
    }
}

pub(super) fn load_database(dirs: &DataDirs) -> Result<DataTree, CommandError> {
    timeline::guard_memory();
    let disk = storage::WithSpareLog::unless_logged(&dirs.open_read_only());
    let (tree, notes) = storage::read_database(&disk, None)?;
    for note in notes {
        print_stderr(&format!("warning: {note}"));
    }
    Ok(tree)
}

/// Locks the target and marks it as incomplete.
fn lock_and_mark_incomplete(to: &DataDirs) -> Result<RealDisk, CommandError> {
    let disk = to.create_and_lock()?;
    if let Some((dir, name)) = backup::find_blocking_file(&disk)? {
        return Err(data_dirs::not_empty_error(
            &disk.path(dir, ""),
            &name,
            "choose a new directory",
        ));
    }
    backup::begin(&disk)?;
    Ok(disk)
}

/// Returns the line that describes the snapshot `name`, which holds `tree`.
pub(super) fn describe_snapshot(disk: &RealDisk, name: &str, tree: &DataTree) -> String {
    format!(
        "{}: {} znodes, last zxid {}\n",
        disk.path(Dir::Snap, name).display(),
        tree.node_count(),
        tree.last_processed_zxid()
    )
}
