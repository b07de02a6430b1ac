//! Tests whose waits and lost sessions a lab reports.

use std::net::SocketAddr;
use std::time::Duration;

use serde_json::{Value, json};
use tokio::net::TcpStream;
use zklab_net::probe::session::{Session, SessionError};

use crate::fixture::LabFixture;

const TIMEOUT: Duration = Duration::from_secs(20);

/// Starts a lab of one server, and returns it with the address that `env` prints.
fn up(options: &str) -> (LabFixture, SocketAddr) {
    let lab = LabFixture::new();
    lab.expect(0, &format!("up --nodes 1 {options}"));
    let address = lab.json("env")["ZK_HOSTS"].as_str().unwrap().parse();
    (lab, address.unwrap())
}

async fn connect(session: &mut Session, address: SocketAddr) -> Result<(), SessionError> {
    session.connect(TcpStream::connect(address)).await
}

fn events_of_kind(lab: &LabFixture, kind: &str) -> Vec<Value> {
    // A report records what has ended so far.
    lab.expect(0, "report");
    let text = lab.expect(0, &format!("--json events --kind {kind}"));
    Vec::from_iter(text.lines().map(|line| line.parse::<Value>().unwrap()))
}

#[tokio::test]
async fn lost_session_is_reported_once_under_its_program_and_never_for_a_probe() {
    for options in [
        "--net auto",
        "--net proxy",
        "--relay",
        "--relay --net loopback",
    ] {
        let (lab, address) = up(options);
        let mut sessions = [Session::of_workload, Session::new].map(|new| new(TIMEOUT, TIMEOUT));
        let mut ids = Vec::new();
        for session in &mut sessions {
            connect(session, address).await.unwrap();
            let id = format!("{:#x}", session.id().unwrap().0);
            lab.expect(0, &format!("expire --session {id}"));
            ids.push(id);

            // The server may still be closing the session.
            while connect(session, address).await.is_ok() {}
        }

        let program = std::env::current_exe().unwrap();
        let name = program.file_name().unwrap().to_str().unwrap();
        let losses = events_of_kind(&lab, "session.lost");
        let losses = losses
            .iter()
            .map(|loss| json!([loss["session"], loss["client"]]));
        assert_eq!(Vec::from_iter(losses), [json!([ids[0], name])], "{options}");
    }
}

#[tokio::test]
async fn delay_inside_the_relay_is_a_wait() {
    let (lab, address) = up("--relay");
    let mut session = Session::of_workload(TIMEOUT, TIMEOUT);
    connect(&mut session, address).await.unwrap();
    lab.expect(0, "delay response 300ms create /a");
    session.create_ephemeral("/a", b"").await.unwrap();

    let waits = events_of_kind(&lab, "client.wait");
    let has_delay = |wait: &Value| wait["took_us"].as_u64().unwrap() >= 300_000;
    assert!(waits.iter().any(has_delay), "{waits:?}");
    assert_eq!(events_of_kind(&lab, "client.unmeasured"), [] as [Value; 0]);
}
