//! An ensemble of real peers in virtual time. Messages and fsyncs take no time, and faults occur
//! only where a test injects them. The transaction log is never truncated.

mod apache_data;
mod early_reads;
mod health;
mod replaced_leader;
mod restored_sessions;
mod roles;
mod sessions;
mod transfer;

use std::collections::{BTreeMap, VecDeque};

use bytes::{Bytes, BytesMut};
use zkd_config::FeatureConfig;
use zkd_proto::event::{PeerEvent, ServerState};
use zkd_proto::record::proto::{ConnectRequest, SetDataRequest};
use zkd_proto::time::Now;
use zkd_state::pipeline::TxnDecodeError;
use zkd_state::pipeline::{ServerCnxn, Waker};
use zkd_state::quorum::CommittedAndNextViews;
use zkd_state::tree::SnapshotCursor;

use super::*;
use crate::election::{self, Notification, Vote};
use crate::peer::dispatch::{self, BatchesAwaitingFsync, Driver};
use crate::peer::{
    DriverCommand, Envelope, HistoryDefect, LinkDecoder, LinkItem, QuorumPeer, RecoveredState,
    RestoreState, SNAPSHOT_SIGNATURE, StartServing,
};
use crate::zab::{BatchId, Write};

/// A server's faults, and the record of its actions.
#[derive(Default)]
struct TestHost {
    /// The number of batches after which the disk stalls; `None` for a healthy disk.
    stalls_after: Option<usize>,
    is_partitioned: bool,
    /// The servers with which this one exchanges no packets.
    cut_off_from: Vec<i64>,
    /// True if the transactions of a DIFF, and all packets after them, do not reach this server.
    has_narrow_link: bool,
    /// The proposal after which no packet of the same connection reaches this server.
    clogs_after: Option<Zxid>,
    clogged_link: Option<LinkId>,
    /// The transaction log. Without one, reads never complete.
    log: Option<Vec<(Zxid, Bytes)>>,
    snapshots_sent: usize,
    fails_port_probes: bool,
    /// True if the server opens no heartbeat link, like Apache ZooKeeper.
    lacks_heartbeats: bool,
    awaiting_fsync: BatchesAwaitingFsync,
    delivered: Vec<Delivery>,
    port_probes: usize,
    has_stood_back: bool,
    first_role_ended_at: Option<u64>,
}

/// A client connection, with the id of its server.
struct TestClient(i64, Arc<ServerCnxn>);

impl TestClient {
    fn is_open(&self) -> bool {
        !self.1.take_output(&mut Vec::new()).close
    }
}

struct NoopWaker;

impl Waker for NoopWaker {
    fn wake(&self) {}
}

#[derive(Default)]
struct Ensemble {
    peers: BTreeMap<i64, QuorumPeer>,
    hosts: BTreeMap<i64, TestHost>,
    /// The learner, its link id and the accepting server, indexed by that server's link id.
    links: Vec<(i64, LinkId, i64)>,
    inputs: VecDeque<(i64, Input)>,
    /// The server whose actions are being executed.
    current: i64,
    connection_count: u64,
    now: Now,
}

impl Ensemble {
    /// Creates 3 voters with equal histories. Server 3 wins the first election.
    fn new() -> Self {
        Self::with(3, |_, _| {})
    }

    /// Creates `count` servers. A single one is standalone.
    fn with(count: i64, configure: impl Fn(&mut PeerConfig, &mut FeatureConfig)) -> Self {
        let mut ensemble = Self::default();
        for sid in 1..=count {
            let (mut config, mut options) = (config(), ServerOptions::default());
            config.my_id = (count > 1).then_some(ServerId(sid));
            (options.server_id, options.min_session_timeout_ms) = (ServerId(sid), 1);
            configure(&mut config, &mut options.modes);
            let recovered = RecoveredState {
                last_zxid: Zxid::new(Epoch(1), 1),
                committed: vec![(Zxid::new(Epoch(1), 1), Bytes::new())],
                accepted_epoch: Epoch(1),
                current_epoch: Epoch(1),
                defect: HistoryDefect::None,
            };
            let server = Arc::new(ZkServer::new(options, Instant(0)));
            let mut peer = QuorumPeer::new(config, server, recovered);
            peer.start(ensemble.now);
            ensemble.peers.insert(sid, peer);
            ensemble.inputs.push_back((sid, Input::Timeout));
        }
        ensemble
    }

