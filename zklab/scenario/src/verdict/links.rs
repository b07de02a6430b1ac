//! Classifies the links by their recorded settings, whether a profile or a fault has set them.

use std::collections::HashMap;

use zklab_ensemble::load::monitors::WRITE_INTERVAL;
use zklab_ensemble::supervisor::lab_facts::LinkState;
use zklab_net::links::link::{DEFAULT_QUEUE_BYTES, LinkFaults};
use zklab_net::links::matrix::HOST_CLIENTS_ENDPOINT;

use super::allowance::{Allowance, REQUEST_BYTES_MAX, RETRANSMIT_US};
use crate::artifacts::facts::RunFacts;

/// Chance per packet below which a timeout is not expected in any run.
const NEGLIGIBLE_CHANCE: f64 = 1e-7;

/// Condition of a directed link.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LinkCondition {
    /// All data passes, and no timeout is to be expected.
    Sound,
    /// The link can cause timeouts.
    Degraded,
    /// No packet passes.
    Cut,
}

/// The links that are not sound, by the indexes of their endpoints.
pub(super) type UnsoundLinks = HashMap<(usize, usize), LinkCondition>;

/// What a run needs of a link.
pub(super) struct LinkDemand {
    timeout_us: u64,
    bits_per_second: u64,
}

impl LinkDemand {
    pub(super) fn of_run(facts: &RunFacts) -> Self {
        let writers_rate = 1_000_000 / WRITE_INTERVAL.as_micros() as u64;
        Self {
            timeout_us: Allowance::of_run(facts).shortest_timeout_us,
            bits_per_second: (u64::from(facts.setup.rate) + writers_rate) * REQUEST_BYTES_MAX * 8,
        }
    }

    pub(super) fn unsound_links(&self, state: &LinkState) -> UnsoundLinks {
        let mut unsound = HashMap::new();
        for (settings, links) in &state.settings {
            for &(from, to) in links {
                let is_between_servers = from.max(to) < HOST_CLIENTS_ENDPOINT;
                let condition = self.classify(settings, is_between_servers);
                if condition != LinkCondition::Sound {
                    unsound.insert((from, to), condition);
                }
            }
        }
        unsound
    }

    /// Returns the longest delay of any link that was sound.
    pub(super) fn longest_sound_delay_us(&self, states: &[LinkState]) -> u64 {
        let all = states.iter().flat_map(|state| &state.settings);
        let sound = all.filter(|(link, _)| self.classify(link, true) == LinkCondition::Sound);
        let delays_us = sound.map(|(link, _)| link.delay_us + link.jitter_us);
        delays_us.max().unwrap_or(0)
    }

    fn classify(&self, link: &LinkFaults, is_between_servers: bool) -> LinkCondition {
        if link.cut || link.jam || link.loss >= 1.0 || is_between_servers && link.is_blocked() {
            return LinkCondition::Cut;
        }

        // A round trip must fit into the third of a timeout that a ping has.
        let is_near = link.delay_us + link.jitter_us < self.timeout_us / 6;
        let is_wide = link.rate_bps == 0
            || link.rate_bps >= self.bits_per_second && link.queue_bytes >= DEFAULT_QUEUE_BYTES;
        let is_open = !(is_between_servers && link.firewall);
        let is_orderly = link.duplicate == 0.0 && link.reorder == 0.0;
        if is_near && is_wide && is_open && is_orderly && self.is_loss_harmless(link) {
            return LinkCondition::Sound;
        }
        LinkCondition::Degraded
    }

    /// Returns true if TCP all but certainly repairs each loss within a third of the timeout.
    fn is_loss_harmless(&self, link: &LinkFaults) -> bool {
        let loss = link.loss + link.corrupt;
        let repetitions = (self.timeout_us / 3 / RETRANSMIT_US + 1).ilog2();
        let repeated_loss = if link.burst > 0.0 { 1.0 } else { loss };
        loss * repeated_loss.powi(repetitions.cast_signed()) < NEGLIGIBLE_CHANCE
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_setting_degrades_a_link_beyond_its_limit() {
        let demand = LinkDemand {
            timeout_us: 1_200_000,
            bits_per_second: 1000,
        };
        let classify = |json: &str| demand.classify(&serde_json::from_str(json).unwrap(), true);

        for (sound, degraded) in [
            (
                r#"{"delay_us": 199999}"#,
                r#"{"delay_us": 199999, "jitter_us": 1}"#,
            ),
            (r#"{"rate_bps": 1000}"#, r#"{"rate_bps": 999}"#),
            (
                r#"{"queue_bytes": 1}"#,
                r#"{"queue_bytes": 1, "rate_bps": 1000}"#,
            ),
            (
                r#"{"loss": 0.0003}"#,
                r#"{"loss": 0.0003, "corrupt": 0.0001}"#,
            ),
            (r#"{"loss": 0.0001}"#, r#"{"loss": 0.0001, "burst": 0.5}"#),
            ("{}", r#"{"firewall": true}"#),
        ] {
            assert_eq!(classify(sound), LinkCondition::Sound, "{sound}");
            assert_eq!(classify(degraded), LinkCondition::Degraded, "{degraded}");
        }
        assert_eq!(classify(r#"{"jam_servers": true}"#), LinkCondition::Cut);
    }
}
