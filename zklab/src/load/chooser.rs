//! Generates a client's next request from its random generator and the versions that it has seen.

use std::collections::HashMap;

use zkd::prng::Prng;

use super::ask::{Ask, AskPart};
use super::mix::Work;
use crate::history::Kind;

/// Number of registers, which are created during setup and never deleted.
pub(super) const REGISTERS: u64 = 16;
/// Number of znode pairs, which are only ever written together in a multi.
pub(super) const PAIRS: u64 = 4;
/// Number of paths for znodes that are repeatedly created and deleted, and likewise for ephemerals.
const PLACES: u64 = 8;

/// Number of registers that are reserved for persistent watches.
const LASTING: u64 = 4;

/// Returns the parent znode on which this client sets only persistent watches.
fn dir_of(number: u32) -> &'static str {
    ["r", "e", "s", "n"][number as usize % 4]
}

/// Request generator of one client.
#[derive(Debug)]
pub(super) struct Chooser {
    pub(super) prng: Prng,
    root: String,
    /// Last version seen of each znode, for compare-and-set.
    versions: HashMap<String, i32>,
    /// The client's number, if it uses persistent watches.
    stays: Option<u32>,
}

impl Chooser {
    pub(super) fn new(prng: Prng, root: String) -> Self {
        Self {
            prng,
            root,
            versions: HashMap::new(),
            stays: None,
        }
    }

    /// Enables persistent watches for the client with this number.
    pub(super) fn with_lasting_watches(mut self, number: u32) -> Self {
        self.stays = Some(number);
        self
    }

    /// Records the version that a response returned for a znode.
    pub(super) fn saw(&mut self, path: String, version: i32) {
        self.versions.insert(path, version);
    }

    fn place(&mut self, dir: &str, count: u64) -> String {
        format!("{}/{dir}/{}", self.root, self.prng.below(count))
    }

    pub(super) fn register(&mut self) -> String {
        self.place("r", REGISTERS)
    }

    /// Picks a random znode to read.
    fn anything(&mut self) -> String {
        match self.prng.below(8) {
            0 => self.place("n", PLACES),
            1 => self.place("e", PLACES),
            2 => {
                let half = *self.prng.pick(&["a", "b"]);
                format!("{}-{half}", self.place("m", PAIRS))
            }
            _ => self.register(),
        }
    }

    pub(super) fn choose(&mut self, work: Work) -> Ask {
        match work {
            Work::Set if self.prng.one_in(4) => Ask::new(Kind::Set, self.place("n", PLACES)),
            Work::Set => Ask::new(Kind::Set, self.register()),
            Work::Cas => {
                let mut ask = Ask::new(Kind::Set, self.register());
                ask.expected = self.versions.get(&ask.path).copied().unwrap_or(0);
                ask
            }
            Work::Get => Ask::new(Kind::Get, self.anything()),
            Work::Watch => self.watch(),
            Work::Create => Ask::new(Kind::Create, self.place("n", PLACES)),
            Work::Delete => {
                let dir = if self.prng.one_in(4) { "e" } else { "n" };
                Ask::new(Kind::Delete, self.place(dir, PLACES))
            }
            // A sequential create can be verified in the final state even if its response is lost.
            Work::Seq | Work::Move => {
                let mut ask = Ask::new(Kind::Create, format!("{}/s/q-", self.root));
                ask.sequential = true;
                ask
            }
            Work::Ephemeral => {
                let mut ask = Ask::new(Kind::Create, self.place("e", PLACES));
                ask.ephemeral = true;
                ask
            }
            Work::Multi => self.multi(),
            Work::Sync => Ask::new(Kind::Sync, self.root.clone()),
        }
    }

    /// Generates a request that sets a random kind of watch.
    ///
    /// Apache ZooKeeper before 3.9 keeps only one kind of watch per znode and connection, so a
    /// one-shot watch removes a persistent one (ZOOKEEPER-4466). The two kinds therefore use
    /// different znodes: the last registers get only persistent watches, and so does one parent
    /// znode, which depends on the client.
    fn watch(&mut self) -> Ask {
        let own = self.stays.map(dir_of);
        let kind = match (self.prng.below(9), own) {
            (0, Some(_)) => Kind::Persistent,
            (1, Some(_)) => Kind::Recursive,
            (0..4, _) => Kind::Children,
            (4..6, _) => Kind::Exists,
            _ => Kind::Get,
        };
        let path = match kind {
            Kind::Persistent => {
                let lasting = REGISTERS - self.prng.below(LASTING) - 1;
                format!("{}/r/{lasting}", self.root)
            }
            Kind::Recursive => format!("{}/{}", self.root, own.unwrap_or("r")),
            Kind::Children => {
                let dir = *self.prng.pick(&["n", "e"]);
                format!("{}/{dir}", self.root)
            }
            Kind::Exists => {
                let dir = *self.prng.pick(&["n", "e"]);
                self.place(dir, PLACES)
            }
            _ => self.anything(),
        };
        let mut ask = Ask::new(kind, path);
        ask.watch = !self.is_for_lasting(&ask) && kind.is_read();
        ask
    }

    /// Returns true if the request reads a znode that is reserved for persistent watches.
    fn is_for_lasting(&self, ask: &Ask) -> bool {
        let Some(number) = self.stays else {
            return false;
        };
        let inside = ask.path.strip_prefix(&self.root).unwrap_or_default();
        match ask.kind {
            Kind::Children => inside.strip_prefix('/') == Some(dir_of(number)),
            _ => inside
                .strip_prefix("/r/")
                .and_then(|place| place.parse::<u64>().ok())
                .is_some_and(|place| place >= REGISTERS - LASTING),
        }
    }

    fn multi(&mut self) -> Ask {
        let pair = self.place("m", PAIRS);
        let part = |kind, path: String, expected| AskPart {
            kind,
            path,
            expected,
            version: -1,
        };
        let mut ask = Ask::new(Kind::Multi, "");
        ask.parts = vec![
            part(Kind::Set, format!("{pair}-a"), -1),
            part(Kind::Set, format!("{pair}-b"), -1),
        ];
        if self.prng.one_in(4) {
            // No register ever has this version, so the whole multi must fail.
            ask.parts.push(part(Kind::Check, self.register(), i32::MAX));
        }
        ask
    }
}
