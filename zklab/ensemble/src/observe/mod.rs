//! External observation of an ensemble: elections reconstructed from packets, the messages about
//! each transaction, and host stalls.

pub mod elections;
pub mod imported_znodes;
pub(crate) mod last_commit;
pub mod ownership;
pub mod stall;
pub mod tree_readers;
pub mod txn_trace;
pub(crate) mod warnings;
pub mod waterfall;
