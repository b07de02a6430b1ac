//! Deterministic simulation of a zkd ensemble, for tests.
//!
//! This is an internal crate of zkd. ARCHITECTURE.md shows its place among the others.

// Only tests enable the feature, so a build of the whole workspace skips the simulator.
#![cfg(feature = "sim")]

pub mod sim;

use zkd_config::config;
use zkd_proto::{client, error, event, ids, jute, path, prng, record, time};
use zkd_replication::{database, election, identity, peer, storage, zab};
use zkd_state::{auth, data_state, pipeline, quorum, tree};
