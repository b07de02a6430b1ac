//! External observation of an ensemble: elections reconstructed from packets and split into phases,
//! the messages about each transaction, and host stalls.

pub mod flow;
pub mod stall;
pub mod waterfall;
pub mod wire;
