//! Arguments of `bench`.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use clap::builder::ArgPredicate;
use clap::{Args, ValueEnum};
use zklab_ensemble::fault::options::parse_millis;
use zklab_scenario::shell_join;

use crate::args::lab_options::{LabArgs, default_text};
use crate::args::value::{duration, parse_read_write_ratio};
use crate::output::text::format_count;

/// Arguments of `zklab bench`.
#[derive(Debug, Args)]
#[command(
    after_help = "Unless --servers is given, the benchmark starts its own labs, with data on \
        disk, and removes them afterwards.\n\n\
        Each round of a workload first warms the servers up until their throughput is stable (at \
        least 6 s for zkd and 30 s for other servers in the first round; at most 120 s), and \
        then measures for --for. The output shows how long each warm-up took.\n\n\
        Examples:\
        \n  zklab bench write --clients 32\
        \n  zklab bench mix --ratio 9:1 --against apache --rounds 3 --html mix.html\
        \n  zklab bench write --data tmpfs --slow-fsync 2ms --profile lan --against apache\
        \n  zklab bench election --against apache --rounds 3\
        \n  zklab bench read --servers 127.0.0.1:2181 --against 127.0.0.1:2182"
)]
#[command(mut_arg("nodes", |option| option.value_parser(clap::value_parser!(u8).range(1..=25))))]
#[command(mut_arg(
    "nodes",
    default_text("3; 5 for election; 1 for tree; 1, 3 and 5 for start")
))]
#[command(
    mut_arg("tick", default_text("2s")),
    mut_arg("net", default_text("loopback"))
)]
#[command(mut_arg("data", |option| option.default_value("disk")))]
#[command(mut_arg(
    "data",
    default_text("disk; a second server uses the subdirectory `against`")
))]
pub struct BenchArgs {
    #[command(flatten)]
    pub(crate) lab: LabArgs,
    /// The benchmark to run
    #[arg(default_value = "write")]
    pub mode: BenchMode,
    /// Number of clients, each with its own session
    #[arg(short, long, default_value_t = 32, value_name = "N")]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=200_000))]
    pub clients: u32,
    /// Pipeline depth: requests that each client keeps in flight
    #[arg(short, long, default_value_t = 1, value_name = "N")]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub depth: u32,
    /// Size of each znode's data
    #[arg(short, long, default_value_t = 100, value_name = "BYTES")]
    #[arg(value_parser = clap::value_parser!(u32).range(0..=1_000_000))]
    pub size: u32,
    /// Number of znodes (default: 1000; 100000 for children; 1000000 for tree and catch-up)
    #[arg(short, long, value_name = "N")]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=10_000_000))]
    pub keys: Option<u32>,
    /// For `mix`: ratio of reads to writes
    #[arg(long, default_value = "9:1", value_parser = parse_read_write_ratio, value_name = "R:W")]
    pub ratio: (u32, u32),
    /// For `multi`: writes per multi
    #[arg(long, default_value_t = 10, value_name = "N")]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=1000))]
    pub parts: u32,
    /// Send at this fixed rate, in operations per second (open loop); latency is measured from the
    /// scheduled send time. If the benchmark starts Apache ZooKeeper, its first automatic warm-up
    /// runs twice: at full load, and then at this rate
    #[arg(long, value_name = "N")]
    #[arg(value_parser = clap::value_parser!(u32).range(1..))]
    pub rate: Option<u32>,
    /// Measurement time per round
    #[arg(long = "for", default_value = "5s", value_parser = duration, value_name = "DURATION")]
    pub for_: Duration,
    /// Multiply the automatic warm-up by this factor, to check that it was long enough
    // `None` means that `--warm-up` was given. This must be declared before `warm_up`, whose
    // default value would otherwise count as present.
    #[arg(
        long,
        default_value = "1",
        value_name = "N",
        conflicts_with = "warm_up"
    )]
    #[arg(default_value_if("warm_up", ArgPredicate::IsPresent, None))]
    #[arg(value_parser = clap::value_parser!(u8).range(1..=10))]
    pub warm_up_factor: Option<u8>,
    /// Fixed warm-up before each round (default: until throughput is stable; 1s for idle and tree)
    #[arg(long, default_value = "1s", value_parser = duration, value_name = "DURATION")]
    #[arg(hide_default_value = true)]
    pub warm_up: Duration,
    /// Requested session timeout; idle sessions send a heartbeat every third of it
    #[arg(long, default_value = "30s", value_parser = duration, value_name = "DURATION")]
    pub session_timeout: Duration,
    /// For `election`: leader kills per round, first without load and then under load
    #[arg(long, default_value_t = 10, value_name = "N")]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=1000))]
    pub kills: u32,
    /// For `catch-up`: number of writes that the follower misses
    #[arg(long, default_value_t = 50_000, value_name = "N")]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=10_000_000))]
    pub behind: u32,
    /// Run background clients on every server, and report their latency and late heartbeats
    #[arg(long)]
    pub bystanders: bool,
    /// Also measure a baseline of processes that only relay and fsync, and report each
    /// result relative to it
    #[arg(long)]
    pub floor: bool,
    /// Add this time to every fsync. With `--data tmpfs`, each server then has a disk of its own
    #[arg(long, value_parser = parse_millis, value_name = "DURATION")]
    #[arg(conflicts_with_all = ["servers", "floor"])]
    pub slow_fsync: Option<u64>,
    /// Client I/O threads per server (nio.numSelectorThreads); for zkd, also report lock contention
    #[arg(long, value_name = "THREADS", conflicts_with = "servers")]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=64))]
    pub connections_on: Option<u32>,
    /// Number of rounds; with --against, the two servers alternate in each round
    #[arg(short, long, default_value_t = 1, value_name = "N")]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=1000))]
    pub rounds: u32,
    /// Compare with a second server, given as for --server or --servers
    #[arg(long, value_name = "PATH|HOST:PORT,…")]
    pub against: Option<String>,
    /// Benchmark servers that are already running; their CPU time and memory are not reported
    #[arg(long, value_delimiter = ',', value_name = "HOST:PORT")]
    #[arg(conflicts_with_all = ["server", "nodes", "data"])]
    pub servers: Vec<SocketAddr>,
    /// Write an HTML report with charts
    #[arg(long, value_name = "FILE")]
    pub html: Option<PathBuf>,
    /// Write the charts as SVG files into this directory
    #[arg(long, value_name = "DIR")]
    pub svg: Option<PathBuf>,
}

