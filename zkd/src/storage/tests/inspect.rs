//! Tests of offline inspection on intact and corrupt files.

use std::io;

use super::*;
use crate::storage::txn_log::Header;

/// Scans a log. Returns the zxids of its transactions and all other items.
fn pieces(disk: &TestDisk, name: &str) -> (Vec<Zxid>, Vec<LogPiece>) {
    let before = disk.get(Dir::Log, name);
    let mut log = LogFile::open(disk, name).unwrap();
    let (mut txns, mut others) = (Vec::new(), Vec::new());
    while let Some(piece) = log.next_piece().unwrap() {
        match piece {
            LogPiece::Txn(record) => txns.push(record.zxid),
            other => others.push(other),
        }
    }
    assert_eq!(disk.get(Dir::Log, name), before, "inspection must not modify the file");
    (txns, others)
}

#[test]
fn what_is_whole_behind_damage_is_found() {
    let disk = captured("A-393/s1");
    let log = disk.logs().remove(0);
    let (all, ends) = pieces(&disk, &log);
    assert!(
        matches!(ends[..], [LogPiece::End { is_torn: false, .. }]),
        "{ends:?}"
    );
    let records = raw_records(&disk, &log);
    let (hit, behind) = (records[3].offset, records[4].offset);
    let at = usize::try_from(hit).unwrap() + 40;
    disk.edit(Dir::Log, &log, |bytes| bytes[at] ^= 0xff);
    let (txns, others) = pieces(&disk, &log);
    assert_eq!(txns, [&all[..3], &all[4..]].concat());
    assert!(
        matches!(others[..], [LogPiece::Damage { offset, next: Some(next), .. }, LogPiece::End { .. }]
            if (offset, next) == (hit, behind)),
        "{others:?}"
    );
}

#[test]
fn a_missing_txn_is_told_before_the_one_behind_it() {
    let disk = captured("A-393/s1");
    let log = disk.logs().remove(0);
    let (all, _) = pieces(&disk, &log);
    let records = raw_records(&disk, &log);
    let [from, to] = [3, 4].map(|n: usize| usize::try_from(records[n].offset).unwrap());
    disk.edit(Dir::Log, &log, |bytes| drop(bytes.drain(from..to)));
    let (txns, others) = pieces(&disk, &log);
    assert_eq!(txns, [&all[..3], &all[4..]].concat());
    assert!(
        matches!(&others[0], LogPiece::Damage { what, .. } if what.contains("missing")),
        "{others:?}"
    );
}

#[test]
fn a_file_that_is_no_log_has_no_txns() {
    let disk = TestDisk::new();
    disk.put(Dir::Log, "notes", b"what to buy: milk, bread");
    let (txns, others) = pieces(&disk, "notes");
    assert_eq!(txns, []);
    assert!(
        matches!(&others[..], [LogPiece::Damage { offset: 0, next: None, what }] if what.contains("ZKLG")),
        "{others:?}"
    );
}

#[test]
fn the_znodes_before_the_damage_of_a_snapshot_are_read() {
    let disk = captured("A-393/s1");
    let name = snapshot_names(&disk).unwrap().remove(0);
    let whole = read_snapshot(&disk, &name).unwrap();
    assert_eq!(whole.damage, None);
    disk.edit(Dir::Snap, &name, |bytes| bytes.truncate(bytes.len() / 2));
    let half = read_snapshot(&disk, &name).unwrap();
    assert_eq!(
        half.damage.unwrap().0,
        disk.get(Dir::Snap, &name).len() as u64
    );
    let count = half.tree.node_count();
    assert!(count > 1 && count < whole.tree.node_count(), "{count}");
}

/// A snapshot downloaded over HTTP has no zxid in its name.
#[test]
fn a_snapshot_whose_name_says_nothing_says_itself_where_it_ends() {
    let disk = captured("A-393/s1");
    let name = snapshot_names(&disk).unwrap().remove(0);
    let mut bytes = Vec::new();
    disk.edit(Dir::Snap, &name, |file| bytes.clone_from(file));
    disk.put(Dir::Snap, "backup", &bytes);
    let read = read_snapshot(&disk, "backup").unwrap();
    let served = read.digest.map(|(zxid, _)| zxid);
    assert_eq!(Some(read.tree.last_processed_zxid()), served);
}

/// A server can start from a backup of any point in time, and gets the digest that the leader
/// recorded for it.
#[test]
fn a_database_is_copied_as_of_any_txn() {
    let disk = captured("A-393/s1");
    let until = Zxid(0x1_0000_0020);
    for until in [None, Some(until)] {
        let (tree, notes) = read_database(&disk, until).unwrap();
        assert_eq!(notes, []);
        let copy = TestDisk::new();
        write_database(&copy, &tree).unwrap();
        let recovered = clean(&copy);
        assert_eq!(recovered.last_zxid, until.unwrap_or(Zxid(0x3_0000_0053)));
        assert_eq!(recovered.tree.digest(), tree.digest());
    }
    let error = read_database(&disk, Some(Zxid(0x3_0000_0054))).unwrap_err();
    assert!(error.to_string().contains("not in the history"), "{error}");
    assert!(read_database(&TestDisk::new(), None).is_err());
}

/// Log file that grows while it is read: the first read returns zeros from offset `from` on.
#[derive(Debug)]
struct Growing {
    whole: Vec<u8>,
    from: u64,
    looked: std::sync::atomic::AtomicBool,
}

impl DiskFile for Growing {
    fn size(&self) -> io::Result<u64> {
        Ok(self.whole.len() as u64)
    }

    fn identity(&self) -> io::Result<u64> {
        Ok(1)
    }

    fn read_at(&self, offset: u64, into: &mut [u8]) -> io::Result<usize> {
        let at = usize::try_from(offset).unwrap().min(self.whole.len());
        let count = into.len().min(self.whole.len() - at);
        into[..count].copy_from_slice(&self.whole[at..at + count]);
        if !self.looked.swap(true, std::sync::atomic::Ordering::Relaxed) {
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
fn a_log_that_is_being_written_is_not_damaged() {
    let disk = TestDisk::new();
    let (mut storage, _) = Storage::open(disk.clone(), small()).unwrap();
    for zxid in 1..=9 {
        storage.append(Zxid(zxid), &txn(zxid)).unwrap();
    }
    storage.sync().unwrap();
    let name = &log_names(&disk).unwrap()[0];
    let whole = disk.get(Dir::Log, name);
    // The zeros start in the middle of a record, and at the start of one.
    for from in [300, 16] {
        let growing = Growing {
            whole: whole.clone(),
            from,
            looked: false.into(),
        };
        let mut reader = FileReader::new(growing, name.into()).unwrap();
        assert_eq!(reader.header().unwrap(), Header::Good);
        let mut count = 0;
        while let Step::Record(_) = reader.next().unwrap() {
            count += 1;
        }
        assert_eq!(count, 9, "the first read saw zeros from offset {from}");
    }
}
