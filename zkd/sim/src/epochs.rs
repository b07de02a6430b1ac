//! Follows the events that servers report: checks each new epoch, and injects faults at its start.

use zkd_proto::event::PeerEvent;
use zkd_proto::ids::{Epoch, ServerId};

use crate::check::HistoryPoint;
use crate::scripted;
use crate::server::SimServer;
use crate::world::{Event, World};

impl World {
    /// Records an event that a server reports.
    pub(crate) fn on_event(&mut self, id: ServerId, event: &PeerEvent) {
        self.trace(format_args!("n{id} {}", scripted::describe(event)));
        self.checks.coverage.on_event(id.0, event);
        // An epoch with few zxids can begin and end between two liveness checks.
        if matches!(event, PeerEvent::FirstCommit { .. }) {
            self.liveness.restart(self.now_us);
        }
        self.inject_faults_at_epoch_start(id, event);
    }

    /// Passes the start of an epoch to the checkers.
    pub(crate) fn check_leadership(&mut self, id: ServerId, event: &PeerEvent) {
        if self.server(id).has_interim_history() {
            return;
        }

        if let PeerEvent::EpochEstablished { epoch } = event {
            let leads = |server: &&SimServer| {
                let leader = server.process.as_ref().and_then(|p| p.peer.zab_leader());
                leader.is_some_and(|leader| leader.epoch().0 == *epoch)
            };
            let leading: Vec<_> = self.servers.iter().filter(leads).map(|s| s.id).collect();
            if leading.contains(&id) {
                self.checks.on_accepted(id, Epoch(*epoch), &leading);
            }
        }

        if let PeerEvent::Established { epoch } = event
            && let Some(process) = &self.server(id).process
            && process.peer.zab_leader().is_some()
        {
            let zk = std::sync::Arc::clone(&process.zk);
            let tree = zk.tree().read();
            let zxid = tree.last_processed_zxid();
            let digest = tree.digest();
            let start = HistoryPoint { zxid, digest };
            if let Some(removed) = self.checks.accept_loss(Epoch(*epoch), start) {
                self.trace(format_args!(
                    "{} and what followed are removed",
                    removed.start
                ));
                for client in 0..self.clients.len() {
                    if !self.clients[client].is_attached() {
                        self.close_from_client_side(client);
                    }
                    self.clients[client].on_history_removed(removed.clone());
                }
            }
            self.checks.on_established(id, Epoch(*epoch), zxid, digest);
        }
    }

    /// Injects faults at the critical moments at the start of an epoch.
    fn inject_faults_at_epoch_start(&mut self, id: ServerId, event: &PeerEvent) {
        if let PeerEvent::Sync { learner, .. } = event
            && self.profile.leader_wiped_during_late_sync
            && self.profile.late_starting_server == Some(ServerId(*learner))
            && id.0 != *learner
        {
            // Do this only once, because the late, empty server has now joined.
            self.profile.late_starting_server = None;
            let delay = self.prng.below(3_000);
            self.schedule(delay, Event::LoseData(id));
            return;
        }

        if matches!(event, PeerEvent::EpochEstablished { .. }) {
            self.maybe_damage_after_sync(id);
        }

        let is_critical = matches!(
            event,
            PeerEvent::Sync { .. }
                | PeerEvent::EpochProposed { .. }
                | PeerEvent::EpochEstablished { .. }
                | PeerEvent::Established { .. }
        );
        if is_critical && !self.is_fault_phase_over && !self.plan.scripted && self.prng.one_in(25) {
            let mut victims = vec![id];
            victims.extend(self.leader().filter(|_| self.prng.one_in(2)));
            for victim in victims {
                let within_us = *self.prng.pick(&[1_000, 40_000]);
                let delay = self.prng.below(within_us);
                self.schedule(delay, Event::PowerCut(victim));
            }
        }
    }
}
