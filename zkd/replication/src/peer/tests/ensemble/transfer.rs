//! Tests of leader transfers to a chosen server.

use std::task::Poll;

use zkd_proto::record::proto::ReconfigRequest;
use zkd_state::quorum::ReconfigRules;

use super::*;
use crate::peer::TransferError;

const REQUEST_TIMEOUT_MS: u32 = 5000;

/// Returns a serving ensemble of `count` servers. `edit` changes the text of its member list.
fn serving(count: i64, edit: impl Fn(String) -> String) -> Ensemble {
    let lines = (1..=count).map(|id| format!("server.{id}=10.0.0.{id}:2888:3888;2181\n"));
    let view = View::parse(&edit(lines.collect())).unwrap();
    let mut zk = Ensemble::with(count, |config, _| config.view = view.clone());
    zk.run(1000);
    zk
}

impl Ensemble {
    fn transfer(&mut self, from: i64, to: i64) -> Result<(), TransferError> {
        let now = self.now;
        let started = self
            .peer(from)
            .transfer_to(now, ServerId(to), REQUEST_TIMEOUT_MS);
        self.step(from, Input::Timeout);
        started
    }

    /// Runs the client's connection task, which resubmits the writes that a failover has lost.
    fn wake(&mut self, client: &TestClient) {
        self.send_bytes(client, BytesMut::new());
    }

    fn version_of_root(&self, sid: i64) -> i32 {
        self.server(sid)
            .tree()
            .read()
            .node("/")
            .unwrap()
            .stat()
            .version
    }

    fn assert_all_follow(&self, leader: i64) {
        for (sid, peer) in &self.peers {
            assert_eq!(
                peer.established_leader(),
                Some(ServerId(leader)),
                "on server {sid}"
            );
        }
    }
}

#[test]
fn every_voter_can_be_reached_from_every_other_and_all_clients_stay() {
    for count in [3, 5] {
        let mut zk = serving(count, |list| list);
        let clients: Vec<_> = (1..=count).map(|sid| zk.connect(sid, 60_000)).collect();
        let pairs = (1..=count).flat_map(|from| (1..=count).flat_map(move |to| [from, to]));

        let mut leader = zk.peer(1).leader().unwrap().0;
        for (xid, target) in (1..).zip(pairs) {
            assert_eq!(zk.transfer(leader, target), Ok(()));
            // These writes arrive while the leader steps down.
            clients
                .iter()
                .for_each(|client| zk.set_data(client, xid, 1));
            zk.run(300);
            clients.iter().for_each(|client| zk.wake(client));

            assert_eq!(zk.peer(leader).poll_transfer(), Poll::Ready(Ok(())));
            zk.assert_all_follow(target);
            assert_eq!(
                i64::from(zk.version_of_root(target)),
                i64::from(xid) * count
            );
            leader = target;
        }
        assert!(clients.iter().all(TestClient::is_open));
    }
}

#[test]
fn a_leader_that_commits_alone_withholds_the_last_transaction_too() {
    let mut zk = serving(3, |list| {
        list + "group.1=1:2:3\nweight.1=1\nweight.2=1\nweight.3=3\n"
    });
    assert_eq!(zk.transfer(3, 1), Ok(()));
    zk.run(2000);
    zk.assert_all_follow(1);
}

#[test]
fn a_target_that_cannot_lead_is_rejected_at_once() {
    let mut zk = serving(5, |list| {
        list.replace("1:2888:3888", "1:2888:3888:observer")
            + "group.1=2:3:4:5\nweight.2=0\nweight.3=1\nweight.4=1\nweight.5=1\n"
    });
    zk.disconnect(3);
    zk.host(4).fails_port_probes = true;
    zk.run(6000);
    let last_proposed = zk.peer(5).zab_leader().unwrap().last_proposed();

    for (from, to, error) in [
        (5, 9, TransferError::UnknownServer),
        (5, 1, TransferError::Observer),
        (5, 2, TransferError::NoWeight),
        (5, 3, TransferError::NotFollowing),
        (5, 4, TransferError::Unreachable),
        (4, 5, TransferError::NotLeader),
    ] {
        assert_eq!(zk.transfer(from, to), Err(error));
    }
    assert_eq!(
        zk.peer(5).zab_leader().unwrap().last_proposed(),
        last_proposed
    );
}

#[test]
fn a_target_that_is_behind_is_rejected_without_delaying_a_write() {
    for (stall_ms, outcome, leader) in [(499, Ok(()), 1), (500, Err(TransferError::Behind), 3)] {
        let mut zk = serving(3, |list| list);
        let client = zk.connect(2, 60_000);
        zk.host(1).stalls_after = Some(0);

        assert_eq!(zk.transfer(3, 1), Ok(()));
        zk.set_data(&client, 1, 1);
        assert_eq!(zk.version_of_root(2), 1);
        assert_eq!(zk.transfer(3, 2), Err(TransferError::Busy));

        zk.run(stall_ms);
        zk.host(1).stalls_after = None;
        zk.run(1000);
        assert_eq!(zk.peer(3).poll_transfer(), Poll::Ready(outcome));
        zk.assert_all_follow(leader);
    }
}

