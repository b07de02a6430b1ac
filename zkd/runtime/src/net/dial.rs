//! Connects to a server that may have several addresses.
//!
//! The attempts are staggered: the next address is tried when the earlier ones have failed or have
//! not responded for a short time. An address that refuses is retried while another is still
//! pending, because its server may be about to start. Names are resolved again while the dial
//! lasts, because the address that does not respond may be an old one. The dial only watches those
//! lookups, so its end discards none of them.

use std::collections::VecDeque;
use std::fmt;
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::time::Duration;

use tokio::net::TcpStream;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{Instant, MissedTickBehavior};
use zkd_config::bracket_host;

use super::{DialedConnection, HostPort};
use crate::os::ip_family;
use crate::resolver::{Resolver, with_port};

/// Delay before the next address is tried in parallel. It exceeds the round-trip time within a
/// region, so that normally only one connection is made.
const NEXT_ADDRESS_DELAY: Duration = Duration::from_millis(50);
/// Interval between new attempts to an address that does not respond. The kernel retransmits a SYN
/// only after 1, 3 and 7 s, so an attempt started just before a partition heals would take 1 s.
const CONNECT_RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// Interval at which the names are resolved again during a dial.
const RESOLVE_INTERVAL: Duration = Duration::from_millis(500);
/// Maximum number of concurrent attempts to one address. The first is never aborted, so that a
/// distant host has enough time.
const ATTEMPTS_PER_ADDRESS_MAX: usize = 8;
/// Maximum number of addresses tried for one server. A name with more is probably misconfigured.
const ADDRESSES_MAX: usize = 32;

