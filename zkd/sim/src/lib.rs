//! Deterministic simulation of a whole ensemble in one thread and in virtual time.
//!
//! The simulator runs the production `peer`, `election`, `zab`, `pipeline` and `storage` code,
//! including `peer::dispatch` and `storage::worker`, and it starts and stops servers through
//! `database` and `identity`. It replaces the clock, the network, the disks, the clients and the
//! operator, and injects faults into each. The checkers ([`check`], `sessions` and `lifecycle`)
//! inspect every delivery, every response and every start.
//!
//! A seed determines a run, event for event. `docs/internals/testing.md` lists faults and rules.
//!
//! This is an internal crate of zkd. ARCHITECTURE.md shows its place among the others.

// Only tests enable the feature, so a build of the whole workspace skips the simulator.
#![cfg(feature = "sim")]

pub mod check;
mod client;
mod client_port;
mod coverage;
mod data_faults;
mod degradation;
mod driver;
mod driver_bugs;
mod election_port;
mod epochs;
mod faults;
mod file_damage;
mod lifecycle;
mod liveness;
mod network;
mod operator;
mod oracle;
mod profile;
mod quorum_port;
mod read_only;
mod reconfig;
#[cfg(test)]
mod round_trips;
mod scripted;
mod server;
mod sessions;
mod slow_reads;
mod storage;
mod transfers;
mod transient;
mod world;

pub use check::{CheckerState, Violation};
pub use coverage::Coverage;
pub use driver_bugs::Mutation;
pub use scripted::ScriptedEnsemble;
pub use world::{Outcome, Plan, World};
pub use zkd_replication::storage::faulty_disk::{FaultyDisk, FaultyFile};
