//! External observation of an ensemble: the account of its incidents, elections reconstructed from
//! packets and split into phases, the messages about each transaction, and host stalls.

pub mod account;
mod election_faults;
pub mod election_recorder;
pub mod elections;
pub mod ownership;
pub mod stall;
#[doc(hidden)]
pub mod tree_readers;
pub mod txn_trace;
pub mod waterfall;

#[doc(hidden)]
pub use crate::compat::in_observe::*;
