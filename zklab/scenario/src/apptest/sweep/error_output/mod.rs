//! Finds the error with which a command ended, in its output.
//!
//! The result is a guess, and no further pattern can make it exact. Do not add any.

mod same_error;

use std::collections::HashMap;
use std::sync::LazyLock;

use regex::Regex;

/// A failed assertion, as a runtime reports it.
static FAILED_ASSERTION: LazyLock<Regex> = LazyLock::new(|| {
    any_of(&[
        r"(Assertion(Failed)?Error|ComparisonFailure)(:|$| \[)",
        // pytest, and a `sys.exit(MESSAGE)` that an error in a `finally` block has replaced
        "^E +(assert |Failed: )|^SystemExit: ",
        // Rust and C
        "^assertion (`.*` )?failed|: Assertion .* failed",
    ])
});
/// A line that follows an error without being a message of the program.
static TRAILER: LazyLock<Regex> = LazyLock::new(|| {
    any_of(&[
        r"^[\s[:punct:]]*$",
        // Stack traces
        r"^Traceback \(|^\s+(at |\.\.\. [0-9]|[0-9]+: \S+::|[0-9]+: \w+$)|^\s.*:[0-9]+:[0-9]+\)?$",
        r"^\s+(code|errno|name|path|stack): |^Node\.js v|^stack backtrace:|^note: .*RUST_BACKTRACE",
        r"^goroutine [0-9]|^(\S+\.\S+|panic)\([0-9a-fx{}?,. ]*\)$|^\t\S+\.go:[0-9]|^created by \S+\.",
        // Wrappers and test runners
        r"^g?make(\[[0-9]+\])?: |^npm (error|ERR!)|^error: Recipe `|^exit status [0-9]+$",
        r"^FAIL($|\t)|^--- FAIL|^FAILED \(|^Ran [0-9]+ test|^Test run finished|^\[ +[0-9]+ (tests|containers) ",
        r"^\[INFO\]$|^(#|ℹ) \w+ [0-9.]+$|^1\.\.[0-9]+$",
    ])
});
/// A log line of asyncio, kazoo, or the Go or Java client. Only a logger's prefix may precede the
/// message, so that a failed check that quotes one is not skipped.
static CLIENT_LOG: LazyLock<Regex> = LazyLock::new(|| {
    let prefix = r"^[^a-z]*(.*(DEBUG|INFO|WARN|kazoo\.client|asyncio|ClientCnxn).*)?";
    let messages = [
        "Task was destroyed|^(task|future): <|Connection (dropped|time-out): |Transition to [A-Z]+$",
        r"^Cannot connect to |Connecting to \S+, use_ssl: |Failed connecting to Zookeeper",
        r"(^|WARNING.*)Session has expired$|INFO.*Zookeeper (connection|session) ",
        "(recv|send) loop terminated: |EventThread shut down",
    ];
    any_of(&[&format!("{prefix}({})", messages.join("|"))])
});
/// The start of an error that has not ended the main thread.
static BACKGROUND_HEADER: LazyLock<Regex> = LazyLock::new(|| {
    any_of(&["^Exception (in thread|ignored) |^Error in atexit|^(Task|Future) exception was never"])
});
/// The start of the closing summary of `cargo test` or Maven.
static SUMMARY_HEADER: LazyLock<Regex> =
    LazyLock::new(|| any_of(&[r"^failures:$|^\[ERROR\] Tests run:"]));
/// A failure as `go test` or Maven lists it.
static TEST_FAILURE: LazyLock<Regex> =
    LazyLock::new(|| any_of(&[r"^\s+\S+_test\.go:[0-9]+: |^\[ERROR\]   \S"]));
/// A word with a digit, such as a time, an id or a counter, with its padding and unit of time.
static NUMBER: LazyLock<Regex> =
    LazyLock::new(|| any_of(&[r"\s*[\w.-]*[0-9][\w.-]*\s*([mµn]?s(?-u:\b))?"]));
/// Text with which Python joins an exception to its cause.
pub(super) const CAUSE_MARKER: &str = "was the direct cause of";
/// Text with which Python joins an exception to the one in whose handler it was raised.
const CONTEXT_MARKER: &str = "During handling of the above exception";

/// The lines that the command prints when it passes without a fault, by their text without numbers.
#[derive(Debug, Default)]
pub(super) struct UsualOutput(HashMap<String, String>);

