//! Who may have how many of the process's descriptors.
//!
//! Every connection takes one, and so does every file. Without shares a crowd of idle clients would take the last of them, and the
//! next snapshot, or the next file of the txn log, would end the server. Who finds no room waits to be accepted.

use std::sync::Arc;
use std::time::Duration;

use nix::fcntl::{FcntlArg, fcntl};
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;

/// Descriptors that no connection gets: the txn log and its next file, a snapshot, a purge, the feed, the event loops, the
/// ports themselves, and whoever lists a directory.
const KEPT_FOR_FILES: usize = 64;
/// Descriptors for other servers on each of their two ports: at least, and at most.
const SERVERS_MIN: usize = 16;
const SERVERS_MAX: usize = 256;
/// That clients have to wait is told this often.
const TOLD_EVERY: Duration = Duration::from_secs(60);

/// Descriptors that the kernel's table has room for from the start; it takes 8 bytes for each.
const TABLE: u64 = 1 << 14;

/// Lets the kernel's table of descriptors grow while this process has one thread. With more, each doubling waits until all
/// processors have rested, tens of milliseconds in which no client is served. If it fails, that is all the harm.
pub fn grow_descriptor_table() {
    if let Ok((_, hard)) = getrlimit(Resource::RLIMIT_NOFILE)
        && setrlimit(Resource::RLIMIT_NOFILE, hard, hard).is_ok()
        && let Ok(count) = i32::try_from(hard.min(TABLE))
        && let Ok(last) = fcntl(std::io::stderr(), FcntlArg::F_DUPFD_CLOEXEC(count - 1))
    {
        let _ = nix::unistd::close(last);
    }
}

/// How many descriptors this process has open.
pub(super) fn open_count() -> Option<u64> {
    const FOLDER: &str = "/proc/self/fd";
    // Since Linux 6.2 that is the folder's size. Listing ten thousand takes 25 ms, in which no client is served.
    match std::fs::metadata(FOLDER).ok()?.len() {
        0 => Some(std::fs::read_dir(FOLDER).ok()?.count() as u64),
        count => Some(count),
    }
}

/// The shares of the connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Shares {
    /// Connections of clients.
    pub(super) clients: usize,
    /// Connections on the quorum port, and as many on the election port.
    pub(super) servers: usize,
}

impl Shares {
    /// Takes the limit of open files up as far as this user may (the low default of most systems is for programs that cannot
    /// count higher than `select`), and divides it.
    pub(super) fn take(is_distributed: bool) -> Self {
        let raised = getrlimit(Resource::RLIMIT_NOFILE).map(|(soft, hard)| {
            let raised = setrlimit(Resource::RLIMIT_NOFILE, hard, hard);
            if let Err(error) = &raised {
                tracing::warn!(%error, soft, "the limit of open files stays as it is");
            }
            if raised.is_ok() { hard } else { soft }
        });
        let limit = raised.map_or(usize::MAX, |limit| {
            usize::try_from(limit).unwrap_or(usize::MAX)
        });
        Self::of(limit, is_distributed)
    }

    fn of(limit: usize, is_distributed: bool) -> Self {
        let servers = if is_distributed {
            (limit / 16).clamp(SERVERS_MIN, SERVERS_MAX)
        } else {
            0
        };
        // With next to nothing there is no way to be right; a few clients are better than none.
        let clients = limit.saturating_sub(KEPT_FOR_FILES + 2 * servers);
        let clients = clients.clamp(4, Semaphore::MAX_PERMITS);
        Self { clients, servers }
    }
}

/// The places that clients may take, whatever port they come to.
#[derive(Clone)]
pub(super) struct ClientPlaces {
    free: Arc<Semaphore>,
    count: usize,
    told: Option<Instant>,
}

impl ClientPlaces {
    pub(super) fn new(count: usize) -> Self {
        Self {
            free: Arc::new(Semaphore::new(count)),
            count,
            told: None,
        }
    }

    /// The next free place; the connection that gets it holds it to its end.
    pub(super) async fn next(&mut self) -> OwnedSemaphorePermit {
        if let Ok(place) = Arc::clone(&self.free).try_acquire_owned() {
            return place;
        }
        if self.told.is_none_or(|told| told.elapsed() >= TOLD_EVERY) {
            self.told = Some(Instant::now());
            tracing::warn!(
                clients = self.count,
                "as many clients are connected as this process may have open files for, so others wait; raise the limit \
                 (ulimit -n, LimitNOFILE), or set maxClientCnxns or maxCnxns"
            );
        }
        let place = Arc::clone(&self.free).acquire_owned().await;
        place.expect("nobody closes this semaphore")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_and_servers_keep_their_share() {
        for limit in [200, 1024, 4096, 1 << 20] {
            for is_distributed in [false, true] {
                let shares = Shares::of(limit, is_distributed);
                let all = shares.clients + 2 * shares.servers + KEPT_FOR_FILES;
                assert_eq!(all, limit);
                assert!(shares.clients >= limit / 3, "{shares:?} of {limit}");
                assert_eq!(shares.servers >= SERVERS_MIN, is_distributed);
            }
        }
        assert!(Shares::of(0, true).clients > 0);
        assert_eq!(
            Shares::of(usize::MAX, false).clients,
            Semaphore::MAX_PERMITS
        );
    }

    #[tokio::test]
    async fn a_place_is_free_again_once_its_connection_has_ended() {
        let mut places = ClientPlaces::new(1);
        let first = places.next().await;
        let waiting = tokio::spawn(async move { places.next().await });
        tokio::task::yield_now().await;
        assert!(!waiting.is_finished());
        drop(first);
        drop(waiting.await.unwrap());
    }
}
