//! ZooKeeper's wire and disk records, and a client without I/O.
//!
//! The crate `zkd` re-exports these modules. A program that needs no server can depend on this crate
//! instead.

pub mod client;
pub mod error;
pub mod event;
#[doc(hidden)]
#[cfg(feature = "test-support")]
pub mod golden;
pub mod ids;
pub mod jute;
#[doc(hidden)]
pub mod limits;
pub mod log;
#[doc(hidden)]
pub mod password;
pub mod path;
pub mod planted;
pub mod prng;
pub mod record;
pub mod sasl;
pub mod time;
pub mod watch;
