//! Writes every [`PeerEvent`] to the event feed as a JSON line, and to the server log.
//!
//! The feed is for programs; zklab, for example, waits on it for readiness. If its reader is gone,
//! the feed is closed with one warning. While the pipe is full, events are dropped. In both cases
//! the server keeps serving.

mod repeats;

use std::fmt;
use std::fs::File;
use std::io::Write;
use std::net::SocketAddr;
use std::os::fd::{AsFd, FromRawFd, RawFd};
use std::sync::Arc;

use nix::poll::{PollFd, PollFlags, poll};
use zkd_proto::event::{FeedLine, FeedTarget, PeerEvent, ServerState, SyncMode};
use zkd_proto::log::{debug, error, info, warn};
use zkd_state::metrics::{EventMeter, Metrics};

use self::repeats::RepeatFilter;
use crate::os::clock::monotonic_us;

/// Time to wait for a full feed to become writable, in ms. After one such wait, the server does not
/// wait again until the reader has caught up.
const WRITE_TIMEOUT_MS: u8 = 50;

/// Writer of peer events to the event feed, the server log and the metrics.
#[derive(Debug)]
pub(crate) struct EventLog {
    sid: i64,
    feed_file: Option<File>,
    /// Number of events dropped since the feed became full.
    dropped: u64,
    meter: EventMeter,
    metrics: Arc<Metrics>,
    /// True if the server has a client port.
    has_client_port: bool,
    repeats: RepeatFilter,
}

impl EventLog {
    /// Opens the event feed at `target`. With `None`, events go only to the server log and the
    /// metrics.
    ///
    /// # Errors
    /// If the file cannot be opened or the descriptor is not open.
    pub(crate) fn open(
        sid: i64,
        target: Option<&FeedTarget>,
        metrics: Arc<Metrics>,
    ) -> std::io::Result<Self> {
        let out = match target {
            None => None,
            Some(FeedTarget::Path(path)) => {
                Some(File::options().create(true).append(true).open(path)?)
            }
            Some(FeedTarget::Fd(fd)) => Some(take_inherited_fd(*fd)?),
        };
        Ok(Self {
            sid,
            feed_file: out,
            dropped: 0,
            meter: EventMeter::new(sid),
            metrics,
            has_client_port: true,
            repeats: RepeatFilter::default(),
        })
    }

    /// Records that there is no client port, so that the server log does not claim to serve
    /// clients.
    pub(crate) fn set_no_client_port(&mut self) {
        self.has_client_port = false;
    }

    /// Emits one `Listening` event for each address of the port named `port`.
    pub(crate) fn emit_listening(&mut self, port: &str, addresses: &[SocketAddr]) {
        for address in addresses {
            self.emit(PeerEvent::Listening {
                port: port.to_owned(),
                address: address.to_string(),
            });
        }
    }

    /// Logs an event, updates the metrics, and writes the event to the feed.
    pub(crate) fn emit(&mut self, event: PeerEvent) {
        let t_us = monotonic_us();
        (self.repeats).pass(&event, t_us, |event| log_event(event, self.has_client_port));
        self.meter.record(&event, t_us, &self.metrics);

        let Some(out) = &mut self.feed_file else {
            return;
        };
        // Wait only until the first event is dropped, so that a full feed delays the server once.
        let timeout_ms = if self.dropped == 0 {
            WRITE_TIMEOUT_MS
        } else {
            0
        };
        if !is_writable(out, timeout_ms) {
            if self.dropped == 0 {
                warn!("the event feed is full because it is not being read; dropping events");
            }
            self.dropped += 1;
            return;
        }
        if self.dropped > 0 {
            warn!(
                events = self.dropped,
                "the event feed is writable again; events were dropped while it was full"
            );
            self.dropped = 0;
        }

        let line = FeedLine {
            v: 1,
            t_us,
            sid: self.sid,
            event,
        };
        let mut text = serde_json::to_string(&line).expect("an event always serializes");
        text.push('\n');
        if let Err(error) = out.write_all(text.as_bytes()) {
            warn!(%error, "failed to write to the event feed; closing it");
            self.feed_file = None;
        }
    }
}

/// Returns true if `out` becomes writable within `timeout_ms`. Errors count as writable, so that
/// the write reports them.
fn is_writable(out: &File, timeout_ms: u8) -> bool {
    let mut polled = [PollFd::new(out.as_fd(), PollFlags::POLLOUT)];
    !matches!(poll(&mut polled, timeout_ms), Ok(0))
}

