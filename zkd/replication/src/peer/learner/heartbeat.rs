//! The learner's side of its heartbeat link ([`crate::zab::Heartbeat`]): detects a silent leader
//! long before `syncLimit`, and carries the lease renewals.
//!
//! Silence alone ends no role. The learner only *suspects* the leader, and leaves once a quorum of
//! voters does ([`crate::election::Election::is_leader_opposed`]).

use zkd_proto::event::ServerState;
use zkd_proto::ids::{LinkId, ServerId};
use zkd_proto::log;
use zkd_proto::record::quorum::{QuorumPacket, packet};
use zkd_proto::time::Instant;
use zkd_state::metrics::Problem;

use super::LearnerRole;
use crate::election::LeaderSilence;
use crate::election::timing::{
    HEARTBEAT_CLOSE_GRACE_MS, HEARTBEAT_INTERVAL_MS, HEARTBEAT_SLOW_INTERVAL_MS,
};
use crate::peer::{DriverCommand, Input, PeerCore};
use crate::zab::learner::LearnerInput;
use crate::zab::{Heartbeat, LeaseGrace, wire};

/// Number of heartbeats without an echo from which they are sent less often. More would crowd a
/// narrow link, and make TCP back off exponentially after a loss instead of retrying every 200 ms.
const UNANSWERED_MAX: u32 = 2;
/// Round trips that are added to `leaderTimeoutMs`. TCP needs several to repair a loss.
const ROUND_TRIPS_TOLERATED: u64 = 4;

/// State of a learner's heartbeat link.
pub(super) struct HeartbeatLink {
    pub(super) link: LinkId,
    /// When the next heartbeat is due; `None` while connecting.
    pub(super) due_at: Option<Instant>,
    /// The leader's latest echo. An older zkd closes the link instead of sending one.
    echo: Option<Heartbeat>,
    /// Time since that echo. It is counted in intervals, so that a pause of this process or of the
    /// whole host is not taken for the leader's silence.
    echo_age_ms: u64,
    /// An echo reports when a quorum last reached the leader, and a commit shows that one does.
    pub(super) silence: LeaderSilence,
    /// The round-trip time. It rises by at most one interval for each burst of echoes, so that a
    /// stall does not count as distance.
    round_trip_ms: u64,
    /// Since when the echoes have reported that this server is behind the quorum.
    behind_since: Option<Instant>,
    unanswered: u32,
    sent_at: Instant,
    closed_at: Option<Instant>,
}

impl LearnerRole {
    pub(super) fn open_heartbeat_link(&mut self, core: &mut PeerCore) {
        let link = core.allocate_link_id();
        core.out
            .control
            .push(DriverCommand::ConnectHeartbeat(link, self.leader));
        self.heartbeat = Some(HeartbeatLink {
            link,
            due_at: None,
            echo: None,
            echo_age_ms: 0,
            silence: LeaderSilence::default(),
            round_trip_ms: 0,
            behind_since: None,
            unanswered: 0,
            sent_at: core.now.instant,
            closed_at: None,
        });
    }

    /// Handles an input that does not concern the main connection.
    pub(super) fn on_other_link_input(&mut self, core: &mut PeerCore, input: Input) {
        let Some(heartbeat) = &mut self.heartbeat else {
            return self.on_observer_input(core, input);
        };

        let now = core.now.instant;
        match input {
            Input::LeaderConnected(link) if link == heartbeat.link => heartbeat.due_at = Some(now),
            Input::LeaderClosed(link, _) if link == heartbeat.link => match heartbeat.echo {
                Some(_) => heartbeat.closed_at = Some(now),
                // A dial that timed out is repeated. An older zkd accepts the link, and closes it.
                None if heartbeat.due_at.is_none()
                    && now - heartbeat.sent_at >= HEARTBEAT_SLOW_INTERVAL_MS =>
                {
                    self.open_heartbeat_link(core)
                }
                None => {
                    self.heartbeat = None;
                    core.server.leases().set_grace_ms(0);
                }
            },
            Input::LeaderPacket(link, packet) if link == heartbeat.link => {
                if let Err(error) = self.on_heartbeat_link_packet(core, link, &packet) {
                    self.close_reason = Some(format!("invalid heartbeat from the leader: {error}"));
                }
            }
            input => self.on_observer_input(core, input),
        }
    }

