//! `zkd snapshot`: prints, verifies and compares snapshots.
//!
//! The command writes no files. Of a corrupt snapshot, it shows the part before the first
//! corruption. Apache counterparts: `zkSnapShotToolkit.sh`, `zkSnapshotComparer.sh`.

use std::cmp::Ordering;
use std::io::{self, BufWriter, Write};
use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use serde_json::json;
use zkd::error::ExitStatus;
use zkd_replication::storage::{self, Disk, ReadOnlyDisk, SalvagedSnapshot, StorageError};
use zkd_runtime::status::format_date;
use zkd_state::tree::{DataTree, NodeRef};

use super::{CommandError, data_dirs, format, print_stderr};

/// Arguments of `snapshot`.
#[derive(Debug, Args)]
pub(crate) struct SnapshotArgs {
    #[command(subcommand)]
    tool: SnapshotCommand,
}

#[derive(Debug, Subcommand)]
enum SnapshotCommand {
    /// Print the znodes and sessions.
    Show(ShowArgs),
    /// Check snapshots for corruption and summarize their contents.
    Verify(VerifyArgs),
    /// List the znodes that differ between two snapshots. Exits with 1 if any do.
    Diff(DiffArgs),
}

#[derive(Debug, Args)]
struct ShowArgs {
    /// A snapshot file (snapshot.HEX, optionally .gz or .snappy), or a data directory, whose
    /// newest snapshot is used.
    #[arg(value_name = "SNAPSHOT|DIR")]
    path: PathBuf,

    /// Print znode data as base64, instead of only its length.
    #[arg(short, long)]
    data: bool,

    /// Print one JSON object per line, including znode data.
    #[arg(long)]
    json: bool,
}

#[derive(Debug, Args)]
struct VerifyArgs {
    /// Snapshot files, or data directories, in which all snapshots are checked.
    #[arg(required = true, value_name = "SNAPSHOT|DIR")]
    paths: Vec<PathBuf>,

    /// Print one JSON object per line.
    #[arg(long)]
    json: bool,
}

#[derive(Debug, Args)]
struct DiffArgs {
    /// A snapshot file, or a data directory, whose newest snapshot is used.
    left: PathBuf,

    /// The snapshot file or data directory to compare it with.
    right: PathBuf,

    /// Print one JSON object per line.
    #[arg(long)]
    json: bool,
}

/// Runs the subcommand. Exits with status 3 if a snapshot is corrupt.
pub(crate) fn run(args: &SnapshotArgs) -> ExitStatus {
    let done = match &args.tool {
        SnapshotCommand::Show(args) => show(args),
        SnapshotCommand::Verify(args) => verify(args),
        SnapshotCommand::Diff(args) => diff(args),
    };
    done.unwrap_or_else(|failure| failure.report())
}

/// Loads the newest snapshot at `path`, reports any corruption, and returns the snapshot with the
/// exit status.
fn load_newest(path: &Path) -> Result<(SalvagedSnapshot, ExitStatus), CommandError> {
    let (disk, names) = data_dirs::resolve_files(path, "snapshots", storage::snapshot_names)?;
    let read = storage::read_snapshot(&disk, &names[0])?;
    let status = match &read.damage {
        None => ExitStatus::Success,
        Some((offset, what)) => {
            let path = disk.path(storage::Dir::Snap, &names[0]);
            print_stderr(&format!(
                "error: {} at offset {offset}: {what}; only the data before this offset is \
                 readable",
                path.display()
            ));
            ExitStatus::UnusableData
        }
    };
    Ok((read, status))
}

fn show(args: &ShowArgs) -> Result<ExitStatus, CommandError> {
    let (read, status) = load_newest(&args.path)?;
    let mut out = BufWriter::new(io::stdout().lock());
    if args.json {
        show_json(&read.tree, &mut out)?;
    } else {
        show_text(&read, args.data, &mut out)?;
    }
    out.flush()?;
    Ok(status)
}

