//! Arguments of the commands that start, stop and inspect labs: `up`, `down` and `status`.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;

use super::value::{duration, parse_node_server};
use crate::ensemble::apps::AppRequest;
use crate::id::NodeId;
use crate::net::NetKind;
use crate::node::settings::{parse_setting, parse_variable};
use crate::supervisor::protocol::HexSeed;

/// Arguments of `zklab up`.
#[derive(Debug, Args)]
pub struct UpArgs {
    /// Name of the lab (default: the value of --lab)
    pub name: Option<String>,
    /// Number of voting servers
    #[arg(short, long, default_value_t = 5, value_name = "N")]
    #[arg(value_parser = clap::value_parser!(u8).range(1..=250))]
    pub nodes: u8,
    /// Number of observers, in addition to the voting servers
    #[arg(short, long, default_value_t = 0, value_name = "M")]
    #[arg(value_parser = clap::value_parser!(u8).range(0..=249))]
    pub observers: u8,
    /// Server to run: a zkd binary, `apache`, `apache:VERSION` or `apache:DIR` (default: the zkd
    /// next to zklab, or on the PATH)
    #[arg(long, value_name = "PATH")]
    pub server: Option<String>,
    /// Run a different server on one node, for a mixed ensemble: n3=apache (repeatable)
    #[arg(long, value_name = "NODE=PATH", value_parser = parse_node_server)]
    #[arg(hide_short_help = true)]
    pub version_of: Vec<(NodeId, String)>,
    /// The servers' tickTime
    #[arg(long, default_value = "2s", value_parser = duration, value_name = "DURATION")]
    #[arg(hide_short_help = true)]
    pub tick: Duration,
    /// Network type. With `tun` or `packet` (which does not need /dev/net/tun), each node has its
    /// own network namespace. With `proxy`, which needs no privilege, the lab carries the nodes'
    /// connections. With `loopback`, nodes connect directly and network faults are unavailable.
    /// `auto` picks the first of these that works (default: auto; proxy with --relay, --env or
    /// --jvm, so that the servers stay in the host's network)
    #[arg(long, value_name = "NET")]
    #[arg(hide_short_help = true)]
    pub net: Option<NetKind>,
    /// Forward consecutive ports on 127.0.0.1 to the nodes, starting at this one (default: the
    /// first free ports from 2181)
    #[arg(long, value_name = "PORT")]
    #[arg(value_parser = clap::value_parser!(u16).range(1..))]
    #[arg(hide_short_help = true)]
    pub publish: Option<u16>,
    /// Link profile: lan, wan3, lossy, or a TOML file
    #[arg(long, value_name = "PROFILE")]
    pub profile: Option<String>,
    /// Random seed for packet loss and jitter, and for disk faults such as `disk --bitflip`
    /// (default: random)
    #[arg(long, value_name = "SEED")]
    #[arg(hide_short_help = true)]
    pub seed: Option<HexSeed>,
    /// Do not decode traffic between servers; this disables `drop` and `hold`, and
    /// election timings come only from the servers
    #[arg(long)]
    #[arg(hide_short_help = true)]
    pub no_wire: bool,
    /// Data location: `tmpfs`, `disk`, or a directory, which `down` does not delete (default:
    /// tmpfs, or disk if /dev/shm is small)
    #[arg(long, value_name = "LOCATION")]
    pub data: Option<String>,
    /// Run your application in the lab: a shell command that gets ZK_HOSTS, its own address in
    /// ZKLAB_ADDR, and its own links to the servers and the other applications (repeatable)
    #[arg(long, value_name = "NAME=COMMAND", value_parser = AppRequest::parse)]
    pub app: Vec<AppRequest>,
    /// Restart an application this long after it exits on its own, as systemd or Kubernetes would
    #[arg(long, value_parser = duration, value_name = "DELAY")]
    #[arg(hide_short_help = true)]
    pub(crate) restart_apps: Option<Duration>,
    /// Start with the relay for request faults and `trace`, at addresses of its own that `env`,
    /// `exec` and --app use. Otherwise the first such command adds it for clients outside the lab
    #[arg(long)]
    #[arg(hide_short_help = true)]
    pub relay: bool,
    /// Start every node from a copy of this data: a server's dataDir, or its version-2 subdirectory
    #[arg(long, value_name = "DIR")]
    pub from: Option<PathBuf>,
    /// With --from: the server's dataLogDir, if it is separate
    #[arg(long, value_name = "DIR", requires = "from")]
    #[arg(hide_short_help = true)]
    pub from_logs: Option<PathBuf>,
    /// Add a setting to every server's zoo.cfg: --set jute.maxbuffer=4194304 (repeatable)
    #[arg(long, value_name = "KEY=VALUE", value_parser = parse_setting)]
    pub set: Vec<(String, String)>,
    /// Set an environment variable for every server (repeatable)
    #[arg(long, value_name = "NAME=VALUE", value_parser = parse_variable)]
    #[arg(hide_short_help = true)]
    pub env: Vec<(String, String)>,
    /// JVM options for Apache ZooKeeper, appended to SERVER_JVMFLAGS: --jvm -Xmx1g (repeatable)
    #[arg(long, value_name = "OPTIONS", allow_hyphen_values = true)]
    #[arg(hide_short_help = true)]
    pub jvm: Vec<String>,
    /// Intercept fsync calls from the start. Otherwise the first disk fault or power loss restarts
    /// the servers
    #[arg(long)]
    #[arg(hide_short_help = true)]
    pub disk_faults: bool,
    /// Also intercept writes, which enables `disk --full`; adds a few microseconds to each write
    #[arg(long)]
    #[arg(hide_short_help = true)]
    pub disk_writes: bool,
    /// Start the servers one at a time and print the election state after each
    #[arg(long)]
    #[arg(hide_short_help = true)]
    pub one_by_one: bool,
    /// Stay in the foreground and tear the lab down on Ctrl-C
    #[arg(long)]
    pub attach: bool,
    /// Tear the lab down when this process exits, even if it is killed: --owner $$
    #[arg(long, value_name = "PID")]
    #[arg(hide_short_help = true)]
    pub owner: Option<u32>,
    /// Startup timeout (default: 10s; 60s for Apache ZooKeeper)
    #[arg(long, value_parser = duration, value_name = "DURATION")]
    #[arg(hide_short_help = true)]
    pub timeout: Option<Duration>,
}

/// Arguments of `zklab down`.
#[derive(Debug, Args)]
pub struct DownArgs {
    /// Name of the lab (default: the value of --lab)
    pub name: Option<String>,
    /// Stop the servers gracefully and keep their data
    #[arg(long)]
    pub keep_data: bool,
    /// Tear down all labs
    #[arg(long, conflicts_with = "name")]
    pub all: bool,
    /// Succeed if the lab does not exist
    #[arg(long)]
    pub if_up: bool,
}

/// Arguments of `zklab status`.
#[derive(Debug, Args)]
pub struct StatusArgs {
    /// Refresh every second
    #[arg(long)]
    pub watch: bool,
    /// Also show fsync latency, memory, address and version
    #[arg(long)]
    pub wide: bool,
    /// Exit with status 3 unless a quorum is serving; checks by opening a session
    #[arg(long, conflicts_with = "watch")]
    pub check: bool,
}
