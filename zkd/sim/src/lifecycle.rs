//! Starts and stops servers through the production `database` module, and checks its verdicts.
//!
//! | rule | requirement |
//! |---|---|
//! | `DamageUnnoticed` | a server that has lost transactions reports that |
//! | `NeedsOperator` | a member with a damaged file starts, and repairs itself |
//! | `RestoreIgnored` | a server starts from the backup that was copied over its files |
//! | `NeedlessDoubt`, `Recovery` | a server whose files were not damaged accepts them |
//! | `KeptOut` | no conflict, and no disk that a purge could free, keeps a server out needlessly |

use std::io::ErrorKind;

use zkd_proto::event::ServerState;
use zkd_proto::ids::{Epoch, ServerId, Zxid};
use zkd_proto::time::Instant;
use zkd_replication::database::{FILE_CHECK_INTERVAL_MS, StartError};
use zkd_replication::peer::Input;
use zkd_replication::storage::{self, Dir, Disk, IDENTITY_FILE, StorageError};
use zkd_state::data_state::{DataReason, DataState};

use crate::Violation;
use crate::check::HistoryPoint;
use crate::oracle::OracleGrant;
use crate::profile::LogPlace;
use crate::server::Recovery;
use crate::storage::{JobResult, UpkeepJob};
use crate::world::{Event, World};

/// What the next start of a server must recover.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Expectation {
    /// This transaction, which it had before its files were changed.
    AtLeast(Zxid),
    /// Exactly the backup that ends here.
    Restored(Zxid),
}

impl World {
    pub(crate) fn start(&mut self, id: ServerId) {
        if self.is_up(id) || self.server(id).kept_down_until_us > self.now_us {
            return;
        }
        let (profile, mutation) = (self.profile.clone(), self.plan.mutation);
        let seed = self.prng.next_u64();
        // A server's session ids derive from the wall clock, so they differ between its restarts.
        let started = Instant(self.now_at(id).wall_ms.cast_unsigned());
        if std::mem::take(&mut self.server(id).starts_on_full_disk) {
            self.checks.coverage.full_disk_starts += 1;
            self.server(id).disk.fill_up_after(0);
        }
        match self.server(id).start(&profile, started, seed, mutation) {
            Ok(recovery) => {
                self.check_recovery(id, &recovery);
                self.start_peer(id);
            }
            Err(error) => self.on_failed_start(id, error),
        }
    }

    fn start_peer(&mut self, id: ServerId) {
        self.trace(format_args!("n{id} starts"));
        let now = self.now_at(id);
        let server = self.server(id);
        let incarnation = server.incarnation;
        let process = server.process.as_mut().expect("the start has succeeded");
        process.peer.start(now);

        let tree = process.zk.tree().read();
        let zxid = tree.last_processed_zxid();
        let digest = tree.digest();
        drop(tree);
        if self.profile.is_standalone {
            self.checks.coverage.standalone_starts += 1;
            self.checks
                .on_standalone_start(id, HistoryPoint { zxid, digest });
        }

        self.schedule(
            FILE_CHECK_INTERVAL_MS * 1_000,
            Event::CheckFiles(id, incarnation),
        );
        if self.profile.purge {
            self.purge(id);
        }
        if self.oracle == OracleGrant::Granted(id) {
            self.step(id, Input::Oracle(true));
        }
        self.execute_ready(id);
    }

