//! The file system interface of the storage layer, with a real and a read-only implementation.
//!
//! The interface consists of blocking calls on two flat directories. The code above it assumes only
//! the following, so that it is correct on any disk that honors fsync:
//!
//! - A crash may lose any part of the data that was written but not fsynced, in aligned 512-byte
//!   sectors and in any order. A lost sector keeps its previous content, or zeros if the file was
//!   shorter.
//! - A failed write may have been partly performed.
//! - Creating, renaming or removing a file is durable only after [`Disk::sync_dir`].
//! - After a failed fsync, the state of every page is unknown, even if a later fsync succeeds. The
//!   caller must stop.
//!
//! File formats and names are left to the sibling modules. The simulator's implementation injects
//! these faults.

mod discard_dirs;
mod failed_reads;
mod file_handle;

use std::fs::{File, OpenOptions};
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Once};
use std::time::{SystemTime, UNIX_EPOCH};
use std::{fmt, io, thread};

use nix::libc::{EBADF, EINVAL, ENOSYS, EOPNOTSUPP};
use nix::sys::statvfs::statvfs;
use nix::unistd::{AccessFlags, access};
use zkd_proto::log;

pub use self::discard_dirs::DiscardDirs;
pub use self::failed_reads::FailedReads;
use super::StorageError;

/// Suffix of a file that is being written.
pub(super) const TMP_SUFFIX: &str = ".tmp";

/// One of the two `version-2` directories, which may be the same directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Dir {
    /// `dataDir/version-2`: snapshots and epochs.
    Snap,
    /// `dataLogDir/version-2`: transaction logs.
    Log,
}

/// Size and free space of a volume, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct VolumeSpace {
    /// The size of the volume.
    pub total: u64,
    /// The space that an unprivileged process can still use.
    pub free: u64,
    /// True if snapshots are written to this volume.
    pub has_snapshots: bool,
}

/// File system with the snapshot and log directories. Clones are handles to the same disk.
pub trait Disk: Clone + fmt::Debug + Send + 'static {
    /// An open file.
    type File: DiskFile;

    /// Returns the names of the files in `dir`, in any order.
    ///
    /// # Errors
    /// Any I/O error.
    fn list(&self, dir: Dir) -> io::Result<Vec<String>>;

    /// Opens an existing file for reading and writing. A file without write permission is opened
    /// read-only; call [`Disk::own`] first to write to it.
    ///
    /// # Errors
    /// Any I/O error; `NotFound` if there is no such file.
    fn open(&self, dir: Dir, name: &str) -> io::Result<Self::File>;

    /// Makes a file writable, durably replacing it with a copy if necessary. Files restored from a
    /// backup are often read-only.
    ///
    /// # Errors
    /// Any I/O error; `NotFound` if there is no such file.
    fn own(&self, _dir: Dir, _name: &str) -> io::Result<()> {
        Ok(())
    }

    /// Creates a file, or truncates an existing one to length 0.
    ///
    /// # Errors
    /// Any I/O error.
    fn create(&self, dir: Dir, name: &str) -> io::Result<Self::File>;

    /// Renames a file, replacing any file named `to`.
    ///
    /// # Errors
    /// Any I/O error.
    fn rename(&self, dir: Dir, from: &str, to: &str) -> io::Result<()>;

    /// Removes a file.
    ///
    /// # Errors
    /// Any I/O error.
    fn remove(&self, dir: Dir, name: &str) -> io::Result<()>;

    /// Fsyncs `dir`, which makes file creations, renames and removals in it durable.
    ///
    /// # Errors
    /// Any I/O error. It is then unknown which of these changes are durable.
    fn sync_dir(&self, dir: Dir) -> io::Result<()>;

    /// Fsyncs `files`, in any order or concurrently.
    ///
    /// # Errors
    /// Any I/O error. It is then unknown what is durable.
    fn sync_files(&self, files: &[&Self::File]) -> io::Result<()> {
        files.iter().try_for_each(|file| file.sync())
    }

    /// Fsyncs `files` and their directory, in any order or concurrently.
    ///
    /// # Errors
    /// Any I/O error. It is then unknown what is durable.
    fn sync_with_dir(&self, dir: Dir, files: &[&Self::File]) -> io::Result<()> {
        self.sync_files(files)?;
        self.sync_dir(dir)
    }

    /// Returns true if the file is known not to exist.
    fn is_missing(&self, dir: Dir, name: &str) -> bool {
        matches!(self.open(dir, name), Err(e) if e.kind() == io::ErrorKind::NotFound)
    }

    /// Gives a file the current time if that is possible, for scripts that purge by age.
    fn touch(&self, _dir: Dir, _name: &str) {}

    /// Returns the place for what one truncation removes, if this disk has one.
    fn discard_dirs(&self) -> Option<DiscardDirs> {
        None
    }

    /// Returns the size and the free space of the volume of `dir`, if they are known.
    fn space(&self, _dir: Dir) -> Option<VolumeSpace> {
        None
    }

    /// Returns a number that changes whenever the host restarts, if there is one.
    fn boot_id(&self) -> Option<u64> {
        None
    }

    /// Returns the path of a file, for messages.
    fn path(&self, dir: Dir, name: &str) -> PathBuf;
}

