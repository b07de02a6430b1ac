//! The newest committed transactions, kept in memory for the DIFF of a learner that was away
//! briefly. Their number and their size are both limited.
//!
//! Invariant: there are no gaps. A DIFF from a log with a gap would silently lose transactions on
//! the learner (ZOOKEEPER-4925), so a transaction that does not follow the newest one clears the
//! log. Counterpart: `ZKDatabase.committedLog`.

use std::collections::VecDeque;

use zkd_proto::ids::Zxid;

use super::Proposal;

/// Bounded in-memory log of the most recent committed transactions.
#[derive(Clone, Debug)]
pub struct CommittedLog {
    /// Invariant: each transaction follows the previous one ([`Zxid::is_valid_successor_of`]). The
    /// length exceeds `capacity` only while `retained_from` is set.
    txns: VecDeque<Proposal>,
    capacity: usize,
    /// Total size of `txns` in bytes.
    bytes: usize,
    /// Transactions from this zxid on are retained beyond the capacity, because a learner has not been
    /// sent them yet.
    retained_from: Option<Zxid>,
    /// The newest transaction on disk, if the disk may lack later ones of this log.
    logged_until: Option<Zxid>,
}

/// Factor by which the log may exceed its capacity for a learner that is behind.
const RETAIN_CAPACITY_FACTOR_MAX: usize = 64;
/// Size limit in bytes, which only a single transaction may exceed. Older transactions are read
/// from the transaction log.
const BYTES_MAX: usize = 4 << 20;
/// Size in bytes above which transactions that are on disk are evicted although a learner is behind.
const RETAIN_BYTES_MAX: usize = 2 * BYTES_MAX;

impl CommittedLog {
    /// Creates an empty log that keeps the last `capacity` transactions (`commitLogCount`, 500 by
    /// default).
    #[must_use]
    pub fn new(capacity: usize) -> Self {
        Self {
            txns: VecDeque::new(),
            capacity: capacity.max(1),
            bytes: 0,
            retained_from: None,
            logged_until: None,
        }
    }

    /// Appends a committed transaction and evicts the oldest ones beyond the limits. A transaction
    /// that would leave a gap clears the log first.
    pub fn push(&mut self, proposal: Proposal) {
        if self
            .newest_zxid()
            .is_some_and(|max| !proposal.zxid.is_valid_successor_of(max))
        {
            self.clear();
        }
        self.bytes += proposal.txn.len();
        self.txns.push_back(proposal);
        self.evict_oldest();
    }

    /// Retains the transactions from `zxid` on until this is called with `None`, up to
    /// [`RETAIN_CAPACITY_FACTOR_MAX`] times the capacity and twice the usual size limit.
    pub(crate) fn retain_from(&mut self, zxid: Option<Zxid>) {
        self.retain(zxid, None);
    }

    /// Like [`Self::retain_from`], but the limits do not apply to transactions after `logged_until`,
    /// because a learner could not get those from disk. The caller limits their size.
    pub(super) fn retain(&mut self, from: Option<Zxid>, logged_until: Option<Zxid>) {
        (self.retained_from, self.logged_until) = (from, logged_until);
        self.evict_oldest();
    }

    fn evict_oldest(&mut self) {
        while self.exceeds(self.capacity, BYTES_MAX) && !self.is_oldest_retained() {
            self.bytes -= self.txns.pop_front().map_or(0, |old| old.txn.len());
        }
    }

    fn is_oldest_retained(&self) -> bool {
        let oldest = self.oldest_zxid();
        let is_needed = self.retained_from.is_some_and(|from| oldest >= Some(from));
        let is_on_disk = self.logged_until.is_none_or(|until| oldest <= Some(until));
        let is_full = self.exceeds(RETAIN_CAPACITY_FACTOR_MAX * self.capacity, RETAIN_BYTES_MAX);
        is_needed && !(is_full && is_on_disk)
    }

    fn exceeds(&self, count: usize, bytes: usize) -> bool {
        self.txns.len() > count || self.bytes > bytes && self.txns.len() > 1
    }

    /// Removes all transactions after `zxid`.
    pub(crate) fn truncate_after(&mut self, zxid: Zxid) {
        while self.newest_zxid().is_some_and(|max| max > zxid) {
            self.bytes -= self.txns.pop_back().map_or(0, |new| new.txn.len());
        }
    }

    /// Removes all transactions, for example because the database was replaced.
    pub fn clear(&mut self) {
        self.txns.clear();
        self.bytes = 0;
    }

    /// Returns the oldest zxid in the log.
    #[must_use]
    pub(crate) fn oldest_zxid(&self) -> Option<Zxid> {
        self.txns.front().map(|txn| txn.zxid)
    }

    /// Returns the newest zxid in the log.
    #[must_use]
    pub fn newest_zxid(&self) -> Option<Zxid> {
        self.txns.back().map(|txn| txn.zxid)
    }

    /// Returns the number of transactions.
    #[must_use]
    pub fn len(&self) -> usize {
        self.txns.len()
    }

