//! Bugs planted on purpose, to see that the lab finds them from outside, and the simulator from within.
//!
//! Without the cargo feature `planted` there is no bug and no switch: [`is`] is the constant `false`, and what asks
//! it is compiled away. With it, which nothing but `scripts/planted` turns on, one bug of `Planted::ALL` can be
//! chosen when the server starts. Others sit in the simulator's driver, in the places of the runtime (`sim::Mutation`).

/// A planted bug.
#[derive(Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub enum Planted {
    /// What must wait for the sync of the log leaves before it.
    AckBeforeSync = 1,
    /// A learner may keep txns of an older epoch that the leader never had.
    StaleEpoch,
    /// What a single disk has is committed.
    CommitWithoutQuorum,
    /// Now and then a watch is used up and nobody is told.
    LostWatch,
    /// Of the ephemerals of a session that ends, the last one stays.
    EphemeralOutlives,
    /// A TRUNC leaves one txn too many.
    TruncOffByOne,
    /// A DIFF leaves out one txn, and the learner does not mind.
    DiffHole,
    /// A write is taken from a server that the session has left.
    SessionMovedUnnoticed,
    /// The operations before the one that stops a multi take place.
    MultiHalf,
    /// One server stamps some znodes with a time of its own, and digests are not compared.
    DigestSkipped,
    /// A txn answers whatever request of its session has its number, also one of a later connection.
    AnswerByNumber,
    /// A sync answers whatever sync of its session has its number, also one of a later connection.
    SyncByNumber,
    /// What says that the session has moved on closes the connection that it has moved to.
    MovedClosesNew,
    /// After a reconnect, reads do not wait for what the session asked for on the connection before.
    ReadsDoNotWait,
    /// A damaged record is taken for a torn one if there are zeros in it, and everything behind it is cut off.
    DamageIsTear,
    /// What a failed sync left in the kernel's memory is read at the next start and not written anew.
    TailNotRewritten,
    /// Behind a hole, the first txn of any later epoch continues the history.
    HoleBehindEpoch,
    /// A server whose znodes are known to differ from the leader's goes on voting with them.
    DivergedVotes,
    /// A leader answers a sync without having heard of a quorum since it was asked.
    SyncWithoutQuorum,
    /// A learner waits at a server that does not lead, for as long as a leader would get.
    WaitsAtLooking,
    /// A leader that has no number left for a txn goes on leading.
    EpochUsedUp,
    /// A server whose znodes are known to differ is elected by servers that have less.
    DivergedLeads,
    /// A change of the ensemble is committed by a quorum of the old one alone.
    OldQuorumAlone,
    /// A new leader knows nothing of the change of the ensemble that it had acknowledged.
    NextViewForgotten,
    /// Between two leaders clients are told of txns that may never be committed.
    GapLeaks,
    /// After a broken link to the same leader a write is handed on while its first copy is still under way.
    DoubleWrite,
    /// A connection is kept for the next leader although its session has moved on.
    LateWrite,
    /// Between two leaders a write behind an unanswered sync is not recognized in the history.
    SyncHidesWrite,
    /// A connection is kept although what it is to be told was cut off.
    KeptThroughTrunc,
    /// Connections are kept although a SNAP has hidden what happened meanwhile.
    KeptThroughSnap,
}

/// Whether this bug was planted.
#[cfg(not(feature = "planted"))]
#[must_use]
pub const fn is(_bug: Planted) -> bool {
    false
}

#[cfg(feature = "planted")]
pub use self::chosen::{is, plant, unplant};

#[cfg(feature = "planted")]
mod chosen {
    use std::sync::atomic::{AtomicU8, Ordering};

    use crate::planted::Planted;

    /// The number of the chosen bug; 0 is none.
    static CHOSEN: AtomicU8 = AtomicU8::new(0);

    impl Planted {
        /// All of them with their names.
        pub const ALL: [(&'static str, Self); 30] = [
            ("ack-before-sync", Self::AckBeforeSync),
            ("stale-epoch", Self::StaleEpoch),
            ("commit-without-quorum", Self::CommitWithoutQuorum),
            ("lost-watch", Self::LostWatch),
            ("ephemeral-outlives", Self::EphemeralOutlives),
            ("trunc-off-by-one", Self::TruncOffByOne),
            ("diff-hole", Self::DiffHole),
            ("session-moved-unnoticed", Self::SessionMovedUnnoticed),
            ("multi-half", Self::MultiHalf),
            ("digest-skipped", Self::DigestSkipped),
            ("answer-by-number", Self::AnswerByNumber),
            ("sync-by-number", Self::SyncByNumber),
            ("moved-closes-new", Self::MovedClosesNew),
            ("reads-do-not-wait", Self::ReadsDoNotWait),
            ("damage-is-tear", Self::DamageIsTear),
            ("tail-not-rewritten", Self::TailNotRewritten),
            ("hole-behind-epoch", Self::HoleBehindEpoch),
            ("diverged-votes", Self::DivergedVotes),
            ("sync-without-quorum", Self::SyncWithoutQuorum),
            ("waits-at-looking", Self::WaitsAtLooking),
            ("epoch-used-up", Self::EpochUsedUp),
            ("diverged-leads", Self::DivergedLeads),
            ("old-quorum-alone", Self::OldQuorumAlone),
            ("next-view-forgotten", Self::NextViewForgotten),
            ("gap-leaks", Self::GapLeaks),
            ("double-write", Self::DoubleWrite),
            ("late-write", Self::LateWrite),
            ("sync-hides-write", Self::SyncHidesWrite),
            ("kept-through-trunc", Self::KeptThroughTrunc),
            ("kept-through-snap", Self::KeptThroughSnap),
        ];
    }

    /// Whether this bug was planted.
    #[must_use]
    pub fn is(bug: Planted) -> bool {
        CHOSEN.load(Ordering::Relaxed) == bug as u8
    }

    /// Plants the bug of this name from now on.
    ///
    /// # Errors
    /// If there is none; tells the names.
    pub fn plant(name: &str) -> Result<(), String> {
        let found = Planted::ALL.into_iter().find(|(known, _)| *known == name);
        let Some((_, bug)) = found else {
            let names = Planted::ALL.map(|(known, _)| known).join(" ");
            return Err(format!("{name:?} is none of {names}"));
        };
        CHOSEN.store(bug as u8, Ordering::Relaxed);
        Ok(())
    }

    /// From now on there is no bug.
    pub fn unplant() {
        CHOSEN.store(0, Ordering::Relaxed);
    }
}
