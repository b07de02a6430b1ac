//! One voter returns to an earlier state of its whole volume, and forms a quorum with voters that
//! lag. It looks as if it had crashed, so the quorum serves without the latest writes. The servers
//! that have those writes must keep them until the operator decides.

use zkd_proto::ids::{Epoch, ServerId, Zxid};
use zkd_replication::storage::faulty_disk::FaultyDisk;
use zkd_state::data_state::has_no_client_changes;

use super::data::DOWNTIME_US;
use super::{StepOutcome, Task};
use crate::faults::Directions;
use crate::world::World;

/// The operator's next step with a voter that is rolled back.
pub(super) enum RollbackStep {
    TakeSnapshot,
    RollBack(Box<VolumeSnapshot>),
    /// Restart all servers but these, once they serve in an epoch after this one. The next leader
    /// then has the end of the lost epoch only in its files.
    ElectAgain(Vec<ServerId>, Epoch, u64),
    /// Start these servers, once the others serve in an epoch after this one. After a second
    /// election, the number is [`World::count_log_cuts`] at the rollback.
    StartIntact(Vec<ServerId>, Epoch, Option<u64>),
}

/// An earlier state of a voter's volume.
pub(super) struct VolumeSnapshot {
    id: ServerId,
    epoch: Epoch,
    /// The `version-2` directories and `dataDir`. Their files keep their identities.
    files: [FaultyDisk; 2],
    /// The voters that have lagged since, and are a quorum with this one.
    laggards: Vec<ServerId>,
}

impl World {
    pub(super) fn continue_with_rollback(&mut self, step: RollbackStep) -> StepOutcome {
        match (step, self.serving_leader()) {
            (RollbackStep::TakeSnapshot, Some((leader, epoch)))
                if self.voters_serve_in(epoch, None) && self.can_voters_forget() =>
            {
                self.snapshot_volume(leader, epoch)
            }
            // After an election, the voter would use an epoch twice, which the checkers reject.
            (RollbackStep::RollBack(snapshot), Some((_, epoch))) if epoch == snapshot.epoch => {
                self.roll_back(*snapshot)
            }
            (RollbackStep::RollBack(_), _) => {
                self.heal_network();
                StepOutcome::Done
            }
            (RollbackStep::ElectAgain(intact, before, cuts), Some((_, epoch)))
                if epoch > before =>
            {
                self.trace(format_args!("operator: restarts the quorum"));
                for id in Vec::from_iter(self.profile.servers()) {
                    if !intact.contains(&id) {
                        self.stop(id);
                        self.restart(id, DOWNTIME_US);
                    }
                }
                let step = RollbackStep::StartIntact(intact, epoch, Some(cuts));
                StepOutcome::Next(Task::Rollback(step), DOWNTIME_US)
            }
            (RollbackStep::StartIntact(ids, before, cuts), Some((_, epoch))) if epoch > before => {
                let is_provable = cuts.is_none_or(|cuts| self.are_logs_intact_since(cuts));
                for id in ids {
                    self.server(id).protected_zxid.take_if(|_| !is_provable);
                    let delay_us = self.operator.prng.below(1_000_000);
                    self.restart(id, delay_us);
                }
                StepOutcome::Next(Task::Finish, 5_000_000)
            }
            (step, _) => StepOutcome::Blocked(Task::Rollback(step)),
        }
    }

    fn snapshot_volume(&mut self, leader: ServerId, epoch: Epoch) -> StepOutcome {
        let voters = self.profile.view.members().voters();
        let mut laggards = Vec::from_iter(voters.iter().copied().filter(|id| *id != leader));
        laggards.truncate(voters.len() / 2 + 1);
        let id = laggards.pop().expect("there are at least three voters");

        let server = self.server(id);
        let files = [&server.disk, &server.data_dir].map(FaultyDisk::clone_with_identities);
        let process = server.process.as_ref().expect("all voters serve");
        if has_no_client_changes(&process.zk.tree().read()) {
            return StepOutcome::Done;
        }

        self.trace(format_args!(
            "operator: takes a snapshot of the volume of n{id}"
        ));
        self.end_degradation();
        self.partition(&laggards, Directions::BOTH);
        let snapshot = VolumeSnapshot {
            id,
            epoch,
            files,
            laggards,
        };
        let lag_us = self.operator.prng.between(100_000, 1_000_000);
        StepOutcome::Next(
            Task::Rollback(RollbackStep::RollBack(Box::new(snapshot))),
            lag_us,
        )
    }

    fn roll_back(&mut self, snapshot: VolumeSnapshot) -> StepOutcome {
        let victim = snapshot.id;
        self.trace(format_args!("operator: rolls n{victim} back"));
        self.checks.coverage.rollbacks += 1;

        let mut intact = Vec::new();
        for id in Vec::from_iter(self.profile.servers()) {
            let process = self.server(id).process.as_ref();
            let committed = process.and_then(|process| process.zk.data_status().committed());
            // The laggards have the same restored database, so no rollback can lose it.
            let committed = committed.filter(|zxid| !self.checks.is_restore_point(*zxid));
            let is_clean = self.stop(id).is_some();
            self.restart(id, DOWNTIME_US);
            if id != victim && !snapshot.laggards.contains(&id) {
                intact.push(id);
                let server = self.server(id);
                server.kept_down_until_us = u64::MAX;
                server.protected_zxid = committed.filter(|_| is_clean);
            }
        }

        let server = self.server(victim);
        [server.disk, server.data_dir] = snapshot.files;
        server.expectation = None;
        self.checks.on_voter_disk_wiped(Zxid::ZERO);
        self.restart_clients();
        self.heal_network();
        if self.operator.prng.one_in(2) {
            let step = RollbackStep::ElectAgain(intact, snapshot.epoch, self.count_log_cuts());
            return StepOutcome::Next(Task::Rollback(step), DOWNTIME_US + 2_000_000);
        }
        let step = RollbackStep::StartIntact(intact, snapshot.epoch, None);
        StepOutcome::Next(Task::Rollback(step), DOWNTIME_US)
    }

    /// Returns the number of events so far after which a server's logs may not reach back.
    fn count_log_cuts(&self) -> u64 {
        let coverage = &self.checks.coverage;
        coverage.snaps + coverage.purged
    }

    /// Returns true if every leader can read its logs back to the time of `cuts`, and in time.
    fn are_logs_intact_since(&self, cuts: u64) -> bool {
        let mut servers = self.servers.iter();
        self.count_log_cuts() == cuts
            && !self.profile.has_slow_reads
            && servers.all(|server| !server.has_unreported_corruption)
    }

    /// Checks that a transaction which a leader has not found in its logs is really lost.
    pub(crate) fn check_commit_is_lost(&mut self, leader: ServerId, zxid: Zxid) {
        self.trace(format_args!("n{leader} does not find {zxid} in its logs"));
        if self.checks.is_committed(zxid) && !self.checks.may_be_lost(zxid) {
            let evidence = format!("reports {zxid} as missing, although it is in the history");
            self.report_server(leader, "NeedlessDoubt", &evidence);
        }
    }

    /// Checks that a server that starts to serve has not discarded a committed transaction.
    pub(crate) fn check_commit_was_kept(&mut self, id: ServerId) {
        let protected = self.server(id).protected_zxid.take();
        if let Some(zxid) = protected.filter(|zxid| self.checks.may_be_lost(*zxid)) {
            let evidence = format!("has discarded {zxid}, which it knew to be committed");
            self.report_server(id, "AckedWriteLost", &evidence);
        }
    }
}