    /// Compares what a server has recovered with what happened to its files.
    fn check_recovery(&mut self, id: ServerId, recovery: &Recovery) {
        let coverage = &mut self.checks.coverage;
        coverage.snapshots_recovered += u64::from(recovery.from_snapshot);
        coverage.torn_tails += u64::from(recovery.torn_tail);

        let last = recovery.last;
        let server = self.server(id);
        server.undamaged_files = None;
        match server.expectation.take() {
            expectation if recovery.report.reason.state() == DataState::Incomplete => {
                // A further restart must not hide the loss. A SNAP may drop uncommitted transactions.
                let is_lasting = matches!(expectation,
                    Some(Expectation::AtLeast(had)) if self.checks.is_committed(had));
                let server = self.server(id);
                server.expectation = expectation.filter(|_| is_lasting);

                // A server that stops just after its SNAP reports the same lost volume once more.
                if recovery.report.reason == DataReason::LostLogDir {
                    server.has_unreported_corruption |= server.has_unrecorded_log_volume;
                    server.has_unrecorded_log_volume = true;
                }

                // A SNAP may contain later transactions. Until they are logged, the tree
                // legitimately differs from what the log produces.
                server.has_unreported_corruption |= last < server.last_snap_sender_zxid
                    && recovery.report.reason == DataReason::DigestMismatch;
                self.on_corruption_detected(id, &recovery.report.finding());
            }
            Some(Expectation::AtLeast(had)) if last < had => {
                self.report_server(
                    id,
                    "DamageUnnoticed",
                    &format!("had {had}, and starts at {last}"),
                );
            }
            Some(Expectation::Restored(end)) if last != end => {
                self.report_server(
                    id,
                    "RestoreIgnored",
                    &format!("was given {end}, and starts at {last}"),
                );
            }
            _ => {}
        }
    }

    fn on_failed_start(&mut self, id: ServerId, error: StartError) {
        let has_autopurge = self.profile.purge;
        let is_member = !self.profile.is_standalone;
        let server = self.server(id);
        let reason = match error {
            // A disk failure stops a starting server too. It has not acknowledged anything yet.
            StartError::Storage(ref error @ StorageError::Io { ref source, .. })
                if source.raw_os_error().is_none() =>
            {
                let old_files = storage::purgeable(&server.disk, storage::RETAIN_MIN);
                server.disk.simulate_process_crash();
                if source.kind() == ErrorKind::StorageFull
                    && has_autopurge
                    && old_files.is_ok_and(|files| !files.is_empty())
                {
                    self.report_server(id, "KeptOut", &format!("did not purge: {error}"));
                }
                self.trace(format_args!("n{id} stops at its start: {error}"));
                self.checks.coverage.disk_stops += 1;
                return self.schedule_restart(id);
            }
            StartError::Storage(error) => error.to_string(),
            StartError::Refused(report) => report.finding(),
        };
        if !server.has_unreported_corruption {
            return self.report_server(id, "Recovery", &format!("refuses its files: {reason}"));
        }
        // A member that has never served may have the only copy of its data.
        if is_member && server.served_epoch > Epoch(0) {
            return self.report_server(id, "NeedsOperator", &format!("exits: {reason}"));
        }
        self.repair_refused_files(id, &reason);
        self.schedule_restart(id);
    }

    /// Checks that only a server that has missed a restore reports a conflict.
    pub(crate) fn check_no_needless_conflict(&mut self) {
        // The others cannot tell which side is right while they have no quorum.
        let has_stale_server = self.servers.iter().any(|it| it.has_other_history);
        let in_conflict = self.servers.iter().find_map(|server| {
            let status = server.process.as_ref()?.zk.data_status();
            let facts = status.facts();
            let is_needless = facts.reason.state() == DataState::Conflict
                && !server.has_other_history
                || facts.has_met_other_ensemble && !has_stale_server;
            drop(facts);
            is_needless.then(|| (server.id, status.report()))
        });
        if let Some((id, report)) = in_conflict {
            self.report_server(id, "KeptOut", &format!("reports {}", report.finding()));
        }
    }

    pub(crate) fn report_server(&mut self, id: ServerId, rule: &'static str, evidence: &str) {
        let evidence = format!("server {id} {evidence}");
        self.checks
            .on_client_violation(Violation { rule, evidence });
    }

    pub(crate) fn check_files(&mut self, id: ServerId, incarnation: u64) {
        if !self.is_current_incarnation(id, incarnation) {
            return;
        }
        self.schedule(
            FILE_CHECK_INTERVAL_MS * 1_000,
            Event::CheckFiles(id, incarnation),
        );
        if !self.is_paused(id) {
            self.queue_upkeep(id, UpkeepJob::CheckFiles);
            self.record_identity(id, incarnation);
            self.remember_files(id);
        }
    }