/// An open file of a [`Disk`].
pub trait DiskFile: fmt::Debug + Send + Sync + 'static {
    /// Returns the file's length in bytes.
    ///
    /// # Errors
    /// Any I/O error.
    fn size(&self) -> io::Result<u64>;

    /// Returns an id that stays the same when the file is renamed, and differs for any copy of it.
    ///
    /// # Errors
    /// Any I/O error.
    fn identity(&self) -> io::Result<u64>;

    /// Reads from `offset` into `into` and returns the number of bytes read. Short reads are
    /// allowed; 0 means the end of the file.
    ///
    /// # Errors
    /// Any I/O error.
    fn read_at(&self, offset: u64, into: &mut [u8]) -> io::Result<usize>;

    /// Returns the number of bytes that a sequential reader should request at a time.
    fn read_chunk_bytes(&self) -> usize {
        1024 * 1024
    }

    /// Writes all of `bytes` at `offset`, extending the file if necessary.
    ///
    /// # Errors
    /// Any I/O error. Any part of `bytes` may then have been written.
    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()>;

    /// Starts to write `length` bytes at `offset` to the disk, without waiting. It guarantees
    /// nothing, and the next [`Self::sync`] reports any error.
    fn start_writeback(&self, _offset: u64, _length: u64) {}

    /// Truncates the file, or extends it with sparse zeros.
    ///
    /// # Errors
    /// Any I/O error.
    fn set_len(&self, length: u64) -> io::Result<()>;

    /// Makes the file's contents and length durable (`fdatasync`), but not its directory entry.
    ///
    /// # Errors
    /// Any I/O error. The contents on disk are then unknown.
    fn sync(&self) -> io::Result<()>;
}

/// Reads until `into` is full or the file ends, and returns the number of bytes read.
///
/// # Errors
/// The same as for [`DiskFile::read_at`].
pub(crate) fn read_full(
    file: &impl DiskFile,
    mut offset: u64,
    into: &mut [u8],
) -> io::Result<usize> {
    let mut done = 0;
    while done < into.len() {
        match file.read_at(offset, &mut into[done..])? {
            0 => break,
            count => {
                done += count;
                offset += count as u64;
            }
        }
    }
    Ok(done)
}

/// Durably creates or replaces a file with what `write` writes. A crash leaves no part of it under
/// its name.
pub(crate) fn write_atomically<D: Disk>(
    disk: &D,
    dir: Dir,
    name: &str,
    write: impl FnOnce(&D::File) -> io::Result<()>,
) -> Result<(), StorageError> {
    let tmp = format!("{name}{TMP_SUFFIX}");
    let written = disk.create(dir, &tmp).and_then(|file| {
        write(&file)?;
        file.sync()?;
        disk.rename(dir, &tmp, name)
    });
    if written.is_err() {
        // The first error is the one to report.
        let _ = disk.remove(dir, &tmp);
    }
    let synced = written.and_then(|()| disk.sync_dir(dir));
    synced.map_err(|e| StorageError::io("write", &disk.path(dir, name), e))
}

