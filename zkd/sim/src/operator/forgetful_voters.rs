//! Voters lose their disks, are restored from a backup, or start with a member list that has lost
//! lines, while other voters lag. All files may move at the same time. The servers then start in
//! any order, and nothing may be lost.
//!
//! The affected voters are never a quorum, which would look like a first start.

use zkd_proto::ids::{Epoch, ServerId};
use zkd_replication::database::IdentityRecord;
use zkd_replication::storage::Dir;
use zkd_state::quorum::{QuorumVerifier, View};

use super::data::Backup;
use super::{StepOutcome, Task};
use crate::faults::Directions;
use crate::oracle::OracleGrant;
use crate::profile::server_line;
use crate::server::SimServer;
use crate::world::World;

/// The operator's next step with voters that forget.
pub(super) enum ForgetStep {
    /// Take a backup, and let some servers lag.
    Prepare,
    /// Stop servers, and make some of them forget. Holds the servers that lag.
    Strike(Vec<ServerId>, Option<Backup>),
    /// Give these servers their full member list again.
    CorrectLists(Vec<ServerId>),
}

/// How a voter forgets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Mishap {
    Wipe,
    Restore,
    ShortList,
}

impl World {
    pub(super) fn continue_with_forgetful_voters(&mut self, step: ForgetStep) -> StepOutcome {
        match step {
            ForgetStep::Prepare if self.can_voters_forget() => {
                let source = self.any_server();
                let backup = self.copy_committed_files(source);
                let mut laggards = Vec::from_iter(self.profile.servers());
                laggards.retain(|_| self.operator.prng.one_in(3));
                self.trace(format_args!("operator: {laggards:?} start to lag"));
                self.partition(&laggards, Directions::BOTH);

                let lag_us = self.operator.prng.between(100_000, 1_500_000);
                StepOutcome::Next(Task::Forget(ForgetStep::Strike(laggards, backup)), lag_us)
            }
            ForgetStep::Strike(laggards, backup) if self.can_voters_forget() => {
                self.strike(&laggards, backup.as_ref())
            }
            ForgetStep::CorrectLists(ids) => {
                for id in ids {
                    self.trace(format_args!("operator: corrects the list of n{id}"));
                    self.restart(id, 1_000);
                    self.server(id).short_list = None;
                }
                StepOutcome::Done
            }
            step => StepOutcome::Blocked(Task::Forget(step)),
        }
    }

    /// Returns true if every server has its data and has stored the current roster.
    pub(super) fn can_voters_forget(&self) -> bool {
        let newest_list =
            (self.profile.view.clone()).at_version(self.liveness.newest_config_version);
        let has_roster = |server: &SimServer| {
            let roster = IdentityRecord::read(&server.disk, Dir::Snap).and_then(|it| it.roster);
            let is_current = roster.is_some_and(|roster| {
                let mut newest = roster.clone();
                newest.advance_to(&newest_list);
                newest == roster && roster.verifier() == self.quorum_rule()
            });
            is_current && server.is_witness() && !server.has_copied_files
        };
        !self.profile.is_standalone
            && self.is_configuration_settled()
            && self.servers.iter().all(has_roster)
    }

    fn quorum_rule(&self) -> QuorumVerifier {
        self.liveness.verifier.clone()
    }

    fn strike(&mut self, laggards: &[ServerId], backup: Option<&Backup>) -> StepOutcome {
        let mishaps = [Mishap::Wipe, Mishap::Restore, Mishap::ShortList];
        let mishap = *self.operator.prng.pick(&mishaps);
        let victims = self.choose_victims(laggards, mishap);
        if victims.is_empty() || mishap == Mishap::Restore && backup.is_none() {
            return StepOutcome::Done;
        }

        self.trace(format_args!("operator: {mishap:?} of {victims:?}"));
        self.heal_network();
        // A server that has moved cannot know its earlier member list.
        let relocation = self
            .draw_relocation()
            .filter(|_| mishap != Mishap::ShortList);
        let stops_all = !self.operator.prng.one_in(3) || relocation.is_some();
        for id in Vec::from_iter(self.profile.servers()) {
            // The worst order is the likeliest: the servers that have all writes start last.
            let is_early = victims.contains(&id) || laggards.contains(&id);
            let within_us = if is_early { 300_000 } else { 5_000_000 };
            let down_us = self.operator.prng.between(1_000, within_us);
            if stops_all || victims.contains(&id) {
                self.restart(id, down_us);
            }
        }

        if let Some(relocation) = relocation {
            self.relocate(relocation);
        }
        for &id in &victims {
            if relocation.is_some() && mishap == Mishap::Restore {
                self.replace_disk(id);
            }
            match mishap {
                Mishap::Wipe => self.replace_disk(id),
                Mishap::Restore => self.restore_voter(id, backup.expect("checked above")),
                Mishap::ShortList => self.shorten_list(id, &victims),
            }
        }
        match mishap {
            Mishap::ShortList => {
                let pause_us = self.operator.prng.between(2_000_000, 6_000_000);
                StepOutcome::Next(Task::Forget(ForgetStep::CorrectLists(victims)), pause_us)
            }
            _ => StepOutcome::Done,
        }
    }

    /// Chooses voters that do not lag, and that are no quorum. Those with a short list must also
    /// leave one: a list that still has a voter of every quorum is a legitimate change.
    fn choose_victims(&mut self, laggards: &[ServerId], mishap: Mishap) -> Vec<ServerId> {
        let rule = self.quorum_rule();
        let mut victims = Vec::new();
        for &id in rule.voters() {
            // A voter that the oracle has let continue alone has the only copy of its writes.
            let has_only_copy = matches!(self.oracle,
                OracleGrant::Granted(holder) | OracleGrant::Revoked(holder, _) if holder == id);
            let is_victim = |sid| sid == id || victims.contains(&sid);
            let is_allowed = match mishap {
                Mishap::ShortList => {
                    self.profile.spares == 0 && rule.is_quorum(|sid| !is_victim(sid))
                }
                Mishap::Wipe | Mishap::Restore => !rule.is_quorum(is_victim),
            };
            if is_allowed
                && !has_only_copy
                && !laggards.contains(&id)
                && !self.operator.prng.one_in(3)
            {
                victims.push(id);
            }
        }
        victims
    }

    /// Removes all files of a server that is down, including its epochs.
    pub(super) fn replace_disk(&mut self, id: ServerId) {
        self.checks.coverage.wipes += 1;
        let server = self.server(id);
        server.disk.remove_files(|_| true);
        server.expectation = None;
        server.lost_its_data = true;
        server.served_epoch = Epoch(0);
    }

    fn restore_voter(&mut self, id: ServerId, backup: &Backup) {
        self.checks.coverage.restored_voters += 1;
        let profile = self.profile.clone();
        let server = self.server(id);
        server.disk.simulate_process_crash();
        backup.replace_data_of(server, &profile);
        server.expectation = None;
        server.lost_its_data = true;
        server.served_epoch = Epoch(0);
    }

    fn shorten_list(&mut self, id: ServerId, members: &[ServerId]) {
        self.checks.coverage.short_lists += 1;
        let lines = Vec::from_iter(members.iter().map(|id| server_line(*id, true)));
        let list = View::parse(&lines.join("\n")).expect("the lines are well-formed");
        let version = self.liveness.newest_config_version;
        self.server(id).short_list = Some(list.at_version(version));
    }
}