impl BenchArgs {
    /// Returns the number of znodes: `--keys`, or the default of the benchmark.
    #[must_use]
    pub fn keys(&self) -> u32 {
        self.keys.unwrap_or(match self.mode {
            BenchMode::Tree | BenchMode::CatchUp => 1_000_000,
            BenchMode::Children => 100_000,
            _ => 1000,
        })
    }

    /// Returns the number of servers per ensemble: `--nodes`, or the default of the benchmark.
    #[must_use]
    pub(crate) fn ensemble_size(&self) -> u8 {
        self.lab.nodes.unwrap_or(match self.mode {
            BenchMode::Election => 5,
            BenchMode::Tree => 1,
            _ => 3,
        })
    }

    /// Returns the number of measured servers: those of `--servers`, or else the ensemble size.
    #[must_use]
    pub(crate) fn server_count(&self) -> usize {
        match self.servers.len() {
            0 => usize::from(self.ensemble_size()),
            given => given,
        }
    }

    /// Returns a one-line description of the benchmark.
    #[must_use]
    pub fn describe(&self) -> String {
        let servers = match self.server_count() {
            1 => "1 server".to_owned(),
            more => format!("{more} servers"),
        };
        let mut options = self.lab.arguments(&["--nodes", "--server", "--data"]);
        if let Some(ms) = self.slow_fsync {
            options.extend(["--slow-fsync".into(), format!("{ms}ms").into()]);
        }
        let options = shell_join(&options);
        let servers = match options.as_str() {
            "" => servers,
            options => format!("{servers} ({options})"),
        };
        let size = self.size;
        let kills = self.kills;
        let keys = format_count(self.keys().into());
        let clients = format_count(self.clients.into());

        let what = match self.mode {
            BenchMode::Read => "reads".to_owned(),
            BenchMode::Write => "writes".to_owned(),
            BenchMode::Create => "creates".to_owned(),
            BenchMode::Mix => format!("reads and writes {}:{}", self.ratio.0, self.ratio.1),
            BenchMode::Multi => format!("multis of {} writes", self.parts),
            BenchMode::Children => format!("getChildren of {keys} children"),
            BenchMode::Idle => {
                return format!("heartbeats of {clients} idle sessions, {servers}");
            }
            BenchMode::Watch => {
                return format!("one znode watched by {clients} clients, {servers}");
            }
            BenchMode::Churn => "short-lived sessions".to_owned(),
            BenchMode::Floor => {
                return format!("baseline for {servers}: sequential requests of {size} B");
            }
            BenchMode::Start => return "ensemble startup".to_owned(),
            BenchMode::Election => {
                return format!(
                    "leader failover with {servers}: {kills} kills without load and {kills} while \
                     {clients} clients write"
                );
            }
            BenchMode::Tree => return format!("{keys} znodes of {size} B, {servers}"),
            BenchMode::CatchUp => {
                return format!("follower catch-up with {keys} znodes of {size} B, {servers}");
            }
        };

        let rate = match self.rate.filter(|_| self.mode != BenchMode::Churn) {
            Some(rate) => format!("fixed rate of {rate} ops/s"),
            None => format!("depth {}", self.depth),
        };
        format!("{what} of {size} B, {clients} clients, {rate}, {servers}")
    }
}

