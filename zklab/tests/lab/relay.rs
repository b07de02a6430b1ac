//! Tests the client relay and its commands against real servers.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use serde_json::Value;
use zklab_net::probe::session::{Session, SessionError};
use zookeeper_client::{Acls, Client, CreateMode};

use crate::fixture::{LabFixture, expect_exit, wait_until};

const TIMEOUT: Duration = Duration::from_secs(20);

/// Starts a lab and returns it with the addresses that `env` prints.
fn up(options: &str) -> (LabFixture, Vec<SocketAddr>) {
    let lab = LabFixture::new();
    lab.expect(0, &format!("up {options}"));
    let env = lab.json("env");
    let hosts = env["ZK_HOSTS"].as_str().unwrap().split(',');
    (lab, hosts.map(|host| host.parse().unwrap()).collect())
}

async fn open(address: SocketAddr) -> Session {
    Session::open(address, TIMEOUT, None, TIMEOUT)
        .await
        .unwrap()
}

async fn resume(address: SocketAddr, old: &Session) -> Result<Session, SessionError> {
    Session::open(address, TIMEOUT, Some(&old.session_state()), TIMEOUT).await
}

fn is_lost<T>(result: &Result<T, SessionError>) -> bool {
    matches!(result, Err(SessionError::Broken(_)))
}

#[tokio::test]
async fn dropped_request_is_not_applied_and_dropped_response_is() {
    let (lab, hosts) = up("--nodes 1 --relay");
    lab.expect(0, "drop-response create /b* --nth 2");
    lab.expect(0, "drop-request write /c");
    let mut session = open(hosts[0]).await;
    session.create_ephemeral("/a", b"").await.unwrap();
    session.create_ephemeral("/b1", b"").await.unwrap();
    assert!(is_lost(&session.create_ephemeral("/b2", b"").await));
    let mut session = resume(hosts[0], &session).await.unwrap();
    assert!(is_lost(&session.create_ephemeral("/c", b"").await));
    let mut session = resume(hosts[0], &session).await.unwrap();
    session.create_ephemeral("/b3", b"").await.unwrap();

    let listed = &lab.json("sessions")["sessions"][0];
    assert_eq!(
        listed["ephemerals"].to_string(),
        r#"["/a","/b1","/b2","/b3"]"#
    );
    assert!(
        listed["app"] == "clients" && listed["server"] == "n1",
        "{listed}"
    );
    assert_eq!(listed["timeout_ms"], 20_000);
    let rule = &lab.json("rules")["rules"][0];
    assert!(
        rule["matched"] == 2 && rule["fired"] == 1 && rule["active"] == false,
        "{rule}"
    );
    assert_eq!(lab.json("status")["faults"].to_string(), "[]");
    let trace = lab.expect(0, "trace create /b2 --no-follow");
    assert!(
        trace.lines().count() == 2 && trace.contains("[q1 drop-response]"),
        "{trace}"
    );
}

#[tokio::test]
async fn expires_lock_holder_with_and_without_relay() {
    for options in ["--nodes 3 --relay", "--nodes 3 --net loopback"] {
        let (lab, hosts) = up(options);
        lab.expect(0, "cli create /lock x");
        let (mut waiter, mut holder) = (open(hosts[0]).await, open(hosts[1]).await);
        waiter
            .create_ephemeral("/lock/a-0000000002", b"")
            .await
            .unwrap();
        holder
            .create_ephemeral("/lock/z-0000000001", b"")
            .await
            .unwrap();
        lab.expect(0, "expire --owner /lock");
        assert!(matches!(
            resume(hosts[2], &holder).await,
            Err(SessionError::Expired)
        ));
        waiter.sync("/").await.unwrap();
        assert_eq!(waiter.children("/lock").await.unwrap().1, ["a-0000000002"]);
        lab.expect(
            3,
            &format!("expire --session {}", holder.session_state().id.0),
        );
        lab.expect(3, "expire --owner /nothing");
        if !options.contains("--relay") {
            assert_eq!(lab.json("env")["nodes"][0]["addr"], hosts[0].to_string());
            assert!(lab.expect(2, "drop-request").contains("--relay"));
        }
    }
}

#[tokio::test]
async fn expire_fails_if_the_server_ignores_the_close() {
    let (lab, hosts) = up(
        "--nodes 1 --set DigestAuthenticationProvider.superDigest=super:D/InIHSb7yEEbrWz8b9l71RjZJU=",
    );
    lab.expect(0, "cli create /lock x world:anyone:cr");
    let mut holder = open(hosts[0]).await;
    holder.create_ephemeral("/lock/a-1", b"").await.unwrap();

    let text = lab.expect(3, "expire --owner /lock");
    assert!(text.contains("may not delete its ephemeral"), "{text}");
    assert!(resume(hosts[0], &holder).await.is_ok());
}

