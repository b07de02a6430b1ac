//! What the operator does when a server asks for a decision, and has a reason to.

use zkd_proto::ids::{Epoch, ServerId, Zxid};
use zkd_state::data_state::{DataReason, RecoverError};

use crate::server::SimServer;
use crate::world::World;

/// How long `zkd recover` waits for a leader.
const RECOVER_TIMEOUT_US: u64 = 10_000_000;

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

    /// Runs `zkd recover` if the voters without data are a quorum, and so will be waited for forever.
    pub(crate) fn recover_if_no_witness_is_left(&mut self) {
        let is_witness = |id| self.servers.iter().any(|it| it.id == id && it.is_witness());
        if self.is_fault_phase_over && self.liveness.verifier.is_quorum(|id| !is_witness(id)) {
            self.recover_anywhere();
        }
    }

    /// Runs `zkd recover` on one server after the other, until one accepts it. Returns the zxid
    /// after which that server gives up writes.
    pub(super) fn recover_anywhere(&mut self) -> Option<Zxid> {
        Vec::from_iter(self.profile.servers())
            .into_iter()
            .find_map(|id| self.recover(id))
    }

    /// Removes the obstacle that a member without a vote is to `zkd recover`: stops an observer for
    /// a while, and empties a voter whose data is incomplete.
    fn give_up_data_of(&mut self, id: ServerId) {
        if !self.is_up(id) {
            return;
        }
        self.trace(format_args!("operator: gives up the data of n{id}"));
        if !self.liveness.verifier.is_voter(id) {
            return self.restart(id, RECOVER_TIMEOUT_US);
        }

        self.restart(id, 1_000);
        self.discard_data(id);
        let server = self.server(id);
        server.lost_its_data = true;
        server.served_epoch = Epoch(0);
    }

    fn recover(&mut self, id: ServerId) -> Option<Zxid> {
        let now = self.now_at(id);
        let now_us = self.now_us;
        let server = self.server(id);
        let may_run = !server.paused && server.recovering_until_us <= now_us;
        let process = server.process.as_mut().filter(|_| may_run)?;
        let zxid = match process.peer.recover(now) {
            Err(RecoverError::NewerData(ids)) => {
                ids.into_iter().for_each(|id| self.give_up_data_of(id));
                return None;
            }
            result => result.ok()?,
        };

        server.recovering_until_us = now_us + RECOVER_TIMEOUT_US;
        self.trace(format_args!("operator: recovers n{id} at {zxid}"));
        self.checks.coverage.recoveries += 1;
        self.checks.on_voter_disk_wiped(zxid);
        self.execute_ready(id);
        Some(zxid)
    }
}
