//! Carries, disturbs and decodes the traffic between a lab's servers and clients.
//!
//! This is an internal crate of zklab. ARCHITECTURE.md shows its place among the others.

pub mod links;
pub mod probe;
pub mod relay;
pub mod traffic;
