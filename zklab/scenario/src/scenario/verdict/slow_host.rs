//! Decides whether the time that the host took from a run explains its missed expectations.
//!
//! Invariant: a stall excuses no more time than it took. CPU pressure excuses no duration, because
//! it shows only that some task on the host waited, which need not belong to the lab.

use std::ops::Range;

use crate::observe::stall::LostTime;
use crate::scenario::spec::expect::{Period, Timing};

/// Time that a run lost to its host, and the periods and timeouts to compare it with. All times are
/// in microseconds on the event timeline.
pub(crate) struct HostDelays {
    /// The lost time according to each way of measuring it. The highest figure applies.
    pub(crate) measurements: Vec<LostTime>,
    /// Whether the CPU pressure was high.
    pub(crate) is_overloaded: bool,
    pub(crate) workload: Range<u64>,
    pub(crate) convergence: Range<u64>,
    /// The write pauses that exceed their limit. Empty if their times are unknown.
    pub(crate) long_write_pauses: Vec<Range<u64>>,
    pub(crate) session_timeout_us: u64,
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
            Timing::Sessions => self.explain_timeout(self.session_timeout_us),
            // Steps wait and retry, so a stall makes one fail only by changing the servers' roles.
            Timing::Elections | Timing::Unmeasured => self.explain_timeout(self.leader_timeout_us),
            Timing::Operations { least, got } => {
                let length_us = self.workload.end.saturating_sub(self.workload.start);
                let lost_us = self.lost_us(&self.workload, length_us);
                let attainable = least.saturating_mul(length_us - lost_us) / length_us.max(1);
                // Throughput depends on the CPU share of every thread.
                (got >= attainable || self.is_overloaded).then_some(lost_us)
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

    /// Returns the lost time if it could trigger a timeout. The margin is a third of the timeout: a
    /// client pings after one third, and disconnects after two.
    fn explain_timeout(&self, timeout_us: u64) -> Option<u64> {
        Some(self.lost_us(&self.workload, timeout_us)).filter(|lost_us| *lost_us >= timeout_us / 3)
    }

    fn lost_us(&self, period: &Range<u64>, window_us: u64) -> u64 {
        let all = self.measurements.iter();
        all.map(|lost| lost.worst_window_us(period, window_us))
            .max()
            .unwrap_or(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a run with these stalls, each an end time and a length, that two meters have seen.
    fn delays(stalls: &[(u64, u64)]) -> HostDelays {
        HostDelays {
            measurements: vec![LostTime::new(stalls.to_vec()); 2],
            is_overloaded: true,
            workload: 0..10_000,
            convergence: 8_000..10_000,
            long_write_pauses: Vec::new(),
            session_timeout_us: 3_000,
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
            (Timing::Elections, 300),
            (Timing::Unmeasured, 300),
        ] {
            assert_eq!(explain(least_us, timing), Some(least_us));
            assert_eq!(explain(least_us - 1, timing), None);
        }
        let mut delays = delays(&[(5_000, 1_000)]);
        let of_100 = |got| Timing::Operations { least: 100, got };
        assert!(delays.explain(of_100(89)).is_some());
        delays.is_overloaded = false;
        assert!(delays.explain(of_100(90)).is_some() && delays.explain(of_100(89)).is_none());
    }
}
