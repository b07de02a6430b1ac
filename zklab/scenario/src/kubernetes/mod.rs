//! Runs a case against the pods of a StatefulSet, through `kubectl`.
//!
//! ```text
//! executor ──▶ ClusterLab ── kubectl ──▶ pods (process faults), Chaos Mesh (other faults)
//!                  │
//!                  └── kubectl exec ──▶ agent in a Job ──▶ servers (workload, probes)
//! ```
//!
//! [`ClusterLab`] accepts the same requests as a lab's supervisor, so the executor, the convergence
//! phase and the verdict are those of every other case.
//!
//! Invariants:
//! - Every `kubectl` command names the context and the namespace that were chosen at the start.
//! - Everything that a run creates carries the run's id, by which `cleanup` finds it.
//! - A failure of `kubectl`, the cluster or the Job ends the case, and is not blamed on a server.

mod agent;
mod agent_client;
mod chaos;
pub mod chaos_mesh;
mod cleanup;
mod container;
mod job;
mod kubectl;
mod lab;
mod outage;
mod protocol;
mod record;
mod run;
mod state;
mod support;
mod target;
#[cfg(test)]
mod tests;

use zklab_base::error::{ErrorContext, LabError};

pub use self::agent::{AGENT, run_agent};
pub use self::cleanup::{CLEANUP_WATCHDOG, run_cleanup_watchdog};
pub(crate) use self::lab::ClusterLab;
pub(crate) use self::run::ClusterRun;
pub use self::target::{ClusterTarget, TargetOptions};

/// Returns a single-threaded runtime for `kubectl` processes and clients.
fn runtime() -> Result<tokio::runtime::Runtime, LabError> {
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .doing(|| "cannot start the async runtime".to_owned())
}

/// Returns the elements of a JSON array, or none if the value is not an array.
fn elements(value: &serde_json::Value) -> &[serde_json::Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

/// Returns a JSON string, or an empty string if the value is not a string.
fn text(value: &serde_json::Value) -> &str {
    value.as_str().unwrap_or_default()
}
