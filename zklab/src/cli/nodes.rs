//! Arguments of the commands that act on nodes: process, disk and clock faults, and membership
//! changes.

use std::path::PathBuf;
use std::time::Duration;

use clap::{ArgGroup, Args};
use zklab_ensemble::clock_skew::parse_jump;
use zklab_ensemble::disk::damage::{DamageKind, DataFile, FileDamage};
use zklab_ensemble::supervisor::protocol::FailureMode;

use super::value::duration;

/// Arguments of `zklab kill-leader`.
#[derive(Debug, Args)]
pub struct KillLeaderArgs {
    /// Kill your application's leader instead: the application that owns this ephemeral znode, or
    /// the first child of this lock. --budget then limits the time until another takes over, and
    /// --timeout is added to the session timeout. `--as host` is only for servers
    #[arg(long, value_name = "PATH")]
    pub(crate) owner: Option<String>,
    /// Number of kills; with 2 or more, each killed node is restarted
    #[arg(long, default_value_t = 1, value_name = "N")]
    #[arg(value_parser = clap::value_parser!(u32).range(1..))]
    pub times: u32,
    /// Time between a recovery and the next kill
    #[arg(long, default_value = "0s", value_parser = duration, value_name = "DURATION")]
    pub every: Duration,
    /// Restart the killed node as soon as there is a new leader
    #[arg(long)]
    pub restart: bool,
    /// Restart the killed node after this time
    #[arg(long, value_parser = duration, value_name = "DURATION")]
    pub restart_after: Option<Duration>,
    /// Simulate the failure of a `process` or a `host`; with `host`, links are cut first, so peers
    /// get no TCP reset
    #[arg(long = "as", default_value = "process", value_parser = parse_failure_mode, value_name = "WHAT")]
    pub as_: FailureMode,
    /// Exit with status 3 if writes are unavailable for longer than this
    #[arg(long, value_parser = duration, value_name = "DURATION")]
    pub budget: Option<Duration>,
    /// Give up if no write is acknowledged for this long
    #[arg(long, default_value = "30s", value_parser = zkd_proto::time::parse_wait, value_name = "DURATION")]
    pub timeout: Duration,
    /// Write the lab's HTML report, which plays the last of these elections in slow motion
    #[arg(long, value_name = "FILE")]
    pub(crate) html: Option<PathBuf>,
}

/// Arguments of `zklab add`.
#[derive(Debug, Args)]
#[command(
    after_help = "The node joins through dynamic reconfiguration while the ensemble keeps \
    serving. If the lab has reconfigEnabled=false or runs your own server binary, adding a voter \
    restarts the other nodes one at a time, the leader last."
)]
pub struct AddArgs {
    /// Add an observer instead of a voter
    #[arg(long)]
    pub observer: bool,
    /// Server to run: a zkd binary, `apache`, `apache:VERSION` or `apache:DIR` (default: the same
    /// as the first node)
    #[arg(long, value_name = "PATH")]
    pub server: Option<String>,
    /// Remove the node again if it is not serving within this time
    #[arg(long, default_value = "30s", value_parser = zkd_proto::time::parse_wait, value_name = "DURATION")]
    pub timeout: Duration,
}

/// Arguments of `zklab rm`.
#[derive(Debug, Args)]
#[command(
    after_help = "Removes the node's process, network, forwarded port and data. The \
    ensemble is reconfigured as for `zklab add`; a leader transfers leadership first. The \
    command is rejected (exit code 2) if the ensemble would lose quorum."
)]
pub struct RmArgs {
    /// The node to remove: n3, or a role that selects one node, such as leader
    #[arg(value_name = "NODE")]
    pub node: String,
}

/// Selection of the nodes that a command acts on.
#[derive(Debug, Args)]
pub struct NodesArgs {
    /// Nodes (n1 n2 …) or roles: leader, followers, observers, minority, majority, any,
    /// any-follower, not-leader, all
    #[arg(required_unless_present = "owner", value_name = "NODE")]
    pub nodes: Vec<String>,
    /// Select the application that owns this ephemeral znode, or the first child of this lock
    #[arg(long, value_name = "PATH")]
    pub(crate) owner: Option<String>,
}

