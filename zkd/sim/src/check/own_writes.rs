//! Checks that a session reads its own writes, across connections and servers.
//!
//! A write that was in flight on a lost connection must either be visible to the first read on the
//! next connection, or never be committed. This is checked against the complete history.

use std::collections::BTreeMap;

use bytes::Bytes;
use zkd_proto::ids::Zxid;
use zkd_proto::record::txn::{Txn, TxnRecord};

use super::acked::first_value;
use super::{ReadAfterReconnect, Violation};

pub(super) fn check(
    reads: &[ReadAfterReconnect],
    committed: &BTreeMap<Zxid, (TxnRecord, i64)>,
) -> Option<Violation> {
    let written: BTreeMap<_, _> = written_values(committed).collect();
    reads.iter().find_map(|read| {
        let values = read.in_flight_values.iter();
        let late = values
            .filter_map(|value| written.get(value))
            .find(|zxid| **zxid > read.zxid)?;
        Some(Violation {
            rule: "OwnWrites",
            evidence: format!(
                "server {} responded to a read of session {} at {}, but a write that the session \
                 had sent on an earlier connection was committed later, as {late}",
                read.server, read.session, read.zxid
            ),
        })
    })
}

/// Checks that no value is written twice, because no client sends a write twice.
pub(super) fn check_no_value_written_twice(
    committed: &BTreeMap<Zxid, (TxnRecord, i64)>,
) -> Option<Violation> {
    let mut seen = BTreeMap::new();
    written_values(committed).find_map(|(value, zxid)| {
        let first = seen.insert(value, zxid)?;
        Some(Violation {
            rule: "ExactlyOnce",
            evidence: format!("one request was committed twice, as {first} and {zxid}"),
        })
    })
}

/// Returns each written value with the zxid of its transaction.
fn written_values(
    committed: &BTreeMap<Zxid, (TxnRecord, i64)>,
) -> impl Iterator<Item = (Bytes, Zxid)> {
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
