//! Old names of released public methods and constants. Each forwards to the current name.

/// Defines the method `old`, which calls `new`: `forward!(old => new(&self, a: A) -> R)`.
macro_rules! forward {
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

mod auth;
mod client;
mod config;
mod election;
mod ids;
mod jute;
mod metrics;
mod peer;
mod pipeline;
mod quorum;
mod runtime;
mod session;
#[cfg(any(test, feature = "sim"))]
mod sim;
mod status;
mod storage;
mod time;
mod tree;
mod watch;
mod zab;

use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;

use crate::auth::sasl::digest_md5::{Challenge, DigestResponse};
use crate::auth::sasl::kerberos::GssOutcome;
use crate::auth::sasl::{Exchange, SaslConfig, SaslError, SaslStep};
use crate::client::{Client, ClientEvent, SaslCredentials, SessionState};
use crate::config::{
    AuthSettings, AuthToLocalRules, Config, ConfigError, ContainerEnvConfig, EnvLookup,
    FourLetterWord, JaasRole, Scheme, SourceLocation, TlsSettings,
};
use crate::election::Election;
use crate::event::{PeerEvent, ServerState};
use crate::ids::{Epoch, LinkId, ServerId, SessionId, Xid, Zxid};
use crate::jute::{DecodeError, Writer};
use crate::metrics::{AckLatencySampler, EventMeter, Metrics, Operations};
use crate::peer::{QuorumPeer, StartServing};
use crate::pipeline::{CloseReason, Prep, ServerCnxn, ZkServer};
use crate::quorum::View;
use crate::record::opcode::OpCode;
use crate::record::quorum::QuorumPacket;
use crate::record::txn::TxnHeader;
use crate::runtime::{LocalTlsClient, SecureStream, TlsClient};
use crate::session::SessionTracker;
use crate::status::{ProcessStatus, PrometheusExporter, Status, StatusQuery};
use crate::storage::{
    Disk, DiskFile, LogFileScanner, LogItem, RecoveredData, Storage, StorageError, StorageOptions,
};
use crate::time::Instant;
use crate::tree::{
    DataTree, DecodedNodes, LoadProgress, NodeDecoder, SnapshotCursor, SnapshotLoader,
};
use crate::watch::WatchMode;
use crate::zab::leader::Leader;
use crate::zab::learner::Learner;
use crate::zab::observer_master::ObserverMaster;
use crate::zab::{LearnerMessage, Revalidation, StepDownReason};
