//! Observes what the servers do not report until a timeout expires: suspended processes, silent
//! links, and proposals that wait for their commit. It sends no write. Without a quorum, it also
//! reads the servers' warnings.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::sleep;
use zkd_proto::ids::Zxid;
use zkd_proto::log;
use zklab_base::clock::now_us;
use zklab_base::event::{EventSource, FaultKind, LabEventKind};
use zklab_base::id::NodeId;
use zklab_net::probe::four_letter;

use super::packet_events::PacketObserverState;
use crate::account::state::{EnsembleState, Obstacle};
use crate::cluster::target::Target;
use crate::cluster::{Ensemble, WaitSource};
use crate::observe::broadcast::to_pause;
use crate::observe::warnings::WarningCounter;

/// Interval between two checks, in microseconds.
const CHECK_INTERVAL_US: u64 = 50_000;
/// Interval between two looks at the server logs, in microseconds.
const LOG_INTERVAL_US: u64 = 500_000;
/// Interval of the heartbeats between two zkd servers, in microseconds.
const ZKD_HEARTBEAT_US: u64 = 100_000;
/// Timeout of one request for the leader's status.
const STATUS_TIMEOUT: Duration = Duration::from_secs(1);
/// Number of responses from which the proposals of a leader's earlier epochs are estimated.
const CALIBRATION_POLLS: u32 = 10;

/// Records the events of this module until the lab is gone. A benchmark is left undisturbed.
pub(super) async fn observe_until_down(lab: Weak<Ensemble>, wire: Arc<PacketObserverState>) {
    let mut processes = ProcessWatch::default();
    let mut links = LinkWatch::default();
    let mut proposals = ProposalWatch::default();
    let mut logs = LogWatch::default();

    if let Some(lab) = lab.upgrade()
        && lab.net.links().is_some_and(|links| !links.has_dissector())
    {
        let kind = LabEventKind::LinksUnobserved;
        lab.event_log.push(now_us(), None, EventSource::Lab, kind);
    }

    loop {
        let due_us = now_us() + CHECK_INTERVAL_US;
        sleep(Duration::from_micros(CHECK_INTERVAL_US)).await;
        let Some(lab) = lab.upgrade().filter(|lab| !lab.spec.is_measured) else {
            return;
        };

        // The packets of a stalled host are late too.
        if now_us() > due_us + CHECK_INTERVAL_US {
            links.expectations.clear();
        }

        let state = lab.live_account().state.clone();
        processes.check(&lab, &state);
        links.check(&lab, &state, &wire);
        proposals.check(&lab, &state, &wire);
        logs.check(&lab, &state);
    }
}

/// Records the servers' most frequent warning once an outage has lasted for two looks.
#[derive(Default)]
struct LogWatch {
    warnings: WarningCounter,
    due_us: u64,
    had_no_quorum: bool,
    /// What kept each server away at the last look.
    obstacles: Vec<Option<Obstacle>>,
}

impl LogWatch {
    fn check(&mut self, lab: &Ensemble, state: &EnsembleState) {
        if now_us() < self.due_us {
            return;
        }
        self.due_us = now_us() + LOG_INTERVAL_US;

        // A lab that is starting has no outage.
        let has_outage = state.epoch().is_some() && !state.has_quorum();
        let is_lasting = std::mem::replace(&mut self.had_no_quorum, has_outage) && has_outage;

        // The warnings about a server that has since returned explain nothing.
        let obstacles = Vec::from_iter(state.nodes().iter().map(|node| state.obstacle(*node)));
        if !is_lasting || obstacles != self.obstacles {
            self.warnings.clear();
        }
        self.obstacles = obstacles;

        for node in lab.nodes().iter() {
            if !has_outage {
                self.warnings.skip_log(node.id, &node.log_file());
            } else if let Err(error) = self.warnings.read_log(node.id, &node.log_file()) {
                log::debug!(node = %node.id, %error, "failed to read the server log");
            }
        }

        if is_lasting && let Some(kind) = self.warnings.take_change() {
            lab.event_log.push(now_us(), None, EventSource::Lab, kind);
        }
    }
}

/// Compares the states of the processes with what the lab's own signals explain.
#[derive(Default)]
struct ProcessWatch {
    /// The paused servers that were running at the last check. SIGSTOP takes effect with a delay.
    running: Vec<NodeId>,
}

