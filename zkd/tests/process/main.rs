//! Tests the `zkd` binary as a process, with real sockets and files, in normal and faulty
//! conditions.
//!
//! Each server gets its own loopback address, which the harness reserves with a listener, so that
//! concurrent tests and test runs do not conflict. Tests wait for the event feed instead of
//! sleeping. A wait longer than [`harness::WAIT_TIMEOUT`] fails the test and prints the server log.

mod abusive_clients;
mod admin;
mod admin_https;
mod apache_data;
mod bad_input;
mod client;
mod crash;
mod data_state;
mod diagnostics;
mod disk_space;
mod ensemble;
mod file_pattern;
mod forgetful_voters;
mod four_letter;
mod harness;
mod identity;
mod images;
mod kubernetes;
mod large_session_close;
mod launch;
mod limits;
mod logging;
mod membership_files;
mod membership_safety;
mod memory;
mod network_addresses;
mod operator_log;
mod operator_status;
mod outages;
mod quorum_auth;
mod restore;
mod security_settings;
mod settings;
mod shell;
mod shell_access;
mod slow_clients;
mod stalls;
mod standalone;
mod startup_errors;
mod step_down;
mod storage_corruption;
mod subtree_restore;
mod tls;
