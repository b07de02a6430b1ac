//! The client protocol, driven byte by byte through connections, preparation and apply, without I/O.
//! What is expected was observed on Apache ZooKeeper or read in its code.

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
