//! `zkd restore`: makes a backup the database of a stopped server.
//!
//! Invariant: existing data is never overwritten, and is moved aside only after every check.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use clap::Args;
use nix::unistd::{AccessFlags, access};
use zkd::error::ExitStatus;
use zkd::ids::Zxid;
use zkd_replication::database::restore::{self, IdUse};
use zkd_replication::database::{self, restored_ensemble_id};
use zkd_replication::storage::backup::{self, SnapshotOnlyDirKind};
use zkd_replication::storage::{
    self, Disk, ReadOnlyDisk, RealDisk, SET_ASIDE_PREFIX, StorageError,
};
use zkd_runtime::StoppedData;
use zkd_state::data_state::has_no_client_changes;
use zkd_state::tree::DataTree;

use super::backup::{describe_snapshot, load_database, missing_logs_error, report_result};
use super::data_dirs::{self, DataDirs, VERSION_DIR};
use super::data_target::DataTarget;
use super::path_walk::without_aliases;
use super::replaced_data::ReplacedData;
use super::{CommandError, print_stderr};

/// The first line of a restore. Not every restore ends the old sessions.
const RESTART_CLIENTS: &str = "Restart every client that was connected before the restore, if \
    you restore all servers: such a client may rely on locks and data that the backup lacks\n";

/// Arguments of `restore`.
#[derive(Debug, Args)]
pub(crate) struct RestoreArgs {
    /// A backup directory, a copy of a dataDir, or a single snapshot file.
    #[arg(value_name = "DIR|SNAPSHOT")]
    from: PathBuf,

    /// The target server's zoo.cfg, or its dataDir if that also holds the transaction logs. To
    /// restore a whole ensemble, restore every server before you start any.
    #[arg(value_name = "CONFIG|DATADIR")]
    to: PathBuf,

    /// Write a new ensemble id, which keeps out every server that still has the old id. Use this
    /// on all servers when you restore a whole ensemble. The id is computed from the backup and
    /// NAME, so give all servers the same NAME, and choose another one for each restore. A
    /// restore can be repeated under its NAME until the server has served.
    #[arg(long, value_name = "NAME", num_args = 0..=1, require_equals = true)]
    #[arg(default_missing_value = "")]
    new_ensemble: Option<String>,

    /// Move the server's data aside to discarded.N, as `zkd data discard` does. Nothing is changed
    /// until the backup, NAME and the directories have been checked.
    #[arg(long)]
    replace: bool,
}

/// Restores a backup, and prints what it contains.
pub(crate) fn run(args: &RestoreArgs) -> ExitStatus {
    report_result(RestoreJob::new(args).and_then(|job| {
        check_source(&args.from)?;
        match args.replace {
            true => job.replace_data(),
            false => job.fill_empty_server(),
        }
    }))
}

/// The arguments of a restore, with its resolved target.
struct RestoreJob<'a> {
    args: &'a RestoreArgs,
    target: DataTarget,
}

impl<'a> RestoreJob<'a> {
    fn new(args: &'a RestoreArgs) -> Result<Self, CommandError> {
        let target = DataTarget::find(Some(&args.to), Some(&args.from))?;
        Ok(Self { args, target })
    }

    fn replace_data(&self) -> Result<String, CommandError> {
        let to = &self.target.dirs;
        to.ensure_no_process_writing()?;
        // Missing directories are created only after the checks.
        let can_lock = self.version_dirs().iter().all(|dir| dir.is_dir());
        let locked = can_lock.then(|| to.open_writable()).transpose()?;
        let tree = load_source(&self.args.from)?;
        self.check_layout()?;
        self.check_name(&tree)?;
        self.become_owner()?;
        let disk = locked.map_or_else(|| to.create_and_lock(), Ok)?;
        self.set_aside_and_write(&disk, &tree)
    }

