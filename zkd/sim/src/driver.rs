//! Drives the simulated servers with events, in place of the runtime's sockets and threads.

use zkd_proto::event::PeerEvent;
use zkd_proto::ids::{LinkId, ServerId, Zxid};
use zkd_proto::jute::Record;
use zkd_proto::record::quorum::packet;
use zkd_proto::record::txn::TxnRecord;
use zkd_replication::identity::IdentityAction;
use zkd_replication::peer::dispatch::{self, BatchesAwaitingFsync, Driver};
use zkd_replication::peer::{DriverCommand, Envelope, Input, QuorumPeer, StartServing};
use zkd_replication::storage::catch_up::durable_end;
use zkd_replication::storage::worker::SnapshotStep;
use zkd_replication::zab::{BatchId, Outgoing, Write};
use zkd_state::pipeline::{Delivery, TxnDecodeError};
use zkd_state::quorum::CommittedAndNextViews;

use crate::check::TxnDelivery;
use crate::data_faults::DIVERGENT_ZNODE;
use crate::driver_bugs::Mutation;
use crate::faults::Degradation;
use crate::network::LinkEnd;
use crate::server::Process;
use crate::storage::{Job, JobResult, UpkeepJob};
use crate::world::{Event, World};

/// Duration of the occasional long fsync of a healthy disk.
const LONG_FSYNC_US: u64 = 400_000;
/// Time that an update of the `identity` files takes.
const IDENTITY_WRITE_US: u64 = 10_000;
/// Interval between two steps of a snapshot.
const SNAPSHOT_STEP_US: u64 = 700;

impl World {
    /// Kills a server's process. Its connections break at once, and its files keep all written
    /// data.
    pub(crate) fn kill(&mut self, id: ServerId) {
        let server = self.server(id);
        if server.process.take().is_none() {
            return;
        }
        server.disk.simulate_process_crash();
        self.on_process_lost(id, Some(2_000));
    }

    /// Cuts a host's power. Unsynced data is lost, and peers notice late or never.
    pub(crate) fn power_cut(&mut self, id: ServerId) {
        let mut prng = self.prng.fork();
        let server = self.server(id);
        if server.process.take().is_none() {
            return;
        }
        server.disk.simulate_power_loss(&mut prng);
        server.is_powered_off = true;
        let delay_us = self.prng.between(1_000, 3_000_000);
        let is_noticed = self.plan.scripted || self.prng.one_in(2);
        self.on_process_lost(id, is_noticed.then_some(delay_us));
    }

    /// Cleans up after a dead process. Its peers notice within `notice_us`; if that is `None`, only
    /// once they send to it.
    fn on_process_lost(&mut self, id: ServerId, notice_us: Option<u64>) {
        let server = self.server(id);
        server.paused = false;
        // A divergence in memory disappears with the process.
        server.has_diverged = false;
        server.is_restore_unresolved = false;
        server.paused_client_input.clear();
        server.paused_election_events.clear();
        self.trace(format_args!("n{id} is down"));
        self.liveness.restart(self.now_us);
        self.network.drop_held_from(id);
        for end in self.network.ends_of(id) {
            if let Some(other) = self.network.disconnect(end) {
                if self.server(id).is_powered_off || self.network.reaches(id, other.server) {
                    self.lose_remote_end(other, id, notice_us);
                } else {
                    self.close_when_healed(other, id);
                }
            }
        }
        self.lose_election_conns(id, notice_us);
        self.disconnect_clients_of(id, notice_us.unwrap_or(3_000_000));
        self.schedule_restart(id);
    }

    /// Schedules the restart of a server that is down, except in a scripted run.
    pub(crate) fn schedule_restart(&mut self, id: ServerId) {
        if self.plan.scripted {
            return;
        }
        let down_us = match self.is_fault_phase_over {
            true => 100_000,
            // Some servers stay down for too long to catch up with a DIFF.
            false if self.prng.one_in(5) => self.prng.between(8_000_000, 30_000_000),
            false => self.prng.between(1_000, 8_000_000),
        };
        self.schedule(down_us, Event::Start(id));
    }

