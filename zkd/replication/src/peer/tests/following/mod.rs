//! Tests of one follower in an ensemble of three, with a scripted leader.

mod heartbeats;
mod observers;
mod packets;
mod roles;
mod sessions;
mod snapshots;

use std::sync::Arc;

use bytes::Bytes;
use zkd_proto::event::{PeerEvent, ServerState};
use zkd_proto::ids::{ConnId, Epoch, LinkId, ServerId, SessionId, Xid, Zxid};
use zkd_proto::jute::Record;
use zkd_proto::record::opcode::OpCode;
use zkd_proto::record::quorum::{QuorumPacket, packet};
use zkd_proto::record::txn::{CreateSessionTxn, SetDataTxn, Txn, TxnDigest, TxnHeader, TxnRecord};
use zkd_proto::time::{Instant, Now};
use zkd_state::pipeline::{Delivery, Origin, Request, ServerOptions, TxnDecodeError, ZkServer};
use zkd_state::quorum::{CommittedAndNextViews, ReconfigRules, View};
use zkd_state::tree::{DataTree, digest};

use super::config;
use crate::election::{self, Notification, Vote};
use crate::peer::dispatch::{self, BatchesAwaitingFsync, Driver};
use crate::peer::lease::LEASE_PROBE_SESSION_ID;
use crate::peer::{
    DriverCommand, Envelope, HistoryDefect, Input, PeerConfig, QuorumPeer, RecoveredState,
    StartServing,
};
use crate::zab::{BatchId, Write, wire};

const LEADER: ServerId = ServerId(3);
const EPOCH: Epoch = Epoch(5);
const SESSION: SessionId = SessionId(7);
/// A connection to an earlier leader.
const STALE_LINK: LinkId = LinkId(99);
/// Responses of a zkd leader to the probes for leases and for recorded session moves.
const ZKD: &[bool] = &[true, true];
/// Responses of an Apache leader to the probes for leases and for recorded session moves.
const APACHE: &[bool] = &[false, false];

/// The settings and the history with which a server starts.
struct Setup {
    config: PeerConfig,
    options: ServerOptions,
    recovered: RecoveredState,
}

impl Setup {
    fn set_history(&mut self, epoch: Epoch, last_zxid: Zxid) {
        self.recovered.committed.clear();
        self.recovered.last_zxid = last_zxid;
        self.recovered.accepted_epoch = epoch;
        self.recovered.current_epoch = epoch;
    }
}

/// The actions that the peer has requested since they were last collected.
#[derive(Default)]
struct Actions {
    view: Option<Box<View>>,
    next_view: Option<View>,
    control: Vec<DriverCommand>,
    notifications: Vec<(ServerId, Notification)>,
    sent: Vec<QuorumPacket>,
    sent_on_heartbeat_link: Vec<QuorumPacket>,
    sent_to_learners: Vec<QuorumPacket>,
    written: Vec<Write>,
    delivered: Vec<Delivery>,
}

struct Follower {
    peer: QuorumPeer,
    server: Arc<ZkServer>,
    link: LinkId,
    heartbeat_link: Option<LinkId>,
    now: Now,
    in_flight: BatchesAwaitingFsync,
    actions: Actions,
}

impl Driver for Follower {
    fn batches_awaiting_fsync(&mut self) -> &mut BatchesAwaitingFsync {
        &mut self.in_flight
    }

    fn adopt_and_store_views(&mut self, views: CommittedAndNextViews) {
        self.actions.view = Some(Box::new(views.view));
        self.actions.next_view = views.next;
    }

    fn control(&mut self, control: DriverCommand) {
        match control {
            DriverCommand::ConnectLeader(link, _) | DriverCommand::ConnectMaster(link, _) => {
                self.link = link
            }
            DriverCommand::ConnectHeartbeat(link, _) => self.heartbeat_link = Some(link),
            _ => {}
        }
        self.actions.control.push(control);
    }

