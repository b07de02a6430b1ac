//! Plans and runs scenarios and sweeps, and computes their verdicts.
//!
//! This is an internal crate of zklab. ARCHITECTURE.md shows its place among the others.

pub mod scenario;
pub mod sweep;

use zklab_base::{clock, error, event, id};
use zklab_check::{check, history};
use zklab_ensemble::{account, disk, ensemble, fault, load, node, observe, supervisor};
use zklab_net::{net, probe, relay, traffic};
