//! Kerberos authentication. Each JAAS section that uses Kerberos gets a helper process, which
//! verifies the tokens of peers or creates this server's tokens.
//!
//! The helper is this same executable ([`helper`]). The GSSAPI library is written in C, blocks on
//! files and on the KDC, and finds its keys through environment variables. A separate process gives
//! it its own environment and isolates the server from its failures.
//!
//! Invariants:
//! - Every wait has a timeout.
//! - If a helper exits, its pending authentications fail, and the next one starts a new helper.

mod advice;
mod frame;
#[cfg(feature = "kerberos")]
pub(super) mod helper;

use std::collections::HashMap;
use std::ffi::OsString;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream as StdStream;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;
use tokio::net::unix::{OwnedReadHalf, OwnedWriteHalf};
use tokio::sync::{mpsc, oneshot};

use self::frame::HEAD;
pub(super) use self::frame::{Answer, TOKEN_MAX};
use crate::config::{Config, KerberosSource, Role};

/// Capacity of the request queue to a helper. Senders wait while it is full.
const ASKS_MAX: usize = 1024;
/// Timeout of one request. It is longer than the library's own retries against an unresponsive KDC.
const PATIENCE: Duration = Duration::from_secs(30);
/// Id of the exchange that only checks whether the helper can acquire its credentials.
const TRIAL: u64 = 0;

/// Handle of the helper process for one JAAS section.
#[derive(Clone, Debug)]
pub(super) struct Kerberos {
    asks: mpsc::Sender<Ask>,
    next: Arc<AtomicU64>,
}

/// One GSSAPI authentication in progress, incoming or outgoing.
#[derive(Debug)]
pub(super) struct Exchange {
    asks: mpsc::Sender<Ask>,
    id: u64,
}

#[derive(Debug)]
struct Ask {
    exchange: u64,
    token: Vec<u8>,
    answer: oneshot::Sender<Answer>,
}

/// Reply channels of the pending requests, by exchange id.
type Waiting = Mutex<HashMap<u64, oneshot::Sender<Answer>>>;

impl Kerberos {
    /// Starts the helper for `section` if that section uses Kerberos, and logs the result of a
    /// self-test.
    pub(super) fn of(config: &Config, section: &str, role: Role) -> Option<Self> {
        let auth = &config.auth;
        auth.jaas
            .kerberos(section)
            .filter(|_| auth.obstacle(section, role).is_none())?;
        let place = format!("section {section} of {}", auth.jaas.file);
        let (args, variables) = told(config, section, role);
        let kerberos = Self::start(move || launch(&args, &variables));
        let trial = Exchange {
            asks: kerberos.asks.clone(),
            id: TRIAL,
        };
        tokio::spawn(async move {
            let who = match role {
                Role::Accepts => "Kerberos authentication to this server will fail",
                Role::LogsIn => "this server cannot authenticate with Kerberos",
            };
            match trial.step(&[]).await {
                Ok(_) => tracing::info!("Kerberos is ready ({place})"),
                Err(what) => tracing::error!("{who} ({place}): {what}"),
            }
        });
        Some(kerberos)
    }

    fn start(launch: impl Fn() -> io::Result<(StdStream, Option<Child>)> + Send + 'static) -> Self {
        let (asks, asked) = mpsc::channel(ASKS_MAX);
        tokio::spawn(drive(launch, asked));
        Self {
            asks,
            next: Arc::new(AtomicU64::new(TRIAL + 1)),
        }
    }

    /// Starts a new exchange.
    pub(super) fn exchange(&self) -> Exchange {
        Exchange {
            asks: self.asks.clone(),
            id: self.next.fetch_add(1, Ordering::Relaxed),
        }
    }
}

impl Exchange {
    /// Passes the peer's token to the helper and returns its response. When this server is the
    /// initiator, the first call passes the target's principal name instead.
    ///
    /// # Errors
    /// If the token is too long or rejected, or the helper fails or times out.
    pub(super) async fn step(&self, token: &[u8]) -> Result<Answer, String> {
        if token.len() > TOKEN_MAX {
            return Err(format!("the Kerberos token is longer than {TOKEN_MAX} bytes"));
        }
        let (answer, answered) = oneshot::channel();
        let ask = Ask {
            exchange: self.id,
            token: token.to_vec(),
            answer,
        };
        let asking = async {
            self.asks.send(ask).await.ok()?;
            answered.await.ok()
        };
        match tokio::time::timeout(PATIENCE, asking).await {
            Ok(Some(Answer::Refused(what))) => Err(advice::advised(&what)),
            Ok(Some(answer)) => Ok(answer),
            Ok(None) => {
                Err("the Kerberos helper process exited; it will be restarted".to_owned())
            }
            Err(_) => Err(format!(
                "the Kerberos helper process did not respond within {} s",
                PATIENCE.as_secs()
            )),
        }
    }
}