    pub(crate) fn resume(&mut self, id: ServerId, incarnation: u64) {
        let now_us = self.now_us;
        let degradation = self.degradation_of(id);
        let server = self.server(id);
        let is_frozen = degradation == Some(Degradation::Freeze);
        if server.incarnation != incarnation || !server.paused || is_frozen {
            return;
        }

        server.paused = false;
        let backlog = std::mem::take(&mut server.paused_client_input);
        let election_events = std::mem::take(&mut server.paused_election_events);
        server.resumed_at_us = now_us;
        let process = server.process.as_ref();
        if process.is_some_and(|process| process.peer.zab_leader().is_some()) {
            // Its followers hear it again, so a failure that follows at once is a new one.
            self.liveness.restart(now_us);
        }

        self.trace(format_args!("n{id} goes on"));
        for event in election_events {
            self.handle_server_event(event);
        }
        for (at, input) in backlog {
            self.on_client_input(at, input);
        }

        // As in the runtime, pending socket input is processed before the timeout.
        self.schedule(10_000, Event::Timer(id, incarnation));
    }

    pub(crate) fn handle_server_event(&mut self, event: Event) {
        match event {
            Event::Timer(id, incarnation) => self.on_timer(id, incarnation),
            Event::RunStorage(id, incarnation) => self.on_storage_run_due(id, incarnation),
            Event::ContinueSnapshot(id, incarnation) => self.on_snapshot_step_due(id, incarnation),
            Event::ReadTxns(id, incarnation, link, range, bytes_max) => {
                if self.is_current_incarnation(id, incarnation) {
                    self.read_txns(id, link, range, bytes_max);
                }
            }
            Event::TxnsRead(id, incarnation, link, txns) => {
                self.finish_slow_read(id, incarnation, link, txns);
            }
            Event::CommitLookedUp(id, incarnation, link, is_missing) => {
                self.finish_commit_lookup(id, incarnation, link, is_missing);
            }
            Event::CheckFiles(id, incarnation) => self.check_files(id, incarnation),
            Event::RecordIdentity(id, incarnation) => self.record_identity(id, incarnation),
            Event::Stop(id, incarnation) => self.finish_stop(id, incarnation),
            Event::ElectionMessage { to, from, bytes } => self.on_election(to, from, bytes),
            Event::ElectionDial(ring) => self.on_connect_attempt(ring),
            Event::ElectionConnected {
                at,
                peer,
                conn: wire,
            } => self.on_election_connected(at, peer, wire),
            Event::ElectionRedial {
                at,
                incarnation,
                peer,
            } => self.on_redial(at, incarnation, peer),
            Event::DialBackRequest {
                at,
                incarnation,
                peer,
            } => self.on_dial_back_request(at, incarnation, peer),
            Event::ElectionLost {
                at,
                peer,
                conn: wire,
                timed_out: silent,
            } => self.on_election_lost(at, peer, wire, silent),
            Event::Dial(dial) => self.on_dial(dial),
            Event::Accept { at, incarnation } => self.on_accept(at, incarnation),
            Event::LinkBytes(from) => self.on_link_bytes(from),
            Event::LinkEnded { at, incarnation } => self.on_link_ended(at, incarnation),
            Event::Flushed { at, incarnation } => self.on_flushed(at, incarnation),
            Event::Retransmit(sent) => self.on_retransmit(sent),
            Event::SnapshotPart { at, incarnation } => self.on_snapshot_part(at, incarnation),
            _ => unreachable!("`World::handle` handles the other events"),
        }
    }

    /// Returns true if the server is running the process with this incarnation number.
    pub(crate) fn is_current_incarnation(&mut self, id: ServerId, incarnation: u64) -> bool {
        let server = self.server(id);
        server.process.is_some() && server.incarnation == incarnation
    }

    pub(crate) fn is_paused(&mut self, id: ServerId) -> bool {
        self.server(id).paused
    }

    fn on_timer(&mut self, id: ServerId, incarnation: u64) {
        if !self.is_current_incarnation(id, incarnation) || self.is_paused(id) {
            return;
        }
        let (now, now_us) = (self.now_at(id), self.now_us);
        let process = self
            .server(id)
            .process
            .as_mut()
            .expect("the process is current");
        // An event that an earlier deadline has replaced must not arm a second timer.
        process.next_timer_at_us.take_if(|at_us| *at_us <= now_us);
        if process
            .peer
            .poll_timeout()
            .is_some_and(|at| at <= now.instant)
        {
            process.peer.step(now, Input::Timeout);
        }
        self.execute_ready(id);
    }

