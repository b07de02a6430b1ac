//! The settings with which a server process started, as far as a verdict depends on them.

use serde::{Deserialize, Serialize};
use zkd_config::{Config, DigestAlgorithm, FourLetterWord, Property, jvm_flags, system_properties};

use super::{NodeSpec, SERVER_JVMFLAGS, Settings, credentials};

/// Effective settings of one server process, with the defaults applied. Times are in microseconds.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EffectiveConfig {
    /// `tickTime`.
    pub tick_us: u64,
    /// `initLimit` ticks.
    pub init_limit_us: u64,
    /// `syncLimit` ticks.
    pub sync_limit_us: u64,
    /// `minSessionTimeout`.
    pub session_min_us: u64,
    /// `maxSessionTimeout`.
    pub session_max_us: u64,
    /// `cnxTimeout`.
    pub cnx_timeout_us: u64,
    /// zkd's `leaderTimeoutMs`, or 0 if it is off.
    pub leader_timeout_us: u64,
    /// zkd's `leaderGapMaxMs`.
    #[serde(default)]
    pub leader_gap_us: u64,
    /// The time for which zkd keeps its clients without a leader, if no lease limits it.
    pub unleased_gap_us: u64,
    /// The time by which the settings make a failover slower than the defaults do.
    pub extra_failover_us: u64,
    /// The wait after which a request is rejected (`throttled_op_wait_time`), or 0.
    pub throttled_wait_us: u64,
    /// `maxClientCnxns`, or 0 without a limit.
    pub max_client_cnxns: u64,
    /// `maxCnxns`, or 0 without a limit.
    pub max_cnxns: u64,
    /// `jute.maxbuffer`.
    pub request_bytes_max: u64,
    /// Whether `connection_throttle_tokens` limits new connections.
    pub throttles_connections: bool,
    /// `localSessionsEnabled`.
    pub has_local_sessions: bool,
    /// `localSessionsUpgradingEnabled`.
    pub upgrades_sessions: bool,
    /// `enforceQuota`.
    pub enforces_quota: bool,
    /// `leaderServes`.
    pub leader_serves: bool,
    /// `skipACL`.
    pub skips_acl: bool,
    /// `forceSync`.
    pub forces_sync: bool,
    /// Whether `watchManagerName` selects the manager that has no persistent watches.
    pub lacks_persistent_watches: bool,
    /// `extendedTypesEnabled`.
    #[serde(default)]
    pub has_ttl_znodes: bool,
    /// Whether the `digest` scheme is enabled, with its default algorithm.
    #[serde(default)]
    pub has_sha1_digests: bool,
    /// `sessionRequireClientSASLAuth` or `enforce.auth.enabled`.
    #[serde(default)]
    pub requires_authentication: bool,
    /// Apache ZooKeeper's `enableEagerACLCheck`, with which a server rejects a write out of order.
    #[serde(default)]
    pub checks_acls_early: bool,
    /// `znode.container.checkIntervalMs`, plus the time that `znode.container.maxPerMinute` allows
    /// for one znode.
    #[serde(default)]
    pub reaper_interval_us: u64,
    /// Whether `znode.container.maxNeverUsedIntervalMs` is set.
    #[serde(default)]
    pub reaps_unused_containers: bool,
    /// Whether `4lw.commands.whitelist` lacks `dump`.
    #[serde(default)]
    pub rejects_dump: bool,
}

impl EffectiveConfig {
    /// Reads the node's `zoo.cfg` and the flags that its program gets.
    pub(crate) fn of_node(node: &NodeSpec, settings: &Settings) -> Option<Self> {
        let mut text = std::fs::read_to_string(node.config_file()).ok()?;
        if !node.server.has_feed() {
            text = without_prefixed_keys(&text);
        }

        let variable = |name| settings.variable(name).unwrap_or_default();
        let script_flags = match node.server.has_feed() {
            true => variable("JVMFLAGS"),
            false => String::new(),
        };
        let flags = [
            variable("JAVA_TOOL_OPTIONS"),
            variable("JDK_JAVA_OPTIONS"),
            settings.flags_for_zkd().unwrap_or_default(),
            script_flags,
            variable("_JAVA_OPTIONS"),
        ];
        Self::parse(&text, &flags.join(" "))
    }

