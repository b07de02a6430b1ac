//! Tests over loopback sockets, against other election ports and against scripted peers.

use std::collections::BTreeSet;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;
use zkd_proto::event::ServerState;
use zkd_proto::ids::{Epoch, Zxid};
use zkd_proto::time::Instant;
use zkd_replication::election::{Election, ElectionConfig, Input, Vote};
use zkd_replication::identity::SharedIdentity;
use zkd_state::quorum::QuorumVerifier;

use super::*;
use crate::resolver::tests::{HOST, NameServerMode, TestNameServer};

type Events = mpsc::Receiver<ElectionEvent>;

fn notification(round: i64) -> Notification {
    let vote = Vote {
        leader: ServerId(1),
        zxid: Zxid(7),
        election_epoch: round,
        peer_epoch: Epoch(1),
    };
    Notification::new(ServerState::Looking, vote, "version=0".into())
}

fn frame(notification: &Notification) -> Vec<u8> {
    let payload = notification.encode();
    let mut bytes = i32::try_from(payload.len()).unwrap().to_be_bytes().to_vec();
    bytes.extend(payload);
    bytes
}

async fn port(sid: i64) -> (ElectionPort, Events) {
    let here = [("127.0.0.1".to_owned(), 0)];
    ElectionPort::start(
        ServerId(sid),
        &here,
        Vec::new(),
        &here,
        ElectionPortOptions::default(),
    )
    .await
    .unwrap()
}

fn address_of(port: &ElectionPort) -> SocketAddr {
    port.local_addresses()[0]
}

fn set_peer_address(port: &ElectionPort, sid: i64, at: SocketAddr) {
    port.set_addresses(ServerId(sid), vec![(at.ip().to_string(), at.port())]);
}

/// Awaits `future`, and panics instead of hanging if it does not complete.
async fn with_timeout<T>(future: impl Future<Output = T>) -> T {
    let limit = Duration::from_secs(20);
    timeout(limit, future).await.expect("timed out")
}

async fn next(events: &mut Events) -> ElectionEvent {
    with_timeout(events.recv()).await.expect("the port is open")
}

/// Returns the next notification, skipping reachability events.
async fn next_notification(events: &mut Events) -> (ServerId, Notification) {
    loop {
        if let ElectionEvent::Notification { from, notification } = next(events).await {
            return (from, notification);
        }
    }
}

/// Returns an address on which nothing listens.
async fn unused_address() -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    listener.local_addr().unwrap()
}

/// Dials `port` as server `sid` that listens at `back`.
async fn dial_as(sid: i64, back: SocketAddr, port: &ElectionPort) -> TcpStream {
    let mut stream = TcpStream::connect(address_of(port)).await.unwrap();
    let opening = InitialMessage::encode(ServerId(sid), &[(back.ip().to_string(), back.port())]);
    stream.write_all(&opening).await.unwrap();
    stream
}

async fn read_frame(stream: &mut TcpStream) -> Notification {
    let length = with_timeout(stream.read_i32()).await.unwrap();
    let mut payload = vec![0; usize::try_from(length).unwrap()];
    stream.read_exact(&mut payload).await.unwrap();
    Notification::decode(&payload).unwrap()
}

/// Reads until the peer closes or resets the connection, and returns the number of bytes read.
async fn read_until_closed(mut stream: TcpStream) -> usize {
    let mut rest = Vec::new();
    match with_timeout(stream.read_to_end(&mut rest)).await {
        Ok(count) => count,
        Err(_) => rest.len(),
    }
}

#[tokio::test]
async fn three_ports_exchange_notifications_in_both_dial_directions() {
    let mut ports = Vec::new();
    for sid in 1..=3 {
        ports.push(port(sid).await);
    }
    let addresses: Vec<SocketAddr> = ports.iter().map(|(port, _)| address_of(port)).collect();
    for (port, _) in &ports {
        for (sid, at) in (1..=3).zip(&addresses) {
            set_peer_address(port, sid, *at);
        }
    }
    for round in 1..=3 {
        for (port, _) in &ports {
            for to in 1..=3 {
                port.send(ServerId(to), &notification(round));
            }
        }
        // Each port receives the newest notification of both others, possibly after older ones or
        // duplicates.
        for (me, (_, events)) in (1..=3).zip(&mut ports) {
            let mut waiting: Vec<ServerId> =
                (1..=3).filter(|sid| *sid != me).map(ServerId).collect();
            while !waiting.is_empty() {
                let (from, received) = next_notification(events).await;
                if received == notification(round) {
                    waiting.retain(|sid| *sid != from);
                }
            }
        }
    }
}

