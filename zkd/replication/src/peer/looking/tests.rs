//! Tests of what a peer does with the member lists, votes and epochs of other servers.

use std::sync::Arc;

use zkd_config::ThrottleConfig;
use zkd_proto::event::ServerState::{self, Following, Leading, Looking};
use zkd_proto::ids::{Epoch, LinkId, ServerId, SessionId, Xid, Zxid};
use zkd_proto::record::opcode::OpCode;
use zkd_proto::record::quorum::{QuorumPacket, packet};
use zkd_proto::record::txn::{SetDataTxn, Txn, TxnHeader, TxnRecord};
use zkd_proto::time::{Instant, Now};
use zkd_state::pipeline::{PrepOptions, ServerOptions, ZkServer};
use zkd_state::quorum::{ReconfigRules, View};

use crate::election::{self, Notification, Vote};
use crate::peer::{
    DriverCommand, Envelope, HistoryDefect, Input, PeerConfig, QuorumPeer, RecoveredState,
};
use crate::zab::wire;

const THREE: [i64; 3] = [1, 2, 3];

fn list(ids: &[i64], version: i64) -> View {
    let lines = ids
        .iter()
        .map(|id| format!("server.{id}=10.0.0.{id}:2888:3888;2181\n"));
    let view = View::parse(&lines.collect::<String>()).unwrap();
    view.at_version(version)
}

fn zxid(epoch: i64, counter: u32) -> Zxid {
    Zxid::new(Epoch(epoch), counter)
}

fn vote(leader: i64, zxid: Zxid) -> Vote {
    Vote {
        leader: ServerId(leader),
        zxid,
        election_epoch: 1,
        peer_epoch: zxid.epoch(),
    }
}

/// A peer whose disk completes every write at once.
struct TestPeer {
    peer: QuorumPeer,
    now: Now,
    /// The link to the leader.
    link: LinkId,
    /// The kinds of the packets sent to learners.
    sent: Vec<(LinkId, i32)>,
    /// The member list in the last notification sent.
    advertised: Option<Arc<str>>,
}

impl TestPeer {
    fn start(my_id: i64, view: View, is_dynamic: bool, last_zxid: Zxid) -> Self {
        let reconfig = is_dynamic.then_some(ReconfigRules {
            standalone_enabled: false,
            multi_address_enabled: false,
        });
        let config = PeerConfig {
            my_id: Some(ServerId(my_id)),
            view,
            next_view: None,
            tick_time_ms: 2000,
            init_limit: 10,
            sync_limit: 5,
            notification_interval_min_ms: 200,
            notification_interval_max_ms: 60_000,
            commit_log_count: 20,
            epoch_txns_max: u32::MAX - 1,
            container_check_interval_ms: 60_000,
            container_max_per_minute: 10_000,
            container_never_used_ms: 0,
            prep: PrepOptions {
                reconfig,
                ..PrepOptions::default()
            },
            load: ThrottleConfig::default(),
        };
        let recovered = RecoveredState {
            last_zxid,
            committed: Vec::new(),
            accepted_epoch: last_zxid.epoch(),
            current_epoch: last_zxid.epoch(),
            defect: HistoryDefect::None,
        };
        let server = Arc::new(ZkServer::new(ServerOptions::default(), Instant(0)));
        let mut rig = Self {
            peer: QuorumPeer::new(config, server, recovered),
            now: Now::default(),
            link: LinkId(0),
            sent: Vec::new(),
            advertised: None,
        };
        rig.peer.start(rig.now);
        rig.step(Input::Timeout);
        rig
    }

    fn step(&mut self, input: Input) {
        self.peer.step(self.now, input);
        let ready = self.peer.ready();
        for control in ready.control {
            if let DriverCommand::ConnectLeader(link, _) = control {
                self.link = link;
            }
        }
        self.record(ready.send);
        for batch in ready.batches {
            self.record(batch.send_after_write);
            self.step(Input::Wrote(batch.batch_id));
        }
    }

