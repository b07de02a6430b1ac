//! Tests of offline inspection on intact and corrupt files.

use std::io;

use super::*;
use crate::storage::txn_log::HeaderStatus;

/// Scans a log. Returns the zxids of its transactions and all other items.
fn scan_log(disk: &FaultyDisk, name: &str) -> (Vec<Zxid>, Vec<LogItem>) {
    let before = disk.get(Dir::Log, name);
    let mut log = LogFileScanner::open(disk, name).unwrap();
    let (mut txns, mut others) = (Vec::new(), Vec::new());
    while let Some(item) = log.next_item().unwrap() {
        match item {
            LogItem::Txn(record) => txns.push(record.zxid),
            other => others.push(other),
        }
    }
    assert_eq!(
        disk.get(Dir::Log, name),
        before,
        "inspection must not modify the file"
    );
    (txns, others)
}

#[test]
fn valid_records_after_corruption_are_found() {
    let disk = captured_disk("A-393/s1");
    let log = disk.txn_log_names().remove(0);
    let (all, ends) = scan_log(&disk, &log);
    assert!(
        matches!(ends[..], [LogItem::End { is_torn: false, .. }]),
        "{ends:?}"
    );
    let records = raw_records(&disk, &log);
    let (corrupted, following) = (records[3].offset, records[4].offset);
    let at = usize::try_from(corrupted).unwrap() + 40;
    disk.edit(Dir::Log, &log, |bytes| bytes[at] ^= 0xff);
    let (txns, others) = scan_log(&disk, &log);
    assert_eq!(txns, [&all[..3], &all[4..]].concat());
    assert!(
        matches!(others[..], [LogItem::Damage { offset, next: Some(next), .. }, LogItem::End { .. }]
            if (offset, next) == (corrupted, following)),
        "{others:?}"
    );
}

#[test]
fn gap_is_reported_and_scanning_continues() {
    let disk = captured_disk("A-393/s1");
    let log = disk.txn_log_names().remove(0);
    let (all, _) = scan_log(&disk, &log);
    let records = raw_records(&disk, &log);
    let [from, to] = [3, 4].map(|n: usize| usize::try_from(records[n].offset).unwrap());
    disk.edit(Dir::Log, &log, |bytes| drop(bytes.drain(from..to)));
    let (txns, others) = scan_log(&disk, &log);
    assert_eq!(txns, [&all[..3], &all[4..]].concat());
    assert!(
        matches!(&others[0], LogItem::Damage { what, .. } if what.contains("missing")),
        "{others:?}"
    );
}

#[test]
fn non_log_file_has_no_txns() {
    let disk = FaultyDisk::with_unique_device_id();
    disk.put(Dir::Log, "notes", b"what to buy: milk, bread");
    let (txns, others) = scan_log(&disk, "notes");
    assert_eq!(txns, []);
    assert!(
        matches!(&others[..], [LogItem::Damage { offset: 0, next: None, what }] if what.contains("ZKLG")),
        "{others:?}"
    );
}

#[test]
fn snapshot_is_read_up_to_the_corruption() {
    let disk = captured_disk("A-393/s1");
    let name = snapshot_names(&disk).unwrap().remove(0);
    let intact = read_snapshot(&disk, &name).unwrap();
    assert_eq!(intact.damage, None);
    disk.edit(Dir::Snap, &name, |bytes| bytes.truncate(bytes.len() / 2));
    let half = read_snapshot(&disk, &name).unwrap();
    assert_eq!(
        half.damage.unwrap().0,
        disk.get(Dir::Snap, &name).len() as u64
    );
    let count = half.tree.node_count();
    assert!(count > 1 && count < intact.tree.node_count(), "{count}");
}

/// A snapshot downloaded over HTTP has no zxid in its name.
#[test]
fn snapshot_without_zxid_in_name_uses_the_digest_zxid() {
    let disk = captured_disk("A-393/s1");
    let name = snapshot_names(&disk).unwrap().remove(0);
    let mut bytes = Vec::new();
    disk.edit(Dir::Snap, &name, |file| bytes.clone_from(file));
    disk.put(Dir::Snap, "backup", &bytes);
    let read = read_snapshot(&disk, "backup").unwrap();
    let digest_zxid = read.digest.map(|(zxid, _)| zxid);
    assert_eq!(Some(read.tree.last_processed_zxid()), digest_zxid);
}

