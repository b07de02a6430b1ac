//! Turns requests into transactions on the leader, validating them against the data tree and all
//! outstanding changes.
//!
//! Invariants:
//! - Every request becomes exactly one transaction. A rejected request becomes an error
//!   transaction, so that zxids have no gaps and its response keeps its order. The exception is
//!   closing a session with very many ephemerals (`close_session`).
//! - No transaction exceeds [`PrepOptions::txn_max`], even after its ACL and name are expanded.
//!   Followers and log readers would reject a longer one, again after every election.
//! - A transaction carries absolute results: versions, generated names, resolved ACLs and the paths
//!   of a closed session. Applying it needs no validation, so all servers reach the same state, and
//!   it can be replayed over a fuzzy snapshot.
//! - Checks run in Apache ZooKeeper's order, because the order decides which error a client sees
//!   (docs/reference/protocol.md, "Order of checks").
//! - Requests that are known to crash an Apache server are rejected, because such a server may be a
//!   learner in this ensemble.
//!
//! Counterpart: `PrepRequestProcessor`.

mod close_session;
mod keeper;
mod multi;
mod operation;
mod outstanding_changes;
mod quota;
mod reconfig;
mod sequence;

use bytes::Bytes;
use zkd_proto::error::ErrorCode;
use zkd_proto::ids::Zxid;
use zkd_proto::jute::Reader;
use zkd_proto::path;
use zkd_proto::record::data::{Acl, StatPersisted, perms};
use zkd_proto::record::opcode::OpCode;
use zkd_proto::record::txn::{
    CheckVersionTxn, CreateContainerTxn, CreateSessionTxn, CreateTtlTxn, CreateTxn, DeleteTxn,
    ErrorTxn, SetAclTxn, SetDataTxn, Txn, TxnDigest, TxnHeader, TxnRecord,
};
use zkd_proto::time::Now;

use self::close_session::PendingCloses;
use self::operation::{CreateMode, CreateOp, Operation, SetDataOp};
pub(super) use self::operation::{MultiPart, auth_entry_count, split_multi};
use self::outstanding_changes::{OutstandingChanges, PendingNodeState};
use self::sequence::OverflowSequences;
use super::{Origin, Request};
use crate::auth::AuthConfig;
use crate::quorum::ReconfigRules;
use crate::session::SessionTracker;
use crate::tree::{DataTree, EphemeralKind, SequenceCounter, TTL_MS_MAX, digest};

/// Configuration for validating writes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PrepOptions {
    /// Authentication and authorization settings.
    pub auth: AuthConfig,
    /// Whether TTL znodes may be created (`extendedTypesEnabled`).
    pub extended_types_enabled: bool,
    /// Whether writes that exceed a hard quota are rejected (`enforceQuota`).
    pub enforce_quota: bool,
    /// Whether each transaction carries the expected digest of the tree after it
    /// (`digest.enabled`).
    pub digest_enabled: bool,
    /// Whether a closeSession transaction lists the paths that it deletes
    /// (`closeSessionTxn.enabled`).
    pub close_session_txn_enabled: bool,
    /// Maximum size in bytes of a proposed transaction, including header and digest.
    ///
    /// Followers disconnect on a packet that exceeds `jute.maxbuffer` plus
    /// `zookeeper.jute.maxbuffer.extrasize`, and Apache's log reader stops at such a record. Both
    /// would recur after every election.
    pub txn_max: usize,
    /// Maximum number of ephemerals that one closeSession txn deletes. By default only `txn_max`
    /// limits it; tests set a small value to close sessions in several txns.
    pub close_at_once: usize,
    /// Whether local sessions, which the leader does not track, may write (`localSessionsEnabled`).
    pub local_sessions: bool,
    /// Rules for `reconfig` requests, or `None` if they are disabled (`reconfigEnabled`).
    pub reconfig: Option<ReconfigRules>,
    /// Whether a multi may contain ClickHouse Keeper's writes (`clickhouseKeeperExtensions`).
    pub keeper_extensions: bool,
}

/// Upper bound in bytes on a transaction's size excluding paths, data and ACL: header, integers,
/// lengths and digest.
const TXN_FIXED_BYTES_MAX: usize = 96;

