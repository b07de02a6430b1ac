//! Tests what the server log reports about clients, its rate limiting, and that logging never
//! blocks the server.

use std::fs::{self, File, OpenOptions};
use std::io::{BufRead, BufReader, ErrorKind, Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Instant;

use nix::fcntl::OFlag;
use nix::sys::signal::{Signal, kill};
use nix::sys::stat::Mode;
use nix::unistd::{Pid, mkfifo};
use zkd::event::PeerEvent;
use zkd::record::opcode::OpCode;

use crate::client::{create_body, dial, read_to_close};
use crate::harness::{Node, WAIT_TIMEOUT};

#[test]
fn expired_session_is_logged() {
    let mut node = Node::standalone("tickTime=100");
    node.start();
    let client = node.connect_short(2000);
    let line = format!(
        "Expiring session {}, timeout of {}ms exceeded",
        client.session, client.timeout_ms
    );
    drop(client);
    node.await_log(&line);
}

/// Imitates a load balancer that sends HTTP to the client port, or a client that keeps retrying.
#[test]
fn repeated_warning_is_logged_once_and_then_counted() {
    let mut node = Node::standalone("");
    node.start();
    for _ in 0..200 {
        let mut stream = dial(&node.address.client()).unwrap();
        stream.write_all(b"GET / HTTP/1.1\r\n\r\n").unwrap();
        read_to_close(&mut stream);
    }
    assert_eq!(node.stop(), Some(0));
    let log = node.log();
    let warnings: Vec<&str> = log
        .lines()
        .filter(|line| line.contains("an HTTP request"))
        .collect();
    assert_eq!(warnings.len(), 2, "{log}");
    assert!(
        warnings[1].contains("suppressed 199 similar messages in the last"),
        "{log}"
    );
}

/// Creates a FIFO, fills it, and returns a handle that keeps it open without reading.
fn full_pipe(path: &Path) -> File {
    mkfifo(path, Mode::S_IRWXU).unwrap();
    let mut options = OpenOptions::new();
    options
        .read(true)
        .write(true)
        .custom_flags(OFlag::O_NONBLOCK.bits());
    let mut pipe = options.open(path).unwrap();
    let full = loop {
        if let Err(error) = pipe.write_all(&[b'\n'; 4096]) {
            break error.kind();
        }
    };
    assert_eq!(full, ErrorKind::WouldBlock);
    pipe
}

#[test]
fn unread_event_feed_does_not_block_the_server() {
    let node = Node::standalone("");
    let feed = node.dir.path().join("feed");
    let _pipe = full_pipe(&feed);
    let mut server = Command::new(env!("CARGO_BIN_EXE_zkd"))
        .arg("serve")
        .arg(node.config_file())
        .arg("--events")
        .arg(&feed)
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let log = BufReader::new(server.stderr.take().unwrap()).lines();
    let mut log = log.map(|line| line.unwrap());
    assert!(log.any(|line| line.contains("dropping events")));
    assert!(log.any(|line| line.contains(": serving clients")));
    assert_eq!(node.connect().create("/a", b"").err, 0);
    let pid = Pid::from_raw(server.id().cast_signed());
    kill(pid, Signal::SIGTERM).unwrap();
    assert_eq!(server.wait().unwrap().code(), Some(0));
}

/// stderr is a full pipe whose reader has stalled.
#[test]
fn unread_stderr_does_not_block_the_server() {
    let mut node = Node::standalone("");
    let path = node.dir.path().join("log");
    let mut pipe = full_pipe(&path);
    node.spawn_redirected(&format!("2>'{}'", path.display()));
    node.await_serving();
    assert_eq!(node.connect().create("/a", b"").err, 0);
    // When reading resumes, the server log reports that lines were dropped.
    let mut log = String::new();
    let deadline = Instant::now() + WAIT_TIMEOUT;
    while !log.contains("dropped log lines") {
        assert!(Instant::now() < deadline, "{log}");
        let mut piece = [0; 4096];
        match pipe.read(&mut piece) {
            Ok(count) => log += &String::from_utf8_lossy(&piece[..count]),
            Err(error) if error.kind() == ErrorKind::WouldBlock => std::thread::yield_now(),
            Err(error) => panic!("{error}"),
        }
    }
    // Fills the pipe again before sending SIGTERM.
    while pipe.write_all(&[b'\n'; 4096]).is_ok() {}
    node.signal(Signal::SIGTERM);
    let code = node.await_event(|event| match event {
        PeerEvent::Stopping { code, .. } => Some(*code),
        _ => None,
    });
    assert_eq!(code, 0);
    assert_eq!(node.await_exit().code(), Some(0));
    fs::remove_file(&path).unwrap();
}

#[test]
fn audit_log_records_start_writes_and_stop() {
    let mut node = Node::standalone("audit.enable=true");
    node.start();
    let mut client = node.connect();
    for _ in 0..2 {
        client
            .call(OpCode::Create, &create_body("/e", b"", 1))
            .unwrap();
    }
    client.call(OpCode::CloseSession, b"").unwrap();
    assert_eq!(node.stop(), Some(0));
    let log = node.log();
    let entries = log.lines().filter_map(|line| {
        let operation = line.split_once("operation=")?.1.split_whitespace().next()?;
        Some((operation, line.contains("ERROR")))
    });
    assert_eq!(
        entries.collect::<Vec<_>>(),
        [
            ("serverStart", false),
            ("create", false),
            ("create", true),
            ("ephemeralZNodeDeletionOnSessionCloseOrExpire", false),
            ("serverStop", false)
        ]
    );
}
