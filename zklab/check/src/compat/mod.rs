//! Old names of released public items, kept so that existing programs still compile.
//!
//! `in_a_b` holds the old names of the module `a::b`, which re-exports them. Do not use these names
//! in new code.

#![doc(hidden)]

mod methods;

pub(crate) mod in_history {
    pub use crate::history::FinalZnode as Final;
    pub use crate::history::HistoryLine as Line;
    pub use crate::history::OpKind as Kind;
    pub use crate::history::OpPart as Part;
    pub use crate::history::ParseError as Malformed;
    pub use crate::history::SessionLine as MarkLine;
    pub use crate::history::WatchEvent as Event;
    pub use crate::history::WatchEventType as Happened;
}

pub(crate) mod in_history_export {
    pub use crate::history::export::ExportedZnodeOp as Call;
}

pub(crate) mod in_check {
    pub use crate::check::RuleResult as Judged;
    pub use crate::check::check_history as judge;
}

pub(crate) mod in_check_logs {
    pub use crate::check::logs::OnDiskState as Kept;
}

pub(crate) mod in_check_trees {
    pub use crate::check::trees::TreeCopy as Tree;
}
