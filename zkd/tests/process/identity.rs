//! Ensembles and data directories have an identity, which must never stop a legitimate ensemble.

use std::fs;
use std::path::Path;
use std::process::Command;

use zkd_proto::prng::Prng;

use crate::data_state::{status, zkd};
use crate::harness::{CLIENT_PORT, ELECTION_PORT, ENSEMBLE_TIMEOUTS, Ensemble, Node, QUORUM_PORT};
use crate::membership_safety::{create, has, kill, start, wipe};

/// Waits until each server logs that it has adopted an id, and returns that id.
pub(crate) fn await_id(nodes: &mut [Node]) -> String {
    let mut ids = nodes.iter_mut().map(|node| {
        let line = node.await_log("belongs to the ensemble with the id");
        line.rsplit(' ').next().unwrap().to_owned()
    });
    let first = ids.next().unwrap();
    assert!(ids.all(|id| id == first));
    first
}

pub(crate) fn stop(nodes: &mut [Node]) {
    for node in nodes {
        assert_eq!(node.stop(), Some(0));
    }
}

/// Returns a stopped ensemble with the znode `path`, and its id.
pub(crate) fn used_ensemble(path: &str) -> (Ensemble, String) {
    let mut ensemble = Ensemble::start(3, "");
    create(&ensemble.nodes[0], path);
    let id = await_id(&mut ensemble.nodes);
    assert!(ensemble.nodes.iter().all(|node| has(node, path)));
    stop(&mut ensemble.nodes);
    (ensemble, id)
}

pub(crate) fn copy(from: &Path, to: &Path) {
    let _ = fs::remove_dir_all(to);
    let status = Command::new("cp").arg("-r").args([from, to]).status();
    assert!(status.unwrap().success());
}

fn swap(a: &Path, b: &Path) {
    let spare = a.with_extension("spare");
    for (from, to) in [(a, &*spare), (b, a), (&spare, b)] {
        fs::rename(from, to).unwrap();
    }
}

fn set_myid(node: &Node, id: usize) {
    fs::write(node.data_dir().join("myid"), id.to_string()).unwrap();
}

#[test]
fn a_server_of_another_ensemble_is_rejected_by_both_sides() {
    let (mut prod, _) = used_ensemble("/prod");
    let (mut staging, _) = used_ensemble("/staging");
    // With the later epoch, the stranger would win the election.
    staging.start_all();
    stop(&mut staging.nodes);
    swap(&prod.nodes[2].data_dir(), &staging.nodes[2].data_dir());
    prod.nodes[2].spawn();
    prod.nodes[0].spawn();
    for index in [0, 2] {
        prod.nodes[index].await_log("belongs to another ensemble");
    }
    prod.nodes[1].start();
    assert!(has(&prod.nodes[1], "/prod") && !has(&prod.nodes[1], "/staging"));

    assert_eq!(status(&prod.nodes[2])["data_reason"], "other-ensemble");
    assert_eq!(status(&prod.nodes[1])["data_state"], "ok");
    prod.nodes[2].kill();
    zkd(&prod.nodes[2], "data discard", 0);
    prod.nodes[2].start();
    assert!(has(&prod.nodes[2], "/prod"));
}

