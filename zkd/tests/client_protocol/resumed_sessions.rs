//! Tests what a connection can do to a session that it has resumed.

use zkd::ids::SessionId;
use zkd::record::data::{Acl, Id, perms};
use zkd::record::opcode::OpCode;
use zkd_state::auth::{digest_id, session_password};
use zkd_state::pipeline::CloseReason;

use crate::harness::*;

const EPHEMERAL: i32 = 1;

fn log_in(s: &mut TestServer, client: Client) {
    assert_eq!(
        s.err(client, OpCode::Auth, &auth("digest", Some(b"owner:pw"))),
        0
    );
}

/// Returns the client of a new session. It may do anything in `/open` and `/protected`, where
/// others may not delete.
fn connect_owner(s: &mut TestServer) -> Client {
    let owner = s.connect();
    log_in(s, owner);
    s.create(owner, "/open");
    let own = Acl {
        perms: perms::ALL,
        id: Id::new("digest", &digest_id("owner:pw")),
    };
    let acl = [own, Acl::world(perms::ALL & !perms::DELETE)];
    assert_eq!(
        s.err(
            owner,
            OpCode::Create,
            &create_acl("/protected", b"", Some(&acl), 0)
        ),
        0
    );
    owner
}

fn hold_lock(s: &mut TestServer, client: Client, parent: &str) {
    let body = create(&format!("{parent}/lock"), b"", EPHEMERAL);
    assert_eq!(s.err(client, OpCode::Create, &body), 0);
}

/// Resumes `session`, and returns the connection with its timeout.
fn resume(s: &mut TestServer, session: SessionId, timeout_ms: i32) -> (Client, i32) {
    let client = s.accept();
    let connect = Connect {
        session,
        timeout_ms,
        password: Some(session_password(session).to_vec()),
        ..Connect::default()
    };
    s.send(client, &connect_frame(&connect));
    (client, s.connect_response(client).timeout_ms)
}

fn ephemeral_count(s: &TestServer) -> usize {
    s.server.tree().read().ephemerals_count()
}

#[test]
fn a_resumed_session_closes_only_with_permission_to_delete_its_ephemerals() {
    for parents in [
        &[][..],
        &["/open"],
        &["/protected"],
        &["/open", "/protected"],
    ] {
        for is_owner in [false, true] {
            let mut s = TestServer::new();
            let owner = connect_owner(&mut s);
            for parent in parents {
                hold_lock(&mut s, owner, parent);
            }
            let session = s.session(owner);
            let (second, _) = resume(&mut s, session, 10_000);
            if is_owner {
                log_in(&mut s, second);
            }

            assert_eq!(s.err(second, OpCode::CloseSession, b""), 0);
            assert!(s.is_closed(second));
            let survives = !is_owner && parents.contains(&"/protected");
            let reason = survives.then_some(CloseReason::CloseNotPermitted(session));
            assert_eq!(s.cnxn(second).take_close_reason(), reason);
            assert_eq!(
                ephemeral_count(&s),
                if survives { parents.len() } else { 0 }
            );
            assert_eq!(resume(&mut s, session, 10_000).1 > 0, survives);

            s.advance(12_001);
            assert_eq!(ephemeral_count(&s), 0);
        }
    }
}

#[test]
fn the_first_connection_closes_its_session_without_that_permission() {
    let mut s = TestServer::new();
    connect_owner(&mut s);
    let client = s.connect();
    hold_lock(&mut s, client, "/protected");
    assert_eq!(s.err(client, OpCode::CloseSession, b""), 0);
    assert_eq!(ephemeral_count(&s), 0);
}

#[test]
fn an_uncommitted_ephemeral_protects_its_session() {
    let mut s = TestServer::new();
    let owner = connect_owner(&mut s);
    s.hold = true;
    s.send(
        owner,
        &frame(
            1,
            OpCode::Create.code(),
            &create("/protected/lock", b"", EPHEMERAL),
        ),
    );
    let second = s.reconnect(owner);
    // The leader confirms a reconnect before the earlier writes have committed.
    s.uncommitted.swap(0, 1);
    s.commit(1);
    s.connect_response(second);
    s.send(second, &frame(1, OpCode::CloseSession.code(), b""));
    s.release();

    assert_eq!(s.replies(second)[0].err, 0);
    assert_eq!(ephemeral_count(&s), 1);
}

#[test]
fn a_resume_does_not_change_the_timeout_of_protected_ephemerals() {
    for (parent, expected) in [
        ("/open", [6_000, 30_000, 29_999, 6_000]),
        ("/protected", [10_000; 4]),
    ] {
        let mut s = TestServer::new();
        let owner = connect_owner(&mut s);
        hold_lock(&mut s, owner, parent);
        let session = s.session(owner);

        let granted = [6_000, 30_000, 29_999, 6_000].map(|ms| resume(&mut s, session, ms).1);
        assert_eq!(granted, expected);
        assert_eq!(s.tracker.timeout_ms(session), Some(expected[3]));
    }
}
