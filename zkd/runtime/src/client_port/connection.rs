//! I/O loop of one client connection. Input goes to [`ServerCnxn`], which serves what it can
//! locally and submits the rest to the driver. Accumulated output is written in one system call.
//!
//! New requests wait until the client has read the earlier responses, but not for watch events.
//! Meanwhile the socket is still read as far as memory allows. The pings of a slow reader must keep
//! its session alive, and clients such as kazoo read nothing until they have sent their whole
//! request.
//!
//! Large reads, requests and output wait for a [turn](super::turns).

use std::future::poll_fn;
use std::io::{self, ErrorKind, IoSlice};
use std::os::fd::{AsFd, AsRawFd};
use std::pin::{Pin, pin};
use std::sync::atomic::Ordering;
use std::task::{Poll, ready};
use std::time::Duration;

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use socket2::SockRef;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::Instant;
use zkd_config::FourLetterWord;
use zkd_state::pipeline::admission::budget::{Account, TURN_BYTES};
use zkd_state::pipeline::{DriverSubmission, OUTPUT_PAUSE_BYTES, Output, ReadInterest, ServerCnxn};

use super::input::InputBuffer;
use super::threads::{Place, PlaceChooser, TaskWaker};
use super::wakeup_limiter::IDLE_MS;
use super::{ClientPort, SWEEP_INTERVAL, clock};
use crate::inbox::DriverSender;
use crate::kerberos::{GssExchange, HelperResponse};
use crate::net::{Stream, congestion};

/// Time without progress after which a client counts as stalled.
const STALL_TIMEOUT: Duration = Duration::from_secs(3);

/// What the caller of [`serve`] must do with the stream.
pub(super) enum TaskEnd {
    Close(Stream),
    /// Serve it at another place. No input or output is buffered.
    Move(Place, TcpStream),
}

/// Serves one client until the connection ends, or should leave its `place`.
pub(super) async fn serve(
    port: &ClientPort,
    cnxn: &ServerCnxn,
    waker: &TaskWaker,
    stream: Stream,
    place: Place,
) -> TaskEnd {
    let is_tls = usize::from(matches!(stream, Stream::Tls(_)));
    let tls_connections = &port.server.budget().tls_connections;
    tls_connections.fetch_add(is_tls, Ordering::Relaxed);

    let mut task = ConnectionTask {
        port,
        cnxn,
        waker,
        stream,
        input: InputBuffer::default(),
        is_eof: false,
        sent: 0,
        unsent: 0,
        last_progress: Instant::now(),
        next_check: None,
        frame: FrameProgress::Complete,
        is_read_deferred: false,
        read_turn: None,
        has_sent_large: false,
        kerberos_exchange: None,
        last_active: clock::monotonic_instant(),
        // Encryption is worth a thread of its own.
        chooser: (is_tls == 0 && !port.threads.is_empty()).then(PlaceChooser::default),
        chosen_place: place,
    };
    let next_place = task.run(place).await;
    tls_connections.fetch_sub(is_tls, Ordering::Relaxed);

    match (next_place, task.stream) {
        (Some(place), Stream::Plain(socket)) => TaskEnd::Move(place, socket),
        (_, stream) => TaskEnd::Close(stream),
    }
}

struct ConnectionTask<'a> {
    port: &'a ClientPort,
    cnxn: &'a ServerCnxn,
    waker: &'a TaskWaker,
    stream: Stream,
    input: InputBuffer,
    /// True once the client has closed its side of the connection.
    is_eof: bool,
    /// Bytes of [`ServerCnxn::sending`] that have been written to the socket, and that have not.
    sent: usize,
    unsent: usize,
    /// When the client last accepted a part of its output.
    last_progress: Instant,
    frame: FrameProgress,
    /// When [`Self::check_progress`] is due; `None` unless the task waits for its client or memory.
    next_check: Option<Instant>,
    /// Whether the next request is a large read, so that no input is processed before its turn.
    is_read_deferred: bool,
    /// The deferred read's place in the queue. It must be dropped before the task waits for
    /// anything but [`Self::next_event`], because it would block the queue meanwhile.
    read_turn: Option<Pin<Box<dyn Future<Output = ()> + Send + 'a>>>,
    /// Whether the kernel's queue of unsent bytes is limited.
    has_sent_large: bool,
    /// Kerberos authentication in progress, if any.
    kerberos_exchange: Option<GssExchange>,
    /// When the task last had work to do.
    last_active: zkd_proto::time::Instant,
    /// `None` if the connection stays where it is.
    chooser: Option<PlaceChooser>,
    chosen_place: Place,
}