/// In each round, the six servers get random addresses, and one server of each ensemble is
/// confused with the other ensemble's. `ZKD_SHUFFLES` sets the number of rounds.
#[test]
fn two_ensembles_keep_their_data_when_their_addresses_are_shuffled() {
    let paths = ["/a", "/b"];
    let ensembles = paths.map(|path| used_ensemble(path).0.nodes);
    let mut nodes: Vec<Node> = ensembles.into_iter().flatten().collect();
    let rounds = std::env::var("ZKD_SHUFFLES").map_or(4, |text| text.parse().unwrap());
    let mut prng = Prng::new(36);
    for _ in 0..rounds {
        for index in 1..6 {
            let other = prng.below(index as u64 + 1) as usize;
            if let Ok([a, b]) = nodes.get_disjoint_mut([index, other]) {
                std::mem::swap(&mut a.address, &mut b.address);
            }
        }
        let hosts: Vec<_> = nodes.iter().map(|node| node.address.host.clone()).collect();
        let stale = [prng.below(3) as usize, 3 + prng.below(3) as usize];
        for (index, node) in nodes.iter().enumerate() {
            let own = index / 3;
            let mut config = format!(
                "{ENSEMBLE_TIMEOUTS}clientPort={CLIENT_PORT}\nclientPortAddress={}\n",
                hosts[index]
            );
            for member in own * 3..own * 3 + 3 {
                let host = match (index == stale[own], member == stale[own]) {
                    (true, false) => &hosts[(member + 3) % 6],
                    (false, true) => &hosts[stale[1 - own]],
                    _ => &hosts[member],
                };
                config += &format!(
                    "server.{}={host}:{QUORUM_PORT}:{ELECTION_PORT}\n",
                    member % 3 + 1
                );
            }
            node.configure(&config);
        }
        nodes.iter_mut().for_each(Node::spawn);
        for (index, node) in nodes.iter_mut().enumerate() {
            if !stale.contains(&index) {
                node.await_serving();
                assert!(has(node, paths[index / 3]) && !has(node, paths[1 - index / 3]));
            }
        }
        kill(&mut nodes);
    }
}

#[test]
fn copies_and_restores_keep_the_id_of_their_ensemble() {
    let (mut ensemble, id) = used_ensemble("/kept");
    let nodes = &mut ensemble.nodes;
    for index in [1, 2] {
        copy(&nodes[0].version_dir(), &nodes[index].version_dir());
    }
    start(nodes);
    stop(nodes);

    for index in [1, 2] {
        copy(&nodes[0].data_dir(), &nodes[index].data_dir());
        set_myid(&nodes[index], index + 1);
    }
    start(nodes);
    stop(nodes);

    let backup = nodes[0].dir.path().join("backup");
    let zkd = |command, from: &Path, to: &Path| {
        let mut zkd = Command::new(env!("CARGO_BIN_EXE_zkd"));
        assert!(
            zkd.arg(command)
                .args([from, to])
                .output()
                .unwrap()
                .status
                .success()
        );
    };
    zkd("backup", &nodes[0].config_file(), &backup);
    for node in nodes.iter() {
        wipe(node);
        zkd("restore", &backup, &node.config_file());
    }
    // Server 2, which wins the election, has a new disk.
    fs::remove_file(nodes[1].data_dir().join("identity")).unwrap();
    start(&mut nodes[..2]);
    assert_eq!(await_id(&mut nodes[1..2]), id);
    nodes[2].start();
    assert_eq!(status(&nodes[2])["ensemble_id"], id);
    assert!(has(&nodes[2], "/kept"));
}

#[test]
fn the_id_travels_with_the_data_until_the_operator_gives_it_up() {
    let (prod, id) = used_ensemble("/prod");
    let mut staging = Ensemble::new(3, "");
    for node in &staging.nodes {
        copy(&prod.nodes[0].version_dir(), &node.version_dir());
    }
    staging.start_all();
    assert_eq!(status(&staging.nodes[0])["ensemble_id"], id);
    stop(&mut staging.nodes);
    for node in &staging.nodes[..2] {
        zkd(node, "data keep --new-ensemble", 0);
    }
    start(&mut staging.nodes[..2]);
    staging.nodes[2].spawn();
    staging.nodes[2].await_log("belongs to another ensemble");
    staging.nodes[2].stop();
    zkd(&staging.nodes[2], "data keep --new-ensemble", 0);
    staging.nodes[2].start();
    assert_ne!(await_id(&mut staging.nodes), id);
    assert!(has(&staging.nodes[0], "/prod"));
}

/// As after a rollback to Apache ZooKeeper, during which two servers were replaced.
#[test]
fn a_quorum_without_an_id_adopts_that_of_the_last_server() {
    let (mut ensemble, id) = used_ensemble("/kept");
    for node in &ensemble.nodes[..2] {
        fs::remove_file(node.data_dir().join("identity")).unwrap();
        fs::remove_file(node.version_dir().join("identity")).unwrap();
    }
    start(&mut ensemble.nodes[..2]);
    create(&ensemble.nodes[0], "/later");
    ensemble.nodes[2].start();
    assert_eq!(await_id(&mut ensemble.nodes[..2]), id);
}

