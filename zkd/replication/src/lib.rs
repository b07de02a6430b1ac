//! Leader election, Zab and storage for zkd, as state machines without sockets.
//!
//! This is an internal crate of zkd. ARCHITECTURE.md shows its place among the others.

pub mod database;
pub mod election;
pub mod identity;
pub mod peer;
pub mod storage;
pub mod zab;
