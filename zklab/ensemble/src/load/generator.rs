//! Generates a client's next request from its random generator and the versions that it has seen.

use std::collections::HashMap;

use zkd_proto::prng::Prng;
use zklab_check::history::OpKind;

use super::mix::WorkloadOp;
use super::request::LoadRequest;

/// Number of registers, which are created during setup and never deleted.
pub(super) const REGISTER_COUNT: u64 = 16;
/// Number of znode pairs, which are only ever written together in a multi.
pub(super) const MULTI_PAIR_COUNT: u64 = 4;
/// Number of paths for znodes that are repeatedly created and deleted, and likewise for ephemerals.
const CREATE_DELETE_PATH_COUNT: u64 = 8;

/// Number of registers that are reserved for persistent watches.
const PERSISTENT_WATCH_REGISTERS: u64 = 4;

/// Returns the parent znode on which this client sets only persistent watches.
fn persistent_watch_parent(number: u32) -> &'static str {
    ["r", "e", "s", "n"][number as usize % 4]
}

/// Request generator of one client.
#[derive(Debug)]
pub(super) struct OpGenerator {
    pub(super) prng: Prng,
    root: String,
    /// Last version seen of each znode, for compare-and-set.
    versions: HashMap<String, i32>,
    /// The client's number, if it uses persistent watches.
    persistent_watch_client_number: Option<u32>,
}

impl OpGenerator {
    pub(super) fn new(prng: Prng, root: String) -> Self {
        Self {
            prng,
            root,
            versions: HashMap::new(),
            persistent_watch_client_number: None,
        }
    }

    /// Enables persistent watches for the client with this number.
    pub(super) fn with_persistent_watches(mut self, number: u32) -> Self {
        self.persistent_watch_client_number = Some(number);
        self
    }

    pub(super) fn has_persistent_watches(&self) -> bool {
        self.persistent_watch_client_number.is_some()
    }

    /// Records the version that a response returned for a znode.
    pub(super) fn record_version(&mut self, path: String, version: i32) {
        self.versions.insert(path, version);
    }

    fn pick_path(&mut self, dir: &str, count: u64) -> String {
        format!("{}/{dir}/{}", self.root, self.prng.below(count))
    }

    pub(super) fn pick_register_path(&mut self) -> String {
        self.pick_path("r", REGISTER_COUNT)
    }

    /// Picks a random znode to read.
    fn pick_readable(&mut self) -> String {
        match self.prng.below(8) {
            0 => self.pick_path("n", CREATE_DELETE_PATH_COUNT),
            1 => self.pick_path("e", CREATE_DELETE_PATH_COUNT),
            2 => {
                let half = *self.prng.pick(&["a", "b"]);
                format!("{}-{half}", self.pick_path("m", MULTI_PAIR_COUNT))
            }
            _ => self.pick_register_path(),
        }
    }

    pub(super) fn generate(&mut self, work: WorkloadOp) -> LoadRequest {
        match work {
            WorkloadOp::Set if self.prng.one_in(4) => {
                LoadRequest::new(OpKind::Set, self.pick_path("n", CREATE_DELETE_PATH_COUNT))
            }
            WorkloadOp::Set => LoadRequest::new(OpKind::Set, self.pick_register_path()),
            WorkloadOp::Cas => {
                let mut request = LoadRequest::new(OpKind::Set, self.pick_register_path());
                request.expected = self.versions.get(&request.path).copied().unwrap_or(0);
                request
            }
            WorkloadOp::Get => LoadRequest::new(OpKind::Get, self.pick_readable()),
            WorkloadOp::Watch => self.random_watch_request(),
            WorkloadOp::Create => LoadRequest::new(
                OpKind::Create,
                self.pick_path("n", CREATE_DELETE_PATH_COUNT),
            ),
            WorkloadOp::Delete => {
                let dir = if self.prng.one_in(4) { "e" } else { "n" };
                LoadRequest::new(
                    OpKind::Delete,
                    self.pick_path(dir, CREATE_DELETE_PATH_COUNT),
                )
            }
            // A sequential create can be verified in the final state even if its response is lost.
            WorkloadOp::Seq | WorkloadOp::Move => {
                let mut request = LoadRequest::new(OpKind::Create, format!("{}/s/q-", self.root));
                request.sequential = true;
                request
            }
            WorkloadOp::Ephemeral => {
                let mut request = LoadRequest::new(
                    OpKind::Create,
                    self.pick_path("e", CREATE_DELETE_PATH_COUNT),
                );
                request.ephemeral = true;
                request
            }
            WorkloadOp::Multi => self.random_multi_request(),
            // Only a client with a `TreeWorkload` draws `tree`, and sends its requests instead.
            WorkloadOp::Sync | WorkloadOp::Tree => {
                LoadRequest::new(OpKind::Sync, self.root.clone())
            }
        }
    }

