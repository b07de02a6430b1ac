//! A simulated server and its process: the peer, its clients, its storage and its links.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use bytes::BytesMut;
use parking_lot::Mutex;
use zkd_config::{FeatureConfig, ThrottleConfig};
use zkd_proto::ids::{ConnId, Epoch, LinkId, ServerId, Zxid};
use zkd_proto::time::Instant;
use zkd_replication::database::{
    DataDirs, Database, IdentityFiles, StartError, StartSettings, Upkeep,
};
use zkd_replication::identity::{IdentityExchange, SharedIdentity, TreeSource};
use zkd_replication::peer::dispatch::BatchesAwaitingFsync;
use zkd_replication::peer::{LinkDecoder, PeerConfig, QuorumPeer, RecoveredState};
use zkd_replication::storage::faulty_disk::FaultyDisk;
use zkd_replication::storage::worker::Worker;
use zkd_replication::storage::{RecoveryNote, Storage, StorageOptions};
use zkd_replication::zab::FlowLimits;
use zkd_state::auth::AuthConfig;
use zkd_state::data_state::DataReport;
use zkd_state::pipeline::{PrepOptions, ServerCnxn, ServerOptions, Waker, ZkServer};
use zkd_state::quorum::{CommittedAndNextViews, QuorumVerifier, ReconfigRules, View};

use crate::client::Connection;
use crate::client_port::ClientInput;
use crate::driver_bugs::Mutation;
use crate::lifecycle::Expectation;
use crate::operator::Settings;
use crate::profile::{LogPlace, NoQuorumFeature, RunProfile};
use crate::quorum_port::SnapshotTransfer;
use crate::slow_reads::LogReads;
use crate::storage::{DroppedFiles, Job, Snapshots};
use crate::world::Event;

/// Length of a tick. It is short, so that a run spans many ticks.
pub(crate) const TICK_MS: u64 = 1_000;

/// Limits that a few transactions reach, so that flow control is at work in half of the processes.
pub(crate) const TIGHT_LIMITS: FlowLimits = FlowLimits {
    link_window: 2_000,
    unsettled_max: 4_000,
    held_diff_max: 3_000,
};

/// A simulated server. Its disk persists across restarts of its process.
pub(crate) struct SimServer {
    pub(crate) id: ServerId,
    /// The two `version-2` directories.
    pub(crate) disk: FaultyDisk,
    /// `dataDir` itself.
    pub(crate) data_dir: FaultyDisk,
    /// Copies of `disk` and `data_dir` from some earlier time.
    pub(crate) earlier_files: [FaultyDisk; 2],
    /// The member lists stored in the server's dynamic configuration files.
    pub(crate) views: Option<CommittedAndNextViews>,
    /// A member list that has lost lines, and replaces the right one until it is corrected.
    pub(crate) short_list: Option<View>,
    /// A committed transaction that the server must not discard.
    pub(crate) protected_zxid: Option<Zxid>,
    /// The server's `zoo.cfg`. The operator changes it only while the server is down.
    pub(crate) settings: Settings,
    pub(crate) process: Option<Process>,
    /// The operator keeps the server down until this time.
    pub(crate) kept_down_until_us: u64,
    /// Whether the current process has restored a backup, and the outcome is still open.
    pub(crate) is_restore_unresolved: bool,
    /// When the server last started serving.
    pub(crate) serving_since_us: u64,
    /// The epoch in which it last started serving; its `currentEpoch` file is at least this.
    pub(crate) served_epoch: Epoch,
    /// Incremented at each start, so that events for an earlier process can be ignored.
    pub(crate) incarnation: u64,
    /// Whether the process is paused and handles no events.
    pub(crate) paused: bool,
    /// Whether the host has no power, so that it does not even refuse connections.
    pub(crate) is_powered_off: bool,
    /// Whether the files were corrupted and no start has reported that yet.
    pub(crate) has_unreported_corruption: bool,
    /// What the next start must recover, unless it reports a loss.
    pub(crate) expectation: Option<Expectation>,
    /// The files of a standalone server before they were damaged.
    pub(crate) undamaged_files: Option<FaultyDisk>,
    /// Whether the disk is full at the next start.
    pub(crate) starts_on_full_disk: bool,
    /// Whether the server has missed a restore, and so may be kept out.
    pub(crate) has_other_history: bool,
    /// Whether the server was wiped with a whole quorum, and has not rejoined the survivor yet.
    pub(crate) was_emptied: bool,
    /// The last zxid that the sender's tree reached while this server's last SNAP was being sent.
    pub(crate) last_snap_sender_zxid: Zxid,
    /// Whether the tree is to diverge before the next transaction is applied.
    pub(crate) will_diverge: bool,
    /// Whether the tree has diverged and has not yet been replaced by the leader's.
    pub(crate) has_diverged: bool,
    /// The epoch of the last divergence. A server copies the leader's tree only once per epoch,
    /// because the leader might be the one that diverged.
    pub(crate) diverged_epoch: Epoch,
    /// Whether the database was removed and has not yet been replaced.
    pub(crate) lost_its_data: bool,
    /// Whether the files are copies with which the server has not started yet. It has no roster then.
    pub(crate) has_copied_files: bool,
    /// The operator does not repeat `zkd recover` before this time.
    pub(crate) recovering_until_us: u64,
    /// Whether a lost log volume was reported, and the `identity` files do not record the new one yet.
    pub(crate) has_unrecorded_log_volume: bool,
    /// The disk is slower than usual until this time.
    pub(crate) slow_until_us: u64,
    /// When a degraded disk began its current fsync.
    pub(crate) disk_busy_since_us: Option<u64>,
    /// Offset of the server's wall clock, in ms.
    pub(crate) clock_ahead_ms: i64,
    /// Connections and notifications that reached the election port while the process was paused.
    pub(crate) paused_election_events: VecDeque<Event>,
    /// When the process last resumed from a pause.
    pub(crate) resumed_at_us: u64,
    /// Client input that the host received while the process was paused.
    pub(crate) paused_client_input: VecDeque<(Connection, ClientInput)>,
}