/// [`Disk`] backed by the host's file system.
///
/// It holds an advisory lock on both directories, so that two servers cannot write the same files.
/// The operating system releases the lock when the process exits.
#[derive(Clone, Debug)]
pub struct RealDisk {
    dirs: Arc<RealDirs>,
}

#[derive(Debug)]
struct RealDirs {
    snap: OpenDir,
    /// `None` if it is the same as `snap`.
    separate_log_dir: Option<OpenDir>,
}

#[derive(Debug)]
struct OpenDir {
    path: PathBuf,
    /// The directory's handle, if it is locked.
    handle: Option<File>,
}

/// The subdirectory of `dataDir` and `dataLogDir` that holds the data.
const VERSION_DIR: &str = "version-2";
/// The permissions of other users, which no new file has: no ACL protects the znodes in it.
const OTHERS_MODE_BITS: u32 = 0o007;
/// Name of the file next to [`VERSION_DIR`] that confirms that an empty database is intended.
const INITIALIZE: &str = "initialize";

impl RealDisk {
    /// Opens and locks `data_dir/version-2` and `data_log_dir/version-2`, creating them if
    /// `autocreate` is set.
    ///
    /// # Errors
    /// If a directory is missing, cannot be created or opened, or is locked by a running server.
    /// Also if the directories differ and one holds the other's files; after a change of
    /// `dataLogDir`, the server would otherwise start from part of its history.
    pub fn open(
        data_dir: &Path,
        data_log_dir: &Path,
        autocreate: bool,
    ) -> Result<Self, StorageError> {
        let snap = OpenDir::open(&data_dir.join(VERSION_DIR), autocreate)?;

        let log_path = data_log_dir.join(VERSION_DIR);
        if autocreate {
            create_dir(&log_path)?;
        }
        let log = if is_same_directory(&snap.path, &log_path) {
            None
        } else {
            Some(OpenDir::open(&log_path, autocreate)?)
        };
        if let Some(log) = &log {
            Self::reject_misplaced_files(&snap.path, &log.path)?;
        }

        Ok(Self {
            dirs: Arc::new(RealDirs {
                snap,
                separate_log_dir: log,
            }),
        })
    }

    /// Returns a disk whose two directories are `dataDir` and `dataLogDir` themselves.
    #[must_use]
    pub fn parents(&self) -> Self {
        let [snap, log] = [Dir::Snap, Dir::Log].map(|dir| OpenDir {
            path: self.dir(dir).path.with_file_name(""),
            handle: None,
        });
        Self {
            dirs: Arc::new(RealDirs {
                snap,
                separate_log_dir: Some(log),
            }),
        }
    }

    /// Checks that [`Self::open`] would find usable directories, without creating or locking them.
    pub fn validate(
        data_dir: &Path,
        data_log_dir: &Path,
        autocreate: bool,
    ) -> Result<(), StorageError> {
        let [snap, log] = [data_dir, data_log_dir].map(|dir| dir.join(VERSION_DIR));
        validate_dir(&snap, autocreate)?;
        validate_dir(&log, autocreate)?;
        if is_same_directory(&snap, &log) {
            return Ok(());
        }
        Self::reject_misplaced_files(&snap, &log)
    }

    fn reject_misplaced_files(snap: &Path, log: &Path) -> Result<(), StorageError> {
        for (dir, prefix, what, key) in [
            (log, "snapshot.", "snapshot", "dataDir"),
            (snap, "log.", "transaction log", "dataLogDir"),
        ] {
            let names = match names_in(dir) {
                Err(e) if e.kind() == io::ErrorKind::NotFound => continue,
                names => names.map_err(|e| StorageError::io("list", dir, e))?,
            };
            if let Some(name) = names.iter().find(|name| name.starts_with(prefix)) {
                return Err(StorageError::Layout {
                    path: dir.join(name),
                    what: format!(
                        "a {what} in the wrong directory: move the files to where {key} points, \
                         or correct dataDir and dataLogDir"
                    ),
                });
            }
        }
        Ok(())
    }