    /// Generates a request that sets a random kind of watch.
    ///
    /// Apache ZooKeeper before 3.9 keeps only one kind of watch per znode and connection, so a
    /// one-shot watch removes a persistent one (ZOOKEEPER-4466). The two kinds therefore use
    /// different znodes: the last registers get only persistent watches, and so does one parent
    /// znode, which depends on the client.
    fn random_watch_request(&mut self) -> LoadRequest {
        let own_dir = self
            .persistent_watch_client_number
            .map(persistent_watch_parent);
        let kind = match (self.prng.below(9), own_dir) {
            (0, Some(_)) => OpKind::Persistent,
            (1, Some(_)) => OpKind::Recursive,
            (0..4, _) => OpKind::Children,
            (4..6, _) => OpKind::Exists,
            _ => OpKind::Get,
        };

        let path = match kind {
            OpKind::Persistent => {
                let index = REGISTER_COUNT - self.prng.below(PERSISTENT_WATCH_REGISTERS) - 1;
                format!("{}/r/{index}", self.root)
            }
            OpKind::Recursive => format!("{}/{}", self.root, own_dir.unwrap_or("r")),
            OpKind::Children => {
                let dir = *self.prng.pick(&["n", "e"]);
                format!("{}/{dir}", self.root)
            }
            OpKind::Exists => {
                let dir = *self.prng.pick(&["n", "e"]);
                self.pick_path(dir, CREATE_DELETE_PATH_COUNT)
            }
            _ => self.pick_readable(),
        };

        let mut request = LoadRequest::new(kind, path);
        request.watch = !self.reads_persistent_watch_znode(&request) && kind.is_read();
        request
    }

    /// Returns true if the request reads a znode that is reserved for persistent watches.
    fn reads_persistent_watch_znode(&self, request: &LoadRequest) -> bool {
        let Some(number) = self.persistent_watch_client_number else {
            return false;
        };
        let inside = request.path.strip_prefix(&self.root).unwrap_or_default();
        match request.kind {
            OpKind::Children => inside.strip_prefix('/') == Some(persistent_watch_parent(number)),
            _ => inside
                .strip_prefix("/r/")
                .and_then(|index| index.parse::<u64>().ok())
                .is_some_and(|index| index >= REGISTER_COUNT - PERSISTENT_WATCH_REGISTERS),
        }
    }

    fn random_multi_request(&mut self) -> LoadRequest {
        let pair = self.pick_path("m", MULTI_PAIR_COUNT);
        let part = |kind, path: String, expected| LoadRequest {
            expected,
            ..LoadRequest::new(kind, path)
        };
        let mut request = LoadRequest::new(OpKind::Multi, "");
        request.parts = vec![
            part(OpKind::Set, format!("{pair}-a"), -1),
            part(OpKind::Set, format!("{pair}-b"), -1),
        ];
        if self.prng.one_in(4) {
            // No register ever has this version, so the whole multi must fail.
            request
                .parts
                .push(part(OpKind::Check, self.pick_register_path(), i32::MAX));
        }
        request
    }
}