/// Size in bytes of an ACL entry for `world:anyone`: its permissions and two strings.
const WORLD_ACL_BYTES: usize = 3 * 4 + "world".len() + "anyone".len();

/// Size in bytes up to which a znode's data may still grow above the soft memory limit, so that
/// counters and status values keep working.
const MEMORY_LIMIT_EXEMPT_DATA_MAX: i64 = 1024;

/// Bytes by which small znodes and ACLs may grow in total while the server is above the soft memory
/// limit.
const MEMORY_LIMIT_EXEMPT_GROWTH_MAX: i64 = 2 << 20;

impl Default for PrepOptions {
    fn default() -> Self {
        Self {
            auth: AuthConfig::default(),
            extended_types_enabled: false,
            enforce_quota: false,
            digest_enabled: true,
            close_session_txn_enabled: true,
            txn_max: 2 * 0xf_ffff,
            close_at_once: usize::MAX,
            local_sessions: false,
            reconfig: None,
            keeper_extensions: false,
        }
    }
}

/// Validator that turns requests into transactions on the leader.
#[derive(Debug)]
pub struct Prep {
    options: PrepOptions,
    outstanding: OutstandingChanges,
    sequences: OverflowSequences,
    closings: PendingCloses,
    /// Whether the server is above its soft memory limit.
    is_over_memory_limit: bool,
    /// Net growth in bytes of data and ACLs since the server went above that limit.
    growth_over_memory_limit: i64,
}

/// Inputs shared by all operations of one request.
struct RequestContext<'a> {
    tree: &'a DataTree,
    sessions: &'a mut SessionTracker,
    request: &'a Request,
    zxid: Zxid,
    time: i64,
}

impl Prep {
    /// Creates a validator without outstanding changes.
    #[must_use]
    pub fn new(options: PrepOptions) -> Self {
        Self {
            options,
            outstanding: OutstandingChanges::default(),
            sequences: OverflowSequences::default(),
            closings: PendingCloses::default(),
            is_over_memory_limit: false,
            growth_over_memory_limit: 0,
        }
    }

    /// Sets whether the server is above its soft memory limit. While it is, creates and writes that
    /// grow a znode beyond 1 KiB are rejected with [`ErrorCode::QuotaExceeded`].
    pub fn set_over_memory_limit(&mut self, is_full: bool) {
        self.is_over_memory_limit = is_full;
        if !is_full {
            self.growth_over_memory_limit = 0;
        }
    }

    /// Accounts for a write that is admitted above the soft memory limit, or rejects it.
    fn charge_exempt_growth(&mut self, bytes: i64) -> Result<(), ErrorCode> {
        let growth = self.growth_over_memory_limit + bytes;
        if growth > MEMORY_LIMIT_EXEMPT_GROWTH_MAX {
            return Err(ErrorCode::QuotaExceeded);
        }
        self.growth_over_memory_limit = growth.max(0);
        Ok(())
    }

    /// Returns true if the body of a write or `sync` request can be decoded. Does not allocate.
    ///
    /// The server that receives a malformed request must respond with
    /// [`ErrorCode::MarshallingError`] itself. An Apache ZooKeeper 3.9 leader would give it the
    /// previous transaction's zxid and stop committing.
    #[must_use]
    pub(crate) fn can_decode(op: OpCode, record: &[u8]) -> bool {
        operation::can_decode(op, record)
    }

    /// Returns the index of the first operation that creates an ephemeral, and the number of
    /// operations in the request. Returns `None` if there is no such operation.
    pub(super) fn ephemeral_index_and_op_count(
        op: OpCode,
        record: &Bytes,
    ) -> Option<(usize, usize)> {
        let mut body = Reader::shared(record);
        let operations = match op {
            OpCode::Multi => multi::decode(&mut body).ok()?,
            _ => vec![Operation::decode(op, &mut body).ok()?],
        };
        let index = operations.iter().position(Operation::creates_ephemeral)?;
        Some((index, operations.len()))
    }

