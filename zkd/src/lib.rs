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
//! The crate `zkd-proto` has the same modules without the server.
//!
//! The other modules are public only because the zkd binary and the tests use them. They are hidden
//! from this documentation, and new programs should not depend on them. ARCHITECTURE.md describes
//! the crates that contain them.

#[doc(inline)]
pub use zkd_proto::{client, error, event, ids, jute, path, record, watch};

#[doc(hidden)]
pub use {
    zkd_config::config,
    zkd_proto::{planted, prng, time},
    zkd_replication::{election, peer, storage, zab},
    zkd_runtime::{config_files, runtime, status},
    zkd_state::{auth, metrics, pipeline, quorum, session, tree},
};

#[cfg(feature = "sim")]
#[doc(hidden)]
pub use zkd_sim::sim;