    fn peer(&mut self, sid: i64) -> &mut QuorumPeer {
        self.peers.get_mut(&sid).unwrap()
    }

    fn host(&mut self, sid: i64) -> &mut TestHost {
        self.hosts.entry(sid).or_default()
    }

    fn server(&self, sid: i64) -> &ZkServer {
        &self.peers[&sid].core.server
    }

    fn step(&mut self, sid: i64, input: Input) {
        self.inputs.push_back((sid, input));
        self.run(0);
    }

    /// Processes all messages, fsyncs and timers of the next `duration_ms`.
    fn run(&mut self, duration_ms: u64) {
        let end = self.now.instant + duration_ms;
        for _ in 0..10_000 {
            let Some((sid, input)) = self.next_input(end) else {
                return;
            };
            self.current = sid;
            dispatch::release_durable_packets(self, &input);
            let peer = self.peers.get_mut(&sid).unwrap();
            peer.step(self.now, input);
            let ready = peer.ready();
            assert_eq!(dispatch::execute(self, ready), None);
        }
        panic!("livelock at {:?}", self.now.instant);
    }

    fn next_input(&mut self, end: Instant) -> Option<(i64, Input)> {
        if let Some(input) = self.inputs.pop_front() {
            return Some(input);
        }
        for (&sid, host) in &mut self.hosts {
            if let Some(&(batch_id, _)) = host.awaiting_fsync.front()
                && host.stalls_after != Some(0)
            {
                host.stalls_after = host.stalls_after.map(|count| count - 1);
                return Some((sid, Input::Wrote(batch_id)));
            }
        }
        let timers = self
            .peers
            .iter()
            .filter_map(|(&sid, it)| Some((it.poll_timeout()?, sid)));
        let due = timers.min().filter(|it| it.0 <= end);
        self.now.instant = due.map_or(end, |it| it.0).max(self.now.instant);
        self.now.wall_ms = self.now.instant.0.cast_signed();
        due.map(|(_, sid)| (sid, Input::Timeout))
    }

    fn transmit(&mut self, to: i64, input: Input) {
        let from = self.current;
        let mut is_cut =
            |a, b| self.host(a).is_partitioned || self.host(a).cut_off_from.contains(&b);
        if !is_cut(from, to) && !is_cut(to, from) {
            self.inputs.push_back((to, input));
        }
    }

    /// Partitions a server, and resets its quorum connections at both ends.
    fn disconnect(&mut self, sid: i64) {
        self.host(sid).is_partitioned = true;
        for (id, &(learner, link, leader)) in (0..).zip(&self.links) {
            if sid == learner || sid == leader {
                self.inputs.extend([
                    (leader, Input::LearnerClosed(LinkId(id))),
                    (learner, Input::LeaderClosed(link, String::new())),
                ]);
            }
        }
        self.run(0);
    }

    fn send_to_leader(&mut self, link: LinkId, input: impl FnOnce(LinkId) -> Input) {
        let mut links = self.links.iter();
        if let Some(id) = links.position(|it| (it.0, it.1) == (self.current, link)) {
            self.transmit(self.links[id].2, input(LinkId(id as u64)));
        }
    }

