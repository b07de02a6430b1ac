//! Turns cases into the steps of a round.
//!
//! The voters form three parts, any two of which are a quorum: the leader, the learners that fall
//! behind and return, and the other followers. With three voters, each part is one server.

use zkd_proto::event::SyncMode;
use zkd_proto::prng::Prng;
use zklab_base::id::NodeId;

use super::ChaosSpec;
use super::cases::{Episode, EpisodeCase, Interruption, LATE_STEPS, SyncEvidence, SyncStep};
use super::script::StepScript;
use crate::spec::UnresolvedStep;
use crate::spec::condition::{MessageTrigger, WhenCondition};

/// Number of writes that shows that a quorum serves, and by which a DIFF's learner falls behind.
const FEW_WRITES: u64 = 15;
/// Number of writes that exceeds the 500 transactions that a leader keeps in memory.
const MANY_WRITES: u64 = 550;
/// Time for the receiver to process the messages before a withheld one, and for an isolated leader
/// to log proposals, in microseconds.
const SETTLE_US: u64 = 300_000;

/// The way in which nodes have left the ensemble.
enum Absence {
    Killed,
    /// The nodes are cut off by the step with this id.
    Isolated(String),
}

/// Writer of the episodes of one round.
pub(super) struct EpisodeWriter<'a> {
    spec: &'a ChaosSpec,
    evidence: SyncEvidence,
    prng: Prng,
    script: StepScript,
    leader: Vec<NodeId>,
    learners: Vec<NodeId>,
    others: Vec<NodeId>,
    observers: Vec<NodeId>,
    /// The step that slows down the clients.
    client_delay: Option<String>,
    /// The steps that cut off the clients.
    client_cuts: Vec<String>,
}

impl<'a> EpisodeWriter<'a> {
    /// Starts a round in which the voter with the highest id leads.
    pub(super) fn new(
        spec: &'a ChaosSpec,
        observers: u8,
        evidence: SyncEvidence,
        mut prng: Prng,
    ) -> Self {
        let size = (spec.nodes - 1) / 2;
        let part = |first: u8, count: u8| (first..first + count).map(NodeId).collect();
        // Of an even number of voters, n1 belongs to no part.
        let (low, high) = (spec.nodes - 2 * size, spec.nodes - size);
        let (learners, others) = *prng.pick(&[(low, high), (high, low)]);
        Self {
            spec,
            evidence,
            prng,
            script: StepScript::default(),
            leader: part(spec.nodes, 1),
            learners: part(learners, size),
            others: part(others, size),
            observers: part(spec.nodes + 1, observers),
            client_delay: None,
            client_cuts: Vec::new(),
        }
    }

    pub(super) fn into_steps(self) -> Vec<UnresolvedStep> {
        self.script.into_steps()
    }

    /// Adds an episode. The learners of the first episode are the other followers of the second.
    pub(super) fn write(&mut self, case: EpisodeCase) {
        if case.episode == Episode::Observers {
            let followers = std::mem::replace(&mut self.learners, self.observers.clone());
            self.write_steps(case);
            self.learners = followers;
        } else {
            self.write_steps(case);
            std::mem::swap(&mut self.learners, &mut self.others);
        }
    }

    fn write_steps(&mut self, case: EpisodeCase) {
        self.script.begin_group(match case.episode {
            Episode::Observers => "observers",
            Episode::First => "first",
            Episode::Second => "second",
        });
        self.slow_down_clients();
        let absence = self.fall_behind(case.sync);
        match case.fault {
            Interruption::Reset => self.reset_connection(case, absence),
            Interruption::DiskFailure => self.fail_disk(case, absence),
            Interruption::LeaderFailure | Interruption::QuorumCrash => {
                self.fail_servers(case, absence)
            }
        }
        self.script.await_writes(FEW_WRITES);
    }

