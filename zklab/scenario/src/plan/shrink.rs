//! Minimizes a failing plan: first its steps, then its nodes, then its workload.
//!
//! Failures of real processes are not deterministic, so the caller decides how often to try each
//! candidate and what counts as the same failure.

use zklab_ensemble::load::ClientKind;

use super::{Plan, PlannedStep, StepTrigger};
use crate::spec::FinalHeal;
use crate::spec::action::Action;

/// Result of shrinking a plan.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ShrinkResult {
    /// The smallest plan that still failed.
    pub plan: Plan,
    /// Number of candidate plans that were tried.
    pub tried: u32,
}

/// Shrinks `plan` for as long as `fails` returns `Some(true)` for a smaller candidate. `fails`
/// returns `None` when the time budget is used up.
pub fn shrink(plan: &Plan, mut fails: impl FnMut(&Plan) -> Option<bool>) -> ShrinkResult {
    let mut shrunk = ShrinkResult {
        plan: plan.clone(),
        tried: 0,
    };
    // Returns `Some(true)` if the candidate was adopted, and `None` to stop shrinking.
    let mut attempt = |shrunk: &mut ShrinkResult, smaller: Plan| -> Option<bool> {
        if smaller == shrunk.plan || smaller.check_targets().is_err() {
            return Some(false);
        }
        shrunk.tried += 1;
        let failed = fails(&smaller)?;
        if failed {
            shrunk.plan = smaller;
        }
        Some(failed)
    };
    // Stopping early keeps the smallest plan found so far.
    let _ = shrink_groups(&mut shrunk, &mut attempt)
        .and_then(|()| shrink_steps(&mut shrunk, &mut attempt))
        .and_then(|()| shrink_nodes(&mut shrunk, &mut attempt))
        .and_then(|()| shrink_load(&mut shrunk, &mut attempt));
    shrunk
}

type TryCandidateFn<'a> = dyn FnMut(&mut ShrinkResult, Plan) -> Option<bool> + 'a;

/// Removes whole groups of consecutive steps whose ids start alike, such as `first-1` to `first-9`.
fn shrink_groups(shrunk: &mut ShrinkResult, attempt: &mut TryCandidateFn<'_>) -> Option<()> {
    let group = |step: &PlannedStep| Some(step.id.split_once('-')?.0.to_owned());
    let mut at = 0;
    while let Some(first) = shrunk.plan.steps.get(at).map(group) {
        let rest = shrunk.plan.steps[at..].iter();
        let size = rest.take_while(|step| group(step) == first).count();
        if first.is_none() || !attempt(shrunk, without_steps(&shrunk.plan, at..at + size))? {
            at += size;
        }
    }
    Some(())
}

/// Removes steps in chunks of decreasing size, from half of them down to one (delta debugging).
fn shrink_steps(shrunk: &mut ShrinkResult, attempt: &mut TryCandidateFn<'_>) -> Option<()> {
    let mut size = shrunk.plan.steps.len().div_ceil(2);
    while size > 0 && !shrunk.plan.steps.is_empty() {
        let mut at = 0;
        let mut removed_any = false;
        while at < shrunk.plan.steps.len() {
            let range = at..(at + size).min(shrunk.plan.steps.len());
            let smaller = without_steps(&shrunk.plan, range);
            if attempt(shrunk, smaller)? {
                removed_any = true;
            } else {
                at += size;
            }
        }
        if size == 1 && !removed_any {
            break;
        }
        size = if size == 1 { 1 } else { size / 2 };
    }
    Some(())
}

/// Returns the plan without these steps. A step that waited for a removed one inherits its trigger
/// and delay, and a step that healed one only waits.
fn without_steps(plan: &Plan, range: std::ops::Range<usize>) -> Plan {
    let mut smaller = plan.clone();
    let removed: Vec<PlannedStep> = smaller.steps.drain(range).collect();
    for step in &mut smaller.steps {
        if let Action::HealStep(id) = &step.action
            && removed.iter().any(|other| other.id == *id)
        {
            step.clear_action();
        }

        while let Some(StepTrigger::Step(id, later)) = step.after.clone() {
            let Some(missing) = removed.iter().find(|other| other.id == id) else {
                break;
            };
            step.after = match &missing.after {
                Some(StepTrigger::Step(id, more)) => {
                    Some(StepTrigger::Step(id.clone(), later + more))
                }
                Some(StepTrigger::Event(kind, more)) => {
                    Some(StepTrigger::Event(kind.clone(), later + more))
                }
                None => {
                    let at = missing.at_us.unwrap_or(0) + later;
                    step.at_us = Some(step.at_us.unwrap_or(0).max(at));
                    None
                }
            };
        }
    }
    smaller
}

