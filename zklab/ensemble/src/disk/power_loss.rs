//! Simulates a power loss by reverting a data directory to its durable state.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::{fmt, io};

use serde::{Deserialize, Serialize};
use zkd_proto::prng::Prng;

use super::durable_state::{
    DurableFile, DurableState, contents_end, first_change, is_log, list_files, read_from,
};

/// Framing bytes of a transaction log record: checksum, length and end marker.
const RECORD_FRAMING_LEN: usize = 8 + 4 + 1;
/// Size of a transaction log's header: magic, version and database id.
const LOG_HEADER: u64 = 16;

/// Summary of the data lost in a simulated power loss.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PowerLossReport {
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

impl fmt::Display for PowerLossReport {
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

impl DurableState {
    /// Simulates a power loss by reverting all files to their durable state. With `torn`,
    /// transaction logs keep a random prefix of the data that was not fsynced.
    pub(super) fn cut_power(&mut self, torn: bool, prng: &mut Prng) -> io::Result<PowerLossReport> {
        self.apply_dsync_writes()?;
        let report = revert_to_durable_state(self, torn, prng)?;
        self.mark_all_durable()?;
        Ok(report)
    }
}

/// Reverts the data directory to its durable state. No process may have its files open.
fn revert_to_durable_state(
    state: &DurableState,
    torn: bool,
    prng: &mut Prng,
) -> io::Result<PowerLossReport> {
    let mut report = PowerLossReport::default();
    let mut unreported = PowerLossReport::default();
    let current = list_files(&state.root)?;

    for name in current
        .keys()
        .filter(|name| !state.durable_names.contains_key(*name))
    {
        let path = state.root.join(name);
        let report = if is_never_fsynced(name) {
            &mut unreported
        } else {
            &mut report
        };
        if is_log(name) {
            let file = File::open(&path)?;
            let end = contents_end(&file, 0, file.metadata()?.len())?;
            report.bytes += end;
            report.records += record_ranges(&read_range(&file, LOG_HEADER, end)?).len() as u64;
        } else {
            report.bytes += fs::metadata(&path)?.len();
        }
        fs::remove_file(&path)?;
        report.vanished.push(base_name(name));
    }

    for (name, inode) in &state.durable_names {
        let Some(durable) = state.files.get(inode) else {
            continue;
        };
        let path = state.root.join(name);
        let report = if is_never_fsynced(name) {
            &mut unreported
        } else {
            &mut report
        };
        if current.get(name) != Some(inode) {
            recreate_durable_file(durable, &path)?;
            report.undone.push(base_name(name));
        } else if is_log(name) {
            revert_log(durable, &path, torn.then_some(&mut *prng), report)?;
        } else {
            revert_file(durable, &path, report)?;
        }
    }
    Ok(report)
}

/// Returns true for a `synced.X` file, and for the files in a directory `discarded.auto.N`. zkd
/// never fsyncs these, so their loss is not worth reporting.
fn is_never_fsynced(name: &Path) -> bool {
    let mut parts = name.iter().map(|part| part.as_encoded_bytes());
    parts.any(|part| part.starts_with(b"synced.") || part.starts_with(b"discarded.auto."))
}

fn base_name(name: &Path) -> String {
    let name = name.file_name().unwrap_or_default();
    name.to_string_lossy().into_owned()
}

/// Restores a file whose name was removed or now refers to a different inode.
fn recreate_durable_file(durable: &DurableFile, path: &Path) -> io::Result<()> {
    let mut contents = Vec::new();
    let contents = match &durable.durable_contents {
        Some(copy) => copy,
        None => {
            read_from(&durable.file, 0, durable.end, &mut contents)?;
            &contents
        }
    };
    if let Some(dir) = path.parent() {
        fs::create_dir_all(dir)?;
    }
    let temp_path = path.with_extension("restored");
    fs::write(&temp_path, contents)?;
    File::options()
        .write(true)
        .open(&temp_path)?
        .set_len(durable.size.max(contents.len() as u64))?;
    fs::rename(&temp_path, path)
}

fn revert_log(
    durable: &DurableFile,
    path: &Path,
    torn: Option<&mut Prng>,
    report: &mut PowerLossReport,
) -> io::Result<()> {
    let file = File::options().read(true).write(true).open(path)?;
    let size = file.metadata()?.len();
    let from = match &durable.durable_contents {
        Some(copy) => first_change(&file, copy, false)?,
        None => durable.end.min(size),
    };
    let end = contents_end(&file, from, size)?;
    let only_grew = from == durable.end;

    if end > from {
        let lost = read_range(&file, from, end)?;
        // Only appended data can survive in part. Overwritten data must revert to its durable
        // contents.
        let kept = torn.filter(|_| only_grew);
        let kept = kept.map_or(0, |prng| prng.below(lost.len() as u64 + 1));
        report.bytes += lost.len() as u64 - kept;

        let header = LOG_HEADER.saturating_sub(from).min(lost.len() as u64);
        let body = usize::try_from(header).map_or(&[][..], |header| &lost[header..]);
        for (begin, length) in record_ranges(body) {
            let begin = begin + header;
            if kept < begin + length {
                report.records += 1;
            }
            if kept > begin && kept < begin + length {
                report.torn = Some((base_name(path), kept - begin, length));
            }
        }

        if durable.size == 0 && kept == 0 {
            report.emptied.push(base_name(path));
        }
        file.set_len(from + kept)?;
    }

    if let Some(copy) = &durable.durable_contents
        && !only_grew
    {
        let original = usize::try_from(from).map_or(&[][..], |from| &copy[from..]);
        file.write_all_at(original, from)?;
        if end <= from {
            report.undone.push(base_name(path));
        }
    }

    file.set_len(durable.size.max(file.metadata()?.len()))
}

fn revert_file(durable: &DurableFile, path: &Path, report: &mut PowerLossReport) -> io::Result<()> {
    let file = File::options().read(true).write(true).open(path)?;
    let size = file.metadata()?.len();
    if durable.size == 0 && size > 0 {
        report.bytes += size;
        report.emptied.push(base_name(path));
        return file.set_len(0);
    }
    let Some(copy) = &durable.durable_contents else {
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
        report.undone.push(base_name(path));
    }
    Ok(())
}

fn read_range(file: &File, from: u64, end: u64) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    read_from(file, from, end, &mut bytes)?;
    Ok(bytes)
}

