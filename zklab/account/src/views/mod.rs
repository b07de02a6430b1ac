//! The views of a lab's events that commands and reports draw. Nothing here renders output.

pub mod elections;
pub mod event_list;
pub mod fault_spans;
pub mod lanes;
pub mod playback;
pub mod waterfall;
