//! Chooses how a learner is synchronized: by DIFF, TRUNC or SNAP.
//!
//! The decision table is that of Apache's `LearnerHandler.syncFollower`, with two differences:
//! - The plan uses only the in-memory committed log, so a learner behind it gets a SNAP. The leader
//!   may still replace that with a DIFF from the transaction log.
//! - The bounds of an empty committed log are the leader's last transaction, not the new epoch's
//!   first zxid. A learner with the same history then needs no SNAP.
//!
//! A TRUNC names the last transaction that both sides may share (ZOOKEEPER-1154). If the learner
//! cannot find it, for example because it has that part of the history only as a snapshot, a zkd
//! learner requests a SNAP (`Learner::force_snap_in_epoch`).

use zkd_proto::ids::Zxid;
use zkd_proto::planted::{self, Planted};

use super::committed_log::CommittedLog;

/// The first packet of a learner synchronization. It is followed by the committed transactions
/// after `cursor` as PROPOSAL and COMMIT pairs, then by NEWLEADER, and then by the outstanding
/// proposals.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SyncPlan {
    /// The learner's history is a prefix of the leader's.
    Diff {
        /// The zxid in the DIFF packet: that of the last committed transaction that follows.
        to: Zxid,
        /// The learner's last zxid.
        cursor: Zxid,
    },
    /// The learner has transactions that the leader lacks, and must discard them.
    Trunc {
        /// The last zxid that the learner keeps.
        to: Zxid,
        /// The leader sends its committed transactions after this zxid.
        cursor: Zxid,
    },
    /// The learner receives a snapshot of the whole data tree.
    Snap,
}

impl SyncPlan {
    /// Returns the plan for a learner whose last zxid is `peer_last` (TLA+ `LeaderSyncFollower`).
    ///
    /// `last_processed` is the zxid of the leader's tree: that of the last applied transaction, or
    /// `epoch << 32` if the epoch is established and has none yet. `last_txn` is the zxid of the
    /// last committed transaction.
    #[must_use]
    pub fn new(
        peer_last: Zxid,
        last_processed: Zxid,
        last_txn: Zxid,
        committed: &CommittedLog,
    ) -> Self {
        if peer_last == last_processed {
            return Self::Diff {
                to: peer_last,
                cursor: peer_last,
            };
        }

        let (min, max) = match (committed.oldest_zxid(), committed.newest_zxid()) {
            (Some(min), Some(max)) => (min, max),
            // A leader without any transaction sends its tree, as Apache does.
            _ if last_txn == Zxid::ZERO => (last_processed, last_processed),
            _ => (last_txn, last_txn),
        };

        // A zxid with counter 0 marks the start of an epoch. It is not a transaction, so there is
        // nothing to look up or truncate.
        let is_epoch_zxid = peer_last.counter() == 0;
        if peer_last > max && !is_epoch_zxid {
            return Self::Trunc {
                to: max,
                cursor: max,
            };
        }
        if peer_last < min || peer_last > max {
            return Self::Snap;
        }

        Self::within_committed_log(peer_last, is_epoch_zxid, max, committed)
    }

