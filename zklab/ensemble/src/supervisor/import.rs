//! Imports an existing server's data into a new lab, for `up --from`.
//!
//! The original files are only read. Each server gets them unrepaired, and decides for itself whether
//! it can start. The lab loads one more copy, to describe the data or to explain a failed start.
//! Only their owner can read the copies.
//!
//! The original may be in use. A file that makes a claim about another is therefore copied first
//! (the `synced.X` file before its transaction log), and the epoch files last.

use std::fs::{self, File};
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use zkd_replication::storage::{RETAIN_MIN, StorageError};
use zklab_base::clock::{ms, now_us};
use zklab_base::error::{ErrorContext, LabError};
use zklab_base::event::HexZxid;

use crate::disk::free_space;
use crate::node::private_files;
use crate::observe::imported_znodes::ImportedZnodes;

/// Subdirectory of `dataDir` and `dataLogDir` that contains the data.
const VERSION_DIR: &str = "version-2";
/// Name of the lab's own copy, beside the data directory of the first node.
const SCRATCH_DIR: &str = "import";
/// Bytes copied at a time. A chunk of only zeros becomes a hole in the copy.
const CHUNK_SIZE: usize = 64 << 10;
/// Names of the epoch files, which are stored next to the snapshots.
const EPOCH_FILES: [&str; 2] = ["currentEpoch", "acceptedEpoch"];

/// Location of the data to import, as the user specified it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImportSource {
    /// A server's `dataDir`, or its `version-2` subdirectory.
    pub dir: PathBuf,
    /// The server's `dataLogDir` or its `version-2` subdirectory, if it differs from `dataDir`.
    #[serde(default)]
    pub logs: Option<PathBuf>,
}

/// Description of the data that was imported into a lab.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ImportedData {
    /// Source directory of the snapshots.
    pub dir: PathBuf,
    /// Source directory of the transaction logs, if it is a different one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub logs: Option<PathBuf>,
    /// Whether any transaction log was found.
    pub has_logs: bool,
    /// The zxid of the last transaction.
    pub zxid: HexZxid,
    /// Number of znodes.
    pub znodes: u64,
    /// Why zklab cannot load the data, although the servers can. `zxid` and `znodes` are then 0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unreadable: Option<String>,
    /// Whether the servers have the lab's super user, whose password `zklab env` prints.
    #[serde(default)]
    pub has_lab_super_user: bool,
    /// Time to copy the data for all servers, in milliseconds.
    pub ms: f64,
}

/// The files to import and their directories.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ImportFiles {
    /// Directory of the snapshots.
    snapshots: PathBuf,
    /// Directory of the transaction logs.
    logs: PathBuf,
    /// The files that a server needs to start, in the order in which they must be copied.
    files: Vec<PathBuf>,
}

/// What the lab has learned from its own copy of the data.
#[derive(Debug)]
pub(super) struct LoadedImport {
    pub(super) data: ImportedData,
    /// The reason for which zkd would not start from the data by default.
    pub(super) defect: Option<LabError>,
    /// The znodes, if they were requested and could be loaded.
    pub(super) znodes: Option<ImportedZnodes>,
}

impl ImportSource {
    /// Copies the snapshots and transaction logs that a lab would import into the `dataDir` `dir`.
    ///
    /// # Errors
    /// Fails if the data is not found or cannot be copied.
    pub fn save_to(&self, dir: &Path) -> Result<(), LabError> {
        copy_all(&self.find()?.files, dir)
    }

    /// Locates the files to import.
    ///
    /// # Errors
    /// Fails if the directory has no ZooKeeper data. The hint suggests a nearby directory that has.
    pub(super) fn find(&self) -> Result<ImportFiles, LabError> {
        let snapshots = version_dir(&self.dir)?;
        let logs = match &self.logs {
            Some(dir) => version_dir(dir)?,
            None if has_file(&snapshots, "log.") => snapshots.clone(),
            None => sibling_log_dir(&snapshots).unwrap_or_else(|| snapshots.clone()),
        };
        let mut files = needed_files(&file_names(&snapshots)?, &file_names(&logs)?);
        files.sort_by_key(|name| copy_order(name));
        let path_of = |name: String| {
            let dir = if is_in_log_dir(&name) {
                &logs
            } else {
                &snapshots
            };
            dir.join(name)
        };
        Ok(ImportFiles {
            files: files.into_iter().map(path_of).collect(),
            snapshots,
            logs,
        })
    }
}

