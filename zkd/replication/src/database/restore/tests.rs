//! Tests of interrupted and repeated restores.

use zkd_proto::ids::ServerId;

use super::*;
use crate::database::{Database, discard, restored_ensemble_id};
use crate::storage::faulty_disk::FaultyDisk;

const OLD: Zxid = Zxid(0x1_0000_0009);
const NEW: Zxid = Zxid(0x1_0000_0005);

/// The names of the files that were moved aside, and of those that were copied.
#[derive(Default)]
struct MovedFiles(Vec<String>, Vec<String>);

impl SetAside<FaultyDisk> for MovedFiles {
    fn move_file(&mut self, disk: &FaultyDisk, dir: Dir, name: &str) -> Result<(), StorageError> {
        let failed = |e| StorageError::io("set aside", &disk.path(dir, name), e);
        disk.remove(dir, name).map_err(failed)?;
        self.0.push(name.to_owned());
        disk.sync_dir(dir).map_err(failed)
    }

    fn copy_file(&mut self, _: &FaultyDisk, _: Dir, name: &str) -> Result<(), StorageError> {
        self.1.push(name.to_owned());
        Ok(())
    }

    fn describe(&self) -> Option<String> {
        None
    }
}

fn tree(zxid: Zxid) -> DataTree {
    let mut tree = DataTree::new();
    tree.set_last_processed_zxid(zxid);
    tree
}

fn id_use(dirs: &DataDirs<FaultyDisk>, zxid: Zxid) -> IdUse {
    find_id_use(dirs, &restored_ensemble_id(&tree(zxid), "a"))
}

fn replace(
    dirs: &DataDirs<FaultyDisk>,
    zxid: Zxid,
    aside: &mut MovedFiles,
) -> Result<(), StorageError> {
    begin_replacing(dirs, aside)?;
    finish(dirs, &tree(zxid), Some("a"), Some(0x7_0000_0000))?;
    record_id(dirs, &restored_ensemble_id(&tree(zxid), "a"))
}

fn restored(zxid: Zxid) -> DataDirs<FaultyDisk> {
    let dirs = DataDirs {
        disk: FaultyDisk::default(),
        parents: FaultyDisk::default(),
        separate_log_dir: Some("log".to_owned()),
    };
    replace(&dirs, zxid, &mut MovedFiles::default()).unwrap();
    dirs
}

fn after_power_loss(dirs: &DataDirs<FaultyDisk>, seed: u64) -> DataDirs<FaultyDisk> {
    DataDirs {
        disk: dirs.disk.copy_after_power_loss(seed),
        parents: dirs.parents.copy_after_power_loss(seed),
        ..dirs.clone()
    }
}

/// Returns the last zxid with which a member would start, if it would.
fn start(dirs: &DataDirs<FaultyDisk>) -> Option<Zxid> {
    let mut settings = StartSettings::default();
    (settings.storage.distributed, settings.my_id) = (true, Some(ServerId(1)));
    let opened = Database::open(
        &after_power_loss(dirs, 0),
        &settings,
        &mut MovedFiles::default(),
    );
    opened.ok().map(|it| it.recovered.last_zxid)
}

#[test]
fn an_id_is_free_again_only_if_its_database_never_served() {
    for (dir, name, contents, has_served) in [
        (Dir::Snap, "acceptedEpoch", "9", false),
        (Dir::Snap, "currentEpoch", "1", false),
        (Dir::Snap, "currentEpoch", "2", true),
        (Dir::Log, "log.100000006", "", true),
        (Dir::Snap, "spare.100000006", "", true),
        (Dir::Snap, "snapshot.100000006", "", true),
    ] {
        let dirs = restored(NEW);
        dirs.disk.put(dir, name, contents.as_bytes());
        let before = id_use(&dirs, NEW);
        discard(&dirs, &mut MovedFiles::default()).unwrap();
        let expected = match has_served {
            true => [IdUse::MayHaveServed; 2],
            false => [IdUse::NeverServed, IdUse::Unused],
        };
        assert_eq!([before, id_use(&dirs, NEW)], expected, "{name}");
    }
}

