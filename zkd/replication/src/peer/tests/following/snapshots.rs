//! Tests of when a SNAP may replace a follower's data tree.

use zkd_proto::record::txn::CreateTxn;
use zkd_state::data_state::{ClientWrites, DataReason, ProtectedData};

use super::*;

/// Returns a tree with the znode `/a`, which was created at `czxid`.
fn tree(czxid: i64) -> DataTree {
    let txn = Txn::Create(CreateTxn {
        path: "/a".to_owned(),
        data: None,
        acl: None,
        ephemeral: false,
        parent_cversion: 1,
    });
    let mut tree = DataTree::new();
    let _ = tree.apply(&record(Zxid(czxid), OpCode::Create, txn), &mut ());
    tree
}

fn snapshot(link: LinkId, czxid: i64) -> Input {
    Input::LeaderSnapshot(link, Zxid::new(Epoch(4), 9), Box::new(tree(czxid)))
}

impl Follower {
    /// Returns a follower that has sent ACKEPOCH, with `tree` from `epoch`.
    fn awaiting_snapshot(epoch: Epoch, tree: DataTree) -> Self {
        let (mut follower, _) = Self::start_with(|it| it.set_history(epoch, Zxid::new(epoch, 1)));
        follower.server.replace_tree(tree);
        follower.elect();
        follower.run_discovery();
        follower
    }

    /// Returns the czxid of `/a`.
    fn czxid(&self) -> Option<i64> {
        Some(self.server.tree().read().node("/a")?.stat().czxid.0)
    }
}

#[test]
fn standalone_data_is_not_replaced_by_an_unrelated_snapshot() {
    for (epoch, ours, theirs, expected) in [
        (0, tree(1), 2, (ServerState::Looking, Some(1))),
        (0, tree(1), 1, (ServerState::Following, Some(1))),
        (0, DataTree::new(), 2, (ServerState::Following, Some(2))),
        (4, tree(1), 2, (ServerState::Following, Some(2))),
    ] {
        let writes = ClientWrites::collect(&ours, Zxid::new(Epoch(epoch), 0), None);
        let mut follower = Follower::awaiting_snapshot(Epoch(epoch), ours);
        follower.peer = follower
            .peer
            .with_data_state(DataReason::Intact, ProtectedData::Writes(writes));
        follower.step(snapshot(follower.link, theirs));
        // A server that has rejected the leader does not try again.
        follower.elect();
        assert_eq!((follower.peer.state(), follower.czxid()), expected);
    }
}

#[test]
fn stale_or_unexpected_snapshot_leaves_the_tree_intact() {
    let mut follower = Follower::awaiting_snapshot(Epoch(4), tree(1));
    follower.step(Input::SnapshotNeedsMemory(STALE_LINK));
    follower.step(snapshot(STALE_LINK, 2));
    follower.synchronize(None, &text("0"));
    follower.step(snapshot(follower.link, 2));
    assert_eq!(follower.peer.state(), ServerState::Looking);
    assert_eq!(follower.czxid(), Some(1));
}

#[test]
fn tree_that_was_freed_for_a_snapshot_is_reloaded_before_voting() {
    let mut follower = Follower::awaiting_snapshot(Epoch(4), tree(1));
    follower.step(Input::SnapshotNeedsMemory(follower.link));
    assert_eq!(follower.czxid(), None);
    let done = follower.close(follower.link);
    assert!(matches!(done.control[..], [_, DriverCommand::Reload(_)]));
    assert_eq!(done.notifications, []);
}

#[test]
fn snapshot_may_exceed_init_limit_while_it_makes_progress() {
    let limit_ms = config().tick_time_ms * u64::from(config().init_limit);
    for (link, leader) in [(None, Some(LEADER)), (Some(STALE_LINK), None)] {
        let mut follower = Follower::awaiting_snapshot(Epoch(4), tree(1));
        follower.wait(limit_ms - 1);
        follower.step(Input::LeaderSending(link.unwrap_or(follower.link)));
        follower.wait(limit_ms - 1);
        assert_eq!(follower.peer.leader(), leader);
    }
}