impl UsualOutput {
    pub(super) fn new<'l>(lines: impl IntoIterator<Item = &'l str>) -> Self {
        let entry = |line: &str| (without_numbers(line), line.to_owned());
        Self(lines.into_iter().map(entry).collect())
    }

    /// Returns the usual line that differs from this one at most in its numbers.
    pub(super) fn like(&self, line: &str) -> Option<&String> {
        self.0.get(&without_numbers(line))
    }
}

pub(super) fn without_numbers(line: &str) -> String {
    NUMBER.replace_all(line, "*").into_owned()
}

/// A message, or an error with its causes.
#[derive(Debug)]
pub(super) struct ErrorChain<'l> {
    pub(super) lines: Vec<&'l str>,
    is_background: bool,
}

impl<'l> ErrorChain<'l> {
    pub(super) fn last_line(&self) -> &'l str {
        self.lines.last().copied().unwrap_or_default()
    }
}

/// Compiles constant patterns into one that matches any of them.
pub(super) fn any_of(patterns: &[&str]) -> Regex {
    Regex::new(&patterns.join("|")).expect("a constant pattern is valid")
}

pub(super) fn is_failed_assertion(line: &str) -> bool {
    // pytest prints the source of a failed test.
    FAILED_ASSERTION.is_match(line) && !line.trim_start().starts_with("except ")
}

/// Returns true if a failed assertion has ended a thread other than the main one.
pub(super) fn has_failed_thread(lines: &[&str]) -> bool {
    lines.iter().any(|line| is_failed_assertion(line))
        && chains(lines).iter().any(|chain| {
            chain.is_background && chain.lines.iter().any(|line| is_failed_assertion(line))
        })
}

/// Returns the last message that is not `usual`, or that of each failed test.
pub(super) fn final_errors<'l>(lines: &[&'l str], usual: &UsualOutput) -> Vec<ErrorChain<'l>> {
    let last = |section: Vec<&'l str>| {
        let mut all = chains(&section).into_iter();
        all.rfind(|chain| !chain.is_background && usual.like(chain.last_line()).is_none())
    };
    sections(lines).into_iter().filter_map(last).collect()
}

/// Returns the lines of each failure that a test runner reports, or else the whole output.
fn sections<'l>(lines: &[&'l str]) -> Vec<Vec<&'l str>> {
    if lines.iter().any(|line| line.starts_with("E   ")) {
        let tests = lines.split(|line| line.starts_with('_') && line.ends_with('_'));
        return tests.map(pytest_errors).collect();
    }
    let summary = lines.iter().rposition(|line| SUMMARY_HEADER.is_match(line));
    let lines = &lines[..summary.unwrap_or(lines.len())];
    let listed = lines.iter().filter(|line| TEST_FAILURE.is_match(line));
    listed
        .map(|line| vec![*line])
        .chain([lines.to_vec()])
        .collect()
}

/// Returns the first line of each exception in pytest's report of one test, and the markers.
fn pytest_errors<'l>(report: &[&'l str]) -> Vec<&'l str> {
    let is_error = |line: &str| line == "E" || line.starts_with("E ");
    let firsts = report
        .chunk_by(|a, b| is_error(a) && is_error(b))
        .map(|block| block[0]);
    let kept = firsts.filter(|line| is_error(line) || line.contains(CAUSE_MARKER));
    kept.map(|line| line.trim_start_matches("E ").trim())
        .collect()
}

/// Groups the lines into messages, without stack frames and other trailers.
pub(super) fn chains<'l>(lines: &[&'l str]) -> Vec<ErrorChain<'l>> {
    let mut chains: Vec<ErrorChain<'l>> = Vec::new();
    let mut is_continued = false;
    let mut is_python_frame = false;

    for line in lines.iter().copied() {
        is_python_frame =
            line.starts_with("  File \"") || is_python_frame && line.starts_with("  ");
        match chains.last_mut() {
            _ if is_python_frame || TRAILER.is_match(line) || CLIENT_LOG.is_match(line) => {}
            Some(_) if line.contains(CAUSE_MARKER) => is_continued = true,
            // The earlier exception is no cause, but belongs to the same thread.
            Some(last) if line.contains(CONTEXT_MARKER) => is_continued = last.is_background,
            Some(last) if is_continued || line.starts_with("Caused by: ") => {
                last.lines.push(line);
                is_continued = false;
            }
            _ => {
                let is_background = BACKGROUND_HEADER.is_match(line) && !line.contains("\"main\"");
                // Java names the error in the header, and Python after the frames.
                is_continued = is_background && !line.contains("thread \"");
                chains.push(ErrorChain {
                    lines: vec![line],
                    is_background,
                });
            }
        }
    }
    chains
}
