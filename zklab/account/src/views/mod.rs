//! The views of a lab's events that commands and reports draw. Nothing here renders output.

pub mod elections;
pub mod playback;
pub mod waterfall;
