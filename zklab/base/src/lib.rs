//! The node names, events, errors and clock that all parts of zklab share.
//!
//! This is an internal crate of zklab. ARCHITECTURE.md shows its place among the others.

pub mod clock;
pub mod error;
pub mod event;
pub mod exit_reason;
pub mod id;
pub mod process_stat;
pub mod rlimit;
pub mod tcp_table;
pub mod time_text;