    /// Returns true if a file `initialize` exists next to either `version-2` directory. With it,
    /// the operator confirms that an empty database is intended.
    ///
    /// Apache ZooKeeper checks only next to the log directory, although its script creates the file
    /// in `dataDir`.
    #[cfg(test)]
    fn has_initialize_marker(&self) -> bool {
        self.initialize_markers().any(|path| path.exists())
    }

    /// Removes the marker file `initialize`, after the database has been opened.
    ///
    /// # Errors
    /// If the file exists and cannot be removed.
    pub fn remove_initialize_marker(&self) -> Result<(), StorageError> {
        for path in self.initialize_markers() {
            match std::fs::remove_file(&path) {
                Ok(()) => {}
                Err(e) if e.kind() == io::ErrorKind::NotFound => {}
                Err(e) => return Err(StorageError::io("remove", &path, e)),
            }
        }
        Ok(())
    }

    fn initialize_markers(&self) -> impl Iterator<Item = PathBuf> {
        [Dir::Snap, Dir::Log]
            .into_iter()
            .map(|dir| self.dir(dir).path.with_file_name(INITIALIZE))
    }

    fn dir(&self, dir: Dir) -> &OpenDir {
        match (dir, &self.dirs.separate_log_dir) {
            (Dir::Log, Some(log)) => log,
            _ => &self.dirs.snap,
        }
    }
}

/// Returns true if both paths lead to one directory, also through a link or a bind mount.
pub fn is_same_directory(a: &Path, b: &Path) -> bool {
    let id = |path: &Path| path.metadata().ok().map(|it| (it.dev(), it.ino()));
    a == b || id(a).is_some_and(|a| Some(a) == id(b))
}

/// Checks that this process can use the directory `path`, or create it if `autocreate` is set. A
/// server can start from read-only data, so write permission is required only if the directory is
/// empty or missing.
fn validate_dir(path: &Path, autocreate: bool) -> Result<(), StorageError> {
    // A directory that this user may not look up may well exist.
    let is_forbidden = |error: io::Error| error.kind() == io::ErrorKind::PermissionDenied;
    let is_present = |dir: &&Path| dir.symlink_metadata().err().is_none_or(is_forbidden);
    let existing = path.ancestors().find(is_present).unwrap_or(Path::new("."));
    let is_empty = names_in(path).is_ok_and(|names| names.is_empty());
    let (action, checked, permission) = match (existing == path, autocreate) {
        (true, _) if is_empty => ("write to", path, AccessFlags::W_OK),
        (false, true) => ("create", existing, AccessFlags::W_OK),
        _ => ("open", path, AccessFlags::R_OK),
    };
    // The trailing dot makes the call fail for anything but a directory.
    let usable = access(&checked.join("."), permission | AccessFlags::X_OK);
    usable.map_err(|errno| StorageError::io(action, path, errno.into()))
}

/// Creates a directory and its missing ancestors, and fsyncs its parent.
fn create_dir(path: &Path) -> Result<(), StorageError> {
    if path.is_dir() {
        return Ok(());
    }
    std::fs::create_dir_all(path).map_err(|e| StorageError::io("create", path, e))?;
    if let Some(parent) = path.parent() {
        File::open(parent)
            .and_then(|dir| fsync_directory(&dir))
            .map_err(|e| StorageError::io("fsync", parent, e))?;
    }
    Ok(())
}

/// Fsyncs an open directory. Some network and FUSE file systems do not support that. Apache
/// ZooKeeper never attempts it and runs on them, so this is only logged, once.
pub fn fsync_directory(dir: &File) -> io::Result<()> {
    static WARNING: Once = Once::new();
    match dir.sync_all() {
        Err(e) if matches!(e.raw_os_error(), Some(EINVAL | EOPNOTSUPP | ENOSYS | EBADF)) => {
            WARNING.call_once(|| {
                log::warn!(
                    "the file system cannot fsync a directory ({e}); continuing, but a power \
                     failure may lose a newly created file; prefer a local file system"
                );
            });
            Ok(())
        }
        result => result,
    }
}

