//! Tests the data tree against a naive reference model. Both apply the same transactions and must
//! agree on znodes, stats, digest and events. The transactions are also replayed over fuzzy
//! snapshots that were taken while they were applied.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use zkd::error::ErrorCode;
use zkd::ids::{SessionId, Xid, Zxid};
use zkd::jute::{Record, Writer};
use zkd::record::data::{Acl, Id, StatPersisted};
use zkd::record::opcode::OpCode;
use zkd::record::txn::{
    CloseSessionTxn, CreateContainerTxn, CreateSessionTxn, CreateTtlTxn, CreateTxn, DeleteTxn,
    ErrorTxn, MultiOp, MultiTxn, SetAclTxn, SetDataTxn, Txn, TxnHeader, TxnRecord,
};
use zkd_proto::prng::Prng;
use zkd_state::auth::ParsedAcl;
use zkd_state::tree::{
    CONTAINER_OWNER, DataTree, EphemeralKind, EventKind, SnapshotCursor, SnapshotLoader,
    TriggerSink, digest,
};

#[derive(Clone, Debug, PartialEq)]
struct ModelNode {
    data: Option<Vec<u8>>,
    stat: StatPersisted,
    acl: Vec<Acl>,
}

type Event = (EventKind, String, Vec<Acl>);

/// Reference model of the data tree: a map from path to znode, with the root under the empty path.
#[derive(Clone, Debug)]
struct Model {
    nodes: BTreeMap<String, ModelNode>,
    sessions: BTreeMap<SessionId, i32>,
    events: Vec<Event>,
}

impl Model {
    fn new() -> Self {
        let plain = |aversion, acl| ModelNode {
            data: Some(vec![]),
            stat: StatPersisted {
                aversion,
                ..StatPersisted::default()
            },
            acl,
        };
        let mut nodes = BTreeMap::new();
        for path in ["", "/zookeeper", "/zookeeper/quota"] {
            nodes.insert(path.to_owned(), plain(0, Acl::open()));
        }
        nodes.insert("/zookeeper/config".into(), plain(-1, vec![Acl::world(1)]));
        Self {
            nodes,
            sessions: BTreeMap::new(),
            events: vec![],
        }
    }

    fn child_count(&self, path: &str) -> i32 {
        let prefix = format!("{path}/");
        let below = self.nodes.keys().filter_map(|p| p.strip_prefix(&prefix));
        below.filter(|rest| !rest.contains('/')).count() as i32
    }

    fn digest(&self) -> i64 {
        self.nodes.iter().fold(0, |sum: i64, (path, node)| {
            sum.wrapping_add(digest::node_digest(path, node.data.as_deref(), &node.stat))
        })
    }

    fn event(&mut self, kind: EventKind, path: &str, acl: &[Acl]) {
        let path = if path.is_empty() { "/" } else { path };
        self.events.push((kind, path.to_owned(), acl.to_vec()));
    }

    fn create(
        &mut self,
        header: &TxnHeader,
        path: &str,
        data: Option<&Bytes>,
        acl: &[Acl],
        owner: i64,
        parent_cversion: i32,
    ) -> ErrorCode {
        let parent = path.rsplit_once('/').unwrap().0;
        let Some(p) = self.nodes.get_mut(parent) else {
            return ErrorCode::NoNode;
        };
        if parent_cversion > p.stat.cversion {
            p.stat.cversion = parent_cversion;
            p.stat.pzxid = header.zxid;
        }
        let parent_acl = p.acl.clone();
        if let Some(node) = self.nodes.get_mut(path) {
            node.acl = acl.to_vec();
            return ErrorCode::NodeExists;
        }
        let stat = StatPersisted {
            czxid: header.zxid,
            mzxid: header.zxid,
            pzxid: header.zxid,
            ctime: header.time,
            mtime: header.time,
            ephemeral_owner: owner,
            ..StatPersisted::default()
        };
        let data = data.map(|data| data.to_vec());
        let acl = acl.to_vec();
        self.event(EventKind::Created, path, &acl);
        self.event(EventKind::ChildrenChanged, parent, &parent_acl);
        self.nodes
            .insert(path.to_owned(), ModelNode { data, stat, acl });
        ErrorCode::Ok
    }