#[test]
fn myid_assigns_a_volume_to_another_server() {
    let (mut ensemble, _) = used_ensemble("/kept");
    let nodes = &mut ensemble.nodes[..2];
    swap(&nodes[0].data_dir(), &nodes[1].data_dir());
    // Without the file, only the volume's history shows whose data it is.
    fs::remove_file(nodes[0].data_dir().join("myid")).unwrap();
    let mut check = Command::new(env!("CARGO_BIN_EXE_zkd"));
    check.arg("check").env("ZOO_MY_ID", "1");
    check.env(
        "ZOO_SERVERS",
        "server.1=127.0.0.1:1:2;3 server.2=127.0.0.1:4:5;6",
    );
    for name in ["ZOO_CONF_DIR", "ZOO_DATA_DIR", "ZOO_DATA_LOG_DIR"] {
        check.env(name, nodes[0].data_dir());
    }
    let warning = String::from_utf8(check.output().unwrap().stderr).unwrap();
    assert!(
        warning.contains("server 2 wrote these data, but this is server 1"),
        "{warning}"
    );
    (1..=2).for_each(|id| set_myid(&nodes[id - 1], id));
    start(nodes);
    assert!(has(&nodes[0], "/kept"));
}

#[test]
fn the_id_survives_a_purge_and_copies_that_disagree_are_a_conflict() {
    let (mut prod, id) = used_ensemble("/prod");
    let (staging, staging_id) = used_ensemble("/staging");
    let node = &mut prod.nodes[0];
    fs::remove_file(node.version_dir().join("identity")).unwrap();
    node.spawn();
    node.await_log(&format!("data state: ok (intact), ensemble id {id}"));
    node.await_event(|event| matches!(event, zkd::event::PeerEvent::State { .. }).then_some(()));
    for dir in [node.data_dir(), node.version_dir()] {
        fs::remove_file(dir.join("identity")).unwrap();
    }
    node.stop();
    assert!(zkd(node, "check", 0).contains(&id));

    copy(&staging.nodes[0].version_dir(), &node.version_dir());
    assert_eq!(node.run_to_exit().0, Some(3));
    assert!(zkd(node, "check", 3).contains("conflict (mixed-ids)"));
    zkd(node, "data keep", 0);
    assert!(zkd(node, "check", 0).contains(&staging_id));
}

#[test]
fn a_clean_stop_makes_a_containers_log_volume_dispensable() {
    let logs = tempfile::tempdir().unwrap();
    let mut node = Node::standalone(&format!("dataLogDir={}", logs.path().display()));
    node.environment = vec![("ZOO_DATA_LOG_DIR", logs.path().into())];
    for path in ["/first", "/second"] {
        node.start();
        create(&node, path);
        node.stop();
        fs::remove_dir_all(logs.path().join("version-2")).unwrap();
    }
    node.start();
    assert!(has(&node, "/first") && has(&node, "/second"));
    node.kill();
    fs::remove_dir_all(logs.path().join("version-2")).unwrap();
    assert_eq!(node.run_to_exit().0, Some(3));
    zkd(&node, "data keep", 0);
    node.start();
}

#[test]
fn a_containers_last_snapshot_gives_way_to_a_whole_backup_but_not_to_older_logs() {
    for is_whole in [true, false] {
        let (logs, backup) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let mut node = Node::standalone(&format!("dataLogDir={}", logs.path().display()));
        node.environment = vec![("ZOO_DATA_LOG_DIR", logs.path().into())];
        let identity = node.version_dir().join("identity");
        node.start();
        create(&node, "/backed-up");
        node.stop();
        copy(&logs.path().join("version-2"), &backup.path().join("logs"));
        let saved_identity = fs::read(&identity).unwrap();
        node.start();
        create(&node, "/later");
        node.stop();
        copy(&backup.path().join("logs"), &logs.path().join("version-2"));
        if is_whole {
            fs::write(&identity, saved_identity).unwrap();
        }
        node.start();
        node.await_log("the transaction logs end before");
        // The first start decides.
        node.kill();
        node.start();
        assert!(has(&node, "/backed-up") && has(&node, "/later") != is_whole);
    }
}

