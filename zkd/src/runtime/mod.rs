//! Drives the peer with real sockets, threads, clocks and signals. Only this module uses tokio.

mod admin;
mod backlog;
mod client_port;
mod clock;
mod core;
mod descriptors;
mod dynamic_file;
pub mod election_port;
mod feed;
mod kerberos;
mod linger;
mod links;
mod memory_budget;
mod meter;
mod net;
mod oracle;
mod pauses;
mod ports;
mod setup;
mod soft_limit;
mod stand_in;
mod status;
mod storage_thread;
mod tls;
mod trim;
mod turnstile;
mod validate;

pub use descriptors::grow_descriptor_table;
#[cfg(feature = "kerberos")]
pub use kerberos::helper::{Task as KerberosTask, run as speak_kerberos};
pub use setup::{ServeError, ServeOptions, serve};
pub use tls::{Caller, SecureStream, TlsReport, Visitor, check_tls, judge_files};
pub use validate::{ValidationReport, validate};
