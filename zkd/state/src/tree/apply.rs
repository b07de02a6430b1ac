//! Applies transactions to the data tree.
//!
//! Invariants:
//! - `apply` accepts any decoded transaction, even one for a znode that is missing or already
//!   exists, as happens when a log is replayed over a fuzzy snapshot.
//! - Such a replay is idempotent: versions are absolute, and a parent's cversion and pzxid only
//!   grow (ZOOKEEPER-3145, 3249).
//!
//! Counterpart: `DataTree.processTxn`.

use std::sync::Arc;

use zkd_proto::error::ErrorCode;
use zkd_proto::ids::Zxid;
use zkd_proto::jute::{Reader, Record};
use zkd_proto::planted::{self, Planted};
use zkd_proto::record::data::{Acl, Stat, StatPersisted};
use zkd_proto::record::opcode::OpCode;
use zkd_proto::record::txn::{
    CreateRef, CreatedKind, MultiOpRef, TxnHeader, TxnRecord, TxnRecordRef, TxnRef,
};
use zkd_proto::watch::EventKind;

use super::{DataTree, EphemeralKind, ROOT, byte_count, digest};
use crate::auth::ParsedAcl;

/// Receiver of the watch events that applying a transaction produces.
pub trait TriggerSink {
    /// Reports the event `kind` at `path`. It must not be sent to clients to which `acl` denies
    /// READ.
    fn trigger(&mut self, kind: EventKind, path: &str, acl: &Arc<ParsedAcl>, zxid: Zxid);

    /// Reports that a TTL znode was created (`true`) or deleted (`false`).
    fn see_ttl_node(&mut self, _is_created: bool) {}

    /// Returns false if the caller ignores the result, which then omits a created path.
    fn needs_created_path(&self) -> bool {
        true
    }
}

/// Sink that discards all events.
impl TriggerSink for () {
    fn trigger(&mut self, _kind: EventKind, _path: &str, _acl: &Arc<ParsedAcl>, _zxid: Zxid) {}
}

/// Sink of [`DataTree::replay`].
struct ReplaySink;

impl TriggerSink for ReplaySink {
    fn trigger(&mut self, _kind: EventKind, _path: &str, _acl: &Arc<ParsedAcl>, _zxid: Zxid) {}

    fn needs_created_path(&self) -> bool {
        false
    }
}

/// Outcome of applying a transaction, with everything that the response needs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TxnResult {
    /// The code of an error transaction, or the reason why the transaction could not be applied.
    /// For a multi, the first error among its operations.
    pub err: ErrorCode,
    /// The operation's result.
    pub body: TxnResultBody,
}

/// Operation-specific result of an applied transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TxnResultBody {
    /// The operation has no result, or it failed.
    None,
    /// The created path, for create.
    Path(String),
    /// The created path and the new znode's Stat, for create2, createContainer and createTTL.
    PathStat(String, Stat),
    /// The znode's new Stat, for setData, setACL and reconfig.
    Stat(Stat),
    /// The type, error and result of each operation of a multi, in order. In a failed multi, every
    /// type is [`OpCode::Error`].
    Multi(Vec<(OpCode, ErrorCode, Self)>),
}

impl TxnResult {
    fn ok(body: TxnResultBody) -> Self {
        Self {
            err: ErrorCode::Ok,
            body,
        }
    }

    fn failed(err: ErrorCode) -> Self {
        Self {
            err,
            body: TxnResultBody::None,
        }
    }
}

impl DataTree {
    /// Applies an owned transaction, as [`Self::apply_ref`] does.
    pub fn apply(&mut self, record: &TxnRecord, sink: &mut impl TriggerSink) -> TxnResult {
        self.apply_ref(&record.to_ref(), sink)
    }

    /// Applies a transaction and advances [`Self::last_processed_zxid`] to its zxid. That zxid
    /// never decreases.
    pub fn apply_ref(
        &mut self,
        record: &TxnRecordRef<'_>,
        sink: &mut impl TriggerSink,
    ) -> TxnResult {
        let header = &record.header;
        let applied = match &record.txn {
            TxnRef::CreateSession(t) => {
                self.sessions.insert(header.client_id, t.timeout_ms);
                TxnResult::ok(TxnResultBody::None)
            }
            TxnRef::CloseSession { paths } => {
                self.close_session(header, paths.as_deref(), sink);
                TxnResult::ok(TxnResultBody::None)
            }
            TxnRef::Multi(ops) => self.apply_multi(header, ops, sink),
            single => self.apply_single(header, header.kind, single, sink),
        };
        self.last_processed_zxid = self.last_processed_zxid.max(header.zxid);
        self.compact_for_growth();
        applied
    }

