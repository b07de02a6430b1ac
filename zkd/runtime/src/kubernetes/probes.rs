//! The HTTP port for the kubelet's probes.
//!
//! `/live` succeeds if the event loop responds. `/ready` also requires that the server serves as a
//! voter, so that a rolling update continues only when the quorum has regained this server.

use std::collections::VecDeque;
use std::io;
use std::time::Duration;

use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::task::JoinHandle;
use zkd_config::Config;
use zkd_proto::ids::ServerId;

use crate::inbox::DriverSender;
use crate::net::{BindError, PortListener};

/// Maximum number of open connections. A further one displaces the oldest, because a probe sends
/// its request at once.
const CONNECTIONS_MAX: usize = 32;
/// Maximum size of a request.
const REQUEST_BYTES_MAX: u64 = 8 << 10;
/// Maximum duration of a connection.
const TIMEOUT: Duration = Duration::from_secs(2);

/// Binds `port` on the address of the client port.
pub(super) async fn bind(config: &Config, port: u16) -> Result<PortListener, BindError> {
    let host = config.client_port_address.as_deref().unwrap_or("0.0.0.0");
    PortListener::open("probe", &[(host.to_owned(), port)], 128, 1).await
}

pub(super) async fn serve(mut port: PortListener, my_id: ServerId, driver: DriverSender) {
    let mut open: VecDeque<JoinHandle<()>> = VecDeque::new();
    loop {
        let (stream, _) = port.next_connection().await;
        open.retain(|task| !task.is_finished());
        if open.len() >= CONNECTIONS_MAX
            && let Some(oldest) = open.pop_front()
        {
            oldest.abort();
        }
        let driver = driver.clone();
        open.push_back(tokio::spawn(async move {
            let _ = tokio::time::timeout(TIMEOUT, respond(stream, my_id, &driver)).await;
        }));
        // A probe must be able to finish before a burst of further connections displaces it.
        tokio::task::yield_now().await;
    }
}

/// Sends the readiness probe to the pod at `host`.
pub(super) async fn is_ready(host: &str, port: u16) -> io::Result<bool> {
    let probe = async {
        let mut stream = TcpStream::connect((host, port)).await?;
        stream.write_all(b"GET /ready HTTP/1.0\r\n\r\n").await?;
        let mut status = [0; 12];
        stream.read_exact(&mut status).await?;
        Ok(status.ends_with(b" 200"))
    };
    tokio::time::timeout(TIMEOUT, probe).await?
}

async fn respond(mut stream: TcpStream, my_id: ServerId, driver: &DriverSender) -> Option<()> {
    let mut lines = BufReader::new((&mut stream).take(REQUEST_BYTES_MAX)).lines();
    let request = lines.next_line().await.ok()??;
    while !lines.next_line().await.ok()??.is_empty() {}
    let status = driver.member_status().await?;
    let (code, text) = match request.split(' ').nth(1)? {
        "/live" => (200, "running"),
        "/ready" if !status.is_serving => (503, "not serving"),
        "/ready" if !status.view.is_participant(my_id) => (503, "not a member"),
        "/ready" => (200, "ready"),
        _ => (404, "expected /live or /ready"),
    };
    let response = format!("HTTP/1.0 {code} {text}\r\n\r\n{text}\n");
    stream.write_all(response.as_bytes()).await.ok()
}