/// Returns a stopped container that has lost `logs`, and has `/spare` only in its spare log.
fn container_with_spare_log(logs: &Path) -> Node {
    let mut node = Node::standalone(&format!("dataLogDir={}", logs.display()));
    node.environment = vec![("ZOO_DATA_LOG_DIR", logs.into())];
    node.start();
    create(&node, "/spare");
    // Directories in the place of its temporary file make the stop's snapshot fail.
    let name = |zxid| format!("snapshot.{zxid}.background.tmp");
    let obstacles = Vec::from_iter((1..9).map(|zxid| node.version_dir().join(name(zxid))));
    obstacles.iter().try_for_each(fs::create_dir).unwrap();
    node.stop();
    obstacles.iter().try_for_each(fs::remove_dir).unwrap();
    assert_eq!(node.files("spare.0-").len(), 1);
    fs::remove_dir_all(logs.join("version-2")).unwrap();
    node
}

#[test]
fn a_stopped_container_needs_only_its_snapshots() {
    let logs = tempfile::tempdir().unwrap();
    let mut node = Node::standalone(&format!("dataLogDir={}", logs.path().display()));
    node.environment = vec![("ZOO_DATA_LOG_DIR", logs.path().into())];
    node.start();
    create(&node, "/kept");
    node.stop();
    // Apache ZooKeeper and earlier releases read nothing else.
    fs::remove_dir_all(logs.path().join("version-2")).unwrap();
    for entry in fs::read_dir(node.version_dir())
        .unwrap()
        .map(Result::unwrap)
    {
        if !entry.file_name().to_string_lossy().starts_with("snapshot.") {
            fs::remove_file(entry.path()).unwrap();
        }
    }
    fs::remove_file(node.data_dir().join("identity")).unwrap();
    // These files no longer show that the logs were not needed.
    assert!(zkd(&node, "check", 3).contains("lost-log-dir"));
    zkd(&node, "data keep", 0);
    node.start();
    assert!(has(&node, "/kept"));
}

#[test]
fn keep_uses_the_spare_log_after_a_start_that_was_killed() {
    let logs = tempfile::tempdir().unwrap();
    let mut node = container_with_spare_log(logs.path());
    let dir = node.version_dir();
    node.start();
    node.kill();
    // As if the server had not lived to write its first snapshot.
    for entry in fs::read_dir(&dir).unwrap() {
        let name = entry.unwrap().file_name().into_string().unwrap();
        if name.starts_with("snapshot.") && name != "snapshot.0" {
            fs::remove_file(dir.join(name)).unwrap();
        }
    }
    fs::remove_dir_all(logs.path().join("version-2")).unwrap();
    zkd(&node, "data keep", 0);
    node.start();
    assert!(has(&node, "/spare"));
}

#[test]
fn the_spare_log_survives_a_copy_of_the_volume_but_does_not_undo_a_restore() {
    for (replaced, is_restore) in [("snapshot.", true), ("s", false)] {
        let logs = tempfile::tempdir().unwrap();
        let mut node = container_with_spare_log(logs.path());
        let dir = node.version_dir();
        for entry in Vec::from_iter(fs::read_dir(&dir).unwrap()) {
            let name = entry.unwrap().file_name().into_string().unwrap();
            if name.starts_with(replaced) {
                fs::copy(dir.join(&name), dir.join("copy")).unwrap();
                fs::rename(dir.join("copy"), dir.join(&name)).unwrap();
            }
        }
        if is_restore {
            zkd(&node, "data keep", 0);
        }
        node.start();
        assert_eq!(has(&node, "/spare"), !is_restore);
    }
}

#[test]
fn a_start_after_a_restore_removes_the_spare_log() {
    let logs = tempfile::tempdir().unwrap();
    let mut node = container_with_spare_log(logs.path());
    let (dir, log_dir) = (node.version_dir(), logs.path().join("version-2"));
    fs::create_dir(&log_dir).unwrap();
    fs::copy(dir.join("identity"), log_dir.join("identity")).unwrap();
    fs::copy(dir.join("snapshot.0"), dir.join("copy")).unwrap();
    fs::rename(dir.join("copy"), dir.join("snapshot.0")).unwrap();
    node.spawn();
    node.await_log("data state");
    assert!(node.files("spare.").is_empty());
}

