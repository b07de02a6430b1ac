//! `zkd txnlog`: prints and verifies transaction logs, and makes truncated copies.
//!
//! Logs are never modified, and `show` and `verify` also work on those of a running server.
//! Corruption is reported at its position among the transactions. Apache counterpart:
//! `zkTxnLogToolkit.sh`.

mod txn;

use std::fs::File;
use std::io::{self, BufWriter, ErrorKind, Read, Write};
use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use serde_json::json;
use zkd::error::ExitStatus;
use zkd::ids::Zxid;
use zkd_replication::storage::{self, LogFileScanner, LogItem, LogRecord};

use super::data_owner::DataOwner;
use super::{CommandError, data_dirs, format, print};

/// Arguments of `txnlog`.
#[derive(Debug, Args)]
pub(crate) struct TxnLogArgs {
    #[command(subcommand)]
    tool: TxnLogCommand,
}

#[derive(Debug, Subcommand)]
enum TxnLogCommand {
    /// Print the transactions, one per line, and any corruption.
    Show(InspectArgs),
    /// Check transaction logs for corruption and summarize their contents.
    Verify(InspectArgs),
    /// Copy a transaction log up to a given zxid.
    Chop(ChopArgs),
}

#[derive(Debug, Args)]
struct InspectArgs {
    /// Transaction log files (log.HEX), or data directories, in which all logs are read.
    #[arg(required = true, value_name = "LOG|DIR")]
    paths: Vec<PathBuf>,

    /// Print one JSON object per line.
    #[arg(long)]
    json: bool,
}

#[derive(Debug, Args)]
struct ChopArgs {
    /// The transaction log file. It is not modified; the copy is written next to it as
    /// LOG.choppedHEX.
    log: PathBuf,

    /// The last zxid to copy, such as 0x100000010.
    #[arg(short = 'z', long, value_parser = format::parse_zxid)]
    zxid: Zxid,
}

/// Runs the subcommand. Exits with status 3 if a log is corrupt.
pub(crate) fn run(args: &TxnLogArgs) -> ExitStatus {
    let done = match &args.tool {
        TxnLogCommand::Show(args) => inspect_logs(args, show),
        TxnLogCommand::Verify(args) => inspect_logs(args, verify),
        TxnLogCommand::Chop(args) => chop(args),
    };
    done.unwrap_or_else(|failure| failure.report())
}

/// Function that processes one transaction log and returns true if it is intact.
type InspectFn = fn(&str, LogFileScanner<File>, bool, &mut dyn Write) -> Result<bool, CommandError>;

fn inspect_logs(args: &InspectArgs, inspect: InspectFn) -> Result<ExitStatus, CommandError> {
    let mut out = BufWriter::new(io::stdout().lock());
    let mut is_intact = true;
    for path in &args.paths {
        let (disk, names) = data_dirs::resolve_files(path, "transaction logs", storage::log_names)?;
        for name in names {
            is_intact &= inspect(
                &name,
                LogFileScanner::open(&disk, &name)?,
                args.json,
                &mut out,
            )?;
        }
    }
    out.flush()?;
    Ok(if is_intact {
        ExitStatus::Success
    } else {
        ExitStatus::UnusableData
    })
}

fn show(
    name: &str,
    mut log: LogFileScanner<File>,
    as_json: bool,
    out: &mut dyn Write,
) -> Result<bool, CommandError> {
    if !as_json {
        writeln!(out, "ZooKeeper Transactional Log File {name}")?;
    }

    let mut count = 0_u64;
    let mut is_intact = true;
    while let Some(item) = log.next_item()? {
        match item {
            LogItem::Txn(record) => {
                count += 1;
                is_intact &= txn::print_txn(&record, as_json, out)?;
            }
            LogItem::Damage { offset, next, what } => {
                is_intact = false;
                if as_json {
                    let damage =
                        json!({"log": name, "damage": what, "offset": offset, "next": next});
                    writeln!(out, "{damage}")?;
                } else {
                    writeln!(out, "CORRUPT {}", describe_corruption(offset, next, &what))?;
                }
            }
            LogItem::End { offset, is_torn } if !as_json => {
                writeln!(
                    out,
                    "EOF reached after {count} txns{}.",
                    describe_tail(offset, is_torn)
                )?;
            }
            LogItem::End { .. } => {}
        }
    }
    Ok(is_intact)
}

/// Summary of one transaction log.
#[derive(Default)]
struct LogSummary {
    count: u64,
    first: Option<Zxid>,
    last: Option<Zxid>,
    end_offset_and_is_torn: Option<(u64, bool)>,
    corruptions: Vec<(u64, Option<u64>, String)>,
}

impl LogSummary {
    fn add(&mut self, record: &LogRecord) {
        self.count += 1;
        self.first.get_or_insert(record.zxid);
        self.last = self.last.max(Some(record.zxid));
        if let Err(error) = txn::decode(record) {
            self.corruptions.push((
                record.offset,
                None,
                txn::describe_decode_error(record, &error),
            ));
        }
    }
}

