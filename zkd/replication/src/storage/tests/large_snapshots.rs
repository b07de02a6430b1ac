//! Tests of snapshots that span several chunks, so that a second thread helps to load them.

use zkd_proto::record::data::Acl;
use zkd_proto::record::opcode::OpCode;

use super::*;

const ZNODES: i64 = 15_000;

fn large_tree() -> DataTree {
    let mut tree = DataTree::new();
    for number in 1..=ZNODES {
        let txn = Txn::Create(CreateTxn {
            path: format!("/n{number}"),
            data: Some(vec![7; 100].into()),
            acl: Some(Acl::open()),
            ephemeral: false,
            parent_cversion: -1,
        });
        let header = TxnHeader {
            client_id: SessionId(1),
            cxid: Xid(1),
            zxid: Zxid(number),
            time: number,
            kind: OpCode::Create.code(),
        };
        let record = TxnRecord {
            header,
            txn,
            digest: None,
        };
        tree.apply(&record, &mut ());
    }
    tree
}

/// Writes the large tree as a snapshot and returns its file.
pub(in crate::storage) fn write_large_snapshot(
    disk: &FaultyDisk,
    compression: Compression,
) -> snapshot::SnapshotFile {
    let options = StorageOptions {
        compression,
        ..options()
    };
    snapshot::write_tree(disk, &large_tree(), Zxid(ZNODES), &options).unwrap();
    snapshot::list(disk).unwrap().remove(0)
}

#[test]
fn large_snapshots_round_trip() {
    let digest = large_tree().digest();
    for compression in [Compression::None, Compression::Gzip, Compression::Snappy] {
        let disk = FaultyDisk::with_unique_device_id();
        let loaded = snapshot::load(&disk, &write_large_snapshot(&disk, compression)).unwrap();
        assert_eq!(loaded.tree.digest(), digest, "{compression:?}");
        assert_eq!(loaded.trailers.digest, Some((Zxid(ZNODES), digest)));
    }
}

#[test]
fn corrupt_large_snapshot_is_rejected() {
    let disk = FaultyDisk::with_unique_device_id();
    let file = write_large_snapshot(&disk, Compression::None);
    let intact = disk.get(Dir::Snap, &file.name);
    assert!(
        intact.len() > 4 * 512 * 1024,
        "the snapshot spans several chunks"
    );
    let mut prng = Prng::new(5);
    for round in 0..60 {
        // Leave out the trailers after the tree's seal.
        let at = usize::try_from(prng.below(intact.len() as u64 - 100)).unwrap();
        let mut bytes = intact.clone();
        if round % 2 == 0 {
            bytes.truncate(at);
        } else {
            bytes[at] ^= 1 << prng.below(8);
        }
        disk.put(Dir::Snap, &file.name, &bytes);
        assert!(
            snapshot::load(&disk, &file).is_err(),
            "corrupted at offset {at}"
        );
    }
}

/// Renames the last znode so that it is a duplicate or out of order. All other znodes load, and the
/// last record of a path wins.
#[test]
fn last_record_of_a_duplicate_path_wins() {
    let disk = FaultyDisk::with_unique_device_id();
    let file = write_large_snapshot(&disk, Compression::None);
    let intact = disk.get(Dir::Snap, &file.name);
    let path = format!("/n{ZNODES}");
    let last = (intact.windows(path.len()))
        .rposition(|at| at == path.as_bytes())
        .unwrap();
    for other in ["/n10001", "/x10001"] {
        let mut bytes = intact.clone();
        bytes[last..last + path.len()].copy_from_slice(other.as_bytes());
        let tree_end = bytes.len() - 2 * 13 - 20 - 8 - 13;
        let sum = simd_adler32::adler32(&&bytes[..tree_end]);
        bytes.truncate(tree_end);
        bytes.extend_from_slice(&i64::from(sum).to_be_bytes());
        bytes.extend_from_slice(&[0, 0, 0, 1, b'/']);
        disk.put(Dir::Snap, &file.name, &bytes);
        let tree = snapshot::load(&disk, &file).unwrap().tree;
        let lost = usize::from(other == "/n10001");
        assert_eq!(tree.node_count(), large_tree().node_count() - lost);
        let czxid = tree.node(other).unwrap().stat().czxid;
        assert_eq!(czxid, Zxid(ZNODES), "the later record wins");
        assert!(tree.node(&path).is_none());
    }
}

/// A decompression error in the middle of the file fails the whole load.
#[test]
fn truncated_compressed_snapshot_is_rejected() {
    for compression in [Compression::Gzip, Compression::Snappy] {
        let disk = FaultyDisk::with_unique_device_id();
        let file = write_large_snapshot(&disk, compression);
        let intact = disk.get(Dir::Snap, &file.name);
        for part in [2, 3, 4] {
            let mut bytes = intact.clone();
            bytes.truncate(intact.len() - intact.len() / part);
            disk.put(Dir::Snap, &file.name, &bytes);
            let error = snapshot::load(&disk, &file).unwrap_err().to_string();
            assert!(error.contains(&file.name), "{error}");
        }
    }
}
