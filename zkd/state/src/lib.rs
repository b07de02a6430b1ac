//! The data tree and sessions of a zkd server, and the processing of client requests.
//!
//! This is an internal crate of zkd. ARCHITECTURE.md shows its place among the others.

pub mod auth;
pub mod data_state;
pub mod metrics;
pub mod pipeline;
pub mod quorum;
pub mod session;
pub mod tree;
