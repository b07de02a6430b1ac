//! Decides whether a failed command gave up or misbehaved, and finds the output that shows it.
//!
//! Invariant: a failure counts as misbehavior unless the output or the traffic shows that the
//! command gave up.

use std::collections::HashSet;

use serde::Serialize;

use super::case::{CaseRun, CommandEnd};
use super::giving_up;
use crate::relay::{TraceKind, TraceRecord};
use crate::scenario::artifacts::output::OutputLine;
use crate::traffic::{self, pattern};

/// Names that client libraries give to the errors that the faults cause, in lower case.
const CONNECTION_ERRORS: [&str; 15] = [
    "aiozk.exc.timeouterror",
    "connectionloss",
    "connection_loss",
    "connectionclosed",
    "connecterror",
    "sessionexpired",
    "session_expired",
    "sessionlost",
    "sessionmoved",
    "operationtimeout",
    "kazootimeout",
    "retryfailed",
    "zk: connection closed",
    "zk: could not connect",
    "zk: session has been expired",
];
/// Descriptions of these errors. They count only at the end of a line, because a test's own message
/// may mention them.
const CONNECTION_ERROR_ENDINGS: [&str; 4] = [
    "connection loss",
    "connection lost",
    "connection time-out",
    "session expired",
];
/// Words of a failed check, in lower case.
const ASSERTIONS: [&str; 5] = ["assert", "invariant", "violat", "expected", "did not raise"];
/// Words after which a failed check names what it found instead, in lower case.
const ACTUAL_VALUE_MARKERS: [&str; 2] = ["but was", "but got"];
/// Errors that indicate a bug whatever caused them, in lower case.
const CRASHES: [&str; 5] = [
    "nameerror",
    "unboundlocal",
    "referenceerror",
    "recursionerror",
    "segmentation fault",
];
/// Errors that indicate a bug, unless a thread that gave up has left a value missing.
const MISSING_VALUE_CRASHES: [&str; 7] = [
    "typeerror",
    "attributeerror",
    "keyerror",
    "indexerror",
    "nullpointer",
    "outofbounds",
    "nil pointer",
];
/// Names of the error `NoNode`, in lower case.
const NO_NODE_ERRORS: [&str; 3] = ["nonode", "no_node", "node does not exist"];
/// Other errors with which a server rejects a request, in lower case.
const SERVER_ERRORS: [&str; 5] = [
    "nodeexists",
    "badversion",
    "notempty",
    "noauth",
    "rolledback",
];
/// Starts of the errors that Python prints after the traceback of its main thread.
const SHUTDOWN_PREFIXES: [&str; 6] = [
    "Exception ignored",
    "Error in atexit",
    "Fatal Python error",
    "Unhandled exception in thread",
    "Task exception was never retrieved",
    "Future exception was never retrieved",
];
/// End of the outermost frame of Python's main thread.
const MAIN_FRAME: &str = ", in <module>";
/// Starts of lines that follow an error without describing it: stack frames, the summaries of test
/// runners, asyncio's messages at exit, and kazoo's log of its connection.
const IGNORED_PREFIXES: [&str; 25] = [
    "at ",
    "... ",
    "goroutine ",
    "exit status ",
    "Node.js v",
    "note: run with",
    "FAIL\t",
    "--- FAIL",
    "FAILED (",
    "Ran ",
    "Test run finished",
    "[ ",
    "[...]",
    "[INFO]",
    "# ",
    "ℹ ",
    "Test:",
    "Task was destroyed",
    "task: <Task",
    "Connection dropped",
    "Connection time-out",
    "Cannot connect",
    "Failed connecting",
    "Session has expired",
    "Transition to ",
];
/// Starts of the closing summaries of `cargo test` and Maven, which describe no error.
const SUMMARY_PREFIXES: [&str; 2] = ["failures:", "[ERROR] Tests run:"];
/// Line with which Python joins an exception to the one that it wraps.
const WRAPPED_ERROR_MARKER: &str = "was the direct cause of";
/// Line with which Python joins an exception to the one in whose handler it was raised.
const HANDLED_ERROR_MARKER: &str = "During handling of the above exception";
/// Causes of failed checks that no client could have passed.
const REACQUIRED_LOCK_CAUSE: &str = "a check assumed that a lock outlives its session";
const LOST_RELEASE_CAUSE: &str =
    "a check assumed that a disconnected client can delete its ephemeral znode";
