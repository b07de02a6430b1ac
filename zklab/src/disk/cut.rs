//! Simulates a power loss by reverting a data directory to its durable state.

use std::fmt;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;

use serde::{Deserialize, Serialize};
use zkd::prng::Prng;

use super::ledger::{Durable, Ledger, contents_end, first_change, is_log, names, read_from};

/// Framing bytes of a transaction log record: checksum, length and end marker.
const RECORD_FRAME: usize = 8 + 4 + 1;
/// Size of a transaction log's header: magic, version and database id.
const LOG_HEADER: u64 = 16;

/// Summary of the data lost in a simulated power loss.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CutReport {
    /// Number of transaction log records lost, including a torn one.
    pub records: u64,
    /// Number of bytes lost.
    pub bytes: u64,
    /// The torn record, if any: the log's file name, the bytes that remain, and the record's full
    /// length.
    pub torn: Option<(String, u64, u64)>,
    /// Files that were removed because they were never fsynced.
    pub vanished: Vec<String>,
    /// Files that were restored because their deletion or modification was never fsynced.
    pub undone: Vec<String>,
    /// Files that were truncated to 0 bytes because only their directory entries were fsynced.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub emptied: Vec<String>,
}

impl fmt::Display for CutReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.records {
            0 if self.bytes == 0 => write!(f, "no un-synced data to drop")?,
            0 => write!(f, "{} un-synced bytes dropped", self.bytes)?,
            1 => write!(f, "1 un-synced record dropped")?,
            count => write!(f, "{count} un-synced records dropped")?,
        }
        if let Some((name, at, of)) = &self.torn {
            write!(f, ", {name} torn at byte {at} of {of}")?;
        }
        if !self.vanished.is_empty() {
            write!(f, ", {} removed (never synced)", self.vanished.join(" "))?;
        }
        if !self.emptied.is_empty() {
            write!(f, ", {} emptied (never synced)", self.emptied.join(" "))?;
        }
        if !self.undone.is_empty() {
            write!(f, ", {} reverted", self.undone.join(" "))?;
        }
        Ok(())
    }
}

/// Reverts the data directory to its durable state. No process may have its files open.
pub(super) fn carry_out(ledger: &Ledger, torn: bool, prng: &mut Prng) -> io::Result<CutReport> {
    let mut report = CutReport::default();
    let mut aside = CutReport::default();
    let now = names(&ledger.root)?;
    for name in now.keys().filter(|name| !ledger.names.contains_key(*name)) {
        let path = ledger.root.join(name);
        let report = if is_mark(name) {
            &mut aside
        } else {
            &mut report
        };
        if is_log(name) {
            let file = File::open(&path)?;
            let end = contents_end(&file, 0, file.metadata()?.len())?;
            report.bytes += end;
            report.records += records(&tail(&file, LOG_HEADER, end)?).len() as u64;
        } else {
            report.bytes += fs::metadata(&path)?.len();
        }
        fs::remove_file(&path)?;
        report.vanished.push(short(name));
    }
    for (name, inode) in &ledger.names {
        let Some(durable) = ledger.files.get(inode) else {
            continue;
        };
        let path = ledger.root.join(name);
        let report = if is_mark(name) {
            &mut aside
        } else {
            &mut report
        };
        if now.get(name) != Some(inode) {
            restore(durable, &path)?;
            report.undone.push(short(name));
        } else if is_log(name) {
            cut_log(durable, &path, torn.then_some(&mut *prng), report)?;
        } else {
            cut_other(durable, &path, report)?;
        }
    }
    Ok(report)
}

/// Returns true for a `synced.X` file. zkd never fsyncs these, so their loss is not worth
/// reporting.
fn is_mark(name: &Path) -> bool {
    let name = name.file_name().unwrap_or_default();
    name.as_encoded_bytes().starts_with(b"synced.")
}

fn short(name: &Path) -> String {
    let name = name.file_name().unwrap_or_default();
    name.to_string_lossy().into_owned()
}

/// Restores a file whose name was removed or now refers to a different inode.
fn restore(durable: &Durable, path: &Path) -> io::Result<()> {
    let mut contents = Vec::new();
    let contents = match &durable.copy {
        Some(copy) => copy,
        None => {
            read_from(&durable.file, 0, durable.end, &mut contents)?;
            &contents
        }
    };
    if let Some(dir) = path.parent() {
        fs::create_dir_all(dir)?;
    }
    let beside = path.with_extension("restored");
    fs::write(&beside, contents)?;
    File::options()
        .write(true)
        .open(&beside)?
        .set_len(durable.size.max(contents.len() as u64))?;
    fs::rename(&beside, path)
}

