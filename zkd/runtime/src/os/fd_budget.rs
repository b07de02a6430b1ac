//! Divides the process's file descriptors among clients, servers and files.
//!
//! Without a budget, many idle clients could use up all descriptors, and the next snapshot or
//! transaction log file would stop the server. Connections over the budget wait to be accepted.

use std::sync::Arc;
use std::time::Duration;

use nix::fcntl::{FcntlArg, fcntl};
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;
use zkd_proto::log;

/// Descriptors that connections may not use. They cover the transaction log and its next file, a
/// snapshot, a purge, the event feed, the event loops, the listeners and directory listings.
const RESERVED_FOR_FILES: usize = 64;
/// Minimum and maximum number of descriptors for connections on each of the quorum and election
/// ports.
const PEER_PORT_FDS_MIN: usize = 16;
const PEER_PORT_FDS_MAX: usize = 256;
/// Minimum interval between warnings that the client budget is exhausted.
const WARN_INTERVAL: Duration = Duration::from_secs(60);

/// Number of entries preallocated in the kernel's descriptor table, at 8 bytes each.
const FD_TABLE_SIZE: u64 = 1 << 14;

/// Grows the kernel's descriptor table while the process still has one thread. With more threads,
/// each doubling waits for an RCU grace period, which blocks all clients for tens of milliseconds.
/// Failure is harmless otherwise and is ignored.
pub fn grow_descriptor_table() {
    if let Ok((_, hard)) = getrlimit(Resource::RLIMIT_NOFILE)
        && setrlimit(Resource::RLIMIT_NOFILE, hard, hard).is_ok()
        && let Ok(count) = i32::try_from(hard.min(FD_TABLE_SIZE))
        && let Ok(last) = fcntl(std::io::stderr(), FcntlArg::F_DUPFD_CLOEXEC(count - 1))
    {
        let _ = nix::unistd::close(last);
    }
}

/// Returns the number of descriptors that this process has open.
pub(crate) fn open_count() -> Option<u64> {
    const FD_DIR: &str = "/proc/self/fd";
    // Since Linux 6.2 the directory's size is the count. Listing 10,000 entries would block clients
    // for 25 ms.
    match std::fs::metadata(FD_DIR).ok()?.len() {
        0 => Some(std::fs::read_dir(FD_DIR).ok()?.count() as u64),
        count => Some(count),
    }
}

/// Number of file descriptors that each kind of connection may use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct FdBudget {
    /// Maximum number of client connections.
    pub(crate) client_connections_max: usize,
    /// Maximum number of connections on each of the quorum and election ports.
    pub(crate) connections_per_peer_port: usize,
}

impl FdBudget {
    /// Raises the open-file limit to the hard limit and divides it. The low default soft limit
    /// exists only for programs that use `select`.
    pub(crate) fn raise_limit_and_divide(is_distributed: bool) -> Self {
        let raised = getrlimit(Resource::RLIMIT_NOFILE).map(|(soft, hard)| {
            let raised = setrlimit(Resource::RLIMIT_NOFILE, hard, hard);
            if let Err(error) = &raised {
                log::warn!(%error, soft, "failed to raise the open-file limit");
            }
            if raised.is_ok() { hard } else { soft }
        });
        let limit = raised.map_or(usize::MAX, |limit| {
            usize::try_from(limit).unwrap_or(usize::MAX)
        });
        Self::from_limit(limit, is_distributed)
    }

    fn from_limit(limit: usize, is_distributed: bool) -> Self {
        let servers = if is_distributed {
            (limit / 16).clamp(PEER_PORT_FDS_MIN, PEER_PORT_FDS_MAX)
        } else {
            0
        };
        // A very low limit cannot cover everything; still allow a few clients.
        let clients = limit.saturating_sub(RESERVED_FOR_FILES + 2 * servers);
        let clients = clients.clamp(4, Semaphore::MAX_PERMITS);
        Self {
            client_connections_max: clients,
            connections_per_peer_port: servers,
        }
    }
}

/// Pool of client connection slots, shared by all client ports.
#[derive(Clone)]
pub(crate) struct ClientSlots {
    free: Arc<Semaphore>,
    capacity: usize,
    last_warning: Option<Instant>,
}

impl ClientSlots {
    pub(crate) fn new(count: usize) -> Self {
        Self {
            free: Arc::new(Semaphore::new(count)),
            capacity: count,
            last_warning: None,
        }
    }

    /// Waits for a free slot. The connection holds the permit until it closes.
    pub(crate) async fn acquire(&mut self) -> OwnedSemaphorePermit {
        if let Ok(permit) = Arc::clone(&self.free).try_acquire_owned() {
            return permit;
        }
        if self
            .last_warning
            .is_none_or(|at| at.elapsed() >= WARN_INTERVAL)
        {
            self.last_warning = Some(Instant::now());
            log::warn!(
                clients = self.capacity,
                "too many connections for the open-file limit, so new clients must wait; raise \
                 the limit (ulimit -n, LimitNOFILE), or set maxClientCnxns or maxCnxns"
            );
        }
        let permit = Arc::clone(&self.free).acquire_owned().await;
        permit.expect("the semaphore is never closed")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn budget_reserves_descriptors_for_files_and_servers() {
        for limit in [200, 1024, 4096, 1 << 20] {
            for is_distributed in [false, true] {
                let budget = FdBudget::from_limit(limit, is_distributed);
                let all = budget.client_connections_max
                    + 2 * budget.connections_per_peer_port
                    + RESERVED_FOR_FILES;
                assert_eq!(all, limit);
                assert!(
                    budget.client_connections_max >= limit / 3,
                    "{budget:?} of {limit}"
                );
                assert_eq!(
                    budget.connections_per_peer_port >= PEER_PORT_FDS_MIN,
                    is_distributed
                );
            }
        }
        assert!(FdBudget::from_limit(0, true).client_connections_max > 0);
        assert_eq!(
            FdBudget::from_limit(usize::MAX, false).client_connections_max,
            Semaphore::MAX_PERMITS
        );
    }

    #[tokio::test]
    async fn slot_is_released_when_its_connection_closes() {
        let mut slots = ClientSlots::new(1);
        let first = slots.acquire().await;
        let waiting = tokio::spawn(async move { slots.acquire().await });
        tokio::task::yield_now().await;
        assert!(!waiting.is_finished());
        drop(first);
        drop(waiting.await.unwrap());
    }
}
