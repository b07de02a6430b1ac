//! Damages the files of a server that is down.
//!
//! Damage is first planned, without changing anything, and then applied. Invariant: a plan always
//! changes what the server reads, and its text names exactly those bytes.

use std::fs::{self, File};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::{fmt, io};

use serde::{Deserialize, Serialize};
use zkd_proto::prng::Prng;

use super::NodeDisk;
pub use super::data_files::DataFile;
use super::data_files::{self, BLOCK_BYTES, LOG_HEADER_BYTES, ZERO_BLOCK};
use super::older_copies::OlderCopies;

/// Length of the checksum that precedes the length of each record in a transaction log.
const RECORD_CHECKSUM_BYTES: usize = 8;
/// The byte that ends each record in a transaction log.
const END_OF_RECORD: u8 = b'B';

/// Way in which a file is damaged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum DamageKind {
    /// One bit is flipped.
    Bitflip,
    /// One block reads as zeros.
    ZeroBlock,
    /// The file loses its end.
    Truncate,
    /// The file is deleted.
    Remove,
    /// An earlier version replaces the file.
    OlderCopy,
    /// Reads of one block fail with EIO.
    Unreadable,
}

impl DamageKind {
    /// All kinds, in the order in which messages list them.
    pub const ALL: [Self; 6] = [
        Self::Bitflip,
        Self::ZeroBlock,
        Self::Truncate,
        Self::Remove,
        Self::OlderCopy,
        Self::Unreadable,
    ];

    /// Returns the name of the kind's option in commands and steps.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Bitflip => "bitflip",
            Self::ZeroBlock => "zero-block",
            Self::Truncate => "truncate",
            Self::Remove => "remove",
            Self::OlderCopy => "older-copy",
            Self::Unreadable => "unreadable",
        }
    }

    /// Returns the kind with this name.
    #[must_use]
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| kind.name() == name)
    }
}

/// Damage to one file, of which a seed chooses the details.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileDamage {
    /// What happens to the file.
    pub kind: DamageKind,
    /// The kind of file.
    pub file: DataFile,
}

/// Exact change to a file.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Change {
    Flip {
        byte: usize,
        bit: u8,
    },
    Zero(Range<usize>),
    Truncate(usize),
    Remove,
    /// A copy of the log from when it ended at this offset replaces it.
    OlderLog(usize),
    /// These earlier contents, which differ first at this offset, replace the file.
    OlderContents(Vec<u8>, usize),
    Unreadable(Range<usize>),
}

/// Damage whose file and bytes have been chosen. It displays as the report of the applied damage.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct DamagePlan {
    path: PathBuf,
    /// Length of the file without a log's preallocation, in bytes.
    used: usize,
    change: Change,
}

impl FileDamage {
    /// Chooses a file below `root` and the bytes to damage. Returns `None`, whatever the seed, if no
    /// file of the kind can be damaged in this way.
    pub(crate) fn plan(
        self,
        root: &Path,
        copies: &OlderCopies,
        prng: &mut Prng,
    ) -> io::Result<Option<DamagePlan>> {
        let paths = data_files::list(root)?;

        // The kind is drawn first, so that the number of logs does not influence it.
        let mut kinds = self.file.concrete_kinds();
        while let Some(kind) = take_random(&mut kinds, prng) {
            let mut files = kind.select(&paths);
            while let Some(path) = take_random(&mut files, prng) {
                let is_log = matches!(kind, DataFile::Log | DataFile::OlderLog);
                let contents = fs::read(&path)?;
                let used = if is_log {
                    without_padding(&contents)
                } else {
                    &contents
                };

                let change = match self.kind {
                    DamageKind::Bitflip => choose_bit(used, prng),
                    DamageKind::ZeroBlock => choose_block(used, prng).map(Change::Zero),
                    DamageKind::Truncate => choose_offset(used, prng).map(Change::Truncate),
                    DamageKind::Remove => Some(Change::Remove),
                    DamageKind::OlderCopy if is_log => {
                        choose_record(used, prng).map(Change::OlderLog)
                    }
                    DamageKind::OlderCopy => choose_older_contents(&path, used, copies),
                    DamageKind::Unreadable => choose_block(used, prng).map(Change::Unreadable),
                };
                if let Some(change) = change {
                    let used = used.len();
                    return Ok(Some(DamagePlan { path, used, change }));
                }
            }
        }
        Ok(None)
    }
}

/// Removes a random item. A single item costs no random number, so that the seeds of earlier
/// releases flip the same bits.
fn take_random<T>(items: &mut Vec<T>, prng: &mut Prng) -> Option<T> {
    match items.len() {
        0 | 1 => items.pop(),
        count => Some(items.remove(prng.below(count as u64) as usize)),
    }
}

/// Returns a log without the zeros of its preallocation.
#[must_use]
pub fn without_padding(log: &[u8]) -> &[u8] {
    // Comparing whole blocks is fast even in an unoptimized build.
    let block = log.chunks(BLOCK_BYTES).rposition(has_data);
    let blocks = &log[..log
        .len()
        .min(block.map_or(0, |last| (last + 1) * BLOCK_BYTES))];
    let last = blocks.iter().rposition(|byte| *byte != 0);
    &log[..last.map_or(0, |last| last + 1)]
}

fn has_data(block: &[u8]) -> bool {
    block != &ZERO_BLOCK[..block.len()]
}

fn choose_offset(used: &[u8], prng: &mut Prng) -> Option<usize> {
    (!used.is_empty()).then(|| prng.below(used.len() as u64) as usize)
}

