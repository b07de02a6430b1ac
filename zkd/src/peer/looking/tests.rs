//! Tests of what a peer does with the member lists, votes and epochs of other servers.

use std::sync::Arc;

use crate::config::LoadConfig;
use crate::election::{self, Notification, Vote};
use crate::event::ServerState::{self, Following, Leading, Looking};
use crate::ids::{Epoch, LinkId, ServerId, Zxid};
use crate::peer::{Control, Doubt, Envelope, Input, PeerConfig, QuorumPeer, RecoveredState};
use crate::pipeline::{PrepOptions, ServerOptions, ZkServer};
use crate::quorum::{ReconfigRules, View};
use crate::record::quorum::{QuorumPacket, packet};
use crate::time::{Instant, Now};
use crate::zab::{Outgoing, wire};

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
struct Rig {
    peer: QuorumPeer,
    now: Now,
    /// The link to the leader.
    link: LinkId,
    /// The kinds of the packets sent to learners.
    sent: Vec<(LinkId, i32)>,
}

impl Rig {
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
            load: LoadConfig::default(),
        };
        let recovered = RecoveredState {
            last_zxid,
            committed: Vec::new(),
            accepted_epoch: last_zxid.epoch(),
            current_epoch: last_zxid.epoch(),
            doubt: Doubt::None,
        };
        let server = Arc::new(ZkServer::new(ServerOptions::default(), Instant(0)));
        let mut rig = Self {
            peer: QuorumPeer::new(config, server, recovered),
            now: Now::default(),
            link: LinkId(0),
            sent: Vec::new(),
        };
        rig.peer.start(rig.now);
        rig.step(Input::Timeout);
        rig
    }

    fn step(&mut self, input: Input) {
        self.peer.step(self.now, input);
        let ready = self.peer.ready();
        for control in ready.control {
            if let Control::ConnectLeader(link, _) = control {
                self.link = link;
            }
        }
        self.record(ready.send);
        for batch in ready.batches {
            self.record(batch.send_after_write);
            self.step(Input::Wrote(batch.mark));
        }
    }

    fn record(&mut self, envelopes: Vec<Envelope>) {
        for envelope in envelopes {
            if let Envelope::Learner(link, Outgoing::Packet(packet)) = envelope {
                self.sent.push((link, packet.kind));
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
        for packet in [
            QuorumPacket::bare(packet::DIFF, zxid(4, 1)),
            QuorumPacket::with(
                packet::NEWLEADER,
                zxid(5, 0),
                view.text().as_bytes().to_vec(),
            ),
            QuorumPacket::bare(packet::UPTODATE, Zxid::NONE),
        ] {
            self.step(Input::LeaderPacket(self.link, packet));
        }
        assert_eq!(self.peer.zab_state(), "broadcast");
    }

    /// Sends FOLLOWERINFO on the link that has the learner's id.
    fn introduce(&mut self, sid: i64, accepted: i64, version: i64) -> LinkId {
        let link = LinkId(sid.unsigned_abs());
        let kind = packet::FOLLOWERINFO;
        let info = wire::learner_info(kind, Epoch(accepted), ServerId(sid), version);
        self.step(Input::LearnerConnected(link));
        self.step(Input::LearnerPacket(link, info));
        link
    }

    fn view(&self) -> &View {
        &self.peer.core.config.view
    }
}

#[test]
fn a_static_list_is_changed_neither_by_a_vote_nor_by_a_leader() {
    let mut rig = Rig::start(1, list(&THREE, 0), false, zxid(4, 1));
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
        let mut rig = Rig::start(3, list(&THREE, 0), false, zxid(4, 1));
        for from in [1, 2] {
            rig.notify(from, Looking, vote(3, zxid(4, 1)), &list(ids, 1 << 32));
        }
        let link = rig.introduce(1, 4, 1 << 32);
        assert_eq!(rig.peer.state(), Leading);
        assert_eq!(rig.sent.contains(&(link, packet::LEADERINFO)), is_admitted);
    }
}

#[test]
fn a_list_that_arrives_while_following_is_not_adopted_later() {
    let own = list(&THREE, 1 << 32);
    let mut rig = Rig::start(1, own.clone(), true, zxid(4, 1));
    rig.follow(&own);
    rig.notify(2, Looking, vote(2, zxid(9, 1)), &list(&[1, 2, 7], 9 << 32));
    rig.step(Input::LeaderClosed(rig.link, String::new()));
    assert_eq!((rig.peer.state(), rig.view()), (Looking, &own));
}

#[test]
fn a_looking_server_adopts_only_valid_lists_of_its_own_ensemble() {
    let own = list(&THREE, 1 << 32);
    let mut rig = Rig::start(1, own.clone(), true, zxid(4, 1));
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
