//! Compares the clients' silences and interruptions with the time that the configuration allows.
//!
//! Invariant: neither a fault nor a slow host is blamed on the servers. A silence counts only while
//! the ensemble had to serve, and without the time that the host took.

use std::ops::Range;

use zklab_account::join_names;
use zklab_base::event::{LabEvent, LabEventKind};
use zklab_base::time_text::format_offset;
use zklab_ensemble::observe::stall::LostTime;

use super::allowance::Allowance;
use super::client_experience::{FinalClientWait, Silence};
use super::health::{self, HealthPeriod};
use crate::artifacts::facts::RunFacts;

/// Limit of the exponential backoff of elections (`maxNotificationInterval`), in microseconds.
const BACKOFF_MAX_US: u64 = 60_000_000;

/// What is known about a run, apart from its clients.
pub(super) struct OutageRules {
    pub(super) periods: Vec<HealthPeriod>,
    pub(super) allowed: Allowance,
    /// The lost time according to each way of measuring it. The highest figure applies.
    pub(super) lost: Vec<LostTime>,
}

/// Part of a silence during which the ensemble had to serve.
#[derive(Clone, Debug)]
pub(super) struct Outage {
    pub(super) during: Range<u64>,
    /// The length without the time that the host took.
    pub(super) net_us: u64,
    pub(super) limit_us: u64,
    /// Whether a change of the faults ended it, so that the lab saw no recovery.
    pub(super) is_truncated: bool,
    pub(super) description: String,
}

fn overlap(a: &Range<u64>, b: &Range<u64>) -> Range<u64> {
    let start = a.start.max(b.start);
    start..a.end.min(b.end).max(start)
}

impl Outage {
    /// Returns true if the servers have had all the time that their configuration allows.
    pub(super) fn is_too_long(&self) -> bool {
        self.net_us > self.limit_us
    }
}

impl OutageRules {
    pub(super) fn new(facts: &RunFacts, events: &[LabEvent]) -> Self {
        let of_supervisor = events.iter().filter_map(|event| match event.kind {
            LabEventKind::HostStall { ms } => Some((event.t_us, ms * 1000)),
            _ => None,
        });
        Self {
            periods: health::periods(facts, events),
            allowed: Allowance::of_run(facts),
            lost: vec![
                facts.host.stalls.clone(),
                LostTime::new(facts.host.cpu_waits_us.iter().copied()),
                LostTime::new(of_supervisor),
            ],
        }
    }

    /// Returns the rules for the same run on a host that took no time from it.
    pub(super) fn without_lost_time(&self) -> Self {
        Self {
            periods: self.periods.clone(),
            allowed: self.allowed,
            lost: Vec::new(),
        }
    }

    /// Returns the time that the host took during a period.
    pub(super) fn lost_us(&self, during: &Range<u64>) -> u64 {
        let totals_us = self.lost.iter().map(|lost| lost.total_us(during));
        totals_us.max().unwrap_or(0)
    }

    /// Returns the period that contains `t_us`, or the first one for an earlier time.
    pub(super) fn period_at(&self, t_us: u64) -> &HealthPeriod {
        let index = self
            .periods
            .partition_point(|period| period.during.end <= t_us);
        &self.periods[index.min(self.periods.len() - 1)]
    }

    fn periods_in(&self, during: &Range<u64>) -> &[HealthPeriod] {
        let first = self
            .periods
            .partition_point(|period| period.during.end <= during.start);
        let later = &self.periods[first..];
        &later[..later.partition_point(|period| period.during.start < during.end)]
    }

    /// Returns the parts of a silence in which the clients waited for longer than a failover may take.
    pub(super) fn outages_in(&self, silence: &Silence) -> Vec<Outage> {
        let may_use = |node| {
            silence
                .servers
                .as_ref()
                .is_none_or(|used| used.contains(node))
        };
        let who = match (silence.client, &silence.servers) {
            (Some(number), Some(used)) => {
                let names = join_names(&Vec::from_iter(used.iter().copied()));
                format!("client {number} on {names}")
            }
            (Some(number), None) => format!("client {number}"),
            (None, _) => "all clients".to_owned(),
        };

        let mut outages = Vec::new();
        for period in self.periods_in(&silence.during) {
            let health = &period.health;
            let during = overlap(&silence.during, &period.during);
            let waited_us = silence.waits.total_us(&during);
            if waited_us <= self.allowed.failover_us
                || !health.must_serve
                || health.degraded.iter().any(may_use)
            {
                continue;
            }

            let retries_us = self.retries_end_us(period).saturating_sub(during.start);
            outages.push(Outage {
                net_us: waited_us.saturating_sub(self.lost_us(&during)),
                limit_us: self.allowed.outage_us + retries_us,
                is_truncated: during.end < silence.during.end,
                description: format!(
                    "stopped for {who} for {} (from {}) although {} had no fault",
                    format_offset(waited_us),
                    format_offset(during.start),
                    join_names(&health.healthy)
                ),
                during,
            });
        }
        outages
    }

