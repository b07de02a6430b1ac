//! Old names of released public items, kept so that existing programs still compile.
//!
//! `in_a_b` holds the old names of the module `a::b`, which re-exports them. Do not use these names
//! in new code.

#![doc(hidden)]

mod methods;

pub(crate) mod in_event {
    pub use crate::event::DeliveryStatus as MessageFate;
    pub use crate::event::EventSource as Source;
    pub use crate::event::FaultDetails as FaultNote;
    pub use crate::event::WireMessageDetails as WireNote;
}

pub(crate) mod in_id {
    pub use crate::id::VotingRole as Membership;
}
