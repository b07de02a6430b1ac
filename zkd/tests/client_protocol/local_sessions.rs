//! Tests local sessions, which exist only on the server that created them.

use zkd::ids::{SessionId, Zxid};
use zkd::record::opcode::OpCode;
use zkd_state::pipeline::{PrepOptions, ServerOptions};

use crate::harness::*;

fn with_local_sessions(upgrades: bool) -> TestServer {
    let mut options = ServerOptions::default();
    (
        options.modes.local_sessions,
        options.modes.upgrades_sessions,
    ) = (true, upgrades);
    let prep = PrepOptions {
        local_sessions: true,
        ..PrepOptions::default()
    };
    TestServer::with(options, prep)
}

#[test]
fn an_ephemeral_in_a_multi_upgrades_its_session() {
    let mut s = with_local_sessions(true);
    let c = s.connect();
    assert_eq!(s.zxid, Zxid::ZERO);
    let parts =
        [("/a", 0), ("/e", 1)].map(|(path, flags)| (OpCode::Create, create(path, b"", flags)));
    s.call(c, OpCode::Multi, &multi(&parts));
    assert_eq!(s.stat(c, "/e").ephemeral_owner, s.session(c));
    assert_eq!(s.server.local_sessions(), 0);
}

#[test]
fn a_session_that_the_leader_does_not_know_gets_no_ephemeral() {
    let mut s = with_local_sessions(true);
    for (path, flags) in [("/a", 0), ("/e", 1)] {
        s.inject(&request(
            SessionId(9),
            1,
            OpCode::Create,
            &create(path, b"", flags),
        ));
        assert_eq!(s.server.tree().read().node(path).is_some(), flags == 0);
    }
}

#[test]
fn local_session_without_upgrades_rejects_ephemerals() {
    let mut s = with_local_sessions(false);
    let c = s.connect();
    s.create(c, "/persistent");
    assert_eq!(s.err(c, OpCode::Create, &create("/e", b"", 1)), -120);
    let parts = [0, 1, 0].map(|flags| (OpCode::Create, create("/a", b"", flags)));
    let results = multi_results(&s.call(c, OpCode::Multi, &multi(&parts)).body);
    let errs: Vec<_> = results.iter().map(|(_, err, _)| *err).collect();
    assert_eq!(errs, [0, -120, -2]);
}

#[test]
fn a_local_session_outlives_its_connection_by_its_timeout() {
    let mut s = with_local_sessions(true);
    s.hold = true;
    let c = s.connect();
    assert!(
        s.uncommitted.is_empty(),
        "a local session needs no transaction"
    );
    s.release();
    s.disconnect(c);
    s.advance(10_000);
    let resumed = s.reconnect(c);
    assert_eq!(s.connect_response(resumed).session, s.session(c));
    s.advance(10_001);
    assert_eq!(
        s.server.local_sessions(),
        1,
        "the session is still connected"
    );
    s.disconnect(resumed);
    s.advance(0);
    assert_eq!(s.server.local_sessions(), 0);
}
