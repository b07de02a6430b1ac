//! Command-line options that select the files of a database and a point in its history.

use std::path::{Path, PathBuf};

use clap::Args;
use zkd::ids::Zxid;
use zkd_replication::storage::backup::{self, SnapshotOnlyDirKind};
use zkd_replication::storage::{self, Dir, Disk, StorageError};
use zkd_state::tree::DataTree;

use super::super::data_dirs::{self, DataDirs};
use super::super::progress::Progress;
use super::super::{CommandError, print_stderr};
use super::error::TimelineError;
use super::locate::{Position, Selection};
use super::point::Point;
use super::{Timeline, guard_memory, rebuild};

/// Options that name the files to read.
#[derive(Debug, Args)]
pub(in crate::command) struct SourceArgs {
    /// A server's zoo.cfg or dataDir, a backup, or a snapshot file. The server may be running. The
    /// default is the configuration that `zkd serve` would use.
    #[arg(long, value_name = "CONFIG|DIR|SNAPSHOT")]
    from: Option<PathBuf>,

    /// The directory of the transaction logs (dataLogDir), if --from does not lead to it.
    #[arg(long, value_name = "DIR")]
    log_dir: Option<PathBuf>,

    /// Do not compare the rebuilt tree with the leader's digest. The result may then be wrong.
    #[arg(long)]
    ignore_digest: bool,
}

/// Options that select one state of the database.
#[derive(Debug, Args)]
pub(in crate::command) struct PointArgs {
    /// Use the tree as it was after this zxid or at this time: 0x100000010, 2026-03-01T14:05:00Z,
    /// '2026-03-01 15:05+01:00' or '15m ago'. The default is the end of the transaction logs.
    #[arg(long, value_name = "ZXID|TIME", value_parser = Point::parse)]
    at: Option<Point>,

    /// Use the tree as it was just before this zxid or time.
    #[arg(long, value_name = "ZXID|TIME", value_parser = Point::parse, conflicts_with = "at")]
    before: Option<Point>,
}

impl PointArgs {
    pub(in crate::command) fn selection(&self) -> Selection {
        match (self.at, self.before) {
            (Some(point), _) => Selection::At(point),
            (_, Some(point)) => Selection::Before(point),
            (None, None) => Selection::Latest,
        }
    }
}

impl SourceArgs {
    /// Selects the files of a `zoo.cfg` or a directory, or else those that `zkd serve` would use.
    pub(in crate::command) fn of(from: Option<&Path>) -> Self {
        Self {
            from: from.map(Path::to_owned),
            log_dir: None,
            ignore_digest: false,
        }
    }

    /// Indexes the snapshots and transaction logs.
    pub(in crate::command) fn open(&self) -> Result<Timeline, CommandError> {
        if let Some(file) = self.snapshot_file() {
            return Err(TimelineError::SnapshotOnly(file.to_owned()).into());
        }
        if let Some(file) = self
            .from
            .as_deref()
            .filter(|path| has_magic(path, *b"ZKLG"))
        {
            return Err(TimelineError::LogOnly(file.to_owned()).into());
        }

        let mut dirs = DataDirs::find(self.from.as_deref())?;
        if self.from.is_none() && !dirs.data.exists() {
            return Err(TimelineError::NoDirectory(dirs.data).into());
        }
        if let Some(log_dir) = &self.log_dir {
            dirs.logs = DataDirs::from_dir(log_dir).logs;
        }

        let disk = dirs.open_read_only();
        if storage::log_names(&disk)?.is_empty() {
            let log_dir = disk.path(Dir::Log, "");
            if storage::snapshot_names(&disk)?.is_empty() {
                return Err(TimelineError::NoDatabase(log_dir).into());
            }
            let is_directory = self.from.as_deref().is_some_and(Path::is_dir);
            match backup::classify(&disk)? {
                SnapshotOnlyDirKind::Backup => {}
                SnapshotOnlyDirKind::PartialServerData if is_directory => {
                    return Err(TimelineError::NoLogs(log_dir).into());
                }
                _ => print_stderr(&format!(
                    "warning: {}: no transaction logs; any writes after the snapshot are missing",
                    log_dir.display()
                )),
            }
        }

        guard_memory();
        Timeline::open(disk, !self.ignore_digest)
    }

    /// Rebuilds the selected tree, and reports on stderr which state that is.
    pub(in crate::command) fn load_tree(
        &self,
        selection: Selection,
    ) -> Result<(DataTree, Position), CommandError> {
        self.load_tree_and_inspect(selection, |_, _| Ok(()))
    }

    /// Does the same as [`Self::load_tree`], and then calls `inspect` if the source has a history.
    pub(in crate::command) fn load_tree_and_inspect(
        &self,
        selection: Selection,
        inspect: impl FnOnce(&Timeline, &Position) -> Result<(), CommandError>,
    ) -> Result<(DataTree, Position), CommandError> {
        if let (Some(file), Selection::Latest) = (self.snapshot_file(), selection) {
            return load_snapshot_file(file);
        }
        let timeline = self.open()?;
        let position = timeline.locate(selection)?;
        let tree = timeline.rebuild(&position)?;
        print_stderr(&format!("tree as of {position}"));
        inspect(&timeline, &position)?;
        Ok((tree, position))
    }

    /// Returns `--from` if it is a snapshot instead of a configuration or a directory.
    fn snapshot_file(&self) -> Option<&Path> {
        let path = self.from.as_deref().filter(|path| path.is_file())?;
        let is_named = path.file_name()?.to_str()?.starts_with("snapshot.");
        (is_named || has_magic(path, *b"ZKSN")).then_some(path)
    }
}

/// Returns true if `path` is a regular file that starts with `magic`.
fn has_magic(path: &Path, magic: [u8; 4]) -> bool {
    let mut start = [0; 4];
    let read = |mut file: std::fs::File| std::io::Read::read_exact(&mut file, &mut start);
    path.is_file() && std::fs::File::open(path).and_then(read).is_ok() && start == magic
}

/// Loads one snapshot without transaction logs, and warns unless it is provably exact.
fn load_snapshot_file(path: &Path) -> Result<(DataTree, Position), CommandError> {
    let (disk, names) = data_dirs::resolve_files(path, "snapshots", storage::snapshot_names)?;
    guard_memory();
    let progress = Progress::start(format!("loading {}", names[0]), None);
    let read = storage::read_snapshot(&disk, &names[0])?;
    drop(progress);
    if let Some((offset, what)) = read.damage {
        let path = path.to_owned();
        return Err(StorageError::Corrupt { path, offset, what }.into());
    }

    let start = read.tree.last_processed_zxid();
    let zxid = match read.digest {
        Some((zxid, digest)) if digest == read.tree.digest() => zxid.max(start),
        _ if start == Zxid::ZERO && rebuild::newest_zxid(&read.tree) == start => start,
        _ => {
            print_stderr(&format!(
                "warning: {}: the snapshot may be fuzzy, that is, contain only some effects of the \
                 transactions after {start}. For an exact tree, pass the data directory to --from",
                path.display()
            ));
            start
        }
    };

    let position = Position::of_snapshot(zxid);
    print_stderr(&format!("tree as of {position}"));
    Ok((read.tree, position))
}
