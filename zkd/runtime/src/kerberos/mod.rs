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

pub(crate) mod check;
pub(crate) mod client;
mod frame;
mod gss;
pub(crate) mod helper;
mod hints;
mod krb5_conf;
pub(crate) mod names;
mod process;
mod tickets;

use std::collections::HashMap;
use std::io;
use std::os::unix::net::UnixStream as StdStream;
use std::process::Child;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;
use tokio::net::unix::{OwnedReadHalf, OwnedWriteHalf};
use tokio::sync::{mpsc, oneshot};
use zkd_config::{Config, JaasRole};
use zkd_proto::log;

use self::frame::{HEADER_LEN, NOTICE_ID};
pub(crate) use self::frame::{HelperResponse, TOKEN_MAX};
use self::process::HelperCommand;

/// Capacity of the request queue to a helper. Senders wait while it is full.
const REQUESTS_MAX: usize = 1024;
/// Timeout of one request. It is longer than the library's own retries against an unresponsive KDC.
const HELPER_TIMEOUT: Duration = Duration::from_secs(30);
/// Id of the exchange that only checks whether the helper can acquire its credentials.
const SELF_TEST_ID: u64 = 0;
const FIRST_EXCHANGE_ID: u64 = 1;

/// Handle of the helper process for one JAAS section.
#[derive(Clone, Debug)]
pub(crate) struct KerberosHelperHandle {
    requests: mpsc::Sender<HelperRequest>,
    next_id: Arc<AtomicU64>,
}

/// One GSSAPI authentication in progress, incoming or outgoing.
#[derive(Debug)]
pub(crate) struct GssExchange {
    requests: mpsc::Sender<HelperRequest>,
    id: u64,
}

/// Reason why a step of an [`GssExchange`] failed.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ExchangeError {
    #[error("the Kerberos token is longer than {} bytes", TOKEN_MAX)]
    TokenTooLong,
    /// The helper rejected the token or could not be started, for this reason.
    #[error("{}", hints::with_hint(.0))]
    Failed(String),
    #[error("the Kerberos helper process exited; it will be restarted")]
    HelperExited,
    #[error("the KDC or the Kerberos helper process did not respond within {} s", HELPER_TIMEOUT.as_secs())]
    TimedOut,
}

#[derive(Debug)]
struct HelperRequest {
    exchange: u64,
    token: Vec<u8>,
    reply: oneshot::Sender<HelperResponse>,
}

/// Reply channels of the pending requests, by exchange id.
type PendingRequests = Mutex<HashMap<u64, oneshot::Sender<HelperResponse>>>;

impl KerberosHelperHandle {
    /// Starts the helper for `section` if that section uses Kerberos, and logs the result of a
    /// self-test.
    pub(crate) fn from_config(config: &Config, section: &str, role: JaasRole) -> Option<Self> {
        let auth = &config.auth;
        let login = auth
            .jaas
            .kerberos(section)
            .filter(|_| auth.section_problem(section, role).is_none())?;
        let source = format!("section {section} of {}", auth.jaas.file);

        let command = HelperCommand::new(&auth.kerberos, &login, role);
        let kerberos = Self::start(move || {
            let command = command
                .as_ref()
                .map_err(|error| io::Error::from(error.kind()))?;
            let (stream, child) = command.spawn()?;
            Ok((stream, Some(child)))
        });

        let self_test = GssExchange {
            requests: kerberos.requests.clone(),
            id: SELF_TEST_ID,
        };
        tokio::spawn(async move {
            let failure = match role {
                JaasRole::Accepts => "Kerberos authentication to this server will fail",
                JaasRole::LogsIn => "this server cannot authenticate with Kerberos",
            };
            match self_test.step(&[]).await {
                Ok(_) => log::info!("Kerberos is ready ({source})"),
                Err(error) => log::error!("{failure} ({source}): {error}"),
            }
        });
        Some(kerberos)
    }

    fn start(launch: impl Fn() -> io::Result<(StdStream, Option<Child>)> + Send + 'static) -> Self {
        let (requests, receiver) = mpsc::channel(REQUESTS_MAX);
        tokio::spawn(run_helper_supervisor(launch, receiver));
        Self {
            requests,
            next_id: Arc::new(AtomicU64::new(FIRST_EXCHANGE_ID)),
        }
    }

    /// Starts a new exchange.
    pub(crate) fn new_exchange(&self) -> GssExchange {
        GssExchange {
            requests: self.requests.clone(),
            id: self.next_id.fetch_add(1, Ordering::Relaxed),
        }
    }
}

