//! Adapts plans to a cluster, and decides before a run whether the cluster can perform them.

use std::sync::PoisonError;

use zklab_base::error::{Exit, LabError};
use zklab_ensemble::cluster::select;
use zklab_ensemble::cluster::status::Status;
use zklab_ensemble::fault::amount::{AmountDistribution, Unit};
use zklab_ensemble::fault::heal::HealRequest;
use zklab_ensemble::fault::process::{KillRequest, RestartRequest, StopRequest};
use zklab_ensemble::fault::request::FaultRequest;
use zklab_ensemble::fault::signal::FailureMode;

use super::chaos_mesh::Translation;
use super::outage::OutageMode;
use super::state::assumed_status;
use super::target::ClusterTarget;
use super::{chaos_mesh, text};
use crate::plan::{Plan, PlannedStep, StepTrigger};
use crate::spec::action::Action;
use crate::spec::condition::WhenCondition;
use crate::spec::limit_table::LIMITS;
use crate::spec::{FinalCondition, FinalHeal, Scenario};

/// The events that probes and the states of pods reveal.
const OBSERVABLE_EVENTS: [&str; 10] = [
    "node.spawned",
    "node.serving",
    "node.exited",
    "election.started",
    "epoch.bumped",
    "leader.elected",
    "quorum.lost",
    "quorum.regained",
    "fault.on",
    "fault.off",
];
/// The default `tickTime` of a scenario, in microseconds.
const LAB_TICK_US: u128 = 200_000;
/// Maximum number of steps that the description of a plan lists.
const STEPS_SHOWN_MAX: usize = 8;

/// Returns the error for something that the cluster cannot do, which skips the case.
pub(super) fn unsupported(reason: impl Into<String>) -> LabError {
    LabError::new(Exit::Inconclusive, reason)
}

impl ClusterTarget {
    /// Overrides the scenario's node counts to match the StatefulSet.
    pub fn adapt_scenario(&self, scenario: &mut Scenario) {
        let (lab, pods) = (&mut scenario.lab, u64::from(self.replicas));
        let wanted = match (can_draw(&lab.nodes, pods), can_draw(&lab.observers, 0)) {
            (true, true) => None,
            (true, false) => Some("an ensemble with observers".to_owned()),
            (false, _) => Some(format!("{} voters", lab.nodes.largest())),
        };
        if let Some(wanted) = wanted {
            let note = format!("the scenario is for {wanted}, but the StatefulSet has {pods} pods");
            let mut notes = self
                .size_notes
                .lock()
                .unwrap_or_else(PoisonError::into_inner);
            notes.insert(scenario.file.clone(), note);
        }
        (lab.nodes, lab.observers) = (
            AmountDistribution::fixed(pods),
            AmountDistribution::fixed(0),
        );
    }

    /// Returns how the ensemble's size differs from the one that the plan's scenario specifies.
    pub(super) fn size_note(&self, plan: &Plan) -> Option<String> {
        let notes = self
            .size_notes
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        notes.get(&plan.file).cloned()
    }

    /// Scales the plan's times and time limits, so that each lasts as many ticks as in a lab.
    ///
    /// # Errors
    /// Fails if a step does not accept its new duration.
    pub fn adapt_plan(&self, plan: &mut Plan) -> Result<(), LabError> {
        let lab_tick_us = u128::from(plan.lab.tick_us);
        let tick_us = self.layout.tick.as_micros();
        let scale = |us: &mut u64| {
            *us = u64::try_from(u128::from(*us) * tick_us / lab_tick_us).unwrap_or(u64::MAX);
        };

        scale(&mut plan.lab.tick_us);
        scale(&mut plan.duration_us);
        scale(&mut plan.session_timeout_us);

        for step in &mut plan.steps {
            let mut options = step.options.clone();
            let times = [
                &mut step.at_us,
                &mut options.for_us,
                &mut options.restart_after_us,
            ];
            times.into_iter().flatten().for_each(scale);
            step.set_action(step.written.clone(), options)?;

            if let Some(StepTrigger::Step(_, delay_us) | StepTrigger::Event(_, delay_us)) =
                &mut step.after
            {
                scale(delay_us);
            }
        }

        for condition in &mut plan.then {
            match condition {
                FinalCondition::CoreServes(us)
                | FinalCondition::AllServe(us)
                | FinalCondition::DigestEqual(us) => scale(us),
                FinalCondition::HealAll | FinalCondition::Reload => {}
            }
        }
        plan.expect.scale_with_tick(&scale);
        Ok(())
    }

    /// Scales the stall limit like the time limits whose results it qualifies.
    pub fn adapt_stall_limit(&self, limit_us: u64) -> u64 {
        limit_us.saturating_mul(self.tick_factor().into())
    }

