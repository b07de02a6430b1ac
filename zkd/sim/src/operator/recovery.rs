//! Voters lag, another one loses its disk, and the operator ends their wait with `zkd recover`. The
//! voters that have all writes return just before, during or after that.
//!
//! Only the writes after the zxid that the command names may be lost. The returning voters must
//! keep those, and must not erase the writes that follow, even if they know later epochs.

use zkd_proto::ids::ServerId;

use super::data::DOWNTIME_US;
use super::{StepOutcome, Task};
use crate::faults::Directions;
use crate::world::World;

/// The operator's next step with a quorum that is going to wait. The lists hold the servers that
/// lag, and later those that are missing.
pub(super) enum RecoveryStep {
    Lag,
    /// Restart the leader this many times, so that the laggards miss epochs too.
    Elect(Vec<ServerId>, u64),
    AwaitWait(Vec<ServerId>),
    Recover(Vec<ServerId>),
    /// Start the missing servers once the others serve.
    StartLate(Vec<ServerId>),
}

impl World {
    pub(super) fn continue_with_recovery(&mut self, step: RecoveryStep) -> StepOutcome {
        let next = |step, pause_us| StepOutcome::Next(Task::Recovery(step), pause_us);
        match (step, self.serving_leader()) {
            (RecoveryStep::Lag, Some((leader, epoch)))
                if self.voters_serve_in(epoch, None) && self.can_voters_forget() =>
            {
                let voters = self.profile.view.members().voters();
                let others = voters.iter().copied().filter(|id| *id != leader);
                let laggards = Vec::from_iter(others.take(voters.len() / 2));
                self.end_degradation();
                self.partition(&laggards, Directions::BOTH);
                let elections = self.operator.prng.below(3);
                next(RecoveryStep::Elect(laggards, elections), 500_000)
            }
            (RecoveryStep::Elect(laggards, 0), Some((leader, _))) => {
                let missing = self.wipe_leader_and_stop_others(leader, &laggards);
                next(RecoveryStep::AwaitWait(missing), DOWNTIME_US)
            }
            (RecoveryStep::Elect(laggards, count), Some((leader, _))) => {
                self.restart(leader, 10_000);
                next(RecoveryStep::Elect(laggards, count - 1), 1_500_000)
            }
            (RecoveryStep::AwaitWait(missing), _) if self.can_any_server_recover() => {
                // A race with the command needs the same scale as an election.
                if self.operator.prng.one_in(2) {
                    self.start_missing_servers(&missing, 20_000);
                }
                let pause_us = self.operator.prng.below(20_000);
                next(RecoveryStep::Recover(missing), pause_us)
            }
            (RecoveryStep::Recover(missing), _) => {
                self.recover_anywhere();
                next(RecoveryStep::StartLate(missing), 2_000_000)
            }
            (RecoveryStep::StartLate(missing), Some(_)) => {
                self.start_missing_servers(&missing, 1_000_000);
                StepOutcome::Next(Task::Finish, 5_000_000)
            }
            (step, _) => StepOutcome::Blocked(Task::Recovery(step)),
        }
    }

    /// Restarts `laggards` and the emptied `leader`. Returns the other servers, which stay down.
    fn wipe_leader_and_stop_others(
        &mut self,
        leader: ServerId,
        laggards: &[ServerId],
    ) -> Vec<ServerId> {
        self.trace(format_args!("operator: wipes the disk of n{leader}"));
        let mut missing = Vec::new();
        for id in Vec::from_iter(self.profile.servers()) {
            self.restart(id, DOWNTIME_US);
            if id != leader && !laggards.contains(&id) {
                self.server(id).kept_down_until_us = u64::MAX;
                missing.push(id);
            }
        }

        self.replace_disk(leader);
        self.restart_clients();
        self.heal_network();
        missing
    }

    fn can_any_server_recover(&self) -> bool {
        let processes = self.servers.iter().flat_map(|server| &server.process);
        let mut outages = processes.filter_map(|process| process.zk.data_status().outage());
        outages.any(|outage| outage.check_recovery().is_ok())
    }

    fn start_missing_servers(&mut self, missing: &[ServerId], within_us: u64) {
        for &id in missing {
            if self.server(id).kept_down_until_us == u64::MAX {
                let delay_us = self.operator.prng.below(within_us);
                self.restart(id, delay_us);
            }
        }
    }
}
