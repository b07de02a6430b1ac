//! Formats results for the terminal.

pub mod apps;
pub(crate) mod availability;
pub mod cases;
pub mod color;
pub mod election;
pub mod ensemble;
pub mod history;
pub mod network;
pub mod progress;
pub(crate) mod relay;
pub(crate) mod sweep;
pub mod test;
mod test_failure;
