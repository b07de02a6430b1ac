//! Tests recovery after a crash. A torn write is repaired and logged; corruption in the middle of a
//! transaction log stops the server with the file and offset.

use std::fs::{self, OpenOptions};
use std::os::unix::fs::FileExt;

use crate::harness::{Ensemble, Node};

/// Returns a killed server with ten acknowledged writes, `/n0` to `/n9`.
fn crashed_node() -> Node {
    let mut node = Node::standalone("preAllocSize=64");
    node.start();
    let mut client = node.connect();
    for n in 0..10 {
        assert_eq!(client.create(&format!("/n{n}"), b"0123456789").err, 0);
    }
    node.kill();
    node
}

/// Returns the offset of `path` in the bytes of a transaction log.
fn position(log: &[u8], path: &str) -> usize {
    log.windows(path.len())
        .position(|part| part == path.as_bytes())
        .expect("the txn is in the log")
}

#[test]
fn corrupt_record_in_mid_log_prevents_startup() {
    let mut node = crashed_node();
    let log = node.files("log.").pop().unwrap();
    let bytes = fs::read(&log).unwrap();
    let at = position(&bytes, "/n4");
    let file = OpenOptions::new().write(true).open(&log).unwrap();
    file.write_all_at(b"X", at as u64 + 1).unwrap();
    let (code, text) = node.run_to_exit();
    assert_eq!(code, Some(3), "{text}");
    assert!(text.contains(&log.display().to_string()), "{text}");
    let offset = text
        .split(|c: char| !c.is_ascii_digit())
        .filter_map(|word| word.parse::<usize>().ok())
        .find(|&offset| offset < at && at - offset < 120);
    assert!(
        offset.is_some(),
        "the error must give the offset of the record that contains {at}: {text}"
    );
    assert!(!text.contains("panicked"), "{text}");
    let mut changed = bytes;
    changed[at + 1] = b'X';
    assert_eq!(
        fs::read(&log).unwrap(),
        changed,
        "the file must not be modified"
    );
}

#[test]
fn torn_tail_is_truncated_and_logged() {
    let mut node = crashed_node();
    let log = node.files("log.").pop().unwrap();
    let at = position(&fs::read(&log).unwrap(), "/n9");
    let file = OpenOptions::new().write(true).open(&log).unwrap();
    file.set_len(at as u64 + 2).unwrap();
    // The floor would show that the host has not restarted, so that no fsynced write can be torn.
    fs::remove_file(node.version_dir().join("floor")).unwrap();
    node.start();
    let name = log.file_name().unwrap().to_str().unwrap().to_owned();
    let line = node.await_log(&name);
    assert!(line.contains("WARN"), "{line}");
    let mut client = node.connect();
    for n in 0..9 {
        assert!(client.get(&format!("/n{n}")).is_some(), "/n{n}");
    }
    assert!(client.get("/n9").is_none());
    assert_eq!(client.create("/n9", b"again").err, 0);
    node.kill();
    node.start();
    assert_eq!(node.connect().get("/n9").unwrap().0, b"again");
}

#[test]
fn empty_log_and_partial_snapshot_are_skipped() {
    let mut node = crashed_node();
    fs::write(node.version_dir().join("log.ffff"), b"").unwrap();
    fs::write(node.version_dir().join("snapshot.ff"), b"ZKSN").unwrap();
    node.start();
    let mut client = node.connect();
    for n in 0..10 {
        assert!(client.get(&format!("/n{n}")).is_some(), "/n{n}");
    }
    node.await_log("snapshot.ff");
    assert_eq!(node.stop(), Some(0));
}

#[test]
fn log_covered_by_a_snapshot_may_be_missing() {
    // Takes frequent snapshots, then deletes the oldest transaction log. Recovery needs only the
    // newest snapshot and the logs after it.
    let mut node = Node::standalone("snapCount=4\npreAllocSize=64");
    node.start();
    let mut client = node.connect();
    for n in 0..40 {
        assert_eq!(client.create(&format!("/n{n}"), b"").err, 0);
    }
    node.await_log("Snapshot taken");
    assert_eq!(node.stop(), Some(0));
    let logs = node.files("log.");
    assert!(logs.len() > 2, "{logs:?}");
    let zxid_of = |path: &std::path::Path| {
        let name = path.file_name().unwrap().to_str().unwrap();
        i64::from_str_radix(name.rsplit('.').next().unwrap(), 16).ok()
    };
    let snapshots = node.files("snapshot.");
    let snapshot = snapshots.iter().filter_map(|path| zxid_of(path)).max();
    if zxid_of(&logs[1]) <= snapshot.map(|zxid| zxid + 1) {
        fs::remove_file(&logs[0]).unwrap();
    }
    node.start();
    let mut client = node.connect();
    for n in 0..40 {
        assert!(client.get(&format!("/n{n}")).is_some(), "/n{n}");
    }
}

/// A member must not guess the value of a corrupt epoch file. Without a floor, as in the directory of
/// another program, it copies its leader's data instead.
#[test]
fn corrupt_epoch_file_without_a_floor_is_repaired_by_the_leader() {
    let mut ensemble = Ensemble::start(3, "");
    let node = &mut ensemble.nodes[0];
    assert_eq!(node.connect().create("/kept", b"").err, 0);
    for name in ["currentEpoch", "acceptedEpoch"] {
        node.stop();
        let path = node.version_dir().join(name);
        fs::write(&path, b"many").unwrap();
        fs::remove_file(node.version_dir().join("floor")).unwrap();

        node.start();
        assert!(node.await_log("incomplete (unreadable)").contains(name));
        assert!(node.connect().get("/kept").is_some());
        fs::read_to_string(path).unwrap().parse::<u32>().unwrap();
    }
}
