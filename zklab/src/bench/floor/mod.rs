//! Benchmark baseline (`zklab bench floor`): processes that only relay and fsync what a request
//! needs, driven by the same load generator as the servers.
//!
//! A slow baseline would flatter every comparison, so there are several implementations
//! ([`RELAY_MODES`]) and the best result is used.

mod line;
mod log;
mod relay;

use std::io::{BufRead as _, BufReader};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use serde::{Deserialize, Serialize};

use self::log::Durable;
pub use self::relay::relay;
use super::{Plan, Work};
use crate::failure::{Context as _, Failure};

/// First command-line argument that makes this program run as a [`relay`].
pub const RELAY: &str = "__relay";

/// Encoded sizes in bytes of a `Stat`, and of a benchmark znode's name with its length prefix.
const STAT: usize = 68;
const NAME: usize = 12;

/// One relay implementation: a way to write durably, combined with a way to wait.
#[derive(Clone, Copy, Debug)]
pub struct Way {
    /// Human-readable name.
    pub name: &'static str,
    durable: Durable,
    waits: Waits,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum Waits {
    /// One thread blocks on the sockets or on the disk.
    Asleep,
    /// One thread busy-polls the sockets and yields between polls.
    Spinning,
    /// A second thread waits for the disk.
    Divided,
}

/// All relay modes. For reads, only the first two behave differently.
pub const WAYS: [Way; 7] = [
    Way::new("fdatasync", Durable::Sync, Waits::Asleep),
    Way::new("fdatasync, spinning", Durable::Sync, Waits::Spinning),
    Way::new("fdatasync, two threads", Durable::Sync, Waits::Divided),
    Way::new("O_DSYNC", Durable::Through, Waits::Asleep),
    Way::new("O_DIRECT", Durable::Direct, Waits::Asleep),
    Way::new("O_DIRECT, spinning", Durable::Direct, Waits::Spinning),
    Way::new("O_DIRECT, two threads", Durable::Direct, Waits::Divided),
];

impl Way {
    const fn new(name: &'static str, durable: Durable, waits: Waits) -> Self {
        Self {
            name,
            durable,
            waits,
        }
    }

    /// Returns the modes that make a difference for `work` and that the file system of `dir`
    /// supports.
    #[must_use]
    pub fn all_for(work: Work, dir: &Path) -> Vec<Self> {
        let ways = match work {
            Work::Read | Work::Children => &WAYS[..2],
            _ => &WAYS,
        };
        let has_direct = log::nameless(dir, Durable::Direct).is_ok();
        let is_allowed = |way: &Self| has_direct || way.durable != Durable::Direct;
        ways.iter().copied().filter(is_allowed).collect()
    }
}

/// Configuration that a relay process receives at startup.
#[derive(Debug, Serialize, Deserialize)]
struct Orders {
    durable: Durable,
    waits: Waits,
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
    pub fn start(way: Way, count: usize, dir: &Path, plan: &Plan) -> Result<Self, Failure> {
        let cannot = || {
            format!(
                "cannot start a relay process with its log in {}",
                dir.display()
            )
        };
        let mut relays = Self::default();
        for _ in 0..count {
            let orders = Orders {
                durable: way.durable,
                waits: way.waits,
                dir: dir.to_owned(),
                leader: relays.servers.first().copied(),
                followers: count - 1,
                read_bytes: match plan.work {
                    Work::Children => 4 + NAME * plan.keys as usize,
                    _ => 4 + plan.size + STAT,
                },
            };
            let mut child = Command::new(std::env::current_exe().doing(cannot)?)
                .args([RELAY, &serde_json::to_string(&orders).doing(cannot)?])
                .stdin(Stdio::piped())
                .stdout(Stdio::piped())
                .spawn()
                .doing(cannot)?;
            let mut news = BufReader::new(child.stdout.take().expect("stdout is piped"));
            relays.children.push(child);
            let mut line = String::new();
            news.read_line(&mut line).doing(cannot)?;
            let line = line.trim();
            let refused = |_| Failure::environment(format!("{}: {line}", cannot()));
            relays.servers.push(line.parse().map_err(refused)?);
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
