//! `zkd tree diff`: lists the znodes that differ between two points of one history.
//!
//! Only one tree is in memory. The earlier state is reduced to a list of hashes and previews, which
//! is smaller than a tree, and the tree is then advanced to the later state.

use std::cmp::Ordering;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::io::{self, Write};

use clap::Args;
use serde::Serialize;
use zkd::error::ExitStatus;
use zkd::ids::Zxid;
use zkd_state::tree::{DataTree, NodeRef};

use super::super::timeline::{Point, Selection, SourceArgs};
use super::super::walk::{self, SubtreeWalk};
use super::super::znode_text::{self, DataPreview};
use super::super::{CommandError, format, print_stderr};

/// Arguments of `tree diff`.
#[derive(Debug, Args)]
pub(super) struct DiffArgs {
    /// The root of the subtree.
    #[arg(default_value = "/", value_parser = znode_text::parse_path)]
    path: String,

    /// Start from the tree just before this zxid or time: 0x100000010, 2026-03-01T14:05:00Z,
    /// '2026-03-01 15:05+01:00' or '15m ago'.
    #[arg(long, value_name = "ZXID|TIME", value_parser = Point::parse)]
    since: Point,

    /// Compare it with the tree after this zxid or at this time. The default is the end of the
    /// transaction logs.
    #[arg(long, value_name = "ZXID|TIME", value_parser = Point::parse)]
    until: Option<Point>,

    /// Print one JSON object per line.
    #[arg(long)]
    json: bool,

    #[command(flatten)]
    source: SourceArgs,
}

/// What is kept of one znode of the earlier tree.
struct Fingerprint {
    czxid: Zxid,
    data_hash: u64,
    acl_hash: u64,
    data_len: u32,
    /// Length of the path up to its last slash, which the previous path starts with too.
    parent_len: u32,
    /// Lengths of this znode's name and preview in [`Baseline`].
    name_len: u32,
    preview_len: Option<u8>,
}

/// The earlier state of a subtree, in path order.
#[derive(Default)]
struct Baseline {
    znodes: Vec<Fingerprint>,
    /// The last path components, each with its leading slash.
    names: String,
    previews: Vec<u8>,
}

fn hash(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

fn length(len: usize) -> u32 {
    u32::try_from(len).expect("paths and data have jute lengths")
}

impl Baseline {
    fn new(tree: &DataTree, root: &str) -> Self {
        let mut baseline = Self::default();
        let mut znodes = SubtreeWalk::new(tree, root);
        while let Some((path, node)) = znodes.advance() {
            let parent_len = path.rfind('/').unwrap_or_default();
            let preview = DataPreview::new(node.data(), false);
            baseline.names.push_str(&path[parent_len..]);
            baseline.previews.extend(preview.shown.unwrap_or_default());
            baseline.znodes.push(Fingerprint {
                czxid: node.stat_persisted().czxid,
                data_hash: hash(node.data()),
                acl_hash: hash(node.acl()),
                data_len: length(preview.total_bytes),
                parent_len: length(parent_len),
                name_len: length(path.len() - parent_len),
                preview_len: preview.shown.and_then(|s| u8::try_from(s.len()).ok()),
            });
        }
        baseline
    }
}

/// JSON form of a difference.
#[derive(Serialize)]
struct DifferenceLine<'a> {
    path: &'a str,
    change: &'static str,
    differ: &'a [&'static str],
}

/// Writer of the differences.
struct DiffPrinter<W> {
    out: W,
    as_json: bool,
    has_difference: bool,
}