    /// Restores a server that has no data, or only the unused result of the same restore.
    fn fill_empty_server(&self) -> Result<String, CommandError> {
        let owner = &self.target.owner;
        self.target.check()?;
        let disk = owner.run(|| self.target.dirs.create_and_lock())?;

        let Some((dir, file)) = backup::find_blocking_file(&disk)? else {
            // Mark the target before the source is read, which can take long: from here on, a
            // failure must not leave a directory from which a server starts with an empty database.
            owner.run(|| Ok(backup::begin(&disk)?))?;
            let tree = load_source(&self.args.from)?;
            self.check_name(&tree)?;
            owner.switch_permanently()?;
            return Ok(self.write(&disk, &tree)?);
        };

        let tree = load_source(&self.args.from)?;
        self.check_layout()?;
        if self.check_name(&tree)? == IdUse::NeverServed {
            self.become_owner()?;
            return self.set_aside_and_write(&disk, &tree);
        }
        Err(CommandError::invalid(format!(
            "{}: the directory already contains data ({file}), which zkd never overwrites. To move \
             that data aside, run `{}`",
            disk.path(dir, "").display(),
            self.replace_command(self.args.new_ensemble.as_deref())
        )))
    }

    /// Rejects a name whose ensemble id may already have a history.
    fn check_name(&self, tree: &DataTree) -> Result<IdUse, CommandError> {
        let Some(name) = &self.args.new_ensemble else {
            return Ok(IdUse::Unused);
        };

        let parents = ReadOnlyDisk::new(&self.target.dirs.data, &self.target.dirs.logs);
        let dirs = self.dirs(self.read_only_disk(), parents);
        let use_of = |name: &str| restore::find_id_use(&dirs, &restored_ensemble_id(tree, name));
        let id_use = use_of(name);
        if id_use != IdUse::MayHaveServed {
            return Ok(id_use);
        }

        // A counter could suggest the name of a restore that this server has missed.
        let now_s = UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
        let mut names = (now_s..).map(|seconds| format!("restore-{seconds}"));
        let free_name = names.find(|name| use_of(name) != IdUse::MayHaveServed);
        Err(CommandError::invalid(format!(
            "{}: this backup was already restored under this name. Servers with data from that \
             restore would have the same ensemble id, {}, and could join. Choose a new NAME, \
             the same on all servers, as in `{}`. To restore one server of a running ensemble, \
             omit --new-ensemble",
            self.target.dirs.data.display(),
            restored_ensemble_id(tree, name),
            self.replace_command(free_name.as_deref())
        )))
    }

    /// Rejects a target of which a part would not be moved aside.
    fn check_layout(&self) -> Result<(), CommandError> {
        let disk = self.read_only_disk();
        let [has_logs, has_snapshots] = [storage::log_names(&disk), storage::snapshot_names(&disk)]
            .map(|names| names.is_ok_and(|names| !names.is_empty()));
        // The server would combine the backup with the old files in its other directory.
        if self.target.config.is_none()
            && has_logs != has_snapshots
            && backup::classify(&disk).is_ok_and(|kind| kind != SnapshotOnlyDirKind::Backup)
        {
            return Err(CommandError::invalid(format!(
                "{}: the directory already contains data, but may be only one of dataDir and \
                 dataLogDir. Pass the server's zoo.cfg instead, with --replace",
                self.target.dirs.data.display()
            )));
        }

        let dirs = self.version_dirs();
        let mut entries = dirs.iter().flat_map(fs::read_dir).flatten().flatten();
        let subdirectory = entries.find(|entry| {
            let name = entry.file_name();
            entry.path().is_dir() && !name.to_string_lossy().starts_with(SET_ASIDE_PREFIX)
        });
        if let Some(subdirectory) = subdirectory {
            return Err(CommandError::invalid(format!(
                "{}: this directory is not part of a database; move it away first",
                subdirectory.path().display()
            )));
        }
        Ok(())
    }

    /// Makes root continue as the owner of the data, and rejects directories that this user cannot
    /// create or change. Load the backup first, because it may be readable only for root.
    fn become_owner(&self) -> Result<(), CommandError> {
        self.target.owner.restrict_new_files();
        self.target.check_and_become_owner()?;

        let dirs = self
            .version_dirs()
            .into_iter()
            .chain([self.target.dirs.data.clone()]);
        for path in dirs.filter(|dir| dir.exists()) {
            if let Err(errno) = access(&path, AccessFlags::W_OK) {
                return Err(self.target.owner.explain(StorageError::Io {
                    action: "write to",
                    path,
                    source: errno.into(),
                }));
            }
        }
        Ok(())
    }