impl OpenDir {
    fn open(path: &Path, autocreate: bool) -> Result<Self, StorageError> {
        if autocreate {
            create_dir(path)?;
        }
        let handle = File::open(path).map_err(|e| StorageError::io("open", path, e))?;
        if let Err(error) = handle.try_lock() {
            return Err(match error {
                std::fs::TryLockError::WouldBlock => StorageError::Layout {
                    path: path.to_owned(),
                    what: "another running server holds this directory".to_owned(),
                },
                std::fs::TryLockError::Error(e) => StorageError::io("lock", path, e),
            });
        }
        Ok(Self {
            path: path.to_owned(),
            handle: Some(handle),
        })
    }
}

impl Disk for RealDisk {
    type File = File;

    fn list(&self, dir: Dir) -> io::Result<Vec<String>> {
        names_in(&self.dir(dir).path)
    }

    fn open(&self, dir: Dir, name: &str) -> io::Result<File> {
        use io::ErrorKind::{PermissionDenied, ReadOnlyFilesystem};
        let path = self.path(dir, name);
        let opened = match OpenOptions::new().read(true).write(true).open(&path) {
            Err(e) if matches!(e.kind(), PermissionDenied | ReadOnlyFilesystem) => {
                File::open(&path)
            }
            opened => opened,
        };
        opened.inspect_err(|error| {
            failed_reads::record(error, || Some(Box::new(move || File::open(&path).is_ok())));
        })
    }

    fn own(&self, dir: Dir, name: &str) -> io::Result<()> {
        let path = self.path(dir, name);
        match OpenOptions::new().write(true).open(&path) {
            Err(e) if e.kind() == io::ErrorKind::PermissionDenied => {}
            // An epoch file is overwritten in place, which must not change a backup of hard links.
            Ok(file) if dir == Dir::Snap && file.metadata()?.nlink() > 1 => {}
            opened => return opened.map(drop),
        }
        // Write permission on the directory suffices to replace the file with a copy that this
        // process owns.
        let tmp_path = self.path(dir, &format!("{name}{TMP_SUFFIX}"));
        let mut copy = create_file(&tmp_path, 0o600)?;
        let mode = (std::fs::metadata(&path)?.mode() | 0o600) & !OTHERS_MODE_BITS;
        copy.set_permissions(std::fs::Permissions::from_mode(mode))?;
        io::copy(&mut File::open(&path)?, &mut copy)?;
        copy.sync_all()?;
        std::fs::rename(&tmp_path, &path)?;
        self.sync_dir(dir)
    }

    fn create(&self, dir: Dir, name: &str) -> io::Result<File> {
        create_file(&self.path(dir, name), 0o666 & !OTHERS_MODE_BITS)
    }

    fn rename(&self, dir: Dir, from: &str, to: &str) -> io::Result<()> {
        std::fs::rename(self.path(dir, from), self.path(dir, to))
    }

    fn remove(&self, dir: Dir, name: &str) -> io::Result<()> {
        std::fs::remove_file(self.path(dir, name))
    }

    fn sync_dir(&self, dir: Dir) -> io::Result<()> {
        match &self.dir(dir).handle {
            Some(handle) => fsync_directory(handle),
            None => fsync_directory(&File::open(&self.dir(dir).path)?),
        }
    }

    fn is_missing(&self, dir: Dir, name: &str) -> bool {
        matches!(self.path(dir, name).try_exists(), Ok(false))
    }

    fn discard_dirs(&self) -> Option<DiscardDirs> {
        Some(DiscardDirs::default())
    }

    fn space(&self, dir: Dir) -> Option<VolumeSpace> {
        let volume = statvfs(&self.dir(dir).path).ok()?;
        let bytes = |blocks: u64| blocks.saturating_mul(volume.fragment_size());
        let device = |dir| self.dir(dir).path.metadata().ok().map(|found| found.dev());
        // Some FUSE file systems report no sizes.
        (volume.blocks() > 0).then(|| VolumeSpace {
            total: bytes(volume.blocks()),
            free: bytes(volume.blocks_available()),
            has_snapshots: device(dir) == device(Dir::Snap),
        })
    }

    fn touch(&self, dir: Dir, name: &str) {
        let file = File::open(self.path(dir, name));
        let _ = file.and_then(|file| file.set_modified(SystemTime::now()));
    }