    fn delete(&mut self, zxid: Zxid, path: &str) -> ErrorCode {
        let parent = path.rsplit_once('/').unwrap().0;
        let Some(p) = self.nodes.get_mut(parent) else {
            return ErrorCode::NoNode;
        };
        p.stat.pzxid = p.stat.pzxid.max(zxid);
        let parent_acl = p.acl.clone();
        let Some(node) = self.nodes.remove(path) else {
            return ErrorCode::NoNode;
        };
        let prefix = format!("{path}/");
        self.nodes.retain(|p, _| !p.starts_with(&prefix));
        self.event(EventKind::Deleted, path, &node.acl);
        self.event(EventKind::ChildrenChanged, parent, &parent_acl);
        ErrorCode::Ok
    }

    fn apply(&mut self, header: &TxnHeader, kind: i32, txn: &Txn) -> ErrorCode {
        match txn {
            Txn::Create(_) | Txn::CreateTtl(_) | Txn::CreateContainer(_) => {
                self.apply_create(header, txn)
            }
            Txn::Delete(t) => self.delete(header.zxid, &t.path),
            Txn::SetData(t) => {
                let Some(node) = self.nodes.get_mut(&t.path) else {
                    return ErrorCode::NoNode;
                };
                node.data = t.data.as_ref().map(|data| data.to_vec());
                node.stat.mtime = header.time;
                node.stat.mzxid = header.zxid;
                node.stat.version = t.version;
                let acl = node.acl.clone();
                self.event(EventKind::DataChanged, &t.path, &acl);
                ErrorCode::Ok
            }
            Txn::SetAcl(t) => {
                let Some(node) = self.nodes.get_mut(&t.path) else {
                    return ErrorCode::NoNode;
                };
                node.acl = t.acl.clone().unwrap();
                node.stat.aversion = t.version;
                ErrorCode::Ok
            }
            Txn::CreateSession(t) => {
                self.sessions.insert(header.client_id, t.timeout_ms);
                ErrorCode::Ok
            }
            Txn::CloseSession(t) => {
                self.sessions.remove(&header.client_id);
                for path in t.paths.iter().flatten() {
                    self.delete(header.zxid, path);
                }
                for path in self.ephemerals(header.client_id) {
                    self.delete(header.zxid, &path);
                }
                ErrorCode::Ok
            }
            Txn::Error(t) => ErrorCode::from_code(t.code).unwrap(),
            Txn::Check(_) => ErrorCode::Ok,
            Txn::Multi(t) => {
                assert_eq!(kind, OpCode::Multi.code());
                self.apply_multi(header, t)
            }
        }
    }

    fn apply_create(&mut self, header: &TxnHeader, txn: &Txn) -> ErrorCode {
        let (path, data, acl, owner, parent_cversion) = match txn {
            Txn::Create(t) => {
                let owner = if t.ephemeral { header.client_id.0 } else { 0 };
                (&t.path, &t.data, &t.acl, owner, t.parent_cversion)
            }
            Txn::CreateTtl(t) => {
                let owner = EphemeralKind::Ttl(t.ttl).to_stored_owner();
                (&t.path, &t.data, &t.acl, owner, t.parent_cversion)
            }
            Txn::CreateContainer(t) => {
                (&t.path, &t.data, &t.acl, CONTAINER_OWNER, t.parent_cversion)
            }
            other => panic!("{other:?} creates nothing"),
        };
        let acl = acl.as_deref().unwrap();
        self.create(header, path, data.as_ref(), acl, owner, parent_cversion)
    }

    fn apply_multi(&mut self, header: &TxnHeader, multi: &MultiTxn) -> ErrorCode {
        if let Some(op) = multi.ops.iter().find(|op| op.kind == -1) {
            let code = op.data.as_ref().unwrap()[..4].try_into().unwrap();
            return ErrorCode::from_code(i32::from_be_bytes(code)).unwrap();
        }
        let mut first = ErrorCode::Ok;
        for op in &multi.ops {
            let mut from = zkd::jute::Reader::new(op.data.as_ref().unwrap());
            let sub = Txn::decode(op.kind, &mut from).unwrap();
            let err = self.apply(header, op.kind, &sub);
            if first == ErrorCode::Ok {
                first = err;
            }
        }
        first
    }

    fn ephemerals(&self, session: SessionId) -> Vec<String> {
        let is_owned = |node: &ModelNode| node.stat.ephemeral_owner == session.0;
        let owned = self.nodes.iter().filter(|(_, node)| is_owned(node));
        owned.map(|(path, _)| path.clone()).collect()
    }
}

/// Collects watch events, and asserts that each has the given zxid.
struct EventCollector(Vec<Event>, Zxid);

