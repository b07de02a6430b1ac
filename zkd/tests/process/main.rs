//! The real binary as a process: on real sockets and files, under good and bad conditions.
//!
//! Every server gets a loopback address of its own, which a listener of the harness keeps reserved, so that
//! tests, and runs of tests, that go on at the same time never meet. Readiness is told by the event feed;
//! nothing sleeps. A wait that outlasts [`harness::PATIENCE`] fails the test with the server's log.

mod admin;
mod admin_https;
mod answers_slow_clients;
mod bad_input;
mod client;
mod crash;
mod ensemble;
mod harness;
mod limits;
mod log;
mod membership_files;
mod membership_safety;
mod memory;
mod network_addresses;
mod operator_log;
mod operator_status;
mod operator_words;
mod quorum_auth;
mod refusals;
mod security_settings;
mod settings;
mod shell;
mod shell_access;
mod standalone;
mod storage_damage;
mod tls;
mod txns_closing;
