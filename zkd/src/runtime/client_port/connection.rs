//! I/O loop of one client connection. Input goes to [`ServerCnxn`], which serves what it can
//! locally and submits the rest to the driver. Accumulated output is written in one system call.
//!
//! New requests are processed only after the client has read the earlier responses. Meanwhile the
//! socket is still read as far as memory allows. The pings of a slow reader must keep its session
//! alive, and clients such as kazoo read nothing until they have sent their whole request.
//!
//! Costly reads, large requests and large output wait for a [turn](super::turns).

use std::future::poll_fn;
use std::io::{self, ErrorKind, IoSlice};
use std::os::fd::AsRawFd;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::BytesMut;
use socket2::SockRef;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::Instant;

use super::super::kerberos::{GssExchange, HelperResponse};
use super::super::net::{Stream, congestion};
use super::wakeup_limiter::IDLE_MS;
use super::{ClientPort, TaskWaker, clock};
use crate::config::FourLetterWord;
use crate::pipeline::admission::gauge::Charge;
use crate::pipeline::{Output, ReadInterest, ServerCnxn};

/// Size by which the input buffer grows, in bytes.
const INPUT_GROWTH_BYTES: usize = 16 << 10;
/// The input buffer grows before a read if fewer bytes than this are free.
const READ_SPACE_MIN: usize = 2 << 10;
/// Maximum bytes buffered for requests that wait for the server, or while memory is short.
const UNPROCESSED_MAX: usize = 32 << 10;
/// Input or output above this size in bytes waits for a turn.
const LARGE_IO_THRESHOLD_BYTES: usize = 64 << 10;
/// An empty output buffer with a larger capacity in bytes is freed.
const IDLE_OUTPUT_CAPACITY_MAX: usize = 32 << 10;
/// Maximum bytes sent in one turn.
const WRITE_BYTES_MAX: usize = 256 << 10;
/// Maximum number of slices in one write call.
const WRITE_SLICES_MAX: usize = 64;
/// Maximum number of bytes that are joined for one TLS write, so that small slices share a record.
const TLS_WRITE_BYTES_MAX: usize = 64 << 10;
/// Bytes of large output that the kernel accepts before it can send them. By default it would copy
/// megabytes for each client, and a slow client would appear stalled until it has read a third.
const KERNEL_UNSENT_BYTES_MAX: u32 = 128 << 10;
/// A client that reads none of its pending responses for this long is disconnected.
const WRITE_TIMEOUT: Duration = Duration::from_secs(60);
/// Replaces [`WRITE_TIMEOUT`] for large responses while other clients' reads wait for memory.
const SCARCE_WRITE_TIMEOUT: Duration = Duration::from_secs(3);
/// Replaces [`SCARCE_WRITE_TIMEOUT`] while TCP waits to repeat a lost packet.
const SCARCE_RETRANSMIT_TIMEOUT: Duration = Duration::from_secs(12);
/// Granularity, in bytes, with which a task reports its buffer usage to the server.
const BUFFER_REPORT_STEP_BYTES: usize = 16 << 10;

/// Serves one client until the connection ends, and returns the stream for the caller to close.
pub(super) async fn serve(
    port: &ClientPort,
    cnxn: &ServerCnxn,
    waker: &TaskWaker,
    stream: Stream,
) -> Stream {
    let mut task = ConnectionTask {
        port,
        cnxn,
        waker,
        stream,
        input: BytesMut::new(),
        input_peak: 0,
        session_touched_up_to: 0,
        is_eof: false,
        out: Output::default(),
        out_charge: None,
        sent: 0,
        last_write_progress: None,
        reported_bytes: 0,
        is_read_deferred: false,
        read_turn: None,
        has_sent_large: false,
        kerberos_exchange: None,
        last_active: clock::monotonic_instant(),
    };
    task.run().await;
    task.stream
}

