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
//! The other modules are public only for the zklab binary and an example, and are hidden from
//! this documentation. ARCHITECTURE.md describes the crates below this one.

#[doc(inline)]
pub use {
    self::supported::{check, history, id},
    zklab_base::error,
    zklab_testing as testing,
};

mod args;
#[doc(hidden)]
pub mod bench;
#[doc(hidden)]
pub mod cli;
mod client;
mod context;
mod fault;
mod lab;
mod output;
mod report;
mod run;
mod supported;
mod test;
mod watch;
