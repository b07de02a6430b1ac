//! Client connection for commands that read or write many znodes, such as `zkd du` and `zkd tree`.
//!
//! It sends requests in batches to save round trips. All paths are server paths: the caller adds
//! the chroot. The shell uses the underlying `session` directly.

pub(super) mod session;
mod transport;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use clap::Args;
use zkd::client::{ConnectString, Response};
use zkd::error::{ErrorCode, ExitStatus};
use zkd::jute::{DecodeError, Record};
use zkd::record::data::Stat;
use zkd::record::opcode::OpCode;
use zkd::record::proto::{ChildrenStatResponse, PathRequest, PathWatchRequest};

use self::session::{Session, SessionError, SessionOptions};
use super::security::SecurityArgs;
use super::{CommandError, walk};

/// Number of znodes whose requests are sent together.
pub(super) const BATCH_ZNODES: usize = 128;
/// Bytes of reads that may be in flight. The session does not receive while it sends, so reads,
/// whose responses can be large, must fit into the socket's buffers.
const READ_BYTES_MAX: usize = 32 << 10;
/// Number of times that a batch of reads is sent if its connection closes.
const READ_ATTEMPTS: usize = 3;

/// Client options other than the connect string.
#[derive(Debug, Args)]
#[command(next_help_heading = "Client options")]
pub(super) struct ConnectArgs {
    /// Authenticate as with zkCli's addauth, such as digest:USER:PASSWORD. Repeatable. Prefer the
    /// variable, which other users cannot see in the process list.
    #[arg(
        long,
        value_name = "SCHEME:CREDENTIALS",
        env = "ZKD_AUTH",
        hide_env_values = true
    )]
    auth: Vec<String>,

    /// Session timeout, and the limit for each response. A plain number means ms, as in zkCli.
    #[arg(long, value_name = "TIME", default_value = "30s", value_parser = parse_session_timeout)]
    timeout: Duration,

    #[command(flatten)]
    security: SecurityArgs,
}

/// Parses a duration such as `5s`. A plain number means milliseconds.
pub(super) fn parse_session_timeout(text: &str) -> Result<Duration, String> {
    let plain = text.parse().map(Duration::from_millis);
    let timeout = plain.or_else(|_| zkd_proto::time::parse_duration(text))?;
    match u32::try_from(timeout.as_millis()) {
        Ok(1..) => Ok(timeout),
        _ => Err("expected a duration between 1ms and 49d".to_owned()),
    }
}

/// Failure of a connection or a request.
#[derive(Debug, thiserror::Error)]
pub(super) enum ConnectionError {
    #[error("invalid --auth: expected SCHEME:CREDENTIALS, such as digest:USER:PASSWORD")]
    AuthSyntax,
    #[error(
        "the server rejected --auth; expected SCHEME:CREDENTIALS, such as digest:USER:PASSWORD"
    )]
    AuthRejected,
    #[error("SASL authentication failed: {0}")]
    SaslFailed(String),
    #[error("failed to connect: {0}")]
    Unreachable(String),
    #[error("the connection closed or timed out before the server responded")]
    Lost,
    #[error("invalid response from the server: {0}")]
    InvalidResponse(#[from] DecodeError),
    #[error("failed to read {path}: the server responded with {}", error_name(*.code))]
    ReadRejected { path: String, code: i32 },
}

impl From<SessionError> for ConnectionError {
    fn from(error: SessionError) -> Self {
        match error {
            SessionError::Unreachable(reason) => Self::Unreachable(reason),
            SessionError::AuthFailed(reason) => Self::SaslFailed(reason),
            SessionError::ConnectionLoss | SessionError::Closed => Self::Lost,
        }
    }
}

impl From<ConnectionError> for CommandError {
    fn from(error: ConnectionError) -> Self {
        let status = match error {
            ConnectionError::AuthSyntax => ExitStatus::InvalidInput,
            ConnectionError::Unreachable(_) | ConnectionError::Lost => ExitStatus::Unreachable,
            _ => ExitStatus::Failure,
        };
        Self::new(status, error.to_string())
    }
}

/// Returns the name of an error code, such as `NoAuth`.
pub(super) fn error_name(code: i32) -> String {
    ErrorCode::from_code(code).map_or_else(|| format!("error {code}"), |known| known.to_string())
}

/// An operation with its encoded request record.
pub(super) type Request = (OpCode, Vec<u8>);

/// Returns a request that reads `path` without setting a watch.
pub(super) fn read_request(op: OpCode, path: &str) -> Request {
    let path = path.to_owned();
    match op {
        OpCode::GetAcl | OpCode::Sync => (op, PathRequest { path }.to_vec()),
        _ => (op, PathWatchRequest { path, watch: false }.to_vec()),
    }
}

/// Result of reading one znode.
pub(super) enum Lookup<T> {
    Found(T),
    Missing,
    /// The znode's ACL does not permit the read.
    Denied,
}

