//! Collects the activity of all connections for `zkd top`.

use std::net::SocketAddr;

use zkd_proto::prng::Prng;
use zkd_proto::time::Instant;

use super::ZkServer;
use crate::metrics::activity::{ActivitySnapshot, Counts, OpenConnection, Requester, Sample};
use crate::pipeline::ServerCnxn;

/// Maximum number of watches whose paths a snapshot has.
const WATCH_SAMPLES_MAX: u64 = 1024;

impl ZkServer {
    /// Moves the activity of a closing connection to the server's record. The caller must hold the
    /// registry's lock, so that a snapshot counts the connection exactly once.
    pub(super) fn retain_activity(&self, cnxn: &ServerCnxn) {
        let state = cnxn.state();
        let activity = &self.metrics.activity;
        activity.record_closed(&state.activity, state.session.id);
    }

    /// Copies the recent activity. The work is proportional to the number of connections.
    pub fn activity(&self, now: Instant) -> ActivitySnapshot {
        let registry = self.registry.lock();
        let mut snapshot = self.metrics.activity.snapshot(now);
        let connections = registry.by_id.values().map(|cnxn| {
            let state = cnxn.state();
            OpenConnection {
                id: cnxn.id(),
                peer: SocketAddr::new(cnxn.peer(), 0),
                session: state.session.id,
                counts: state.activity.recent(now),
            }
        });
        snapshot.connections = connections.collect();
        drop(registry);
        self.sample_watches(&mut snapshot, Prng::new(now.0));
        snapshot
    }

    /// Counts each connection's watches, and samples one at random out of every `stride` watches.
    fn sample_watches(&self, snapshot: &mut ActivitySnapshot, mut prng: Prng) {
        let watches = self.watches.lock();
        let mut total = 0;
        for connection in &mut snapshot.connections {
            connection.counts.watches = watches.path_count(connection.id) as u64;
            total += connection.counts.watches;
        }

        let stride = total.div_ceil(WATCH_SAMPLES_MAX).max(1);
        snapshot.is_sampled |= stride > 1;
        let one_watch = Counts {
            watches: 1,
            ..Counts::default()
        };
        let strata = (0..total.div_ceil(stride)).map(|at| at * stride + prng.below(stride));
        let mut chosen = strata.peekable();

        let mut first = 0;
        for connection in &snapshot.connections {
            let requester = Requester {
                address: connection.peer.ip(),
                session: connection.session,
            };
            let end = first + connection.counts.watches;
            while let Some(index) = chosen.next_if(|index| *index < end) {
                if let Some(path) = watches.watched_path(connection.id, (index - first) as usize) {
                    let sample = Sample::without_request(path, Some(requester), one_watch);
                    snapshot.samples.push((sample, stride as f64));
                }
            }
            first = end;
        }
    }
}

#[cfg(test)]
mod tests;
