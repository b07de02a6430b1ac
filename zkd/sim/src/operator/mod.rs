//! A simulated operator, who restores backups, wipes disks and changes configuration files while
//! the other faults continue.
//!
//! The operator works on one task at a time, and waits until the task's preconditions hold. They
//! are those under which Apache ZooKeeper has a defined outcome; `check::rewind` states what each
//! task may lose. The operator has its own random stream.

mod configuration;
mod data;
mod emptied_quorum;
mod fenced_servers;
mod forgetful_voters;
mod late_copy;
mod moves;
mod recovery;
mod remedies;
mod rollback;
mod stale_server;

use std::collections::BTreeMap;

use bytes::Bytes;
use zkd_proto::ids::{Epoch, ServerId};
use zkd_proto::prng::Prng;
use zkd_state::quorum::CommittedAndNextViews;

pub(crate) use self::configuration::{SMALL_MAX_BUFFER, Settings};
use self::data::Backup;
use self::emptied_quorum::EmptiedStep;
use self::forgetful_voters::ForgetStep;
use self::late_copy::LiveCopy;
use self::recovery::RecoveryStep;
use self::rollback::RollbackStep;
use self::stale_server::StaleServer;
use crate::profile::{NoQuorumFeature, RunProfile};
use crate::world::{Event, World};

/// Salt that separates the operator's random stream from the seed's other streams.
const OPERATOR_PRNG_SALT: u64 = 0x6f70_6572_6174_6f72;
/// How often the operator checks whether a task can proceed.
const PRECONDITION_POLL_US: u64 = 200_000;
/// How long the operator waits for a precondition before choosing another task.
const PRECONDITION_TIMEOUT_US: u64 = 15_000_000;

/// State of the operator.
pub(crate) struct Operator {
    prng: Prng,
    /// Whether this run has an operator.
    pub(crate) is_present: bool,
    /// Whether servers have had different values of `maxSessionTimeout`.
    pub(crate) has_changed_timeouts: bool,
    task: Task,
    /// The task that starts when the other faults have ended.
    last_task: Option<Task>,
    /// When the current step of the task became due.
    due_us: u64,
    /// How often each server has forwarded each large request.
    forward_counts: BTreeMap<(ServerId, Bytes), u8>,
}

/// How a backup is restored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RestoreMethod {
    /// `log.*` and `snapshot.*` are replaced on all servers; the other files stay.
    CopyFiles,
    /// `zkd data discard` and `zkd restore` on all servers.
    AllServers,
    /// The same with `--new-ensemble`. Some servers may keep their old files.
    NewEnsemble,
    /// `version-2` is replaced on all servers but one, which later starts with its old data.
    AllButOne,
    /// The admin server's `restore` command on the leader.
    Online,
}

/// The next step of a task.
enum Task {
    Choose,
    TakeBackup(RestoreMethod),
    Restore(RestoreMethod, Backup),
    /// Wait for an epoch after this one.
    AwaitEpoch(Epoch),
    /// Continue with a server that has missed a restore.
    Stale(StaleServer),
    /// Stop the servers that have missed a restore with `--new-ensemble`.
    StopFenced(Vec<ServerId>),
    /// Discard the data of those servers.
    DiscardFenced(Vec<ServerId>),
    /// Continue with a quorum that loses its disks.
    Emptied(EmptiedStep),
    /// Continue with voters that are wiped, restored or given a short member list.
    Forget(ForgetStep),
    /// Continue with a voter whose volume returns to an earlier state.
    Rollback(RollbackStep),
    /// Continue with a quorum that waits for voters.
    Recovery(RecoveryStep),
    /// Let the run end.
    Finish,
    /// Copy all files of a running server.
    CopyLiveFiles,
    /// Stop that server, and put the copy over its files.
    PutCopyBack(LiveCopy),
    /// Partition a follower, so that it lags when the leader's disk is wiped.
    IsolateFollower,
    Wipe {
        laggard: Option<ServerId>,
    },
    /// Restart these servers, last first, with new settings.
    RollingRestart(Settings, Vec<ServerId>),
    /// Put this old dynamic configuration back on a server.
    RevertConfiguration(ServerId, Box<CommittedAndNextViews>),
    SendForeignVotes,
}