impl ImportFiles {
    /// Describes how many files of each kind there are, and where.
    pub(super) fn describe(&self) -> String {
        let count = |prefix: &str| {
            let files = self.files.iter();
            files
                .filter(|file| file_name(file).starts_with(prefix))
                .count()
        };
        format!(
            "snapshots: {} from {}; transaction logs: {} from {}",
            count("snapshot."),
            self.snapshots.display(),
            count("log."),
            self.logs.display()
        )
    }

    /// Copies the files into each of the data directories `dirs`, and loads them.
    ///
    /// # Errors
    /// Fails if the files cannot be copied.
    pub(super) fn copy_to(
        &self,
        dirs: &[PathBuf],
        lists_znodes: bool,
    ) -> Result<LoadedImport, LabError> {
        let Some((first, others)) = dirs.split_first() else {
            return Err(LabError::usage(
                "cannot copy data into a lab without servers",
            ));
        };
        self.check_space(first, dirs.len().max(2))?;
        let begin_us = now_us();
        copy_all(&self.files, first)?;

        // The originals may change, so all further copies are made from the first.
        let copy_of = |file: &PathBuf| first.join(VERSION_DIR).join(file_name(file));
        let files = Vec::from_iter(self.files.iter().map(copy_of));
        let scratch = first.with_file_name(SCRATCH_DIR);
        copy_all(&files, &scratch)?;
        let mut imported = self.describe_copy(&scratch, lists_znodes);
        fs::remove_dir_all(&scratch).doing(|| format!("cannot remove {}", scratch.display()))?;

        for dir in others {
            copy_all(&files, dir)?;
        }
        imported.data.ms = ms(now_us() - begin_us);
        Ok(imported)
    }

    fn check_space(&self, dir: &Path, count: usize) -> Result<(), LabError> {
        // `st_blocks` counts 512-byte units, regardless of the file system's block size.
        let size = |file: &PathBuf| file.metadata().map_or(0, |meta| meta.blocks() * 512);
        let needed = self.files.iter().map(size).sum::<u64>() * count as u64;
        match free_space::free_bytes(dir) {
            Some(free) if free < needed => Err(LabError::environment(format!(
                "{count} copies of {} need {} MiB, and {} MiB are free in {}",
                self.snapshots.display(),
                needed >> 20,
                free >> 20,
                dir.ancestors()
                    .find(|dir| dir.exists())
                    .unwrap_or(dir)
                    .display()
            ))
            .hint("use --data disk or --data DIR for more space")),
            _ => Ok(()),
        }
    }

    /// Recovers the copy in the data directory `data` as zkd would, which changes that copy.
    fn describe_copy(&self, data: &Path, lists_znodes: bool) -> LoadedImport {
        let recover = |trust_empty_snapshot| {
            zklab_check::import::load(data, trust_empty_snapshot, lists_znodes)
                .map_err(|error| self.recovery_error(&data.join(VERSION_DIR), &error))
        };

        let strict = recover(false);
        let defect = strict.as_ref().err().cloned();
        let lenient = strict.or_else(|_| recover(true));
        let unreadable = lenient.as_ref().err().map(|error| error.cause.clone());
        let found = lenient.ok();
        let zxid = found.as_ref().map_or(0, |found| found.zxid.0);
        let znodes = found.as_ref().map_or(0, |found| found.znode_count);

        let imported = ImportedData {
            dir: self.snapshots.clone(),
            logs: (self.logs != self.snapshots).then(|| self.logs.clone()),
            ms: 0.0,
            zxid: HexZxid(zxid),
            znodes,
            unreadable,
            has_lab_super_user: false,
            has_logs: self
                .files
                .iter()
                .any(|file| file_name(file).starts_with("log.")),
        };
        LoadedImport {
            data: imported,
            defect,
            znodes: found.and_then(|found| Some(ImportedZnodes::new(found.znodes?, found.zxid))),
        }
    }

