//! One simulated server process: the peer, what it serves, its storage and its links.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use bytes::BytesMut;
use parking_lot::Mutex;

use super::client::Connection;
use super::disk::FaultyDisk;
use super::links::SnapshotSending;
use super::manners::{Manners, Mode};
use super::mutation::Mutation;
use super::operator::Settings;
use super::serve::Said;
use super::storage::Job;
use super::world::Event;
use crate::auth::AuthConfig;
use crate::config::{LoadConfig, Modes};
use crate::ids::{ConnId, Epoch, LinkId, ServerId, Zxid};
use crate::peer::dispatch::InFlight;
use crate::peer::{LinkDecoder, PeerConfig, QuorumPeer, RecoveredState};
use crate::pipeline::{PrepOptions, ServerCnxn, ServerOptions, Waker, ZkServer};
use crate::quorum::{QuorumVerifier, ReconfigRules, View, Views};
use crate::storage::worker::{FuzzySnapshot, Worker};
use crate::storage::{RecoveryNote, Storage, StorageError, StorageOptions};
use crate::time::Instant;

/// Ticks are short, so that a run sees many of them.
pub(super) const TICK_MS: u64 = 1_000;

/// A server of the ensemble: its disk outlives its processes.
pub(super) struct SimServer {
    pub(super) id: ServerId,
    pub(super) disk: FaultyDisk,
    /// What its dynamic files say.
    pub(super) views: Option<Views>,
    /// Its `zoo.cfg`. The operator changes it only while the server is down.
    pub(super) settings: Settings,
    pub(super) process: Option<Process>,
    /// The operator keeps the server down until this time.
    pub(super) held_until_us: u64,
    /// Whether the current process has restored a backup, and the outcome is still open.
    pub(super) is_restoring: bool,
    /// When the server last began to serve.
    pub(super) serving_since_us: u64,
    /// The epoch in which it did; its `currentEpoch` file is at least this.
    pub(super) served_epoch: Epoch,
    /// Rises with every start: events of an earlier process are stale.
    pub(super) incarnation: u64,
    /// Stands still (a stopped process): nothing is handled until it goes on.
    pub(super) paused: bool,
    /// Its machine has no power: nobody answers there, not even to refuse.
    pub(super) dark: bool,
    /// A bit has turned in its files, and no start has said so yet.
    pub(super) damaged: bool,
    /// What it had served by then: the next start has it, or says what is damaged.
    pub(super) had: Option<Zxid>,
    /// How far the sender's tree had come when this server's last SNAP was sent.
    pub(super) copied_up_to: Zxid,
    /// The next txn finds something in its tree that nobody made.
    pub(super) turns_strange: bool,
    /// That has happened, and it has not copied its leader's tree yet.
    pub(super) differs: bool,
    /// The epoch in which that happened last. Servers copy a tree once an epoch: a leader might be the one that differs.
    pub(super) strange_in: Epoch,
    /// Its database was taken away, and it has not been given another yet.
    pub(super) lost_its_data: bool,
    /// Its disk takes longer than usual until then.
    pub(super) slow_until_us: u64,
    /// How far its wall clock is ahead, ms.
    pub(super) clock_ahead_ms: i64,
    /// What came to its election port meanwhile: connections, and notifications on them.
    pub(super) letters: VecDeque<Event>,
    /// When it last went on after standing still.
    pub(super) awake_since_us: u64,
    /// What its machine has taken from clients while the process stood still.
    pub(super) backlog: VecDeque<(Connection, Said)>,
}

/// What a start found on the disk.
#[derive(Clone, Debug)]
pub(super) struct Recovery {
    pub(super) from_snapshot: bool,
    pub(super) torn_tail: bool,
    /// Why the history is not what it was.
    pub(super) untrusted: Option<String>,
    /// Where it ends.
    pub(super) last: Zxid,
    /// A snapshot was taken just there.
    pub(super) ends_at_snapshot: bool,
}

