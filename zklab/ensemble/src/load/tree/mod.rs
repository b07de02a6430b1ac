//! The `tree` operations of a workload, which use the whole API on a few shared subtrees.
//!
//! Each subtree is written a quarter as often as the previous one, because on a busy tree the
//! transaction log overwrites the mistakes of a snapshot. Requests leave in bursts, often on one
//! znode, so that a leader validates them against pending writes. Most of them are valid according
//! to the last responses that any client has received.

mod burst;
mod features;
mod known_znodes;
mod weights;

use std::sync::Mutex;
use std::sync::atomic::AtomicU32;

use zkd_proto::prng::Prng;
use zklab_check::history::{OpKind, TREE_DIR};

use self::burst::BurstDraft;
pub(super) use self::burst::Watcher;
pub use self::features::TreeFeatures;
use self::known_znodes::KnownZnodes;
use self::weights::{CreateMode, TreeWeights};
use super::acl;
use super::mix::pick_weighted;
use super::request::LoadRequest;
use super::response::ResponseBody;

/// Relative frequency of writes in each subtree.
const SUBTREE_WEIGHTS: [(usize, u64); 5] = [(0, 256), (1, 64), (2, 16), (3, 4), (4, 1)];
/// The paths in each subtree that are created again and again, with parents first. The first is
/// the subtree's root, which is never deleted.
const FIXED_PATHS: [&str; 6] = ["", "/a", "/b", "/a/x", "/a/y", "/b/x"];
/// Number of further znodes at which a subtree counts as full.
const OTHER_ZNODES_MAX: usize = 8;
/// The lengths of a burst, each equally likely.
const BURST_LENGTHS: [usize; 5] = [1, 1, 2, 3, 4];
/// Number of random writes with which the setup fills each subtree.
const SETUP_WRITES: usize = 8;

/// Lifetime of a TTL znode. It is short, so that znodes expire during a short run.
pub(super) const TTL_MS: u32 = 400;
/// Start of a container's name.
pub(super) const CONTAINER_PREFIX: &str = "box-";
/// Start of a TTL znode's name.
pub(super) const TTL_PREFIX: &str = "ttl-";

/// Generator of the `tree` requests, which all clients of a workload share.
#[derive(Debug)]
pub(super) struct TreeWorkload {
    dir: String,
    pub(super) features: TreeFeatures,
    weights: TreeWeights,
    subtrees: [Mutex<KnownZnodes>; SUBTREE_WEIGHTS.len()],
    /// Number in the name of the next container or TTL znode. The reaper may delete a znode that
    /// has been created again under the same name.
    next_name: AtomicU32,
}

impl TreeWorkload {
    /// Creates the generator for the workload below `root`. The seed varies its weights.
    pub(super) fn new(root: &str, features: TreeFeatures, seed: u64) -> Self {
        let dir = format!("{root}/{TREE_DIR}");
        Self {
            weights: TreeWeights::new(&mut Prng::new(!seed), features),
            subtrees: std::array::from_fn(|index| {
                Mutex::new(KnownZnodes::new(format!("{dir}/{index}")))
            }),
            next_name: AtomicU32::new(0),
            features,
            dir,
        }
    }