struct ConnectionTask<'a> {
    port: &'a ClientPort,
    cnxn: &'a ServerCnxn,
    waker: &'a TaskWaker,
    stream: Stream,
    input: BytesMut,
    /// The greatest length of `input` since it was allocated. Any remainder keeps that much memory.
    input_peak: usize,
    /// Offset in `input` up to which complete requests have already touched the session.
    session_touched_up_to: usize,
    /// True once the client has closed its side of the connection.
    is_eof: bool,
    /// Output buffer. Its first `sent` bytes have been written to the socket.
    out: Output,
    /// Counts the unshared part of `out` while it is large and unsent.
    out_charge: Option<Charge>,
    sent: usize,
    /// When a write last made progress; `None` if no output is pending.
    last_write_progress: Option<Instant>,
    /// Buffer usage, in bytes, that was last reported to the server.
    reported_bytes: usize,
    /// Whether the next request is a costly read, so that no input is processed before its turn.
    is_read_deferred: bool,
    /// The deferred read's place in the queue. It must be dropped before the task waits for
    /// anything but [`Self::next_event`], because it would block the queue meanwhile.
    read_turn: Option<Pin<Box<dyn Future<Output = ()> + Send + 'a>>>,
    /// Whether [`KERNEL_UNSENT_BYTES_MAX`] is set on the socket.
    has_sent_large: bool,
    /// Kerberos authentication in progress, if any.
    kerberos_exchange: Option<GssExchange>,
    /// When the task last had work to do.
    last_active: crate::time::Instant,
}

/// Event that wakes a connection's task.
enum TaskEvent {
    Woken,
    /// The socket became readable after an idle period.
    ReadableAfterIdle,
    Read(io::Result<usize>),
    /// The socket can accept more output.
    Writable(io::Result<()>),
    /// The deferred read may run.
    ReadTurn,
}

/// Error that ends the connection's task.
struct Disconnected;

impl From<io::Error> for Disconnected {
    fn from(_: io::Error) -> Self {
        Self
    }
}

