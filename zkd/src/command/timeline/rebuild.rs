//! Rebuilds the data tree at one position from a snapshot and the transactions after it.
//!
//! A fuzzy snapshot contains effects of transactions after the zxid in its name, and replay cannot
//! undo them. Its trailer usually says how far they go, but not in a snapshot that Apache ZooKeeper
//! received by SNAP. The result is therefore accepted only if it has the leader's digest or,
//! without digests, if the snapshot must have been complete at the position.

use zkd::ids::Zxid;
use zkd::path;
use zkd_replication::storage::offline::{self, VerifiedSnapshot};
use zkd_state::tree::DataTree;

use super::super::progress::Progress;
use super::super::walk::{self, SubtreeWalk};
use super::super::{CommandError, print_stderr};
use super::index::continues;
use super::{Position, SnapshotName, Timeline, TimelineError, decode, error};

/// Number of snapshots with a digest mismatch after which no older one is tried.
const MISMATCHES_MAX: usize = 3;

/// Result of rebuilding a tree from one snapshot.
enum Attempt {
    Exact(Box<DataTree>),
    /// The snapshot may contain transactions up to this zxid, which is after the position.
    Fuzzy(Zxid),
    DigestMismatch,
    Unreadable,
}

impl Timeline {
    /// Returns the tree at `position`, from the newest snapshot that gives an exact one.
    pub(in crate::command) fn rebuild(
        &self,
        position: &Position,
    ) -> Result<DataTree, CommandError> {
        let zxid = position.zxid;
        let mut fuzzy = None;
        let mut mismatches = Vec::new();
        let candidates = self.snapshots.iter().rev();
        for snapshot in candidates.filter(|snapshot| self.leads_to(snapshot.zxid, position)) {
            match self.rebuild_from(snapshot, position)? {
                Attempt::Exact(tree) => return Ok(*tree),
                Attempt::Fuzzy(exact_from) => {
                    if zxid == self.end() {
                        print_stderr(&format!(
                            "warning: {} reaches transaction {exact_from}, but the logs end at \
                             {zxid}",
                            snapshot.name
                        ));
                    }
                    fuzzy = Some((snapshot.name.clone(), exact_from));
                }
                Attempt::DigestMismatch => mismatches.push(snapshot.name.clone()),
                Attempt::Unreadable => {}
            }
            if mismatches.len() == MISMATCHES_MAX {
                break;
            }
        }

        let coverage = self.coverage();
        Err(match (mismatches.pop(), fuzzy) {
            (Some(snapshot), _) => TimelineError::DigestMismatch { zxid, snapshot },
            (None, Some((snapshot, exact_from))) => TimelineError::Fuzzy {
                zxid,
                snapshot,
                exact_from,
                coverage,
            },
            (None, None) => TimelineError::NoSnapshot { zxid, coverage },
        }
        .into())
    }

    /// Turns `tree`, which is exact, into the tree at a later `position`. At most one tree is in
    /// memory at any time.
    pub(in crate::command) fn advance(
        &self,
        mut tree: DataTree,
        position: &Position,
    ) -> Result<DataTree, CommandError> {
        let from = tree.last_processed_zxid();
        let segment = self.segment_of(position.zxid);
        if segment.is_some_and(|segment| segment.start() <= from) {
            self.replay(&mut tree, position.zxid)?;
            if position.digest.is_none_or(|digest| digest == tree.digest()) {
                return Ok(tree);
            }
        }
        drop(tree);
        self.rebuild(position)
    }

    /// Loads a snapshot. Prints a warning and returns `None` if it is unreadable.
    pub(in crate::command) fn load_or_warn(
        &self,
        snapshot: &SnapshotName,
    ) -> Option<VerifiedSnapshot> {
        let _progress = Progress::start(format!("loading {}", snapshot.name), None);
        offline::load_snapshot(&self.disk, snapshot.zxid, &snapshot.name)
            .inspect_err(|why| {
                let why = error::describe(why);
                print_stderr(&format!("warning: ignoring {}: {why}", snapshot.name));
            })
            .ok()
    }