    fn sync_files(&self, files: &[&File]) -> io::Result<()> {
        match files {
            [] => Ok(()),
            [first, others @ ..] => fsync_concurrently(others, || first.sync()),
        }
    }

    fn sync_with_dir(&self, dir: Dir, files: &[&File]) -> io::Result<()> {
        fsync_concurrently(files, || self.sync_dir(dir))
    }

    fn boot_id(&self) -> Option<u64> {
        kernel_boot_id()
    }

    fn path(&self, dir: Dir, name: &str) -> PathBuf {
        self.dir(dir).path.join(name)
    }
}

/// Creates an empty file with `mode`, less the umask. A file that exists loses its contents and the
/// access of other users.
fn create_file(path: &Path, mode: u32) -> io::Result<File> {
    let mut options = OpenOptions::new();
    options.read(true).write(true).create(true).truncate(true);
    let file = options.mode(mode).open(path)?;

    let found = file.metadata()?.mode();
    if found & OTHERS_MODE_BITS != 0 {
        // This fails on a file system whose mount options set all modes.
        let _ = file.set_permissions(std::fs::Permissions::from_mode(found & !OTHERS_MODE_BITS));
    }
    Ok(file)
}

/// Fsyncs `files` while `other_fsync` runs, so that a slow disk delays the caller only once.
fn fsync_concurrently(
    files: &[&File],
    other_fsync: impl FnOnce() -> io::Result<()>,
) -> io::Result<()> {
    thread::scope(|scope| {
        let spawn = |file| thread::Builder::new().spawn_scoped(scope, move || File::sync(file));
        let threads: Vec<_> = files.iter().map(|file| (file, spawn(file))).collect();
        other_fsync()?;
        threads
            .into_iter()
            .try_for_each(|(file, thread)| match thread {
                Ok(thread) => thread.join().expect("an fsync does not panic"),
                Err(_) => file.sync(),
            })
    })
}

/// Returns the first half of the random id that Linux chooses at each boot.
fn kernel_boot_id() -> Option<u64> {
    let text = std::fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()?;
    let digits = text.replace('-', "");
    u64::from_str_radix(digits.get(..16)?, 16).ok()
}

fn names_in(dir: &Path) -> io::Result<Vec<String>> {
    let mut names = Vec::new();
    for entry in std::fs::read_dir(dir)? {
        // Data files always have UTF-8 names.
        if let Ok(name) = entry?.file_name().into_string() {
            names.push(name);
        }
    }
    Ok(names)
}

/// Read-only [`Disk`] for offline tools. It locks, creates and changes nothing, so the directories
/// may be read-only or in use by a server.
#[derive(Clone, Debug)]
pub struct ReadOnlyDisk {
    snap: PathBuf,
    log: PathBuf,
}

impl ReadOnlyDisk {
    /// Creates a view of exactly these two directories, without appending `version-2`.
    #[must_use]
    pub fn new(snap: &Path, log: &Path) -> Self {
        Self {
            snap: snap.to_owned(),
            log: log.to_owned(),
        }
    }

    fn dir_path(&self, dir: Dir) -> &Path {
        match dir {
            Dir::Snap => &self.snap,
            Dir::Log => &self.log,
        }
    }
}

impl Disk for ReadOnlyDisk {
    type File = File;

    fn list(&self, dir: Dir) -> io::Result<Vec<String>> {
        names_in(self.dir_path(dir))
    }

    fn open(&self, dir: Dir, name: &str) -> io::Result<File> {
        File::open(self.path(dir, name))
    }

    fn create(&self, _dir: Dir, _name: &str) -> io::Result<File> {
        Err(io::ErrorKind::ReadOnlyFilesystem.into())
    }

    fn rename(&self, _dir: Dir, _from: &str, _to: &str) -> io::Result<()> {
        Err(io::ErrorKind::ReadOnlyFilesystem.into())
    }

    fn remove(&self, _dir: Dir, _name: &str) -> io::Result<()> {
        Err(io::ErrorKind::ReadOnlyFilesystem.into())
    }

    fn sync_dir(&self, _dir: Dir) -> io::Result<()> {
        Err(io::ErrorKind::ReadOnlyFilesystem.into())
    }

