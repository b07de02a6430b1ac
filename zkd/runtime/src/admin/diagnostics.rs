//! zkd's own admin commands, `top` and `end_session`. The admin port and the local socket both
//! call them, each after its own authorization.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use hyper::StatusCode;
use serde_json::{Value, json};
use tokio::sync::Semaphore;
use zkd_config::{Config, ServerSpec, bracket_host};
use zkd_proto::event::ServerState;
use zkd_proto::ids::SessionId;
use zkd_state::metrics::activity::{Member, ServerReport, SortKey};

use super::end_session::{self, EndSessionError, Operator};
use super::http::query_parameter;
use super::step_down::StepDownCommands;
use crate::os::clock;
use crate::status::admin::bare_response;
use crate::status_source::StatusSource;

/// Default number of rows per table.
const ROWS_DEFAULT: usize = 20;
/// Maximum number of rows per table.
const ROWS_MAX: usize = 1000;
/// Maximum number of `end_session` commands in progress.
const ENDINGS_MAX: usize = 32;

/// Admin command that Apache ZooKeeper does not have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum DiagnosticCommand {
    Top,
    EndSession,
}

impl DiagnosticCommand {
    pub(super) const ALL: [Self; 2] = [Self::EndSession, Self::Top];

    pub(super) fn find(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|command| command.name() == name)
    }

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Top => "top",
            Self::EndSession => "end_session",
        }
    }

    pub(super) fn is_post(self) -> bool {
        self == Self::EndSession
    }
}

/// Reason why a command failed.
#[derive(Debug, thiserror::Error)]
enum DiagnosticError {
    #[error("invalid parameter {0}: expected {1}")]
    Parameter(&'static str, &'static str),
    #[error("{ENDINGS_MAX} sessions are being ended already; try again later")]
    Busy,
    #[error("the server is shutting down")]
    Stopping,
    #[error(transparent)]
    EndSession(#[from] EndSessionError),
}

impl DiagnosticError {
    fn status(&self) -> StatusCode {
        match self {
            Self::Parameter(..) => StatusCode::BAD_REQUEST,
            Self::Busy => StatusCode::TOO_MANY_REQUESTS,
            Self::EndSession(EndSessionError::Unknown(_)) => StatusCode::NOT_FOUND,
            Self::EndSession(EndSessionError::Unsupported) => StatusCode::CONFLICT,
            Self::EndSession(_) | Self::Stopping => StatusCode::SERVICE_UNAVAILABLE,
        }
    }
}

/// Executor of the commands.
pub(super) struct Diagnostics {
    pub(super) status: Arc<StatusSource>,
    pub(super) step_down: StepDownCommands,
    ending_permits: Arc<Semaphore>,
}

impl Diagnostics {
    pub(super) fn new(status: Arc<StatusSource>) -> Self {
        Self {
            step_down: StepDownCommands::new(Arc::clone(&status)),
            status,
            ending_permits: Arc::new(Semaphore::new(ENDINGS_MAX)),
        }
    }

    /// Runs a command for an authorized operator. `query` has the parameters, as in a URL.
    pub(super) async fn run(
        &self,
        command: DiagnosticCommand,
        query: &str,
        operator: Operator,
    ) -> (StatusCode, Value) {
        let result = match command {
            DiagnosticCommand::Top => self.top(query).await,
            DiagnosticCommand::EndSession => self.end_session(query, operator).await,
        };

        let name = command.name();
        match result {
            Ok(fields) => {
                let mut response = bare_response(name, None);
                if let (Value::Object(response), Value::Object(fields)) = (&mut response, fields) {
                    response.extend(fields);
                }
                (StatusCode::OK, response)
            }
            Err(error) => (
                error.status(),
                bare_response(name, Some(&error.to_string())),
            ),
        }
    }

    async fn top(&self, query: &str) -> Result<Value, DiagnosticError> {
        let sort =
            query_parameter(query, "sort").map_or(Some(SortKey::default()), SortKey::from_name);
        let expected = "requests, writes, bytes, watches, events, connects or latency";
        let sort = sort.ok_or(DiagnosticError::Parameter("sort", expected))?;
        let limit =
            query_parameter(query, "limit").map_or(Some(ROWS_DEFAULT), |it| it.parse().ok());
        let limit = limit.filter(|limit| (1..=ROWS_MAX).contains(limit));
        let limit = limit.ok_or(DiagnosticError::Parameter("limit", "1 to 1000"))?;
        let status = Arc::clone(&self.status);
        // The work grows with the number of connections, so it must not run on the event loop.
        let report = tokio::task::spawn_blocking(move || json!(report(&status, sort, limit)));
        report.await.map_err(|_| DiagnosticError::Stopping)
    }

    async fn end_session(&self, query: &str, operator: Operator) -> Result<Value, DiagnosticError> {
        let session = query_parameter(query, "session").and_then(|id| id.parse::<SessionId>().ok());
        let expected = "a session id, in decimal or in hexadecimal with the prefix 0x";
        let session = session.ok_or(DiagnosticError::Parameter("session", expected))?;
        let permit = Arc::clone(&self.ending_permits).try_acquire_owned();
        let permit = permit.map_err(|_| DiagnosticError::Busy)?;
        let status = Arc::clone(&self.status);
        // In its own task, the command finishes and is audited even if the operator disconnects.
        let task = tokio::spawn(async move {
            let _permit = permit;
            end_session::run(&status, session, &operator).await
        });
        task.await.map_err(|_| DiagnosticError::Stopping)??;
        Ok(json!({"session": session.to_string()}))
    }
}

fn report(status: &StatusSource, sort: SortKey, limit: usize) -> ServerReport {
    let server = &status.server;
    let mut snapshot = server.activity(clock::monotonic_instant());
    let peers = status.client_addresses.lock();
    for connection in &mut snapshot.connections {
        let port = peers.get(&connection.id).map_or(0, SocketAddr::port);
        connection.peer.set_port(port);
    }
    drop(peers);

    let config = status.current_config.borrow().clone();
    let server_id = config.my_id.map_or(0, |id| id.0);
    let members = config
        .servers
        .servers
        .values()
        .filter(|_| config.is_distributed());
    let mode = match server.state() {
        _ if server.is_read_only() => "read-only",
        _ if !server.is_tree_committed() => "not serving",
        ServerState::Leading => "leader",
        ServerState::Following => "follower",
        ServerState::Observing => "observer",
        ServerState::Standalone => "standalone",
        ServerState::Looking => "not serving",
    };

    ServerReport {
        server_id,
        mode: mode.to_owned(),
        members: members.map(|spec| member(spec, &config)).collect(),
        activity: snapshot.report(server_id, sort, limit),
    }
}

fn member(spec: &ServerSpec, config: &Config) -> Member {
    let is_wildcard = |host: &str| host.parse().is_ok_and(|ip: IpAddr| ip.is_unspecified());
    let client = spec.client.as_ref().or(spec.secure_client.as_ref());
    let host = client
        .map(|(host, _)| host)
        .filter(|host| !is_wildcard(host));
    let host = host.unwrap_or(&spec.first_address().host);
    let own_port = config.client_port.or(config.tls.client_port);
    let admin = &config.admin;
    let scheme = if admin.has_https() { "https" } else { "http" };
    let (port, path) = (admin.port, &admin.command_url);
    Member {
        id: spec.id.0,
        host: host.clone(),
        client_port: client.map(|(_, port)| *port).or(own_port).unwrap_or(0),
        admin_url: format!("{scheme}://{}:{port}{path}", bracket_host(host)),
    }
}
