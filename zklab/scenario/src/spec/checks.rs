//! The table of checks. The scenario format, its schema, the verdict and the reports all read it.

pub(crate) const DIGEST: &str = "digest";
pub(crate) const LOGS: &str = "logs";
pub(crate) const ERRORS: &str = "errors";
pub(crate) const REPAIRS: &str = "repairs";
pub(crate) const AVAILABILITY: &str = "availability";
pub(crate) const IMPORTED_DATA: &str = "imported-data";

/// Rank of a check that has no row, such as one of a later release.
pub(crate) const DEFAULT_RANK: u8 = 2;

/// A check: its names, the guarantee that it verifies, and what a violation means.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Check {
    pub(crate) name: &'static str,
    /// The names in run directories of earlier releases.
    former_names: &'static [&'static str],
    /// Whether a scenario's `check` table can turn the check off.
    has_key: bool,
    /// Distance of a violation from the root cause; see `root_cause_distance`.
    pub(crate) rank: u8,
    /// Short name of the guarantee.
    pub title: &'static str,
    /// Headline for a violation.
    pub violation_headline: &'static str,
    /// Full statement of the guarantee.
    pub guarantee: &'static str,
    /// Typical causes of a violation.
    pub cause: &'static str,
}

const CHECKS: &[Check] = &[
    Check {
        name: "zxid-order",
        former_names: &[],
        has_key: true,
        rank: 2,
        title: "writes are linearizable",
        violation_headline: "writes are not linearizable",
        guarantee: "Writes are totally ordered by zxid, and that order matches real time: a \
            write sent after another was acknowledged is ordered after it. No two writes \
            share a zxid.",
        cause: "two leaders ordered writes at the same time, a server served \
            clients before it had caught up, or a write was acknowledged without a quorum.",
    },
    Check {
        name: "acked-writes",
        former_names: &[],
        has_key: true,
        rank: 2,
        title: "acknowledged writes are durable",
        violation_headline: "an acknowledged write was lost",
        guarantee: "An acknowledged write is never lost and is applied exactly once.",
        cause: "a server acknowledged a write before fsync, a new leader \
            lacked the write, or a transaction log was truncated at the wrong position.",
    },
    Check {
        name: "reads",
        former_names: &[],
        has_key: true,
        rank: 2,
        title: "reads are valid",
        violation_headline: "invalid read",
        guarantee: "A read returns exactly the state at its zxid.",
        cause: "a server skipped or repeated a write while catching up, or \
            applied only part of one.",
    },
    Check {
        name: "session-fifo",
        former_names: &[],
        has_key: true,
        rank: 2,
        title: "sessions are FIFO and monotonic",
        violation_headline: "session order was violated",
        guarantee: "A session receives responses in request order, and never sees an older \
            state after a newer one, even if it moves to another server.",
        cause: "a server accepted a session before it had caught up to the \
            last zxid that the session had seen.",
    },
    Check {
        name: "sync",
        former_names: &[],
        has_key: true,
        rank: 2,
        title: "reads after a sync are fresh",
        violation_headline: "a read after a sync was stale",
        guarantee: "A read after a sync request reflects every write that was acknowledged to \
            any client before that request.",
        cause: "a server responded to sync without contacting the leader, or \
            a deposed leader responded.",
    },
    Check {
        name: "watches",
        former_names: &[],
        has_key: true,
        rank: 4,
        title: "watches fire correctly",
        violation_headline: "a watch notification was missing or wrong",
        guarantee: "A watch fires once, for the first change after it was set, and before any \
            response that reflects the change.",
        cause: "a watch was lost when its session moved to another server, or \
            it fired late or twice.",
    },
    Check {
        name: "ephemerals",
        former_names: &[],
        has_key: true,
        rank: 2,
        title: "ephemerals live as long as their session",
        violation_headline: "an ephemeral znode's lifetime did not match its session",
        guarantee: "An ephemeral znode exists exactly as long as the session that created it.",
        cause: "closing a session did not delete its ephemeral znodes, or \
            deleted those of another session.",
    },
    Check {
        name: "sequences",
        former_names: &[],
        has_key: true,
        rank: 2,
        title: "sequence numbers increase",
        violation_headline: "a sequence number was repeated or decreased",
        guarantee: "The numbers of sequential znodes are unique and increasing.",
        cause: "a parent's counter was lost when a server restarted or caught \
            up.",
    },
    Check {
        name: "multi",
        former_names: &[],
        has_key: true,
        rank: 1,
        title: "multis are atomic",
        violation_headline: "a multi was partially applied",
        guarantee: "Either all operations of a multi are applied, or none.",
        cause: "a server applied part of a multi, or did not roll back all of \
            it.",
    },
    Check {
        name: DIGEST,
        former_names: &["divergence", "convergence"],
        has_key: true,
        rank: 3,
        title: "data trees are identical",
        violation_headline: "the servers' data trees differ",
        guarantee: "All servers have the same data tree at the same zxid.",
        cause: "a server missed, repeated or altered a write while \
            synchronizing with the leader.",
    },
    Check {
        name: LOGS,
        former_names: &[],
        has_key: true,
        rank: 0,
        title: "transaction logs agree",
        violation_headline: "the servers' transaction logs differ",
        guarantee: "If two servers have a transaction with the same zxid on disk, it is the \
            same transaction.",
        cause: "a server acknowledged a transaction before fsync and lost it \
            in a crash, or failed to truncate its log when it joined a new leader.",
    },
    Check {
        name: ERRORS,
        former_names: &[],
        has_key: true,
        rank: 0,
        title: "every error has a reason",
        violation_headline: "a valid request failed",
        guarantee: "A server skips no request, and returns only errors that the request, its \
            session or a setting explains.",
        cause: "a server hit an internal error; see its log.",
    },
    Check {
        name: REPAIRS,
        former_names: &[],
        has_key: true,
        rank: 5,
        title: "servers keep their data",
        violation_headline: "a server lost or damaged its own data",
        guarantee: "A server's data stays intact unless a fault corrupts it.",
        cause: "a server wrote its log incorrectly, and then copied the leader's data.",
    },
    Check {
        name: AVAILABILITY,
        former_names: &[],
        has_key: true,
        rank: 2,
        title: "a healthy majority serves its clients",
        violation_headline: "a healthy majority did not serve its clients",
        guarantee: "Servers without a fault respond, and keep and end sessions, within the times \
            that their configuration allows.",
        cause: "an election did not end, or a server hung.",
    },
    Check {
        name: IMPORTED_DATA,
        former_names: &[],
        has_key: false,
        rank: 3,
        title: "imported znodes stay as they were",
        violation_headline: "imported znodes were lost or changed",
        guarantee: "Every server keeps the data and the ACL of each imported persistent znode, \
                    unless a client changes them.",
        cause: "a server loaded the files incompletely, or every copy of the data was wiped.",
    },
    Check {
        name: "split-brain",
        former_names: &["split"],
        has_key: false,
        rank: 2,
        title: "one leader at a time",
        violation_headline: "two leaders acknowledged writes at once",
        guarantee: "At most one leader acknowledges writes at any time.",
        cause: "a leader continued after it had lost its quorum.",
    },
];

/// Returns the check with this current or former name.
#[must_use]
pub fn describe_rule(name: &str) -> Option<Check> {
    let is_named = |check: &&Check| check.name == name || check.former_names.contains(&name);
    CHECKS.iter().find(is_named).copied()
}

/// Returns the key in a scenario's `check` table, and the name, of each check that has a key.
pub(crate) fn keys() -> impl Iterator<Item = (String, &'static str)> {
    let with_key = CHECKS.iter().filter(|check| check.has_key);
    with_key.map(|check| (check.name.replace('-', "_"), check.name))
}
