//! Sessions that only their server knows.

use zkd::ids::{SessionId, Zxid};
use zkd::pipeline::{PrepOptions, ServerOptions};
use zkd::record::opcode::OpCode;

use crate::harness::*;

fn with_local_sessions() -> TestServer {
    let mut options = ServerOptions::default();
    (
        options.modes.local_sessions,
        options.modes.upgrades_sessions,
    ) = (true, true);
    let prep = PrepOptions {
        local_sessions: true,
        ..PrepOptions::default()
    };
    TestServer::with(options, prep)
}

#[test]
fn an_ephemeral_in_a_multi_upgrades_its_session() {
    let mut s = with_local_sessions();
    let c = s.connect();
    assert_eq!(s.zxid, Zxid::ZERO);
    let parts =
        [("/a", 0), ("/e", 1)].map(|(path, flags)| (OpCode::Create, create(path, b"", flags)));
    s.ask(c, OpCode::Multi, &multi(&parts));
    assert_eq!(s.stat(c, "/e").ephemeral_owner, s.session(c));
}

#[test]
fn a_session_that_the_leader_does_not_know_gets_no_ephemeral() {
    let mut s = with_local_sessions();
    for (path, flags) in [("/a", 0), ("/e", 1)] {
        s.order(&request(
            SessionId(9),
            1,
            OpCode::Create,
            &create(path, b"", flags),
        ));
        assert_eq!(s.server.tree().read().node(path).is_some(), flags == 0);
    }
}
