//! Sends an admin command to a server: through its Unix socket if the server runs on this host,
//! and otherwise to its admin port.

mod local_socket;

use std::fmt;
use std::io::{self, ErrorKind, Read, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::os::unix::net::UnixStream;
use std::time::Duration;

use clap::Args;
use hyper::Uri;
use serde_json::Value;
use zkd::error::ExitStatus;
use zkd_config::bracket_host;
use zkd_runtime::TlsClient;
use zkd_state::metrics::activity::printable;

use super::CommandError;
use super::security::SecurityArgs;
use super::status::{client_addresses, parse_duration};

/// Maximum size of a response in bytes. `top` with 1,000 rows per table needs about 2 MiB.
const RESPONSE_BYTES_MAX: u64 = 16 << 20;
/// Default of `admin.serverPort`.
const DEFAULT_ADMIN_PORT: u16 = 8080;
/// Default of `admin.commandURL`.
const DEFAULT_COMMAND_PATH: &str = "/commands";

/// Options for reaching a server's admin commands.
#[derive(Debug, Args)]
#[command(next_help_heading = "Connection options")]
pub(super) struct AdminArgs {
    /// Authorization header of a super user, for the admin server: "digest USER:PASSWORD", or x509
    /// for the client certificate.
    #[arg(
        long,
        value_name = "VALUE",
        env = "ZKD_AUTHORIZATION",
        hide_env_values = true
    )]
    authorization: Option<String>,

    /// How long to wait for a server, such as 5s or 500ms.
    #[arg(long, value_name = "TIME", default_value = "3s", value_parser = parse_duration)]
    timeout: Duration,

    #[command(flatten)]
    security: SecurityArgs,
}

/// Location of an admin server's commands.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct AdminUrl {
    is_https: bool,
    host: String,
    port: u16,
    path: String,
}

impl AdminUrl {
    /// Parses `http[s]://HOST[:PORT][/PATH]`. The defaults are those of the admin server.
    pub(super) fn parse(text: &str) -> Option<Self> {
        let uri: Uri = text.parse().ok()?;
        let authority = uri.authority()?;
        let has_port = authority.as_str() != authority.host();
        let is_plain = !authority.as_str().contains('@') && uri.query().is_none();
        let scheme = (uri.scheme_str()).filter(|it| is_plain && matches!(*it, "http" | "https"))?;
        let path = Some(uri.path().trim_end_matches('/')).filter(|path| !path.is_empty());
        Some(Self {
            is_https: scheme == "https",
            host: authority.host().trim_matches(['[', ']']).to_owned(),
            port: if has_port {
                uri.port_u16()?
            } else {
                DEFAULT_ADMIN_PORT
            },
            path: path.unwrap_or(DEFAULT_COMMAND_PATH).to_owned(),
        })
    }

    fn authority(&self) -> String {
        format!("{}:{}", bracket_host(&self.host), self.port)
    }
}

/// The ways in which one server may be reached.
#[derive(Clone, Debug, Default)]
pub(super) struct Endpoint {
    /// Hosts and ports of the client port, which name the Unix socket.
    pub(super) local_socket_addresses: Vec<(String, u16)>,
    /// The admin server, which is used if there is no such socket on this host.
    pub(super) url: Option<AdminUrl>,
}

impl Endpoint {
    /// Resolves a URL, a client address or a `zoo.cfg`. `None` has the defaults of `zkd status`.
    pub(super) fn find(arg: Option<&str>) -> Result<Self, CommandError> {
        let mut endpoint = Self::default();
        match arg {
            Some(text) if text.contains("://") => {
                let invalid =
                    format!("invalid URL {text:?}: expected http[s]://HOST[:PORT][/PATH]");
                endpoint.url = Some(AdminUrl::parse(text).ok_or(CommandError::invalid(invalid))?);
            }
            _ => endpoint.local_socket_addresses = client_addresses(arg)?,
        }
        Ok(endpoint)
    }
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.local_socket_addresses.first(), &self.url) {
            (Some((host, port)), _) => write!(f, "{}:{port}", bracket_host(host)),
            (None, Some(url)) => f.write_str(&url.authority()),
            (None, None) => Ok(()),
        }
    }
}