    /// Removes the learners, so that they will need this kind of synchronization.
    fn fall_behind(&mut self, sync: SyncMode) -> Absence {
        let mut cuts = Vec::new();
        if sync == SyncMode::Trunc {
            // The leader logs proposals alone and becomes a learner. The other followers lag, which
            // decides who replaces it.
            cuts.push(
                self.script
                    .run(&format!("isolate {}", join(&self.others, " "))),
            );
            self.script.await_writes(FEW_WRITES / 3);
            std::mem::swap(&mut self.leader[0], &mut self.learners[0]);

            // After a write in the next epoch, the new leader may send a SNAP instead.
            for node in self
                .leader
                .iter()
                .chain(&self.others)
                .chain(&self.observers)
            {
                self.client_cuts
                    .push(self.script.run(&format!("cut clients:{node}")));
            }

            cuts.push(
                self.script
                    .run(&format!("isolate {}", join(&self.learners, " "))),
            );
            self.script.sleep(SETTLE_US);
        }

        let learners = self.learners.clone();
        let restarts = self.spec.allows("proc") && *self.prng.pick(&[true, false]);
        let mut absence = Absence::Killed;
        if self.spec.allows("net") {
            // The reset also discards the proposals that are still in a socket.
            absence = self.isolate(&learners);
        }
        if restarts || !self.spec.allows("net") {
            self.script.run(&format!("kill {}", join(&learners, " ")));
            if let Absence::Isolated(step) = std::mem::replace(&mut absence, Absence::Killed) {
                cuts.push(step);
            }
        }
        for step in cuts {
            self.heal(&step);
        }

        match sync {
            SyncMode::Diff => self.script.await_writes(FEW_WRITES),
            SyncMode::Trunc => self.await_state(&self.leader.clone(), "leader"),
            SyncMode::Snap => {
                let delay = self.client_delay.take();
                self.heal_if_injected(delay);
                self.script.await_writes(MANY_WRITES);
                self.slow_down_clients();
            }
        }
        absence
    }

    /// Limits the workload, so that a learner that starts slowly is still close enough for a DIFF.
    fn slow_down_clients(&mut self) {
        if self.spec.allows("net") && self.client_delay.is_none() {
            self.client_delay = Some(self.script.run("link clients:all delay 100ms"));
        }
    }

    fn reconnect_clients(&mut self) {
        for step in std::mem::take(&mut self.client_cuts) {
            self.heal(&step);
        }
    }

    fn reset_connection(&mut self, case: EpisodeCase, absence: Absence) {
        let mut rule = self.withhold("drop", case.sync, case.step);
        self.bring_back(&self.learners.clone(), absence);
        self.await_step(case.sync, case.step);
        for step in LATE_STEPS {
            // Healing a rule that dropped a message resets that connection.
            let next = self.withhold("drop", case.sync, step);
            self.heal_if_injected(std::mem::replace(&mut rule, next));
            self.await_step(case.sync, step);
        }
        self.heal_if_injected(rule);
        self.reconnect_clients();
        self.await_state(&self.learners.clone(), "serving");
    }

    fn fail_disk(&mut self, case: EpisodeCase, absence: Absence) {
        let learners = join(&self.learners, " ");
        let rule = self.withhold("hold", case.sync, case.step);
        self.bring_back(&self.learners.clone(), absence);
        self.await_step(case.sync, case.step);
        self.reconnect_clients();
        // The disk is slow first, so that the learner has more in memory than in its log.
        self.script
            .run(&format!("disk {learners} slow-fsync 400ms"));
        self.script.await_writes(FEW_WRITES);
        self.script
            .run(&format!("disk {learners} slow-fsync 400ms fail-fsync eio"));
        self.heal_if_injected(rule);
        self.script.sleep(5 * SETTLE_US);
        self.script.run("heal disk");
        // A server may exit after a failed fsync.
        self.script.sleep(SETTLE_US);
        self.script.run(&format!("start {learners}"));
        self.await_state(&self.learners.clone(), "serving");
    }

    /// Removes the other followers, interrupts the learners, and lets these two parts elect the next
    /// leader.
    fn fail_servers(&mut self, case: EpisodeCase, absence: Absence) {
        let leader = self.leader.clone();
        let learners = self.learners.clone();
        let others = self.others.clone();
        let cuts_power = self.spec.allows("disk") && *self.prng.pick(&[true, false]);

        let others_absence = self.fail(&others, false);
        self.await_state(&leader, "looking");

        let rule = self.withhold("drop", case.sync, case.step);
        if cuts_power {
            self.script.run("disk all write-back");
        }
        self.bring_back(&learners, absence);
        self.await_step(case.sync, case.step);

        let crashes_learners = case.fault == Interruption::QuorumCrash;
        let mut victims = leader.clone();
        if crashes_learners {
            victims.extend_from_slice(&learners);
        }
        if cuts_power && case.step == SyncStep::Serving {
            self.script.run("disk all write-back");
        }
        let leader_absence = self.fail(&victims, cuts_power);

        self.heal_if_injected(rule);
        self.reconnect_clients();
        if crashes_learners {
            self.bring_back(&learners, Absence::Killed);
        }
        self.bring_back(&others, others_absence);
        self.script.await_writes(FEW_WRITES);

        self.bring_back(&leader, leader_absence);
        self.await_state(&leader, "serving");
    }

