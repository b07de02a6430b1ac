//! zklab: a local cluster lab for ZooKeeper ensembles.
//!
//! zklab starts and supervises ensembles of real server processes on one host, injects faults, and
//! times elections to the millisecond. The modules form layers, and a module imports only from
//! lower layers (see ARCHITECTURE.md).

// Layer 0: basic types.
pub mod clock;
pub mod error;
pub mod event;
pub mod id;
pub mod rlimit;

// Layer 1: the recorded requests and responses of clients.
pub mod history;

// Layer 2: a single node.
pub mod clock_skew;
pub mod disk;
pub mod net;
pub mod node;
pub mod probe;
#[doc(hidden)]
pub mod relay;
pub mod syscall;

// Layer 3: an ensemble of nodes.
pub mod ensemble;

// Layer 4: history checker, workload and observation.
pub mod check;
pub mod load;
pub mod observe;

// Layer 4: fault injection.
pub mod fault;

// Layer 4: benchmarks.
pub mod bench;

// Layer 5: the process that owns an ensemble.
pub mod supervisor;

// Layer 5, above the supervisor: scenarios and their verdicts.
pub mod scenario;

// Layer 6: output for users and scripts.
mod analysis;
pub mod report;

// Layer 7: the command line.
pub mod cli;
pub mod command;

#[doc(hidden)]
pub use crate::compat::in_root::*;

mod compat;
