//! Tests of the copies of the newest transactions that a stop leaves in `dataDir`.

use super::sync_markers::nine_txns_with_zeros;
use super::*;
use crate::storage::disk::write_atomically;
use crate::storage::spare_log::{self, CHUNK_BYTES, WithSpareLog};
use crate::storage::spare_snapshot;

/// Returns a disk that has lost its transaction logs after a stop at zxid 9.
fn stopped_without_logs() -> FaultyDisk {
    let disk = nine_txns_with_zeros(&small_options());
    let base = spare_log::clear(&disk).unwrap();
    spare_log::write(&disk, base, Zxid(9)).unwrap();
    spare_log::write(&disk, base, Zxid(10)).unwrap_err();
    disk.lose_directory(Dir::Log);
    disk
}

#[test]
fn only_a_whole_spare_log_of_the_last_stop_is_put_back() {
    for (stopped_at, is_damaged, last) in [(9, false, 9), (8, false, 0), (9, true, 0)] {
        let disk = stopped_without_logs();
        if is_damaged {
            disk.edit(Dir::Snap, "spare.0-9", |log| log.truncate(log.len() - 20));
        }
        let spare = WithSpareLog::find(&disk, Some(Zxid(stopped_at)));
        spare.put_back(&disk).unwrap();
        assert_eq!(open(&disk).unwrap().1.last_zxid, Zxid(last));
    }
}

#[test]
fn spare_log_is_whole_on_both_sides_of_a_chunk() {
    for count in 7..=9 {
        let disk = FaultyDisk::with_unique_device_id();
        let (mut storage, _) = open(&disk).unwrap();
        for zxid in 1..=count {
            let txn = create(zxid, &format!("/n{zxid}"), CHUNK_BYTES / 8);
            storage.append(Zxid(zxid), &txn).unwrap();
        }
        storage.sync().unwrap();
        spare_log::write(&disk, Zxid(0), Zxid(count)).unwrap();
        disk.lose_directory(Dir::Log);
        let spare = WithSpareLog::find(&disk, Some(Zxid(count)));
        spare.put_back(&disk).unwrap();
        assert_eq!(open(&disk).unwrap().1.last_zxid, Zxid(count));
    }
}

#[test]
fn only_a_marked_snapshot_after_the_end_of_the_logs_gives_way() {
    for (zxid, is_marked, removed, gives_way) in [
        (10, true, "none", true),
        (9, true, "none", false),
        (10, false, "none", false),
        (10, true, "log.", false),
        (10, true, "snapshot.0", false),
    ] {
        let disk = nine_txns_with_zeros(&small_options());
        let name = format!("snapshot.{zxid:x}");
        write_atomically(&disk, Dir::Snap, &name, |_| Ok(())).unwrap();
        if is_marked {
            spare_snapshot::mark(&disk, Zxid(zxid)).unwrap();
        }
        disk.remove_files(|name| name.starts_with(removed));
        let found = spare_snapshot::find(&disk);
        let found = found.filter(|it| spare_snapshot::hides_older_files(&disk, it.0));
        assert_eq!(
            found,
            gives_way.then_some((Zxid(zxid), name)),
            "{zxid} {removed}"
        );
    }
}
