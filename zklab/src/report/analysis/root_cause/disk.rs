//! The servers' on-disk state at the end of a run, as saved in the run directory.

use std::collections::BTreeSet;
use std::path::Path;

use zkd_proto::ids::{SessionId, Xid, Zxid};
use zkd_proto::record::txn::TxnRecord;
use zklab_check::logs::{self, LoggedTxn, OnDiskState};
use zklab_scenario::RunDir;
use zklab_scenario::artifacts::divergence::divergence_points;

/// Saved on-disk state of all servers for which it is available.
#[derive(Clone, Debug, Default)]
pub(crate) struct SavedDisks {
    states: Vec<OnDiskState>,
}

/// Whether a transaction is on a server's disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TxnPresence {
    /// The transaction is in the server's transaction log.
    Present,
    /// The transaction is not in the log, which either skips it or ends before it.
    Absent,
    /// The transaction is not in the log, but a later snapshot may contain it.
    MaybeInSnapshot,
    /// The server's data directory was not saved.
    Unknown,
}

impl SavedDisks {
    /// Reads the servers' data directories. Keeps the full transaction only for the given zxids and
    /// requests.
    pub(crate) fn read(
        dir: &Path,
        nodes: &[String],
        zxids: &[Zxid],
        requests: &[(SessionId, Xid)],
    ) -> Self {
        let select = |TxnRecord { header, .. }: &TxnRecord| {
            zxids.contains(&header.zxid) || requests.contains(&(header.client_id, header.cxid))
        };
        // Skip a directory that cannot be read, so that no conclusion is drawn from it.
        let read =
            |node: &String| logs::read(node, &RunDir::saved_data_dir(dir, node), select).ok();
        Self::of(nodes.iter().filter_map(read).collect())
    }

    pub(crate) fn of(states: Vec<OnDiskState>) -> Self {
        Self { states }
    }

    fn state(&self, node: &str) -> Option<&OnDiskState> {
        self.states.iter().find(|kept| kept.name == node)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.states.is_empty()
    }

    /// Returns whether the transaction `zxid` is on this server's disk.
    pub(crate) fn presence(&self, node: &str, zxid: Zxid) -> TxnPresence {
        let Some(kept) = self.state(node) else {
            return TxnPresence::Unknown;
        };
        if kept.zxids.contains(&zxid) {
            return TxnPresence::Present;
        }
        let begins_later = kept.zxids.first().is_none_or(|first| *first > zxid);
        let is_covered = kept.snapshots.iter().any(|snapshot| *snapshot >= zxid);
        if is_covered || (begins_later && kept.snapshots.iter().any(|one| *one > Zxid::ZERO)) {
            TxnPresence::MaybeInSnapshot
        } else {
            TxnPresence::Absent
        }
    }

    /// Returns the zxids at which the logs start or stop to differ.
    pub(crate) fn divergence_points(&self) -> BTreeSet<Zxid> {
        divergence_points(&self.states)
    }

    /// Describes the place in this server's log at which `zxid` is missing. Returns `None` if the
    /// log has the transaction, or begins after it.
    pub(crate) fn log_skips(&self, node: &str, zxid: Zxid) -> Option<String> {
        let zxids = self.state(node)?.zxids.iter();
        let before = zxids.clone().filter(|other| **other <= zxid).max();
        let before = before.filter(|before| **before != zxid)?;
        Some(match zxids.filter(|other| **other > zxid).min() {
            Some(next) => format!("continues from {before} with {next}"),
            None => format!("ends with {before}"),
        })
    }

    /// Returns the zxids before and after `zxid` in the logs that skip it, as close as they come.
    pub(crate) fn gap_around(&self, zxid: Zxid) -> Option<(Zxid, Zxid)> {
        let pairs = self.states.iter().flat_map(|state| state.zxids.windows(2));
        let gaps = pairs
            .map(|pair| (pair[0], pair[1]))
            .filter(|gap| gap.0 < zxid && zxid < gap.1);
        gaps.reduce(|a, b| (a.0.max(b.0), a.1.min(b.1)))
    }

    /// Returns the snapshots that a server can have had when it started and loaded the zxid
    /// `loaded`, or all of them for `None`. `truncated_to` holds the zxids of its later TRUNCs.
    /// Returns `None` if such snapshots may have been purged.
    pub(crate) fn snapshots_before_start(
        &self,
        node: &str,
        loaded: Option<Zxid>,
        truncated_to: &[Zxid],
    ) -> Option<Vec<Zxid>> {
        let state = self.state(node)?;
        let mut snapshots = state.snapshots.clone();
        if let Some(loaded) = loaded {
            // A server that has read its log, to lead or after a TRUNC, saves a snapshot of that.
            let is_read = |zxid: &Zxid| *zxid == loaded || truncated_to.contains(zxid);
            snapshots
                .retain(|zxid| *zxid <= loaded && !(is_read(zxid) && state.zxids.contains(zxid)));
        }
        (!snapshots.is_empty() || state.snapshots.is_empty()).then_some(snapshots)
    }

    /// Finds the transaction `zxid` in any server's log.
    pub(crate) fn txn(&self, zxid: Zxid) -> Option<&LoggedTxn> {
        let mut txns = self.states.iter().flat_map(|kept| &kept.txns);
        txns.find(|txn| txn.zxid == zxid)
    }

    /// Returns every logged copy of the transaction that this request produced.
    pub(crate) fn txns_of_request(&self, session: SessionId, request: Xid) -> Vec<&LoggedTxn> {
        let txns = self.states.iter().flat_map(|kept| &kept.txns);
        txns.filter(|txn| (txn.session, txn.request) == (session, request))
            .collect()
    }
}
