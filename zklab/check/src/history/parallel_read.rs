//! Reads a history in parallel: worker threads parse blocks of whole lines, and one thread merges
//! the results in order.
//!
//! Each block is parsed into a small history with its own path and session indexes, so merging only
//! has to translate those indexes.

use std::io::{self, BufRead, Read};
use std::num::NonZero;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::thread;

use zklab_base::error::LabError;

use super::{History, HistoryLine, ParseError, STOPPED_LINE};

/// Approximate block size, small enough to stay in the CPU cache during parsing.
const BLOCK_BYTES: u64 = 256 << 10;
/// Maximum number of parser threads. More would only wait for the merging thread.
const THREADS_MAX: usize = 4;
/// Number of blocks queued per parser thread, so that it need not wait for the merging thread.
const QUEUE_DEPTH: usize = 2;

/// Block of whole lines, and the result of parsing them.
#[derive(Default)]
struct Block {
    bytes: Vec<u8>,
    parsed: History,
    /// Number of lines parsed successfully.
    lines: u64,
    /// Error in the first line that failed to parse.
    error: Option<ParseError>,
}

pub(super) fn read(
    from: &mut impl BufRead,
    name: &str,
    history: &mut History,
) -> Result<(), LabError> {
    read_in_blocks(from, name, history, BLOCK_BYTES)
}

/// Reads a history in blocks of about `size` bytes.
fn read_in_blocks(
    from: &mut impl BufRead,
    name: &str,
    history: &mut History,
    size: u64,
) -> Result<(), LabError> {
    let read_error = |error: io::Error| LabError::usage(format!("cannot read {name}: {error}"));
    let line_error =
        |number: u64, error: &ParseError| LabError::usage(format!("{name}:{number}: {error}"));

    let mut header = Vec::new();
    if from.read_until(b'\n', &mut header).map_err(read_error)? == 0 {
        return Err(LabError::usage(format!("{name} is empty")));
    }
    if let Err(error) = history.parse_header(&header) {
        // A header without a newline is a truncated last line, which is ignored.
        if !header.ends_with(b"\n") {
            return Ok(());
        }
        return Err(line_error(1, &error));
    }

    let cpus = thread::available_parallelism().map_or(1, NonZero::get);
    thread::scope(|scope| {
        // Blocks are distributed round-robin and collected in the same order.
        let threads: Vec<_> = (0..cpus.min(THREADS_MAX))
            .map(|_| {
                let (to_parser, lines) = sync_channel(QUEUE_DEPTH);
                let (done, from_parser) = sync_channel(QUEUE_DEPTH);
                scope.spawn(move || parse_blocks(&lines, &done));
                (to_parser, from_parser)
            })
            .collect();

        let mut spare: Vec<Block> = Vec::new();
        spare.resize_with(threads.len() * QUEUE_DEPTH, Block::default);
        let mut sent = 0;
        let mut merged = 0;
        let mut line = 1;
        loop {
            while let Some(mut block) = spare.pop() {
                read_block(from, &mut block.bytes, size).map_err(read_error)?;
                if block.bytes.is_empty() {
                    break;
                }
                let (to_parser, _) = &threads[sent % threads.len()];
                to_parser.send(block).expect(PARSER_EXITED_PANIC_MESSAGE);
                sent += 1;
            }
            if merged == sent {
                return Ok(());
            }

            let (_, from_parser) = &threads[merged % threads.len()];
            let mut block = from_parser.recv().expect(PARSER_EXITED_PANIC_MESSAGE);
            merged += 1;

            let first_line = line + 1;
            line += block.lines;
            let appended = history.append(&mut block.parsed);
            appended.map_err(|error| line_error(first_line, &error))?;
            if let Some(error) = block.error.take() {
                return Err(line_error(line + 1, &error));
            }
            spare.push(block);
        }
    })
}

/// Panic message for channel operations, which fail only if a parser thread has exited early.
const PARSER_EXITED_PANIC_MESSAGE: &str =
    "parser threads report malformed lines as errors and keep running";

/// Reads about `size` bytes, up to the end of a line. Leaves `block` empty at the end of the file.
fn read_block(from: &mut impl BufRead, block: &mut Vec<u8>, size: u64) -> io::Result<()> {
    block.clear();
    from.take(size).read_to_end(block)?;
    if block.last().is_some_and(|last| *last != b'\n') {
        from.read_until(b'\n', block)?;
    }
    Ok(())
}

/// Runs one parser thread until either channel is closed.
fn parse_blocks(lines: &Receiver<Block>, done: &SyncSender<Block>) {
    for mut block in lines {
        parse_block(&mut block);
        if done.send(block).is_err() {
            return;
        }
    }
}

