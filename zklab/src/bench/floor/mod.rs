//! The floor: processes that only relay and sync what a request needs, under the same load generator as the servers.
//!
//! A slow floor would make every ratio to it good, so it is written in several [`WAYS`], and the best figure counts.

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

/// The first argument with which this program is a [`relay`].
pub const RELAY: &str = "__relay";

/// Bytes of a Stat, and of the name of a bench's key with its length.
const STAT: usize = 68;
const NAME: usize = 12;

/// One way to write a relay.
#[derive(Clone, Copy, Debug)]
pub struct Way {
    /// In words.
    pub name: &'static str,
    durable: Durable,
    waits: Waits,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum Waits {
    /// One thread sleeps on the sockets or the disk.
    Asleep,
    /// It looks at the sockets again and again, and gives way between.
    Spinning,
    /// A second thread waits for the disk.
    Divided,
}

/// All ways. For reads only the first two differ.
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

    /// Those that make a difference for this work, and that the file system of `dir` allows.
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

/// What a relay is told at its start.
#[derive(Debug, Serialize, Deserialize)]
struct Orders {
    durable: Durable,
    waits: Waits,
    dir: PathBuf,
    /// `None` for the leader.
    leader: Option<SocketAddr>,
    followers: usize,
    /// Bytes of the answer to a read, behind its header.
    read_bytes: usize,
}

/// Relays in the places of an ensemble's servers; they end with this value, or with this process.
#[derive(Debug, Default)]
pub struct Relays {
    /// Where they take clients, the leader first.
    pub servers: Vec<SocketAddr>,
    children: Vec<Child>,
}

impl Relays {
    /// Starts `count` of them for the work of `plan`, with their logs in `dir`.
    ///
    /// # Errors
    /// If one does not come up.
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
            let mut news = BufReader::new(child.stdout.take().expect("it is piped"));
            relays.children.push(child);
            let mut line = String::new();
            news.read_line(&mut line).doing(cannot)?;
            let line = line.trim();
            let refused = |_| Failure::environment(format!("{}: {line}", cannot()));
            relays.servers.push(line.parse().map_err(refused)?);
        }
        Ok(relays)
    }

    /// Their processes.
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
