//! Tests the data tree against the files of an Apache ZooKeeper ensemble. Every snapshot body must
//! round-trip, and replaying the transaction logs over each snapshot must reproduce the leader's
//! digest at every transaction.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use zkd::ids::Zxid;
use zkd::jute::{Reader, Record};
use zkd::record::txn::TxnRecord;
use zkd_state::tree::{DataTree, SnapshotCursor, SnapshotLoader};

const SERVERS: [&str; 4] = ["s1", "s2", "s3", "s4"];
const HEADER_LEN: usize = 16;

fn files(server: &str, prefix: &str) -> Vec<(Zxid, PathBuf)> {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("testdata/storage/A-393");
    let mut found: Vec<(Zxid, PathBuf)> = std::fs::read_dir(dir.join(server))
        .unwrap()
        .filter_map(|entry| {
            let path = entry.unwrap().path();
            let name = path.file_name()?.to_str()?.strip_prefix(prefix)?;
            Some((Zxid(i64::from_str_radix(name, 16).ok()?), path))
        })
        .collect();
    found.sort();
    found
}

fn log_records(server: &str) -> Vec<TxnRecord> {
    let mut records = Vec::new();
    for (_, path) in files(server, "log.") {
        let bytes = std::fs::read(&path).unwrap();
        let mut from = Reader::new(&bytes[HEADER_LEN..]);
        while let Ok(_checksum) = from.long("checksum") {
            let Ok(Some(txn)) = from.buffer("txn") else {
                break;
            };
            if txn.is_empty() {
                break;
            }
            assert_eq!(from.take(1, "end of record").unwrap(), b"B");
            records.push(TxnRecord::from_bytes(&txn).unwrap());
        }
    }
    records
}

/// Loads a snapshot in chunks of `chunk_len` bytes. Returns the tree, the length of the body, and
/// the first zxid at which digests are comparable.
fn load(name_zxid: Zxid, bytes: &[u8], chunk_len: usize) -> (DataTree, usize, Zxid) {
    let mut loader = SnapshotLoader::new();
    let body = &bytes[HEADER_LEN..];
    let mut at = 0;
    loop {
        let piece = &body[at..(at + chunk_len).min(body.len())];
        let progress = loader.feed(piece).unwrap();
        at += progress.consumed;
        if progress.done {
            break;
        }
        assert_eq!(
            progress.consumed,
            piece.len(),
            "a chunk inside the body must be fully consumed"
        );
    }
    let mut tree = loader.finish().unwrap();
    tree.set_last_processed_zxid(name_zxid);
    let mut trailer = Reader::new(&body[at..]);
    let _seal = trailer.take(13, "seal").unwrap();
    let digest_zxid = Zxid(trailer.long("digest zxid").unwrap());
    let _version = trailer.int("digest version").unwrap();
    let digest = trailer.long("digest").unwrap();
    if digest_zxid == name_zxid && digest != 0 {
        assert_eq!(tree.digest(), digest, "a snapshot that is not fuzzy");
    }
    (tree, at, digest_zxid.max(name_zxid))
}

fn body_of(tree: &DataTree, max_nodes: usize) -> Vec<u8> {
    let mut out = Vec::new();
    let mut cursor = SnapshotCursor::new();
    while !cursor.next_chunk(tree, &mut out, max_nodes) {}
    out
}

/// Splits a snapshot body into sessions, ACLs and znode bytes. The first two are sets, because
/// Apache writes them in hash table order.
fn split_body(body: &[u8]) -> (BTreeSet<Vec<u8>>, BTreeSet<Vec<u8>>, &[u8]) {
    let mut from = Reader::new(body);
    let sessions = (0..from.int("sessions").unwrap())
        .map(|_| from.take(12, "session").unwrap().to_vec())
        .collect();
    let acls = (0..from.int("acls").unwrap())
        .map(|_| {
            let before = from.rest();
            from.long("key").unwrap();
            from.vector::<zkd::record::data::Acl>("acl").unwrap();
            before[..before.len() - from.rest().len()].to_vec()
        })
        .collect();
    (sessions, acls, from.rest())
}

#[test]
fn snapshot_bodies_round_trip() {
    let mut count = 0;
    for server in SERVERS {
        for (zxid, path) in files(server, "snapshot.") {
            let bytes = std::fs::read(&path).unwrap();
            let (mut tree, body_len, digest_zxid) = load(zxid, &bytes, usize::MAX / 2);
            // A fuzzy snapshot contains znodes newer than the zxid in its name. A traversal that
            // started at that zxid would omit them.
            tree.set_last_processed_zxid(digest_zxid);
            let original = &bytes[HEADER_LEN..HEADER_LEN + body_len];
            let encoded = body_of(&tree, 7);
            let (old, new) = (split_body(original), split_body(&encoded));
            assert_eq!(old.0, new.0, "sessions of {}", path.display());
            assert!(new.1.is_subset(&old.1), "ACLs of {}", path.display());
            assert!(old.2 == new.2, "znodes of {}", path.display());
            count += 1;
        }
    }
    assert!(count >= 20, "only {count} snapshots");
}

#[test]
fn chunk_size_does_not_affect_the_loaded_tree() {
    for (zxid, path) in files("s1", "snapshot.") {
        let bytes = std::fs::read(&path).unwrap();
        let (expected, body_len, _) = load(zxid, &bytes, usize::MAX / 2);
        for chunk_len in [1, 2, 3, 5, 64, 1000] {
            let (tree, len, _) = load(zxid, &bytes, chunk_len);
            assert_eq!(len, body_len);
            assert_eq!(tree.digest(), expected.digest());
            assert_eq!(body_of(&tree, 1), body_of(&expected, 1000));
        }
    }
}

#[test]
fn replaying_the_logs_reproduces_every_digest() {
    let mut compared = 0;
    for server in SERVERS {
        let records = log_records(server);
        for (zxid, path) in files(server, "snapshot.") {
            let bytes = std::fs::read(&path).unwrap();
            let (mut tree, _, comparable_from) = load(zxid, &bytes, 4096);
            for record in &records {
                let next = record.header.zxid;
                if next <= zxid {
                    continue;
                }
                let last = tree.last_processed_zxid();
                if !next.is_valid_successor_of(last)
                    || (next.epoch() != last.epoch() && next.counter() != 1)
                {
                    break; // the missing transactions arrived in a SNAP
                }
                tree.apply(record, &mut ());
                assert_eq!(tree.last_processed_zxid(), next);
                if let Some(digest) = record.digest
                    && next >= comparable_from
                {
                    assert_eq!(
                        tree.digest(),
                        digest.tree_digest,
                        "at {next} after {}",
                        path.display()
                    );
                    compared += 1;
                }
            }
            if tree.last_processed_zxid() >= comparable_from {
                assert_eq!(tree.digest(), reloaded(&tree).digest());
            }
        }
    }
    assert!(compared > 1000, "only {compared} digests compared");
}

fn reloaded(tree: &DataTree) -> DataTree {
    let body = body_of(tree, 10);
    let mut loader = SnapshotLoader::new();
    assert!(loader.feed(&body).unwrap().done);
    loader.finish().unwrap()
}

#[test]
fn log_records_round_trip() {
    for server in SERVERS {
        for record in log_records(server) {
            let decoded = TxnRecord::from_slice(&record.to_vec()).unwrap();
            assert_eq!(decoded, record);
        }
    }
}
