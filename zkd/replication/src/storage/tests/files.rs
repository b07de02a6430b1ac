//! Edge cases of data files. In particular, a file that cannot be opened must not be treated as
//! missing.

use std::error::Error as _;
use std::os::unix::fs::symlink;

use super::*;
use crate::storage::sync_marker;

/// Returns a disk with a first log that was written in one batch.
fn disk_with_log(zxids: &[i64]) -> FaultyDisk {
    let disk = FaultyDisk::with_unique_device_id();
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
    assert_eq!(
        disk_usage(&disk).unwrap(),
        (0, 0),
        "a file that vanished during the scan is ignored"
    );
    for name in ["currentEpoch", "synced.1", "log.1", "../initialize"] {
        std::fs::create_dir(disk.path(Dir::Log, name)).unwrap();
    }
    let mut writer = LogWriter::new(disk.clone(), 0, true, Zxid::ZERO);
    for (error, action) in [
        (epoch::load(&disk, epoch::CURRENT).err(), "open"),
        (sync_marker::read(&disk, "log.1").err(), "read"),
        (sync_marker::remove(&disk, "log.1").err(), "remove"),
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
fn identity_survives_rename_and_symlinks() {
    let dir = tempfile::tempdir().unwrap();
    symlink(".", dir.path().join("same")).unwrap();
    let disk = RealDisk::open(dir.path(), &dir.path().join("same"), true).unwrap();
    let [a, b] = ["a", "b"].map(|name| disk.create(Dir::Log, name).unwrap().identity().unwrap());
    disk.rename(Dir::Log, "a", "c").unwrap();
    assert!(a != b && a == disk.open(Dir::Snap, "c").unwrap().identity().unwrap());

    let path = disk.path(Dir::Log, "");
    let disk = ReadOnlyDisk::new(&path, &path);
    let changes = [
        disk.rename(Dir::Log, "b", "d"),
        disk.remove(Dir::Log, "b"),
        disk.sync_dir(Dir::Log),
    ];
    assert!(changes.iter().all(Result::is_err));
}

#[test]
fn marker_applies_to_copied_log_only_if_intact() {
    let disk = disk_with_log(&[1, 2, 3]);
    disk.put(Dir::Log, "log.1", &disk.get(Dir::Log, "log.1"));
    let last = || {
        let log = disk.open(Dir::Log, "log.1").unwrap();
        sync_marker::read_if_matches_log(&disk, "log.1", &log)
            .unwrap()
            .map(|marker| marker.last_fsynced_zxid)
    };
    assert_eq!(last(), Some(Zxid(3)));
    disk.edit(Dir::Log, "synced.1", |bytes| bytes[10] ^= 1);
    assert_eq!(last(), None);
}

#[test]
fn zeroed_header_before_records_is_corruption() {
    let disk = captured_disk("K/base");
    disk.edit(Dir::Log, "log.200000001", |bytes| bytes[..16].fill(0));
    let file = disk.open(Dir::Log, "log.200000001").unwrap();
    assert!(
        FileReader::new(file, "log".into())
            .unwrap()
            .read_header()
            .is_err()
    );
}

#[test]
fn purge_removes_markers_and_open_removes_tmp_snapshots() {
    let disk = captured_disk("A-393/s3");
    disk.put(Dir::Log, "synced.100000001", b"");
    disk.put(Dir::Snap, "snapshot.300000031.tmp", b"");
    disk.put(Dir::Snap, "snapshot.5.gz.background.tmp", b"");
    purge(&disk, 3).unwrap();
    assert!(disk.open(Dir::Log, "synced.100000001").is_err());
    open(&disk).unwrap();
    assert!(disk.open(Dir::Snap, "snapshot.300000031.tmp").is_err());
    assert!(
        disk.open(Dir::Snap, "snapshot.5.gz.background.tmp")
            .is_err()
    );
}

#[test]
fn sole_snapshot_may_be_unreadable_only_at_zxid_zero() {
    for (name, starts) in [("snapshot.0", true), ("snapshot.5", false)] {
        let disk = FaultyDisk::with_unique_device_id();
        disk.put(Dir::Snap, name, b"ZK");
        assert_eq!(open(&disk).is_ok(), starts, "{name}");
    }
}

#[test]
fn accepted_epoch_without_data_means_lost_database() {
    for (accepted, last) in [
        ("0", Some(Zxid::ZERO)),
        ("1", Some(Zxid::NONE)),
        ("-1", None),
    ] {
        let disk = FaultyDisk::with_unique_device_id();
        disk.put(Dir::Snap, "acceptedEpoch", accepted.as_bytes());
        assert_eq!(epoch::load(&disk, epoch::ACCEPTED).is_ok(), last.is_some());
        assert_eq!(open(&disk).ok().map(|(_, found)| found.last_zxid), last);
    }
}

#[test]
fn large_snapshot_is_fsynced_in_steps_and_can_be_abandoned() {
    let disk = FaultyDisk::with_unique_device_id();
    let mut writer = SnapshotWriter::begin(disk.clone(), Zxid(1), Compression::None).unwrap();
    let synced = [0; 4].map(|_| {
        writer.write_chunk(&vec![7; 300 << 10]).unwrap();
        writer
            .fsync_if_unsynced_reaches(UNSYNCED_MAX_WHILE_SERVING)
            .unwrap()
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
fn snappy_framing_errors_are_described() {
    let (disk, name) = (captured_disk("G-393/snappy"), "snapshot.27.snappy");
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
fn fuzzy_snapshot_reaches_at_least_the_zxid_in_its_name() {
    let (name, _, _, begun, _) = APACHE_DIRS[0];
    let (disk, snapshot) = (captured_disk(name), format!("snapshot.{begun:x}"));
    assert!(read_snapshot(&disk, &snapshot).unwrap().newest_zxid() >= Zxid(begun));
}

#[test]
fn catching_up_crosses_an_epoch_only_where_no_snap_can_lie_between() {
    let (old, new) = (0x1_0000_0002, 0x2_0000_0001);
    // The second log was started after the first one's last transaction, or after a SNAP.
    for (before, is_gapless) in [(old, true), (old + 5, false), (new - 1, false)] {
        let disk = disk_with_log(&[old - 1, old]);
        let mut writer = LogWriter::new(disk.clone(), PREALLOC, true, Zxid(before));
        for zxid in [new, new + 1] {
            writer.append(Zxid(zxid), &txn(zxid)).unwrap();
        }
        writer.sync().unwrap();
        let reader = catch_up::CatchUpReader::new(1);
        let next = |after, bytes_max| {
            let chunk = reader.read(&disk, (Zxid(after), Zxid(new + 1)), bytes_max);
            let zxids = chunk.unwrap()?.into_iter().map(|(zxid, _)| zxid.0);
            Some(zxids.collect::<Vec<_>>())
        };
        assert_eq!(next(old - 1, 1 << 20), is_gapless.then(|| vec![old]));
        assert_eq!(next(old, u64::MAX), is_gapless.then(|| vec![new]));
        assert_eq!(next(new, u64::MAX), Some(vec![new + 1]));
        assert_eq!(next(old - 1, 100), None, "a snapshot is cheaper");
        // After a crash, the marker may name the previous log although a restore lies between.
        disk.put(Dir::Snap, "snapshot.1ffffffff", b"");
        assert_eq!(next(old, u64::MAX), None);
    }
}

#[test]
fn diff_from_files_is_gapless_and_size_limited() {
    let between = |zxids, bytes_max| {
        let txns = txns_between(&disk_with_log(zxids), Zxid(1), Zxid(3), bytes_max).unwrap();
        txns.map(|txns| txns.len())
    };
    let bytes = 2 * (txn(2).len() as u64 + TXN_OVERHEAD);
    assert_eq!(between(&[1, 2, 3], bytes), Some(2));
    assert_eq!(between(&[1, 2, 3], bytes - 1), None);
    assert_eq!(between(&[1, 3], bytes), None);
    let thirds = [0, 100_000_000, 1 << 40].map(|size| diff_bytes_max(size, Some(330_000)));
    assert_eq!(thirds, [1 << 20, 33_000_000, 362_838_836_910]);
}

#[test]
fn snappy_snapshot_is_readable_in_chunks_smaller_than_a_block() {
    let disk = FaultyDisk::with_unique_device_id();
    let file = large_snapshots::write_large_snapshot(&disk, Compression::Snappy);
    assert_eq!(read_snapshot(&disk, &file.name).unwrap().damage, None);
}

#[test]
fn log_is_unpadded_without_prealloc_and_signed_names_are_ignored() {
    let disk = FaultyDisk::with_unique_device_id();
    let mut writer = LogWriter::new(disk.clone(), 0, true, Zxid::ZERO);
    writer.append(Zxid(1), &txn(1)).unwrap();
    writer.sync().unwrap();
    assert_eq!(
        disk.get(Dir::Log, "log.1").last(),
        Some(&log_format::END_OF_RECORD)
    );
    disk.put(Dir::Log, "log.-1", b"");
    assert_eq!(txn_log::list(&disk).unwrap().len(), 1);
}

#[test]
fn missing_files_and_directories_are_errors_and_not_created() {
    let dir = tempfile::tempdir().unwrap();
    let disk = RealDisk::open(dir.path(), dir.path(), true).unwrap();
    assert!(disk.own(Dir::Log, "log.1").is_err());
    assert_eq!(disk.list(Dir::Log).unwrap(), [""; 0]);
    let mut bytes = [0; 4];
    let directory = std::fs::File::open(dir.path()).unwrap();
    assert!(DiskFile::read_at(&directory, 0, &mut bytes).is_err());
    let read_only = ReadOnlyDisk::new(dir.path(), dir.path());
    let error = read_snapshot(&read_only, "version-2")
        .map(drop)
        .unwrap_err();
    assert!(matches!(error, StorageError::Io { .. }), "{error}");
    drop(disk);
    assert!(RealDisk::open(dir.path(), &dir.path().join("logs"), false).is_err());
}

#[test]
fn files_created_together_have_distinct_identities() {
    let dir = tempfile::tempdir().unwrap();
    let disk = RealDisk::open(dir.path(), dir.path(), true).unwrap();
    let files = (0..256).map(|n| disk.create(Dir::Log, &n.to_string()).unwrap());
    let known: std::collections::BTreeSet<_> = files.map(|file| file.identity().unwrap()).collect();
    assert_eq!(known.len(), 256);
}

#[test]
fn duplicate_txn_is_not_a_gap() {
    let disk = disk_with_log(&[1, 2, 2, 3]);
    let txns = txns_between(&disk, Zxid(1), Zxid(3), 1 << 30).unwrap();
    assert_eq!(txns.map(|txns| txns.len()), Some(2));
    let mut log = LogFileScanner::open(&disk, "log.1").unwrap();
    while let Some(item) = log.next_item().unwrap() {
        assert!(!matches!(item, LogItem::Damage { .. }), "{item:?}");
    }
}

#[test]
fn txns_after_one_larger_than_a_chunk_are_read() {
    let disk = FaultyDisk::with_unique_device_id();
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
fn log_truncated_while_reading_ends_early() {
    let disk = disk_with_log(&[1, 2]);
    let second = raw_records(&disk, "log.1")[1].offset;
    let mut reader = FileReader::new(disk.open(Dir::Log, "log.1").unwrap(), "log".into()).unwrap();
    disk.edit(Dir::Log, "log.1", |log| log.truncate(second as usize + 20));
    reader.read_header().unwrap();
    assert!(matches!(reader.next().unwrap(), ReadOutcome::Record(_)));
    assert!(matches!(reader.next().unwrap(), ReadOutcome::End(at, _) if at == second));
}

#[test]
fn truncated_snapshot_is_reported() {
    let disk = FaultyDisk::with_unique_device_id();
    disk.put(Dir::Snap, "snapshot.1", b"ZKSN and no end");
    let why = snapshot::find_defect(&disk, "snapshot.1").unwrap().unwrap();
    assert!(why.contains("truncated"), "{why}");
}

#[test]
fn a_snappy_snapshot_may_have_blocks_of_any_length() {
    let (disk, name) = (captured_disk("G-393/snappy"), "snapshot.1.snappy");
    let mut compressed = disk.get(Dir::Snap, "snapshot.27.snappy")[..16].to_vec();
    let plain = snapshot::write_tree(&disk, &DataTree::new(), Zxid(1), &options()).unwrap();
    for chunk in disk.get(Dir::Snap, &plain).chunks(5) {
        let block = snap::raw::Encoder::new().compress_vec(chunk).unwrap();
        compressed.extend((block.len() as u32).to_be_bytes());
        compressed.extend(block);
    }
    disk.put(Dir::Snap, name, &compressed);
    assert_eq!(read_snapshot(&disk, name).unwrap().damage, None);
}

#[test]
fn snappy_block_size_matches_java_for_any_chunk_size() {
    let disk = FaultyDisk::with_unique_device_id();
    let mut writer = SnapshotWriter::begin(disk.clone(), Zxid(1), Compression::Snappy).unwrap();
    writer.write_chunk(&[7; 40 << 10]).unwrap();
    let name = writer.finish(None, None, true).unwrap();
    let first = &disk.get(Dir::Snap, &name)[16 + 4..];
    assert_eq!(snap::raw::decompress_len(first).unwrap(), 32 << 10);
}

#[test]
fn digest_of_unsupported_version_is_ignored() {
    for (version, digest) in [(1_i32, &b"\0\0\0\x02ab"[..]), (3, &[7; 8])] {
        let disk = FaultyDisk::with_unique_device_id();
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
        assert_eq!(loaded.trailers.digest, None);
    }
}

#[test]
fn an_epoch_file_that_cannot_be_opened_is_not_replaced() {
    let dir = tempfile::tempdir().unwrap();
    let disk = RealDisk::open(dir.path(), dir.path(), true).unwrap();
    symlink(epoch::CURRENT, disk.path(Dir::Snap, epoch::CURRENT)).unwrap();
    epoch::store(&disk, epoch::CURRENT, Epoch(1)).unwrap_err();
}

/// A backup of hard links must keep its epochs. A log keeps the identity that its marker records.
#[test]
fn a_writable_file_is_copied_only_if_it_is_a_hard_linked_epoch_file() {
    for (kind, name, is_linked, is_copied) in [
        (Dir::Snap, epoch::CURRENT, true, true),
        (Dir::Snap, epoch::CURRENT, false, false),
        (Dir::Log, "log.1", true, false),
    ] {
        let dir = tempfile::tempdir().unwrap();
        let disk = RealDisk::open(dir.path(), dir.path(), true).unwrap();
        let before = disk.create(kind, name).unwrap().identity().unwrap();
        if is_linked {
            std::fs::hard_link(disk.path(kind, name), dir.path().join("backup")).unwrap();
        }
        disk.own(kind, name).unwrap();
        let after = disk.open(kind, name).unwrap().identity().unwrap();
        assert_eq!(after != before, is_copied, "{name} {is_linked}");
    }
}

#[test]
fn validation_predicts_whether_the_directories_can_be_opened() {
    for (file, autocreate, expected) in [
        ("log/version-2/log.1", false, None),
        ("log/other", true, None),
        ("log/other", false, Some("cannot open")),
        ("log/version-2", false, Some("cannot open")),
        ("log", true, Some("cannot create")),
        ("data/version-2/log.1", true, Some("wrong directory")),
    ] {
        let dir = tempfile::tempdir().unwrap();
        let [data, log, path] = ["data", "log", file].map(|name| dir.path().join(name));
        std::fs::create_dir_all(data.join("version-2")).unwrap();
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(path, b"").unwrap();
        match (RealDisk::validate(&data, &log, autocreate), expected) {
            (Err(error), Some(text)) => assert!(error.to_string().contains(text), "{error}"),
            (Ok(()), None) => {}
            other => panic!("{file}: {other:?}"),
        }
        let opened = RealDisk::open(&data, &log, autocreate);
        assert_eq!(opened.is_ok(), expected.is_none(), "{file}");
    }
}
