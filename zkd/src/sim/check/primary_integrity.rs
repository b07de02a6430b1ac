//! PrimaryIntegrity: the leader of an epoch has every transaction that was committed in earlier
//! epochs, and the data tree that they produce.
//!
//! This is checked when an epoch is established, and again whenever a transaction of an earlier
//! epoch turns out to be committed.

use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Unbounded};

use super::{Delivered, Violation};
use crate::ids::{Epoch, ServerId, Zxid};
use crate::record::txn::TxnRecord;

/// A leader's state at the start of its epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Reign {
    pub(super) server: ServerId,
    /// The last zxid of the leader's history.
    pub(super) end: Zxid,
    /// The digest of the leader's data tree.
    pub(super) digest: i64,
}

/// Checks the history and the digest with which a leader establishes `epoch`.
pub(super) fn check_begin(
    epoch: Epoch,
    reign: &Reign,
    reigns: &BTreeMap<Epoch, Reign>,
    committed: &BTreeMap<Zxid, (TxnRecord, i64)>,
    proposed: &BTreeMap<Zxid, (ServerId, TxnRecord)>,
) -> Option<Violation> {
    let Reign {
        server,
        end,
        digest,
    } = *reign;
    let earlier = committed.range(..Zxid::new(epoch, 0)).next_back();
    if let Some((newest, _)) = earlier.filter(|(newest, _)| **newest > end) {
        return Some(lacks(epoch, reign, *newest));
    }
    let foretold = || {
        let (_, record) = proposed.get(&end)?;
        Some(record.digest.as_ref()?.tree_digest)
    };
    let known = committed.get(&end).map(|(_, digest)| *digest);
    // No transaction has counter 0; such a zxid stands for the history with which its epoch
    // started.
    let begun = || reigns.get(&end.epoch()).filter(|_| end.counter() == 0);
    let known = known
        .or_else(foretold)
        .or_else(|| begun().map(|reign| reign.digest));
    known.filter(|known| *known != digest).map(|known| Violation {
        rule: "PrimaryIntegrity",
        evidence: format!(
            "server {server} leads epoch {epoch} with digest {digest:x} at {end}, where the history has {known:x}"
        ),
    })
}

/// Checks that the leaders of all later epochs started with a transaction that was just delivered.
pub(super) fn check(
    delivered: &Delivered<'_>,
    reigns: &BTreeMap<Epoch, Reign>,
) -> Option<Violation> {
    let zxid = delivered.record.header.zxid;
    let mut later = reigns.range((Excluded(zxid.epoch()), Unbounded));
    let (epoch, reign) = later.find(|(_, reign)| reign.end < zxid)?;
    Some(lacks(*epoch, reign, zxid))
}

fn lacks(epoch: Epoch, reign: &Reign, zxid: Zxid) -> Violation {
    Violation {
        rule: "PrimaryIntegrity",
        evidence: format!(
            "server {} leads epoch {epoch} with a history that ends at {}, and {zxid} was committed before",
            reign.server, reign.end
        ),
    }
}