/// Number of lines in which the traceback of a thread must name its error.
const TRACEBACK_LINES_MAX: usize = 100;

/// How a command failed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum FailureKind {
    /// A wrong result, a hang, or an error other than the injected one.
    #[default]
    Misbehaved,
    /// The command ended with the injected error, or expected what the fault made impossible.
    GaveUp,
}

/// The cause of a failed run.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub(crate) struct FailureCause {
    pub(crate) kind: FailureKind,
    /// The line of output that decided the kind, or a description if there is none.
    pub(crate) cause: String,
    /// The failed check, or the failure after a thread's end, of a command that counts as having
    /// given up. It may hide a bug.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) excused_check: Option<String>,
}

impl FailureCause {
    /// Classifies a failed run. `usual` holds the [`line_patterns`] of a run that passed.
    pub(super) fn of(run: &CaseRun, usual: &HashSet<String>) -> Self {
        let new = |kind, cause: &str| Self {
            kind,
            cause: cause.trim().to_owned(),
            excused_check: None,
        };
        let lines = Vec::from_iter(run.output.iter().map(|line| line.text.as_str()));
        if run.result.ok {
            let warning = run.warnings.first().map(|warning| &*warning.message);
            return new(FailureKind::Misbehaved, warning.unwrap_or_default());
        }
        let lines = without_shutdown_errors(&lines);
        let is_timed_out = run.end == CommandEnd::TimedOut;
        // An error that the command printed before its retry succeeded did not end it.
        let retried_us = retry_time_us(&run.trace).unwrap_or(0);
        let first = run.output.partition_point(|line| line.t_us < retried_us);
        let sections = error_sections(without_summary(&lines[first.min(lines.len())..]));
        let errors = Vec::from_iter(sections.iter().filter_map(|one| final_error(one, usual)));
        let other = errors.iter().find(|(_, is_injected)| !is_injected);
        let line = match (other, errors.first()) {
            (None, Some((line, _))) if !is_timed_out || has_uncaught_error(lines, usual) => {
                return new(FailureKind::GaveUp, line);
            }
            (Some((line, _)), _) if !is_timed_out => *line,
            _ => &run.result.end,
        };
        let excuse = explain_by_traffic(run, line).filter(|_| !is_timed_out);
        match excuse.or_else(|| explain_by_thread(run, lines, line)) {
            Some(cause) => Self {
                excused_check: (is_assertion(line) || excuse.is_none())
                    .then(|| line.trim().to_owned()),
                ..new(FailureKind::GaveUp, cause)
            },
            None => new(FailureKind::Misbehaved, line),
        }
    }

    /// Returns true if two failures differ only in numbers and generated ids.
    pub(crate) fn is_like(&self, other: &Self) -> bool {
        self.kind == other.kind && pattern::of_path(&self.cause) == pattern::of_path(&other.cause)
    }
}

/// Returns the lines of an output, with `*` for numbers and generated ids.
pub(super) fn line_patterns(output: &[OutputLine]) -> HashSet<String> {
    let lines = output.iter();
    lines.map(|line| pattern::of_path(&line.text)).collect()
}

fn contains_any(line: &str, words: &[&str]) -> bool {
    let line = line.to_lowercase();
    words.iter().any(|word| line.contains(word))
}

fn is_assertion(line: &str) -> bool {
    contains_any(&line.to_lowercase().replace("unexpected", ""), &ASSERTIONS)
}

fn is_connection_error(line: &str) -> bool {
    let text = line.trim_end_matches(['.', ' ']).to_lowercase();
    // A check that expected another exception has met the injected one.
    let mut markers = ACTUAL_VALUE_MARKERS.iter();
    let actual = markers.find_map(|marker| text.rsplit_once(marker));
    let text = actual.map_or(&*text, |(_, actual)| actual);
    let is_described = CONNECTION_ERROR_ENDINGS
        .iter()
        .any(|end| text.ends_with(end));
    (is_described || contains_any(text, &CONNECTION_ERRORS))
        && (!is_assertion(text) || shows_only_connection_errors(text))
}

