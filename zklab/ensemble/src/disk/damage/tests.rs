//! Compares each report of damage with what has really changed in the directory.

use std::collections::{BTreeMap, BTreeSet};

use super::*;
use crate::disk::InterceptMode;

const RECORD_BYTES: usize = 113;

/// The name of each kind of file in [`data_dir`].
const FILES: [(DataFile, &str); 9] = [
    (DataFile::Log, "log.1f"),
    (DataFile::OlderLog, "log.9"),
    (DataFile::Snapshot, "snapshot.1e.gz"),
    (DataFile::OlderSnapshot, "snapshot.0"),
    (DataFile::AcceptedEpoch, "acceptedEpoch"),
    (DataFile::CurrentEpoch, "currentEpoch"),
    (DataFile::SyncMarker, "synced.1f"),
    (DataFile::Identity, "identity"),
    (DataFile::Floor, "floor"),
];

/// Returns a data directory in which each small file has been rewritten once.
fn data_dir() -> (tempfile::TempDir, OlderCopies) {
    let root = tempfile::tempdir().unwrap();
    let dir = root.path().join("version-2");
    fs::create_dir_all(dir.join("discarded.1")).unwrap();
    let record = [&[1; 8][..], &100_u32.to_be_bytes(), &[2; 100], b"B"].concat();
    let log = [vec![3; LOG_HEADER_BYTES], record.repeat(80), vec![0; 9000]].concat();

    let copies = OlderCopies::default();
    for version in ["v10", "v11"] {
        for (_, name) in FILES {
            let contents = match name.split('.').next() {
                Some("log" | "snapshot") => &log,
                _ => version.as_bytes(),
            };
            fs::write(dir.join(name), contents).unwrap();
        }
        copies.record(root.path());
    }

    fs::write(
        dir.join("log.20"),
        [&log[..LOG_HEADER_BYTES], &ZERO_BLOCK].concat(),
    )
    .unwrap();
    for ignored in ["discarded.1/log.ff", "snapshot.ff.tmp", "../myid"] {
        fs::write(dir.join(ignored), "1").unwrap();
    }
    (root, copies)
}

fn contents_by_path(root: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let paths = data_files::list(root).unwrap().into_iter();
    paths
        .map(|path| (path.clone(), fs::read(path).unwrap()))
        .collect()
}

/// Returns the contents that a report claims, or `None` if it claims that the file is gone.
fn claimed_contents(report: &str, mut contents: Vec<u8>) -> Option<Vec<u8>> {
    let words = report.split([' ', '(', ')']);
    let numbers = Vec::from_iter(words.filter_map(|word| word.parse::<usize>().ok()));
    match (report.split(' ').next().unwrap(), &numbers[..]) {
        ("flipped", &[bit, byte, _]) => contents[byte] ^= 1 << bit,
        ("zeroed", &[first, last, _]) => contents[first..=last].fill(0),
        ("truncated", &[length, _]) => contents.truncate(length),
        ("removed", _) => return None,
        ("replaced", &[first, last, _]) if report.contains("without") => {
            assert_eq!(first % RECORD_BYTES, LOG_HEADER_BYTES, "{report}");
            contents[first..=last].fill(0);
        }
        ("replaced", [3, 3, 2]) => contents = b"v10".to_vec(),
        ("made", _) => {}
        _ => panic!("{report}"),
    }
    Some(contents)
}

#[test]
fn every_damage_changes_exactly_what_it_reports() {
    for (kind, (file, name)) in DamageKind::ALL
        .iter()
        .flat_map(|kind| FILES.map(|file| (*kind, file)))
    {
        for seed in 0..3 {
            let (root, copies) = data_dir();
            let path = root.path().join("version-2").join(name);
            let before = contents_by_path(root.path());
            let plan =
                || FileDamage { kind, file }.plan(root.path(), &copies, &mut Prng::new(seed));
            assert_eq!(plan().unwrap(), plan().unwrap());
            let Some(plan) = plan().unwrap() else {
                assert!(kind == DamageKind::OlderCopy && name.starts_with("snapshot"));
                continue;
            };

            let disk = NodeDisk::new(&root.path().join("untracked"), InterceptMode::Syncs).unwrap();
            plan.apply(Some(&disk)).unwrap();

            let report = plan.to_string();
            assert!(report.contains(name), "{report}");
            let mut expected = before.clone();
            let claimed = claimed_contents(&report, expected.remove(&path).unwrap());
            expected.extend(claimed.map(|contents| (path, contents)));
            assert!(contents_by_path(root.path()) == expected, "{report}");
            assert_eq!(
                expected == before,
                kind == DamageKind::Unreadable,
                "{report}"
            );
            assert_eq!(expected == before, !disk.inner().bad_blocks.is_empty());
        }
    }
}

#[test]
fn any_reaches_every_kind_of_file_and_no_other() {
    let (root, copies) = data_dir();
    let damage = FileDamage {
        kind: DamageKind::Remove,
        file: DataFile::Any,
    };
    let path = |seed| {
        damage
            .plan(root.path(), &copies, &mut Prng::new(seed))
            .unwrap()
            .unwrap()
            .path
    };
    let expected = FILES.map(|(_, name)| root.path().join("version-2").join(name));
    assert_eq!(
        BTreeSet::from_iter((0..100).map(path)),
        BTreeSet::from(expected)
    );
}

#[test]
fn damage_that_would_change_nothing_is_not_planned() {
    let root = tempfile::tempdir().unwrap();
    fs::write(root.path().join("currentEpoch"), "").unwrap();
    let copies = OlderCopies::default();
    copies.record(root.path());

    for kind in DamageKind::ALL {
        let file = DataFile::Any;
        let plan = FileDamage { kind, file }.plan(root.path(), &copies, &mut Prng::new(1));
        assert_eq!(
            plan.unwrap().is_some(),
            kind == DamageKind::Remove,
            "{kind:?}"
        );
    }
}

#[test]
fn wipe_keeps_only_myid() {
    let (root, _) = data_dir();
    assert_eq!(wipe(root.path()).unwrap(), "wiped: removed version-2/");
    assert_eq!(
        data_files::list(root.path()).unwrap(),
        [root.path().join("myid")]
    );
    assert!(entries_to_wipe(root.path()).unwrap().is_empty());
}

#[test]
fn bit_flip_hits_the_used_part_of_the_newest_non_empty_log() {
    let dir = tempfile::tempdir().unwrap();
    let data_dir = dir.path().join("version-2");
    fs::create_dir(&data_dir).unwrap();
    let contents = [vec![7; 50], vec![0; 1000]].concat();
    for (name, contents) in [
        ("log.9", &contents[..]),
        ("log.1f", &contents[..]),
        // Preallocated, but still without records.
        ("log.20", &contents[50..]),
        ("log.txt", &contents[..]),
    ] {
        fs::write(data_dir.join(name), contents).unwrap();
    }

    let damage = FileDamage {
        kind: DamageKind::Bitflip,
        file: DataFile::Log,
    };
    for seed in 0..50 {
        let plan = damage.plan(dir.path(), &OlderCopies::default(), &mut Prng::new(seed));
        let plan = plan.unwrap().unwrap();
        assert_eq!(plan.path, data_dir.join("log.1f"));
        assert!(
            matches!(plan.change, Change::Flip { byte: ..50, .. }),
            "{plan}"
        );
    }
}
