//! PrimaryIntegrity: the leader of an epoch has every transaction that was committed in earlier
//! epochs, and the data tree that they produce.
//!
//! This is checked when an epoch is established, and again whenever a transaction of an earlier
//! epoch turns out to be committed.

use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Unbounded};

use zkd_proto::ids::{Epoch, ServerId, Zxid};
use zkd_proto::record::txn::TxnRecord;

use super::{TxnDelivery, Violation};

/// A leader's state at the start of its epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct EpochStart {
    pub(super) server: ServerId,
    /// The last zxid of the leader's history.
    pub(super) last_zxid: Zxid,
    /// The digest of the leader's data tree.
    pub(super) digest: i64,
}

/// Checks the history and the digest with which a leader establishes `epoch`.
pub(super) fn check_start(
    epoch: Epoch,
    start: &EpochStart,
    epoch_starts: &BTreeMap<Epoch, EpochStart>,
    committed: &BTreeMap<Zxid, (TxnRecord, i64)>,
    proposed: &BTreeMap<Zxid, (ServerId, TxnRecord)>,
) -> Option<Violation> {
    let EpochStart {
        server,
        last_zxid: end,
        digest,
    } = *start;

    let earlier = committed.range(..Zxid::new(epoch, 0)).next_back();
    if let Some((newest, _)) = earlier.filter(|(newest, _)| **newest > end) {
        return Some(missing_txn(epoch, start, *newest));
    }

    let expected = || {
        let (_, record) = proposed.get(&end)?;
        Some(record.digest.as_ref()?.tree_digest)
    };
    let known = committed.get(&end).map(|(_, digest)| *digest);
    // No transaction has counter 0; such a zxid stands for the history with which its epoch
    // started.
    let epoch_start = || {
        epoch_starts
            .get(&end.epoch())
            .filter(|_| end.counter() == 0)
    };
    let known = known
        .or_else(expected)
        .or_else(|| epoch_start().map(|start| start.digest));

    let known = known.filter(|known| *known != digest)?;
    Some(Violation {
        rule: "PrimaryIntegrity",
        evidence: format!(
            "server {server} leads epoch {epoch} with digest {digest:x} at {end}, where the \
             history has {known:x}"
        ),
    })
}

/// Checks that the leaders of all later epochs started with a transaction that was just delivered.
pub(super) fn check(
    delivered: &TxnDelivery<'_>,
    epoch_starts: &BTreeMap<Epoch, EpochStart>,
) -> Option<Violation> {
    let zxid = delivered.record.header.zxid;
    let mut later = epoch_starts.range((Excluded(zxid.epoch()), Unbounded));
    let (epoch, start) = later.find(|(_, start)| start.last_zxid < zxid)?;
    Some(missing_txn(*epoch, start, zxid))
}

fn missing_txn(epoch: Epoch, start: &EpochStart, zxid: Zxid) -> Violation {
    Violation {
        rule: "PrimaryIntegrity",
        evidence: format!(
            "server {} leads epoch {epoch} with a history that ends at {}, and {zxid} was \
             committed before",
            start.server, start.last_zxid
        ),
    }
}
