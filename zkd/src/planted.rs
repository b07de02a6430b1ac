//! Deliberate bugs that show whether the tests, the simulator and the lab detect them
//! (docs/internals/planted.md).
//!
//! Without the cargo feature `planted`, [`is`] is the constant `false` and the buggy branches are
//! compiled away. With it, `ZKD_PLANTED` selects one bug for a server or a test run. No shipped
//! build enables the feature. Bugs that belong to the runtime are planted in the simulator's driver
//! instead (`sim::Mutation`).

macro_rules! bugs {
    ($(#[doc = $doc:literal] $bug:ident = $name:literal,)+) => {
        /// A planted bug.
        #[derive(Clone, Copy, PartialEq, Eq)]
        pub enum Planted {
            $(#[doc = $doc] $bug,)+
        }

        #[cfg(feature = "planted")]
        impl Planted {
            /// All bugs with their names.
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
    /// Between votes with equal zxids, the higher server id wins regardless of the epochs.
    VotesUnordered = "votes-unordered",
    /// A server joining a running ensemble also requires the votes' zxids and rounds to match.
    JoinerComparesAll = "joiner-compares-all",
    /// A leader waits the full initLimit for voters that have chosen another leader.
    LeaderWaitsInVain = "leader-waits-in-vain",
    /// A SNAP carries the zxid of the new epoch before a quorum has accepted the leader.
    EpochShownEarly = "epoch-shown-early",
    /// A learner that joins does not receive the outstanding proposals.
    OutstandingUnsent = "outstanding-unsent",
    /// A learner acknowledges NEWLEADER before the transactions of a DIFF are on disk.
    DiffAckedEarly = "diff-acked-early",
    /// A learner adopts the zxid of a DIFF before it has received the transactions.
    DiffZxidTaken = "diff-zxid-taken",
    /// An observer drops the INFORM packets between NEWLEADER and UPTODATE.
    InformsDropped = "informs-dropped",
    /// A learner continues although truncating its transaction log failed.
    FailedCutIgnored = "failed-cut-ignored",
    /// Transactions from synchronization are missing from the committed log that DIFFs use.
    CommittedLogHole = "committed-log-hole",
    /// A learner keeps the data tree of a SNAP in memory although it never reached the disk.
    BrokenSnapKept = "broken-snap-kept",
    /// Logged but uncommitted transactions are not applied to the tree when a role ends.
    TailNotApplied = "tail-not-applied",
    /// A server that the oracle once allowed to continue alone keeps that permission forever.
    OracleForEver = "oracle-for-ever",
    /// A delete replayed over a fuzzy snapshot moves its parent's pzxid backward.
    PzxidGoesBack = "pzxid-goes-back",
    /// A create replayed over a fuzzy snapshot moves its parent's cversion backward.
    CversionGoesBack = "cversion-goes-back",
    /// A replayed closeSession does not update the parents of ephemerals that the snapshot lacks.
    ClosedPathsIgnored = "closed-paths-ignored",
    /// A replayed create does not set the ACL if the fuzzy snapshot already has the znode.
    ReplayKeepsAcl = "replay-keeps-acl",
    /// A create2 inside a multi is skipped.
    Create2Skipped = "create2-skipped",
    /// A purge counts corrupt snapshots among those that it keeps.
    PurgeCountsDamaged = "purge-counts-damaged",
    /// A session can write while it is being closed.
    ClosingSessionWrites = "closing-session-writes",
    /// A session that moves to the leader keeps its previous server as its owner.
    LeaderNoOwner = "leader-no-owner",
    /// Rolling back a failed multi also drops the outstanding changes of earlier transactions.
    RollBackForgets = "roll-back-forgets",
    /// A version that wraps around reaches -1, which means any version.
    VersionMinusOne = "version-minus-one",
    /// Creating an ephemeral znode in a multi does not upgrade a local session.
    MultiNoUpgrade = "multi-no-upgrade",
    /// The leader creates an ephemeral znode for an unknown session, assuming that it is local.
    LocalEphemeral = "local-ephemeral",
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
    /// A watch replaces a watch of another mode on the same path.
    ModesReplace = "modes-replace",
    /// Removing a child watch also removes a persistent watch.
    RemovesPersistent = "removes-persistent",
    /// A connection's watches stay registered after it closes.
    WatcherStays = "watcher-stays",
    /// Removing a nonexistent watch succeeds.
    NoWatcherUntold = "no-watcher-untold",
    /// A watch reports events for znodes that its client may not read.
    EventWithoutRead = "event-without-read",
    /// exists skips the permission check.
    ExistsWithoutRead = "exists-without-read",
    /// getACL skips the permission check.
    AclForAnybody = "acl-for-anybody",
    /// Duplicate ACL entries are stored.
    AclEntriesTwice = "acl-entries-twice",
    /// reconfig skips the permission check.
    AnybodyReconfigures = "anybody-reconfigures",
    /// An unknown SASL user can authenticate with another user's password.
    UnknownUser = "unknown-user",
    /// An unauthenticated server is accepted although quorum SASL is required.
    PeerNeedNotLogIn = "peer-need-not-log-in",
    /// An authenticating server does not verify that its peer also knows the password.
    ProofUnchecked = "proof-unchecked",
    /// A client is served although its certificate is not trusted.
    AnyCertificate = "any-certificate",
    /// clientAuth=need behaves like clientAuth=want.
    NeedIsWant = "need-is-want",
    /// The lab's checker orders a response before a request with the same timestamp.
    LabTieIsOrder = "lab-tie-is-order",
    /// The lab's checker measures a sync's freshness from its response instead of its request.
    LabSyncFromAnswer = "lab-sync-from-answer",
    /// The lab's checker accepts duplicate sequence numbers.
    LabNumberTwice = "lab-number-twice",
    /// The lab's checker ignores ephemeral znodes of expired sessions in the final state.
    LabEndUnseen = "lab-end-unseen",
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