/// Reason why a command has no result.
#[derive(Debug, thiserror::Error)]
pub(super) enum AdminError {
    #[error(
        "no zkd on this host offers a local socket for this client port. Run the command on the \
         server's host or in its container, with the server's zoo.cfg or client address. From \
         elsewhere, set admin.enableServer=true and use the URL http://{0}:8080. Apache ZooKeeper, \
         an older zkd and a server with admin.enableLocalSocket=false have no local socket"
    )]
    NoSocket(String),
    #[error(
        "ignoring the local socket {name}, because its user (uid {uid}) does not own the client \
         port. If the server is starting, try again; otherwise `ss -xlp` shows the socket's process"
    )]
    ForeignSocket { name: String, uid: u32 },
    #[error(
        "failed to connect to the local socket {path}: {cause}; run this command on the server's \
         host or in its container, as root or as the server's user, for example with sudo"
    )]
    InaccessibleSocket { path: String, cause: io::Error },
    #[error(
        "failed to connect to the admin server at {0}: {1}. Set admin.enableServer=true on that \
         server, or run the command on its host. Apache ZooKeeper does not have this command"
    )]
    Connect(String, io::Error),
    #[error("HTTPS needs --ca FILE, or --tls to trust the system's CAs")]
    NeedsTls,
    #[error("timed out waiting for a response")]
    TimedOut,
    #[error("failed to get a response: {0}")]
    Io(io::Error),
    #[error("{0}; --authorization sets that header")]
    Unauthorized(String),
    #[error("the server does not have this command: it is Apache ZooKeeper or an older zkd")]
    UnknownCommand,
    #[error("{0}")]
    Rejected(String),
    #[error("invalid response, probably not from zkd's admin commands: {0}")]
    Invalid(String),
    #[error("server {0} responded at this member's address; give each member's URL instead")]
    OtherServer(i64),
    #[error(
        "left out, because another argument has the same server id; only the members of one \
         ensemble can be summed"
    )]
    RepeatedId,
}

impl From<io::Error> for AdminError {
    fn from(error: io::Error) -> Self {
        match error.kind() {
            ErrorKind::TimedOut | ErrorKind::WouldBlock => Self::TimedOut,
            _ => Self::Io(error),
        }
    }
}

impl AdminError {
    pub(super) fn exit_status(&self) -> ExitStatus {
        match self {
            Self::NoSocket(_)
            | Self::ForeignSocket { .. }
            | Self::Connect(..)
            | Self::TimedOut
            | Self::Io(_) => ExitStatus::Unreachable,
            Self::InaccessibleSocket { cause, .. }
                if cause.kind() != ErrorKind::PermissionDenied =>
            {
                ExitStatus::Unreachable
            }
            Self::NeedsTls => ExitStatus::InvalidInput,
            _ => ExitStatus::Failure,
        }
    }
}

/// One admin command with its parameters.
pub(super) struct AdminRequest<'a> {
    /// The HTTP method.
    pub(super) method: &'a str,
    /// The name and the query, such as `top?sort=bytes`.
    pub(super) command: &'a str,
    /// Time that the command itself may take, in addition to `--timeout`.
    pub(super) duration: Duration,
}

/// Sender of admin commands, with its credentials.
#[derive(Clone)]
pub(super) struct AdminClient {
    authorization: Option<String>,
    timeout: Duration,
    /// If set, the admin port is never contacted without TLS.
    tls: Option<TlsClient>,
}

impl AdminClient {
    pub(super) fn new(args: &AdminArgs) -> Result<Self, CommandError> {
        if (args.authorization.as_ref()).is_some_and(|value| value.contains(char::is_control)) {
            let problem = "--authorization: the value contains a control character";
            return Err(CommandError::invalid(problem));
        }
        Ok(Self {
            authorization: args.authorization.clone(),
            timeout: args.timeout,
            tls: args.security.load()?.tls,
        })
    }

    /// Runs a command and returns its JSON response, in which all text is [`printable`].
    pub(super) fn call(
        &self,
        to: &Endpoint,
        request: &AdminRequest<'_>,
    ) -> Result<Value, AdminError> {
        let read_timeout = self.timeout + request.duration;
        let url = match local_socket::connect(&to.local_socket_addresses) {
            Ok(stream) => return call_on(stream, request.command, read_timeout),
            Err(error) => to.url.as_ref().ok_or(error)?,
        };

        if url.is_https && self.tls.is_none() {
            return Err(AdminError::NeedsTls);
        }
        let stream = self.connect(url);
        let stream = stream.map_err(|error| AdminError::Connect(url.authority(), error))?;

        let authorization = self.authorization.as_ref();
        let authorization = authorization.map(|value| format!("Authorization: {value}\r\n"));
        // With HTTP/1.0, the response is not chunked and ends with the connection.
        let head = format!(
            "{} {}/{} HTTP/1.0\r\nHost: {}\r\n{}Content-Length: 0\r\n\r\n",
            request.method,
            url.path,
            request.command,
            url.authority(),
            authorization.unwrap_or_default()
        );
        stream.set_read_timeout(Some(read_timeout))?;
        let response = match &self.tls {
            Some(tls) => exchange(tls.connect(stream, &url.host)?, &head),
            None => exchange(stream, &head),
        };
        parse_http(&response?)
    }

