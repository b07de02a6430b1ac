//! Tests the client protocol without I/O, from request bytes through preparation and apply to
//! response bytes. The expected behavior was observed on Apache ZooKeeper or taken from its source.

mod audit;
mod auth;
mod digests;
mod event_fan_out;
mod failover;
mod golden;
mod handshake;
mod harness;
mod keeper;
mod large_reads;
mod limits;
mod local_sessions;
mod malformed_input;
mod memory;
mod ordering;
mod pipelining;
mod reads;
mod resumed_sessions;
mod sessions;
mod stats;
mod takeover;
mod threads;
mod throttle;
mod watches;
mod writes;
