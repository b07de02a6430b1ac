//! Runs an uncontended fsync on the event-loop thread, which saves two context switches per write.

pub(crate) mod busy_poll;
pub(crate) mod policy;
pub(crate) mod watchdog;
