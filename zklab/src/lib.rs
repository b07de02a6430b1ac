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
//! hidden from this documentation, and new programs should not depend on them. ARCHITECTURE.md
//! describes the crates that contain them.

#[doc(inline)]
pub use {
    self::supported::{check, history, id},
    zklab_base::error,
    zklab_testing as testing,
};

mod analysis;
#[doc(hidden)]
pub mod cli;
#[doc(hidden)]
pub mod command;
#[doc(hidden)]
pub mod report;
mod supported;

#[doc(hidden)]
pub use {
    zklab_base::{clock, event, rlimit},
    zklab_bench::bench,
    zklab_ensemble::{clock_skew, disk, ensemble, fault, load, node, observe, supervisor, syscall},
    zklab_net::{net, probe, relay},
    zklab_scenario::scenario,
};

use zklab_ensemble::account;
use zklab_net::traffic;
use zklab_scenario::sweep;