impl ProcessWatch {
    fn check(&mut self, lab: &Ensemble, state: &EnsembleState) {
        let was_running = std::mem::take(&mut self.running);
        for (node, view) in lab.reported_states() {
            let Some(process) = view.process else {
                continue;
            };
            if view.ending || lab.is_terminating(Target::Node(node)) {
                continue;
            }
            let Some(is_stopped) = lab.is_stopped_unless_patched(process) else {
                continue;
            };

            let is_paused = state.obstacle(node) == Some(Obstacle::Paused);
            let kind = match (is_paused, is_stopped) {
                (false, true) => LabEventKind::NodeSuspended,
                (true, false) if state.is_suspended(node) || was_running.contains(&node) => {
                    LabEventKind::NodeContinued
                }
                (true, false) => {
                    self.running.push(node);
                    continue;
                }
                _ => continue,
            };
            (lab.event_log).push(now_us(), Some(node), EventSource::Proc, kind);
        }
    }
}

/// Finds the followers that have missed two heartbeats.
#[derive(Default)]
struct LinkWatch {
    /// One for each pair of a follower and its leader that has no known obstacle.
    expectations: BTreeMap<[NodeId; 2], Expectation>,
}

/// When the heartbeats of two servers are due.
struct Expectation {
    /// Since when the servers have had no known obstacle.
    since_us: u64,
    /// Until when a delay explains their silence. A heal does not speed up what is in flight.
    delayed_until_us: u64,
    /// The end of their last silence. The next one cannot begin before it.
    resumed_us: u64,
}

/// The state of the heartbeats between a follower and its leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Heartbeats {
    OnTime,
    /// Overdue, but by less than the delay of the links.
    Delayed,
    Missed,
}

impl Expectation {
    fn new(since_us: u64) -> Self {
        Self {
            since_us,
            delayed_until_us: 0,
            resumed_us: 0,
        }
    }

    /// Classifies the heartbeats. They are overdue if the last contact was before `overdue_us`.
    fn classify(&mut self, contact_us: u64, round_trip_us: u64, overdue_us: u64) -> Heartbeats {
        let contact_us = contact_us.max(self.since_us);
        self.delayed_until_us = self.delayed_until_us.max(contact_us + round_trip_us);

        if contact_us >= overdue_us {
            Heartbeats::OnTime
        } else if self.delayed_until_us >= overdue_us {
            Heartbeats::Delayed
        } else {
            Heartbeats::Missed
        }
    }
}

impl LinkWatch {
    fn check(&mut self, lab: &Ensemble, state: &EnsembleState, wire: &PacketObserverState) {
        let now_us = now_us();
        let pairs = state.connected_followers();
        (self.expectations).retain(|pair, _| pairs.contains(pair));

        let mut broadcast = wire.broadcast();
        for pair @ [follower, leader] in pairs {
            let expectation = (self.expectations.entry(pair)).or_insert(Expectation::new(now_us));
            let Some(contact_us) = broadcast.last_contact_us(pair) else {
                continue;
            };

            // Every leader pings twice per tick.
            let config = lab.effective_config(leader);
            let tick_us = config.as_ref().map(|config| config.tick_us);
            let mut heartbeat_us = tick_us.unwrap_or(lab.spec.tick_ms * 1000) / 2;

            // With TLS, a connection that cannot be decoded need not be a heartbeat link.
            let are_zkd = pair.iter().all(|node| state.has_feed(*node));
            let has_leader_timeout = config.is_none_or(|config| config.leader_timeout_us > 0);
            if are_zkd && has_leader_timeout && broadcast.has_opaque_connection(pair) {
                heartbeat_us = heartbeat_us.min(ZKD_HEARTBEAT_US);
            }

            let overdue_us = now_us.saturating_sub(heartbeat_us * 5 / 2);
            let heartbeats = expectation.classify(contact_us, round_trip_us(lab, pair), overdue_us);
            let is_news = match heartbeats {
                Heartbeats::OnTime => false,
                Heartbeats::Delayed => !state.is_silent(follower),
                Heartbeats::Missed => !state.is_silent(follower) || state.is_delayed(follower),
            };

            let (at_us, kind) = if is_news {
                broadcast.mark_silent(pair, overdue_us);
                let kind = LabEventKind::LinkSilent {
                    leader,
                    silent_us: now_us.saturating_sub(contact_us.max(expectation.resumed_us)),
                    is_delayed: heartbeats == Heartbeats::Delayed,
                };
                (now_us, kind)
            } else if !state.is_silent(follower) {
                continue;
            } else if contact_us < overdue_us {
                broadcast.mark_silent(pair, overdue_us);
                continue;
            } else if let Some(resumed_us) = broadcast.resumed_us(pair) {
                expectation.resumed_us = resumed_us;
                (resumed_us, LabEventKind::LinkContact { leader })
            } else {
                continue;
            };
            (lab.event_log).push(at_us, Some(follower), EventSource::Wire, kind);
        }
    }
}