impl<T: Record> Lookup<T> {
    /// Decodes the response to a read of `path`.
    pub(super) fn new(response: &Response, path: &str) -> Result<Self, ConnectionError> {
        match ErrorCode::from_code(response.err) {
            Some(ErrorCode::Ok) => Ok(Self::Found(response.read()?)),
            Some(ErrorCode::NoNode) => Ok(Self::Missing),
            Some(ErrorCode::NoAuth) => Ok(Self::Denied),
            _ => Err(ConnectionError::ReadRejected {
                path: path.to_owned(),
                code: response.err,
            }),
        }
    }
}

/// An authenticated session. Dropping it closes the session.
pub(super) struct Connection {
    session: Session,
}

impl ConnectArgs {
    /// Connects and authenticates, and waits until the server has all committed writes.
    pub(super) fn connect(&self, servers: &ConnectString) -> Result<Connection, CommandError> {
        let lines = self.auth.iter().flat_map(|value| value.lines());
        let identities = lines.map(|line| line.split_once(':'));
        let identities: Option<Vec<_>> = identities.collect();
        let identities = identities.ok_or(ConnectionError::AuthSyntax)?;
        let options = SessionOptions {
            timeout: self.timeout,
            read_only: false,
            retry_until_timeout: false,
            security: self.security.load()?,
        };
        let session = Session::open(servers.clone(), &options, Arc::new(|_| ()));
        for (scheme, credentials) in identities {
            let credentials = Bytes::copy_from_slice(credentials.as_bytes());
            let response = session.add_identity(scheme, credentials);
            if response.map_err(ConnectionError::from)?.err != 0 {
                return Err(ConnectionError::AuthRejected.into());
            }
        }
        let connection = Connection { session };
        connection.read_all(&[read_request(OpCode::Sync, "/")])?;
        Ok(connection)
    }
}

impl Connection {
    /// Adds the `digest` identity for `USER:PASSWORD` to the session.
    pub(super) fn add_digest_identity(
        &self,
        credentials: &'static str,
    ) -> Result<(), ConnectionError> {
        let credentials = Bytes::from_static(credentials.as_bytes());
        match self.session.add_identity("digest", credentials)?.err {
            0 => Ok(()),
            _ => Err(ConnectionError::AuthRejected),
        }
    }

    /// Sends reads and returns their responses in order. Retries them if the connection closes.
    pub(super) fn read_all(
        &self,
        mut requests: &[Request],
    ) -> Result<Vec<Response>, ConnectionError> {
        let mut responses = Vec::with_capacity(requests.len());
        let mut attempts_left = READ_ATTEMPTS;
        while !requests.is_empty() {
            let mut batch_bytes = 0;
            let fitting = requests.iter().take_while(|(_, body)| {
                batch_bytes += body.len();
                batch_bytes <= READ_BYTES_MAX
            });
            let batch = &requests[..fitting.count().max(1)];

            let received = self.session.request_all(batch)?;
            if received.len() < batch.len() {
                attempts_left -= 1;
                if attempts_left == 0 {
                    return Err(ConnectionError::Lost);
                }
            }

            requests = &requests[received.len()..];
            responses.extend(received);
        }
        Ok(responses)
    }

    /// Sends writes once, and returns their responses in order. If the connection closes, there are
    /// fewer responses, and the remaining writes may or may not have been applied.
    pub(super) fn write_all(&self, requests: &[Request]) -> Result<Vec<Response>, ConnectionError> {
        Ok(self.session.request_all(requests)?)
    }

    /// Lists the subtrees at `roots` in path order. A znode that may not be read has no Stat, and
    /// its descendants are missing. `on_batch` receives the number of znodes read in each batch.
    pub(super) fn list_subtrees(
        &self,
        roots: Vec<String>,
        on_batch: impl Fn(usize),
    ) -> Result<Vec<(String, Option<Stat>)>, ConnectionError> {
        let mut pending = roots;
        let mut found = Vec::new();
        while !pending.is_empty() {
            let paths = pending.split_off(pending.len().saturating_sub(BATCH_ZNODES));
            let requests: Vec<_> = (paths.iter())
                .map(|path| read_request(OpCode::GetChildren2, path))
                .collect();
            on_batch(paths.len());

            for (path, response) in paths.into_iter().zip(self.read_all(&requests)?) {
                match Lookup::<ChildrenStatResponse>::new(&response, &path)? {
                    Lookup::Found(ChildrenStatResponse { children, stat }) => {
                        let child_path = |name| walk::prefixed(&path, &format!("/{name}"));
                        pending.extend(children.iter().map(child_path));
                        found.push((path, Some(stat)));
                    }
                    Lookup::Denied => found.push((path, None)),
                    Lookup::Missing => {}
                }
            }
        }

        found.sort_unstable_by(|a, b| walk::compare_paths(&a.0, &b.0));
        Ok(found)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn session_timeout_has_a_unit_or_is_in_milliseconds() {
        for (text, ms) in [("5", 5), ("5s", 5000), ("1.5 min", 90_000)] {
            assert_eq!(parse_session_timeout(text), Ok(Duration::from_millis(ms)));
        }
        for text in ["0", "-1", "10us", "1.5", "50d", "soon"] {
            assert!(parse_session_timeout(text).is_err(), "{text}");
        }
    }
}
