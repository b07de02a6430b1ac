//! `zkd status`: checks whether a running server is serving clients, for health probes in images
//! without `nc`.
//!
//! The command returns within its timeout, even if DNS, the network or the server hangs. A server
//! may have several addresses (a name with several records, or a wildcard bind). All are queried in
//! parallel, and one that serves is enough. The query is `srvr`, which ZooKeeper enables by
//! default. Apache counterpart: `zkServer.sh status`.

mod answer;
mod target;

use std::io::{self, ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream, ToSocketAddrs};
use std::process::ExitCode;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::thread;
use std::time::{Duration, Instant};

use clap::Args;

use super::{EXIT_CONFIG, print, say};
use answer::Answer;
use target::Target;
use zkd::config::Config;
use zkd::runtime::Visitor;

/// Maximum number of response bytes to read. A `srvr` response has about 300.
const ANSWER_MAX: u64 = 64 << 10;

/// Text printed at the end of `zkd status --help`.
const AFTER_HELP: &str = "Exit codes:\n  0  the server is serving clients\n  1  the server is not serving, or did not \
     respond in time\n  2  invalid arguments or configuration\n\nExamples:\n  zkd \
     status                      query the server of ./zoo.cfg, or else 127.0.0.1:2181\n  zkd \
     status /conf/zoo.cfg        query the client port that this file configures\n  zkd status \
     '[::1]:2181' --timeout 1s\n  HEALTHCHECK CMD [\"zkd\", \"status\", \"/conf/zoo.cfg\"]";

/// Arguments of `status`.
#[derive(Debug, Args)]
#[command(after_help = AFTER_HELP)]
pub(crate) struct StatusArgs {
    /// The server's client address (HOST:PORT, HOST or PORT) or its zoo.cfg. Default: ./zoo.cfg,
    /// then the environment variables of the official ZooKeeper image, then 127.0.0.1:2181.
    #[arg(value_name = "ADDRESS|FILE")]
    pub(crate) target: Option<String>,

    /// How long to wait for a response, such as 5s or 500ms.
    #[arg(long, value_name = "TIME", default_value = "5s", value_parser = duration)]
    pub(crate) timeout: Duration,

    /// Print the result as a JSON object, even if the server is not serving.
    #[arg(long)]
    pub(crate) json: bool,
}

/// Queries the server. Exits with status 0 only if it is serving clients.
pub(crate) fn run(args: &StatusArgs) -> ExitCode {
    let target = match Target::find(args.target.as_deref()) {
        Ok(target) => target,
        Err(problems) => {
            for problem in problems.lines() {
                say(&format!("error: {problem}"));
            }
            return ExitCode::from(EXIT_CONFIG);
        }
    };
    let visitor = match target.tls.as_ref().map(Visitor::for_status).transpose() {
        Ok(visitor) => visitor,
        Err(problem) => {
            say(&format!("error: {problem}"));
            return ExitCode::from(EXIT_CONFIG);
        }
    };
    let answer = ask(&target, visitor.as_ref(), args.timeout);
    let code = if answer.serves() {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    };
    if args.json {
        return print(&format!("{}\n", answer.json()), code);
    }
    match answer.text() {
        Ok(text) => print(&text, code),
        Err(reason) => {
            say(&format!("error: {reason}"));
            code
        }
    }
}

/// Returns the mode (such as `leader`) of the server that `config` describes, or the reason why it
/// is not serving.
pub(super) fn mode_of(config: &Config, limit: Duration) -> Result<String, String> {
    let target = Target::of_config(config)?;
    let visitor = target.tls.as_ref().map(Visitor::for_status).transpose()?;
    ask(&target, visitor.as_ref(), limit).mode()
}

/// Queries all addresses of `target` and returns the most informative result within the timeout.
fn ask(target: &Target, visitor: Option<&Visitor>, limit: Duration) -> Answer {
    let deadline = Instant::now() + limit;
    let (sender, answers) = channel();
    for (host, port) in &target.hosts {
        let (host, port, sender) = (host.clone(), *port, sender.clone());
        let visitor = visitor.cloned();
        thread::spawn(move || ask_host(&host, port, visitor.as_ref(), deadline, &sender));
    }
    drop(sender);
    best(&answers, deadline).unwrap_or_else(|| {
        let reason = format!("no response within {limit:?}");
        Answer::none(target.to_string(), reason)
    })
}

