//! Tests `zklab::testing`, the API for Rust tests.

use std::time::Duration;

use zklab::error::Exit;
use zklab::testing::{MessageKind, Select, TestLab};
use zookeeper_client::{Acls, Client, CreateMode, Error};

fn start() -> TestLab {
    TestLab::start_with_program(env!("CARGO_BIN_EXE_zklab"), &["--nodes=1"]).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn faults_reach_the_client() {
    let lab = start();
    let client = Client::connect(lab.hosts()).await.unwrap();
    let options = CreateMode::Ephemeral.with_acls(Acls::anyone_all());
    let creates = Select::requests("create", "/a");
    let delay = Duration::from_millis(1);
    lab.delay(MessageKind::Response, delay, creates).unwrap();
    client.create("/a", b"", &options).await.unwrap();
    let session = lab.sessions().unwrap().remove(0);
    assert_eq!(session.ephemerals, ["/a"]);

    let deletes = Select::requests("delete", "/a").session(&session.id);
    let fault = lab.drop_request(deletes).unwrap();
    assert_eq!(client.delete("/a", None).await, Err(Error::ConnectionLoss));
    assert_eq!(lab.fired(&fault).unwrap(), 1);
    lab.cancel(&fault).unwrap();
    lab.expire(Select::all()).unwrap();
    assert_eq!(lab.kill("n9").unwrap_err().exit, Exit::Usage);
    lab.finish().unwrap();
}

#[test]
fn finish_reports_faults_that_never_fired() {
    let lab = start();
    let cancelled = lab.drop_response(Select::requests("create", "/a"));
    lab.cancel(&cancelled.unwrap()).unwrap();
    lab.drop_response(Select::requests("create", "/b")).unwrap();
    let error = lab.finish().unwrap_err();
    assert_eq!(
        error.cause,
        "these faults never fired: drop-response create /b"
    );
}

#[test]
fn session_without_application_or_timeout_is_parsed() {
    let json = r#"{"id":"0x1","app":null,"server":null,"timeout_ms":null,"ephemerals":[]}"#;
    let session: zklab::testing::ClientSession = serde_json::from_str(json).unwrap();
    assert_eq!((session.app.as_str(), session.timeout_ms), ("", 0));
}
