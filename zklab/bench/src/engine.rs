//! I/O engine of the load generator: runs many sessions on one thread and timestamps every frame.
//! The caller decides what to send and processes the received events.
//!
//! The engine must never be the bottleneck. It therefore uses non-blocking sockets in one epoll
//! set, batches the output and input of a connection into one write and one read, and does not
//! allocate per request.

use std::collections::VecDeque;
use std::io::{self, ErrorKind, Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::os::fd::AsFd;
use std::time::{Duration, Instant};

use nix::sys::epoll::{Epoll, EpollCreateFlags, EpollEvent, EpollFlags, EpollTimeout};
use nix::sys::time::TimeSpec;
use nix::sys::timerfd::{ClockId, Expiration, TimerFd, TimerFlags, TimerSetTimeFlags};
use socket2::{Domain, Socket, Type};
use zkd_proto::client::SessionState;
use zkd_proto::ids::{SessionId, Xid};
use zkd_proto::jute::{Reader, Record};
use zkd_proto::record::opcode::OpCode;
use zkd_proto::record::proto::{ConnectResponse, ReplyHeader, xid};
use zklab_base::error::{ErrorContext, LabError};

/// Maximum number of events per `epoll_wait` call.
const EVENTS_MAX: usize = 512;
/// Size of the read buffer in bytes.
const READ_BUFFER_BYTES: usize = 256 << 10;
/// Maximum response size in bytes. A longer frame cannot be a ZooKeeper response.
const FRAME_MAX: usize = 64 << 20;
/// The epoll token of the timer.
const TIMER_TOKEN: u64 = u64::MAX;
/// Size in bytes of a reply header: xid, zxid and error code.
const REPLY_HEADER: usize = 16;
/// If no server sends anything for this long, the engine pings every connection with outstanding
/// requests. Apache ZooKeeper before 3.8.1 can hold back a response until the next request arrives
/// (ZOOKEEPER-4537), and every real client sends pings.
const SILENCE_BEFORE_PING_NS: u64 = 1_000_000_000;

/// Event on a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ConnectionEvent {
    /// The session was established.
    SessionOpened,
    /// A response arrived, with this error code.
    Response(i32),
    /// The response to a ping arrived.
    Pong,
    /// A watch event.
    WatchEvent,
    /// The connection was closed; its outstanding requests are lost.
    Lost,
}

/// A [`ConnectionEvent`] with its connection and timestamps.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TimedEvent {
    /// Index of the connection.
    pub(crate) client: usize,
    pub(crate) event: ConnectionEvent,
    /// Timestamp that the caller passed with the request, in ns since the engine was created.
    pub(crate) sent_ns: u64,
    /// Time at which the frame was read.
    pub(crate) at_ns: u64,
}

/// State of one client connection.
#[derive(Debug)]
struct Client {
    server: SocketAddr,
    stream: TcpStream,
    out: Vec<u8>,
    written: usize,
    /// Whether the socket is registered for `EPOLLOUT`.
    awaits_writable: bool,
    /// Bytes received so far of an incomplete frame.
    partial_frame: Vec<u8>,
    has_session: bool,
    is_lost: bool,
    /// The xid and timestamp of each outstanding request, oldest first.
    outstanding: VecDeque<(i32, u64)>,
    /// Whether a ping sent by the engine itself is in flight. Its response is hidden from the
    /// caller.
    has_internal_ping_in_flight: bool,
    next_xid: i32,
    timeout_ms: i32,
}

/// Event loop over all client connections of the load generator.
#[derive(Debug)]
pub(crate) struct ClientEventLoop {
    epoll: Epoll,
    timer: TimerFd,
    timer_at: Option<u64>,
    /// Time of the next check whether anything was received since the previous check.
    next_idle_check_ns: u64,
    received_since_idle_check: bool,
    clients: Vec<Client>,
    /// Received events that the caller has not processed yet.
    pub(crate) events: Vec<TimedEvent>,
    read_buffer: Vec<u8>,
    begin: Instant,
    /// Reason why the most recently lost connection was closed.
    pub(crate) last_disconnect_reason: Option<String>,
}

impl ClientEventLoop {
    /// Creates an engine without connections.
    ///
    /// # Errors
    /// Fails if the epoll set or the timer cannot be created.
    pub(crate) fn new() -> Result<Self, LabError> {
        let cannot = || "cannot create the load generator".to_owned();
        let epoll = Epoll::new(EpollCreateFlags::EPOLL_CLOEXEC).doing(cannot)?;
        let flags = TimerFlags::TFD_NONBLOCK | TimerFlags::TFD_CLOEXEC;
        let timer = TimerFd::new(ClockId::CLOCK_MONOTONIC, flags).doing(cannot)?;
        epoll
            .add(
                timer.as_fd(),
                EpollEvent::new(EpollFlags::EPOLLIN, TIMER_TOKEN),
            )
            .doing(cannot)?;
        Ok(Self {
            epoll,
            timer,
            timer_at: None,
            next_idle_check_ns: SILENCE_BEFORE_PING_NS,
            received_since_idle_check: false,
            clients: Vec::new(),
            events: Vec::new(),
            read_buffer: vec![0; READ_BUFFER_BYTES],
            begin: Instant::now(),
            last_disconnect_reason: None,
        })
    }

