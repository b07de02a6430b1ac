//! Decides whether a failed command gave up or misbehaved, and finds the output that shows it.
//!
//! Invariant: a failure counts as misbehavior unless the output or the traffic shows that the
//! command gave up.

use std::collections::HashSet;

use serde::Serialize;

use super::case::{CaseRun, CommandEnd};
use super::injection::{RECONNECT_BLOCKED_MS, RequestFault};
use crate::relay::{TraceKind, TraceRecord};
use crate::scenario::artifacts::output::OutputLine;
use crate::traffic::sessions::completes_handshake;
use crate::traffic::{self, is_application_request, pattern};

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
const CONNECTION_ERROR_ENDINGS: [&str; 3] =
    ["connection loss", "connection lost", "session expired"];
/// Words of a failed check, in lower case.
const ASSERTIONS: [&str; 4] = ["assert", "invariant", "violat", "expected"];
/// Words after which a failed check names what it found instead, in lower case.
const ACTUAL_VALUE_MARKERS: [&str; 2] = ["but was", "but got"];
/// Errors that indicate a bug whatever caused them, in lower case.
const CRASHES: [&str; 11] = [
    "typeerror",
    "attributeerror",
    "nameerror",
    "keyerror",
    "indexerror",
    "unboundlocal",
    "referenceerror",
    "nullpointer",
    "outofbounds",
    "nil pointer",
    "segmentation fault",
];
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
/// Number of lines in which the traceback of a thread must name its error.
const TRACEBACK_LINES_MAX: usize = 100;
/// Time after a fault in which an exit counts as its direct result, in microseconds.
const PROMPT_EXIT_US: u64 = 2_000_000;

/// How a command failed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum FailureKind {
    /// A wrong result, a hang, or an error other than the injected one.
    #[default]
    Misbehaved,
    /// The command ended with the injected error, or stopped waiting while the fault lasted.
    GaveUp,
}

/// The cause of a failed run.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub(crate) struct FailureCause {
    pub(crate) kind: FailureKind,
    /// The line of output that decided the kind, or a description if there is none.
    pub(crate) cause: String,
}

impl FailureCause {
    /// Classifies a failed run. `usual` holds the [`line_patterns`] of a run that passed.
    pub(super) fn of(run: &CaseRun, usual: &HashSet<String>) -> Self {
        let new = |kind, cause: &str| Self {
            kind,
            cause: cause.trim().to_owned(),
        };
        let lines = Vec::from_iter(run.output.iter().map(|line| line.text.as_str()));
        if run.result.ok {
            let warning = run.warnings.first().map(|warning| &*warning.message);
            return new(FailureKind::Misbehaved, warning.unwrap_or_default());
        }
        if let Some(error) = connection_error_of_thread(&lines) {
            return new(FailureKind::GaveUp, error);
        }
        if run.end == CommandEnd::TimedOut {
            return new(FailureKind::Misbehaved, &run.result.end);
        }
        // An error that the command printed before its retry succeeded did not end it.
        let retried_us = retry_time_us(&run.trace).unwrap_or(0);
        let first = run.output.partition_point(|line| line.t_us < retried_us);
        let sections = error_sections(without_summary(&lines[first..]));
        let errors = Vec::from_iter(sections.iter().filter_map(|one| final_error(one, usual)));
        let other = errors.iter().find(|(_, is_injected)| !is_injected);
        let line = match (other, errors.first()) {
            (Some((line, _)), _) => *line,
            (None, Some((line, _))) => return new(FailureKind::GaveUp, line),
            (None, None) => &run.result.end,
        };
        let has_given_up = !contains_any(line, &CRASHES)
            && (has_ended_while_cut_off(run)
                || !is_assertion(line) && has_ended_at_lost_request(run));
        if has_given_up {
            return new(FailureKind::GaveUp, line);
        }
        new(FailureKind::Misbehaved, line)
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
    (is_described || contains_any(text, &CONNECTION_ERRORS)) && !is_assertion(text)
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

/// Returns the connection error that ended a thread. The test then fails for lack of its result.
fn connection_error_of_thread<'l>(lines: &[&'l str]) -> Option<&'l str> {
    let indent = |line: &str| line.len() - line.trim_start().len();
    (0..lines.len()).find_map(|at| {
        let (_, header) = lines[at].split_once("Exception in thread ")?;
        let mut rest = lines[at + 1..].iter().take(TRACEBACK_LINES_MAX);
        // Java names the error in the same line, and Python after the indented frames.
        if header.starts_with('"') {
            let trace = rest.filter(|line| !line.starts_with('\t'));
            let causes = trace.take_while(|line| line.starts_with("Caused by: "));
            let mut errors = std::iter::once(&lines[at]).chain(causes).copied();
            return errors.find(|line| is_connection_error(line));
        }
        let margin = indent(rest.find(|line| line.contains("Traceback ("))?);
        let error = rest.find(|line| indent(line) <= margin && !is_ignored(line))?;
        is_connection_error(error).then_some(*error)
    })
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
            let marker = block[0].contains(WRAPPED_ERROR_MARKER).then_some(block[0]);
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
    let is_frame = |line: &str| line.starts_with(' ') || line.starts_with("Traceback (");
    let earlier = lines[..at].iter().rev();
    let mut earlier = earlier.filter(|line| !line.is_empty() && !is_frame(line));
    let mut error = lines[at];
    while !is_connection_error(error)
        && (earlier.next()).is_some_and(|line| line.contains(WRAPPED_ERROR_MARKER))
        && let Some(wrapped) = earlier.next()
    {
        error = wrapped;
    }
    Some((lines[at], is_connection_error(error)))
}