    fn record(&mut self, envelopes: Vec<Envelope>) {
        for envelope in envelopes {
            match envelope {
                Envelope::Learner(link, outgoing) => {
                    let packets = outgoing.into_packets().into_iter();
                    self.sent.extend(packets.map(|packet| (link, packet.kind)));
                }
                Envelope::Election(_, notification) => self.advertised = notification.config,
                _ => {}
            }
        }
    }

    fn notify(&mut self, from: i64, state: ServerState, vote: Vote, view: &View) {
        self.step(Input::Election(election::Input::Notification {
            from: ServerId(from),
            notification: Notification::new(state, vote, Arc::clone(view.text())),
        }));
    }

    /// Servers 2 and 3 report that 3 leads, and 3 sends LEADERINFO for `epoch`.
    fn meet_leader(&mut self, epoch: i64, view: &View) {
        for (from, state) in [(2, Following), (3, Leading)] {
            self.notify(from, state, vote(3, zxid(epoch, 0)), view);
        }
        self.step(Input::LeaderConnected(self.link));
        let info = wire::leader_info(Epoch(epoch));
        self.step(Input::LeaderPacket(self.link, info));
    }

    /// Follows server 3 in epoch 5 until this server serves.
    fn follow(&mut self, view: &View) {
        self.meet_leader(5, view);
        self.synchronize(view);
    }

    /// Runs learner synchronization in epoch 5, with `view` in NEWLEADER.
    fn synchronize(&mut self, view: &View) {
        for packet in [
            QuorumPacket::without_payload(packet::DIFF, zxid(4, 1)),
            QuorumPacket::with_payload(
                packet::NEWLEADER,
                zxid(5, 0),
                view.text().as_bytes().to_vec(),
            ),
            QuorumPacket::without_payload(packet::UPTODATE, Zxid::NONE),
        ] {
            self.step(Input::LeaderPacket(self.link, packet));
        }
        assert_eq!(self.peer.zab_state(), "broadcast");
    }

    /// Sends FOLLOWERINFO on the link that has the learner's id.
    fn connect_learner(&mut self, sid: i64, accepted: i64, version: i64) -> LinkId {
        let link = LinkId(sid.unsigned_abs());
        let kind = packet::FOLLOWERINFO;
        let info = wire::learner_info(kind, Epoch(accepted), ServerId(sid), version);
        self.step(Input::LearnerConnected(link));
        self.step(Input::LearnerPacket(link, info));
        link
    }

    /// Returns server 3 as the leader of epoch 2, followed by server 2.
    fn leading(has_data: bool) -> Self {
        Self::leading_among(&THREE, has_data)
    }

    /// Like [`Self::leading`]. Server 1 and, among five voters, server 4 are unreachable, and all
    /// others follow.
    fn leading_among(voters: &[i64], has_data: bool) -> Self {
        let view = list(voters, 0);
        let mut rig = Self::start(3, view.clone(), false, zxid(1, 1));
        if has_data {
            let txn = Txn::SetData(SetDataTxn {
                path: "/".to_owned(),
                data: None,
                version: 1,
            });
            let header = TxnHeader {
                client_id: SessionId(1),
                cxid: Xid(1),
                zxid: zxid(1, 1),
                time: 0,
                kind: OpCode::SetData.code(),
            };
            let record = TxnRecord {
                header,
                txn,
                digest: None,
            };
            let _ = rig.peer.core.server.tree().write().apply(&record, &mut ());
        }
        let others = voters.iter().copied().filter(|sid| *sid != 3);
        let (absent, followers): (Vec<_>, Vec<_>) = others.partition(|sid| [1, 4].contains(sid));
        for sid in absent {
            rig.step(Input::Election(election::Input::Unreachable(ServerId(sid))));
        }
        for &sid in &followers {
            rig.notify(sid, Looking, vote(3, zxid(1, 1)), &view);
        }
        let connect = |sid| rig.connect_learner(sid, 1, 0);
        let links: Vec<_> = followers.into_iter().map(connect).collect();
        let ack = QuorumPacket::without_payload(packet::ACK, zxid(2, 0));
        for packet in [wire::ack_epoch(zxid(1, 1), Epoch(1)), ack] {
            for &link in &links {
                rig.step(Input::LearnerPacket(link, packet.clone()));
            }
        }
        assert_eq!(rig.peer.zab_state(), "broadcast");
        rig
    }

