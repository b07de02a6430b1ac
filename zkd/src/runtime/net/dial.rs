//! Connects to a server that may have several addresses.
//!
//! The attempts are staggered: the next address is tried when the earlier ones have failed or have
//! not responded for a short time. An address that refuses is retried while another is still
//! pending, because its server may be about to start.

use std::collections::VecDeque;
use std::fmt;
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::time::Duration;

use tokio::net::TcpStream;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{Instant, MissedTickBehavior};

use super::{Place, Reached};
use crate::config::delimited;

/// Delay before the next address is tried in parallel. It exceeds the round-trip time within a
/// region, so that normally only one connection is made.
const HEAD_START: Duration = Duration::from_millis(50);
/// Interval between new attempts to an address that does not respond. The kernel retransmits a SYN
/// only after 1, 3 and 7 s, so an attempt started just before a partition heals would take 1 s.
const CONNECT_AGAIN: Duration = Duration::from_millis(200);
/// Maximum number of concurrent attempts to one address. The first is never aborted, so that a
/// distant host has enough time.
const CONNECTS_MAX: usize = 8;
/// Maximum number of addresses tried for one server. A name with more is probably misconfigured.
const ADDRESSES_MAX: usize = 32;

/// Connects to whichever of the endpoints accepts first.
///
/// # Errors
/// If all endpoints fail, or none accepts within `timeout`. The message lists each address with its
/// error. If an address did not respond, so that a server may be running there, the kind is
/// [`ErrorKind::TimedOut`] or the network's error.
pub(in crate::runtime) async fn connect_any(
    places: &[Place],
    limit: Duration,
) -> io::Result<Reached> {
    let mut dial = Dial::new(places);
    let give_up = Instant::now() + limit;
    loop {
        dial.begin_due();
        if dial.is_over() {
            return Err(dial.failure());
        }
        let next = dial.next_begin().map_or(give_up, |next| next.min(give_up));
        tokio::select! {
            biased;
            Some(ended) = dial.attempts.join_next() => {
                if let Ok((index, result)) = ended
                    && let Some(stream) = dial.ended(index, result)
                {
                    let target = dial.targets.swap_remove(index);
                    return Ok(Reached {
                        stream,
                        address: target.address,
                        name: target.name,
                    });
                }
            }
            Some(found) = dial.names.join_next() => {
                if let Ok((place, found)) = found {
                    dial.found(&place, found);
                }
            }
            () = tokio::time::sleep_until(next) => {
                if Instant::now() >= give_up {
                    return Err(dial.failure());
                }
            }
        }
    }
}

/// One address of a server.
struct Target {
    address: SocketAddr,
    /// The host name that resolved to this address, if any.
    name: Option<String>,
    is_tried: bool,
    /// Why the last attempt failed, and when.
    failed: Option<(io::Error, Instant)>,
}

/// State of the connection attempts to one server.
struct Dial {
    /// DNS lookups in progress. Each has its own task, so that a slow one does not delay other
    /// addresses.
    names: JoinSet<(Place, io::Result<Vec<SocketAddr>>)>,
    nameless: Vec<(String, io::Error)>,
    targets: Vec<Target>,
    attempts: JoinSet<(usize, io::Result<TcpStream>)>,
    /// When the next untried address may be dialed.
    turn: Instant,
}

impl Dial {
    fn new(places: &[Place]) -> Self {
        let mut dial = Self {
            names: JoinSet::new(),
            nameless: Vec::new(),
            targets: Vec::new(),
            attempts: JoinSet::new(),
            turn: Instant::now(),
        };
        for (host, port) in places {
            if let Ok(ip) = host.parse() {
                dial.found(&(host.clone(), *port), Ok(vec![SocketAddr::new(ip, *port)]));
                continue;
            }
            // Resolve the name on every dial, because a server's address can change.
            let place = (host.clone(), *port);
            dial.names.spawn(async move {
                let found = tokio::net::lookup_host((place.0.as_str(), place.1)).await;
                let found = found.map(Iterator::collect);
                (place, found)
            });
        }
        dial
    }

    fn found(&mut self, (host, port): &Place, found: io::Result<Vec<SocketAddr>>) {
        match found {
            Err(error) => self
                .nameless
                .push((format!("{}:{port}", delimited(host)), error)),
            Ok(addresses) => {
                for address in addresses {
                    let is_known = self.targets.iter().any(|target| target.address == address);
                    if !is_known && self.targets.len() < ADDRESSES_MAX {
                        self.targets.push(Target {
                            address,
                            name: host
                                .parse::<std::net::IpAddr>()
                                .is_err()
                                .then(|| host.clone()),
                            is_tried: false,
                            failed: None,
                        });
                    }
                }
            }
        }
    }

