//! Compares the clients' silences and interruptions with the time that the configuration allows.
//!
//! Invariant: neither a fault nor a slow host is blamed on the servers. A silence counts only while
//! the ensemble had to serve, and without the time that the host took.

use std::ops::Range;

use super::client_experience::Silence;
use super::health::HealthPeriod;
use super::server_config::Allowance;
use crate::id::NodeId;
use crate::observe::stall::LostTime;
use crate::observe::waterfall::join_names;

/// Limit of the exponential backoff of elections (`maxNotificationInterval`), in microseconds.
const BACKOFF_MAX_US: u64 = 60_000_000;

/// What is known about a run, apart from its clients.
pub(crate) struct OutageRules {
    pub(crate) periods: Vec<HealthPeriod>,
    pub(crate) allowed: Allowance,
    /// The lost time according to each way of measuring it. The highest figure applies.
    pub(crate) lost: Vec<LostTime>,
}

/// Part of a silence during which the ensemble had to serve.
#[derive(Clone, Debug)]
pub(crate) struct Outage {
    pub(crate) during: Range<u64>,
    /// The length without the time that the host took.
    pub(crate) net_us: u64,
    pub(crate) limit_us: u64,
    /// Whether a change of the faults ended it, so that the lab saw no recovery.
    pub(crate) is_truncated: bool,
    pub(crate) description: String,
}

/// Formats a time with one decimal, such as `2.5 s`.
pub(crate) fn seconds(us: u64) -> String {
    format!("{:.1} s", us as f64 / 1e6)
}

fn overlap(a: &Range<u64>, b: &Range<u64>) -> Range<u64> {
    let start = a.start.max(b.start);
    start..a.end.min(b.end).max(start)
}

impl Outage {
    /// Returns true if the servers have had all the time that their configuration allows.
    pub(crate) fn is_too_long(&self) -> bool {
        self.net_us > self.limit_us
    }
}

impl OutageRules {
    /// Returns the parts of a silence that are longer than a failover may take.
    pub(crate) fn outages_in(&self, silence: &Silence) -> Vec<Outage> {
        let outage = |period: &HealthPeriod| {
            let (during, health) = (overlap(&silence.during, &period.during), &period.health);
            let length_us = during.end - during.start;
            let may_use = |id| {
                silence
                    .servers
                    .as_ref()
                    .is_none_or(|used| used.contains(id))
            };
            if length_us <= self.allowed.failover_us
                || !health.must_serve
                || health.degraded.iter().any(may_use)
            {
                return None;
            }
            let lost_us = self.lost.iter().map(|lost| lost.total_us(&during)).max();
            let who = match (silence.client, &silence.servers) {
                (Some(number), Some(used)) => format!(
                    "client {number} on {}",
                    join_names(&Vec::from_iter(used.iter().copied()))
                ),
                (Some(number), None) => format!("client {number}"),
                (None, _) => "all clients".to_owned(),
            };
            Some(Outage {
                net_us: length_us - lost_us.unwrap_or(0),
                limit_us: self.allowed.outage_us
                    + self.retries_end_us(period).saturating_sub(during.start),
                is_truncated: during.end < silence.during.end,
                description: format!(
                    "stopped for {who} for {} (from {}) although {} had no fault",
                    seconds(length_us),
                    seconds(during.start),
                    join_names(&health.healthy)
                ),
                during,
            })
        };
        self.periods.iter().filter_map(outage).collect()
    }

    /// Describes a long part of a silence for which the faults leave open whether it is a defect.
    pub(crate) fn describe_unchecked(&self, silence: &Silence) -> Option<String> {
        let open = self
            .periods
            .iter()
            .filter(|it| !it.health.must_serve || !it.health.degraded.is_empty());
        let mut lengths = open
            .map(|it| overlap(&it.during, &silence.during))
            .map(|it| it.end - it.start);
        let length = seconds(lengths.find(|us| *us > self.allowed.outage_us)?);
        Some(format!(
            "writes stopped for {length} under faults that can explain it"
        ))
    }

    /// Returns true if the lab saw no recovery from an outage that only retries or a slow host
    /// can excuse.
    pub(crate) fn is_undecided(&self, outage: &Outage) -> bool {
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
        let faulty = self.periods.iter().filter(|it| it.health.has_faults);
        let faulty = faulty.map(|it| overlap(&it.during, &before));
        start_us + self.allowed.retries_us + faulty.map(|it| it.end - it.start).sum::<u64>()
    }

    /// Returns true if a fault, or the recovery from one, can have interrupted a client at `at_us`.
    /// A client can notice a fault before its event, so the start of its step counts too.
    pub(crate) fn is_near_fault(&self, at_us: u64, steps_us: &[u64]) -> bool {
        let Allowance {
            outage_us,
            retries_us,
            ..
        } = self.allowed;
        let period = self.periods.iter().find(|it| it.during.contains(&at_us));
        steps_us
            .iter()
            .any(|us| (*us..us + outage_us + retries_us).contains(&at_us))
            || period.is_none_or(|it| {
                let end_us = self.retries_end_us(it);
                it.health.has_faults || end_us > 0 && at_us < end_us + outage_us
            })
    }

