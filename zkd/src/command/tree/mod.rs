//! `zkd tree`: shows, compares and exports a subtree as it was at an earlier point, and writes such
//! a subtree to a live ensemble.
//!
//! `restore` and `import` differ only in their source. Both compare it with the ensemble
//! (`survey`), derive the writes (`plan`) and send them (`execute`).

mod diff;
mod execute;
mod export;
mod import;
mod interrupt;
mod plan;
mod report;
mod restore;
mod survey;
mod target;

use std::io::Write;

use clap::{Args, Subcommand};
use zkd::error::ExitStatus;
use zkd::record::data::Acl;
use zkd_state::tree::{DataTree, EphemeralKind};

use super::timeline::{PointArgs, Position, SourceArgs};
use super::walk::SubtreeWalk;
use super::znode_text::{self, DataPreview};
use super::{CommandError, format};

/// Text printed at the end of `zkd tree --help`.
const AFTER_HELP: &str = "\
Examples:
  zkd tree show /app --from zoo.cfg --at '15m ago'
  zkd tree diff /app --from zoo.cfg --since 2026-03-01T14:05:00Z
  zkd tree export /app --from zoo.cfg > app.json
  zkd tree import app.json --server zk1:2181 --to /copy
  zkd tree restore /app --from zoo.cfg --before 0x100000010 --server zk1:2181 --dry-run";

/// Arguments of `tree`.
#[derive(Debug, Args)]
#[command(after_help = AFTER_HELP)]
pub(crate) struct TreeArgs {
    #[command(subcommand)]
    tool: TreeCommand,
}

#[derive(Debug, Subcommand)]
enum TreeCommand {
    /// Print a subtree as it was at a time or a zxid.
    Show(ShowArgs),
    /// List the znodes that differ between two times or zxids. Exits with 1 if any do.
    Diff(diff::DiffArgs),
    /// Write a subtree to stdout as JSON, with its ACLs and binary data.
    Export(SubtreeArgs),
    /// Write an exported subtree to a live ensemble.
    Import(restore::ImportArgs),
    /// Write a subtree as it was at a time or a zxid to a live ensemble.
    Restore(restore::SubtreeRestoreArgs),
}

/// Arguments that select a subtree at one point.
#[derive(Debug, Args)]
struct SubtreeArgs {
    /// The root of the subtree.
    #[arg(default_value = "/", value_parser = znode_text::parse_path)]
    path: String,

    #[command(flatten)]
    source: SourceArgs,

    #[command(flatten)]
    point: PointArgs,
}

#[derive(Debug, Args)]
struct ShowArgs {
    #[command(flatten)]
    subtree: SubtreeArgs,

    /// Print all of the data, instead of only its first bytes.
    #[arg(short, long)]
    data: bool,

    /// Print one JSON object per line, including all data.
    #[arg(long)]
    json: bool,
}

/// Runs the subcommand.
pub(crate) fn run(args: &TreeArgs) -> ExitStatus {
    let done = match &args.tool {
        TreeCommand::Show(args) => show(args),
        TreeCommand::Diff(args) => diff::run(args),
        TreeCommand::Export(args) => export::run(args),
        TreeCommand::Import(args) => restore::import(args),
        TreeCommand::Restore(args) => restore::restore(args),
    };
    done.unwrap_or_else(|failure| failure.report())
}

/// Rebuilds the selected tree. Fails if it has no znode at `root`.
fn load_subtree(
    root: &str,
    source: &SourceArgs,
    point: &PointArgs,
) -> Result<(DataTree, Position), CommandError> {
    require_root(root, source.load_tree(point.selection())?)
}

/// Returns the tree and its position. Fails if it has no znode at `root`.
fn require_root(
    root: &str,
    (tree, position): (DataTree, Position),
) -> Result<(DataTree, Position), CommandError> {
    if tree.node(root).is_some() {
        return Ok((tree, position));
    }
    Err(CommandError::new(
        ExitStatus::Failure,
        format!(
            "{root} does not exist as of {position}; `zkd history` shows when it did, and --at or \
             --before selects that point"
        ),
    ))
}

fn show(args: &ShowArgs) -> Result<ExitStatus, CommandError> {
    let SubtreeArgs {
        path: root,
        source,
        point,
    } = &args.subtree;
    let (tree, _) = load_subtree(root, source, point)?;

    let mut out = znode_text::buffered_stdout();
    let open_acl = Acl::open();
    let mut znodes = SubtreeWalk::new(&tree, root);
    while let Some((path, node)) = znodes.advance() {
        if args.json {
            znode_text::write_json_line(&mut out, &export::ExportedZnode::new(path, node))?;
            continue;
        }

        let data = DataPreview::new(node.data(), args.data);
        write!(out, "{} {data}", format::escape_control(path))?;
        if node.acl() != open_acl {
            write!(out, " {}", format::acl_text(node.acl()))?;
        }
        match node.ephemeral_kind() {
            EphemeralKind::Persistent => writeln!(out)?,
            EphemeralKind::Ephemeral(owner) => writeln!(out, " ephemeral of session {owner}")?,
            EphemeralKind::Container => writeln!(out, " container")?,
            EphemeralKind::Ttl(ttl_ms) => writeln!(out, " ttl {ttl_ms} ms")?,
        }
    }

    out.flush()?;
    Ok(ExitStatus::Success)
}