/// Returns true if a check has found connection errors and no other objects, as in
/// `assert not [ConnectionLoss()]`.
fn shows_only_connection_errors(check: &str) -> bool {
    let calls = check
        .split_inclusive('(')
        .filter_map(|one| one.strip_suffix('('));
    let names = calls.filter_map(|one| one.rsplit(|c: char| !c.is_alphanumeric()).next());
    let names = Vec::from_iter(names.filter(|name| !name.is_empty()));
    !names.is_empty() && (names.iter()).all(|name| contains_any(name, &CONNECTION_ERRORS))
}

/// Returns when the session that lost the last message got a response to the same request.
fn retry_time_us(trace: &[TraceRecord]) -> Option<u64> {
    let at = trace.iter().rposition(|record| record.dropped)?;
    let is_retry = |record: &&TraceRecord| {
        record.kind == TraceKind::Response
            && (record.session, &record.op) == (trace[at].session, &trace[at].op)
            && traffic::path(record) == traffic::path(&trace[at])
    };
    Some(trace[at + 1..].iter().find(is_retry)?.t_us)
}

/// Returns the lines before a test runner's closing summary.
fn without_summary<'a, 'l>(lines: &'a [&'l str]) -> &'a [&'l str] {
    let is_summary = |line: &&str| SUMMARY_PREFIXES.iter().any(|start| line.starts_with(start));
    &lines[..lines.iter().rposition(is_summary).unwrap_or(lines.len())]
}

/// Returns the lines before the errors that Python prints while it exits.
fn without_shutdown_errors<'a, 'l>(lines: &'a [&'l str]) -> &'a [&'l str] {
    let main = lines.iter().rposition(|line| line.ends_with(MAIN_FRAME));
    let end = lines.iter().enumerate().position(|(at, line)| {
        line.contains("raised during interpreter shutdown")
            || main.is_some_and(|main| at > main)
                && SHUTDOWN_PREFIXES.iter().any(|one| line.starts_with(one))
    });
    &lines[..end.unwrap_or(lines.len())]
}

/// Returns true if the last traceback has ended Python's main thread, and is not part of a log
/// message. The process may then still wait for its other threads.
fn has_uncaught_error(lines: &[&str], usual: &HashSet<String>) -> bool {
    let Some(at) = lines.iter().rposition(|one| one.starts_with("Traceback (")) else {
        return false;
    };
    let is_no_message = |line: &&str| is_ignored(line) || usual.contains(&pattern::of_path(line));
    lines
        .get(at + 1)
        .is_some_and(|one| one.ends_with(MAIN_FRAME))
        && lines[..at].last().is_none_or(is_no_message)
}

/// Returns the cause to show if the traffic shows that a command with this last error gave up.
fn explain_by_traffic<'l>(run: &CaseRun, error: &'l str) -> Option<&'l str> {
    if contains_any(error, &CRASHES) || contains_any(error, &MISSING_VALUE_CRASHES) {
        return None;
    }
    let is_check = is_assertion(error);
    if giving_up::has_ended_while_cut_off(run) && !(is_check && giving_up::has_woken_at_fault(run))
    {
        return Some(error);
    }
    if !is_check
        && (giving_up::has_ended_at_lost_request(run)
            || contains_any(error, &NO_NODE_ERRORS) && giving_up::has_ended_at_lost_ephemeral(run))
    {
        return Some(error);
    }
    if giving_up::has_ended_at_lost_release(run) {
        return Some(LOST_RELEASE_CAUSE);
    }
    (is_check && giving_up::has_ended_at_reacquired_lock(run)).then_some(REACQUIRED_LOCK_CAUSE)
}