#[tokio::test]
async fn larger_id_gets_a_dial_back_request_and_then_the_newest_notification() {
    let larger = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let at = larger.local_addr().unwrap();
    let (port, mut events) = port(1).await;
    set_peer_address(&port, 5, at);
    port.send(ServerId(5), &notification(1));
    let (mut request, _) = with_timeout(larger.accept()).await.unwrap();
    let opening = InitialMessage::read(&mut request).await.unwrap().unwrap();
    assert_eq!(opening.sid, ServerId(1));
    // Nothing follows, because this connection only requests a dial-back.
    request.shutdown().await.unwrap();
    assert_eq!(read_until_closed(request).await, 0);
    assert_eq!(
        next(&mut events).await,
        ElectionEvent::Reachable(ServerId(5))
    );

    port.send(ServerId(5), &notification(2));
    port.send(ServerId(5), &notification(3));
    let mut link = dial_as(5, at, &port).await;
    assert_eq!(read_frame(&mut link).await, notification(3));
    port.send(ServerId(5), &notification(4));
    assert_eq!(read_frame(&mut link).await, notification(4));
}

#[tokio::test]
async fn smaller_id_is_dialed_back_at_its_advertised_address() {
    let smaller = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let at = smaller.local_addr().unwrap();
    let (port, mut events) = port(5).await;
    set_peer_address(&port, 1, unused_address().await);
    let request = dial_as(1, at, &port).await;
    assert_eq!(read_until_closed(request).await, 0);
    let (mut link, _) = with_timeout(smaller.accept()).await.unwrap();
    let opening = InitialMessage::read(&mut link).await.unwrap().unwrap();
    assert_eq!(opening.sid, ServerId(5));
    assert_eq!(
        next(&mut events).await,
        ElectionEvent::Reachable(ServerId(1))
    );
    link.write_all(&frame(&notification(9))).await.unwrap();
    let received = next_notification(&mut events).await;
    assert_eq!(received, (ServerId(1), notification(9)));

    // A second request causes a second dial, which replaces the old connection without an
    // `Unreachable` event.
    read_until_closed(dial_as(1, at, &port).await).await;
    let (mut newer, _) = with_timeout(smaller.accept()).await.unwrap();
    InitialMessage::read(&mut newer).await.unwrap().unwrap();
    port.send(ServerId(1), &notification(10));
    assert_eq!(read_frame(&mut newer).await, notification(10));
    drop(link);
    newer.write_all(&frame(&notification(11))).await.unwrap();
    assert_eq!(
        next(&mut events).await,
        ElectionEvent::Reachable(ServerId(1))
    );
    let received = next_notification(&mut events).await;
    assert_eq!(received, (ServerId(1), notification(11)));
    drop(newer);
    assert_eq!(
        next(&mut events).await,
        ElectionEvent::Unreachable(ServerId(1))
    );
}

#[tokio::test]
async fn new_connection_replaces_the_old_one_and_resends_the_last_notification() {
    let (port, mut events) = port(1).await;
    let at = unused_address().await;
    set_peer_address(&port, 5, at);
    let mut first = dial_as(5, at, &port).await;
    assert_eq!(
        next(&mut events).await,
        ElectionEvent::Reachable(ServerId(5))
    );
    port.send(ServerId(5), &notification(1));
    assert_eq!(read_frame(&mut first).await, notification(1));

    let mut second = dial_as(5, at, &port).await;
    assert_eq!(read_frame(&mut second).await, notification(1));
    assert_eq!(read_until_closed(first).await, 0);
    assert_eq!(
        next(&mut events).await,
        ElectionEvent::Reachable(ServerId(5)),
        "a replaced connection must not be reported as unreachable"
    );

    drop(second);
    assert_eq!(
        next(&mut events).await,
        ElectionEvent::Unreachable(ServerId(5))
    );
    let mut third = dial_as(5, at, &port).await;
    assert_eq!(read_frame(&mut third).await, notification(1));
}

#[tokio::test]
async fn every_refused_dial_is_reported() {
    let (port, mut events) = port(3).await;
    set_peer_address(&port, 1, unused_address().await);
    for round in 0..3 {
        port.send(ServerId(1), &notification(round));
        assert_eq!(
            next(&mut events).await,
            ElectionEvent::Unreachable(ServerId(1))
        );
    }
    let (port, mut events) = self::port(3).await;
    port.send(ServerId(8), &notification(1));
    assert_eq!(
        next(&mut events).await,
        ElectionEvent::Unreachable(ServerId(8)),
        "a server without an address"
    );
}