/// A running server.
pub(super) struct Process {
    pub(super) peer: QuorumPeer,
    pub(super) zk: Arc<ZkServer>,
    pub(super) worker: Worker<FaultyDisk>,
    pub(super) jobs: VecDeque<Job>,
    /// Whether two trees exceed the memory limit, so that the old one is freed before a load.
    pub(super) is_memory_tight: bool,
    /// The last link on which a SNAP made the server free its tree.
    pub(super) freed_for: Option<LinkId>,
    /// A run of the storage is scheduled.
    pub(super) storage_busy: bool,
    pub(super) in_flight: InFlight,
    pub(super) decoders: BTreeMap<LinkId, LinkDecoder>,
    /// Links that are being dialled, or stand.
    pub(super) dialling: BTreeSet<LinkId>,
    /// Links that the machine has accepted, and the process has not taken yet.
    pub(super) unaccepted: BTreeSet<LinkId>,
    /// Links whose other end is gone without a word, and the machine where it was: only who sends something finds out.
    pub(super) half_open: BTreeMap<LinkId, ServerId>,
    /// Snapshots that are being sent.
    pub(super) sending: BTreeMap<LinkId, SnapshotSending>,
    pub(super) snapshot: Option<FuzzySnapshot<FaultyDisk>>,
    pub(super) connections: BTreeMap<ConnId, Served>,
    /// Who came while there was no quorum.
    pub(super) visitor: Option<Arc<ServerCnxn>>,
    pub(super) wakes: Arc<Wakes>,
    pub(super) next_link: u64,
    /// Whom it follows, or tries to.
    pub(super) leader: Option<ServerId>,
    /// That one has told its epoch: it did lead.
    pub(super) is_led: bool,
    /// The earliest timer event that is scheduled.
    pub(super) timer_us: Option<u64>,
}

/// One client connection: who is at the other end, and the bytes not taken yet.
pub(super) struct Served {
    pub(super) cnxn: Arc<ServerCnxn>,
    pub(super) client: usize,
    /// Names the client's connection, which may have gone on to another server.
    pub(super) serial: u64,
    pub(super) input: BytesMut,
    /// Consecutive sweeps in which the server's tree lacked the session.
    pub(super) sessionless_sweeps: u8,
}

/// Connections that have something to say, in the order in which they said so.
#[derive(Default)]
pub(super) struct Wakes(Mutex<Vec<ConnId>>);

impl Wakes {
    pub(super) fn push(&self, conn: ConnId) {
        self.0.lock().push(conn);
    }

    pub(super) fn drain(&self) -> Vec<ConnId> {
        std::mem::take(&mut *self.0.lock())
    }
}

/// Wakes one connection.
pub(super) struct ConnWaker {
    pub(super) conn: ConnId,
    pub(super) wakes: Arc<Wakes>,
}

impl Waker for ConnWaker {
    fn wake(&self) {
        self.wakes.0.lock().push(self.conn);
    }
}

/// The ensemble as a server sees it.
fn view_of(view: View, my_id: ServerId, mutation: Mutation) -> View {
    if mutation != Mutation::QuorumTooSmall {
        return view;
    }
    // Half of an odd ensemble, rounded down, is taken for a quorum: this server and those behind it.
    let voters = view.members().voters();
    let mine = voters.iter().position(|voter| *voter == my_id).unwrap_or(0);
    let half = voters.len() / 2;
    let few = voters.iter().copied().cycle().skip(mine).take(half);
    view.counted_by(QuorumVerifier::majority(few))
}

impl SimServer {
    /// A server with an empty disk that was never started.
    pub(super) fn new(id: ServerId, settings: Settings) -> Self {
        Self {
            id,
            disk: FaultyDisk::default(),
            views: None,
            settings,
            process: None,
            held_until_us: 0,
            is_restoring: false,
            serving_since_us: 0,
            served_epoch: Epoch(0),
            incarnation: 0,
            paused: false,
            dark: false,
            damaged: false,
            had: None,
            copied_up_to: Zxid::ZERO,
            turns_strange: false,
            differs: false,
            strange_in: Epoch(0),
            lost_its_data: false,
            slow_until_us: 0,
            clock_ahead_ms: 0,
            awake_since_us: 0,
            backlog: VecDeque::new(),
            letters: VecDeque::new(),
        }
    }