/// Returns the connection error that ended a thread, if the lack of that thread's result can
/// explain the command's last error.
fn explain_by_thread<'l>(run: &CaseRun, lines: &[&'l str], error: &str) -> Option<&'l str> {
    let errors = thread_errors(lines);
    let is_explained = errors.iter().all(|(_, is_injected)| *is_injected)
        && !contains_any(error, &CRASHES)
        && !giving_up::has_repeated_lost_write(&run.trace);
    Some(errors.first().filter(|_| is_explained)?.0)
}

/// Returns each error that ended a thread, and whether it is or wraps a connection error.
fn thread_errors<'l>(lines: &[&'l str]) -> Vec<(&'l str, bool)> {
    let indent = |line: &str| line.len() - line.trim_start().len();
    let error_at = |at: usize| {
        let (_, header) = lines[at].split_once("Exception in thread ")?;
        let mut rest = lines[at + 1..].iter().take(TRACEBACK_LINES_MAX);
        // Java names the error in the same line, and Python after the indented frames.
        if header.starts_with('"') {
            let trace = rest.filter(|line| !line.starts_with('\t'));
            let causes = trace.take_while(|line| line.starts_with("Caused by: "));
            let mut errors = std::iter::once(&lines[at]).chain(causes).copied();
            let injected = errors.find(|line| is_connection_error(line));
            return Some((injected.unwrap_or(lines[at]), injected.is_some()));
        }
        let margin = indent(rest.find(|line| line.contains("Traceback ("))?);
        let error = rest.find(|line| indent(line) <= margin && !is_ignored(line))?;
        Some((*error, is_connection_error(error)))
    };
    // Java also reports the main thread in this way, whose error is the command's last one.
    let threads = (0..lines.len()).filter_map(|at| Some((at, error_at(at)?)));
    let is_main = |at: usize| lines[at].contains("Exception in thread \"main\"");
    let threads = threads.filter(|(at, (_, is_injected))| *is_injected || !is_main(*at));
    threads.map(|(_, error)| error).collect()
}

/// Returns true if `marker` joins `error` to an earlier one that it only passes on.
fn is_wrapper(error: &str, marker: &str) -> bool {
    let is_own_failure = || {
        let lists = [
            &CRASHES[..],
            &MISSING_VALUE_CRASHES,
            &SERVER_ERRORS,
            &NO_NODE_ERRORS,
        ];
        is_assertion(error) || lists.iter().any(|words| contains_any(error, words))
    };
    marker.contains(WRAPPED_ERROR_MARKER)
        || marker.contains(HANDLED_ERROR_MARKER) && !is_own_failure()
}

/// Returns the errors of each failed test of pytest, or else the whole output as one section.
fn error_sections<'l>(lines: &[&'l str]) -> Vec<Vec<&'l str>> {
    if !lines.iter().any(|line| line.starts_with("E   ")) {
        return vec![lines.to_vec()];
    }
    let is_title = |line: &&str| line.starts_with("__") && line.ends_with("__");
    let is_error = |line: &str| line == "E" || line.starts_with("E ");
    let sections = lines.split(is_title).map(|section| {
        let blocks = section.chunk_by(|a, b| is_error(a) && is_error(b));
        let firsts = blocks.filter_map(|block| {
            let mut markers = [WRAPPED_ERROR_MARKER, HANDLED_ERROR_MARKER].into_iter();
            let marker = markers.find(|marker| block[0].contains(marker));
            block[0].strip_prefix("E   ").map(str::trim).or(marker)
        });
        firsts.collect()
    });
    sections.collect()
}

/// Returns true if an indented line is a field of an error, such as `code: -4`, or a stack frame
/// that ends with a line and a column.
fn is_error_detail(text: &str) -> bool {
    let is_field = text.split_once(": ").is_some_and(|(name, _)| {
        name != "error"
            && name.starts_with(char::is_lowercase)
            && name.chars().all(|c| c.is_alphabetic() || c == '_')
    });
    let position = text.trim_end_matches(')').rsplit(':').take(2);
    is_field || position.filter(|part| part.parse::<u32>().is_ok()).count() == 2
}