    fn set_aside_and_write(
        &self,
        disk: &RealDisk,
        tree: &DataTree,
    ) -> Result<String, CommandError> {
        let dirs = self.dirs(disk.clone(), disk.parents());
        let replaced = ReplacedData::inspect(&self.target.dirs);
        let mut moved_to = None;
        let moved = StoppedData::discard_for_restore(self.target.config.as_ref(), &dirs, |place| {
            moved_to = Some(place);
        });

        let place = replaced
            .describe(&self.target.dirs, tree.last_processed_zxid())
            .or(moved_to);
        let place = place.map(|line| line + "\n").unwrap_or_default();
        match moved.and_then(|()| self.write(disk, tree)) {
            Ok(output) => Ok(output + &place),
            Err(error) => {
                let mut error = CommandError::from(error);
                error.problems += &format!(
                    "\nthe restore did not finish; remove the cause, and run `{}`\n{place}",
                    self.replace_command(self.args.new_ensemble.as_deref())
                );
                Err(error)
            }
        }
    }

    /// Writes `tree` to directories that are marked as incomplete, and returns the output.
    fn write(&self, disk: &RealDisk, tree: &DataTree) -> Result<String, StorageError> {
        let dirs = self.dirs(disk.clone(), disk.parents());
        let name = self.args.new_ensemble.as_deref();
        // The version is read again, because another ensemble's list may have been moved aside.
        let version = self
            .target
            .config
            .as_ref()
            .and_then(|config| DataDirs::from_config(config).config_version);
        let snapshot = restore::finish(&dirs, tree, name, version)?;
        let summary = RESTART_CLIENTS.to_owned() + &describe_snapshot(disk, &snapshot, tree);
        let Some(id) = name.map(|name| restored_ensemble_id(tree, name)) else {
            return Ok(summary);
        };
        if let Err(error) = restore::record_id(&dirs, &id) {
            print_stderr(&format!(
                "warning: {error}; a later restore may not detect a reused name"
            ));
        }
        Ok(match has_no_client_changes(tree) {
            true => format!(
                "{summary}ensemble id none: the backup has no client writes, so a server that \
                 still has its old data can replace it\n"
            ),
            false => format!("{summary}ensemble id {id}; it must be the same on every server\n"),
        })
    }

    /// Returns the command line of this restore, with `--replace` and under `name`.
    fn replace_command(&self, name: Option<&str>) -> String {
        let flag = name.map(|name| format!(" --new-ensemble={}", shell_word(name)));
        let [from, to] =
            [&self.args.from, &self.args.to].map(|it| shell_word(&it.to_string_lossy()));
        format!(
            "zkd restore --replace{} {from} {to}",
            flag.unwrap_or_default()
        )
    }

    fn version_dirs(&self) -> [PathBuf; 2] {
        [&self.target.dirs.data, &self.target.dirs.logs].map(|dir| dir.join(VERSION_DIR))
    }

    fn read_only_disk(&self) -> ReadOnlyDisk {
        let [snapshots, logs] = self.version_dirs();
        ReadOnlyDisk::new(&snapshots, &logs)
    }

    fn dirs<D>(&self, disk: D, parents: D) -> database::DataDirs<D> {
        let to = &self.target.dirs;
        let logs = without_aliases(&to.logs.display().to_string());
        database::DataDirs {
            disk,
            parents,
            separate_log_dir: (to.logs != to.data).then_some(logs),
        }
    }
}

/// Quotes `text` if a shell would interpret any of its characters.
fn shell_word(text: &str) -> String {
    match text
        .chars()
        .all(|c| c.is_ascii_alphanumeric() || "/._-:".contains(c))
    {
        true => text.to_owned(),
        false => format!("'{}'", text.replace('\'', r"'\''")),
    }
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

fn load_source(source: &Path) -> Result<DataTree, CommandError> {
    match source.is_dir() {
        true => load_database(&DataDirs::from_dir(source)),
        false => load_snapshot(source),
    }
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