/// Summary of what recovery found on the disk.
#[derive(Clone, Debug)]
pub(crate) struct Recovery {
    pub(crate) from_snapshot: bool,
    pub(crate) torn_tail: bool,
    pub(crate) report: DataReport,
    /// The last zxid of the recovered history.
    pub(crate) last: Zxid,
}

/// The running process of a simulated server.
pub(crate) struct Process {
    pub(crate) peer: QuorumPeer,
    pub(crate) zk: Arc<ZkServer>,
    pub(crate) worker: Worker<FaultyDisk>,
    pub(crate) upkeep: Upkeep,
    pub(crate) identity: IdentityExchange,
    pub(crate) identity_files: IdentityFiles,
    pub(crate) dirs: DataDirs<FaultyDisk>,
    pub(crate) jobs: VecDeque<Job>,
    pub(crate) reads: LogReads,
    /// Whether two trees exceed the memory limit, so that the old one is freed before a load.
    pub(crate) frees_old_tree_before_load: bool,
    /// The last link on which a SNAP made the server free its tree.
    pub(crate) tree_freed_for_link: Option<LinkId>,
    /// Whether a storage event is already scheduled.
    pub(crate) is_storage_run_scheduled: bool,
    pub(crate) batches_awaiting_fsync: BatchesAwaitingFsync,
    pub(crate) decoders: BTreeMap<LinkId, LinkDecoder>,
    /// Outgoing links that are being dialed or are established.
    pub(crate) outgoing: BTreeSet<LinkId>,
    /// Links that the host has accepted and the process has not yet.
    pub(crate) unaccepted: BTreeSet<LinkId>,
    /// Half-open links, each with the host of its vanished other end. Only sending detects the
    /// loss.
    pub(crate) half_open: BTreeMap<LinkId, ServerId>,
    /// Snapshots that are being sent.
    pub(crate) snapshot_transfers: BTreeMap<LinkId, SnapshotTransfer>,
    pub(crate) snapshots: Snapshots,
    pub(crate) connections: BTreeMap<ConnId, ServedConnection>,
    /// The probe connection that was opened in read-only mode.
    pub(crate) read_only_probe: Option<Arc<ServerCnxn>>,
    pub(crate) wakes: Arc<WakeQueue>,
    pub(crate) next_link: u64,
    /// The leader that this server follows or is connecting to.
    pub(crate) leader: Option<ServerId>,
    /// Whether that leader has sent LEADERINFO, which shows that it did lead.
    pub(crate) has_leader_info: bool,
    /// The earliest timer event that is scheduled.
    pub(crate) next_timer_at_us: Option<u64>,
}

/// Server side of a client connection, with its unprocessed input.
pub(crate) struct ServedConnection {
    pub(crate) cnxn: Arc<ServerCnxn>,
    pub(crate) client: usize,
    /// The client's sequence number for this connection. The client may have reconnected since.
    pub(crate) client_connection_serial: u64,
    pub(crate) input: BytesMut,
    /// Consecutive sweeps in which the server's tree lacked the session.
    pub(crate) sessionless_sweeps: u8,
}

/// Connections that have output, in the order in which they were woken.
#[derive(Default)]
pub(crate) struct WakeQueue(Mutex<Vec<ConnId>>);