    fn send(&mut self, envelope: Envelope) {
        match envelope {
            Envelope::Election(to, notification) => {
                self.actions.notifications.push((to, notification))
            }
            Envelope::Leader(link, sent) if Some(link) == self.heartbeat_link => self
                .actions
                .sent_on_heartbeat_link
                .extend(sent.into_packets()),
            Envelope::Leader(_, sent) => self.actions.sent.extend(sent.into_packets()),
            Envelope::Learner(_, sent) => self.actions.sent_to_learners.extend(sent.into_packets()),
        }
    }

    fn store(&mut self, writes: Vec<Write>, _: BatchId) {
        self.actions.written.extend(writes);
    }

    fn deliver(&mut self, deliveries: &[Delivery]) -> Result<(), TxnDecodeError> {
        self.actions.delivered.extend_from_slice(deliveries);
        self.server.apply(deliveries, self.now)
    }

    fn replay(&mut self, deliveries: &[Delivery]) -> Result<(), TxnDecodeError> {
        self.server.apply(deliveries, self.now)
    }

    fn serve(&mut self, serving: StartServing) {
        serving.execute(&self.server, true);
    }

    fn report(&mut self, _: PeerEvent) {}
}

impl Follower {
    /// Starts server 1, whose last transaction is the first of epoch 4.
    fn start(defect: HistoryDefect) -> (Self, Actions) {
        Self::start_with(|setup| setup.recovered.defect = defect)
    }

    /// Starts the server of [`Self::start`] with the changes that `adjust` makes.
    fn start_with(adjust: impl FnOnce(&mut Setup)) -> (Self, Actions) {
        let recovered = RecoveredState {
            last_zxid: Zxid::new(Epoch(4), 1),
            committed: vec![(Zxid::new(Epoch(4), 1), Bytes::new())],
            accepted_epoch: Epoch(4),
            current_epoch: Epoch(4),
            defect: HistoryDefect::None,
        };
        let mut config = config();
        config.prep.reconfig = Some(ReconfigRules {
            standalone_enabled: false,
            multi_address_enabled: false,
        });
        let mut setup = Setup {
            config,
            options: ServerOptions::default(),
            recovered,
        };
        adjust(&mut setup);
        let server = Arc::new(ZkServer::new(setup.options, Instant(0)));
        let mut peer = QuorumPeer::new(setup.config, Arc::clone(&server), setup.recovered);
        let now = Now::default();
        peer.start(now);
        let mut follower = Self {
            peer,
            server,
            link: LinkId(0),
            heartbeat_link: None,
            now,
            in_flight: BatchesAwaitingFsync::new(),
            actions: Actions::default(),
        };
        let done = follower.run_until_idle();
        (follower, done)
    }

    /// Drives the peer until it has nothing left to do. Every batch is durable at once.
    fn run_until_idle(&mut self) -> Actions {
        loop {
            let ready = self.peer.ready();
            let is_quiet = ready.batches.is_empty() && ready.control.is_empty();
            assert_eq!(dispatch::execute(self, ready), None);
            while let Some((batch_id, _)) = self.in_flight.front() {
                let input = Input::Wrote(*batch_id);
                dispatch::release_durable_packets(self, &input);
                self.peer.step(self.now, input);
            }
            if is_quiet {
                return std::mem::take(&mut self.actions);
            }
        }
    }

    fn step(&mut self, input: Input) -> Actions {
        self.peer.step(self.now, input);
        self.run_until_idle()
    }

    /// Delivers notifications from servers 2 and 3 that 3 leads.
    fn elect(&mut self) -> Actions {
        let vote = Vote {
            leader: LEADER,
            zxid: Zxid::new(Epoch(4), 1),
            election_epoch: 9,
            peer_epoch: EPOCH,
        };
        let mut done = Actions::default();
        for (from, state) in [
            (LEADER, ServerState::Leading),
            (ServerId(2), ServerState::Following),
        ] {
            let text = config().view.text().to_string();
            let notification = Notification::new(state, vote, text.as_str().into());
            done = self.step(Input::Election(election::Input::Notification {
                from,
                notification,
            }));
        }
        done
    }

