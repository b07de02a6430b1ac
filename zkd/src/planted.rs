//! Bugs planted on purpose, to see that tests, simulator and lab find them (docs/internals/planted.md).
//!
//! Without the cargo feature `planted` there is no bug and no switch: [`is`] is the constant `false`, and what asks
//! it is compiled away. With it, which nothing that is shipped has, `ZKD_PLANTED` names one bug for a server or a run
//! of tests. Others sit in the simulator's driver, in the places of the runtime (`sim::Mutation`).

macro_rules! bugs {
    ($(#[doc = $doc:literal] $bug:ident = $name:literal,)+) => {
        /// A planted bug.
        #[derive(Clone, Copy, PartialEq, Eq)]
        pub enum Planted {
            $(#[doc = $doc] $bug,)+
        }

        #[cfg(feature = "planted")]
        impl Planted {
            /// All of them with their names.
            pub const ALL: [(&'static str, Self); [$($name),+].len()] = [$(($name, Self::$bug)),+];
        }
    };
}

bugs! {
    /// What must wait for the sync of the log leaves before it.
    AckBeforeSync = "ack-before-sync",
    /// A learner may keep txns of an older epoch that the leader never had.
    StaleEpoch = "stale-epoch",
    /// What a single disk has is committed.
    CommitWithoutQuorum = "commit-without-quorum",
    /// Now and then a watch is used up and nobody is told.
    LostWatch = "lost-watch",
    /// Of the ephemerals of a session that ends, the last one stays.
    EphemeralOutlives = "ephemeral-outlives",
    /// A TRUNC leaves one txn too many.
    TruncOffByOne = "trunc-off-by-one",
    /// A DIFF leaves out one txn, and the learner does not mind.
    DiffHole = "diff-hole",
    /// A write is taken from a server that the session has left.
    SessionMovedUnnoticed = "session-moved-unnoticed",
    /// The operations before the one that stops a multi take place.
    MultiHalf = "multi-half",
    /// One server stamps some znodes with a time of its own, and digests are not compared.
    DigestSkipped = "digest-skipped",
    /// A txn answers whatever request of its session has its number, also one of a later connection.
    AnswerByNumber = "answer-by-number",
    /// A sync answers whatever sync of its session has its number, also one of a later connection.
    SyncByNumber = "sync-by-number",
    /// What says that the session has moved on closes the connection that it has moved to.
    MovedClosesNew = "moved-closes-new",
    /// After a reconnect, reads do not wait for what the session asked for on the connection before.
    ReadsDoNotWait = "reads-do-not-wait",
    /// A damaged record is taken for a torn one if there are zeros in it, and everything behind it is cut off.
    DamageIsTear = "damage-is-tear",
    /// What a failed sync left in the kernel's memory is read at the next start and not written anew.
    TailNotRewritten = "tail-not-rewritten",
    /// Behind a hole, the first txn of any later epoch continues the history.
    HoleBehindEpoch = "hole-behind-epoch",
    /// A server whose znodes are known to differ from the leader's goes on voting with them.
    DivergedVotes = "diverged-votes",
    /// A leader answers a sync without having heard of a quorum since it was asked.
    SyncWithoutQuorum = "sync-without-quorum",
    /// A learner waits at a server that does not lead, for as long as a leader would get.
    WaitsAtLooking = "waits-at-looking",
    /// A leader that has no number left for a txn goes on leading.
    EpochUsedUp = "epoch-used-up",
    /// A server whose znodes are known to differ is elected by servers that have less.
    DivergedLeads = "diverged-leads",
    /// A change of the ensemble is committed by a quorum of the old one alone.
    OldQuorumAlone = "old-quorum-alone",
    /// A new leader knows nothing of the change of the ensemble that it had acknowledged.
    NextViewForgotten = "next-view-forgotten",
    /// Between two leaders clients are told of txns that may never be committed.
    GapLeaks = "gap-leaks",
    /// After a broken link to the same leader a write is handed on while its first copy is still under way.
    DoubleWrite = "double-write",
    /// A connection is kept for the next leader although its session has moved on.
    LateWrite = "late-write",
    /// Between two leaders a write behind an unanswered sync is not recognized in the history.
    SyncHidesWrite = "sync-hides-write",
    /// A connection is kept although what it is to be told was cut off.
    KeptThroughTrunc = "kept-through-trunc",
    /// Connections are kept although a SNAP has hidden what happened meanwhile.
    KeptThroughSnap = "kept-through-snap",
    /// Between equal zxids the higher id wins, whatever the epochs are.
    VotesUnordered = "votes-unordered",
    /// A joiner wants the votes of a serving ensemble to agree in zxid and round, too.
    JoinerComparesAll = "joiner-compares-all",
    /// A leader waits out initLimit for voters that have gone elsewhere.
    LeaderWaitsInVain = "leader-waits-in-vain",
    /// A SNAP has the zxid of the new epoch before a quorum follows.
    EpochShownEarly = "epoch-shown-early",
    /// A learner that joins does not get the proposals that are under way.
    OutstandingUnsent = "outstanding-unsent",
    /// NEWLEADER is acknowledged before the txns of a DIFF are on disk.
    DiffAckedEarly = "diff-acked-early",
    /// A learner takes the zxid of a DIFF for its own before it has the txns.
    DiffZxidTaken = "diff-zxid-taken",
    /// An observer drops what it is informed of between NEWLEADER and UPTODATE.
    InformsDropped = "informs-dropped",
    /// A learner goes on although its log could not be cut.
    FailedCutIgnored = "failed-cut-ignored",
    /// Txns of a synchronization do not enter the committed log, out of which later DIFFs are made.
    CommittedLogHole = "committed-log-hole",
    /// The tree of a SNAP stays in memory though it never reached the disk.
    BrokenSnapKept = "broken-snap-kept",
    /// What was logged and not committed when a role ends never reaches the tree.
    TailNotApplied = "tail-not-applied",
    /// A server that was once allowed to go on alone does so ever after.
    OracleForEver = "oracle-for-ever",
    /// A delete that is replayed over a fuzzy snapshot sets its parent's pzxid back.
    PzxidGoesBack = "pzxid-goes-back",
    /// A create that is replayed over a fuzzy snapshot sets its parent's cversion back.
    CversionGoesBack = "cversion-goes-back",
    /// The end of a session that is replayed leaves out the ephemerals that the snapshot lacks, and so their parents.
    ClosedPathsIgnored = "closed-paths-ignored",
    /// A create that finds its znode in a fuzzy snapshot does not give it its ACL.
    ReplayKeepsAcl = "replay-keeps-acl",
    /// A create2 in a multi is passed over.
    Create2Skipped = "create2-skipped",
    /// Damaged snapshots count among those that a purge keeps.
    PurgeCountsDamaged = "purge-counts-damaged",
    /// A session may write while its end is under way.
    ClosingSessionWrites = "closing-session-writes",
    /// A session that moves to the leader itself keeps its old owner.
    LeaderNoOwner = "leader-no-owner",
    /// A multi that fails takes the outstanding changes of earlier txns with it.
    RollBackForgets = "roll-back-forgets",
    /// A version that wraps comes to -1, which stands for any.
    VersionMinusOne = "version-minus-one",
    /// An ephemeral in a multi does not upgrade a local session.
    MultiNoUpgrade = "multi-no-upgrade",
    /// The leader makes an ephemeral for a session that it does not know, since that may be a local one.
    LocalEphemeral = "local-ephemeral",
    /// A session that was upgraded is still known as a local one.
    UpgradedStaysLocal = "upgraded-stays-local",
    /// A local session that comes back does not wait for what it wrote before.
    LocalAttachesAtOnce = "local-attaches-at-once",
    /// A server without a quorum takes clients that have not asked for that.
    ReadOnlyUnasked = "read-only-unasked",
    /// A read-only session may write.
    ReadOnlyWrites = "read-only-writes",
    /// Read-only sessions stay when there is a leader again.
    ReadOnlyStays = "read-only-stays",
    /// A watch takes the place of one of another kind on the same path.
    ModesReplace = "modes-replace",
    /// Removing a watch for children removes a persistent one, too.
    RemovesPersistent = "removes-persistent",
    /// The watches of a connection outlive it.
    WatcherStays = "watcher-stays",
    /// Removing a watch that is not there succeeds.
    NoWatcherUntold = "no-watcher-untold",
    /// A watch tells of znodes that its owner may not read.
    EventWithoutRead = "event-without-read",
    /// exists asks for no permission.
    ExistsWithoutRead = "exists-without-read",
    /// getACL asks for no permission.
    AclForAnybody = "acl-for-anybody",
    /// Equal entries of an ACL are all stored.
    AclEntriesTwice = "acl-entries-twice",
    /// reconfig asks for no permission.
    AnybodyReconfigures = "anybody-reconfigures",
    /// A user that nobody knows logs in with another one's password.
    UnknownUser = "unknown-user",
    /// A server that does not log in is let in, though SASL is required.
    PeerNeedNotLogIn = "peer-need-not-log-in",
    /// A server that logs in does not look whether the other side knows the password, too.
    ProofUnchecked = "proof-unchecked",
    /// A client is served though its certificate is not trusted.
    AnyCertificate = "any-certificate",
    /// A certificate that is needed is only asked for.
    NeedIsWant = "need-is-want",
    /// An answer counts as earlier than a request of the same microsecond.
    LabTieIsOrder = "lab-tie-is-order",
    /// A sync is to show what was acknowledged before its answer, not before its request.
    LabSyncFromAnswer = "lab-sync-from-answer",
    /// Sequence numbers need only not fall.
    LabNumberTwice = "lab-number-twice",
    /// Ephemerals in the end state are not held against sessions that expired.
    LabEndUnseen = "lab-end-unseen",
}

/// Whether this bug was planted.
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

    /// The number of the chosen bug.
    static CHOSEN: LazyLock<AtomicU8> = LazyLock::new(|| {
        let named = std::env::var("ZKD_PLANTED").map(|name| number(&name));
        let number = named.unwrap_or(Ok(NONE));
        number.expect("ZKD_PLANTED names a bug").into()
    });

    fn number(name: &str) -> Result<u8, String> {
        let found = Planted::ALL.into_iter().find(|(known, _)| *known == name);
        found.map(|(_, bug)| bug as u8).ok_or_else(|| {
            let names = Planted::ALL.map(|(known, _)| known).join(" ");
            format!("{name:?} is none of {names}")
        })
    }

    /// Whether this bug was planted.
    #[must_use]
    #[inline]
    pub fn is(bug: Planted) -> bool {
        CHOSEN.load(Ordering::Relaxed) == bug as u8
    }

    /// Plants the bug of this name from now on.
    ///
    /// # Errors
    /// If there is none; tells the names.
    pub fn plant(name: &str) -> Result<(), String> {
        let number = number(name)?;
        CHOSEN.store(number, Ordering::Relaxed);
        Ok(())
    }

    /// From now on there is no bug.
    pub fn unplant() {
        CHOSEN.store(NONE, Ordering::Relaxed);
    }
}
