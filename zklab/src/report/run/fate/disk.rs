//! The servers' on-disk state at the end of a run, as saved in the run directory.

use std::path::Path;

use zkd::ids::{SessionId, Xid, Zxid};

use crate::check::logs::{self, Kept, LoggedTxn};

/// Saved on-disk state of all servers for which it is available.
#[derive(Clone, Debug, Default)]
pub(in crate::report::run) struct Disks {
    kept: Vec<Kept>,
}

/// Whether a transaction is on a server's disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::report::run) enum Held {
    /// The transaction is in the server's transaction log.
    Yes,
    /// The transaction is not in the log, which either skips it or ends before it.
    No,
    /// The transaction is not in the log, but a later snapshot may contain it.
    Covered,
    /// The server's data directory was not saved.
    Unknown,
}

impl Disks {
    /// Reads the servers' data directories. Keeps the full transaction only for the given zxids and
    /// requests.
    pub(in crate::report::run) fn read(
        dir: &Path,
        nodes: &[String],
        zxids: &[Zxid],
        requests: &[(SessionId, Xid)],
    ) -> Self {
        let read = |node: &String| {
            let data = dir.join(node).join("data");
            // Skip a directory that cannot be read, so that no conclusion is drawn from it.
            logs::read(node, &data, |record| {
                let header = &record.header;
                zxids.contains(&header.zxid) || requests.contains(&(header.client_id, header.cxid))
            })
            .ok()
        };
        Self {
            kept: nodes.iter().filter_map(read).collect(),
        }
    }

    #[cfg(test)]
    pub(in crate::report::run) fn of(kept: Vec<Kept>) -> Self {
        Self { kept }
    }

    fn kept(&self, node: &str) -> Option<&Kept> {
        self.kept.iter().find(|kept| kept.name == node)
    }

    pub(in crate::report::run) fn is_empty(&self) -> bool {
        self.kept.is_empty()
    }

    /// Returns whether the transaction `zxid` is on this server's disk.
    pub(in crate::report::run) fn holds(&self, node: &str, zxid: Zxid) -> Held {
        let Some(kept) = self.kept(node) else {
            return Held::Unknown;
        };
        if kept.zxids.contains(&zxid) {
            return Held::Yes;
        }
        let begins_later = kept.zxids.first().is_none_or(|first| *first > zxid);
        let is_covered = kept.snapshots.iter().any(|snapshot| *snapshot >= zxid);
        if is_covered || (begins_later && kept.snapshots.iter().any(|one| *one > Zxid::ZERO)) {
            Held::Covered
        } else {
            Held::No
        }
    }

    /// Returns the nearest zxids before and after `zxid` in this server's transaction log.
    pub(in crate::report::run) fn around(
        &self,
        node: &str,
        zxid: Zxid,
    ) -> (Option<Zxid>, Option<Zxid>) {
        let zxids = || self.kept(node).into_iter().flat_map(|kept| &kept.zxids);
        (
            zxids().filter(|other| **other < zxid).max().copied(),
            zxids().filter(|other| **other > zxid).min().copied(),
        )
    }

    /// Returns the zxids in this server's transaction log from `from` to `to`, inclusive.
    pub(in crate::report::run) fn between(&self, node: &str, from: Zxid, to: Zxid) -> Vec<Zxid> {
        let zxids = self.kept(node).into_iter().flat_map(|kept| &kept.zxids);
        let inside = zxids.filter(|zxid| from <= **zxid && **zxid <= to);
        inside.copied().collect()
    }

    /// Finds the transaction `zxid` in any server's log, preferring that of `node`.
    pub(in crate::report::run) fn txn(&self, node: &str, zxid: Zxid) -> Option<&LoggedTxn> {
        let others = self.kept.iter().filter(|kept| kept.name != node);
        let all = self.kept(node).into_iter().chain(others);
        all.flat_map(|kept| &kept.txns).find(|txn| txn.zxid == zxid)
    }

    /// Returns every logged copy of the transaction that this request produced.
    pub(in crate::report::run) fn of_request(
        &self,
        session: SessionId,
        request: Xid,
    ) -> Vec<&LoggedTxn> {
        let txns = self.kept.iter().flat_map(|kept| &kept.txns);
        txns.filter(|txn| (txn.session, txn.request) == (session, request))
            .collect()
    }
}
