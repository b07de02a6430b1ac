//! Tests a user's application: its command, the faults that it meets, and the sweep of its requests.

pub(crate) mod apps;
pub(crate) mod command;
pub mod options;
pub(crate) mod reconnects;
pub mod rotation;
pub mod service;
pub mod sweep;
