//! zkd: a complete ZooKeeper server as a library and a binary.
//!
//! The modules form layers, and a module never imports from a higher layer. `zkd/tests/tidy.rs`
//! enforces this, and ARCHITECTURE.md explains it.

// Layer 0: basic types.
pub mod error;
pub mod event;
pub mod ids;
pub mod path;
pub mod planted;
pub mod prng;
pub mod time;

// Layer 1: serialization.
pub mod jute;

// Layer 2: records and configuration.
pub mod config;
pub mod record;

// Layer 3: state.
pub mod auth;
pub mod client;
pub mod metrics;
pub mod quorum;
pub mod session;
pub mod tree;
pub mod watch;

// Layer 4: protocol state machines, request processing and storage.
pub mod election;
pub mod pipeline;
pub mod storage;
pub mod zab;

// Layer 5: the server.
pub mod peer;
pub mod status;

// Layer 6: drivers.
pub mod config_files;
pub mod runtime;
#[cfg(any(test, feature = "sim"))]
pub mod sim;

mod compat;