    fn on_storage_run_due(&mut self, id: ServerId, incarnation: u64) {
        if !self.is_current_incarnation(id, incarnation) {
            return;
        }
        if self.is_paused(id) || self.is_disk_busy(id) {
            self.schedule(20_000, Event::RunStorage(id, incarnation));
            return;
        }

        let mutation = self.plan.mutation;
        let now_us = self.now_us;
        let process = self
            .server(id)
            .process
            .as_mut()
            .expect("the process is current");
        process.is_storage_run_scheduled = false;

        match process.run_storage_at_read_rate(mutation, now_us) {
            Ok((stored, read_us)) => {
                if process.has_storage_work() {
                    process.is_storage_run_scheduled = true;
                    let pause_us = if mutation == Mutation::EpochBeforeHistory {
                        300_000
                    } else {
                        2_000
                    };
                    let pause_us = read_us.max(pause_us);
                    self.schedule(pause_us, Event::RunStorage(id, incarnation));
                }

                for result in stored {
                    if self.is_current_incarnation(id, incarnation) {
                        self.on_stored(id, result);
                    }
                }
                self.schedule_snapshot_step(id);
            }
            Err(error) => self.stop_on_disk_error(id, &error.to_string()),
        }
    }

    /// Stops a server whose disk failed. Usually only the process restarts, and then still reads
    /// everything that was written, including data that never reached the disk.
    pub(crate) fn stop_on_disk_error(&mut self, id: ServerId, reason: &str) {
        self.trace(format_args!("n{id} stops: {reason}"));
        self.checks.coverage.disk_stops += 1;
        if self.server(id).disk.is_power_loss_pending() || self.prng.one_in(3) {
            self.power_cut(id);
        } else {
            self.kill(id);
        }
    }

    fn on_stored(&mut self, id: ServerId, stored: JobResult) {
        match stored {
            JobResult::ViewsStored(views) => self.server(id).views = Some(*views),
            JobResult::Input(input) => {
                dispatch::release_durable_packets(&mut SimDriver { world: self, id }, &input);
                self.step(id, input);
            }
            JobResult::Restored(recovered) => {
                let now = self.now_at(id);
                if let Some(process) = &mut self.server(id).process {
                    process.peer.restore(now, *recovered);
                }
                self.server(id).is_restore_unresolved = true;
                self.execute_ready(id);
            }
        }
    }

    fn schedule_snapshot_step(&mut self, id: ServerId) {
        let server = self.server(id);
        let incarnation = server.incarnation;
        if let Some(Process { snapshots, .. }) = &mut server.process
            && snapshots.is_busy()
            && !std::mem::replace(&mut snapshots.is_step_scheduled, true)
        {
            self.schedule(SNAPSHOT_STEP_US, Event::ContinueSnapshot(id, incarnation));
        }
    }

    fn on_snapshot_step_due(&mut self, id: ServerId, incarnation: u64) {
        if !self.is_current_incarnation(id, incarnation) {
            return;
        }
        let (mutation, now_us) = (self.plan.mutation, self.now_us);
        let server = self.server(id);
        let process = server.process.as_mut().expect("the process is current");
        process.snapshots.is_step_scheduled = false;
        match process.snapshots.step(&process.zk, mutation, now_us) {
            Ok(SnapshotStep::InProgress) => self.schedule_snapshot_step(id),
            Ok(SnapshotStep::Written(_)) => self.checks.coverage.snapshots_taken += 1,
            Ok(SnapshotStep::Abandoned) => {}
            Err(error) if server.disk.is_power_loss_pending() => {
                self.stop_on_disk_error(id, &error.to_string());
            }
            Err(error) => self.trace(format_args!("n{id} fails to take a snapshot: {error}")),
        }
    }