/// The driver's input, which notes whether it was used.
struct Submitter<'a> {
    driver: &'a DriverSender,
    is_used: bool,
}

impl Extend<DriverSubmission> for Submitter<'_> {
    fn extend<T: IntoIterator<Item = DriverSubmission>>(&mut self, submits: T) {
        self.is_used = true;
        self.driver.extend(submits);
    }
}

/// Progress of the client with the frames for which memory is reserved.
#[derive(Clone, Copy)]
enum FrameProgress {
    Complete,
    /// [`InputBuffer::missing_allowances`], and since when it has had this value.
    Arriving(usize, Instant),
    /// The client has stopped with this many allowances missing, while other requests waited.
    Idle(usize),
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
    /// Returns the next place, or `None` once the connection has ended.
    async fn run(&mut self, place: Place) -> Option<Place> {
        // A failed socket option costs latency, not correctness.
        let _ = self.stream.socket().set_nodelay(true);
        if self.port.server.options().load.client_keep_alive {
            let _ = SockRef::from(self.stream.socket()).set_keepalive(true);
        }
        let mut interest = ReadInterest::Read;
        loop {
            let has_turn = self.wait(interest).await.ok()?;
            interest = self.process(has_turn).await.ok()?;
            // With this interest, all output is sent, and the task waits for nothing but input.
            if self.chosen_place != place
                && interest == ReadInterest::Read
                && self.input.bytes.is_empty()
                && self.kerberos_exchange.is_none()
            {
                return Some(self.chosen_place);
            }
        }
    }