/// Outcome of one step.
enum StepOutcome {
    /// The precondition does not hold yet.
    Blocked(Task),
    /// The next step is due after this many µs.
    Next(Task, u64),
    Done,
}

impl Operator {
    /// Creates the operator of a seed. Runs that already corrupt a server's data have none: two
    /// losses together may exceed what a quorum tolerates.
    pub(crate) fn new(seed: u64, profile: &RunProfile) -> Self {
        let mut prng = Prng::new(seed ^ OPERATOR_PRNG_SALT);
        let is_possible = profile.corruptible.is_none() && profile.late_starting_server.is_none();
        let is_present = is_possible && !prng.one_in(3);
        let last_task = match seed % 8 {
            3 | 7 => Some(Task::Emptied(EmptiedStep::Wipe)),
            // The voters that lag must be a quorum with the one that is rolled back, and so must the others.
            1 if profile.voters() % 2 == 1 => Some(Task::Rollback(RollbackStep::TakeSnapshot)),
            2 if profile.voters() % 2 == 1 => Some(Task::Recovery(RecoveryStep::Lag)),
            _ => None,
        };
        Self {
            is_present,
            last_task: last_task.filter(|_| is_present && can_miss_restore(profile)),
            prng,
            has_changed_timeouts: false,
            // The earlier the backup, the further ahead is the server that misses its restore.
            task: match seed % 8 == 5 && can_miss_restore(profile) {
                true => Task::TakeBackup(RestoreMethod::AllButOne),
                false => Task::Choose,
            },
            due_us: 0,
            forward_counts: BTreeMap::new(),
        }
    }

    /// Returns true if a task goes on or starts after the other faults have ended.
    pub(crate) fn has_final_task(&self) -> bool {
        self.task.is_final() || self.last_task.is_some()
    }

    /// Returns true while no client may connect.
    pub(crate) fn is_holding_clients(&self) -> bool {
        matches!(self.task, Task::Emptied(step) if !matches!(step, EmptiedStep::Wipe))
    }
}

impl Task {
    /// Returns true if the task goes on after the other faults have ended.
    fn is_final(&self) -> bool {
        matches!(
            self,
            Self::Restore(RestoreMethod::AllButOne, _)
                | Self::Stale(_)
                | Self::StopFenced(_)
                | Self::DiscardFenced(_)
                | Self::Emptied(_)
                | Self::Forget(ForgetStep::CorrectLists(_))
                | Self::Rollback(_)
                | Self::Recovery(_)
                | Self::Finish
        )
    }
}

/// Returns true if the others are a quorum without any one voter, and stay one.
fn can_lose_one(profile: &RunProfile) -> bool {
    profile.spares == 0 && profile.voters() > 2 && !profile.view.members().is_hierarchical()
}

/// Returns true if no epoch ends by itself. A stale server legitimately wins such an election.
fn can_miss_restore(profile: &RunProfile) -> bool {
    can_lose_one(profile) && profile.epoch_txns_max == u32::MAX - 1
}

impl World {
    /// Performs the operator's next step and schedules the one after it.
    pub(crate) fn operate(&mut self) {
        let mut task = std::mem::replace(&mut self.operator.task, Task::Choose);
        if self.is_fault_phase_over && !task.is_final() {
            let Some(last) = self.operator.last_task.take() else {
                return;
            };
            task = last;
        }

        let is_overdue = self.now_us > self.operator.due_us + PRECONDITION_TIMEOUT_US;
        // No other task may start while the outcome of a restore is open.
        let has_begun = !matches!(task, Task::Emptied(EmptiedStep::Wipe));
        let must_finish = task.is_final() && has_begun || matches!(task, Task::AwaitEpoch(_));
        let (task, pause_us) = match self.perform(task) {
            StepOutcome::Blocked(task) if must_finish || !is_overdue => {
                self.operator.task = task;
                return self.schedule(PRECONDITION_POLL_US, Event::OperatorStep);
            }
            StepOutcome::Next(task, pause_us) => (task, pause_us),
            StepOutcome::Blocked(_) | StepOutcome::Done => (
                Task::Choose,
                self.operator.prng.between(PRECONDITION_POLL_US, 10_000_000),
            ),
        };

        self.operator.task = task;
        self.operator.due_us = self.now_us + pause_us;
        self.schedule(pause_us, Event::OperatorStep);
    }