    /// Returns the time in ns since the engine was created.
    pub(crate) fn now_ns(&self) -> u64 {
        u64::try_from(self.begin.elapsed().as_nanos()).unwrap_or(u64::MAX)
    }

    /// Returns the number of connections, including closed ones.
    pub(crate) fn len(&self) -> usize {
        self.clients.len()
    }

    /// Returns the number of outstanding requests on a connection.
    pub(crate) fn outstanding(&self, client: usize) -> usize {
        self.clients[client].outstanding.len()
    }

    /// Returns the server address of a connection.
    pub(crate) fn server(&self, client: usize) -> SocketAddr {
        self.clients[client].server
    }

    /// Returns true if the connection is open and has a session.
    pub(crate) fn is_open(&self, client: usize) -> bool {
        let client = &self.clients[client];
        client.has_session && !client.is_lost
    }

    /// Returns the session timeout that the server granted, in ns.
    pub(crate) fn timeout_ns(&self, client: usize) -> u64 {
        u64::try_from(self.clients[client].timeout_ms).unwrap_or(0) * 1_000_000
    }

    /// Connects and requests a session; [`ConnectionEvent::SessionOpened`] follows on success.
    /// `from` is the source address, which matters because one address has only about 28,000 ports.
    ///
    /// # Errors
    /// Fails if the server does not accept the connection.
    pub(crate) fn connect(
        &mut self,
        server: SocketAddr,
        from: Option<Ipv4Addr>,
        timeout: Duration,
    ) -> Result<usize, LabError> {
        let number = self.clients.len();
        let client = self.open_connection(number, server, from, timeout)?;
        self.clients.push(client);
        self.flush(number);
        Ok(number)
    }

    /// Closes a connection, connects to `server` and requests a new session.
    ///
    /// # Errors
    /// Same as [`Self::connect`].
    pub(crate) fn reconnect(
        &mut self,
        number: usize,
        server: SocketAddr,
        timeout: Duration,
    ) -> Result<(), LabError> {
        self.close_connection_silently(number);
        self.clients[number] = self.open_connection(number, server, None, timeout)?;
        self.flush(number);
        Ok(())
    }

    /// Opens a connection and puts the connect request into its output buffer.
    fn open_connection(
        &self,
        number: usize,
        server: SocketAddr,
        from: Option<Ipv4Addr>,
        timeout: Duration,
    ) -> Result<Client, LabError> {
        let cannot = || format!("cannot connect to {server}");
        let stream = connect_socket(server, from).doing(cannot)?;
        stream.set_nodelay(true).doing(cannot)?;
        stream.set_nonblocking(true).doing(cannot)?;

        let interest = EpollEvent::new(EpollFlags::EPOLLIN, number as u64);
        self.epoll.add(&stream, interest).doing(cannot)?;

        let timeout_ms = i32::try_from(timeout.as_millis()).unwrap_or(i32::MAX);
        Ok(Client {
            server,
            stream,
            out: SessionState::default().connect_frame(timeout_ms),
            written: 0,
            awaits_writable: false,
            partial_frame: Vec::new(),
            has_session: false,
            is_lost: false,
            outstanding: VecDeque::new(),
            has_internal_ping_in_flight: false,
            next_xid: 1,
            timeout_ms: 0,
        })
    }

    /// Appends a request to the output buffer. `put` writes everything after the xid, starting with
    /// the opcode. `stamp_ns` is returned with the response.
    pub(crate) fn send(&mut self, client: usize, stamp_ns: u64, put: impl FnOnce(&mut Vec<u8>)) {
        let client = &mut self.clients[client];
        let number = client.next_xid;
        client.next_xid = number.checked_add(1).unwrap_or(1);
        client.outstanding.push_back((number, stamp_ns));
        put_frame(&mut client.out, |out| {
            out.extend_from_slice(&number.to_be_bytes());
            put(out);
        });
    }

    /// Appends a ping to the output buffer.
    pub(crate) fn ping(&mut self, client: usize, stamp_ns: u64) {
        let client = &mut self.clients[client];
        client.outstanding.push_back((xid::PING.0, stamp_ns));
        put_frame(&mut client.out, put_ping);
    }

