//! The files of all servers move to new hosts, or zkd takes over those of Apache ZooKeeper. Both
//! remove what the servers have recorded about their past, just when a voter loses its disk.

use zkd_replication::storage::faulty_disk::FaultyDisk;
use zkd_state::data_state::has_no_client_changes;

use crate::data_faults::is_data_file;
use crate::profile::LogPlace;
use crate::server::SimServer;
use crate::world::World;

/// What happens to the files of all servers while they are down.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Relocation {
    /// Each server gets a complete copy of its files.
    NewHosts,
    /// Only the logs, snapshots and epoch files remain.
    ApacheFiles,
}

impl World {
    /// Draws a relocation in half of the cases. There is none unless each server has client writes,
    /// because a lagging server without any looks like a member of a new ensemble.
    pub(super) fn draw_relocation(&mut self) -> Option<Relocation> {
        let is_used = |server: &SimServer| {
            let process = server.process.as_ref();
            process.is_some_and(|process| {
                let tree = process.zk.tree().read();
                !has_no_client_changes(&tree) && process.batches_awaiting_fsync.is_empty()
            })
        };
        match self.operator.prng.below(4) {
            _ if !self.servers.iter().all(is_used) => None,
            0 => Some(Relocation::NewHosts),
            // Apache ZooKeeper does not read the spare log.
            1 if self.profile.log_place != LogPlace::DisposableVolume => {
                Some(Relocation::ApacheFiles)
            }
            _ => None,
        }
    }

    /// Replaces the files of all servers, which must be down, by copies.
    pub(super) fn relocate(&mut self, relocation: Relocation) {
        self.trace(format_args!("operator: moves all files ({relocation:?})"));
        match relocation {
            Relocation::NewHosts => self.checks.coverage.moves += 1,
            Relocation::ApacheFiles => self.checks.coverage.migrations += 1,
        }

        let is_copied = |name: &str| {
            relocation == Relocation::NewHosts
                || is_data_file(name)
                || matches!(name, "acceptedEpoch" | "currentEpoch")
        };
        for server in &mut self.servers {
            server.has_copied_files = true;
            for disk in [&server.disk, &server.data_dir] {
                disk.simulate_process_crash();
                let copy = FaultyDisk::default();
                copy.copy_files(disk, is_copied);
                disk.remove_files(|_| true);
                disk.copy_files(&copy, |_| true);
            }
        }
    }
}
