//! Records the output of the user's test command, with the time of each line.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, PipeReader, PipeWriter, Read, Seek, SeekFrom, Write};
use std::os::fd::AsFd;
use std::path::Path;
use std::thread::{self, JoinHandle};

use anstream::adapter::strip_str;
use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use serde::{Deserialize, Serialize};
use zklab_base::clock::now_us;
use zklab_base::error::LabError;

use super::RunDir;

/// Name of the plain text file in a run directory.
pub const COMMAND_LOG_FILE: &str = "command.log";
/// Name of the file with the times in a run directory.
const TIMED_LINES_FILE: &str = "command.ndjson";
/// Number of lines that are kept of each stream. Older ones are discarded.
const LINES_MAX: usize = 10_000;
/// Number of bytes that are kept of each line.
const LINE_BYTES_MAX: usize = 2000;
/// Number of bytes that are read after the command has exited. It is the largest size of a pipe,
/// so only the output of leftover processes is cut off.
const READ_AFTER_EXIT_BYTES_MAX: usize = 1 << 20;
/// Number of bytes read from the end of a program's output for its result.
const TAIL_BYTES: u64 = 4096;
/// Maximum number of output lines kept in a program's result.
const TAIL_LINES: usize = 10;

/// One line of the command's output.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OutputLine {
    /// When the line was read, in microseconds on the event timeline.
    pub t_us: u64,
    /// The line, without its line ending.
    pub text: String,
}

/// Reader of a command's output streams.
#[derive(Debug)]
pub(crate) struct OutputRecorder {
    /// Origin of the event timeline on the system clock, in microseconds.
    start_us: u64,
    /// Each reading thread, with the pipe whose closing stops it.
    threads: Vec<(PipeWriter, JoinHandle<VecDeque<OutputLine>>)>,
}

impl OutputRecorder {
    pub(crate) fn new(start_us: u64) -> Self {
        Self {
            start_us,
            threads: Vec::new(),
        }
    }

    /// Returns a pipe for the command to write to. Its bytes are recorded, and copied to `copy`.
    pub(crate) fn new_recorded_pipe(&mut self, copy: Option<File>) -> io::Result<PipeWriter> {
        let ((input, writer), (stop, stopper)) = (io::pipe()?, io::pipe()?);
        let start_us = self.start_us;
        let thread = thread::Builder::new().name("output".to_owned());
        let thread = thread.spawn(move || record(input, &stop, copy, start_us))?;
        self.threads.push((stopper, thread));
        Ok(writer)
    }

    /// Reads what the exited command has left in the pipes, and returns the lines in time order.
    pub(crate) fn finish(self) -> Vec<OutputLine> {
        let mut lines = Vec::new();
        for (stopper, thread) in self.threads {
            drop(stopper);
            lines.extend(thread.join().unwrap_or_default());
        }
        lines.sort_by_key(|line| line.t_us);
        lines
    }
}

/// Reads `input` until its end, or until `stop` is closed and `input` is empty.
fn record(
    mut input: PipeReader,
    stop: &PipeReader,
    mut copy: Option<File>,
    start_us: u64,
) -> VecDeque<OutputLine> {
    let mut lines = VecDeque::new();
    let mut partial = Vec::new();
    let mut end_line = |partial: &mut Vec<u8>| {
        if lines.len() == LINES_MAX {
            lines.pop_front();
        }
        lines.push_back(OutputLine {
            t_us: now_us().saturating_sub(start_us),
            text: plain_text(partial).trim_end().to_owned(),
        });
        partial.clear();
    };

    let mut buffer = vec![0; 64 << 10];
    let mut drained = 0;
    while drained < READ_AFTER_EXIT_BYTES_MAX {
        let mut fds = [input.as_fd(), stop.as_fd()].map(|fd| PollFd::new(fd, PollFlags::POLLIN));
        if poll(&mut fds, PollTimeout::NONE) == Err(Errno::EINTR) {
            continue;
        }
        let [has_input, is_stopped] = fds.map(|fd| fd.any() == Some(true));
        if !has_input {
            break;
        }

        let Ok(count @ 1..) = input.read(&mut buffer) else {
            break;
        };
        drained += if is_stopped { count } else { 0 };

        for piece in buffer[..count].split_inclusive(|byte| *byte == b'\n') {
            partial.extend(piece.iter().take(LINE_BYTES_MAX - partial.len()));
            if piece.ends_with(b"\n") {
                end_line(&mut partial);
            }
        }

        // Closing the pipe passes the error on to the command.
        if (copy.as_mut()).is_some_and(|copy| copy.write_all(&buffer[..count]).is_err()) {
            break;
        }
    }

    if !partial.is_empty() {
        end_line(&mut partial);
    }
    lines
}

/// Writes the command's output to a run directory.
pub(crate) fn save(run_dir: &RunDir, lines: &[OutputLine]) -> Result<(), LabError> {
    let text = lines.iter().flat_map(|line| [line.text.as_str(), "\n"]);
    run_dir.write(COMMAND_LOG_FILE, &text.collect::<String>())?;
    run_dir.write_ndjson(TIMED_LINES_FILE, lines)
}

/// Reads the command's output from a run directory. Returns `None` if it was not recorded.
pub fn read(dir: &Path) -> Option<Vec<OutputLine>> {
    let text = std::fs::read_to_string(dir.join(TIMED_LINES_FILE)).ok()?;
    let lines = text.lines().map(serde_json::from_str);
    Some(lines.filter_map(Result::ok).collect())
}

/// Returns the last lines of a program's output.
pub fn tail(log: &Path) -> Vec<String> {
    let text = read_end(log, TAIL_BYTES).unwrap_or_default();
    let lines = Vec::from_iter(text.trim_end().lines().map(str::to_owned));
    lines[lines.len().saturating_sub(TAIL_LINES)..].to_vec()
}

/// Returns the text in the last `bytes` of a file.
pub(crate) fn read_end(log: &Path, bytes: u64) -> io::Result<String> {
    let mut file = File::open(log)?;
    let length = file.metadata()?.len();
    file.seek(SeekFrom::Start(length.saturating_sub(bytes)))?;

    let mut end = Vec::new();
    file.take(bytes).read_to_end(&mut end)?;
    Ok(plain_text(&end))
}

/// Decodes a program's output, and drops its colors and other control sequences. A sequence that
/// was cut off ends with its line.
fn plain_text(output: &[u8]) -> String {
    let text = String::from_utf8_lossy(output);
    let lines = text.split('\n').map(|line| strip_str(line).to_string());
    Vec::from_iter(lines).join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn colors_and_links_are_dropped() {
        let output = "\x1b[1;31mFAILED\x1b[0m \x1b]8;;file:a\x07ä\x1b]8;;\x07\n\x1b]0;cut\n\tnext";
        assert_eq!(plain_text(output.as_bytes()), "FAILED ä\n\n\tnext");
    }

    #[test]
    fn finishes_while_a_leftover_process_holds_the_pipe() {
        let mut recorder = OutputRecorder::new(0);
        let mut pipe = recorder.new_recorded_pipe(None).unwrap();
        let long = "x".repeat(LINE_BYTES_MAX + 1);
        write!(pipe, "one\n{long}\nunfinished").unwrap();
        let texts: Vec<String> = recorder.finish().into_iter().map(|l| l.text).collect();
        assert_eq!(texts, ["one", &long[1..], "unfinished"]);
    }
}