#[tokio::test]
async fn acts_right_after_a_response() {
    let (lab, hosts) = up("--nodes 1 --relay");
    lab.expect(3, "disconnect");
    lab.expect(0, "disconnect create --outage until-healed");
    let mut session = open(hosts[0]).await;
    session.create_ephemeral("/a", b"").await.unwrap();
    assert!(is_lost(&session.get("/a").await));
    assert!(is_lost(&resume(hosts[0], &session).await));
    lab.expect(0, "heal client");
    let mut session = resume(hosts[0], &session).await.unwrap();
    let error = lab.expect(2, "pause-client --owner /a");
    assert!(error.contains("no process that the lab started"), "{error}");
    lab.expect(0, "expire setData");
    session.set("/a", b"1").await.unwrap();
    assert!(is_lost(&session.get("/a").await));
    assert!(matches!(
        resume(hosts[0], &session).await,
        Err(SessionError::Expired)
    ));
}

#[tokio::test]
async fn routes_and_rewinds_connections() {
    let (lab, hosts) = up("--nodes 3 --relay");
    lab.expect(0, "route n3");
    let mut session = open(hosts[0]).await;
    assert_eq!(lab.json("sessions")["sessions"][0]["server"], "n3");
    // Clients that follow the configuration must stay on the relay.
    let config = session.get("/zookeeper/config").await.unwrap();
    let config = String::from_utf8(config.data.unwrap().to_vec()).unwrap();
    assert!(
        hosts
            .iter()
            .all(|host| config.contains(&format!(";{host}\n"))),
        "{config}"
    );
    lab.expect(0, "rewind");
    assert!(is_lost(&resume(hosts[2], &session).await));
    open(hosts[2]).await.get("/").await.unwrap();
    lab.expect(0, "heal");
    resume(hosts[2], &session).await.unwrap();
}

