//! Records client histories and checks their consistency.
//!
//! This is an internal crate of zklab. ARCHITECTURE.md shows its place among the others.

pub mod check;
pub mod history;
