//! Fuzz harness: one server with its storage and without I/O. Unlike the simulator, it does not
//! assume that peers follow the protocol.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, LazyLock};

use bytes::BytesMut;
use zkd::event::PeerEvent;
use zkd::ids::{ConnId, LinkId, ServerId};
use zkd_config::{Config, ThrottleConfig};
use zkd_proto::time::{Instant, Now};
use zkd_replication::peer::dispatch::{self, BatchesAwaitingFsync, Driver};
use zkd_replication::peer::{
    DriverCommand, Envelope, Input, LinkDecoder, LinkItem, PeerConfig, QuorumPeer, RecoveredState,
    StartServing,
};
use zkd_replication::storage::{Storage, StorageError, StorageOptions};
use zkd_replication::zab::{BatchId, Write};
use zkd_sim::FaultyDisk;
use zkd_state::auth::AuthConfig;
use zkd_state::pipeline::{
    Delivery, PrepOptions, ServerCnxn, ServerOptions, TxnDecodeError, Waker, ZkServer,
};
use zkd_state::quorum::{CommittedAndNextViews, ReconfigRules, View};

static ENSEMBLE: LazyLock<View> = LazyLock::new(|| {
    let text = "server.1=a:1:2;3\nserver.2=b:1:2;3\nserver.3=c:1:2;3\nserver.4=d:1:2:observer;3\n";
    View::parse(text).unwrap()
});

/// Authentication settings with SASL enabled and the superuser `super:test`.
static AUTH: LazyLock<AuthConfig> = LazyLock::new(|| {
    let text = "dataDir=/\nclientPort=1\nauthProvider.1=org.apache.zookeeper.server.auth.SASLAuthenticationProvider\n\
        DigestAuthenticationProvider.superDigest=super:D/InIHSb7yEEbrWz8b9l71RjZJU=\n";
    let jaas =
        "Server { org.apache.zookeeper.server.auth.DigestLoginModule required user_a=\"b\"; };";
    let config = Config::parse_with_extra(text, "zoo.cfg", Vec::new())
        .unwrap()
        .config;
    AuthConfig::from(&config.with_jaas(jaas, "jaas.conf").unwrap().0)
});

struct NoopWaker;

impl Waker for NoopWaker {
    fn wake(&self) {}
}

pub(super) struct FuzzServer {
    pub(super) zk: Arc<ZkServer>,
    pub(super) storage: Storage<FaultyDisk>,
    /// True while the disk is stalled, so that write batches stay queued.
    pub(super) is_stalled: bool,
    /// True if the server has exited in an orderly way, with a reason.
    pub(super) has_exited: bool,
    /// The most recent connection to a leader.
    pub(super) leader: LinkId,
    peer: QuorumPeer,
    now: Now,
    /// Batches that wait for the disk. A batch without writes is a reload.
    batches: VecDeque<(Vec<Write>, BatchId)>,
    in_flight: BatchesAwaitingFsync,
    inputs: VecDeque<Input>,
    links: BTreeMap<LinkId, LinkDecoder>,
    clients: BTreeMap<u8, (Arc<ServerCnxn>, BytesMut)>,
    connections: u64,
}

pub(super) fn storage_options(distributed: bool) -> StorageOptions {
    StorageOptions {
        prealloc_bytes: 8 << 10,
        distributed,
        ..StorageOptions::default()
    }
}

/// Returns true for all servers but one, so that both values of the setting are fuzzed.
fn has_keeper_extensions(my_id: Option<ServerId>) -> bool {
    my_id != Some(ServerId(4))
}

fn config(my_id: Option<ServerId>) -> PeerConfig {
    PeerConfig {
        my_id,
        view: ENSEMBLE.clone(),
        next_view: None,
        tick_time_ms: 1000,
        init_limit: 10,
        sync_limit: 5,
        notification_interval_min_ms: 200,
        notification_interval_max_ms: 60_000,
        commit_log_count: 4,
        epoch_txns_max: u32::MAX - 1,
        container_check_interval_ms: 1000,
        container_max_per_minute: 10_000,
        container_never_used_ms: 2000,
        prep: PrepOptions {
            auth: AUTH.clone(),
            extended_types_enabled: true,
            enforce_quota: true,
            close_at_once: 2,
            keeper_extensions: has_keeper_extensions(my_id),
            reconfig: Some(ReconfigRules {
                standalone_enabled: false,
                multi_address_enabled: true,
            }),
            ..PrepOptions::default()
        },
        load: ThrottleConfig::default(),
    }
}