/// Arguments of `zklab kill`.
#[derive(Debug, Args)]
pub struct KillArgs {
    /// The nodes to kill.
    #[command(flatten)]
    pub nodes: NodesArgs,
    /// Signal to send
    #[arg(long, default_value = "KILL", value_name = "NAME")]
    pub signal: String,
    /// Simulate the failure of a `process` or a `host`; with `host`, links are cut first, so peers
    /// get no TCP reset
    #[arg(long = "as", default_value = "process", value_parser = parse_failure_mode, value_name = "WHAT")]
    pub as_: FailureMode,
    /// Restart the nodes after this time
    #[arg(long, visible_alias = "for", value_parser = duration, value_name = "DURATION")]
    pub restart_after: Option<Duration>,
    /// Simulate power loss: discard data that was not fsynced
    #[arg(long)]
    pub lose_unsynced: bool,
    /// With --lose-unsynced: simulate a torn write by keeping a random prefix of the transaction
    /// log's unsynced data
    #[arg(long, requires = "lose_unsynced")]
    pub torn: bool,
    /// Wait until the nodes have restarted and are serving
    #[arg(long, requires = "restart_after")]
    pub wait: bool,
}

/// Heading of the options of `zklab disk` that change files.
const DAMAGE_HEADING: &str = "Damage to a node that is down";

/// Arguments of `zklab disk`.
#[derive(Debug, Args)]
#[command(group = ArgGroup::new("instant").conflicts_with_all(["slow_fsync", "fail_fsync", "full", "for_"]))]
#[command(mut_arg("owner", |arg| arg.hide(true)))]
pub struct DiskArgs {
    /// The nodes whose disks are affected.
    #[command(flatten)]
    pub nodes: NodesArgs,
    /// Add this delay to every fsync
    #[arg(long, value_parser = duration, value_name = "DURATION")]
    pub slow_fsync: Option<Duration>,
    /// Make fsync fail with this error
    #[arg(long, value_parser = ["eio"], value_name = "ERROR")]
    pub fail_fsync: Option<String>,
    /// Simulate a full disk
    #[arg(long)]
    pub full: bool,
    /// Make all written data durable, as Linux does after 35 s
    #[arg(long, group = "instant")]
    pub(crate) write_back: bool,
    /// With --fail-fsync: fail only every Nth fsync
    #[arg(long, default_value_t = 1, value_name = "N", requires = "fail_fsync")]
    #[arg(value_parser = clap::value_parser!(u64).range(1..))]
    pub every: u64,
    /// Heal the fault after this time
    #[arg(long = "for", value_parser = duration, value_name = "DURATION")]
    pub for_: Option<Duration>,
    /// Flip one bit in a file of this kind. The options below take the same kinds
    #[arg(long, value_name = "FILE", value_parser = DataFile::ALL.map(DataFile::name))]
    #[arg(group = "instant", help_heading = DAMAGE_HEADING)]
    pub bitflip: Option<String>,
    /// Fill one block of 4 KiB with zeros
    #[arg(long, value_name = "FILE", value_parser = DataFile::ALL.map(DataFile::name))]
    #[arg(group = "instant", help_heading = DAMAGE_HEADING, hide_possible_values = true)]
    pub(crate) zero_block: Option<String>,
    /// Cut off the end of the file
    #[arg(long, value_name = "FILE", value_parser = DataFile::ALL.map(DataFile::name))]
    #[arg(group = "instant", help_heading = DAMAGE_HEADING, hide_possible_values = true)]
    pub(crate) truncate: Option<String>,
    /// Delete the file
    #[arg(long, value_name = "FILE", value_parser = DataFile::ALL.map(DataFile::name))]
    #[arg(group = "instant", help_heading = DAMAGE_HEADING, hide_possible_values = true)]
    pub(crate) remove: Option<String>,
    /// Replace the file by an earlier version of it
    #[arg(long, value_name = "FILE", value_parser = DataFile::ALL.map(DataFile::name))]
    #[arg(group = "instant", help_heading = DAMAGE_HEADING, hide_possible_values = true)]
    pub(crate) older_copy: Option<String>,
    /// Make reads of one block fail with EIO, until the server overwrites it
    #[arg(long, value_name = "FILE", value_parser = DataFile::ALL.map(DataFile::name))]
    #[arg(group = "instant", help_heading = DAMAGE_HEADING, hide_possible_values = true)]
    pub(crate) unreadable: Option<String>,
    /// Delete everything in the data directory except myid
    #[arg(long, group = "instant", help_heading = DAMAGE_HEADING)]
    pub(crate) wipe: bool,
}