fn verify(
    name: &str,
    mut log: LogFileScanner<File>,
    as_json: bool,
    out: &mut dyn Write,
) -> Result<bool, CommandError> {
    let mut contents = LogSummary::default();
    while let Some(item) = log.next_item()? {
        match item {
            LogItem::Txn(record) => contents.add(&record),
            LogItem::Damage { offset, next, what } => {
                contents.corruptions.push((offset, next, what))
            }
            LogItem::End { offset, is_torn } => {
                contents.end_offset_and_is_torn = Some((offset, is_torn))
            }
        }
    }

    let is_intact = contents.corruptions.is_empty();
    if as_json {
        let damage: Vec<_> = (contents.corruptions.iter())
            .map(|(offset, next, what)| json!({"damage": what, "offset": offset, "next": next}))
            .collect();
        let summary = json!({
            "log": name,
            "whole": is_intact,
            "txns": contents.count,
            "first": contents.first.map(|zxid| zxid.to_string()),
            "last": contents.last.map(|zxid| zxid.to_string()),
            "end": contents.end_offset_and_is_torn.map(|(offset, _)| offset),
            "unfinished_write": contents.end_offset_and_is_torn.is_some_and(|(_, is_torn)| is_torn),
            "damage": damage,
        });
        writeln!(out, "{summary}")?;
        return Ok(is_intact);
    }

    let state = if is_intact { "intact" } else { "CORRUPT" };
    write!(out, "{name}: {state}, {} txns", contents.count)?;
    if let (Some(first), Some(last)) = (contents.first, contents.last) {
        write!(out, " from {first} to {last}")?;
    }
    let (offset, is_torn) = contents.end_offset_and_is_torn.unwrap_or_default();
    writeln!(out, "{}", describe_tail(offset, is_torn))?;
    for (offset, next, what) in contents.corruptions {
        writeln!(out, "  {}", describe_corruption(offset, next, &what))?;
    }
    Ok(is_intact)
}

fn describe_corruption(offset: u64, next: Option<u64>, what: &str) -> String {
    let suffix = match next {
        // Some causes already include the next offset.
        Some(next) if next == offset || mentions_offset(what, next) => String::new(),
        Some(next) => format!("; valid records resume at offset {next}"),
        None => "; nothing after it is readable".to_owned(),
    };
    format!("at offset {offset}: {what}{suffix}")
}

fn mentions_offset(text: &str, offset: u64) -> bool {
    text.split(&format!("offset {offset}"))
        .skip(1)
        .any(|rest| !rest.starts_with(|c: char| c.is_ascii_digit()))
}

/// Describes a torn write at the end of a log. Returns an empty string if there is none.
fn describe_tail(offset: u64, is_torn: bool) -> String {
    if is_torn {
        format!(", followed by a torn write at offset {offset}, which was never acknowledged")
    } else {
        String::new()
    }
}

fn chop(args: &ChopArgs) -> Result<ExitStatus, CommandError> {
    let path = &args.log;
    if path.is_dir() {
        return Err(CommandError::invalid(format!(
            "{}: is a directory; specify a single transaction log file",
            path.display()
        )));
    }

    let (disk, names) = data_dirs::resolve_files(path, "transaction logs", storage::log_names)?;
    let dir = path.parent().unwrap_or(Path::new(""));
    let _lock = data_dirs::lock(dir)?;

    let mut log = LogFileScanner::open(&disk, &names[0])?;
    let mut kept = 0_u64;
    let mut omitted = 0_u64;
    let mut last = None;
    let mut end = None;
    while let Some(item) = log.next_item()? {
        match item {
            LogItem::Txn(record) if record.zxid <= args.zxid => {
                kept += 1;
                last = Some(record.zxid);
            }
            LogItem::Txn(record) => {
                end.get_or_insert(record.offset);
                omitted += 1;
            }
            LogItem::End { offset, .. } => {
                end.get_or_insert(offset);
            }
            LogItem::Damage { offset, next, what } if end.is_none() => {
                return Err(CommandError {
                    status: ExitStatus::UnusableData,
                    problems: format!(
                        "{} {}",
                        path.display(),
                        describe_corruption(offset, next, &what)
                    ),
                });
            }
            LogItem::Damage { .. } => {}
        }
    }
    let (Some(end), true) = (end, last == Some(args.zxid)) else {
        return Err(CommandError::invalid(format!(
            "{}: transaction {} is not in this log",
            path.display(),
            args.zxid
        )));
    };

    // The log may be readable only for root.
    let source = File::open(path);
    let owner = DataOwner::of(&data_dirs::DataDirs::from_dir(dir))?;
    let copy = format!("{}.chopped{:x}", path.display(), args.zxid.0);
    let copy = owner.reachable_path(Path::new(&copy))?;
    owner.switch_permanently()?;

    source
        .and_then(|source| copy_first_bytes(source, end, &copy))
        .map_err(|error| {
            let what = if error.kind() == ErrorKind::AlreadyExists {
                "already exists; refusing to overwrite it".to_owned()
            } else {
                format!("failed to write: {error}")
            };
            CommandError::invalid(format!("{}: {what}", copy.display()))
        })?;

    let text = format!(
        "{}: copied {kept} txns up to {}; omitted {omitted} after it\n",
        copy.display(),
        args.zxid
    );
    Ok(print(&text, ExitStatus::Success))
}

fn copy_first_bytes(from: File, length: u64, to: &Path) -> io::Result<()> {
    let mut source = from.take(length);
    let mut copy = File::create_new(to)?;
    io::copy(&mut source, &mut copy)?;
    copy.sync_all()
}

#[cfg(test)]
mod tests {
    use super::describe_corruption;

    #[test]
    fn next_valid_offset_is_reported_once() {
        for cause in [
            "valid records from offset 284",
            "valid records follow at offset 284, but",
            "fsynced up to offset 2840",
        ] {
            let text = describe_corruption(180, Some(284), cause);
            let numbers = text.split(|c: char| !c.is_ascii_digit());
            assert_eq!(numbers.filter(|&n| n == "284").count(), 1, "{text}");
        }
    }
}
