//! Tests of the LEADING role with one scripted follower: the order of session moves, writes and
//! lease renewals.

mod ensemble;
mod following;
mod later_epoch;
mod leader_requests;
mod unused_tree;

use std::sync::Arc;

use zkd_config::ThrottleConfig;
use zkd_proto::error::ErrorCode;
use zkd_proto::ids::{ConnId, Epoch, LinkId, ServerId, SessionId, Xid, Zxid};
use zkd_proto::jute::{Reader, Record, Writer};
use zkd_proto::record::opcode::OpCode;
use zkd_proto::record::quorum::{QuorumPacket, packet};
use zkd_proto::record::txn::{ErrorTxn, Txn, TxnRecord};
use zkd_proto::time::Instant;
use zkd_state::pipeline::{
    Delivery, Origin, PrepOptions, Request, ServerOptions, ZkServer, session_move,
};
use zkd_state::quorum::View;

use super::leading::Leading;
use super::{Input, PeerConfig, PeerCore, Role};
use crate::zab::committed_log::CommittedLog;
use crate::zab::{History, Outgoing, wire};

const FOLLOWER: LinkId = LinkId(7);
const SESSION: SessionId = SessionId(0x100_0000);
const TIMEOUT_MS: i32 = 4000;

fn config() -> PeerConfig {
    let members: String = (1..=3)
        .map(|id| format!("server.{id}=10.0.0.{id}:2888:3888;2181\n"))
        .collect();
    PeerConfig {
        my_id: Some(ServerId(1)),
        view: View::parse(&members).unwrap(),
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
        prep: PrepOptions::default(),
        load: ThrottleConfig::default(),
    }
}

struct TestLeader {
    core: PeerCore,
    leading: Option<Box<Leading>>,
    proposed: Vec<TxnRecord>,
    /// All other packets to the follower.
    sent: Vec<QuorumPacket>,
    delivered: Vec<Delivery>,
}

impl TestLeader {
    /// Server 1 leads, server 2 follows, and a client of server 1 has a session.
    fn new() -> Self {
        let server = Arc::new(ZkServer::new(ServerOptions::default(), Instant(0)));
        let mut core = PeerCore::new(config(), server, None);
        let history = History {
            accepted_epoch: Epoch(0),
            current_epoch: Epoch(0),
            last_zxid: Zxid::ZERO,
            committed: CommittedLog::new(20),
        };
        let leading = Box::new(Leading::new(&mut core, history, Default::default()));
        let mut leader = Self {
            core,
            leading: Some(leading),
            proposed: Vec::new(),
            sent: Vec::new(),
            delivered: Vec::new(),
        };
        leader.step(Input::LearnerConnected(FOLLOWER));
        leader.receive(wire::learner_info(
            packet::FOLLOWERINFO,
            Epoch(0),
            ServerId(2),
            0,
        ));
        leader.run_until_idle();
        leader.receive(wire::ack_epoch(Zxid::ZERO, Epoch(0)));
        leader.run_until_idle();
        leader.receive(QuorumPacket::without_payload(
            packet::ACK,
            Zxid::new(Epoch(1), 0),
        ));
        leader.run_until_idle();
        let open = TIMEOUT_MS.to_be_bytes().to_vec();
        leader.submit(OpCode::CreateSession, Xid(0), open);
        leader.run_until_idle();
        assert_eq!(leader.proposed.len(), 1, "the leader is serving");
        leader
    }

    fn step(&mut self, input: Input) {
        let leading = self.leading.as_mut().unwrap();
        leading.step(&mut self.core, input);
    }

    fn receive(&mut self, packet: QuorumPacket) {
        self.step(Input::LearnerPacket(FOLLOWER, packet));
    }

    /// The follower forwards a write of the session.
    fn forward(&mut self, cxid: Xid) {
        let forwarded = wire::ForwardedRequest {
            session: SESSION,
            cxid,
            op: OpCode::Delete.code(),
            payload: delete(),
        };
        self.receive(wire::request(&forwarded, &[]));
    }

