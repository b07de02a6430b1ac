//! Old names of released public methods and constants. Each forwards to the current name.

mod clock_skew;
mod disk;
mod ensemble;
mod fault;
mod load;
mod node;
mod observe;
mod supervisor;

use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread::Scope;
use std::time::Duration;

use tokio::process::Command;
use tokio::sync::oneshot::Receiver;
use tokio::time::Instant;
use zkd_proto::forward;
use zkd_proto::prng::Prng;

use crate::clock_skew::{Skew, TimedWaitHandler};
use crate::disk::{DiskFaultConfig, FlipTarget, FlippedBit, NodeDisk, PowerLossReport};
use crate::ensemble::Ensemble;
use crate::ensemble::apps::App;
use crate::ensemble::event_log::EventLog;
use crate::ensemble::faults::Fault;
use crate::ensemble::status::{NodeStatus, Status};
use crate::error::LabError;
use crate::event::{DeliveryStatus, FaultKind, HexZxid, WireMessageDetails};
use crate::fault::action::ActionReport;
use crate::fault::disk::PowerCutOptions;
use crate::fault::links::active::{FaultLayer, HealOutcome};
use crate::fault::links::selector::SelectorResolver;
use crate::fault::message::InterceptRules;
use crate::fault::{LinkChange, LinkFaultSet, LinkProfile, PartitionStyle};
use crate::id::NodeId;
use crate::load::writers::{ClientImpact, ContinuousWriters, WriterStats};
use crate::load::{ClientKind, OpMix};
use crate::net::dissect::Observation;
use crate::net::{ForwardState, NetKind, Network};
use crate::node::process::ProcessHandle;
use crate::node::{NodeSpec, Settings};
use crate::observe::elections::{ElectionEventInferrer, InferredEvent};
use crate::observe::txn_trace::{ServerProgress, TraceCoverage, TxnMessage, TxnTrace};
use crate::supervisor::ProgressSink;
use crate::supervisor::client::Connection;
use crate::supervisor::lab_dir::{CleanupList, LabDir, RuntimeDir};
use crate::supervisor::protocol::ProgressMessage;
use crate::syscall::seccomp::{PendingSyscall, TimedWait};