/// Returns true if the command ended before its client could have reached a server again.
fn has_ended_while_cut_off(run: &CaseRun) -> bool {
    let end_us = run.effects.end_us;
    let Some(period) = run.effects.period else {
        let is_disconnect = |record: &&TraceRecord| {
            record.kind == TraceKind::Fault
                && record.fault.as_deref() == Some(RequestFault::Disconnect.name())
        };
        let last = run.trace.iter().rfind(is_disconnect);
        return last.is_some_and(|record| end_us < record.t_us + RECONNECT_BLOCKED_MS * 1000);
    };
    let Some(until_us) = period.until_us else {
        return true;
    };
    // A client with an exponential back-off may take as long again to reconnect.
    let is_back = |record: &TraceRecord| record.t_us > until_us && completes_handshake(record);
    period.fault == RequestFault::Outage
        && end_us < until_us + (until_us - period.from_us)
        && !run.trace.iter().any(is_back)
}

/// Returns true if the command exited right after a lost message, without another request.
fn has_ended_at_lost_request(run: &CaseRun) -> bool {
    let Some(at) = run.trace.iter().rposition(|record| record.dropped) else {
        return false;
    };
    run.effects.end_us < run.trace[at].t_us + PROMPT_EXIT_US
        && !run.trace[at + 1..].iter().any(is_application_request)
}

#[cfg(test)]
mod tests {
    use super::super::faults::FaultPeriod;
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
        let wrong = "2 holders after the session expired at 3";
        for (output, kind, cause) in [
            (format!("{FRAMES}\n{LOSS}\ntook 12 ms"), GaveUp, LOSS),
            (format!("{FRAMES}\n{LOSS}\n{wrong}"), Misbehaved, wrong),
            (format!("{wrong}\nSession has expired"), Misbehaved, wrong),
            (
                format!("{LOSS}\n{wrapper}\n{FRAMES}\nAppError"),
                GaveUp,
                "AppError",
            ),
            (
                format!("{LOSS}\nDuring handling\n{FRAMES}\nTypeError"),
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
    fn check_that_meets_the_injected_error_gives_up() {
        let kind = |output: &str| classify(&CaseRun::for_test(false, output)).0;
        let check =
            |expected, actual| format!("AssertionError: expected {expected} but was {actual}");
        assert_eq!(kind(&check("NodeExists", LOSS)), GaveUp);
        assert_eq!(kind(&check(LOSS, "NodeExists")), Misbehaved);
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
        assert_eq!(kind("cannot delete", true), Misbehaved);
        assert_eq!(kind("AssertionError", false), Misbehaved);
        assert_eq!(kind("NullPointerException", false), Misbehaved);
    }

    #[test]
    fn deadline_during_an_outage_is_giving_up() {
        let kind = |until_us, end_us| {
            let mut run = CaseRun::for_test(false, "AssertionError: not ready");
            run.effects.end_us = end_us;
            run.effects.period = Some(FaultPeriod {
                fault: RequestFault::Outage,
                from_us: 0,
                until_us,
            });
            classify(&run).0
        };
        assert_eq!(kind(None, 5), GaveUp);
        assert_eq!(kind(Some(10), 15), GaveUp);
        assert_eq!(kind(Some(10), 25), Misbehaved);
    }
}
