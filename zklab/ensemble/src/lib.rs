//! Runs a lab's servers and workload, and injects faults.
//!
//! This is an internal crate of zklab. ARCHITECTURE.md shows its place among the others.

pub mod clock_skew;
pub mod cluster;
pub mod disk;
pub mod fault;
pub mod load;
pub mod node;
pub mod observe;
pub mod supervisor;
pub mod syscall;