/// Returns the arguments and extra environment variables of a helper. It inherits the server's
/// other variables.
fn told(
    config: &Config,
    section: &str,
    role: Role,
) -> (Vec<OsString>, Vec<(&'static str, OsString)>) {
    let auth = &config.auth;
    let login = auth.jaas.kerberos(section);
    let principal = login.as_ref().and_then(|login| login.principal.clone());
    let role_word = match role {
        Role::Accepts => "accept",
        Role::LogsIn => "log-in",
    };
    let mut args = vec!["kerberos".into(), role_word.into()];
    args.push(auth.kerberos.auth_to_local.clone().into());
    args.extend(principal.map(OsString::from));
    let file = |path: &Path| {
        let mut name = OsString::from("FILE:");
        name.push(path);
        name
    };
    let mut variables = Vec::new();
    if let Some(path) = &auth.kerberos.file {
        variables.push(("KRB5_CONFIG", path.clone().into()));
    }
    match (login.map(|login| login.source), role) {
        (Some(KerberosSource::KeyTab(path)), Role::Accepts) => {
            variables.extend(path.map(|path| ("KRB5_KTNAME", file(&path))));
        }
        (Some(KerberosSource::KeyTab(path)), Role::LogsIn) => {
            // Default to the system's service keytab, not to the library's default client keytab.
            let path = path.unwrap_or_else(|| "/etc/krb5.keytab".into());
            variables.push(("KRB5_CLIENT_KTNAME", file(&path)));
            // Tickets are obtained and renewed with this keytab, and cached privately in memory.
            variables.push(("KRB5CCNAME", "MEMORY:zkd".into()));
        }
        (Some(KerberosSource::TicketCache(path)), _) => {
            variables.extend(path.map(|path| ("KRB5CCNAME", file(&path))));
        }
        _ => {}
    }
    (args, variables)
}

/// Spawns the helper. It exits when the returned socket closes, which also covers a killed server.
fn launch(
    args: &[OsString],
    variables: &[(&'static str, OsString)],
) -> io::Result<(StdStream, Option<Child>)> {
    let (ours, theirs) = StdStream::pair()?;
    // `/proc/self/exe` is the running executable, even if an upgrade has replaced the file on disk.
    let child = Command::new("/proc/self/exe")
        .arg0("zkd")
        .args(args)
        .envs(variables.iter().map(|(name, value)| (name, value)))
        .stdin(Stdio::from(OwnedFd::from(theirs)))
        .stdout(Stdio::null())
        .spawn()?;
    Ok((ours, Some(child)))
}

/// Forwards requests to the helper, and starts a helper whenever a request finds none running.
async fn drive(
    launch: impl Fn() -> io::Result<(StdStream, Option<Child>)>,
    mut asked: mpsc::Receiver<Ask>,
) {
    while let Some(first) = asked.recv().await {
        let launched = launch().and_then(|(stream, child)| {
            stream.set_nonblocking(true)?;
            Ok((UnixStream::from_std(stream)?, child))
        });
        let (stream, child) = match launched {
            Ok(launched) => launched,
            Err(error) => {
                let what = format!("failed to start the Kerberos helper process: {error}");
                let _ = first.answer.send(Answer::Refused(what));
                continue;
            }
        };
        let waiting = Waiting::default();
        let (read, write) = stream.into_split();
        tokio::select! {
            _ = listen(read, &waiting) => {}
            _ = speak(write, first, &mut asked, &waiting) => {}
        }
        if let Some(mut child) = child {
            // The helper has exited or is about to; kill and reap it so that nothing is left.
            tokio::task::spawn_blocking(move || child.kill().and_then(|()| child.wait()));
        }
    }
}

/// Sends requests to the helper until the queue closes or a write fails.
async fn speak(
    mut write: OwnedWriteHalf,
    first: Ask,
    asked: &mut mpsc::Receiver<Ask>,
    waiting: &Waiting,
) -> io::Result<()> {
    let mut next = Some(first);
    while let Some(ask) = next {
        waiting.lock().insert(ask.exchange, ask.answer);
        write
            .write_all(&frame::ask(ask.exchange, &ask.token))
            .await?;
        next = asked.recv().await;
    }
    Ok(())
}

/// Reads the helper's responses and delivers each to its requester.
async fn listen(mut read: OwnedReadHalf, waiting: &Waiting) -> io::Result<()> {
    loop {
        let mut head = [0; HEAD];
        read.read_exact(&mut head).await?;
        let (exchange, length) = frame::head(head)?;
        let mut body = vec![0; length];
        read.read_exact(&mut body).await?;
        let answer = Answer::read(&body)?;
        let answered = waiting.lock().remove(&exchange);
        if let Some(answered) = answered {
            let _ = answered.send(answer); // the requester may be gone
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};

    use super::*;

    /// Fake helper that echoes each token, and exits on an empty one.
    fn echo() -> io::Result<(StdStream, Option<Child>)> {
        let (ours, mut theirs) = StdStream::pair()?;
        std::thread::spawn(move || {
            loop {
                let mut head = [0; HEAD];
                theirs.read_exact(&mut head).unwrap();
                let (exchange, length) = frame::head(head).unwrap();
                let mut token = vec![0; length];
                theirs.read_exact(&mut token).unwrap();
                if token.is_empty() {
                    return;
                }
                let answer = Answer::Token(token).to_frame(exchange);
                theirs.write_all(&answer).unwrap();
            }
        });
        Ok((ours, None))
    }

    #[tokio::test]
    async fn a_process_that_ends_is_followed_by_another() {
        let kerberos = Kerberos::start(echo);
        let (first, second) = (kerberos.exchange(), kerberos.exchange());
        for _ in 0..3 {
            let (a, b) = tokio::join!(first.step(b"a"), second.step(b"b"));
            assert_eq!(a, Ok(Answer::Token(b"a".to_vec())));
            assert_eq!(b, Ok(Answer::Token(b"b".to_vec())));
            let told = first.step(b"").await.unwrap_err();
            assert!(told.contains("exited"), "{told}");
        }
        let told = first.step(&vec![0; TOKEN_MAX + 1]).await.unwrap_err();
        assert!(told.contains("longer than"), "{told}");
    }

    #[tokio::test]
    async fn a_process_that_cannot_be_started_is_told() {
        let kerberos = Kerberos::start(|| Err(io::Error::other("no such thing")));
        for _ in 0..2 {
            let told = kerberos.exchange().step(b"a").await.unwrap_err();
            assert!(told.ends_with("helper process: no such thing"), "{told}");
        }
    }

    /// Keytabs are passed in the environment, and the arguments contain no secrets.
    #[test]
    fn each_section_has_its_own_keys() {
        const MODULE: &str = "com.sun.security.auth.module.Krb5LoginModule required";
        let jaas = format!(
            "Server {{ {MODULE} useKeyTab=true keyTab=\"/s\" principal=\"zookeeper/a\"; }};\n\
             QuorumLearner {{ {MODULE} useKeyTab=true keyTab=\"/l\" principal=\"learner/a\"; }};\n\
             Cached {{ {MODULE} useTicketCache=true ticketCache=\"/c\"; }};"
        );
        let text = "dataDir=/d\njava.security.krb5.conf=/k\n";
        let (config, _) = Config::parse(text, "zoo.cfg").unwrap();
        let (config, _) = config.with_jaas(&jaas, "jaas.conf").unwrap();
        let told = |section, role| {
            let (args, variables) = told(&config, section, role);
            let variables = variables.into_iter();
            let variables = variables.map(|(name, value)| format!(" {name}={}", value.display()));
            let args: Vec<String> = args.iter().map(|arg| arg.display().to_string()).collect();
            args.join(" ") + &variables.collect::<String>()
        };
        assert_eq!(
            told("Server", Role::Accepts),
            "kerberos accept DEFAULT zookeeper/a KRB5_CONFIG=/k KRB5_KTNAME=FILE:/s"
        );
        assert_eq!(
            told("QuorumLearner", Role::LogsIn),
            "kerberos log-in DEFAULT learner/a KRB5_CONFIG=/k KRB5_CLIENT_KTNAME=FILE:/l KRB5CCNAME=MEMORY:zkd"
        );
        assert_eq!(
            told("Cached", Role::LogsIn),
            "kerberos log-in DEFAULT KRB5_CONFIG=/k KRB5CCNAME=FILE:/c"
        );
    }
}