    /// Returns how many of a lab's default ticks fit into one tick of the servers, at least 1.
    pub(super) fn tick_factor(&self) -> u32 {
        let factor = self.layout.tick.as_micros() / LAB_TICK_US;
        u32::try_from(factor).unwrap_or(u32::MAX).max(1)
    }

    /// Checks that the cluster can perform every step of the plan.
    ///
    /// # Errors
    /// Fails with the first step that the cluster cannot perform, and the reason.
    pub fn check_support(&self, plan: &Plan) -> Result<(), LabError> {
        if !plan.lab.setup.apps.is_empty() {
            return Err(unsupported("a scenario's applications run only in a lab"));
        }
        let expect = [Some(&plan.expect), plan.expect.apache.as_deref()];
        for limit in LIMITS.iter().filter(|limit| limit.is_about_owners()) {
            if expect.iter().flatten().any(|expect| limit.is_set(expect)) {
                return Err(unsupported(format!("{} works only in a lab", limit.key)));
            }
        }
        if plan.lab.setup.from.is_some() {
            return Err(unsupported("lab.from works only in a lab"));
        }
        if plan.canaries.is_some() || plan.lab.setup.leader.is_some() {
            return Err(unsupported("canaries and lab.leader work only in a lab"));
        }

        let mut status = assumed_status(self);
        status.sites = plan.sites(self.replicas)?;

        let about = |what: String| move |error: LabError| unsupported(format!("{what}: {error}"));
        if let Some(profile) = &plan.lab.profile {
            let translation = self.translate(plan, &status, 0, None);
            translation.map_err(about(format!("profile {profile:?}")))?;
        }
        for step in &plan.steps {
            let checked = self.check_step(plan, &status, step);
            checked.map_err(about(format!("step {:?} ({})", step.id, step.text())))?;
        }

        if plan.heal != FinalHeal::All && plan.first_step_needing_links().is_some() {
            return Err(unsupported(
                "the final heal of a core: Chaos Mesh cannot heal a part of a network fault",
            ));
        }
        Ok(())
    }

    fn check_step(&self, plan: &Plan, status: &Status, step: &PlannedStep) -> Result<(), LabError> {
        check_triggers(step)?;
        if step.has_labels() {
            return Err(unsupported(
                "a label needs a local lab; use a name or a role",
            ));
        }

        let parsed = match &step.action {
            Action::Fault(parsed) => parsed,
            Action::Wait(_) | Action::HealStep(_) => return Ok(()),
            _ => return Err(unsupported("local programs cannot reach the pods")),
        };
        parsed
            .request
            .check_portable()
            .map_err(|why| unsupported(&why))?;

        let reason = match &parsed.request {
            FaultRequest::Kill(KillRequest { lose_unsynced, .. }) if *lose_unsynced => {
                "a cluster cannot simulate a power loss"
            }
            FaultRequest::Kill(KillRequest { failure_mode, .. })
                if *failure_mode == FailureMode::Host =>
            {
                "a cluster cannot simulate the failure of a host"
            }
            FaultRequest::Kill(KillRequest { nodes, .. }) => {
                return self.check_outage(status, nodes, OutageMode::KILL);
            }
            FaultRequest::Stop(StopRequest { nodes, .. }) => {
                return self.check_outage(status, nodes, OutageMode::STOP);
            }
            FaultRequest::Restart(RestartRequest {
                nodes,
                rolling,
                hard,
                ..
            }) => {
                let mode = OutageMode {
                    is_abrupt: *hard,
                    is_rolling: *rolling,
                };
                return self.check_outage(status, nodes, mode);
            }
            FaultRequest::Pause(_) | FaultRequest::Resume(_) => {
                "Kubernetes cannot pause a container"
            }
            FaultRequest::Add(_) | FaultRequest::Rm(_) => "zklab does not resize a StatefulSet",
            FaultRequest::Start(_) => return Ok(()),
            FaultRequest::Heal(HealRequest { core, .. }) if core.is_empty() => return Ok(()),
            FaultRequest::Partition(partition)
                if partition.words.first().is_some_and(|kind| kind == "flap") =>
            {
                "Chaos Mesh cannot switch a partition on and off quickly"
            }
            request => {
                let translation = self.translate(plan, status, 0, Some(request))?;
                let is_partition = matches!(request, FaultRequest::Partition(_));
                if !is_partition || !translation.experiments.is_empty() {
                    return Ok(());
                }
                "the partition affects no link between this many pods"
            }
        };
        Err(unsupported(reason))
    }

    fn check_outage(
        &self,
        status: &Status,
        selectors: &[String],
        mode: OutageMode,
    ) -> Result<(), LabError> {
        let kill_obstacle = self.kill_obstacle.as_ref().filter(|_| mode.is_abrupt);
        if let Some(reason) = self.replace_obstacle.as_ref().or(kill_obstacle) {
            return Err(unsupported(reason));
        }
        // Whether a selector matches any node is known only when the step runs.
        let count = select::nodes(status, selectors).map_or(0, |nodes| nodes.len());
        self.check_pods_down(if mode.is_rolling { 1 } else { count })
    }