    fn send_to_learner(&mut self, id: LinkId, input: impl FnOnce(LinkId) -> Input) {
        let (learner, link, _) = self.links[id.0 as usize];
        let (host, input) = (self.host(learner), input(link));
        if host.clogged_link == Some(link) {
            return;
        }
        if let Input::LeaderPacket(_, it) = &input
            && (host.has_narrow_link && it.kind == packet::DIFF
                || it.kind == packet::PROPOSAL && host.clogs_after == Some(it.zxid))
        {
            host.clogged_link = Some(link);
        }
        self.transmit(learner, input);
    }

    fn send_snapshot(&mut self, id: LinkId, zxid: Zxid) {
        self.host(self.current).snapshots_sent += 1;
        let mut bytes = QuorumPacket::without_payload(packet::SNAP, zxid).to_vec();
        let tree = self.server(self.current).tree();
        assert!(SnapshotCursor::new().next_chunk(&tree.read(), &mut bytes, usize::MAX));
        bytes.extend(SNAPSHOT_SIGNATURE.to_owned().to_vec());
        let mut decoder = LinkDecoder::new(100);
        decoder.buffer().extend_from_slice(&bytes);
        let Ok(Some(LinkItem::Snapshot(zxid, tree))) = decoder.next_item() else {
            panic!("a SNAP ends with its signature");
        };
        self.send_to_learner(id, |link| Input::LeaderSnapshot(link, zxid, tree));
        self.transmit(self.current, Input::SnapshotSent(id));
    }

    /// Requests a new session, which is a write.
    fn connect(&mut self, sid: i64, timeout_ms: i32) -> TestClient {
        self.connect_as(SessionId::NONE, sid, timeout_ms)
    }

    /// Sends a connect request for `session`.
    fn connect_as(&mut self, session: SessionId, sid: i64, timeout_ms: i32) -> TestClient {
        self.run(0);
        self.connection_count += 1;
        let (server, address) = (self.server(sid), [127, 0, 0, 1].into());
        let id = ConnId(self.connection_count);
        let cnxn = server.register_connection(id, address, Arc::new(NoopWaker), self.now.instant);
        let client = TestClient(sid, cnxn.unwrap());
        let request = ConnectRequest {
            protocol_version: 0,
            last_zxid_seen: Zxid::ZERO,
            timeout_ms,
            session_id: session,
            passwd: Some(zkd_state::auth::session_password(session).to_vec().into()),
            read_only: None,
        };
        self.send_frame(&client, &request.to_vec());
        assert!(client.is_open());
        client
    }

    fn send_frame(&mut self, client: &TestClient, body: &[u8]) {
        let mut frame = BytesMut::from(&(body.len() as u32).to_be_bytes()[..]);
        frame.extend_from_slice(body);
        self.send_bytes(client, frame);
    }

    fn send_bytes(&mut self, TestClient(sid, cnxn): &TestClient, mut bytes: BytesMut) {
        let mut submitted = Vec::new();
        cnxn.on_bytes(self.server(*sid), &mut bytes, self.now, &mut submitted);
        self.inputs
            .extend(submitted.into_iter().map(|it| (*sid, Input::from(it))));
        self.run(0);
    }

    /// Writes `bytes` bytes to the root znode.
    fn set_data(&mut self, client: &TestClient, xid: i32, bytes: usize) {
        let header = [xid, OpCode::SetData.code()].map(i32::to_be_bytes);
        let set = SetDataRequest {
            path: "/".to_owned(),
            data: Some(vec![0; bytes].into()),
            version: -1,
        };
        self.send_frame(client, &[header.concat(), set.to_vec()].concat());
    }

    fn has_session(&self, sid: i64, client: &TestClient) -> bool {
        let session = client.1.session();
        let tree = self.server(sid).tree().read();
        tree.sessions().contains_key(&session)
    }
}

impl Driver for Ensemble {
    fn batches_awaiting_fsync(&mut self) -> &mut BatchesAwaitingFsync {
        &mut self.host(self.current).awaiting_fsync
    }

