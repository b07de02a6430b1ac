//! Plain-language descriptions of rules and expectations.

use super::time_text::reformat_durations;
use crate::scenario::ExpectationResult;
use crate::scenario::artifacts::read::{RunJson, RunOutcome};
use crate::scenario::runner::host_monitor::StallMessage;
use crate::scenario::spec::expect::{NO_OWNER_MAX, TAKEOVER_MAX};

/// Capitalizes the first letter, unless the text starts with a name such as `n3`.
pub(crate) fn capitalize(text: &str) -> String {
    let mut rest = text.chars();
    match rest.next() {
        Some(first) if !rest.clone().next().is_some_and(|c| c.is_ascii_digit()) => {
            first.to_uppercase().chain(rest).collect()
        }
        _ => text.to_owned(),
    }
}

/// Description of a rule: the guarantee, and what its violation means.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RuleText {
    /// Short name of the guarantee.
    pub(crate) title: &'static str,
    /// Headline for a violation.
    pub(crate) violation_headline: &'static str,
    /// Full statement of the guarantee.
    pub(crate) guarantee: &'static str,
    /// Typical causes of a violation.
    pub(crate) cause: &'static str,
}

/// Descriptions of the rules, by their current and former names.
const RULE_TEXTS: [(&[&str], RuleText); 14] = [
    (
        &["zxid-order"],
        RuleText {
            title: "writes are linearizable",
            violation_headline: "writes are not linearizable",
            guarantee: "Writes are totally ordered by zxid, and that order matches real time: a \
                write sent after another was acknowledged is ordered after it. No two writes \
                share a zxid.",
            cause: "two leaders ordered writes at the same time, a server served \
                clients before it had caught up, or a write was acknowledged without a quorum.",
        },
    ),
    (
        &["acked-writes"],
        RuleText {
            title: "acknowledged writes are durable",
            violation_headline: "an acknowledged write was lost",
            guarantee: "An acknowledged write is never lost and is applied exactly once.",
            cause: "a server acknowledged a write before fsync, a new leader \
                lacked the write, or a transaction log was truncated at the wrong position.",
        },
    ),
    (
        &["reads"],
        RuleText {
            title: "reads are valid",
            violation_headline: "invalid read",
            guarantee: "A read returns exactly the state at its zxid.",
            cause: "a server skipped or repeated a write while catching up, or \
                applied only part of one.",
        },
    ),
    (
        &["session-fifo"],
        RuleText {
            title: "sessions are FIFO and monotonic",
            violation_headline: "session order was violated",
            guarantee: "A session receives responses in request order, and never sees an older \
                state after a newer one, even if it moves to another server.",
            cause: "a server accepted a session before it had caught up to the \
                last zxid that the session had seen.",
        },
    ),
    (
        &["sync"],
        RuleText {
            title: "reads after a sync are fresh",
            violation_headline: "a read after a sync was stale",
            guarantee: "A read after a sync request reflects every write that was acknowledged to \
                any client before that request.",
            cause: "a server responded to sync without contacting the leader, or \
                a deposed leader responded.",
        },
    ),
    (
        &["watches"],
        RuleText {
            title: "watches fire correctly",
            violation_headline: "a watch notification was missing or wrong",
            guarantee: "A watch fires once, for the first change after it was set, and before any \
                response that reflects the change.",
            cause: "a watch was lost when its session moved to another server, or \
                it fired late or twice.",
        },
    ),
    (
        &["ephemerals"],
        RuleText {
            title: "ephemerals live as long as their session",
            violation_headline: "an ephemeral znode's lifetime did not match its session",
            guarantee: "An ephemeral znode exists exactly as long as the session that created it.",
            cause: "closing a session did not delete its ephemeral znodes, or \
                deleted those of another session.",
        },
    ),
    (
        &["sequences"],
        RuleText {
            title: "sequence numbers increase",
            violation_headline: "a sequence number was repeated or decreased",
            guarantee: "The numbers of sequential znodes are unique and increasing.",
            cause: "a parent's counter was lost when a server restarted or caught \
                up.",
        },
    ),
    (
        &["multi"],
        RuleText {
            title: "multis are atomic",
            violation_headline: "a multi was partially applied",
            guarantee: "Either all operations of a multi are applied, or none.",
            cause: "a server applied part of a multi, or did not roll back all of \
                it.",
        },
    ),
    (
        &["digest", "divergence", "convergence"],
        RuleText {
            title: "data trees are identical",
            violation_headline: "the servers' data trees differ",
            guarantee: "All servers have the same data tree at the same zxid.",
            cause: "a server missed, repeated or altered a write while \
                synchronizing with the leader.",
        },
    ),
    (
        &["logs"],
        RuleText {
            title: "transaction logs agree",
            violation_headline: "the servers' transaction logs differ",
            guarantee: "If two servers have a transaction with the same zxid on disk, it is the \
                same transaction.",
            cause: "a server acknowledged a transaction before fsync and lost it \
                in a crash, or failed to truncate its log when it joined a new leader.",
        },
    ),
    (
        &["errors"],
        RuleText {
            title: "every error has a reason",
            violation_headline: "a valid request failed",
            guarantee: "A server skips no request, and returns only errors that the request, its \
                session or a setting explains.",
            cause: "a server hit an internal error; see its log.",
        },
    ),
    (
        &["repairs"],
        RuleText {
            title: "servers keep their data",
            violation_headline: "a server lost or damaged its own data",
            guarantee: "A server's data stays intact unless a fault corrupts it.",
            cause: "a server wrote its log incorrectly, and then copied the leader's data.",
        },
    ),
    (
        &["split-brain", "split"],
        RuleText {
            title: "one leader at a time",
            violation_headline: "two leaders acknowledged writes at once",
            guarantee: "At most one leader acknowledges writes at any time.",
            cause: "a leader continued after it had lost its quorum.",
        },
    ),
];

