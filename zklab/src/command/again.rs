//! The `replay` and `shrink` commands, which build on `run`.

mod shrink;

use std::path::{Path, PathBuf};

pub(super) use self::shrink::shrink;
use super::Context;
use super::run::{FindLog, RunOptions, assign_run_dir, exit_status, network_for_plan, run_cases};
use crate::cli::ReplayArgs;
use crate::cli::run::KeepPolicy;
use crate::error::{ErrorContext as _, Exit, LabError};
use crate::fault::registry::StepOptions;
use crate::net::NetKind;
use crate::report::terminal::cases as report;
use crate::scenario::artifacts::record::ScheduleLine;
use crate::scenario::plan::PlannedStep;
use crate::scenario::{Case, Plan, RunDir, RunRecord, Scenario, ServerSelection};

/// A longer host stall can excuse a missed expectation.
pub(super) const STALL_LIMIT_US: u64 = 100_000;

pub(super) fn run_options(keep: KeepPolicy) -> RunOptions {
    RunOptions {
        jobs: 1,
        keep,
        fail_fast: false,
        inconclusive_as: None,
        html: None,
        deadline_us: None,
        cluster: None,
        round: None,
        finds: FindLog::default(),
    }
}

pub(super) fn case(plan: Plan, servers: ServerSelection, net: NetKind) -> Result<Case, LabError> {
    Ok(Case {
        on: None,
        subject: None,
        net: network_for_plan(net, &plan)?,
        plan,
        servers,
        folder: PathBuf::new(),
        stall_limit_us: STALL_LIMIT_US,
    })
}

/// Reads the record and the plan of a finished run.
fn read_run(dir: &Path) -> Result<(RunRecord, Plan), LabError> {
    let folder = RunDir::open(dir)?;
    let record = folder.record()?;
    if record.programs.iter().any(|ran| ran.step.is_empty()) {
        let cause = format!(
            "{} is a run of `zklab test`, which cannot be repeated without its command",
            dir.display()
        );
        return Err(LabError::usage(cause).hint(record.repro));
    }
    let scenario = Scenario::open(&folder.file("scenario.toml"))?;
    let mut plan = Plan::from_scenario(&scenario, record.seed)?;
    let original = Path::new(&record.file);
    plan.file.clone_from(&record.file);
    if let Some(stem) = original.file_stem() {
        plan.stem = stem.to_string_lossy().into_owned();
    }
    Ok((record, plan))
}

fn servers_for_rerun(
    record: &RunRecord,
    wanted: Option<&str>,
) -> Result<ServerSelection, LabError> {
    let versions = record
        .version_of
        .clone()
        .into_iter()
        .filter(|_| wanted.is_none());
    ServerSelection::find(Some(wanted.unwrap_or(&record.server_word)))?.with_versions(versions)
}

pub(super) fn replay(context: &Context, args: &ReplayArgs) -> Result<Exit, LabError> {
    let (record, mut plan) = read_run(&args.run)?;
    if args.as_it_happened {
        plan.steps = recorded_steps(&args.run)?;
    }

    let servers = servers_for_rerun(&record, args.server.as_deref())?;
    let attempt = case(plan, servers, args.net)?;
    let mut cases = Vec::new();
    for _ in 0..args.tries {
        cases.push(attempt.clone());
    }
    for (number, case) in cases.iter_mut().enumerate() {
        assign_run_dir(case, &args.runs)?;
        if number > 0 {
            case.folder = case.folder.with_extension(format!("{}", number + 1));
        }
    }

    let options = run_options(KeepPolicy::All);
    let summary = run_cases(context, &cases, &options)?;

    let same = summary
        .cases
        .iter()
        .filter(|case| case.verdict == record.verdict && case.rule == record.rule)
        .count();
    report::summary(&context.out, &summary, options.jobs);
    context.out.line(&format!(
        "same verdict as the original run ({}{}) in {same} of {} attempts",
        record.verdict,
        record
            .rule
            .as_ref()
            .map_or_else(String::new, |rule| format!(", {rule}")),
        summary.cases.len(),
    ));
    Ok(exit_status(&summary, &options))
}

/// Returns the steps that a run actually executed, at their recorded times.
fn recorded_steps(dir: &Path) -> Result<Vec<PlannedStep>, LabError> {
    let file = dir.join("schedule.ndjson");
    let cannot = || format!("cannot read {}", file.display());
    let text = std::fs::read_to_string(&file).doing(cannot)?;
    let lines = text
        .lines()
        .map(|line| serde_json::from_str::<ScheduleLine>(line).doing(cannot))
        .collect::<Result<Vec<_>, _>>()?;
    let done = lines.iter().filter(|line| line.ok && line.step != "final");
    let first = done.clone().map(|line| line.t_us).min().unwrap_or(0);
    Ok(done
        .enumerate()
        .map(|(index, line)| PlannedStep {
            id: format!("{}@{}", line.step, index + 1),
            do_: line.resolved.clone(),
            options: StepOptions::default(),
            // Give the clients 200 ms before the first step.
            at_us: Some(line.t_us - first + 200_000),
            after: None,
            when: None,
            optional: true,
        })
        .collect())
}
