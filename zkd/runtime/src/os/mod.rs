//! Clocks, memory, file descriptors and other resources of the operating system.

pub(crate) mod clock;
pub(crate) mod compactor;
pub(crate) mod fd_budget;
pub(crate) mod ignored_signals;
pub(crate) mod ip_family;
pub(crate) mod malloc_trim;
pub(crate) mod memory_budget;
pub(crate) mod memory_limit;
pub(crate) mod memory_monitor;
pub(crate) mod pause_monitor;
pub(crate) mod process_stats;
pub(crate) mod static_glibc;
