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
use super::serve::Said;
use super::world::Event;
use crate::auth::AuthConfig;
use crate::config::{LoadConfig, Modes};
use crate::ids::{ConnId, Epoch, LinkId, ServerId, Zxid};
use crate::peer::dispatch::InFlight;
use crate::peer::{LinkDecoder, PeerConfig, QuorumPeer, RecoveredState};
use crate::pipeline::{PrepOptions, ServerCnxn, ServerOptions, Waker, ZkServer};
use crate::quorum::{QuorumVerifier, ReconfigRules, View, Views};
use crate::storage::{
    Compression, RecoveryNote, SnapshotWriter, Storage, StorageError, StorageOptions, txns_between,
};
use crate::time::Instant;
use crate::tree::SnapshotCursor;
use crate::zab::{Mark, Write};

/// Ticks are short, so that a run sees many of them.
pub(super) const TICK_MS: u64 = 1_000;

/// A server of the ensemble: its disk outlives its processes.
pub(super) struct SimServer {
    pub(super) id: ServerId,
    pub(super) disk: FaultyDisk,
    /// What its dynamic files say.
    pub(super) views: Option<Views>,
    pub(super) process: Option<Process>,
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

/// Work that waits for the disk.
pub(super) enum Job {
    Batch(Vec<Write>, Mark),
    Reload(Mark),
    Keep(Box<Views>),
    /// For a learner: the txns behind the first zxid up to the second, if they are no more than so many bytes.
    ReadTxns(LinkId, Zxid, Zxid, u64),
}

/// A running server.
pub(super) struct Process {
    pub(super) peer: QuorumPeer,
    pub(super) zk: Arc<ZkServer>,
    pub(super) storage: Storage<FaultyDisk>,
    pub(super) jobs: VecDeque<Job>,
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
    pub(super) snapshot: Option<Snapshotting>,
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
}

/// A snapshot that is being written while txns are applied.
pub(super) struct Snapshotting {
    pub(super) writer: SnapshotWriter<FaultyDisk>,
    pub(super) cursor: SnapshotCursor,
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
    pub(super) fn new(id: ServerId) -> Self {
        Self {
            id,
            disk: FaultyDisk::default(),
            views: None,
            process: None,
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
        let zk = Arc::new(ZkServer::new(server_options(self.id, manners), started));
        zk.replace_tree(tree);
        let kept = self.views.clone();
        let view = kept.as_ref().map_or(&manners.view, |kept| &kept.view);
        let config = PeerConfig {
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
                reconfig: (manners.spares > 0).then_some(ReconfigRules {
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
        };
        let peer = QuorumPeer::new(config, Arc::clone(&zk), state);
        self.incarnation += 1;
        self.paused = false;
        self.dark = false;
        self.process = Some(Process::new(peer, zk, storage));
        Ok(recovery)
    }
}

fn server_options(id: ServerId, manners: &Manners) -> ServerOptions {
    ServerOptions {
        server_id: id,
        min_session_timeout_ms: 2_000,
        max_session_timeout_ms: 40_000,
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

/// What came of a run of the storage.
pub(super) enum Stored {
    Kept(Box<Views>),
    Wrote(Mark),
    Reloaded(Mark, Box<crate::storage::Recovered>),
    Read(LinkId, Option<Vec<(Zxid, bytes::Bytes)>>),
}

/// How far a snapshot has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Progress {
    Underway,
    Done,
    Abandoned,
}

/// Whether the bug is planted that lets the epoch overtake the history of its batch.
fn split_epoch(writes: &[Write], mutation: Mutation) -> bool {
    let epoch = |write: &Write| matches!(write, Write::CurrentEpoch(_));
    mutation == Mutation::EpochBeforeHistory && writes.len() > 1 && writes.iter().any(epoch)
}

impl Process {
    fn new(peer: QuorumPeer, zk: Arc<ZkServer>, storage: Storage<FaultyDisk>) -> Self {
        Self {
            peer,
            zk,
            storage,
            jobs: VecDeque::new(),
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

    /// Does all the work that waits for the disk, with one sync at its end.
    ///
    /// # Errors
    /// The disk's; the server then stops.
    pub(super) fn run_storage(&mut self, mutation: Mutation) -> Result<Vec<Stored>, StorageError> {
        let mut out = Vec::new();
        let mut marks = Vec::new();
        while let Some(job) = self.jobs.pop_front() {
            match job {
                Job::Batch(writes, mark) if split_epoch(&writes, mutation) => {
                    self.sync_for(&mut marks, &mut out, mutation)?;
                    let late = self.write_epoch_first(writes)?;
                    self.jobs.push_front(Job::Batch(late, mark));
                    break;
                }
                Job::Batch(writes, mark) => {
                    if let [Write::Truncate(to)] = writes[..] {
                        self.sync_for(&mut marks, &mut out, mutation)?;
                        out.push(Stored::Reloaded(mark, Box::new(self.storage.truncate(to)?)));
                        continue;
                    }
                    for write in writes {
                        self.write(write, mutation)?;
                    }
                    marks.push(mark);
                }
                Job::ReadTxns(link, after, until, bytes_max) => {
                    self.sync_for(&mut marks, &mut out, mutation)?;
                    // A disk that fails here is no reason to stop: a SNAP is sent.
                    let txns = txns_between(self.storage.disk(), after, until, bytes_max);
                    out.push(Stored::Read(link, txns.unwrap_or(None)));
                }
                Job::Keep(views) => {
                    // The power can fail between this and what follows.
                    out.push(Stored::Kept(views));
                    break;
                }
                Job::Reload(mark) => {
                    self.sync_for(&mut marks, &mut out, mutation)?;
                    out.push(Stored::Reloaded(mark, Box::new(self.storage.reload()?)));
                }
            }
        }
        self.sync_for(&mut marks, &mut out, mutation)?;
        if self.storage.snapshot_due() && self.zk.is_worth_keeping() {
            self.begin_snapshot(mutation)?;
        }
        Ok(out)
    }

    fn sync_for(
        &mut self,
        marks: &mut Vec<Mark>,
        out: &mut Vec<Stored>,
        mutation: Mutation,
    ) -> Result<(), StorageError> {
        if !marks.is_empty() {
            if mutation != Mutation::NoSync {
                self.storage.sync()?;
            }
            out.extend(marks.drain(..).map(Stored::Wrote));
        }
        Ok(())
    }

    fn write(&mut self, write: Write, mutation: Mutation) -> Result<(), StorageError> {
        match write {
            Write::Txn(proposal) => self.storage.append(proposal.zxid, &proposal.txn),
            Write::AcceptedEpoch(_) if mutation == Mutation::ForgetAcceptedEpoch => Ok(()),
            Write::AcceptedEpoch(epoch) => {
                self.storage.sync()?;
                self.storage.set_accepted_epoch(epoch)
            }
            Write::CurrentEpoch(epoch) => {
                self.storage.sync()?;
                self.storage.set_current_epoch(epoch)
            }
            Write::Snapshot(_) => self
                .storage
                .write_snapshot(&self.zk.tree().read())
                .map(drop),
            Write::Truncate(_) => {
                unreachable!("a TRUNC stands alone in its batch and was handled before")
            }
        }
    }

    /// What [`Mutation::EpochBeforeHistory`] does; the rest of the batch is for the next run.
    fn write_epoch_first(&mut self, writes: Vec<Write>) -> Result<Vec<Write>, StorageError> {
        let (epochs, rest): (Vec<_>, Vec<_>) = writes
            .into_iter()
            .partition(|write| matches!(write, Write::CurrentEpoch(_)));
        for write in epochs {
            self.write(write, Mutation::None)?;
        }
        Ok(rest)
    }

    fn begin_snapshot(&mut self, mutation: Mutation) -> Result<(), StorageError> {
        self.storage.snapshot_started();
        if self.snapshot.is_some() {
            return Ok(());
        }
        let mut zxid = self.zk.tree().read().last_processed_zxid();
        if mutation == Mutation::SnapshotOffByOne {
            zxid = Zxid(zxid.0 + 1);
        }
        let writer = SnapshotWriter::begin(self.storage.disk().clone(), zxid, Compression::None)?;
        self.snapshot = Some(Snapshotting {
            writer,
            cursor: SnapshotCursor::new(),
        });
        Ok(())
    }

    fn snapshot_turn(&self, snapshot: &mut Snapshotting) -> Result<bool, StorageError> {
        let mut bytes = Vec::new();
        let done = snapshot
            .cursor
            .next_chunk(&self.zk.tree().read(), &mut bytes, 2);
        snapshot.writer.write_chunk(&bytes)?;
        Ok(done)
    }

    fn end_snapshot(&self, snapshot: Snapshotting) -> Result<(), StorageError> {
        let tree = self.zk.tree().read();
        let last = tree.last_processed_zxid();
        snapshot
            .writer
            .finish(Some((last, tree.digest())), Some(last), true)
            .map(drop)
    }

    /// Writes the next few znodes of the snapshot under way. Says how far it has come.
    ///
    /// # Errors
    /// The disk's.
    pub(super) fn continue_snapshot(&mut self) -> Result<Progress, StorageError> {
        let Some(mut snapshot) = self.snapshot.take() else {
            return Ok(Progress::Abandoned);
        };
        if !snapshot.cursor.is_of(&self.zk.tree().read()) || !self.zk.is_worth_keeping() {
            // Another tree is in its place, or this one has what may yet be cut off: of no use.
            snapshot.writer.abandon()?;
            return Ok(Progress::Abandoned);
        }
        if self.snapshot_turn(&mut snapshot)? {
            self.end_snapshot(snapshot)?;
            return Ok(Progress::Done);
        }
        self.snapshot = Some(snapshot);
        Ok(Progress::Underway)
    }
}
