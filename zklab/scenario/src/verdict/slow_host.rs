//! Decides whether the time that the host took from a run explains its missed expectations.
//!
//! Invariant: a stall excuses no more time than it took. CPU pressure excuses nothing, because
//! it shows only that some task on the host waited, which need not belong to the lab.

use std::ops::Range;

use zklab_base::event::{LabEvent, LabEventKind};
use zklab_ensemble::observe::stall::LostTime;

use crate::spec::expect::{Period, Timing};

/// Time that a run lost to its host, and the periods and timeouts to compare it with. All times are
/// in microseconds on the event timeline.
pub(crate) struct HostDelays {
    /// The lost time according to each way of measuring it. The highest figure applies.
    pub(crate) measurements: Vec<LostTime>,
    pub(crate) workload: Range<u64>,
    pub(crate) convergence: Range<u64>,
    /// The write pauses that exceed their limit. Empty if their times are unknown.
    pub(crate) long_write_pauses: Vec<Range<u64>>,
    /// The start of each election that replaced a running leader.
    pub(crate) election_times_us: Vec<u64>,
    pub(crate) session_timeout_us: u64,
    /// For each session that a program of the user has lost, the silence before the loss, and the
    /// session's timeout.
    pub(crate) app_silences: Vec<(Range<u64>, u64)>,
    /// Silence after which the followers give up their leader.
    pub(crate) leader_timeout_us: u64,
}

impl HostDelays {
    /// Returns the most lost time that bears on a missed expectation, or `None` if one of them
    /// would have been missed without the delays too.
    pub(crate) fn explain_all(&self, missed: impl IntoIterator<Item = Timing>) -> Option<u64> {
        (missed.into_iter()).try_fold(0, |most, timing| Some(self.explain(timing)?.max(most)))
    }

    fn explain(&self, timing: Timing) -> Option<u64> {
        match timing {
            // A wait that timed out had already been extended by the lost time.
            Timing::Duration {
                during,
                limit_us,
                got_us,
            } => self.explain_duration(during, limit_us, got_us?),
            Timing::Sessions => self.explain_timeout(&self.workload, self.session_timeout_us),
            Timing::AppSessions { extra } => {
                let explain = |(silence, timeout_us): &(Range<u64>, u64)| {
                    self.explain_timeout(silence, *timeout_us)
                };
                most_if_enough(
                    self.app_silences.iter().filter_map(explain).collect(),
                    extra,
                )
            }
            Timing::Elections { extra } => self.explain_elections(extra),
            // Steps wait and retry, so a stall makes one fail only by changing the servers' roles.
            Timing::Unmeasured => self.explain_timeout(&self.workload, self.leader_timeout_us),
            Timing::Operations { least, got } => {
                let length_us = self.workload.end.saturating_sub(self.workload.start);
                let lost_us = self.lost_us(&self.workload, length_us);
                let attainable = least.saturating_mul(length_us - lost_us) / length_us.max(1);
                (got >= attainable).then_some(lost_us)
            }
        }
    }

    fn explain_duration(&self, during: Period, limit_us: u64, got_us: u64) -> Option<u64> {
        let explain = |period: &Range<u64>, got_us: u64| {
            let lost_us = self.lost_us(period, got_us);
            (got_us - lost_us <= limit_us).then_some(lost_us)
        };
        match during {
            Period::WritePause if !self.long_write_pauses.is_empty() => {
                let mut pauses = self.long_write_pauses.iter();
                pauses.try_fold(0, |most, pause| {
                    Some(explain(pause, pause.end - pause.start)?.max(most))
                })
            }
            Period::WritePause | Period::Workload => explain(&self.workload, got_us),
            Period::Convergence => explain(&self.convergence, got_us),
        }
    }

