//! Analyzes a recorded run: its timeline, its elections, and the cause of a violation.
//!
//! Nothing here renders output; `report` does that.

pub(crate) mod elections;
mod history_entry;
pub(crate) mod owners;
pub(crate) mod playback;
pub(crate) mod root_cause;
pub(crate) mod rule_text;
pub(crate) mod time_text;
pub(crate) mod timeline;
pub(crate) mod witness;

/// Converts a test's event, which may omit the fields that do not matter to it.
#[cfg(test)]
#[track_caller]
pub(crate) fn test_event(fields: serde_json::Value) -> zklab_base::event::LabEvent {
    let mut event = serde_json::json!({"v": 1, "seq": 0, "lab": "", "src": "lab"});
    let all = event.as_object_mut().unwrap();
    all.extend(fields.as_object().unwrap().clone());
    zklab_scenario::artifacts::upgrade::event(event).unwrap()
}
