//! Tests starts from damaged directories.

use zkd_proto::prng::Prng;

use super::*;
use crate::storage::DiskFile;
use crate::storage::disk::write_atomically;
use crate::storage::faulty_disk::FaultyDisk;

/// Leaves every file where it is.
struct KeptFiles;

impl SetAside<FaultyDisk> for KeptFiles {
    fn move_file(&mut self, _: &FaultyDisk, _: Dir, _: &str) -> Result<(), StorageError> {
        Ok(())
    }

    fn copy_file(&mut self, _: &FaultyDisk, _: Dir, _: &str) -> Result<(), StorageError> {
        Ok(())
    }

    fn describe(&self) -> Option<String> {
        None
    }
}

#[test]
fn a_start_with_an_unreadable_database_makes_its_epochs_and_markers_durable() {
    for seed in 0..20 {
        let dirs = DataDirs {
            disk: FaultyDisk::default(),
            parents: FaultyDisk::default(),
            separate_log_dir: None,
        };
        for name in ["acceptedEpoch", "currentEpoch", "snapshot.100000001"] {
            write_atomically(&dirs.disk, Dir::Snap, name, |file| file.write_at(0, b"1")).unwrap();
        }
        // The last process was killed before its fsync.
        let accepted = dirs.disk.open(Dir::Snap, "acceptedEpoch").unwrap();
        accepted.write_at(0, b"3").unwrap();
        let marker = dirs.disk.create(Dir::Log, "synced.100000001").unwrap();
        marker.write_at(0, b"evidence").unwrap();
        let mut settings = StartSettings::default();
        (settings.storage.distributed, settings.my_id) = (true, Some(ServerId(1)));
        let database = Database::open(&dirs, &settings, &mut KeptFiles).unwrap();
        assert_ne!(database.report.reason, DataReason::Intact);
        dirs.disk.simulate_power_loss(&mut Prng::new(seed));
        assert_eq!(salvage::stored_epochs(&dirs.disk), (Epoch(3), Epoch(1)));
        let marker = dirs.disk.open(Dir::Log, "synced.100000001").unwrap();
        assert_eq!(marker.size().unwrap(), 8);
    }
}