    /// Describes a long part of a silence for which the faults leave open whether it is a defect.
    pub(super) fn describe_unchecked(&self, silence: &Silence) -> Option<String> {
        let periods = self.periods_in(&silence.during).iter();
        let open = periods.filter(|period| !period.health.must_serve);
        let mut lengths_us = open.map(|period| silence.waits.total_us(&period.during));
        let length = format_offset(lengths_us.find(|us| *us > self.allowed.outage_us)?);
        Some(format!(
            "they stopped for {length} under faults that can explain it"
        ))
    }

    /// Returns true if the lab saw no recovery from an outage that only retries or a slow host
    /// can excuse.
    pub(super) fn is_undecided(&self, outage: &Outage) -> bool {
        let length_us = outage.during.end - outage.during.start;
        outage.is_truncated
            && (outage.net_us > self.allowed.outage_us || length_us > outage.limit_us)
    }

    /// Returns the time by which the retries after the start of `period` have ended. TCP and
    /// elections double their intervals, so a retry can take as long again as the faults lasted.
    fn retries_end_us(&self, period: &HealthPeriod) -> u64 {
        let start_us = period.during.start;
        if start_us == self.periods[0].during.start && !period.health.has_faults {
            return 0;
        }
        let before = start_us.saturating_sub(BACKOFF_MAX_US)..start_us;
        let faulty = self
            .periods_in(&before)
            .iter()
            .filter(|earlier| earlier.health.has_faults);
        let faulty = faulty.map(|earlier| overlap(&earlier.during, &before));
        start_us + self.allowed.retries_us + faulty.map(|part| part.end - part.start).sum::<u64>()
    }

    /// Returns true if a fault, or the recovery from one, can have interrupted a client at `at_us`.
    /// A client can notice a fault before its event, so the start of its step counts too.
    pub(super) fn is_near_fault(&self, at_us: u64, steps_us: &[u64]) -> bool {
        let recovery_us = self.allowed.outage_us + self.allowed.retries_us;
        if steps_us
            .iter()
            .any(|us| (*us..us + recovery_us).contains(&at_us))
        {
            return true;
        }

        let period = self.period_at(at_us);
        let retries_end_us = self.retries_end_us(period);
        period.health.has_faults
            || retries_end_us > 0 && at_us < retries_end_us + self.allowed.outage_us
    }

    /// Returns true if the host took enough time to trigger a timeout that interrupted a client at
    /// `at_us`. The margin is a third of the timeout, as for a missed expectation.
    pub(super) fn is_near_stall(&self, at_us: u64) -> bool {
        let timeout_us = self.allowed.shortest_timeout_us;
        let around = at_us.saturating_sub(self.allowed.outage_us)..at_us + timeout_us;
        self.lost
            .iter()
            .any(|lost| lost.worst_window_us(&around, timeout_us) >= timeout_us / 3)
    }

    /// Returns true if a server that has recovered kept a client waiting throughout `wait`, for
    /// longer than the client needs to leave a silent server. It then responds only to pings.
    pub(super) fn is_client_stuck(&self, wait: &FinalClientWait) -> bool {
        let FinalClientWait { node, during, .. } = wait;
        let was_healthy = self.periods_in(during).iter().all(|period| {
            let health = &period.health;
            health.must_serve && health.degraded.is_empty() && health.healthy.contains(node)
        });

        let limit_us = self.allowed.outage_us - self.allowed.failover_us + self.lost_us(during);
        was_healthy && during.end - during.start > limit_us
    }