/// Takes ownership of a descriptor that the parent process left open for the feed.
#[expect(
    unsafe_code,
    reason = "a number given on the command line is the only handle on an inherited descriptor"
)]
fn take_inherited_fd(fd: RawFd) -> std::io::Result<File> {
    let usable = fd > 2 && nix::fcntl::fcntl(borrow(fd), nix::fcntl::FcntlArg::F_GETFD).is_ok();
    if !usable {
        return Err(std::io::Error::new(
            std::io::ErrorKind::InvalidInput,
            format!("file descriptor {fd} must be open and greater than 2"),
        ));
    }
    // SAFETY: the descriptor is open (checked above), is not a standard stream, and was passed by
    // the parent process for this use only. This process has not opened any other descriptor yet.
    Ok(unsafe { File::from_raw_fd(fd) })
}

#[expect(
    unsafe_code,
    reason = "fcntl needs a borrowed descriptor; it is only used to check whether the descriptor is \
         open"
)]
fn borrow(fd: RawFd) -> std::os::fd::BorrowedFd<'static> {
    // SAFETY: the borrow lives for one `F_GETFD` call, which is also defined for closed descriptors
    // (`EBADF`).
    unsafe { std::os::fd::BorrowedFd::borrow_raw(fd) }
}

/// Formats a zxid as Apache ZooKeeper's logs do.
struct HexZxid(i64);

impl fmt::Display for HexZxid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "0x{:x}", self.0)
    }
}

/// Writes an event to the server log.
fn log_event(event: &PeerEvent, has_client_port: bool) {
    match event {
        PeerEvent::Starting { version, pid } => info!(version, pid, "zkd is starting"),
        PeerEvent::Listening { port, address } => {
            info!(address, "{port} port: bound to port and listening")
        }
        PeerEvent::Recovered {
            zxid,
            znodes,
            took_us,
        } => {
            let took_ms = took_us / 1000;
            info!(zxid = %HexZxid(*zxid), znodes, took_ms, "Snapshot loaded and transaction log replayed");
        }
        PeerEvent::Serving { state, epoch, zxid } => {
            let service = if has_client_port {
                "serving clients"
            } else {
                "in service, without a client port"
            };
            info!(epoch, zxid = %HexZxid(*zxid), "{}: {service}", state_name(*state));
        }
        PeerEvent::NotServing { reason } if has_client_port => {
            warn!(reason, "no longer serving clients");
        }
        PeerEvent::NotServing { reason } => warn!(reason, "no longer in service"),
        PeerEvent::Stopping { reason, code: 0 } => info!(reason, "server stopped"),
        PeerEvent::Stopping { reason, code } => error!(code, reason, "server stopped"),
        event => log_quorum_event(event),
    }
}

/// Logs the events of an election and of the epoch that follows it.
fn log_quorum_event(event: &PeerEvent) {
    match event {
        PeerEvent::State { state, reason } => {
            info!(reason, "Peer state changed: now {}", state_name(*state))
        }
        PeerEvent::Vote {
            round,
            leader,
            zxid,
            epoch,
        } => debug!(round, epoch, zxid = %HexZxid(*zxid), "voting for server {leader}"),
        PeerEvent::Elected {
            round,
            leader,
            votes,
            early,
        } => info!(
            round,
            votes, early, "leader election finished: server {leader} is elected"
        ),
        PeerEvent::EpochProposed { epoch } => info!("proposed new epoch {epoch}"),
        PeerEvent::EpochEstablished { epoch } => info!("accepted new epoch {epoch}"),
        PeerEvent::Sync {
            learner,
            mode,
            from,
            to,
        } => {
            let mode = match mode {
                SyncMode::Diff => "sending the missing transactions (DIFF)",
                SyncMode::Trunc => "truncating its transaction log (TRUNC)",
                SyncMode::Snap => "sending a snapshot (SNAP)",
            };
            info!(from = %HexZxid(*from), to = %HexZxid(*to), "Synchronizing with Learner sid: {learner} by {mode}");
        }
        PeerEvent::Established { epoch } => info!("Have quorum of supporters in epoch {epoch}"),
        PeerEvent::FirstCommit { zxid } => {
            debug!(zxid = %HexZxid(*zxid), "committed the first transaction of the epoch")
        }
        PeerEvent::SteppedDown { state, reason } => {
            warn!(reason, "no longer {}", state_name(*state));
        }
        // Handled by `log_event`.
        _ => {}
    }
}

fn state_name(state: ServerState) -> &'static str {
    match state {
        ServerState::Looking => "looking",
        ServerState::Following => "following",
        ServerState::Leading => "leading",
        ServerState::Observing => "observing",
        ServerState::Standalone => "standalone",
    }
}