impl WakeQueue {
    pub(crate) fn push(&self, conn: ConnId) {
        self.0.lock().push(conn);
    }

    pub(crate) fn drain(&self) -> Vec<ConnId> {
        std::mem::take(&mut *self.0.lock())
    }
}

/// Waker that adds one connection to its process's wake queue.
pub(crate) struct ConnWaker {
    pub(crate) conn: ConnId,
    pub(crate) wakes: Arc<WakeQueue>,
}

impl Waker for ConnWaker {
    fn wake(&self) {
        self.wakes.0.lock().push(self.conn);
    }
}

/// Returns the member list that a server uses, with the quorum bug applied if it is planted.
fn view_with_planted_bug(view: View, my_id: ServerId, mutation: Mutation) -> View {
    if mutation != Mutation::QuorumTooSmall {
        return view;
    }
    // Count only half of the voters, rounded down: this server and those that follow it in id
    // order.
    let voters = view.members().voters();
    let mine = voters.iter().position(|voter| *voter == my_id).unwrap_or(0);
    let half = voters.len() / 2;
    let few = voters.iter().copied().cycle().skip(mine).take(half);
    view.with_verifier(QuorumVerifier::majority(few))
}

impl SimServer {
    /// Creates a server with an empty disk that has not been started.
    pub(crate) fn new(id: ServerId, settings: Settings) -> Self {
        Self {
            id,
            disk: FaultyDisk::default(),
            data_dir: FaultyDisk::default(),
            earlier_files: Default::default(),
            views: None,
            short_list: None,
            protected_zxid: None,
            settings,
            process: None,
            kept_down_until_us: 0,
            is_restore_unresolved: false,
            serving_since_us: 0,
            served_epoch: Epoch(0),
            incarnation: 0,
            paused: false,
            is_powered_off: false,
            has_unreported_corruption: false,
            expectation: None,
            undamaged_files: None,
            starts_on_full_disk: false,
            has_other_history: false,
            was_emptied: false,
            last_snap_sender_zxid: Zxid::ZERO,
            will_diverge: false,
            has_diverged: false,
            diverged_epoch: Epoch(0),
            lost_its_data: false,
            has_copied_files: false,
            recovering_until_us: 0,
            has_unrecorded_log_volume: false,
            slow_until_us: 0,
            disk_busy_since_us: None,
            clock_ahead_ms: 0,
            resumed_at_us: 0,
            paused_client_input: VecDeque::new(),
            paused_election_events: VecDeque::new(),
        }
    }

    pub(crate) fn dirs(&self, profile: &RunProfile) -> DataDirs<FaultyDisk> {
        DataDirs {
            disk: self.disk.clone(),
            parents: self.data_dir.clone(),
            separate_log_dir: (profile.log_place != LogPlace::DataDir).then(|| "log".to_owned()),
        }
    }

    /// Opens the database as the runtime does, and starts a process.
    ///
    /// # Errors
    /// If the disk fails or the server refuses its data, which leaves the server down.
    pub(crate) fn start(
        &mut self,
        profile: &RunProfile,
        started: Instant,
        seed: u64,
        mutation: Mutation,
    ) -> Result<Recovery, StartError> {
        let config = self.peer_config(profile, mutation);
        let settings = StartSettings {
            storage: StorageOptions {
                prealloc_bytes: 16 << 10,
                commit_log_count: 20,
                snap_count: if profile.has_slow_reads { 6_000 } else { 60 },
                distributed: !profile.is_standalone,
                seed,
                ..StorageOptions::default()
            },
            my_id: config.my_id,
            has_disposable_logs: profile.log_place == LogPlace::DisposableVolume,
            retained_snapshots: profile
                .purge
                .then_some(zkd_replication::storage::RETAIN_MIN),
            ..StartSettings::default()
        };

        let dirs = self.dirs(profile);
        let mut database = Database::open(&dirs, &settings, &mut DroppedFiles)?;
        let options = server_options(self.id, profile, self.settings);
        let zk = Arc::new(ZkServer::new(options, started));
        database.publish_state(zk.data_status());
        database.files.update(&dirs, zk.data_status());

        let recovered = database.recovered;
        let torn = |note: &RecoveryNote| matches!(note, RecoveryNote::TornTail { .. });
        let recovery = Recovery {
            from_snapshot: recovered.snapshot_zxid > Zxid::ZERO,
            last: recovered.last_zxid,
            report: database.report,
            torn_tail: recovered.notes.iter().any(torn),
        };

        let reads = LogReads::new(&database.storage, recovered.snapshot_zxid, profile);
        let (tree, state) = RecoveredState::split(recovered);
        zk.replace_tree(tree);
        // A simulated load takes no time. It counts as slow, so that the sizes decide on a SNAP.
        let mut peer = QuorumPeer::new(config, Arc::clone(&zk), state)
            .with_data_state(recovery.report.reason, database.protected)
            .with_voter_record(database.voter)
            .with_startup_load(database.storage.replayed_log_bytes(), u64::MAX);
        if seed.is_multiple_of(2) && profile.has_eager_clients {
            peer = peer.with_flow_limits(TIGHT_LIMITS);
        }

        self.has_copied_files = false;
        self.recovering_until_us = 0;
        self.incarnation += 1;
        self.paused = false;
        self.is_powered_off = false;
        let files = (database.storage, database.upkeep, database.files);
        self.process = Some(Process::new(
            peer,
            zk,
            files,
            dirs,
            reads,
            seed.is_multiple_of(4),
        ));
        Ok(recovery)
    }

