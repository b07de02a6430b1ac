//! `zkd status`: checks whether a running server is serving clients, for health probes in images
//! without `nc`.
//!
//! The command returns within its timeout, even if DNS, the network or the server hangs. A server
//! may have several addresses (a name with several records, or a wildcard bind). All are queried in
//! parallel, and one that serves is enough. The query is `srvr`, which ZooKeeper enables by
//! default. Apache counterpart: `zkServer.sh status`.

mod outage;
mod srvr;
mod target;

use std::io::{self, ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::thread;
use std::time::{Duration, Instant};

use clap::Args;
use zkd::error::ExitStatus;
use zkd_config::Config;
use zkd_runtime::LocalTlsClient;

pub(super) use self::outage::{format_members, format_members_and_advice};
use self::srvr::SrvrResult;
use self::target::Target;
use super::{CommandError, print, print_stderr};

/// Maximum number of response bytes to read. A `srvr` response has about 300.
const RESPONSE_BYTES_MAX: u64 = 64 << 10;

/// Text printed at the end of `zkd status --help`.
const AFTER_HELP: &str = "\
If a member does not serve, the command names the cause. On the server's host, and as root or the
server's user, it also lists all members with their data, and says what to do.

Exit codes:
  0  the server is serving clients
  1  the server is not serving, or did not respond in time
  2  invalid arguments or configuration

Examples:
  zkd status                      query the server of ./zoo.cfg, or else 127.0.0.1:2181
  zkd status /conf/zoo.cfg        query the client port that this file configures
  zkd status '[::1]:2181' --timeout 1s
  HEALTHCHECK CMD [\"zkd\", \"status\", \"/conf/zoo.cfg\"]";

/// Arguments of `status`.
#[derive(Debug, Args)]
#[command(after_help = AFTER_HELP)]
pub(crate) struct StatusArgs {
    /// The server's client address (HOST:PORT, HOST or PORT) or its zoo.cfg. Default: ./zoo.cfg,
    /// then the environment variables of the official ZooKeeper image, then 127.0.0.1:2181.
    #[arg(value_name = "ADDRESS|FILE")]
    pub(crate) target: Option<String>,

    /// How long to wait for a response, such as 5s or 500ms.
    #[arg(long, value_name = "TIME", default_value = "5s", value_parser = parse_duration)]
    pub(crate) timeout: Duration,

    /// Print the result as a JSON object, even if the server is not serving.
    #[arg(long)]
    pub(crate) json: bool,
}

/// Queries the server. Exits with status 0 only if it is serving clients.
pub(crate) fn run(args: &StatusArgs) -> ExitStatus {
    let target = match Target::find(args.target.as_deref()) {
        Ok(target) => target,
        Err(problems) => return CommandError::invalid(problems).report(),
    };
    let tls = match target
        .tls
        .as_ref()
        .map(LocalTlsClient::for_status_commands)
        .transpose()
    {
        Ok(tls) => tls,
        Err(problem) => {
            print_stderr(&format!("error: {problem}"));
            return ExitStatus::InvalidInput;
        }
    };

    let deadline = Instant::now() + args.timeout;
    let mut status = query(&target, tls.as_ref(), args.timeout);
    if let Some(address) = status.address_of_outage() {
        let remaining = deadline.saturating_duration_since(Instant::now());
        status = status.with_outage(outage::query(&[address], remaining));
    }
    let exit_status = if status.is_serving() {
        ExitStatus::Success
    } else {
        ExitStatus::Failure
    };

    if args.json {
        return print(&format!("{}\n", status.json()), exit_status);
    }
    match status.text() {
        Ok(text) => print(&text, exit_status),
        Err(reason) => {
            print_stderr(&format!("error: {reason}"));
            exit_status
        }
    }
}

/// Returns the mode (such as `leader`) of the server that `config` describes, or the reason why it
/// is not serving.
pub(super) fn query_mode(config: &Config, timeout: Duration) -> Result<String, String> {
    let target = Target::from_config(config)?;
    let tls = target
        .tls
        .as_ref()
        .map(LocalTlsClient::for_status_commands)
        .transpose()?;
    query(&target, tls.as_ref(), timeout).mode()
}

/// Returns the hosts and ports of the client port that `config` describes.
pub(super) fn configured_addresses(config: &Config) -> Result<Vec<(String, u16)>, String> {
    Ok(Target::from_config(config)?.hosts)
}

/// Returns the hosts and ports that `zkd status` would query for this argument.
pub(super) fn client_addresses(arg: Option<&str>) -> Result<Vec<(String, u16)>, CommandError> {
    Ok(Target::find(arg).map_err(CommandError::invalid)?.hosts)
}

/// Queries all addresses of `target` and returns the most informative result within the timeout.
fn query(target: &Target, tls: Option<&LocalTlsClient>, timeout: Duration) -> SrvrResult {
    let deadline = Instant::now() + timeout;
    let (sender, results) = channel();
    for (host, port) in &target.hosts {
        let (host, port, sender) = (host.clone(), *port, sender.clone());
        let tls = tls.cloned();
        thread::spawn(move || query_host(&host, port, tls.as_ref(), deadline, &sender));
    }
    drop(sender);
    most_informative_result(&results, deadline).unwrap_or_else(|| {
        let reason = format!("no response within {timeout:?}");
        SrvrResult::no_response(target.to_string(), reason)
    })
}

fn most_informative_result(
    results: &Receiver<SrvrResult>,
    deadline: Instant,
) -> Option<SrvrResult> {
    let mut best: Option<SrvrResult> = None;
    loop {
        match results.recv_timeout(deadline.saturating_duration_since(Instant::now())) {
            Ok(answer) if answer.is_serving() => return Some(answer),
            // Prefer a response to a connection error. Otherwise keep the first result, which is
            // the likeliest address.
            Ok(answer) => {
                if best
                    .as_ref()
                    .is_none_or(|best| answer.is_more_informative_than(best))
                {
                    best = Some(answer);
                }
            }
            Err(RecvTimeoutError::Disconnected) => return best,
            // One address timed out, and a connection error from another one would not explain
            // that.
            Err(RecvTimeoutError::Timeout) => return best.filter(SrvrResult::has_response),
        }
    }
}

/// Queries all addresses of a host in parallel, so that an unresponsive one does not delay the
/// others.
fn query_host(
    host: &str,
    port: u16,
    tls: Option<&LocalTlsClient>,
    deadline: Instant,
    results: &Sender<SrvrResult>,
) {
    // The receiver is gone if another address has already succeeded.
    let send = |answer| drop(results.send(answer));
    let found = match zkd_runtime::look_up(host, port).map_err(io::Error::from) {
        Ok(found) => found,
        Err(error) => {
            let name = target::format_address(host, port);
            return send(SrvrResult::no_response(
                name,
                format!("failed to resolve the host name: {error}"),
            ));
        }
    };

    for address in found {
        let results = results.clone();
        let tls = tls.cloned();
        thread::spawn(move || {
            let tls = tls.as_ref();
            let answer = match query_address(address, tls, "srvr", deadline) {
                Ok(text) => {
                    let answer = SrvrResult::parse(address, &text);
                    // The other words only add detail, so each gets at most half the remaining time.
                    let detail = |word, is_wanted: bool| {
                        let now = Instant::now();
                        let deadline = now + deadline.saturating_duration_since(now) / 2;
                        let text = is_wanted.then(|| query_address(address, tls, word, deadline));
                        text.and_then(Result::ok).unwrap_or_default()
                    };
                    let mntr = detail("mntr", answer.is_serving());
                    // Apache ZooKeeper logs a warning for a word that it does not know.
                    let may_be_zkd = text.contains("zkd") || text.contains("not currently serving");
                    answer
                        .with_mntr_session_count(&mntr)
                        .with_data_state(&detail("dsta", may_be_zkd))
                }
                Err(error) => SrvrResult::no_response(address.to_string(), describe_error(&error)),
            };
            drop(results.send(answer));
        });
    }
}

fn query_address(
    address: SocketAddr,
    tls: Option<&LocalTlsClient>,
    command: &str,
    deadline: Instant,
) -> io::Result<String> {
    let remaining = || match deadline.saturating_duration_since(Instant::now()) {
        Duration::ZERO => Err(io::Error::from(ErrorKind::TimedOut)),
        rest => Ok(rest),
    };
    let stream = TcpStream::connect_timeout(&address, remaining()?)?;
    stream.set_write_timeout(Some(remaining()?))?;
    // A server that keeps sending cannot delay the result, because the caller does not wait for
    // this thread.
    stream.set_read_timeout(Some(remaining()?))?;
    match tls {
        None => send_command(stream, command),
        Some(visitor) => send_command(visitor.connect(stream)?, command),
    }
}

fn send_command(mut stream: impl Read + Write, command: &str) -> io::Result<String> {
    stream.write_all(command.as_bytes())?;
    let mut response = Vec::new();
    let read = stream.take(RESPONSE_BYTES_MAX).read_to_end(&mut response);
    if response.is_empty() {
        read?;
    }
    Ok(String::from_utf8_lossy(&response).into_owned())
}

/// Describes a connection error for the operator.
fn describe_error(error: &io::Error) -> String {
    match error.kind() {
        ErrorKind::ConnectionRefused => "connection refused: no server is listening".to_owned(),
        ErrorKind::ConnectionReset | ErrorKind::BrokenPipe => {
            srvr::CLOSED_WITHOUT_REPLY_MESSAGE.to_owned()
        }
        ErrorKind::TimedOut | ErrorKind::WouldBlock => {
            "timed out waiting for a response".to_owned()
        }
        _ => format!("query failed: {error}"),
    }
}

/// Parses a duration such as `5s`, `500ms` or `1.5s`. A plain number means seconds.
pub(super) fn parse_duration(text: &str) -> Result<Duration, String> {
    let time = zkd_proto::time::parse_wait(text).ok();
    time.filter(|time| *time >= Duration::from_millis(1))
        .ok_or_else(|| "expected a duration such as 5s or 500ms".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_durations() {
        for (text, ms) in [
            ("5s", 5000),
            ("500ms", 500),
            ("2", 2000),
            ("1.5s", 1500),
            ("1 hour", 3_600_000),
        ] {
            assert_eq!(
                parse_duration(text),
                Ok(Duration::from_millis(ms)),
                "{text}"
            );
        }
        for text in ["", "0", "-1s", "5x", "s", "1e999", "nan"] {
            assert!(parse_duration(text).is_err(), "{text:?}");
        }
    }
}
