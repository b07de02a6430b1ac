//! I/O loop of one client connection. Input goes to [`ServerCnxn`], which serves what it can
//! locally and submits the rest to the driver. Accumulated output is written in one system call.
//!
//! New requests are processed only after the client has read the earlier responses. Meanwhile the
//! socket is still read, up to [`UNPROCESSED_MAX`], so that the pings of a client that reads large
//! responses slowly keep its session alive.
//!
//! Large requests and responses need a [`LargeIoPermit`], and the task yields after each use. 300
//! clients that each request 10 MB therefore lose no throughput and do not delay other clients.

use std::future::poll_fn;
use std::io::{self, ErrorKind};
use std::pin::pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::BytesMut;
use socket2::SockRef;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::SemaphorePermit;
use tokio::time::Instant;

use super::super::kerberos::{Answer, Exchange};
use super::super::net::Stream;
use super::super::turnstile::REST_MS;
use super::{ClientPort, TaskWaker, clock};
use crate::config::FourLetterWord;
use crate::pipeline::{Flow, ServerCnxn, ZkServer};

/// Size by which the input buffer grows, in bytes.
const READ_CHUNK: usize = 16 << 10;
/// The input buffer grows before a read if fewer bytes than this are free.
const READ_MIN: usize = 2 << 10;
/// Maximum bytes buffered for requests that cannot be processed yet.
const WAITING_MAX: usize = 32 << 10;
/// Input or output above this size needs a [`LargeIoPermit`]. An output buffer that grew beyond it
/// is shrunk once it is empty.
const LARGE: usize = 64 << 10;
/// Maximum bytes sent in one write call.
const SENT_IN_TURN: usize = 256 << 10;
/// A client that reads none of its pending responses for this long is disconnected.
const WRITE_TIMEOUT: Duration = Duration::from_secs(60);
/// Granularity, in bytes, with which a task reports its buffer usage to the server.
const TOLD_STEP: usize = 16 << 10;

/// Serves one client until the connection ends, and returns the stream for the caller to close.
pub(super) async fn serve(
    port: &ClientPort,
    cnxn: &ServerCnxn,
    waker: &TaskWaker,
    stream: Stream,
) -> Stream {
    let mut task = Task {
        port,
        cnxn,
        waker,
        stream,
        input: BytesMut::new(),
        seen: 0,
        has_ended: false,
        out: Vec::new(),
        sent: 0,
        progress: None,
        told: 0,
        turn: None,
        login: None,
        worked: clock::instant(),
    };
    task.run().await;
    task.stream
}

struct Task<'a> {
    port: &'a ClientPort,
    cnxn: &'a ServerCnxn,
    waker: &'a TaskWaker,
    stream: Stream,
    input: BytesMut,
    /// Offset in `input` up to which complete requests have already touched the session.
    seen: usize,
    /// True once the client has closed its side of the connection.
    has_ended: bool,
    /// Output buffer. Its first `sent` bytes have been written to the socket.
    out: Vec<u8>,
    sent: usize,
    /// When a write last made progress; `None` if no output is pending.
    progress: Option<Instant>,
    /// Buffer usage, in bytes, that was last reported to the server.
    told: usize,
    turn: Option<Turn<'a>>,
    /// Kerberos authentication in progress, if any.
    login: Option<Exchange>,
    /// When the task last had work to do.
    worked: crate::time::Instant,
}

/// Event that wakes a connection's task.
enum Event {
    Woken,
    /// The socket became readable after an idle period.
    Stirs,
    Read(io::Result<usize>),
    /// The socket can accept more output.
    Writable(io::Result<()>),
}

/// Permit to process a large request, or to build or send a large response.
struct Turn<'a> {
    server: &'a ZkServer,
    permit: Option<SemaphorePermit<'a>>,
}

impl<'a> Turn<'a> {
    async fn wait(port: &'a ClientPort) -> Self {
        port.server.change_turns(true);
        let mut turn = Self {
            server: &port.server,
            permit: None,
        };
        turn.permit = port.threads.turns.acquire().await.ok();
        turn
    }

    /// Yields to the other tasks, then releases the permit.
    async fn end(self) {
        tokio::task::yield_now().await;
    }
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        self.server.change_turns(false);
    }
}

/// Error that ends the connection's task.
struct Over;

impl From<io::Error> for Over {
    fn from(_: io::Error) -> Self {
        Self
    }
}

