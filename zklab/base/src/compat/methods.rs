//! Old names of released public methods and constants. Each forwards to the current name.

mod error;
mod event;
mod id;

use zkd_proto::forward;

use crate::error::Exit;
use crate::event::FaultKind;
use crate::id::NodeId;
