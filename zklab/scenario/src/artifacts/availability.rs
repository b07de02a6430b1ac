//! The figures that a run's canaries measured, as saved in `availability.json`.

use std::path::Path;

use serde::{Deserialize, Serialize};
use zklab_account::{Account, length_us};
use zklab_base::clock::ms;

/// Name of the file in the run directory.
pub(crate) const FILE: &str = "availability.json";

/// Titles of the figures, in the order of [`Availability::figure`].
pub const FIGURE_TITLES: [&str; 4] = ["no writes", "expired", "disconnected", "lost writes"];

/// Availability of an ensemble during one run. A server is healthy until a fault targets it,
/// other than a pause or partition that ends before the final heal.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Availability {
    /// Number of canaries.
    pub(crate) clients: usize,
    /// The run's longest write pause, in milliseconds.
    pub(crate) longest_gap_ms: f64,
    /// Whether that time ended only after the final heal had started.
    pub(crate) gap_lasted_until_heal: bool,
    /// Number of sessions that expired.
    pub(crate) expired: usize,
    /// Number of expired sessions whose last connection was to a healthy server.
    pub(crate) expired_on_healthy: usize,
    /// Number of canaries that lost at least one connection to a healthy server.
    pub(crate) disconnected_from_healthy: usize,
    /// Number of acknowledged writes, including those of the burst.
    pub(crate) acked_writes: u64,
    /// Number of acknowledged writes of the burst.
    pub(crate) acked_burst_writes: u64,
    /// Number of acknowledged creates whose znode is missing, if the znodes could be listed.
    pub(crate) lost_writes: Option<usize>,
}

impl Availability {
    /// Reads the figures of a run directory, if it has any.
    pub fn read(dir: &Path) -> Option<Self> {
        serde_json::from_slice(&std::fs::read(dir.join(FILE)).ok()?).ok()
    }

    /// Sets the write pause from the run's account. The final heal started at `heal_us`.
    pub(crate) fn set_write_pause(&mut self, account: &Account, heal_us: Option<u64>) {
        let pause = account.longest_write_pause_us.clone().unwrap_or_default();
        self.longest_gap_ms = ms(length_us(&pause));
        self.gap_lasted_until_heal =
            heal_us.is_some_and(|us| (pause.start..=pause.end).contains(&us));
    }

    /// Formats the figure with this index in [`FIGURE_TITLES`], or a dash if it is unknown.
    pub fn figure(measured: Option<&Self>, index: usize) -> String {
        let text = measured.and_then(|one| match index {
            0 => {
                let mark = if one.gap_lasted_until_heal { ">" } else { "" };
                Some(format!("{mark}{:.1} s", one.longest_gap_ms / 1000.0))
            }
            1 => Some(format!("{} ({})", one.expired, one.expired_on_healthy)),
            2 => Some(one.disconnected_from_healthy.to_string()),
            _ => one.lost_writes.map(|count| count.to_string()),
        });
        text.unwrap_or_else(|| "–".to_owned())
    }
}