#[tokio::test]
async fn late_peer_receives_the_queued_notification() {
    let (early, mut early_events) = port(1).await;
    let later_at = unused_address().await;
    set_peer_address(&early, 2, later_at);
    early.send(ServerId(2), &notification(1));
    assert_eq!(
        next(&mut early_events).await,
        ElectionEvent::Unreachable(ServerId(2))
    );
    let (later, mut later_events) = port(2).await;
    set_peer_address(&later, 1, address_of(&early));
    later.send(ServerId(1), &notification(2));
    let received = next_notification(&mut early_events).await;
    assert_eq!(received, (ServerId(2), notification(2)));
    let received = next_notification(&mut later_events).await;
    assert_eq!(received, (ServerId(1), notification(1)));
}

#[tokio::test]
async fn invalid_input_closes_only_that_connection() {
    let (port, mut events) = port(3).await;
    let mut messages: Vec<Vec<u8>> = vec![
        b"GET / HTTP/1.1\r\n\r\n".to_vec()[..3].to_vec(),
        (-1i64).to_be_bytes().to_vec(),
        [(-65536i64).to_be_bytes(), 5i64.to_be_bytes()].concat(),
    ];
    for (length, text) in [(0, ""), (-1, ""), (2049, ""), (3, "abc"), (9, "host:port")] {
        let mut bytes = [(-65536i64).to_be_bytes(), 5i64.to_be_bytes()].concat();
        bytes.extend(i32::to_be_bytes(length));
        bytes.extend(text.as_bytes());
        messages.push(bytes);
    }
    // Another server with this server's id.
    messages.push(InitialMessage::encode(
        ServerId(3),
        &[("127.0.0.1".into(), 1)],
    ));
    for bytes in messages {
        let mut stream = TcpStream::connect(address_of(&port)).await.unwrap();
        stream.write_all(&bytes).await.unwrap();
        stream.shutdown().await.unwrap();
        assert_eq!(read_until_closed(stream).await, 0, "{bytes:?}");
    }
    let at = unused_address().await;
    for length in [0, -1, 524_289, i32::MIN, i32::MAX] {
        let mut link = dial_as(5, at, &port).await;
        assert_eq!(
            next(&mut events).await,
            ElectionEvent::Reachable(ServerId(5))
        );
        link.write_all(&length.to_be_bytes()).await.unwrap();
        assert_eq!(read_until_closed(link).await, 0, "{length}");
        assert_eq!(
            next(&mut events).await,
            ElectionEvent::Unreachable(ServerId(5))
        );
    }
    // An undecodable notification is skipped, and the next one is delivered.
    let mut link = dial_as(5, at, &port).await;
    link.write_all(&[0, 0, 0, 3, 1, 2, 3]).await.unwrap();
    link.write_all(
        &[0, 0, 0, 36]
            .into_iter()
            .chain([0; 36])
            .collect::<Vec<u8>>(),
    )
    .await
    .unwrap();
    link.write_all(&frame(&notification(1))).await.unwrap();
    assert_eq!(
        next(&mut events).await,
        ElectionEvent::Reachable(ServerId(5))
    );
    let received = next_notification(&mut events).await;
    assert_eq!(received, (ServerId(5), notification(1)));
}

#[tokio::test]
async fn accepts_legacy_and_anonymous_peers() {
    let (port, mut events) = port(3).await;
    // ZooKeeper 3.4 sends only its id.
    let mut legacy = TcpStream::connect(address_of(&port)).await.unwrap();
    legacy.write_all(&7i64.to_be_bytes()).await.unwrap();
    legacy.write_all(&frame(&notification(1))).await.unwrap();
    assert_eq!(next_notification(&mut events).await.0, ServerId(7));
    // An observer without an id gets a negative one. That is smaller than ours, so it is dialed
    // back.
    for expected in [-1, -2] {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let at = listener.local_addr().unwrap();
        read_until_closed(dial_as(i64::MAX, at, &port).await).await;
        let (mut link, _) = with_timeout(listener.accept()).await.unwrap();
        InitialMessage::read(&mut link).await.unwrap().unwrap();
        link.write_all(&frame(&notification(2))).await.unwrap();
        assert_eq!(next_notification(&mut events).await.0, ServerId(expected));
    }
}