fn is_ignored(line: &str) -> bool {
    let text = line.trim();
    let is_call = text.ends_with(')') && !text.contains(' ') && text.contains('.');
    is_call
        || text.len() < line.len() && is_error_detail(text)
        || text == "FAIL"
        || text.contains(".go:") && text.contains(" +0x")
        || !text.contains(char::is_alphabetic)
        || IGNORED_PREFIXES.iter().any(|start| text.starts_with(start))
}

/// Returns the last line that describes an error, and whether it is or wraps a connection error.
fn final_error<'l>(lines: &[&'l str], usual: &HashSet<String>) -> Option<(&'l str, bool)> {
    let is_new = |line: &&str| !is_ignored(line) && !usual.contains(&pattern::of_path(line));
    let at = lines.iter().rposition(is_new)?;
    // The message of a failed comparison goes on for several lines after Python's last frame.
    let last_frame = lines[..at]
        .iter()
        .rposition(|line| line.starts_with("  File \""));
    let named = last_frame.and_then(|frame| (frame..at).find(|at| !lines[*at].starts_with(' ')));
    let at = (named.filter(|at| lines[*at].starts_with("AssertionError"))).unwrap_or(at);
    let is_frame = |line: &str| line.starts_with(' ') || line.starts_with("Traceback (");
    let earlier = lines[..at].iter().rev();
    let mut earlier = earlier.filter(|line| !line.is_empty() && !is_frame(line));
    let mut error = lines[at];
    while !is_connection_error(error)
        && (earlier.next()).is_some_and(|marker| is_wrapper(error, marker))
        && let Some(wrapped) = earlier.next()
    {
        error = wrapped;
    }
    Some((lines[at], is_connection_error(error)))
}

#[cfg(test)]
mod tests {
    use super::super::faults::FaultPeriod;
    use super::super::injection::RequestFault;
    use super::FailureKind::{GaveUp, Misbehaved};
    use super::*;
    use crate::traffic::test_trace::TestTrace;

    const FRAMES: &str = "Traceback (most recent call last):\n  File \"a.py\"\n    f()";
    const LOSS: &str = "kazoo.exceptions.ConnectionLoss";

    fn classify(run: &CaseRun) -> (FailureKind, String) {
        let found = FailureCause::of(run, &HashSet::from(["took * ms".to_owned()]));
        (found.kind, found.cause)
    }

    #[test]
    fn final_error_decides() {
        let wrapper = "\nThe above exception was the direct cause of the following exception:\n";
        let java = "org.apache.zookeeper.KeeperException$SessionExpiredException: for /a";
        let go = "lock_test.go:12: zk: connection closed";
        let timeout = "AppError: Connection time-out";
        let wrong = "2 holders after the session expired at 3";
        for (output, kind, cause) in [
            (format!("{FRAMES}\n{LOSS}\ntook 12 ms"), GaveUp, LOSS),
            (timeout.to_owned(), GaveUp, timeout),
            (format!("{FRAMES}\n{LOSS}\n{wrong}"), Misbehaved, wrong),
            (format!("{wrong}\nSession has expired"), Misbehaved, wrong),
            (
                format!("{LOSS}\n{wrapper}\n{FRAMES}\nAppError"),
                GaveUp,
                "AppError",
            ),
            (
                format!("{LOSS}\n{HANDLED_ERROR_MARKER}\n{FRAMES}\nTypeError"),
                Misbehaved,
                "TypeError",
            ),
            (
                format!("Exception in thread T:\n{FRAMES}\n{LOSS}\nAssertionError"),
                GaveUp,
                LOSS,
            ),
            (
                format!("Exception in thread T:\n{FRAMES}\nBad\n{LOSS}\n{wrong}"),
                Misbehaved,
                wrong,
            ),
            (
                format!("{java}\n\tat a.B.c(B.java:1)\n\t... 3 more"),
                GaveUp,
                java,
            ),
            (
                format!("    {go}\nFAIL\nexit status 1\nFAIL\tlock\t0.1s"),
                GaveUp,
                go,
            ),
            (format!("__ a __\nE   {LOSS}\n1 failed"), GaveUp, LOSS),
            (
                format!("__ a __\nE   {LOSS}\n__ b __\nE   assert x\nE    + y"),
                Misbehaved,
                "assert x",
            ),
            (String::new(), Misbehaved, "exit code 1"),
        ] {
            let found = classify(&CaseRun::for_test(false, &output));
            assert_eq!(found, (kind, cause.to_owned()), "{output}");
        }
    }

