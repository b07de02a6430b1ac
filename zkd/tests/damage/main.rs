//! Gives one file of one stopped server every kind of damage, and looks for every acknowledged write.
//!
//! Each test covers one kind of file: after a clean stop and after a kill, with one directory and with
//! a separate `dataLogDir`. A member starts together with a lagging one, and the server that has all
//! writes follows. A standalone server must have every write, or exit and name the remedy.

#[expect(dead_code, reason = "the process tests use the rest")]
#[path = "../process/client.rs"]
mod client;
mod files;
#[expect(dead_code, reason = "the process tests use the rest")]
#[path = "../process/harness.rs"]
mod harness;

use std::collections::BTreeSet;
use std::fs;

use files::{Damage, FileKind, OlderCopies};
use harness::{Ensemble, Node};
use zkd::event::{PeerEvent, SyncMode};

const SETTINGS: &str = "preAllocSize=64\nsnapshotSizeFactor=-1\nskipACL=yes";

/// One cell of the matrix.
#[derive(Clone, Copy, Debug)]
struct Case {
    file: FileKind,
    damage: Damage,
    is_killed: bool,
    has_log_dir: bool,
}

impl Case {
    fn all(file: FileKind) -> impl Iterator<Item = Self> {
        let variants = [(false, false), (false, true), (true, false), (true, true)];
        let cases = Damage::ALL.into_iter().flat_map(move |damage| {
            variants.map(|(is_killed, has_log_dir)| Self {
                file,
                damage,
                is_killed,
                has_log_dir,
            })
        });
        cases.filter(|case| case.has_log_dir || case.file != FileKind::LogDirIdentity)
    }

    fn configure(self, node: &Node) {
        if self.has_log_dir {
            let config = fs::read_to_string(node.config_file()).unwrap();
            let log_dir = files::log_dir(node);
            let config = format!("{config}\ndataLogDir={}\n", log_dir.display());
            fs::write(node.config_file(), config).unwrap();
        }
    }

    fn stop(self, node: &mut Node) {
        match self.is_killed {
            true => node.kill(),
            false => assert_eq!(node.stop(), Some(0)),
        }
    }
}

/// The names of the znodes whose creation was acknowledged.
#[derive(Default)]
struct Acknowledged(BTreeSet<String>);

impl Acknowledged {
    /// Writes several blocks of transaction log. The last transaction spans two blocks.
    fn write(&mut self, node: &Node) {
        let mut client = node.connect();
        for size in [1500, 1500, 1500, 1500, 1500, 6000] {
            let name = format!("n{}", self.0.len());
            assert_eq!(client.create(&format!("/{name}"), &vec![b'v'; size]).err, 0);
            self.0.insert(name);
        }
    }

    fn assert_on(&self, node: &Node, case: Case) {
        let mut client = node.connect();
        client.sync("/");
        let found = BTreeSet::from_iter(client.children("/"));
        let missing = Vec::from_iter(self.0.difference(&found));
        assert!(missing.is_empty(), "{case:?}: {missing:?}\n{}", node.log());
    }
}

fn start_together<'a>(nodes: impl IntoIterator<Item = &'a mut Node>) {
    let mut nodes = Vec::from_iter(nodes);
    nodes.iter_mut().for_each(|node| node.spawn());
    for node in nodes {
        node.await_serving();
    }
}

