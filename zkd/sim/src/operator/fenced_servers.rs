//! Servers keep their old files during a `zkd restore --new-ensemble`, and run beside the restored
//! ones until the operator discards their data.
//!
//! The new id keeps them out of every election, so all other faults continue meanwhile.

use zkd_proto::ids::ServerId;

use super::data::{DOWNTIME_US, has_stored_id};
use super::{StepOutcome, Task, can_lose_one};
use crate::server::SimServer;
use crate::world::World;

impl World {
    /// Chooses the servers that miss a restore: observers, and a voter if the others are a quorum.
    /// Nothing can keep out a server without an id.
    pub(super) fn choose_servers_to_miss_restore(&mut self) -> Vec<ServerId> {
        let voter = can_lose_one(&self.profile).then_some(self.any_voter());
        let observers = self.profile.servers().skip(self.profile.voters());
        let mut missing = Vec::from_iter(observers.chain(voter));
        missing.retain(|id| {
            self.profile.spares == 0
                && has_stored_id(self.server(*id))
                && !self.operator.prng.one_in(4)
        });
        missing
    }

    /// Lets the servers that have missed a restore start at about the same time as the others.
    pub(super) fn start_fenced_servers(&mut self, ids: Vec<ServerId>) -> StepOutcome {
        for &id in &ids {
            self.trace(format_args!("operator: n{id} keeps its old files"));
            self.checks.coverage.fenced_servers += 1;
            let server = self.server(id);
            (server.has_other_history, server.lost_its_data) = (true, true);
            let within_us = *self.operator.prng.pick(&[1_000, 500_000, 5_000_000]);
            let delay_us = self.operator.prng.below(within_us);
            self.restart(id, DOWNTIME_US + delay_us);
        }
        let pause_us = self.operator.prng.between(5_000_000, 20_000_000);
        StepOutcome::Next(Task::StopFenced(ids), pause_us)
    }

    pub(super) fn stop_fenced_servers(&mut self, ids: Vec<ServerId>) -> StepOutcome {
        for &id in &ids {
            self.restart(id, DOWNTIME_US);
            self.server(id).kept_down_until_us = u64::MAX;
        }
        StepOutcome::Next(Task::DiscardFenced(ids), DOWNTIME_US)
    }

    /// Discards the old files once no server reports them. Any later conflict is needless.
    pub(super) fn discard_fenced_servers(&mut self, ids: Vec<ServerId>) -> StepOutcome {
        let may_report = |server: &SimServer| {
            let status = server.process.as_ref().map(|it| it.zk.data_status());
            server.paused || status.is_some_and(|it| it.facts().has_met_other_ensemble)
        };
        if self.servers.iter().any(may_report) {
            return StepOutcome::Blocked(Task::DiscardFenced(ids));
        }
        for id in ids {
            self.trace(format_args!("operator: discards the data of n{id}"));
            self.restart(id, 1_000);
            self.discard_data(id);
            self.server(id).has_other_history = false;
        }
        StepOutcome::Done
    }
}