    /// Creates the transaction for `request`, to be proposed as `zxid`. `tree` and `sessions` are
    /// the leader's own.
    ///
    /// Any number of requests may be prepared before the first is applied. They must be prepared in
    /// zxid order, because each is validated against the changes of those before it.
    pub fn prepare(
        &mut self,
        tree: &DataTree,
        sessions: &mut SessionTracker,
        request: &Request,
        zxid: Zxid,
        now: Now,
    ) -> TxnRecord {
        if self.outstanding.is_empty() {
            self.outstanding.set_digest(tree.digest());
        }

        let mut context = RequestContext {
            tree,
            sessions,
            request,
            zxid,
            time: now.wall_ms,
        };
        let mut client_id = request.session;
        let mut cxid = request.cxid;
        let (kind, txn) = if request.op == OpCode::CloseSession {
            let closing = self.next_close_step(&mut context);
            (client_id, cxid) = (closing.client_id, closing.cxid);
            (closing.kind, closing.txn)
        } else {
            self.build_txn(&mut context, now).unwrap_or_else(|err| {
                let code = err.code();
                (OpCode::Error, Txn::Error(ErrorTxn { code }))
            })
        };

        let with_digest = self.options.digest_enabled && kind != OpCode::Error;
        TxnRecord {
            header: TxnHeader {
                client_id,
                cxid,
                zxid,
                time: now.wall_ms,
                kind: kind.code(),
            },
            txn,
            digest: with_digest.then(|| TxnDigest {
                version: digest::VERSION,
                tree_digest: self.outstanding.digest(),
            }),
        }
    }

    /// Drops the outstanding changes of a transaction that has been applied to the tree. If it
    /// closed a session, also removes the session from `sessions`.
    pub fn on_applied(&mut self, header: &TxnHeader, sessions: &mut SessionTracker) {
        self.outstanding.remove_through(header.zxid);
        self.on_close_part_applied(header.zxid);
        if header.kind == OpCode::CloseSession.code() {
            sessions.remove(header.client_id);
        }
    }

    /// Drops all outstanding changes. Called when the server gains or loses leadership, because
    /// changes that were never committed must not affect later validation.
    pub(crate) fn clear_outstanding_changes(&mut self) {
        self.outstanding = OutstandingChanges::default();
        self.sequences = OverflowSequences::default();
        self.closings = PendingCloses::default();
    }

    fn build_txn(
        &mut self,
        context: &mut RequestContext<'_>,
        now: Now,
    ) -> Result<(OpCode, Txn), ErrorCode> {
        let request = context.request;
        let mut body = Reader::shared(&request.payload);
        match request.op {
            OpCode::CreateSession => {
                let timeout_ms = body.int("timeout").map_err(|_| MALFORMED)?;
                let owner = request.owner();
                context
                    .sessions
                    .track(request.session, timeout_ms, now.instant);
                context.sessions.set_owner(request.session, owner);
                Ok((
                    OpCode::CreateSession,
                    Txn::CreateSession(CreateSessionTxn { timeout_ms }),
                ))
            }
            OpCode::Multi => {
                let operations = multi::decode(&mut body).map_err(|_| MALFORMED)?;
                Ok((OpCode::Multi, self.multi(context, operations)?))
            }
            // Only a standalone server gets here. A leader calls `prepare_reconfig`.
            OpCode::Reconfig => self
                .reconfig_rules(context)
                .and(Err(ErrorCode::Unimplemented)),
            // `check` is valid only inside a multi (as in Apache ZooKeeper since 3.9.3).
            OpCode::Check => Err(ErrorCode::Unimplemented),
            OpCode::DeleteContainer if request.origin != Origin::Server => {
                // This operation skips ACL checks, so clients must not send it. Apache ZooKeeper
                // accepts it from them.
                Err(ErrorCode::BadArguments)
            }
            op => {
                let operation = Operation::decode(op, &mut body).map_err(|_| MALFORMED)?;
                self.prepare_operation(context, operation)
            }
        }
    }

