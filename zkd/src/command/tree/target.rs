//! The input of a restore or an import: the znodes to write, and where and how to write them.

use clap::Args;
use zkd::client::ConnectString;
use zkd::path;
use zkd::record::data::Acl;
use zkd_state::tree::{EphemeralKind, NodeRef};

use super::super::connection::ConnectArgs;
use super::super::{CommandError, walk, znode_text};

/// Options that say where and how a subtree is written.
#[derive(Debug, Args)]
pub(super) struct TargetArgs {
    /// The ensemble to write to, of zkd or Apache ZooKeeper servers.
    #[arg(long, value_name = "HOST:PORT,…[/CHROOT]", value_parser = ConnectString::parse)]
    pub(super) server: ConnectString,

    /// Write the subtree to this path instead of its own. The parent must exist.
    #[arg(long, value_name = "PATH", value_parser = znode_text::parse_path)]
    to: Option<String>,

    /// List the writes without making them.
    #[arg(short = 'n', long)]
    pub(super) dry_run: bool,

    /// Replace the data and ACL of existing znodes that differ. Their newer values are lost.
    #[arg(long)]
    pub(super) overwrite: bool,

    /// Leave existing znodes that differ as they are, and create only the missing ones.
    #[arg(long, conflicts_with = "overwrite")]
    pub(super) keep_existing: bool,

    /// Delete the znodes in the subtree that the source does not have, except ephemerals.
    #[arg(long)]
    pub(super) delete_extra: bool,

    /// Raise the sequence counter of each parent to at least its old value, by creating and
    /// deleting a temporary child that many times. This can write gigabytes; --dry-run states the
    /// cost.
    #[arg(long)]
    pub(super) advance_sequences: bool,

    /// The servers' jute.maxbuffer: the size limit of a request.
    #[arg(long, value_name = "BYTES", default_value_t = 0xf_ffff)]
    pub(super) max_buffer: usize,

    #[command(flatten)]
    pub(super) client: ConnectArgs,
}

/// A znode as it should be in the ensemble.
pub(super) struct WantedZnode<'a> {
    /// The path on the server, including any chroot.
    pub(super) path: Box<str>,
    pub(super) data: Option<&'a [u8]>,
    pub(super) acl: &'a [Acl],
    pub(super) kind: EphemeralKind,
    /// The number that the next sequential child would have got in the source.
    pub(super) next_sequence: i32,
}

/// The znodes to write, in path order.
pub(super) struct WantedTree<'a> {
    pub(super) znodes: Vec<WantedZnode<'a>>,
    /// Index of the subtree's root. The znodes before it are its ancestors, which are created if
    /// they are missing, and never changed.
    pub(super) root_index: usize,
    /// Whether the source had znodes in `/zookeeper`, which are left out.
    pub(super) omits_reserved: bool,
}

impl<'a> WantedZnode<'a> {
    pub(super) fn from_node(path: String, node: NodeRef<'a>) -> Self {
        Self {
            path: path.into(),
            data: node.data(),
            acl: node.acl(),
            kind: node.ephemeral_kind(),
            next_sequence: node.stat_persisted().cversion,
        }
    }

    pub(super) fn is_container(&self) -> bool {
        self.kind == EphemeralKind::Container
    }

    pub(super) fn is_ephemeral(&self) -> bool {
        matches!(self.kind, EphemeralKind::Ephemeral(_))
    }
}

impl<'a> WantedTree<'a> {
    /// Takes the znodes with their source paths, and moves the subtree from `from` to `to`.
    pub(super) fn new(
        mut znodes: Vec<WantedZnode<'a>>,
        root_index: usize,
        from: &str,
        to: &str,
    ) -> Self {
        let total_count = znodes.len();
        if from == "/" {
            znodes.retain(|znode| !walk::is_within(&znode.path, path::ZOOKEEPER));
        }
        if from != to {
            for znode in &mut znodes[root_index..] {
                znode.path = rebase(&znode.path, from, to).into();
            }
        }
        znodes.retain(|znode| !walk::is_within(&znode.path, path::ZOOKEEPER));
        Self {
            omits_reserved: znodes.len() < total_count,
            znodes,
            root_index,
        }
    }

    /// Returns the index of the znode at `path`.
    pub(super) fn find(&self, path: &str) -> Option<usize> {
        let compare = |znode: &WantedZnode<'_>| walk::compare_paths(&znode.path, path);
        self.znodes.binary_search_by(compare).ok()
    }

    /// Returns the index of each znode's parent.
    pub(super) fn parent_indexes(&self) -> impl Iterator<Item = Option<usize>> {
        let mut ancestors: Vec<usize> = Vec::new();
        self.znodes.iter().enumerate().map(move |(index, znode)| {
            let is_ancestor = |at: &usize| walk::is_within(&znode.path, &self.znodes[*at].path);
            ancestors.truncate(
                ancestors
                    .iter()
                    .rposition(is_ancestor)
                    .map_or(0, |at| at + 1),
            );
            let parent = ancestors.last().copied();
            ancestors.push(index);
            parent
        })
    }
}

impl TargetArgs {
    /// Returns the server path for the subtree's root, whose own path is `root`.
    pub(super) fn target_root(&self, root: &str) -> Result<String, CommandError> {
        let target = walk::prefixed(&self.server.chroot, self.to.as_deref().unwrap_or(root));
        if walk::is_within(&target, path::ZOOKEEPER) {
            return Err(CommandError::invalid(format!(
                "refusing to write {target}: the servers maintain /zookeeper. Set quotas with `zkd \
                 cli setquota`, and change the member list with `zkd cli reconfig`"
            )));
        }
        Ok(target)
    }
}

/// Moves `path` from the subtree at `from` to the subtree at `to`.
fn rebase(path: &str, from: &str, to: &str) -> String {
    match &path[from.trim_end_matches('/').len()..] {
        "" => to.to_owned(),
        rest => walk::prefixed(to, rest),
    }
}