#[tokio::test]
async fn a_port_in_use_is_a_clear_error() {
    let taken = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let at = taken.local_addr().unwrap();
    let here = [(at.ip().to_string(), at.port())];
    let options = ElectionPortOptions {
        bind_attempts: 1,
        ..ElectionPortOptions::default()
    };
    let error = ElectionPort::start(ServerId(1), &here, Vec::new(), &here, options)
        .await
        .unwrap_err();
    assert_eq!(error.attempts, 1);
    let text = error.to_string();
    assert!(text.contains(&at.to_string()), "{text}");
}

#[tokio::test]
async fn a_dropped_port_closes_its_connections() {
    let (port, mut events) = port(1).await;
    let link = dial_as(5, unused_address().await, &port).await;
    assert_eq!(
        next(&mut events).await,
        ElectionEvent::Reachable(ServerId(5))
    );
    drop(port);
    assert_eq!(read_until_closed(link).await, 0);
}

/// Decodes and re-encodes captured election traffic of Apache ZooKeeper 3.8.0 and 3.9.3, including
/// observers, two addresses per server, groups and weights.
#[tokio::test]
async fn captured_streams_are_read_and_written_to_the_same_bytes() {
    let directory = concat!(env!("CARGO_MANIFEST_DIR"), "/../testdata/streams/election");
    let mut notifications = 0;
    for entry in std::fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        let stream = std::fs::read(&path).unwrap();
        let mut rest = stream.as_slice();
        let mut encoded = Vec::new();
        if path.to_string_lossy().ends_with(".c2s.bin") {
            let opening = InitialMessage::read(&mut rest).await.unwrap().unwrap();
            assert!(!opening.addresses.is_empty(), "{}", path.display());
            encoded = InitialMessage::encode(opening.sid, &opening.addresses);
        }
        while !rest.is_empty() {
            let length = usize::try_from(rest.read_i32().await.unwrap()).unwrap();
            let (payload, after) = rest.split_at(length);
            rest = after;
            let notification = Notification::decode(payload).unwrap();
            let text = notification.config.as_deref().expect("the current format");
            let members = zkd_config::Membership::parse_text(text).unwrap();
            assert_eq!(members.canonical_text(), text, "{}", path.display());
            encoded.extend(frame(&notification));
            notifications += 1;
        }
        assert!(encoded == stream, "{} differs", path.display());
    }
    assert!(notifications > 100, "only {notifications} notifications");
}

// ---- elections over real sockets ----

/// The leader that each server has decided on.
type Decisions = Arc<Mutex<BTreeMap<ServerId, ServerId>>>;

/// Runs a server that only takes part in elections, until its task is dropped.
async fn elect(
    sid: ServerId,
    port: ElectionPort,
    mut events: Events,
    decisions: Decisions,
    changed: Arc<Notify>,
) {
    let begin = tokio::time::Instant::now();
    let now = || Instant(u64::try_from(begin.elapsed().as_millis()).unwrap());
    let verifier = QuorumVerifier::majority((1..=5).map(ServerId));
    let mut election = Election::new(ElectionConfig::new(sid, verifier, "version=0".into()));
    election.look_for_leader(now(), Zxid::ZERO, Epoch(0));
    loop {
        let ready = election.ready();
        for (to, notification) in ready.send {
            port.send(to, &notification);
        }
        if let Some((_, vote)) = ready.decided {
            decisions.lock().insert(sid, vote.leader);
            changed.notify_one();
        }
        let followers: BTreeSet<ServerId> = decisions
            .lock()
            .iter()
            .filter(|(_, leader)| **leader == sid)
            .map(|(follower, _)| *follower)
            .collect();
        if election.is_elected_leader_gone() || election.cannot_gather_quorum(&followers) {
            decisions.lock().remove(&sid);
            election.look_for_leader(now(), Zxid::ZERO, Epoch(0));
            continue;
        }
        let deadline = election
            .poll_timeout()
            .map(|at| begin + Duration::from_millis(at.0));
        let input = tokio::select! {
            event = events.recv() => match event.expect("the port is open") {
                ElectionEvent::Notification { from, notification } => Input::Notification { from, notification },
                ElectionEvent::Reachable(sid) => Input::Reachable(sid),
                ElectionEvent::Unreachable(sid) => Input::Unreachable(sid),
            },
            () = async {
                match deadline {
                    Some(at) => tokio::time::sleep_until(at).await,
                    None => std::future::pending().await,
                }
            } => Input::Timeout,
        };
        election.step(now(), input);
    }
}