    fn receive(&mut self, packet: QuorumPacket) -> Actions {
        self.step(Input::LeaderPacket(self.link, packet))
    }

    /// Connects to the leader and delivers its LEADERINFO.
    fn run_discovery(&mut self) -> Actions {
        let mut done = self.step(Input::LeaderConnected(self.link));
        let more = self.receive(wire::leader_info(EPOCH));
        done.sent.extend(more.sent);
        done
    }

    /// Runs learner synchronization up to UPTODATE with the configuration `text`: by SNAP if `tree`
    /// is given, otherwise by DIFF.
    fn synchronize(&mut self, tree: Option<DataTree>, text: &str) -> Actions {
        let last = Zxid::new(Epoch(4), 1);
        match tree {
            Some(tree) => drop(self.step(Input::LeaderSnapshot(self.link, last, Box::new(tree)))),
            None => drop(self.receive(QuorumPacket::without_payload(packet::DIFF, last))),
        }
        let first = Zxid::new(EPOCH, 0);
        let text = text.as_bytes().to_vec();
        let _ = self.receive(QuorumPacket::with_payload(packet::NEWLEADER, first, text));
        let done = self.receive(QuorumPacket::without_payload(packet::UPTODATE, Zxid::NONE));
        assert!(self.server.is_serving());
        done
    }

    /// Joins the leader by DIFF, and delivers `responses` to the first probes.
    fn join(&mut self, responses: &[bool]) -> Actions {
        self.join_with(None, responses)
    }

    /// Joins the leader, by SNAP if `tree` is given, and delivers `responses` to the first probes.
    fn join_with(&mut self, tree: Option<DataTree>, responses: &[bool]) -> Actions {
        self.elect();
        self.run_discovery();
        let sent = self.synchronize(tree, &text("0")).sent;
        let probes = sent.iter().filter(|it| it.kind == packet::REVALIDATE);
        for (probe, &is_valid) in probes.zip(responses) {
            let (session, _) = wire::read_revalidate(probe).unwrap();
            self.actions = self.receive(wire::revalidated(session, is_valid));
        }
        self.run_until_idle()
    }

    /// Advances the clock by `ms`, and fires each timer on time.
    fn wait(&mut self, ms: u64) -> Actions {
        let end = self.now.instant + ms;
        while let Some(at) = self.peer.poll_timeout().filter(|at| *at <= end) {
            self.now.instant = self.now.instant.max(at);
            self.actions = self.step(Input::Timeout);
        }
        self.now.instant = end;
        self.run_until_idle()
    }

    /// Advances the clock until the peer performs the expected action. Returns the elapsed ms.
    fn wait_for(&mut self, is_expected: impl Fn(Actions) -> bool) -> u64 {
        let steps = (1..500).find(|_| is_expected(self.wait(10)));
        10 * steps.expect("the action occurs within 5 s")
    }

    /// Delivers a notification that repeats this server's vote, with the configuration `text`.
    fn notify(&mut self, from: i64, state: ServerState, text: &str) {
        let vote = self.peer.core.election.as_ref().unwrap().vote();
        self.step(Input::Election(election::Input::Notification {
            from: ServerId(from),
            notification: Notification::new(state, vote, text.into()),
        }));
    }

    fn close(&mut self, link: LinkId) -> Actions {
        self.step(Input::LeaderClosed(link, String::new()))
    }

    /// Reconnects the client of [`SESSION`] to this server.
    fn resume_session(&mut self) -> Actions {
        self.step(Input::Revalidate {
            session: SESSION,
            timeout_ms: 4000,
        })
    }

    /// Submits a request of [`SESSION`]. Returns true if the server forwards it to the leader.
    fn submit(&mut self, op: OpCode, payload: Vec<u8>) -> bool {
        let done = self.step(Input::Request(Request {
            session: SESSION,
            cxid: Xid(1),
            op,
            payload: payload.into(),
            ids: [].into(),
            origin: Origin::Local(ConnId(1)),
        }));
        kinds(&done.sent) == [packet::REQUEST]
    }