impl ConnectionTask<'_> {
    async fn run(&mut self) {
        // A failed socket option costs latency, not correctness.
        let _ = self.stream.socket().set_nodelay(true);
        if self.port.server.options().load.client_keep_alive {
            let _ = SockRef::from(self.stream.socket()).set_keepalive(true);
        }
        let mut interest = ReadInterest::Read;
        while let Ok(has_turn) = self.wait(interest).await {
            match self.process(has_turn).await {
                Ok(next) => interest = next,
                Err(Disconnected) => return,
            }
        }
    }

    /// Waits until there is work to do. Returns true if the task has a turn.
    async fn wait(&mut self, interest: ReadInterest) -> Result<bool, Disconnected> {
        let should_read = !self.is_eof
            && match interest {
                ReadInterest::Read if self.last_write_progress.is_none() => true,
                ReadInterest::Read
                | ReadInterest::Hold
                | ReadInterest::Large
                | ReadInterest::Prove => {
                    self.input.len() < UNPROCESSED_MAX
                        || self.last_write_progress.is_some()
                            && self.port.server.can_read_ahead(self.input.len())
                }
                ReadInterest::FourLetter(_) | ReadInterest::Close => false,
            };
        let event = match self.last_write_progress {
            None => self.next_event(should_read).await,
            Some(last_write) => {
                self.next_event_unless_stalled(should_read, last_write)
                    .await?
            }
        };
        match event {
            TaskEvent::ReadTurn => {
                (self.read_turn, self.is_read_deferred) = (None, false);
                return Ok(true);
            }
            TaskEvent::Woken | TaskEvent::ReadableAfterIdle if self.read_turn.is_some() => {}
            TaskEvent::Woken if !was_idle(self.last_active) => {}
            TaskEvent::Woken | TaskEvent::ReadableAfterIdle => {
                self.port.wakeup_limiter.wait_until_may_resume().await
            }
            TaskEvent::Read(count) => {
                let count = count?;
                self.input_peak = self.input_peak.max(self.input.len());
                self.port
                    .server
                    .metrics()
                    .bytes_received_count
                    .add(count as u64);
                if (self.input.len() - count..self.input.len()).contains(&LARGE_IO_THRESHOLD_BYTES)
                {
                    // If many clients send large requests at once, only one at a time gets past
                    // this point.
                    self.wait_for_turn().await;
                }
                self.is_eof = count == 0;
                if self.is_eof {
                    let server = &self.port.server;
                    server.metrics().connection_drop_count.increment();
                    if interest == ReadInterest::Read
                        || self.cnxn.has_throttled_to_drop_on_eof(server)
                    {
                        return Err(Disconnected);
                    }
                }
            }
            TaskEvent::Writable(ready) => {
                ready?;
                self.send(false).await?;
                if !should_read || self.input.len() >= UNPROCESSED_MAX {
                    // The client's pings may be stuck behind its other requests. Write
                    // progress counts as a session touch instead.
                    let now = clock::monotonic_instant();
                    self.cnxn.touch_session(&self.port.server, now);
                }
            }
        }
        Ok(false)
    }

    /// Waits for the next event while output is pending. Fails if the client stops reading.
    async fn next_event_unless_stalled(
        &mut self,
        should_read: bool,
        last_write: Instant,
    ) -> Result<TaskEvent, Disconnected> {
        let stalled = Duration::from_secs(last_write.elapsed().as_secs() + 1);
        let event = self.next_event(should_read);
        if let Ok(event) = tokio::time::timeout_at(last_write + stalled, event).await {
            return Ok(event);
        }
        let delays_others = self.out.len() >= BUFFER_REPORT_STEP_BYTES
            && self.port.threads.turns.has_memory_waiters()
            && has_stopped_reading(stalled, self.link_activity());
        if delays_others || stalled >= WRITE_TIMEOUT {
            let unsent = self.out.len() - self.sent;
            self.cnxn.abort_stalled(unsent, stalled.as_secs() * 1000);
            return Err(Disconnected);
        }
        // Memory for further input may have become free.
        Ok(TaskEvent::Woken)
    }

    fn link_activity(&self) -> Option<LinkActivity> {
        let info = congestion::tcp_info(self.stream.socket().as_raw_fd())?;
        Some(LinkActivity {
            since_last_packet: Duration::from_millis(info.tcpi_last_data_sent.into()),
            awaits_ack: info.tcpi_unacked != 0,
        })
    }

    async fn next_event(&mut self, should_read: bool) -> TaskEvent {
        let mut woken = pin!(self.waker.0.notified());
        let (stream, input, turn) = (&mut self.stream, &mut self.input, &mut self.read_turn);
        let (has_output, last_active) = (self.last_write_progress.is_some(), self.last_active);
        poll_fn(|cx| {
            if turn
                .as_mut()
                .is_some_and(|turn| turn.as_mut().poll(cx).is_ready())
            {
                return Poll::Ready(TaskEvent::ReadTurn);
            }
            if woken.as_mut().poll(cx).is_ready() {
                return Poll::Ready(TaskEvent::Woken);
            }
            if has_output && let Poll::Ready(ready) = stream.poll_write_ready(cx) {
                return Poll::Ready(TaskEvent::Writable(ready));
            }
            if !should_read {
                return Poll::Pending;
            }
            match ready!(stream.poll_read_ready(cx)) {
                Ok(()) if was_idle(last_active) => Poll::Ready(TaskEvent::ReadableAfterIdle),
                Ok(()) => poll_read(stream, input, cx).map(TaskEvent::Read),
                Err(error) => Poll::Ready(TaskEvent::Read(Err(error))),
            }
        })
        .await
    }

    /// Processes buffered requests and sends the responses. Sending frees space for held requests,
    /// which produce more output, so this loops until neither makes progress.
    async fn process(&mut self, mut has_turn: bool) -> Result<ReadInterest, Disconnected> {
        let server = &self.port.server;
        loop {
            let now = clock::now();
            self.last_active = now.instant;
            if self.last_write_progress.is_some() {
                if self.cnxn.is_aborted() {
                    return Err(Disconnected);
                }
                self.read_turn = None;
                return Ok(self.pause(now.instant));
            }
            let before = self.input.len();
            let interest = self.process_input(now);
            if let ReadInterest::FourLetter(word) = interest {
                self.serve_four_letter(word).await;
                return Err(Disconnected);
            }
            let state = self.cnxn.swap_output(&mut self.out);
            if state.given_up {
                return Err(Disconnected);
            }
            let size = self.out.len();
            if size > 0 {
                let (metrics, size) = (server.metrics(), size as u64);
                metrics.response_bytes.add(size);
                metrics.client_response_size.record(size, size, size);
            }
            if size >= BUFFER_REPORT_STEP_BYTES {
                self.out_charge = Some(self.cnxn.charge_sending(self.out.bytes.len()));
            }
            if before - self.input.len() > LARGE_IO_THRESHOLD_BYTES {
                self.wait_for_turn().await;
                has_turn = true;
            }
            self.send(std::mem::take(&mut has_turn)).await?;
            if self.last_write_progress.is_some() {
                continue;
            }
            if state.close {
                self.read_turn = None;
                self.drain_and_close().await;
                return Err(Disconnected);
            }
            match interest {
                ReadInterest::Large => {
                    let turn = self.port.threads.turns.wait_to_read(server, self.cnxn);
                    self.read_turn.get_or_insert_with(|| Box::pin(turn));
                    return Ok(self.pause(now.instant));
                }
                ReadInterest::Prove => self.verify_gss_token().await,
                ReadInterest::Hold if size > 0 => {}
                ReadInterest::Hold => return Ok(self.pause(clock::monotonic_instant())),
                ReadInterest::Read if self.is_eof => return Err(Disconnected),
                _ => {
                    self.shrink_and_report_buffers();
                    return Ok(interest);
                }
            }
        }
    }

    /// Passes the input to the pipeline, unless a read waits for its turn.
    fn process_input(&mut self, now: crate::time::Now) -> ReadInterest {
        if self.is_read_deferred {
            return ReadInterest::Large;
        }
        let (before, mut driver) = (self.input.len(), &self.port.driver);
        let interest = (self.cnxn).on_bytes(&self.port.server, &mut self.input, now, &mut driver);
        self.session_touched_up_to = self
            .session_touched_up_to
            .saturating_sub(before - self.input.len());
        self.is_read_deferred = interest == ReadInterest::Large;
        interest
    }

    /// Prepares to wait with unprocessed requests, which keep the session alive meanwhile.
    fn pause(&mut self, now: crate::time::Instant) -> ReadInterest {
        let touched_up_to = &mut self.session_touched_up_to;
        self.cnxn
            .touch_if_request_waiting(&self.port.server, &self.input, touched_up_to, now);
        let is_large_wait = self.is_read_deferred || self.out_charge.is_some();
        if is_large_wait && self.input.len() < READ_SPACE_MIN {
            // Usually a ping, for which the clients of a herd must not hold a buffer each.
            self.shrink_input();
        }
        self.shrink_and_report_buffers();
        ReadInterest::Hold
    }

    async fn wait_for_turn(&mut self) {
        self.read_turn = None;
        self.shrink_and_report_buffers();
        self.port.threads.turns.wait().await;
    }

    /// Verifies the client's Kerberos token and passes the result to the pipeline.
    async fn verify_gss_token(&mut self) {
        let Some(token) = self.cnxn.take_unverified_gss_token() else {
            return;
        };
        let response = match &self.port.kerberos {
            Some(kerberos) => {
                let login = self
                    .kerberos_exchange
                    .get_or_insert_with(|| kerberos.new_exchange());
                login.step(&token).await.map_err(|error| error.to_string())
            }
            None => Err("Kerberos is not configured on this server".to_owned()),
        };
        self.cnxn
            .set_gss_outcome(response.and_then(HelperResponse::into_outcome));
    }

    /// Writes as much pending output as the socket accepts, which is usually all of it. Large output
    /// first waits for a turn, unless the task already has one.
    async fn send(&mut self, has_turn: bool) -> io::Result<()> {
        if self.out.len() - self.sent > LARGE_IO_THRESHOLD_BYTES {
            if !std::mem::replace(&mut self.has_sent_large, true) {
                let socket = SockRef::from(self.stream.socket());
                let _ = socket.set_tcp_notsent_lowat(KERNEL_UNSENT_BYTES_MAX);
            }
            if !has_turn {
                self.wait_for_turn().await;
            }
        }
        let end = self.out.len().min(self.sent + WRITE_BYTES_MAX);
        let mut position = self.sent;
        while position < end {
            match self.try_write(position, end) {
                Ok(0) => return Err(ErrorKind::WriteZero.into()),
                Ok(count) => position += count,
                Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                Err(error) => return Err(error),
            }
        }
        self.on_written(position - self.sent);
        Ok(())
    }

    /// Writes some of the output's bytes from `start` to `end`, and returns their number.
    fn try_write(&mut self, start: usize, end: usize) -> io::Result<usize> {
        if let Some(bytes) = self.out.as_contiguous() {
            return self.stream.try_write(&bytes[start..end]);
        }
        match &self.stream {
            Stream::Plain(socket) => {
                let slices = self.out.slices(start, end - start);
                let slices: Vec<_> = slices.take(WRITE_SLICES_MAX).map(IoSlice::new).collect();
                socket.try_write_vectored(&slices)
            }
            Stream::Tls(_) => {
                let slices = self.out.slices(start, TLS_WRITE_BYTES_MAX.min(end - start));
                self.stream.try_write(&slices.collect::<Vec<_>>().concat())
            }
        }
    }

    /// Records that `count` more bytes were written to the socket.
    fn on_written(&mut self, count: usize) {
        self.sent += count;
        if self.sent < self.out.len() {
            if count > 0 || self.last_write_progress.is_none() {
                self.last_write_progress = Some(Instant::now());
            }
            return;
        }
        self.last_write_progress = None;
        self.sent = 0;
        self.out.clear();
        if self.out.bytes.capacity() > IDLE_OUTPUT_CAPACITY_MAX {
            self.out = Output::default();
        }
        self.out_charge = None;
    }

    fn shrink_input(&mut self) {
        self.input = BytesMut::from(&self.input[..]);
        self.input_peak = self.input.len();
    }

    /// Shrinks a mostly empty input buffer, and reports this task's buffer usage to the server if it
    /// has changed by a full step.
    fn shrink_and_report_buffers(&mut self) {
        // Thousands of idle clients must not hold a buffer each.
        if self.input.len() <= self.input_peak / 4 {
            self.shrink_input();
        }
        let bytes = (self.input_peak + self.out.bytes.len()) / BUFFER_REPORT_STEP_BYTES
            * BUFFER_REPORT_STEP_BYTES;
        if bytes != self.reported_bytes {
            self.reported_bytes = bytes;
            self.cnxn.set_buffered_bytes(&self.port.server, bytes);
        }
    }

    async fn serve_four_letter(&mut self, word: FourLetterWord) {
        let peer = self.stream.socket().peer_addr();
        let mask = self.input.get(4..).and_then(|rest| rest.first_chunk());
        if let Some(mask) = mask.filter(|_| word == FourLetterWord::Stmk) {
            self.port
                .status
                .set_trace_mask_if_allowed(i64::from_be_bytes(*mask));
        }
        self.input.clear();
        let response = self.port.status.run_four_letter(word, peer.ok()).await;
        self.cnxn
            .record_four_letter_response(response.len(), clock::monotonic_instant());
        if self.stream.write_all(response.as_bytes()).await.is_ok() {
            self.drain_and_close().await;
        }
    }

    /// Shuts the stream down gracefully. Input is drained because unread input would cause a TCP
    /// reset, which can discard output that was already written.
    async fn drain_and_close(&mut self) {
        if self.stream.shutdown().await.is_err() {
            return;
        }
        let mut rest = [0; 512];
        let drain =
            async { while matches!(self.stream.read(&mut rest).await, Ok(count) if count > 0) {} };
        let _ = tokio::time::timeout(Duration::from_millis(500), drain).await;
    }
}

