//! A simulated operator, who restores backups, wipes disks and changes configuration files while
//! the other faults continue.
//!
//! The operator works on one task at a time, and waits until the task's preconditions hold. They
//! are those under which Apache ZooKeeper has a defined outcome; `check::rewind` states what each
//! task may lose. The operator has its own random stream.

mod configuration;
mod data;

use std::collections::BTreeMap;

use bytes::Bytes;

pub(super) use self::configuration::{SMALL_MAX_BUFFER, Settings};
use self::data::Backup;
use super::profile::{NoQuorumFeature, RunProfile};
use super::world::{Event, World};
use crate::ids::{Epoch, ServerId};
use crate::prng::Prng;
use crate::quorum::CommittedAndNextViews;

/// Salt that separates the operator's random stream from the seed's other streams.
const OPERATOR_PRNG_SALT: u64 = 0x6f70_6572_6174_6f72;
/// How often the operator checks whether a task can proceed.
const PRECONDITION_POLL_US: u64 = 200_000;
/// How long the operator waits for a precondition before choosing another task.
const PRECONDITION_TIMEOUT_US: u64 = 15_000_000;

/// State of the operator.
pub(super) struct Operator {
    prng: Prng,
    /// Whether this run has an operator.
    pub(super) is_present: bool,
    /// Whether servers have had different values of `maxSessionTimeout`.
    pub(super) has_changed_timeouts: bool,
    task: Task,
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
    /// `zkd restore` into empty directories on all servers.
    AllServers,
    /// Like `AllServers`, but one server is down, and later starts with its old data.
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
    StartStale(ServerId, Backup),
    /// Check that the leader of this epoch is still serving, then restore the stale server too.
    RepairStale(ServerId, Backup, Option<Epoch>),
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
    /// Creates the operator of a seed. Runs that already corrupt a server's data, or that depend on
    /// an oracle, have none: two losses together may exceed what a quorum tolerates.
    pub(super) fn new(seed: u64, profile: &RunProfile) -> Self {
        let mut prng = Prng::new(seed ^ OPERATOR_PRNG_SALT);
        let is_possible = profile.corruptible.is_none()
            && profile.late_starting_server.is_none()
            && !profile.has(NoQuorumFeature::Oracle);
        Self {
            is_present: is_possible && !prng.one_in(3),
            prng,
            has_changed_timeouts: false,
            task: Task::Choose,
            due_us: 0,
            forward_counts: BTreeMap::new(),
        }
    }
}

impl World {
    /// Performs the operator's next step and schedules the one after it.
    pub(super) fn operate(&mut self) {
        let task = std::mem::replace(&mut self.operator.task, Task::Choose);
        let is_final = matches!(
            task,
            Task::Restore(RestoreMethod::AllButOne, _)
                | Task::StartStale(..)
                | Task::RepairStale(..)
        );
        if self.is_fault_phase_over && !is_final {
            return;
        }
        let is_overdue = self.now_us > self.operator.due_us + PRECONDITION_TIMEOUT_US;
        // No other task may start while the outcome of a restore is open.
        let must_finish = is_final || matches!(task, Task::AwaitEpoch(_));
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
            Task::StartStale(id, backup) => self.start_unrestored_server(id, backup),
            Task::RepairStale(id, backup, epoch) => {
                self.repair_unrestored_server(id, &backup, epoch)
            }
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
        let can_lose_one = is_static
            && self.profile.voters() > 2
            && !self.profile.view.members().is_hierarchical();
        // An election while the stale server runs would legitimately be won by that server.
        let has_long_epochs = self.profile.epoch_txns_max == u32::MAX - 1;
        // The weights favor tasks whose preconditions rarely hold.
        match self.operator.prng.below(24) {
            0 => Some(Task::TakeBackup(RestoreMethod::CopyFiles)),
            1 => Some(Task::TakeBackup(RestoreMethod::AllServers)),
            2 | 3 => (can_lose_one && has_long_epochs)
                .then_some(Task::TakeBackup(RestoreMethod::AllButOne)),
            4 | 5 => Some(Task::TakeBackup(RestoreMethod::Online)),
            6 => can_lose_one.then_some(Task::Wipe { laggard: None }),
            7..=11 => can_lose_one.then_some(Task::IsolateFollower),
            12..=15 => Some(self.plan_rolling_restart()),
            16 => Some(Task::SendForeignVotes),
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

    /// Stops a server and starts it again after `down_us`, and not before.
    fn restart(&mut self, id: ServerId, down_us: u64) {
        self.kill(id);
        self.server(id).kept_down_until_us = self.now_us + down_us;
        self.schedule(down_us, Event::Start(id));
    }

    fn any_server(&mut self) -> ServerId {
        self.operator.prng.pick(&self.servers).id
    }
}