    fn on_heartbeat_link_packet(
        &mut self,
        core: &mut PeerCore,
        link: LinkId,
        packet: &QuorumPacket,
    ) -> Result<(), zkd_proto::jute::DecodeError> {
        let Some(heartbeat) = self.heartbeat.as_mut().filter(|_| !self.zab.is_over()) else {
            return Ok(());
        };

        match packet.kind {
            packet::HEARTBEAT => {
                let echo = Heartbeat::decode(packet)?;
                // A busy leader repeats its last echo, whose age is no round trip.
                if heartbeat
                    .echo
                    .is_none_or(|last| last.sent_at != echo.sent_at)
                {
                    let sample_ms = core.now.instant - echo.sent_at;
                    let rise_ms = heartbeat.echo_age_ms.min(HEARTBEAT_INTERVAL_MS);
                    heartbeat.round_trip_ms = sample_ms.min(heartbeat.round_trip_ms + rise_ms);
                }
                heartbeat.echo_age_ms = 0;

                heartbeat.silence.shorten_to(echo.quorum_silence_ms);
                if let Some(election) = &core.election {
                    election.record_recent_voters(&mut heartbeat.silence);
                }
                let repair_ms = ROUND_TRIPS_TOLERATED * heartbeat.round_trip_ms;
                heartbeat.silence.limit_ms =
                    u64::from(core.server.options().modes.leader_timeout_ms) + repair_ms;

                // On lossy links, the learners take turns at being behind.
                let now = core.now.instant;
                heartbeat.behind_since = echo
                    .is_behind_quorum
                    .then(|| heartbeat.behind_since.unwrap_or(now));
                let is_behind = heartbeat
                    .behind_since
                    .is_some_and(|since| now - since >= repair_ms);
                core.server.leases().set_behind_quorum(is_behind);

                heartbeat.unanswered = heartbeat.unanswered.saturating_sub(1);
                if echo.grace.ms() > 0 && heartbeat.echo.is_none_or(|last| last.grace.ms() == 0) {
                    log::info!("all voters exchange heartbeats, so leaderTimeoutMs applies");
                }
                if heartbeat.echo.replace(echo).is_none() {
                    // Responses are matched by order, so all renewals move to this link together.
                    for renewal in &self.renewals {
                        core.send_to_leader(link, wire::lease(&renewal.entries));
                    }
                }

                core.server.leases().set_grace_ms(echo.grace.ms().into());
                if echo.matches_digest == Some(true) {
                    core.server.set_apache_data(false);
                }
                core.report_own(Problem::Lagging, echo.is_lagging);
                core.report_own(Problem::Unreachable, echo.is_unreachable);
            }
            packet::PING => {
                let reply = wire::ping_reply(packet.zxid, &[]);
                core.send_to_leader(link, reply);
            }
            packet::LEASE => self.on_lease_response(core, &wire::read_ping_reply(packet)?),
            _ => {}
        }
        Ok(())
    }

    /// Returns the heartbeat link if the leader has responded on it.
    pub(super) fn working_heartbeat_link(&self) -> Option<LinkId> {
        let heartbeat = self.heartbeat.as_ref()?;
        heartbeat.echo.map(|_| heartbeat.link)
    }