/// Returns the description of a rule, or `None` for an unknown rule.
#[must_use]
pub(crate) fn describe_rule(rule: &str) -> Option<RuleText> {
    let mut known = RULE_TEXTS.iter();
    let found = known.find(|(names, _)| names.contains(&rule));
    found.map(|(_, meaning)| *meaning)
}

/// Returns the heading for a rule.
#[must_use]
pub(crate) fn rule_title(name: &str) -> String {
    describe_rule(name).map_or_else(
        || name.replace(['-', '_'], " "),
        |known| known.title.to_owned(),
    )
}

/// Summarizes a run's verdict in a few words. Empty for a run that passed.
#[must_use]
pub(crate) fn headline(run: &RunJson) -> String {
    let rule = run
        .root_failed_check()
        .map_or(&run.rule, |check| &check.rule);
    match (run.outcome, describe_rule(rule)) {
        (RunOutcome::Pass, _) => String::new(),
        (RunOutcome::Bug, Some(meaning)) => meaning.violation_headline.to_owned(),
        _ => readable_verdict_message(run),
    }
}

/// Returns the verdict's message without the leading rule name, and with expectation keys replaced
/// by descriptions.
#[must_use]
pub(crate) fn readable_verdict_message(run: &RunJson) -> String {
    let head = format!("{}: ", run.rule);
    let mut text = run
        .message
        .strip_prefix(&head)
        .unwrap_or(&run.message)
        .to_owned();
    for expect in &run.expects {
        // Runs recorded by earlier releases use "wanted".
        for word in ["expected", "wanted"] {
            let raw = format!("{} {}, {word} {}", expect.what, expect.got, expect.wanted);
            text = text.replace(&raw, &describe_missed(expect));
        }
    }
    explain_host_stall(&text).unwrap_or(text)
}

/// Rewrites a message of the form `host stall 300 ms > 100ms (…)` as a sentence.
fn explain_host_stall(text: &str) -> Option<String> {
    let StallMessage { stall, limit, rest } = StallMessage::parse(text)?;
    let limit = reformat_durations(limit);
    Some(format!(
        "the host stalled for {stall}, and timings are unreliable after a stall of more than \
         {limit}{rest}"
    ))
}

/// Describes a missed expectation, with the actual and expected values.
#[must_use]
pub(crate) fn describe_missed(expect: &ExpectationResult) -> String {
    format!(
        "{}: {}, expected {}",
        describe_expectation_key(&expect.what),
        reformat_durations(&expect.got),
        reformat_durations(&expect.wanted)
    )
}

/// Returns the description of an expectation's key.
#[must_use]
pub(crate) fn describe_expectation_key(name: &str) -> String {
    let known = match name {
        "no_writes_max" => "longest write pause",
        "p99_max" => "p99 latency",
        "sessions_lost" => "sessions lost",
        "epoch_bumps" => "new epochs",
        "ops_min" => "successful operations",
        "converge_within" => "time until all servers converged",
        "quorum_regained_within" => "time until quorum was regained",
        "core serves" => "time until the healed servers were serving",
        "all serve" => "time until all servers were serving",
        "digest equal" => "time until all data trees were equal",
        other => {
            return match other.split_once(' ') {
                Some((NO_OWNER_MAX, path)) => format!("longest time without an owner of {path}"),
                Some((TAKEOVER_MAX, path)) => {
                    format!("time from a fault to the takeover of {path}")
                }
                _ => other.replace('_', " "),
            };
        }
    };
    known.to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn verdict_message_has_no_keys() {
        let expect = |what: &str| ExpectationResult {
            what: what.to_owned(),
            wanted: "at most 1s".to_owned(),
            got: "1219ms".to_owned(),
            ok: false,
            timing: crate::scenario::spec::expect::Timing::Unmeasured,
        };
        let mut run = RunJson {
            outcome: RunOutcome::Inconclusive,
            message: "host stall 300 ms > 100ms (no_writes_max 1219ms, wanted at most 1s)"
                .to_owned(),
            expects: vec![expect("no_writes_max")],
            ..RunJson::default()
        };
        assert_eq!(
            headline(&run),
            "the host stalled for 300 ms, and timings are unreliable after a stall of more than 100 ms \
             (longest write pause: 1.22 s, expected at most 1 s)"
        );
        (run.outcome, run.rule) = (RunOutcome::Bug, "logs".to_owned());
        run.message = "logs: at 0x5: they differ".to_owned();
        assert_eq!(headline(&run), "the servers' transaction logs differ");
        assert_eq!(readable_verdict_message(&run), "at 0x5: they differ");
    }
}