    fn isolate(&mut self, nodes: &[NodeId]) -> Absence {
        Absence::Isolated(
            self.script
                .run(&format!("isolate {} style reset", join(nodes, " "))),
        )
    }

    /// Kills the nodes, or isolates them if process faults are not allowed.
    fn fail(&mut self, nodes: &[NodeId], cuts_power: bool) -> Absence {
        if !self.spec.allows("proc") {
            return self.isolate(nodes);
        }
        let power = if cuts_power {
            " lose-unsynced torn"
        } else {
            ""
        };
        self.script
            .run(&format!("kill {}{power}", join(nodes, " ")));
        Absence::Killed
    }

    fn bring_back(&mut self, nodes: &[NodeId], absence: Absence) {
        match absence {
            // `start` returns only when the nodes serve, which a withheld message prevents.
            Absence::Killed => drop(self.script.spawn(&format!("start {}", join(nodes, " ")))),
            Absence::Isolated(step) => self.heal(&step),
        }
    }

    fn heal(&mut self, step: &str) {
        self.script.run(&format!("heal step {step}"));
    }

    fn heal_if_injected(&mut self, rule: Option<String>) {
        if let Some(step) = rule {
            self.heal(&step);
        }
    }

    /// Arms a rule that withholds each learner's message of this step, and returns its step's id.
    /// Encrypted messages are all delayed instead, which leaves time for a fault between two.
    fn withhold(&mut self, verb: &str, sync: SyncMode, step: SyncStep) -> Option<String> {
        let (message, direction) = message_of(sync, step)?;
        let (learners, count) = (join(&self.learners, ","), self.learners.len());
        let action = match self.evidence {
            SyncEvidence::Messages => {
                format!("{verb} {message} {direction} {learners} count {count}")
            }
            _ => format!("link {} delay 100ms", join(&self.learners, " ")),
        };
        Some(self.script.run(&action))
    }

    /// Waits until the learners have reached this step.
    fn await_step(&mut self, sync: SyncMode, step: SyncStep) {
        let Some((message, direction)) = message_of(sync, step) else {
            self.await_state(&self.learners.clone(), "serving");
            self.reconnect_clients();
            return self.script.await_writes(FEW_WRITES);
        };

        if let (SyncEvidence::Events, Some(kind)) = (self.evidence, step.learner_event()) {
            return self.script.await_condition(WhenCondition::Event {
                kind: kind.to_owned(),
                node: Some(self.learners[0]),
                nth: 1,
            });
        }

        for learner in &self.learners {
            let learner_if = |end| (direction == end).then(|| learner.to_string());
            self.script
                .await_condition(WhenCondition::Wire(MessageTrigger {
                    message: message.to_owned(),
                    from: learner_if("from"),
                    to: learner_if("to"),
                    nth: 1,
                    // The leader may choose another kind of synchronization.
                    unless_serving: Some(*learner),
                }));
        }
        self.script.sleep(SETTLE_US);
    }

    fn await_state(&mut self, nodes: &[NodeId], state: &str) {
        for &node in nodes {
            let state = state.to_owned();
            self.script
                .await_condition(WhenCondition::State { node, state });
        }
    }
}

fn join(nodes: &[NodeId], separator: &str) -> String {
    Vec::from_iter(nodes.iter().map(NodeId::to_string)).join(separator)
}

/// Returns the message of a step, and whether it goes `to` or comes `from` the learner.
fn message_of(sync: SyncMode, step: SyncStep) -> Option<(&'static str, &'static str)> {
    Some(match (step, sync) {
        (SyncStep::LeaderInfo, _) => ("LEADERINFO", "to"),
        (SyncStep::AckEpoch, _) => ("ACKEPOCH", "from"),
        (SyncStep::Data, SyncMode::Diff) => ("DIFF", "to"),
        (SyncStep::Data, SyncMode::Trunc) => ("TRUNC", "to"),
        (SyncStep::Data, SyncMode::Snap) => ("SNAP", "to"),
        (SyncStep::NewLeader, _) => ("NEWLEADER", "to"),
        (SyncStep::Ack, _) => ("ACK", "from"),
        (SyncStep::UpToDate, _) => ("UPTODATE", "to"),
        (SyncStep::Serving, _) => return None,
    })
}
