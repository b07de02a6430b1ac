//! Tests `zkd top`, `zkd end-session`, the slow-request log and the metrics by namespace against
//! real servers.

use std::process::Command;

use nix::sys::signal::Signal;
use serde_json::Value;
use zkd::jute::Writer;
use zkd::record::opcode::OpCode;

use crate::admin::enable_admin;
use crate::client::{Client, create_body, read_to_close};
use crate::harness::{ADMIN_PORT, Address, Ensemble, Node, until_uninterrupted};

const SHORT_SESSION_MS: i32 = 2000;
/// Settings that allow sessions of [`SHORT_SESSION_MS`].
const SHORT_SESSIONS: &str = "tickTime=1000\naudit.enable=true\n";

/// Waits for the end of a session. Returns false if it timed out before the command arrived.
fn is_ended_by_command(leader: &mut Node, session: &str) -> bool {
    let line = leader.await_log(&format!("Expiring session {session},"));
    line.contains("which end_session")
}

/// Runs `zkd` and returns its exit code, stdout and stderr.
fn zkd(args: &[&str]) -> (Option<i32>, String, String) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_zkd"));
    let out = command.args(args).output().unwrap();
    let text = |bytes| String::from_utf8(bytes).unwrap();
    (out.status.code(), text(out.stdout), text(out.stderr))
}

fn top_json(args: &[&str]) -> (Option<i32>, Value) {
    let (code, stdout, _) = zkd(&[&["top", "--json", "--timeout", "30s"], args].concat());
    (code, serde_json::from_str(&stdout).unwrap())
}

/// Watches a missing znode. Unlike a rate, a watch stays in the report however slow the test runs.
fn watch(client: &mut Client, path: &str) {
    let mut body = Vec::new();
    Writer::new(&mut body).string(path);
    body.push(1);
    client.call(OpCode::Exists, &body).unwrap();
}

#[test]
fn top_works_without_configuration_and_escapes_paths() {
    let mut node = Node::standalone("");
    node.start();
    let (_idle, mut busy) = (node.connect(), node.connect());
    for number in 0..100 {
        watch(&mut busy, &format!("/\u{1b}[2J/{number}"));
    }
    let address = node.address.client();
    let (code, report) = top_json(&[&address, "--sort", "watches"]);
    let session = &report["sessions"]["rows"][0];
    assert_eq!(
        (code, &session["name"]),
        (Some(0), &busy.session.to_string().into())
    );
    assert_eq!(
        session["client"],
        busy.stream.local_addr().unwrap().to_string()
    );
    assert_eq!(session["watches"], 100.0);
    assert_eq!(report["paths"]["rows"][0]["name"], r"/\u{1b}[2J/*");
    let (code, text, _) = zkd(&["top", node.config_file().to_str().unwrap(), "-s", "watches"]);
    assert_eq!(code, Some(0));
    assert!(
        text.contains("\nPATH ") && !text.contains('\u{1b}'),
        "{text}"
    );
    let (code, twice) = top_json(&[&address, &address]);
    assert_eq!((code, &twice["total"]["watches"]), (Some(1), &100.0.into()));
    let other = Address::new();
    let (code, _, errors) = zkd(&["top", &other.client()]);
    assert_eq!(code, Some(4));
    assert!(errors.contains("admin.enableServer=true"), "{errors}");
}

#[test]
fn the_admin_server_requires_a_super_user() {
    let mut node = Node::standalone("admin.enableLocalSocket=false\n");
    enable_admin(&node, "");
    node.start();
    let (address, url) = (
        node.address.client(),
        format!("http://{}:{ADMIN_PORT}", node.address.host),
    );
    assert_eq!(top_json(&[&address]).0, Some(4));
    assert_eq!(top_json(&[&url]).0, Some(1));
    let mut client = node.connect();
    let session = client.session.to_string();
    for command in [&["top", &url][..], &["end-session", &session, &url]] {
        let (code, stdout, errors) = zkd(command);
        assert_eq!((code, stdout.as_str()), (Some(1), ""));
        assert!(errors.contains("requires a super user"), "{errors}");
    }
    client.sync("/");
    assert_eq!(
        top_json(&[&url, "--authorization", "digest super:test"]).0,
        Some(0)
    );
}

#[test]
fn ending_a_session_over_http_requires_a_super_user() {
    let mut node = Node::standalone(SHORT_SESSIONS);
    enable_admin(&node, "");
    node.start();
    let url = format!("http://{}:{ADMIN_PORT}", node.address.host);
    let (code, _, errors) = zkd(&["end-session", "0x77", &url]);
    assert!(
        code == Some(1) && errors.contains("--authorization"),
        "{errors}"
    );
    let as_super = ["--authorization", "digest super:test"];
    let (_, _, errors) = zkd(&[&["end-session", "0x77", &url][..], &as_super].concat());
    assert!(errors.contains("does not exist"), "{errors}");
}

