//! The load generator of zklab bench.
//!
//! This is an internal crate of zklab. ARCHITECTURE.md shows its place among the others.

pub mod bench;
