//! Tests the client protocol without I/O, from request bytes through preparation and apply to
//! response bytes. The expected behavior was observed on Apache ZooKeeper or taken from its source.

mod audit;
mod auth;
mod counts;
mod digests;
mod gap;
mod golden;
mod handshake;
mod harness;
mod limits;
mod local;
mod memory;
mod order;
mod reads;
mod refusals;
mod sessions;
mod takeover;
mod threads;
mod throttle;
mod twin;
mod watches;
mod writes;