/// Returns the delay and jitter of two servers' links together, or 0 if the delay reaches
/// `syncLimit`.
fn round_trip_us(lab: &Ensemble, [one, other]: [NodeId; 2]) -> u64 {
    let Some((emulator, config)) = lab.net.links().zip(lab.effective_config(other)) else {
        return 0;
    };
    let matrix = emulator.matrix();
    let links =
        [(one, other), (other, one)].map(|(from, to)| matrix.link(from.index(), to.index()));

    let delay_us: u64 = links.iter().map(|link| link.delay_us).sum();
    let jitter_us: u64 = links.iter().map(|link| link.jitter_us).sum();
    if delay_us >= config.sync_limit_us {
        return 0;
    }
    delay_us + jitter_us
}

/// Returns true if the ACKs show the time of a commit better than the COMMIT does.
///
/// A COMMIT can queue on a throttled link. The ACKs miss the leader's own fsync.
fn prefers_acks(lab: &Ensemble, state: &EnsembleState, leader: NodeId) -> bool {
    let Some(emulator) = lab.net.links() else {
        return false;
    };

    let matrix = emulator.matrix();
    let is_throttled =
        |[follower, _]: &[NodeId; 2]| matrix.link(leader.index(), follower.index()).rate_bps > 0;
    let has_slow_disk = (lab.active_faults().iter())
        .any(|fault| fault.what == FaultKind::Disk && fault.nodes.contains(&leader));

    let pairs = state.connected_followers();
    !pairs.is_empty() && pairs.iter().all(is_throttled) && !has_slow_disk
}

/// Finds the proposals that wait: in the packets, or else in the status of a zkd leader.
#[derive(Default)]
struct ProposalWatch {
    /// The leader and its epoch, to which the other fields refer.
    term: Option<(NodeId, i64)>,
    /// The request for the leader's status, which must not delay the other checks.
    request: JoinSet<Option<LeaderProgress>>,
    response_count: u32,
    /// Number of the proposals that the leader's process has made in its earlier epochs.
    earlier_proposals: i64,
    committed: i64,
    /// The first and the last response that found a proposal after that commit.
    waiting_since_us: Option<u64>,
    confirmed_us: u64,
    has_reported_unmeasured: bool,
}

/// What the status of a zkd leader shows of its writes.
struct LeaderProgress {
    at_us: u64,
    /// Number of proposals since the process started.
    proposals: i64,
    /// Number of commits in the current epoch.
    committed: i64,
}

impl ProposalWatch {
    fn check(&mut self, lab: &Ensemble, state: &EnsembleState, wire: &PacketObserverState) {
        let Some(term @ (leader, _)) = state.leader().zip(state.epoch()) else {
            return;
        };

        let has_followers = lab.voters().len() > 1;
        let pause = if has_followers && lab.why_packets_are_hidden().is_none() {
            let follows_acks = prefers_acks(lab, state, leader);
            let mut broadcast = wire.broadcast();
            broadcast.set_sufficient_acks(follows_acks.then(|| state.quorum_size() - 1));
            to_pause(broadcast.waiting_since_us(), now_us())
        } else if has_followers && state.has_feed(leader) {
            self.follow_status(lab, state, term);
            to_pause(self.waiting_since_us, self.confirmed_us)
        } else {
            if state.is_serving(leader) {
                let why = lab.why_packets_are_hidden().filter(|_| has_followers);
                self.report_unmeasured(lab, why.unwrap_or("a single voter sends no proposals"));
            }
            None
        };
        lab.set_open_write_pause(WaitSource::Servers, pause);
    }

