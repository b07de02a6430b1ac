//! Old names of released public methods and constants. Each forwards to the current name.

mod election;
mod peer;
mod storage;
mod zab;

use std::collections::BTreeSet;

use zkd_proto::forward;

use crate::election::Election;
use crate::event::ServerState;
use crate::ids::{Epoch, LinkId, ServerId, SessionId, Zxid};
use crate::peer::{QuorumPeer, StartServing};
use crate::pipeline::ZkServer;
use crate::quorum::View;
use crate::record::quorum::QuorumPacket;
use crate::storage::{
    Disk, DiskFile, LogFileScanner, LogItem, RecoveredData, Storage, StorageError, StorageOptions,
};
use crate::time::Instant;
use crate::zab::leader::Leader;
use crate::zab::learner::Learner;
use crate::zab::observer_master::ObserverMaster;
use crate::zab::{LearnerMessage, Revalidation, StepDownReason};
