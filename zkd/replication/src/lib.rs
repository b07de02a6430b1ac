//! Leader election, Zab and storage for zkd, as state machines without sockets.
//!
//! This is an internal crate of zkd. ARCHITECTURE.md shows its place among the others.

pub mod database;
pub mod election;
pub mod identity;
pub mod peer;
pub mod storage;
pub mod zab;

use zkd_config::config;
use zkd_proto::{error, event, ids, jute, path, planted, prng, record, time};
use zkd_state::{auth, data_state, metrics, pipeline, quorum, session, tree};
