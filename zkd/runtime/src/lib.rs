//! Runs a zkd server: drives the peer with real sockets, TLS, threads, clocks and signals.
//!
//! Imports point one way: `bootstrap` creates the `driver` and the ports; the driver owns the ports
//! and the storage thread; those send their results back through `inbox`.
//!
//! This is an internal crate of zkd. ARCHITECTURE.md shows its place among the others.

mod admin;
mod bootstrap;
mod client_port;
pub mod config_files;
mod data_layout;
mod driver;
pub mod election_port;
mod error;
mod event_log;
mod inbox;
mod kerberos;
mod kubernetes;
mod logging;
mod net;
mod os;
mod quorum_port;
mod resolver;
pub mod status;
mod status_source;
mod storage;
mod tls;

pub use admin::local_socket_name;
pub use bootstrap::resolve::StoppedData;
pub use bootstrap::validate::{ValidationReport, credential_errors, validate};
pub use bootstrap::{ServeOptions, serve, serve_in_kubernetes};
pub use driver::dynamic_config::latest_list_version;
pub use error::ServeError;
pub use kerberos::client::KerberosClient;
pub use kerberos::helper::{HelperOptions as KerberosHelperOptions, run as run_kerberos_helper};
pub use kubernetes::KubernetesOptions;
pub use logging::LoggingGuard;
pub use os::fd_budget::grow_descriptor_table;
pub use os::ignored_signals::IgnoredSignals;
pub use os::ip_family::{look_up, set_ipv4_only};
pub use os::memory_budget::configure_allocator;
pub use os::static_glibc::use_builtin_name_services;
pub use storage::auto_discarded::expired_discarded_dirs;
pub use tls::{
    LocalTlsClient, SecureStream, TlsClient, TlsReport, tls_problems, trusted_certificates,
};