    /// Starts every attempt that is due.
    fn begin_due(&mut self) {
        let now = Instant::now();
        let others = !self.attempts.is_empty() || !self.names.is_empty();
        for (index, target) in self.targets.iter_mut().enumerate() {
            let is_due = match &target.failed {
                _ if target.is_tried => false,
                None if self.turn <= now => {
                    self.turn = now + HEAD_START;
                    true
                }
                None => false,
                Some((_, at)) => others && *at + CONNECT_AGAIN <= now,
            };
            if is_due {
                target.is_tried = true;
                let address = target.address;
                self.attempts.spawn(async move {
                    (index, patiently(move || TcpStream::connect(address)).await)
                });
            }
        }
    }

    /// Returns when [`Self::start_due_attempts`] next has work, unless another event comes first.
    fn next_begin(&self) -> Option<Instant> {
        let idle = self.targets.iter().filter(|target| !target.is_tried);
        idle.map(|target| match &target.failed {
            None => self.turn,
            Some((_, at)) => *at + CONNECT_AGAIN,
        })
        .min()
    }

    /// Records the result of an attempt, and returns the stream if it succeeded.
    fn ended(&mut self, index: usize, result: io::Result<TcpStream>) -> Option<TcpStream> {
        let target = &mut self.targets[index];
        target.is_tried = false;
        match result {
            Ok(stream) => Some(stream),
            Err(error) => {
                target.failed = Some((error, Instant::now()));
                self.turn = Instant::now();
                None
            }
        }
    }

    /// Returns true if no lookup or attempt is pending, which means that all have failed.
    fn is_over(&self) -> bool {
        self.attempts.is_empty() && self.names.is_empty()
    }

    /// Combines the errors of all addresses. A timeout takes precedence over a refusal, because a
    /// server that does not respond may still be running.
    fn failure(self) -> io::Error {
        let mut tried = self.nameless;
        for target in self.targets {
            let address = match target.name {
                Some(name) => format!("{name} ({})", target.address),
                None => target.address.to_string(),
            };
            let silent = || io::Error::new(ErrorKind::TimedOut, "no response");
            tried.push((
                address,
                target.failed.map_or_else(silent, |(error, _)| error),
            ));
        }
        let rank = |kind| match kind {
            ErrorKind::TimedOut | ErrorKind::HostUnreachable => 3,
            ErrorKind::ConnectionRefused | ErrorKind::ConnectionReset => 2,
            ErrorKind::NetworkUnreachable => 1,
            _ => 0,
        };
        let kinds = tried.iter().map(|(_, error)| error.kind());
        let kind = kinds.max_by_key(|kind| rank(*kind));
        io::Error::new(
            kind.unwrap_or(ErrorKind::AddrNotAvailable),
            Unreached(tried),
        )
    }
}

/// Error that lists every address that was tried, with the reason why it failed.
#[derive(Debug)]
struct Unreached(Vec<(String, io::Error)>);

impl fmt::Display for Unreached {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.0.is_empty() {
            return f.write_str("no address is known for this server");
        }
        for (index, (address, error)) in self.0.iter().enumerate() {
            let comma = if index > 0 { ", " } else { "" };
            write!(f, "{comma}{address}: {error}")?;
        }
        Ok(())
    }
}

impl std::error::Error for Unreached {}

