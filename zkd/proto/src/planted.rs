//! Switches for deliberate bugs that show whether the simulator and the lab detect them
//! (docs/internals/testing.md).
//!
//! Without the cargo feature `planted`, [`is`] is the constant `false` and the buggy branches are
//! compiled away. With it, `ZKD_PLANTED` selects one bug for a server or a test run. No shipped
//! build enables the feature. Bugs that belong to the runtime are planted in the simulator's driver
//! instead (`sim::Mutation`).
//!
//! A bug that an ordinary test detects has no switch. It is a file in `scripts/planted.d/patches`,
//! which `scripts/planted tests` applies to a copy of the source.

macro_rules! bugs {
    ($(#[doc = $doc:literal] $bug:ident = $name:literal,)+) => {
        /// A planted bug.
        #[derive(Clone, Copy, PartialEq, Eq)]
        pub enum Planted {
            $(#[doc = $doc] $bug,)+
        }

        #[cfg(feature = "planted")]
        impl Planted {
            /// All bugs that have a switch, with their names.
            pub const ALL: [(&'static str, Self); [$($name),+].len()] = [$(($name, Self::$bug)),+];
        }
    };
}

bugs! {
    /// Packets that must wait for the fsync of the transaction log are sent before it.
    AckBeforeSync = "ack-before-sync",
    /// A learner keeps transactions of an older epoch that the leader never had.
    StaleEpoch = "stale-epoch",
    /// The leader commits a transaction that only one server has logged.
    CommitWithoutQuorum = "commit-without-quorum",
    /// A watch is occasionally consumed without notifying its client.
    LostWatch = "lost-watch",
    /// Closing a session leaves its last ephemeral znode behind.
    EphemeralOutlives = "ephemeral-outlives",
    /// A TRUNC leaves one transaction too many.
    TruncOffByOne = "trunc-off-by-one",
    /// A DIFF omits one transaction, and the learner does not detect the gap.
    DiffHole = "diff-hole",
    /// The leader accepts a write from a server that the session has moved away from.
    SessionMovedUnnoticed = "session-moved-unnoticed",
    /// A failed multi still applies the operations before the one that failed.
    MultiHalf = "multi-half",
    /// One server gives some znodes its own timestamp, and digests are not compared.
    DigestSkipped = "digest-skipped",
    /// A transaction completes any request of its session with that xid, even after a reconnect.
    AnswerByNumber = "answer-by-number",
    /// A sync response completes any sync of its session with that xid, even after a reconnect.
    SyncByNumber = "sync-by-number",
    /// A SessionMoved error closes the connection that the session has moved to.
    MovedClosesNew = "moved-closes-new",
    /// After a reconnect, reads do not wait for the previous connection's requests.
    ReadsDoNotWait = "reads-do-not-wait",
    /// A corrupt record that contains zeros is treated as a torn write, and the log is truncated.
    DamageIsTear = "damage-is-tear",
    /// Data that a failed fsync left in the page cache is read at restart and not rewritten.
    TailNotRewritten = "tail-not-rewritten",
    /// Recovery accepts the first transaction of any later epoch after a gap in the log.
    HoleBehindEpoch = "hole-behind-epoch",
    /// A server keeps voting although its data tree is known to differ from the leader's.
    DivergedVotes = "diverged-votes",
    /// A leader completes a sync request without confirming that it still has a quorum.
    SyncWithoutQuorum = "sync-without-quorum",
    /// A learner waits the full initLimit for an elected server that is not leading.
    WaitsAtLooking = "waits-at-looking",
    /// A leader keeps leading after its zxid counter is exhausted.
    EpochUsedUp = "epoch-used-up",
    /// A server with a diverged data tree is elected by servers with shorter histories.
    DivergedLeads = "diverged-leads",
    /// A reconfiguration commits with a quorum of only the old member list.
    OldQuorumAlone = "old-quorum-alone",
    /// A new leader forgets the pending reconfiguration that it had acknowledged.
    NextViewForgotten = "next-view-forgotten",
    /// During failover, clients see the results of transactions that may never commit.
    GapLeaks = "gap-leaks",
    /// After reconnecting to the same leader, a learner resends a write that is still in flight.
    DoubleWrite = "double-write",
    /// A connection is kept through a failover although its session has moved.
    LateWrite = "late-write",
    /// During failover, a write queued after a pending sync is not recognized in the history.
    SyncHidesWrite = "sync-hides-write",
    /// A connection is kept although a TRUNC removed transactions behind its queued output.
    KeptThroughTrunc = "kept-through-trunc",
    /// Connections are kept through a SNAP, which hides the transactions they missed.
    KeptThroughSnap = "kept-through-snap",
    /// An observer drops the INFORM packets between NEWLEADER and UPTODATE.
    InformsDropped = "informs-dropped",
    /// Transactions from synchronization are missing from the committed log that DIFFs use.
    CommittedLogHole = "committed-log-hole",
    /// Logged but uncommitted transactions are not applied to the tree when a role ends.
    TailNotApplied = "tail-not-applied",
    /// A server that the oracle once allowed to continue alone keeps that permission forever.
    OracleForEver = "oracle-for-ever",
    /// A session that moves to the leader keeps its previous server as its owner.
    LeaderNoOwner = "leader-no-owner",
    /// An upgraded session is still tracked as a local session.
    UpgradedStaysLocal = "upgraded-stays-local",
    /// A resumed local session does not wait for its earlier writes.
    LocalAttachesAtOnce = "local-attaches-at-once",
    /// A server without a quorum accepts clients that did not request read-only mode.
    ReadOnlyUnasked = "read-only-unasked",
    /// A read-only session can write.
    ReadOnlyWrites = "read-only-writes",
    /// Read-only sessions stay open after the server has found a leader again.
    ReadOnlyStays = "read-only-stays",
    /// A leader with a silent quorum resigns for a voter in a later epoch that never followed it.
    YieldsToAnyEpoch = "yields-to-any-epoch",
    /// A catch-up scans the transaction log from its first byte, however long that takes.
    IndexIgnored = "index-ignored",
    /// A candidate continues with any quorum, even if its voters were emptied or restored.
    RosterIgnored = "roster-ignored",
    /// A quorum without any roster counts as a new ensemble, even if its candidate has data.
    DataLooksNew = "data-looks-new",
    /// A leader that the operator has chosen takes the next epoch, which a missing voter may have.
    RecoveryReusesEpoch = "recovery-reuses-epoch",
    /// A leader synchronizes a learner that has a committed transaction which the leader lacks.
    CommittedDiscarded = "committed-discarded",
}

/// Returns true if the bug is planted. Without the feature `planted`, it never is.
#[cfg(not(feature = "planted"))]
#[must_use]
#[inline]
pub const fn is(_bug: Planted) -> bool {
    false
}

#[cfg(feature = "planted")]
pub use self::chosen::{is, plant, unplant};

#[cfg(feature = "planted")]
mod chosen {
    use std::sync::LazyLock;
    use std::sync::atomic::{AtomicU8, Ordering};

    use crate::planted::Planted;

    const NONE: u8 = u8::MAX;

    /// Discriminant of the selected bug, or `NONE`.
    static CHOSEN: LazyLock<AtomicU8> = LazyLock::new(|| {
        let named = std::env::var("ZKD_PLANTED").map(|name| bug_index(&name));
        let number = named.unwrap_or(Ok(NONE));
        number.expect("ZKD_PLANTED must name a planted bug").into()
    });

    fn bug_index(name: &str) -> Result<u8, String> {
        let found = Planted::ALL.into_iter().find(|(known, _)| *known == name);
        found.map(|(_, bug)| bug as u8).ok_or_else(|| {
            let names = Planted::ALL.map(|(known, _)| known).join(" ");
            format!("unknown bug {name:?}: expected one of {names}")
        })
    }

    /// Returns true if `bug` is planted.
    #[must_use]
    #[inline]
    pub fn is(bug: Planted) -> bool {
        CHOSEN.load(Ordering::Relaxed) == bug as u8
    }

    /// Plants the named bug, replacing any other.
    ///
    /// # Errors
    /// Fails for an unknown name. The message lists the valid ones.
    pub fn plant(name: &str) -> Result<(), String> {
        let number = bug_index(name)?;
        CHOSEN.store(number, Ordering::Relaxed);
        Ok(())
    }

    /// Removes the planted bug.
    pub fn unplant() {
        CHOSEN.store(NONE, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::fs;
    use std::path::Path;
    use std::process::Command;

    #[test]
    fn every_bug_that_a_test_detects_has_a_patch_that_applies() {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
        let list = fs::read_to_string(root.join("scripts/planted.d/bugs.txt")).unwrap();
        let listed: BTreeSet<String> = (list.lines())
            .filter(|line| !line.starts_with(['#', '[']))
            .map(|line| line.split_whitespace().collect::<Vec<_>>())
            .filter(|row| row.get(2).is_some_and(|finder| *finder != "sim"))
            .map(|row| format!("{}.patch", row[0]))
            .collect();
        let dir = root.join("scripts/planted.d/patches");
        let files: BTreeSet<String> = (fs::read_dir(&dir).unwrap())
            .map(|entry| entry.unwrap().file_name().into_string().unwrap())
            .collect();
        assert_eq!(files, listed, "the patches differ from bugs.txt");
        for name in files {
            let mut git = Command::new("git");
            git.args(["apply", "--check"]).arg(dir.join(&name));
            let output = git.current_dir(&root).output().expect("git is installed");
            assert!(
                output.status.success(),
                "scripts/planted.d/patches/{name} no longer applies; update its lines, then run \
                 `scripts/planted tests`:\n{}",
                String::from_utf8_lossy(&output.stderr)
            );
        }
    }
}
