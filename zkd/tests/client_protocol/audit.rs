//! The audit log records a write whatever happens to its connection, its session or the leader.

use std::io::{self, Write};
use std::sync::{Arc, Mutex};

use zkd::event::ServerState;
use zkd::record::opcode::OpCode;
use zkd_state::pipeline::{Delivery, PrepOptions, Request, ServerOptions};

use crate::harness::*;
use crate::keeper::{self, CREATE_IF_NOT_EXISTS, REMOVE_RECURSIVE, TRY_REMOVE};

#[derive(Clone, Default)]
struct Buffer(Arc<Mutex<Vec<u8>>>);

impl Write for Buffer {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.lock().unwrap().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Runs `steps` on an audited server that holds back commits, and returns each audit line as
/// `operation znode result`.
fn audit_lines(steps: impl FnOnce(&mut TestServer, Client)) -> Vec<String> {
    let mut options = ServerOptions::default();
    options.auth.audit = Some("zookeeper".into());
    audit_lines_of(TestServer::with(options, PrepOptions::default()), steps)
}

/// Returns what `steps` writes to the server log and the audit log.
pub(crate) fn capture_log(steps: impl FnOnce()) -> String {
    // While only one dispatcher exists, `tracing` disables a message for all threads if a thread
    // without a subscriber reaches it first.
    let _second = tracing::Dispatch::new(tracing::subscriber::NoSubscriber::default());
    let buffer = Buffer::default();
    let writer = buffer.clone();
    let subscriber = tracing_subscriber::fmt().with_writer(move || writer.clone());
    tracing::subscriber::with_default(subscriber.with_ansi(false).finish(), steps);
    String::from_utf8(buffer.0.lock().unwrap().clone()).unwrap()
}

fn audit_lines_of(mut s: TestServer, steps: impl FnOnce(&mut TestServer, Client)) -> Vec<String> {
    let text = capture_log(|| {
        let client = s.connect();
        s.hold = true;
        steps(&mut s, client);
    });
    let summary = |line: &str| {
        let field = |name| line.split_once(name)?.1.split_whitespace().next();
        let fields = [field("operation=")?, field("znode=")?, field("result=")?];
        Some(fields.join(" "))
    };
    text.lines().filter_map(summary).collect()
}

fn send_create(s: &mut TestServer, client: Client, xid: i32, path: &str, flags: i32) {
    let request = frame(xid, OpCode::Create.code(), &create(path, b"", flags));
    s.send(client, &request);
}

#[test]
fn audits_writes_of_disconnected_client() {
    let lines = audit_lines(|s, client| {
        send_create(s, client, 1, "/a", 2);
        send_create(s, client, 2, "/missing/b", 0);
        s.disconnect(client);
        s.release();
    });
    let expected = ["create /a0000000000 success", "create /missing/b failure"];
    assert_eq!(lines, expected);
}

#[test]
fn audits_both_writes_when_new_connection_reuses_xid() {
    let lines = audit_lines(|s, client| {
        send_create(s, client, 1, "/missing/a", 0);
        let resumed = s.reconnect(client);
        send_create(s, resumed, 1, "/b", 0);
        s.release();
    });
    assert_eq!(lines, ["create /missing/a failure", "create /b success"]);
}

#[test]
fn a_failed_write_through_another_server_does_not_hide_a_change() {
    let lines = audit_lines(|s, client| {
        let elsewhere = create("/missing/a", b"", 0);
        s.inject(&request(s.session(client), 1, OpCode::Create, &elsewhere));
        let resumed = s.reconnect(client);
        send_create(s, resumed, 1, "/b", 0);
        s.release();
    });
    assert_eq!(lines, ["create /b success"]);
}

#[test]
fn writes_in_flight_when_the_leader_is_lost_are_recorded_once() {
    for uses_failover in [true, false] {
        let lines = audit_lines(|s, client| {
            let ops = ["/a", "/b"].map(|path| (OpCode::Create, create(path, b"", 0)));
            s.send(client, &frame(1, OpCode::Multi.code(), &multi(&ops)));
            if uses_failover {
                s.server.apply(&[Delivery::GapBegins], s.now).unwrap();
            } else {
                s.server.stop_serving(ServerState::Looking);
            }
            s.release();
        });
        assert_eq!(lines, ["create /a invoked", "create /b invoked"]);
    }
}

#[test]
fn audits_deletion_of_empty_container() {
    let lines = audit_lines(|s, client| {
        s.release();
        s.call(client, OpCode::CreateContainer, &create("/c", b"", 4));
        s.inject(&Request::reap_znode_request("/c"));
        s.release();
    });
    assert_eq!(lines, ["create /c success", "delete /c success"]);
}

#[test]
fn keeper_writes_are_recorded_by_their_effect() {
    let s = keeper::server(|options, _| options.auth.audit = Some("zookeeper".into()));
    let lines = audit_lines_of(s, |s, client| {
        s.release();
        for (code, record) in [
            (CREATE_IF_NOT_EXISTS, create("/a", b"", 0)),
            (CREATE_IF_NOT_EXISTS, create("/a", b"", 0)),
            (CREATE_IF_NOT_EXISTS, create("/a/b", b"", 0)),
            (CREATE_IF_NOT_EXISTS, create("/missing/b", b"", 0)),
            (TRY_REMOVE, path_version("/a", -1)),
            (REMOVE_RECURSIVE, path_version("/a", 1)),
            (REMOVE_RECURSIVE, path_version("/a", 2)),
        ] {
            s.send(client, &frame(1, code, &record));
        }
        s.hold = true;
        s.send(client, &frame(1, TRY_REMOVE, &path_version("/c", -1)));
        s.server.stop_serving(ServerState::Looking);
    });
    let expected = [
        "create /a success",
        "create /a/b success",
        "create /missing/b failure",
        "removeRecursive /a failure",
        "delete /a/b success",
        "delete /a success",
        "delete /c invoked",
    ];
    assert_eq!(lines, expected);
}

#[test]
fn a_lost_write_is_recorded_when_its_session_resumes_or_expires() {
    for resumes in [true, false] {
        let lines = audit_lines(|s, client| {
            send_create(s, client, 1, "/missing/a", 0);
            s.disconnect(client);
            s.uncommitted.clear();
            if resumes {
                s.reconnect(client);
            } else {
                s.advance(60_000);
            }
            s.release();
        });
        assert_eq!(lines, ["create /missing/a invoked"]);
    }
}

#[test]
fn a_write_takes_the_result_only_of_a_txn_with_its_xid_operation_and_path() {
    for (xid, op, record) in [
        (2, OpCode::Create, create("/ab", b"", 0)),
        (1, OpCode::Create, create("/b", b"", 0)),
        (1, OpCode::SetData, set_data("/a", b"", -1)),
    ] {
        let lines = audit_lines(|s, client| {
            s.release();
            s.create(client, "/a");
            s.hold = true;
            s.inject(&request(s.session(client), xid, op, &record));
            send_create(s, client, 1, "/a", 0);
            s.disconnect(client);
            s.release();
        });
        assert_eq!(lines, ["create /a success", "create /a failure"]);
    }
}
