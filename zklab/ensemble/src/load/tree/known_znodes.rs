//! The state of one subtree according to the last responses. It only guides the choice of requests,
//! and may be wrong.

use std::collections::BTreeMap;

use zkd_proto::error::ErrorCode;
use zklab_check::history::OpKind;

use super::{CONTAINER_PREFIX, FIXED_PATHS, OTHER_ZNODES_MAX, TTL_PREFIX};
use crate::load::request::LoadRequest;
use crate::load::response::ResponseBody;

#[derive(Clone, Copy, Debug, Default)]
struct KnownZnode {
    version: i32,
    aversion: i32,
    is_ephemeral: bool,
}

/// The znodes of a subtree that are thought to exist.
#[derive(Clone, Debug)]
pub(super) struct KnownZnodes {
    root: String,
    znodes: BTreeMap<String, KnownZnode>,
}

fn parent_of(path: &str) -> &str {
    path.rsplit_once('/').map_or("", |(parent, _)| parent)
}

fn is_below(path: &str, top: &str) -> bool {
    path.strip_prefix(top)
        .is_some_and(|rest| rest.starts_with('/'))
}

impl KnownZnodes {
    pub(super) fn new(root: String) -> Self {
        Self {
            root,
            znodes: BTreeMap::new(),
        }
    }

    pub(super) fn fixed_path(&self, relative: &str) -> String {
        format!("{}{relative}", self.root)
    }

    pub(super) fn is_root(&self, path: &str) -> bool {
        path == self.root
    }

    pub(super) fn is_fixed(&self, path: &str) -> bool {
        path.strip_prefix(&self.root)
            .is_some_and(|relative| FIXED_PATHS.contains(&relative))
    }

    pub(super) fn is_full(&self) -> bool {
        self.znodes
            .keys()
            .filter(|path| !self.is_fixed(path))
            .count()
            >= OTHER_ZNODES_MAX
    }

    pub(super) fn paths(&self) -> Vec<String> {
        self.znodes.keys().cloned().collect()
    }

    /// Returns the existing paths and the missing fixed ones.
    pub(super) fn all_paths(&self) -> Vec<String> {
        let fixed = FIXED_PATHS.iter().map(|relative| self.fixed_path(relative));
        let missing = fixed.filter(|path| !self.znodes.contains_key(path));
        missing.chain(self.paths()).collect()
    }

    /// Returns the fixed paths that can be created.
    pub(super) fn missing_fixed_paths(&self) -> Vec<String> {
        let fixed = FIXED_PATHS.iter().map(|relative| self.fixed_path(relative));
        fixed
            .filter(|path| {
                !self.znodes.contains_key(path) && self.accepts_children(parent_of(path))
            })
            .collect()
    }

    /// Returns the paths that can be deleted.
    pub(super) fn leaves(&self) -> Vec<String> {
        let mut paths = self.paths();
        paths.retain(|path| {
            !self.is_root(path) && !self.znodes.keys().any(|other| is_below(other, path))
        });
        paths
    }

    fn accepts_children(&self, path: &str) -> bool {
        self.znodes
            .get(path)
            .is_some_and(|znode| !znode.is_ephemeral)
    }

    /// Returns true if the workload creates znodes below this path. That limits the depth: only a
    /// sequential znode may be the child of a container or a TTL znode.
    pub(super) fn can_be_parent(&self, path: &str, is_child_plain: bool) -> bool {
        let name = &path[parent_of(path).len() + 1..];
        self.is_fixed(path)
            || is_child_plain
                && (name.starts_with(CONTAINER_PREFIX) || name.starts_with(TTL_PREFIX))
    }

    pub(super) fn possible_parents(&self, is_child_plain: bool) -> Vec<String> {
        let mut paths = self.paths();
        paths
            .retain(|path| self.can_be_parent(path, is_child_plain) && self.accepts_children(path));
        paths
    }

    /// Returns the version that this kind of request has to expect.
    pub(super) fn version(&self, path: &str, kind: OpKind) -> i32 {
        let znode = self.znodes.get(path).copied().unwrap_or_default();
        if kind == OpKind::SetAcl {
            znode.aversion
        } else {
            znode.version
        }
    }

    /// Applies a request as if it had succeeded.
    pub(super) fn assume(&mut self, request: &LoadRequest) {
        if !request.sequential {
            self.apply(request, &request.path);
        }
    }

    fn apply(&mut self, request: &LoadRequest, path: &str) {
        match (request.kind, self.znodes.get_mut(path)) {
            (OpKind::Create, _) => {
                let znode = KnownZnode {
                    is_ephemeral: request.ephemeral,
                    ..KnownZnode::default()
                };
                self.znodes.insert(path.to_owned(), znode);
            }
            (OpKind::Delete, _) => self.remove(path),
            (OpKind::Set, Some(znode)) => znode.version = znode.version.wrapping_add(1),
            (OpKind::SetAcl, Some(znode)) => znode.aversion = znode.aversion.wrapping_add(1),
            _ => {}
        }
    }

    fn remove(&mut self, top: &str) {
        self.znodes
            .retain(|path, _| path != top && !is_below(path, top));
    }

    pub(super) fn on_response(&mut self, request: &LoadRequest, code: i32, body: &ResponseBody) {
        if let Some(part) = body.failed_part.and_then(|index| request.parts.get(index)) {
            // An earlier part may have caused the error.
            if request
                .parts
                .iter()
                .filter(|other| other.path == part.path)
                .count()
                == 1
            {
                self.on_response(part, code, &ResponseBody::default());
            }
            return;
        }

        let path = request.path.as_str();
        match ErrorCode::from_code(code) {
            Some(ErrorCode::Ok) if request.kind == OpKind::Multi => {
                for (part, result) in request.parts.iter().zip(&body.parts) {
                    self.on_success(part, result);
                }
            }
            Some(ErrorCode::Ok) => self.on_success(request, body),
            Some(ErrorCode::NoNode) if request.kind == OpKind::Create => {
                self.remove(parent_of(path))
            }
            Some(ErrorCode::NoNode) => self.remove(path),
            Some(ErrorCode::NodeExists) => drop(self.znodes.entry(path.to_owned()).or_default()),
            _ => {}
        }
    }

    fn on_success(&mut self, request: &LoadRequest, body: &ResponseBody) {
        let path = body
            .created_path
            .as_deref()
            .filter(|_| request.sequential)
            .unwrap_or(&request.path);
        if !self.is_root(path) && !is_below(path, &self.root) {
            return;
        }
        self.apply(request, path);

        if let Some(stat) = body.stat {
            let znode = KnownZnode {
                version: stat.version,
                aversion: stat.aversion,
                is_ephemeral: stat.ephemeral_owner.0 != 0,
            };
            self.znodes.insert(path.to_owned(), znode);
        }

        if let Some(names) = &body.children {
            let listed = Vec::from_iter(
                names
                    .split_terminator(',')
                    .map(|name| format!("{path}/{name}")),
            );
            for known in self.paths() {
                if parent_of(&known) == path && !listed.contains(&known) {
                    self.remove(&known);
                }
            }
            for child in listed {
                self.znodes.entry(child).or_default();
            }
        }
    }
}
