//! The operator's tasks on data directories: backups, restores and wiped disks.

use zkd_proto::ids::{Epoch, ServerId, Zxid};
use zkd_replication::database;
use zkd_replication::peer::RestoreState;
use zkd_replication::storage::faulty_disk::FaultyDisk;
use zkd_replication::storage::{self, backup};
use zkd_state::tree::DataTree;

use super::stale_server::StaleServer;
use super::{RestoreMethod, StepOutcome, Task};
use crate::Violation;
use crate::check::HistoryPoint;
use crate::data_faults::is_data_file;
use crate::faults::Directions;
use crate::profile::{LogPlace, RunProfile};
use crate::server::SimServer;
use crate::storage::{DroppedFiles, Job};
use crate::world::{Event, World};

/// How long an ensemble is down for a restore. It exceeds every network delay.
pub(super) const DOWNTIME_US: u64 = 2_000_000;

/// A copy of one server's `version-2` directories.
pub(super) struct Backup {
    files: FaultyDisk,
    point: HistoryPoint,
}

impl Backup {
    fn tree(&self) -> DataTree {
        let read = storage::read_database(&self.files, None);
        read.expect("the backup was read when it was taken").0
    }

    /// Does what `zkd restore` does in empty directories, with `--new-ensemble=NAME` if there is a
    /// `name`.
    fn restore_on(&self, server: &SimServer, profile: &RunProfile, name: Option<&str>) {
        let (disk, tree) = (&server.disk, self.tree());
        let views = server.views.as_ref().filter(|_| profile.spares > 0);
        let version = views.map(|views| views.view.version());
        backup::begin(disk)
            .and_then(|()| database::restore::finish(&server.dirs(profile), &tree, name, version))
            .expect("an idle disk has no pending fault");
    }

    /// Does what `zkd restore --replace` does.
    pub(super) fn replace_data_of(&self, server: &SimServer, profile: &RunProfile) {
        let dirs = server.dirs(profile);
        database::restore::begin_replacing(&dirs, &mut DroppedFiles)
            .and_then(|()| database::restore::finish(&dirs, &self.tree(), None, None))
            .expect("an idle disk has no pending fault");
    }
}

impl World {
    pub(super) fn take_backup(&mut self, method: RestoreMethod) -> StepOutcome {
        let id = self.any_server();
        let Some(backup) = self.copy_committed_files(id) else {
            return StepOutcome::Blocked(Task::TakeBackup(method));
        };
        let pause_us = self.operator.prng.below(15_000_000);
        StepOutcome::Next(Task::Restore(method, backup), pause_us)
    }