    /// Applies a logged transaction. It has no result, because no client waits for one, and in a
    /// fuzzy tree the znode may already exist or be gone.
    pub fn replay(&mut self, record: &TxnRecordRef<'_>) {
        self.apply_ref(record, &mut ReplaySink);
    }

    /// Loads the znodes that the encoded transactions will change into the CPU cache. The
    /// transactions may be invalid.
    pub fn prefetch<'a>(&self, txns: impl Iterator<Item = &'a [u8]>) {
        let paths = txns.filter_map(|txn| {
            // Every transaction that changes one znode starts with its path.
            let mut reader = Reader::new(txn);
            TxnHeader::decode(&mut reader).ok()?;
            let length = usize::try_from(reader.int("path").ok()?).ok()?;
            reader.rest().get(..length)
        });
        let parent = &self.last_parent;
        self.arena.prefetch(paths, &parent.path, parent.id);
    }

    /// Applies a transaction of a type that may also appear inside a multi.
    fn apply_single(
        &mut self,
        header: &TxnHeader,
        kind: i32,
        txn: &TxnRef<'_>,
        sink: &mut impl TriggerSink,
    ) -> TxnResult {
        let result = match txn {
            TxnRef::Create(create) => self.create(header, kind, create, sink),
            TxnRef::Delete { path } => self
                .delete(header.zxid, path, sink)
                .map(|()| TxnResultBody::None),
            TxnRef::SetData {
                path,
                data,
                version,
            } => self.set_data(header, path, *data, *version, sink),
            TxnRef::SetAcl { path, acl, version } => self.set_acl(path, acl.as_deref(), *version),
            TxnRef::Error(txn) => Err(error_code(txn.code)),
            // A check changes nothing. The other types are invalid inside a multi and are ignored.
            TxnRef::Check { .. }
            | TxnRef::CreateSession(_)
            | TxnRef::CloseSession { .. }
            | TxnRef::Multi(_) => Ok(TxnResultBody::None),
        };

        result.map_or_else(TxnResult::failed, TxnResult::ok)
    }

    /// Applies all operations of a multi, or none if one of them is an error.
    fn apply_multi(
        &mut self,
        header: &TxnHeader,
        ops: &[MultiOpRef<'_>],
        sink: &mut impl TriggerSink,
    ) -> TxnResult {
        let error = OpCode::Error.code();
        if let Some(stop) = ops.iter().position(|op| op.kind == error) {
            if planted::is(Planted::MultiHalf) {
                self.apply_multi(header, &ops[..stop], sink);
            }
            return failed_multi(ops);
        }

        let txns = ops.iter().map(MultiOpRef::body);
        let Ok(txns) = txns.collect::<Result<Vec<_>, _>>() else {
            // No leader proposes this. Fail the whole multi, so that all servers stay identical.
            return TxnResult::failed(ErrorCode::MarshallingError);
        };

        let mut first_error = ErrorCode::Ok;
        let mut results = Vec::with_capacity(ops.len());
        for (op, txn) in ops.iter().zip(&txns) {
            let applied = self.apply_single(header, op.kind, txn, sink);
            if first_error == ErrorCode::Ok {
                first_error = applied.err;
            }
            let code = OpCode::from_code(op.kind).unwrap_or(OpCode::Error);
            results.push((code, applied.err, applied.body));
        }
        TxnResult {
            err: first_error,
            body: TxnResultBody::Multi(results),
        }
    }

    fn create(
        &mut self,
        header: &TxnHeader,
        kind: i32,
        create: &CreateRef<'_>,
        sink: &mut impl TriggerSink,
    ) -> Result<TxnResultBody, ErrorCode> {
        let path = &*create.path;
        let (parent_path, parent, name) = self.resolve_parent(path).ok_or(ErrorCode::NoNode)?;
        if name.is_empty() {
            return Err(ErrorCode::NodeExists); // the root; `Prep` rejects any other empty name
        }

        let stored = self.arena.get(parent).cversion();
        let cversion = if create.parent_cversion == -1 {
            stored.wrapping_add(1)
        } else {
            create.parent_cversion
        };
        if cversion > stored {
            self.change_stat(parent, parent_path, |stat| {
                stat.cversion = cversion;
                stat.pzxid = header.zxid;
            });
        }

        if let Some(id) = self.arena.child(parent, name.as_bytes()) {
            // Replay over a fuzzy snapshot, which may lack the znode's ACL (ZOOKEEPER-4846).
            let acl = self.acls.acquire(create.acl.as_deref());
            self.preserve(id);
            let old = std::mem::replace(&mut self.arena.get_mut(id).acl, acl);
            self.acls.release(old);
            return Err(ErrorCode::NodeExists);
        }

        let ephemeral_owner = match create.kind {
            CreatedKind::Persistent => 0,
            CreatedKind::Ephemeral => header.client_id.0,
            CreatedKind::Container => EphemeralKind::Container.to_stored_owner(),
            CreatedKind::Ttl(ttl_ms) => EphemeralKind::Ttl(ttl_ms).to_stored_owner(),
        };
        let stat = StatPersisted {
            czxid: header.zxid,
            mzxid: header.zxid,
            ctime: header.time,
            mtime: header.time,
            pzxid: header.zxid,
            ephemeral_owner,
            ..StatPersisted::default()
        };
        let acl = self.acls.acquire(create.acl.as_deref());
        let id = self.attach(parent, name, path, create.data, stat, acl);
        self.update_quotas_on_create(parent_path, name, path, byte_count(create.data));

        sink.trigger(EventKind::Created, path, self.acls.get(acl), header.zxid);
        self.trigger_parent_child_watch(parent, parent_path, header.zxid, sink);
        if matches!(create.kind, CreatedKind::Ttl(_)) {
            sink.see_ttl_node(true);
        }

        Ok(if !sink.needs_created_path() {
            TxnResultBody::None
        } else if kind == OpCode::Create.code() {
            TxnResultBody::Path(path.to_owned())
        } else {
            TxnResultBody::PathStat(path.to_owned(), self.stat_of(id))
        })
    }

    fn delete(
        &mut self,
        zxid: Zxid,
        path: &str,
        sink: &mut impl TriggerSink,
    ) -> Result<(), ErrorCode> {
        let (parent_path, parent, name) = self.resolve_parent(path).ok_or(ErrorCode::NoNode)?;
        if name.is_empty() {
            return Err(ErrorCode::NoNode); // the root cannot be deleted
        }

        // Update pzxid even if the child is already gone: a fuzzy snapshot may contain an older
        // state of the parent.
        if zxid > self.arena.get(parent).pzxid() {
            self.change_stat(parent, parent_path, |stat| stat.pzxid = zxid);
        }

        let id = self.arena.child(parent, name.as_bytes());
        let id = id.ok_or(ErrorCode::NoNode)?;
        if self.arena.get(id).child_count() > 0 {
            self.drop_descendants(id);
        }

        let acl = self.arena.get(id).acl;
        let bytes = byte_count(self.arena.data(id));
        let kind = EphemeralKind::of(self.arena.get(id).ephemeral_owner());
        self.detach(id, path);
        if matches!(kind, EphemeralKind::Ttl(_)) {
            sink.see_ttl_node(false);
        }
        self.update_quotas_on_delete(parent_path, name, path, bytes);

        sink.trigger(EventKind::Deleted, path, self.acls.get(acl), zxid);
        self.acls.release(acl);
        self.trigger_parent_child_watch(parent, parent_path, zxid, sink);
        Ok(())
    }

    /// Removes all descendants of `top`.
    ///
    /// A deleted znode has children only if a fuzzy snapshot contains a later incarnation of it.
    /// Replaying the later transactions recreates them.
    pub(super) fn drop_descendants(&mut self, top: super::NodeId) {
        let mut subtree = Vec::new();
        self.arena
            .for_each_in_subtree(top, |_, id| subtree.push(id));
        for &id in subtree[1..].iter().rev() {
            let path = self.path_of(id);
            let (parent, name) = path.rsplit_once('/').unwrap_or_default();
            let bytes = byte_count(self.arena.data(id));
            let acl = self.arena.get(id).acl;
            self.detach(id, &path);
            self.acls.release(acl);
            self.update_quotas_on_delete(parent, name, &path, bytes);
        }
    }

    fn set_data(
        &mut self,
        header: &TxnHeader,
        path: &str,
        data: Option<&[u8]>,
        version: i32,
        sink: &mut impl TriggerSink,
    ) -> Result<TxnResultBody, ErrorCode> {
        let id = self.arena.lookup(path).ok_or(ErrorCode::NoNode)?;

        let size_delta = byte_count(data) - byte_count(self.arena.data(id));

        self.preserve(id);
        self.arena.set_data(id, data);
        let node = self.arena.get_mut(id);
        let stat = StatPersisted {
            mtime: header.time,
            mzxid: header.zxid,
            version,
            ..node.stat()
        };
        node.set_stat(&stat);
        self.set_crc(id, digest::node_crc(path, data, &stat));
        self.data_size += size_delta;

        let stat = self.stat_of(id);
        let acl = self.arena.get(id).acl;
        self.add_quota_usage(path, 0, size_delta);
        sink.trigger(
            EventKind::DataChanged,
            path,
            self.acls.get(acl),
            header.zxid,
        );
        Ok(TxnResultBody::Stat(stat))
    }

    fn set_acl(
        &mut self,
        path: &str,
        acl: Option<&[Acl]>,
        version: i32,
    ) -> Result<TxnResultBody, ErrorCode> {
        let id = self.arena.lookup(path).ok_or(ErrorCode::NoNode)?;
        let acl = self.acls.acquire(acl);
        self.preserve(id);
        let old = std::mem::replace(&mut self.arena.get_mut(id).acl, acl);
        self.acls.release(old);
        self.change_stat(id, path, |stat| stat.aversion = version);
        Ok(TxnResultBody::Stat(self.stat_of(id)))
    }

    /// Removes the session, and deletes the `listed` paths and any other ephemerals that it still
    /// owns.
    fn close_session(
        &mut self,
        header: &TxnHeader,
        listed: Option<&[String]>,
        sink: &mut impl TriggerSink,
    ) {
        self.sessions.remove(&header.client_id);
        for path in listed.unwrap_or_default() {
            // A fuzzy snapshot may already lack the znode.
            let _missing = self.delete(header.zxid, path, sink);
        }
        let rest: Vec<String> = self.ephemerals(header.client_id).collect();
        let stay = usize::from(planted::is(Planted::EphemeralOutlives));
        for path in rest.into_iter().skip(stay) {
            let _missing = self.delete(header.zxid, &path, sink);
        }
    }

    fn trigger_parent_child_watch(
        &self,
        parent: super::NodeId,
        parent_path: &str,
        zxid: Zxid,
        sink: &mut impl TriggerSink,
    ) {
        let path = if parent == ROOT { "/" } else { parent_path };
        let acl = self.acls.get(self.arena.get(parent).acl);
        sink.trigger(EventKind::ChildrenChanged, path, acl, zxid);
    }
}

/// Returns the results of a failed multi: 0 before the first error, then its code, then -2. The
/// bodies of non-error operations may contain anything, so they are not decoded.
fn failed_multi(ops: &[MultiOpRef<'_>]) -> TxnResult {
    let mut first_error = ErrorCode::Ok;
    let mut results = Vec::with_capacity(ops.len());
    for op in ops {
        let err = if op.kind == OpCode::Error.code() {
            let data = op.data.unwrap_or_default();
            let code = Reader::new(data).int("error code");
            code.map_or(ErrorCode::RuntimeInconsistency, error_code)
        } else if first_error == ErrorCode::Ok {
            ErrorCode::Ok
        } else {
            ErrorCode::RuntimeInconsistency
        };
        if first_error == ErrorCode::Ok {
            first_error = err;
        }
        results.push((OpCode::Error, err, TxnResultBody::None));
    }
    TxnResult {
        err: first_error,
        body: TxnResultBody::Multi(results),
    }
}

/// Converts an error code. An unknown code, from a newer ZooKeeper version, becomes
/// `RuntimeInconsistency`.
fn error_code(code: i32) -> ErrorCode {
    ErrorCode::from_code(code).unwrap_or(ErrorCode::RuntimeInconsistency)
}