fn cut_log(
    durable: &Durable,
    path: &Path,
    torn: Option<&mut Prng>,
    report: &mut CutReport,
) -> io::Result<()> {
    let file = File::options().read(true).write(true).open(path)?;
    let size = file.metadata()?.len();
    let from = match &durable.copy {
        Some(copy) => first_change(&file, copy, false)?,
        None => durable.end.min(size),
    };
    let end = contents_end(&file, from, size)?;
    let only_grew = from == durable.end;
    if end > from {
        let lost = tail(&file, from, end)?;
        // Only appended data can survive in part. Overwritten data must revert to its durable
        // contents.
        let kept = torn.filter(|_| only_grew);
        let kept = kept.map_or(0, |prng| prng.below(lost.len() as u64 + 1));
        report.bytes += lost.len() as u64 - kept;
        let header = LOG_HEADER.saturating_sub(from).min(lost.len() as u64);
        let behind = usize::try_from(header).map_or(&[][..], |header| &lost[header..]);
        for (begin, length) in records(behind) {
            let begin = begin + header;
            if kept < begin + length {
                report.records += 1;
            }
            if kept > begin && kept < begin + length {
                report.torn = Some((short(path), kept - begin, length));
            }
        }
        if durable.size == 0 && kept == 0 {
            report.emptied.push(short(path));
        }
        file.set_len(from + kept)?;
    }
    if let Some(copy) = &durable.copy
        && !only_grew
    {
        let from_there = usize::try_from(from).map_or(&[][..], |from| &copy[from..]);
        file.write_all_at(from_there, from)?;
        if end <= from {
            report.undone.push(short(path));
        }
    }
    file.set_len(durable.size.max(file.metadata()?.len()))
}

fn cut_other(durable: &Durable, path: &Path, report: &mut CutReport) -> io::Result<()> {
    let file = File::options().read(true).write(true).open(path)?;
    let size = file.metadata()?.len();
    if durable.size == 0 && size > 0 {
        report.bytes += size;
        report.emptied.push(short(path));
        return file.set_len(0);
    }
    let Some(copy) = &durable.copy else {
        if size > durable.size {
            report.bytes += size - durable.size;
            file.set_len(durable.size)?;
        }
        return Ok(());
    };
    let mut found = Vec::new();
    read_from(&file, 0, size, &mut found)?;
    if found != *copy {
        file.set_len(0)?;
        file.write_all_at(copy, 0)?;
        report.undone.push(short(path));
    }
    Ok(())
}

fn tail(file: &File, from: u64, end: u64) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    read_from(file, from, end, &mut bytes)?;
    Ok(bytes)
}

