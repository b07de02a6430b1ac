//! Exports a plan as a Chaos Mesh Workflow for the pods of a StatefulSet.
//!
//! A Workflow has times and pods, but no roles, messages or events, so the start and end of every
//! fault are computed in advance. Invariant: every step that is omitted, or behaves differently
//! than in the lab, is reported in a remark.
//!
//! A run on a cluster uses the same translation for one fault at a time, with the current roles.

mod faults;
mod pods;
#[cfg(test)]
mod tests;

use serde::Serialize;
use serde_json::{Value, json};
use zkd_proto::prng::Prng;
use zklab_base::error::{Exit, LabError};
use zklab_ensemble::cluster::status::Status;
use zklab_ensemble::fault::LinkProfile;
use zklab_ensemble::fault::request::FaultRequest;

pub use self::pods::KubernetesTarget;
use crate::plan::{Plan, PlannedStep, StepTrigger};
use crate::spec::action::Action;

/// Number of ticks by which an unhealed fault outlasts the last step; the usual `syncLimit`.
const UNHEALED_FAULT_EXTRA_TICKS: u64 = 5;

/// Result of exporting a plan.
#[derive(Debug, Serialize)]
pub struct Export {
    /// The Workflow, or `None` if no step can be expressed.
    pub workflow: Option<Value>,
    /// The steps that are omitted or behave differently than in the lab.
    pub remarks: Vec<InexactStepNote>,
}

/// Note on a step that could not be exported exactly.
#[derive(Debug, PartialEq, Eq, Serialize)]
pub struct InexactStepNote {
    /// The step's id and action.
    pub step: String,
    /// True if the step was omitted; false if it was exported with a difference.
    pub left_out: bool,
    /// One-line explanation.
    pub why: String,
}

/// One Chaos Mesh experiment on one pod. Times are in microseconds on the plan's timeline.
pub(crate) struct Experiment {
    /// The resource's kind without the suffix `Chaos`.
    pub(crate) kind: &'static str,
    /// Fault category, which determines the `heal` steps that end the experiment.
    category: &'static str,
    /// Index of the pod's node.
    pub(crate) pod: usize,
    pub(crate) spec: Value,
    from: u64,
    until: Option<u64>,
}

/// The experiments for one fault, and how they differ from the fault in a lab.
pub(crate) struct Translation {
    pub(crate) experiments: Vec<Experiment>,
    pub(crate) differences: Vec<String>,
}

struct WorkflowBuilder<'a> {
    plan: &'a Plan,
    cluster: &'a KubernetesTarget,
    /// The nodes' current roles, if the ensemble is being observed.
    status: Option<&'a Status>,
    prng: Prng,
    experiments: Vec<Experiment>,
    /// Start time of the current step. The next two fields hold its end time and how it differs
    /// from the lab.
    step_start_us: u64,
    step_end_us: Option<u64>,
    step_differences_from_lab: Vec<String>,
}

/// Converts as much of the plan to a Workflow as Chaos Mesh can express.
#[must_use]
pub fn export(plan: &Plan, cluster: &KubernetesTarget) -> Export {
    let mut builder = WorkflowBuilder::new(plan, cluster, None, plan.seed.0);
    let mut remarks = Vec::new();
    if let Some(name) = &plan.lab.profile {
        let profile = LinkProfile::open(name).map_err(|failure| failure.cause);
        let done = profile.and_then(|profile| builder.add_profile(&profile));
        remarks.extend(builder.take_remark(format!("lab (profile {name})"), done));
    }
    let timed = plan.steps.iter().map(|step| (start_time(plan, step), step));
    let mut steps: Vec<_> = timed.collect();
    steps.sort_by_key(|(begin, _)| *begin);
    for (begin, step) in steps {
        let done = begin
            .map_err(str::to_owned)
            .and_then(|now| builder.add_step(now, step));
        remarks.extend(builder.take_remark(format!("{} ({})", step.id, step.text()), done));
    }
    let workflow = (!builder.experiments.is_empty()).then(|| builder.workflow());
    Export { workflow, remarks }
}

/// Translates one fault, or the plan's link profile if `request` is `None`, for an ensemble with
/// this status. Fails with [`Exit::Missed`], because a selector that matches no node may do so
/// later.
pub(crate) fn translate(
    plan: &Plan,
    cluster: &KubernetesTarget,
    status: &Status,
    seed: u64,
    request: Option<&FaultRequest>,
) -> Result<Translation, LabError> {
    let mut builder = WorkflowBuilder::new(plan, cluster, Some(status), seed);
    let added = match (request, &plan.lab.profile) {
        (Some(request), _) => builder.add_fault(request),
        (None, Some(name)) => builder.add_profile(&LinkProfile::open(name)?),
        (None, None) => Ok(()),
    };
    added.map_err(|reason| LabError::new(Exit::Missed, reason))?;
    Ok(Translation {
        experiments: builder.experiments,
        differences: builder.step_differences_from_lab,
    })
}

