//! Server-wide state of ClickHouse Keeper's protocol extensions (`clickhouseKeeperExtensions`): the
//! virtual `/keeper` znodes, and whether the leader supports the write extensions.
//!
//! Invariants:
//! - The virtual znodes are never in the data tree. Otherwise a server without the extensions would
//!   advertise them too.
//! - A write extension is advertised and forwarded only while the leader is known to support it.
//!   An Apache ZooKeeper 3.9 leader that receives one in a multi stops committing.
//! - Only a multiRead, which never leaves this server, may exceed `jute.maxbuffer`.

pub(super) mod write;

use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};

use bytes::Bytes;
use zkd_proto::ids::{SessionId, Xid, Zxid};
use zkd_proto::log;
use zkd_proto::record::data::{Acl, perms};
use zkd_proto::record::keeper::{self, FeatureFlag};
use zkd_proto::record::opcode::OpCode;
use zkd_proto::record::txn::{CreateTxn, Txn, TxnHeader, TxnRecord};

use crate::tree::DataTree;

/// Content of `/keeper/api_version`. Version 2 stands for `FilteredList` and `MultiRead`.
const API_VERSION: &[u8] = b"2";

/// Maximum size in bytes of a Keeper multiRead request, unless `jute.maxbuffer` is larger.
/// ClickHouse sends a block of 65,409 keys as one request, so this allows 1 KB for each.
const MULTI_READ_REQUEST_BYTES_MAX: usize = 64 << 20;

/// Maximum size in bytes of a response under any memory limit. A frame's length is an `int`, and
/// writes wait while a response is built.
pub(super) const RESPONSE_BYTES_CEILING: usize = 1 << 30;

/// Returns the maximum size in bytes of the response to a Keeper read, given the value of
/// `clientMemoryMaxBytes`. One response leaves half of that memory to the other connections.
pub(super) fn response_bytes_max(client_memory_max: usize) -> usize {
    (client_memory_max / 2).min(RESPONSE_BYTES_CEILING)
}

/// Which extensions the current leader lets this server offer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeeperSupport {
    /// The leader has not responded to the probe yet. Requests wait, so that a client does not
    /// settle for fewer features than the ensemble has.
    Unknown,
    /// The leader lacks the write extensions, or there is no leader.
    Reads,
    /// The leader accepts the write extensions.
    ReadsAndWrites,
}

/// State of a server that has the extensions enabled.
pub(super) struct KeeperExtensions {
    /// Maximum size in bytes of a frame from a client that has read the feature flags.
    pub(super) request_bytes_max: usize,
    /// A [`KeeperSupport`], which every request reads.
    support: AtomicU8,
    /// The virtual znodes that advertise only the reads.
    znodes_without_writes: Arc<DataTree>,
    /// The virtual znodes that advertise every extension.
    znodes_with_writes: Arc<DataTree>,
}

impl KeeperExtensions {
    /// Creates the state of a server that has this value of `jute.maxbuffer`.
    pub(super) fn new(jute_max_buffer: usize) -> Self {
        // ClickHouse applies one size to reads and writes, so the larger limit is advertised.
        let request_bytes_max = jute_max_buffer.max(MULTI_READ_REQUEST_BYTES_MAX);
        let all = [&FeatureFlag::READS[..], &FeatureFlag::WRITES[..]].concat();
        Self {
            request_bytes_max,
            support: AtomicU8::new(KeeperSupport::Reads as u8),
            znodes_without_writes: virtual_znodes(&FeatureFlag::READS, request_bytes_max),
            znodes_with_writes: virtual_znodes(&all, request_bytes_max),
        }
    }

    pub(super) fn support(&self) -> KeeperSupport {
        match self.support.load(Ordering::SeqCst) {
            0 => KeeperSupport::Unknown,
            1 => KeeperSupport::Reads,
            _ => KeeperSupport::ReadsAndWrites,
        }
    }

    pub(super) fn set_support(&self, support: KeeperSupport) {
        self.support.store(support as u8, Ordering::SeqCst);
    }

    /// Returns a tree that holds the virtual znodes, with or without the flags of the writes.
    pub(super) fn znodes(&self, advertises_writes: bool) -> Arc<DataTree> {
        Arc::clone(if advertises_writes {
            &self.znodes_with_writes
        } else {
            &self.znodes_without_writes
        })
    }

    /// Returns the tree of the virtual znodes that matches the current leader.
    pub(super) fn current_znodes(&self) -> &DataTree {
        match self.support() {
            KeeperSupport::ReadsAndWrites => &self.znodes_with_writes,
            KeeperSupport::Reads | KeeperSupport::Unknown => &self.znodes_without_writes,
        }
    }

    /// Logs that the extensions are on, with their limits. ClickHouse enforces the limit on
    /// requests itself, so the server cannot log when a request exceeds it.
    pub(super) fn log_limits(&self, client_memory_max: usize) {
        log::info!(
            "clickhouseKeeperExtensions is on (experimental): a batch of reads may have {} bytes \
             (a larger jute.maxbuffer raises this), and its response {} bytes (half of \
             clientMemoryMaxBytes, at most 1 GiB); ClickHouse's max_block_size sets the batch size",
            self.request_bytes_max,
            response_bytes_max(client_memory_max)
        );
    }
}

/// Logs a warning if `tree` has znodes that the virtual ones hide.
pub(super) fn warn_about_hidden_znodes(tree: &DataTree) {
    if tree.node(keeper::ROOT).is_some() {
        log::warn!(
            "clickhouseKeeperExtensions hides the existing znode /keeper and its subtree from \
             clients; the data is intact: turn the setting off to read, move or delete it"
        );
    }
}

/// Builds a tree of the virtual znodes, so that the ordinary read code can serve them.
fn virtual_znodes(flags: &[FeatureFlag], request_bytes_max: usize) -> Arc<DataTree> {
    let header = TxnHeader {
        client_id: SessionId::NONE,
        cxid: Xid(0),
        zxid: Zxid::ZERO,
        time: 0,
        kind: OpCode::Create.code(),
    };
    let size = request_bytes_max.to_string();

    let mut tree = DataTree::new();
    for (path, data) in [
        (keeper::ROOT, &[][..]),
        (keeper::API_VERSION, API_VERSION),
        (keeper::FEATURE_FLAGS, &FeatureFlag::encode(flags)[..]),
        (keeper::MAX_REQUEST_SIZE, size.as_bytes()),
    ] {
        let txn = Txn::Create(CreateTxn {
            path: path.to_owned(),
            data: Some(Bytes::copy_from_slice(data)),
            acl: Some(vec![Acl::world(perms::READ)]),
            ephemeral: false,
            parent_cversion: -1,
        });
        let record = TxnRecord {
            header,
            txn,
            digest: None,
        };
        tree.apply(&record, &mut ());
    }
    Arc::new(tree)
}
