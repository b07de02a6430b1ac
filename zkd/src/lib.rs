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

#[doc(inline)]
pub use zkd_proto::{client, error, event, ids, jute, path, record, watch};
