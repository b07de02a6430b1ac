//! `zkd du`: shows which subtrees and znodes take the space, on a live server or in its files.
//!
//! Apache counterpart: `zkSnapshotRecursiveSummaryToolkit.sh`.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::io::{self, Write};

use clap::{Args, ValueEnum};
use zkd::client::ConnectString;
use zkd::error::ExitStatus;
use zkd_state::tree::SequenceCounter;

use super::connection::ConnectArgs;
use super::progress::Progress;
use super::timeline::{PointArgs, SourceArgs};
use super::walk::{self, SubtreeWalk};
use super::znode_text::{self, counted};
use super::{CommandError, format, print_stderr};

/// Text printed at the end of `zkd du --help`.
const AFTER_HELP: &str = "\
Examples:
  zkd du --from zoo.cfg                     the whole tree, from a server's files
  zkd du /app --depth 2 --server zk1:2181   two levels below /app, from a live server
  zkd du --from snapshot.300000053 --json

A warning on stderr names each znode that has used half of the sequence numbers for its children.";

/// Approximate bytes of a zkd server's memory that a znode takes besides its name and data.
const ZNODE_OVERHEAD_BYTES: u64 = 120;

/// Arguments of `du`.
#[derive(Debug, Args)]
#[command(after_help = AFTER_HELP)]
pub(crate) struct DuArgs {
    /// The root of the subtree to measure.
    #[arg(default_value = "/", value_parser = znode_text::parse_path)]
    path: String,

    /// List subtrees down to this many levels below PATH.
    #[arg(short, long, value_name = "LEVELS", default_value_t = 1)]
    depth: usize,

    /// Number of rows in each table.
    #[arg(short = 'n', long, value_name = "ROWS", default_value_t = 10)]
    top: usize,

    /// What to rank the subtrees by.
    #[arg(long, value_enum, default_value_t = SubtreeOrder::Memory)]
    sort: SubtreeOrder,

    /// Print one JSON object.
    #[arg(long)]
    json: bool,

    /// Read from this live server or ensemble instead of from files. This sends one request per
    /// znode.
    #[arg(
        long,
        value_name = "HOST:PORT,…[/CHROOT]",
        value_parser = ConnectString::parse,
        conflicts_with_all = ["from", "log_dir", "ignore_digest", "at", "before"]
    )]
    server: Option<ConnectString>,

    #[command(flatten)]
    source: SourceArgs,

    #[command(flatten)]
    point: PointArgs,

    #[command(flatten)]
    client: ConnectArgs,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum SubtreeOrder {
    /// The estimated memory on a zkd server: data, names, and 120 bytes for each znode.
    Memory,
    /// The size of the data.
    Bytes,
    /// The number of znodes.
    Znodes,
}

/// Size of a subtree, including its root.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct SubtreeSize {
    znodes: u64,
    /// Bytes of data, without the paths.
    bytes: u64,
    /// Estimated bytes of a server's memory.
    memory: u64,
}

/// The paths with the highest keys, of which the first in path order wins a tie.
struct Ranking<T> {
    capacity: usize,
    /// The lowest key is on top.
    rows: BinaryHeap<(Reverse<u64>, String, T)>,
}

impl<T: Ord> Ranking<T> {
    fn new(capacity: usize) -> Self {
        let rows = BinaryHeap::new();
        Self { capacity, rows }
    }

    fn offer(&mut self, key: u64, path: &str, value: T) {
        if self.rows.len() >= self.capacity {
            if self.rows.peek().is_none_or(|lowest| lowest.0.0 >= key) {
                return;
            }
            self.rows.pop();
        }
        self.rows.push((Reverse(key), path.to_owned(), value));
    }

    fn into_rows(self) -> impl Iterator<Item = (u64, String, T)> {
        let rows = self.rows.into_sorted_vec().into_iter();
        rows.map(|(key, path, value)| (key.0, path, value))
    }
}

/// Sums up znodes that arrive in path order.
struct Totals<'a> {
    args: &'a DuArgs,
    total: SubtreeSize,
    /// The listed subtrees that contain the current znode, outermost first, starting with PATH.
    open: Vec<(String, SubtreeSize)>,
    subtrees: Ranking<SubtreeSize>,
    largest: Ranking<()>,
    widest: Ranking<()>,
    unreadable_count: u64,
}

impl Totals<'_> {
    fn add(&mut self, path: &str, data_bytes: u64, child_count: u64, counter: SequenceCounter) {
        if let Some(warning) = counter.warning(path) {
            print_stderr(&format!("warning: {warning}"));
        }

        while (self.open.last()).is_some_and(|(root, _)| !walk::is_within(path, root)) {
            self.close_subtree();
        }
        if self.open.len() <= self.args.depth {
            self.open.push((path.to_owned(), SubtreeSize::default()));
        }
        let name_bytes = path.rsplit('/').next().map_or(0, str::len) as u64;
        for (_, size) in &mut self.open {
            size.memory += ZNODE_OVERHEAD_BYTES + name_bytes + data_bytes;
            size.znodes += 1;
            size.bytes += data_bytes;
        }
        if data_bytes > 0 {
            self.largest.offer(data_bytes, path, ());
        }
        if child_count > 0 {
            self.widest.offer(child_count, path, ());
        }
    }

    fn close_subtree(&mut self) {
        let Some((path, size)) = self.open.pop() else {
            return;
        };
        match self.args.sort {
            _ if self.open.is_empty() => self.total = size,
            SubtreeOrder::Memory => self.subtrees.offer(size.memory, &path, size),
            SubtreeOrder::Bytes => self.subtrees.offer(size.bytes, &path, size),
            SubtreeOrder::Znodes => self.subtrees.offer(size.znodes, &path, size),
        }
    }
}

