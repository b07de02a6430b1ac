//! Decides whether a failed command gave up or misbehaved.
//!
//! The first of these rules that applies decides:
//!
//! 1. A failed verification, a failed assertion and a hang are misbehavior. So is any failure if
//!    only the order of children has changed.
//! 2. The command has given up if it exits with 75 or prints the user's pattern.
//! 3. An uncaught exception other than a connection error is misbehavior. Rule 2 ignores the
//!    output after it.
//! 4. With plain `--allow-errors`, the command has given up if the verification has passed.
//! 5. Without a pattern, the command has given up if its last message names a connection error.
//!    That is a guess, and is reported as one.

use std::collections::HashSet;
use std::sync::LazyLock;

use regex::Regex;
use serde::Serialize;
use zklab_net::relay::{TraceKind, TraceRecord};
use zklab_net::traffic::{self, pattern};

use super::case::{CaseRun, CommandEnd};
use super::error_output::{ErrorChain, UsualOutput, any_of, without_numbers};
use super::{error_output, uncaught};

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

/// Number of unusual lines that are kept to show what a guess may have hidden.
const QUOTED_LINES_MAX: usize = 12;

/// Which results of a run count as failures.
#[derive(Clone, Debug, Default)]
pub struct FailurePolicy {
    /// True if a warning about the traffic fails the run, and a guess makes the sweep incomplete.
    pub is_strict: bool,
    /// Whether a case passes if the command only gave up.
    pub allows_errors: bool,
    /// Pattern of the line with which the command declares that it gave up.
    pub declaration: Option<Regex>,
}

impl FailurePolicy {
    /// Returns true if the run did not succeed, even if the command only gave up.
    pub(super) fn has_failed(&self, run: &CaseRun) -> bool {
        let has_warning = self.is_strict && !run.warnings.is_empty();
        run.end != CommandEnd::Cancelled
            && (!run.result.ok || run.failed_verification().is_some() || has_warning)
    }

    /// Returns true if a failed run counts as passed.
    pub(super) fn is_allowed(&self, run: &CaseRun) -> bool {
        self.allows_errors
            && run.cause.kind == FailureKind::GaveUp
            && (!self.is_strict || run.warnings.is_empty())
    }
}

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
    /// True if only the wording of its last message suggests that the command gave up.
    #[serde(rename = "guessed")]
    pub(super) is_guess: bool,
    /// For a guess, the last messages that the command does not print without faults.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) unusual_output: Vec<String>,
}

impl FailureCause {
    pub(super) fn new(kind: FailureKind, cause: &str) -> Self {
        Self {
            kind,
            cause: cause.trim().to_owned(),
            ..Self::default()
        }
    }

    /// Classifies a failed run by the rules in the module's documentation.
    pub(super) fn of(run: &CaseRun, usual: &UsualOutput, policy: &FailurePolicy) -> Self {
        let found = Self::of_exit(run, usual, policy);
        if run.effects.is_only_reordered {
            return Self::new(FailureKind::Misbehaved, &found.cause);
        }
        found
    }

    fn of_exit(run: &CaseRun, usual: &UsualOutput, policy: &FailurePolicy) -> Self {
        use FailureKind::{GaveUp, Misbehaved};

        if let Some(cause) = &run.cause_from_framework {
            return cause.clone();
        }
        if let Some(verification) = run.failed_verification() {
            return Self::new(Misbehaved, &format!("verification: {}", verification.end));
        }
        if run.result.ok {
            let warning = run.warnings.first();
            return Self::new(Misbehaved, warning.map_or("", |warning| &warning.message));
        }

        let lines = run.lines_since(0);
        let end = run.result.end.as_str();
        let is_failed_check =
            |line: &&&str| error_output::is_failed_assertion(line) && usual.like(line).is_none();
        if let Some(line) = lines.iter().find(is_failed_check) {
            return Self::new(Misbehaved, line.trim_start_matches("E "));
        }
        if run.end == CommandEnd::TimedOut {
            return Self::new(Misbehaved, end);
        }

        let crash = find_crash(&lines, usual);
        let before_exit = &lines[..crash.map_or(lines.len(), |(_, count)| count)];
        let declared = (policy.declaration.as_ref())
            .and_then(|pattern| find_unusual_match(pattern, before_exit, usual))
            .or_else(|| find_unusual_match(&TEMPORARY_FAILURE, &lines, usual))
            .or_else(|| TEMPORARY_FAILURE.is_match(end).then_some(end));
        match (declared, crash) {
            (Some(line), _) => Self::new(GaveUp, line),
            (None, Some((line, _))) => Self::new(Misbehaved, line),
            (None, None) => Self::of_undeclared_exit(run, usual, policy),
        }
    }

