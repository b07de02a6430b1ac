//! The configuration with which a lab's servers started, and the times that it allows them.

use std::collections::BTreeMap;

use crate::id::{NodeId, VotingRole};

/// The workload's timeout for one attempt to connect, in microseconds.
const CONNECT_TIMEOUT_US: u64 = 2_000_000;

/// Entries of `zoo.cfg` and system properties, without the prefix `zookeeper.`.
#[derive(Clone, Debug, Default)]
pub(crate) struct ServerConfig(BTreeMap<String, String>);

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
    /// The shortest timeout that a server grants a session.
    pub(crate) min_session_us: u64,
    /// The shortest silence that ends a session or a leadership.
    pub(crate) shortest_timeout_us: u64,
    /// The least time for which a session outlives a write. A follower may fail before it reports
    /// that write's session, which it does twice per tick; the client pings after a third of the
    /// timeout.
    pub(crate) session_grace_us: u64,
}

impl ServerConfig {
    /// Parses `KEY=VALUE` and `-DKEY=VALUE` entries. The last one of a key applies.
    pub(crate) fn parse(text: &str) -> Self {
        let entries = text.split_whitespace().filter_map(|it| it.split_once('='));
        let bare = |key: &str| {
            key.trim_start_matches("-D")
                .trim_start_matches("zookeeper.")
                .to_owned()
        };
        Self(
            entries
                .map(|(key, value)| (bare(key), value.to_owned()))
                .collect(),
        )
    }

    /// Returns true if the key is present, with a value that does not turn it off.
    pub(crate) fn is_on(&self, key: &str) -> bool {
        self.0.contains_key(key) && !self.is_off(key)
    }

    /// Returns true if the key is present, with a value that turns it off.
    pub(crate) fn is_off(&self, key: &str) -> bool {
        (self.0.get(key))
            .is_some_and(|value| ["0", "false", "no"].contains(&&*value.to_lowercase()))
    }

    /// Returns a setting with which the servers may turn away one of this many connections, or
    /// close it because of a request of the workload. None of these has more than 4 KiB.
    pub(crate) fn limiting_setting(&self, connections: u64) -> Option<&'static str> {
        let needs = [
            ("maxClientCnxns", connections),
            ("maxCnxns", connections),
            ("connection_throttle_tokens", u64::MAX),
            ("jute.maxbuffer", 4096),
        ];
        needs.into_iter().find_map(|(key, need)| {
            (1..need)
                .contains(&self.0.get(key)?.parse().ok()?)
                .then_some(key)
        })
    }

    /// Returns the configured role of a node.
    pub(crate) fn role_of(&self, node: NodeId) -> VotingRole {
        match self.0.get(&format!("server.{}", node.sid())) {
            Some(line) if line.contains(":observer") => VotingRole::Observer,
            _ => VotingRole::Voter,
        }
    }

    /// Returns the times for clients that request this session timeout.
    pub(crate) fn allowance(&self, session_timeout_us: u64, node_count: usize) -> Allowance {
        let number = |key: &str| self.0.get(key)?.parse::<u32>().ok().map(u64::from);
        let us = |key: &str| number(key).map(|ms| ms * 1000);
        let tick_us = us("tickTime").unwrap_or(0);
        let [init_us, sync_us] =
            ["initLimit", "syncLimit"].map(|key| number(key).unwrap_or(0) * tick_us);
        let min_session_us = us("minSessionTimeout").unwrap_or(2 * tick_us);
        let session_us = session_timeout_us
            .max(min_session_us)
            .min(us("maxSessionTimeout").unwrap_or(20 * tick_us));
        let delays = [
            "leaderGapMaxMs",
            "flushDelay",
            "fastleader.minNotificationInterval",
        ];
        let failover_us = sync_us + init_us + delays.into_iter().filter_map(us).sum::<u64>();
        let leader_timeout_us = us("leaderTimeoutMs")
            .filter(|us| *us > 0)
            .unwrap_or(1_400_000);
        Allowance {
            failover_us,
            min_session_us,
            session_grace_us: (session_us * 2 / 3).saturating_sub(tick_us),
            outage_us: failover_us + session_us + CONNECT_TIMEOUT_US,
            retries_us: us("cnxTimeout").unwrap_or(5_000_000)
                + init_us
                + node_count as u64 / 2 * CONNECT_TIMEOUT_US,
            shortest_timeout_us: session_us.min(sync_us).min(leader_timeout_us),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_limit_that_the_workload_can_reach_counts() {
        for (value, is_limiting) in [(0, false), (19, true), (20, false)] {
            let config =
                ServerConfig::parse(&format!("jute.maxbuffer=4194304 maxClientCnxns={value}"));
            assert_eq!(config.limiting_setting(20).is_some(), is_limiting);
        }
    }

    #[test]
    fn allowance_follows_the_configuration() {
        let seconds = |settings: &str| {
            let text = format!("tickTime=200\ninitLimit=10\nsyncLimit=5\n{settings}");
            let allowed = ServerConfig::parse(&text).allowance(10_000_000, 3);
            [allowed.outage_us, allowed.retries_us].map(|us| us / 1_000_000)
        };
        assert_eq!(seconds(""), [9, 9]);
        assert_eq!(seconds("tickTime=2000"), [42, 27]);
        assert_eq!(seconds("maxSessionTimeout=60000"), [15, 9]);
        assert_eq!(seconds("syncLimit=50 -Dzookeeper.cnxTimeout=1000"), [18, 5]);
    }
}
