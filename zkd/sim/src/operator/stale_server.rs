//! The operator starts a server that has missed a restore, and finally discards its data.
//!
//! That server wins any election in which it votes, as on Apache ZooKeeper. The faults here are
//! therefore those that cause no such election there: a pause shorter than `syncLimit`, and the
//! loss of the leader once the server has recorded its conflict.

use zkd_proto::ids::{Epoch, ServerId};
use zkd_replication::database::IdentityRecord;
use zkd_replication::storage::{Dir, salvage};

use super::data::DOWNTIME_US;
use super::{StepOutcome, Task};
use crate::Violation;
use crate::world::World;

/// Range of a pause in µs: longer than `leaderTimeoutMs`, and well below `syncLimit`.
const PAUSE_US: (u64, u64) = (1_800_000, 3_500_000);

/// A server that has missed a restore, and the operator's next step with it.
pub(super) struct StaleServer {
    id: ServerId,
    step: StaleStep,
}

enum StaleStep {
    Start,
    /// Check that this epoch has lasted, if there is one. Then restart the server and the leader.
    Restart(Option<Epoch>),
    Discard,
}

impl StaleServer {
    pub(super) fn new(id: ServerId) -> Self {
        let step = StaleStep::Start;
        Self { id, step }
    }
}

impl World {
    pub(super) fn continue_with_stale_server(&mut self, stale: StaleServer) -> StepOutcome {
        let id = stale.id;
        let (step, pause_us) = match stale.step {
            StaleStep::Start => match self.epoch_behind(id) {
                Some((leader, epoch)) => {
                    let has_pause = self.start_stale_server(id, leader);
                    (StaleStep::Restart((!has_pause).then_some(epoch)), 5_000_000)
                }
                None => (StaleStep::Discard, 0),
            },
            StaleStep::Restart(epoch) => {
                self.check_epoch_has_lasted(id, epoch);
                self.restart_with_leader_if_conflict_is_stored(id);
                (StaleStep::Discard, 3_000_000)
            }
            StaleStep::Discard => {
                self.trace(format_args!("operator: discards the data of n{id}"));
                self.restart(id, DOWNTIME_US);
                self.discard_data(id);
                let server = self.server(id);
                server.has_other_history = false;
                server.lost_its_data = true;
                return StepOutcome::Done;
            }
        };
        StepOutcome::Next(Task::Stale(StaleServer { id, step }), pause_us)
    }

    /// Returns the leader and its epoch, if that epoch has acknowledged writes and is earlier than
    /// the stale server's. With a later epoch, zxids of the two histories coincide.
    fn epoch_behind(&mut self, id: ServerId) -> Option<(ServerId, Epoch)> {
        let stale_epoch = salvage::stored_epochs(&self.server(id).disk).1;
        let acked_epoch = self.checks.watermark().zxid.epoch();
        self.serving_leader().filter(|&(_, epoch)| {
            epoch == acked_epoch && epoch < stale_epoch && self.voters_serve_in(epoch, Some(id))
        })
    }

    /// Starts the stale server, usually during a pause of another voter. Returns true in that case.
    fn start_stale_server(&mut self, id: ServerId, leader: ServerId) -> bool {
        // A leader with a slow disk may end the epoch by itself.
        self.end_degradation();
        self.checks.coverage.stale_starts += 1;
        let server = self.server(id);
        server.has_other_history = true;
        server.lost_its_data = true;

        let candidates = [leader, self.any_voter(), self.any_voter()];
        let paused = *self.operator.prng.pick(&candidates);
        let pause_us = self.operator.prng.between(PAUSE_US.0, PAUSE_US.1);

        // More voters could replace the leader without it, and it must not start in the middle of
        // that election.
        let within_us = if self.profile.voters() == 3 {
            pause_us
        } else {
            300_000
        };
        let delay_us = self.operator.prng.below(within_us);

        self.trace(format_args!(
            "operator: starts n{id} with its old data in {delay_us} µs"
        ));
        self.restart(id, delay_us);
        if paused != id {
            self.trace(format_args!("n{paused} pauses for {pause_us} µs"));
            self.checks.coverage.pauses_at_stale_starts += 1;
            self.pause(paused, pause_us);
        }
        paused != id
    }

    fn check_epoch_has_lasted(&mut self, id: ServerId, epoch: Option<Epoch>) {
        if let Some(epoch) = epoch.filter(|epoch| !self.voters_serve_in(*epoch, Some(id))) {
            self.checks.on_client_violation(Violation {
                rule: "StaleServerDeposes",
                evidence: format!("server {id} has ended epoch {epoch} of the restored quorum"),
            });
        }
    }

    fn restart_with_leader_if_conflict_is_stored(&mut self, id: ServerId) {
        let record = IdentityRecord::read(&self.server(id).disk, Dir::Snap);
        let is_stored = record.is_some_and(|record| record.conflict_at.is_some());
        let Some((leader, _)) = self.serving_leader().filter(|_| is_stored) else {
            return;
        };
        self.trace(format_args!(
            "operator: restarts n{id} and the leader, n{leader}"
        ));
        self.checks.coverage.stored_conflicts += 1;
        for id in [id, leader] {
            let down_us = self.operator.prng.below(300_000);
            self.restart(id, down_us);
        }
    }
}
