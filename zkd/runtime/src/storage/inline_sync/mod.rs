//! Runs an uncontended fsync on the event-loop thread, which saves two context switches per write.
//!
//! A special case stays in the write path only if it gains at least 10 %. Without this one, a
//! single writer had 14 % more latency. To measure one, build zkd with and without it, and run
//! `zklab bench --server A --against B` with many short rounds.

pub(crate) mod policy;
pub(crate) mod watchdog;
