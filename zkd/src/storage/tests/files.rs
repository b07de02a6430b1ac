//! Edge cases of data files. In particular, a file that cannot be opened must not be treated as
//! missing.

use std::error::Error as _;
use std::os::unix::fs::symlink;

use super::*;
use crate::storage::synced;

/// Returns a disk with a first log that was written in one batch.
fn logged(zxids: &[i64]) -> TestDisk {
    let disk = TestDisk::new();
    let mut writer = LogWriter::new(disk.clone(), PREALLOC, true, Zxid::ZERO);
    for &zxid in zxids {
        writer.append(Zxid(zxid), &txn(zxid)).unwrap();
    }
    writer.sync().unwrap();
    disk
}

#[test]
fn a_file_that_cannot_be_opened_is_an_error() {
    let dir = tempfile::tempdir().unwrap();
    let disk = RealDisk::open(dir.path(), dir.path(), true).unwrap();
    symlink("gone", disk.path(Dir::Log, "log.9")).unwrap();
    assert_eq!(disk_usage(&disk).unwrap(), (0, 0), "a file that vanished during the scan is ignored");
    for name in ["currentEpoch", "synced.1", "log.1", "../initialize"] {
        std::fs::create_dir(disk.path(Dir::Log, name)).unwrap();
    }
    let mut writer = LogWriter::new(disk.clone(), 0, true, Zxid::ZERO);
    for (error, action) in [
        (epoch::load(&disk, epoch::CURRENT).err(), "open"),
        (synced::read(&disk, "log.1").err(), "read"),
        (synced::remove(&disk, "log.1").err(), "remove"),
        (writer.append(Zxid(1), &txn(1)).err(), "open"),
        (disk_usage(&disk).err(), "get the size of"),
        (disk.remove_initialize_marker().err(), "remove"),
    ] {
        let error = error.expect(action);
        assert!(
            error.to_string().contains(action) && error.source().is_some(),
            "{error}"
        );
    }
}

#[test]
fn folders_and_files_are_known_under_any_name() {
    let dir = tempfile::tempdir().unwrap();
    symlink(".", dir.path().join("same")).unwrap();
    let disk = RealDisk::open(dir.path(), &dir.path().join("same"), true).unwrap();
    let [a, b] = ["a", "b"].map(|name| disk.create(Dir::Log, name).unwrap().identity().unwrap());
    disk.rename(Dir::Log, "a", "c").unwrap();
    assert!(a != b && a == disk.open(Dir::Snap, "c").unwrap().identity().unwrap());

    let folder = disk.path(Dir::Log, "");
    let disk = ReadOnlyDisk::new(&folder, &folder);
    let changes = [
        disk.rename(Dir::Log, "b", "d"),
        disk.remove(Dir::Log, "b"),
        disk.sync_dir(Dir::Log),
    ];
    assert!(changes.iter().all(Result::is_err));
}

#[test]
fn a_mark_counts_for_a_copy_of_its_log_and_only_if_it_is_whole() {
    let disk = logged(&[1, 2, 3]);
    disk.put(Dir::Log, "log.1", &disk.get(Dir::Log, "log.1"));
    let last = || {
        let log = disk.open(Dir::Log, "log.1").unwrap();
        synced::load(&disk, "log.1", &log)
            .unwrap()
            .map(|mark| mark.last)
    };
    assert_eq!(last(), Some(Zxid(3)));
    disk.edit(Dir::Log, "synced.1", |bytes| bytes[10] ^= 1);
    assert_eq!(last(), None);
}

#[test]
fn a_log_without_its_header_is_not_taken_for_an_unfinished_one() {
    let disk = captured("K/base");
    disk.edit(Dir::Log, "log.200000001", |bytes| bytes[..16].fill(0));
    let file = disk.open(Dir::Log, "log.200000001").unwrap();
    assert!(
        FileReader::new(file, "log".into())
            .unwrap()
            .header()
            .is_err()
    );
}

#[test]
fn marks_go_with_their_logs_and_unfinished_snapshots_at_a_start() {
    let disk = captured("A-393/s3");
    disk.put(Dir::Log, "synced.100000001", b"");
    disk.put(Dir::Snap, "snapshot.300000031.tmp", b"");
    purge(&disk, 3).unwrap();
    assert!(disk.open(Dir::Log, "synced.100000001").is_err());
    open(&disk).unwrap();
    assert!(disk.open(Dir::Snap, "snapshot.300000031.tmp").is_err());
}

#[test]
fn only_the_empty_snapshot_may_be_unreadable_where_there_is_no_other() {
    for (name, starts) in [("snapshot.0", true), ("snapshot.5", false)] {
        let disk = TestDisk::new();
        disk.put(Dir::Snap, name, b"ZK");
        assert_eq!(open(&disk).is_ok(), starts, "{name}");
    }
}

#[test]
fn a_promise_alone_shows_that_a_database_was_lost() {
    for (accepted, last) in [
        ("0", Some(Zxid::ZERO)),
        ("1", Some(Zxid::NONE)),
        ("-1", None),
    ] {
        let disk = TestDisk::new();
        disk.put(Dir::Snap, "acceptedEpoch", accepted.as_bytes());
        assert_eq!(epoch::load(&disk, epoch::ACCEPTED).is_ok(), last.is_some());
        assert_eq!(open(&disk).ok().map(|(_, found)| found.last_zxid), last);
    }
}

