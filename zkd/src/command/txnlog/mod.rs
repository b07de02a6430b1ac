//! `zkd txnlog`: prints and verifies transaction logs, and makes truncated copies.
//!
//! Logs are never modified, and `show` and `verify` also work on those of a running server.
//! Corruption is reported at its position among the transactions. Apache counterpart:
//! `zkTxnLogToolkit.sh`.

mod txn;

use std::fs::File;
use std::io::{self, BufWriter, ErrorKind, Read, Write};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::{Args, Subcommand};
use serde_json::json;
use zkd::ids::Zxid;
use zkd::storage::{self, LogFile, LogPiece, LogRecord};

use super::{EXIT_DATA, Failure, data, print, words};

/// Arguments of `txnlog`.
#[derive(Debug, Args)]
pub(crate) struct TxnLogArgs {
    #[command(subcommand)]
    tool: Tool,
}

#[derive(Debug, Subcommand)]
enum Tool {
    /// Print the transactions, one per line, and any corruption.
    Show(LookArgs),
    /// Check transaction logs for corruption and summarize their contents.
    Verify(LookArgs),
    /// Copy a transaction log up to a given zxid.
    Chop(ChopArgs),
}

#[derive(Debug, Args)]
struct LookArgs {
    /// Transaction log files (log.HEX), or data directories to read all their logs.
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
    #[arg(short = 'z', long, value_parser = words::zxid)]
    zxid: Zxid,
}

/// Runs the subcommand. Exits with status 3 if a log is corrupt.
pub(crate) fn run(args: &TxnLogArgs) -> ExitCode {
    let done = match &args.tool {
        Tool::Show(args) => look(args, show),
        Tool::Verify(args) => look(args, verify),
        Tool::Chop(args) => chop(args),
    };
    done.unwrap_or_else(|failure| failure.tell())
}

/// Function that processes one transaction log and returns true if it is intact.
type Look = fn(&str, LogFile<File>, bool, &mut dyn Write) -> Result<bool, Failure>;

fn look(args: &LookArgs, one: Look) -> Result<ExitCode, Failure> {
    let mut out = BufWriter::new(io::stdout().lock());
    let mut is_whole = true;
    for path in &args.paths {
        let (disk, names) = data::files_at(path, "transaction logs", storage::log_names)?;
        for name in names {
            is_whole &= one(&name, LogFile::open(&disk, &name)?, args.json, &mut out)?;
        }
    }
    out.flush()?;
    Ok(if is_whole {
        ExitCode::SUCCESS
    } else {
        ExitCode::from(EXIT_DATA)
    })
}

fn show(
    name: &str,
    mut log: LogFile<File>,
    as_json: bool,
    out: &mut dyn Write,
) -> Result<bool, Failure> {
    if !as_json {
        writeln!(out, "ZooKeeper Transactional Log File {name}")?;
    }
    let (mut count, mut is_whole) = (0_u64, true);
    while let Some(piece) = log.next_piece()? {
        match piece {
            LogPiece::Txn(record) => {
                count += 1;
                is_whole &= txn::write(&record, as_json, out)?;
            }
            LogPiece::Damage { offset, next, what } => {
                is_whole = false;
                if as_json {
                    let damage =
                        json!({"log": name, "damage": what, "offset": offset, "next": next});
                    writeln!(out, "{damage}")?;
                } else {
                    writeln!(out, "CORRUPT {}", damage(offset, next, &what))?;
                }
            }
            LogPiece::End { offset, is_torn } if !as_json => {
                writeln!(
                    out,
                    "EOF reached after {count} txns{}.",
                    tail(offset, is_torn)
                )?;
            }
            LogPiece::End { .. } => {}
        }
    }
    Ok(is_whole)
}

/// Summary of one transaction log.
#[derive(Default)]
struct Contents {
    count: u64,
    first: Option<Zxid>,
    last: Option<Zxid>,
    end: Option<(u64, bool)>,
    damage: Vec<(u64, Option<u64>, String)>,
}

impl Contents {
    fn add(&mut self, record: &LogRecord) {
        self.count += 1;
        self.first.get_or_insert(record.zxid);
        self.last = self.last.max(Some(record.zxid));
        if let Err(error) = txn::read(record) {
            self.damage
                .push((record.offset, None, txn::unreadable(record, &error)));
        }
    }
}