/// What TCP is doing with the output that the socket has accepted.
struct LinkActivity {
    since_last_packet: Duration,
    awaits_ack: bool,
}

/// Returns true if the client, and not a slow link, is why no write has succeeded for `stalled`.
fn has_stopped_reading(stalled: Duration, link: Option<LinkActivity>) -> bool {
    stalled >= SCARCE_WRITE_TIMEOUT
        && link.is_none_or(|link| {
            link.since_last_packet >= SCARCE_WRITE_TIMEOUT
                && (!link.awaits_ack || stalled >= SCARCE_RETRANSMIT_TIMEOUT)
        })
}

fn was_idle(since: crate::time::Instant) -> bool {
    clock::monotonic_instant().ms_since(since) >= IDLE_MS
}

/// Reads the available input. The buffer is allocated here, only once the socket is readable.
fn poll_read(
    stream: &mut Stream,
    input: &mut BytesMut,
    cx: &mut Context<'_>,
) -> Poll<io::Result<usize>> {
    if input.capacity() - input.len() < READ_SPACE_MIN {
        input.reserve(INPUT_GROWTH_BYTES);
    }
    pin!(stream.read_buf(input)).poll(cx)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slow_or_lossy_link_is_not_a_stalled_client() {
        let has_stopped = |stalled_s, last_packet_s, awaits_ack| {
            let link = LinkActivity {
                since_last_packet: Duration::from_secs(last_packet_s),
                awaits_ack,
            };
            has_stopped_reading(Duration::from_secs(stalled_s), Some(link))
        };
        assert!(!has_stopped(2, 9, false));
        assert!(has_stopped(3, 3, false), "the client's window is closed");
        assert!(!has_stopped(50, 2, true), "packets still leave");
        assert!(!has_stopped(11, 6, true), "TCP waits to repeat a packet");
        assert!(has_stopped(12, 6, true));
    }
}
