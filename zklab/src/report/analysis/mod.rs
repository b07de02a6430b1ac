//! Analyzes a recorded run: its timeline, and the cause of a violation.
//!
//! Nothing here renders output.

mod history_entry;
pub(crate) mod owners;
pub(crate) mod root_cause;
pub(crate) mod rule_text;
#[cfg(test)]
pub(crate) mod test_events;
pub(crate) mod time_text;
pub(crate) mod timeline;
pub(crate) mod witness;