/// Benchmark that `zklab bench` runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum BenchMode {
    /// getData requests
    Read,
    /// setData requests
    Write,
    /// create requests
    Create,
    /// getData and setData requests, in the proportion of --ratio
    Mix,
    /// multi requests that contain several writes
    Multi,
    /// getChildren requests on a znode with many children
    Children,
    /// Idle sessions that only send heartbeats
    Idle,
    /// Watch notifications: every client watches one znode, which changes repeatedly
    Watch,
    /// Short-lived sessions: connect, create an ephemeral znode, close
    Churn,
    /// Startup: time to the first write, and idle memory
    Start,
    /// Failover: time from killing the leader to the next acknowledged write
    Election,
    /// A large data tree: memory, restart time after SIGKILL, and latency during snapshots
    Tree,
    /// Resynchronization of a follower that is far behind or has lost its data
    CatchUp,
    /// Baseline without a server: processes that only relay and fsync sequential requests
    Floor,
}

impl BenchMode {
    /// Returns true if the benchmark starts and kills servers itself.
    #[must_use]
    pub(crate) fn needs_labs(self) -> bool {
        matches!(
            self,
            Self::Start | Self::Election | Self::Tree | Self::CatchUp
        )
    }
}

#[cfg(test)]
mod tests {
    use clap::{Command, FromArgMatches as _};

    use super::*;

    #[test]
    fn an_explicit_warm_up_turns_the_automatic_one_off() {
        let factor = |line: &str| {
            let command = BenchArgs::augment_args(Command::new("bench"));
            let matches = command.try_get_matches_from(line.split(' ')).ok()?;
            Some(BenchArgs::from_arg_matches(&matches).ok()?.warm_up_factor)
        };
        assert_eq!(factor("bench"), Some(Some(1)));
        assert_eq!(factor("bench --warm-up-factor 2"), Some(Some(2)));
        assert_eq!(factor("bench --warm-up 1s"), Some(None));
        assert_eq!(factor("bench --warm-up 1s --warm-up-factor 2"), None);
    }
}
