//! Restores, wiped disks and failed starts must not cost acknowledged writes.

use std::fs;
use std::net::TcpListener;

use nix::sys::signal::Signal;

use crate::client::Client;
use crate::data_state::{status, zkd};
use crate::harness::{Ensemble, Node};
use crate::identity::{await_id, stop, used_ensemble};
use crate::membership_safety::{create, has, kill, start, wipe};

/// Backs up a stopped server, and returns the path of the backup.
fn back_up(node: &Node) -> String {
    let backup = node.dir.path().join("backup");
    let mut command = std::process::Command::new(env!("CARGO_BIN_EXE_zkd"));
    command.arg("backup").args([&node.config_file(), &backup]);
    assert!(command.output().unwrap().status.success());
    backup.display().to_string()
}

/// Follows the manual's steps, and returns the output of `zkd restore`.
fn restore(node: &Node, args: &str) -> String {
    zkd(node, &format!("restore --replace {args}"), 0)
}

fn set_epochs(node: &Node, epoch: &str) {
    for name in ["acceptedEpoch", "currentEpoch"] {
        fs::write(node.version_dir().join(name), epoch).unwrap();
    }
}

/// Returns 3 stopped voters and an observer with the znode `/backed-up`, and their id.
fn used_ensemble_with_observer(extra: &str) -> (Ensemble, String) {
    let mut ensemble = Ensemble::new(4, extra);
    let host = ensemble.nodes[3].address.host.clone();
    for node in &ensemble.nodes {
        let config = fs::read_to_string(node.config_file()).unwrap();
        let [voter, observer] = ["participant", "observer"].map(|it| format!("{it};{host}:"));
        fs::write(node.config_file(), config.replace(&voter, &observer)).unwrap();
    }
    ensemble.start_all();
    create(&ensemble.nodes[0], "/backed-up");
    let id = await_id(&mut ensemble.nodes);
    assert!(has(&ensemble.nodes[3], "/backed-up"));
    stop(&mut ensemble.nodes);
    (ensemble, id)
}

#[test]
fn a_voter_that_missed_a_restore_cannot_win_an_election() {
    let (mut ensemble, old_id) = used_ensemble("/backed-up");
    let (restored, stale) = ensemble.nodes.split_at_mut(2);
    let args = format!("--new-ensemble {}", back_up(&restored[0]));
    // The old id stays in the `dataDir` of a server that is wiped by hand.
    wipe(&restored[0]);
    zkd(&restored[0], &format!("restore {args}"), 0);
    let output = restore(&restored[1], &args);
    start(restored);
    let id = status(&restored[0])["ensemble_id"].clone();
    assert!(id != old_id && output.contains(id.as_str().unwrap()));
    create(&restored[0], "/acknowledged");
    stop(restored);

    set_epochs(&stale[0], "30");
    stale[0].spawn();
    restored[0].spawn();
    stale[0].await_log("belongs to another ensemble");
    restored[1].start();
    assert!(has(&restored[1], "/acknowledged"));
    stale[0].stop();
    // Without the flag, a restored server joins the running ensemble.
    restore(&stale[0], args.split(' ').next_back().unwrap());
    stale[0].start();
    assert!(has(&stale[0], "/acknowledged"));
    assert_eq!(await_id(stale), id);
}

#[test]
fn only_a_restore_with_a_name_ends_the_sessions_of_the_backup() {
    let mut node = Node::standalone("");
    node.start();
    let old = node.connect();
    create(&node, "/backed-up");
    node.stop();
    let backup = back_up(&node);

    for (option, is_ended) in [("", false), ("--new-ensemble=a ", true)] {
        restore(&node, &format!("{option}{backup}"));
        node.start();
        let resumed = Client::reattach(&node.address.client(), &old).unwrap();
        assert_eq!(resumed.session != old.session, is_ended);

        // The sessions that began after the restore outlast a restart.
        let new = node.connect();
        node.stop();
        node.start();
        let resumed = Client::reattach(&node.address.client(), &new).unwrap();
        assert_eq!(resumed.session, new.session);
        node.stop();
    }
}

#[test]
fn a_restore_that_has_served_is_repeated_only_under_another_name() {
    let mut node = Node::standalone("");
    node.start();
    create(&node, "/backed-up");
    node.stop();
    let backup = back_up(&node);
    let names = ["", "", "=a", "=b", "=a", "", "=c"];
    for (index, name) in names.iter().enumerate() {
        zkd(&node, "data discard", 0);
        let command = format!("restore --new-ensemble{name} {backup}");
        if names[..index].contains(name) {
            assert!(zkd(&node, &command, 2).contains("a new NAME"));
            assert_eq!(node.run_to_exit().0, Some(3));
        } else {
            zkd(&node, &command, 0);
            node.start();
            assert!(has(&node, "/backed-up"));
            node.stop();
        }
    }
}

