//! zklab: a local cluster lab for ZooKeeper ensembles.
//!
//! zklab starts and supervises ensembles of real server processes on one host, injects faults, and
//! times elections to the millisecond.
//!
//! # Supported API
//!
//! These modules are meant for other programs:
//!
//! | modules | purpose |
//! |---|---|
//! | [`testing`] | starts a lab and injects faults from a Rust test |
//! | [`history`], [`check`] | reads and writes client histories, and checks their consistency |
//! | [`error`], [`id`] | errors with their exit codes, and node names |
//!
//! The other modules are public only because the zklab binary and the tests use them. They are
//! hidden from this documentation, and new programs should not depend on them. Names from earlier
//! releases still resolve.
//!
//! # Internals
//!
//! `cargo doc --features zklab/internal-docs` documents the hidden modules too.
//!
//! The modules form layers, and a module imports only from lower layers (see ARCHITECTURE.md).

// Layer 0: basic types.
#[cfg_attr(not(feature = "internal-docs"), doc(hidden))]
pub mod clock;
pub mod error;
#[cfg_attr(not(feature = "internal-docs"), doc(hidden))]
pub mod event;
pub mod id;
#[cfg_attr(not(feature = "internal-docs"), doc(hidden))]
pub mod rlimit;

// Layer 1: the recorded requests and responses of clients.
pub mod history;

// Layer 2: a single node.
#[cfg_attr(not(feature = "internal-docs"), doc(hidden))]
pub mod clock_skew;
#[cfg_attr(not(feature = "internal-docs"), doc(hidden))]
pub mod disk;
#[cfg_attr(not(feature = "internal-docs"), doc(hidden))]
pub mod net;
#[cfg_attr(not(feature = "internal-docs"), doc(hidden))]
pub mod node;
#[cfg_attr(not(feature = "internal-docs"), doc(hidden))]
pub mod probe;
#[cfg_attr(not(feature = "internal-docs"), doc(hidden))]
pub mod relay;
#[cfg_attr(not(feature = "internal-docs"), doc(hidden))]
pub mod syscall;

// Layer 2, above the relay: analysis of the recorded client traffic.
mod traffic;

// Layer 3: an ensemble of nodes.
#[cfg_attr(not(feature = "internal-docs"), doc(hidden))]
pub mod ensemble;

// Layer 4: history checker, workload and observation.
pub mod check;
#[cfg_attr(not(feature = "internal-docs"), doc(hidden))]
pub mod load;
#[cfg_attr(not(feature = "internal-docs"), doc(hidden))]
pub mod observe;

// Layer 4: fault injection.
#[cfg_attr(not(feature = "internal-docs"), doc(hidden))]
pub mod fault;

// Layer 4: benchmarks.
#[cfg_attr(not(feature = "internal-docs"), doc(hidden))]
pub mod bench;

// Layer 5: the process that owns an ensemble.
#[cfg_attr(not(feature = "internal-docs"), doc(hidden))]
pub mod supervisor;

// Layer 5, above the supervisor: scenarios and their verdicts.
#[cfg_attr(not(feature = "internal-docs"), doc(hidden))]
pub mod scenario;
mod sweep;

// Layer 6: output for users and scripts.
mod analysis;
#[cfg_attr(not(feature = "internal-docs"), doc(hidden))]
pub mod report;

// Layer 7: the command line.
#[cfg_attr(not(feature = "internal-docs"), doc(hidden))]
pub mod cli;
#[cfg_attr(not(feature = "internal-docs"), doc(hidden))]
pub mod command;

// Layer 7: labs for Rust tests.
pub mod testing;

#[doc(hidden)]
pub use crate::compat::in_root::*;

mod compat;