    /// Waits until there is work to do. Returns true if the task has a turn.
    async fn wait(&mut self, interest: ReadInterest) -> Result<bool, Disconnected> {
        let should_read = self.prepare_to_read(interest);
        let frame_deadline = self.check_frame();
        let is_held = !should_read
            || interest == ReadInterest::Hold && self.cnxn.is_waiting_for_response_memory();
        let event = if self.unsent > 0 || frame_deadline.is_some() || is_held {
            let deadline = self.check_progress()?;
            let deadline = frame_deadline.map_or(deadline, |frame_due| frame_due.min(deadline));
            let event = tokio::time::timeout_at(deadline, self.next_event(should_read));
            event.await.unwrap_or(TaskEvent::Woken)
        } else {
            self.next_check = None;
            self.next_event(should_read).await
        };

        match event {
            TaskEvent::ReadTurn => {
                self.read_turn = None;
                self.is_read_deferred = false;
                return Ok(true);
            }
            TaskEvent::Woken | TaskEvent::ReadableAfterIdle if self.read_turn.is_some() => {}
            TaskEvent::Woken if !was_idle(self.last_active, clock::monotonic_instant()) => {}
            TaskEvent::Woken | TaskEvent::ReadableAfterIdle => {
                self.port.wakeup_limiter.wait_until_may_resume().await
            }
            TaskEvent::Read(count) => {
                let count = count?;
                self.record_frame_progress();
                self.port
                    .server
                    .metrics()
                    .bytes_received_count
                    .add(count as u64);

                if (self.input.bytes.len() - count..self.input.bytes.len()).contains(&TURN_BYTES) {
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
                if !should_read
                    || self.input.is_reservation_unfilled()
                    || self.input.bytes.len() > TURN_BYTES
                {
                    // The client's pings may be stuck behind its other requests. Write
                    // progress counts as a session touch instead.
                    let now = clock::monotonic_instant();
                    self.cnxn.touch_session(&self.port.server, now);
                }
            }
        }
        Ok(false)
    }

    /// Reserves memory for further input if necessary. Returns true if the socket may be read.
    fn prepare_to_read(&mut self, interest: ReadInterest) -> bool {
        if interest != ReadInterest::Read {
            self.input.ticket = None;
        }
        if self.is_eof || matches!(interest, ReadInterest::FourLetter(_) | ReadInterest::Close) {
            return false;
        }
        self.input.update_allowance(&self.port.server);
        if self.input.capacity() == 0 {
            if self.unsent > 0 {
                self.input.reserve_ahead(self.cnxn, &self.port.server);
            } else if interest == ReadInterest::Read {
                self.input.reserve_first_frame(self.cnxn, &self.port.server);
            }
            self.record_frame_progress();
        }
        self.input.capacity() > 0
    }

    fn record_frame_progress(&mut self) {
        let missing = self.input.missing_allowances();
        match self.frame {
            FrameProgress::Arriving(before, _) | FrameProgress::Idle(before)
                if before == missing =>
            {
                return;
            }
            FrameProgress::Idle(_) => self.cnxn.set_input_idle(None),
            _ => {}
        }
        self.frame = match missing {
            0 => FrameProgress::Complete,
            _ => FrameProgress::Arriving(missing, Instant::now()),
        };
    }

    /// Lets waiting requests pass a frame that has stopped arriving. Returns when to check again.
    fn check_frame(&mut self) -> Option<Instant> {
        let FrameProgress::Arriving(missing, since) = self.frame else {
            return None;
        };
        let (now, idle) = (Instant::now(), Duration::from_millis(IDLE_MS));
        if now < since + idle {
            return Some(since + idle);
        }
        if !self.port.server.budget().has_waiters(Account::Requests)
            || self.is_ready(PollFlags::POLLIN)
        {
            return Some(now + idle);
        }
        // A client that had to wait needs a round trip to continue.
        let link = congestion::tcp_info(self.stream.socket().as_raw_fd());
        let due = since + idle + Duration::from_micros(link.map_or(0, |it| it.tcpi_rtt.into()));
        if now < due {
            return Some(due);
        }
        self.frame = FrameProgress::Idle(missing);
        self.cnxn.set_input_idle(Some(clock::monotonic_instant()));
        None
    }

    /// Fails if the client has stalled with memory that others need. Returns when to check again.
    fn check_progress(&mut self) -> Result<Instant, Disconnected> {
        let (now, server) = (Instant::now(), &self.port.server);
        let due = *self.next_check.get_or_insert(now + SWEEP_INTERVAL);
        if now < due {
            return Ok(due);
        }
        if self.unsent > 0 {
            let stalled = now - self.last_progress;
            if self.is_client_stalled(stalled)
                && server.close_if_blocking_others(self.cnxn, self.unsent, stalled.as_secs() * 1000)
            {
                return Err(Disconnected);
            }
        } else if !self.is_eof
            && (self.input.ticket.is_some() || self.cnxn.is_waiting_for_response_memory())
        {
            server.keep_waiting_client_alive(self.cnxn, clock::monotonic_instant());
        }
        Ok(*self.next_check.insert(now + SWEEP_INTERVAL))
    }

    /// Returns true if the socket has one of the `events`. The kernel decides whether a client has
    /// stopped, because this thread may itself have been busy or paused.
    fn is_ready(&self, events: PollFlags) -> bool {
        let socket = PollFd::new(self.stream.socket().as_fd(), events);
        poll(&mut [socket], PollTimeout::ZERO) != Ok(0)
    }

    /// Returns true if the client is why no output was sent for `stalled`.
    fn is_client_stalled(&self, stalled: Duration) -> bool {
        if stalled < STALL_TIMEOUT || self.is_ready(PollFlags::POLLOUT) {
            return false;
        }
        let link = congestion::tcp_info(self.stream.socket().as_raw_fd()).map(|info| {
            let timeout_us = info.tcpi_rto.unbounded_shr(info.tcpi_backoff.into());
            LinkActivity {
                since_last_packet: Duration::from_millis(info.tcpi_last_data_sent.into()),
                ack_timeout: (info.tcpi_unacked != 0)
                    .then(|| Duration::from_micros(timeout_us.into())),
            }
        });
        has_stopped_reading(stalled, link)
    }

    async fn next_event(&mut self, should_read: bool) -> TaskEvent {
        let mut woken = pin!(self.waker.notify.notified());
        let stream = &mut self.stream;
        let input = &mut self.input;
        let turn = &mut self.read_turn;
        let has_output = self.unsent > 0;
        let last_active = self.last_active;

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
                Ok(()) if was_idle(last_active, clock::monotonic_instant()) => {
                    Poll::Ready(TaskEvent::ReadableAfterIdle)
                }
                Ok(()) => input.poll_read(stream, cx).map(TaskEvent::Read),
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
            if self.unsent > 0 {
                if self.cnxn.is_aborted() {
                    return Err(Disconnected);
                }
                if !self.cnxn.sending.lock().is_event_backlog() {
                    self.read_turn = None;
                    self.cnxn.stop_waiting_for_response_memory();
                } else if self.process_input(now) == ReadInterest::Large {
                    self.queue_for_read_turn();
                }
                return Ok(self.pause(now.instant));
            }

            let buffered_before = self.input.bytes.len();
            let interest = self.process_input(now);
            if let ReadInterest::FourLetter(word) = interest {
                self.serve_four_letter(word).await;
                return Err(Disconnected);
            }
            if interest == ReadInterest::Read && self.is_waiting_for_disabled_stmk() {
                self.serve_four_letter(FourLetterWord::Stmk).await;
                return Err(Disconnected);
            }

            let (state, size) = {
                let mut out = self.cnxn.sending.lock();
                (self.cnxn.swap_output(&mut out), out.len())
            };
            if state.given_up {
                return Err(Disconnected);
            }
            self.sent = 0;
            self.unsent = size;
            if size > 0 {
                let metrics = server.metrics();
                let size = size as u64;
                metrics.response_bytes.add(size);
                metrics.client_response_size.record(size, size, size);
            }

            if buffered_before - self.input.bytes.len() > TURN_BYTES {
                self.wait_for_turn().await;
                has_turn = true;
            }
            self.send(std::mem::take(&mut has_turn)).await?;
            if self.unsent > 0 {
                self.last_progress = Instant::now();
                continue;
            }

            if state.close {
                self.read_turn = None;
                self.input.ticket = None;
                self.drain_and_close().await;
                return Err(Disconnected);
            }
            match interest {
                ReadInterest::Large => {
                    self.queue_for_read_turn();
                    return Ok(self.pause(now.instant));
                }
                ReadInterest::Prove => self.verify_gss_token().await,
                ReadInterest::Hold if size > 0 => {}
                ReadInterest::Hold => return Ok(self.pause(clock::monotonic_instant())),
                ReadInterest::Read if self.is_eof => return Err(Disconnected),
                _ => return Ok(interest),
            }
        }
    }

