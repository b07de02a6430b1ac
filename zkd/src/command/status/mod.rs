//! `zkd status`: asks a running server whether it serves clients, for probes where there is no `nc`.
//!
//! Law kept here: the answer comes within the time limit, whatever names, networks and servers do. A server may be
//! found at several addresses (a name with more than one, or a port that is open on all): all are asked at once, and one
//! that serves is enough. What is asked is `srvr`, which every ZooKeeper server answers. Counterpart:
//! `zkServer.sh status`.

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

/// The longest answer that is read; `srvr` has some 300 bytes.
const ANSWER_MAX: u64 = 64 << 10;

/// Printed below the help of the command.
const AFTER_HELP: &str = "\
Exit codes:
  0  the server serves clients
  1  it does not, or nobody answered in time
  2  wrong arguments or configuration

Examples:
  zkd status                      the server of ./zoo.cfg, or if there is none 127.0.0.1:2181
  zkd status /conf/zoo.cfg        where this file says that the server listens
  zkd status '[::1]:2181' --timeout 1s
  HEALTHCHECK CMD [\"zkd\", \"status\", \"/conf/zoo.cfg\"]";

/// Arguments of `status`.
#[derive(Debug, Args)]
#[command(after_help = AFTER_HELP)]
pub(crate) struct StatusArgs {
    /// Where the server listens for clients (HOST:PORT, HOST or PORT), or its configuration. Without it: ./zoo.cfg; if there is
    /// none, what the variables of ZooKeeper's container image say; without those 127.0.0.1:2181.
    #[arg(value_name = "ADDRESS|FILE")]
    pub(crate) target: Option<String>,

    /// How long to wait for an answer: 5s, 500ms.
    #[arg(long, value_name = "TIME", default_value = "5s", value_parser = duration)]
    pub(crate) timeout: Duration,

    /// Print one JSON object, also if the server does not serve.
    #[arg(long)]
    pub(crate) json: bool,
}

/// Asks, and ends with 0 only if the server serves clients.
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

/// As what the server of a configuration serves clients, or why it does not.
pub(super) fn mode_of(config: &Config, limit: Duration) -> Result<String, String> {
    let target = Target::of_config(config)?;
    let visitor = target.tls.as_ref().map(Visitor::for_status).transpose()?;
    ask(&target, visitor.as_ref(), limit).mode()
}

/// The best answer that any of the target's addresses gives in time.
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
        let reason = format!("no answer within {limit:?}");
        Answer::none(target.to_string(), reason)
    })
}

fn best(answers: &Receiver<Answer>, deadline: Instant) -> Option<Answer> {
    let mut best: Option<Answer> = None;
    loop {
        match answers.recv_timeout(deadline.saturating_duration_since(Instant::now())) {
            Ok(answer) if answer.serves() => return Some(answer),
            // Who answers says more than who cannot be reached; the first address is the likeliest.
            Ok(answer) => {
                if best.as_ref().is_none_or(|best| answer.says_more_than(best)) {
                    best = Some(answer);
                }
            }
            Err(RecvTimeoutError::Disconnected) => return best,
            // One address is silent: that a second one refuses does not tell why.
            Err(RecvTimeoutError::Timeout) => return best.filter(Answer::is_said),
        }
    }
}

/// Asks at every address of a host at once: a silent one must not hold up the others.
fn ask_host(
    host: &str,
    port: u16,
    visitor: Option<&Visitor>,
    deadline: Instant,
    answers: &Sender<Answer>,
) {
    // Nobody is left to hear it if another answer was enough.
    let tell = |answer| drop(answers.send(answer));
    let found = match (host, port).to_socket_addrs() {
        Ok(found) => found,
        Err(error) => {
            let name = target::named(host, port);
            return tell(Answer::none(name, format!("has no address: {error}")));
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
                    // Only for people, and only where 4lw.commands.whitelist has it: no reason to miss the time limit.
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
    // A server that goes on and on is stopped by the caller, who does not wait for this thread.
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

/// What a failure means to whoever looks after the server.
fn reason(error: &io::Error) -> String {
    match error.kind() {
        ErrorKind::ConnectionRefused => "nobody listens there".to_owned(),
        ErrorKind::ConnectionReset | ErrorKind::BrokenPipe => answer::CLOSED.to_owned(),
        ErrorKind::TimedOut | ErrorKind::WouldBlock => "no answer in time".to_owned(),
        _ => format!("cannot be asked: {error}"),
    }
}

/// `5s`, `500ms`, `1.5s`; a number alone are seconds.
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
        _ => Err("expected a time such as 5s or 500ms".to_owned()),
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
