//! The files of a server, and the ways to damage one.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::harness::Node;

const BLOCK: usize = 4096;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FileKind {
    NewestLog,
    OlderLog,
    NewestSnapshot,
    /// The snapshot that a SNAP has written, which no transaction follows.
    SnapshotOfSnap,
    AcceptedEpoch,
    CurrentEpoch,
    SyncMarker,
    Floor,
    Identity,
    DataDirIdentity,
    LogDirIdentity,
}

impl FileKind {
    fn path(self, node: &Node) -> PathBuf {
        let [snapshots, logs] = version_dirs(node);
        match self {
            Self::NewestLog => numbered_files(&logs, "log.").pop().unwrap(),
            Self::OlderLog => numbered_files(&logs, "log.").remove(0),
            Self::NewestSnapshot | Self::SnapshotOfSnap => {
                numbered_files(&snapshots, "snapshot.").pop().unwrap()
            }
            Self::AcceptedEpoch => snapshots.join("acceptedEpoch"),
            Self::CurrentEpoch => snapshots.join("currentEpoch"),
            Self::SyncMarker => numbered_files(&logs, "synced.").pop().unwrap(),
            Self::Floor => snapshots.join("floor"),
            Self::Identity => snapshots.join("identity"),
            Self::DataDirIdentity => node.data_dir().join("identity"),
            Self::LogDirIdentity => logs.join("identity"),
        }
    }
}

/// Returns the separate `dataLogDir` of the cases that have one.
pub(crate) fn log_dir(node: &Node) -> PathBuf {
    node.dir.path().join("logs")
}

/// Returns the directories of the snapshots and of the transaction logs.
fn version_dirs(node: &Node) -> [PathBuf; 2] {
    let separate = log_dir(node).join("version-2");
    let logs = Some(separate).filter(|dir| dir.exists());
    [node.version_dir(), logs.unwrap_or(node.version_dir())]
}

fn files_in(dir: &Path) -> impl Iterator<Item = PathBuf> {
    let entries = fs::read_dir(dir).unwrap();
    entries.map(|entry| entry.unwrap().path())
}

/// Returns the complete files whose names are `prefix` and a zxid, oldest first.
fn numbered_files(dir: &Path, prefix: &str) -> Vec<PathBuf> {
    let numbered = files_in(dir).filter_map(|path| {
        let hex = path.file_name()?.to_str()?.strip_prefix(prefix)?;
        Some((i64::from_str_radix(hex, 16).ok()?, path))
    });
    BTreeMap::from_iter(numbered).into_values().collect()
}

/// The contents that each file had when it was first seen.
#[derive(Default)]
pub(crate) struct OlderCopies(BTreeMap<PathBuf, Vec<u8>>);

impl OlderCopies {
    pub(crate) fn add_new_files(&mut self, node: &Node) {
        let [snapshots, logs] = version_dirs(node);
        let dirs = [snapshots, logs, node.data_dir()];
        for path in dirs.iter().flat_map(|dir| files_in(dir)) {
            // A temporary file may be gone, and a directory has no contents.
            if let Ok(bytes) = fs::read(&path) {
                self.0.entry(path).or_insert(bytes);
            }
        }
    }
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Damage {
    ZeroedBlock,
    ZeroedLastBlock,
    FlippedBit,
    Truncation,
    Missing,
    /// The file keeps its inode.
    OlderContents,
    /// The file gets a new inode, as with `rsync` or `mv`.
    OlderCopy,
    UnreadableBlock,
}

impl Damage {
    pub(crate) const ALL: [Self; 8] = [
        Self::ZeroedBlock,
        Self::ZeroedLastBlock,
        Self::FlippedBit,
        Self::Truncation,
        Self::Missing,
        Self::OlderContents,
        Self::OlderCopy,
        Self::UnreadableBlock,
    ];

    pub(crate) fn apply(self, node: &mut Node, file: FileKind, copies: &OlderCopies) {
        let path = file.path(node);
        let mut bytes = fs::read(&path).unwrap();
        let last = bytes.iter().rposition(|byte| *byte != 0).unwrap();
        // In an identity file, this is within the ensemble id.
        let at = match file {
            FileKind::Identity | FileKind::DataDirIdentity | FileKind::LogDirIdentity => 30,
            _ => last / 2,
        };
        // A file that did not exist yet was empty at first.
        let older = copies.0.get(&path).cloned().unwrap_or_default();

        match self {
            Self::ZeroedBlock => zero_block(&mut bytes, at),
            Self::ZeroedLastBlock => zero_block(&mut bytes, last),
            Self::FlippedBit => bytes[at] ^= 1,
            Self::Truncation => bytes.truncate(at),
            Self::Missing => return fs::remove_file(&path).unwrap(),
            Self::OlderContents => bytes = older,
            Self::OlderCopy => {
                let copy = path.with_file_name("copy");
                fs::write(&copy, older).unwrap();
                return fs::rename(copy, path).unwrap();
            }
            Self::UnreadableBlock => return make_unreadable(node, &path, at / BLOCK * BLOCK),
        }
        fs::write(path, bytes).unwrap();
    }
}

fn zero_block(bytes: &mut [u8], at: usize) {
    bytes.chunks_mut(BLOCK).nth(at / BLOCK).unwrap().fill(0);
}

/// Makes the server's reads of the block at `offset` fail, from its next start on.
fn make_unreadable(node: &mut Node, path: &Path, offset: usize) {
    let file = fs::metadata(path).unwrap();
    let library = node.dir.path().join("bad_block.so");
    let compiled = Command::new("cc")
        .args(["-shared", "-fPIC", "-o"])
        .arg(&library)
        .arg(format!("-DDEVICE={}UL", file.dev()))
        .arg(format!("-DINODE={}UL", file.ino()))
        .arg(format!("-DOFFSET={offset}"))
        .arg(concat!(
            env!("CARGO_MANIFEST_DIR"),
            "/tests/damage/bad_block.c"
        ))
        .status();
    assert!(compiled.unwrap().success());

    // The second link keeps a new file from getting the same inode.
    fs::hard_link(path, node.dir.path().join("bad_inode")).unwrap();
    node.environment.push(("LD_PRELOAD", library));
}