    /// Returns the most time lost before an election, if at least `extra` elections each started
    /// within the leader timeout after a stall. A stall never explains a missing election.
    fn explain_elections(&self, extra: u64) -> Option<u64> {
        let timeout_us = self.leader_timeout_us;
        let explain = |at_us: &u64| {
            self.explain_timeout(&(at_us.saturating_sub(timeout_us)..*at_us), timeout_us)
        };
        most_if_enough(
            self.election_times_us.iter().filter_map(explain).collect(),
            extra,
        )
    }

    /// Returns the time lost during `period` if it could trigger a timeout. The margin is a third
    /// of the timeout: a client pings after one third, and disconnects after two.
    pub(super) fn explain_timeout(&self, period: &Range<u64>, timeout_us: u64) -> Option<u64> {
        Some(self.lost_us(period, timeout_us)).filter(|lost_us| *lost_us >= timeout_us / 3)
    }

    fn lost_us(&self, period: &Range<u64>, window_us: u64) -> u64 {
        let all = self.measurements.iter();
        all.map(|lost| lost.worst_window_us(period, window_us))
            .max()
            .unwrap_or(0)
    }
}

/// Returns the largest of the lost times that each explain one event, if they explain at least `extra`
/// events and that is not 0.
fn most_if_enough(lost_us: Vec<u64>, extra: u64) -> Option<u64> {
    let is_explained = (1..=lost_us.len() as u64).contains(&extra);
    lost_us.into_iter().max().filter(|_| is_explained)
}

/// Returns the start of each election during `period` that a timeout can have caused, because the
/// leader had not exited. It is the loss of the quorum, or else the start of the new epoch.
pub(crate) fn timeout_elections_us(events: &[LabEvent], period: &Range<u64>) -> Vec<u64> {
    let mut times_us = Vec::new();
    let (mut leader, mut has_leader_exited, mut lost_us) = (None, false, None);
    for event in events {
        match &event.kind {
            LabEventKind::NodeServing { role, .. } if role.leads() => leader = event.node,
            LabEventKind::NodeExited { .. } => has_leader_exited |= event.node == leader,
            LabEventKind::QuorumLost { .. } => lost_us = Some(event.t_us),
            LabEventKind::QuorumRegained { .. } => lost_us = None,
            LabEventKind::EpochBumped { .. } => {
                let start_us = lost_us.take().unwrap_or(event.t_us);
                if !std::mem::take(&mut has_leader_exited) && period.contains(&event.t_us) {
                    times_us.push(start_us);
                }
            }
            _ => {}
        }
    }
    times_us
}

#[cfg(test)]
mod tests {
    use zklab_base::event::{EventSource, HexZxid, Role};
    use zklab_base::id::NodeId;

    use super::*;

    /// Returns a run with these stalls, each an end time and a length, that two meters have seen.
    fn delays(stalls: &[(u64, u64)]) -> HostDelays {
        HostDelays {
            measurements: vec![LostTime::new(stalls.to_vec()); 2],
            workload: 0..10_000,
            convergence: 8_000..10_000,
            long_write_pauses: Vec::new(),
            election_times_us: vec![5_100, 9_000],
            session_timeout_us: 3_000,
            app_silences: vec![(1_000..1_600, 600), (6_000..9_000, 3_000)],
            leader_timeout_us: 900,
        }
    }

    fn over_1000(during: Period, got_us: Option<u64>) -> Timing {
        Timing::Duration {
            during,
            limit_us: 1_000,
            got_us,
        }
    }

    #[test]
    fn stall_explains_only_the_applications_sessions_whose_own_silence_it_fills_by_a_third() {
        for (stall, extra, lost_us) in [
            ((1_500, 200), 1, Some(200)),
            ((1_500, 199), 1, None),
            ((1_500, 200), 2, None),
            ((5_000, 2_000), 1, None),
        ] {
            assert_eq!(
                delays(&[stall]).explain(Timing::AppSessions { extra }),
                lost_us
            );
        }
    }