    /// Returns the zxid in this server's vote; [`Zxid::NONE`] if it abstains.
    fn voted_zxid(&self) -> Zxid {
        self.peer.core.election.as_ref().unwrap().vote().zxid
    }

    fn view(&self) -> &View {
        &self.peer.core.config.view
    }
}

#[test]
fn a_static_list_is_changed_neither_by_a_vote_nor_by_a_leader() {
    let mut rig = TestPeer::start(1, list(&THREE, 0), false, zxid(4, 1));
    let other = list(&[1, 2, 3, 4, 5], 1 << 32);
    rig.notify(2, Looking, vote(2, zxid(3, 1)), &other);
    rig.follow(&other);
    rig.step(Input::LeaderClosed(rig.link, String::new()));
    assert_eq!(rig.view(), &list(&THREE, 0));
    assert_eq!(rig.peer.core.config.next_view, None);
}

#[test]
fn a_static_leader_admits_a_newer_version_only_of_its_own_list() {
    for (ids, is_admitted) in [(&THREE[..], true), (&[1, 2, 3, 4], false)] {
        let mut rig = TestPeer::start(3, list(&THREE, 0), false, zxid(4, 1));
        for from in [1, 2] {
            rig.notify(from, Looking, vote(3, zxid(4, 1)), &list(ids, 1 << 32));
        }
        let link = rig.connect_learner(1, 4, 1 << 32);
        assert_eq!(rig.peer.state(), Leading);
        assert_eq!(rig.sent.contains(&(link, packet::LEADERINFO)), is_admitted);
    }
}

#[test]
fn a_list_that_arrives_while_following_is_not_adopted_later() {
    let own = list(&THREE, 1 << 32);
    let mut rig = TestPeer::start(1, own.clone(), true, zxid(4, 1));
    rig.follow(&own);
    rig.notify(2, Looking, vote(2, zxid(9, 1)), &list(&[1, 2, 7], 9 << 32));
    rig.step(Input::LeaderClosed(rig.link, String::new()));
    assert_eq!((rig.peer.state(), rig.view()), (Looking, &own));
}

#[test]
fn a_looking_server_adopts_only_valid_lists_of_its_own_ensemble() {
    let own = list(&THREE, 1 << 32);
    let mut rig = TestPeer::start(1, own.clone(), true, zxid(4, 1));
    rig.notify(12, Looking, vote(12, zxid(9, 1)), &list(&[11, 12], 9 << 32));
    let invalid = "server.1=?\nversion=900000000".into();
    rig.step(Input::Election(election::Input::Notification {
        from: ServerId(2),
        notification: Notification::new(Looking, vote(2, zxid(3, 1)), invalid),
    }));
    assert_eq!(rig.view(), &own);
    let newer = list(&[1, 2, 12], 9 << 32);
    rig.notify(12, Looking, vote(12, zxid(9, 1)), &newer);
    assert_eq!(rig.view(), &newer);
}

#[test]
fn a_later_epoch_ends_the_leadership_only_if_no_write_can_be_lost() {
    for (has_data, history, state) in [
        (true, zxid(7, 3), Leading),
        (true, zxid(2, 3), Leading),
        (true, zxid(1, 1), Looking),
        (false, zxid(7, 3), Looking),
    ] {
        let mut rig = TestPeer::leading(has_data);
        rig.notify(1, Looking, vote(1, history), &list(&THREE, 0));
        rig.connect_learner(1, 7, 0);
        assert_eq!(rig.peer.state(), state, "{has_data} {history}");
    }
}

