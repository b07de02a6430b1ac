//! Formats a server's status for four-letter words, the admin server and Prometheus.
//!
//! The driver fills in the parts of a [`Status`] that a command's [`StatusQuery`] requires.
//! [`respond`] renders it for a four-letter word, [`admin::respond`] as JSON, and
//! [`PrometheusExporter`] for Prometheus. The formats match Apache's exactly, because scrapers,
//! scripts and clients parse them; tests compare them with transcripts. This module does no I/O and
//! reads no clock.
//!
//! Apache counterparts: `server.command`, `ServerStats`.

pub mod admin;
mod four_letter;
mod java_format;
mod listings;
mod model;
mod monitor;
mod prometheus;
mod session_paths;

pub use java_format::format_date;
pub use model::{
    ConnectionStatus, LatencyStatus, LeaderStatus, LearnerConnection, PeerStatus, ProcessStatus,
    ServerMode, ServingStatus, SessionConnection, SessionStatus, Status, WatchStatus,
};
pub use prometheus::PrometheusExporter;
pub use session_paths::SessionPaths;
use zkd_config::{Config, FourLetterWord};
pub use zkd_replication::zab::ZabPhase;
use zkd_state::metrics::Metrics;

/// The compatible Apache ZooKeeper version, followed by zkd's own. Clients parse the first three
/// numbers and expect a dash after them.
pub const VERSION: &str = concat!("3.9.5-zkd-", env!("CARGO_PKG_VERSION"));

/// The date of this version, in the format that the Go client's regular expression accepts. It is
/// updated manually with the version, to keep builds reproducible.
pub(crate) const BUILT_ON: &str = "01/10/2027 00:00 UTC";

/// The parts of a [`Status`] that a command requires, in addition to [`Status::serving`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub struct StatusQuery {
    /// Requires [`Status::connections`].
    pub connections: bool,
    /// Requires [`Status::sessions`] and [`Status::ephemerals`].
    pub sessions: bool,
    /// Requires [`Status::watched`].
    pub watched: bool,
    /// Requires [`Status::digests`].
    pub digests: bool,
    /// Requires [`Status::data_dir_bytes`] and [`Status::data_log_dir_bytes`].
    pub dir_sizes: bool,
    /// Requires the values that only a full metrics dump uses: [`Status::open_files`],
    /// [`Status::open_files_max`] and [`Status::quotas`].
    pub open_files: bool,
    /// Requires [`Status::environment`].
    pub environment: bool,
    /// Requires [`Status::last_snapshot`].
    pub last_snapshot: bool,
}

impl StatusQuery {
    /// Returns true if the response can be so large that rendering it must not block other work.
    #[must_use]
    pub(crate) fn may_have_large_response(self) -> bool {
        self.connections || self.sessions || self.watched
    }

    /// Returns the parts that `word` requires.
    #[must_use]
    pub fn for_word(word: FourLetterWord) -> Self {
        use FourLetterWord as W;
        Self {
            connections: matches!(word, W::Stat | W::Cons | W::Dump),
            sessions: word == W::Dump,
            watched: matches!(word, W::Wchc | W::Wchp),
            digests: word == W::Hash,
            dir_sizes: matches!(word, W::Conf | W::Dirs),
            open_files: word == W::Mntr,
            environment: word == W::Envi,
            last_snapshot: false,
        }
    }
}

/// Action that the driver must perform in addition to sending the response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SideEffect {
    /// No action.
    None,
    /// Reset the connection statistics (`crst`).
    ResetConnections,
    /// Reset the server statistics (`srst`).
    ResetServer,
}

/// Returns the response to `word` and its side effect. The caller closes the connection after
/// sending the response.
#[must_use]
pub fn respond(
    word: FourLetterWord,
    status: &Status,
    config: &Config,
    metrics: &Metrics,
) -> (String, SideEffect) {
    if !is_enabled(word, config) {
        let text = format!("{word} is not executed because it is not in the whitelist.\n");
        return (text, SideEffect::None);
    }
    four_letter::render_response(word, status, config, metrics)
}

/// Returns true if `word` is enabled. As in Apache, `srvr` always is, because `zkServer.sh status`,
/// `zkd status` and many probes rely on it. So is `dsta`, which `zkd status` sends too.
/// `isro` is also enabled if read-only mode is.
#[must_use]
pub fn is_enabled(word: FourLetterWord, config: &Config) -> bool {
    matches!(word, FourLetterWord::Srvr | FourLetterWord::Dsta)
        || word == FourLetterWord::Isro && config.modes.read_only
        || config.four_letter_whitelist.allows(word)
}