    /// Returns true if the host took enough time to trigger a timeout that interrupted a client at
    /// `at_us`. The margin is a third of the timeout, as for a missed expectation.
    pub(crate) fn is_near_stall(&self, at_us: u64) -> bool {
        let timeout_us = self.allowed.shortest_timeout_us;
        let around = at_us.saturating_sub(self.allowed.outage_us)..at_us + timeout_us;
        self.lost
            .iter()
            .any(|lost| lost.worst_window_us(&around, timeout_us) >= timeout_us / 3)
    }

    /// Returns true if a session that wrote at the start of `lived` cannot have timed out by its end.
    /// A degraded server or a slow host can delay the report of that write's session.
    pub(crate) fn is_expiry_early(&self, lived: &Range<u64>) -> bool {
        let grace_us = self.allowed.session_grace_us;
        let before = lived.start.saturating_sub(grace_us)..lived.start + 1;
        let mut periods = self
            .periods
            .iter()
            .filter(|it| !overlap(&it.during, &before).is_empty());
        let lost_us = self.lost.iter().map(|lost| lost.total_us(&before)).max();
        lived.end - lived.start + lost_us.unwrap_or(0) < grace_us
            && periods.all(|it| it.health.must_serve && it.health.degraded.is_empty())
    }

    /// Returns true if a server that has recovered kept a client waiting throughout `wait`, for
    /// longer than the client needs to leave a silent server. It then responds only to pings.
    pub(crate) fn is_client_stuck(&self, node: NodeId, wait: &Range<u64>) -> bool {
        let lost_us = self.lost.iter().map(|lost| lost.total_us(wait)).max();
        let limit_us = self.allowed.outage_us - self.allowed.failover_us + lost_us.unwrap_or(0);
        wait.end - wait.start > limit_us && self.was_healthy(node, wait)
    }

    /// Returns true if `node` belonged to a majority that had to serve throughout `during`, while
    /// no server was degraded.
    pub(crate) fn was_healthy(&self, node: NodeId, during: &Range<u64>) -> bool {
        let periods = self
            .periods
            .iter()
            .filter(|it| !overlap(&it.during, during).is_empty());
        periods
            .map(|it| &it.health)
            .all(|it| it.must_serve && it.degraded.is_empty() && it.healthy.contains(&node))
    }

    /// Returns the longest part of `wait` throughout which there was a healthy majority that the
    /// clients could use.
    pub(crate) fn longest_with_majority_us(&self, wait: &Range<u64>) -> u64 {
        let runs = self.periods.split(|it| !it.health.must_serve);
        let spans = runs.filter_map(|run| Some(run.first()?.during.start..run.last()?.during.end));
        spans
            .map(|span| overlap(&span, wait))
            .map(|it| it.end - it.start)
            .max()
            .unwrap_or(0)
    }
}

#[cfg(test)]
mod tests {
    use zkd_proto::prng::Prng;

    use super::*;
    use crate::id::NodeId;
    use crate::scenario::verdict::health::Health;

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
                min_session_us: 0,
                failover_us: 30,
                outage_us: 90,
                retries_us: 50,
                shortest_timeout_us: 12,
                session_grace_us: 40,
            },
            lost: vec![LostTime::new([stall])],
        }
    }

    fn fails(rules: &OutageRules, during: Range<u64>, server: u8) -> bool {
        let silence = Silence {
            client: Some(1),
            during,
            servers: Some([NodeId(server)].into()),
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
            assert_eq!(rules.longest_with_majority_us(&(start - 3..healed + 7)), 7);
            rules.periods[0].health.degraded.push(NodeId(1));
            assert!(!fails(&rules, 0..start, 1) && fails(&rules, 0..start, 2));
        }
    }

    #[test]
    fn long_outage_that_the_next_fault_ends_is_undecided() {
        let run = rules(100..120, (60, 40));
        for (during, is_undecided) in [(9..110, true), (10..110, false), (0..99, false)] {
            let outages = run.outages_in(&Silence {
                client: None,
                during,
                servers: None,
            });
            assert!(!outages[0].is_too_long());
            assert_eq!(run.is_undecided(&outages[0]), is_undecided);
        }
    }

    #[test]
    fn session_outlives_its_last_write_by_its_grace() {
        let run = rules(100..120, (300, 5));
        let lived = [90..129, 90..130, 150..160, 300..334, 300..335];
        assert_eq!(
            lived.map(|it| run.is_expiry_early(&it)),
            [true, false, false, true, false]
        );
    }

    #[test]
    fn only_a_healthy_server_can_keep_a_client_waiting_too_long() {
        let mut run = rules(100..120, (300, 5));
        run.periods[2].health.healthy.push(NodeId(1));
        let waits = [120..180, 120..181, 119..200, 250..315, 250..316];
        assert_eq!(
            waits.map(|it| run.is_client_stuck(NodeId(1), &it)),
            [false, true, false, false, true]
        );
        assert!(!run.is_client_stuck(NodeId(2), &(120..200)));
        run.periods[2].health.degraded.push(NodeId(3));
        assert!(!run.is_client_stuck(NodeId(1), &(120..200)));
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