#[test]
fn keep_uses_the_spare_log_and_logs_that_are_too_deep() {
    let logs = tempfile::tempdir().unwrap();
    let mut node = Node::standalone(&format!("dataLogDir={}", logs.path().display()));
    node.environment = vec![("ZOO_DATA_LOG_DIR", logs.path().into())];
    let (right, deep) = (logs.path().join("version-2"), logs.path().join("datalog"));
    node.start();
    create(&node, "/spare");
    node.stop();
    fs::remove_dir_all(&right).unwrap();
    zkd(&node, "data keep", 0);
    node.start();
    create(&node, "/deep");
    node.kill();
    fs::create_dir(&deep).unwrap();
    fs::rename(&right, deep.join("version-2")).unwrap();
    zkd(&node, "data keep", 0);
    node.start();
    assert!(has(&node, "/spare") && has(&node, "/deep"));
}

#[test]
fn a_standalone_server_does_not_start_without_its_log_volume() {
    let logs = tempfile::tempdir().unwrap();
    let mut node = Node::standalone(&format!("dataLogDir={}", logs.path().display()));
    node.start();
    create(&node, "/kept");
    node.kill();
    let (mounted, unmounted) = (logs.path().join("version-2"), logs.path().join("away"));
    fs::rename(&mounted, &unmounted).unwrap();
    for _ in 0..2 {
        let (code, log) = node.run_to_exit();
        assert_eq!(code, Some(3));
        assert!(log.contains("were in dataLogDir"), "{log}");
    }
    fs::remove_dir(&mounted).unwrap();
    fs::rename(&unmounted, &mounted).unwrap();
    node.start();
    assert!(has(&node, "/kept"));
}

#[test]
fn a_log_volume_that_missed_a_run_is_not_trusted() {
    let logs = tempfile::tempdir().unwrap();
    let setting = format!("dataLogDir={}", logs.path().display());
    let mut node = Node::standalone(&setting);
    node.start();
    create(&node, "/first");
    node.kill();
    let (mounted, unmounted) = (logs.path().join("version-2"), logs.path().join("away"));
    fs::rename(&mounted, &unmounted).unwrap();
    let config = fs::read_to_string(node.config_file()).unwrap();
    let trusting = format!("{config}\nhistory.trust.damaged=true\n");
    fs::write(node.config_file(), trusting).unwrap();
    node.start();
    create(&node, "/later");
    node.stop();
    fs::write(node.config_file(), config).unwrap();
    swap(&mounted, &unmounted);
    let (code, log) = node.run_to_exit();
    assert_eq!(code, Some(3));
    assert!(log.contains("has run without the volume"), "{log}");
    swap(&mounted, &unmounted);
    node.start();
    assert!(has(&node, "/later"));
}

#[test]
fn a_log_volume_that_missed_a_run_does_not_displace_the_snapshot_of_the_stop() {
    let logs = tempfile::tempdir().unwrap();
    let mut node = Node::standalone(&format!("dataLogDir={}", logs.path().display()));
    node.environment = vec![("ZOO_DATA_LOG_DIR", logs.path().into())];
    let (mounted, unmounted) = (logs.path().join("version-2"), logs.path().join("away"));
    node.start();
    create(&node, "/first");
    node.stop();
    fs::rename(&mounted, &unmounted).unwrap();
    node.start();
    create(&node, "/later");
    node.stop();
    fs::remove_dir_all(&mounted).unwrap();
    fs::rename(&unmounted, &mounted).unwrap();
    assert_eq!(node.run_to_exit().0, Some(3));
    fs::remove_dir_all(&mounted).unwrap();
    node.start();
    assert!(has(&node, "/later"));
}

#[test]
fn a_server_does_not_start_empty_beside_a_database_in_a_subdirectory() {
    let mut node = Node::standalone("");
    node.start();
    node.stop();
    let nested = node.data_dir().join("data");
    fs::create_dir(&nested).unwrap();
    fs::rename(node.version_dir(), nested.join("version-2")).unwrap();
    let (code, log) = node.run_to_exit();
    assert_eq!(code, Some(3));
    assert!(
        log.contains("data/data/version-2: found a database"),
        "{log}"
    );
    fs::write(node.data_dir().join("initialize"), "").unwrap();
    node.start();
}
