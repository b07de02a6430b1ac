//! What a server tells about itself to whoever asks: with four letters, over HTTP, or as Prometheus.
//!
//! Law kept here: plain values in, text out. The driver fills a [`Status`], as far as the [`Needs`] of a question
//! go, and it is written in the exact shapes that Apache's scrapers, scripts and clients take apart: by [`answer`] for a
//! four-letter word, by [`admin::answer`] as JSON, by [`Scrapes`] for Prometheus. The tests hold them against transcripts. Nothing here knows a socket, a clock or a file. Counterpart:
//! `server.command` and `ServerStats`.

pub mod admin;
mod facts;
mod java;
mod monitor;
mod prometheus;
mod words;

pub use facts::{
    ConnectionStatus, LatencyStatus, LeaderStatus, LearnerConnection, Mode, PeerStatus,
    ProcessStatus, Serving, SessionConnection, SessionStatus, Status, WatchStatus, ZabPhase,
};
pub use java::date;
pub use prometheus::Scrapes;

use crate::config::{Config, FourLetterWord};
use crate::metrics::Metrics;

/// The version of Apache ZooKeeper whose behaviour zkd has, then zkd's own. Clients read the first three
/// numbers and expect a dash behind them.
pub const VERSION: &str = concat!("3.9.5-zkd-", env!("CARGO_PKG_VERSION"));

/// The date of this version, in the form that the Go client's expression takes. It is fixed by hand with the
/// version, so that one source makes one binary.
pub const BUILT_ON: &str = "11/22/2026 00:00 UTC";

/// What has to be filled in for a word beyond [`Status::serving`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub struct Needs {
    /// [`Status::connections`].
    pub connections: bool,
    /// [`Status::sessions`] and [`Status::ephemerals`].
    pub sessions: bool,
    /// [`Status::watched`].
    pub watched: bool,
    /// [`Status::digests`].
    pub digests: bool,
    /// [`Status::data_dir_bytes`] and [`Status::data_log_dir_bytes`].
    pub dir_sizes: bool,
    /// What only somebody asks for who wants every number: [`Status::open_files`], [`Status::open_files_max`] and
    /// [`Status::quotas`].
    pub open_files: bool,
    /// [`Status::environment`].
    pub environment: bool,
    /// [`Status::last_snapshot`].
    pub last_snapshot: bool,
}

impl Needs {
    /// Whether the answer can be so long that nobody should wait for it to be written.
    #[must_use]
    pub fn is_long(self) -> bool {
        self.connections || self.sessions || self.watched
    }

    /// What `word` tells.
    #[must_use]
    pub fn of(word: FourLetterWord) -> Self {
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

/// What the driver has to do besides sending the answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Effect {
    /// Nothing.
    None,
    /// Forget the statistics of the connections (`crst`).
    ResetConnections,
    /// Forget the statistics of the server (`srst`).
    ResetServer,
}

/// The answer to `word`, and what else it asks for. After the answer the connection is closed.
#[must_use]
pub fn answer(
    word: FourLetterWord,
    status: &Status,
    config: &Config,
    metrics: &Metrics,
) -> (String, Effect) {
    if !is_answered(word, config) {
        let text = format!("{word} is not executed because it is not in the whitelist.\n");
        return (text, Effect::None);
    }
    words::write(word, status, config, metrics)
}

/// Whether `word` is answered. `srvr` always is, as in Apache: `zkServer.sh status`, `zkd status` and many probes ask for
/// nothing else.
#[must_use]
pub fn is_answered(word: FourLetterWord, config: &Config) -> bool {
    word == FourLetterWord::Srvr
        || word == FourLetterWord::Isro && config.modes.read_only
        || config.four_letter_whitelist.allows(word)
}