    fn prepare_operation(
        &mut self,
        context: &mut RequestContext<'_>,
        operation: Operation,
    ) -> Result<(OpCode, Txn), ErrorCode> {
        match operation {
            Operation::Create(create) => self.create(context, create),
            Operation::Delete { path, version } => self.delete(context, path, version),
            Operation::DeleteContainer { path } => self.delete_container(context, path),
            Operation::SetData(set) => self.set_data(context, set),
            Operation::SetAcl { path, acl, version } => self.set_acl(context, path, acl, version),
            Operation::Check { path, version } => {
                self.prepare_check_version(context, path, version)
            }
            // Only a multi contains such an operation, and `Self::multi` prepares it.
            Operation::Keeper(_) => Err(MALFORMED),
        }
    }

    fn create(
        &mut self,
        context: &mut RequestContext<'_>,
        create: CreateOp,
    ) -> Result<(OpCode, Txn), ErrorCode> {
        let mode = self.validated_create_mode(&create)?;
        context.check_session(self.options.local_sessions && !mode.ephemeral)?;
        if self.is_over_memory_limit {
            return Err(ErrorCode::QuotaExceeded);
        }

        let parent_path = parent_for_write(&create.path)?;
        let data_len = create.data.as_ref().map_or(0, Bytes::len);
        let acl = self.fixup_acl(context, create.acl, create.path.len() + data_len)?;
        let parent = self.require_node(context, parent_path)?;
        self.check_acl(context, parent_path, &parent, perms::CREATE)?;

        let counter = SequenceCounter::from_stored(parent.stat.cversion);
        sequence::check_counter(counter, parent_path, mode, context.request.session)?;

        let parent_len = parent_path.len();
        let mut path = create.path;
        if mode.sequential {
            use std::fmt::Write as _;
            let prefix = path::name(&path);
            let cversion = parent.stat.cversion;
            let number =
                self.sequences
                    .next_number(cversion, context.tree, &path[..parent_len], prefix);
            write!(path, "{number:010}").expect("writing to a String cannot fail");
        }

        if !path::is_valid(&path) || quota::crashes_apache(&path) {
            return Err(ErrorCode::BadArguments);
        }
        if self.outstanding.state(context.tree, &path).is_some() {
            return Err(ErrorCode::NodeExists);
        }
        let parent_kind = EphemeralKind::of(parent.stat.ephemeral_owner);
        if matches!(parent_kind, EphemeralKind::Ephemeral(_)) {
            return Err(ErrorCode::NoChildrenForEphemerals);
        }
        self.check_quota(context, &path, data_length(create.data.as_ref()), 1)?;

        let kind = match create.op {
            OpCode::CreateContainer => EphemeralKind::Container,
            OpCode::CreateTtl => EphemeralKind::Ttl(create.ttl.unwrap_or_default()),
            _ if mode.ephemeral => EphemeralKind::Ephemeral(context.request.session),
            _ => EphemeralKind::Persistent,
        };
        let new = NewNode {
            path,
            data: create.data,
            acl,
            kind,
            parent_cversion: parent.stat.cversion.wrapping_add(1),
        };
        self.record_create(context, &new.path[..parent_len], parent, &new);
        Ok((create.op, new.into_txn()))
    }

    /// Validates the flags and TTL of a create, which needs no lookup in the tree.
    fn validated_create_mode(&self, create: &CreateOp) -> Result<CreateMode, ErrorCode> {
        let mode = CreateMode::from_flags(create.flags).ok_or(ErrorCode::BadArguments)?;
        if mode.ttl && !self.options.extended_types_enabled {
            return Err(ErrorCode::Unimplemented);
        }
        let is_ttl_valid = match create.ttl {
            Some(ttl) => mode.ttl && (1..=TTL_MS_MAX).contains(&ttl),
            None => !mode.ttl,
        };
        if is_ttl_valid {
            Ok(mode)
        } else {
            Err(ErrorCode::BadArguments)
        }
    }

