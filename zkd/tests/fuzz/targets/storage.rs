//! Fuzzes data directories. Each part of the input is either raw file contents or a payload that is
//! wrapped in a valid checksum.

use zkd::ids::Zxid;
use zkd_replication::storage::{
    self, Compression, Dir, Disk, DiskFile, LogFileScanner, SnapshotWriter, Storage,
};
use zkd_sim::FaultyDisk;

const FILES: [(Dir, &str); 9] = [
    (Dir::Log, "log.1"),
    (Dir::Log, "log.100000001"),
    (Dir::Log, "synced.1"),
    (Dir::Snap, "snapshot.0"),
    (Dir::Snap, "snapshot.2"),
    (Dir::Snap, "snapshot.0.gz"),
    (Dir::Snap, "snapshot.0.snappy"),
    (Dir::Snap, "currentEpoch"),
    (Dir::Snap, "acceptedEpoch"),
];

pub(super) fn run(input: &[u8]) {
    let disk = directory(input);
    for name in storage::log_names(&disk).unwrap() {
        if let Ok(mut log) = LogFileScanner::open(&disk, &name) {
            while let Ok(Some(_)) = log.next_item() {}
        }
    }
    for name in storage::snapshot_names(&disk).unwrap() {
        let _ = storage::read_snapshot(&disk, &name);
    }
    let options = super::harness::storage_options(disk.open(Dir::Snap, "currentEpoch").is_ok());
    let Ok((_, recovered)) = Storage::open_trusting_damaged(disk, options) else {
        return;
    };
    // Any tree that recovery accepts must survive being written to a snapshot and read back.
    let copy = FaultyDisk::default();
    let name = storage::write_database(&copy, &recovered.tree).unwrap();
    let read = storage::read_snapshot(&copy, &name).unwrap();
    assert_eq!(read.damage, None);
    assert!(read.tree.node_count() >= recovered.tree.node_count());
}

fn directory(input: &[u8]) -> FaultyDisk {
    let disk = FaultyDisk::default();
    let append = |(dir, name), bytes: &[u8]| {
        let file = disk.open(dir, name).or_else(|_| disk.create(dir, name));
        let file = file.unwrap();
        file.write_at(file.size().unwrap(), bytes).unwrap();
    };
    for (kind, bytes) in super::parts(input) {
        match usize::from(kind % 12) {
            9 => {
                let begun = SnapshotWriter::begin(disk.clone(), Zxid::ZERO, Compression::None);
                let mut writer = begun.unwrap();
                writer.write_chunk(bytes).unwrap();
                writer.finish(None, None, true).unwrap();
            }
            log @ 10.. => {
                let sum = u64::from(simd_adler32::adler32(&bytes)).to_be_bytes();
                let length = u32::try_from(bytes.len()).unwrap().to_be_bytes();
                append(FILES[log - 10], &[&sum, &length[..], bytes, b"B"].concat());
            }
            file => append(FILES[file], bytes),
        }
    }
    disk
}
