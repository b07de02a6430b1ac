//! Scenarios: a file describes a lab, a workload and faults. A seed resolves it to a plan, which
//! runs against real processes and ends in a verdict.
//!
//! ```text
//! file ──▶ spec ──seed──▶ plan ──▶ case ──▶ runner ──▶ artifacts (the run directory) ──▶ verdict
//!                                           prepare, drive, settle, save, judge
//! ```
//!
//! Start with `runner`. It controls a `lab` through the `executor`. `apptest` has the tests of
//! users' applications, and `kubernetes` the runs on a cluster; a plain run needs neither.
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
mod case;
mod executor;
pub mod from_lab;
pub mod kubernetes;
mod lab;
pub mod observe;
pub mod plan;
pub mod program;
pub mod runner;
pub mod spec;
mod verdict;
mod workload;

pub use self::artifacts::RunDir;
pub use self::artifacts::facts::TestPolicy;
pub use self::artifacts::record::{
    CheckResult, LoadRecord, RunRecord, Verdict, root_cause_distance,
};
pub use self::artifacts::timestamp::utc_timestamp;
pub use self::case::{Case, Place};
pub use self::lab::existing::ExistingLab;
pub use self::lab::progress::CaseProgress;
pub use self::lab::request::up_request;
pub use self::observe::host_monitor::HostMonitor;
pub use self::plan::Plan;
pub use self::plan::servers::ServerSelection;
pub use self::program::shell::{shell_join, shell_path};
pub use self::spec::Scenario;
pub use self::spec::expect::ExpectationResult;
pub use self::verdict::applications::ApplicationSummary;
pub use self::verdict::exits::unexpected_exit;
pub use self::verdict::recompute_verdict;