/// Returns the offset and declared length of each record. The last record may be incomplete.
fn record_ranges(bytes: &[u8]) -> Vec<(u64, u64)> {
    let mut found = Vec::new();
    let mut at = 0;
    while at < bytes.len() {
        let length = bytes
            .get(at + 8..at + 12)
            .and_then(|word| word.try_into().ok())
            .and_then(|word| usize::try_from(i32::from_be_bytes(word)).ok());
        let length = length.map_or(bytes.len() - at, |length| length + RECORD_FRAMING_LEN);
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

    struct TestDisk {
        dir: tempfile::TempDir,
        state: DurableState,
    }

    impl TestDisk {
        fn new() -> Self {
            let dir = tempfile::tempdir().unwrap();
            fs::create_dir(dir.path().join("version-2")).unwrap();
            let ledger = DurableState::new(dir.path()).unwrap();
            Self { dir, state: ledger }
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
            let capture = self.state.capture_for_fsync(&file, &path).unwrap();
            self.state.record_fsync(capture);
        }

        /// Simulates a failed fsync.
        fn fail_sync(&mut self, name: &str) {
            let path = self.path(name);
            let file = File::open(&path).unwrap();
            let capture = self.state.capture_for_fsync(&file, &path).unwrap();
            self.state.record_failed_fsync(capture);
        }

        /// Sets the file's mtime explicitly, because the kernel updates it only every few
        /// milliseconds.
        fn set_mtime(&self, name: &str, seconds: u64) {
            let file = File::options().write(true).open(self.path(name)).unwrap();
            file.set_modified(SystemTime::UNIX_EPOCH + Duration::from_secs(seconds))
                .unwrap();
        }

        fn cut(&mut self, torn: bool, seed: u64) -> PowerLossReport {
            self.state.cut_power(torn, &mut Prng::new(seed)).unwrap()
        }

        fn contents(&self, name: &str) -> Vec<u8> {
            let bytes = fs::read(self.path(name)).unwrap();
            let end = bytes.iter().rposition(|byte| *byte != 0);
            bytes[..end.map_or(0, |last| last + 1)].to_vec()
        }
    }

    #[test]
    fn log_keeps_fsynced_records_and_preallocation() {
        let mut disk = TestDisk::new();
        disk.write("log.1", 0, &[7; 16]);
        File::options()
            .write(true)
            .open(disk.path("log.1"))
            .unwrap()
            .set_len(1 << 20)
            .unwrap();
        disk.write("log.1", 16, &record(b"one"));
        disk.sync("log.1");
        let durable = disk.contents("log.1");
        let end = durable.len() as u64;
        disk.write("log.1", end, &[record(b"two"), record(b"three")].concat());
        let report = disk.cut(false, 1);
        assert_eq!(disk.contents("log.1"), durable);
        assert_eq!(fs::metadata(disk.path("log.1")).unwrap().len(), 1 << 20);
        assert_eq!(report.to_string(), "2 un-synced records dropped");
        assert_eq!(disk.cut(false, 1).to_string(), "no un-synced data to drop");
    }

    #[test]
    fn records_that_a_server_has_discarded_are_not_reported_as_lost() {
        let mut disk = TestDisk::new();
        fs::create_dir(disk.path("discarded.auto.1")).unwrap();
        disk.write("discarded.auto.1/log.2", 16, &record(b"two"));
        assert_eq!(disk.cut(false, 1).to_string(), "no un-synced data to drop");
    }

    #[test]
    fn torn_log_is_prefix_of_written_data() {
        let mut torn = 0;
        for seed in 0..200 {
            let mut disk = TestDisk::new();
            disk.write("log.1", 0, &[7; 16]);
            disk.sync("log.1");
            let (two, three) = (record(b"two"), record(b"three"));
            let all = [vec![7; 16], two.clone(), three].concat();
            disk.write("log.1", 0, &all);
            let report = disk.cut(true, seed);
            let left = disk.contents("log.1");
            assert!(all.starts_with(&left) && left.len() >= 16, "seed {seed}");
            let intact = u64::from(left.len() >= 16 + two.len()) + u64::from(left == all);
            assert_eq!(report.records, 2 - intact, "seed {seed}");
            torn += u32::from(report.torn.is_some());
        }
        assert!((100..200).contains(&torn), "{torn} torn of 200");
    }

    #[test]
    fn rename_is_not_saved_by_the_fsync_of_an_older_file() {
        let mut disk = TestDisk::new();
        disk.write("currentEpoch", 0, b"1");
        disk.sync("currentEpoch");
        disk.write("log.4", 0, b"");
        disk.sync("log.4");
        // The directory is not fsynced after the rename, so the old file must reappear.
        disk.write("currentEpoch.tmp", 0, b"2");
        disk.sync("currentEpoch.tmp");
        fs::rename(disk.path("currentEpoch.tmp"), disk.path("currentEpoch")).unwrap();
        disk.write("log.4", 0, b"synced");
        disk.sync("log.4");
        disk.write("log.5", 0, b"never synced");
        let report = disk.cut(false, 1);
        assert_eq!(disk.contents("log.4"), b"synced");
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
    fn first_fsync_of_a_new_file_saves_earlier_renames_but_no_other_change() {
        let mut disk = TestDisk::new();
        disk.write("deleted", 0, b"1");
        disk.sync("deleted");
        fs::remove_file(disk.path("deleted")).unwrap();
        disk.write("created", 0, b"1");
        for name in ["acceptedEpoch", "currentEpoch"] {
            let temporary = format!("{name}.tmp");
            disk.write(&temporary, 0, b"2");
            disk.sync(&temporary);
            fs::rename(disk.path(&temporary), disk.path(name)).unwrap();
        }
        disk.cut(false, 1);
        for (name, exists) in [
            ("acceptedEpoch", true),
            ("acceptedEpoch.tmp", false),
            ("currentEpoch", false),
            ("currentEpoch.tmp", true),
            ("deleted", true),
            ("created", false),
        ] {
            assert_eq!(disk.path(name).exists(), exists, "{name}");
        }
    }

    #[test]
    fn unsynced_deletes_and_overwrites_are_reverted() {
        let mut disk = TestDisk::new();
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
        assert_eq!(disk.contents("log.1"), record(b"one"));
        assert_eq!(fs::read(disk.path("acceptedEpoch")).unwrap(), b"41");
        assert_eq!(
            fs::metadata(disk.path("snapshot.1")).unwrap().len(),
            100_000
        );
        assert_eq!(report.undone, ["acceptedEpoch", "log.1"]);
        assert_eq!(report.bytes, 4);
    }

    #[test]
    fn write_back_keeps_only_old_files_and_renames() {
        let mut disk = TestDisk::new();
        disk.write("snapshot.0", 0, b"never synced");
        disk.write("epoch.tmp", 0, b"2");
        disk.sync("epoch.tmp");
        fs::rename(disk.path("epoch.tmp"), disk.path("epoch")).unwrap();
        let time = SystemTime::now();
        // The kernel's file times advance only every few milliseconds. They can do so between the
        // change of the directory and the write.
        while {
            drop(fs::remove_file(disk.path("log.1")));
            disk.write("log.1", 0, b"too recent");
            let modified = |name| fs::metadata(disk.path(name)).unwrap().modified().unwrap();
            modified("").min(modified("log.1")) <= time
        } {}
        disk.state.write_back(time).unwrap();
        assert_eq!(disk.cut(false, 1).vanished, ["log.1"]);
        assert_eq!(disk.contents("snapshot.0"), b"never synced");
        assert_eq!(disk.contents("epoch"), b"2");
        assert!(!disk.path("epoch.tmp").exists());
    }

    #[test]
    fn write_back_keeps_files_that_were_already_durable() {
        let mut disk = TestDisk::new();
        disk.write("snapshot.1", 0, b"synced");
        disk.sync("snapshot.1");
        disk.state.write_back(SystemTime::now()).unwrap();
        disk.sync("");
        assert_eq!(disk.cut(false, 1), PowerLossReport::default());
    }

    #[test]
    fn write_back_does_not_save_data_of_failed_fsync() {
        let mut disk = TestDisk::new();
        disk.write("log.1", 0, b"synced");
        disk.sync("log.1");
        disk.write("log.1", 6, b" and lost");
        disk.fail_sync("log.1");
        disk.state.write_back(SystemTime::now()).unwrap();
        disk.cut(false, 1);
        assert_eq!(disk.contents("log.1"), b"synced");
    }

    #[test]
    fn sync_markers_are_reverted_but_not_reported() {
        let mut disk = TestDisk::new();
        disk.write("synced.1", 0, b"5");
        disk.sync("synced.1");
        disk.write("synced.1", 0, b"9");
        disk.write("synced.2", 0, b"9");
        assert_eq!(disk.cut(true, 1), PowerLossReport::default());
        assert_eq!(disk.contents("synced.1"), b"5");
        assert!(!disk.path("synced.2").exists());
    }

    #[test]
    fn file_with_only_durable_name_becomes_empty() {
        let mut disk = TestDisk::new();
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
    fn unsynced_truncate_and_append_is_reverted() {
        for length in [300, 30_000] {
            let mut disk = TestDisk::new();
            disk.write("log.1", 0, &vec![b'R'; length]);
            disk.sync("log.1");
            let file = File::options()
                .write(true)
                .open(disk.path("log.1"))
                .unwrap();
            file.set_len(100).unwrap();
            disk.write("log.1", 100, &vec![b'T'; length + 50]);
            disk.cut(true, 1);
            assert_eq!(disk.contents("log.1"), vec![b'R'; length]);
            // After an fsync, the same change is durable.
            file.set_len(100).unwrap();
            disk.write("log.1", 100, &vec![b'T'; length + 50]);
            disk.sync("log.1");
            disk.cut(true, 1);
            assert_eq!(disk.contents("log.1")[100..], vec![b'T'; length + 50]);
        }
    }

    #[test]
    fn data_of_failed_fsync_is_lost_until_rewritten() {
        for (rewrite, kept) in [(false, "one---three"), (true, "onetwothree")] {
            let mut disk = TestDisk::new();
            disk.write("log.1", 0, b"one");
            disk.sync("log.1");
            disk.write("log.1", 3, b"two");
            disk.fail_sync("log.1");
            assert!(disk.state.has_lost_data());
            disk.write("log.1", 6, b"three");
            if rewrite {
                let inode = fs::metadata(disk.path("log.1")).unwrap().ino();
                disk.state.record_write(inode, &(0..6));
                assert!(!disk.state.has_lost_data());
            }
            disk.sync("log.1");
            disk.sync("log.1");
            disk.cut(false, 1);
            let log = String::from_utf8(disk.contents("log.1")).unwrap();
            assert_eq!(log.replace('\0', "-"), kept);
        }
    }

    #[test]
    fn identical_rewrite_after_failed_fsync_is_durable() {
        for (mtime, kept) in [(1, 3), (2, 6)] {
            let mut disk = TestDisk::new();
            disk.write("log.1", 0, b"one");
            disk.sync("log.1");
            disk.write("log.1", 3, b"two");
            disk.set_mtime("log.1", 1);
            disk.fail_sync("log.1");
            disk.set_mtime("log.1", mtime);
            disk.sync("log.1");
            disk.cut(false, 1);
            assert_eq!(disk.contents("log.1").len(), kept);
        }
    }

    #[test]
    fn dsync_writes_are_durable_without_fsync() {
        let mut disk = TestDisk::new();
        disk.write("log.1", 0, b"one");
        disk.sync("log.1");
        disk.write("log.1", 3, b"twothree");
        disk.write("log.2", 0, b"all");
        let inode = |name| fs::metadata(disk.path(name)).unwrap().ino();
        let (one, two) = (inode("log.1"), inode("log.2"));
        disk.state.record_dsync_write(one, 3..6);
        disk.state.record_dsync_write(two, 0..u64::MAX);
        disk.cut(false, 1);
        assert_eq!(disk.contents("log.1"), b"onetwo");
        assert_eq!(disk.contents("log.2"), b"all");
    }
}
