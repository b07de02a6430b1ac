//! `zkd purge`: deletes old snapshots and the transaction logs that only they need. Apache
//! counterparts: `zkCleanup.sh`, `PurgeTxnLog`.

use std::fmt::Write as _;
use std::fs;
use std::io::ErrorKind;
use std::path::PathBuf;

use clap::Args;
use zkd::error::ExitStatus;
use zkd_replication::storage::{self, Dir, Disk, ReadOnlyDisk, StorageError};
use zkd_runtime::expired_discarded_dirs;

use super::data_target::{DataTarget, has_logs};
use super::{CommandError, print, print_stderr};

/// Arguments of `purge`.
#[derive(Debug, Args)]
pub(crate) struct PurgeArgs {
    /// The server's zoo.cfg, or its dataDir if that also holds the transaction logs. Default: as
    /// for `zkd serve`.
    #[arg(value_name = "CONFIG|DATADIR")]
    data: Option<PathBuf>,

    /// Number of snapshots to keep, with the transaction logs that follow them.
    #[arg(short = 'n', long, value_name = "COUNT", default_value_t = 3, value_parser = clap::value_parser!(u32).range(3..))]
    keep: u32,

    /// List the files without deleting them.
    #[arg(long)]
    dry_run: bool,

    /// Delete the files even if a server is using the directories, as zkCleanup.sh does. Setting
    /// autopurge.purgeInterval is safer, because the server coordinates that purge with its other
    /// work.
    #[arg(long)]
    online: bool,
}

/// Lists the obsolete files, then deletes them.
pub(crate) fn run(args: &PurgeArgs) -> ExitStatus {
    purge(args).unwrap_or_else(|failure| failure.report())
}

fn purge(args: &PurgeArgs) -> Result<ExitStatus, CommandError> {
    let target = DataTarget::find(args.data.as_deref(), None)?;
    let dirs = &target.dirs;
    if target.config.is_none() && !has_logs(&dirs.logs) {
        print_stderr(&format!(
            "warning: {}: found no transaction logs, so only snapshots are purged; if the server \
             has a dataLogDir, pass its zoo.cfg instead",
            dirs.data.display()
        ));
    }

    let keep = usize::try_from(args.keep).unwrap_or(usize::MAX);
    if args.dry_run {
        let list = list_purgeable(&dirs.open_read_only(), keep, "Would remove")?;
        return Ok(print(&list, ExitStatus::Success));
    }

    if args.online {
        target.owner.switch_permanently()?;
        let list = purge_unlocked(&dirs.open_read_only(), keep)
            .map_err(|error| target.owner.explain(error))?;
        return Ok(print(&list, ExitStatus::Success));
    }

    target.check_and_become_owner()?;
    let disk = dirs.open_writable()?;
    let status = print(
        &list_purgeable(&disk, keep, "Removing")?,
        ExitStatus::Success,
    );
    storage::purge(&disk, keep).map_err(|error| target.owner.explain(error))?;
    remove_expired_dirs(&disk).map_err(|error| target.owner.explain(error))?;
    Ok(status)
}

/// Deletes the obsolete files without locking the directories, and returns a listing of them.
fn purge_unlocked(disk: &ReadOnlyDisk, keep: usize) -> Result<String, StorageError> {
    let files = storage::purgeable(disk, keep)?;
    for (dir, name) in &files {
        remove_if_present(disk.path(*dir, name))?;
        if let Some(zxid) = name.strip_prefix("log.") {
            remove_if_present(disk.path(*dir, &format!("synced.{zxid}")))?;
        }
    }
    let listing = format_listing(disk, &files, "Removing");
    remove_expired_dirs(disk)?;
    Ok(listing)
}

fn remove_expired_dirs(disk: &impl Disk) -> Result<(), StorageError> {
    expired_discarded_dirs(disk)
        .into_iter()
        .try_for_each(remove_if_present)
}

/// Deletes a file or a directory, which the server's own purge may have deleted already.
fn remove_if_present(path: PathBuf) -> Result<(), StorageError> {
    let remove = if path.is_dir() {
        fs::remove_dir_all
    } else {
        fs::remove_file
    };
    match remove(path.clone()) {
        Err(source) if source.kind() != ErrorKind::NotFound => Err(StorageError::Io {
            action: "remove",
            path,
            source,
        }),
        _ => Ok(()),
    }
}

fn list_purgeable<D: Disk>(disk: &D, keep: usize, verb: &str) -> Result<String, StorageError> {
    Ok(format_listing(disk, &storage::purgeable(disk, keep)?, verb))
}

fn format_listing<D: Disk>(disk: &D, files: &[(Dir, String)], verb: &str) -> String {
    let mut text = String::new();
    let paths = files.iter().map(|(dir, name)| disk.path(*dir, name));
    for path in paths.chain(expired_discarded_dirs(disk)) {
        writeln!(text, "{verb} {}", path.display()).expect("writing to a String cannot fail");
    }
    if text.is_empty() {
        "Nothing to remove\n".clone_into(&mut text);
    }
    text
}