/// Tries the plan without observers and with fewer voters.
fn shrink_nodes(shrunk: &mut ShrinkResult, attempt: &mut TryCandidateFn<'_>) -> Option<()> {
    if shrunk.plan.lab.observers > 0 {
        let mut smaller = shrunk.plan.clone();
        smaller.lab.observers = 0;
        drop_versions_of_removed_nodes(&mut smaller);
        attempt(shrunk, smaller)?;
    }
    for count in [1, 3, 5, 7, 9] {
        if count >= shrunk.plan.lab.nodes {
            break;
        }
        let mut smaller = shrunk.plan.clone();
        smaller.lab.nodes = count;
        drop_versions_of_removed_nodes(&mut smaller);
        if let FinalHeal::Core(_) = smaller.heal {
            let core = 1..=count / 2 + 1;
            smaller.heal = FinalHeal::Core(core.map(|number| format!("n{number}")).collect());
        }
        if attempt(shrunk, smaller)? {
            break;
        }
    }
    Some(())
}

fn drop_versions_of_removed_nodes(plan: &mut Plan) {
    let total = plan.total_nodes();
    plan.lab
        .setup
        .version_of
        .retain(|(node, _)| node.0 <= total);
}

/// Halves the duration, the number of clients and the rate for as long as the plan still fails.
fn shrink_load(shrunk: &mut ShrinkResult, attempt: &mut TryCandidateFn<'_>) -> Option<()> {
    // A history from one client implementation is easier to analyze than one from two.
    let foreign = shrunk.plan.via.third_party_count(shrunk.plan.clients);
    if (1..shrunk.plan.clients).contains(&foreign) {
        for via in [ClientKind::Own, ClientKind::Crate] {
            let mut simpler = shrunk.plan.clone();
            simpler.via = via;
            if attempt(shrunk, simpler)? {
                break;
            }
        }
    }

    let halves: [fn(&mut Plan); 3] = [
        |plan| plan.duration_us /= 2,
        |plan| plan.clients = (plan.clients / 2).max(1),
        |plan| plan.rate = (plan.rate / 2).max(10),
    ];
    for halve in halves {
        loop {
            let mut smaller = shrunk.plan.clone();
            halve(&mut smaller);
            // Stop when halving no longer changes the plan or the failure disappears.
            if smaller == shrunk.plan || !attempt(shrunk, smaller)? {
                break;
            }
            if shrunk.plan.duration_us < 10_000 {
                shrunk.plan.duration_us = 0;
            }
        }
    }
    Some(())
}

#[cfg(test)]
mod tests {
    use zklab_ensemble::supervisor::protocol::HexSeed;

    use super::*;
    use crate::Scenario;

    fn plan() -> Plan {
        let text = r#"
name = "x"
duration = "3s"
lab = { nodes = 7, observers = 2 }
load = { clients = 16, rate = 4000 }
final = { heal = "core n3,n4,n6,n7" }
step = [
  { id = "a", at = "100ms", do = "kill leader" },
  { id = "b", after = "a+200ms", do = "start all" },
  { id = "c", after = "b+300ms", do = "isolate n3", for = "100ms" },
  { id = "d", at = "700ms", do = "pause n1", for = "100ms" },
  { id = "e", after = "c", do = "kill n2" },
  { id = "f", do = "heal" },
]
"#;
        Plan::from_scenario(&Scenario::parse("x.toml", text).unwrap(), HexSeed(1)).unwrap()
    }

    #[test]
    fn keeps_only_steps_needed_to_fail() {
        let has = |plan: &Plan, id: &str| plan.steps.iter().any(|step| step.id == id);
        let found = shrink(&plan(), |plan| Some(has(plan, "c") && has(plan, "e")));
        let ids: Vec<&str> = found.plan.steps.iter().map(|s| s.id.as_str()).collect();
        assert_eq!(ids, ["c", "e"]);
        // Step c keeps its original start time, and requires n3 to exist.
        assert_eq!(found.plan.steps[0].at_us, Some(600_000));
        assert_eq!(
            found.plan.steps[1].after,
            Some(StepTrigger::Step("c".to_owned(), 0))
        );
        assert_eq!((found.plan.lab.nodes, found.plan.lab.observers), (3, 0));
        assert_eq!((found.plan.clients, found.plan.rate), (1, 10));
        assert_eq!(found.plan.duration_us, 0);
        // The shrunk plan is a valid scenario.
        Scenario::parse("shrunk.toml", &found.plan.to_toml()).unwrap();
    }

    #[test]
    fn plan_is_unchanged_when_time_runs_out() {
        let mut left = 3;
        let found = shrink(&plan(), |_| {
            left -= 1;
            (left > 0).then_some(false)
        });
        assert_eq!(found.plan, plan());
        assert_eq!(found.tried, 3);
    }
}
