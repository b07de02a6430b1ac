//! The account of a lab: its incidents, with their outages, elections and catch-ups, and how long the
//! clients waited.
//!
//! Every command, report and limit takes these figures from here. The account is a function of the
//! recorded events, and leaves out what they do not show. Times are in microseconds since the start
//! of the lab.
//!
//! - **No quorum:** no leader had a running, connected majority (`state`). If the servers gave up by
//!   themselves, it counts from their last contact.
//! - **Client wait:** from a request until its response, or from a lost connection until the client
//!   has a session again (`zklab_net::links::waits`).
//! - **Caught up:** the server serves, and has applied what the leader had when the server was
//!   started or healed. Time in which a fault keeps the server away or there is no quorum does not
//!   count (`catch_ups`).
//! - **Attempt to join:** from a learner's choice of a leader until it serves or gives up (`joins`).
//! - **Write pause:** a write of the lab's own clients was waiting, and none was acknowledged
//!   (`write_pause`).
//!
//! One state machine, [`state::EnsembleState`], consumes the events. It ranks a server's feed,
//! packets and polls (`sources`), and emits the transitions of each process (`transition`). The
//! account and all `views` use its readings.
//!
//! The account blames nothing. An outage belongs to a step only if that step's own event removed the
//! quorum. An election goes with its outage, and a catch-up with its start, heal or outage. `costs`
//! lists what happened during each set of faults.
//!
//! This is an internal crate of zklab. ARCHITECTURE.md shows its place among the others.

mod active;
mod builder;
mod catch_ups;
mod commands;
pub mod costs;
mod election_faults;
mod election_recorder;
mod elections;
pub mod epochs;
pub mod fault_periods;
pub mod interpretation;
mod joins;
mod model;
mod running_log;
pub mod sources;
pub mod state;
mod steps;
mod summary;
#[cfg(test)]
mod tests;
mod text;
mod timeline;
pub mod transition;
pub mod views;
mod waits;
pub mod write_pause;

pub use self::builder::AccountBuilder;
pub use self::elections::is_transfer;
pub use self::model::{
    Account, CatchUpCause, Election, Incident, IncidentStep, JoinAttempt, JoinOutcome, LostHistory,
    NodeCatchUp, Outage, OwnerGap, QuotedWarning, are_simultaneous, length_us,
};
pub use self::running_log::RunningLog;
pub use self::state::{is_heal, server_links};
pub use self::text::{describe_catch_ups, format_size, join_names};
pub use self::timeline::{LineKind, TimelineLine};