#[test]
fn a_long_snapshot_reaches_the_disk_in_steps_and_can_be_given_up() {
    let disk = TestDisk::new();
    let mut writer = SnapshotWriter::begin(disk.clone(), Zxid(1), Compression::None).unwrap();
    let synced = [0; 4].map(|_| {
        writer.write_chunk(&vec![7; 300 << 10]).unwrap();
        writer.sync_in_steps().unwrap()
    });
    assert_eq!(synced, [false, true, false, true]);
    assert_eq!(
        disk.get(Dir::Snap, "snapshot.1.tmp").len(),
        16 + (1200 << 10)
    );
    writer.write_chunk(&vec![7; 600 << 10]).unwrap();
    assert!(disk.get(Dir::Snap, "snapshot.1.tmp").len() > 1800 << 10);
    writer.abandon().unwrap();
    assert_eq!(disk.names(Dir::Snap), [""; 0]);
}

#[test]
fn a_snappy_file_says_what_is_wrong_with_its_framing() {
    let (disk, name) = (captured("G-393/snappy"), "snapshot.27.snappy");
    let header = &disk.get(Dir::Snap, name)[..16];
    for (parts, why) in [
        ([&header[..12], b""], "Java's framing"),
        ([header, b"\x7f\0\0\0"], "has an unreasonable length"),
        ([header, b"\0\0\0\x09x"], "ends inside a snappy block"),
        (
            [header, b"\0\0\0\x04\xff\xff\xff\x7f"],
            "decompresses to an unreasonable",
        ),
    ] {
        disk.put(Dir::Snap, name, &parts.concat());
        let error = read_snapshot(&disk, name)
            .map(drop)
            .unwrap_err()
            .to_string();
        assert!(error.contains(why), "{error}");
    }
}

#[test]
fn a_backup_is_its_snapshot_with_the_log_behind_it_and_has_the_digest_of_that() {
    let (name, last, _, begun, digest) = APACHE_DIRS[0];
    let (disk, snapshot) = (captured(name), format!("snapshot.{begun:x}"));
    let from = |snapshot| tree_at(&disk, snapshot, Zxid(begun), Zxid(last), u64::MAX);
    assert_eq!(from(&snapshot).unwrap().unwrap().digest(), digest);
    assert!(from("snapshot.0").is_err());
    assert!(read_snapshot(&disk, &snapshot).unwrap().newest_zxid() >= Zxid(begun));
}

#[test]
fn a_diff_from_the_files_has_no_hole_and_is_a_part_of_the_tree_at_most() {
    let between = |zxids, bytes_max| {
        let txns = txns_between(&logged(zxids), Zxid(1), Zxid(3), bytes_max).unwrap();
        txns.map(|txns| txns.len())
    };
    let bytes = 2 * (txn(2).len() as u64 + TXN_OVERHEAD);
    assert_eq!(between(&[1, 2, 3], bytes), Some(2));
    assert_eq!(between(&[1, 2, 3], bytes - 1), None);
    assert_eq!(between(&[1, 3], bytes), None);
    let thirds = [0, 100_000_000, 1 << 40].map(|size| diff_bytes_max(size, Some(330_000)));
    assert_eq!(thirds, [1 << 20, 33_000_000, 64 << 20]);
}

#[test]
fn a_snappy_snapshot_can_be_read_in_pieces_smaller_than_its_blocks() {
    let disk = TestDisk::new();
    let file = long_snapshots::written(&disk, Compression::Snappy);
    assert_eq!(read_snapshot(&disk, &file.name).unwrap().damage, None);
}

#[test]
fn a_log_without_preallocation_has_no_zeros_and_a_name_with_a_sign_is_no_log() {
    let disk = TestDisk::new();
    let mut writer = LogWriter::new(disk.clone(), 0, true, Zxid::ZERO);
    writer.append(Zxid(1), &txn(1)).unwrap();
    writer.sync().unwrap();
    assert_eq!(
        disk.get(Dir::Log, "log.1").last(),
        Some(&txn_log::END_OF_RECORD)
    );
    disk.put(Dir::Log, "log.-1", b"");
    assert_eq!(txn_log::list(&disk).unwrap().len(), 1);
}

#[test]
fn what_is_missing_or_no_file_is_told_and_not_made() {
    let dir = tempfile::tempdir().unwrap();
    let disk = RealDisk::open(dir.path(), dir.path(), true).unwrap();
    assert!(disk.own(Dir::Log, "log.1").is_err());
    assert_eq!(disk.list(Dir::Log).unwrap(), [""; 0]);
    let mut bytes = [0; 4];
    let folder = std::fs::File::open(dir.path()).unwrap();
    assert!(DiskFile::read_at(&folder, 0, &mut bytes).is_err());
    let folder = ReadOnlyDisk::new(dir.path(), dir.path());
    let error = read_snapshot(&folder, "version-2").map(drop).unwrap_err();
    assert!(matches!(error, StorageError::Io { .. }), "{error}");
    drop(disk);
    assert!(RealDisk::open(dir.path(), &dir.path().join("logs"), false).is_err());
}