    /// Converts a recovery error, replacing the paths of the copy with those of the originals.
    fn recovery_error(&self, copy: &Path, error: &StorageError) -> LabError {
        let dir = |dir: &Path| format!("{}/", dir.display());
        let text = error.to_string();
        let text = text.replace(
            &format!("{}log.", dir(copy)),
            &format!("{}log.", dir(&self.logs)),
        );
        LabError::usage(text.replace(&dir(copy), &dir(&self.snapshots))).hint(
            "the servers did not start from this data, so no lab was created; the files were not \
             changed",
        )
    }
}

/// Rejects a `--data` directory that is a server's own data directory, because the lab would ignore
/// the data in it.
///
/// # Errors
/// Fails if the directory contains a server's data and is not a lab's directory.
pub(super) fn reject_server_data_dir(dir: &Path) -> Result<(), LabError> {
    let is_lab_dir = dir.join("n1").exists();
    if is_lab_dir || !holds_data(dir) && !dir.join(VERSION_DIR).is_dir() {
        return Ok(());
    }
    let text = dir.display();
    Err(LabError::usage(format!(
        "{text} is a server's data directory (it contains {VERSION_DIR}), but --data is where the \
         lab stores its own data"
    ))
    .hint(format!(
        "use `--from {text}` to start from a copy of this data; nothing was changed"
    )))
}

/// Returns the directory that contains the data: the `version-2` subdirectory of `dir`, or `dir`
/// itself.
fn version_dir(dir: &Path) -> Result<PathBuf, LabError> {
    let text = dir.display();
    if !dir.is_dir() {
        return Err(LabError::usage(format!(
            "{text} does not exist or is no directory"
        )));
    }
    // Report a permission error as such, and not as missing data.
    file_names(dir)?;

    let inside = dir.join(VERSION_DIR);
    if let Some(found) = [inside, dir.to_owned()]
        .into_iter()
        .find(|dir| holds_data(dir))
    {
        return Ok(found);
    }

    let failure = LabError::usage(format!(
        "{text} is not a ZooKeeper data directory: no snapshots or transaction logs were found in \
         it or in its {VERSION_DIR}"
    ));
    // In a directory created by `up --data`, the data directories are two levels down.
    let mut near = subdirectories(dir);
    near.extend(near.clone().iter().flat_map(|dir| subdirectories(dir)));
    let near = near.iter().find(|dir| holds_data(&dir.join(VERSION_DIR)));
    Err(failure.hint(match near {
        Some(near) => format!("did you mean {}?", near.display()),
        None => "use the dataDir from the server's zoo.cfg".to_owned(),
    }))
}

/// Returns true if `dir` or its `version-2` subdirectory has a data file with this prefix.
pub(super) fn has_data_file(dir: &Path, prefix: &str) -> bool {
    has_file(dir, prefix) || has_file(&dir.join(VERSION_DIR), prefix)
}

fn holds_data(dir: &Path) -> bool {
    has_file(dir, "snapshot.") || has_file(dir, "log.")
}

fn has_file(dir: &Path, prefix: &str) -> bool {
    file_names(dir).is_ok_and(|names| names.iter().any(|name| zxid_of(name, prefix).is_some()))
}

fn file_names(dir: &Path) -> Result<Vec<String>, LabError> {
    let context = || format!("cannot read {}", dir.display());
    let mut names = Vec::new();
    for entry in fs::read_dir(dir).doing(context)? {
        names.push(
            entry
                .doing(context)?
                .file_name()
                .to_string_lossy()
                .into_owned(),
        );
    }
    Ok(names)
}

