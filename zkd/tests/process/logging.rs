//! Tests the server log: correct levels, no lines for well-behaved connections, and valid JSON.
//! Also tests closed standard streams and readers that exit or stall.

use std::fs::File;
use std::io::{BufRead, BufReader};
use std::thread;

use nix::sys::stat::Mode;
use zkd::event::PeerEvent;
use zkd::jute::Record;
use zkd::record::opcode::OpCode;
use zkd::record::proto::MultiHeader;

use crate::client::create_body;
use crate::harness::{Ensemble, Node, retry};

#[test]
fn normal_run_logs_few_lines_and_no_warnings() {
    let log = retry(|| {
        // A busy disk must not add a warning about a slow fsync.
        let mut node =
            Node::standalone("autopurge.purgeInterval=24\nfsync.warningthresholdms=60000");
        node.start();
        for n in 0..20 {
            let mut client = node.connect();
            assert_eq!(client.create(&format!("/n{n}"), b"").err, 0);
        }
        assert_eq!(node.four_letter("ruok"), "imok");
        assert_eq!(node.stop(), Some(0));
        Some(node.log()).filter(|log| !log.contains("this process was stalled"))
    });
    // A build with planted bugs warns about them at startup.
    let warnings = usize::from(cfg!(feature = "planted"));
    assert_eq!(log.matches("WARN").count(), warnings, "{log}");
    assert!(!log.contains("ERROR"), "{log}");
    assert!(
        log.lines().count() < 12 + warnings,
        "well-behaved connections must not be logged:\n{log}"
    );
    let mut lines: Vec<&str> = log
        .lines()
        .filter_map(|line| line.split_once("zkd").map(|(_, rest)| rest))
        .collect();
    let all = lines.len();
    lines.sort_unstable();
    lines.dedup();
    assert_eq!(lines.len(), all, "duplicate log lines:\n{log}");
    assert!(
        !log.contains('{') && !log.contains("event="),
        "log lines must not contain Debug output:\n{log}"
    );
}

#[test]
fn election_is_logged_without_debug_output_or_errors() {
    let ensemble = Ensemble::start(3, "autopurge.purgeInterval=24");
    for node in &ensemble.nodes {
        let log = node.log();
        assert!(!log.contains('{') && !log.contains("event="), "{log}");
        assert!(!log.contains("ERROR"), "{log}");
    }
}

#[test]
fn json_log_lines_have_required_fields() {
    let mut node = Node::standalone("bogus.key=1");
    node.args = ["--log-format", "json", "--log", "debug"]
        .map(str::to_owned)
        .into();
    node.start();
    let mut client = node.connect();
    assert_eq!(client.create("/a", b"").err, 0);
    assert_eq!(node.stop(), Some(0));
    let log = node.log();
    assert!(log.lines().count() > 4, "{log}");
    for line in log.lines() {
        let value: serde_json::Value =
            serde_json::from_str(line).unwrap_or_else(|error| panic!("{line}: {error}"));
        for key in ["timestamp", "level", "message"] {
            assert!(
                value.get(key).is_some_and(serde_json::Value::is_string),
                "{key}: {line}"
            );
        }
    }
}

/// With `--log-format json`, a startup failure is logged as JSON too.
#[test]
fn startup_errors_are_logged_as_json() {
    let mut node = Node::standalone("");
    node.args = ["--log-format", "json"].map(str::to_owned).into();
    let _taken = std::net::TcpListener::bind(node.address.client()).unwrap();
    let (code, log) = node.run_to_exit();
    assert_eq!(code, Some(14));
    for line in log.lines() {
        assert!(
            serde_json::from_str::<serde_json::Value>(line).is_ok(),
            "{line}"
        );
    }
    assert!(log.contains("client port"), "{log}");
}