    fn perform(&mut self, task: Task) -> StepOutcome {
        match task {
            Task::Choose => StepOutcome::Next(self.choose_task().unwrap_or(Task::Choose), 0),
            Task::TakeBackup(method) => self.take_backup(method),
            Task::Restore(RestoreMethod::Online, backup) => self.restore_online(backup),
            Task::Restore(method, backup) => self.restore_offline(method, backup),
            Task::AwaitEpoch(epoch) => match self.serving_leader() {
                Some((_, current)) if current > epoch => StepOutcome::Done,
                _ => StepOutcome::Blocked(Task::AwaitEpoch(epoch)),
            },
            Task::Stale(stale) => self.continue_with_stale_server(stale),
            Task::StopFenced(ids) => self.stop_fenced_servers(ids),
            Task::DiscardFenced(ids) => self.discard_fenced_servers(ids),
            Task::Emptied(step) => self.continue_with_emptied_quorum(step),
            Task::Forget(step) => self.continue_with_forgetful_voters(step),
            Task::Rollback(step) => self.continue_with_rollback(step),
            Task::Recovery(step) => self.continue_with_recovery(step),
            Task::Finish => StepOutcome::Done,
            Task::CopyLiveFiles => self.copy_live_files(),
            Task::PutCopyBack(copy) => self.put_copy_back(copy),
            Task::IsolateFollower => self.isolate_follower(),
            Task::Wipe { laggard } => self.wipe(laggard),
            Task::RollingRestart(settings, rest) => self.restart_next(settings, rest),
            Task::RevertConfiguration(id, old) => self.revert_configuration(id, old),
            Task::SendForeignVotes => self.send_other_ensemble_votes(),
        }
    }

    /// Draws a task; returns `None` if it does not apply to this ensemble.
    fn choose_task(&mut self) -> Option<Task> {
        let is_static = self.profile.spares == 0;
        let can_lose_one = can_lose_one(&self.profile);
        // The other tasks would have to agree with the oracle on who has which writes.
        if self.profile.has(NoQuorumFeature::Oracle) {
            return Some(Task::Forget(ForgetStep::Prepare));
        }
        // The weights favor tasks whose preconditions rarely hold.
        match self.operator.prng.below(45) {
            35.. => Some(Task::Forget(ForgetStep::Prepare)),
            0 => Some(Task::TakeBackup(RestoreMethod::CopyFiles)),
            1 => Some(Task::TakeBackup(RestoreMethod::AllServers)),
            2 => can_miss_restore(&self.profile)
                .then_some(Task::TakeBackup(RestoreMethod::AllButOne)),
            3 | 24..=27 => {
                (can_lose_one || self.profile.is_standalone).then_some(Task::CopyLiveFiles)
            }
            4 | 5 | 31 => Some(Task::TakeBackup(RestoreMethod::Online)),
            6 => can_lose_one.then_some(Task::Wipe { laggard: None }),
            7..=11 => can_lose_one.then_some(Task::IsolateFollower),
            12..=15 => Some(self.plan_rolling_restart()),
            16 => Some(Task::SendForeignVotes),
            28..=30 => Some(Task::TakeBackup(RestoreMethod::NewEnsemble)),
            32..=34 => can_lose_one.then_some(Task::Wipe { laggard: None }),
            _ => (!is_static).then(|| self.plan_stale_configuration()),
        }
    }

    /// Returns the serving leader with the highest epoch.
    fn serving_leader(&self) -> Option<(ServerId, Epoch)> {
        let leaders = self.servers.iter().filter_map(|server| {
            let process = server.process.as_ref()?;
            let epoch = process.peer.zab_leader()?.epoch();
            (process.zk.is_tree_committed() && !server.paused).then_some((server.id, epoch))
        });
        leaders.max_by_key(|(_, epoch)| *epoch)
    }

    /// Stops or kills a server, and starts it again after `down_us`, and not before.
    fn restart(&mut self, id: ServerId, down_us: u64) {
        if self.operator.prng.one_in(2) {
            self.stop(id);
        }
        self.kill(id);
        self.server(id).kept_down_until_us = self.now_us + down_us;
        self.schedule(down_us, Event::Start(id));
    }

    fn any_server(&mut self) -> ServerId {
        self.operator.prng.pick(&self.servers).id
    }
}
