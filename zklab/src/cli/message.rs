//! Arguments of the commands that drop or delay messages between servers.

use std::time::Duration;

use clap::Args;
use zklab_base::event::HexZxid;

use super::value::{duration, zxid};

/// Arguments of `zklab drop` and `zklab hold`.
#[derive(Debug, Args)]
#[command(
    after_help = "A single message cannot be removed from a TCP stream, so this fault \
    blocks one direction of the connection from the message's first byte onward. The receiver \
    sees an open connection that delivers nothing more, not even a close. The other direction \
    and other connections are not affected. After `zklab heal ID`, held data arrives in order; a \
    connection with a dropped message is reset instead.\n\n\
    Roles are resolved when the command runs. Messages are counted from then on, separately for \
    each link.\n\n\
    Examples:\
    \n  zklab hold ACKEPOCH --from n2\
    \n  zklab drop PROPOSAL --from leader --to n3 --nth 3\
    \n  zklab drop VOTE --to n1 --count 4 --for 2s"
)]
pub struct MessageFaultArgs {
    /// Message type: FOLLOWERINFO OBSERVERINFO LEADERINFO ACKEPOCH DIFF TRUNC SNAP NEWLEADER
    /// UPTODATE PROPOSAL ACK COMMIT COMMITANDACTIVATE INFORM INFORMANDACTIVATE REQUEST SYNC PING
    /// REVALIDATE, or VOTE
    #[arg(value_name = "MSG")]
    pub message: String,
    /// Match only messages from these nodes or roles
    #[arg(long, value_delimiter = ',', value_name = "NODES")]
    pub from: Vec<String>,
    /// Match only messages to these nodes or roles
    #[arg(long, value_delimiter = ',', value_name = "NODES")]
    pub to: Vec<String>,
    /// Start at the Nth matching message on each link
    #[arg(long, default_value_t = 1, value_name = "N")]
    #[arg(value_parser = clap::value_parser!(u32).range(1..))]
    pub nth: u32,
    /// Total number of messages to intercept; each blocks its connection
    #[arg(long, default_value_t = 1, value_name = "N")]
    #[arg(value_parser = clap::value_parser!(u32).range(1..))]
    pub count: u32,
    /// Match only messages with this zxid, such as 0x100000003
    #[arg(long, value_parser = zxid, value_name = "ZXID")]
    pub zxid: Option<HexZxid>,
    /// Heal the fault this long after the command
    #[arg(long = "for", value_parser = duration, value_name = "DURATION")]
    pub for_: Option<Duration>,
    /// Wait until all messages are intercepted; with --for, until the fault is healed and every
    /// voter is serving
    #[arg(long)]
    pub wait: bool,
    /// Timeout for --wait (exit code 3); the fault stays active
    #[arg(long, default_value = "60s", value_parser = zkd_proto::time::parse_wait, value_name = "DURATION")]
    pub timeout: Duration,
}
