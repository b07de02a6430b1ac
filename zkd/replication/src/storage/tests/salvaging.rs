//! Tests what is read from a damaged database, and how it is stored again.

use zkd_state::data_state::DataReason;

use super::*;
use crate::storage::salvage::{self, ReadMode, ReadableData};

const CAPTURE: &str = "A-393/s1";
const LAST: Zxid = Zxid(0x3_0000_0053);

/// Reads the captured directory without the files whose names start with one of `lost`.
fn read_without(lost: &[&str], options: &StorageOptions) -> ReadableData {
    let dir = tempfile::tempdir().unwrap();
    for entry in std::fs::read_dir(testdata(CAPTURE)).unwrap() {
        let name = entry.unwrap().file_name().into_string().unwrap();
        if !lost.iter().any(|prefix| name.starts_with(prefix)) {
            std::fs::copy(testdata(CAPTURE).join(&name), dir.path().join(&name)).unwrap();
        }
    }
    salvage::read(
        &ReadOnlyDisk::new(dir.path(), dir.path()),
        options,
        ReadMode::Salvage,
    )
    .unwrap()
}

#[test]
fn logs_or_snapshots_alone_are_a_database() {
    for (lost, last, is_in_doubt) in [
        ("snapshot", LAST, true),
        ("log", Zxid(0x3_0000_0034), false),
    ] {
        let data = read_without(&[lost], &options());
        assert!(data.has_database, "{lost}");
        assert_eq!(
            (data.last_zxid, data.may_lack_earlier_txns),
            (last, is_in_doubt),
            "{lost}"
        );
    }
}

#[test]
fn epochs_without_data_show_that_the_database_was_lost() {
    let files = ["snapshot", "log", "acceptedEpoch", "currentEpoch"];
    for (lost, is_reported) in [(&files[..2], true), (&files[..], false)] {
        let data = read_without(lost, &options());
        assert!(!data.has_database && !data.may_lack_earlier_txns);
        assert_eq!(
            data.findings
                .iter()
                .any(|it| it.0 == DataReason::NoDatabase),
            is_reported
        );
    }
}

#[test]
fn only_a_standalone_server_keeps_the_transactions_after_a_lost_epoch() {
    for (distributed, last) in [(true, Zxid::ZERO), (false, LAST)] {
        let data = read_without(
            &["snapshot", "log.1"],
            &StorageOptions {
                distributed,
                ..options()
            },
        );
        assert_eq!(
            (data.last_zxid, data.may_lack_earlier_txns),
            (last, !distributed)
        );
    }
}

#[test]
fn later_transactions_are_counted() {
    for count in [0, 1, 0x20, 0x52] {
        let found = salvage::find_txns_after(&captured_disk(CAPTURE), Zxid(LAST.0 - count));
        assert_eq!(found.unwrap(), (LAST, count.cast_unsigned()));
    }
}

#[test]
fn stored_data_has_its_own_epoch_and_keeps_the_accepted_one() {
    let data = read_without(&["snapshot.3", "log.3"], &options());
    assert_eq!(data.last_zxid.epoch(), Epoch(2));
    let empty = FaultyDisk::with_unique_device_id;
    for (disk, distributed, accepted, current) in [
        (captured_disk(CAPTURE), true, 3, 2),
        (captured_disk(CAPTURE), false, 3, 2),
        (empty(), true, 2, 2),
        (empty(), false, 0, 0),
    ] {
        data.store(
            &disk,
            &StorageOptions {
                distributed,
                ..options()
            },
        )
        .unwrap();
        assert_eq!(
            salvage::stored_epochs(&disk),
            (Epoch(accepted), Epoch(current))
        );
    }
}