    /// Delivers the PROPOSAL of the configuration `text` as the epoch's first transaction.
    fn propose_reconfig(&mut self, text: &str) -> Actions {
        let txn = Txn::SetData(SetDataTxn {
            path: "/zookeeper/config".to_owned(),
            data: Some(text.to_owned().into()),
            version: -1,
        });
        let zxid = Zxid::new(EPOCH, 1);
        let txn = record(zxid, OpCode::Reconfig, txn).to_vec();
        self.receive(QuorumPacket::with_payload(packet::PROPOSAL, zxid, txn))
    }

    /// Delivers the response to the lease probe, which shows whether the leader is zkd.
    fn identify_leader(&mut self, is_zkd: bool) -> Actions {
        self.receive(wire::revalidated(LEASE_PROBE_SESSION_ID, is_zkd))
    }

    /// Delivers the PROPOSAL and the COMMIT of a transaction.
    fn commit(&mut self, counter: u32, kind: OpCode, txn: Txn, tree_digest: i64) -> Actions {
        let zxid = Zxid::new(EPOCH, counter);
        let record = TxnRecord {
            digest: Some(TxnDigest {
                version: digest::VERSION,
                tree_digest,
            }),
            ..record(zxid, kind, txn)
        };
        let _ = self.receive(QuorumPacket::with_payload(
            packet::PROPOSAL,
            zxid,
            record.to_vec(),
        ));
        self.receive(QuorumPacket::without_payload(packet::COMMIT, zxid))
    }
}

fn record(zxid: Zxid, kind: OpCode, txn: Txn) -> TxnRecord {
    TxnRecord {
        header: TxnHeader {
            client_id: SESSION,
            cxid: Xid(0),
            zxid,
            time: 0,
            kind: kind.code(),
        },
        txn,
        digest: None,
    }
}

/// Returns the packet that commits [`Follower::propose_reconfig`] and designates `leader`.
fn activation(leader: ServerId) -> QuorumPacket {
    wire::activate_packet(packet::COMMITANDACTIVATE, Zxid::new(EPOCH, 1), leader, &[])
}

fn bare(kind: i32) -> QuorumPacket {
    QuorumPacket::without_payload(kind, Zxid::new(EPOCH, 0))
}

fn kinds(packets: &[QuorumPacket]) -> Vec<i32> {
    packets.iter().map(|packet| packet.kind).collect()
}

fn session() -> Txn {
    Txn::CreateSession(CreateSessionTxn { timeout_ms: 4000 })
}

fn text(version: &str) -> String {
    let text = config().view.text().to_string();
    text.replace("version=0", &format!("version={version}"))
}

/// Apache servers with `reconfigEnabled` reject a leader whose configuration version is older than
/// theirs.
#[test]
fn adopts_the_configuration_in_newleader() {
    let (mut server, _) = Follower::start(HistoryDefect::None);
    let _ = server.elect();
    let _ = server.run_discovery();
    let config_text = text("100000000");
    server.synchronize(None, &config_text);
    // The configuration is sent to all voters in the next election, and to the next leader.
    let gone = server.step(Input::LeaderClosed(server.link, "it died".to_owned()));
    let configs: Vec<_> = gone
        .notifications
        .iter()
        .map(|(_, n)| n.config.as_deref())
        .collect();
    assert_eq!(configs, [Some(config_text.as_str()); 2]);
    let _ = server.elect();
    let hello = server.run_discovery().sent.remove(0);
    let hello = wire::read_learner_info(&hello).unwrap();
    assert_eq!(hello.config_version, 1 << 32);
}

