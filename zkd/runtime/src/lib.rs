//! Runs a zkd server with sockets, TLS, threads and clocks.
//!
//! This is an internal crate of zkd. ARCHITECTURE.md shows its place among the others.

pub mod config_files;
pub mod runtime;
pub mod status;