    fn record_create(
        &mut self,
        context: &RequestContext<'_>,
        parent_path: &str,
        mut parent: PendingNodeState,
        new: &NewNode,
    ) {
        parent.child_count += 1;
        // Mirror the tree, which only ever raises cversion. Once it has reached `i32::MAX`, both
        // cversion and pzxid stay unchanged. Any difference would cause a digest mismatch.
        if new.parent_cversion > parent.stat.cversion {
            parent.stat.cversion = new.parent_cversion;
            parent.stat.pzxid = context.zxid;
        }
        self.outstanding
            .record_change(context.zxid, context.tree, parent_path, Some(parent));

        let stat = StatPersisted {
            czxid: context.zxid,
            mzxid: context.zxid,
            ctime: context.time,
            mtime: context.time,
            version: 0,
            cversion: 0,
            aversion: 0,
            ephemeral_owner: new.kind.to_stored_owner(),
            pzxid: context.zxid,
        };
        let state = PendingNodeState::new(&new.path, new.data.as_deref(), stat, &new.acl);
        self.outstanding
            .record_change(context.zxid, context.tree, &new.path, Some(state));
    }

    fn delete(
        &mut self,
        context: &mut RequestContext<'_>,
        path: String,
        version: i32,
    ) -> Result<(OpCode, Txn), ErrorCode> {
        context.check_session(self.options.local_sessions)?;
        let parent_path = parent_if_deletable(&path)?;
        let parent = self.require_node(context, parent_path)?;
        self.check_acl(context, parent_path, &parent, perms::DELETE)?;
        let node = self.require_node(context, &path)?;
        if version != -1 && version != node.stat.version {
            return Err(ErrorCode::BadVersion);
        }
        if node.child_count > 0 {
            return Err(ErrorCode::NotEmpty);
        }
        self.record_delete(context, &path);
        Ok((OpCode::Delete, Txn::Delete(DeleteTxn { path })))
    }

    /// Deletes a container or TTL znode for the server's reaper. No ACL is checked, but the znode
    /// must still be empty, because a child may have been created since the reaper selected it.
    fn delete_container(
        &mut self,
        context: &mut RequestContext<'_>,
        path: String,
    ) -> Result<(OpCode, Txn), ErrorCode> {
        parent_if_deletable(&path)?;
        let node = self.require_node(context, &path)?;
        if node.child_count > 0 {
            return Err(ErrorCode::NotEmpty);
        }
        match EphemeralKind::of(node.stat.ephemeral_owner) {
            EphemeralKind::Container | EphemeralKind::Ttl(_) => {}
            EphemeralKind::Ephemeral(_) | EphemeralKind::Persistent => {
                return Err(ErrorCode::BadVersion);
            }
        }
        self.record_delete(context, &path);
        Ok((OpCode::DeleteContainer, Txn::Delete(DeleteTxn { path })))
    }

    fn record_delete(&mut self, context: &RequestContext<'_>, path: &str) {
        if let Some(parent_path) = path::parent(path)
            && let Some(mut parent) = self.outstanding.state(context.tree, parent_path)
        {
            parent.child_count -= 1;
            parent.stat.pzxid = parent.stat.pzxid.max(context.zxid);
            self.outstanding
                .record_change(context.zxid, context.tree, parent_path, Some(parent));
        }
        self.outstanding
            .record_change(context.zxid, context.tree, path, None);
    }

    fn set_data(
        &mut self,
        context: &mut RequestContext<'_>,
        set: SetDataOp,
    ) -> Result<(OpCode, Txn), ErrorCode> {
        let SetDataOp {
            path,
            data,
            version,
        } = set;

        context.check_session(self.options.local_sessions)?;
        check_path(&path)?;
        self.remaining_txn_capacity(path.len() + data.as_ref().map_or(0, Bytes::len))?;
        let mut node = self.require_node(context, &path)?;
        self.check_acl(context, &path, &node, perms::WRITE)?;

        let grows_by = data_length(data.as_ref()) - node.data_len;
        if self.is_over_memory_limit
            && grows_by > 0
            && data_length(data.as_ref()) > MEMORY_LIMIT_EXEMPT_DATA_MAX
        {
            return Err(ErrorCode::QuotaExceeded);
        }
        self.check_quota(context, &path, grows_by, 0)?;
        let version = check_and_increment_version(node.stat.version, version)?;
        if self.is_over_memory_limit {
            self.charge_exempt_growth(grows_by)?;
        }

        node.stat.version = version;
        node.stat.mzxid = context.zxid;
        node.stat.mtime = context.time;
        node.set_data(&path, data.as_deref());
        self.outstanding
            .record_change(context.zxid, context.tree, &path, Some(node));

        Ok((
            OpCode::SetData,
            Txn::SetData(SetDataTxn {
                path,
                data,
                version,
            }),
        ))
    }

