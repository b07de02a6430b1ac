//! The `replay` and `shrink` commands, which build on `run`.

mod failure;
mod saved_run;
mod shrink;

use std::collections::HashMap;
use std::path::{Path, PathBuf};

use zklab_base::error::{ErrorContext as _, Exit, LabError};
use zklab_ensemble::fault::step::StepOptions;
use zklab_net::links::NetKind;
use zklab_scenario::artifacts::record::ScheduleLine;
use zklab_scenario::artifacts::summary::Summary;
use zklab_scenario::plan::{PlannedStep, StepTrigger};
use zklab_scenario::spec::action::Action;
use zklab_scenario::{Case, CaseProgress, Place, Plan, RunDir, ServerSelection};

use self::failure::FailureIdentity;
use self::saved_run::SavedRun;
pub(crate) use self::shrink::shrink;
use super::args::KeepPolicy;
use super::args::chaos::ReplayArgs;
use super::queue::CaseQueue;
use super::{
    FindLog, ResultLog, RunOptions, assign_run_dir, exit_status, network_for_plan, output,
    run_queue,
};
use crate::context::Context;
use crate::output::Printer;

/// A longer host stall can excuse a missed expectation.
pub(crate) const STALL_LIMIT_US: u64 = 100_000;

pub(super) fn run_options(keep: KeepPolicy) -> RunOptions {
    RunOptions {
        jobs: 1,
        keep,
        fail_fast: false,
        retries: 0,
        inconclusive_as: None,
        html: None,
        deadline_us: None,
        cluster: None,
        round: None,
        finds: FindLog::default(),
    }
}

pub(crate) fn case(plan: Plan, servers: ServerSelection, net: NetKind) -> Result<Case, LabError> {
    Ok(Case {
        place: Place::New,
        lab_options: None,
        progress: CaseProgress::default(),
        net: network_for_plan(net, &plan)?,
        plan,
        servers,
        folder: PathBuf::new(),
        stall_limit_us: STALL_LIMIT_US,
    })
}

pub(crate) fn replay(context: &Context, args: &ReplayArgs) -> Result<Exit, LabError> {
    let saved = SavedRun::read(&args.run, &args.lab)?;
    let servers = saved.prepare(context, args.tries > 1)?;
    let mut plan = saved.plan.clone();
    if args.as_it_happened {
        plan.steps = recorded_steps(&context.out, &args.run, &plan)?;
    }

    let attempt = case(plan, servers, saved.net)?;
    let mut cases = Vec::new();
    let mut dirs = Vec::new();
    for _ in 0..args.tries {
        let mut case = attempt.clone();
        dirs.push(assign_run_dir(&mut case, &args.runs)?);
        cases.push(case);
    }

    let options = run_options(KeepPolicy::All);
    let mut log = ResultLog::new(&options);
    run_queue(
        context,
        CaseQueue::of(&cases, None),
        &options,
        &mut log,
        |_| (),
    )?;
    log.finish()?;
    let summary = &log.summary;

    if let Some(attempt) = summary.cases.first() {
        saved.warn_about_other_servers(context, attempt);
    }
    output::summary(&context.out, summary, options.jobs);

    let original = FailureIdentity::of(&saved.record, &args.run);
    compare_attempts(context, &original, summary)?;
    Ok(exit_status(summary, &options))
}

/// Prints how many attempts have ended like the original, and each failure that differs from its.
fn compare_attempts(
    context: &Context,
    original: &FailureIdentity,
    summary: &Summary,
) -> Result<(), LabError> {
    let out = &context.out;
    let mut same = 0;
    for (index, case) in summary.cases.iter().enumerate() {
        // The summary omits the checks.
        let dir = Path::new(&case.folder);
        let attempt = FailureIdentity::of(&RunDir::open(dir)?.record()?, dir);

        if original.is_repeated_by(&attempt) {
            same += 1;
        } else if original.has_same_place(&attempt) {
            same += 1;
            out.line(&format!(
                "attempt {} fails at the same place, with another message:",
                index + 1
            ));
            out.line(&original.describe_difference(&attempt));
        } else if original.is_failure() && attempt.is_failure() {
            out.line(&format!("attempt {} has a different failure:", index + 1));
            out.line(&original.describe_difference(&attempt));
        }
    }

    out.line(&format!(
        "same verdict as the original run ({}) in {same} of {} attempts",
        original.headline(),
        summary.cases.len(),
    ));
    Ok(())
}

/// Returns the steps that a run actually executed, at their recorded times.
fn recorded_steps(out: &Printer, dir: &Path, plan: &Plan) -> Result<Vec<PlannedStep>, LabError> {
    let file = dir.join("schedule.ndjson");
    let cannot = || format!("cannot read {}", file.display());
    let text = std::fs::read_to_string(&file).doing(cannot)?;
    let lines = text
        .lines()
        .map(|line| serde_json::from_str::<ScheduleLine>(line).doing(cannot))
        .collect::<Result<Vec<_>, _>>()?;
    let done = lines.iter().filter(|line| line.ok && line.step != "final");
    let first = done.clone().map(|line| line.t_us).min().unwrap_or(0);

    let mut steps = Vec::new();
    let mut new_ids = HashMap::new();
    for (index, line) in done.enumerate() {
        let id = format!("{}@{}", line.step, index + 1);
        new_ids.insert(&line.step, id.clone());

        let planned = plan.steps.iter().find(|step| step.id == line.step);
        // Steps that ran close together can change places, and their faults then have other ids.
        let healed = planned.and_then(|step| match &step.action {
            Action::HealStep(other) => new_ids.get(other),
            _ => None,
        });
        let written = match (healed, planned) {
            (Some(other), _) => format!("heal step {other}").into(),
            (None, Some(step)) => step.written.complete_recorded(&line.resolved),
            (None, None) => line.resolved.clone(),
        };
        let options = StepOptions {
            apps: plan.lab.setup.app_names(),
            ..StepOptions::default()
        };

        match PlannedStep::parse(id, written, options) {
            Ok(step) => steps.push(PlannedStep {
                // Give the clients 200 ms before the first step.
                at_us: Some(line.t_us - first + 200_000),
                after: healed.map(|other| StepTrigger::Step(other.clone(), 0)),
                optional: true,
                ..step
            }),
            Err(error) => out.warn(&format!("not replayed: {}", error.cause)),
        }
    }
    Ok(steps)
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use zklab_ensemble::supervisor::protocol::HexSeed;
    use zklab_scenario::Scenario;

    use super::*;

    #[test]
    fn recorded_heal_follows_the_step_that_it_heals() {
        let text = "step = [{ id = 'cut', do = 'isolate leader' }, { do = 'heal step cut' }]";
        let scenario = Scenario::parse("a.toml", text).unwrap();
        let plan = Plan::from_scenario(&scenario, HexSeed(1)).unwrap();

        let dir = tempfile::tempdir().unwrap();
        let lines = [("cut", "isolate n3"), ("s2", "heal f7")].map(|(step, action)| {
            json!({"t_us": 5, "step": step, "do": action, "resolved": action, "ok": true, "text": ""})
                .to_string()
        });
        std::fs::write(dir.path().join("schedule.ndjson"), lines.join("\n")).unwrap();

        let out = Printer::new(false, true, false, false, None);
        let steps = recorded_steps(&out, dir.path(), &plan).unwrap();
        assert_eq!(steps[1].action, Action::HealStep(steps[0].id.clone()));
        assert_eq!(
            steps[1].after,
            Some(StepTrigger::Step(steps[0].id.clone(), 0))
        );
    }
}