impl Task<'_> {
    async fn run(&mut self) {
        // A failed socket option costs latency, not correctness.
        let _ = self.stream.socket().set_nodelay(true);
        if self.port.server.options().load.client_keep_alive {
            let _ = SockRef::from(self.stream.socket()).set_keepalive(true);
        }
        let mut flow = Flow::Read;
        while self.wait(flow).await.is_ok() {
            match self.turn().await {
                Ok(next) => flow = next,
                Err(Over) => return,
            }
        }
    }

    /// Waits until there is work to do.
    async fn wait(&mut self, flow: Flow) -> Result<(), Over> {
        let reads = !self.has_ended
            && match flow {
                Flow::Read if self.progress.is_none() => true,
                Flow::Read | Flow::Hold | Flow::Large | Flow::Prove => {
                    self.input.len() < WAITING_MAX
                }
                Flow::FourLetter(_) | Flow::Close => false,
            };
        let event = match self.progress {
            None => self.event(reads).await,
            Some(progress) => {
                let event = self.event(reads);
                let Ok(event) = tokio::time::timeout_at(progress + WRITE_TIMEOUT, event).await
                else {
                    let waits = self.out.len() - self.sent;
                    let ms = u64::try_from(WRITE_TIMEOUT.as_millis()).unwrap_or(u64::MAX);
                    self.cnxn.give_up(waits, ms);
                    return Err(Over);
                };
                event
            }
        };
        match event {
            Event::Woken if !has_rested(self.worked) => {}
            Event::Woken | Event::Stirs => self.port.turnstile.pass().await,
            Event::Read(count) => {
                let count = count?;
                self.port
                    .server
                    .metrics()
                    .bytes_received_count
                    .add(count as u64);
                if (self.input.len() - count..self.input.len()).contains(&LARGE) {
                    // If many clients send large requests at once, only one at a time gets past
                    // this point.
                    Turn::wait(self.port).await.end().await;
                }
                self.has_ended = count == 0;
                if self.has_ended {
                    let server = &self.port.server;
                    server.metrics().connection_drop_count.increment();
                    if flow == Flow::Read || self.cnxn.drops_waiting(server) {
                        return Err(Over);
                    }
                }
            }
            Event::Writable(ready) => {
                ready?;
                self.send().await?;
                if !reads {
                    // Reading is paused, so the client's pings are stuck in the socket. Write
                    // progress counts as a session touch instead.
                    let now = clock::instant();
                    self.cnxn.on_sign_of_life(&self.port.server, now);
                }
            }
        }
        Ok(())
    }

    async fn event(&mut self, reads: bool) -> Event {
        let mut woken = pin!(self.waker.0.notified());
        let (stream, input) = (&mut self.stream, &mut self.input);
        let (sends, worked) = (self.progress.is_some(), self.worked);
        poll_fn(|cx| {
            if woken.as_mut().poll(cx).is_ready() {
                return Poll::Ready(Event::Woken);
            }
            if sends && let Poll::Ready(ready) = stream.poll_write_ready(cx) {
                return Poll::Ready(Event::Writable(ready));
            }
            if !reads {
                return Poll::Pending;
            }
            match ready!(stream.poll_read_ready(cx)) {
                Ok(()) if has_rested(worked) => Poll::Ready(Event::Stirs),
                Ok(()) => poll_read(stream, input, cx).map(Event::Read),
                Err(error) => Poll::Ready(Event::Read(Err(error))),
            }
        })
        .await
    }

    /// Processes buffered requests and sends the responses. Sending frees space for held requests,
    /// which produce more output, so this loops until neither makes progress.
    async fn turn(&mut self) -> Result<Flow, Over> {
        let port = self.port;
        let server = &port.server;
        let mut core = &port.core;
        loop {
            let now = clock::now();
            self.worked = now.instant;
            if self.progress.is_some() {
                if self.cnxn.is_given_up() {
                    return Err(Over);
                }
                self.cnxn
                    .on_waiting_bytes(server, &self.input, &mut self.seen, now.instant);
                self.tell();
                return Ok(Flow::Hold);
            }
            let before = self.input.len();
            let flow = self.cnxn.on_bytes(server, &mut self.input, now, &mut core);
            self.seen = self.seen.saturating_sub(before - self.input.len());
            if let Flow::FourLetter(word) = flow {
                self.four_letter(word).await;
                return Err(Over);
            }
            let state = self.cnxn.take_output(&mut self.out);
            if state.given_up {
                return Err(Over);
            }
            let size = self.out.len();
            if size > 0 {
                let (metrics, size) = (server.metrics(), size as u64);
                metrics.response_bytes.add(size);
                metrics.client_response_size.record(size, size, size);
            }
            if before - self.input.len() > LARGE && self.turn.is_none() {
                self.turn = Some(Turn::wait(port).await);
            }
            self.send().await?;
            if state.close && self.progress.is_none() {
                self.finish().await;
                return Err(Over);
            }
            if self.progress.is_some() {
                continue;
            }
            if matches!(flow, Flow::Large | Flow::Prove) {
                self.prepare(flow).await;
                continue;
            }
            if size == 0 || flow != Flow::Hold {
                if self.has_ended && flow == Flow::Read {
                    return Err(Over);
                }
                if flow == Flow::Hold {
                    let now = clock::instant();
                    self.cnxn
                        .on_waiting_bytes(server, &self.input, &mut self.seen, now);
                }
                if self.input.is_empty() {
                    // Thousands of idle clients must not hold a buffer each.
                    self.input = BytesMut::new();
                }
                self.tell();
                return Ok(flow);
            }
        }
    }

    /// Obtains what the next request needs: a [`LargeIoPermit`], or the result of verifying the
    /// client's Kerberos token.
    async fn prepare(&mut self, flow: Flow) {
        if flow == Flow::Large {
            let turn = Turn::wait(self.port).await;
            self.cnxn.take_turn();
            self.turn = Some(turn);
            return;
        }
        let Some(token) = self.cnxn.take_token() else {
            return;
        };
        let answer = match &self.port.kerberos {
            Some(kerberos) => {
                let login = self.login.get_or_insert_with(|| kerberos.exchange());
                login.step(&token).await
            }
            None => Err("Kerberos is not configured on this server".to_owned()),
        };
        self.cnxn.prove(answer.and_then(Answer::proof));
    }

    /// Writes as much pending output as the socket accepts, which is usually all of it. Releases
    /// the [`LargeIoPermit`] if one is held.
    async fn send(&mut self) -> io::Result<()> {
        if self.out.len() - self.sent > LARGE && self.turn.is_none() {
            self.turn = Some(Turn::wait(self.port).await);
        }
        let sent = if self.out.is_empty() {
            Ok(())
        } else {
            self.send_some()
        };
        if let Some(turn) = self.turn.take() {
            turn.end().await;
        }
        sent
    }

    fn send_some(&mut self) -> io::Result<()> {
        let rest = &self.out[self.sent..];
        match self.stream.try_write(&rest[..rest.len().min(SENT_IN_TURN)]) {
            Ok(count) => self.wrote(count),
            Err(error) if error.kind() == ErrorKind::WouldBlock => self.wrote(0),
            Err(error) => return Err(error),
        }
        Ok(())
    }

    /// Records that `count` more bytes were written to the socket.
    fn wrote(&mut self, count: usize) {
        self.sent += count;
        if self.sent < self.out.len() {
            if count > 0 || self.progress.is_none() {
                self.progress = Some(Instant::now());
            }
            return;
        }
        self.progress = None;
        self.sent = 0;
        self.out.clear();
        self.out.shrink_to(LARGE);
    }

    /// Reports this task's buffer usage to the server if it has changed by a full step.
    fn tell(&mut self) {
        let holds = (self.input.len() + self.out.len()) / TOLD_STEP * TOLD_STEP;
        if holds != self.told {
            self.told = holds;
            self.cnxn.note_driven(&self.port.server, holds);
        }
    }

    async fn four_letter(&mut self, word: FourLetterWord) {
        let peer = self.stream.socket().peer_addr();
        let mask = self.input.get(4..).and_then(|rest| rest.first_chunk());
        if let Some(mask) = mask.filter(|_| word == FourLetterWord::Stmk) {
            self.port.status.set_trace_mask(i64::from_be_bytes(*mask));
        }
        self.input.clear();
        let answer = self.port.status.answer(word, peer.ok()).await;
        if self.stream.write_all(answer.as_bytes()).await.is_ok() {
            self.finish().await;
        }
    }

    /// Shuts the stream down gracefully. Input is drained because unread input would cause a TCP
    /// reset, which can discard output that was already written.
    async fn finish(&mut self) {
        if self.stream.shutdown().await.is_err() {
            return;
        }
        let mut rest = [0; 512];
        let drain =
            async { while matches!(self.stream.read(&mut rest).await, Ok(count) if count > 0) {} };
        let _ = tokio::time::timeout(Duration::from_millis(500), drain).await;
    }
}

fn has_rested(since: crate::time::Instant) -> bool {
    clock::instant().ms_since(since) >= REST_MS
}

/// Reads the available input. The buffer is allocated here, only once the socket is readable.
fn poll_read(
    stream: &mut Stream,
    input: &mut BytesMut,
    cx: &mut Context<'_>,
) -> Poll<io::Result<usize>> {
    if input.capacity() - input.len() < READ_MIN {
        input.reserve(READ_CHUNK);
    }
    pin!(stream.read_buf(input)).poll(cx)
}