    /// Starts a process on what the disk holds. A disk that cannot be read leaves the server down; the
    /// fault model never damages synced bytes, so that is a bug of the storage.
    ///
    /// # Errors
    /// What recovery says.
    pub(super) fn start(
        &mut self,
        manners: &Manners,
        started: Instant,
        seed: u64,
        mutation: Mutation,
    ) -> Result<Recovery, StorageError> {
        let options = StorageOptions {
            prealloc_bytes: 16 << 10,
            commit_log_count: 20,
            snap_count: 60,
            distributed: true,
            seed,
            ..StorageOptions::default()
        };
        let (storage, recovered) = Storage::open(self.disk.clone(), options)?;
        let torn = |note: &RecoveryNote| matches!(note, RecoveryNote::TornTail { .. });
        let recovery = Recovery {
            from_snapshot: recovered.snapshot_zxid > Zxid::ZERO,
            last: recovered.last_zxid,
            ends_at_snapshot: recovered.snapshot_zxid == recovered.last_zxid,
            untrusted: recovered.untrusted.as_ref().map(ToString::to_string),
            torn_tail: recovered.notes.iter().any(torn),
        };
        let (tree, state) = RecoveredState::split(recovered);
        let options = server_options(self.id, manners, self.settings);
        let zk = Arc::new(ZkServer::new(options, started));
        zk.replace_tree(tree);
        let config = self.peer_config(manners, mutation);
        let peer = QuorumPeer::new(config, Arc::clone(&zk), state);
        self.incarnation += 1;
        self.paused = false;
        self.dark = false;
        self.process = Some(Process::new(peer, zk, storage, seed.is_multiple_of(4)));
        Ok(recovery)
    }

    fn peer_config(&self, manners: &Manners, mutation: Mutation) -> PeerConfig {
        let kept = self.views.clone();
        let view = kept.as_ref().map_or(&manners.view, |kept| &kept.view);
        PeerConfig {
            my_id: Some(self.id),
            view: view_of(view.clone(), self.id, mutation),
            next_view: kept.and_then(|kept| kept.next),
            tick_time_ms: TICK_MS,
            init_limit: 10,
            sync_limit: 5,
            notification_interval_min_ms: 200,
            notification_interval_max_ms: 60_000,
            commit_log_count: if manners.snaps_soon() { 1 } else { 20 },
            epoch_txns_max: manners.epoch_txns_max,
            container_check_interval_ms: 60_000,
            container_max_per_minute: 10_000,
            container_never_used_ms: 0,
            prep: PrepOptions {
                local_sessions: manners.has(Mode::LocalSessions),
                close_at_once: manners.close_at_once,
                auth: AuthConfig {
                    skip_acl: manners.spares > 0,
                    ..AuthConfig::default()
                },
                reconfig: self.settings.reconfig_enabled.then_some(ReconfigRules {
                    standalone_enabled: false,
                    multi_address_enabled: false,
                }),
                ..PrepOptions::default()
            },
            load: LoadConfig {
                diff_size_factor: LoadConfig::default()
                    .diff_size_factor
                    .filter(|_| !manners.snaps_soon()),
                ..LoadConfig::default()
            },
        }
    }
}

fn server_options(id: ServerId, manners: &Manners, settings: Settings) -> ServerOptions {
    ServerOptions {
        server_id: id,
        min_session_timeout_ms: 2_000,
        max_session_timeout_ms: settings.max_session_timeout_ms,
        jute_max_buffer: settings.max_buffer,
        max_client_cnxns: 0,
        modes: Modes {
            observer_master_port: manners.masters.into(),
            local_sessions: manners.has(Mode::LocalSessions),
            upgrades_sessions: true,
            read_only: manners.has(Mode::ReadOnly),
            ..Modes::default()
        },
        ..ServerOptions::default()
    }
}

impl Process {
    fn new(
        peer: QuorumPeer,
        zk: Arc<ZkServer>,
        storage: Storage<FaultyDisk>,
        is_memory_tight: bool,
    ) -> Self {
        Self {
            peer,
            zk,
            worker: Worker::new(storage),
            jobs: VecDeque::new(),
            is_memory_tight,
            freed_for: None,
            storage_busy: false,
            in_flight: VecDeque::new(),
            decoders: BTreeMap::new(),
            dialling: BTreeSet::new(),
            unaccepted: BTreeSet::new(),
            half_open: BTreeMap::new(),
            sending: BTreeMap::new(),
            snapshot: None,
            connections: BTreeMap::new(),
            visitor: None,
            wakes: Arc::default(),
            next_link: 0,
            leader: None,
            is_led: false,
            timer_us: None,
        }
    }
}