    #[test]
    fn stalls_excuse_exactly_the_time_that_they_took() {
        for during in [Period::Workload, Period::WritePause, Period::Convergence] {
            for length in (1..400).step_by(7) {
                let delays = delays(&[(1_000, length), (8_500, length), (9_000, length)]);
                let explain = |got_us| delays.explain(over_1000(during, got_us));
                assert_eq!(explain(Some(1_000 + 2 * length)), Some(2 * length));
                assert_eq!(explain(Some(1_001 + 2 * length)), None);
                assert_eq!(explain(None), None);
            }
        }
    }

    #[test]
    fn stall_at_another_time_excuses_nothing() {
        let mut delays = delays(&[(3_000, 2_000)]);
        assert_eq!(
            delays.explain(over_1000(Period::Convergence, Some(1_100))),
            None
        );
        let longest = over_1000(Period::WritePause, Some(2_100));
        delays.long_write_pauses.push(1_000..3_100);
        assert_eq!(delays.explain(longest), Some(2_000));
        delays.long_write_pauses.push(5_000..6_100);
        assert_eq!(delays.explain(longest), None);
    }

    #[test]
    fn every_count_needs_a_stall_that_can_cause_it() {
        let explain = |length, timing| delays(&[(5_000, length)]).explain_all([timing]);
        for (timing, least_us) in [
            (Timing::Sessions, 1_000),
            (Timing::Elections { extra: 1 }, 300),
            (Timing::Unmeasured, 300),
        ] {
            assert_eq!(explain(least_us, timing), Some(least_us));
            assert_eq!(explain(least_us - 1, timing), None);
        }
    }

    #[test]
    fn host_excuses_only_its_share_of_the_operations() {
        for percent in 1..100 {
            let delays = delays(&[(10_000, percent * 100)]);
            let explain = |got| delays.explain(Timing::Operations { least: 100, got });
            assert_eq!(explain(100 - percent), Some(percent * 100));
            assert_eq!(explain(99 - percent), None);
        }
    }

    #[test]
    fn stall_excuses_only_an_extra_election_that_follows_it() {
        let explain = |stalls: &[_], extra| delays(stalls).explain(Timing::Elections { extra });
        assert_eq!(explain(&[(5_000, 400)], 1), Some(400));
        assert_eq!(explain(&[(5_000, 400)], 0), None, "too few elections");
        assert_eq!(explain(&[(5_000, 400)], 2), None, "one has another cause");
        assert_eq!(explain(&[(5_000, 400), (8_900, 500)], 2), Some(500));
        assert_eq!(explain(&[(3_000, 2_000)], 1), None, "long before");
        assert_eq!(explain(&[(6_000, 800)], 1), None, "after the start");
    }

    #[test]
    fn election_after_the_exit_of_the_leader_is_not_due_to_a_timeout() {
        let starts_us = |exited_node| {
            let leads = LabEventKind::NodeServing {
                role: Role::Leader,
                epoch: 1,
                zxid: HexZxid(0),
            };
            let exited = LabEventKind::NodeExited {
                code: None,
                signal: Some(9),
                expected: true,
            };
            let kinds = [
                (Some(NodeId(1)), leads),
                (None, LabEventKind::EpochBumped { from: 0, to: 1 }),
                (Some(NodeId(exited_node)), exited),
                (None, LabEventKind::QuorumLost { have: 1, need: 2 }),
                (None, LabEventKind::EpochBumped { from: 1, to: 2 }),
            ];
            let events = (1_u64..).zip(kinds).map(|(seq, (node, kind))| LabEvent {
                v: 1,
                seq,
                t_us: seq * 1000,
                lab: "x".to_owned(),
                node,
                src: EventSource::Zkd,
                kind,
            });
            timeout_elections_us(&Vec::from_iter(events), &(2_500..9_000))
        };
        assert!(starts_us(1).is_empty());
        assert_eq!(starts_us(2), [4_000]);
    }
}