#[test]
fn committed_reconfiguration_changes_the_voters() {
    let (mut server, _) = Follower::start(HistoryDefect::None);
    let _ = server.elect();
    let _ = server.run_discovery();
    server.synchronize(None, &text("0"));
    let five = text("500000001").replace(
        "version",
        "server.4=10.0.0.4:2888:3888:participant\nserver.5=10.0.0.5:2888:3888:participant\nversion",
    );
    let txn = Txn::SetData(SetDataTxn {
        path: "/zookeeper/config".to_owned(),
        data: Some(Bytes::from(five.clone())),
        version: -1,
    });
    let digest = server.server.tree().read().digest();
    let done = server.commit(1, OpCode::Reconfig, txn, digest);
    assert!(
        done.view
            .is_some_and(|view| view.verifier().voters().len() == 5),
        "{:?}",
        done.control
    );
    let gone = server.step(Input::LeaderClosed(server.link, "it died".to_owned()));
    assert_eq!(gone.notifications.len(), 4, "all other voters are notified");
}

/// A LOOKING server also adopts a configuration from a notification.
#[test]
fn looking_server_adopts_a_newer_configuration_from_a_vote() {
    let (mut server, _) = Follower::start(HistoryDefect::None);
    let vote = Vote {
        leader: ServerId(2),
        zxid: Zxid::ZERO,
        election_epoch: 1,
        peer_epoch: Epoch(0),
    };
    let config_text = text("100000000");
    let done = server.step(Input::Election(election::Input::Notification {
        from: ServerId(2),
        notification: Notification::new(ServerState::Looking, vote, config_text.as_str().into()),
    }));
    assert!(done.view.is_some());
    server.now.instant = server.now.instant + 1000;
    let (_, next) = server.step(Input::Timeout).notifications.remove(0);
    assert_eq!(next.config.as_deref(), Some(config_text.as_str()));
}

/// A diverged server copies the tree from the same leader, without an election.
#[test]
fn diverged_server_requests_a_snapshot() {
    let (mut server, _) = Follower::start(HistoryDefect::None);
    let _ = server.elect();
    let _ = server.run_discovery();
    server.synchronize(None, &text("0"));
    server.identify_leader(true);
    let mut done = server.commit(1, OpCode::CreateSession, session(), 12345);
    // The transaction is applied after the step that commits it.
    done.control.extend(server.step(Input::Timeout).control);
    // It closes both the heartbeat link and the main one.
    assert!(
        matches!(
            done.control[..],
            [
                DriverCommand::CloseLeader(_),
                DriverCommand::CloseLeader(_),
                DriverCommand::ConnectLeader(_, LEADER)
            ]
        ),
        "{:?}",
        done.control
    );
    assert!(!server.server.is_serving());
    let ack_epoch = server.run_discovery().sent.pop().unwrap();
    assert_eq!(
        (ack_epoch.kind, ack_epoch.zxid),
        (packet::ACKEPOCH, Zxid::ZERO)
    );
    server.synchronize(Some(DataTree::new()), &text("0"));
    // A second mismatch means that this leader's digests are not comparable, so there is one copy
    // per epoch.
    let mut done = server.commit(1, OpCode::CreateSession, session(), 12345);
    done.control.extend(server.step(Input::Timeout).control);
    assert!(done.control.is_empty() && server.server.is_serving());
}

/// The leader dies before the diverged server can request a snapshot.
#[test]
fn diverged_server_votes_with_epoch_zero() {
    let (mut server, _) = Follower::start(HistoryDefect::None);
    let _ = server.elect();
    let _ = server.run_discovery();
    server.synchronize(None, &text("0"));
    server.identify_leader(true);
    let _ = server.commit(1, OpCode::CreateSession, session(), 12345);
    let gone = server.step(Input::LeaderClosed(server.link, "it died".to_owned()));
    assert_eq!(gone.notifications[0].1.vote.peer_epoch, Epoch(0));
}