    fn boot_id(&self) -> Option<u64> {
        kernel_boot_id()
    }

    fn path(&self, dir: Dir, name: &str) -> PathBuf {
        self.dir_path(dir).join(name)
    }
}

impl DiskFile for File {
    fn size(&self) -> io::Result<u64> {
        Ok(self.metadata()?.len())
    }

    fn identity(&self) -> io::Result<u64> {
        let metadata = self.metadata()?;
        // Inode numbers are reused, so mix in the creation time, or else the generation number.
        let created = metadata.created().ok();
        let generation = match created.and_then(|at| at.duration_since(UNIX_EPOCH).ok()) {
            Some(created) => u64::try_from(created.as_nanos()).unwrap_or(0),
            None => file_handle::checksum(self).unwrap_or(0).into(),
        };
        Ok(metadata.ino().rotate_left(32) ^ generation)
    }

    fn read_at(&self, offset: u64, into: &mut [u8]) -> io::Result<usize> {
        loop {
            match FileExt::read_at(self, into, offset) {
                Err(e) if e.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => {
                    failed_reads::record(&error, || {
                        let (file, length) = (self.try_clone().ok()?, into.len());
                        let read = move || FileExt::read_at(&file, &mut vec![0; length], offset);
                        Some(Box::new(move || read().is_ok()))
                    });
                    return Err(error);
                }
                read => return read,
            }
        }
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.write_all_at(bytes, offset)
    }

    fn start_writeback(&self, offset: u64, length: u64) {
        use nix::fcntl::{PosixFadviseAdvice, posix_fadvise};
        // Linux starts the writeback of the dirty pages, and drops only those that are clean.
        let advice = PosixFadviseAdvice::POSIX_FADV_DONTNEED;
        if let (Ok(offset), Ok(length)) = (offset.try_into(), length.try_into()) {
            let _ = posix_fadvise(self, offset, length, advice);
        }
    }

    fn set_len(&self, length: u64) -> io::Result<()> {
        Self::set_len(self, length)
    }

