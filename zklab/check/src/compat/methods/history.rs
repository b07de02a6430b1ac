//! Old method and constant names of the types in `history`.

use super::*;

#[doc(hidden)]
impl History {
    forward!(calls => single_znode_ops(&self) -> Vec<ExportedZnodeOp<'_>>);
}

#[doc(hidden)]
impl Op {
    forward!(is_answered => has_response(&self) -> bool);
    forward!(target => affected_path(&self) -> Option<crate::history::PathId>);
    forward!(is_ordered_failure => failed_with_error_txn(&self) -> bool);
}

#[doc(hidden)]
impl OpIndex {
    forward!(at => get(self) -> usize);
}

#[doc(hidden)]
impl OpKind {
    forward!(word => as_str(self) -> &'static str);
}

#[doc(hidden)]
impl WatchEventType {
    forward!(word => as_str(self) -> &'static str);
    forward!(of_code => from_code(code: i32) -> Option<Self>);
}
