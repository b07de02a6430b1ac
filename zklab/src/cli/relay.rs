//! Arguments of the commands that inject faults into clients and show their traffic.

use std::time::Duration;

use clap::{Args, Subcommand};
use zklab_net::relay::{ClientFault, HexSessionId};

use super::value::duration;

const SELECTOR_HELP: &str = "OP is an operation such as create, delete, setData, multi, getData, \
    exists, getChildren, addWatch, setWatches or connect; or read, write or any; or a \
    comma-separated list. PATH is a pattern in which * matches within a segment and ** across \
    segments. A lab on a loopback network must have been started with --relay. \
    TLS connections are not affected.\
    \n\nExamples:\
    \n  zklab drop-response create '/locks/*'\
    \n  zklab drop-request setData /config --app web --nth 2\
    \n  zklab delay event 2s /config\
    \n  zklab disconnect --outage 1s\
    \n  zklab expire --owner /locks\
    \n  zklab pause-client --owner /locks";

/// Commands for the lab's clients.
#[derive(Debug, Subcommand)]
pub enum RelayCommand {
    /// Close a client's connection instead of sending its request
    DropRequest(ClientFaultArgs),
    /// Apply a request, drop its response and close the connection
    DropResponse(ClientFaultArgs),
    /// Delay a client request, a response or a watch event
    Delay {
        /// Type of message to delay; later messages wait behind it
        #[arg(value_parser = ["request", "response", "event"])]
        message: String,
        /// Length of the delay
        #[arg(value_parser = duration)]
        duration: Duration,
        /// The selected messages.
        #[command(flatten)]
        args: ClientFaultArgs,
    },
    /// Disconnect clients, now or after a given response
    Disconnect(ClientFaultArgs),
    /// Expire a session, now or after a given response
    Expire(ClientFaultArgs),
    /// Pause a client's process until its session has expired
    PauseClient {
        /// End the session at once instead of at its timeout
        #[arg(long)]
        expire: bool,
        /// The selected clients.
        #[command(flatten)]
        args: ClientFaultArgs,
    },
    /// Send a client's next connection to a given server
    Route {
        /// The server, such as n2 or leader
        node: String,
        /// The selected clients.
        #[command(flatten)]
        args: ClientSelectionArgs,
    },
    /// Make servers reject clients as after a restore from backup
    Rewind(ClientSelectionArgs),
    /// List the request faults and how often each has fired
    #[command(hide = true)]
    Rules,
    /// List the client sessions and their ephemeral znodes
    Sessions,
    /// Print client requests and responses as they happen
    Trace(TraceArgs),
}

/// Selection of clients and occurrences, common to all client faults.
#[derive(Debug, Args)]
pub struct ClientSelectionArgs {
    /// Select this application; `clients` is every program that uses `zklab env`
    #[arg(long, value_name = "NAME")]
    pub app: Option<String>,
    /// Select this session
    #[arg(long, value_name = "ID", allow_negative_numbers = true)]
    pub session: Option<HexSessionId>,
    /// Select the session that owns this ephemeral znode, or holds the lock at this path
    #[arg(long, value_name = "PATH")]
    pub owner: Option<String>,
    /// Start at the Nth match
    #[arg(long, default_value_t = 1, value_name = "N")]
    pub nth: u32,
    /// Number of matches to hit, or `all` (default: 1; all for rewind)
    #[arg(long, value_name = "N")]
    pub times: Option<String>,
    /// Heal the fault this long after the command; for pause-client, the length of the pause
    #[arg(long = "for", value_parser = duration, value_name = "DURATION")]
    pub for_: Option<Duration>,
    /// Wait until the fault has fired and ended
    #[arg(long)]
    pub wait: bool,
    /// Timeout for --wait (exit code 3); the fault stays active
    #[arg(long, default_value = "60s", value_parser = zkd_proto::time::parse_wait, value_name = "DURATION")]
    pub timeout: Duration,
}

/// Arguments of the client faults that can select requests.
#[derive(Debug, Args)]
#[command(after_help = SELECTOR_HELP)]
pub struct ClientFaultArgs {
    /// Operation to match
    pub op: Option<String>,
    /// Path pattern to match
    pub path: Option<String>,
    /// Match only creates in this mode, such as ephemeral-sequential
    #[arg(long)]
    #[arg(hide_short_help = true)]
    pub mode: Option<String>,
    /// Match only requests that set a watch
    #[arg(long)]
    #[arg(hide_short_help = true)]
    pub watch: bool,
    /// Match only requests that set no watch
    #[arg(long, conflicts_with = "watch")]
    #[arg(hide_short_help = true)]
    pub no_watch: bool,
    /// Match only requests with an expected version
    #[arg(long)]
    #[arg(hide_short_help = true)]
    pub versioned: bool,
    /// Match only requests without an expected version
    #[arg(long, conflicts_with = "versioned")]
    #[arg(hide_short_help = true)]
    pub unversioned: bool,
    /// Match only responses without an error
    #[arg(long)]
    #[arg(hide_short_help = true)]
    pub successful: bool,
    /// Match only messages above this size
    #[arg(long, value_name = "BYTES")]
    #[arg(hide_short_help = true)]
    pub larger_than: Option<u64>,
    /// Select all clients. Without OP or PATH, expire and pause-client require --all, --app,
    /// --session or --owner
    #[arg(long)]
    pub all: bool,
    /// For disconnect, expire and pause-client with OP: act this long after the response
    #[arg(long, value_parser = duration, value_name = "DURATION")]
    #[arg(hide_short_help = true)]
    pub after: Option<Duration>,
    /// Reject the session's reconnections for this long, or `until-healed`. New sessions connect
    #[arg(long, value_parser = parse_outage, value_name = "DURATION")]
    pub outage: Option<Duration>,
    /// The selected clients and occurrences.
    #[command(flatten)]
    pub rule: ClientSelectionArgs,
}

/// Arguments of `zklab trace`.
#[derive(Debug, Args)]
pub struct TraceArgs {
    /// Show only this operation, such as create, read or write
    pub op: Option<String>,
    /// Show only paths that match this pattern
    pub path: Option<String>,
    /// Show only this application
    #[arg(long, value_name = "NAME")]
    pub app: Option<String>,
    /// Show only this session
    #[arg(long, value_name = "ID", allow_negative_numbers = true)]
    pub session: Option<HexSessionId>,
    /// Print the traffic so far and exit
    #[arg(long)]
    pub no_follow: bool,
}

fn parse_outage(text: &str) -> Result<Duration, String> {
    match text {
        "until-healed" => Ok(Duration::from_millis(ClientFault::UNTIL_HEALED_MS)),
        _ => duration(text),
    }
}