fn best(answers: &Receiver<Answer>, deadline: Instant) -> Option<Answer> {
    let mut best: Option<Answer> = None;
    loop {
        match answers.recv_timeout(deadline.saturating_duration_since(Instant::now())) {
            Ok(answer) if answer.serves() => return Some(answer),
            // Prefer a response to a connection error. Otherwise keep the first result, which is
            // the likeliest address.
            Ok(answer) => {
                if best.as_ref().is_none_or(|best| answer.says_more_than(best)) {
                    best = Some(answer);
                }
            }
            Err(RecvTimeoutError::Disconnected) => return best,
            // One address timed out, and a connection error from another one would not explain
            // that.
            Err(RecvTimeoutError::Timeout) => return best.filter(Answer::is_said),
        }
    }
}

/// Queries all addresses of a host in parallel, so that an unresponsive one does not delay the
/// others.
fn ask_host(
    host: &str,
    port: u16,
    visitor: Option<&Visitor>,
    deadline: Instant,
    answers: &Sender<Answer>,
) {
    // The receiver is gone if another address has already succeeded.
    let tell = |answer| drop(answers.send(answer));
    let found = match (host, port).to_socket_addrs() {
        Ok(found) => found,
        Err(error) => {
            let name = target::named(host, port);
            return tell(Answer::none(name, format!("failed to resolve the host name: {error}")));
        }
    };
    for address in found {
        let (answers, visitor) = (answers.clone(), visitor.cloned());
        thread::spawn(move || {
            let visitor = visitor.as_ref();
            let answer = match ask_address(address, visitor, "srvr", deadline) {
                Ok(text) => {
                    let answer = Answer::said(address, &text);
                    let serves = answer.serves();
                    // `mntr` only adds detail and may not be whitelisted, so give it at most half
                    // the remaining time.
                    let rest = deadline.saturating_duration_since(Instant::now());
                    let soon = Instant::now() + rest / 2;
                    let figures = serves.then(|| ask_address(address, visitor, "mntr", soon));
                    answer.with_figures(&figures.and_then(Result::ok).unwrap_or_default())
                }
                Err(error) => Answer::none(address.to_string(), reason(&error)),
            };
            drop(answers.send(answer));
        });
    }
}

fn ask_address(
    address: SocketAddr,
    visitor: Option<&Visitor>,
    word: &str,
    deadline: Instant,
) -> io::Result<String> {
    let rest = || match deadline.saturating_duration_since(Instant::now()) {
        Duration::ZERO => Err(io::Error::from(ErrorKind::TimedOut)),
        rest => Ok(rest),
    };
    let stream = TcpStream::connect_timeout(&address, rest()?)?;
    stream.set_write_timeout(Some(rest()?))?;
    // A server that keeps sending cannot delay the result, because the caller does not wait for
    // this thread.
    stream.set_read_timeout(Some(rest()?))?;
    match visitor {
        None => ask_on(stream, word),
        Some(visitor) => ask_on(visitor.enter(stream)?, word),
    }
}

fn ask_on(mut stream: impl Read + Write, word: &str) -> io::Result<String> {
    stream.write_all(word.as_bytes())?;
    let mut answer = Vec::new();
    let read = stream.take(ANSWER_MAX).read_to_end(&mut answer);
    if answer.is_empty() {
        read?;
    }
    Ok(String::from_utf8_lossy(&answer).into_owned())
}

/// Describes a connection error for the operator.
fn reason(error: &io::Error) -> String {
    match error.kind() {
        ErrorKind::ConnectionRefused => "connection refused: no server is listening".to_owned(),
        ErrorKind::ConnectionReset | ErrorKind::BrokenPipe => answer::CLOSED.to_owned(),
        ErrorKind::TimedOut | ErrorKind::WouldBlock => "timed out waiting for a response".to_owned(),
        _ => format!("query failed: {error}"),
    }
}

/// Parses a duration such as `5s`, `500ms` or `1.5s`. A plain number means seconds.
pub(super) fn duration(text: &str) -> Result<Duration, String> {
    let (number, unit) = match text.find(|c: char| c.is_ascii_alphabetic()) {
        Some(at) => text.split_at(at),
        None => (text, "s"),
    };
    let scale = match unit {
        "ms" => 0.001,
        "s" => 1.0,
        "m" | "min" => 60.0,
        _ => 0.0,
    };
    let seconds = number.trim().parse::<f64>().map(|number| number * scale);
    match seconds.map(Duration::try_from_secs_f64) {
        Ok(Ok(time)) if time >= Duration::from_millis(1) => Ok(time),
        _ => Err("expected a duration such as 5s or 500ms".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times() {
        for (text, ms) in [("5s", 5000), ("500ms", 500), ("2", 2000), ("1.5s", 1500)] {
            assert_eq!(duration(text), Ok(Duration::from_millis(ms)), "{text}");
        }
        for text in ["", "0", "-1s", "5h", "s", "1e999", "nan"] {
            assert!(duration(text).is_err(), "{text:?}");
        }
    }
}