fn parse_block(block: &mut Block) {
    block.lines = 0;
    let mut rest = &block.bytes[..];
    while !rest.is_empty() {
        // `skip_until` searches a word at a time.
        let start = rest;
        let length = rest.skip_until(b'\n').expect("a slice is readable");
        let text = &start[..length];
        if text.trim_ascii_end() == STOPPED_LINE.as_bytes() {
            block.parsed.has_stopped = Some(true);
        }
        let line = HistoryLine::decode_with_details(text);
        let push = |(line, details)| block.parsed.push_with(&line, details);
        match line.and_then(|line| line.map_or(Ok(()), push)) {
            Ok(()) => {}
            // Ignore a truncated last line, which a killed writer leaves.
            Err(_) if !text.ends_with(b"\n") => {}
            Err(error) => {
                block.error = Some(error);
                return;
            }
        }
        block.lines += 1;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HEADER: &str = "{\"k\":\"history\",\"v\":1}\n";

    /// Builds a history that fills every thread's queue more than twice.
    fn long_history() -> String {
        let mut text = HEADER.to_owned();
        for id in 1..=120_000 {
            text += &format!(
                "{{\"k\":\"op\",\"id\":{id},\"op\":\"get\",\"path\":\"/r/{}\",\"out\":\"ok\",\"val\":7,\"t0\":1,\"t1\":2}}\n",
                id % 7
            );
        }
        assert!(text.len() as u64 > 2 * BLOCK_BYTES * (THREADS_MAX * QUEUE_DEPTH) as u64);
        text
    }

    #[test]
    fn line_order_is_preserved_across_blocks() {
        let history = History::read(long_history().as_bytes(), "h").unwrap();
        assert!(history.ops.iter().map(|op| op.id).eq(1..=120_000));
        assert_eq!(history.paths.len(), 7);
    }

    #[test]
    fn parallel_read_equals_line_by_line_read() {
        let mut text = HEADER.to_owned();
        for id in 1..=400_u32 {
            let (path, session) = (id * 7 % 31, 5 + id % 3);
            let line = match id % 5 {
                0 => format!(
                    "\"op\",\"id\":{id},\"s\":\"0x{session}\",\"op\":\"children\",\"path\":\"/d/{path}\",\"out\":\"ok\",\"kids\":\"a,b{path}\""
                ),
                1 => format!(
                    "\"op\",\"id\":{id},\"s\":\"0x{session}\",\"op\":\"multi\",\"out\":\"unknown\",\"parts\":[{{\"op\":\"set\",\"path\":\"/m/{path}\"}},{{\"op\":\"delete\",\"path\":\"/d/{path}\"}}]"
                ),
                2 => format!(
                    "\"event\",\"s\":\"0x{session}\",\"ev\":\"deleted\",\"path\":\"/e/{path}\""
                ),
                3 => format!("\"expired\",\"s\":\"0x{session}\",\"at\":{id}"),
                _ => format!("\"final\",\"path\":\"/f/{path}\",\"owner\":\"0x{session}\""),
            };
            text += &format!("{{\"k\":{line}}}\n");
        }
        text += "{\"k\":\"end\",\"z\":\"0x9\"}\n{\"k\":\"lost\"}\n";
        let mut expected = History::default();
        let mut lines = text.split_inclusive('\n');
        expected
            .parse_header(lines.next().unwrap().as_bytes())
            .unwrap();
        for line in lines {
            expected
                .push(&HistoryLine::decode(line.as_bytes()).unwrap().unwrap())
                .unwrap();
        }
        let dump = |history: &History| {
            let History {
                paths,
                sessions,
                expired,
                ops,
                ..
            } = history;
            let History {
                parts,
                events,
                finals,
                end,
                ..
            } = history;
            format!(
                "{paths:?} {sessions:?} {expired:?} {ops:?} {parts:?} {events:?} {finals:?} {end:?}"
            )
        };
        for size in [1, 100, 3_000, BLOCK_BYTES] {
            let mut history = History::default();
            read_in_blocks(&mut text.as_bytes(), "h", &mut history, size).unwrap();
            assert_eq!(dump(&history), dump(&expected), "blocks of {size} bytes");
            let paths = history.paths.iter().enumerate();
            for (index, path) in paths {
                assert_eq!(history.path_id(path).unwrap().0 as usize, index);
            }
        }
    }

    #[test]
    fn error_names_the_malformed_line() {
        let malformed =
            long_history().replace("\"id\":77777,\"op\":\"get\"", "\"id\":77777,\"op\":\"fly\"");
        let error = History::read(malformed.as_bytes(), "h").unwrap_err();
        assert!(error.to_string().starts_with("h:77778: "), "{error}");
        let without_id = format!("{HEADER}{{\"k\":\"op\",\"op\":\"sync\",\"out\":\"ok\"}}\n");
        let error = History::read(without_id.as_bytes(), "h").unwrap_err();
        assert!(error.to_string().starts_with("h:2: "), "{error}");
    }

    #[test]
    fn truncated_last_line_is_ignored() {
        let text = long_history();
        let history = History::read(&text.as_bytes()[..text.len() - 9], "h").unwrap();
        assert_eq!(history.ops.len(), 119_999);
        assert!(History::read(&HEADER.as_bytes()[..9], "h").is_ok());
        assert!(History::read(&b""[..], "h").is_err());
    }
}