    /// Submits a request from a client of the leader.
    fn submit(&mut self, op: OpCode, cxid: Xid, payload: impl Into<bytes::Bytes>) {
        self.step(Input::Request(Request {
            session: SESSION,
            cxid,
            op,
            payload: payload.into(),
            ids: [].into(),
            origin: Origin::Local(ConnId(1)),
        }));
    }

    fn move_to_follower(&mut self) {
        self.receive(wire::revalidate(SESSION, TIMEOUT_MS));
    }

    fn move_to_leader(&mut self) {
        self.step(Input::Revalidate {
            session: SESSION,
            timeout_ms: TIMEOUT_MS,
        });
    }

    /// Runs the leader until it is idle. Every write batch is durable at once.
    fn run_until_idle(&mut self) {
        loop {
            let leading = self.leading.take().unwrap();
            let (Role::Leading(leading), false) = leading.collect_output(&mut self.core) else {
                panic!("the leader stepped down");
            };
            self.leading = Some(leading);
            let out = std::mem::take(&mut self.core.out);
            self.delivered.extend(out.deliver);
            let packets = out.send.into_iter().flat_map(|envelope| match envelope {
                super::Envelope::Learner(FOLLOWER, sent) => sent.into_packets(),
                _ => Vec::new(),
            });
            for packet in packets {
                if packet.kind != packet::PROPOSAL {
                    self.sent.push(packet);
                } else {
                    let txn = packet.data.unwrap();
                    self.proposed
                        .push(TxnRecord::decode(&mut Reader::shared(&txn)).unwrap());
                }
            }
            if out.batches.is_empty() {
                return;
            }
            for batch in out.batches {
                self.step(Input::Wrote(batch.batch_id));
            }
        }
    }

    /// Makes the follower respond to the leader's PINGs. Returns the kinds of the other packets
    /// that it received.
    fn respond_to_pings(&mut self) -> Vec<i32> {
        let mut kinds = Vec::new();
        self.run_until_idle();
        while !self.sent.is_empty() {
            let packet = self.sent.remove(0);
            if packet.kind == packet::PING {
                self.receive(wire::ping_reply(packet.zxid, &[]));
                self.run_until_idle();
            } else {
                kinds.push(packet.kind);
            }
        }
        kinds
    }

    /// Returns the results of the session's writes, in zxid order.
    fn outcomes(&self) -> Vec<(Xid, ErrorCode)> {
        let writes = self.proposed[1..]
            .iter()
            .filter(|record| session_move::is_move_to(&record.to_ref(), ServerId(1)).is_none());
        writes
            .map(|record| match record.txn {
                Txn::Error(ErrorTxn { code }) => (record.header.cxid, code),
                _ => panic!("deleting a missing znode must fail"),
            })
            .map(|(cxid, code)| (cxid, ErrorCode::from_code(code).unwrap()))
            .collect()
    }
}

/// Returns the payload of a delete request for a znode that does not exist.
fn delete() -> bytes::Bytes {
    let mut request = Vec::new();
    let mut out = Writer::new(&mut request);
    out.string("/none");
    out.int(-1);
    request.into()
}

/// Returns a learner's REQUEST packet with the payload of [`delete`].
fn forwarded(op: OpCode) -> QuorumPacket {
    let request = wire::ForwardedRequest {
        session: SESSION,
        cxid: Xid(1),
        op: op.code(),
        payload: delete(),
    };
    wire::request(&request, &[])
}

const MOVED: ErrorCode = ErrorCode::SessionMoved;
const EXECUTED: ErrorCode = ErrorCode::NoNode;

/// A write that a later write of its session has overtaken on another server must be rejected, even
/// if the session moves back in the same burst. Moves and writes from one server are processed in
/// the order in which it sent them.
#[test]
fn rejects_a_write_sent_before_the_session_moved_away_and_back() {
    let mut leader = TestLeader::new();
    leader.move_to_follower();
    leader.run_until_idle();
    leader.move_to_leader();
    leader.submit(OpCode::Delete, Xid(2), delete());
    leader.run_until_idle();
    // This write was sent before the move and arrives only now. The session moves back in the same
    // burst.
    leader.forward(Xid(1));
    leader.move_to_follower();
    leader.run_until_idle();
    leader.forward(Xid(3));
    leader.run_until_idle();
    let outcomes = [(Xid(2), EXECUTED), (Xid(1), MOVED), (Xid(3), EXECUTED)];
    assert_eq!(leader.outcomes(), outcomes);
}