impl FuzzServer {
    /// Creates a voter (ids 1 to 3), an observer (id 4) or a standalone server (`None`).
    pub(super) fn new(my_id: Option<ServerId>) -> Self {
        let options = storage_options(my_id.is_some());
        let (storage, recovered) = Storage::open(FaultyDisk::default(), options).unwrap();
        let (_, state) = RecoveredState::split(recovered);
        let mut options = ServerOptions {
            auth: AUTH.clone(),
            ..ServerOptions::default()
        };
        options.modes.observer_master_port = u16::from(my_id == Some(ServerId(1)));
        options.modes.keeper_extensions = has_keeper_extensions(my_id);
        let zk = Arc::new(ZkServer::new(options, Instant(0)));
        let mut server = Self {
            peer: QuorumPeer::new(config(my_id), Arc::clone(&zk), state),
            zk,
            storage,
            is_stalled: false,
            has_exited: false,
            leader: LinkId(u64::MAX),
            now: Now::default(),
            batches: VecDeque::new(),
            in_flight: BatchesAwaitingFsync::new(),
            inputs: VecDeque::new(),
            links: BTreeMap::new(),
            clients: BTreeMap::new(),
            connections: 0,
        };
        server.peer.start(server.now);
        server.settle();
        server
    }

    pub(super) fn step(&mut self, input: Input) {
        if !self.has_exited {
            self.peer.step(self.now, input);
            self.settle();
        }
    }

    pub(super) fn advance(&mut self, ms: u64) {
        self.now.instant = self.now.instant + ms;
        self.now.wall_ms += ms.cast_signed();
        self.step(Input::Timeout);
        self.zk.close_timed_out(self.now.instant);
    }

    /// Delivers bytes on a quorum connection. An unknown `link` is treated as a new learner
    /// connection.
    pub(super) fn recv_from_peer(&mut self, link: LinkId, bytes: &[u8]) {
        let is_from_leader = link == self.leader;
        if !is_from_leader && !self.links.contains_key(&link) {
            self.links.insert(link, LinkDecoder::new(1 << 20));
            self.step(Input::LearnerConnected(link));
        }
        let mut bytes = bytes;
        while let Some(decoder) = self.links.get_mut(&link) {
            decoder
                .buffer()
                .extend_from_slice(std::mem::take(&mut bytes));
            let input = match (decoder.next_item(), is_from_leader) {
                (Ok(None), _) => return,
                (Ok(Some(LinkItem::Packet(packet))), false) => Input::LearnerPacket(link, packet),
                (Ok(Some(LinkItem::Packet(packet))), true) => Input::LeaderPacket(link, packet),
                (Ok(Some(LinkItem::Snapshot(zxid, tree))), true) => {
                    Input::LeaderSnapshot(link, zxid, tree)
                }
                _ => return self.close_link(link),
            };
            self.step(input);
        }
    }

    pub(super) fn close_link(&mut self, link: LinkId) {
        self.links.remove(&link);
        self.step(match link == self.leader {
            true => Input::LeaderClosed(link, String::new()),
            false => Input::LearnerClosed(link),
        });
    }

    pub(super) fn is_connected(&self, client: u8) -> bool {
        self.clients.contains_key(&client)
    }

    /// Delivers bytes from a client, and first opens its connection if necessary.
    pub(super) fn recv_from_client(&mut self, client: u8, bytes: &[u8]) {
        let (cnxn, mut input) = self.clients.remove(&client).unwrap_or_else(|| {
            self.connections += 1;
            let (conn, from) = (ConnId(self.connections), [127, 0, 0, client].into());
            let opened =
                self.zk
                    .register_connection(conn, from, Arc::new(NoopWaker), self.now.instant);
            (opened.unwrap(), BytesMut::new())
        });
        input.extend_from_slice(bytes);
        loop {
            let (mut submits, mut output) = (Vec::new(), Vec::new());
            cnxn.on_bytes(&self.zk, &mut input, self.now, &mut submits);
            for submit in submits {
                self.step(submit.into());
            }
            if cnxn.take_output(&mut output).close {
                return self.zk.unregister_connection(cnxn.id());
            }
            if output.is_empty() || input.is_empty() {
                break;
            }
        }
        self.clients.insert(client, (cnxn, input));
    }

