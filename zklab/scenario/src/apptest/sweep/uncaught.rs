//! Finds the report that a runtime prints when an exception or a panic ends the main thread.

use std::ops::Range;
use std::sync::LazyLock;

use regex::Regex;

use super::error_output::{CAUSE_MARKER, any_of};

const PYTHON_HEADER: &str = "Traceback (";
/// The line that follows Python's frames, unless another thread has written in between.
static PYTHON_EXCEPTION: LazyLock<Regex> =
    LazyLock::new(|| any_of(&[r"^(([\w<>]+\.)+\w+|[A-Z]\w*)(: |$)"]));

/// Returns the messages of the last such exception and of its causes, and the number of lines up to
/// the end of its report.
pub(super) fn last_exception<'l>(lines: &[&'l str]) -> Option<(Vec<&'l str>, usize)> {
    let report = last_report(lines)?;
    let is_message = |line: &&str| {
        line.starts_with(|c: char| c.is_alphabetic() || c == '_') || line.contains("[cause]: ")
    };
    let messages = lines[report.clone()].iter().copied().filter(is_message);
    Some((messages.collect(), report.end))
}

fn last_report(lines: &[&str]) -> Option<Range<usize>> {
    (0..lines.len()).rev().find_map(|at| {
        let (header, rest) = (lines[at], &lines[at + 1..]);
        let (start, following) = if header.starts_with(PYTHON_HEADER) {
            (python_start(lines, at), python_length(rest)?)
        } else if header.starts_with("Exception in thread \"main\"") {
            (at, java_length(rest))
        } else if header.starts_with("Node.js v") {
            // This line ends the report, which starts below a marker in the quoted source.
            return Some(lines[..at].iter().rposition(|line| line.trim() == "^")? + 1..at);
        } else if header.starts_with("thread 'main'") && header.ends_with(':') {
            (at, rest.len().min(1))
        } else {
            (at, header.starts_with("panic: ").then_some(0)?)
        };
        Some(start..at + 1 + following)
    })
}

/// Returns the start of the first cause, which Python prints before the exception.
fn python_start(lines: &[&str], mut at: usize) -> usize {
    while let [earlier @ .., marker, ""] = &lines[..at]
        && marker.contains(CAUSE_MARKER)
    {
        let header = (earlier.iter()).rposition(|line| line.starts_with(PYTHON_HEADER));
        at = header.unwrap_or(0);
    }
    at
}

/// Counts the frames and the exception's line. A traceback ends at the handler, so an exception
/// that a function has caught and logged lacks the frame of the main module.
fn python_length(rest: &[&str]) -> Option<usize> {
    let frames = rest.iter().position(|line| !line.starts_with(' '))?;
    let is_main = (rest[..frames].iter()).any(|frame| frame.ends_with(", in <module>"));
    (is_main && PYTHON_EXCEPTION.is_match(rest[frames])).then_some(frames + 1)
}

/// Counts the further lines of the message, the frames and the causes.
fn java_length(rest: &[&str]) -> usize {
    let is_trace = |line: &&str| line.starts_with('\t') || line.starts_with("Caused by: ");
    let message = rest.iter().position(is_trace).unwrap_or(0);
    message + rest[message..].iter().copied().take_while(is_trace).count()
}