    /// Executes a peer's pending `Ready`.
    pub(crate) fn execute_ready(&mut self, id: ServerId) {
        let Some(process) = &mut self.server(id).process else {
            return;
        };
        let ready = process.peer.ready();
        // The leadership checks need the tree as it is before this `Ready` changes it.
        for event in &ready.events {
            self.check_leadership(id, event);
        }

        let exit = dispatch::execute(&mut SimDriver { world: self, id }, ready);
        self.choose_ensemble_id_if_safe(id);
        if let Some((code, reason)) = exit {
            self.trace(format_args!("n{id} exits: {reason}"));
            // A server that loses its leadership during a restore exits in order to be restarted.
            if !self.server(id).is_restore_unresolved {
                self.checks.on_client_violation(crate::Violation {
                    rule: "CheckDuringAction",
                    evidence: format!("server {id} wants to exit with code {code}: {reason}"),
                });
            }
            self.kill(id);
        }

        self.flush_clients(id);
        self.check_expiries();
        self.check_restore_report(id);
        self.arm_timer(id);
    }

    fn choose_ensemble_id_if_safe(&mut self, id: ServerId) {
        // Unique within the run, as random ids are.
        let unique = self.now_us << 8 | id.0.cast_unsigned();
        if let Some(process) = &mut self.server(id).process {
            let Process {
                identity, peer, zk, ..
            } = process;
            identity.choose_id_if_safe(peer, zk, || Some(unique));
        }
        self.execute_identity_actions(id);
    }

    pub(crate) fn execute_identity_actions(&mut self, id: ServerId) {
        let server = self.server(id);
        let (incarnation, process) = (server.incarnation, server.process.as_mut());
        for action in process.map_or_else(Vec::new, |it| it.identity.take_actions()) {
            match action {
                IdentityAction::Send(link, packet) => {
                    self.send_bytes(LinkEnd { server: id, link }, packet.to_vec());
                }
                IdentityAction::Close(link) => {
                    let at = LinkEnd { server: id, link };
                    self.close_link(at);
                    self.schedule(0, Event::LinkEnded { at, incarnation });
                }
                IdentityAction::Record => {
                    self.schedule(IDENTITY_WRITE_US, Event::RecordIdentity(id, incarnation));
                }
            }
        }
    }

    fn arm_timer(&mut self, id: ServerId) {
        let now_us = self.now_us;
        let server = self.server(id);
        let incarnation = server.incarnation;
        let Some(process) = &mut server.process else {
            return;
        };
        let Some(at) = process.peer.poll_timeout() else {
            return;
        };
        let at_us = (at.0 * 1000).max(now_us);
        if process.next_timer_at_us.is_none_or(|armed| armed > at_us) {
            process.next_timer_at_us = Some(at_us);
            self.schedule_at(at_us, Event::Timer(id, incarnation));
        }
    }

    fn control(&mut self, id: ServerId, control: DriverCommand) {
        match control {
            DriverCommand::ConnectLeader(link, leader) => {
                if let Some(process) = &mut self.server(id).process {
                    process.leader = Some(leader);
                    process.has_leader_info = false;
                }
                self.dial(
                    LinkEnd { server: id, link },
                    leader,
                    QuorumPeer::accepts_learners,
                );
            }
            DriverCommand::ConnectHeartbeat(link, leader) => self.dial(
                LinkEnd { server: id, link },
                leader,
                QuorumPeer::accepts_learners,
            ),
            DriverCommand::ProbePorts(sid) => self.schedule(1_000, Event::PortsProbed(id, sid)),
            DriverCommand::ConnectMaster(link, master) => self.dial(
                LinkEnd { server: id, link },
                master,
                QuorumPeer::accepts_observers,
            ),
            DriverCommand::CloseLeader(link) => {
                if let Some(process) = &mut self.server(id).process {
                    process.leader = None;
                }
                self.close_link(LinkEnd { server: id, link });
            }
            DriverCommand::CloseLearner(link) => self.close_link(LinkEnd { server: id, link }),
            DriverCommand::LookUpCommit(lookup) => self.look_up_commit(id, lookup),
            DriverCommand::Reload(batch_id) => self.queue_job(id, Job::Reload(batch_id)),
            DriverCommand::ReadTxns {
                link,
                after,
                until,
                bytes_max,
            } => {
                let delay_us = self.prng.below(500);
                let incarnation = self.server(id).incarnation;
                let read = Event::ReadTxns(id, incarnation, link, (after, until), bytes_max);
                self.schedule(delay_us, read);
            }
        }
    }