    /// Sends the next heartbeat if it is due, and acts on the leader's silence.
    pub(in crate::peer) fn on_heartbeat_timeout(&mut self, core: &mut PeerCore) {
        let now = core.now.instant;
        let is_due = |heartbeat: &&mut HeartbeatLink| heartbeat.due_at.is_some_and(|at| at <= now);
        let Some(heartbeat) = self.heartbeat.as_mut().filter(is_due) else {
            return;
        };

        let late_ms = heartbeat.due_at.map_or(0, |at| now - at);
        let elapsed_ms = HEARTBEAT_INTERVAL_MS + late_ms.min(HEARTBEAT_INTERVAL_MS);
        heartbeat.echo_age_ms += elapsed_ms;
        heartbeat.silence.duration_ms += elapsed_ms;
        heartbeat.due_at = Some(now + HEARTBEAT_INTERVAL_MS);

        let packet = Heartbeat {
            sent_at: now,
            learner: core.server.options().server_id,
            grace: match self.observers.has_only_zkd_observers() {
                true => core.grace(),
                false => LeaseGrace::NoEarlyElection,
            },
            is_disk_stalled: core.has_problem(Problem::DiskStalled),
            is_lagging: false,
            is_unreachable: false,
            is_behind_quorum: false,
            quorum_silence_ms: 0,
            matches_digest: core.server.matches_digests_of(self.zab.epoch()),
        };
        if heartbeat.unanswered < UNANSWERED_MAX
            || now - heartbeat.sent_at >= HEARTBEAT_SLOW_INTERVAL_MS
        {
            heartbeat.unanswered += 1;
            heartbeat.sent_at = now;
            core.send_to_leader(heartbeat.link, packet.encode());
        }

        let limit_ms = core.config.tick_time_ms * u64::from(core.config.sync_limit);
        let is_closed = heartbeat
            .closed_at
            .is_some_and(|at| now - at >= HEARTBEAT_CLOSE_GRACE_MS);
        if is_closed
            || heartbeat.echo.is_some() && heartbeat.echo_age_ms > limit_ms + HEARTBEAT_INTERVAL_MS
        {
            // After `syncLimit`, clients are disconnected, as on the main connection.
            self.has_timed_out |= !is_closed;
            self.close_reason = Some("the heartbeat link to the leader failed".to_owned());
        } else if self.detects_silence_early()
            && let Some(heartbeat) = &mut self.heartbeat
            && let Some(election) = &mut core.election
        {
            election.announce_silence(&mut heartbeat.silence);
            self.leave_if_leader_is_opposed(core, None);
        }
    }

    /// Returns true if this server would notice a silent leader before `syncLimit`.
    pub(in crate::peer) fn detects_silence_early(&self) -> bool {
        let echo = self.heartbeat.as_ref().and_then(|heartbeat| heartbeat.echo);
        echo.is_some_and(|echo| echo.grace != LeaseGrace::NoEarlyElection)
    }

    pub(in crate::peer) fn is_heartbeat_link(&self, link: LinkId) -> bool {
        self.heartbeat.as_ref().is_some_and(|it| it.link == link)
    }

    /// Records that a notification has arrived from the server `from`, which is in `state`.
    pub(in crate::peer) fn record_contact(
        &mut self,
        core: &PeerCore,
        from: ServerId,
        state: ServerState,
    ) {
        if from == self.leader {
            let following = self.heartbeat.as_mut().map(|it| &mut it.silence);
            for silence in following
                .into_iter()
                .chain([&mut self.silence_while_joining.1])
            {
                silence.has_leader_left = state != ServerState::Leading;
            }
        }
        if let Some(heartbeat) = &mut self.heartbeat
            && core.config.view.verifier().is_voter(from)
        {
            heartbeat.silence.record_contact(from);
        }
    }

    /// Lets a follower that is still joining its leader share the suspicion of the voter `from`. It
    /// has no heartbeat link yet, and would otherwise wait for `initLimit`.
    fn on_suspicion(&mut self, core: &mut PeerCore, from: ServerId) {
        if self.serving || self.state != ServerState::Following {
            return;
        }
        let (now, (heard_at, silence)) = (core.now.instant, &mut self.silence_while_joining);
        silence.limit_ms = core.server.options().modes.leader_timeout_ms.into();
        silence.duration_ms = now - *heard_at;
        silence.record_contact(from);
        let rule = core.config.view.verifier();
        if core
            .election
            .iter()
            .any(|it| it.is_leader_opposed(now, rule, silence))
        {
            self.leave_opposed_leader(core);
        }
    }

    /// Ends the role if this server suspects the leader, and so does a quorum. `suspecting` is the
    /// voter whose suspicion has just arrived.
    pub(in crate::peer) fn leave_if_leader_is_opposed(
        &mut self,
        core: &mut PeerCore,
        suspecting: Option<ServerId>,
    ) {
        if let Some(from) = suspecting {
            self.on_suspicion(core, from);
        }
        let now = core.now.instant;
        if self.detects_silence_early()
            && let Some(heartbeat) = &self.heartbeat
            && let Some(election) = &core.election
            && election.is_leader_opposed(now, core.config.view.verifier(), &heartbeat.silence)
        {
            self.leave_opposed_leader(core);
        }
    }

    fn leave_opposed_leader(&mut self, core: &mut PeerCore) {
        let now = core.now.instant;
        if let Some(election) = &mut core.election {
            election.avoid_leader(now);
            let reason = format!(
                "a quorum has received no heartbeat from the leader, server {}, for \
                 leaderTimeoutMs",
                self.leader
            );
            self.zab.step(now, LearnerInput::Closed(reason));
        }
    }
}