    /// Parses a `zoo.cfg` and JVM flags with zkd's parser. Apache ZooKeeper accepts entries that zkd
    /// rejects, such as the names of its classes, so these are left out. Returns `None` if the rest
    /// is invalid too.
    pub fn parse(zoo_cfg: &str, flags: &str) -> Option<Self> {
        let mut lines = Vec::from_iter(zoo_cfg.lines());
        let mut kept_flags = Vec::from_iter(flags.split_whitespace());
        let config = loop {
            let properties = parse_flags(&kept_flags.join(" "));
            let error = match Config::parse_with_extra(&lines.join("\n"), "zoo.cfg", properties) {
                Ok(parsed) => break parsed.config,
                Err(error) => error,
            };

            let count = lines.len() + kept_flags.len();
            for key in error
                .problems
                .iter()
                .filter_map(|problem| problem.key.as_deref())
            {
                lines.retain(|line| bare_key(line) != bare_key(key));
                kept_flags.retain(|flag| bare_key(flag) != bare_key(key));
            }
            if lines.len() + kept_flags.len() == count {
                return None;
            }
        };

        // zkd has no use for these.
        let properties = system_properties(&parse_flags(flags), zoo_cfg);
        let flush_delay = properties.get("zookeeper.flushDelay");
        let flush_delay_ms: u32 = flush_delay.and_then(|ms| ms.parse().ok()).unwrap_or(0);
        let watch_manager = properties.get("zookeeper.watchManagerName");

        let mut effective = Self::from_config(&config);
        effective.extra_failover_us += u64::from(flush_delay_ms) * 1000;
        effective.lacks_persistent_watches =
            watch_manager.is_some_and(|class| !class.ends_with(".WatchManager"));
        effective.requires_authentication = credentials::is_required(&properties);
        effective.checks_acls_early = properties.contains_key("zookeeper.enableEagerACLCheck");
        Some(effective)
    }

    /// Returns the settings of a lab that has only its tick set.
    pub fn of_default_lab(tick_ms: u64) -> Self {
        let ticks_ms = |count: u64| i32::try_from(tick_ms * count).unwrap_or(i32::MAX);
        let config = Self::from_config(&Config {
            tick_time_ms: tick_ms,
            init_limit: super::config::INIT_LIMIT,
            sync_limit: super::config::SYNC_LIMIT,
            min_session_timeout_ms: ticks_ms(2),
            max_session_timeout_ms: ticks_ms(20),
            max_client_cnxns: 0,
            ..Config::default()
        });
        Self {
            rejects_dump: false,
            ..config
        }
    }

    fn from_config(config: &Config) -> Self {
        let modes = &config.modes;
        let gap_ms = u64::from(modes.leader_gap_max_ms);

        let defaults = Config::default();
        let extra_gap_ms = gap_ms.saturating_sub(defaults.modes.leader_gap_max_ms.into());
        let extra_vote_ms = config
            .min_notification_interval_ms
            .saturating_sub(defaults.min_notification_interval_ms);

        Self {
            tick_us: config.tick_time_ms * 1000,
            init_limit_us: config.init_limit_ms() * 1000,
            sync_limit_us: config.sync_limit_ms() * 1000,
            session_min_us: u64::from(config.min_session_timeout_ms.unsigned_abs()) * 1000,
            session_max_us: u64::from(config.max_session_timeout_ms.unsigned_abs()) * 1000,
            cnx_timeout_us: config.cnx_timeout_ms * 1000,
            leader_timeout_us: u64::from(modes.leader_timeout_ms) * 1000,
            leader_gap_us: gap_ms * 1000,
            unleased_gap_us: if modes.session_leases {
                0
            } else {
                gap_ms * 1000
            },
            extra_failover_us: (extra_gap_ms + extra_vote_ms) * 1000,
            throttled_wait_us: config.load.throttled_op_wait_ms * 1000,
            max_client_cnxns: config.max_client_cnxns.into(),
            max_cnxns: config.max_cnxns.into(),
            request_bytes_max: config.jute_max_buffer as u64,
            throttles_connections: config.load.connection_tokens > 0,
            has_local_sessions: modes.local_sessions,
            upgrades_sessions: modes.upgrades_sessions,
            enforces_quota: config.enforce_quota,
            leader_serves: config.leader_serves,
            skips_acl: config.skip_acl,
            forces_sync: config.force_sync,
            lacks_persistent_watches: false,
            requires_authentication: false,
            checks_acls_early: false,
            reaper_interval_us: config.container_check_interval_ms * 1000
                + 60_000_000 / u64::from(config.container_max_per_minute.max(1)),
            reaps_unused_containers: config.container_max_never_used_ms > 0,
            rejects_dump: !config.four_letter_whitelist.allows(FourLetterWord::Dump),
            has_ttl_znodes: config.extended_types_enabled,
            has_sha1_digests: config.auth.digest_scheme
                && config.auth.digest_algorithm == DigestAlgorithm::Sha1,
        }
    }

