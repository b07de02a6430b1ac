//! What the operator does when a server asks for a decision, and has a reason to.

use std::collections::BTreeSet;

use zkd_proto::ids::{Epoch, ServerId};
use zkd_replication::database::{IdentityRecord, remove_roster};
use zkd_replication::storage::{Dir, restored};
use zkd_state::data_state::DataReason;

use crate::server::SimServer;
use crate::world::World;

impl SimServer {
    /// Returns true if the server has served, and still has the data of that time.
    pub(crate) fn is_witness(&self) -> bool {
        self.served_epoch > Epoch(0) && !self.lost_its_data
    }
}

impl World {
    /// Runs `zkd data discard` on the servers whose conflict is about writes that a quorum has lost.
    pub(crate) fn discard_data_with_lost_writes(&mut self) {
        let has_lost_writes = |server: &&SimServer| {
            let status = server
                .process
                .as_ref()
                .map(|process| process.zk.data_status());
            status.is_some_and(|status| {
                status.facts().reason == DataReason::OtherHistory
                    && status
                        .committed()
                        .is_some_and(|zxid| self.checks.may_be_lost(zxid))
            })
        };

        let ids = self
            .servers
            .iter()
            .filter(has_lost_writes)
            .map(|server| server.id);
        for id in Vec::from_iter(ids) {
            self.trace(format_args!("operator: discards the lost writes of n{id}"));
            self.checks.coverage.kept_commits += 1;
            self.restart(id, 1_000);
            self.discard_data(id);
            let server = self.server(id);
            server.protected_zxid = None;
            server.lost_its_data = true;
        }
    }

    /// Runs `zkd data keep` on the servers with data, if the others are a quorum that will never
    /// have any, and a candidate waits for them.
    pub(crate) fn keep_data_if_no_witness_is_left(&mut self) {
        let is_waiting = |server: &SimServer| {
            let status = server
                .process
                .as_ref()
                .map(|process| process.zk.data_status());
            status.is_some_and(|status| status.facts().missing_witnesses.is_some())
        };
        let witnesses = self.servers.iter().filter(|server| server.is_witness());
        let witnesses: Vec<ServerId> = witnesses.map(|server| server.id).collect();
        if !self.is_fault_phase_over
            || !self.servers.iter().any(is_waiting)
            || !self
                .liveness
                .verifier
                .is_quorum(|id| !witnesses.contains(&id))
        {
            return;
        }

        let profile = self.profile.clone();
        let has_roster = |server: &&SimServer| {
            IdentityRecord::read(&server.disk, Dir::Snap).is_some_and(|it| it.roster.is_some())
        };
        let with_roster = self
            .servers
            .iter()
            .filter(has_roster)
            .map(|server| server.id);
        for id in BTreeSet::from_iter(with_roster.chain(witnesses)) {
            // The wait is reported until an election succeeds, which more restarts would prevent.
            if std::mem::replace(&mut self.server(id).has_kept_data, true) {
                continue;
            }
            self.trace(format_args!("operator: keeps the data of n{id}"));
            self.restart(id, 1_000);
            let server = self.server(id);
            server.disk.simulate_process_crash();
            remove_roster(&server.dirs(&profile))
                .and_then(|()| restored::clear(&server.disk))
                .expect("an idle disk has no pending fault");
        }
    }
}
