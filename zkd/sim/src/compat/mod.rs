//! Old names of released public items, kept so that existing programs still compile.
//!
//! `in_a_b` holds the old names of the module `a::b`, which re-exports them. Do not use these names
//! in new code.

#![doc(hidden)]

mod methods;

pub(crate) mod in_sim {
    pub use crate::sim::CheckerState as Checks;
    pub use crate::sim::ScriptedEnsemble as Stage;
}

pub(crate) mod in_sim_check {
    pub use crate::sim::check::AckedWrite as Acked;
    pub use crate::sim::check::CheckerState as Checks;
    pub use crate::sim::check::TxnDelivery as Delivered;
    pub use crate::sim::check::WriteRequest as Asked;
}