impl TriggerSink for EventCollector {
    fn trigger(&mut self, kind: EventKind, path: &str, acl: &Arc<ParsedAcl>, zxid: Zxid) {
        assert_eq!(zxid, self.1);
        self.0.push((kind, path.to_owned(), acl.to_vec()));
    }
}

/// Generates random transactions as a leader would propose them in the model's state. Invalid
/// operations become error transactions.
struct TxnGenerator {
    prng: Prng,
    zxid: i64,
}

impl TxnGenerator {
    fn path(&mut self) -> String {
        let depth = self.prng.between(1, 3);
        (0..depth)
            .map(|_| *self.prng.pick(&["/a", "/b", "/c", "/dd"]))
            .collect()
    }

    fn acl(&mut self) -> Option<Vec<Acl>> {
        let perms = i32::try_from(self.prng.below(32)).unwrap();
        let user = *self.prng.pick(&["anyone", "joe:x", "ann:y"]);
        let scheme = if user == "anyone" { "world" } else { "digest" };
        Some(vec![Acl {
            perms: if self.prng.one_in(2) { 31 } else { perms },
            id: Id::new(scheme, user),
        }])
    }

    fn data(&mut self) -> Option<Bytes> {
        let len = *self.prng.pick(&[0, 1, 10, 130, 5000]);
        let byte = self.prng.below(256) as u8;
        (!self.prng.one_in(5)).then(|| vec![byte; len].into())
    }

    /// Returns a random operation with its opcode, or `None` if it is invalid in the model's state.
    fn random_op(&mut self, model: &Model) -> Option<(OpCode, Txn)> {
        let path = self.path();
        let existing = model.nodes.get(&path);
        Some(match self.prng.below(10) {
            0..=4 => return self.create(model, path),
            5 | 6 => {
                existing?;
                if model.child_count(&path) > 0 {
                    return None;
                }
                (OpCode::Delete, Txn::Delete(DeleteTxn { path }))
            }
            7 | 8 => {
                let version = existing?.stat.version + 1;
                let data = self.data();
                (
                    OpCode::SetData,
                    Txn::SetData(SetDataTxn {
                        path,
                        data,
                        version,
                    }),
                )
            }
            _ => {
                let version = existing?.stat.aversion + 1;
                let acl = self.acl();
                (
                    OpCode::SetAcl,
                    Txn::SetAcl(SetAclTxn { path, acl, version }),
                )
            }
        })
    }

    fn create(&mut self, model: &Model, path: String) -> Option<(OpCode, Txn)> {
        let parent = model.nodes.get(path.rsplit_once('/').unwrap().0)?;
        let owner = EphemeralKind::of(parent.stat.ephemeral_owner);
        if model.nodes.contains_key(&path) || matches!(owner, EphemeralKind::Ephemeral(_)) {
            return None;
        }
        let (data, acl) = (self.data(), self.acl());
        let parent_cversion = parent.stat.cversion + 1;
        Some(match self.prng.below(6) {
            0 => (
                OpCode::CreateTtl,
                Txn::CreateTtl(CreateTtlTxn {
                    path,
                    data,
                    acl,
                    parent_cversion,
                    ttl: 1000,
                }),
            ),
            1 => (
                OpCode::CreateContainer,
                Txn::CreateContainer(CreateContainerTxn {
                    path,
                    data,
                    acl,
                    parent_cversion,
                }),
            ),
            which => (
                *self.prng.pick(&[OpCode::Create, OpCode::Create2]),
                Txn::Create(CreateTxn {
                    path,
                    data,
                    acl,
                    ephemeral: which == 2,
                    parent_cversion,
                }),
            ),
        })
    }

    fn next(&mut self, model: &Model) -> TxnRecord {
        self.zxid += 1;
        let mut header = TxnHeader {
            client_id: SessionId(0x100 + self.prng.below(3) as i64),
            cxid: Xid(1),
            zxid: Zxid(self.zxid),
            time: 1000 + self.zxid,
            kind: 0,
        };
        let error = || (OpCode::Error, Txn::Error(ErrorTxn { code: -101 }));
        let (kind, txn) = match self.prng.below(20) {
            0 => (
                OpCode::CreateSession,
                Txn::CreateSession(CreateSessionTxn { timeout_ms: 4000 }),
            ),
            1 => {
                let paths = model.ephemerals(header.client_id);
                let paths = (!self.prng.one_in(3)).then_some(paths);
                (
                    OpCode::CloseSession,
                    Txn::CloseSession(CloseSessionTxn { paths }),
                )
            }
            2 | 3 => (OpCode::Multi, Txn::Multi(self.multi(model, &header))),
            _ => self.random_op(model).unwrap_or_else(error),
        };
        header.kind = kind.code();
        TxnRecord {
            header,
            txn,
            digest: None,
        }
    }