/// Starts `attempt`, and another one in parallel every [`CONNECT_RETRY_INTERVAL`]. Returns the
/// first result, even an error, because that also shows that the host responded.
async fn patiently<T, A>(attempt: impl Fn() -> A) -> io::Result<T>
where
    T: Send + 'static,
    A: Future<Output = io::Result<T>> + Send + 'static,
{
    let mut attempts = JoinSet::new();
    attempts.spawn(attempt());
    let mut later: VecDeque<AbortHandle> = VecDeque::new();
    let mut again = tokio::time::interval_at(Instant::now() + CONNECT_AGAIN, CONNECT_AGAIN);
    again.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            // An aborted attempt has no result.
            Some(ended) = attempts.join_next() => if let Ok(result) = ended {
                return result;
            },
            _ = again.tick() => {
                if later.len() + 1 == CONNECTS_MAX
                    && let Some(oldest) = later.pop_front()
                {
                    oldest.abort();
                }
                later.push_back(attempts.spawn(attempt()));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Error, ErrorKind};
    use std::sync::atomic::{AtomicUsize, Ordering};

    use tokio::net::TcpListener;

    use super::super::Reserved;
    use super::*;

    /// Longer than any test takes.
    const PATIENCE: Duration = Duration::from_secs(30);

    fn place(at: SocketAddr) -> Place {
        (at.ip().to_string(), at.port())
    }

    /// Returns an address that does not respond: the kernel drops SYNs while the accept queue is
    /// full.
    async fn silence() -> (SocketAddr, (socket2::Socket, TcpStream)) {
        let silent =
            socket2::Socket::new(socket2::Domain::IPV4, socket2::Type::STREAM, None).unwrap();
        let here: SocketAddr = "127.0.0.1:0".parse().unwrap();
        silent.bind(&here.into()).unwrap();
        silent.listen(0).unwrap();
        let at = silent.local_addr().unwrap().as_socket().unwrap();
        let filling = TcpStream::connect(at).await.unwrap();
        (at, (silent, filling))
    }

    #[tokio::test]
    async fn a_silent_address_does_not_hold_up_the_next() {
        let (silent, _kept) = silence().await;
        let answers = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let at = answers.local_addr().unwrap();
        let places = [place(silent), place(at)];
        assert_eq!(connect_any(&places, PATIENCE).await.unwrap().address, at);
    }

    /// The first network is down, and the server starts listening on the second one during the
    /// dial.
    #[tokio::test]
    async fn an_address_that_refuses_is_asked_again_while_another_is_silent() {
        let (silent, _kept) = silence().await;
        let here = [("127.0.0.1".to_owned(), 0)];
        let reserved = Reserved::bind("quorum", &here, 8, 1).await.unwrap();
        let at = reserved.open().unwrap().addresses()[0];
        let places = [place(at), place(silent)];
        let dialling = tokio::spawn(async move { connect_any(&places, PATIENCE).await });
        // The second address is dialed only after the first has been refused at least once.
        while !is_dialled(silent) {
            tokio::task::yield_now().await;
        }
        let _port = reserved.open().unwrap();
        assert_eq!(dialling.await.unwrap().unwrap().address, at);
    }

    /// Returns true if a connection to this address is in the state `SYN_SENT`.
    fn is_dialled(at: SocketAddr) -> bool {
        let wanted = format!(":{:04X} 02 ", at.port());
        let sockets = std::fs::read_to_string("/proc/self/net/tcp").unwrap();
        sockets.lines().any(|line| line.contains(&wanted))
    }

    #[tokio::test]
    async fn a_failure_names_every_address_and_its_reason() {
        let here = ["127.0.0.1", "127.0.0.2"].map(|host| (host.to_owned(), 0));
        let reserved = Reserved::bind("quorum", &here, 8, 1).await.unwrap();
        let closed: Vec<Place> = reserved
            .open()
            .unwrap()
            .addresses()
            .into_iter()
            .map(place)
            .collect();
        let error = connect_any(&closed, PATIENCE).await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::ConnectionRefused);
        let (silent, _kept) = silence().await;
        let text = error.to_string();
        for (host, port) in &closed {
            assert!(text.contains(&format!("{host}:{port}: ")), "{text}");
        }
        let places = [closed[0].clone(), place(silent)];
        let error = connect_any(&places, CONNECT_AGAIN).await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::TimedOut, "a timeout takes precedence");
        assert!(error.to_string().contains("no response"), "{error}");
        let nobody = connect_any(&[], PATIENCE).await.unwrap_err();
        assert!(nobody.to_string().contains("no address"));
    }

    /// Races attempts of which only the one numbered `number` finishes, with the result of `end`.
    async fn only(number: usize, end: fn() -> Result<(), ErrorKind>) -> Result<usize, ErrorKind> {
        let made = AtomicUsize::new(0);
        let attempt = || {
            let own = made.fetch_add(1, Ordering::Relaxed) + 1;
            async move {
                if own == number {
                    end().map(|()| own).map_err(Error::from)
                } else {
                    std::future::pending().await
                }
            }
        };
        patiently(attempt).await.map_err(|error| error.kind())
    }

    #[tokio::test]
    async fn an_attempt_that_hangs_does_not_hold_up_the_next() {
        assert_eq!(only(1, || Ok(())).await, Ok(1));
        assert_eq!(only(3, || Ok(())).await, Ok(3));
        let refused = only(2, || Err(ErrorKind::ConnectionRefused)).await;
        assert_eq!(refused, Err(ErrorKind::ConnectionRefused));
    }

    #[tokio::test]
    async fn the_first_attempt_has_all_the_time_it_needs() {
        let made = AtomicUsize::new(0);
        let (tell, told) = tokio::sync::watch::channel(0);
        let attempt = || {
            let own = made.fetch_add(1, Ordering::Relaxed) + 1;
            let mut told = told.clone();
            let _ = tell.send(own);
            async move {
                if own > 1 {
                    return std::future::pending().await;
                }
                // By then, later attempts have been aborted in favor of new ones.
                let enough = told.wait_for(|count| *count > CONNECTS_MAX + 1).await;
                enough.map(|_| own).map_err(Error::other)
            }
        };
        assert_eq!(patiently(attempt).await.unwrap(), 1);
    }
}
