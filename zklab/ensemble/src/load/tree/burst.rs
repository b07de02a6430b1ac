//! Generates the requests of one burst on one subtree.

use std::sync::atomic::Ordering;

use zkd_proto::prng::Prng;
use zklab_check::history::{OpKind, Reaping};

use super::known_znodes::KnownZnodes;
use super::weights::CreateMode;
use super::{CONTAINER_PREFIX, FIXED_PATHS, TTL_MS, TTL_PREFIX, TreeWorkload};
use crate::load::acl;
use crate::load::mix::pick_weighted;
use crate::load::request::LoadRequest;

/// One request in this many ignores the known state.
const BLIND_REQUEST_ODDS: u64 = 12;

/// What decides about the watches that a client may set.
#[derive(Clone, Copy, Debug)]
pub(in crate::load) struct Watcher {
    pub(in crate::load) client: u32,
    pub(in crate::load) has_persistent_watches: bool,
    /// False if more watches could make the client's `setWatches` request too long.
    pub(in crate::load) has_room: bool,
}

/// A burst while it is generated.
pub(super) struct BurstDraft<'a> {
    pub(super) tree: &'a TreeWorkload,
    /// The known state, with the expected effects of some earlier requests of the burst.
    pub(super) known: KnownZnodes,
    pub(super) prng: &'a mut Prng,
    pub(super) last_path: Option<String>,
    pub(super) watcher: Option<Watcher>,
}

