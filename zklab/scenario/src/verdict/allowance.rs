//! The times and the limits that the servers' recorded settings allow them.

use zklab_ensemble::node::EffectiveConfig;

use crate::artifacts::facts::RunFacts;

/// The workload's timeout for one attempt to connect, in microseconds.
const CONNECT_TIMEOUT_US: u64 = 2_000_000;
/// Upper bound on the size of a request of the lab's clients, in bytes.
pub(super) const REQUEST_BYTES_MAX: u64 = 4096;
/// TCP's shortest wait before it sends a segment again, in microseconds. Each repetition doubles it.
pub(super) const RETRANSMIT_US: u64 = 200_000;
/// Upper bound on the lab's own probes and queries that one server has at a time.
const PROBE_COUNT: u64 = 4;

/// Times that the configuration allows, in microseconds.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Allowance {
    /// Time for the servers to detect a silent leader, and to synchronize with the next one.
    pub(crate) failover_us: u64,
    /// That time, and the time for a client to give up a silent server and connect to another.
    pub(crate) outage_us: u64,
    /// Additional time after a change of the faults: for an election connection that times out,
    /// an attempt to follow the wrong leader, and a client's attempts at the absent servers.
    pub(crate) retries_us: u64,
    /// The shortest silence that ends a leadership.
    pub(crate) leader_timeout_us: u64,
    /// The shortest silence that ends a leadership, or a session of the workload or a canary.
    pub(crate) shortest_timeout_us: u64,
}

impl Allowance {
    /// Returns the times that suit every server of the run.
    pub(crate) fn of_run(facts: &RunFacts) -> Self {
        let of_servers = facts.configs().map(|config| Self::of_server(facts, config));
        let widest = of_servers.reduce(|first, second| Self {
            failover_us: first.failover_us.max(second.failover_us),
            outage_us: first.outage_us.max(second.outage_us),
            retries_us: first.retries_us.max(second.retries_us),
            leader_timeout_us: first.leader_timeout_us.min(second.leader_timeout_us),
            shortest_timeout_us: first.shortest_timeout_us.min(second.shortest_timeout_us),
        });
        widest.unwrap_or_else(|| Self::of_server(facts, &session_config(facts)))
    }

    fn of_server(facts: &RunFacts, config: &EffectiveConfig) -> Self {
        let setup = &facts.setup;
        let session_us = config.session_timeout_us(setup.session_timeout_us);
        let canaries_us = setup.canary_timeouts_us.iter();
        let shortest_session_us = canaries_us
            .map(|us| config.session_timeout_us(*us))
            .fold(session_us, u64::min);
        let leader_timeout_us = match config.leader_timeout_us {
            0 => config.sync_limit_us,
            us => us.min(config.sync_limit_us),
        };

        let failover_us = config.sync_limit_us + config.init_limit_us + config.extra_failover_us;
        let minority = setup.nodes.len() as u64 / 2;
        Self {
            failover_us,
            outage_us: failover_us + session_us + CONNECT_TIMEOUT_US,
            retries_us: config.cnx_timeout_us
                + config.init_limit_us
                + minority * CONNECT_TIMEOUT_US,
            leader_timeout_us,
            shortest_timeout_us: shortest_session_us.min(leader_timeout_us),
        }
    }
}

/// Returns settings for what all servers have in common: the tick, its limits and the range of
/// session timeouts. Without a record, they only pace the runner, and no check relies on them.
pub(crate) fn session_config(facts: &RunFacts) -> EffectiveConfig {
    let recorded = facts.configs().next().cloned();
    recorded.unwrap_or_else(|| EffectiveConfig::of_default_lab(facts.setup.tick_us / 1000))
}

/// Returns a setting with which a server may turn away one of the lab's own clients, or close its
/// connection because of a request.
pub(crate) fn setting_that_limits_own_clients(facts: &RunFacts) -> Option<&'static str> {
    let setup = &facts.setup;
    let nodes = setup.nodes.len() as u64;
    let canaries = 2 * nodes * setup.canary_timeouts_us.len() as u64 + u64::from(setup.has_burst);
    let holders = if setup.has_holders { 2 * nodes + 2 } else { 0 };
    let writers = u64::from(setup.has_writers);

    // All clients can be on one server, and one that moves briefly has two connections.
    let clients = u64::from(setup.clients) + PROBE_COUNT + canaries + holders + writers;
    setting_that_limits(facts, 2 * clients)
}

/// Like [`setting_that_limits_own_clients`], but allows for the user's programs too.
pub(crate) fn limiting_setting(facts: &RunFacts) -> Option<&'static str> {
    if facts.setup.has_only_workload() {
        return setting_that_limits_own_clients(facts);
    }
    setting_that_limits(facts, u64::MAX)
}

fn setting_that_limits(facts: &RunFacts, connections: u64) -> Option<&'static str> {
    for config in facts.configs() {
        if (1..connections).contains(&config.max_client_cnxns) {
            return Some("maxClientCnxns");
        } else if (1..connections).contains(&config.max_cnxns) {
            return Some("maxCnxns");
        } else if config.throttles_connections {
            return Some("connection_throttle_tokens");
        } else if config.request_bytes_max < REQUEST_BYTES_MAX {
            return Some("jute.maxbuffer");
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::verdict::tests::run_builder::RunBuilder;

    #[test]
    fn only_a_limit_that_the_clients_can_reach_counts() {
        for (value, is_limiting) in [(0, false), (13, true), (14, false)] {
            let run = RunBuilder::new(
                3,
                &format!("jute.maxbuffer=4194304\nmaxClientCnxns={value}"),
            );
            assert_eq!(limiting_setting(&run.facts).is_some(), is_limiting);
        }
    }

    #[test]
    fn allowance_follows_the_configuration() {
        let seconds = |settings: &str| {
            let mut facts = RunBuilder::new(3, settings).facts;
            facts.setup.session_timeout_us = 10_000_000;
            let allowed = Allowance::of_run(&facts);
            [allowed.outage_us, allowed.retries_us].map(|us| us / 1_000_000)
        };
        assert_eq!(seconds(""), [9, 9]);
        assert_eq!(seconds("tickTime=2000"), [42, 27]);
        assert_eq!(seconds("maxSessionTimeout=60000"), [15, 9]);
        assert_eq!(seconds("syncLimit=50\ncnxTimeout=1000"), [18, 5]);
    }
}