    fn of_undeclared_exit(run: &CaseRun, usual: &UsualOutput, policy: &FailurePolicy) -> Self {
        use FailureKind::{GaveUp, Misbehaved};
        // An error that the command printed before its retry succeeded did not end it.
        let lines = run.lines_since(retry_time_us(&run.trace).unwrap_or(0));
        let errors = error_output::final_errors(&lines, usual);
        let is_known = |error: &ErrorChain<'_>| {
            let mut lines = error.lines.iter();
            policy.declaration.is_none() && lines.any(|line| CONNECTION_ERROR.is_match(line))
        };
        let other = errors.iter().find(|error| !is_known(error));
        let line = (other.or(errors.first())).map_or(&*run.result.end, ErrorChain::last_line);
        let is_verified = run.verification.is_some() && run.end == CommandEnd::Exited;
        if is_verified && policy.allows_errors && policy.declaration.is_none() {
            return Self::new(GaveUp, line);
        }
        if other.is_some() || errors.is_empty() {
            return Self::new(Misbehaved, line);
        }
        Self {
            is_guess: true,
            unusual_output: unusual_messages(&run.lines_since(0), usual),
            ..Self::new(GaveUp, line)
        }
    }

    /// Returns true if two failures differ only in numbers and generated ids.
    pub fn is_like(&self, other: &Self) -> bool {
        self.kind == other.kind && pattern::of_path(&self.cause) == pattern::of_path(&other.cause)
    }
}

/// Returns an uncaught exception that is no connection error, and the number of lines up to its
/// end.
fn find_crash<'l>(lines: &[&'l str], usual: &UsualOutput) -> Option<(&'l str, usize)> {
    let (messages, count) = uncaught::last_exception(lines)?;
    let last = *messages.last()?;
    let is_connection_error = messages.iter().any(|line| CONNECTION_ERROR.is_match(line));
    (!is_connection_error && usual.like(last).is_none()).then_some((last, count))
}

/// Returns the first line that matches, unless the same line matches without faults too.
fn find_unusual_match<'l>(
    pattern: &Regex,
    lines: &[&'l str],
    usual: &UsualOutput,
) -> Option<&'l str> {
    let mut matches = lines.iter().copied().filter(|line| pattern.is_match(line));
    matches.find(|line| !usual.like(line).is_some_and(|same| pattern.is_match(same)))
}

