//! Restricts the root of a new database to the users in Bitnami's `ZOO_SERVER_USERS`.
//!
//! While the root is unchanged, a server submits the `setACL` requests of a session of its own
//! before those of its clients. The leader keeps that order, so no client can write first. Without
//! a client, nothing is written: servers that start on empty volumes must remain unused, so that
//! they still accept the data of another member.

use zkd_config::{Config, JaasRole};
use zkd_proto::ids::{Xid, Zxid};
use zkd_proto::jute::Record;
use zkd_proto::log;
use zkd_proto::record::data::{Acl, Id, perms};
use zkd_proto::record::opcode::OpCode;
use zkd_proto::record::proto::SetAclRequest;
use zkd_state::auth::Ids;
use zkd_state::pipeline::{Origin, Request, ZkServer};
use zkd_state::tree::DataTree;

/// The znodes that Bitnami's image restricts. The root is last, so that the next leader completes
/// an interrupted attempt.
const PATHS: [&str; 3] = ["/zookeeper/quota", "/zookeeper", "/"];

/// Returns the requests that must precede those of this server's clients.
#[inline]
pub(super) fn due_requests(server: &ZkServer) -> Vec<Request> {
    match server.options().auth.root_users.is_empty() || !is_root_new(&server.tree().read()) {
        true => Vec::new(),
        false => restricting_requests(server),
    }
}

/// Warns if the root is open and stays so, because the database was used without authentication.
pub(super) fn warn_if_open(server: &ZkServer) {
    let users = &server.options().auth.root_users;
    if users.is_empty() || is_root_new(&server.tree().read()) {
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

/// Describes why none of the users who get access to a new root can authenticate.
pub(crate) fn describe_lockout(config: &Config) -> Option<String> {
    let auth = &config.auth;
    let section = &auth.sasl_section;
    // Only the KDC knows the users of Kerberos.
    if auth.root_users.is_empty() || auth.jaas.kerberos(section).is_some() {
        return None;
    }

    let defined = auth.jaas.users(section);
    let is_defined = |user: &String| {
        defined.contains_key(user) || user == "super" && auth.sasl_super_password.is_some()
    };
    let cause = match auth.section_problem(section, JaasRole::Accepts) {
        Some(problem) => problem,
        None if auth.root_users.iter().any(is_defined) => return None,
        None => format!(
            "section {section} of {} has none of them; add them there, or list its users in the \
             variable",
            auth.jaas.file
        ),
    };
    Some(format!(
        "ZOO_SERVER_USERS: with ZOO_ENABLE_AUTH, only these users get access to the root of a new \
         database, but they cannot authenticate: {cause}"
    ))
}

/// Returns true if no client has changed the root, its ACL or its children.
pub(crate) fn is_root_new(tree: &DataTree) -> bool {
    let stat = tree.node("/").map(|root| root.stat());
    stat.is_some_and(|it| it.aversion == 0 && it.mzxid.max(it.pzxid) <= Zxid::ZERO)
}

#[cold]
fn restricting_requests(server: &ZkServer) -> Vec<Request> {
    let options = server.options();
    let session = server.allocate_session();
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
