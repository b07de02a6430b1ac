//! `zkd tree restore` and `zkd tree import`: write a subtree to a live ensemble as a client.
//!
//! Invariants:
//! - Nothing is written unless the whole plan is free of conflicts and obstacles.
//! - An existing znode is changed or deleted only on request, and only in the version that was
//!   compared.
//! - The command can be repeated after an interruption, and then finishes the work.

use std::path::PathBuf;

use clap::Args;
use zkd::error::ExitStatus;
use zkd::path;

use super::super::connection::Connection;
use super::super::timeline::{self, PointArgs, SourceArgs};
use super::super::walk::{self, SubtreeWalk};
use super::super::{CommandError, history, znode_text};
use super::plan::Plan;
use super::target::{TargetArgs, WantedTree, WantedZnode};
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