    fn record_proposals(&mut self, id: ServerId, writes: &[Write]) {
        if self.server(id).has_interim_history() {
            return;
        }
        for write in writes {
            if let Write::Txn(proposal) = write {
                let record = TxnRecord::from_bytes(&proposal.txn).expect("our own txns decode");
                self.checks.on_proposed(id, &record);
                let leads = self.server(id).process.as_ref();
                let leads = leads.is_some_and(|process| process.peer.zab_leader().is_some());
                if leads {
                    self.record_expiry(id, &record);
                }
                if self.plan.mutation == Mutation::ReplyBeforeCommit && leads {
                    self.deliver(id, &Delivery::Txn((&record).into()));
                }
            }
        }
    }

    pub(crate) fn queue_job(&mut self, id: ServerId, job: Job) {
        let mut delay = match self.plan.scripted {
            true => 1_000,
            false if self.prng.one_in(50) => LONG_FSYNC_US,
            false => self.prng.between(50, 8_000),
        };
        if delay == LONG_FSYNC_US {
            self.liveness.excuse(delay);
        }
        let now_us = self.now_us;
        let server = self.server(id);
        if server.slow_until_us > now_us {
            delay = (delay * 30).min(900_000);
        }
        let incarnation = server.incarnation;
        let Some(process) = &mut server.process else {
            return;
        };
        process.jobs.push_back(job);
        if !process.is_storage_run_scheduled {
            process.is_storage_run_scheduled = true;
            self.schedule(delay, Event::RunStorage(id, incarnation));
        }
    }

    /// Runs a job after the queued ones. It adds no delay of its own.
    pub(crate) fn queue_upkeep(&mut self, id: ServerId, job: UpkeepJob) {
        let now_us = self.now_us;
        match &mut self.server(id).process {
            Some(process) if process.has_storage_work() => process.jobs.push_back(Job::Upkeep(job)),
            Some(process) => process.run_upkeep(&job, now_us),
            None => {}
        }
        self.schedule_snapshot_step(id);
    }

    /// Reads what is durable of `range` at once. Anything else waits for the queued jobs.
    pub(crate) fn read_txns(
        &mut self,
        id: ServerId,
        link: LinkId,
        range: (Zxid, Zxid),
        bytes_max: u64,
    ) {
        let now_us = self.now_us;
        let server = self.server(id);
        let incarnation = server.incarnation;
        let process = server.process.as_mut().expect("the server is running");
        // Every run of the storage ends with an fsync.
        let durable = process.worker.storage().last_logged_zxid();
        match durable_end(range, bytes_max, durable).filter(|_| !server.paused) {
            Some(end) => {
                let txns = process.reads.read(&server.disk, (range.0, end), bytes_max);
                match process.reads.take_duration_us(now_us) {
                    0 => self.step(id, Input::TxnsRead(link, txns)),
                    read_us => self.schedule(read_us, Event::TxnsRead(id, incarnation, link, txns)),
                }
            }
            None => self.queue_job(id, Job::ReadTxns(link, range.0, range.1, bytes_max)),
        }
    }

    fn send(&mut self, id: ServerId, mut envelope: Envelope) {
        if let Some(process) = &self.server(id).process {
            process.identity.sign(&mut envelope);
        }
        match envelope {
            Envelope::Election(to, notification) => self.queue_notification(id, to, &notification),
            Envelope::Learner(link, Outgoing::Flush) => self.flush(LinkEnd { server: id, link }),
            Envelope::Learner(link, Outgoing::Snapshot(zxid)) => {
                self.send_snapshot(LinkEnd { server: id, link }, zxid);
            }
            Envelope::Leader(link, outgoing) | Envelope::Learner(link, outgoing) => {
                // Each packet of a run gets its own delay, as TCP may split a run anywhere.
                for mut packet in outgoing.into_packets() {
                    self.check_oversized_forwarding(id, &packet);
                    if self.plan.mutation == Mutation::TruncOffByOne && packet.kind == packet::TRUNC
                    {
                        packet.zxid = Zxid(packet.zxid.0 + 1);
                    }
                    self.send_bytes(LinkEnd { server: id, link }, packet.to_vec());
                }
            }
        }
    }

