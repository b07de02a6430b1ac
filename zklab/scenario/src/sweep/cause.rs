//! Decides whether a failed command gave up or misbehaved.
//!
//! Invariant: a failure is misbehavior unless the command declared that it gave up, or ended with a
//! client's connection error. Nothing excuses a failed assertion or a hang.

use std::sync::LazyLock;

use regex::Regex;
use serde::Serialize;

use super::case::{CaseRun, CommandEnd};
use super::error_output::{self, ErrorChain, UsualOutput, any_of};
use crate::relay::{TraceKind, TraceRecord};
use crate::traffic::{self, pattern};

/// The names that client libraries give to the errors that the faults cause.
static CONNECTION_ERROR: LazyLock<Regex> = LazyLock::new(|| {
    any_of(&[
        // Java, Curator, kazoo, aiozk and Rust
        "Connection(Loss|Closed)|Session(Expired|Lost|Moved)|OperationTimeout",
        r"KazooTimeoutError|RetryFailedError|aiozk\.exc\.(TimeoutError|ConnectError|FailedRetry)",
        // Node.js and C
        "CONNECTION_?LOSS|SESSION_?EXPIRED",
        r"(^|: )([Cc]onnection (loss|lost|time-out)|[Ss]ession expired)\.?$",
        // Go
        "zk: (connection closed|could not connect|session has been expired)",
    ])
});
/// The exit code `EX_TEMPFAIL`, as zklab, `make` and `go run` report it.
static TEMPORARY_FAILURE: LazyLock<Regex> = LazyLock::new(|| {
    any_of(&[
        "^exit (code|status) 75$",
        r"^g?make\S*: \*\*\* .* Error 75$",
    ])
});

/// How a command failed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum FailureKind {
    /// A failed check, a hang, or an error other than a connection error.
    #[default]
    Misbehaved,
    /// The command ended with a connection error, or declared that it gave up.
    GaveUp,
}

/// The cause of a failed run.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct FailureCause {
    pub(crate) kind: FailureKind,
    /// The line of output that decided the kind, or a description if there is none.
    pub cause: String,
}

impl FailureCause {
    /// Classifies a failed run. The user's `declaration` replaces the known connection errors.
    pub(super) fn of(run: &CaseRun, usual: &UsualOutput, declaration: Option<&Regex>) -> Self {
        use FailureKind::{GaveUp, Misbehaved};
        let new = |kind, cause: &str| Self {
            kind,
            cause: cause.trim().to_owned(),
        };
        let end = run.result.end.as_str();
        if let Some(cause) = &run.cause_from_framework {
            return cause.clone();
        }
        if run.result.ok {
            return new(
                Misbehaved,
                run.warnings.first().map_or("", |one| &one.message),
            );
        }
        let lines_since = |t_us| {
            let lines = run.output.iter().filter(|line| line.t_us >= t_us);
            Vec::from_iter(lines.map(|line| line.text.as_str()))
        };
        let mut unusual = lines_since(0);
        unusual.retain(|line| !usual.contains(line));
        if let Some(line) = unusual
            .iter()
            .find(|line| error_output::is_failed_assertion(line))
        {
            return new(Misbehaved, line.trim_start_matches("E "));
        }
        if run.end == CommandEnd::TimedOut {
            return new(Misbehaved, end);
        }
        let declared = unusual
            .iter()
            .find(|line| declaration.is_some_and(|one| one.is_match(line)));
        let mut ends = unusual.iter().chain([&end]);
        if let Some(line) = declared.or_else(|| ends.find(|one| TEMPORARY_FAILURE.is_match(one))) {
            return new(GaveUp, line);
        }
        // An error that the command printed before its retry succeeded did not end it.
        let lines = lines_since(retry_time_us(&run.trace).unwrap_or(0));
        let errors = error_output::final_errors(&lines, usual);
        let is_known = |error: &ErrorChain<'_>| {
            declaration.is_none()
                && error
                    .lines
                    .iter()
                    .any(|line| CONNECTION_ERROR.is_match(line))
        };
        match (errors.iter().find(|error| !is_known(error)), errors.first()) {
            (Some(other), _) => new(Misbehaved, other.last_line()),
            (None, Some(known)) => new(GaveUp, known.last_line()),
            (None, None) => new(Misbehaved, end),
        }
    }

    /// Returns true if two failures differ only in numbers and generated ids.
    pub fn is_like(&self, other: &Self) -> bool {
        self.kind == other.kind && pattern::of_path(&self.cause) == pattern::of_path(&other.cause)
    }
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

#[cfg(test)]
mod tests {
    use super::FailureKind::{GaveUp, Misbehaved};
    use super::*;
    use crate::traffic::test_trace::TestTrace;