/// Waits until all `servers` have decided on the same leader among them, and returns it.
async fn wait_for_agreement(
    servers: &BTreeSet<ServerId>,
    decisions: &Decisions,
    changed: &Notify,
) -> ServerId {
    loop {
        {
            let decisions = decisions.lock();
            let leaders: BTreeSet<Option<ServerId>> = servers
                .iter()
                .map(|sid| decisions.get(sid).copied())
                .collect();
            if let (1, Some(Some(leader))) = (leaders.len(), leaders.first())
                && servers.contains(leader)
            {
                return *leader;
            }
        }
        with_timeout(changed.notified()).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 3)]
async fn five_servers_elect_and_the_survivors_elect_again() {
    let mut ports = Vec::new();
    for sid in 1..=5 {
        ports.push(port(sid).await);
    }
    let addresses: Vec<SocketAddr> = ports.iter().map(|(port, _)| address_of(port)).collect();
    let decisions = Decisions::default();
    let changed = Arc::new(Notify::new());
    let mut tasks = BTreeMap::new();
    for (sid, (port, events)) in (1..=5).zip(ports) {
        for (peer, at) in (1..=5).zip(&addresses) {
            set_peer_address(&port, peer, *at);
        }
        let sid = ServerId(sid);
        let task = elect(
            sid,
            port,
            events,
            Arc::clone(&decisions),
            Arc::clone(&changed),
        );
        tasks.insert(sid, tokio::spawn(task));
    }
    let mut servers: BTreeSet<ServerId> = tasks.keys().copied().collect();
    let leader = wait_for_agreement(&servers, &decisions, &changed).await;

    // Simulate the leader's crash: its sockets close, and its port refuses connections.
    tasks.remove(&leader).expect("a server").abort();
    servers.remove(&leader);
    let next = wait_for_agreement(&servers, &decisions, &changed).await;
    assert_ne!(next, leader);
}

/// A connection may break before the peer has read a notification. If both servers are LOOKING, the
/// election would not resend it for up to a minute.
#[tokio::test]
async fn notification_lost_with_its_connection_is_resent_while_looking() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (port, _events) = port(2).await;
    set_peer_address(&port, 1, listener.local_addr().unwrap());
    port.send(ServerId(1), &notification(7));
    let (unread, _) = with_timeout(listener.accept()).await.unwrap();
    drop(unread);
    let (mut stream, _) = with_timeout(listener.accept()).await.unwrap();
    let wanted = [
        port.shared.initial_message.lock().clone(),
        frame(&notification(7)),
    ]
    .concat();
    let mut got = vec![0; wanted.len()];
    with_timeout(stream.read_exact(&mut got)).await.unwrap();
    assert_eq!(got, wanted);
}

/// A proxy accepts connections for a server that is down, and closes them.
#[tokio::test]
async fn only_a_notification_resets_the_back_off() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (port, mut events) = port(2).await;
    set_peer_address(&port, 1, listener.local_addr().unwrap());
    port.send(ServerId(1), &notification(7));
    for _ in 0..2 {
        drop(with_timeout(listener.accept()).await.unwrap());
    }
    let (mut stream, _) = with_timeout(listener.accept()).await.unwrap();
    let failures = || port.shared.peers.lock().by_id[&ServerId(1)].failures;
    assert!(failures() >= 2);
    stream.write_all(&frame(&notification(8))).await.unwrap();
    next_notification(&mut events).await;
    assert_eq!(failures(), 0);
}

/// A NAT forgets a connection that carries no packets, and then drops the next election's votes.
#[tokio::test]
async fn idle_connections_are_probed_by_default() {
    assert!(Config::default().load.election_keep_alive);
    let (port, _events) = port(2).await;
    let stream = Stream::Plain(TcpStream::connect(address_of(&port)).await.unwrap());
    port.shared.set_socket_options(&stream).unwrap();
    let socket = SockRef::from(stream.socket());
    assert!(socket.keepalive().unwrap());
    assert_eq!(socket.tcp_keepalive_time().unwrap(), Duration::from_secs(5));
}

/// Another server may have the peer's address by then, and would adopt the member list in the vote.
#[tokio::test]
async fn an_old_vote_is_not_sent_again_once_this_server_serves() {
    let (port, _events) = port(2).await;
    set_peer_address(&port, 1, unused_address().await);
    port.send(ServerId(1), &notification(7));
    port.stop_redialing();
    let is_dialling = || {
        port.shared.peers.lock().by_id[&ServerId(1)]
            .pending_dial
            .is_some()
    };
    with_timeout(async {
        while is_dialling() {
            tokio::task::yield_now().await;
        }
    })
    .await;
    let now = tokio::time::Instant::now();
    PortState::redial_if_looking(&port.shared, ServerId(1), now).await;
    assert!(!is_dialling());
}

