//! Deterministic simulation of a whole ensemble in one thread and in virtual time.
//!
//! The simulator runs the production `peer`, `election`, `zab`, `pipeline` and `storage` code,
//! including `peer::dispatch` and `storage::worker`. It replaces the clock, the network, the disks,
//! the clients and the operator, and injects faults into each. The checkers ([`check`] and
//! `sessions`) inspect every delivery and every response.
//!
//! A seed determines a run, event for event. `docs/internals/testing.md` lists faults and rules.

pub mod check;
mod client;
mod coverage;
mod disk;
mod drive;
mod faults;
mod files;
mod links;
mod liveness;
mod manners;
mod members;
mod mutation;
mod network;
mod operator;
mod oracle;
mod read_only;
mod serve;
mod server;
mod sessions;
mod stage;
mod storage;
mod wires;
mod world;

pub use check::{Checks, Violation};
pub use coverage::Coverage;
pub use disk::{FaultyDisk, FaultyFile};
pub use mutation::Mutation;
pub use stage::Stage;
pub use world::{Outcome, Plan, World};