#[test]
fn a_later_epoch_starts_no_election_that_another_voter_with_later_data_could_win() {
    let five = [0, 1, 2, 3, 4];
    for (other_history, state) in [
        (None, Leading),
        (Some(zxid(7, 3)), Leading),
        (Some(zxid(1, 1)), Looking),
    ] {
        let mut rig = TestPeer::leading_among(&five, true);
        if let Some(history) = other_history {
            rig.notify(4, Looking, vote(4, history), &list(&five, 0));
        }
        rig.notify(1, Looking, vote(1, zxid(1, 1)), &list(&five, 0));
        rig.connect_learner(1, 7, 0);
        assert_eq!(rig.peer.state(), state, "{other_history:?}");
    }
}

#[test]
fn a_voter_with_incomplete_data_from_a_later_epoch_is_kept_out() {
    for (current_epoch, state) in [(7, Leading), (1, Looking)] {
        let mut rig = TestPeer::leading(true);
        let abstention = Vote {
            peer_epoch: Epoch(current_epoch),
            ..vote(1, Zxid::NONE)
        };
        rig.notify(1, Looking, abstention, &list(&THREE, 0));
        rig.connect_learner(1, 7, 0);
        assert_eq!(rig.peer.state(), state, "{current_epoch}");
    }
}

/// The second vote stands for the same voter after the quorum's zxid has overtaken its own.
#[test]
fn a_voter_that_was_ahead_stays_out_for_the_rest_of_the_epoch() {
    let mut rig = TestPeer::leading(true);
    for history in [zxid(2, 3), zxid(2, 0)] {
        rig.notify(1, Looking, vote(1, history), &list(&THREE, 0));
        let link = rig.connect_learner(1, 7, 0);
        assert_eq!(rig.peer.state(), Leading, "{history}");
        rig.step(Input::LearnerClosed(link));
    }
}

#[test]
fn a_voter_cannot_make_the_leader_use_up_the_epochs() {
    let mut rig = TestPeer::leading(true);
    rig.notify(1, Looking, vote(1, zxid(1, 1)), &list(&THREE, 0));
    rig.connect_learner(1, i64::from(i32::MAX - 1), 0);
    assert_eq!(rig.peer.state(), Leading);
}

#[test]
fn a_quorum_without_data_yields_to_a_survivor_of_the_same_epoch() {
    for (has_data, state) in [(false, Looking), (true, Leading)] {
        let mut rig = TestPeer::leading(has_data);
        let link = rig.connect_learner(1, 2, 0);
        let ack = wire::ack_epoch(zxid(2, 57), Epoch::NONE);
        rig.step(Input::LearnerPacket(link, ack));
        assert_eq!(rig.peer.state(), state);
        assert_eq!(rig.sent.contains(&(link, packet::TRUNC)), has_data);
    }
}

#[test]
fn a_server_ahead_of_a_serving_quorum_stays_out_until_the_others_are_empty() {
    let view = list(&THREE, 0);
    let mut rig = TestPeer::start(1, view.clone(), false, zxid(7, 3));
    rig.meet_leader(2, &view);
    rig.meet_leader(9, &view);
    rig.notify(2, Looking, vote(2, zxid(2, 5)), &view);
    rig.notify(3, Looking, vote(3, Zxid::ZERO), &view);
    assert_eq!((rig.peer.state(), rig.voted_zxid()), (Looking, Zxid::NONE));
    rig.notify(2, Looking, vote(2, Zxid::ZERO), &view);
    assert_eq!(rig.voted_zxid(), zxid(7, 3));
}

#[test]
fn a_quarantined_server_spreads_no_list_and_takes_no_role_after_its_removal() {
    let view = list(&THREE, 7 << 32);
    let mut rig = TestPeer::start(1, view.clone(), true, zxid(7, 3));
    rig.meet_leader(2, &view);
    assert_eq!(rig.advertised.as_ref(), Some(list(&THREE, 0).text()));
    let without = list(&[2, 3], 8 << 32);
    for election_epoch in [9, 10] {
        for from in [2, 3] {
            let vote = Vote {
                election_epoch,
                ..vote(3, zxid(8, 5))
            };
            rig.notify(from, Looking, vote, &without);
        }
        rig.now.instant = rig.now.instant + 1000;
        rig.step(Input::Timeout);
    }
    assert_eq!((rig.peer.state(), rig.view()), (Looking, &without));
}