    /// Copies the files of a server, if its log has only committed transactions.
    pub(super) fn copy_committed_files(&mut self, id: ServerId) -> Option<Backup> {
        let server = self.server(id);
        let applied = last_zxid_if_all_durable(server)?;
        let files = FaultyDisk::default();
        files.copy_files(&server.disk, |_| true);
        let (tree, _) = storage::read_database(&files, None).ok()?;
        let (zxid, digest) = (tree.last_processed_zxid(), tree.digest());
        // A quorum without any data yields to a stale server, by design.
        let is_empty = tree.node_count() <= DataTree::new().node_count();
        if is_empty || zxid > applied || !self.checks.is_committed(zxid) {
            return None;
        }
        self.trace(format_args!("operator: backs up n{id} at {zxid}"));
        let point = HistoryPoint { zxid, digest };
        Some(Backup { files, point })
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
    pub(crate) fn check_restore_report(&mut self, id: ServerId) {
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

        // A snapshot alone, copied beside a new log volume, rightly looks like lost logs.
        let has_logs = storage::log_names(&backup.files).is_ok_and(|names| !names.is_empty());
        let may_lack_logs = !has_logs && self.profile.log_place == LogPlace::DisposableVolume;
        let method = match method {
            RestoreMethod::CopyFiles if may_lack_logs => RestoreMethod::AllServers,
            method => method,
        };

        let stale = (method == RestoreMethod::AllButOne).then(|| self.any_voter());
        let name = (method == RestoreMethod::NewEnsemble).then(|| self.now_us.to_string());
        let fenced = match name {
            Some(_) => self.choose_servers_to_miss_restore(),
            None => Vec::new(),
        };
        self.trace(format_args!("operator: restores the backup ({method:?})"));

        // Like Apache, a server rejects files that are newer than its `currentEpoch`.
        let is_older = |server: &SimServer| server.served_epoch < backup.point.zxid.epoch();
        let profile = self.profile.clone();
        let copies_directory = self.operator.prng.one_in(2);
        let keeps_epochs = !self.servers.iter().any(is_older);

        for id in self.profile.servers().collect::<Vec<_>>() {
            self.restart(id, DOWNTIME_US);
            let server = self.server(id);
            server.served_epoch = Epoch(0);
            server.expectation = None;
            server.disk.simulate_process_crash();
            if stale == Some(id) || fenced.contains(&id) {
                server.kept_down_until_us = u64::MAX;
            } else if method == RestoreMethod::CopyFiles {
                server.disk.remove_files(|name| {
                    is_data_file(name) || !keeps_epochs && name.ends_with("Epoch")
                });
                server.disk.copy_files(&backup.files, is_data_file);
            } else if method != RestoreMethod::AllButOne {
                self.discard_data(id);
                backup.restore_on(self.server(id), &profile, name.as_deref());
            } else {
                server.disk.remove_files(|_| true);
                match copies_directory {
                    true => server.disk.copy_files(&backup.files, |_| true),
                    false => backup.restore_on(server, &profile, None),
                }
            }
        }

        self.rewind_to(backup.point);
        self.checks.coverage.offline_restores += 1;
        if !fenced.is_empty() {
            return self.start_fenced_servers(fenced);
        }
        stale.map_or(StepOutcome::Done, |id| {
            StepOutcome::Next(Task::Stale(StaleServer::new(id)), DOWNTIME_US + 3_000_000)
        })
    }

    /// Makes the checkers and the clients continue from a restored history.
    pub(super) fn rewind_to(&mut self, point: HistoryPoint) {
        self.checks.on_offline_restore(point);
        self.restart_clients();
    }

    pub(super) fn restart_clients(&mut self) {
        for client in 0..self.clients.len() {
            self.close_from_client_side(client);
            self.clients[client].forget_session();
        }
    }

    /// Runs `zkd data discard` on a server that is down.
    pub(super) fn discard_data(&mut self, id: ServerId) {
        let profile = self.profile.clone();
        let server = self.server(id);
        server.expectation = None;
        server.disk.simulate_process_crash();
        database::discard(&server.dirs(&profile), &mut DroppedFiles)
            .expect("an idle disk has no pending fault");
    }

    pub(super) fn isolate_follower(&mut self) -> StepOutcome {
        let id = self.any_voter();
        match self.serving_leader() {
            Some((leader, epoch)) if leader != id && self.voters_serve_in(epoch, None) => {
                self.trace(format_args!("operator: n{id} starts to lag"));
                self.partition(&[id], Directions::BOTH);
                let lag_us = self.operator.prng.between(100_000, 1_500_000);
                StepOutcome::Next(Task::Wipe { laggard: Some(id) }, lag_us)
            }
            _ => StepOutcome::Blocked(Task::IsolateFollower),
        }
    }

    /// Wipes a voter while the others keep running. With a laggard, the leader is wiped and the
    /// other followers stall. The laggard's shorter history must not win meanwhile.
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
        if !self.can_voters_forget() {
            return blocked;
        }

        self.trace(format_args!("operator: wipes the disk of n{victim}"));
        let down_us = self.operator.prng.between(1_000, 300_000);
        self.restart(victim, down_us);
        self.replace_disk(victim);

        if laggard.is_some() {
            self.heal_network();
            for id in others.into_iter().filter(|id| Some(*id) != laggard) {
                let pause_us = self.operator.prng.between(300_000, 1_500_000);
                self.pause(id, pause_us);
            }
        }
        StepOutcome::Done
    }

    /// Returns a zxid that all other voters have logged, if none of them is writing.
    pub(super) fn logged_by_all_voters_but(&self, id: ServerId) -> Option<Zxid> {
        let voters = self.servers.iter().take(self.profile.voters());
        let others = voters.filter(|server| server.id != id);
        others.map(last_zxid_if_all_durable).min().flatten()
    }

    /// Returns whether all voters other than `except` serve clients in `epoch`.
    pub(super) fn voters_serve_in(&self, epoch: Epoch, except: Option<ServerId>) -> bool {
        let voters = self.servers.iter().take(self.profile.voters());
        voters
            .filter(|server| Some(server.id) != except)
            .all(|server| {
                let process = server.process.as_ref();
                process.is_some_and(|it| it.zk.is_tree_committed() && it.peer.epoch() == epoch)
            })
    }

    pub(super) fn any_voter(&mut self) -> ServerId {
        let voters = &self.servers[..self.profile.voters()];
        self.operator.prng.pick(voters).id
    }
}

/// Returns true if the server runs, and has an ensemble id in its files.
pub(super) fn has_stored_id(server: &SimServer) -> bool {
    server.process.as_ref().is_some_and(|process| {
        let facts = process.zk.data_status().facts();
        facts.ensemble_id.is_some() && !facts.is_id_unstored
    })
}

/// Returns the last zxid that a serving server has applied, if all its writes are durable.
pub(super) fn last_zxid_if_all_durable(server: &SimServer) -> Option<Zxid> {
    let process = server.process.as_ref()?;
    let is_idle = process.zk.is_tree_committed() && process.batches_awaiting_fsync.is_empty();
    is_idle.then(|| process.zk.tree().read().last_processed_zxid())
}