    fn follow_status(&mut self, lab: &Ensemble, state: &EnsembleState, term: (NodeId, i64)) {
        let (leader, _) = term;
        let is_first_term = state.epochs_led(leader) <= 1;
        if self.term != Some(term) {
            self.end_wait(lab);
            *self = Self {
                term: Some(term),
                earlier_proposals: if is_first_term { 0 } else { i64::MAX },
                has_reported_unmeasured: self.has_reported_unmeasured,
                ..Self::default()
            };
        }

        if let Some(Ok(Some(progress))) = self.request.try_join_next() {
            self.on_progress(lab, &progress);
        }

        // Every request is a connection in the leader's statistics, so a sound lab gets none.
        let has_obstacle = |node: &NodeId| state.obstacle(*node).is_some();
        let is_needed = self.waiting_since_us.is_some()
            || !is_first_term && self.response_count < CALIBRATION_POLLS
            || !lab.active_faults().is_empty()
            || state.nodes().iter().any(has_obstacle);
        let can_respond = state.is_serving(leader) && !has_obstacle(&leader);
        if is_needed
            && can_respond
            && self.request.is_empty()
            && let Ok(dial) = lab.net.way(leader)
        {
            self.request.spawn(async {
                let text = four_letter::send(dial, "mntr", STATUS_TIMEOUT).await.ok()?;
                parse_progress(&text)
            });
        }
    }

    fn on_progress(&mut self, lab: &Ensemble, progress: &LeaderProgress) {
        self.response_count += 1;
        let uncommitted = progress.proposals - progress.committed;
        self.earlier_proposals = self.earlier_proposals.min(uncommitted);

        if std::mem::replace(&mut self.committed, progress.committed) != progress.committed {
            self.end_wait(lab);
        }
        if uncommitted > self.earlier_proposals {
            self.waiting_since_us.get_or_insert(progress.at_us);
            self.confirmed_us = progress.at_us;
        }
    }

    fn end_wait(&mut self, lab: &Ensemble) {
        if let Some(pause) = to_pause(self.waiting_since_us.take(), self.confirmed_us) {
            lab.offer_write_pause(&pause, EventSource::Probe);
        }
    }

    fn report_unmeasured(&mut self, lab: &Ensemble, why: &str) {
        if !std::mem::replace(&mut self.has_reported_unmeasured, true) {
            let why = why.to_owned();
            let kind = LabEventKind::WritesUnmeasured { why };
            lab.event_log.push(now_us(), None, EventSource::Lab, kind);
        }
    }
}

fn parse_progress(mntr: &str) -> Option<LeaderProgress> {
    let status = four_letter::parse_status(mntr, "");
    let zxid = status.zxid.filter(|_| status.role.leads())?;

    let mut lines = mntr.lines();
    let proposals = lines.find_map(|line| line.strip_prefix("zk_proposal_count\t"))?;
    // With the Prometheus provider, a count is a float.
    let proposals: f64 = proposals.trim().parse().ok()?;
    Some(LeaderProgress {
        at_us: now_us(),
        proposals: proposals as i64,
        committed: Zxid(zxid.0).counter().into(),
    })
}

#[cfg(test)]
mod tests {
    use zkd_proto::prng::Prng;

    use super::*;

    #[test]
    fn delay_explains_a_silence_for_one_round_trip_even_after_a_heal() {
        for seed in 0..200 {
            let mut prng = Prng::new(seed);
            let [since_us, contact_us, round_trip_us] = [(); 3].map(|()| 1 + prng.below(5_000_000));
            let start_us = since_us.max(contact_us);
            let later_round_trip_us = prng.below(2) * round_trip_us;

            let mut expectation = Expectation::new(since_us);
            let first = expectation.classify(contact_us, round_trip_us, start_us);
            let later = [1, round_trip_us, round_trip_us + 1].map(|late_us| {
                expectation.classify(contact_us, later_round_trip_us, start_us + late_us)
            });

            let expected = [Heartbeats::Delayed, Heartbeats::Delayed, Heartbeats::Missed];
            assert_eq!(
                (first, later),
                (Heartbeats::OnTime, expected),
                "seed {seed}"
            );
        }
    }

    #[test]
    fn links_without_a_delay_explain_no_silence() {
        let mut expectation = Expectation::new(0);
        let found = [1000, 1001].map(|overdue_us| expectation.classify(1000, 0, overdue_us));
        assert_eq!(found, [Heartbeats::OnTime, Heartbeats::Missed]);
    }
}