    fn peer_config(&self, profile: &RunProfile, mutation: Mutation) -> PeerConfig {
        let kept = self.views.clone();
        let view = kept.as_ref().map_or(&profile.view, |kept| &kept.view);
        let view = self.short_list.as_ref().unwrap_or(view);
        PeerConfig {
            my_id: (!profile.is_standalone).then_some(self.id),
            view: view_with_planted_bug(view.clone(), self.id, mutation),
            next_view: kept.and_then(|kept| kept.next),
            tick_time_ms: TICK_MS,
            init_limit: 10,
            sync_limit: 5,
            notification_interval_min_ms: 200,
            notification_interval_max_ms: 60_000,
            commit_log_count: if profile.prefers_snap() { 1 } else { 20 },
            epoch_txns_max: profile.epoch_txns_max,
            container_check_interval_ms: 60_000,
            container_max_per_minute: 10_000,
            container_never_used_ms: 0,
            prep: PrepOptions {
                local_sessions: profile.has(NoQuorumFeature::LocalSessions),
                close_at_once: profile.ephemerals_per_close_txn_max,
                keeper_extensions: profile.has_keeper_extensions(self.id),
                auth: AuthConfig {
                    skip_acl: profile.spares > 0,
                    ..AuthConfig::default()
                },
                reconfig: self.settings.reconfig_enabled.then_some(ReconfigRules {
                    standalone_enabled: false,
                    multi_address_enabled: false,
                }),
                ..PrepOptions::default()
            },
            load: ThrottleConfig {
                diff_size_factor: ThrottleConfig::default()
                    .diff_size_factor
                    .filter(|_| !profile.prefers_snap()),
                ..ThrottleConfig::default()
            },
        }
    }
}

fn server_options(id: ServerId, profile: &RunProfile, settings: Settings) -> ServerOptions {
    ServerOptions {
        server_id: id,
        min_session_timeout_ms: 2_000,
        max_session_timeout_ms: settings.max_session_timeout_ms,
        jute_max_buffer: settings.max_buffer,
        max_client_cnxns: 0,
        modes: FeatureConfig {
            observer_master_port: profile.observer_masters.into(),
            local_sessions: profile.has(NoQuorumFeature::LocalSessions),
            upgrades_sessions: true,
            keeper_extensions: profile.has_keeper_extensions(id),
            read_only: profile.has(NoQuorumFeature::ReadOnly),
            ..FeatureConfig::default()
        },
        ..ServerOptions::default()
    }
}

impl Process {
    fn new(
        peer: QuorumPeer,
        zk: Arc<ZkServer>,
        (storage, upkeep, identity_files): (Storage<FaultyDisk>, Upkeep, IdentityFiles),
        dirs: DataDirs<FaultyDisk>,
        reads: LogReads,
        is_memory_tight: bool,
    ) -> Self {
        let identity = IdentityExchange::new(SharedIdentity {
            status: Arc::clone(zk.data_status()),
            tree: TreeSource(Some(Arc::clone(&zk))),
            ..SharedIdentity::default()
        });
        Self {
            upkeep,
            identity,
            identity_files,
            dirs,
            peer,
            zk,
            worker: Worker::new(storage),
            jobs: VecDeque::new(),
            reads,
            frees_old_tree_before_load: is_memory_tight,
            tree_freed_for_link: None,
            is_storage_run_scheduled: false,
            batches_awaiting_fsync: VecDeque::new(),
            decoders: BTreeMap::new(),
            outgoing: BTreeSet::new(),
            unaccepted: BTreeSet::new(),
            half_open: BTreeMap::new(),
            snapshot_transfers: BTreeMap::new(),
            snapshots: Snapshots::default(),
            connections: BTreeMap::new(),
            read_only_probe: None,
            wakes: Arc::default(),
            next_link: 0,
            leader: None,
            has_leader_info: false,
            next_timer_at_us: None,
        }
    }
}