#[tokio::test]
async fn delayed_event_arrives_after_heal_and_multi_is_decoded() {
    let (lab, hosts) = up("--nodes 1 --relay");
    let client = Client::connect(&hosts[0].to_string()).await.unwrap();
    let mut multi = client.new_multi_writer();
    let options = CreateMode::PersistentSequential.with_acls(Acls::anyone_all());
    multi.add_set_data("/", b"x", None).unwrap();
    multi.add_create("/item-", b"", &options).unwrap();
    multi.commit().await.unwrap();
    let trace = lab.expect(0, "--json trace multi /item-0* --no-follow");
    assert!(trace.contains(r#""created":"/item-0"#), "{trace}");

    let (_, watch) = client.check_and_watch_stat("/w").await.unwrap();
    lab.expect(0, "delay event 1h /w");
    lab.expect(0, "cli create /w 1");
    while lab.json("rules")["rules"][0]["fired"] == 0 {}
    assert!(!lab.expect(0, "trace --no-follow").contains("NodeCreated"));
    lab.expect(0, "heal q1");
    assert_eq!(watch.changed().await.path, "/w");
}

#[test]
fn forwards_other_protocols_and_reports_tls() {
    let (lab, hosts) = up("--nodes 1 --relay");
    let exchange = |bytes: &[u8]| {
        let mut stream = TcpStream::connect(hosts[0]).unwrap();
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        stream.write_all(bytes).unwrap();
        let mut reply = Vec::new();
        // The server may reset the connection.
        let _ = stream.read_to_end(&mut reply);
        reply
    };
    assert_eq!(exchange(b"ruok"), b"imok");
    assert!(!lab.expect(0, "sessions").contains("TLS"));
    exchange(&[0x16, 0x03, 0x01, 0x00, 0x01, 0x01]);
    let note = lab.expect(0, "drop-request");
    assert!(note.contains("unavailable for TLS connections"), "{note}");
    lab.expect(3, "drop-response --wait --timeout 1ms");
}

#[test]
fn scenario_steps_hit_the_workload_and_traffic_is_saved() {
    let lab = LabFixture::new();
    let scenario = "name = \"relay\"\nduration = \"500ms\"\nlab = { nodes = 3 }\n\
        [[step]]\ndo = \"drop-response write\"\n[[step]]\ndo = \"disconnect\"\nat = \"250ms\"\n";
    std::fs::write(lab.dir.path().join("relay.toml"), scenario).unwrap();
    let mut command = lab.command("--json run relay.toml --count 1 --keep all");
    let output = command.output().unwrap();
    let text = expect_exit(0, "run", &output);
    let record: Value = serde_json::from_str(text.lines().next().unwrap()).unwrap();
    let folder = lab.dir.path().join(record["folder"].as_str().unwrap());
    let records = zklab_net::relay::read_trace(&folder.join("traffic.ndjson")).unwrap();
    assert_eq!(records.iter().filter(|record| record.dropped).count(), 1);
    assert!(records.iter().all(|record| record.app == "workload"));
}

#[tokio::test]
async fn successful_selector_skips_failed_writes() {
    let (lab, hosts) = up("--nodes 1 --relay");
    lab.expect(0, "drop-response create --successful");
    let mut session = open(hosts[0]).await;
    assert!(!is_lost(&session.create_ephemeral("/missing/a", b"").await));
    assert!(is_lost(&session.create_ephemeral("/a", b"").await));
}

#[test]
fn pauses_stack_and_failed_expiry_resumes_the_client() {
    let lab = LabFixture::new();
    let zkd = std::path::Path::new(env!("CARGO_BIN_EXE_zklab")).with_file_name("zkd");
    let app = r#"web=echo $$ >pid; mkfifo in$$; exec <>in$$; echo ls / >in$$
        exec "$ZKD" cli --server "$ZK_HOSTS""#;
    let mut up = lab.command("up --nodes 1 --net loopback --relay --app");
    up.arg(app).env("ZKD", zkd);
    expect_exit(0, "up", &up.output().unwrap());
    let is_stopped = || {
        let pid = std::fs::read_to_string(lab.dir.path().join("pid")).unwrap();
        let stat = std::fs::read_to_string(format!("/proc/{}/stat", pid.trim())).unwrap();
        stat.contains(") T ")
    };
    let session_count = || lab.expect(0, "sessions").matches("web").count();
    let (pause, pause_client) = ("pause web", "pause-client --app web --for 1h");
    wait_until("there is a session", || session_count() == 1);
    for (long, short) in [
        (pause, "pause-client --app web"),
        (pause_client, "pause-client --app web"),
        (pause_client, pause),
    ] {
        lab.expect(0, long);
        wait_until("the client is stopped", is_stopped);
        lab.expect(0, &format!("{short} --for 1ms"));
        wait_until("one fault is active", || {
            lab.json("status")["faults"].as_array().unwrap().len() == 1
        });
        assert!(is_stopped(), "{long}, {short}");
        lab.expect(0, "resume web");
        assert!(!is_stopped(), "{long}, {short}");
    }
    lab.expect(0, pause_client);
    lab.expect(0, "restart web");
    assert_eq!(lab.json("status")["faults"].to_string(), "[]");
    wait_until("there is a second session", || session_count() == 2);
    lab.expect(0, "kill n1");
    let error = lab.expect(3, "pause-client --app web --expire --for 1h");
    assert!(error.contains("needs a quorum") && !is_stopped(), "{error}");
}

#[tokio::test]
async fn plain_lab_starts_the_relay_at_first_use() {
    let (lab, hosts) = up("--nodes 1");
    if lab.json("status")["net"] == "loopback" {
        // This host does not allow network namespaces.
        return assert!(lab.expect(2, "drop-response").contains("--relay"));
    }
    let mut session = open(hosts[0]).await;
    session.create_ephemeral("/a", b"").await.unwrap();
    let text = lab.expect(0, "drop-response create /b");
    assert!(text.contains("started the client relay"), "{text}");
    assert_eq!(lab.json("env")["ZK_HOSTS"], hosts[0].to_string());
    let mut session = resume(hosts[0], &session).await.unwrap();
    session.get("/a").await.unwrap();
    assert!(is_lost(&session.create_ephemeral("/b", b"").await));
    let trace = lab.expect(0, "trace create --no-follow");
    assert!(
        trace.contains("[q1 drop-response]") && !trace.contains("note"),
        "{trace}"
    );
    lab.expect(0, "expire --all");
    assert!(matches!(
        resume(hosts[0], &session).await,
        Err(SessionError::Expired)
    ));
}

#[test]
fn own_clients_of_a_plain_lab_leave_request_faults_to_the_application() {
    let (lab, _) = up("--nodes 3");
    if lab.json("status")["net"] == "loopback" {
        // This host does not allow network namespaces.
        return assert!(lab.expect(2, "drop-response").contains("--relay"));
    }
    lab.expect(0, "drop-response write");
    lab.expect(0, "kill-leader");
    assert_eq!(lab.json("rules")["rules"][0]["matched"], 0);
}