    /// Returns the longest part of `wait` throughout which there was a healthy majority that the
    /// clients could use.
    pub(super) fn longest_with_majority(&self, wait: &Range<u64>) -> Option<Range<u64>> {
        let runs = self
            .periods_in(wait)
            .split(|period| !period.health.must_serve);
        let spans = runs.filter_map(|run| Some(run.first()?.during.start..run.last()?.during.end));
        spans
            .map(|span| overlap(&span, wait))
            .max_by_key(|part| part.end - part.start)
    }
}

#[cfg(test)]
mod tests {
    use zkd_proto::prng::Prng;
    use zklab_base::id::NodeId;

    use super::*;
    use crate::verdict::health::Health;

    /// Returns a run that has no majority during `fault`, and a stall with this end and length.
    fn rules(fault: Range<u64>, stall: (u64, u64)) -> OutageRules {
        let period = |during, has_faults: bool| HealthPeriod {
            during,
            health: Health {
                must_serve: !has_faults,
                has_faults,
                ..Health::default()
            },
        };
        OutageRules {
            periods: vec![
                period(0..fault.start, false),
                period(fault.clone(), true),
                period(fault.end..u64::MAX, false),
            ],
            allowed: Allowance {
                leader_timeout_us: 12,
                failover_us: 30,
                outage_us: 90,
                retries_us: 50,
                shortest_timeout_us: 12,
            },
            lost: vec![LostTime::new([stall])],
        }
    }

    fn fails(rules: &OutageRules, during: Range<u64>, server: u8) -> bool {
        let silence = Silence {
            client: Some(1),
            servers: Some([NodeId(server)].into()),
            ..Silence::of_writers(during)
        };
        rules.outages_in(&silence).iter().any(Outage::is_too_long)
    }

    #[test]
    fn silence_fails_exactly_after_its_allowance() {
        let mut prng = Prng::new(1);
        for _ in 0..500 {
            let (start, length, stall) = (prng.between(100, 999), prng.below(500), prng.below(300));
            let healed = start + length;
            let mut rules = rules(start..healed, (healed + stall, stall));
            let recovered = healed + 50 + length + stall + 90;
            for (from, limit) in [(5, 95), (start, recovered), (recovered, recovered + 90)] {
                assert!(!fails(&rules, from..limit, 1) && fails(&rules, from..limit + 1, 1));
            }
            let longest = rules.longest_with_majority(&(start - 3..healed + 7));
            assert_eq!(longest, Some(healed..healed + 7));
            rules.periods[0].health.degraded.push(NodeId(1));
            assert!(!fails(&rules, 0..start, 1) && fails(&rules, 0..start, 2));
        }
    }

    #[test]
    fn long_outage_that_the_next_fault_ends_is_undecided() {
        let run = rules(100..120, (60, 40));
        for (during, is_undecided) in [(9..110, true), (10..110, false), (0..99, false)] {
            let outages = run.outages_in(&Silence::of_writers(during));
            assert!(!outages[0].is_too_long());
            assert_eq!(run.is_undecided(&outages[0]), is_undecided);
        }
    }

    #[test]
    fn only_a_healthy_server_can_keep_a_client_waiting_too_long() {
        let mut run = rules(100..120, (300, 5));
        run.periods[2].health.healthy.push(NodeId(1));
        let wait = |node, during| FinalClientWait {
            client: 1,
            node: NodeId(node),
            during,
        };
        let waits = [120..180, 120..181, 119..200, 250..315, 250..316];
        assert_eq!(
            waits.map(|during| run.is_client_stuck(&wait(1, during))),
            [false, true, false, false, true]
        );
        assert!(!run.is_client_stuck(&wait(2, 120..200)));
        run.periods[2].health.degraded.push(NodeId(3));
        assert!(!run.is_client_stuck(&wait(1, 120..200)));
    }

    #[test]
    fn interruption_is_explained_only_near_a_fault_or_a_stall() {
        let run = rules(100..120, (500, 4));
        assert_eq!(
            [99, 100, 279, 280].map(|us| run.is_near_fault(us, &[])),
            [false, true, true, false]
        );
        assert!(run.is_near_fault(99, &[98]));
        assert_eq!(
            [400, 500, 586, 587].map(|us| run.is_near_stall(us)),
            [false, true, true, false]
        );
        assert!(!rules(100..120, (500, 3)).is_near_stall(500));
    }
}
