//! Tests of the copy of the newest transactions that a stop leaves beside the snapshots.

use super::sync_markers::nine_txns_with_zeros;
use super::*;
use crate::storage::spare_log::{self, WithSpareLog};

/// Returns a disk that has lost its transaction logs after a stop at zxid 9.
fn stopped_without_logs() -> FaultyDisk {
    let disk = nine_txns_with_zeros(&small_options());
    assert!(spare_log::would_exceed(&disk, 100) && !spare_log::would_exceed(&disk, 1 << 20));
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
