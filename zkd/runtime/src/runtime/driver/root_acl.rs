//! Restricts the root of a new database to the users in Bitnami's `ZOO_SERVER_USERS`.
//!
//! While the root is unchanged, a server submits the `setACL` requests of a session of its own
//! before those of its clients. The leader keeps that order, so no client can write first. Without
//! a client, nothing is written: servers that start on empty volumes must remain unused, so that
//! they still accept the data of another member.

use zkd_proto::log;

use crate::auth::Ids;
use crate::ids::{Xid, Zxid};
use crate::jute::Record;
use crate::pipeline::{Origin, Request, ZkServer};
use crate::record::data::{Acl, Id, perms};
use crate::record::opcode::OpCode;
use crate::record::proto::SetAclRequest;

/// The znodes that Bitnami's image restricts. The root is last, so that the next leader completes
/// an interrupted attempt.
const PATHS: [&str; 3] = ["/zookeeper/quota", "/zookeeper", "/"];

/// Returns the requests that must precede those of this server's clients.
#[inline]
pub(super) fn due_requests(server: &ZkServer) -> Vec<Request> {
    match server.options().auth.root_users.is_empty() || !is_root_new(server) {
        true => Vec::new(),
        false => restricting_requests(server),
    }
}

/// Warns if the root is open and stays so, because the database was used without authentication.
pub(super) fn warn_if_open(server: &ZkServer) {
    let users = &server.options().auth.root_users;
    if users.is_empty() || is_root_new(server) {
        return;
    }
    let is_open = |acl: &Acl| *acl == Acl::world(acl.perms) && acl.perms != perms::READ;
    let tree = server.tree().read();
    if tree
        .node("/")
        .is_some_and(|it| it.acl().iter().any(is_open))
    {
        let acl = Vec::from_iter(users.iter().map(|user| format!("sasl:{user}:cdrwa")));
        log::warn!(
            "ZOO_ENABLE_AUTH: anonymous clients can write to /, because only a new database is \
             restricted to ZOO_SERVER_USERS; run `zkCli.sh setAcl / {}`",
            acl.join(",")
        );
    }
}

fn is_root_new(server: &ZkServer) -> bool {
    let stat = server.tree().read().node("/").map(|root| root.stat());
    stat.is_some_and(|it| it.aversion == 0 && it.mzxid.max(it.pzxid) <= Zxid::ZERO)
}

#[cold]
fn restricting_requests(server: &ZkServer) -> Vec<Request> {
    let (options, session) = (server.options(), server.allocate_session());
    let acl = options.auth.root_users.iter().map(|user| Acl {
        perms: perms::ALL,
        id: Id::new("sasl", user),
    });
    let timeout = options.max_session_timeout_ms.to_be_bytes().to_vec();
    let mut steps = vec![(OpCode::CreateSession, timeout)];
    steps.extend(PATHS.map(|path| {
        let request = SetAclRequest {
            path: path.to_owned(),
            acl: Some(acl.clone().collect()),
            // A repeated attempt fails, and cannot undo a user's later change.
            version: 0,
        };
        (OpCode::SetAcl, request.to_vec())
    }));
    steps.push((OpCode::CloseSession, Vec::new()));
    let requests = steps
        .into_iter()
        .zip(0..)
        .map(|((op, payload), cxid)| Request {
            session,
            cxid: Xid(cxid),
            op,
            payload: payload.into(),
            ids: Ids::from([]),
            origin: Origin::Server,
        });
    requests.collect()
}
