//! Partial failures: one server at a time is half broken. Half of these failures outlast the fault
//! phase, so the others must serve the final workload without that server.

use zkd_proto::ids::ServerId;
use zkd_replication::peer::Input;

use crate::faults::Degradation;
use crate::world::{Event, World};

impl World {
    /// Returns true if a partial failure may begin. Two thirds of the seeds have none, and so reach
    /// the other rare situations as often as without them.
    pub(crate) fn may_degrade(&self) -> bool {
        self.plan.seed % 3 == 1 && self.degraded.is_none()
    }

    pub(crate) fn degrade(&mut self, id: ServerId, degradation: Degradation) {
        self.degraded = Some((id, degradation));
        self.liveness.restart(self.now_us);
        match degradation {
            Degradation::Freeze => self.server(id).paused = self.is_up(id),
            Degradation::Bandwidth(rate) => self.network.throttled = Some((id, rate)),
            Degradation::Fsync(_) | Degradation::Firewall => {}
        }
        if self.prng.one_in(2) {
            let duration_us = self.prng.between(1_000_000, 20_000_000);
            self.schedule(duration_us, Event::EndDegradation);
        }
    }

    pub(crate) fn end_degradation(&mut self) {
        let Some((id, _)) = self.degraded.take() else {
            return;
        };
        self.trace(format_args!("n{id} is healthy again"));
        self.network.throttled = None;
        self.liveness.restart(self.now_us);
        let incarnation = self.server(id).incarnation;
        self.resume(id, incarnation);
    }

    pub(crate) fn degradation_of(&self, id: ServerId) -> Option<Degradation> {
        let (server, degradation) = self.degraded?;
        (server == id).then_some(degradation)
    }

    /// Returns true if `from` can open a connection to `to`.
    pub(crate) fn can_connect(&self, from: ServerId, to: ServerId) -> bool {
        self.network.are_connected(from, to)
            && self.degradation_of(to) != Some(Degradation::Firewall)
    }

    pub(crate) fn on_ports_probed(&mut self, id: ServerId, sid: ServerId) {
        let error = (!self.can_connect(id, sid)).then(|| "no route to host".to_owned());
        if !self.is_paused(id) {
            self.step(id, Input::PortsProbed(sid, error));
        }
    }

    /// Returns true while a slow disk is still busy with the server's oldest job.
    pub(crate) fn is_disk_busy(&mut self, id: ServerId) -> bool {
        let Some(Degradation::Fsync(duration_us)) = self.degradation_of(id) else {
            return false;
        };
        let now_us = self.now_us;
        let since = &mut self.server(id).disk_busy_since_us;
        let is_busy = now_us < *since.get_or_insert(now_us) + duration_us;
        since.take_if(|_| !is_busy);
        is_busy
    }
}