impl BurstDraft<'_> {
    pub(super) fn request(&mut self, kind: OpKind) -> LoadRequest {
        let request = match kind {
            OpKind::Multi => return self.multi(),
            OpKind::Create if !self.known.is_full() => {
                let mode = *pick_weighted(self.prng, &self.tree.weights.create_modes);
                let is_sequential = self.prng.one_in(2);
                let mut create = self.create(mode, is_sequential);
                create.returns_stat |= self.tree.features.has_create2 && self.prng.one_in(2);
                create
            }
            OpKind::Create if !self.known.missing_fixed_paths().is_empty() => {
                self.create(CreateMode::Persistent, false)
            }
            OpKind::Create => self.write(OpKind::Delete),
            OpKind::Persistent | OpKind::Recursive => self.persistent_watch(kind),
            kind if kind.is_read() => self.read(kind),
            kind => self.write(kind),
        };
        self.expect(&request);
        request
    }

    /// Lets the next request build on this one, or else often conflict with it.
    fn expect(&mut self, request: &LoadRequest) {
        if !self.prng.one_in(4) {
            self.known.assume(request);
        }
        self.last_path = (!request.sequential).then(|| request.path.clone());
    }

    /// Picks a path, usually one of `valid`, and often that of the previous request.
    fn pick_path(&mut self, valid: &[String]) -> String {
        let is_blind = valid.is_empty() || self.prng.one_in(BLIND_REQUEST_ODDS);
        let last = self
            .last_path
            .clone()
            .filter(|last| is_blind || valid.contains(last));
        match last {
            Some(last) if !self.prng.one_in(3) => last,
            _ if is_blind => self.prng.pick(&self.known.all_paths()).clone(),
            _ => self.prng.pick(valid).clone(),
        }
    }

    pub(super) fn create(&mut self, mode: CreateMode, is_sequential: bool) -> LoadRequest {
        let reaping = match mode {
            CreateMode::Container => Some(Reaping::Container),
            CreateMode::Ttl => Some(Reaping::TtlMs(TTL_MS)),
            CreateMode::Persistent | CreateMode::Ephemeral => None,
        };
        let missing = self.known.missing_fixed_paths();
        let is_fixed = reaping.is_none() && !is_sequential;
        let is_fixed = is_fixed && (!missing.is_empty() || self.prng.one_in(BLIND_REQUEST_ODDS));

        let mut request = LoadRequest::on_tree(OpKind::Create, "");
        if is_fixed {
            request.path = self.pick_path(&missing);
            if !self.known.is_fixed(&request.path) {
                request.path = self.known.fixed_path(self.prng.pick(&FIXED_PATHS[1..]));
            }
        } else {
            let parents = self.known.possible_parents(reaping.is_none());
            let mut parent = self.pick_path(&parents);
            if !self.known.can_be_parent(&parent, reaping.is_none()) {
                parent = self.known.fixed_path("");
            }

            let number = || self.tree.next_name.fetch_add(1, Ordering::Relaxed);
            request.path = match mode {
                CreateMode::Container => format!("{parent}/{CONTAINER_PREFIX}{}", number()),
                CreateMode::Ttl => format!("{parent}/{TTL_PREFIX}{}-", number()),
                CreateMode::Persistent | CreateMode::Ephemeral => format!("{parent}/q-"),
            };
            request.sequential =
                mode != CreateMode::Container && (is_sequential || reaping.is_none());
        }

        request.ephemeral = mode == CreateMode::Ephemeral && !self.known.is_root(&request.path);
        request.reaping = reaping;
        request.returns_stat = reaping.is_some();
        request.acl = Some(acl::random(self.prng, self.tree.features.has_user));
        request
    }

    /// Generates a delete, a `setData`, a `setACL` or a check.
    fn write(&mut self, kind: OpKind) -> LoadRequest {
        let valid = if kind == OpKind::Delete {
            self.known.leaves()
        } else {
            self.known.paths()
        };
        let mut path = self.pick_path(&valid);
        if kind == OpKind::Delete && self.known.is_root(&path) {
            path = self.known.fixed_path(self.prng.pick(&FIXED_PATHS[1..]));
        }

        let mut request = LoadRequest::on_tree(kind, path);
        if kind == OpKind::Check || self.prng.one_in(2) {
            request.expected = self.known.version(&request.path, kind);
        }
        if kind == OpKind::SetAcl {
            request.acl = Some(acl::random(self.prng, self.tree.features.has_user));
        }
        request
    }

    /// Generates a multi. Only its last part may be a sequential create, whose name no other part
    /// could know. Apache ZooKeeper before 3.9 returns no `Stat` for a create in a multi.
    fn multi(&mut self) -> LoadRequest {
        let mut multi = LoadRequest::on_tree(OpKind::Multi, "");
        let length = self.prng.between(2, 4);
        while (multi.parts.len() as u64) < length {
            let kind =
                *self
                    .prng
                    .pick(&[OpKind::Create, OpKind::Delete, OpKind::Set, OpKind::Check]);
            let part = if kind == OpKind::Create {
                let mode = *self.prng.pick(&[
                    CreateMode::Persistent,
                    CreateMode::Persistent,
                    CreateMode::Ephemeral,
                ]);
                let is_sequential = self.prng.one_in(2);
                self.create(mode, is_sequential)
            } else {
                self.write(kind)
            };
            if part.sequential && (multi.parts.len() as u64 + 1 < length || self.known.is_full()) {
                continue;
            }

            // One invalid part fails the whole multi, so the parts conflict less often.
            if self.prng.one_in(2) {
                self.expect(&part);
            } else {
                self.known.assume(&part);
                self.last_path = (!part.sequential).then(|| part.path.clone());
            }
            multi.parts.push(part);
        }
        multi
    }

    fn read(&mut self, kind: OpKind) -> LoadRequest {
        let valid = if kind == OpKind::Exists {
            self.known.all_paths()
        } else {
            self.known.paths()
        };
        let mut request = LoadRequest::on_tree(kind, self.pick_path(&valid));
        request.returns_stat = kind == OpKind::Children && !self.prng.one_in(4);

        // A watch on a missing znode that never returns would stay forever.
        let can_fire = kind != OpKind::Exists || self.known.is_fixed(&request.path);
        request.watch = kind != OpKind::GetAcl
            && can_fire
            && self.can_watch(&request.path, kind)
            && self.prng.one_in(2);
        request
    }

    fn persistent_watch(&mut self, kind: OpKind) -> LoadRequest {
        let path = self.known.fixed_path(self.prng.pick(&FIXED_PATHS));
        if !self.can_watch(&path, kind) {
            return self.read(OpKind::Get);
        }
        LoadRequest::on_tree(kind, path)
    }

    /// Returns true if the client may set a watch with this kind of request.
    fn can_watch(&self, path: &str, kind: OpKind) -> bool {
        let Some(watcher) = self.watcher.filter(|watcher| watcher.has_room) else {
            return false;
        };
        if !watcher.has_persistent_watches {
            return kind.is_read();
        }
        if self.tree.features.mixes_watches {
            return true;
        }

        // Each client then reserves one fixed path for each kind of persistent watch.
        let reserved = |offset: usize| {
            let index = (watcher.client as usize + offset) % FIXED_PATHS.len();
            path == self.known.fixed_path(FIXED_PATHS[index])
        };
        match kind {
            OpKind::Persistent => reserved(0),
            OpKind::Recursive => reserved(1),
            _ => !reserved(0) && !reserved(1),
        }
    }
}
