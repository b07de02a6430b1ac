//! Admission control: backpressure, throttling and load shedding for client requests.

pub mod budget;
pub(crate) mod flow_control;
pub(crate) mod outstanding;
pub(crate) mod shedding;
pub(crate) mod throttle;
pub(crate) mod window;