#[test]
fn a_server_that_is_rejected_again_and_again_pauses() {
    let view = list(&THREE, 0);
    let mut rig = TestPeer::start(1, view.clone(), false, zxid(4, 1));
    let join = |rig: &mut TestPeer| {
        for (from, state) in [(2, Following), (3, Leading)] {
            rig.notify(from, state, vote(3, zxid(5, 0)), &view);
        }
        rig.peer.state()
    };
    for _ in 0..8 {
        assert_eq!(join(&mut rig), Following);
        rig.step(Input::LeaderConnected(rig.link));
        rig.step(Input::LeaderClosed(rig.link, String::new()));
    }
    assert_eq!(join(&mut rig), Looking);
    rig.now.instant = rig.now.instant + 500;
    assert_eq!(join(&mut rig), Following);
}

#[test]
fn empty_servers_that_would_be_a_quorum_wait_for_every_member_with_the_old_list() {
    let (old, new) = (list(&THREE, 0), list(&[1, 2, 3, 4, 5, 6, 7], 0));
    let mut rig = TestPeer::start(7, new.clone(), false, Zxid::ZERO);
    for (from, state) in [(1, Following), (2, Following), (3, Leading)] {
        rig.notify(from, state, vote(3, zxid(1, 0)), &old);
        assert_eq!((rig.peer.state(), rig.voted_zxid()), (Looking, Zxid::NONE));
    }
    for from in THREE {
        rig.step(Input::Election(election::Input::Unreachable(ServerId(
            from,
        ))));
        assert_eq!(rig.voted_zxid(), Zxid::NONE);
        rig.notify(from, Looking, vote(from, zxid(1, 9)), &new);
    }
    assert_ne!(rig.voted_zxid(), Zxid::NONE);
}

#[test]
fn one_added_server_follows_the_leader_of_the_old_list() {
    let mut rig = TestPeer::start(4, list(&[1, 2, 3, 4], 0), false, Zxid::ZERO);
    rig.meet_leader(1, &list(&THREE, 0));
    assert_eq!(rig.peer.leader(), Some(ServerId(3)));
}

#[test]
fn empty_servers_elect_no_empty_leader_after_a_member_with_data_has_gone_down() {
    let view = list(&THREE, 0);
    let mut rig = TestPeer::start(3, view.clone(), false, Zxid::ZERO);
    rig.notify(1, Looking, vote(1, zxid(4, 1)), &view);
    rig.step(Input::Election(election::Input::Unreachable(ServerId(1))));
    let mut empty = Vote {
        election_epoch: 2,
        ..vote(3, Zxid::ZERO)
    };
    rig.notify(2, Looking, empty, &view);
    rig.now.instant = rig.now.instant + 5000;
    rig.step(Input::Timeout);
    assert_eq!(rig.peer.state(), Looking);
    // Server 1 returns without its data.
    empty.election_epoch = 3;
    for from in [1, 2] {
        rig.notify(from, Looking, empty, &view);
    }
    assert_eq!(rig.peer.state(), Leading);
}

#[test]
fn empty_server_ignores_a_foreign_server_at_a_member_address() {
    let mut rig = TestPeer::start(12, list(&[11, 12, 13], 0), false, Zxid::ZERO);
    rig.notify(11, Following, vote(3, zxid(1, 0)), &list(&THREE, 0));
    assert_eq!(rig.voted_zxid(), Zxid::ZERO);
}