#[test]
fn only_a_confirmed_leader_proves_that_a_session_does_not_exist() {
    let mut ensemble = Ensemble::start(3, "tickTime=2000\n");
    let leader = ensemble.leader();
    let (follower, other) = ((leader + 1) % 3, (leader + 2) % 3);
    let end_at = |node: &Node, session: &'static str| {
        let address = node.address.client();
        std::thread::spawn(move || zkd(&["end-session", session, &address]).2)
    };
    for member in [leader, follower] {
        let errors = end_at(&ensemble.nodes[member], "0x77").join().unwrap();
        assert!(errors.contains("does not exist"), "{errors}");
    }
    ensemble.nodes[other].kill();
    ensemble.nodes[leader].signal(Signal::SIGSTOP);
    let command = end_at(&ensemble.nodes[follower], "0x88");
    ensemble.nodes[follower].await_log("requests the end of session 0x88");
    ensemble.nodes[follower].kill();
    let errors = command.join().unwrap();
    ensemble.nodes[leader].kill();
    assert!(errors.contains("repeat the command"), "{errors}");
}

#[test]
fn top_counts_four_letter_words_and_limits_the_depth_of_prefixes() {
    let mut node = Node::standalone("");
    node.start();
    let address = node.address.client();
    // A rate covers at least 2 s, which a slow host can miss.
    let is_counted = (0..10).any(|_| {
        node.four_letter("srvr");
        top_json(&[&address]).1["total"]["sent_bytes_per_s"].as_f64() > Some(0.0)
    });
    assert!(is_counted);
    let mut client = node.connect();
    for number in 0..100 {
        watch(&mut client, &format!("{}/{number}", "/a".repeat(100)));
    }
    let (_, report) = top_json(&[&address, "--sort", "watches"]);
    assert_eq!(report["paths"]["rows"][0]["name"], "/a".repeat(16) + "/*");
}

#[test]
fn top_sums_the_ensemble_and_names_a_missing_member() {
    let mut ensemble = Ensemble::start(3, "");
    let mut clients: Vec<Client> = ensemble.nodes.iter().map(Node::connect).collect();
    clients
        .iter_mut()
        .for_each(|client| watch(client, "/shared"));
    let first = ensemble.nodes[0].address.client();
    let args = [&first, "-e", "-s", "watches"];
    let (code, report) = top_json(&args);
    let path = &report["paths"]["rows"][0];
    assert_eq!((code, &path["watches"]), (Some(0), &3.0.into()), "{report}");
    assert_eq!(path["servers"], serde_json::json!([1, 2, 3]));
    ensemble.nodes[2].kill();
    let (code, report) = top_json(&args);
    assert_eq!(code, Some(1));
    assert!(report["servers"][2]["error"].is_string(), "{report}");
}

#[test]
fn a_follower_ends_the_session_of_another_followers_client() {
    let mut ensemble = Ensemble::start(3, SHORT_SESSIONS);
    let leader = ensemble.leader();
    let (own, other) = ((leader + 1) % 3, (leader + 2) % 3);
    let member = ensemble.nodes[other].address.client();
    let (session, (code, stdout, errors)) = until_uninterrupted(|| {
        let mut holder =
            Client::connect_with(&ensemble.nodes[own].address.client(), SHORT_SESSION_MS).ok()?;
        let created = holder.call(OpCode::Create, &create_body("/lock", b"", 1));
        created.ok().filter(|response| response.err == 0)?;
        let session = holder.session.to_string();
        let result = std::thread::scope(|scope| {
            scope.spawn(|| {
                while holder
                    .call(OpCode::Sync, zkd_state::pipeline::SYNC_ROOT)
                    .is_ok()
                {}
            });
            zkd(&["end-session", &session, &member])
        });
        is_ended_by_command(&mut ensemble.nodes[leader], &session).then_some((session, result))
    });
    assert_eq!(
        (code, stdout),
        (Some(0), format!("session {session} has ended\n")),
        "{errors}"
    );
    assert_eq!(ensemble.nodes[other].connect().get("/lock"), None);
    // The lease ends the connection, before the transaction that deletes the lock would.
    ensemble.nodes[own].await_log("its session lease ended");
    ensemble.nodes[other].await_log("operation=endSession\tresult=success");
    let (code, _, errors) = zkd(&["end-session", &session, &member]);
    assert!(
        code == Some(1) && errors.contains("does not exist"),
        "{errors}"
    );
}