fn show_text(read: &SalvagedSnapshot, with_data: bool, out: &mut dyn Write) -> io::Result<()> {
    let tree = &read.tree;
    writeln!(out, "ZNode Details (count={}):", tree.node_count())?;
    for (path, node) in tree.znodes() {
        let stat = node.stat_persisted();
        writeln!(out, "----\n{}", format::escape_control(&path))?;
        writeln!(out, "  cZxid = {:#016x}", stat.czxid.0)?;
        writeln!(out, "  ctime = {}", format_date(stat.ctime))?;
        writeln!(out, "  mZxid = {:#016x}", stat.mzxid.0)?;
        writeln!(out, "  mtime = {}", format_date(stat.mtime))?;
        writeln!(out, "  pZxid = {:#016x}", stat.pzxid.0)?;
        writeln!(out, "  cversion = {}", stat.cversion)?;
        writeln!(out, "  dataVersion = {}", stat.version)?;
        writeln!(out, "  aclVersion = {}", stat.aversion)?;
        writeln!(out, "  ephemeralOwner = {:#016x}", stat.ephemeral_owner)?;
        if with_data {
            let data = format::base64(node.data()).unwrap_or_default();
            writeln!(out, "  data = {data}")?;
        } else {
            let length = node.data().map_or(0, <[u8]>::len);
            writeln!(out, "  dataLength = {length}")?;
        }
    }

    writeln!(out, "----\nSession Details (sid, timeout, ephemeralCount):")?;
    for (session, timeout_ms) in tree.sessions() {
        let count = tree.ephemerals(*session).count();
        writeln!(out, "{session}, {timeout_ms}, {count}")?;
    }

    if let Some((zxid, digest)) = read.digest {
        writeln!(out, "Target zxid digest is: {:x}, {digest}", zxid.0)?;
    }
    writeln!(out, "----\nLast zxid: {}", tree.last_processed_zxid())
}

fn show_json(tree: &DataTree, out: &mut dyn Write) -> io::Result<()> {
    for (path, node) in tree.znodes() {
        let stat = node.stat_persisted();
        let line = json!({
            "path": path,
            "czxid": stat.czxid.to_string(),
            "ctime": stat.ctime,
            "mzxid": stat.mzxid.to_string(),
            "mtime": stat.mtime,
            "pzxid": stat.pzxid.to_string(),
            "cversion": stat.cversion,
            "version": stat.version,
            "aversion": stat.aversion,
            "ephemeralOwner": format!("{:#x}", stat.ephemeral_owner),
            "acl": format::acl_json(node.acl()),
            "data": format::base64(node.data()),
        });
        writeln!(out, "{line}")?;
    }

    for (session, timeout_ms) in tree.sessions() {
        let ephemerals: Vec<_> = tree.ephemerals(*session).collect();
        let line = json!({"session": session.to_string(), "timeout": timeout_ms, "ephemerals": ephemerals});
        writeln!(out, "{line}")?;
    }
    Ok(())
}

fn verify(args: &VerifyArgs) -> Result<ExitStatus, CommandError> {
    let mut out = BufWriter::new(io::stdout().lock());
    let mut status = ExitStatus::Success;
    for path in &args.paths {
        let (disk, names) = data_dirs::resolve_files(path, "snapshots", storage::snapshot_names)?;
        for name in names {
            if !verify_one(&disk, &name, args.json, &mut out)? {
                status = ExitStatus::UnusableData;
            }
        }
    }
    out.flush()?;
    Ok(status)
}