    /// Passes the input to the pipeline, unless a read waits for its turn.
    fn process_input(&mut self, now: zkd_proto::time::Now) -> ReadInterest {
        if self.is_read_deferred {
            return ReadInterest::Large;
        }
        let (before, server) = (self.input.bytes.len(), &self.port.server);
        let mut submitter = Submitter {
            driver: &self.port.driver,
            is_used: false,
        };
        let interest = (self.cnxn).on_bytes(server, &mut self.input.bytes, now, &mut submitter);
        let processed = before - self.input.bytes.len();
        self.input.on_processed(processed, self.cnxn, server);
        if let Some(chooser) = self.chooser.as_mut().filter(|_| processed > 0) {
            let outstanding = submitter.is_used.then(|| server.outstanding_requests());
            self.chosen_place = chooser.record(outstanding).unwrap_or(self.chosen_place);
        }
        self.is_read_deferred = interest == ReadInterest::Large;
        interest
    }

    /// Prepares to wait with unprocessed requests, which keep the session alive meanwhile.
    fn pause(&mut self, now: zkd_proto::time::Instant) -> ReadInterest {
        let InputBuffer { bytes, scanned, .. } = &mut self.input;
        self.cnxn
            .touch_if_request_waiting(&self.port.server, bytes, scanned, now);
        ReadInterest::Hold
    }

    fn queue_for_read_turn(&mut self) {
        let turn = self.port.threads.turns.wait();
        self.read_turn.get_or_insert_with(|| Box::pin(turn));
    }

