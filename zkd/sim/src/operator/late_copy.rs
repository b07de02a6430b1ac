//! The operator copies a running server's files, and a little later puts the copy over them without
//! deleting any. Apache ZooKeeper then starts from the copy, unless it has begun a new file since.

use zkd_proto::event::ServerState;
use zkd_proto::ids::{Epoch, ServerId};
use zkd_replication::storage::faulty_disk::FaultyDisk;
use zkd_replication::storage::{self, offline};

use super::data::last_zxid_if_all_durable;
use super::{StepOutcome, Task};
use crate::check::HistoryPoint;
use crate::lifecycle::Expectation;
use crate::world::World;

/// A copy of the files of a follower or a standalone server.
pub(super) struct LiveCopy {
    id: ServerId,
    files: FaultyDisk,
    point: HistoryPoint,
    epoch: Epoch,
}

impl World {
    pub(super) fn copy_live_files(&mut self) -> StepOutcome {
        let id = self.any_voter();
        let Some((point, epoch)) = self.settled_history_of(id) else {
            return StepOutcome::Blocked(Task::CopyLiveFiles);
        };
        let files = FaultyDisk::default();
        files.copy_files(&self.server(id).disk, |_| true);
        let copy = LiveCopy {
            id,
            files,
            point,
            epoch,
        };
        StepOutcome::Next(Task::PutCopyBack(copy), self.operator.prng.below(500_000))
    }

    pub(super) fn put_copy_back(&mut self, copy: LiveCopy) -> StepOutcome {
        let LiveCopy {
            id, point, epoch, ..
        } = copy;
        let names = |disk| {
            (
                storage::log_names(disk).ok(),
                storage::snapshot_names(disk).ok(),
            )
        };
        let disk = self.server(id).disk.clone();
        if names(&disk) != names(&copy.files) {
            return StepOutcome::Done;
        }

        let safe = self.logged_by_all_voters_but(id);
        let is_settled = self.settled_history_of(id).is_some_and(|it| it.1 == epoch);
        if !is_settled || safe.is_none() && !self.profile.is_standalone {
            return StepOutcome::Blocked(Task::PutCopyBack(copy));
        }

        self.trace(format_args!(
            "operator: copies {} over the files of n{id}",
            point.zxid
        ));
        self.checks.coverage.late_copies += 1;
        self.stop(id);
        self.restart(id, super::data::DOWNTIME_US);
        disk.copy_files(&copy.files, |_| true);

        self.server(id).has_copied_files = true;
        self.server(id).expectation = Some(Expectation::Restored(point.zxid));
        match safe {
            Some(safe) => self.checks.on_voter_disk_wiped(safe),
            None => self.rewind_to(point),
        }
        StepOutcome::Done
    }

    /// Returns the end of a server's history and its epoch, if it does not lead, all voters serve
    /// in that epoch, and the server has neither a write nor a snapshot to finish.
    fn settled_history_of(&self, id: ServerId) -> Option<(HistoryPoint, Epoch)> {
        let server = self.servers.iter().find(|server| server.id == id)?;
        let (zxid, process) = (last_zxid_if_all_durable(server)?, server.process.as_ref()?);
        let (storage, epoch) = (process.worker.storage(), process.peer.epoch());
        let (newest_snapshot, _) = offline::list_snapshots(&server.disk).ok()?.pop()?;
        let is_settled = process.peer.state() != ServerState::Leading
            && self.voters_serve_in(epoch, None)
            && zxid == storage.last_logged_zxid()
            && self.checks.is_committed(zxid)
            && newest_snapshot >= storage.log_chain().base
            && !process.snapshots.is_busy();
        let digest = process.zk.tree().read().digest();
        is_settled.then_some((HistoryPoint { zxid, digest }, epoch))
    }
}