    fn connect(&self, url: &AdminUrl) -> io::Result<TcpStream> {
        let mut result = Err(ErrorKind::AddrNotAvailable.into());
        for address in (url.host.as_str(), url.port).to_socket_addrs()? {
            result = result.or_else(|_| TcpStream::connect_timeout(&address, self.timeout));
        }
        result
    }
}

/// Runs a command through the Unix socket of the server that has one of these client ports.
pub(super) fn call_local(
    addresses: &[(String, u16)],
    command: &str,
    timeout: Duration,
) -> Result<Value, AdminError> {
    call_on(local_socket::connect(addresses)?, command, timeout)
}

fn call_on(stream: UnixStream, command: &str, timeout: Duration) -> Result<Value, AdminError> {
    stream.set_read_timeout(Some(timeout))?;
    parse_response(&exchange(stream, &format!("{command}\n"))?)
}

/// Sends `request` and reads until the connection ends. A server that rejects the caller may close
/// without reading, so errors count only if there is no response.
fn exchange(mut stream: impl Read + Write, request: &str) -> io::Result<String> {
    let written = stream.write_all(request.as_bytes());
    let mut response = Vec::new();
    let read = stream.take(RESPONSE_BYTES_MAX).read_to_end(&mut response);
    if response.is_empty() {
        written?;
        read?;
        return Err(io::Error::other("the server closed the connection"));
    }
    Ok(String::from_utf8_lossy(&response).into_owned())
}

fn parse_http(response: &str) -> Result<Value, AdminError> {
    let (head, body) = response.split_once("\r\n\r\n").unwrap_or(("", response));
    match (head.split(' ').nth(1), parse_response(body)) {
        (Some("401" | "403"), Err(AdminError::Rejected(why))) => Err(AdminError::Unauthorized(why)),
        (_, result) => result,
    }
}

fn parse_response(body: &str) -> Result<Value, AdminError> {
    let Ok(mut value @ Value::Object(_)) = serde_json::from_str::<Value>(body) else {
        let start: String = body.trim().chars().take(100).collect();
        return Err(AdminError::Invalid(printable(&start)));
    };
    escape_strings(&mut value);
    match value["error"].as_str() {
        Some(error) if error.starts_with("Unknown command") => Err(AdminError::UnknownCommand),
        Some(error) => Err(AdminError::Rejected(error.to_owned())),
        None => Ok(value),
    }
}

/// Escapes all text of a response. zkd does that itself, but the peer may be another program.
fn escape_strings(value: &mut Value) {
    match value {
        Value::String(text) => *text = printable(text),
        Value::Array(items) => items.iter_mut().for_each(escape_strings),
        Value::Object(fields) => fields.values_mut().for_each(escape_strings),
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_urls_with_the_defaults_of_the_admin_server() {
        let parts = |text| AdminUrl::parse(text).map(|it| (it.is_https, it.authority(), it.path));
        let expected = |https, at: &str, path: &str| Some((https, at.to_owned(), path.to_owned()));
        assert_eq!(
            parts("http://zk1"),
            expected(false, "zk1:8080", "/commands")
        );
        assert_eq!(parts("https://[::1]:9/a/"), expected(true, "[::1]:9", "/a"));
        for bad in [
            "ftp://zk1",
            "http://",
            "http://zk1:99999",
            "http://u:p@zk1:1",
            "http://a/?b",
        ] {
            assert_eq!(parts(bad), None, "{bad}");
        }
    }

    #[test]
    fn no_response_can_control_the_terminal() {
        let value = parse_response(r#"{"rows": [{"name": "/\u001b[2J\u009b"}]}"#).unwrap();
        assert_eq!(value["rows"][0]["name"], r"/\u{1b}[2J\u{9b}");
        for body in ["\u{1b}[2J", r#"{"error": "\u001b[2J"}"#, "[]"] {
            let message = parse_response(body).unwrap_err().to_string();
            assert!(!message.contains(char::is_control), "{message:?}");
        }
    }
}
