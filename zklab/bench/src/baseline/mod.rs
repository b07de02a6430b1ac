//! Benchmark baseline (`zklab bench floor`): processes that only relay and fsync what a request
//! needs, driven by the same load generator as the servers.
//!
//! A slow baseline would flatter every comparison, so there are several implementations
//! ([`RELAY_MODES`]) and the fastest is used.

mod connection;
mod log;
mod relay;

use std::io::{BufRead as _, BufReader};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use serde::{Deserialize, Serialize};
use zklab_base::error::{ErrorContext as _, LabError};

use self::log::DurabilityMode;
pub use self::relay::relay;
use crate::{BenchPlan, Workload};

/// First command-line argument that makes this program run as a [`relay()`].
pub const RELAY_SUBCOMMAND: &str = "__relay";

/// Encoded sizes in bytes of a `Stat`, and of a benchmark znode's name with its length prefix.
const STAT_BYTES: usize = 68;
const CHILD_NAME_BYTES: usize = 12;

/// One relay implementation: a way to write durably, combined with a way to wait.
#[derive(Clone, Copy, Debug)]
pub struct RelayMode {
    /// Human-readable name.
    pub name: &'static str,
    durable: DurabilityMode,
    wait_mode: WaitMode,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum WaitMode {
    /// One thread blocks on the sockets or on the disk.
    Asleep,
    /// One thread busy-polls the sockets and yields between polls.
    Spinning,
    /// A second thread waits for the disk.
    Divided,
}

/// All relay modes. For reads, only the first two behave differently.
pub(crate) const RELAY_MODES: [RelayMode; 7] = [
    RelayMode::new("fdatasync", DurabilityMode::Sync, WaitMode::Asleep),
    RelayMode::new(
        "fdatasync, spinning",
        DurabilityMode::Sync,
        WaitMode::Spinning,
    ),
    RelayMode::new(
        "fdatasync, two threads",
        DurabilityMode::Sync,
        WaitMode::Divided,
    ),
    RelayMode::new("O_DSYNC", DurabilityMode::Through, WaitMode::Asleep),
    RelayMode::new("O_DIRECT", DurabilityMode::Direct, WaitMode::Asleep),
    RelayMode::new(
        "O_DIRECT, spinning",
        DurabilityMode::Direct,
        WaitMode::Spinning,
    ),
    RelayMode::new(
        "O_DIRECT, two threads",
        DurabilityMode::Direct,
        WaitMode::Divided,
    ),
];

impl RelayMode {
    const fn new(name: &'static str, durable: DurabilityMode, wait_mode: WaitMode) -> Self {
        Self {
            name,
            durable,
            wait_mode,
        }
    }

    /// Returns the modes that make a difference for `work` and that the file system of `dir`
    /// supports.
    #[must_use]
    pub fn applicable_modes(work: Workload, dir: &Path) -> Vec<Self> {
        let strategies = match work {
            Workload::Read | Workload::Children => &RELAY_MODES[..2],
            _ => &RELAY_MODES,
        };
        let has_direct = log::create_unlinked(dir, DurabilityMode::Direct).is_ok();
        let is_allowed = |way: &Self| has_direct || way.durable != DurabilityMode::Direct;
        strategies.iter().copied().filter(is_allowed).collect()
    }
}

/// Configuration that a relay process receives at startup.
#[derive(Debug, Serialize, Deserialize)]
struct RelayConfig {
    durable: DurabilityMode,
    waits: WaitMode,
    dir: PathBuf,
    /// Address of the leader, or `None` if this relay is the leader.
    leader: Option<SocketAddr>,
    followers: usize,
    /// Size in bytes of a read response, excluding its header.
    read_bytes: usize,
}

/// Relay processes that replace the servers of an ensemble. They exit when this value is dropped or
/// this process exits.
#[derive(Debug, Default)]
pub struct Relays {
    /// Client addresses of the relays, the leader first.
    pub servers: Vec<SocketAddr>,
    children: Vec<Child>,
}

impl Relays {
    /// Starts `count` relays for the workload of `plan`, with their log files in `dir`.
    ///
    /// # Errors
    /// Fails if a relay does not start.
    pub fn start(
        mode: RelayMode,
        count: usize,
        dir: &Path,
        plan: &BenchPlan,
    ) -> Result<Self, LabError> {
        let cannot = || {
            format!(
                "cannot start a relay process with its log in {}",
                dir.display()
            )
        };

        let mut relays = Self::default();
        for _ in 0..count {
            let config = RelayConfig {
                durable: mode.durable,
                waits: mode.wait_mode,
                dir: dir.to_owned(),
                leader: relays.servers.first().copied(),
                followers: count - 1,
                read_bytes: match plan.work {
                    Workload::Children => 4 + CHILD_NAME_BYTES * plan.keys as usize,
                    _ => 4 + plan.size + STAT_BYTES,
                },
            };

            let mut child = Command::new(std::env::current_exe().doing(cannot)?)
                .args([
                    RELAY_SUBCOMMAND,
                    &serde_json::to_string(&config).doing(cannot)?,
                ])
                .stdin(Stdio::piped())
                .stdout(Stdio::piped())
                .spawn()
                .doing(cannot)?;
            let mut stdout = BufReader::new(child.stdout.take().expect("stdout is piped"));
            // Store the child first, so that dropping `relays` kills it after an error below.
            relays.children.push(child);

            // The relay prints its address, or the reason why it failed to start.
            let mut line = String::new();
            stdout.read_line(&mut line).doing(cannot)?;
            let line = line.trim();
            let startup_error = |_| LabError::environment(format!("{}: {line}", cannot()));
            relays.servers.push(line.parse().map_err(startup_error)?);
        }
        Ok(relays)
    }

    /// Returns the process ids of the relays.
    #[must_use]
    pub fn pids(&self) -> Vec<u32> {
        self.children.iter().map(Child::id).collect()
    }
}

impl Drop for Relays {
    fn drop(&mut self) {
        for child in &mut self.children {
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}