    /// Returns true if the log has no transactions.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.txns.is_empty()
    }

    /// Returns the transactions after `zxid`, oldest first.
    pub fn after(&self, zxid: Zxid) -> impl Iterator<Item = &Proposal> {
        let start = self.txns.partition_point(|txn| txn.zxid <= zxid);
        self.txns.range(start..)
    }

    /// Returns the newest zxid in the log that is not greater than `zxid`.
    #[must_use]
    pub(crate) fn at_or_before(&self, zxid: Zxid) -> Option<Zxid> {
        let end = self.txns.partition_point(|txn| txn.zxid <= zxid);
        end.checked_sub(1).map(|index| self.txns[index].zxid)
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    fn txn(zxid: i64) -> Proposal {
        Proposal {
            zxid: Zxid(zxid),
            txn: Bytes::new(),
        }
    }

    #[test]
    fn keeps_the_newest_txns_without_gaps() {
        let mut log = CommittedLog::new(3);
        assert!(log.is_empty() && log.oldest_zxid().is_none() && log.newest_zxid().is_none());
        for counter in 1..=5 {
            log.push(txn(0x1_0000_0000 + counter));
        }
        assert_eq!(
            (log.oldest_zxid(), log.newest_zxid(), log.len()),
            (Some(Zxid(0x1_0000_0003)), Some(Zxid(0x1_0000_0005)), 3)
        );
        log.push(txn(0x2_0000_0001));
        assert_eq!(log.len(), 3, "the first txn of a later epoch follows");
        log.push(txn(0x2_0000_0003));
        assert_eq!(
            (log.oldest_zxid(), log.len()),
            (Some(Zxid(0x2_0000_0003)), 1),
            "a gap clears the log"
        );
    }

    #[test]
    fn keep_from_retains_txns_beyond_the_capacity() {
        let mut log = CommittedLog::new(2);
        (1..=3).for_each(|counter| log.push(txn(counter)));
        log.retain_from(Some(Zxid(3)));
        (4..=9).for_each(|counter| log.push(txn(counter)));
        assert_eq!((log.oldest_zxid(), log.len()), (Some(Zxid(3)), 7));
        (10..=900).for_each(|counter| log.push(txn(counter)));
        assert_eq!(log.len(), 2 * RETAIN_CAPACITY_FACTOR_MAX);
        log.retain_from(None);
        assert_eq!((log.oldest_zxid(), log.len()), (Some(Zxid(899)), 2));
    }

    #[test]
    fn retained_txns_stay_until_they_are_on_disk() {
        let mut log = CommittedLog::new(2);
        log.retain(Some(Zxid(1)), Some(Zxid(10)));
        (1..=900).for_each(|counter| log.push(txn(counter)));
        assert_eq!(log.oldest_zxid(), Some(Zxid(11)));
        log.retain(Some(Zxid(300)), Some(Zxid(10)));
        assert_eq!(log.oldest_zxid(), Some(Zxid(300)));
        log.retain(Some(Zxid(300)), Some(Zxid(900)));
        assert_eq!(log.len(), 2 * RETAIN_CAPACITY_FACTOR_MAX);
    }

    #[test]
    fn large_txns_are_limited_by_their_bytes() {
        let sized = |zxid, len| Proposal {
            zxid: Zxid(zxid),
            txn: vec![0; len].into(),
        };
        let mut log = CommittedLog::new(500);
        (1..=9).for_each(|zxid| log.push(sized(zxid, BYTES_MAX / 4)));
        assert_eq!((log.oldest_zxid(), log.len()), (Some(Zxid(6)), 4));
        log.retain_from(Some(Zxid(6)));
        (10..=20).for_each(|zxid| log.push(sized(zxid, BYTES_MAX / 4)));
        assert_eq!(log.len(), 8);
        log.retain_from(None);
        log.truncate_after(Zxid(18));
        (19..=20).for_each(|zxid| log.push(sized(zxid, BYTES_MAX / 4)));
        assert_eq!((log.oldest_zxid(), log.len()), (Some(Zxid(17)), 4));
        log.push(sized(21, 2 * BYTES_MAX));
        assert_eq!(log.oldest_zxid(), Some(Zxid(21)), "the newest always stays");
    }

    #[test]
    fn looks_up_by_zxid() {
        let mut log = CommittedLog::new(10);
        for zxid in [0x1_0000_0001, 0x1_0000_0002, 0x2_0000_0001] {
            log.push(txn(zxid));
        }
        let after = |zxid| {
            log.after(Zxid(zxid))
                .map(|txn| txn.zxid.0)
                .collect::<Vec<_>>()
        };
        assert_eq!(after(0x1_0000_0001), [0x1_0000_0002, 0x2_0000_0001]);
        assert_eq!(after(0x2_0000_0001), Vec::<i64>::new());
        assert_eq!(
            log.at_or_before(Zxid(0x1_0000_0009)),
            Some(Zxid(0x1_0000_0002))
        );
        assert_eq!(log.at_or_before(Zxid(1)), None);
        log.truncate_after(Zxid(0x1_0000_0001));
        assert_eq!(log.newest_zxid(), Some(Zxid(0x1_0000_0001)));
        assert!(!log.is_empty());
    }
}
