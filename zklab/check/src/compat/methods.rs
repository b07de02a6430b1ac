//! Old names of released public methods and constants. Each forwards to the current name.

mod check;
mod history;

use zkd_proto::forward;

use crate::check::trees::{Difference, TreeCopy};
use crate::history::export::ExportedZnodeOp;
use crate::history::{History, Op, OpIndex, OpKind, WatchEventType};
