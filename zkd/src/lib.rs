//! zkd: a complete ZooKeeper server as a library and a binary.
//!
//! # Supported API
//!
//! These modules are meant for other programs:
//!
//! | modules | purpose |
//! |---|---|
//! | [`client`], [`watch`] | a ZooKeeper client without I/O, and the kinds of watches |
//! | [`record`], [`jute`] | the records of ZooKeeper's protocols and files, and their serialization |
//! | [`event`] | the lines of the server's event feed |
//! | [`ids`], [`path`], [`error`] | zxids and other ids, znode paths, and error codes |
//!
//! The other modules are public only because the zkd binary, zklab and the tests use them. They are
//! hidden from this documentation, and new programs should not depend on them. Names from earlier
//! releases still resolve.
//!
//! # Internals
//!
//! `cargo doc --features zkd/internal-docs` documents the hidden modules too.
//!
//! The modules form layers, and a module never imports from a higher layer. `zkd/tests/tidy.rs`
//! enforces this, and ARCHITECTURE.md explains it.

// Layer 0: basic types.
pub mod error;
pub mod event;
pub mod ids;
pub mod path;
#[cfg_attr(not(feature = "internal-docs"), doc(hidden))]
pub mod planted;
#[cfg_attr(not(feature = "internal-docs"), doc(hidden))]
pub mod prng;
#[cfg_attr(not(feature = "internal-docs"), doc(hidden))]
pub mod time;

// Layer 1: serialization.
pub mod jute;

// Layer 2: records and configuration.
#[cfg_attr(not(feature = "internal-docs"), doc(hidden))]
pub mod config;
pub mod record;

// Layer 3: state.
#[cfg_attr(not(feature = "internal-docs"), doc(hidden))]
pub mod auth;
pub mod client;
mod data_state;
#[cfg_attr(not(feature = "internal-docs"), doc(hidden))]
pub mod metrics;
#[cfg_attr(not(feature = "internal-docs"), doc(hidden))]
pub mod quorum;
#[cfg_attr(not(feature = "internal-docs"), doc(hidden))]
pub mod session;
#[cfg_attr(not(feature = "internal-docs"), doc(hidden))]
pub mod tree;
pub mod watch;

// Layer 4: protocol state machines, request processing and storage.
#[cfg_attr(not(feature = "internal-docs"), doc(hidden))]
pub mod election;
#[cfg_attr(not(feature = "internal-docs"), doc(hidden))]
pub mod pipeline;
#[cfg_attr(not(feature = "internal-docs"), doc(hidden))]
pub mod storage;
#[cfg_attr(not(feature = "internal-docs"), doc(hidden))]
pub mod zab;

// Layer 5: the server.
#[cfg_attr(not(feature = "internal-docs"), doc(hidden))]
pub mod peer;
#[cfg_attr(not(feature = "internal-docs"), doc(hidden))]
pub mod status;

// Layer 6: drivers.
#[cfg_attr(not(feature = "internal-docs"), doc(hidden))]
pub mod config_files;
#[cfg_attr(not(feature = "internal-docs"), doc(hidden))]
pub mod runtime;
#[cfg(any(test, feature = "sim"))]
#[cfg_attr(not(feature = "internal-docs"), doc(hidden))]
pub mod sim;

mod compat;