fn verify(
    name: &str,
    mut log: LogFile<File>,
    as_json: bool,
    out: &mut dyn Write,
) -> Result<bool, Failure> {
    let mut found = Contents::default();
    while let Some(piece) = log.next_piece()? {
        match piece {
            LogPiece::Txn(record) => found.add(&record),
            LogPiece::Damage { offset, next, what } => found.damage.push((offset, next, what)),
            LogPiece::End { offset, is_torn } => found.end = Some((offset, is_torn)),
        }
    }
    let is_whole = found.damage.is_empty();
    if as_json {
        let damage: Vec<_> = (found.damage.iter())
            .map(|(offset, next, what)| json!({"damage": what, "offset": offset, "next": next}))
            .collect();
        let summary = json!({
            "log": name,
            "whole": is_whole,
            "txns": found.count,
            "first": found.first.map(|zxid| zxid.to_string()),
            "last": found.last.map(|zxid| zxid.to_string()),
            "end": found.end.map(|(offset, _)| offset),
            "unfinished_write": found.end.is_some_and(|(_, is_torn)| is_torn),
            "damage": damage,
        });
        writeln!(out, "{summary}")?;
        return Ok(is_whole);
    }
    let state = if is_whole { "intact" } else { "CORRUPT" };
    write!(out, "{name}: {state}, {} txns", found.count)?;
    if let (Some(first), Some(last)) = (found.first, found.last) {
        write!(out, " from {first} to {last}")?;
    }
    let (offset, is_torn) = found.end.unwrap_or_default();
    writeln!(out, "{}", tail(offset, is_torn))?;
    for (offset, next, what) in found.damage {
        writeln!(out, "  {}", damage(offset, next, &what))?;
    }
    Ok(is_whole)
}

fn damage(offset: u64, next: Option<u64>, what: &str) -> String {
    let behind = match next {
        // Some causes already include the next offset.
        Some(next) if next == offset || what.contains(&format!("offset {next} ")) => String::new(),
        Some(next) => format!("; valid records resume at offset {next}"),
        None => "; nothing after it is readable".to_owned(),
    };
    format!("at offset {offset}: {what}{behind}")
}

/// Describes a torn write at the end of a log. Returns an empty string if there is none.
fn tail(offset: u64, is_torn: bool) -> String {
    if is_torn {
        format!(", followed by a torn write at offset {offset}, which was never acknowledged")
    } else {
        String::new()
    }
}

fn chop(args: &ChopArgs) -> Result<ExitCode, Failure> {
    let path = &args.log;
    if path.is_dir() {
        return Err(Failure::refused(format!(
            "{}: is a directory; specify a single transaction log file",
            path.display()
        )));
    }
    let (disk, names) = data::files_at(path, "transaction logs", storage::log_names)?;
    let _lock = data::lock(path.parent().unwrap_or(Path::new("")))?;
    let mut log = LogFile::open(&disk, &names[0])?;
    let (mut kept, mut left_out) = (0_u64, 0_u64);
    let mut last = None;
    let mut end = None;
    while let Some(piece) = log.next_piece()? {
        match piece {
            LogPiece::Txn(record) if record.zxid <= args.zxid => {
                kept += 1;
                last = Some(record.zxid);
            }
            LogPiece::Txn(record) => {
                end.get_or_insert(record.offset);
                left_out += 1;
            }
            LogPiece::End { offset, .. } => {
                end.get_or_insert(offset);
            }
            LogPiece::Damage { offset, next, what } if end.is_none() => {
                return Err(Failure {
                    code: EXIT_DATA,
                    problems: format!("{} {}", path.display(), damage(offset, next, &what)),
                });
            }
            LogPiece::Damage { .. } => {}
        }
    }
    let (Some(end), true) = (end, last == Some(args.zxid)) else {
        return Err(Failure::refused(format!(
            "{}: transaction {} is not in this log",
            path.display(),
            args.zxid
        )));
    };
    let copy = PathBuf::from(format!("{}.chopped{:x}", path.display(), args.zxid.0));
    copy_beginning(path, end, &copy).map_err(|error| {
        let what = if error.kind() == ErrorKind::AlreadyExists {
            "already exists; refusing to overwrite it".to_owned()
        } else {
            format!("failed to write: {error}")
        };
        Failure::refused(format!("{}: {what}", copy.display()))
    })?;
    let text = format!(
        "{}: copied {kept} txns up to {}; omitted {left_out} after it\n",
        copy.display(),
        args.zxid
    );
    Ok(print(&text, ExitCode::SUCCESS))
}

fn copy_beginning(from: &Path, length: u64, to: &Path) -> io::Result<()> {
    let mut source = File::open(from)?.take(length);
    let mut copy = File::create_new(to)?;
    io::copy(&mut source, &mut copy)?;
    copy.sync_all()
}
