//! The servers' on-disk state at the end of a run, as saved in the run directory.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use zkd_proto::ids::{SessionId, Xid, Zxid};
use zkd_proto::record::txn::{Txn, TxnRecord};

use crate::check::logs::{self, LoggedTxn, OnDiskState};

/// Saved on-disk state of all servers for which it is available.
#[derive(Clone, Debug, Default)]
pub(crate) struct SavedDisks {
    states: Vec<OnDiskState>,
    /// The znodes that the selected closeSession transactions delete.
    closed_znodes: BTreeSet<(Zxid, String)>,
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
        let closed_znodes = RefCell::new(BTreeSet::new());
        let select = |record: &TxnRecord| {
            let header = &record.header;
            let is_named = zxids.contains(&header.zxid);
            if let (true, Txn::CloseSession(close)) = (is_named, &record.txn) {
                let paths = close.paths.iter().flatten();
                let znodes = paths.map(|path| (header.zxid, path.clone()));
                closed_znodes.borrow_mut().extend(znodes);
            }
            is_named || requests.contains(&(header.client_id, header.cxid))
        };
        // Skip a directory that cannot be read, so that no conclusion is drawn from it.
        let read = |node: &String| logs::read(node, &dir.join(node).join("data"), select).ok();
        Self {
            states: nodes.iter().filter_map(read).collect(),
            closed_znodes: closed_znodes.take(),
        }
    }

    #[cfg(test)]
    pub(crate) fn of(states: Vec<OnDiskState>) -> Self {
        Self {
            states,
            ..Self::default()
        }
    }

    /// Returns true if the transaction `zxid` closes a session and lists `path` for deletion.
    pub(crate) fn close_deletes(&self, zxid: Zxid, path: &str) -> bool {
        self.closed_znodes.contains(&(zxid, path.to_owned()))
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

    /// Returns each run of transactions that this server's log skips, with the zxid after it. A
    /// transaction counts if a majority logged it, or if the log continues in its epoch.
    pub(crate) fn gaps(&self, node: &str, quorum: usize) -> Vec<(Vec<Zxid>, Zxid)> {
        let mut copies: BTreeMap<Zxid, usize> = BTreeMap::new();
        for state in &self.states {
            for zxid in BTreeSet::from_iter(&state.zxids) {
                *copies.entry(*zxid).or_default() += 1;
            }
        }
        let own = BTreeSet::from_iter(self.state(node).into_iter().flat_map(|kept| &kept.zxids));
        let gaps = own.iter().zip(own.iter().skip(1)).map(|(before, next)| {
            let between = copies.range(Zxid(before.0 + 1)..**next);
            let missing =
                between.filter(|(zxid, count)| **count >= quorum || zxid.epoch() == next.epoch());
            (Vec::from_iter(missing.map(|(zxid, _)| *zxid)), **next)
        });
        gaps.filter(|(missing, _)| !missing.is_empty()).collect()
    }

    /// Returns the zxids of this server's snapshots.
    pub(crate) fn snapshots(&self, node: &str) -> impl Iterator<Item = Zxid> {
        let state = self.state(node).into_iter();
        state.flat_map(|kept| &kept.snapshots).copied()
    }

    /// Returns the nearest zxids before and after `zxid` in this server's transaction log.
    pub(crate) fn neighboring_zxids(&self, node: &str, zxid: Zxid) -> (Option<Zxid>, Option<Zxid>) {
        let zxids = || self.state(node).into_iter().flat_map(|kept| &kept.zxids);
        (
            zxids().filter(|other| **other < zxid).max().copied(),
            zxids().filter(|other| **other > zxid).min().copied(),
        )
    }

    /// Returns the zxids in this server's transaction log from `from` to `to`, inclusive.
    pub(crate) fn between(&self, node: &str, from: Zxid, to: Zxid) -> Vec<Zxid> {
        let zxids = self.state(node).into_iter().flat_map(|kept| &kept.zxids);
        let inside = zxids.filter(|zxid| from <= **zxid && **zxid <= to);
        inside.copied().collect()
    }

    /// Finds the transaction `zxid` in any server's log, preferring that of `node`.
    pub(crate) fn txn(&self, node: &str, zxid: Zxid) -> Option<&LoggedTxn> {
        let others = self.states.iter().filter(|kept| kept.name != node);
        let all = self.state(node).into_iter().chain(others);
        all.flat_map(|kept| &kept.txns).find(|txn| txn.zxid == zxid)
    }

    /// Returns every logged copy of the transaction that this request produced.
    pub(crate) fn txns_of_request(&self, session: SessionId, request: Xid) -> Vec<&LoggedTxn> {
        let txns = self.states.iter().flat_map(|kept| &kept.txns);
        txns.filter(|txn| (txn.session, txn.request) == (session, request))
            .collect()
    }
}
