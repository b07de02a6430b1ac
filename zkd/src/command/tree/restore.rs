//! `zkd tree restore` and `zkd tree import`: write a subtree to a live ensemble as a client.
//!
//! Invariants:
//! - Nothing is written unless the whole plan is free of conflicts and obstacles.
//! - An existing znode is changed or deleted only on request, and only in the version that was
//!   compared.
//! - The command can be repeated after an interruption, and then finishes the work.

use std::path::PathBuf;

use clap::Args;
use zkd::client::ConnectString;
use zkd::error::ExitStatus;
use zkd::path;
use zkd::record::data::Acl;
use zkd::tree::{EphemeralKind, NodeRef};

use super::super::shell::connection::{ConnectArgs, Connection};
use super::super::timeline::{self, PointArgs, SourceArgs};
use super::super::walk::{self, SubtreeWalk};
use super::super::{CommandError, history, znode_text};
use super::plan::Plan;
use super::{execute, import, interrupt, report, require_root};

/// Arguments of `tree restore`.
#[derive(Debug, Args)]
pub(super) struct SubtreeRestoreArgs {
    /// The root of the subtree. With a chroot in --server, it is relative to that, in the files
    /// too.
    #[arg(value_parser = znode_text::parse_path)]
    path: String,

    #[command(flatten)]
    source: SourceArgs,

    #[command(flatten)]
    point: PointArgs,

    #[command(flatten)]
    target: TargetArgs,
}

/// Arguments of `tree import`.
#[derive(Debug, Args)]
pub(super) struct ImportArgs {
    /// The output of `zkd tree export`, or - for stdin. With a chroot in --server, its paths are
    /// relative to that.
    file: PathBuf,

    #[command(flatten)]
    target: TargetArgs,
}

/// Options that say where and how a subtree is written.
#[derive(Debug, Args)]
pub(super) struct TargetArgs {
    /// The ensemble to write to, of zkd or Apache ZooKeeper servers.
    #[arg(long, value_name = "HOST:PORT,…[/CHROOT]", value_parser = ConnectString::parse)]
    server: ConnectString,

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
    client: ConnectArgs,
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
    fn from_node(path: String, node: NodeRef<'a>) -> Self {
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
    fn new(mut znodes: Vec<WantedZnode<'a>>, root_index: usize, from: &str, to: &str) -> Self {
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
    fn target_root(&self, root: &str) -> Result<String, CommandError> {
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

pub(super) fn restore(args: &SubtreeRestoreArgs) -> Result<ExitStatus, CommandError> {
    interrupt::install();
    let source_root = walk::prefixed(&args.target.server.chroot, &args.path);
    let target_root = args.target.target_root(&args.path)?;
    // Connect first, so that a wrong address does not cost a long replay.
    let connection = args.target.client.connect(&args.target.server)?;
    let loaded = (args.source).load_tree_and_inspect(args.point.selection(), |timeline, at| {
        history::report_omissions(timeline, &source_root, at)
    })?;
    let (tree, _) = require_root(&source_root, loaded)?;
    let mut znodes = Vec::new();
    if source_root == target_root {
        let parents = std::iter::successors(path::parent(&source_root), |at| path::parent(at));
        let ancestors = parents.filter_map(|at| Some((at.to_owned(), tree.node(at)?)));
        znodes.extend(ancestors.map(|(at, node)| WantedZnode::from_node(at, node)));
        znodes.reverse();
    }
    let root_index = znodes.len();
    let mut subtree = SubtreeWalk::new(&tree, &source_root);
    while let Some((path, node)) = subtree.advance() {
        znodes.push(WantedZnode::from_node(path.to_owned(), node));
    }
    drop(subtree);
    write_tree(
        &connection,
        &WantedTree::new(znodes, root_index, &source_root, &target_root),
        &args.target,
    )
}

pub(super) fn import(args: &ImportArgs) -> Result<ExitStatus, CommandError> {
    interrupt::install();
    let imported = import::read(&args.file)
        .map_err(|error| CommandError::invalid(format!("{}: {error}", args.file.display())))?;
    import::warn_of_unknown_schemes(&imported);
    let source_root = imported.first().map_or("/", |root| &root.path);
    let target_root = args.target.target_root(source_root)?;
    let znodes = imported.iter().map(|znode| WantedZnode {
        path: znode.path.as_str().into(),
        data: znode.data.as_deref(),
        acl: &znode.acl,
        kind: znode.kind,
        next_sequence: znode.next_sequence,
    });
    let connection = args.target.client.connect(&args.target.server)?;
    write_tree(
        &connection,
        &WantedTree::new(znodes.collect(), 0, source_root, &target_root),
        &args.target,
    )
}

fn write_tree(
    connection: &Connection,
    wanted: &WantedTree<'_>,
    options: &TargetArgs,
) -> Result<ExitStatus, CommandError> {
    let plan = Plan::new(connection, wanted, options)?;
    if options.dry_run {
        report::print_steps(&plan)?;
    }
    report::check_obstacles(&plan, options)?;
    report::announce_sequence_cost(&plan);
    if !options.dry_run {
        timeline::release_memory_guard();
        interrupt::defer();
        report::announce_temporary_acls(&plan);
        execute::run(connection, &plan, options)?;
    }
    report::print_summary(&plan, options)?;
    Ok(ExitStatus::Success)
}