#[test]
fn servers_that_were_restored_under_different_names_report_it_and_can_be_restored_again() {
    let (mut ensemble, _) = used_ensemble("/backed-up");
    let backup = back_up(&ensemble.nodes[0]);
    let args = |name| format!("--new-ensemble={name} {backup}");
    for (node, name) in ensemble.nodes.iter_mut().zip(["a", "b", "c"]) {
        restore(node, &args(name));
        node.spawn();
    }
    for node in &mut ensemble.nodes {
        node.await_log("conflict (other-ensemble)");
        let message = zkd(node, "status --timeout=30s", 1);
        assert!(message.contains("under different names"), "{message}");
        assert!(!node.log().contains("Check the addresses"));
    }
    stop(&mut ensemble.nodes);
    // The first server has run under this name, but without a quorum.
    for node in &ensemble.nodes {
        restore(node, &args("a"));
    }
    ensemble.start_all();
    assert!(ensemble.nodes.iter().all(|node| has(node, "/backed-up")));
    stop(&mut ensemble.nodes);
    for node in &ensemble.nodes {
        let refusal = zkd(node, &format!("restore --replace {}", args("a")), 2);
        assert!(refusal.contains("a new NAME"), "{refusal}");
    }
}

#[test]
fn restored_voters_do_not_adopt_the_id_of_an_observer() {
    for extra in ["", "observerMasterPort=2191"] {
        let (mut ensemble, old_id) = used_ensemble_with_observer(extra);
        let (voters, observer) = ensemble.nodes.split_at_mut(3);
        let backup = back_up(&voters[0]);
        voters.iter().for_each(|node| drop(restore(node, &backup)));
        start(&mut voters[..2]);
        observer[0].start();
        // The observer has reported its id before this session.
        assert!(has(&observer[0], "/backed-up"));
        voters[2].start();
        assert_ne!(await_id(voters), old_id);
        observer[0].await_log("zkd data discard");
    }
}

/// The zxids of the emptied servers' sessions end within the survivor's history, or after it.
#[test]
fn sessions_on_emptied_servers_do_not_erase_the_only_copy() {
    for (sessions, keeps_running) in [(1, false), (9, false), (1, true)] {
        let (mut ensemble, id) = used_ensemble("/kept");
        if keeps_running {
            ensemble.start_all();
            ensemble.nodes[2].signal(Signal::SIGSTOP);
            kill(&mut ensemble.nodes[..2]);
        }
        let (emptied, survivor) = ensemble.nodes.split_at_mut(2);
        emptied.iter().for_each(wipe);
        start(emptied);
        (0..sessions).for_each(|_| assert!(!has(&emptied[0], "/kept")));
        stop(emptied);
        emptied.iter().for_each(|node| set_epochs(node, "30"));
        start(emptied);
        match keeps_running {
            true => survivor[0].signal(Signal::SIGCONT),
            false => survivor[0].spawn(),
        }
        assert_eq!(await_id(emptied), id);
        for node in &ensemble.nodes {
            assert!(has(node, "/kept"));
            assert!(!node.log().contains("digest mismatch"), "{}", node.log());
        }
    }
}

#[test]
fn an_emptied_observer_master_does_not_truncate_the_only_copy() {
    let (mut ensemble, _) = used_ensemble_with_observer("observerMasterPort=2191");
    let (voters, observer) = ensemble.nodes.split_at_mut(3);
    voters.iter().for_each(wipe);
    start(voters);
    assert!(voters.iter().all(|node| !has(node, "/backed-up")));
    stop(voters);
    voters.iter().for_each(|node| set_epochs(node, "30"));
    start(voters);
    observer[0].spawn();
    observer[0].await_log("lacks writes that this server has acknowledged");
    observer[0].await_log("run `zkd backup` here");
}

#[test]
fn a_clean_stop_counts_until_the_server_logs_a_transaction() {
    let logs = tempfile::tempdir().unwrap();
    let mut node = Node::standalone(&format!("dataLogDir={}", logs.path().display()));
    node.environment = vec![("ZOO_DATA_LOG_DIR", logs.path().into())];
    let replace_container = || fs::remove_dir_all(logs.path().join("version-2")).unwrap();
    node.start();
    create(&node, "/kept");
    node.stop();
    replace_container();
    let occupied = TcpListener::bind(node.address.client()).unwrap();
    assert_ne!(node.run_to_exit().0, Some(0));
    drop(occupied);
    replace_container();
    node.start();
    node.kill();
    replace_container();
    node.start();
    assert!(has(&node, "/kept"));
    node.kill();
    replace_container();
    assert_eq!(node.run_to_exit().0, Some(3));
}