/// The mismatch precedes the response that shows which kind of server the leader is.
#[test]
fn only_a_mismatch_with_a_zkd_leader_has_consequences() {
    for is_zkd in [false, true] {
        let (mut server, _) = Follower::start(HistoryDefect::None);
        let _ = server.elect();
        let _ = server.run_discovery();
        server.synchronize(None, &text("0"));
        let _ = server.commit(1, OpCode::CreateSession, session(), 12345);
        server.identify_leader(is_zkd);
        assert_eq!(server.server.metrics().digest_mismatches_count.count(), 1);
        assert_eq!(server.server.is_serving(), !is_zkd);
        assert_eq!(server.server.can_snapshot(), !is_zkd);
        let gone = server.step(Input::LeaderClosed(server.link, "it died".to_owned()));
        let vote = gone.notifications[0].1.vote;
        assert_eq!(vote.peer_epoch, if is_zkd { Epoch(0) } else { EPOCH });
    }
}

#[test]
fn a_voter_that_has_followed_apache_keeps_its_tree_after_a_mismatch() {
    for (first_leader, is_kept) in [(APACHE, true), (ZKD, false)] {
        let (mut server, _) = Follower::start(HistoryDefect::None);
        server.join(first_leader);
        server.close(server.link);

        server.join(ZKD);
        let _ = server.commit(1, OpCode::CreateSession, session(), 12345);
        let _ = server.step(Input::Timeout);
        assert_eq!(server.server.is_serving(), is_kept);
    }
}

/// The leader dies between the snapshot and UPTODATE. The server now has that leader's tree and
/// votes normally.
#[test]
fn durable_snapshot_clears_the_divergence() {
    let (mut server, _) = Follower::start(HistoryDefect::Content);
    let _ = server.elect();
    let _ = server.run_discovery();
    let last = Zxid::new(Epoch(4), 1);
    let tree = Box::new(DataTree::new());
    let _ = server.step(Input::LeaderSnapshot(server.link, last, tree));
    let text = config().view.text().to_string().into_bytes();
    let _ = server.receive(QuorumPacket::with_payload(
        packet::NEWLEADER,
        Zxid::new(EPOCH, 0),
        text,
    ));
    let gone = server.step(Input::LeaderClosed(server.link, "it died".to_owned()));
    assert_eq!(gone.notifications[0].1.vote.peer_epoch, EPOCH);
}

#[test]
fn history_defect_weakens_the_vote_and_forces_a_snap() {
    for (defect, zxid, epoch) in [
        (HistoryDefect::None, Zxid::new(Epoch(4), 1), Epoch(4)),
        (HistoryDefect::Content, Zxid::new(Epoch(4), 1), Epoch(0)),
        (HistoryDefect::Loss, Zxid::NONE, Epoch(4)),
    ] {
        let (_, done) = Follower::start(defect);
        let (_, first) = &done.notifications[0];
        assert_eq!(
            (first.vote.zxid, first.vote.peer_epoch),
            (zxid, epoch),
            "{defect:?}"
        );
    }
    let (mut server, _) = Follower::start(HistoryDefect::Content);
    let _ = server.elect();
    let _ = server.run_discovery();
    let done = server.receive(QuorumPacket::without_payload(
        packet::DIFF,
        Zxid::new(Epoch(4), 1),
    ));
    assert!(done.written.is_empty());
    assert!(matches!(
        done.control[..],
        [_, DriverCommand::ConnectLeader(_, LEADER)]
    ));
    let ack_epoch = server.run_discovery().sent.pop().unwrap();
    assert_eq!(
        (ack_epoch.kind, ack_epoch.zxid),
        (packet::ACKEPOCH, Zxid::ZERO)
    );
}

/// Otherwise the next DIFF would be appended to a log that lacks the preceding transactions
/// (ZOOKEEPER-3642).
#[test]
fn a_snap_that_never_reached_the_disk_is_forgotten() {
    let (mut follower, _) = Follower::start(HistoryDefect::None);
    follower.elect();
    follower.run_discovery();
    let (link, zxid) = (follower.link, Zxid::new(Epoch(4), 9));
    follower.step(Input::LeaderSnapshot(link, zxid, Box::default()));
    let done = follower.step(Input::LeaderClosed(link, String::new()));
    assert!(matches!(done.control[..], [_, DriverCommand::Reload(_)]));
}