    fn multi(&mut self, model: &Model, header: &TxnHeader) -> MultiTxn {
        let mut state = model.clone();
        let mut ops: Vec<MultiOp> = vec![];
        let op = |kind: OpCode, txn: &Txn| {
            let mut data = vec![];
            txn.encode(&mut Writer::new(&mut data));
            MultiOp {
                kind: kind.code(),
                data: Some(data.into()),
            }
        };
        for _ in 0..self.prng.between(1, 4) {
            if let Some((kind, txn)) = self.random_op(&state) {
                state.apply(header, kind.code(), &txn);
                ops.push(op(kind, &txn));
            } else if self.prng.one_in(5) {
                let code = -103;
                ops.push(op(OpCode::Error, &Txn::Error(ErrorTxn { code })));
            }
        }
        MultiTxn { ops }
    }
}

fn model_nodes(tree: &DataTree) -> BTreeMap<String, ModelNode> {
    let mut all = BTreeMap::new();
    let mut todo = vec![String::new()];
    while let Some(path) = todo.pop() {
        let node = tree.node(&path).unwrap();
        todo.extend(node.children().map(|name| format!("{path}/{name}")));
        let children = node.child_count() as i32;
        let (stat, stored) = (node.stat(), node.stat_persisted());
        assert_eq!(stat.num_children, children);
        let visible_cversion = stored.cversion.wrapping_mul(2).wrapping_sub(children);
        assert_eq!(stat.cversion, visible_cversion);
        assert_eq!(stat.data_length, node.data().map_or(0, <[u8]>::len) as i32);
        let node = ModelNode {
            data: node.data().map(<[u8]>::to_vec),
            stat: stored,
            acl: node.acl().to_vec(),
        };
        all.insert(path, node);
    }
    all
}

/// Asserts that both sets of znodes are equal. On failure, prints the first differing path without
/// its data.
fn assert_same(left: &BTreeMap<String, ModelNode>, right: &BTreeMap<String, ModelNode>) {
    for path in left.keys().chain(right.keys()) {
        let (l, r) = (left.get(path), right.get(path));
        let stats = (l.map(|n| n.stat), r.map(|n| n.stat));
        assert_eq!(stats.0, stats.1, "Stat of {path:?}");
        assert!(l == r, "data or ACL of {path:?}");
    }
}

fn assert_matches(tree: &DataTree, model: &Model) {
    assert_same(&model_nodes(tree), &model.nodes);
    assert_eq!(tree.digest(), model.digest());
    assert_eq!(tree.sessions(), &model.sessions);
    assert_eq!(tree.node_count(), model.nodes.len() + 1);
    let size =
        |(path, node): (&String, &ModelNode)| path.len() + node.data.as_ref().map_or(0, Vec::len);
    let sizes: usize = model.nodes.iter().map(size).sum();
    assert_eq!(tree.approximate_data_size(), sizes as i64 + 1);
    let mut ephemerals = 0;
    for session in 0x100..0x103 {
        let mut owned: Vec<String> = tree.ephemerals(SessionId(session)).collect();
        owned.sort();
        assert_eq!(owned, model.ephemerals(SessionId(session)));
        ephemerals += owned.len();
    }
    assert_eq!(tree.ephemerals_count(), ephemerals);
    for path in ["", "/a", "/b/c", "/zookeeper"] {
        let prefix = format!("{path}/");
        let count = model
            .nodes
            .keys()
            .filter(|p| p.starts_with(&prefix))
            .count();
        let expected = model.nodes.contains_key(path).then_some(count as i32);
        assert_eq!(tree.descendant_count(path), expected, "{path}");
    }
}

#[test]
fn tree_matches_model_after_every_txn() {
    for seed in 0..30 {
        let (mut tree, mut model) = (DataTree::new(), Model::new());
        let mut leader = TxnGenerator {
            prng: Prng::new(seed),
            zxid: 0,
        };
        for _ in 0..300 {
            let record = leader.next(&model);
            let mut collector = EventCollector(vec![], record.header.zxid);
            let applied = tree.apply(&record, &mut collector);
            let err = model.apply(&record.header, record.header.kind, &record.txn);
            assert_eq!(applied.err, err, "seed {seed}: {record:?}");
            let events = std::mem::take(&mut model.events);
            let mut all = (collector.0, events);
            if matches!(record.txn, Txn::CloseSession(_)) {
                // The deletion order of unlisted ephemerals is unspecified.
                all.0.sort_by_key(|event| format!("{event:?}"));
                all.1.sort_by_key(|event| format!("{event:?}"));
            }
            assert_eq!(all.0, all.1, "seed {seed}: {record:?}");
            assert_matches(&tree, &model);
        }
    }
}