#[tokio::test]
async fn unresponsive_peer_is_redialed_until_it_accepts() {
    // A full accept queue behaves like a partition: the kernel drops every new SYN.
    let socket = socket2::Socket::new(socket2::Domain::IPV4, socket2::Type::STREAM, None).unwrap();
    let here: SocketAddr = "127.0.0.1:0".parse().unwrap();
    socket.bind(&here.into()).unwrap();
    socket.listen(0).unwrap();
    socket.set_nonblocking(true).unwrap();
    let listener = TcpListener::from_std(socket.into()).unwrap();
    let at = listener.local_addr().unwrap();
    let _first = TcpStream::connect(at).await.unwrap();

    let options = ElectionPortOptions {
        connect_timeout: Duration::from_millis(100),
        ..ElectionPortOptions::default()
    };
    let mine = [("127.0.0.1".to_owned(), 0)];
    let (port, mut events) = ElectionPort::start(ServerId(2), &mine, Vec::new(), &mine, options)
        .await
        .unwrap();
    set_peer_address(&port, 1, at);
    port.send(ServerId(1), &notification(7));
    for _ in 0..2 {
        let event = next(&mut events).await;
        assert_eq!(event, ElectionEvent::Unreachable(ServerId(1)));
    }
    let _first = with_timeout(listener.accept()).await.unwrap();
    // The peer receives the earlier notification without another `send`.
    let wanted = [
        port.shared.initial_message.lock().clone(),
        frame(&notification(7)),
    ]
    .concat();
    loop {
        // Abandoned connection attempts may still be in the accept queue.
        let (mut stream, _) = with_timeout(listener.accept()).await.unwrap();
        let mut got = vec![0; wanted.len()];
        if with_timeout(stream.read_exact(&mut got)).await.is_ok() {
            assert_eq!(got, wanted);
            return;
        }
    }
}

fn identity(ensemble_id: Option<&str>) -> SharedIdentity {
    let identity = SharedIdentity::default();
    identity.status.facts().ensemble_id = ensemble_id.map(str::to_owned);
    identity
}

/// Returns whether a server with the id `own` uses a connection to a withdrawn address, at which an
/// election port with the id `theirs` responds to every notification.
async fn admits_withdrawn_address(
    own: Option<&str>,
    theirs: Option<&str>,
    is_connected: bool,
) -> bool {
    let handshake = |id| {
        let mut handshake = PeerHandshake::default();
        handshake.identity = identity(id);
        handshake
    };
    let here = [("127.0.0.1".to_owned(), 0)];
    let options = ElectionPortOptions::default();
    let started = ElectionPort::start_with_handshake(
        handshake(theirs),
        ServerId(2),
        &here,
        Vec::new(),
        &here,
        options,
    );
    let (port, mut events) = started.await.unwrap();
    let address = port.local_addresses()[0];
    let responding = async {
        loop {
            if let Some(ElectionEvent::Notification { from, .. }) = events.recv().await {
                port.send(from, &notification(1));
            }
        }
    };

    let names = TestNameServer::new(NameServerMode::Responding(address.ip()));
    let addresses = vec![(HOST.to_owned(), address.port())];
    let limit = Duration::from_secs(30);
    let dialed = net::connect_any(&addresses, &names.resolver, limit).await;
    names.switch_to(NameServerMode::NoSuchName).await;

    let contact = ElectionContact {
        addresses,
        confirmed_ips: Vec::from_iter(is_connected.then_some(address.ip())),
    };
    let dialed = dialed.unwrap();
    let handshake = handshake(own);
    tokio::select! {
        result = contact.admit(&dialed, &names.resolver, &handshake, limit) => result.is_ok(),
        never = responding => never,
    }
}

#[tokio::test]
async fn a_peer_at_a_withdrawn_address_must_show_the_ensemble_id_or_be_connected() {
    let ids = [None, Some("a1"), Some("b2")];
    for own in ids {
        for theirs in ids {
            let is_admitted = admits_withdrawn_address(own, theirs, false).await;
            assert_eq!(
                is_admitted,
                own.is_some() && own == theirs,
                "{own:?} {theirs:?}"
            );
        }
    }
    assert!(admits_withdrawn_address(None, None, true).await);
}