#[test]
fn files_that_are_made_at_one_moment_are_told_apart() {
    let dir = tempfile::tempdir().unwrap();
    let disk = RealDisk::open(dir.path(), dir.path(), true).unwrap();
    let files = (0..256).map(|n| disk.create(Dir::Log, &n.to_string()).unwrap());
    let known: std::collections::BTreeSet<_> = files.map(|file| file.identity().unwrap()).collect();
    assert_eq!(known.len(), 256);
}

#[test]
fn a_txn_that_is_logged_twice_is_no_hole() {
    let disk = logged(&[1, 2, 2, 3]);
    let txns = txns_between(&disk, Zxid(1), Zxid(3), u64::MAX).unwrap();
    assert_eq!(txns.map(|txns| txns.len()), Some(2));
    let mut log = LogFile::open(&disk, "log.1").unwrap();
    while let Some(piece) = log.next_piece().unwrap() {
        assert!(!matches!(piece, LogPiece::Damage { .. }), "{piece:?}");
    }
}

#[test]
fn a_txn_longer_than_a_read_hides_none_behind_it() {
    let disk = TestDisk::new();
    let mut writer = LogWriter::new(disk.clone(), 0, true, Zxid::ZERO);
    for (zxid, size) in [(1, 3 << 20), (2, 40)] {
        writer
            .append(Zxid(zxid), &create(zxid, "/a", size))
            .unwrap();
    }
    writer.sync().unwrap();
    assert_eq!(raw_records(&disk, "log.1").len(), 2);
}

#[test]
fn a_log_that_is_cut_while_it_is_read_ends_there() {
    let disk = logged(&[1, 2]);
    let second = raw_records(&disk, "log.1")[1].offset;
    let mut reader = FileReader::new(disk.open(Dir::Log, "log.1").unwrap(), "log".into()).unwrap();
    disk.edit(Dir::Log, "log.1", |log| log.truncate(second as usize + 20));
    reader.header().unwrap();
    assert!(matches!(reader.next().unwrap(), Step::Record(_)));
    assert!(matches!(reader.next().unwrap(), Step::End(at, _) if at == second));
}

#[test]
fn a_snapshot_that_was_cut_says_so() {
    let disk = TestDisk::new();
    disk.put(Dir::Snap, "snapshot.1", b"ZKSN and no end");
    let why = snapshot::implausible(&disk, "snapshot.1").unwrap().unwrap();
    assert!(why.contains("truncated"), "{why}");
}

#[test]
fn a_snappy_snapshot_may_have_blocks_of_any_length() {
    let (disk, name) = (captured("G-393/snappy"), "snapshot.1.snappy");
    let mut packed = disk.get(Dir::Snap, "snapshot.27.snappy")[..16].to_vec();
    let plain = snapshot::write_tree(&disk, &DataTree::new(), Zxid(1), &options()).unwrap();
    for piece in disk.get(Dir::Snap, &plain).chunks(5) {
        let block = snap::raw::Encoder::new().compress_vec(piece).unwrap();
        packed.extend((block.len() as u32).to_be_bytes());
        packed.extend(block);
    }
    disk.put(Dir::Snap, name, &packed);
    assert_eq!(read_snapshot(&disk, name).unwrap().damage, None);
}

#[test]
fn snappy_blocks_are_as_long_as_javas_however_the_tree_comes() {
    let disk = TestDisk::new();
    let mut writer = SnapshotWriter::begin(disk.clone(), Zxid(1), Compression::Snappy).unwrap();
    writer.write_chunk(&[7; 40 << 10]).unwrap();
    let name = writer.finish(None, None, true).unwrap();
    let first = &disk.get(Dir::Snap, &name)[16 + 4..];
    assert_eq!(snap::raw::decompress_len(first).unwrap(), 32 << 10);
}

#[test]
fn a_digest_of_another_formula_is_passed_over() {
    for (version, digest) in [(1_i32, &b"\0\0\0\x02ab"[..]), (3, &[7; 8])] {
        let disk = TestDisk::new();
        let without = StorageOptions {
            digest_enabled: false,
            ..options()
        };
        let name = snapshot::write_tree(&disk, &DataTree::new(), Zxid(1), &without).unwrap();
        disk.edit(Dir::Snap, &name, |bytes| {
            let tail = b"\0\0\0\x01/";
            let root = bytes.windows(5).position(|five| five == tail).unwrap();
            bytes.truncate(root + 5 + 8 + 5);
            bytes.extend([&1_i64.to_be_bytes()[..], &version.to_be_bytes(), digest].concat());
            bytes.extend(u64::from(simd_adler32::adler32(&&bytes[..])).to_be_bytes());
            bytes.extend(tail);
        });
        let loaded = snapshot::load(&disk, &snapshot::list(&disk).unwrap()[0]).unwrap();
        assert_eq!(loaded.digest, None);
    }
}