fn damage_a_member(case: Case) {
    let mut ensemble = Ensemble::new(3, SETTINGS);
    ensemble.nodes.iter().for_each(|node| case.configure(node));
    let [damaged, lagging, current] = &mut ensemble.nodes[..] else {
        unreachable!("there are three servers");
    };
    let mut acknowledged = Acknowledged::default();
    let mut copies = OlderCopies::default();

    // Two epochs give each server two logs.
    start_together([&mut *damaged, lagging, current]);
    acknowledged.write(damaged);
    damaged.await_log("belongs to the ensemble with the id");
    copies.add_new_files(damaged);
    acknowledged.write(damaged);
    for node in [&mut *damaged, lagging, current] {
        assert_eq!(node.stop(), Some(0));
    }
    start_together([&mut *damaged, lagging, current]);
    acknowledged.write(damaged);

    if case.file == FileKind::SnapshotOfSnap {
        damaged.kill();
        write_more_than_a_diff(lagging, &mut acknowledged);
        lagging.kill();
        current.kill();
        receive_snap(damaged, current);
        copies.add_new_files(damaged);
    } else {
        copies.add_new_files(damaged);
        lagging.kill();
        write_after_failover(damaged, &mut acknowledged);
    }
    case.stop(damaged);
    current.kill();

    case.damage.apply(damaged, case.file, &copies);

    // A server that takes its data for complete gets the time to win an election.
    lagging.spawn();
    damaged.spawn();
    if damaged.await_log("data state: ").contains("data state: ok") {
        damaged.await_serving();
        lagging.await_serving();
        current.start();
    } else {
        // A clean stop must not hide the loss.
        damaged.await_log("now looking");
        assert_eq!(damaged.stop(), Some(0));
        damaged.spawn();
        let state = damaged.await_log("data state: ");
        assert!(state.contains("incomplete"), "{case:?}: {state}");

        current.start();
        damaged.await_serving();
        lagging.await_serving();
    }

    for node in [damaged, lagging, current] {
        await_session(node);
        acknowledged.assert_on(node, case);
    }
}

/// Waits until the server commits transactions, because an election may be in progress.
fn await_session(node: &Node) {
    harness::retry(|| client::Client::connect(&node.address.client()).ok());
}

fn write_after_failover(node: &Node, acknowledged: &mut Acknowledged) {
    await_session(node);
    acknowledged.write(node);
}

/// Writes more than a leader keeps in memory for a DIFF.
fn write_more_than_a_diff(node: &Node, acknowledged: &mut Acknowledged) {
    write_after_failover(node, acknowledged);
    let mut client = node.connect();
    for size in [900_000; 6].into_iter().chain([0]) {
        assert_eq!(client.set("/n0", &vec![b'x'; size]).err, 0);
    }
}

fn receive_snap(learner: &mut Node, leader: &mut Node) {
    leader.spawn();
    learner.spawn();
    let mode = learner.await_event(|event| match event {
        PeerEvent::Sync { mode, .. } => Some(*mode),
        _ => None,
    });
    assert_eq!(mode, SyncMode::Snap);
    learner.await_serving();
}

fn damage_a_standalone_server(case: Case) {
    let mut node = Node::standalone(SETTINGS);
    case.configure(&node);
    let mut acknowledged = Acknowledged::default();
    let mut copies = OlderCopies::default();

    for is_last_run in [false, true] {
        node.start();
        acknowledged.write(&node);
        copies.add_new_files(&node);
        acknowledged.write(&node);
        match is_last_run {
            true => case.stop(&mut node),
            false => assert_eq!(node.stop(), Some(0)),
        }
    }

    case.damage.apply(&mut node, case.file, &copies);

    node.spawn();
    let state = node.await_log("data state: ");
    if state.contains("data state: ok") {
        node.await_serving();
        acknowledged.assert_on(&node, case);
    } else {
        assert_eq!(node.await_exit().code(), Some(3), "{case:?}");
        assert!(state.contains("zkd data keep"), "{case:?}: {state}");
    }
}

macro_rules! matrix {
    ($module:ident, $run:ident: $($test:ident = $file:ident,)+) => {
        mod $module {
            $(#[test]
            fn $test() {
                for case in super::Case::all(super::FileKind::$file) {
                    println!("{case:?}");
                    super::$run(case);
                }
            })+
        }
    };
}

matrix! {
    member, damage_a_member:
    newest_log = NewestLog,
    older_log = OlderLog,
    newest_snapshot = NewestSnapshot,
    snapshot_of_a_snap = SnapshotOfSnap,
    accepted_epoch = AcceptedEpoch,
    current_epoch = CurrentEpoch,
    sync_marker = SyncMarker,
    floor = Floor,
    identity = Identity,
    identity_in_data_dir = DataDirIdentity,
    identity_in_log_dir = LogDirIdentity,
}

matrix! {
    standalone, damage_a_standalone_server:
    newest_log = NewestLog,
    older_log = OlderLog,
    newest_snapshot = NewestSnapshot,
    sync_marker = SyncMarker,
    floor = Floor,
}
