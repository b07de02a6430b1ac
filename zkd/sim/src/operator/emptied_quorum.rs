//! All servers but one voter lose their disks, and serve without it. The operator opens sessions
//! there and restarts them, and then brings the survivor back, whose history must prevail.
//!
//! The emptied servers reuse epochs and zxids, so the checkers ignore their *interim history*. The
//! clients wait meanwhile: after a write, both histories would have a claim.

use std::sync::Arc;

use bytes::BytesMut;
use zkd_proto::client::SessionState;
use zkd_proto::ids::{Epoch, ServerId};
use zkd_state::data_state::has_no_client_changes;

use super::data::{DOWNTIME_US, has_stored_id, last_zxid_if_all_durable};
use super::{StepOutcome, Task};
use crate::Violation;
use crate::faults::Directions;
use crate::server::{ConnWaker, SimServer};
use crate::world::World;

/// Maximum number of elections among the emptied servers, so that the task ends in time.
const ELECTIONS_MAX: i64 = 40;

/// The operator's next step with an emptied quorum.
#[derive(Clone, Copy)]
pub(super) enum EmptiedStep {
    Wipe,
    /// Open sessions. The survivor returns once the emptied servers have reached this epoch.
    Visit(ServerId, Epoch),
    RestartLeader(ServerId, Epoch),
    Return(ServerId),
    AwaitData,
}

impl SimServer {
    /// Returns true if the server has only the history that the emptied servers have begun.
    pub(crate) fn has_interim_history(&self) -> bool {
        self.was_emptied
            && (self.process.as_ref()).is_none_or(|it| has_no_client_changes(&it.zk.tree().read()))
    }
}

impl World {
    pub(super) fn continue_with_emptied_quorum(&mut self, step: EmptiedStep) -> StepOutcome {
        let next = |step, pause_us| StepOutcome::Next(Task::Emptied(step), pause_us);
        match (step, self.serving_leader()) {
            (EmptiedStep::Wipe, Some((_, epoch))) if self.voters_serve_in(epoch, None) => {
                match self.wipe_all_but_one(epoch) {
                    Some(step) => next(step, DOWNTIME_US),
                    None => StepOutcome::Blocked(Task::Emptied(step)),
                }
            }
            (EmptiedStep::Visit(survivor, last), Some((leader, epoch))) if leader != survivor => {
                for _ in 0..self.operator.prng.below(4) {
                    self.open_session(leader);
                }
                match epoch < last {
                    true => next(EmptiedStep::RestartLeader(survivor, last), 100_000),
                    false => next(EmptiedStep::Return(survivor), 100_000),
                }
            }
            (EmptiedStep::RestartLeader(survivor, last), Some((leader, _))) => {
                self.restart(leader, 10_000);
                next(EmptiedStep::Visit(survivor, last), 0)
            }
            (EmptiedStep::Return(survivor), _) => {
                self.trace(format_args!("operator: brings n{survivor} back"));
                self.heal_network();
                self.server(survivor).kept_down_until_us = 0;
                self.start(survivor);
                next(EmptiedStep::AwaitData, 0)
            }
            (EmptiedStep::AwaitData, _)
                if !self.servers.iter().any(|server| server.was_emptied) =>
            {
                StepOutcome::Next(Task::Finish, 2_000_000)
            }
            _ => StepOutcome::Blocked(Task::Emptied(step)),
        }
    }

    /// Chooses a survivor of `epoch`, stops or partitions it, and wipes all other servers.
    fn wipe_all_but_one(&mut self, epoch: Epoch) -> Option<EmptiedStep> {
        let survivor = self.any_voter();
        let server = self.server(survivor);
        let safe = last_zxid_if_all_durable(server).filter(|_| has_stored_id(server))?;
        self.trace(format_args!("operator: wipes all servers but n{survivor}"));
        self.checks.coverage.emptied_quorums += 1;
        self.end_degradation();
        self.checks.on_voter_disk_wiped(safe);
        self.restart_clients();
        self.partition(&[survivor], Directions::BOTH);
        if self.operator.prng.one_in(2) {
            self.restart(survivor, DOWNTIME_US);
            self.server(survivor).kept_down_until_us = u64::MAX;
        }
        for id in Vec::from_iter(self.profile.servers().filter(|id| *id != survivor)) {
            self.restart(id, DOWNTIME_US);
            self.discard_data(id);
            let server = self.server(id);
            (server.was_emptied, server.lost_its_data) = (true, true);
        }
        let epochs = [1, epoch.0, epoch.0 + 1, epoch.0 + 2];
        let last = ELECTIONS_MAX.min(*self.operator.prng.pick(&epochs));
        Some(EmptiedStep::Visit(survivor, Epoch(last)))
    }

    /// Opens a session that is never used, as a health check does.
    fn open_session(&mut self, id: ServerId) {
        let (conn, now) = (self.next_conn_id(), self.now_at(id));
        let process = self.server(id).process.as_mut().expect("the leader runs");
        let wakes = Arc::default();
        let waker = Arc::new(ConnWaker { conn, wakes });
        let address = [10, 0, 1, 2].into();
        let opened = (process.zk).register_connection(conn, address, waker, now.instant);
        let mut input = BytesMut::from(&SessionState::default().connect_frame(4_000)[..]);
        let mut submits = Vec::new();
        let cnxn = opened.expect("the number of connections is unlimited");
        cnxn.on_bytes(&process.zk, &mut input, now, &mut submits);
        for submit in submits {
            process.peer.step(now, submit.into());
        }
        process.zk.unregister_connection(conn);
        self.execute_ready(id);
    }

    /// Checks a server that starts to serve in `epoch`: only emptied servers may join an emptied
    /// leader. Those that join another one have the checked history from now on.
    pub(crate) fn check_not_emptied_by_leader(&mut self, id: ServerId, epoch: Epoch) {
        let is_emptied_leader = |server: &SimServer| {
            let leader = server.process.as_ref().and_then(|it| it.peer.zab_leader());
            leader.is_some_and(|it| it.epoch() == epoch) && server.has_interim_history()
        };
        // The emptied leader may have stopped since it sent UPTODATE.
        if !self.servers.iter().any(is_emptied_leader) && !self.server(id).has_interim_history() {
            self.server(id).was_emptied = false;
        } else if !self.server(id).was_emptied {
            self.checks.on_client_violation(Violation {
                rule: "AckedWriteLost",
                evidence: format!("server {id} had the only copy, and joins a leader without data"),
            });
        }
    }
}