    const FRAMES: &str = "Traceback (most recent call last):\n  File \"a.py\", line 1\n    f()";
    const LOSS: &str = "kazoo.exceptions.ConnectionLoss";
    /// Ways in which a program ends with the error `{E}`.
    const ENDINGS: [&str; 13] = [
        "{E}",
        "expected no error, got {E}\ncleaning up",
        "{F}\n{E}\nConnection dropped: socket connection broken\nConnecting to a(a):1, use_ssl: False",
        "{F}\n{E}\nINFO:k:Zookeeper connection lost\nWARNING:k:Failed connecting to Zookeeper",
        "{F}\n{E}\n\nThe above exception was the direct cause of the following:\n\n{F}\nAppError",
        "{F}\n{E}\nException ignored in: <coroutine>\n{F}\nTypeError",
        "Exception in thread \"main\" AppError\n\tat a.B(B.java:1)\nCaused by: {E}\n\t... 3 more",
        "{E}\n    at a (/a.js:1:2) {\n  code: -4,\n  path: undefined\n}\nNode.js v20",
        "  error: {E}\n  stack: |-\n    f (/a.js:1:2)\n    node:util:4:7\n  ...\n1..1\n# fail 1",
        "failures:\n{E}\nfailures:\n    a\ntest result: FAILED\nerror: rerun",
        "[ERROR]   T.a:2 {E}\n[INFO]\n[ERROR] Tests run: 1\n[ERROR] Failed to execute",
        "panic: {E}\n\ngoroutine 1 [running]:\nmain.f({0x1, 0x2})\n\t/a.go:3 +0x1\nexit status 2",
        "__ a __\nE   {E}\n__ b __\nE   ConnectionLoss\n2 failed",
    ];

    fn classify(run: &CaseRun) -> FailureKind {
        FailureCause::of(run, &UsualOutput::new(["cleaning up"]), None).kind
    }

    fn kind(output: &str) -> FailureKind {
        classify(&CaseRun::for_test(false, &output.replace("{F}", FRAMES)))
    }

    #[test]
    fn only_the_final_error_decides() {
        for ending in ENDINGS {
            for wrapper in [
                "",
                "\nmake[1]: *** [Makefile:2: a] Error 1",
                "\nnpm error code 1",
            ] {
                let output =
                    |error| format!("retry after {LOSS}\n{ending}{wrapper}").replace("{E}", error);
                assert_eq!(kind(&output(LOSS)), GaveUp, "{}", output(LOSS));
                for check in [
                    "at least 2 leaders",
                    "40 != 30",
                    "2 after the session expired",
                    "2 leaders after Connection dropped: broken",
                    "lock still held after Transition to LOST",
                ] {
                    assert_eq!(kind(&output(check)), Misbehaved, "{}", output(check));
                }
                assert_eq!(
                    kind(&format!("AssertionError\n{}", output(LOSS))),
                    Misbehaved
                );
            }
        }
    }

    #[test]
    fn connection_error_does_not_excuse_another_failure() {
        for output in [
            "Exception in thread T:\n{F}\n{E}",
            "never handled\nException in thread \"T\" AppError\n\tat a(B.java:1)\nCaused by: {E}",
            "{F}\n{E}\nDuring handling of the above exception\n{F}\nRuntimeError: data loss",
            "{F}\nSystemExit: data loss\nDuring handling of the above exception\n{F}\n{E}",
            "    a_test.go:3: 2 leaders\n    a_test.go:4: {E}\nFAIL",
            "[ERROR]   T.a:2 2 leaders\n[ERROR]   T.b:3 {E}",
            "E   assert not [{E}()]",
        ] {
            assert_eq!(kind(&output.replace("{E}", LOSS)), Misbehaved, "{output}");
        }
        let hang = CaseRun {
            end: CommandEnd::TimedOut,
            ..CaseRun::for_test(false, LOSS)
        };
        assert_eq!(classify(&hang), Misbehaved);
    }

    #[test]
    fn usual_log_lines_are_skipped_but_changed_results_are_not() {
        let usual = UsualOutput::new([
            "2026-01-31 23:59:59,120 Closing connection to 127.0.1.1:42487",
            "23:59:59.121 Session: 0x100000a1b2c0000 closed",
            "812 [main] INFO finished in 0.31 s",
            "23:59:59 balance 30",
        ]);
        let shutdown = "2026-02-01 00:00:03,007 Closing connection to 127.0.3.1:37941\n\
                        00:00:03.009 Session: 0x200000f3e4d0001 closed\n\
                        20158 [main] INFO finished in 19.9 s\n\
                        20159 [main-EventThread] INFO EventThread shut down for session: 0x0\n\
                        2026/02/01 00:00:03 recv loop terminated: EOF";
        for (last, expected) in [(LOSS, GaveUp), ("00:00:03 balance 40", Misbehaved)] {
            let run = CaseRun::for_test(false, &format!("{LOSS}\n{last}\n{shutdown}"));
            let found = FailureCause::of(&run, &usual, None);
            assert_eq!((found.kind, found.cause.as_str()), (expected, last));
        }
    }

    #[test]
    fn declaration_replaces_the_known_errors() {
        let pattern = Regex::new("^giving up").unwrap();
        for (output, expected) in [
            ("giving up\nany wrapper", GaveUp),
            ("make: *** [Makefile:2: a] Error 75", GaveUp),
            ("giving up\nAssertionError", Misbehaved),
            (LOSS, Misbehaved),
        ] {
            let run = CaseRun::for_test(false, output);
            assert_eq!(
                FailureCause::of(&run, &UsualOutput::default(), Some(&pattern)).kind,
                expected
            );
        }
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
        assert_eq!(classify(&run), Misbehaved);
        run.output[0].t_us = u64::MAX;
        assert_eq!(classify(&run), GaveUp);
    }
}
