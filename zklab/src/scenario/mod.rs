//! Scenarios: a file describes a lab, a workload and faults. A seed resolves it to a plan, which
//! runs against real processes and ends in a verdict.
//!
//! ```text
//! file ──seed──▶ plan ──▶ lab, workload, steps ──▶ heal, converge ──▶ verdict ──▶ run directory
//! ```
//!
//! The runner controls a lab only through the requests that the commands use, and each case has its
//! own lab and supervisor. A case counts as a bug only if a checker finds a violation in the
//! history, the data trees or the transaction logs. Anything that depends on timing is an
//! expectation, and an expectation missed during a host stall makes the case inconclusive.

mod case;
pub mod chaos;
pub mod chaos_mesh;
pub mod condition;
mod differences;
mod evidence;
pub mod expect;
pub mod file;
mod finale;
pub mod find;
pub mod folder;
mod guest;
pub mod host;
mod judge;
mod lab;
mod message;
mod own;
pub mod plan;
pub mod program;
pub mod record;
mod render;
pub mod schema;
pub mod shipped;
mod shortage;
pub mod shrink;
mod stage;
mod subject;
mod swarm;
mod text;
mod tree;
mod utc;

pub use self::case::{Case, Servers, run};
pub use self::expect::Expected;
pub use self::file::Scenario;
pub use self::folder::Folder;
pub use self::guest::Guest;
pub use self::host::HostMeter;
pub use self::judge::rank;
pub use self::plan::Plan;
pub use self::record::{Check, LoadRecord, RunRecord, Verdict};
pub use self::subject::{Subject, typed};
pub use self::utc::stamp;
