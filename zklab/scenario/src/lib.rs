//! Plans and runs scenarios and sweeps, and computes their verdicts.
//!
//! This is an internal crate of zklab. ARCHITECTURE.md shows its place among the others.

pub mod scenario;
pub mod sweep;
