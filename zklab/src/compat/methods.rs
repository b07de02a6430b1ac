//! Old names of released public methods and constants. Each forwards to the current name.

mod cli;
mod report;

use zkd_proto::forward;

use crate::error::LabError;
use crate::report::Printer;
use crate::report::bench::{BenchReport, Metric, MinMedianMax, Unit};
use crate::report::run::{FaultSpan, NodeDisplayState, RowKind, RunTimeline};
use crate::report::terminal::color::Colorizer;
use crate::report::terminal::progress::Progress;
