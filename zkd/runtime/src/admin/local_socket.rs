//! Unix sockets through which `zkd status`, `top`, `end-session`, `step-down` and `recover` reach a
//! server without configuration.
//!
//! Invariant: only root and the server's own user are served, and only if they can reach the
//! server's files. The kernel reports the caller's user id.
//!
//! Each socket is named after an address of a client port, and clients find it in `/proc/net/unix`.
//! A request is one line, such as `top?sort=bytes`, and the response is the admin command's JSON.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use serde_json::Value;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{UnixListener, UnixStream};
use tokio::task::{JoinSet, spawn_blocking};
use zkd_config::Config;
use zkd_proto::log;

use super::diagnostics::{DiagnosticCommand, Diagnostics};
use super::end_session::Operator;
use super::outage;
use super::socket_directory::SocketDirectory;
use crate::os::ip_family;
use crate::status::admin::bare_response;

/// Maximum length of a request in bytes.
const REQUEST_MAX: u64 = 1024;
/// Time allowed for sending the request, and for reading the response.
const IO_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum number of concurrent connections per socket. Further ones wait in the listen backlog.
const CONNECTIONS_MAX: usize = 40;
/// Pause after a failed `accept`, which usually means that no file descriptor is free.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Returns the last two components of the path of the socket of the server whose client port is
/// bound to `address`.
#[must_use]
pub fn local_socket_name(address: SocketAddr) -> String {
    let (ip, port) = (address.ip().to_canonical(), address.port());
    if ip.is_unspecified() {
        format!("zkd/*:{port}")
    } else {
        format!("zkd/{}", SocketAddr::new(ip, port))
    }
}

/// Opens the sockets, and renames them when a reconfiguration moves the client port.
pub(super) async fn open(diagnostics: &Arc<Diagnostics>) {
    let directory = match SocketDirectory::create(&diagnostics.status.startup_config.data_dir) {
        Ok(directory) => directory,
        Err(error) => return log_failure("a directory for the Unix socket", &error),
    };
    let diagnostics = Arc::clone(diagnostics);
    let mut configs = diagnostics.status.current_config.subscribe();
    let mut ports = client_ports(&configs.borrow_and_update());
    let mut listeners = listen(&ports, &directory, &diagnostics).await;
    tokio::spawn(async move {
        while configs.changed().await.is_ok() {
            let next = client_ports(&configs.borrow_and_update());
            if next != ports {
                ports = next;
                listeners.shutdown().await;
                listeners = listen(&ports, &directory, &diagnostics).await;
            }
        }
    });
}

/// Returns the host and port of the plaintext and of the TLS client port, where they are enabled.
fn client_ports(config: &Config) -> Vec<(String, u16)> {
    let tls = &config.tls;
    let secure = (tls.client_port).map(|port| (tls.client_port_address.as_deref(), port));
    let ports = config.client_address().into_iter().chain(secure);
    let ports = ports.map(|(host, port)| (host.unwrap_or("0.0.0.0").to_owned(), port));
    ports.collect()
}

/// Starts a task for each address of `ports`.
async fn listen(
    ports: &[(String, u16)],
    directory: &SocketDirectory,
    diagnostics: &Arc<Diagnostics>,
) -> JoinSet<()> {
    directory.clear();
    let mut names = Vec::new();
    for (host, port) in ports {
        let host = host.trim_start_matches('[').trim_end_matches(']');
        let host = host.to_owned();
        let port = *port;
        let addresses =
            spawn_blocking(move || ip_family::look_up(&host, port).unwrap_or_default()).await;
        names.extend(addresses.into_iter().flatten().map(local_socket_name));
    }
    names.sort();
    names.dedup();
    let mut listeners = JoinSet::new();
    for name in names {
        match directory.bind(&name) {
            Ok(listener) => drop(listeners.spawn(accept(listener, Arc::clone(diagnostics)))),
            Err(error) => log_failure(&format!("the Unix socket {name}"), &error),
        }
    }
    let data = &diagnostics.status.metrics.data;
    data.members().own.has_local_socket = !listeners.is_empty();
    listeners
}

/// Logs a failure, which is no reason to stop a server.
fn log_failure(object: &str, error: &io::Error) {
    log::warn!(
        "failed to create {object}: {error}; `zkd top` and `zkd end-session` can reach this server \
         only through the admin server, and `zkd step-down --to` and `zkd recover` cannot reach it"
    );
}

async fn accept(listener: UnixListener, diagnostics: Arc<Diagnostics>) {
    let own_uid = nix::unistd::geteuid().as_raw();
    let mut connections = JoinSet::new();
    loop {
        while connections.try_join_next().is_some() {}
        if connections.len() == CONNECTIONS_MAX {
            connections.join_next().await;
        }
        let Ok((stream, _)) = listener.accept().await else {
            tokio::time::sleep(ACCEPT_PAUSE).await;
            continue;
        };
        match stream.peer_cred().map(|caller| caller.uid()) {
            Ok(uid) if uid == 0 || uid == own_uid => {
                connections.spawn(serve(
                    stream,
                    Operator::local(uid),
                    Arc::clone(&diagnostics),
                ));
            }
            _ => drop(reject(stream, own_uid)),
        }
    }
}

/// Responds to another user without waiting, so that this user cannot occupy a connection.
fn reject(stream: UnixStream, own_uid: u32) -> io::Result<()> {
    let error = format!(
        "permission denied: run this command as root or as the server's user (uid {own_uid}), for \
         example with sudo"
    );
    let response = bare_response("", Some(&error)).to_string();
    io::Write::write_all(&mut stream.into_std()?, response.as_bytes())
}

async fn serve(
    mut stream: UnixStream,
    operator: Operator,
    diagnostics: Arc<Diagnostics>,
) -> io::Result<()> {
    let mut line = String::new();
    let mut reader = BufReader::new((&mut stream).take(REQUEST_MAX));
    tokio::time::timeout(IO_TIMEOUT, reader.read_line(&mut line)).await??;
    // A line that was cut off could name another session.
    let request = line
        .strip_suffix('\n')
        .ok_or(io::ErrorKind::UnexpectedEof)?;
    let (name, query) = request.split_once('?').unwrap_or((request, ""));
    let response = run(&diagnostics, name, query, operator).await.to_string();
    tokio::time::timeout(IO_TIMEOUT, stream.write_all(response.as_bytes())).await?
}

async fn run(diagnostics: &Diagnostics, name: &str, query: &str, operator: Operator) -> Value {
    if let Some(command) = DiagnosticCommand::find(name) {
        return diagnostics.run(command, query, operator).await.1;
    }

    let result = match name {
        "outage" => return outage::describe(&diagnostics.status),
        "recover" => return outage::recover(&diagnostics.status).await,
        "leader" => diagnostics.step_down.leader().await,
        "transfer" => diagnostics.step_down.transfer(query).await,
        _ => return bare_response(name, Some(&format!("Unknown command: {name}"))),
    };
    result.unwrap_or_else(|error| bare_response(name, Some(&error.to_string())))
}