impl<W: Write> DiffPrinter<W> {
    /// Prints a znode that exists in at least one of the trees, unless it is the same in both.
    fn compare(
        &mut self,
        path: &str,
        old: Option<(&Fingerprint, DataPreview<'_>)>,
        new: Option<NodeRef<'_>>,
    ) -> io::Result<()> {
        let mut differ = Vec::new();
        if let (Some((old, _)), Some(new)) = (old, new) {
            let fields = [
                ("recreated", old.czxid != new.stat_persisted().czxid),
                ("acl", old.acl_hash != hash(new.acl())),
                ("data", old.data_hash != hash(new.data())),
            ];
            for (name, is_different) in fields {
                if is_different {
                    differ.push(name);
                }
            }
            if differ.is_empty() {
                return Ok(());
            }
        }

        self.has_difference = true;
        let old = old.map(|(_, preview)| preview);
        let new = new.map(|node| DataPreview::new(node.data(), false));
        if self.as_json {
            let change = match (old, new) {
                (None, _) => "created",
                (_, None) => "deleted",
                _ => "changed",
            };
            let differ = &differ;
            let line = DifferenceLine {
                path,
                change,
                differ,
            };
            return znode_text::write_json_line(&mut self.out, &line);
        }

        let out = &mut self.out;
        let path = format::escape_control(path);
        match (old, new) {
            (Some(old), Some(new)) if differ.contains(&"data") => {
                writeln!(out, "! {path} {}: {old} -> {new}", differ.join(", "))
            }
            (Some(old), None) => writeln!(out, "- {path} {old}"),
            (None, Some(new)) => writeln!(out, "+ {path} {new}"),
            _ => writeln!(out, "! {path} {}", differ.join(", ")),
        }
    }

    /// Merges the two lists of znodes, which are both in path order.
    fn compare_all(&mut self, baseline: &Baseline, tree: &DataTree, root: &str) -> io::Result<()> {
        let mut names = baseline.names.as_str();
        let mut previews = baseline.previews.as_slice();
        let mut old_path = root.to_owned();
        let mut znodes = SubtreeWalk::new(tree, root);
        let mut new = znodes.advance();
        for fingerprint in &baseline.znodes {
            let name;
            (name, names) = names.split_at(fingerprint.name_len as usize);
            old_path.truncate(fingerprint.parent_len as usize);
            old_path.push_str(name);

            let shown;
            (shown, previews) = previews.split_at(fingerprint.preview_len.unwrap_or(0).into());
            let preview = DataPreview {
                shown: fingerprint.preview_len.map(|_| shown),
                total_bytes: fingerprint.data_len as usize,
            };

            let mut counterpart = None;
            while let Some((path, node)) = new {
                match walk::compare_paths(path, &old_path) {
                    Ordering::Less => self.compare(path, None, Some(node))?,
                    Ordering::Equal => counterpart = Some(node),
                    Ordering::Greater => break,
                }
                new = znodes.advance();
            }
            self.compare(&old_path, Some((fingerprint, preview)), counterpart)?;
        }

        while let Some((path, node)) = new {
            self.compare(path, None, Some(node))?;
            new = znodes.advance();
        }
        self.out.flush()
    }
}

pub(super) fn run(args: &DiffArgs) -> Result<ExitStatus, CommandError> {
    let timeline = args.source.open()?;
    let old = timeline.locate(Selection::Before(args.since))?;
    let new = timeline.locate(args.until.map_or(Selection::Latest, Selection::At))?;
    if new.zxid < old.zxid {
        return Err(CommandError::invalid("--until is earlier than --since"));
    }

    let tree = timeline.rebuild(&old)?;
    let baseline = Baseline::new(&tree, &args.path);
    let tree = timeline.advance(tree, &new)?;
    print_stderr(&format!("changes from {old} to {new}"));
    if baseline.znodes.is_empty() && tree.node(&args.path).is_none() {
        print_stderr(&format!("warning: {} exists at neither point", args.path));
    }

    let mut printer = DiffPrinter {
        out: znode_text::buffered_stdout(),
        as_json: args.json,
        has_difference: false,
    };
    printer.compare_all(&baseline, &tree, &args.path)?;
    Ok(if printer.has_difference {
        ExitStatus::Failure
    } else {
        ExitStatus::Success
    })
}