fn subdirectories(dir: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    let mut dirs: Vec<PathBuf> = entries.map(|entry| entry.path()).collect();
    dirs.retain(|path| path.is_dir());
    dirs.sort();
    dirs
}

/// Looks for the transaction logs in a sibling of the data directory, like `/datalog` next to
/// `/data` in containers.
fn sibling_log_dir(snapshots: &Path) -> Option<PathBuf> {
    let data = snapshots.parent()?;
    let mut found = subdirectories(data.parent()?)
        .into_iter()
        .filter_map(|dir| {
            let dir = dir.join(VERSION_DIR);
            (has_file(&dir, "log.") && !has_file(&dir, "snapshot.")).then_some(dir)
        });
    // More than one candidate is ambiguous, so none is used.
    found.next().filter(|_| found.next().is_none())
}

/// Parses the zxid in a file name such as `snapshot.100000004`, `log.1` or `snapshot.5.gz`.
fn zxid_of(name: &str, prefix: &str) -> Option<u64> {
    let digits = name.strip_prefix(prefix)?.split('.').next()?;
    u64::from_str_radix(digits, 16).ok()
}

fn file_name(file: &Path) -> String {
    file.file_name()
        .unwrap_or_default()
        .to_string_lossy()
        .into_owned()
}

fn is_in_log_dir(name: &str) -> bool {
    name.starts_with("log.") || name.starts_with("synced.")
}

/// Returns a file's position in the copy order that is safe while a server writes.
fn copy_order(name: &str) -> usize {
    const COPY_ORDER_PREFIXES: [&str; 5] = [
        "synced.",
        "snapshot.",
        "log.",
        EPOCH_FILES[0],
        EPOCH_FILES[1],
    ];
    let index = COPY_ORDER_PREFIXES
        .iter()
        .position(|prefix| name.starts_with(prefix));
    index.unwrap_or(COPY_ORDER_PREFIXES.len())
}

/// Selects the files that a server needs: the newest snapshots, the transaction logs since the
/// oldest of them, and the epoch files.
fn needed_files(snapshots: &[String], logs: &[String]) -> Vec<String> {
    let numbered = |names: &[String], prefix: &str| -> Vec<(u64, String)> {
        let of = |name: &String| Some((zxid_of(name, prefix)?, name.clone()));
        let mut found: Vec<(u64, String)> = names.iter().filter_map(of).collect();
        found.sort();
        found
    };
    let mut kept = numbered(snapshots, "snapshot.");
    kept.drain(..kept.len().saturating_sub(RETAIN_MIN));
    let oldest = kept.first().map_or(0, |(zxid, _)| *zxid);
    let all = numbered(logs, "log.");
    // The log with the first transaction after a snapshot may start before that snapshot.
    let first = all.iter().rev().find(|(zxid, _)| *zxid <= oldest);
    let first = first.map_or(0, |(zxid, _)| *zxid);
    let since = all.into_iter().chain(numbered(logs, "synced."));
    kept.extend(since.filter(|(zxid, _)| *zxid >= first));
    let epochs = snapshots
        .iter()
        .filter(|name| EPOCH_FILES.contains(&name.as_str()));
    let files = kept.into_iter().map(|(_, name)| name);
    files.chain(epochs.cloned()).collect()
}

/// Copies the files into the data directory `data`.
fn copy_all(files: &[PathBuf], data: &Path) -> Result<(), LabError> {
    let to = data.join(VERSION_DIR);
    private_files::create_dir(data)
        .and_then(|()| fs::create_dir_all(&to))
        .doing(|| format!("cannot create {}", to.display()))?;

    for file in files {
        let name = file.file_name().unwrap_or_default();
        copy(file, &to.join(name)).map_err(|error| match error.kind() {
            io::ErrorKind::NotFound => LabError::environment(format!(
                "{} was deleted while it was being copied",
                file.display()
            ))
            .hint("its server is running; try again"),
            io::ErrorKind::StorageFull => LabError::environment(format!(
                "not enough space to copy {} to {}",
                file.display(),
                to.display()
            ))
            .hint("use --data disk or --data DIR for more space"),
            _ => LabError::environment(format!("cannot copy {}: {error}", file.display())),
        })?;
    }
    Ok(())
}

