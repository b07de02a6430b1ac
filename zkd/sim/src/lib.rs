//! Deterministic simulation of a zkd ensemble, for tests.
//!
//! This is an internal crate of zkd. ARCHITECTURE.md shows its place among the others.

// Only tests enable the feature, so a build of the whole workspace skips the simulator.
#![cfg(feature = "sim")]

pub mod sim;
