//! A session sees its own writes, whichever connection sent them, and to whichever server.
//!
//! Judged by the whole history: a write of a connection that was lost either is in the state that the next
//! connection reads, or never comes.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::acked::first_value;
use super::{OwnRead, Violation};
use crate::ids::Zxid;
use crate::record::txn::{Txn, TxnRecord};

pub(super) fn check(
    reads: &[OwnRead],
    committed: &BTreeMap<Zxid, (TxnRecord, i64)>,
) -> Option<Violation> {
    let written: BTreeMap<_, _> = values(committed).collect();
    reads.iter().find_map(|read| {
        let values = read.written.iter();
        let late = values
            .filter_map(|value| written.get(value))
            .find(|zxid| **zxid > read.zxid)?;
        Some(Violation {
            rule: "OwnWrites",
            evidence: format!(
                "server {} answered session {} at {}; {late} came later, which that session had asked for \
                 before, on another connection",
                read.server, read.session, read.zxid
            ),
        })
    })
}

/// No client asks for a write twice, so none is done twice.
pub(super) fn check_once(committed: &BTreeMap<Zxid, (TxnRecord, i64)>) -> Option<Violation> {
    let mut seen = BTreeMap::new();
    values(committed).find_map(|(value, zxid)| {
        let first = seen.insert(value, zxid)?;
        Some(Violation {
            rule: "ExactlyOnce",
            evidence: format!("one request has become {first} and {zxid}"),
        })
    })
}

/// What was written, and by which txn.
fn values(committed: &BTreeMap<Zxid, (TxnRecord, i64)>) -> impl Iterator<Item = (Bytes, Zxid)> {
    committed.iter().filter_map(|(zxid, (record, _))| {
        let value = match &record.txn {
            Txn::Create(create) => create.data.clone(),
            Txn::SetData(set) => set.data.clone(),
            Txn::Multi(multi) => first_value(multi),
            _ => None,
        };
        Some((value?, *zxid))
    })
}