    pub(super) fn close_client(&mut self, client: u8) {
        if let Some((cnxn, _)) = self.clients.remove(&client) {
            self.zk.unregister_connection(cnxn.id());
        }
    }

    /// Drives the peer until it has nothing left to do. Its packets are discarded.
    pub(super) fn settle(&mut self) {
        while !self.has_exited {
            let ready = self.peer.ready();
            self.has_exited = dispatch::execute(self, ready).is_some();
            if let Some((writes, batch_id)) = self.batches.pop_front_if(|_| !self.is_stalled) {
                let stored = self.write(writes, batch_id);
                self.has_exited |= stored.is_err();
                self.inputs.extend(stored);
            }
            let Some(input) = self.inputs.pop_front() else {
                return;
            };
            dispatch::release_durable_packets(self, &input);
            self.peer.step(self.now, input);
        }
    }

    fn write(&mut self, write: Vec<Write>, batch_id: BatchId) -> Result<Input, StorageError> {
        let storage = &mut self.storage;
        if write.is_empty() {
            return Ok(Input::Reloaded(batch_id, storage.reload()?.into()));
        }
        for write in write {
            match write {
                Write::Txn(proposal) => storage.append(proposal.zxid, &proposal.txn)?,
                Write::AcceptedEpoch(epoch) => storage.set_accepted_epoch(epoch)?,
                Write::CurrentEpoch(epoch) => storage.set_current_epoch(epoch)?,
                Write::Snapshot(_) => drop(storage.write_snapshot(&self.zk.tree().read())?),
                Write::Truncate(to) | Write::TruncateLog(to) => {
                    return Ok(Input::Reloaded(batch_id, storage.truncate(to)?.into()));
                }
            }
            storage.sync()?;
        }
        Ok(Input::Wrote(batch_id))
    }
}

impl Driver for FuzzServer {
    fn batches_awaiting_fsync(&mut self) -> &mut BatchesAwaitingFsync {
        &mut self.in_flight
    }

    fn adopt_and_store_views(&mut self, _: CommittedAndNextViews) {}

    fn control(&mut self, control: DriverCommand) {
        match control {
            DriverCommand::ConnectLeader(link, _) | DriverCommand::ConnectMaster(link, _) => {
                self.leader = link;
                self.links.insert(link, LinkDecoder::new(1 << 20));
                self.inputs.push_back(Input::LeaderConnected(link));
            }
            DriverCommand::ReadTxns { link, .. } => {
                self.inputs.push_back(Input::TxnsRead(link, None))
            }
            DriverCommand::LookUpCommit(lookup) => self
                .inputs
                .push_back(Input::CommitLookedUp(lookup.link, false)),
            DriverCommand::CloseLeader(link) | DriverCommand::CloseLearner(link) => {
                self.links.remove(&link);
            }
            DriverCommand::ConnectHeartbeat(..) | DriverCommand::ProbePorts(_) => {}
            DriverCommand::Reload(batch_id) => self.batches.push_back((Vec::new(), batch_id)),
        }
    }

    fn send(&mut self, _: Envelope) {}

    fn store(&mut self, writes: Vec<Write>, batch_id: BatchId) {
        self.batches.push_back((writes, batch_id));
    }

    fn deliver(&mut self, deliveries: &[Delivery]) -> Result<(), TxnDecodeError> {
        self.zk.apply(deliveries, self.now)
    }

    fn replay(&mut self, deliveries: &[Delivery]) -> Result<(), TxnDecodeError> {
        self.zk.apply(deliveries, self.now)
    }

    fn serve(&mut self, serving: StartServing) {
        serving.execute(&self.zk, true);
    }

    fn report(&mut self, _: PeerEvent) {}
}