impl GssExchange {
    /// Passes the peer's token to the helper and returns its response. When this server is the
    /// initiator, the first call passes the target's principal name instead, and an empty
    /// token reports that the target has rejected the ticket.
    ///
    /// # Errors
    /// If the token is too long or rejected, or the helper fails or times out.
    pub(crate) async fn step(&self, token: &[u8]) -> Result<HelperResponse, ExchangeError> {
        if token.len() > TOKEN_MAX {
            return Err(ExchangeError::TokenTooLong);
        }
        let (reply, response) = oneshot::channel();
        let request = HelperRequest {
            exchange: self.id,
            token: token.to_vec(),
            reply,
        };
        let round_trip = async {
            self.requests.send(request).await.ok()?;
            response.await.ok()
        };
        match tokio::time::timeout(HELPER_TIMEOUT, round_trip).await {
            Ok(Some(HelperResponse::Failed(error))) => Err(ExchangeError::Failed(error)),
            Ok(Some(response)) => Ok(response),
            Ok(None) => Err(ExchangeError::HelperExited),
            Err(_) => Err(ExchangeError::TimedOut),
        }
    }
}

/// Forwards requests to the helper, and starts a helper whenever a request finds none running.
async fn run_helper_supervisor(
    launch: impl Fn() -> io::Result<(StdStream, Option<Child>)>,
    mut requests: mpsc::Receiver<HelperRequest>,
) {
    while let Some(first) = requests.recv().await {
        let launched = launch().and_then(|(stream, child)| {
            stream.set_nonblocking(true)?;
            Ok((UnixStream::from_std(stream)?, child))
        });
        let (stream, child) = match launched {
            Ok(launched) => launched,
            Err(error) => {
                let reason = format!("failed to start the Kerberos helper process: {error}");
                let _ = first.reply.send(HelperResponse::Failed(reason));
                continue;
            }
        };

        let pending = PendingRequests::default();
        let (read, write) = stream.into_split();
        tokio::select! {
            _ = read_responses(read, &pending) => {
                log::warn!("{}, and needs the KDC for new tickets", ExchangeError::HelperExited);
            }
            _ = send_requests(write, first, &mut requests, &pending) => {}
        }

        if let Some(mut child) = child {
            // The helper has exited or is about to; kill and reap it so that nothing is left.
            tokio::task::spawn_blocking(move || child.kill().and_then(|()| child.wait()));
        }
    }
}

/// Sends requests to the helper until the queue closes or a write fails.
async fn send_requests(
    mut write: OwnedWriteHalf,
    first: HelperRequest,
    requests: &mut mpsc::Receiver<HelperRequest>,
    pending: &PendingRequests,
) -> io::Result<()> {
    let mut next = Some(first);
    while let Some(request) = next {
        pending.lock().insert(request.exchange, request.reply);
        write
            .write_all(&frame::encode_request(request.exchange, &request.token))
            .await?;
        next = requests.recv().await;
    }
    Ok(())
}

/// Reads the helper's responses and delivers each to its requester.
async fn read_responses(mut read: OwnedReadHalf, pending: &PendingRequests) -> io::Result<()> {
    loop {
        let mut head = [0; HEADER_LEN];
        read.read_exact(&mut head).await?;
        let (exchange, length) = frame::decode_header(head)?;
        let mut body = vec![0; length];
        read.read_exact(&mut body).await?;
        let response = HelperResponse::decode(&body)?;
        if let (NOTICE_ID, HelperResponse::Failed(notice)) = (exchange, &response) {
            log::warn!("{}", hints::with_hint(notice));
        }
        let reply = pending.lock().remove(&exchange);
        if let Some(reply) = reply {
            let _ = reply.send(response); // the requester may be gone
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
                let mut head = [0; HEADER_LEN];
                theirs.read_exact(&mut head).unwrap();
                let (exchange, length) = frame::decode_header(head).unwrap();
                let mut token = vec![0; length];
                theirs.read_exact(&mut token).unwrap();
                if token.is_empty() {
                    return;
                }
                let answer = HelperResponse::Token(token).to_frame(exchange);
                theirs.write_all(&answer).unwrap();
            }
        });
        Ok((ours, None))
    }

    #[tokio::test]
    async fn helper_is_restarted_after_it_exits() {
        let kerberos = KerberosHelperHandle::start(echo);
        let (first, second) = (kerberos.new_exchange(), kerberos.new_exchange());
        for _ in 0..3 {
            let (a, b) = tokio::join!(first.step(b"a"), second.step(b"b"));
            assert_eq!(a, Ok(HelperResponse::Token(b"a".to_vec())));
            assert_eq!(b, Ok(HelperResponse::Token(b"b".to_vec())));
            let error = first.step(b"").await.unwrap_err();
            assert_eq!(error, ExchangeError::HelperExited);
        }
        let error = first.step(&vec![0; TOKEN_MAX + 1]).await.unwrap_err();
        assert_eq!(error, ExchangeError::TokenTooLong);
    }

    #[tokio::test]
    async fn failure_to_start_the_helper_is_reported() {
        let kerberos = KerberosHelperHandle::start(|| Err(io::Error::other("no such thing")));
        for _ in 0..2 {
            let error = kerberos.new_exchange().step(b"a").await.unwrap_err();
            let error = error.to_string();
            assert!(error.ends_with("helper process: no such thing"), "{error}");
        }
    }
}