    #[test]
    fn details_and_summaries_of_test_runners_do_not_decide() {
        let node = "{E}\n    at a (/a.js:1:2) {\n  code: -4,\n  path: undefined\n}\nNode.js v20";
        let tap =
            "  error: {E}\n  stack: |-\n    f (/a.js:1:2)\n    node:util:4:7\n  ...\n# fail 1";
        let cargo =
            "failures:\n{E}\n  left: 1\nfailures:\n    a\ntest result: FAILED\nerror: rerun";
        let maven = "[ERROR]   T.a:2 {E}\n[INFO] \n[ERROR] Tests run: 1\n[ERROR] Failed to execute";
        let go = "    a_test.go:3: unexpected error: {E}\nFAIL";
        for output in [node, tap, cargo, maven, go] {
            for (error, kind) in [("CONNECTION_LOSS[-4]", GaveUp), ("2 leaders", Misbehaved)] {
                let found = classify(&CaseRun::for_test(false, &output.replace("{E}", error)));
                assert!(found.0 == kind && found.1.ends_with(error), "{found:?}");
            }
        }
    }

    #[test]
    fn java_thread_that_wraps_the_injected_error_gives_up() {
        let kind = |between: &str| {
            let thread = "Exception in thread \"T\" AppError\n\tat a.B.c(B.java:1)";
            let output = format!("{thread}{between}\nCaused by: {LOSS}\nAssertionError");
            classify(&CaseRun::for_test(false, &output)).0
        };
        assert_eq!(kind(""), GaveUp);
        assert_eq!(kind("\nWARN retrying"), Misbehaved);
    }

    #[test]
    fn error_from_the_handler_of_the_injected_one_gives_up_unless_it_is_a_failure_itself() {
        for (error, kind) in [
            ("AppError: cannot save", GaveUp),
            ("kazoo.exceptions.NodeExistsError", Misbehaved),
            ("AssertionError", Misbehaved),
        ] {
            for output in [
                format!("{FRAMES}\n{LOSS}\n\n{HANDLED_ERROR_MARKER}\n\n{FRAMES}\n{error}"),
                format!("__ a __\nE   {LOSS}\n\n{HANDLED_ERROR_MARKER}\n  f()\nE   {error}"),
            ] {
                assert_eq!(classify(&CaseRun::for_test(false, &output)).0, kind);
            }
        }
    }

    #[test]
    fn thread_that_gave_up_explains_only_missing_work() {
        let thread = |error: &str| format!("Exception in thread T:\n{FRAMES}\n{error}\n");
        let kind = |rest: &str, has_retried: bool| {
            let mut trace = TestTrace::default();
            trace.connect(1).push_lost_response(1, "setData /a");
            trace.push_successful_request(1, if has_retried { "setData /a" } else { "sync /" });
            let mut run = CaseRun::for_test(false, &(thread(LOSS) + rest));
            run.trace = trace.records;
            run.output.last_mut().unwrap().t_us = u64::MAX;
            classify(&run).0
        };
        assert_eq!(kind("AssertionError", false), GaveUp);
        assert_eq!(kind("KeyError: 'result'", false), GaveUp);
        assert_eq!(kind("AssertionError", true), Misbehaved);
        assert_eq!(kind("UnboundLocalError", false), Misbehaved);
        let second = thread("AssertionError: 2 holders") + "AssertionError";
        assert_eq!(kind(&second, false), Misbehaved);
    }