#[test]
fn a_target_is_rejected_if_the_other_followers_would_not_wait_for_its_vote() {
    for (slow_servers, stall_ms, outcome, leader) in [
        (1, 199, Ok(()), 1),
        (1, 200, Err(TransferError::Behind), 5),
        (2, 499, Ok(()), 1),
    ] {
        let mut zk = serving(5, |list| list);
        (1..=slow_servers).for_each(|sid| zk.host(sid).stalls_after = Some(0));
        assert_eq!(zk.transfer(5, 1), Ok(()));

        zk.run(stall_ms);
        (1..=slow_servers).for_each(|sid| zk.host(sid).stalls_after = None);
        zk.run(1000);

        assert_eq!(zk.peer(5).poll_transfer(), Poll::Ready(outcome));
        zk.assert_all_follow(leader);
    }
}

#[test]
fn writes_wait_500_ms_for_a_target_that_stalls_after_the_probe() {
    let mut zk = serving(3, |list| list);
    let client = zk.connect(2, 60_000);
    zk.host(1).stalls_after = Some(1);

    assert_eq!(zk.transfer(3, 1), Ok(()));
    zk.set_data(&client, 1, 1);
    zk.run(499);
    assert_eq!(zk.version_of_root(2), 0);
    zk.run(1);
    assert_eq!(zk.version_of_root(2), 1);
    assert_eq!(
        zk.peer(3).poll_transfer(),
        Poll::Ready(Err(TransferError::Behind))
    );

    zk.run(2000);
    assert_eq!(zk.transfer(3, 1), Err(TransferError::DiskStalled));
    zk.assert_all_follow(3);
}

#[test]
fn writes_continue_at_once_if_the_target_disconnects() {
    let mut zk = serving(3, |list| list);
    let client = zk.connect(2, 60_000);
    zk.host(1).stalls_after = Some(1);
    assert_eq!(zk.transfer(3, 1), Ok(()));
    zk.set_data(&client, 1, 1);

    zk.disconnect(1);
    assert_eq!(zk.version_of_root(2), 1);
    assert_eq!(
        zk.peer(3).poll_transfer(),
        Poll::Ready(Err(TransferError::NotFollowing))
    );
}

#[test]
fn a_leader_whose_commits_are_slow_waits_as_long_for_the_target() {
    for (timeout_ms, outcome, leader) in
        [(1900, Ok(()), 1), (1700, Err(TransferError::TimedOut), 3)]
    {
        let mut zk = serving(3, |list| list);
        (1..=2).for_each(|sid| zk.host(sid).stalls_after = Some(0));
        let now = zk.now;
        assert_eq!(zk.peer(3).transfer_to(now, ServerId(1), timeout_ms), Ok(()));
        zk.step(3, Input::Timeout);

        for fsyncs in [Some(1), None] {
            zk.run(900);
            (1..=2).for_each(|sid| zk.host(sid).stalls_after = fsyncs);
        }
        zk.run(1000);

        assert_eq!(zk.peer(3).poll_transfer(), Poll::Ready(outcome));
        zk.assert_all_follow(leader);
    }
}

#[test]
fn a_reconfiguration_ends_a_transfer_that_is_still_probing() {
    let rules = ReconfigRules {
        standalone_enabled: false,
        multi_address_enabled: false,
    };
    let mut zk = Ensemble::with(3, |config, _| config.prep.reconfig = Some(rules));
    zk.run(1000);
    zk.host(1).stalls_after = Some(0);
    assert_eq!(zk.transfer(3, 1), Ok(()));

    let request = ReconfigRequest {
        joining: None,
        leaving: Some("1".to_owned()),
        new_members: None,
        config_id: -1,
    };
    let now = zk.now;
    zk.peer(3).propose_reconfig(now, &request).unwrap();
    zk.step(3, Input::Timeout);

    assert_eq!(
        zk.peer(3).poll_transfer(),
        Poll::Ready(Err(TransferError::Busy))
    );
    assert_eq!(zk.transfer(3, 1), Err(TransferError::UnknownServer));
}

#[test]
fn a_former_leader_knows_its_successor_only_once_the_epoch_is_established() {
    for is_established in [false, true] {
        let mut zk = serving(3, |list| list);
        zk.disconnect(3);
        assert_eq!(zk.peer(3).established_leader(), None);

        let epoch = Epoch(2 + i64::from(is_established));
        let vote = Vote {
            leader: ServerId(2),
            zxid: Zxid::new(Epoch(2), 0),
            election_epoch: 2,
            peer_epoch: epoch,
        };
        let notification =
            Notification::new(ServerState::Leading, vote, Arc::clone(config().view.text()));
        let from = ServerId(2);
        zk.step(
            3,
            Input::Election(election::Input::Notification { from, notification }),
        );

        assert_eq!(
            zk.peer(3).established_leader(),
            is_established.then_some(from)
        );
    }
}