/// Connects to whichever of the endpoints accepts first.
///
/// # Errors
/// If all endpoints fail, or none accepts within `timeout`. The message lists each address with its
/// error. If an address did not respond, so that a server may be running there, the kind is
/// [`ErrorKind::TimedOut`] or the network's error.
pub(crate) async fn connect_any(
    endpoints: &[HostPort],
    resolver: &Resolver,
    timeout: Duration,
) -> io::Result<DialedConnection> {
    let mut dial = Dial::new();
    let mut changes = resolver.subscribe();
    let start_lookups = || {
        endpoints
            .iter()
            .for_each(|(host, _)| resolver.refresh(host))
    };
    start_lookups();
    let mut resolve_at = Instant::now() + RESOLVE_INTERVAL;
    let deadline = Instant::now() + timeout;

    loop {
        let wait_until = dial.update_targets(endpoints, resolver);
        dial.start_due_attempts();
        if dial.have_all_attempts_failed() {
            return Err(dial.into_error());
        }

        let events = [dial.next_attempt_at(), wait_until].into_iter().flatten();
        let next = events.fold(deadline, Instant::min);
        tokio::select! {
            biased;
            Some(ended) = dial.attempts.join_next() => {
                if let Ok((index, result)) = ended
                    && let Some(stream) = dial.finish_attempt(index, result)
                {
                    let target = dial.targets.swap_remove(index);
                    return Ok(DialedConnection {
                        stream,
                        address: target.address,
                        name: target.name,
                    });
                }
            }
            _ = changes.changed() => {}
            () = tokio::time::sleep_until(next.min(resolve_at)) => {
                let now = Instant::now();
                if now >= deadline {
                    return Err(dial.into_error());
                }
                if now >= resolve_at {
                    resolve_at = now + RESOLVE_INTERVAL;
                    start_lookups();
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
    /// True once a lookup has replaced this address, which is then not used any more.
    is_replaced: bool,
    is_connecting: bool,
    /// Why the last attempt failed, and when.
    last_error_and_time: Option<(io::Error, Instant)>,
}

/// State of the connection attempts to one server.
struct Dial {
    /// True while a lookup is in progress that is worth waiting for.
    awaits_lookup: bool,
    /// The names that have no address, each with the reason.
    failed_lookups: Vec<(String, io::Error)>,
    targets: Vec<Target>,
    attempts: JoinSet<(usize, io::Result<TcpStream>)>,
    /// When the next untried address may be dialed.
    next_target_at: Instant,
}

impl Dial {
    fn new() -> Self {
        Self {
            awaits_lookup: false,
            failed_lookups: Vec::new(),
            targets: Vec::new(),
            attempts: JoinSet::new(),
            next_target_at: Instant::now(),
        }
    }

    /// Takes over what `resolver` knows. Returns when an address becomes usable that is held back
    /// because a new lookup may still replace it.
    fn update_targets(&mut self, endpoints: &[HostPort], resolver: &Resolver) -> Option<Instant> {
        let mut wait_until = None::<Instant>;
        let mut known = Vec::new();
        self.awaits_lookup = false;
        self.failed_lookups.clear();

        for (host, port) in endpoints {
            let state = resolver.state(host);
            let pod = resolver.pod_address(host);
            let pod = pod.map(|address| SocketAddr::new(address, *port));
            let resolved = state.value.iter().flatten();
            let resolved = resolved.map(|address| with_port(*address, *port));
            known.extend(pod.into_iter().chain(resolved.clone()));

            self.add_targets(host, pod);
            if let Some(until) = state.wait_until() {
                self.awaits_lookup = true;
                wait_until = Some(wait_until.map_or(until, |other| other.min(until)));
            } else {
                self.add_targets(host, resolved);
            }

            if state.value.is_none() {
                self.awaits_lookup |= state.pending_since.is_some();
                let reason = match (state.error, state.pending_since) {
                    (Some(error), _) => io::Error::other(error),
                    (None, Some(since)) => io::Error::other(LookupPendingError(since.elapsed())),
                    (None, None) => io::Error::other("too many lookups are in progress"),
                };
                let name = format!("{}:{port}", bracket_host(host));
                self.failed_lookups.push((name, reason));
            }
        }

        for target in &mut self.targets {
            target.is_replaced = !known.contains(&target.address);
        }
        wait_until
    }

    fn add_targets(&mut self, host: &str, addresses: impl IntoIterator<Item = SocketAddr>) {
        let is_name = host.parse::<std::net::IpAddr>().is_err();
        for address in addresses {
            let is_known = self.targets.iter().any(|target| target.address == address);
            if !is_known && self.targets.len() < ADDRESSES_MAX {
                self.targets.push(Target {
                    address,
                    name: is_name.then(|| host.to_owned()),
                    is_replaced: false,
                    is_connecting: false,
                    last_error_and_time: None,
                });
            }
        }
    }

    /// Starts every attempt that is due.
    fn start_due_attempts(&mut self) {
        let now = Instant::now();
        let others_pending = !self.have_all_attempts_failed();
        for (index, target) in self.targets.iter_mut().enumerate() {
            let is_due = match &target.last_error_and_time {
                _ if target.is_connecting || target.is_replaced => false,
                None if self.next_target_at <= now => {
                    self.next_target_at = now + NEXT_ADDRESS_DELAY;
                    true
                }
                None => false,
                Some((_, at)) => others_pending && *at + CONNECT_RETRY_INTERVAL <= now,
            };
            if is_due {
                target.is_connecting = true;
                let address = target.address;
                self.attempts
                    .spawn(async move { (index, race_attempts(move || connect(address)).await) });
            }
        }
    }

    /// Returns when [`Self::start_due_attempts`] next has work, unless another event comes first.
    fn next_attempt_at(&self) -> Option<Instant> {
        let current = self.targets.iter().filter(|target| !target.is_replaced);
        let idle = current.filter(|target| !target.is_connecting);
        idle.map(|target| match &target.last_error_and_time {
            None => self.next_target_at,
            Some((_, at)) => *at + CONNECT_RETRY_INTERVAL,
        })
        .min()
    }

    /// Records the result of an attempt, and returns the stream if it succeeded.
    fn finish_attempt(&mut self, index: usize, result: io::Result<TcpStream>) -> Option<TcpStream> {
        let target = &mut self.targets[index];
        target.is_connecting = false;
        match result {
            Ok(stream) => (!target.is_replaced).then_some(stream),
            Err(error) => {
                target.last_error_and_time = Some((error, Instant::now()));
                self.next_target_at = Instant::now();
                None
            }
        }
    }

    /// Returns true if no lookup or attempt is pending, which means that all have failed.
    fn have_all_attempts_failed(&self) -> bool {
        let mut current = self.targets.iter().filter(|target| !target.is_replaced);
        !self.awaits_lookup
            && current.all(|target| !target.is_connecting && target.last_error_and_time.is_some())
    }

    /// Combines the errors of all addresses. A timeout takes precedence over a refusal, because a
    /// server that does not respond may still be running.
    fn into_error(self) -> io::Error {
        let mut tried = self.failed_lookups;
        for target in self
            .targets
            .into_iter()
            .filter(|target| !target.is_replaced)
        {
            let address = match target.name {
                Some(name) => format!("{name} ({})", target.address),
                None => target.address.to_string(),
            };
            let error = match target.last_error_and_time {
                Some((error, _)) => error,
                None => io::Error::new(ErrorKind::TimedOut, "no response"),
            };
            tried.push((address, error));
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
            DialError(tried),
        )
    }
}

/// Reason why a name has no address yet.
#[derive(Debug, thiserror::Error)]
#[error("the name server has not responded for {} s", .0.as_secs_f32().round())]
struct LookupPendingError(Duration);

/// Returns true if a dial has failed because no name had an address.
pub(crate) fn is_lookup_failure(error: &io::Error) -> bool {
    let tried = error.get_ref().and_then(|inner| inner.downcast_ref());
    tried.is_some_and(|DialError(_)| error.kind() == ErrorKind::Other)
}

/// Error that lists every address that was tried, with the reason why it failed.
#[derive(Debug)]
struct DialError(Vec<(String, io::Error)>);

impl fmt::Display for DialError {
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

impl std::error::Error for DialError {}

/// Starts `attempt`, and another one in parallel every [`CONNECT_RETRY_INTERVAL`]. Returns the
/// first result, even an error, because that also shows that the host responded.
async fn race_attempts<T, A>(attempt: impl Fn() -> A) -> io::Result<T>
where
    T: Send + 'static,
    A: Future<Output = io::Result<T>> + Send + 'static,
{
    let mut attempts = JoinSet::new();
    attempts.spawn(attempt());
    let mut later: VecDeque<AbortHandle> = VecDeque::new();
    let mut retry = tokio::time::interval_at(
        Instant::now() + CONNECT_RETRY_INTERVAL,
        CONNECT_RETRY_INTERVAL,
    );
    retry.set_missed_tick_behavior(MissedTickBehavior::Delay);

    loop {
        tokio::select! {
            // An aborted attempt has no result.
            Some(ended) = attempts.join_next() => if let Ok(result) = ended {
                return result;
            },
            _ = retry.tick() => {
                if later.len() + 1 == ATTEMPTS_PER_ADDRESS_MAX
                    && let Some(oldest) = later.pop_front()
                {
                    oldest.abort();
                }
                later.push_back(attempts.spawn(attempt()));
            }
        }
    }
}

async fn connect(address: SocketAddr) -> io::Result<TcpStream> {
    let address = ip_family::permitted(address)?;
    TcpStream::connect(super::lab_proxy::connect_address(address)?).await
}

#[cfg(test)]
mod tests {
    use std::io::{Error, ErrorKind};
    use std::sync::atomic::{AtomicUsize, Ordering};

    use tokio::net::TcpListener;

    use super::super::ReservedPort;
    use super::*;
    use crate::resolver::tests::{HOST, NameServerMode, TestNameServer};

    /// Longer than any test takes.
    const TIMEOUT: Duration = Duration::from_secs(30);

    async fn connect_any(
        endpoints: &[HostPort],
        timeout: Duration,
    ) -> io::Result<DialedConnection> {
        super::connect_any(endpoints, &Resolver::default(), timeout).await
    }

    fn endpoint(at: SocketAddr) -> HostPort {
        (at.ip().to_string(), at.port())
    }

    /// Returns an address that does not respond: the kernel drops SYNs while the accept queue is
    /// full.
    async fn unresponsive_address() -> (SocketAddr, (socket2::Socket, TcpStream)) {
        let silent =
            socket2::Socket::new(socket2::Domain::IPV4, socket2::Type::STREAM, None).unwrap();
        let here: SocketAddr = "127.0.0.1:0".parse().unwrap();
        silent.bind(&here.into()).unwrap();
        silent.listen(0).unwrap();
        let at = silent.local_addr().unwrap().as_socket().unwrap();
        let filling = TcpStream::connect(at).await.unwrap();
        (at, (silent, filling))
    }

    /// The name resolves to an address that does not respond, like that of a deleted pod.
    #[tokio::test]
    async fn address_that_becomes_known_during_a_dial_is_tried() {
        let (old, _kept) = unresponsive_address().await;
        let new = SocketAddr::new([127, 0, 0, 2].into(), old.port());
        let _listener = TcpListener::bind(new).await.unwrap();
        let resolver = TestNameServer::new(NameServerMode::Responding(old.ip())).resolver;
        let named = [(HOST.to_owned(), old.port())];
        let (dialed, ()) = tokio::join!(super::connect_any(&named, &resolver, TIMEOUT), async {
            while !is_dialled(old) {
                tokio::task::yield_now().await;
            }
            resolver.record_pod_address(HOST, new.ip());
        });
        let dialed = dialed.unwrap();
        assert_eq!((dialed.address, dialed.host().as_str()), (new, HOST));
    }

    #[tokio::test]
    async fn name_is_resolved_again_during_a_dial_but_not_at_once() {
        let (old, _kept) = unresponsive_address().await;
        let new = SocketAddr::new([127, 0, 0, 2].into(), old.port());
        let _listener = TcpListener::bind(new).await.unwrap();
        let server = TestNameServer::new(NameServerMode::Responding(old.ip()));
        let named = [(HOST.to_owned(), old.port())];

        let start = Instant::now();
        let dial = super::connect_any(&named, &server.resolver, TIMEOUT);
        let (dialed, ()) = tokio::join!(dial, async {
            while !is_dialled(old) {
                tokio::task::yield_now().await;
            }
            server.set(NameServerMode::Responding(new.ip()));
        });
        assert_eq!(dialed.unwrap().address, new);
        assert!(start.elapsed() >= RESOLVE_INTERVAL);
    }

    #[tokio::test]
    async fn last_address_is_dialed_until_a_lookup_replaces_it() {
        use NameServerMode::{NoSuchName, Refusing, Responding, Silent};
        let first = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let old = first.local_addr().unwrap();
        let new = SocketAddr::new([127, 0, 0, 2].into(), old.port());
        let _second = TcpListener::bind(new).await.unwrap();
        let server = TestNameServer::new(Refusing);
        let named = [(HOST.to_owned(), old.port())];

        for (mode, expected) in [
            (Responding(old.ip()), old),
            (Refusing, old),
            (NoSuchName, old),
            (Silent, old),
            (Responding(new.ip()), new),
        ] {
            server.switch_to(mode).await;
            let dialed = super::connect_any(&named, &server.resolver, TIMEOUT).await;
            assert_eq!(dialed.unwrap().address, expected, "{mode:?}");
        }
    }

    #[tokio::test]
    async fn lookup_that_outlasts_a_dial_serves_the_next_one() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let at = listener.local_addr().unwrap();
        let server = TestNameServer::new(NameServerMode::Silent);
        let named = [(HOST.to_owned(), at.port())];
        let dial = |timeout| super::connect_any(&named, &server.resolver, timeout);

        let error = dial(Duration::from_millis(1)).await.unwrap_err();
        assert!(is_lookup_failure(&error), "{error}");
        assert!(error.to_string().contains("name server"), "{error}");

        server.set(NameServerMode::Responding(at.ip()));
        server.resolver.wait(HOST).await;
        server.set(NameServerMode::Silent);
        assert_eq!(dial(TIMEOUT).await.unwrap().address, at);

        drop(listener);
        let error = dial(TIMEOUT).await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::ConnectionRefused);
    }

    #[tokio::test]
    async fn unresponsive_address_does_not_delay_the_next() {
        let (silent, _kept) = unresponsive_address().await;
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let at = listener.local_addr().unwrap();
        let places = [endpoint(silent), endpoint(at)];
        assert_eq!(connect_any(&places, TIMEOUT).await.unwrap().address, at);
    }

    /// The first network is down, and the server starts listening on the second one during the
    /// dial.
    #[tokio::test]
    async fn refused_address_is_retried_while_another_is_pending() {
        let (silent, _kept) = unresponsive_address().await;
        let here = [("127.0.0.1".to_owned(), 0)];
        let reserved = ReservedPort::bind("quorum", &here, 8, 1).await.unwrap();
        let at = reserved.listen().unwrap().addresses()[0];
        let places = [endpoint(at), endpoint(silent)];
        let dialling = tokio::spawn(async move { connect_any(&places, TIMEOUT).await });
        // The second address is dialed only after the first has been refused at least once.
        while !is_dialled(silent) {
            tokio::task::yield_now().await;
        }
        let _port = reserved.listen().unwrap();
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
        let reserved = ReservedPort::bind("quorum", &here, 8, 1).await.unwrap();
        let closed: Vec<HostPort> = reserved
            .listen()
            .unwrap()
            .addresses()
            .into_iter()
            .map(endpoint)
            .collect();
        let error = connect_any(&closed, TIMEOUT).await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::ConnectionRefused);
        let (silent, _kept) = unresponsive_address().await;
        let text = error.to_string();
        for (host, port) in &closed {
            assert!(text.contains(&format!("{host}:{port}: ")), "{text}");
        }
        let places = [closed[0].clone(), endpoint(silent)];
        let error = connect_any(&places, CONNECT_RETRY_INTERVAL)
            .await
            .unwrap_err();
        assert_eq!(
            error.kind(),
            ErrorKind::TimedOut,
            "a timeout takes precedence"
        );
        assert!(error.to_string().contains("no response"), "{error}");
        let no_address = connect_any(&[], TIMEOUT).await.unwrap_err();
        assert!(no_address.to_string().contains("no address"));
    }

    /// Races attempts of which only the one numbered `number` finishes, with the result of `end`.
    async fn race_with_one_finisher(
        number: usize,
        end: fn() -> Result<(), ErrorKind>,
    ) -> Result<usize, ErrorKind> {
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
        race_attempts(attempt).await.map_err(|error| error.kind())
    }

    #[tokio::test]
    async fn hanging_attempt_does_not_delay_the_next() {
        assert_eq!(race_with_one_finisher(1, || Ok(())).await, Ok(1));
        assert_eq!(race_with_one_finisher(3, || Ok(())).await, Ok(3));
        let refused = race_with_one_finisher(2, || Err(ErrorKind::ConnectionRefused)).await;
        assert_eq!(refused, Err(ErrorKind::ConnectionRefused));
    }

    #[tokio::test]
    async fn first_attempt_is_never_aborted() {
        let made = AtomicUsize::new(0);
        let (count_sender, count) = tokio::sync::watch::channel(0);
        let attempt = || {
            let own = made.fetch_add(1, Ordering::Relaxed) + 1;
            let mut count_receiver = count.clone();
            let _ = count_sender.send(own);
            async move {
                if own > 1 {
                    return std::future::pending().await;
                }
                // By then, later attempts have been aborted in favor of new ones.
                let enough = count_receiver
                    .wait_for(|count| *count > ATTEMPTS_PER_ADDRESS_MAX + 1)
                    .await;
                enough.map(|_| own).map_err(Error::other)
            }
        };
        assert_eq!(race_attempts(attempt).await.unwrap(), 1);
    }
}