    fn ping_if_servers_silent(&mut self, now_ns: u64) {
        self.next_idle_check_ns = now_ns + SILENCE_BEFORE_PING_NS;
        if std::mem::take(&mut self.received_since_idle_check) {
            return;
        }
        for number in 0..self.len() {
            let has_pending = self.is_open(number) && self.outstanding(number) > 0;
            let client = &mut self.clients[number];
            if has_pending && !client.has_internal_ping_in_flight {
                client.has_internal_ping_in_flight = true;
                put_frame(&mut client.out, put_ping);
                self.flush(number);
            }
        }
    }

    /// Writes as much of the output buffer as the socket accepts.
    pub(crate) fn flush(&mut self, number: usize) {
        let client = &mut self.clients[number];
        if client.is_lost {
            return;
        }

        while client.written < client.out.len() {
            match client.stream.write(&client.out[client.written..]) {
                Ok(count) => client.written += count,
                Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => return self.mark_lost(number, &error.to_string()),
            }
        }

        let has_unsent = client.written < client.out.len();
        if !has_unsent {
            client.out.clear();
            client.written = 0;
        }

        // Request `EPOLLOUT` only while output remains, or every poll would return at once.
        if client.awaits_writable != has_unsent {
            client.awaits_writable = has_unsent;
            let mut flags = EpollFlags::EPOLLIN;
            flags.set(EpollFlags::EPOLLOUT, has_unsent);
            let mut interest = EpollEvent::new(flags, number as u64);
            if let Err(error) = self.epoll.modify(&client.stream, &mut interest) {
                self.mark_lost(number, &error.to_string());
            }
        }
    }

    /// Waits for input until `until_ns` at the latest, and appends the resulting events to
    /// [`Self::events`].
    ///
    /// # Errors
    /// Fails if setting the timer or `epoll_wait` fails.
    pub(crate) fn poll(&mut self, until_ns: u64) -> Result<(), LabError> {
        let cannot = || "cannot poll for responses".to_owned();
        let now_ns = self.now_ns();
        if now_ns >= self.next_idle_check_ns {
            self.ping_if_servers_silent(now_ns);
        }

        let until_ns = until_ns.min(self.next_idle_check_ns);
        let timeout = if until_ns <= now_ns {
            EpollTimeout::ZERO
        } else {
            if self.timer_at != Some(until_ns) {
                let wait = TimeSpec::from_duration(Duration::from_nanos(until_ns - now_ns));
                self.timer
                    .set(Expiration::OneShot(wait), TimerSetTimeFlags::empty())
                    .doing(cannot)?;
                self.timer_at = Some(until_ns);
            }
            EpollTimeout::NONE
        };

        let mut events = [EpollEvent::empty(); EVENTS_MAX];
        let count = match self.epoll.wait(&mut events, timeout) {
            Ok(count) => count,
            Err(nix::errno::Errno::EINTR) => 0,
            Err(error) => return Err(error).doing(cannot),
        };

        for event in &events[..count] {
            if event.data() == TIMER_TOKEN {
                // Reading the timer clears its readiness until it is set again.
                let _ = self.timer.wait();
                self.timer_at = None;
                continue;
            }

            let Ok(client) = usize::try_from(event.data()) else {
                continue;
            };
            if event.events().contains(EpollFlags::EPOLLOUT) {
                self.flush(client);
            }
            // The read also detects an error or a hangup.
            if event.events() != EpollFlags::EPOLLOUT {
                self.read(client);
            }
        }
        Ok(())
    }

    /// Closes a connection without closing its session or reporting an event.
    pub(crate) fn close_connection_silently(&mut self, number: usize) {
        let client = &mut self.clients[number];
        if !client.is_lost {
            client.is_lost = true;
            // The descriptor stays open in `clients`, so shut it down to notify the server now.
            let _ = client.stream.shutdown(std::net::Shutdown::Both);
            let _ = self.epoll.delete(&client.stream);
        }
    }

    fn read(&mut self, number: usize) {
        let client = &mut self.clients[number];
        if client.is_lost {
            return;
        }

        // All connections share the buffer, so first restore this connection's partial frame.
        let partial_len = client.partial_frame.len();
        let mut buffer = std::mem::take(&mut self.read_buffer);
        if buffer.len() < partial_len + READ_BUFFER_BYTES / 2 {
            buffer.resize(partial_len + READ_BUFFER_BYTES, 0);
        }
        buffer[..partial_len].copy_from_slice(&client.partial_frame);
        client.partial_frame.clear();

        let read = client.stream.read(&mut buffer[partial_len..]);
        match read {
            Ok(0) => self.mark_lost(number, "the server closed the connection"),
            Ok(count) => {
                self.received_since_idle_check = true;
                let at_ns = self.now_ns();
                if let Err(reason) =
                    self.split_frames(number, &buffer[..partial_len + count], at_ns)
                {
                    self.mark_lost(number, &reason);
                }
            }
            Err(error)
                if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) =>
            {
                self.clients[number]
                    .partial_frame
                    .extend_from_slice(&buffer[..partial_len]);
            }
            Err(error) => self.mark_lost(number, &error.to_string()),
        }