    async fn wait_for_turn(&mut self) {
        self.read_turn = None;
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
        if self.unsent == 0 {
            return Ok(());
        }

        let is_large = self.unsent > TURN_BYTES;
        if (is_large || self.is_read_deferred) && !std::mem::replace(&mut self.has_sent_large, true)
        {
            let socket = SockRef::from(self.stream.socket());
            // By default the kernel would copy megabytes for each client, and a slow client
            // would appear stalled until it has read a third. It wakes the task at half of this.
            let _ = socket.set_tcp_notsent_lowat(2 * TURN_BYTES as u32);
        }
        if is_large && !has_turn {
            self.wait_for_turn().await;
        }

        let mut out = self.cnxn.sending.lock();
        if out.is_empty() {
            return Err(ErrorKind::ConnectionAborted.into());
        }
        let end = out.len().min(self.sent + OUTPUT_PAUSE_BYTES);
        let mut position = self.sent;
        while position < end {
            match self.try_write(&out, position, end) {
                Ok(0) => return Err(ErrorKind::WriteZero.into()),
                Ok(count) => position += count,
                Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                Err(error) => return Err(error),
            }
        }

        if position == out.len() {
            self.unsent = 0;
            out.clear();
        } else {
            if position > self.sent {
                self.last_progress = Instant::now();
            }
            self.sent = position;
            self.unsent = out.len() - position;
            out.release_sent(position);
        }
        Ok(())
    }

    /// Writes some of the output's bytes from `start` to `end`, and returns their number.
    fn try_write(&mut self, out: &Output, start: usize, end: usize) -> io::Result<usize> {
        if let Some(bytes) = out.as_contiguous() {
            return self.stream.try_write(&bytes[start..end]);
        }
        match &self.stream {
            Stream::Plain(socket) => {
                let slices = out.slices(start, end - start);
                let slices: Vec<_> = slices
                    .take(nix::libc::UIO_MAXIOV as usize)
                    .map(IoSlice::new)
                    .collect();
                socket.try_write_vectored(&slices)
            }
            Stream::Tls(_) => {
                // Joined, so that the slices of a message share a record.
                let slices = out.slices(start, TURN_BYTES.min(end - start));
                self.stream.try_write(&slices.collect::<Vec<_>>().concat())
            }
        }
    }

    /// Returns true if the input is a `stmk` that the whitelist rejects, whatever mask follows it.
    fn is_waiting_for_disabled_stmk(&self) -> bool {
        self.input.bytes.starts_with(b"stmk")
            && self.cnxn.session() == zkd_proto::ids::SessionId::NONE
            && !crate::status::is_enabled(FourLetterWord::Stmk, &self.port.status.startup_config)
    }

    async fn serve_four_letter(&mut self, word: FourLetterWord) {
        let peer = self.stream.socket().peer_addr();
        let mask = self
            .input
            .bytes
            .get(4..)
            .and_then(|rest| rest.first_chunk());
        if let Some(mask) = mask.filter(|_| word == FourLetterWord::Stmk) {
            self.port
                .status
                .set_trace_mask_if_allowed(i64::from_be_bytes(*mask));
        }
        self.input.bytes.clear();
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
    /// The retransmission timeout without its backoff, while a packet is unacknowledged.
    ack_timeout: Option<Duration>,
}

/// Returns true if the client, and not a slow link, is why no write has succeeded for `stalled`.
fn has_stopped_reading(stalled: Duration, link: Option<LinkActivity>) -> bool {
    stalled >= STALL_TIMEOUT
        && link.is_none_or(|link| {
            link.since_last_packet >= STALL_TIMEOUT + link.ack_timeout.unwrap_or_default()
        })
}

fn was_idle(since: zkd_proto::time::Instant, now: zkd_proto::time::Instant) -> bool {
    now.ms_since(since) >= IDLE_MS
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connection_is_idle_after_100_ms() {
        let since = zkd_proto::time::Instant(7);
        assert!(!was_idle(since, since + 99) && was_idle(since, since + 100));
    }

    #[test]
    fn slow_or_lossy_link_is_not_a_stalled_client() {
        let has_stopped = |stalled_s, last_packet_s, awaits_ack: bool| {
            let link = LinkActivity {
                since_last_packet: Duration::from_secs(last_packet_s),
                ack_timeout: awaits_ack.then_some(Duration::from_secs(4)),
            };
            has_stopped_reading(Duration::from_secs(stalled_s), Some(link))
        };
        assert!(!has_stopped(2, 9, false));
        assert!(has_stopped(3, 3, false), "the client's window is closed");
        assert!(!has_stopped(50, 2, true), "packets still leave");
        assert!(!has_stopped(11, 6, true), "TCP waits to repeat a packet");
        assert!(has_stopped(12, 7, true));
    }
}
