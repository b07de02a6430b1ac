//! Fault injection and healing, with one file per kind of fault.
//!
//! A fault's file has its options, their conversion to its request, that request's
//! `FaultDefinition`, and the functions that inject and heal it. `command` and `request` list all
//! faults. A command line and a scenario's `step` have the same parser, which clap derives from the
//! options. `links` computes the state of each link from all active network faults.

pub mod action;
pub mod amount;
pub mod client;
pub mod clock;
pub mod command;
pub(crate) mod context;
pub(crate) mod damage;
pub mod definition;
pub mod description;
pub mod disk;
pub mod heal;
pub mod intercept;
pub mod label;
pub mod leader_kills;
pub mod link_injection;
pub mod link_settings;
pub mod links;
pub mod members;
pub mod message;
pub(crate) mod network;
pub mod options;
pub mod owner;
pub mod partition;
pub mod process;
pub mod request;
mod shape;
pub mod signal;
pub mod step;
pub mod syntax;
pub mod takeover;
pub(crate) mod timer;

pub use self::links::{
    ClientScope, LinkChange, LinkFaultSet, LinkProfile, LinkSettingsTrace, PartitionStyle,
};