    fn set_acl(
        &mut self,
        context: &mut RequestContext<'_>,
        path: String,
        acl: Option<Vec<Acl>>,
        version: i32,
    ) -> Result<(OpCode, Txn), ErrorCode> {
        context.check_session(self.options.local_sessions)?;
        check_path(&path)?;
        let acl = self.fixup_acl(context, acl, path.len())?;
        let mut node = self.require_node(context, &path)?;
        self.check_acl(context, &path, &node, perms::ADMIN)?;
        let version = check_and_increment_version(node.stat.aversion, version)?;
        if self.is_over_memory_limit {
            self.charge_exempt_growth(context.tree.added_acl_bytes(&acl).cast_signed())?;
        }

        node.stat.aversion = version;
        node.set_acl(&acl);
        self.outstanding
            .record_change(context.zxid, context.tree, &path, Some(node));

        Ok((
            OpCode::SetAcl,
            Txn::SetAcl(SetAclTxn {
                path,
                acl: Some(acl),
                version,
            }),
        ))
    }

    fn prepare_check_version(
        &mut self,
        context: &mut RequestContext<'_>,
        path: String,
        version: i32,
    ) -> Result<(OpCode, Txn), ErrorCode> {
        context.check_session(self.options.local_sessions)?;
        check_path(&path)?;
        let node = self.require_node(context, &path)?;
        self.check_acl(context, &path, &node, perms::READ)?;
        let version = check_and_increment_version(node.stat.version, version)?;
        Ok((OpCode::Check, Txn::Check(CheckVersionTxn { path, version })))
    }

    /// Returns the ACL in its stored form. It must fit into a transaction together with
    /// `other_bytes` of path and data.
    fn fixup_acl(
        &self,
        context: &RequestContext<'_>,
        acl: Option<Vec<Acl>>,
        other_bytes: usize,
    ) -> Result<Vec<Acl>, ErrorCode> {
        let capacity = self.remaining_txn_capacity(other_bytes)?;
        match acl {
            // Nearly every znode has such an ACL, which is stored as it is.
            Some(acl) if is_world_acl(&acl) && capacity >= WORLD_ACL_BYTES => Ok(acl),
            _ => self
                .options
                .auth
                .fixup_acl(acl.as_deref(), &context.request.ids, capacity),
        }
    }

    /// Checks that a transaction can hold `bytes` of path, data and ACL. Returns the remaining
    /// capacity.
    fn remaining_txn_capacity(&self, bytes: usize) -> Result<usize, ErrorCode> {
        let size = bytes + TXN_FIXED_BYTES_MAX;
        self.options.txn_max.checked_sub(size).ok_or(TOO_LONG)
    }

    fn require_node(
        &self,
        context: &RequestContext<'_>,
        path: &str,
    ) -> Result<PendingNodeState, ErrorCode> {
        self.outstanding
            .state(context.tree, path)
            .ok_or(ErrorCode::NoNode)
    }

    fn check_acl(
        &self,
        context: &RequestContext<'_>,
        path: &str,
        node: &PendingNodeState,
        perm: i32,
    ) -> Result<(), ErrorCode> {
        let ids = &context.request.ids;
        let permitted = node.with_acl(context.tree, path, |acl| {
            self.options.auth.permits_or_skips_acl(acl, perm, ids)
        });
        if permitted {
            Ok(())
        } else {
            Err(ErrorCode::NoAuth)
        }
    }

    fn check_quota(
        &self,
        context: &RequestContext<'_>,
        path: &str,
        bytes: i64,
        count: i64,
    ) -> Result<(), ErrorCode> {
        if self.options.enforce_quota
            && quota::would_exceed_hard_limit(context.tree, path, bytes, count)
        {
            return Err(ErrorCode::QuotaExceeded);
        }
        Ok(())
    }
}