/// Returns the offset and declared length of each record. The last record may be incomplete.
fn records(bytes: &[u8]) -> Vec<(u64, u64)> {
    let mut found = Vec::new();
    let mut at = 0;
    while at < bytes.len() {
        let length = bytes
            .get(at + 8..at + 12)
            .and_then(|word| word.try_into().ok())
            .and_then(|word| usize::try_from(i32::from_be_bytes(word)).ok());
        let length = length.map_or(bytes.len() - at, |length| length + RECORD_FRAME);
        found.push((at as u64, length as u64));
        at += length;
    }
    found
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt;
    use std::time::{Duration, SystemTime};

    use super::*;

    /// Builds a framed log record that contains `txn`.
    fn record(txn: &[u8]) -> Vec<u8> {
        let mut bytes = vec![1; 8];
        bytes.extend_from_slice(&i32::try_from(txn.len()).unwrap().to_be_bytes());
        bytes.extend_from_slice(txn);
        bytes.push(0x42);
        bytes
    }

    struct Disk {
        dir: tempfile::TempDir,
        ledger: Ledger,
    }

    impl Disk {
        fn new() -> Self {
            let dir = tempfile::tempdir().unwrap();
            fs::create_dir(dir.path().join("version-2")).unwrap();
            let ledger = Ledger::new(dir.path()).unwrap();
            Self { dir, ledger }
        }

        fn path(&self, name: &str) -> std::path::PathBuf {
            self.dir.path().join("version-2").join(name)
        }

        fn write(&self, name: &str, at: u64, bytes: &[u8]) {
            let mut options = File::options();
            let options = options.create(true).truncate(false).write(true);
            let file = options.open(self.path(name)).unwrap();
            file.write_all_at(bytes, at).unwrap();
        }

        fn sync(&mut self, name: &str) {
            let path = self.path(name);
            let file = File::open(&path).unwrap();
            let seen = self.ledger.look(&file, &path).unwrap();
            self.ledger.synced(seen);
        }

        /// Simulates a failed fsync.
        fn fail(&mut self, name: &str) {
            let path = self.path(name);
            let file = File::open(&path).unwrap();
            let seen = self.ledger.look(&file, &path).unwrap();
            self.ledger.failed(seen);
        }

        /// Sets the file's mtime explicitly, because the kernel updates it only every few
        /// milliseconds.
        fn written_at(&self, name: &str, seconds: u64) {
            let file = File::options().write(true).open(self.path(name)).unwrap();
            file.set_modified(SystemTime::UNIX_EPOCH + Duration::from_secs(seconds))
                .unwrap();
        }

        fn cut(&mut self, torn: bool, seed: u64) -> CutReport {
            self.ledger.cut(torn, &mut Prng::new(seed)).unwrap()
        }

        fn log(&self, name: &str) -> Vec<u8> {
            let bytes = fs::read(self.path(name)).unwrap();
            let end = bytes.iter().rposition(|byte| *byte != 0);
            bytes[..end.map_or(0, |last| last + 1)].to_vec()
        }
    }

    #[test]
    fn a_log_keeps_what_was_synced_and_its_zeros() {
        let mut disk = Disk::new();
        disk.write("log.1", 0, &[7; 16]);
        File::options()
            .write(true)
            .open(disk.path("log.1"))
            .unwrap()
            .set_len(1 << 20)
            .unwrap();
        disk.write("log.1", 16, &record(b"one"));
        disk.sync("log.1");
        let durable = disk.log("log.1");
        let end = durable.len() as u64;
        disk.write("log.1", end, &[record(b"two"), record(b"three")].concat());
        let report = disk.cut(false, 1);
        assert_eq!(disk.log("log.1"), durable);
        assert_eq!(fs::metadata(disk.path("log.1")).unwrap().len(), 1 << 20);
        assert_eq!(report.to_string(), "2 un-synced records dropped");
        assert_eq!(disk.cut(false, 1).to_string(), "no un-synced data to drop");
    }

    #[test]
    fn a_torn_log_is_a_prefix_of_what_was_written() {
        let mut torn = 0;
        for seed in 0..200 {
            let mut disk = Disk::new();
            disk.write("log.1", 0, &[7; 16]);
            disk.sync("log.1");
            let (two, three) = (record(b"two"), record(b"three"));
            let all = [vec![7; 16], two.clone(), three].concat();
            disk.write("log.1", 0, &all);
            let report = disk.cut(true, seed);
            let left = disk.log("log.1");
            assert!(all.starts_with(&left) && left.len() >= 16, "seed {seed}");
            let whole = u64::from(left.len() >= 16 + two.len()) + u64::from(left == all);
            assert_eq!(report.records, 2 - whole, "seed {seed}");
            torn += u32::from(report.torn.is_some());
        }
        assert!((100..200).contains(&torn), "{torn} torn of 200");
    }

    #[test]
    fn names_come_and_go_with_a_sync_of_their_directory() {
        let mut disk = Disk::new();
        disk.write("currentEpoch", 0, b"1");
        disk.sync("currentEpoch");
        // The directory is not fsynced after the rename, so the old file must reappear.
        disk.write("currentEpoch.tmp", 0, b"2");
        disk.sync("currentEpoch.tmp");
        fs::rename(disk.path("currentEpoch.tmp"), disk.path("currentEpoch")).unwrap();
        disk.write("log.4", 0, b"synced");
        disk.sync("log.4");
        disk.write("log.5", 0, b"never synced");
        let report = disk.cut(false, 1);
        assert_eq!(disk.log("log.4"), b"synced");
        assert_eq!(fs::read(disk.path("currentEpoch")).unwrap(), b"1");
        assert!(!disk.path("log.5").exists());
        assert_eq!(report.vanished, ["log.5"]);
        assert_eq!(report.undone, ["currentEpoch", "currentEpoch.tmp"]);

        fs::rename(disk.path("currentEpoch.tmp"), disk.path("currentEpoch")).unwrap();
        disk.sync("");
        disk.cut(false, 1);
        assert_eq!(fs::read(disk.path("currentEpoch")).unwrap(), b"2");
        assert!(!disk.path("currentEpoch.tmp").exists());
    }

    #[test]
    fn what_was_removed_is_back_and_what_was_written_over_is_as_before() {
        let mut disk = Disk::new();
        disk.write("snapshot.1", 0, &vec![9; 100_000]);
        disk.write("log.1", 0, &record(b"one"));
        disk.write("acceptedEpoch", 0, b"41");
        for name in ["snapshot.1", "log.1", "acceptedEpoch"] {
            disk.sync(name);
        }
        fs::remove_file(disk.path("log.1")).unwrap();
        disk.write("acceptedEpoch", 0, b"9");
        disk.write("snapshot.1", 100_000, b"more");
        let report = disk.cut(true, 3);
        assert_eq!(disk.log("log.1"), record(b"one"));
        assert_eq!(fs::read(disk.path("acceptedEpoch")).unwrap(), b"41");
        assert_eq!(
            fs::metadata(disk.path("snapshot.1")).unwrap().len(),
            100_000
        );
        assert_eq!(report.undone, ["acceptedEpoch", "log.1"]);
        assert_eq!(report.bytes, 4);
    }

    #[test]
    fn nothing_becomes_durable_by_age() {
        let mut disk = Disk::new();
        disk.write("log.1", 0, b"never synced");
        disk.written_at("log.1", 1);
        let report = disk.cut(true, 1);
        assert_eq!(report.vanished, ["log.1"]);
    }

    #[test]
    fn notes_that_are_never_synced_are_cut_and_not_told_of() {
        let mut disk = Disk::new();
        disk.write("synced.1", 0, b"5");
        disk.sync("synced.1");
        disk.write("synced.1", 0, b"9");
        disk.write("synced.2", 0, b"9");
        assert_eq!(disk.cut(true, 1), CutReport::default());
        assert_eq!(disk.log("synced.1"), b"5");
        assert!(!disk.path("synced.2").exists());
    }

    #[test]
    fn a_file_whose_name_alone_was_synced_is_empty() {
        let mut disk = Disk::new();
        disk.write("log.1", 0, &[&[7; 16], &record(b"one")[..]].concat());
        disk.write("snapshot.1", 0, b"never synced");
        disk.sync("");
        let report = disk.cut(false, 1);
        for name in ["log.1", "snapshot.1"] {
            assert_eq!(fs::metadata(disk.path(name)).unwrap().len(), 0, "{name}");
        }
        assert_eq!(
            report.to_string(),
            "1 un-synced record dropped, log.1 snapshot.1 emptied (never synced)"
        );
    }

    #[test]
    fn a_log_that_was_cut_back_and_written_on_is_as_before() {
        for long in [300, 30_000] {
            let mut disk = Disk::new();
            disk.write("log.1", 0, &vec![b'R'; long]);
            disk.sync("log.1");
            let file = File::options()
                .write(true)
                .open(disk.path("log.1"))
                .unwrap();
            file.set_len(100).unwrap();
            disk.write("log.1", 100, &vec![b'T'; long + 50]);
            disk.cut(true, 1);
            assert_eq!(disk.log("log.1"), vec![b'R'; long]);
            // After an fsync, the same change is durable.
            file.set_len(100).unwrap();
            disk.write("log.1", 100, &vec![b'T'; long + 50]);
            disk.sync("log.1");
            disk.cut(true, 1);
            assert_eq!(disk.log("log.1")[100..], vec![b'T'; long + 50]);
        }
    }

    #[test]
    fn what_a_failed_sync_left_behind_is_lost_until_it_is_written_again() {
        for (again, kept) in [(false, "one---three"), (true, "onetwothree")] {
            let mut disk = Disk::new();
            disk.write("log.1", 0, b"one");
            disk.sync("log.1");
            disk.write("log.1", 3, b"two");
            disk.fail("log.1");
            assert!(disk.ledger.has_lost());
            disk.write("log.1", 6, b"three");
            if again {
                let inode = fs::metadata(disk.path("log.1")).unwrap().ino();
                disk.ledger.written(inode, &(0..6));
                assert!(!disk.ledger.has_lost());
            }
            disk.sync("log.1");
            disk.sync("log.1");
            disk.cut(false, 1);
            let log = String::from_utf8(disk.log("log.1")).unwrap();
            assert_eq!(log.replace('\0', "-"), kept);
        }
    }

    #[test]
    fn whoever_writes_the_same_again_and_syncs_it_has_it() {
        for (written_at, kept) in [(1, 3), (2, 6)] {
            let mut disk = Disk::new();
            disk.write("log.1", 0, b"one");
            disk.sync("log.1");
            disk.write("log.1", 3, b"two");
            disk.written_at("log.1", 1);
            disk.fail("log.1");
            disk.written_at("log.1", written_at);
            disk.sync("log.1");
            disk.cut(false, 1);
            assert_eq!(disk.log("log.1").len(), kept);
        }
    }

    #[test]
    fn what_is_written_through_needs_no_sync() {
        let mut disk = Disk::new();
        disk.write("log.1", 0, b"one");
        disk.sync("log.1");
        disk.write("log.1", 3, b"twothree");
        disk.write("log.2", 0, b"all");
        let inode = |name| fs::metadata(disk.path(name)).unwrap().ino();
        let (one, two) = (inode("log.1"), inode("log.2"));
        disk.ledger.write_through(one, 3..6);
        disk.ledger.write_through(two, 0..u64::MAX);
        disk.cut(false, 1);
        assert_eq!(disk.log("log.1"), b"onetwo");
        assert_eq!(disk.log("log.2"), b"all");
    }
}
