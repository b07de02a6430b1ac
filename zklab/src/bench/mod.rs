//! Load generator and measurements for `zklab bench`. The generator is designed never to be the
//! bottleneck.

mod bystanders;
pub mod contention;
mod engine;
pub mod floor;
mod others;
mod pressure;
mod recorder;
mod run;
mod sessions;
#[cfg(test)]
mod tests;
pub mod usage;
mod warm_up;
mod work;

pub use self::bystanders::{Bystanders, Seen};
pub use self::others::{Others, Since};
pub use self::pressure::Pressure;
pub use self::recorder::{Latency, Percentile, Slice};
pub(crate) use self::run::run_with;
pub use self::run::{Edge, Outcome, Plan, fill, first_read, overwrite, run};
pub use self::sessions::{Part, churn, idle, idle_part, watchers};
pub(crate) use self::sessions::{churn_with, watchers_with};
pub use self::usage::{Monitored, Syncs, Usage};
pub use self::warm_up::WarmUp;
pub(crate) use self::warm_up::WarmUpDetector;
pub use self::work::Work;
