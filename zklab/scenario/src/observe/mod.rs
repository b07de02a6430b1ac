//! Observations that are the same wherever the servers run: the host's load, and the servers' data.

pub(crate) mod events;
pub mod host_monitor;
pub(crate) mod log_comparison;
mod metadata_diff;
pub(crate) mod resource_exhaustion;
mod tree_diff;
pub(crate) mod trees;
