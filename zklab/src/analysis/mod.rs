//! Analyzes a recorded run: its timeline, its elections, and the cause of a violation.
//!
//! Nothing here renders output; `report` does that.

pub(crate) mod elections;
mod history_entry;
pub(crate) mod owners;
pub(crate) mod playback;
pub(crate) mod root_cause;
pub(crate) mod rule_text;
#[cfg(test)]
pub(crate) mod test_events;
pub(crate) mod time_text;
pub(crate) mod timeline;
pub(crate) mod witness;