    fn deliver(&mut self, id: ServerId, delivery: &Delivery) {
        let now = self.now_at(id);
        let record = match delivery {
            Delivery::Txn(txn) => {
                Some(TxnRecord::from_bytes(&txn.bytes).expect("our own txns decode"))
            }
            _ => None,
        };
        let has_digest = record
            .as_ref()
            .is_some_and(|record| record.digest.is_some());
        if self.server(id).will_diverge && has_digest {
            self.diverge_tree(id);
        }

        let Some(process) = &mut self.server(id).process else {
            return;
        };
        let zk = std::sync::Arc::clone(&process.zk);
        let previous = zk.tree().read().last_processed_zxid();
        if let Some(record) = &record
            && self.plan.mutation == Mutation::ReplyBeforeCommit
            && record.header.zxid <= previous
        {
            return;
        }

        zk.apply(std::slice::from_ref(delivery), now)
            .expect("our own txns decode");
        if matches!(delivery, Delivery::GapEnds { .. }) {
            self.wake_clients_of(id);
        }

        if let Some(record) = &record
            && !self.server(id).has_interim_history()
        {
            let tree = zk.tree().read();
            // Hide an injected divergence from the checkers: the server must detect it by itself.
            let digest = match record.digest {
                _ if tree.node(DIVERGENT_ZNODE).is_none() => tree.digest(),
                Some(expected) => expected.tree_digest,
                None => self.checks.digest_at(record.header.zxid),
            };
            drop(tree);
            self.checks.on_delivered(&TxnDelivery {
                server: id,
                previous,
                record,
                digest,
                tentative: !zk.is_tree_committed(),
            });
        }
    }
}

/// The I/O of one running server. The driver's planted bugs are injected here.
struct SimDriver<'a> {
    world: &'a mut World,
    id: ServerId,
}

impl SimDriver<'_> {
    fn process(&mut self) -> &mut Process {
        let process = self.world.server(self.id).process.as_mut();
        process.expect("no process ends while its `Ready` is executed")
    }
}

impl Driver for SimDriver<'_> {
    fn batches_awaiting_fsync(&mut self) -> &mut BatchesAwaitingFsync {
        &mut self.process().batches_awaiting_fsync
    }

    fn adopt_and_store_views(&mut self, views: CommittedAndNextViews) {
        self.world.check_views(self.id, &views);
        self.world.on_views(self.id, &views);
        self.world
            .queue_job(self.id, Job::StoreViews(Box::new(views)));
    }

    fn control(&mut self, control: DriverCommand) {
        self.world.control(self.id, control);
    }

    fn send(&mut self, envelope: Envelope) {
        self.world.send(self.id, envelope);
    }

    fn store(&mut self, writes: Vec<Write>, batch_id: BatchId) {
        self.world.record_proposals(self.id, &writes);
        if self.world.plan.mutation == Mutation::AckBeforeSync
            && let Some((_, held)) = self.batches_awaiting_fsync().back_mut()
        {
            for envelope in std::mem::take(held) {
                self.send(envelope);
            }
        }
        self.world.queue_job(self.id, Job::Batch(writes, batch_id));
    }

    fn deliver(&mut self, deliveries: &[Delivery]) -> Result<(), TxnDecodeError> {
        for delivery in deliveries {
            self.world.deliver(self.id, delivery);
        }
        Ok(())
    }

    fn replay(&mut self, deliveries: &[Delivery]) -> Result<(), TxnDecodeError> {
        if !deliveries.is_empty() {
            let now = self.world.now_at(self.id);
            self.process().zk.apply(deliveries, now)?;
        }
        Ok(())
    }

    fn serve(&mut self, serving: StartServing) {
        let process = self.process();
        serving.execute(&process.zk, true);
        process.identity.on_serving(&process.zk);
        let job = UpkeepJob::Serving(process.peer.state(), process.peer.epoch());
        self.world.queue_upkeep(self.id, job);
        self.world
            .check_not_emptied_by_leader(self.id, serving.zxid.epoch());
        self.world.check_commit_was_kept(self.id);
        let now_us = self.world.now_us;
        let server = self.world.server(self.id);
        server.serving_since_us = now_us;
        server.served_epoch = serving.zxid.epoch();
        server.lost_its_data = false;
        server.has_diverged = false;
    }

    fn report(&mut self, event: PeerEvent) {
        self.world.on_event(self.id, &event);
    }
}
