//! Combines the small writes to a congested link into fewer packets.
//!
//! Most packets between servers are shorter than their TCP and IP headers. On a narrow link, the
//! headers alone can fill the queue until clients time out. Nagle's algorithm prevents that, but it
//! also delays a link that is merely long, and slows TCP's recovery from a loss. This rule applies
//! only while packets wait in a queue, and holds data for a part of that wait.

use std::os::fd::{AsRawFd, RawFd};
use std::time::{Duration, Instant};

use nix::libc;

/// Time in a queue from which a link is congested. A delayed ACK takes up to 40 ms.
const QUEUE_DELAY_MIN: Duration = Duration::from_millis(100);
/// Longest time for which data is held.
const HOLD_MAX: Duration = Duration::from_millis(200);
/// Interval between checks of a link that is not congested.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);
/// Interval between checks whether the link has caught up.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Watches one socket for congestion. It must not outlive the socket.
pub(crate) struct CongestionCheck {
    socket: RawFd,
    check_at: Instant,
}

impl CongestionCheck {
    pub(crate) fn new(socket: &impl AsRawFd) -> Self {
        Self {
            socket: socket.as_raw_fd(),
            check_at: Instant::now(),
        }
    }

    /// Waits after a write, so that the next one carries more. Returns at once unless the link is
    /// congested.
    pub(crate) async fn wait_after_write(&mut self) {
        let written_at = Instant::now();
        if written_at < self.check_at {
            return;
        }
        let hold = || tcp_info(self.socket).map_or(Duration::ZERO, |info| hold_time(&info));
        if hold().is_zero() {
            self.check_at = written_at + CHECK_INTERVAL;
            return;
        }
        while written_at.elapsed() < hold() {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

/// Returns how long after a write the next one should wait.
fn hold_time(info: &libc::tcp_info) -> Duration {
    // A longer route raises the round-trip time too, but only a queue makes it vary.
    let rise_us = info.tcpi_rtt.saturating_sub(info.tcpi_min_rtt);
    let queue_delay = Duration::from_micros(rise_us.min(info.tcpi_rttvar.saturating_mul(4)).into());
    // The round-trip time stays high for a while after the congestion has ended.
    if queue_delay < QUEUE_DELAY_MIN || info.tcpi_unacked == 0 {
        return Duration::ZERO;
    }
    (queue_delay / 2).min(HOLD_MAX)
}

/// Returns the kernel's statistics of a TCP connection.
#[expect(unsafe_code, reason = "neither nix nor socket2 offers this option")]
pub(crate) fn tcp_info(socket: RawFd) -> Option<libc::tcp_info> {
    let mut len = libc::socklen_t::try_from(size_of::<libc::tcp_info>()).ok()?;
    // SAFETY: the struct holds only integers, and the kernel writes at most `len` bytes of it.
    unsafe {
        let mut info: libc::tcp_info = std::mem::zeroed();
        let (level, value) = (libc::IPPROTO_TCP, (&raw mut info).cast());
        (libc::getsockopt(socket, level, libc::TCP_INFO, value, &raw mut len) == 0).then_some(info)
    }
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use super::*;

    #[test]
    fn only_unacknowledged_data_in_a_queue_holds_the_next_write() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let socket = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let mut info = tcp_info(socket.as_raw_fd()).unwrap();
        assert_eq!(hold_time(&info), Duration::ZERO);
        for (shortest_ms, current_ms, deviation_ms, unacked, hold_ms) in [
            (1, 41, 80, 1, 0),
            (600, 640, 80, 9, 0),
            (1, 301, 80, 0, 0),
            (1, 301, 80, 1, 150),
            (1, 301, 20, 9, 0),
            (1, 5000, 500, 1, 200),
        ] {
            info.tcpi_rttvar = deviation_ms * 1000;
            (info.tcpi_min_rtt, info.tcpi_rtt) = (shortest_ms * 1000, current_ms * 1000);
            info.tcpi_unacked = unacked;
            assert_eq!(hold_time(&info), Duration::from_millis(hold_ms));
        }
    }
}