#[test]
fn the_id_of_a_database_that_was_removed_by_hand_stays_used() {
    let dirs = restored(NEW);
    IdentityFiles::read(&dirs, &StartSettings::default())
        .store(&dirs)
        .unwrap();
    dirs.disk.remove_files(|_| true);
    assert_eq!(id_use(&dirs, NEW), IdUse::MayHaveServed);
    backup::begin(&dirs.disk).unwrap();
    finish(&dirs, &tree(NEW), None, None).unwrap();
    assert_eq!(id_use(&dirs, NEW), IdUse::MayHaveServed);
}

#[test]
fn a_freed_id_is_used_again_once_the_server_has_copied_it_from_a_leader() {
    let dirs = restored(NEW);
    discard(&dirs, &mut MovedFiles::default()).unwrap();
    dirs.disk.put(Dir::Snap, "snapshot.200000001", b"");
    let mut files = IdentityFiles::read(&dirs, &StartSettings::default());
    files.record.ensemble = Some(restored_ensemble_id(&tree(NEW), "a"));
    files.store(&dirs).unwrap();
    discard(&dirs, &mut MovedFiles::default()).unwrap();
    assert_eq!(id_use(&dirs, NEW), IdUse::MayHaveServed);
}

/// Replaces a database that ends at `old`, and loses power at a disk's `call`-th change. Returns
/// false if the restore needs fewer.
fn check_interruption(old: Zxid, has_served: bool, call: u64, seed: u64) -> bool {
    let (dirs, mut aside) = (restored(old), MovedFiles::default());
    if has_served {
        dirs.disk.put(Dir::Snap, "currentEpoch", b"2");
    }
    let old_files = dirs.disk.names(Dir::Snap);
    let failing = [&dirs.disk, &dirs.parents][seed as usize % 2];
    failing.fail_from_nth_call(call, seed);
    let is_interrupted = replace(&dirs, NEW, &mut aside).is_err();
    let dirs = after_power_loss(&dirs, seed);
    let whole = if aside.0.is_empty() { old } else { NEW };
    assert!(start(&dirs).is_none_or(|last| last == whole), "{call}");

    // A restore without `--replace` may be refused, but must not remove an old file.
    let _ = backup::begin(&dirs.disk);
    assert_ne!(id_use(&dirs, NEW), IdUse::MayHaveServed, "{call}");
    replace(&dirs, NEW, &mut aside).unwrap();
    assert_eq!(start(&dirs), Some(NEW));
    let mut others = old_files.iter().filter(|name| *name != "acceptedEpoch");
    assert!(others.all(|name| aside.0.contains(name)), "{call}");
    assert!(!has_served || aside.1[0] == "acceptedEpoch", "{call}");
    assert_eq!(id_use(&dirs, old) == IdUse::MayHaveServed, has_served);
    is_interrupted
}

#[test]
fn an_interrupted_replace_loses_no_file_and_can_be_repeated() {
    for (old, has_served) in [(OLD, true), (OLD, false), (NEW, false)] {
        for seed in 0..6 {
            let calls = (0..).take_while(|&call| check_interruption(old, has_served, call, seed));
            assert!(calls.count() > 10);
        }
    }
}

#[test]
fn a_replace_keeps_the_higher_accepted_epoch() {
    for (name, before, expected) in [
        (None, "0", "7"),
        (None, "6", "7"),
        (None, "8", "8"),
        (None, "garbage", "7"),
        (Some("a"), "8", "7"),
    ] {
        let dirs = restored(OLD);
        dirs.disk.put(Dir::Snap, "acceptedEpoch", before.as_bytes());
        begin_replacing(&dirs, &mut MovedFiles::default()).unwrap();
        finish(&dirs, &tree(NEW), name, Some(0x7_0000_0000)).unwrap();

        let found = dirs.disk.get(Dir::Snap, "acceptedEpoch");
        assert_eq!(found, expected.as_bytes(), "{name:?} {before}");
    }
}

#[test]
fn list_of_ids_is_read_up_to_its_limit() {
    let (dirs, max) = (restored(OLD), RESTORED_IDS_BYTES_MAX as usize);
    for size in [max - 1, max, max + 1] {
        write_atomically(&dirs.parents, Dir::Snap, RESTORED_IDS_FILE, |file| {
            file.write_at(0, &vec![b'0'; size])
        })
        .unwrap();
        assert_eq!(read_ids(&dirs).unwrap().len(), size.min(max));
    }
}
