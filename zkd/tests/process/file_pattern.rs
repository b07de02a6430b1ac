//! The newest snapshot and the newest transaction log hold all data, as operators' scripts assume.

use std::fs;

use crate::harness::{Ensemble, Node};
use crate::identity::copy;
use crate::membership_safety::{create, has};

/// Deletes all but the `count` most recently modified files whose names start with `prefix`.
fn keep_newest(node: &Node, prefix: &str, count: usize) {
    let mut files = node.files(prefix);
    files.sort_by_key(|path| path.metadata().unwrap().modified().unwrap());
    for path in files.iter().rev().skip(count) {
        fs::remove_file(path).unwrap();
    }
}

#[test]
fn the_newest_snapshot_and_log_suffice_after_every_restart() {
    let mut node = Node::standalone("");
    for run in 0..5 {
        node.start();
        assert!((0..run).all(|earlier| has(&node, &format!("/run{earlier}"))));
        create(&node, &format!("/run{run}"));
        if run % 2 == 1 {
            node.await_log("Snapshot taken");
            node.kill();
        } else {
            node.stop();
        }
        keep_newest(&node, "log.", 1);
        keep_newest(&node, "snapshot.", 1);
    }
}

#[test]
fn a_running_server_replaces_deleted_files() {
    for prefix in ["log.", "snapshot.", ""] {
        let mut node = Node::standalone("");
        node.start();
        create(&node, "/before");
        keep_newest(&node, prefix, 0);
        node.await_log("was deleted, but a restart would need it");
        node.await_log("Snapshot taken");
        create(&node, "/after");
        node.kill();
        node.start();
        assert!(has(&node, "/before") && has(&node, "/after"), "{prefix}");
    }
}

#[test]
fn a_stopping_server_replaces_deleted_files() {
    let mut node = Node::standalone("");
    node.start();
    create(&node, "/kept");
    keep_newest(&node, "", 0);
    node.stop();
    node.start();
    assert!(has(&node, "/kept"));
}

#[test]
fn a_new_leader_takes_a_snapshot() {
    let mut ensemble = Ensemble::start(3, "");
    let old = ensemble.leader();
    create(&ensemble.nodes[old], "/kept");
    ensemble.nodes.remove(old).kill();
    for node in &mut ensemble.nodes {
        node.await_serving();
    }
    let leader = ensemble.leader();
    let leader = &mut ensemble.nodes[leader];
    leader.await_log("Snapshot taken");
    let newest = leader.files("snapshot.").pop().unwrap();
    let mut restored = Node::standalone("");
    fs::create_dir_all(restored.version_dir()).unwrap();
    let copy = restored.version_dir().join(newest.file_name().unwrap());
    fs::copy(newest, copy).unwrap();
    restored.start();
    assert!(has(&restored, "/kept"));
}

#[test]
fn a_restarted_follower_takes_a_snapshot() {
    let mut ensemble = Ensemble::start(3, "");
    let index = (ensemble.leader() + 1) % 3;
    let follower = &mut ensemble.nodes[index];
    create(follower, "/kept");
    follower.stop();
    follower.start();
    follower.await_log("Snapshot taken");
}

#[test]
fn an_older_copy_of_a_separate_log_directory_undoes_later_writes_once_it_is_kept() {
    let dir = tempfile::tempdir().unwrap();
    let [logs, backup] = ["logs", "backup"].map(|name| dir.path().join(name));
    let mut node = Node::standalone(&format!("dataLogDir={}\npreAllocSize=64", logs.display()));
    node.start();
    create(&node, "/kept");
    copy(&logs, &backup);
    create(&node, "/undone");
    node.stop();
    copy(&backup, &logs);
    assert_eq!(node.run_to_exit().0, Some(3));
    crate::data_state::zkd(&node, "data keep", 0);
    node.start();
    assert!(has(&node, "/kept") && !has(&node, "/undone"));
}

/// Removing each new snapshot has the effect of a kill before it is complete.
#[test]
fn repeated_kills_leave_at_most_three_logs_after_the_snapshot() {
    let mut node = Node::standalone("");
    for run in 0..3 {
        node.start();
        let mut client = node.connect();
        for n in 0..10 {
            assert_eq!(
                client.create(&format!("/n{run}{n}"), &vec![1; 500_000]).err,
                0
            );
        }
        node.kill();
        for snapshot in &node.files("snapshot.")[1..] {
            fs::remove_file(snapshot).unwrap();
        }
    }
    node.start();
    create(&node, "/last");
    node.kill();
    keep_newest(&node, "log.", 3);
    node.start();
    assert!(has(&node, "/n00") && has(&node, "/last"));
}
