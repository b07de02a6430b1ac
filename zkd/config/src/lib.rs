//! Parses and validates ZooKeeper's configuration.
//!
//! This is an internal crate of zkd. ARCHITECTURE.md shows its place among the others.

pub mod config;
