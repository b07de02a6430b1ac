//! Draws random reconfigurations, and injects faults while they are in progress.

use zkd_proto::ids::ServerId;
use zkd_proto::record::proto::ReconfigRequest;
use zkd_state::quorum::CommittedAndNextViews;

use crate::faults::Directions;
use crate::profile::server_line;
use crate::world::{Event, World};

impl World {
    /// Draws a reconfig request that changes one server or replaces the whole member list.
    pub(crate) fn draw_reconfig(&mut self) -> ReconfigRequest {
        let ids: Vec<_> = self.profile.servers().collect();
        let server = *self.prng.pick(&ids);
        let mut change = ReconfigRequest {
            joining: None,
            leaving: None,
            new_members: None,
            config_id: -1,
        };

        match self.prng.below(8) {
            0 => change.leaving = Some(server.to_string()),
            1 => change.leaving = Some(self.leader().unwrap_or(server).to_string()),
            2 => change.joining = Some(server_line(server, false)),
            3 | 4 => change.joining = Some(server_line(server, true)),
            _ => {
                let chosen = ids.into_iter().filter(|_| self.prng.one_in(2));
                change.new_members = Some(
                    chosen
                        .map(|id| server_line(id, true))
                        .collect::<Vec<_>>()
                        .join(","),
                );
            }
        }
        change
    }

    /// Records that a server adopted a new member list, and sometimes injects a fault at that
    /// moment.
    pub(crate) fn on_views(&mut self, id: ServerId, views: &CommittedAndNextViews) {
        let view = &views.view;
        let next = views.next.as_ref();
        let pending = next.map(|next| (next.version(), next.verifier().voters()));
        self.trace(format_args!(
            "n{id} goes by {:x} {:?}, next {pending:x?}",
            view.version(),
            view.verifier().voters()
        ));

        let is_first = self.liveness.on_view(view);
        if self.is_fault_phase_over
            || !(is_first || self.leader() == Some(id))
            || !self.prng.one_in(6)
        {
            return;
        }

        if self.prng.one_in(2) {
            let delay = self.prng.below(15_000);
            self.schedule(delay, Event::PowerCut(id));
        } else {
            // Partition the remaining members from those that leave, so that the latter miss the
            // change.
            let staying = next.unwrap_or(view).verifier().voters().iter().copied();
            let mut side: Vec<_> = staying.collect();
            side.extend(self.prng.one_in(2).then_some(id));
            self.trace(format_args!("{side:?} are cut off"));
            self.partition(&side, Directions::BOTH);
        }
    }
}