#[test]
fn a_lease_is_confirmed_only_after_a_quorum_has_responded() {
    let mut leader = TestLeader::new();
    leader.respond_to_pings();
    leader.receive(wire::lease(&[
        (SESSION, TIMEOUT_MS),
        (SessionId(9), TIMEOUT_MS),
    ]));
    leader.run_until_idle();
    // The follower's request is its confirmation, and the two servers are a quorum.
    let response = wire::lease(&[(SessionId(9), TIMEOUT_MS)]);
    assert_eq!(std::mem::take(&mut leader.sent), [response]);

    // The leader alone is none.
    leader.core.now.instant = Instant(2);
    let leading = leader.leading.as_mut().unwrap();
    leading.renew_leases(&mut leader.core);
    leader.run_until_idle();
    let ping = leader.sent.pop().unwrap();
    assert_eq!((ping.kind, leader.sent.len()), (packet::PING, 0));
    let server = Arc::clone(&leader.core.server);
    assert!(!server.leases().is_leader_confirmed_since(Instant(1)));
    leader.receive(wire::ping_reply(ping.zxid, &[]));
    leader.run_until_idle();
    assert!(server.leases().is_leader_confirmed_since(Instant(1)));
}

#[test]
fn a_reconnect_that_waits_for_a_commit_does_not_delay_leases() {
    let mut leader = TestLeader::new();
    leader.respond_to_pings();
    leader.receive(wire::revalidate(SESSION, 2 * TIMEOUT_MS));
    leader.receive(wire::lease(&[]));
    assert_eq!(leader.respond_to_pings(), [packet::LEASE]);
    let last = leader.proposed.last().unwrap().header.zxid;
    leader.receive(QuorumPacket::without_payload(packet::ACK, last));
    assert_eq!(leader.respond_to_pings().last(), Some(&packet::REVALIDATE));
}

#[test]
fn a_reconnect_passes_congestion_but_not_the_writes_of_its_session() {
    let mut leader = TestLeader::new();
    leader.respond_to_pings();
    leader.leading.as_mut().unwrap().zab.limits.unsettled_max = 1;
    leader.submit(OpCode::Delete, Xid(1), delete());
    leader.receive(wire::revalidate(SessionId(9), TIMEOUT_MS));
    leader.run_until_idle();
    assert_eq!(leader.outcomes(), [], "the write waits");
    leader.move_to_follower();
    leader.forward(Xid(2));
    leader.run_until_idle();
    assert_eq!(leader.outcomes(), [(Xid(1), EXECUTED)]);
    assert_eq!(leader.proposed.len(), 3, "the move was recorded");
}

/// The last move determines the owner, whether it was to this server or to another.
#[test]
fn moves_in_one_burst_apply_in_arrival_order() {
    let mut leader = TestLeader::new();
    leader.move_to_follower();
    leader.move_to_leader();
    leader.run_until_idle();
    leader.submit(OpCode::Delete, Xid(1), delete());
    leader.forward(Xid(2));
    leader.run_until_idle();
    assert_eq!(leader.outcomes(), [(Xid(1), EXECUTED), (Xid(2), MOVED)]);
}

/// Returns what `run` writes to the server log.
pub(super) fn capture_log(run: impl FnOnce()) -> String {
    // While only one subscriber exists, `tracing` disables a message for all threads if a thread
    // without a subscriber reaches it first.
    let _second = tracing::Dispatch::new(tracing::subscriber::NoSubscriber::default());
    let log = tempfile::NamedTempFile::new().unwrap();
    let subscriber = tracing_subscriber::fmt().with_writer(log.reopen().unwrap());
    tracing::subscriber::with_default(subscriber.finish(), run);
    std::fs::read_to_string(log.path()).unwrap()
}