    #[test]
    fn exit_of_python_does_not_decide() {
        let main = format!("Traceback (most recent call last):\n  File \"a.py\"{MAIN_FRAME}");
        for noise in [
            "Exception in thread T (most likely raised during interpreter shutdown):",
            "Exception ignored in: <coroutine>",
        ] {
            for (error, kind) in [(LOSS, GaveUp), ("AssertionError", Misbehaved)] {
                let output = format!("{main}\n{error}\n{noise}\n{FRAMES}\nTypeError");
                let found = classify(&CaseRun::for_test(false, &output));
                assert_eq!(found, (kind, error.to_owned()));
            }
        }
        for (before, kind) in [("", GaveUp), ("ERROR: retrying\n", Misbehaved)] {
            let mut run = CaseRun::for_test(false, &format!("{before}{main}\n{LOSS}"));
            run.end = CommandEnd::TimedOut;
            assert_eq!(classify(&run).0, kind);
        }
    }

    #[test]
    fn check_that_meets_the_injected_error_gives_up() {
        let kind = |output: &str| classify(&CaseRun::for_test(false, output)).0;
        let check =
            |expected, actual| format!("AssertionError: expected {expected} but was {actual}");
        assert_eq!(kind(&check("NodeExists", LOSS)), GaveUp);
        assert_eq!(kind(&check(LOSS, "NodeExists")), Misbehaved);
        assert_eq!(kind("assert not [ConnectionLoss()]"), GaveUp);
        assert_eq!(kind("assert not [ConnectionLoss(), Bad('x')]"), Misbehaved);
        assert_eq!(
            kind(&format!("{LOSS}\n{WRAPPED_ERROR_MARKER}\nAssertionError")),
            GaveUp
        );
    }

    #[test]
    fn error_before_a_successful_retry_does_not_decide() {
        let mut trace = TestTrace::default();
        trace
            .connect(1)
            .push_lost_response(1, "create /a sequential");
        trace.push_successful_request(1, "create /a sequential");
        let mut run = CaseRun::for_test(false, &format!("retrying after {LOSS}"));
        run.trace = trace.records;
        assert_eq!(classify(&run), (Misbehaved, "exit code 1".to_owned()));
        run.output[0].t_us = u64::MAX;
        assert_eq!(classify(&run).0, GaveUp);
    }

    #[test]
    fn exit_at_a_lost_response_is_giving_up_unless_a_check_failed() {
        let kind = |output: &str, has_retried: bool| {
            let mut trace = TestTrace::default();
            trace.connect(1).push_lost_response(1, "delete /a");
            if has_retried {
                trace.push_successful_request(1, "delete /a");
            }
            let mut run = CaseRun::for_test(false, output);
            run.trace = trace.records;
            classify(&run).0
        };
        assert_eq!(kind("cannot delete", false), GaveUp);
        assert_eq!(kind("MismatchError: Differences: [", false), GaveUp);
        assert_eq!(kind("cannot delete", true), Misbehaved);
        assert_eq!(kind("AssertionError", false), Misbehaved);
        let diff = format!("{FRAMES}\nAssertionError: Lists differ\n\n- []\n+ ['a']");
        assert_eq!(kind(&diff, false), Misbehaved);
        assert_eq!(kind("NullPointerException", false), Misbehaved);
    }

    #[test]
    fn deadline_during_an_outage_is_giving_up() {
        let cause_after = |request: &str, until_s: Option<u64>, end_ms: u64| {
            let mut run = CaseRun::for_test(false, "AssertionError: not ready");
            let mut trace = TestTrace::default();
            trace.push_successful_request(1, request);
            run.trace = trace.records;
            run.effects.end_us = end_ms * 1000;
            run.effects.period = Some(FaultPeriod {
                fault: RequestFault::Outage,
                from_us: 0,
                until_us: until_s.map(|seconds| seconds * 1_000_000),
            });
            let found = FailureCause::of(&run, &HashSet::new());
            (found.kind, found.excused_check.is_some())
        };
        let cause = |until_s, end_ms| cause_after("exists /a watch", until_s, end_ms);
        assert_eq!(cause_after("exists /a", None, 5), (GaveUp, true));
        assert_eq!(cause(None, 5_000), (GaveUp, true));
        assert_eq!(cause(Some(10), 15_000), (GaveUp, true));
        assert_eq!(cause(Some(10), 25_000), (Misbehaved, false));
        assert_eq!(cause(None, 5), (Misbehaved, false), "it did not wait");
    }
}