    /// Returns true if replay from the snapshot at `start` can reach `position`.
    ///
    /// After a TRUNC, Apache ZooKeeper keeps snapshots with discarded transactions, which look like
    /// the start of a new segment. If a digest can verify the result, consecutive zxids suffice.
    fn leads_to(&self, start: Zxid, position: &Position) -> bool {
        let segment = self.segment_of(position.zxid);
        if segment.is_some_and(|segment| (segment.start()..=position.zxid).contains(&start)) {
            return true;
        }
        let mut reached = start;
        for range in self.ranges() {
            let is_next = range.first.zxid <= reached || continues(range.first.zxid, reached);
            if reached < position.zxid && is_next {
                reached = reached.max(range.last.zxid);
            }
        }
        position.digest.is_some() && (start..=reached).contains(&position.zxid)
    }

    fn rebuild_from(
        &self,
        snapshot: &SnapshotName,
        position: &Position,
    ) -> Result<Attempt, CommandError> {
        let Some(loaded) = self.load_or_warn(snapshot) else {
            return Ok(Attempt::Unreadable);
        };
        let mut tree = loaded.tree;
        let zxid = position.zxid;
        if let Some(until) = loaded.fuzzy_until.filter(|until| *until > zxid) {
            return Ok(Attempt::Fuzzy(until));
        }

        // A snapshot that was written before any transaction was applied has the digest 0.
        let own_digest = loaded.digest.filter(|digest| {
            self.checks_digests && loaded.fuzzy_until == Some(zxid) && *digest != 0
        });
        let expected = position.digest.or(own_digest);
        if expected.is_none() && snapshot.zxid != Zxid::ZERO {
            let exact_from = newest_zxid(&tree).max(self.complete_by(snapshot));
            if exact_from > zxid {
                return Ok(Attempt::Fuzzy(exact_from));
            }
        }

        self.replay(&mut tree, zxid)?;
        if expected.is_none_or(|digest| digest == tree.digest()) {
            return Ok(Attempt::Exact(Box::new(tree)));
        }
        Ok(match newest_zxid(&tree) {
            newest if newest > zxid => Attempt::Fuzzy(newest),
            _ => Attempt::DigestMismatch,
        })
    }

    /// Returns a zxid by which `snapshot` was complete. A server writes one snapshot at a time, so
    /// that is the start of the next one, or else the end of the segment.
    fn complete_by(&self, snapshot: &SnapshotName) -> Zxid {
        self.segment_of(snapshot.zxid)
            .map_or(self.end(), |segment| {
                let mut zxids = self.snapshots_in(segment).iter().map(|next| next.zxid);
                let next = zxids.find(|zxid| *zxid > snapshot.zxid);
                next.unwrap_or(segment.end())
            })
    }

    /// Applies the transactions after the tree's last one, through `last`.
    fn replay(&self, tree: &mut DataTree, last: Zxid) -> Result<(), CommandError> {
        let first = Zxid(tree.last_processed_zxid().0.saturating_add(1));
        let total_count = self.txn_count(first, last);
        let progress = Progress::start("replaying transactions", Some(total_count));
        self.read_txns(first, last, |record| {
            // Ignore the result: in a fuzzy tree, the znode may already exist or be gone.
            let _applied = tree.apply(&decode(record)?, &mut ());
            progress.add(1);
            Ok(())
        })?;
        tree.set_last_processed_zxid(last);
        Ok(())
    }
}

/// Returns the newest zxid in the Stats of a tree. The mzxid of `/zookeeper/config` is the version
/// of the member list, and need not belong to this history.
pub(super) fn newest_zxid(tree: &DataTree) -> Zxid {
    let mut newest = Zxid::ZERO;
    let mut znodes = SubtreeWalk::new(tree, "/");
    while let Some((path, node)) = znodes.advance() {
        if !walk::is_within(path, path::CONFIG) {
            let stat = node.stat_persisted();
            newest = newest.max(stat.czxid).max(stat.mzxid).max(stat.pzxid);
        }
    }
    newest
}