    /// Returns the session timeout that the server must grant for this request.
    pub fn session_timeout_us(&self, requested_us: u64) -> u64 {
        requested_us
            .max(self.session_min_us)
            .min(self.session_max_us)
    }
}

/// Removes the lines that only zkd applies. Apache ZooKeeper adds the prefix to every key itself.
fn without_prefixed_keys(zoo_cfg: &str) -> String {
    let lines = zoo_cfg
        .lines()
        .filter(|line| !line.trim_start().starts_with("zookeeper."));
    Vec::from_iter(lines).join("\n")
}

fn parse_flags(flags: &str) -> Vec<Property> {
    jvm_flags(&|name| (name == SERVER_JVMFLAGS).then(|| flags.to_owned()))
}

/// Returns the key of a line or a flag, without its prefixes.
fn bare_key(entry: &str) -> &str {
    let key = entry.split('=').next().unwrap_or(entry);
    key.trim_start_matches("-D")
        .trim_start_matches("zookeeper.")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(lines: &str, flags: &str) -> EffectiveConfig {
        let base =
            "tickTime=200\ninitLimit=10\nsyncLimit=5\ndataDir=/d\nclientPort=1\nmaxClientCnxns=0";
        EffectiveConfig::parse(&format!("{base}\n{lines}"), flags).unwrap()
    }

    #[test]
    fn defaults_follow_the_tick() {
        let of_lab = parse("4lw.commands.whitelist=*", "");
        assert_eq!(of_lab, EffectiveConfig::of_default_lab(200));
        assert!(parse("", "").rejects_dump);
        assert_eq!(parse("", "").session_timeout_us(1), 400_000);
        assert_eq!(parse("", "").session_timeout_us(u64::MAX), 4_000_000);
    }

    #[test]
    fn lines_and_flags_apply() {
        let config = parse(
            "forceSync=no\nflushDelay=7",
            "-Xmx1g -Dzookeeper.cnxTimeout=900",
        );
        assert!(!config.forces_sync);
        assert_eq!(
            (config.cnx_timeout_us, config.extra_failover_us),
            (900_000, 7000)
        );
    }

    #[test]
    fn apache_ignores_a_key_with_a_prefix() {
        let lines = "zookeeper.extendedTypesEnabled=true\nskipACL=yes";
        assert!(parse(lines, "").has_ttl_znodes);

        let of_apache = parse(&without_prefixed_keys(lines), "");
        assert!(!of_apache.has_ttl_znodes && of_apache.skips_acl);
    }

    #[test]
    fn entry_that_zkd_rejects_does_not_hide_the_others() {
        let config = parse(
            "authProvider.1=com.example.Own\nsnapCount=many\nskipACL=yes",
            "-Dzookeeper.preAllocSize=large -Djute.maxbuffer=5000",
        );
        assert!(config.skips_acl && config.request_bytes_max == 5000);
    }
}