/// Prints the sizes. Exits with status 1 if PATH does not exist or znodes could not be read.
pub(crate) fn run(args: &DuArgs) -> ExitStatus {
    measure(args).unwrap_or_else(|failure| failure.report())
}

fn measure(args: &DuArgs) -> Result<ExitStatus, CommandError> {
    let mut totals = Totals {
        args,
        total: SubtreeSize::default(),
        open: Vec::new(),
        subtrees: Ranking::new(args.top),
        largest: Ranking::new(args.top),
        widest: Ranking::new(args.top),
        unreadable_count: 0,
    };
    if let Some(servers) = &args.server {
        add_live_znodes(&mut totals, servers)?;
    } else {
        let (tree, _) = args.source.load_tree(args.point.selection())?;
        let mut znodes = SubtreeWalk::new(&tree, &args.path);
        while let Some((path, node)) = znodes.advance() {
            let data_bytes = node.data().map_or(0, <[u8]>::len);
            let counter = SequenceCounter::from_stored(node.stat_persisted().cversion);
            totals.add(path, data_bytes as u64, node.child_count() as u64, counter);
        }
    }
    while !totals.open.is_empty() {
        totals.close_subtree();
    }

    if totals.total.znodes == 0 {
        let message = format!("{} does not exist", args.path);
        return Err(CommandError::new(ExitStatus::Failure, message));
    }

    let unreadable_count = totals.unreadable_count;
    let mut out = znode_text::buffered_stdout();
    if args.json {
        write_json(totals, &mut out)?;
    } else {
        write_tables(totals, &mut out)?;
    }
    out.flush()?;

    if unreadable_count == 0 {
        return Ok(ExitStatus::Success);
    }
    print_stderr(&format!(
        "error: no permission to read {}, whose data and descendants are not counted; \
         authenticate with --auth, or use --from",
        counted(unreadable_count, "znode")
    ));
    Ok(ExitStatus::Failure)
}

fn add_live_znodes(totals: &mut Totals<'_>, servers: &ConnectString) -> Result<(), CommandError> {
    let connection = totals.args.client.connect(servers)?;
    let root = walk::prefixed(&servers.chroot, &totals.args.path);
    let progress = Progress::start("reading znodes", None);
    for (path, stat) in connection.list_subtrees(vec![root], |count| progress.add(count))? {
        totals.unreadable_count += u64::from(stat.is_none());
        let stat = stat.unwrap_or_default();
        let [data_bytes, child_count] =
            [stat.data_length, stat.num_children].map(|count| count.unsigned_abs().into());
        let user_path = &path[servers.chroot.len()..];
        let user_path = if user_path.is_empty() { "/" } else { user_path };
        totals.add(
            user_path,
            data_bytes,
            child_count,
            SequenceCounter::from_stat(&stat),
        );
    }
    Ok(())
}

fn write_tables(totals: Totals<'_>, out: &mut impl Write) -> io::Result<()> {
    let SubtreeSize { znodes, bytes, .. } = totals.total;
    let znodes = counted(znodes, "znode");
    let bytes = counted(bytes, "byte");
    writeln!(out, "{}: {znodes}, {bytes} of data", totals.args.path)?;

    writeln!(
        out,
        "\n{:>12}  {:>9}  {:>12}  LARGEST SUBTREES",
        "BYTES", "ZNODES", "MEMORY"
    )?;
    for (_, path, size) in totals.subtrees.into_rows() {
        let SubtreeSize {
            znodes,
            bytes,
            memory,
        } = size;
        let path = format::escape_control(&path);
        writeln!(out, "{bytes:>12}  {znodes:>9}  {memory:>12}  {path}")?;
    }

    for (unit, title, ranking) in [
        ("BYTES", "LARGEST ZNODES", totals.largest),
        ("CHILDREN", "WIDEST PARENTS", totals.widest),
    ] {
        writeln!(out, "\n{unit:>12}  {title}")?;
        for (key, path, ()) in ranking.into_rows() {
            writeln!(out, "{key:>12}  {}", format::escape_control(&path))?;
        }
    }
    Ok(())
}

fn write_json(totals: Totals<'_>, out: &mut impl Write) -> io::Result<()> {
    use serde_json::{Value, json};
    let rows = |ranking: Ranking<()>, unit: &str| -> Vec<Value> {
        let row = |(key, path, ())| json!({"path": path, unit: key});
        ranking.into_rows().map(row).collect()
    };
    let subtrees: Vec<_> = (totals.subtrees.into_rows())
        .map(|(_, path, size)| {
            let SubtreeSize {
                znodes,
                bytes,
                memory,
            } = size;
            json!({"path": path, "znodes": znodes, "bytes": bytes, "memory": memory})
        })
        .collect();

    let report = json!({
        "path": totals.args.path,
        "znodes": totals.total.znodes,
        "bytes": totals.total.bytes,
        "memory": totals.total.memory,
        "unreadable": totals.unreadable_count,
        "subtrees": subtrees,
        "largest": rows(totals.largest, "bytes"),
        "widest": rows(totals.widest, "children"),
    });
    znode_text::write_json_line(out, &report)
}
