//! The operator's tasks on data directories: backups, restores and wiped disks.

use super::{RestoreMethod, StepOutcome, Task};
use crate::ids::{Epoch, ServerId, Zxid};
use crate::peer::RestoreState;
use crate::sim::Violation;
use crate::sim::check::HistoryPoint;
use crate::sim::data_faults::is_data_file;
use crate::sim::server::SimServer;
use crate::sim::storage::Job;
use crate::sim::world::{Event, World};
use crate::storage;
use crate::storage::faulty_disk::FaultyDisk;
use crate::tree::DataTree;

/// How long an ensemble is down for a restore. It exceeds every network delay.
const DOWNTIME_US: u64 = 2_000_000;

/// A copy of one server's `log.*` and `snapshot.*` files.
pub(super) struct Backup {
    files: FaultyDisk,
    point: HistoryPoint,
}

impl Backup {
    fn tree(&self) -> DataTree {
        let read = storage::read_database(&self.files, None);
        read.expect("the backup was read when it was taken").0
    }

    /// Does what `zkd restore` does, after emptying the directories.
    fn restore_on(&self, server: &SimServer, is_dynamic: bool) {
        let (disk, tree) = (&server.disk, self.tree());
        disk.remove_files(|_| true);
        let views = server.views.as_ref().filter(|_| is_dynamic);
        let version = views.map_or(0, |views| views.view.version());
        storage::backup::raise_epoch_above_config(disk, &tree, version)
            .and_then(|()| storage::write_database(disk, &tree))
            .expect("an idle disk has no pending fault");
    }
}

impl World {
    /// Copies the files of a server whose log has only committed transactions.
    pub(super) fn take_backup(&mut self, method: RestoreMethod) -> StepOutcome {
        let id = self.any_server();
        let blocked = StepOutcome::Blocked(Task::TakeBackup(method));
        let server = self.server(id);
        let Some(applied) = last_zxid_if_all_durable(server) else {
            return blocked;
        };
        let files = FaultyDisk::default();
        files.copy_files(&server.disk, is_data_file);
        let Ok((tree, _)) = storage::read_database(&files, None) else {
            return blocked;
        };
        let (zxid, digest) = (tree.last_processed_zxid(), tree.digest());
        // A quorum without any data yields to a stale server, by design.
        let is_empty = tree.node_count() <= DataTree::new().node_count();
        if is_empty || zxid > applied || !self.checks.is_committed(zxid) {
            return blocked;
        }
        self.trace(format_args!("operator: backs up n{id} at {zxid}"));
        let point = HistoryPoint { zxid, digest };
        let pause_us = self.operator.prng.below(15_000_000);
        StepOutcome::Next(Task::Restore(method, Backup { files, point }), pause_us)
    }

    pub(super) fn restore_online(&mut self, backup: Backup) -> StepOutcome {
        let Some((leader, epoch)) = self.serving_leader() else {
            return StepOutcome::Blocked(Task::Restore(RestoreMethod::Online, backup));
        };
        self.trace(format_args!("operator: restores the backup on n{leader}"));
        self.checks.coverage.online_restores += 1;
        self.checks.on_online_restore(backup.point, epoch);
        self.queue_job(leader, Job::Restore(Box::new(backup.tree()), epoch));
        if self.operator.prng.one_in(2) {
            let within_us = *self.operator.prng.pick(&[20_000, 500_000]);
            let delay_us = self.operator.prng.below(within_us);
            self.schedule(delay_us, Event::PowerCut(leader));
        }
        StepOutcome::Next(Task::AwaitEpoch(epoch), 0)
    }

    /// Checks that a server reports a restore as successful only after it has taken effect.
    pub(in crate::sim) fn check_restore_report(&mut self, id: ServerId) {
        let server = self.server(id);
        let process = server
            .process
            .as_ref()
            .filter(|_| server.is_restore_unresolved);
        let state = process.and_then(|process| process.peer.restore_state());
        server.is_restore_unresolved = state == Some(RestoreState::Pending);
        if state == Some(RestoreState::Committed) && self.checks.has_pending_restore() {
            self.checks.on_client_violation(Violation {
                rule: "Restore",
                evidence: format!("server {id} confirms a restore that no quorum has taken over"),
            });
        }
    }

    /// Stops all servers and gives them the backup. Their configuration files stay as they are.
    pub(super) fn restore_offline(&mut self, method: RestoreMethod, backup: Backup) -> StepOutcome {
        // A stale server is harmless only without elections, so it comes after the faults.
        if !self.is_configuration_settled()
            || method == RestoreMethod::AllButOne && !self.is_fault_phase_over
        {
            return StepOutcome::Blocked(Task::Restore(method, backup));
        }
        let stale = (method == RestoreMethod::AllButOne).then(|| self.any_voter());
        self.trace(format_args!("operator: restores the backup ({method:?})"));
        // Like Apache, a server rejects files that are newer than its `currentEpoch`.
        let is_older = |server: &SimServer| server.served_epoch < backup.point.zxid.epoch();
        let is_dynamic = self.profile.spares > 0;
        let keeps_epochs = !self.servers.iter().any(is_older);
        for id in self.profile.servers().collect::<Vec<_>>() {
            self.restart(id, DOWNTIME_US);
            let server = self.server(id);
            server.served_epoch = Epoch(0);
            server.disk.simulate_process_crash();
            if stale == Some(id) {
                server.kept_down_until_us = u64::MAX;
            } else if method == RestoreMethod::CopyFiles {
                server.disk.remove_files(|name| {
                    is_data_file(name) || !keeps_epochs && name.ends_with("Epoch")
                });
                server.disk.copy_files(&backup.files, is_data_file);
            } else {
                backup.restore_on(server, is_dynamic);
            }
        }
        self.checks.on_offline_restore(backup.point);
        for client in 0..self.clients.len() {
            self.close_from_client_side(client);
            self.clients[client].forget_session();
        }
        self.checks.coverage.offline_restores += 1;
        match stale {
            Some(id) => StepOutcome::Next(Task::StartStale(id, backup), DOWNTIME_US + 6_000_000),
            None => StepOutcome::Done,
        }
    }

