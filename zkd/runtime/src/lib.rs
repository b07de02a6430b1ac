//! Runs a zkd server with sockets, TLS, threads and clocks.
//!
//! This is an internal crate of zkd. ARCHITECTURE.md shows its place among the others.

pub mod config_files;
pub mod runtime;
pub mod status;

use zkd_config::config;
use zkd_proto::{client, error, event, ids, jute, prng, record, time};
use zkd_replication::{database, election, identity, peer, storage, zab};
use zkd_state::{auth, data_state, metrics, pipeline, quorum, session, tree};