    /// Returns the plan for a `peer_last` within the bounds of the committed log. A DIFF requires
    /// that the leader has that transaction; otherwise the learner would keep one that was never
    /// committed.
    fn within_committed_log(
        peer_last: Zxid,
        is_epoch_zxid: bool,
        max: Zxid,
        committed: &CommittedLog,
    ) -> Self {
        let shared = committed.at_or_before(peer_last).unwrap_or(max);
        if shared == peer_last || is_epoch_zxid || planted::is(Planted::StaleEpoch) {
            return Self::Diff {
                to: max,
                cursor: peer_last,
            };
        }
        // The learner has a transaction that the leader lacks. TRUNC is possible only if the
        // leader's history continues in the same epoch. Across epochs, the learner's log may not
        // contain the transaction to truncate to.
        match committed.after(peer_last).next() {
            Some(next) if next.zxid.epoch() == peer_last.epoch() => Self::Trunc {
                to: shared,
                cursor: peer_last,
            },
            _ => Self::Snap,
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::zab::Proposal;

    fn log(zxids: &[i64]) -> CommittedLog {
        let mut log = CommittedLog::new(500);
        for &zxid in zxids {
            log.push(Proposal {
                zxid: Zxid(zxid),
                txn: Bytes::new(),
            });
        }
        assert_eq!(log.len(), zxids.len(), "the test's log has a hole");
        log
    }

    fn plan(peer_last: i64, last_processed: i64, last_txn: i64, zxids: &[i64]) -> SyncPlan {
        SyncPlan::new(
            Zxid(peer_last),
            Zxid(last_processed),
            Zxid(last_txn),
            &log(zxids),
        )
    }

    fn diff(to: i64, cursor: i64) -> SyncPlan {
        SyncPlan::Diff {
            to: Zxid(to),
            cursor: Zxid(cursor),
        }
    }

    fn trunc(to: i64, cursor: i64) -> SyncPlan {
        SyncPlan::Trunc {
            to: Zxid(to),
            cursor: Zxid(cursor),
        }
    }

    const LOG: [i64; 5] = [
        0x1_0000_0003,
        0x1_0000_0004,
        0x1_0000_0005,
        0x3_0000_0001,
        0x3_0000_0002,
    ];

    #[test]
    fn plan_follows_the_decision_table() {
        let (last, newest) = (0x3_0000_0002, 0x3_0000_0002);
        for (peer, want, why) in [
            (last, diff(last, last), "in sync"),
            (0x3_0000_0009, trunc(last, last), "after the last committed"),
            (
                0x1_0000_0003,
                diff(newest, 0x1_0000_0003),
                "the oldest entry",
            ),
            (0x1_0000_0005, diff(newest, 0x1_0000_0005), "an entry"),
            (
                0x3_0000_0000,
                diff(newest, 0x3_0000_0000),
                "zxid of an epoch",
            ),
            (
                0x1_0000_0009,
                SyncPlan::Snap,
                "unknown, and the history continues in another epoch",
            ),
            (0x1_0000_0002, SyncPlan::Snap, "behind the log"),
            (0, SyncPlan::Snap, "empty"),
            (
                0x4_0000_0000,
                SyncPlan::Snap,
                "an epoch zxid cannot be truncated",
            ),
        ] {
            assert_eq!(plan(peer, last, last, &LOG), want, "{why}: {peer:#x}");
        }
    }

    #[test]
    fn unknown_txn_at_the_end_of_an_epoch_needs_a_snap() {
        // The learner's last transaction lies between the leader's last one of epoch 1 and its
        // first of epoch 2.
        let log = log(&[0x1_0000_0003, 0x2_0000_0001]);
        let plan = SyncPlan::new(
            Zxid(0x1_0000_0004),
            Zxid(0x2_0000_0001),
            Zxid(0x2_0000_0001),
            &log,
        );
        assert_eq!(plan, SyncPlan::Snap, "the epoch ended differently");
    }

    #[test]
    fn empty_log_is_bounded_by_the_last_txn() {
        let established = 0x5_0000_0000;
        assert_eq!(plan(0, established, 0, &[]), SyncPlan::Snap, "as in Apache");
        assert_eq!(plan(0, 0, 0, &[]), diff(0, 0), "a fresh ensemble");
        let last = 0x4_0000_0007;
        assert_eq!(plan(last, established, last, &[]), diff(last, last));
        assert_eq!(
            plan(0x4_0000_0009, established, last, &[]),
            trunc(last, last)
        );
        assert_eq!(plan(0x4_0000_0006, established, last, &[]), SyncPlan::Snap);
        assert_eq!(plan(0x1_0000_0003, 0, 0, &[]), trunc(0, 0));
        assert_eq!(
            plan(0x5_0000_0002, established, 0, &[]),
            trunc(established, established)
        );
    }

    #[test]
    fn truncates_an_unknown_txn_within_the_same_epoch() {
        let [kept, foreign, last] = [0x1_0000_0005, 0x2_0000_0001, 0x2_0000_0003];
        assert_eq!(
            plan(foreign, last, last, &[kept, last]),
            trunc(kept, foreign)
        );
    }
}
