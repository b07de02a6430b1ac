//! The list of all commands. Their arguments are in their features' directories, and `dispatch`
//! runs them.

pub(crate) mod complete;
mod dispatch;
#[cfg(test)]
mod grammar_tests;
pub(crate) mod help;
pub(crate) mod import;
pub(crate) mod parse;

use clap::{Args, Parser, Subcommand, ValueEnum};
use clap_complete::Shell;
use zklab_ensemble::fault::command::FaultCommand;

pub use self::dispatch::main;
use self::help::command_with_grouped_help;
use crate::bench::args::BenchArgs;
use crate::client::args::CliArgs;
use crate::client::args::load::LoadArgs;
use crate::fault::kill_leader::args::KillLeaderArgs;
use crate::fault::relay::args::RelayCommand;
use crate::lab::args::digest::DigestArgs;
use crate::lab::args::exec::ExecArgs;
use crate::lab::args::observe::{EnvArgs, EventsArgs, LogsArgs, WaitArgs};
use crate::lab::args::pcap::PcapArgs;
use crate::lab::args::{DownArgs, StatusArgs, UpArgs};
use crate::report::args::ReportArgs;
use crate::run::args::RunArgs;
use crate::run::args::chaos::{ChaosArgs, ReplayArgs, ScenarioCommand, ShrinkArgs};
use crate::run::args::check::CheckArgs;
use crate::run::args::export::ExportCommand;
use crate::test::args::TestArgs;
use crate::watch::args::WatchArgs;

/// Run ZooKeeper ensembles on one host, inject faults and check consistency
#[derive(Debug, Parser)]
#[command(
    name = "zklab",
    version = concat!(env!("CARGO_PKG_VERSION"), env!("VERSION_COMMIT")),
    max_term_width = 100,
    arg_required_else_help = true
)]
#[command(after_help = "Exit codes:\
        \n  0 success               4 inconclusive         7 your command failed\
        \n  1 server bug            5 environment problem  130 interrupted\
        \n  2 usage error           6 a server exited unexpectedly\
        \n  3 expectation not met")]
pub struct Cli {
    /// Options that apply to every command.
    #[command(flatten)]
    pub global: GlobalArgs,
    /// The command to run.
    #[command(subcommand)]
    pub command: Command,
}

/// Options that apply to every command.
#[derive(Debug, Clone, Args)]
pub struct GlobalArgs {
    /// Name of the lab to use
    #[arg(
        short = 'L',
        long,
        global = true,
        help_heading = "Global options",
        value_name = "NAME",
        env = "ZKLAB_LAB"
    )]
    #[arg(default_value = "default")]
    pub lab: String,
    /// Print JSON (one object per line for streams)
    #[arg(long, global = true, help_heading = "Global options")]
    pub json: bool,
    /// Print only errors
    #[arg(short, long, global = true, help_heading = "Global options")]
    pub quiet: bool,
    /// Print more details, and log progress to stderr
    #[arg(short, long, global = true, help_heading = "Global options")]
    pub verbose: bool,
    /// When to use color
    #[arg(
        long,
        global = true,
        help_heading = "Global options",
        value_name = "WHEN",
        default_value = "auto",
        hide_possible_values = true
    )]
    pub color: Color,
    /// Do not show a progress indicator on stderr
    #[arg(long, global = true, help_heading = "Global options")]
    pub no_progress: bool,
}

/// Value of `--color`: when to use color.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Color {
    /// Only if the output is a terminal
    Auto,
    /// Even if the output is redirected
    Always,
    /// Never use color
    Never,
}

/// Subcommand of `zklab`.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Run a short demo: election, leader failure and recovery
    Demo,
    /// Start a lab and wait until its ensemble is serving
    Up(UpArgs),
    /// Stop a lab and delete its data
    Down(DownArgs),
    /// List the running labs
    Ls,
    /// Show the state of every node
    #[command(visible_alias = "ps")]
    Status(StatusArgs),
    /// Wait until a quorum serves, or the given nodes have caught up
    Wait(WaitArgs),
    /// Kill the leader and time each phase of the failover
    KillLeader(KillLeaderArgs),
    /// Compare the data trees of all nodes at the same zxid
    Digest(DigestArgs),
    /// Print the server logs
    Logs(LogsArgs),
    /// Print the lab's events: elections, faults, state changes
    Events(EventsArgs),
    /// Run a command of zkCli, or open its shell: zklab cli ls /
    #[command(override_usage = "zklab cli [OPTIONS] [NODE] <COMMAND> …")]
    Cli(CliArgs),
    /// The commands that inject and heal faults.
    #[command(flatten)]
    Fault(FaultCommand),
    /// The commands for client traffic.
    #[command(flatten)]
    Relay(RelayCommand),
    /// Capture packets for Wireshark or tcpdump
    Pcap(PcapArgs),
    /// Run a program that uses a node's links
    Exec(ExecArgs),
    /// Run a workload and record its history
    Load(LoadArgs),
    /// Run scenarios: inject faults under load and check consistency
    Run(RunArgs),
    /// Run your own tests under faults: zklab test -- pytest
    Test(TestArgs),
    /// Benchmark a server, or compare two
    Bench(BenchArgs),
    /// Search for bugs in elections, synchronization and restarts
    Chaos(ChaosArgs),
    /// Repeat a recorded run
    Replay(ReplayArgs),
    /// Minimize a failing run: its faults, nodes and workload
    Shrink(ShrinkArgs),
    /// Create, validate and list scenarios
    Scenario {
        /// The subcommand to run.
        #[command(subcommand)]
        command: ScenarioCommand,
    },
    /// Export a scenario for Kubernetes (Chaos Mesh)
    Export {
        /// The export format.
        #[command(subcommand)]
        command: ExportCommand,
    },
    /// Check a recorded history for consistency violations
    Check(CheckArgs),
    /// Print the account of a lab or a run; write or compare reports
    Report(ReportArgs),
    /// Watch a lab live and inject faults from the keyboard
    Watch(WatchArgs),
    /// Print ZK_HOSTS for other programs: eval "$(zklab env)"
    Env(EnvArgs),
    /// Check which features work on this host, and suggest fixes
    Doctor,
    /// Print shell completions: eval "$(zklab completions bash)"
    Completions {
        /// The shell to generate completions for
        shell: Shell,
    },
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    #[test]
    fn the_command_line_is_consistent() {
        command_with_grouped_help().debug_assert();
        crate::client::args::ClientCli::command().debug_assert();
    }

    #[test]
    fn options_accept_the_grammar_of_zkd() {
        for args in [
            ["zklab", "wait", "--timeout", "5"],
            ["zklab", "wait", "--timeout", "1h"],
            ["zklab", "events", "--since", "1 hour ago"],
            ["zklab", "digest", "--at", "0x1a"],
            ["zklab", "throttle", "leader", "64kbit"],
        ] {
            let parsed = command_with_grouped_help().try_get_matches_from(args);
            assert!(parsed.is_ok(), "{args:?}");
        }
    }
}