/// A znode about to be created.
struct NewNode {
    path: String,
    data: Option<Bytes>,
    acl: Vec<Acl>,
    kind: EphemeralKind,
    /// The parent's stored cversion after the create.
    parent_cversion: i32,
}

impl NewNode {
    fn into_txn(self) -> Txn {
        let Self {
            path,
            data,
            acl,
            kind,
            parent_cversion,
        } = self;
        let acl = Some(acl);
        match kind {
            EphemeralKind::Container => Txn::CreateContainer(CreateContainerTxn {
                path,
                data,
                acl,
                parent_cversion,
            }),
            EphemeralKind::Ttl(ttl) => Txn::CreateTtl(CreateTtlTxn {
                path,
                data,
                acl,
                parent_cversion,
                ttl,
            }),
            EphemeralKind::Ephemeral(_) | EphemeralKind::Persistent => Txn::Create(CreateTxn {
                path,
                data,
                acl,
                ephemeral: kind != EphemeralKind::Persistent,
                parent_cversion,
            }),
        }
    }
}

/// Error for a request whose body cannot be decoded.
const MALFORMED: ErrorCode = ErrorCode::MarshallingError;
/// Error for a request whose transaction would exceed [`PrepOptions::txn_max`].
const TOO_LONG: ErrorCode = ErrorCode::MarshallingError;

impl RequestContext<'_> {
    /// Checks that the session is alive and owned by the server that forwarded the request. An
    /// unknown session passes if `may_be_local` is set, because the leader does not track local
    /// sessions.
    fn check_session(&mut self, may_be_local: bool) -> Result<(), ErrorCode> {
        let session = self.request.session;
        if may_be_local && !self.sessions.is_alive(session) && !self.sessions.is_closing(session) {
            return Ok(());
        }
        self.sessions
            .check_and_claim_owner(self.request.session, self.request.owner())
    }
}

/// Returns the part of `path` before the last slash. The full path is validated later, to keep
/// Apache ZooKeeper's order of errors.
fn parent_for_write(path: &str) -> Result<&str, ErrorCode> {
    if path.contains('\0') {
        return Err(ErrorCode::BadArguments);
    }
    match path.rfind('/') {
        None => Err(ErrorCode::BadArguments),
        Some(0) => Ok("/"),
        Some(at) => Ok(&path[..at]),
    }
}

/// Returns the parent of `path` if the znode may be deleted. ZooKeeper's own znodes may not, nor
/// may a misplaced quota limit, whose deletion crashes an Apache server.
fn parent_if_deletable(path: &str) -> Result<&str, ErrorCode> {
    let parent = parent_for_write(path)?;
    let reserved = ["/", path::ZOOKEEPER, path::QUOTA, path::CONFIG];
    if reserved.contains(&path) || quota::crashes_apache(path) {
        return Err(ErrorCode::BadArguments);
    }
    Ok(parent)
}

/// Returns true if the only entry of `acl` is for `world:anyone`.
fn is_world_acl(acl: &[Acl]) -> bool {
    matches!(acl, [Acl { id, .. }]
        if id.scheme.as_deref() == Some("world") && id.id.as_deref() == Some("anyone"))
}

fn check_path(path: &str) -> Result<(), ErrorCode> {
    if path::is_valid(path) {
        Ok(())
    } else {
        Err(ErrorCode::BadArguments)
    }
}

/// Checks that `expected` is -1 (any version) or `current`, and returns the next version.
///
/// The version wraps around and skips -1. Otherwise a client that read version -1 and passed it
/// back would write unconditionally (ZOOKEEPER-4743).
fn check_and_increment_version(current: i32, expected: i32) -> Result<i32, ErrorCode> {
    if expected != -1 && expected != current {
        return Err(ErrorCode::BadVersion);
    }
    Ok(match current.wrapping_add(1) {
        -1 => 0,
        next => next,
    })
}

fn data_length(data: Option<&Bytes>) -> i64 {
    data.map_or(0, |data| data.len().cast_signed() as i64)
}

#[cfg(test)]
mod tests;
