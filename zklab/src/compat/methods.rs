//! Old names of released public methods and constants. Each forwards to the current name.

/// Defines the method `old`, which calls `new`: `forward!(old => new(&self, a: A) -> R)`.
macro_rules! forward {
    (async $old:ident => $new:ident(&self $(, $arg:ident: $type:ty)*) $(-> $result:ty)?) => {
        pub async fn $old(&self, $($arg: $type),*) $(-> $result)? {
            self.$new($($arg),*).await
        }
    };
    ($old:ident => $new:ident(self $(, $arg:ident: $type:ty)*) $(-> $result:ty)?) => {
        pub fn $old(self, $($arg: $type),*) $(-> $result)? {
            self.$new($($arg),*)
        }
    };
    ($old:ident => $new:ident(&self $(, $arg:ident: $type:ty)*) $(-> $result:ty)?) => {
        pub fn $old(&self, $($arg: $type),*) $(-> $result)? {
            self.$new($($arg),*)
        }
    };
    ($old:ident => $new:ident(&mut self $(, $arg:ident: $type:ty)*) $(-> $result:ty)?) => {
        pub fn $old(&mut self, $($arg: $type),*) $(-> $result)? {
            self.$new($($arg),*)
        }
    };
    ($old:ident => $new:ident($($arg:ident: $type:ty),*) $(-> $result:ty)?) => {
        pub fn $old($($arg: $type),*) $(-> $result)? {
            Self::$new($($arg),*)
        }
    };
}

mod bench;
mod check;
mod cli;
mod clock_skew;
mod disk;
mod ensemble;
mod error;
mod event;
mod fault;
mod history;
mod id;
mod load;
mod net;
mod node;
mod observe;
mod probe;
mod report;
mod scenario;
mod supervisor;

use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread::Scope;
use std::time::Duration;

use serde_json::Value;
use tokio::process::Command;
use tokio::sync::oneshot::Receiver;
use tokio::time::Instant;
use zkd::client::SessionState;
use zkd::event::FeedLine;
use zkd::ids::Zxid;
use zkd::prng::Prng;
use zkd::record::proto::DataResponse;

use crate::bench::{BackgroundClients, HostLoad, HostLoadMeter, MntrResponses, PendingMntr};
use crate::check::trees::{Difference, TreeCopy};
use crate::clock_skew::{Skew, TimedWaitHandler};
use crate::disk::{
    DiskFaultConfig, FlipTarget, FlippedBit, InterceptMode, NodeDisk, PowerLossReport,
};
use crate::ensemble::Ensemble;
use crate::ensemble::apps::App;
use crate::ensemble::event_log::EventLog;
use crate::ensemble::faults::Fault;
use crate::ensemble::status::{NodeStatus, Status};
use crate::error::{Exit, LabError};
use crate::event::{DeliveryStatus, FaultKind, HexZxid, WireMessageDetails};
use crate::fault::action::ActionReport;
use crate::fault::disk::PowerCutOptions;
use crate::fault::links::active::{FaultLayer, HealOutcome};
use crate::fault::links::selector::SelectorResolver;
use crate::fault::message::InterceptRules;
use crate::fault::registry::ParsedStep;
use crate::fault::{LinkChange, LinkFaultSet, LinkProfile, PartitionStyle};
use crate::history::export::ExportedZnodeOp;
use crate::history::{History, Op, OpIndex, OpKind, WatchEventType};
use crate::id::NodeId;
use crate::load::writers::{ClientImpact, ContinuousWriters, WriterStats};
use crate::load::{ClientKind, OpMix};
use crate::net::capture::CaptureReceiver;
use crate::net::dissect::{MessageType, Observation};
use crate::net::emulator::Emulator;
use crate::net::link::LinkFaults;
use crate::net::matrix::LinkMatrix;
use crate::net::{ForwardState, NamespacedNetwork, NetKind, Network};
use crate::node::process::ProcessHandle;
use crate::node::{NodeSpec, Settings};
use crate::observe::elections::{ElectionEventInferrer, InferredEvent};
use crate::observe::txn_trace::{ServerProgress, TraceCoverage, TxnMessage, TxnTrace};
use crate::probe::feed::FeedReader;
use crate::probe::session::{Session, SessionError};
use crate::report::Printer;
use crate::report::bench::{BenchReport, Metric, MinMedianMax, Unit};
use crate::report::run::{FaultSpan, NodeDisplayState, RowKind, RunTimeline};
use crate::report::terminal::color::Colorizer;
use crate::report::terminal::progress::Progress;
use crate::scenario::artifacts::load_series::{LoadSeries, TimeBucket};
use crate::scenario::artifacts::read::{RecordedEvent, RunJson, RunOutcome};
use crate::scenario::plan::PlannedStep;
use crate::scenario::spec::expect::Expectations;
use crate::scenario::{Case, CheckResult, ExistingLab, Plan, RunDir, RunRecord, Scenario};
use crate::supervisor::ProgressSink;
use crate::supervisor::client::Connection;
use crate::supervisor::lab_dir::{CleanupList, LabDir, RuntimeDir};
use crate::supervisor::protocol::{HexSeed, ProgressMessage};
use crate::syscall::seccomp::{PendingSyscall, TimedWait};