impl DiskArgs {
    /// Returns the damage to one file that the options select, if any.
    pub(crate) fn file_damage(&self) -> Option<FileDamage> {
        DamageKind::ALL.into_iter().find_map(|kind| {
            let name = match kind {
                DamageKind::Bitflip => &self.bitflip,
                DamageKind::ZeroBlock => &self.zero_block,
                DamageKind::Truncate => &self.truncate,
                DamageKind::Remove => &self.remove,
                DamageKind::OlderCopy => &self.older_copy,
                DamageKind::Unreadable => &self.unreadable,
            };
            let file = DataFile::from_name(name.as_deref()?)?;
            Some(FileDamage { kind, file })
        })
    }
}

/// Arguments of `zklab clock`.
#[derive(Debug, Args)]
#[command(
    after_help = "Changes only the wall clock that the server process sees; this works for zkd \
        and for a JVM. The monotonic clock, which drives sessions and timeouts, is not affected. \
        The skew survives a restart of the node, until `zklab heal clock`.\n\n\
        Example: zklab clock leader --jump +1h --for 10s"
)]
#[command(mut_arg("owner", |arg| arg.hide(true)))]
pub struct ClockArgs {
    /// The nodes whose clocks are affected.
    #[command(flatten)]
    pub nodes: NodesArgs,
    /// Move the clock forward or back: 1h, -30s
    #[arg(long, value_parser = parse_jump, value_name = "DURATION", allow_hyphen_values = true)]
    pub jump: Option<i64>,
    /// Run the clock at this multiple of real time
    #[arg(long, value_name = "N")]
    pub rate: Option<f64>,
    /// Stop the clock
    #[arg(long, conflicts_with = "rate")]
    pub freeze: bool,
    /// Restore the correct time
    #[arg(long, conflicts_with_all = ["jump", "rate", "freeze", "for_"])]
    pub reset: bool,
    /// Heal the fault after this time
    #[arg(long = "for", value_parser = duration, value_name = "DURATION")]
    pub for_: Option<Duration>,
}

/// Arguments of `zklab stop`.
#[derive(Debug, Args)]
pub struct StopArgs {
    /// The nodes to stop.
    #[command(flatten)]
    pub nodes: NodesArgs,
    /// Restart the nodes after this time
    #[arg(long = "for", value_parser = duration, value_name = "DURATION")]
    pub for_: Option<Duration>,
    /// Wait until the nodes have restarted and are serving
    #[arg(long, requires = "for_")]
    pub wait: bool,
}

/// Arguments of `zklab restart`.
#[derive(Debug, Args)]
pub struct RestartArgs {
    /// The nodes to restart.
    #[command(flatten)]
    pub nodes: NodesArgs,
    /// Restart one node at a time, the leader last, and measure how long writes pause
    #[arg(long)]
    pub rolling: bool,
    /// Use SIGKILL instead of SIGTERM
    #[arg(long)]
    pub hard: bool,
    /// Switch to this server, as for `up --server`. `upgrade` is the lab's --upgrade-to, and
    /// `original` the server that each node started with
    #[arg(long, value_name = "SERVER")]
    pub server: Option<String>,
    /// Change a setting in each node's zoo.cfg, in that node's turn (repeatable)
    #[arg(long, value_name = "KEY=VALUE")]
    pub(crate) set: Vec<String>,
    /// Return a setting to the servers' default (repeatable)
    #[arg(long, value_name = "KEY")]
    pub(crate) unset: Vec<String>,
}

/// Arguments of `zklab pause`.
#[derive(Debug, Args)]
pub struct PauseArgs {
    /// The nodes to pause.
    #[command(flatten)]
    pub nodes: NodesArgs,
    /// Resume the nodes after this time
    #[arg(long = "for", value_parser = duration, value_name = "DURATION")]
    pub for_: Option<Duration>,
    /// Wait until the nodes have resumed and are serving
    #[arg(long, requires = "for_")]
    pub wait: bool,
}

/// Parses `process` or `host`.
fn parse_failure_mode(text: &str) -> Result<FailureMode, String> {
    match text {
        "process" => Ok(FailureMode::Process),
        "host" => Ok(FailureMode::Host),
        _ => Err(format!("expected process or host, got {text:?}")),
    }
}