        self.read_buffer = buffer;
    }

    /// Decodes the complete frames in `bytes` and buffers the remainder.
    fn split_frames(&mut self, number: usize, mut bytes: &[u8], at_ns: u64) -> Result<(), String> {
        while let Some(length) = bytes.first_chunk() {
            let length = usize::try_from(u32::from_be_bytes(*length)).unwrap_or(usize::MAX);
            if length > FRAME_MAX {
                return Err(format!("oversized response of {length} bytes"));
            }
            let Some(frame) = bytes.get(4..4 + length) else {
                break;
            };
            bytes = &bytes[4 + length..];

            let client = &mut self.clients[number];
            let is_pong = frame.starts_with(&xid::PING.0.to_be_bytes());
            if client.has_internal_ping_in_flight && is_pong && !client.expects_ping_response() {
                client.has_internal_ping_in_flight = false;
                continue;
            }

            let (event, sent_ns) = client.decode_frame(frame)?;
            self.events.push(TimedEvent {
                client: number,
                event,
                sent_ns,
                at_ns,
            });
        }

        self.clients[number].partial_frame.extend_from_slice(bytes);
        Ok(())
    }

    fn mark_lost(&mut self, number: usize, reason: &str) {
        self.close_connection_silently(number);
        self.last_disconnect_reason = Some(reason.to_owned());
        let at_ns = self.now_ns();
        self.events.push(TimedEvent {
            client: number,
            event: ConnectionEvent::Lost,
            sent_ns: at_ns,
            at_ns,
        });
    }
}

impl Client {
    fn expects_ping_response(&self) -> bool {
        matches!(self.outstanding.front(), Some((number, _)) if Xid(*number) == xid::PING)
    }

    fn decode_frame(&mut self, frame: &[u8]) -> Result<(ConnectionEvent, u64), String> {
        if !self.has_session {
            let response = ConnectResponse::decode(&mut Reader::new(frame))
                .map_err(|error| format!("invalid connect response: {error}"))?;
            if response.session_id == SessionId::NONE {
                return Err("the server rejected the session".to_owned());
            }
            self.has_session = true;
            self.timeout_ms = response.timeout_ms;
            return Ok((ConnectionEvent::SessionOpened, 0));
        }

        let header = frame
            .get(..REPLY_HEADER)
            .and_then(|header| ReplyHeader::decode(&mut Reader::new(header)).ok())
            .ok_or("response without a header")?;
        if header.xid == xid::NOTIFICATION {
            return Ok((ConnectionEvent::WatchEvent, 0));
        }

        let expected = self.outstanding.pop_front();
        let Some((number, sent_ns)) = expected.filter(|(number, _)| Xid(*number) == header.xid)
        else {
            return Err(format!(
                "received the response to request {}, expected {}",
                header.xid.0,
                expected.map_or("none".to_owned(), |(number, _)| number.to_string())
            ));
        };

        let event = if Xid(number) == xid::PING {
            ConnectionEvent::Pong
        } else {
            ConnectionEvent::Response(header.err)
        };
        Ok((event, sent_ns))
    }
}

fn put_ping(out: &mut Vec<u8>) {
    out.extend_from_slice(&xid::PING.0.to_be_bytes());
    out.extend_from_slice(&OpCode::Ping.code().to_be_bytes());
}

/// Writes a frame: its length, then what `put` writes.
fn put_frame(out: &mut Vec<u8>, put: impl FnOnce(&mut Vec<u8>)) {
    let at = out.len();
    out.extend_from_slice(&[0; 4]);
    put(out);
    let length = u32::try_from(out.len() - at - 4).unwrap_or(u32::MAX);
    out[at..at + 4].copy_from_slice(&length.to_be_bytes());
}

fn connect_socket(server: SocketAddr, from: Option<Ipv4Addr>) -> io::Result<TcpStream> {
    let Some(from) = from else {
        return TcpStream::connect_timeout(&server, Duration::from_secs(5));
    };
    let socket = Socket::new(Domain::IPV4, Type::STREAM, None)?;
    socket.set_reuse_address(true)?;
    socket.bind(&SocketAddr::from((from, 0)).into())?;
    socket.connect_timeout(&server.into(), Duration::from_secs(5))?;
    Ok(socket.into())
}