    pub(crate) fn record_identity(&mut self, id: ServerId, incarnation: u64) {
        let server = self.servers.iter_mut().find(|it| it.id == id);
        let Some(server) = server.filter(|it| it.incarnation == incarnation && !it.paused) else {
            return;
        };
        if let Some(process) = &mut server.process {
            let status = process.zk.data_status();
            process.identity_files.update(&process.dirs, status);
            server.has_unrecorded_log_volume &= server.disk.is_missing(Dir::Log, IDENTITY_FILE);
        }
    }

    /// Kills a server, and fills its disk before it starts again.
    pub(crate) fn fill_disk_at_next_start(&mut self, id: ServerId) {
        self.kill(id);
        self.server(id).starts_on_full_disk = true;
    }

    /// Sends SIGTERM to a server. A leader first transfers its leadership.
    pub(crate) fn begin_stop(&mut self, id: ServerId) {
        if self.is_up(id) && !self.is_paused(id) {
            self.step(id, Input::HandOver);
            let within_us = *self.prng.pick(&[1_000, 50_000]);
            let (wait_us, incarnation) = (self.prng.below(within_us), self.server(id).incarnation);
            self.schedule(wait_us, Event::Stop(id, incarnation));
        }
    }

    /// Completes a stop. A container is then replaced half of the time.
    pub(crate) fn finish_stop(&mut self, id: ServerId, incarnation: u64) {
        if self.is_current_incarnation(id, incarnation)
            && let Some(last) = self.stop(id)
            && self.profile.log_place == LogPlace::DisposableVolume
            && self.prng.one_in(2)
        {
            self.drop_log_volume(id, last);
        }
    }

    /// Removes the log volume of a server that has stopped cleanly at `last`, unless the server
    /// has or may have damaged data.
    pub(crate) fn drop_log_volume(&mut self, id: ServerId, last: Zxid) {
        let server = self.server(id);
        if server.lost_its_data
            || server.has_unreported_corruption
            || server.diverged_epoch != Epoch(0)
        {
            return;
        }
        server.disk.lose_directory(Dir::Log);
        server.expectation = Some(Expectation::AtLeast(last));
        self.trace(format_args!("n{id} gets a new log volume"));
        self.checks.coverage.dropped_log_volumes += 1;
    }

    /// Stops a server at once. Returns its last zxid if the stop was clean, and `None` if the
    /// server had to be killed or its disk may have failed.
    pub(crate) fn stop(&mut self, id: ServerId) -> Option<Zxid> {
        let server = self.server(id);
        let (process, incarnation) = (server.process.as_ref()?, server.incarnation);
        if server.paused {
            self.kill(id);
            return None;
        }
        process.zk.stop_serving(ServerState::Looking);
        let is_disk_healthy = !server.disk.has_pending_fault();
        self.flush_clients(id);
        match self.drain_storage(id) {
            Ok(last) => {
                self.record_identity(id, incarnation);
                self.trace(format_args!("n{id} stops cleanly at {last}"));
                self.checks.coverage.clean_stops += 1;
                self.kill(id);
                is_disk_healthy.then_some(last)
            }
            Err(error) => {
                self.stop_on_disk_error(id, &error.to_string());
                None
            }
        }
    }

    /// Finishes the queued jobs, closes the storage, and returns the last logged zxid.
    fn drain_storage(&mut self, id: ServerId) -> Result<Zxid, StorageError> {
        let (mutation, now_us) = (self.plan.mutation, self.now_us);
        let server = self.server(id);
        let process = server.process.as_mut().expect("the server is stopping");
        process.reads.held_results.clear();
        while process.has_storage_work() {
            for result in process.run_storage(mutation, now_us)? {
                if let JobResult::ViewsStored(views) = result {
                    server.views = Some(*views);
                }
            }
        }
        process.close_storage(now_us)?;
        Ok(process.worker.storage().last_logged_zxid())
    }
}