/// A server can start from a backup of any point in time, and gets the digest that the leader
/// recorded for it.
#[test]
fn a_database_is_copied_as_of_any_txn() {
    let disk = captured_disk("A-393/s1");
    let until = Zxid(0x1_0000_0020);
    for until in [None, Some(until)] {
        let (tree, notes) = read_database(&disk, until).unwrap();
        assert_eq!(notes, []);
        let copy = FaultyDisk::with_unique_device_id();
        write_database(&copy, &tree).unwrap();
        let recovered = recover_clean(&copy);
        assert_eq!(recovered.last_zxid, until.unwrap_or(Zxid(0x3_0000_0053)));
        assert_eq!(recovered.tree.digest(), tree.digest());
    }
    let error = read_database(&disk, Some(Zxid(0x3_0000_0054))).unwrap_err();
    assert!(error.to_string().contains("not in the history"), "{error}");
    assert!(read_database(&FaultyDisk::with_unique_device_id(), None).is_err());
}

/// Log file that grows while it is read: the first read returns zeros from offset `from` on.
#[derive(Debug)]
struct GrowingLog {
    contents: Vec<u8>,
    from: u64,
    was_read: std::sync::atomic::AtomicBool,
}

impl DiskFile for GrowingLog {
    fn size(&self) -> io::Result<u64> {
        Ok(self.contents.len() as u64)
    }

    fn identity(&self) -> io::Result<u64> {
        Ok(1)
    }

    fn read_at(&self, offset: u64, into: &mut [u8]) -> io::Result<usize> {
        let at = usize::try_from(offset).unwrap().min(self.contents.len());
        let count = into.len().min(self.contents.len() - at);
        into[..count].copy_from_slice(&self.contents[at..at + count]);
        if !self
            .was_read
            .swap(true, std::sync::atomic::Ordering::Relaxed)
        {
            let from = usize::try_from(self.from).unwrap().saturating_sub(at);
            into[from.min(count)..count].fill(0);
        }
        Ok(count)
    }

    fn write_at(&self, _: u64, _: &[u8]) -> io::Result<()> {
        unreachable!("the file is only read")
    }

    fn set_len(&self, _: u64) -> io::Result<()> {
        unreachable!("the file is only read")
    }

    fn sync(&self) -> io::Result<()> {
        unreachable!("the file is only read")
    }
}

#[test]
fn concurrently_written_log_is_not_corrupt() {
    let disk = FaultyDisk::with_unique_device_id();
    let (mut storage, _) = Storage::open(disk.clone(), small_options()).unwrap();
    for zxid in 1..=9 {
        storage.append(Zxid(zxid), &txn(zxid)).unwrap();
    }
    storage.sync().unwrap();
    let name = &log_names(&disk).unwrap()[0];
    let contents = disk.get(Dir::Log, name);
    // The zeros start in the middle of a record, and at the start of one.
    for from in [300, 16] {
        let growing = GrowingLog {
            contents: contents.clone(),
            from,
            was_read: false.into(),
        };
        let mut reader = FileReader::new(growing, name.into()).unwrap();
        assert_eq!(reader.read_header().unwrap(), HeaderStatus::Valid);
        let mut count = 0;
        while let ReadOutcome::Record(_) = reader.next().unwrap() {
            count += 1;
        }
        assert_eq!(count, 9, "the first read saw zeros from offset {from}");
    }
}

#[test]
fn a_partly_written_snapshot_is_not_complete() {
    let disk = FaultyDisk::default();
    let name = write_database(&disk, &DataTree::new()).unwrap();
    assert!(offline::is_complete_snapshot(&disk, &name).unwrap());
    disk.edit(Dir::Snap, &name, |bytes| bytes.truncate(bytes.len() - 1));
    assert!(!offline::is_complete_snapshot(&disk, &name).unwrap());
}
