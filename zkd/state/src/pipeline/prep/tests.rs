//! Tests of the state that [`Prep`] carries from one request to the next.

use zkd_proto::error::ErrorCode;
use zkd_proto::ids::{ConnId, SessionId, Xid, Zxid};
use zkd_proto::jute::Record;
use zkd_proto::record::data::{Acl, Id, perms};
use zkd_proto::record::opcode::OpCode;
use zkd_proto::record::proto::{CreateRequest, SetAclRequest, SetDataRequest};
use zkd_proto::record::txn::{CreateTxn, Txn, TxnHeader, TxnRecord};
use zkd_proto::time::Now;

use super::{Prep, PrepOptions, TOO_LONG, TXN_FIXED_BYTES_MAX};
use crate::auth;
use crate::pipeline::{Origin, Request};
use crate::session::SessionTracker;
use crate::tree::DataTree;

/// Leader with one session, whose transactions all stay outstanding.
struct TestLeader {
    prep: Prep,
    tree: DataTree,
    sessions: SessionTracker,
    zxid: Zxid,
}

impl TestLeader {
    fn new() -> Self {
        let mut leader = Self {
            prep: Prep::new(PrepOptions::default()),
            tree: DataTree::new(),
            sessions: SessionTracker::new(2000),
            zxid: Zxid::ZERO,
        };
        leader.prepare(OpCode::CreateSession, 10_000_i32.to_be_bytes().into());
        leader
    }

    fn prepare(&mut self, op: OpCode, payload: Vec<u8>) -> ErrorCode {
        let request = Request {
            session: SessionId(1),
            cxid: Xid(1),
            op,
            payload: payload.into(),
            ids: auth::initial_ids([127, 0, 0, 1].into()),
            origin: Origin::Local(ConnId(1)),
        };
        self.zxid = self.zxid.next().unwrap();
        let (prep, now) = (&mut self.prep, Now::default());
        let record = prep.prepare(&self.tree, &mut self.sessions, &request, self.zxid, now);
        match record.txn {
            Txn::Error(error) => ErrorCode::from_code(error.code).unwrap(),
            _ => ErrorCode::Ok,
        }
    }

    fn set_root_acl(&mut self, acl: Vec<Acl>) -> ErrorCode {
        let request = SetAclRequest {
            path: "/".to_owned(),
            acl: Some(acl),
            version: -1,
        };
        self.prepare(OpCode::SetAcl, request.to_vec())
    }
}

#[test]
fn an_outstanding_acl_change_applies_to_the_next_write() {
    let mut leader = TestLeader::new();
    let write = SetDataRequest {
        path: "/".to_owned(),
        data: None,
        version: -1,
    };
    for (granted, expected) in [
        (perms::ADMIN, ErrorCode::NoAuth),
        (perms::WRITE, ErrorCode::Ok),
    ] {
        assert_eq!(
            leader.set_root_acl(vec![Acl::world(granted)]),
            ErrorCode::Ok
        );
        assert_eq!(leader.prepare(OpCode::SetData, write.to_vec()), expected);
    }
}

#[test]
fn a_world_acl_must_fit_into_the_transaction() {
    let needed = TXN_FIXED_BYTES_MAX + "/".len() + Acl::world(perms::ADMIN).to_vec().len();
    for (txn_max, expected) in [(needed, ErrorCode::Ok), (needed - 1, TOO_LONG)] {
        let mut leader = TestLeader::new();
        leader.prep.options.txn_max = txn_max;
        assert_eq!(
            leader.set_root_acl(vec![Acl::world(perms::ADMIN)]),
            expected
        );
    }
}

#[test]
fn the_growth_allowance_is_renewed_only_below_the_soft_memory_limit() {
    let grow = |leader: &mut TestLeader, n: usize| {
        // The peer sets this before every request.
        leader.prep.set_over_memory_limit(true);
        let large = Acl {
            perms: perms::READ,
            id: Id::new("digest", &format!("{n}:{}", "x".repeat(100_000))),
        };
        leader.set_root_acl(vec![Acl::world(perms::ADMIN), large])
    };
    let mut leader = TestLeader::new();
    assert!((0..200).any(|n| grow(&mut leader, n) == ErrorCode::QuotaExceeded));
    leader.prep.set_over_memory_limit(false);
    assert_eq!(grow(&mut leader, 200), ErrorCode::Ok);
}

#[test]
fn an_ephemeral_sequential_create_fails_once_the_counter_is_exhausted() {
    let sequential = 2;
    let ephemeral = 1;
    for flags in [0, ephemeral, sequential, ephemeral | sequential] {
        let mut leader = TestLeader::new();
        let earlier = TxnRecord {
            header: TxnHeader {
                client_id: SessionId(1),
                cxid: Xid(1),
                zxid: Zxid::ZERO,
                time: 0,
                kind: OpCode::Create.code(),
            },
            txn: Txn::Create(CreateTxn {
                path: "/earlier".to_owned(),
                data: None,
                acl: None,
                ephemeral: false,
                parent_cversion: i32::MAX - 2,
            }),
            digest: None,
        };
        leader.tree.apply(&earlier, &mut ());
        assert!(leader.tree.sequence_warnings()[0].contains("\"/\" has 2 of"));

        let results = ["/a", "/b", "/c", "/d"].map(|path| {
            let create = CreateRequest {
                path: path.to_owned(),
                data: None,
                acl: Some(Acl::open()),
                flags,
            };
            leader.prepare(OpCode::Create, create.to_vec())
        });
        let is_lock = flags == ephemeral | sequential;
        let at_limit = if is_lock {
            ErrorCode::BadArguments
        } else {
            ErrorCode::Ok
        };
        assert_eq!(results, [ErrorCode::Ok, ErrorCode::Ok, at_limit, at_limit]);
    }
}