    fn known(&self, subtree: usize) -> std::sync::MutexGuard<'_, KnownZnodes> {
        self.subtrees[subtree]
            .lock()
            .unwrap_or_else(std::sync::PoisonError::into_inner)
    }

    fn fixed_paths(&self) -> impl Iterator<Item = String> {
        let subtrees = 0..self.subtrees.len();
        subtrees.flat_map(|subtree| FIXED_PATHS.map(|path| format!("{}/{subtree}{path}", self.dir)))
    }

    /// Returns the requests that create the fixed paths.
    pub(super) fn initial_creates(&self, prng: &mut Prng) -> Vec<LoadRequest> {
        let mut creates = vec![LoadRequest::new(OpKind::Create, &self.dir)];
        creates.extend(self.fixed_paths().map(|path| LoadRequest {
            acl: Some(acl::random(prng, self.features.has_user)),
            ..LoadRequest::on_tree(OpKind::Create, path)
        }));
        creates
    }

    /// Returns writes that give every subtree a history before the first fault.
    pub(super) fn initial_writes(&self, prng: &mut Prng) -> Vec<LoadRequest> {
        let mut writes = Vec::new();
        for subtree in 0..self.subtrees.len() {
            let mut draft = self.draft(subtree, prng);
            for _ in 0..SETUP_WRITES {
                let kind = *draft.prng.pick(&[
                    OpKind::Create,
                    OpKind::Create,
                    OpKind::Delete,
                    OpKind::Set,
                    OpKind::SetAcl,
                ]);
                writes.push(draft.request(kind));
            }
        }
        writes
    }

    /// Returns the reads with which a client that has lost its connection looks at the state that
    /// its new server has loaded, before any write changes it.
    pub(super) fn survey(&self) -> Vec<LoadRequest> {
        self.fixed_paths()
            .map(|path| LoadRequest::on_tree(OpKind::GetAcl, path))
            .collect()
    }

    /// Returns the request for a recursive watch on all subtrees.
    pub(super) fn recursive_watch(&self) -> LoadRequest {
        LoadRequest::on_tree(OpKind::Recursive, &self.dir)
    }

    /// Returns the create of an ephemeral znode.
    pub(super) fn ephemeral_create(&self, prng: &mut Prng) -> LoadRequest {
        let subtree = *pick_weighted(prng, &SUBTREE_WEIGHTS);
        self.draft(subtree, prng)
            .create(CreateMode::Ephemeral, true)
    }

    /// Returns requests that a client sends without waiting in between.
    pub(super) fn burst(&self, prng: &mut Prng, watcher: Watcher) -> Vec<LoadRequest> {
        let length = *prng.pick(&BURST_LENGTHS);
        let kinds =
            Vec::from_iter((0..length).map(|_| *pick_weighted(prng, &self.weights.requests)));

        let subtree = if kinds.iter().all(|kind| kind.is_read()) && prng.one_in(2) {
            prng.pick(&SUBTREE_WEIGHTS).0
        } else {
            *pick_weighted(prng, &SUBTREE_WEIGHTS)
        };

        let mut draft = self.draft(subtree, prng);
        draft.watcher = Some(watcher);
        kinds.into_iter().map(|kind| draft.request(kind)).collect()
    }

    fn draft<'a>(&'a self, subtree: usize, prng: &'a mut Prng) -> BurstDraft<'a> {
        BurstDraft {
            tree: self,
            known: self.known(subtree).clone(),
            prng,
            last_path: None,
            watcher: None,
        }
    }

    /// Updates the known state with the response to a request, whose error code is `code`.
    pub(super) fn on_response(&self, request: &LoadRequest, code: i32, body: &ResponseBody) {
        let path = request
            .parts
            .first()
            .map_or(&request.path, |part| &part.path);
        let name = path
            .strip_prefix(&self.dir)
            .and_then(|rest| rest.split('/').nth(1));
        if let Some(subtree) = name
            .and_then(|name| name.parse().ok())
            .filter(|index| *index < self.subtrees.len())
        {
            self.known(subtree).on_response(request, code, body);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    /// Returns the requests and parts of 2,000 bursts on a filled tree.
    fn requests(features: TreeFeatures) -> Vec<LoadRequest> {
        let tree = TreeWorkload::new("/r", features, 1);
        let mut prng = Prng::new(1);
        for create in tree.initial_creates(&mut prng) {
            tree.on_response(&create, 0, &ResponseBody::default());
        }

        let watcher = Watcher {
            client: 1,
            has_persistent_watches: true,
            has_room: true,
        };
        let bursts = (0..2000).flat_map(|_| tree.burst(&mut prng, watcher));
        bursts
            .flat_map(|request| request.parts.clone().into_iter().chain([request]))
            .collect()
    }

    #[test]
    fn uses_only_what_the_servers_are_known_to_have() {
        let mut one_time = BTreeSet::new();
        let mut lasting = BTreeSet::new();
        for request in requests(TreeFeatures::default()) {
            assert!(request.reaping.is_none(), "{request:?}");
            assert!(
                request.kind != OpKind::Create || !request.returns_stat,
                "{request:?}"
            );
            assert!(request.acl.is_none_or(|acl| acl.world == 31), "{request:?}");

            if request.watch {
                one_time.insert(request.path);
            } else if matches!(request.kind, OpKind::Persistent | OpKind::Recursive) {
                lasting.insert(request.path);
            }
        }
        assert!(!one_time.is_empty() && !lasting.is_empty() && one_time.is_disjoint(&lasting));
    }

    #[test]
    fn uses_every_kind_of_request_and_never_reuses_the_name_of_a_reaped_znode() {
        let features = TreeFeatures {
            has_user: true,
            has_create2: true,
            has_containers: true,
            has_ttl_znodes: true,
            mixes_watches: true,
            ..TreeFeatures::default()
        };
        let requests = requests(features);

        let opcodes = BTreeSet::from_iter(requests.iter().map(|request| request.opcode().code()));
        assert_eq!(
            Vec::from_iter(opcodes),
            [1, 2, 3, 4, 5, 6, 7, 8, 12, 13, 14, 15, 19, 21, 106]
        );

        let mut names = BTreeSet::new();
        for create in requests
            .iter()
            .filter(|request| request.kind == OpKind::Create)
        {
            let name = create.path.rsplit('/').next().unwrap();
            let is_reaped = name.starts_with(CONTAINER_PREFIX) || name.starts_with(TTL_PREFIX);
            assert_eq!(is_reaped, create.reaping.is_some(), "{create:?}");
            assert!(!is_reaped || names.insert(name), "{create:?}");
        }
    }
}