    fn adopt_and_store_views(&mut self, _: CommittedAndNextViews) {}

    fn control(&mut self, control: DriverCommand) {
        let me = self.current;
        match control {
            DriverCommand::ConnectHeartbeat(..) if self.host(me).lacks_heartbeats => {}
            DriverCommand::ConnectLeader(link, to)
            | DriverCommand::ConnectMaster(link, to)
            | DriverCommand::ConnectHeartbeat(link, to) => {
                self.links.push((me, link, to.0));
                self.send_to_leader(link, Input::LearnerConnected);
                self.transmit(me, Input::LeaderConnected(link));
            }
            DriverCommand::CloseLeader(link) => self.send_to_leader(link, Input::LearnerClosed),
            DriverCommand::CloseLearner(id) => {
                self.send_to_learner(id, |link| Input::LeaderClosed(link, String::new()));
            }
            DriverCommand::ProbePorts(sid) => {
                self.host(sid.0).port_probes += 1;
                let error = self.host(sid.0).fails_port_probes.then(String::new);
                self.transmit(me, Input::PortsProbed(sid, error));
            }
            DriverCommand::ReadTxns {
                link,
                after,
                bytes_max,
                ..
            } => {
                if let Some(mut txns) = self.host(me).log.clone() {
                    txns.retain(|(zxid, _)| *zxid > after);
                    let bytes: u64 = txns.iter().map(|(_, txn)| txn.len() as u64).sum();
                    self.transmit(
                        me,
                        Input::TxnsRead(link, (bytes <= bytes_max).then_some(txns)),
                    );
                }
            }
            DriverCommand::LookUpCommit(lookup) => {
                self.transmit(me, Input::CommitLookedUp(lookup.link, false));
            }
            DriverCommand::Reload(_) => {}
        }
    }

    fn send(&mut self, envelope: Envelope) {
        let from = ServerId(self.current);
        match envelope {
            Envelope::Election(to, notification) => {
                self.host(from.0).has_stood_back |= notification.vote.leader == ServerId::NONE;
                let input = election::Input::Notification { from, notification };
                self.transmit(to.0, Input::Election(input));
            }
            Envelope::Leader(link, sent) => {
                for packet in sent.into_packets() {
                    self.send_to_leader(link, |id| Input::LearnerPacket(id, packet));
                }
            }
            Envelope::Learner(id, sent @ (Outgoing::Packet(_) | Outgoing::Run(_))) => {
                for packet in sent.into_packets() {
                    self.send_to_learner(id, |link| Input::LeaderPacket(link, packet));
                }
            }
            Envelope::Learner(id, Outgoing::Snapshot(zxid)) => self.send_snapshot(id, zxid),
            Envelope::Learner(id, Outgoing::Flush) => self.transmit(from.0, Input::Flushed(id)),
        }
    }

    fn store(&mut self, writes: Vec<Write>, _: BatchId) {
        for write in writes {
            if let (Write::Txn(it), Some(log)) = (write, &mut self.host(self.current).log) {
                log.push((it.zxid, it.txn));
            }
        }
    }

    fn deliver(&mut self, deliveries: &[Delivery]) -> Result<(), TxnDecodeError> {
        self.host(self.current)
            .delivered
            .extend_from_slice(deliveries);
        self.replay(deliveries)
    }

    fn replay(&mut self, deliveries: &[Delivery]) -> Result<(), TxnDecodeError> {
        if !deliveries.is_empty() {
            self.server(self.current).apply(deliveries, self.now)?;
        }
        Ok(())
    }

    fn serve(&mut self, serving: StartServing) {
        serving.execute(self.server(self.current), true);
    }

    fn report(&mut self, event: PeerEvent) {
        if let PeerEvent::SteppedDown { .. } = event {
            let now_ms = self.now.instant.0;
            self.host(self.current)
                .first_role_ended_at
                .get_or_insert(now_ms);
        }
    }
}