/// Prints the summary of one snapshot. Returns true if it is intact.
fn verify_one(
    disk: &ReadOnlyDisk,
    name: &str,
    as_json: bool,
    out: &mut dyn Write,
) -> Result<bool, CommandError> {
    let SalvagedSnapshot {
        tree,
        digest,
        damage,
    } = match storage::read_snapshot(disk, name) {
        // The file is entirely unreadable. Report it and continue with the others.
        Err(StorageError::Corrupt { offset, what, .. }) => {
            if as_json {
                let line = json!({"snapshot": name, "whole": false, "znodes": 0, "damage": what, "offset": offset});
                writeln!(out, "{line}")?;
            } else {
                writeln!(out, "{name}: CORRUPT at offset {offset}: {what}")?;
            }
            return Ok(false);
        }
        read => read?,
    };

    let znodes = tree.node_count();
    let sessions = tree.sessions().len();
    let zxid = tree.last_processed_zxid();
    let until = digest.map(|(until, _)| until).filter(|until| *until > zxid);
    if as_json {
        let line = json!({
            "snapshot": name,
            "whole": damage.is_none(),
            "znodes": znodes,
            "sessions": sessions,
            "zxid": zxid.to_string(),
            "until": until.map(|until| until.to_string()),
            "digest": format!("{:#x}", tree.digest()),
            "damage": damage.as_ref().map(|(_, what)| what),
            "offset": damage.as_ref().map(|(offset, _)| offset),
        });
        writeln!(out, "{line}")?;
        return Ok(damage.is_none());
    }

    if let Some((offset, what)) = damage {
        writeln!(
            out,
            "{name}: CORRUPT at offset {offset}: {what}; {znodes} znodes before it are readable"
        )?;
        return Ok(false);
    }

    write!(out, "{name}: intact, {znodes} znodes, {sessions} sessions")?;
    if let Some(until) = until {
        write!(
            out,
            ", fuzzy (written while transactions up to {until} were applied)"
        )?;
    }
    writeln!(out)?;
    Ok(true)
}

fn diff(args: &DiffArgs) -> Result<ExitStatus, CommandError> {
    let (left, left_status) = load_newest(&args.left)?;
    let (right, right_status) = load_newest(&args.right)?;

    let mut out = BufWriter::new(io::stdout().lock());
    let mut left_nodes = left.tree.znodes().peekable();
    let mut right_nodes = right.tree.znodes().peekable();
    let mut differ = false;
    loop {
        let order = match (left_nodes.peek(), right_nodes.peek()) {
            (None, None) => break,
            (Some(_), None) => Ordering::Less,
            (None, Some(_)) => Ordering::Greater,
            // Compare in traversal order, in which a znode's children precede its next sibling.
            (Some((a, _)), Some((b, _))) => a.split('/').cmp(b.split('/')),
        };
        let (sign, path, fields) = match order {
            Ordering::Less => ('-', left_nodes.next().map(|(path, _)| path), Vec::new()),
            Ordering::Greater => ('+', right_nodes.next().map(|(path, _)| path), Vec::new()),
            Ordering::Equal => match (left_nodes.next(), right_nodes.next()) {
                (Some((path, a)), Some((_, b))) => ('!', Some(path), differences(a, b)),
                _ => break,
            },
        };
        let Some(path) = path.filter(|_| sign != '!' || !fields.is_empty()) else {
            continue;
        };

        differ = true;
        if args.json {
            let side = match sign {
                '-' => "left",
                '+' => "right",
                _ => "both",
            };
            writeln!(
                out,
                "{}",
                json!({"path": path, "in": side, "differ": fields})
            )?;
        } else {
            let path = format::escape_control(&path);
            writeln!(
                out,
                "{}",
                format!("{sign} {path} {}", fields.join(", ")).trim_end()
            )?;
        }
    }
    out.flush()?;

    Ok(match (left_status, right_status) {
        (ExitStatus::Success, ExitStatus::Success) if differ => ExitStatus::Failure,
        (ExitStatus::Success, status) | (status, _) => status,
    })
}

/// Returns the names of the fields that differ between two znodes.
fn differences(left: NodeRef<'_>, right: NodeRef<'_>) -> Vec<&'static str> {
    let (a, b) = (left.stat_persisted(), right.stat_persisted());
    [
        ("data", left.data() != right.data()),
        ("acl", left.acl() != right.acl()),
        ("czxid", a.czxid != b.czxid),
        ("ctime", a.ctime != b.ctime),
        ("mzxid", a.mzxid != b.mzxid),
        ("mtime", a.mtime != b.mtime),
        ("pzxid", a.pzxid != b.pzxid),
        ("cversion", a.cversion != b.cversion),
        ("version", a.version != b.version),
        ("aversion", a.aversion != b.aversion),
        ("ephemeralOwner", a.ephemeral_owner != b.ephemeral_owner),
    ]
    .into_iter()
    .filter_map(|(name, differs)| differs.then_some(name))
    .collect()
}