    fn sync(&self) -> io::Result<()> {
        self.sync_data()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_server_per_directory() {
        let dir = tempfile::tempdir().unwrap();
        let first = RealDisk::open(dir.path(), dir.path(), true).unwrap();
        let error = RealDisk::open(dir.path(), dir.path(), true).unwrap_err();
        assert!(
            error.to_string().contains("another running server"),
            "{error}"
        );
        drop(first);
        RealDisk::open(dir.path(), dir.path(), true).unwrap();
    }

    /// After a restore from a backup, the files may be read-only while the directory is writable.
    #[test]
    fn read_only_files_are_replaced_before_writing() {
        let dir = tempfile::tempdir().unwrap();
        let disk = RealDisk::open(dir.path(), dir.path(), true).unwrap();
        let path = disk.path(Dir::Log, "log.1");
        std::fs::write(&path, b"history").unwrap();
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o444)).unwrap();
        for owned_dir in [dir.path(), path.parent().unwrap()] {
            let result = std::os::unix::fs::chown(owned_dir, Some(NOBODY_UID), None);
            result.or_else(ignore_permission_denied).unwrap();
        }
        // Root bypasses permission checks, so drop that privilege in a separate thread.
        let unprivileged = thread::spawn(move || {
            nix::unistd::setfsuid(nix::unistd::Uid::from_raw(NOBODY_UID));
            let file = disk.open(Dir::Log, "log.1").unwrap();
            assert!(file.write_all_at(b"H", 0).is_err());
            disk.own(Dir::Log, "log.1").unwrap();
            let file = disk.open(Dir::Log, "log.1").unwrap();
            file.write_all_at(b"H", 0).unwrap();
            assert_eq!(disk.list(Dir::Log).unwrap(), ["log.1"]);
        });
        unprivileged.join().unwrap();
        assert_eq!(std::fs::read(path).unwrap(), b"History");
    }

    const NOBODY_UID: u32 = 65534;

    fn ignore_permission_denied(error: io::Error) -> io::Result<()> {
        match error.kind() {
            io::ErrorKind::PermissionDenied => Ok(()),
            _ => Err(error),
        }
    }

    #[test]
    fn missing_directories_are_created_only_with_autocreate() {
        let dir = tempfile::tempdir().unwrap();
        let (data, log) = (dir.path().join("data"), dir.path().join("log"));
        let error = RealDisk::open(&data, &log, false).unwrap_err();
        assert!(matches!(error, StorageError::Io { .. }), "{error}");
        assert!(!data.exists());
        RealDisk::open(&data, &log, true).unwrap();
        RealDisk::open(&data, &log, false).unwrap();
    }

    #[test]
    fn misplaced_files_are_rejected() {
        let dir = tempfile::tempdir().unwrap();
        let (data, log) = (dir.path().join("data"), dir.path().join("log"));
        drop(RealDisk::open(&data, &log, true).unwrap());
        std::fs::write(data.join("version-2/log.1"), b"").unwrap();
        let error = RealDisk::open(&data, &log, true).unwrap_err();
        assert!(error.to_string().contains("log.1"), "{error}");
        std::fs::remove_file(data.join("version-2/log.1")).unwrap();
        std::fs::write(log.join("version-2/snapshot.0"), b"").unwrap();
        assert!(RealDisk::open(&data, &log, true).is_err());
        // By default, logs and snapshots share one directory.
        std::fs::write(log.join("version-2/log.1"), b"").unwrap();
        RealDisk::open(&log, &log, true).unwrap();
    }

    #[test]
    fn the_initialize_marker_is_found_in_either_place() {
        let dir = tempfile::tempdir().unwrap();
        let (data, log) = (dir.path().join("data"), dir.path().join("log"));
        let disk = RealDisk::open(&data, &log, true).unwrap();
        assert!(!disk.has_initialize_marker());
        for parent in [&data, &log] {
            std::fs::write(parent.join("initialize"), b"").unwrap();
            assert!(disk.has_initialize_marker());
            disk.remove_initialize_marker().unwrap();
            assert!(!disk.has_initialize_marker());
        }
    }

    /// Only a power failure would reveal an omitted fsync, so use a file on which fsync fails.
    #[test]
    fn fsync_reaches_the_kernel() {
        let dir = tempfile::tempdir().unwrap();
        let disk = RealDisk::open(dir.path(), dir.path(), true).unwrap();
        let good = disk.create(Dir::Log, "log.1").unwrap();
        let bad = File::open("/dev/null").unwrap();
        assert!(bad.sync().is_err());
        assert!(disk.sync_with_dir(Dir::Log, &[&good, &bad]).is_err());
        assert!(disk.sync_with_dir(Dir::Log, &[&bad, &good]).is_err());
        disk.sync_with_dir(Dir::Log, &[&good]).unwrap();
    }

    /// `/proc` is such a file system. The warning also shows that the fsync reached the kernel.
    #[test]
    fn a_directory_that_cannot_be_fsynced_causes_one_warning() {
        let snap = OpenDir {
            path: "/proc".into(),
            handle: None,
        };
        let dirs = Arc::new(RealDirs {
            snap,
            separate_log_dir: None,
        });
        let disk = RealDisk { dirs };
        let log = tempfile::NamedTempFile::new().unwrap();
        let subscriber = tracing_subscriber::fmt().with_writer(log.reopen().unwrap());
        tracing::subscriber::with_default(subscriber.finish(), || {
            disk.sync_with_dir(Dir::Log, &[]).unwrap();
            disk.sync_dir(Dir::Log).unwrap();
        });
        let log = std::fs::read_to_string(log.path()).unwrap();
        assert_eq!(log.matches("cannot fsync a directory").count(), 1, "{log}");
    }

    #[test]
    fn starting_the_writeback_keeps_the_contents() {
        let file = tempfile::tempfile().unwrap();
        let written = vec![7; 100_000];
        DiskFile::write_at(&file, 0, &written).unwrap();
        file.start_writeback(0, 100_000);
        file.start_writeback(u64::MAX, 1);

        let mut read = vec![0; written.len()];
        assert_eq!(read_full(&file, 0, &mut read).unwrap(), written.len());
        assert!(read == written);
    }
}