#[test]
fn empty_server_abstains_only_if_another_quorum_rule_may_be_in_use() {
    let four = [1, 2, 3, 4];
    for (is_dynamic, theirs, history, abstains) in [
        (false, list(&THREE, 1), zxid(1, 1), true),
        (false, list(&THREE, 1), Zxid::ZERO, false),
        (false, list(&four, 1), zxid(1, 1), false),
        (true, list(&THREE, 1), zxid(1, 1), false),
        (true, list(&THREE, 2), zxid(1, 1), true),
    ] {
        let mut rig = TestPeer::start(4, list(&four, 2), is_dynamic, Zxid::ZERO);
        rig.notify(1, Looking, vote(1, history), &theirs);
        assert_eq!(rig.voted_zxid() == Zxid::NONE, abstains, "{theirs:?}");
    }
}

#[test]
fn an_adopted_list_restarts_the_election_only_if_the_voters_differ() {
    for (ids, round) in [(THREE, 1), ([1, 2, 4], 2)] {
        let mut rig = TestPeer::start(1, list(&THREE, 0), true, zxid(4, 1));
        rig.notify(2, Looking, vote(2, zxid(3, 1)), &list(&ids, 1 << 32));
        assert_eq!(rig.peer.core.election.unwrap().round(), round);
    }
}

#[test]
fn a_voter_at_the_zxid_of_the_leader_is_not_ahead() {
    let mut rig = TestPeer::leading(true);
    rig.notify(1, Looking, vote(1, zxid(2, 0)), &list(&THREE, 0));
    rig.connect_learner(1, 7, 0);
    assert_eq!(rig.peer.state(), Looking);
}

#[test]
fn a_connection_that_ends_after_discovery_is_no_rejection() {
    let view = list(&THREE, 0);
    let mut rig = TestPeer::start(1, view.clone(), false, zxid(4, 1));
    for _ in 0..20 {
        rig.meet_leader(5, &view);
        assert_eq!(rig.peer.state(), Following);
        rig.step(Input::LeaderClosed(rig.link, String::new()));
    }
}

/// Asserts that `run` writes each of `phrases` to the server log exactly once.
fn assert_logs_once(phrases: &[&str], run: impl FnOnce()) {
    let log = crate::peer::tests::capture_log(run);
    for phrase in phrases {
        assert_eq!(log.matches(phrase).count(), 1, "{phrase}: {log}");
    }
}

#[test]
fn a_server_that_only_accepted_a_later_epoch_warns_once_and_keeps_voting() {
    let view = list(&THREE, 0);
    let mut rig = TestPeer::start(1, view.clone(), false, zxid(4, 1));
    rig.meet_leader(7, &view);
    rig.step(Input::LeaderClosed(rig.link, String::new()));
    assert_logs_once(&["failed to join server 3", "next election"], || {
        for _ in 0..20 {
            rig.meet_leader(4, &view);
            assert_eq!((rig.peer.state(), rig.voted_zxid()), (Looking, zxid(4, 1)));
        }
    });
}

#[test]
fn a_leader_logs_once_why_a_voter_cannot_join() {
    let five = [0, 1, 2, 3, 4];
    for (history, reason) in [
        (zxid(7, 3), "keeping server 1 out"),
        (zxid(1, 1), "once server 4 follows"),
    ] {
        let mut rig = TestPeer::leading_among(&five, true);
        rig.notify(1, Looking, vote(1, history), &list(&five, 0));
        assert_logs_once(&[reason, "serves in epoch 2"], || {
            for _ in 0..3 {
                let link = rig.connect_learner(1, 7, 0);
                rig.step(Input::LearnerClosed(link));
            }
        });
    }
}

#[test]
fn a_differing_static_list_in_a_vote_or_in_newleader_is_logged_once() {
    let mut rig = TestPeer::start(1, list(&THREE, 0), false, zxid(4, 1));
    let other = list(&[1, 2, 3, 4], 0);
    assert_logs_once(&["server 2 has another list"], || {
        for _ in 0..2 {
            rig.notify(2, Looking, vote(2, zxid(3, 1)), &other);
        }
    });
    rig.meet_leader(5, &list(&THREE, 0));
    assert_logs_once(&["server 3 has another list"], || rig.synchronize(&other));
}