/// Returns the last distinct messages that are not `usual`, without stack frames.
fn unusual_messages(lines: &[&str], usual: &UsualOutput) -> Vec<String> {
    let (chains, mut seen) = (error_output::chains(lines), HashSet::new());
    let messages = chains.iter().flat_map(|chain| &chain.lines).rev();
    let new =
        messages.filter(|line| usual.like(line).is_none() && seen.insert(without_numbers(line)));
    let mut last = Vec::from_iter(new.take(QUOTED_LINES_MAX).map(ToString::to_string));
    last.reverse();
    last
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
    use zklab_net::traffic::test_trace::TestTrace;

    use super::FailureKind::{GaveUp, Misbehaved};
    use super::*;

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
        FailureCause::of(run, &UsualOutput::new(["cleaning up"]), &policy(None)).kind
    }

    fn policy(declaration: Option<&str>) -> FailurePolicy {
        FailurePolicy {
            allows_errors: true,
            declaration: declaration.map(|pattern| Regex::new(pattern).unwrap()),
            ..FailurePolicy::default()
        }
    }

    fn verified(is_ok: bool, output: &str) -> CaseRun {
        CaseRun {
            verification: Some(CaseRun::for_test(is_ok, "").result),
            ..CaseRun::for_test(false, output)
        }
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
    fn numbers_in_a_usual_line_change_nothing() {
        let usual = UsualOutput::new([
            "2026-01-31 23:59:59,120 Closing connection to 127.0.1.1:42487",
            "23:59:59.121 Session: 0x100000a1b2c0000 closed",
            "812   [main] INFO finished in 310 ms",
            "I0131  998 worker-3 stopped after 0 retries",
        ]);
        let shutdown = "2026-02-01 00:00:03,007 Closing connection to 127.0.3.1:37941\n\
                        00:00:03.009 Session: 0x200000f3e4d0001 closed\n\
                        20158 [main] INFO finished in 19.9 s\n\
                        I0201 1004 worker-4 stopped after 12 retries\n\
                        20159 [main-EventThread] INFO EventThread shut down for session: 0x0\n\
                        2026/02/01 00:00:03 recv loop terminated: EOF";
        for (last, expected) in [(LOSS, GaveUp), ("00:00:03 balance 40", Misbehaved)] {
            let run = CaseRun::for_test(false, &format!("{LOSS}\n{last}\n{shutdown}"));
            let found = FailureCause::of(&run, &usual, &policy(None));
            assert_eq!((found.kind, found.cause.as_str()), (expected, last));
        }
    }

    #[test]
    fn declaration_replaces_the_known_errors() {
        let usual = UsualOutput::new(["giving up in 5 s", "errors: 0"]);
        for (output, expected) in [
            ("giving up\nany wrapper", GaveUp),
            ("make: *** [Makefile:2: a] Error 75", GaveUp),
            ("errors: 2", GaveUp),
            ("giving up\npanic: store is down", GaveUp),
            ("giving up in 6 s", Misbehaved),
            ("giving up\nAssertionError", Misbehaved),
            (LOSS, Misbehaved),
        ] {
            let policy = policy(Some("^giving up|^errors: [1-9]"));
            for run in [CaseRun::for_test(false, output), verified(true, output)] {
                let found = FailureCause::of(&run, &usual, &policy);
                assert_eq!((found.kind, found.is_guess), (expected, false), "{output}");
            }
        }
    }

    #[test]
    fn uncaught_exception_decides_whatever_is_logged_afterwards() {
        let main =
            "Traceback (most recent call last):\n  File \"a.py\", line 9, in <module>\n    f()";
        for report in [
            "{M}\n{E}",
            "{F}\n{E}\n\nThe above exception was the direct cause of the following:\n\n{M}\nAppError",
            "Exception in thread \"main\" AppError: a\nb\n\tat a.B(B.java:1)\nCaused by: {E}\n\t... 3 more",
            "thread 'main' panicked at a.rs:1:2:\n{E}",
            "  throw e;\n  ^\n\nAppError\n    at a (/a.js:1:2) {\n  [cause]: {E}\n}\n\nNode.js v20",
            "panic: {E}\n\ngoroutine 1 [running]:",
        ] {
            let output = |error| {
                let report = report.replace("{M}", main).replace("{F}", FRAMES);
                format!(
                    "{}\nretried: {LOSS}\n{FRAMES}\n{LOSS}",
                    report.replace("{E}", error)
                )
            };
            assert_eq!(kind(&output(LOSS)), GaveUp, "{report}");
            let crash = output("RuntimeError: balance 40");
            assert_eq!(kind(&crash), Misbehaved, "{report}");
            assert_eq!(classify(&verified(true, &crash)), Misbehaved, "{report}");
            let (run, policy) = (CaseRun::for_test(false, &crash), policy(Some("^retried")));
            let found = FailureCause::of(&run, &UsualOutput::default(), &policy);
            assert_eq!(found.kind, Misbehaved, "{report}");
        }
        for harmless in [
            format!("{FRAMES}\nNodeExistsError"),
            format!("{main}\n12:00:01 another thread's line"),
        ] {
            assert_eq!(kind(&format!("{harmless}\n{LOSS}")), GaveUp, "{harmless}");
        }
        let usual = UsualOutput::new(["NoNodeError"]);
        let run = CaseRun::for_test(false, &format!("{main}\nNoNodeError\n{LOSS}"));
        assert_eq!(FailureCause::of(&run, &usual, &policy(None)).kind, GaveUp);
    }

    #[test]
    fn verification_decides_instead_of_the_log() {
        for output in ["", LOSS, "store unavailable\nbye", "exit status 75"] {
            let found = FailureCause::of(
                &verified(true, output),
                &UsualOutput::default(),
                &policy(None),
            );
            assert_eq!((found.kind, found.is_guess), (GaveUp, false), "{output}");
            assert_eq!(classify(&verified(false, output)), Misbehaved, "{output}");
        }
        assert_eq!(classify(&verified(true, "AssertionError")), Misbehaved);
        for end in [CommandEnd::TimedOut, CommandEnd::Killed] {
            let run = CaseRun {
                end,
                ..verified(true, "")
            };
            assert_eq!(classify(&run), Misbehaved);
        }
    }

    #[test]
    fn another_order_is_no_reason_to_give_up() {
        for mut run in [
            verified(true, "bye"),
            CaseRun::for_test(false, "exit status 75"),
        ] {
            assert_eq!(classify(&run), GaveUp);
            run.effects.is_only_reordered = true;
            assert_eq!(classify(&run), Misbehaved);
        }
    }

    #[test]
    fn guess_keeps_the_unusual_messages() {
        let output = format!("started\ntry 1\ntry 2\n2 leaders\n{FRAMES}\n{LOSS}");
        let run = CaseRun::for_test(false, &output);
        let found = FailureCause::of(&run, &UsualOutput::new(["started"]), &policy(None));
        assert!(found.is_guess);
        assert_eq!(found.unusual_output, ["try 2", "2 leaders", LOSS]);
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