#[test]
fn a_standalone_server_disconnects_the_client_and_rejects_its_reconnect() {
    let mut node = Node::standalone(SHORT_SESSIONS);
    node.start();
    let address = node.address.client();
    let (mut resumed, code) = until_uninterrupted(|| {
        let mut holder = Client::connect_with(&address, SHORT_SESSION_MS).ok()?;
        let session = holder.session.to_string();
        let result = std::thread::scope(|scope| {
            let command = scope.spawn(|| zkd(&["end-session", &session, &address]));
            while holder
                .call(OpCode::Sync, zkd_state::pipeline::SYNC_ROOT)
                .is_ok()
            {}
            let resumed = Client::reattach(&address, &holder).unwrap();
            (resumed, command.join().unwrap().0)
        });
        is_ended_by_command(&mut node, &session).then_some(result)
    });
    assert_eq!(resumed.timeout_ms, 0, "the session is reported as expired");
    read_to_close(&mut resumed.stream);
    assert_eq!(code, Some(0));
}

#[test]
fn logs_a_slow_read_that_was_not_queued() {
    let mut node = Node::standalone("slowRequestThresholdMs=1\n");
    node.start();
    let mut client = node.connect();
    client.create("/large", &vec![0; 1_000_000]);
    for _ in 0..1000 {
        if node.log().contains("operation=getData") {
            break;
        }
        // Only the first read of each version has to encode it.
        client.set("/large", &vec![0; 1_000_000]);
        assert!(client.get("/large").is_some());
        // The event loop writes the log, and reads do not wake it.
        client.set("/", b"");
    }
    let line = node.await_log("operation=getData");
    assert!(line.contains("path=\"/large\""), "{line}");
    assert!(!line.contains("queue_ms"), "{line}");
}

#[test]
fn logs_a_slow_write_with_its_phases() {
    let mut node = Node::standalone("slowRequestThresholdMs=1\n");
    node.start();
    let mut client = node.connect();
    client.create("/slow", b"");
    let data = vec![0; 500_000];
    for _ in 0..1000 {
        if node.log().contains("operation=setData") {
            break;
        }
        client.set("/slow", &data);
    }
    let line = node.await_log("operation=setData");
    let session = format!("session={}", client.session);
    for part in [
        "slow request",
        &session,
        "queue_ms=",
        "fsync_ms=",
        "path=\"/slow\"",
    ] {
        assert!(line.contains(part), "{part}: {line}");
    }
}

#[test]
fn counts_reads_and_writes_by_namespace_with_a_bounded_number_of_labels() {
    let mut node = Node::standalone("namespaceMetricsMax=2\n");
    node.start();
    let mut client = node.connect();
    for path in ["/a", "/a/child", "/b", "/c", "/d"] {
        assert_eq!(client.create(path, b"data").err, 0);
    }
    client.get("/a");
    client.get("/a/missing");
    client.children("/a");
    for (name, value) in [
        ("cnt_a_write_per_namespace", Some("2")),
        ("sum_a_write_per_namespace", Some("18")),
        ("cnt_a_read_per_namespace", Some("2")),
        // As in Apache: the path, the data or the children's names, and 68 bytes of Stat.
        ("min_a_read_per_namespace", Some("74")),
        ("max_a_read_per_namespace", Some("75")),
        ("cnt_c_write_per_namespace", None),
        ("cnt___other___write_per_namespace", Some("2")),
    ] {
        assert_eq!(node.metric(name).as_deref(), value, "{name}");
    }
}

#[test]
fn different_namespaces_never_share_a_metric() {
    let mut node = Node::standalone("");
    node.start();
    let labels = [
        ("a b", "a__x20__b"),
        ("a__x20__b", "a__x5f____x5f__x20__x5f____x5f__b"),
        ("a_x20_b", "a_x20_b"),
        ("__x20 ", "__x5f____x5f__x20__x20__"),
        (" x20__", "__x20__x20__x5f____x5f__"),
        ("Ä-1.b__xyz_x86_64", "Ä-1.b__xyz_x86_64"),
        ("__other__", "__x2f____x5f____x5f__other__x5f____x5f__"),
    ];

    let mut client = node.connect();
    for (name, _) in labels {
        assert_eq!(client.create(&format!("/{name}"), b"").err, 0);
    }

    for (name, label) in labels {
        let count = node.metric(&format!("cnt_{label}_write_per_namespace"));
        assert_eq!(count.as_deref(), Some("1"), "{name}");
    }
    assert_eq!(node.metric("cnt___other___write_per_namespace"), None);
}
