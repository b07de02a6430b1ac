//! Load generator and measurements for `zklab bench`. The generator is designed never to be the
//! bottleneck.
//!
//! This is an internal crate of zklab. ARCHITECTURE.md shows its place among the others.

mod background_clients;
pub mod baseline;
pub mod contention;
mod engine;
mod failover_load;
mod host_load;
mod recorder;
mod run;
mod sessions;
#[cfg(test)]
mod tests;
pub mod usage;
mod warm_up;
mod workload;

pub use self::background_clients::{BackgroundClients, BackgroundStats};
pub use self::failover_load::FailoverLoad;
pub use self::host_load::{HostLoad, HostLoadMeter};
pub use self::recorder::{Latency, Percentile, TimeSlice};
pub use self::run::{
    BenchPlan, Measurement, Milestone, create_large_tree, overwrite_tree_znodes, run, run_with,
    time_first_read,
};
pub use self::sessions::{
    PerProcessResult, measure_idle_sessions, measure_idle_sessions_part, measure_session_churn,
    measure_watch_delivery,
};
pub use self::usage::{MntrResponses, PendingMntr, ResourceUsage};
pub use self::warm_up::{WarmUp, WarmUpDetector};
pub use self::workload::Workload;
