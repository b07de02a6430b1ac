//! Builds the events and the faults of tests.

use zklab_account::views::fault_spans::FaultSpan;
use zklab_base::event::FaultKind;

/// Converts a test's event, which may omit the fields that do not matter to it.
#[track_caller]
pub(crate) fn test_event(fields: serde_json::Value) -> zklab_base::event::LabEvent {
    let mut event = serde_json::json!({"v": 1, "seq": 0, "lab": "", "src": "lab"});
    let all = event.as_object_mut().unwrap();
    all.extend(fields.as_object().unwrap().clone());
    zklab_scenario::artifacts::upgrade::event(event)
        .unwrap()
        .unwrap()
}

/// Returns the span of a healed partition.
pub(crate) fn test_fault_span() -> FaultSpan {
    FaultSpan {
        id: String::new(),
        what: FaultKind::Partition,
        text: String::new(),
        nodes: Vec::new(),
        links: Vec::new(),
        from_us: 0,
        to_us: 0,
        is_active: false,
    }
}
