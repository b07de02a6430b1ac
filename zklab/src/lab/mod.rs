//! The commands that start, inspect and stop a lab.

pub(crate) mod args;
pub(crate) mod demo;
pub(crate) mod digest;
pub(crate) mod doctor;
pub(crate) mod events;
pub(crate) mod exec;
pub(crate) mod labs;
pub(crate) mod logs;
pub(crate) mod output;
pub(crate) mod pcap;
pub(crate) mod up;
pub(crate) mod wait;
