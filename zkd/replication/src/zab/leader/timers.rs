//! The leader's timers: the limit on each phase, PINGs, and the periodic quorum check.

use super::{Leader, LeaderPhase, LeaderTimer, LearnerLink};

impl Leader {
    pub(super) fn on_timeout(&mut self) {
        let now = self.now;
        for id in self.link_ids(|link| link.silence_deadline.is_some_and(|at| at <= now)) {
            if self.has_claim(id) {
                self.resolve_claim(id);
            } else if self.links.get(&id).is_some_and(LearnerLink::awaits_history) {
                self.on_first_read_timeout(id);
            } else {
                self.close(id, "timed out waiting for a packet");
            }
        }
        while let Some(timer) = self.timers.pop_expired(self.now) {
            if self.is_over {
                return;
            }
            match timer {
                LeaderTimer::InitLimit => self.on_phase_timeout(),
                LeaderTimer::PingHalfTick => self.on_half_tick(),
                LeaderTimer::StepDown => self.finish_step_down(),
            }
        }
    }

    /// Gives the current phase `initLimit` from now.
    pub(in crate::zab) fn restart_phase_timer(&mut self) {
        let deadline = self.now + self.init_limit_ms();
        self.timers.set(LeaderTimer::InitLimit, deadline);
    }

    fn on_phase_timeout(&mut self) {
        let limit = self.init_limit_ms();
        if self.is_sending_snapshot_to_voter() {
            self.out.warnings.push(format!(
                "the new epoch has waited another {limit} ms for the transfer of a SNAP; check the \
                 network between the servers"
            ));
            return self.restart_phase_timer();
        }

        let waited_for = match self.phase {
            LeaderPhase::AwaitingInfo => "epoch from quorum",
            _ if !self.is_epoch_stored => "this server's fsync of acceptedEpoch",
            LeaderPhase::AwaitingAckEpoch => "epoch to be acked by quorum",
            _ => "NEWLEADER to be acked by quorum",
        };
        self.end_role(format!(
            "Timeout while waiting for {waited_for} ({limit} ms)"
        ));
    }

    /// Returns the ping interval in ms. It is never 0: the timer would fire forever in one instant.
    fn half_tick_ms(&self) -> u64 {
        (self.config.tick_time_ms / 2).max(1)
    }

    pub(super) fn set_half_tick(&mut self) {
        self.half_tick_at = self.now + self.half_tick_ms();
        self.timers
            .set(LeaderTimer::PingHalfTick, self.half_tick_at);
    }

    /// Sends PINGs. Once per tick, also checks that a quorum is alive and that the epoch has zxids
    /// left.
    fn on_half_tick(&mut self) {
        let half = self.half_tick_ms();
        if self.now - self.half_tick_at >= 2 * half {
            self.on_stall();
        }
        self.set_half_tick();
        if self.next_half_tick_checks_quorum {
            self.step_down_if_quorum_lost();
            if self.is_over {
                return;
            }
            if self.next_zxid().is_none() {
                self.on_zxids_exhausted();
            }
        }
        self.next_half_tick_checks_quorum = !self.next_half_tick_checks_quorum;
        self.ping_all();
    }
}