/// Transactions for missing or already existing znodes must not panic, and the tree must still
/// match the model.
#[test]
fn inapplicable_txns_match_the_model() {
    for seed in 0..30 {
        let (mut tree, mut model) = (DataTree::new(), Model::new());
        // The generator follows a separate model, so most of its transactions do not fit this tree.
        let mut other_model = Model::new();
        let mut leader = TxnGenerator {
            prng: Prng::new(1000 + seed),
            zxid: 0,
        };
        for _ in 0..300 {
            let record = leader.next(&other_model);
            other_model.apply(&record.header, record.header.kind, &record.txn);
            if leader.prng.one_in(2) {
                continue;
            }
            let applied = tree.apply(&record, &mut ());
            let err = model.apply(&record.header, record.header.kind, &record.txn);
            assert_eq!(applied.err, err, "seed {seed}: {record:?}");
            assert_matches(&tree, &model);
        }
    }
}

fn load(body: &[u8], zxid: Zxid) -> DataTree {
    let mut loader = SnapshotLoader::new();
    let progress = loader.feed(body).unwrap();
    assert!(progress.done && progress.consumed == body.len());
    let mut tree = loader.finish().unwrap();
    tree.set_last_processed_zxid(zxid);
    tree
}

/// Transactions are applied while the snapshot is written. Replaying them over the snapshot must
/// give the live tree.
#[test]
fn replay_over_fuzzy_snapshot_gives_live_tree() {
    let mut fuzziest = 0;
    for seed in 0..80 {
        let (mut tree, mut model) = (DataTree::new(), Model::new());
        let mut leader = TxnGenerator {
            prng: Prng::new(2000 + seed),
            zxid: 0,
        };
        let mut history = vec![];
        let mut step = |tree: &mut DataTree, leader: &mut TxnGenerator| {
            let record = leader.next(&model);
            tree.apply(&record, &mut ());
            model.apply(&record.header, record.header.kind, &record.txn);
            history.push(record);
        };
        for _ in 0..leader.prng.below(300) {
            step(&mut tree, &mut leader);
        }
        let start = tree.last_processed_zxid();
        let mut body = vec![];
        let mut cursor = SnapshotCursor::new();
        while !cursor.next_chunk(&tree, &mut body, 1) {
            for _ in 0..leader.prng.below(8) {
                step(&mut tree, &mut leader);
            }
        }
        let after: Vec<_> = history.iter().filter(|r| r.header.zxid > start).collect();
        let mut restored = load(&body, start);
        for record in &after {
            restored.apply(record, &mut ());
        }
        eprintln!("seed {seed}: the fuzzy snapshot");
        assert_matches(&restored, &model);

        // The fuzziest snapshot that Apache can write: it contains the final state but is named
        // after the starting zxid. A closeSession without a path list cannot be replayed over it,
        // because the replay would spare a later znode at the same path that the session does not
        // own.
        let unlisted = Txn::CloseSession(CloseSessionTxn { paths: None });
        if after.iter().any(|record| record.txn == unlisted) {
            continue;
        }
        eprintln!("seed {seed}: the fuzziest snapshot");
        fuzziest += 1;
        let mut body = vec![];
        while !SnapshotCursor::new().next_chunk(&tree, &mut body, usize::MAX) {}
        let mut restored = load(&body, start);
        assert_matches(&restored, &model);
        for record in &after {
            restored.apply(record, &mut ());
        }
        assert_matches(&restored, &model);
    }
    assert!(
        fuzziest > 20,
        "only {fuzziest} seeds without unlisted closes"
    );
}

/// Dropping a cursor in the middle of a snapshot leaves the tree consistent.
#[test]
fn tree_matches_model_after_abandoned_snapshots() {
    let mut tree = DataTree::new();
    let mut leader = TxnGenerator {
        prng: Prng::new(5),
        zxid: 0,
    };
    let mut model = Model::new();
    for round in 0..40 {
        let mut cursor = SnapshotCursor::new();
        cursor.next_chunk(&tree, &mut vec![], 3);
        for _ in 0..20 {
            let record = leader.next(&model);
            tree.apply(&record, &mut ());
            model.apply(&record.header, record.header.kind, &record.txn);
        }
        if round % 2 == 0 {
            drop(cursor);
            assert_matches(&tree, &model);
        }
    }
    assert_matches(&tree, &model);
}