fn choose_bit(used: &[u8], prng: &mut Prng) -> Option<Change> {
    let byte = choose_offset(used, prng)?;
    let bit = prng.below(8) as u8;
    Some(Change::Flip { byte, bit })
}

/// Chooses a block that is not all zeros, and returns its bytes that are in use.
fn choose_block(used: &[u8], prng: &mut Prng) -> Option<Range<usize>> {
    let starts = (0..used.len()).step_by(BLOCK_BYTES);
    let blocks = starts.map(|start| start..used.len().min(start + BLOCK_BYTES));
    let mut blocks = Vec::from_iter(blocks.filter(|block| has_data(&used[block.clone()])));
    take_random(&mut blocks, prng)
}

/// Chooses a record of a transaction log, and returns its offset.
fn choose_record(log: &[u8], prng: &mut Prng) -> Option<usize> {
    let mut offsets = Vec::new();
    let mut offset = LOG_HEADER_BYTES;
    while let Some(end) = record_end(log, offset) {
        offsets.push(offset);
        offset = end;
    }
    take_random(&mut offsets, prng)
}

/// Returns the end of the record at `offset`, or `None` if no complete record starts there.
fn record_end(log: &[u8], offset: usize) -> Option<usize> {
    let (length, rest) = log
        .get(offset + RECORD_CHECKSUM_BYTES..)?
        .split_first_chunk()?;
    let (last, after) = rest
        .get(u32::from_be_bytes(*length) as usize..)?
        .split_first()?;
    (*last == END_OF_RECORD).then_some(log.len() - after.len())
}

fn choose_older_contents(path: &Path, current: &[u8], copies: &OlderCopies) -> Option<Change> {
    let older = copies.find(path, current)?;
    let equal_bytes = older
        .iter()
        .zip(current)
        .take_while(|(old, new)| old == new)
        .count();
    Some(Change::OlderContents(older, equal_bytes))
}

impl DamagePlan {
    /// Damages the file. Only an unreadable block needs the node's `disk`.
    pub(crate) fn apply(&self, disk: Option<&NodeDisk>) -> io::Result<()> {
        let open = || File::options().read(true).write(true).open(&self.path);
        match &self.change {
            Change::Flip { byte, bit } => {
                let file = open()?;
                let mut value = [0];
                file.read_exact_at(&mut value, *byte as u64)?;
                file.write_all_at(&[value[0] ^ 1 << bit], *byte as u64)
            }
            Change::Zero(block) => {
                open()?.write_all_at(&ZERO_BLOCK[..block.len()], block.start as u64)
            }
            Change::Truncate(length) => open()?.set_len(*length as u64),
            Change::Remove => fs::remove_file(&self.path),
            Change::OlderLog(end) => {
                let log = fs::read(&self.path)?;
                self.replace_file(&log[..*end], log.len())
            }
            Change::OlderContents(contents, _) => self.replace_file(contents, contents.len()),
            Change::Unreadable(block) => {
                let disk = disk.ok_or_else(|| io::Error::other("reads are not intercepted"))?;
                disk.add_bad_block(&self.path, block.start as u64..block.end as u64)
            }
        }
    }

    /// Replaces the file by a new one, as rsync and most restore tools do. Zeros fill it to `length`.
    fn replace_file(&self, contents: &[u8], length: usize) -> io::Result<()> {
        let temporary = self.path.with_file_name("older-copy.tmp");
        let file = File::create(&temporary)?;
        file.write_all_at(contents, 0)?;
        file.set_len(length as u64)?;
        fs::rename(&temporary, &self.path)
    }
}

impl fmt::Display for DamagePlan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = self.path.file_name().unwrap_or_default().to_string_lossy();
        let used = self.used;
        let bytes = |range: &Range<usize>| {
            format!("bytes {} to {} (of {used})", range.start, range.end - 1)
        };

        match &self.change {
            Change::Flip { byte, bit } => {
                write!(f, "flipped bit {bit} of byte {byte} (of {used}) in {name}")
            }
            Change::Zero(block) => write!(f, "zeroed {} in {name}", bytes(block)),
            Change::Truncate(length) => {
                write!(f, "truncated {name} to length {length} (of {used})")
            }
            Change::Remove => write!(f, "removed {name} (length {used})"),
            Change::OlderLog(end) => {
                write!(
                    f,
                    "replaced {name} by an older copy without {}",
                    bytes(&(*end..used))
                )
            }
            Change::OlderContents(contents, first) => write!(
                f,
                "replaced {name} (length {used}) by an older copy (length {}) that differs from \
                 byte {first} on",
                contents.len()
            ),
            Change::Unreadable(block) => {
                write!(f, "made {} in {name} unreadable (EIO)", bytes(block))
            }
        }
    }
}

/// Returns what a wipe of the data directory `root` deletes: everything but `myid`, which an
/// operator would restore.
pub(crate) fn entries_to_wipe(root: &Path) -> io::Result<Vec<PathBuf>> {
    let mut paths = Vec::new();
    for entry in fs::read_dir(root)? {
        paths.push(entry?.path());
    }
    paths.retain(|path| !path.ends_with("myid"));
    paths.sort();
    Ok(paths)
}

/// Deletes the [`entries_to_wipe`], and returns the report.
pub(crate) fn wipe(root: &Path) -> io::Result<String> {
    let mut names = Vec::new();
    for path in entries_to_wipe(root)? {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        if path.is_dir() {
            fs::remove_dir_all(&path)?;
            names.push(format!("{name}/"));
        } else {
            fs::remove_file(&path)?;
            names.push(name.into_owned());
        }
    }
    Ok(format!("wiped: removed {}", names.join(", ")))
}

#[cfg(test)]
mod tests;
