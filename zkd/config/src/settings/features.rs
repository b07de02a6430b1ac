//! Settings for optional ensemble features: local sessions, read-only mode, the quorum oracle,
//! observer masters, failover and ClickHouse Keeper's extensions.

use std::path::PathBuf;

use super::SettingSource::{StrictProperty, UnprefixedProperty, ZooCfgOnly};
use super::{EXPECTED_BOOLEAN, EXPECTED_MS, Setting, boolean, java_bool, path};

/// Optional features of a server in an ensemble. A standalone server has only `keeper_extensions`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FeatureConfig {
    /// Maximum ms for which client connections stay open while there is no leader
    /// (`leaderGapMaxMs`). 0 closes them at once.
    pub leader_gap_max_ms: u32,
    /// Silence in ms after which a quorum of zkd servers replaces its leader (`leaderTimeoutMs`).
    /// With 0, only `syncLimit` applies.
    pub leader_timeout_ms: u32,
    /// Disconnects a client whose session this server cannot prove to be alive (`sessionLeases`).
    pub session_leases: bool,
    /// Makes new sessions local to their server (`localSessionsEnabled`).
    pub local_sessions: bool,
    /// Upgrades a local session to a global one when it creates an ephemeral znode
    /// (`localSessionsUpgradingEnabled`).
    pub upgrades_sessions: bool,
    /// Without a quorum, serves reads to clients that accept read-only mode
    /// (`readonlymode.enabled`).
    pub read_only: bool,
    /// The oracle file (`oraclePath`). With two voters, this server may continue alone while the
    /// file starts with `1`.
    pub oracle: Option<PathBuf>,
    /// Port on which followers accept observers (`observerMasterPort`). With 0, observers connect
    /// to the leader.
    pub observer_master_port: u16,
    /// Offers ClickHouse Keeper's extensions of the client protocol (`clickhouseKeeperExtensions`).
    /// They are experimental: replicated inserts have never run against zkd.
    pub keeper_extensions: bool,
}

impl Default for FeatureConfig {
    fn default() -> Self {
        Self {
            leader_gap_max_ms: 2000,
            leader_timeout_ms: 1400,
            session_leases: true,
            local_sessions: false,
            upgrades_sessions: false,
            read_only: false,
            oracle: None,
            observer_master_port: 0,
            keeper_extensions: false,
        }
    }
}

pub(super) const TABLE: &[Setting] = &[
    setting!(
        "localSessionsEnabled",
        ZooCfgOnly,
        modes.local_sessions,
        EXPECTED_BOOLEAN,
        boolean
    ),
    setting!(
        "localSessionsUpgradingEnabled",
        ZooCfgOnly,
        modes.upgrades_sessions,
        EXPECTED_BOOLEAN,
        boolean
    ),
    setting!(
        "readonlymode.enabled",
        UnprefixedProperty,
        modes.read_only,
        EXPECTED_BOOLEAN,
        java_bool
    ),
    Setting {
        key: "oraclePath",
        source: ZooCfgOnly,
        expected_value_text: "the path of a file",
        parse_and_store: |config, value| {
            config.modes.oracle = Some(path(value)?);
            Some(())
        },
        format_value: |config| Some(config.modes.oracle.as_ref()?.display().to_string()),
    },
    setting!(
        "observerMasterPort",
        ZooCfgOnly,
        modes.observer_master_port,
        "a port, 1 to 65535, or 0 for none",
        |v: &str| v.parse().ok()
    ),
    setting!(
        "leaderGapMaxMs",
        StrictProperty,
        modes.leader_gap_max_ms,
        EXPECTED_MS,
        |v: &str| v.parse().ok()
    ),
    setting!(
        "leaderTimeoutMs",
        StrictProperty,
        modes.leader_timeout_ms,
        "0, or at least 500 milliseconds",
        |v: &str| v.parse().ok().filter(|ms| !(1..500).contains(ms))
    ),
    setting!(
        "sessionLeases",
        StrictProperty,
        modes.session_leases,
        EXPECTED_BOOLEAN,
        boolean
    ),
    setting!(
        "clickhouseKeeperExtensions",
        StrictProperty,
        modes.keeper_extensions,
        EXPECTED_BOOLEAN,
        boolean
    ),
];