#[test]
fn corrupt_snapshot_bodies_never_panic() {
    let (mut tree, mut model) = (DataTree::new(), Model::new());
    let mut leader = TxnGenerator {
        prng: Prng::new(77),
        zxid: 0,
    };
    for _ in 0..300 {
        let record = leader.next(&model);
        tree.apply(&record, &mut ());
        model.apply(&record.header, record.header.kind, &record.txn);
    }
    let mut body = vec![];
    while !SnapshotCursor::new().next_chunk(&tree, &mut body, usize::MAX) {}
    let mut prng = Prng::new(78);
    for _ in 0..3000 {
        let mut bad = body.clone();
        for _ in 0..prng.between(1, 4) {
            let at = prng.below(bad.len() as u64) as usize;
            bad[at] = *prng.pick(&[0, 0xff, 0x7f, 0x80, 1, b'/', b'a']);
        }
        let chunk_len = prng.between(1, 5000) as usize;
        let mut loader = SnapshotLoader::new();
        let mut rejected = false;
        for piece in bad.chunks(chunk_len) {
            match loader.feed(piece) {
                Ok(progress) if progress.done => break,
                Ok(_) => {}
                Err(_) => {
                    rejected = true;
                    break;
                }
            }
        }
        if rejected {
            continue;
        }
        if let Ok(mut tree) = loader.finish() {
            for _ in 0..20 {
                tree.apply(&leader.next(&model), &mut ());
            }
        }
    }
    for len in 0..body.len() {
        let mut loader = SnapshotLoader::new();
        assert!(!loader.feed(&body[..len]).unwrap().done);
        assert!(loader.finish().is_err(), "truncated at {len}");
    }
}

#[test]
fn generated_records_round_trip() {
    let mut model = Model::new();
    let mut leader = TxnGenerator {
        prng: Prng::new(3),
        zxid: 0,
    };
    for _ in 0..500 {
        let record = leader.next(&model);
        assert_eq!(TxnRecord::from_slice(&record.to_vec()).unwrap(), record);
        model.apply(&record.header, record.header.kind, &record.txn);
    }
}

/// Applies every corrupted transaction that still decodes. The tree's digest and counters must stay
/// consistent.
#[test]
fn corrupt_txns_never_panic_and_keep_the_tree_consistent() {
    for seed in 0..20 {
        let mut prng = Prng::new(4000 + seed);
        let (mut tree, mut model) = (DataTree::new(), Model::new());
        let mut leader = TxnGenerator {
            prng: Prng::new(5000 + seed),
            zxid: 0,
        };
        let mut applied = 0;
        for _ in 0..600 {
            let record = leader.next(&model);
            model.apply(&record.header, record.header.kind, &record.txn);
            let mut bytes = record.to_vec();
            if prng.one_in(2) {
                let at = prng.between(20, bytes.len() as u64 - 1) as usize;
                bytes[at] = *prng.pick(&[0, 1, 2, 7, b'/', b'a', 0x7f, 0x80, 0xff]);
            }
            if let Ok(record) = TxnRecord::from_bytes(&bytes.into()) {
                tree.apply(&record, &mut ());
                applied += 1;
            }
        }
        assert!(
            applied > 300,
            "seed {seed}: only {applied} transactions decoded"
        );
        let nodes = model_nodes(&tree);
        let sum = nodes.iter().fold(0, |sum: i64, (path, node)| {
            sum.wrapping_add(digest::node_digest(path, node.data.as_deref(), &node.stat))
        });
        assert_eq!(tree.digest(), sum, "seed {seed}");
        let mut body = vec![];
        tree.set_last_processed_zxid(Zxid(i64::MAX));
        while !SnapshotCursor::new().next_chunk(&tree, &mut body, usize::MAX) {}
        let restored = load(&body, tree.last_processed_zxid());
        assert_same(&model_nodes(&restored), &nodes);
        assert_eq!(restored.digest(), sum, "seed {seed}");
        assert_eq!(restored.ephemerals_count(), tree.ephemerals_count());
        assert_eq!(
            restored.approximate_data_size(),
            tree.approximate_data_size()
        );
    }
}
