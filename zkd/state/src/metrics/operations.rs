//! Request counters by operation (`op_count_*`, which Apache has since 3.10).
//!
//! Each request costs one atomic addition. Operations are grouped as in Apache: `create2`, TTL and
//! container creates count as `create`, `getChildren2` as `getChildren`, and `setWatches2` as
//! `setWatches`. A `multi` counts once.

use zkd_proto::record::opcode::OpCode;

use super::{Counter, Value};

/// The metric names, in the order of the counters.
const NAMES: [&str; 23] = [
    "op_count_add_watch",
    "op_count_check",
    "op_count_check_watches",
    "op_count_close_session",
    "op_count_create",
    "op_count_create_session",
    "op_count_delete",
    "op_count_exists",
    "op_count_get_acl",
    "op_count_get_all_children_number",
    "op_count_get_children",
    "op_count_get_data",
    "op_count_get_ephemerals",
    "op_count_multi",
    "op_count_multi_read",
    "op_count_ping",
    "op_count_reconfig",
    "op_count_remove_watches",
    "op_count_set_acl",
    "op_count_set_data",
    "op_count_set_watches",
    "op_count_sync",
    "op_count_who_am_i",
];

/// Counters of completed requests, by operation. Rejected reads are counted, but rejected writes
/// are not.
#[derive(Debug, Default)]
pub struct Operations([Counter; NAMES.len()]);

impl Operations {
    /// Counts one completed request.
    #[inline]
    pub fn record(&self, op: OpCode) {
        if let Some(counter) = self.0.get(counter_index(op)) {
            counter.increment();
        }
    }

    pub(super) fn visit(&self, mut visit: impl FnMut(&'static str, Value)) {
        let total = self.0.iter().map(Counter::count).sum();
        visit("op_count_total", Value::Counter(total));
        for (name, counter) in NAMES.iter().zip(&self.0) {
            visit(name, counter.value());
        }
    }

    pub(super) fn reset(&self) {
        for counter in &self.0 {
            counter.reset();
        }
    }
}

/// Returns the index of an operation's counter, or an out-of-range index if it is not counted.
fn counter_index(op: OpCode) -> usize {
    match op {
        OpCode::AddWatch => 0,
        OpCode::Check => 1,
        OpCode::CheckWatches => 2,
        OpCode::CloseSession => 3,
        OpCode::Create | OpCode::Create2 | OpCode::CreateTtl | OpCode::CreateContainer => 4,
        OpCode::CreateSession => 5,
        OpCode::Delete | OpCode::DeleteContainer => 6,
        OpCode::Exists => 7,
        OpCode::GetAcl => 8,
        OpCode::GetAllChildrenNumber => 9,
        OpCode::GetChildren | OpCode::GetChildren2 => 10,
        OpCode::GetData => 11,
        OpCode::GetEphemerals => 12,
        OpCode::Multi => 13,
        OpCode::MultiRead => 14,
        OpCode::Ping => 15,
        OpCode::Reconfig => 16,
        OpCode::RemoveWatches => 17,
        OpCode::SetAcl => 18,
        OpCode::SetData => 19,
        OpCode::SetWatches | OpCode::SetWatches2 => 20,
        OpCode::Sync => 21,
        OpCode::WhoAmI => 22,
        OpCode::Auth | OpCode::Sasl | OpCode::Error => NAMES.len(),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn every_operation_has_the_counter_of_its_name() {
        let operations = Operations::default();
        for op in [
            OpCode::GetChildren2,
            OpCode::CreateTtl,
            OpCode::Auth,
            OpCode::WhoAmI,
            OpCode::AddWatch,
            OpCode::SetData,
            OpCode::SetData,
        ] {
            operations.record(op);
        }
        let mut counted = BTreeMap::new();
        operations.visit(|name, value| {
            if value != Value::Counter(0) {
                counted.insert(name, value);
            }
        });
        let expected = [
            ("op_count_add_watch", 1),
            ("op_count_create", 1),
            ("op_count_get_children", 1),
            ("op_count_set_data", 2),
            ("op_count_total", 6),
            ("op_count_who_am_i", 1),
        ];
        let expected = expected.map(|(name, count)| (name, Value::Counter(count)));
        assert_eq!(counted, BTreeMap::from(expected));
    }
}
