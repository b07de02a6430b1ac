//! Counts the situations that runs exercised: a simulation without a TRUNC proves nothing about
//! TRUNC.

use std::fmt;

use zkd_proto::event::{PeerEvent, SyncMode};

macro_rules! coverage {
    ($($(#[doc = $doc:literal])+ $name:ident,)+) => {
        /// Coverage counters of one run, or summed over many.
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
        pub struct Coverage {
            $($(#[doc = $doc])+ pub $name: u64,)+
        }

        impl Coverage {
            /// Adds the counts of another run.
            pub fn add(&mut self, other: &Self) {
                $(self.$name += other.$name;)+
            }

            /// Returns each counter with its name.
            #[must_use]
            pub fn counts(&self) -> Vec<(&'static str, u64)> {
                vec![$((stringify!($name), self.$name),)+]
            }
        }
    };
}

coverage! {
    /// Faults that were injected.
    faults,
    /// Transactions committed.
    committed,
    /// Writes acknowledged to clients.
    acknowledged,
    /// Runs of several received packets that a peer processed in one step.
    packet_runs,
    /// Epochs established.
    epochs,
    /// Learners synchronized by DIFF.
    diffs,
    /// Learners synchronized by TRUNC.
    truncs,
    /// Learners synchronized by SNAP.
    snaps,
    /// Snapshots written while serving.
    snapshots_taken,
    /// Server starts that loaded a snapshot from an earlier process.
    snapshots_recovered,
    /// Torn log tails repaired at startup.
    torn_tails,
    /// Session expiries reported to clients.
    expired_sessions,
    /// Sessions reattached after a reconnect.
    reattached_sessions,
    /// Sessions reattached to a different server.
    moved_sessions,
    /// Writes rejected with SESSIONMOVED.
    moved_refusals,
    /// Watch events that clients received.
    events,
    /// Watch re-registrations after a reconnect.
    set_watches,
    /// `sync` requests after which reads were checked for freshness.
    fresh_reads,
    /// Servers that stopped because their disk failed.
    disk_stops,
    /// Reads that followed writes in flight on a lost connection.
    own_reads,
    /// Files removed by purges.
    purged,
    /// Data trees that were made to diverge from their leader's.
    diverged,
    /// Files of stopped servers that were damaged.
    damaged_files,
    /// Corruptions that servers detected at startup.
    damage_told,
    /// Reconfigurations acknowledged.
    reconfigured,
    /// Leader transfers to a chosen server after which that server was seen to lead.
    completed_transfers,
    /// Leader transfers to a chosen server that were rejected at once.
    rejected_transfers,
    /// Client connections that survived a failover.
    kept_connections,
    /// Local sessions, summed over samples taken once a second.
    local_sessions,
    /// Probes of servers in read-only mode.
    read_only_visits,
    /// Times that the oracle allowed one of two servers to continue alone.
    oracle_grants,
    /// Times that a holder of the lock was checked to be the only one.
    lock_checks,
    /// Restores while all servers were stopped.
    offline_restores,
    /// Restores through a leader's admin server.
    online_restores,
    /// Starts of a server that had missed a restore.
    stale_starts,
    /// Pauses of a voter while such a server started.
    pauses_at_stale_starts,
    /// Elections after such a server had stored its conflict and restarted.
    stored_conflicts,
    /// Servers that kept their old files during a restore with `--new-ensemble`.
    fenced_servers,
    /// Times that all servers but one lost their disks.
    emptied_quorums,
    /// Older copies of a server's files that were put over the current ones.
    late_copies,
    /// Servers that stopped after a signal.
    clean_stops,
    /// Log volumes that a container lost after a clean stop.
    dropped_log_volumes,
    /// Starts on a full disk.
    full_disk_starts,
    /// Starts of a standalone server.
    standalone_starts,
    /// Disks that were wiped, including the epoch files.
    wipes,
    /// Losses of committed transactions that no server could notice in time.
    lossy_wipes,
    /// Single voters that were restored from a backup.
    restored_voters,
    /// Voters that started with a member list that had lost lines.
    short_lists,
    /// Voters whose volume returned to an earlier state.
    rollbacks,
    /// Ensembles whose files were copied to new hosts.
    moves,
    /// Ensembles that started from only the files that Apache ZooKeeper writes.
    migrations,
    /// Waits for voters that `zkd recover` ended.
    recoveries,
    /// Servers that reported a conflict instead of discarding a committed transaction.
    kept_commits,
    /// Servers that were restarted with new settings.
    rolling_restarts,
    /// Forwarded requests that exceeded the leader's `jute.maxbuffer`.
    oversized_requests,
    /// Old member lists that were put back.
    stale_configurations,
    /// Votes that arrived from another ensemble.
    foreign_votes,
    /// Responses to ClickHouse Keeper's writes.
    keeper_writes,
    /// Feature flags without those writes, because the leader lacked them.
    keeper_writes_withheld,
}

impl Coverage {
    /// Counts an event that `server` reported. A learner synchronization is counted only at the
    /// learner.
    pub(crate) fn on_event(&mut self, server: i64, event: &PeerEvent) {
        if let PeerEvent::Sync { learner, mode, .. } = event
            && *learner == server
        {
            match mode {
                SyncMode::Diff => self.diffs += 1,
                SyncMode::Trunc => self.truncs += 1,
                SyncMode::Snap => self.snaps += 1,
            }
        }
    }
}

impl fmt::Display for Coverage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, (name, count)) in self.counts().into_iter().enumerate() {
            let comma = if index == 0 { "" } else { ", " };
            write!(f, "{comma}{count} {}", name.replace('_', " "))?;
        }
        Ok(())
    }
}
