//! Settings about what a server of an ensemble does by itself, or without a leader.

use std::path::PathBuf;

use super::Source::{File, Jvm, Strict};
use super::{BOOLEAN, MILLISECONDS, Setting, boolean, path, truth};

/// What a server of an ensemble does by itself, or without a leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Modes {
    /// How long clients' connections are kept at the most while there is no leader, ms (`leaderGapMaxMs`); 0 closes them at once.
    pub leader_gap_max_ms: u32,
    /// A new session is known to its server alone (`localSessionsEnabled`).
    pub local_sessions: bool,
    /// It becomes the ensemble's with its first ephemeral (`localSessionsUpgradingEnabled`).
    pub upgrades_sessions: bool,
    /// Without a quorum, clients that are content with that may read (`readonlymode.enabled`).
    pub read_only: bool,
    /// Of two voters this one may go on alone while that file begins with `1` (`oraclePath`).
    pub oracle: Option<PathBuf>,
    /// Where followers take observers (`observerMasterPort`); 0 leaves them to the leader.
    pub observer_master_port: u16,
}

impl Default for Modes {
    fn default() -> Self {
        Self {
            leader_gap_max_ms: 2000,
            local_sessions: false,
            upgrades_sessions: false,
            read_only: false,
            oracle: None,
            observer_master_port: 0,
        }
    }
}

pub(super) const TABLE: &[Setting] = &[
    plain!(
        "localSessionsEnabled",
        File,
        modes.local_sessions,
        BOOLEAN,
        boolean
    ),
    plain!(
        "localSessionsUpgradingEnabled",
        File,
        modes.upgrades_sessions,
        BOOLEAN,
        boolean
    ),
    plain!("readonlymode.enabled", Jvm, modes.read_only, BOOLEAN, truth),
    Setting {
        key: "oraclePath",
        source: File,
        expected: "the path of a file",
        set: |config, value| {
            config.modes.oracle = Some(path(value)?);
            Some(())
        },
        show: |config| Some(config.modes.oracle.as_ref()?.display().to_string()),
    },
    plain!(
        "observerMasterPort",
        File,
        modes.observer_master_port,
        "a port, 1 to 65535, or 0 for none",
        |v: &str| v.parse().ok()
    ),
    plain!(
        "leaderGapMaxMs",
        Strict,
        modes.leader_gap_max_ms,
        MILLISECONDS,
        |v: &str| v.parse().ok()
    ),
];