    /// Checks that the StatefulSet recovers if this many pods are down at once.
    pub(super) fn check_pods_down(&self, count: usize) -> Result<(), LabError> {
        if self.is_ordered && count > 1 {
            return Err(unsupported(
                "with podManagementPolicy OrderedReady, several pods that are down at once may \
                 never return",
            ));
        }
        Ok(())
    }

    /// Translates a fault, or else the plan's link profile, to resources that the user may create.
    pub(super) fn translate(
        &self,
        plan: &Plan,
        status: &Status,
        seed: u64,
        request: Option<&FaultRequest>,
    ) -> Result<Translation, LabError> {
        let translation = chaos_mesh::translate(plan, &self.layout, status, seed, request)?;
        for experiment in &translation.experiments {
            let resource = format!("{}chaos.chaos-mesh.org", experiment.kind.to_lowercase());
            if !self.chaos_resources.contains(&resource) {
                return Err(unsupported(format!(
                    "Chaos Mesh is not installed, or you may not create and delete {resource}"
                )));
            }

            let is_read_only = self.container["securityContext"]["readOnlyRootFilesystem"] == true;
            if is_read_only && resource.starts_with("iochaos") {
                return Err(unsupported(
                    "Chaos Mesh cannot inject disk faults into a container with a read-only root; \
                     set securityContext.readOnlyRootFilesystem=false",
                ));
            }
        }
        Ok(translation)
    }

    /// Describes the target and what every run does to it.
    pub fn describe(&self) -> Vec<String> {
        let server = if self.is_apache {
            "Apache ZooKeeper"
        } else {
            "zkd"
        };
        let last = self.nodes().last();
        let image = text(&self.container["image"]);
        let pods = [self.nodes().next(), last].map(|node| node.map(|node| self.pod_name(node)));
        let [first, last] = pods.map(Option::unwrap_or_default);

        let tick_us = u64::try_from(self.layout.tick.as_micros()).unwrap_or(u64::MAX);
        let count = self.replicas;
        let tick = Unit::Time.render(tick_us);
        let tick = match self.is_tick_assumed {
            true => format!("{tick} (assumed; set it with --tick)"),
            false => tick,
        };

        vec![
            format!(
                "context      {} ({})",
                self.kubectl.context, self.api_server
            ),
            format!(
                "StatefulSet  {}: {server} ({image}), tickTime {tick}",
                self.name()
            ),
            format!("pods         {first} to {last} (n1 to n{count})"),
            format!(
                "workload     Job {} ({}), below a new znode /load-N",
                self.job_name(),
                self.job_image
            ),
            "faults       process faults delete pods, regardless of disruption budgets".to_owned(),
        ]
    }

    /// Describes what a run of the plan does, or why the plan is skipped.
    pub fn describe_plan(&self, plan: &Plan) -> Vec<String> {
        let label = format!("{}/{}", plan.stem, plan.seed);
        if let Err(reason) = self.check_support(plan) {
            return vec![format!("{label} will be skipped: {reason}")];
        }
        let (clients, rate) = (plan.clients, plan.rate);
        let mut lines = vec![format!("{label}: {clients} clients, {rate} operations/s")];
        lines.extend(self.size_note(plan).map(|note| format!("  note: {note}")));
        lines.extend(
            plan.lab
                .profile
                .iter()
                .map(|name| format!("  link profile {name}")),
        );
        let steps = plan.steps.iter().take(STEPS_SHOWN_MAX);
        lines.extend(steps.map(|step| format!("  {}", step.text())));
        if plan.steps.len() > STEPS_SHOWN_MAX {
            lines.push(format!(
                "  {} more steps",
                plan.steps.len() - STEPS_SHOWN_MAX
            ));
        }
        lines
    }
}

fn can_draw(choice: &AmountDistribution, amount: u64) -> bool {
    match choice {
        AmountDistribution::One(amounts) => amounts.contains(&amount),
        AmountDistribution::Between(low, high) => (*low..=*high).contains(&amount),
    }
}

fn check_triggers(step: &PlannedStep) -> Result<(), LabError> {
    let after = match &step.after {
        Some(StepTrigger::Event(kind, _)) => Some(kind),
        _ => None,
    };
    let when = match &step.when {
        Some(WhenCondition::Event { kind, .. }) => Some(kind),
        Some(WhenCondition::Wire(_)) => {
            return Err(unsupported("messages between pods cannot be observed"));
        }
        _ => None,
    };
    let mut kinds = after.into_iter().chain(when);
    match kinds.find(|kind| !OBSERVABLE_EVENTS.contains(&kind.as_str())) {
        Some(kind) => Err(unsupported(format!(
            "the event {kind} cannot be observed in a cluster"
        ))),
        None => Ok(()),
    }
}
