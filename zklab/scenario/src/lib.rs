//! Scenarios: a file describes a lab, a workload and faults. A seed resolves it to a plan, which
//! runs against real processes and ends in a verdict.
//!
//! ```text
//! file ──▶ spec ──seed──▶ plan ──▶ runner ──▶ artifacts (the run directory) ──▶ verdict
//!                                  lab, workload, steps, heal, converge
//!
//! imports: runner ──▶ verdict ──▶ artifacts ──▶ plan ──▶ spec
//! ```
//!
//! A module imports only from those to its right in the last line. `chaos_mesh` exports a plan,
//! `from_lab` writes a file from a running lab, and `sweep` runs one case per request and fault.
//!
//! The runner controls a lab only through the requests that the commands use, and each case has its
//! own lab and supervisor. A case counts as a bug only if a checker finds a violation in the
//! history, the data trees or the transaction logs. Anything that depends on timing is an
//! expectation, and an expectation missed during a host stall makes the case inconclusive. So does
//! a required step that had no effect, or a check that could not run.
//!
//! This is an internal crate of zklab. ARCHITECTURE.md shows its place among the others.

pub mod apptest;
pub mod artifacts;
pub(crate) mod case;
pub(crate) mod executor;
pub mod from_lab;
pub mod kubernetes;
pub(crate) mod lab;
pub mod observe;
pub mod plan;
pub mod program;
pub mod runner;
pub mod spec;
mod verdict;

pub use self::apptest::command::{UserCommand, shell_join};
pub use self::artifacts::RunDir;
pub use self::artifacts::record::{
    CheckResult, LoadRecord, RunRecord, Verdict, root_cause_distance,
};
pub use self::artifacts::timestamp::utc_timestamp;
pub use self::lab::existing::ExistingLab;
pub use self::lab::progress::CaseProgress;
pub use self::lab::request::up_request;
pub use self::observe::host_monitor::HostMonitor;
pub use self::plan::Plan;
pub use self::runner::{Case, ServerSelection, run, shell_path};
pub use self::spec::Scenario;
pub use self::spec::expect::ExpectationResult;
pub use self::verdict::exits::unexpected_exit;
pub use self::verdict::recompute_verdict;