#[test]
fn serves_with_closed_standard_streams() {
    for redirections in ["<&- >&- 2>&-", "2>/dev/full", "2>/dev/null"] {
        let mut node = Node::standalone("");
        node.spawn_redirected(redirections);
        node.await_serving();
        assert_eq!(node.connect().create("/a", b"").err, 0);
        node.signal(nix::sys::signal::Signal::SIGTERM);
        let code = node.await_event(|event| match event {
            PeerEvent::Stopping { code, .. } => Some(*code),
            _ => None,
        });
        assert_eq!(code, 0, "{redirections}");
    }
}

/// If the reader of the event feed exits (for example, a killed lab), the server logs one warning
/// and keeps serving.
#[test]
fn keeps_serving_after_event_feed_reader_exits() {
    let mut ensemble = Ensemble::start(3, "");
    let leader = ensemble.leader();
    let survivor = (leader + 1) % 3;
    let other = (leader + 2) % 3;
    ensemble.nodes[survivor].close_feed();
    ensemble.nodes[leader].kill();
    ensemble.nodes[other].await_serving();
    ensemble.nodes[survivor].await_log("failed to write to the event feed");
    assert_eq!(ensemble.nodes[other].connect().create("/a", b"").err, 0);
    assert_eq!(ensemble.nodes[survivor].stop(), Some(0));
    assert_eq!(
        ensemble.nodes[survivor].log().matches("event feed").count(),
        1
    );
}

#[test]
fn a_stalled_reader_loses_no_audit_line() {
    const WRITES: usize = 100;
    let mut node = Node::standalone("audit.enable=true");
    let fifo = node.config_file().with_file_name("stderr");
    nix::unistd::mkfifo(&fifo, Mode::S_IRWXU).unwrap();
    node.spawn_redirected(&format!("2>'{}'", fifo.display()));
    let stderr = BufReader::new(File::open(&fifo).unwrap());
    node.await_serving();
    let mut client = node.connect();
    let reader = thread::spawn(move || {
        // The stall is the fault under test: the lines below are three times what a pipe holds.
        thread::sleep(std::time::Duration::from_secs(1));
        let lines = stderr.lines().map(Result::unwrap);
        lines.filter(|line| line.contains("znode=/n")).count()
    });
    for n in 0..WRITES {
        let body = create_body(&format!("/n{n:02000}"), b"", 0);
        client.send(OpCode::Create, &body).unwrap();
    }
    for _ in 0..WRITES {
        assert_eq!(client.receive().unwrap().err, 0);
    }
    node.signal(nix::sys::signal::Signal::SIGTERM);
    assert_eq!(reader.join().unwrap(), WRITES);
}

#[test]
fn every_audit_line_of_a_multi_precedes_its_response() {
    let mut node = Node::standalone("audit.enable=true");
    let log = node.config_file().with_file_name("stderr");
    node.spawn_redirected(&format!("2>'{}'", log.display()));
    node.await_serving();
    let mut client = node.connect();

    // The lines fill less and more than one write, and some are longer than one.
    for (count, digits) in [(1, 1), (2, 1), (200, 1), (3, 5000)] {
        let prefix = format!("/m{count}-");
        let paths = Vec::from_iter((0..count).map(|n| format!("{prefix}{n:0digits$}")));
        let header = MultiHeader {
            kind: OpCode::Create.code(),
            done: false,
            err: -1,
        };
        let creates = paths
            .iter()
            .map(|path| [header.to_vec(), create_body(path, b"", 0)]);
        let mut body = Vec::from_iter(creates.flatten().flatten());
        body.extend(MultiHeader::END.to_vec());
        client.send(OpCode::Multi, &body).unwrap();
        assert_eq!(client.receive().unwrap().err, 0);

        let text = std::fs::read_to_string(&log).unwrap();
        let fields = text
            .split('\t')
            .filter_map(|field| field.strip_prefix("znode="));
        let logged = Vec::from_iter(fields.filter(|path| path.starts_with(&prefix)));
        assert_eq!(logged, paths);
    }
}
