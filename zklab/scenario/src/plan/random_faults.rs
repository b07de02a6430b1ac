//! Draws a plan's random faults from the seed: their kinds, targets, start times and durations.

use zkd_proto::prng::Prng;
use zklab_base::error::LabError;
use zklab_ensemble::cluster::select::expand_numbers;
use zklab_ensemble::fault::amount::Unit;
use zklab_ensemble::fault::step::StepOptions;

use super::{Plan, PlannedStep};
use crate::spec::action::{WrittenAction, action_with_target};
use crate::spec::{RandomFaultSpec, Scenario};

/// Time in microseconds for which a killed or paused node still counts as down after its fault
/// ends, while it recovers.
const ASSUMED_RECOVERY_US: u64 = 100_000;

/// Draws the random faults of a plan, in order of their start times.
pub(crate) fn draw(
    scenario: &Scenario,
    plan: &Plan,
    prng: &mut Prng,
) -> Result<Vec<PlannedStep>, LabError> {
    let mut steps = Vec::new();
    let minority = usize::from(plan.lab.nodes.saturating_sub(1) / 2);
    // The end time of each process fault.
    let mut down: Vec<u64> = Vec::new();
    let mut at = scenario.pace.draw_time(prng);

    while at < plan.duration_us {
        let model = pick_weighted_fault(&scenario.faults, prng);
        let hold = model.hold.draw_time(prng);
        let target = draw_target(model, plan, prng);
        let style = if model.style.is_empty() {
            None
        } else {
            Some(prng.pick(&model.style).clone())
        };
        let text = match model.kind.as_str() {
            "link" => draw_link_action(model, &target, prng).into(),
            _ => action_with_target(&model.kind, prng.pick::<String>(&model.do_), &target),
        };

        let is_process = model.kind == "process";
        down.retain(|until| *until > at);
        // A skipped fault still draws all its values, so that skipping does not change later
        // faults.
        let is_allowed = !is_process || !model.keeps_quorum || down.len() < minority;
        if is_allowed {
            if is_process {
                down.push(at + hold + ASSUMED_RECOVERY_US);
            }

            let id = format!("x{}", steps.len() + 1);
            let options = options_with_duration(&text, style, hold);
            steps.push(PlannedStep {
                at_us: Some(at),
                optional: true,
                ..PlannedStep::parse(id, text, options)?
            });
        }

        at += scenario.pace.draw_time(prng).max(1);
    }
    Ok(steps)
}

/// Returns the options with which a fault ends after `hold_us`. An action such as a bit flip accepts
/// no duration.
fn options_with_duration(
    action: &WrittenAction,
    style: Option<String>,
    hold_us: u64,
) -> StepOptions {
    let untimed = StepOptions {
        style,
        ..StepOptions::default()
    };
    if action.is_kill() {
        return StepOptions {
            restart_after_us: Some(hold_us),
            ..untimed
        };
    }

    let timed = StepOptions {
        for_us: Some(hold_us),
        ..untimed.clone()
    };
    if action.parse(&timed, u8::MAX).is_ok() {
        timed
    } else {
        untimed
    }
}

/// Returns true if the step was drawn from a `[[fault]]` table.
pub(crate) fn is_random(step: &PlannedStep) -> bool {
    let number = step.id.strip_prefix('x');
    step.optional && number.is_some_and(|number| number.parse::<u64>().is_ok())
}

/// Draws a kind of fault, with a probability proportional to its weight.
fn pick_weighted_fault<'a>(faults: &'a [RandomFaultSpec], prng: &mut Prng) -> &'a RandomFaultSpec {
    let sum: u64 = faults.iter().map(|fault| fault.weight).sum();
    let mut remaining = prng.below(sum.max(1));
    for fault in faults {
        if remaining < fault.weight {
            return fault;
        }
        remaining -= fault.weight;
    }
    &faults[0]
}

/// Draws a fault's target from the scenario's `on` list, or else a node or link that suits its
/// kind.
fn draw_target(model: &RandomFaultSpec, plan: &Plan, prng: &mut Prng) -> String {
    if !model.on.is_empty() {
        return expand_numbers(prng.pick(&model.on).as_str());
    }
    let node = |prng: &mut Prng| format!("n{}", prng.between(1, u64::from(plan.total_nodes())));
    let voter = format!("n{}", prng.between(1, u64::from(plan.lab.nodes)));
    match (model.kind.as_str(), prng.below(3)) {
        ("link", 0) => "all".to_owned(),
        ("link", 1) => node(prng),
        ("link", _) => {
            let (a, b) = two_nodes(plan.total_nodes(), prng);
            format!("n{a}:n{b}")
        }
        ("partition", 0) => {
            let (a, b) = two_nodes(plan.total_nodes(), prng);
            format!("n{a}>n{b}")
        }
        ("process", 0) => "leader".to_owned(),
        _ => voter,
    }
}

/// Draws two different node ids, or the same one twice if there is only one node.
fn two_nodes(count: u8, prng: &mut Prng) -> (u64, u64) {
    let count = u64::from(count);
    let a = prng.between(1, count);
    let step = if count > 1 {
        prng.between(1, count - 1)
    } else {
        0
    };
    (a, (a - 1 + step) % count + 1)
}

/// Draws a link action such as `link n1:n2 delay 13ms loss 2%`.
fn draw_link_action(model: &RandomFaultSpec, target: &str, prng: &mut Prng) -> String {
    let mut text = format!("link {target}");
    for (key, unit, choice) in &model.settings {
        let amount = match unit {
            Unit::Time => choice.draw_time(prng),
            // Round probabilities down to 0.01 %.
            _ => choice.draw(prng) / 100 * 100,
        };
        text.push_str(&format!(" {key} {}", unit.render(amount)));
    }
    text
}