    /// Starts the server that missed the restore, if the others have acknowledged writes since and
    /// its epoch is higher than theirs. With a lower epoch, zxids of the two histories coincide.
    pub(super) fn start_unrestored_server(&mut self, id: ServerId, backup: Backup) -> StepOutcome {
        let files = FaultyDisk::default();
        files.copy_files(&self.server(id).disk, is_data_file);
        let read = storage::read_database(&files, None);
        let stale_epoch = read.map_or(Epoch(0), |(tree, _)| tree.last_processed_zxid().epoch());
        let acked_epoch = self.checks.watermark().zxid.epoch();
        let epoch = self
            .serving_leader()
            .map(|(_, epoch)| epoch)
            .filter(|epoch| *epoch == acked_epoch && *epoch < stale_epoch)
            .filter(|epoch| self.voters_serve_in(*epoch, Some(id)));
        if epoch.is_some() {
            // A leader with a slow disk may end the epoch by itself.
            self.end_degradation();
            self.trace(format_args!("operator: starts n{id} with its old data"));
            self.checks.coverage.stale_starts += 1;
            self.restart(id, 0);
        }
        StepOutcome::Next(Task::RepairStale(id, backup, epoch), 3_000_000)
    }

    pub(super) fn repair_unrestored_server(
        &mut self,
        id: ServerId,
        backup: &Backup,
        epoch: Option<Epoch>,
    ) -> StepOutcome {
        if let Some(epoch) = epoch.filter(|epoch| !self.voters_serve_in(*epoch, Some(id))) {
            self.checks.on_client_violation(Violation {
                rule: "StaleServerDeposes",
                evidence: format!("server {id} has ended epoch {epoch} of the restored quorum"),
            });
        }
        self.trace(format_args!("operator: restores the backup on n{id} too"));
        self.restart(id, DOWNTIME_US);
        backup.restore_on(self.server(id), false);
        StepOutcome::Done
    }

    pub(super) fn isolate_follower(&mut self) -> StepOutcome {
        let id = self.any_voter();
        match self.serving_leader() {
            Some((leader, epoch)) if leader != id && self.voters_serve_in(epoch, None) => {
                self.trace(format_args!("operator: n{id} starts to lag"));
                self.partition(&[id], true, true);
                let lag_us = self.operator.prng.between(100_000, 1_500_000);
                StepOutcome::Next(Task::Wipe { laggard: Some(id) }, lag_us)
            }
            _ => StepOutcome::Blocked(Task::IsolateFollower),
        }
    }

    /// Removes all files of a voter, including its epochs. All voters are in the same epoch, so no
    /// epoch can be used twice. With a laggard, the leader is wiped and the other followers stall,
    /// which lets the laggard's shorter history win.
    pub(super) fn wipe(&mut self, laggard: Option<ServerId>) -> StepOutcome {
        let blocked = StepOutcome::Blocked(Task::Wipe { laggard });
        let leader = self.serving_leader();
        let Some((leader, _)) = leader.filter(|(_, epoch)| self.voters_serve_in(*epoch, None))
        else {
            return blocked;
        };
        let victim = laggard.map_or_else(|| self.any_voter(), |_| leader);
        let voters = self.profile.view.members().voters();
        let others: Vec<_> = voters.into_iter().filter(|id| *id != victim).collect();
        let logged = others
            .iter()
            .map(|id| last_zxid_if_all_durable(self.server(*id)));
        let Some(safe) = logged.min().flatten() else {
            return blocked;
        };
        self.trace(format_args!("operator: wipes the disk of n{victim}"));
        self.checks.coverage.wipes += 1;
        self.checks.on_voter_disk_wiped(safe);
        let down_us = self.operator.prng.between(1_000, 300_000);
        self.restart(victim, down_us);
        let server = self.server(victim);
        server.disk.remove_files(|_| true);
        server.lost_its_data = true;
        server.served_epoch = Epoch(0);
        if laggard.is_some() {
            self.heal_network();
            for id in others.into_iter().filter(|id| Some(*id) != laggard) {
                let pause_us = self.operator.prng.between(300_000, 1_500_000);
                self.pause(id, pause_us);
            }
        }
        StepOutcome::Done
    }

    /// Returns whether all voters other than `except` serve clients in `epoch`.
    fn voters_serve_in(&self, epoch: Epoch, except: Option<ServerId>) -> bool {
        let voters = self.servers.iter().take(self.profile.voters());
        voters
            .filter(|server| Some(server.id) != except)
            .all(|server| {
                let process = server.process.as_ref();
                process.is_some_and(|it| it.zk.is_tree_committed() && it.peer.epoch() == epoch)
            })
    }

    fn any_voter(&mut self) -> ServerId {
        let voters = &self.servers[..self.profile.voters()];
        self.operator.prng.pick(voters).id
    }
}

/// Returns the last zxid that a serving server has applied, if all its writes are durable.
fn last_zxid_if_all_durable(server: &SimServer) -> Option<Zxid> {
    let process = server.process.as_ref()?;
    let is_idle = process.zk.is_tree_committed() && process.batches_awaiting_fsync.is_empty();
    is_idle.then(|| process.zk.tree().read().last_processed_zxid())
}
