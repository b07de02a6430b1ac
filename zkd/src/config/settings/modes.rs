//! Settings about what a server of an ensemble does by itself, or without a leader.

use super::Source::Strict;
use super::{MILLISECONDS, Setting};

/// What a server of an ensemble does by itself, or without a leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Modes {
    /// How long clients' connections are kept at the most while there is no leader, ms (`leaderGapMaxMs`); 0 closes them at once.
    pub leader_gap_max_ms: u32,
}

impl Default for Modes {
    fn default() -> Self {
        Self {
            leader_gap_max_ms: 2000,
        }
    }
}

pub(super) const TABLE: &[Setting] = &[plain!(
    "leaderGapMaxMs",
    Strict,
    modes.leader_gap_max_ms,
    MILLISECONDS,
    |v: &str| v.parse().ok()
)];