/// Returns the start time of a step, or an error if it depends on an event or a state.
fn start_time<'p>(plan: &'p Plan, mut step: &'p PlannedStep) -> Result<u64, &'static str> {
    let (mut at, mut delay) = (0, 0_u64);
    for _ in &plan.steps {
        at = at.max(delay.saturating_add(step.at_us.unwrap_or(0)));
        match (&step.when, &step.after) {
            (None, None) => return Ok(at),
            (None, Some(StepTrigger::Step(id, pause))) => {
                delay = delay.saturating_add(*pause);
                step = plan
                    .steps
                    .iter()
                    .find(|step| step.id == *id)
                    .unwrap_or(step);
            }
            _ => break,
        }
    }
    Err("it waits for a server event or state, which a Workflow cannot observe")
}

impl<'a> WorkflowBuilder<'a> {
    fn new(
        plan: &'a Plan,
        cluster: &'a KubernetesTarget,
        status: Option<&'a Status>,
        seed: u64,
    ) -> Self {
        Self {
            plan,
            cluster,
            status,
            prng: Prng::new(!seed),
            experiments: Vec::new(),
            step_start_us: 0,
            step_end_us: None,
            step_differences_from_lab: Vec::new(),
        }
    }

    fn add_step(&mut self, now: u64, step: &PlannedStep) -> Result<(), String> {
        if step.has_labels() {
            return Err("a label needs a local lab; use a name or a role".to_owned());
        }
        let parsed = match &step.action {
            Action::Fault(parsed) => parsed,
            Action::Wait(_) => return Ok(()),
            Action::HealStep(_) => return Err(faults::NO_FAULT_IDS.to_owned()),
            _ => return Err("local commands cannot run in the cluster".to_owned()),
        };

        parsed.request.check_portable()?;
        self.step_start_us = now;
        self.step_end_us = (parsed.lasts_us > 0).then(|| now.saturating_add(parsed.lasts_us));
        self.add_fault(&parsed.request)
    }

    fn note_difference(&mut self, difference: &str) {
        if !self
            .step_differences_from_lab
            .iter()
            .any(|known| known == difference)
        {
            self.step_differences_from_lab.push(difference.to_owned());
        }
    }

    fn take_remark(&mut self, step: String, result: Result<(), String>) -> Option<InexactStepNote> {
        let differences = std::mem::take(&mut self.step_differences_from_lab).join("; ");
        let left_out = result.is_err();
        let why = result.err().unwrap_or(differences);
        (!why.is_empty()).then_some(InexactStepNote {
            step,
            left_out,
            why,
        })
    }

    fn add(
        &mut self,
        (kind, category): (&'static str, &'static str),
        pods: &[usize],
        spec: &Value,
    ) {
        for &place in pods {
            let mut spec = spec.clone();
            spec["mode"] = "all".into();
            spec["selector"] = self.cluster.selector(&[place]);
            let (from, until) = (self.step_start_us, self.step_end_us);
            self.experiments.push(Experiment {
                kind,
                category,
                pod: place,
                spec,
                from,
                until,
            });
        }
    }

    fn end_matching(&mut self, is_selected: impl Fn(&Experiment) -> bool) {
        for chaos in self
            .experiments
            .iter_mut()
            .filter(|chaos| is_selected(chaos))
        {
            chaos.until = Some(self.step_start_us.min(chaos.until.unwrap_or(u64::MAX)));
        }
    }

    /// Formats a lab duration, scaled so that it lasts the same number of ticks in the cluster.
    fn scaled_duration(&self, us: u64) -> String {
        let ms = u128::from(us) * self.cluster.tick.as_millis() / u128::from(self.plan.lab.tick_us);
        format!("{}ms", ms.max(1))
    }

    fn workflow(&self) -> Value {
        let times = self
            .experiments
            .iter()
            .map(|chaos| chaos.until.unwrap_or(chaos.from));
        let last = times.fold(self.plan.duration_us, u64::max);
        let end = last.saturating_add(UNHEALED_FAULT_EXTRA_TICKS * self.plan.lab.tick_us);

        let mut templates = Vec::new();
        let mut lines = Vec::new();
        for (number, chaos) in (1..).zip(&self.experiments) {
            let [line, wait, fault] =
                ["line", "wait", chaos.category].map(|word| format!("{word}-{number}"));
            let lasts = self.scaled_duration(chaos.until.unwrap_or(end).saturating_sub(chaos.from));
            let kind = format!("{}Chaos", chaos.kind);
            let key = format!("{}Chaos", chaos.kind.to_lowercase());
            templates.extend([
                json!({"name": line, "templateType": "Serial", "children": [wait, fault]}),
                json!({"name": wait, "templateType": "Suspend", "deadline": self.scaled_duration(chaos.from)}),
                json!({"name": fault, "templateType": kind, "deadline": lasts, key: chaos.spec}),
            ]);
            lines.push(line);
        }
        templates.insert(
            0,
            json!({"name": "all", "templateType": "Parallel", "children": lines}),
        );

        let stem = self
            .plan
            .stem
            .to_lowercase()
            .replace(|c: char| !c.is_ascii_alphanumeric(), "-");
        json!({
            "apiVersion": "chaos-mesh.org/v1alpha1",
            "kind": "Workflow",
            "metadata": {
                "name": format!("zklab-{stem:.32}-{}", self.plan.seed),
                "namespace": self.cluster.namespace,
            },
            "spec": {"entry": "all", "templates": templates},
        })
    }
}