/// Copies a file sparsely. Servers preallocate their transaction logs with zeros, and space on
/// tmpfs is scarce.
fn copy(from: &Path, to: &Path) -> io::Result<()> {
    let mut source = File::open(from)?;
    let mut target = private_files::create(to)?;
    let (mut chunk, zeros) = (vec![0; CHUNK_SIZE], vec![0; CHUNK_SIZE]);
    let mut length = 0;
    loop {
        let count = match source.read(&mut chunk) {
            Ok(0) => return target.set_len(length),
            Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
            read => read?,
        };
        if chunk[..count] == zeros[..count] {
            target.seek(SeekFrom::Current(count as i64))?;
        } else {
            target.write_all(&chunk[..count])?;
        }
        length += count as u64;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn touch(dir: &Path, names: &[&str]) {
        fs::create_dir_all(dir).unwrap();
        for name in names {
            fs::write(dir.join(name), name).unwrap();
        }
    }

    fn origin(dir: &Path) -> ImportSource {
        ImportSource {
            dir: dir.to_owned(),
            logs: None,
        }
    }

    #[test]
    fn finds_data_and_sibling_log_directory() {
        let dir = tempfile::tempdir().unwrap();
        let (data, logs) = (dir.path().join("data"), dir.path().join("datalog"));
        touch(&data.join("version-2"), &["snapshot.0", "currentEpoch"]);
        touch(&logs.join("version-2"), &["log.1"]);
        let found = origin(&data).find().unwrap();
        assert_eq!(found, origin(&data.join("version-2")).find().unwrap());
        let names: Vec<String> = found.files.iter().map(|file| file_name(file)).collect();
        assert_eq!(names, ["snapshot.0", "log.1", "currentEpoch"]);
        assert_eq!(found.logs, logs.join("version-2"));
        let near = origin(dir.path()).find().unwrap_err();
        let suggestion = format!("did you mean {}", data.display());
        assert!(near.hint.unwrap().starts_with(&suggestion));
        // With two candidate log directories, neither is used.
        touch(&dir.path().join("other/version-2"), &["log.1"]);
        assert_eq!(origin(&data).find().unwrap().logs, found.snapshots);
        assert!(origin(&dir.path().join("none")).find().is_err());
    }

    #[test]
    fn copies_only_files_needed_for_startup() {
        let text = |names: &[&str]| {
            names
                .iter()
                .map(|name| (*name).to_owned())
                .collect::<Vec<_>>()
        };
        let snapshots = text(&[
            "snapshot.10",
            "snapshot.5",
            "snapshot.ff",
            "snapshot.a0",
            "currentEpoch",
            "x.tmp",
        ]);
        let logs = text(&[
            "log.6",
            "log.1",
            "log.11",
            "log.b0",
            "synced.1",
            "synced.b0",
        ]);
        assert_eq!(
            needed_files(&snapshots, &logs),
            text(&[
                "snapshot.10",
                "snapshot.a0",
                "snapshot.ff",
                "log.6",
                "log.11",
                "log.b0",
                "synced.b0",
                "currentEpoch"
            ])
        );
        assert_eq!(needed_files(&[], &logs).len(), 6);
    }

    #[test]
    fn zeros_are_copied_as_holes() {
        let dir = tempfile::tempdir().unwrap();
        let (from, to) = (dir.path().join("a"), dir.path().join("b"));
        let mut bytes = vec![0; 5 * CHUNK_SIZE + 7];
        bytes[2 * CHUNK_SIZE] = 1;
        fs::write(&from, &bytes).unwrap();
        copy(&from, &to).unwrap();
        assert_eq!(fs::read(&to).unwrap(), bytes);
        assert!(to.metadata().unwrap().blocks() < from.metadata().unwrap().blocks());
    }
}
