//! Old names of released public methods and constants. Each forwards to the current name.

mod auth;
mod metrics;
mod pipeline;
mod quorum;
mod session;
mod tree;

use zkd_proto::forward;

use crate::auth::sasl::kerberos::GssOutcome;
use crate::auth::sasl::{Exchange, SaslConfig, SaslStep};
use crate::config::Scheme;
use crate::event::{PeerEvent, ServerState};
use crate::ids::{LinkId, ServerId, SessionId, Zxid};
use crate::jute::DecodeError;
use crate::metrics::{AckLatencySampler, EventMeter, Metrics, Operations};
use crate::pipeline::{CloseReason, Prep, ServerCnxn, ZkServer};
use crate::quorum::View;
use crate::record::opcode::OpCode;
use crate::record::txn::TxnHeader;
use crate::sasl::SaslError;
use crate::session::SessionTracker;
use crate::time::Instant;
use crate::tree::{
    DataTree, DecodedNodes, LoadProgress, NodeDecoder, SnapshotCursor, SnapshotLoader,
};
