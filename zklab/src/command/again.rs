//! The `replay` and `shrink` commands, which build on `run`.

use std::cell::Cell;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use serde_json::json;

use super::Context;
use super::run::{RunOptions, assign_run_dirs, exit_status, network_for_plan, run_cases};
use crate::cli::run::KeepPolicy;
use crate::cli::{ReplayArgs, ShrinkArgs};
use crate::error::{ErrorContext as _, Exit, LabError};
use crate::fault::registry::StepOptions;
use crate::net::NetKind;
use crate::report::terminal::cases as report;
use crate::report::terminal::progress::Progress;
use crate::scenario::artifacts::record::ScheduleLine;
use crate::scenario::plan::PlannedStep;
use crate::scenario::plan::shrink as smaller;
use crate::scenario::{Case, Plan, RunDir, RunRecord, Scenario, ServerSelection, Verdict};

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
    ServerSelection::find(Some(wanted.unwrap_or(&record.server_word)))
}

pub(super) fn replay(context: &Context, args: &ReplayArgs) -> Result<Exit, LabError> {
    let (record, mut plan) = read_run(&args.run)?;
    if args.as_it_happened {
        plan.steps = recorded_steps(&args.run)?;
    }
    let servers = servers_for_rerun(&record, args.server.as_deref())?;
    let one = case(plan, servers, args.net)?;
    let mut cases = Vec::new();
    for _ in 0..args.tries {
        cases.push(one.clone());
    }
    for (number, case) in cases.iter_mut().enumerate() {
        let mut single = [case.clone()];
        assign_run_dirs(&mut single, &args.runs, true, false)?;
        let [placed] = single;
        *case = placed;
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

pub(super) fn shrink(context: &Context, args: &ShrinkArgs) -> Result<Exit, LabError> {
    let (record, plan) = read_run(&args.run)?;
    if matches!(record.verdict, Verdict::Pass | Verdict::Inconclusive) {
        return Err(LabError::usage(format!(
            "{} did not fail ({}), so there is nothing to minimize",
            args.run.display(),
            record.verdict
        )));
    }
    let servers = servers_for_rerun(&record, args.server.as_deref())?;
    let begun = Instant::now();
    let progress = Progress::start(&context.out, "reproducing the failure");
    let mut number = 0_u32;
    let mut last_ops = record.load.ops;
    let conclusive = Cell::new(0_u32);
    let mut fails_in = |plan: &Plan, tries: u32| -> Option<u32> {
        let mut failed = 0;
        for _ in 0..tries {
            if begun.elapsed() > args.budget {
                return None;
            }
            number += 1;
            let folder = args.run.join(format!("shrink-{number}"));
            let again = rerun(plan, &servers, &folder);
            let is_conclusive = again.as_ref().is_some_and(|now| {
                !matches!(now.verdict, Verdict::Inconclusive | Verdict::Environment)
            });
            conclusive.set(conclusive.get() + u32::from(is_conclusive));
            if let Some(now) =
                again.filter(|now| now.verdict == record.verdict && now.rule == record.rule)
            {
                last_ops = now.load.ops;
                failed += 1;
                if tries == args.tries {
                    return Some(failed);
                }
            }
        }
        Some(failed)
    };
    if fails_in(&plan, args.tries).unwrap_or(0) == 0 {
        drop(progress);
        let cause = if conclusive.get() == 0 {
            format!(
                "all {} attempts were inconclusive: the host is too busy or lacks a required \
                 feature",
                args.tries
            )
        } else {
            format!("the failure did not recur in {} attempts", args.tries)
        };
        return Err(LabError::new(Exit::Inconclusive, cause)
            .hint("raise --tries; `zklab replay` shows how often the case fails"));
    }
    let found = smaller::shrink(&plan, |plan| {
        progress.set_message(&format!("{} steps, {} nodes", plan.steps.len(), plan.nodes));
        fails_in(plan, args.tries).map(|failed| failed > 0)
    });
    let confirmations = fails_in(&found.plan, 5);
    drop(progress);
    let ops = (record.load.ops, last_ops);
    let line = write_shrunk(context, &args.run, (&plan, &found), ops, confirmations)?;
    let took = Duration::from_secs(begun.elapsed().as_secs());
    context.out.line(&format!("{line}   ({took:?})"));
    Ok(Exit::Ok)
}

/// Saves the minimized plan in the run directory. Returns a summary line with its size and path.
fn write_shrunk(
    context: &Context,
    run: &Path,
    (plan, found): (&Plan, &smaller::ShrinkResult),
    ops: (u64, u64),
    confirmations: Option<u32>,
) -> Result<String, LabError> {
    let small = &found.plan;
    let refails = confirmations.map_or_else(
        || "no time left to confirm the result".to_owned(),
        |n| format!("failed in {n} of 5 reruns"),
    );
    let line = format!(
        "{} steps → {}, {} ops → {}, {} nodes → {}; {refails}",
        plan.steps.len(),
        small.steps.len(),
        ops.0,
        ops.1,
        plan.nodes,
        small.nodes,
    );
    let folder = RunDir::open(run)?;
    folder.write("shrunk.toml", &format!("# {line}\n{}", small.to_toml()))?;
    let file = folder.file("shrunk.toml").display().to_string();
    context.out.json(&json!({
        "v": 1, "cmd": "shrink", "steps": [plan.steps.len(), small.steps.len()],
        "nodes": [plan.nodes, small.nodes], "ops": [ops.0, ops.1],
        "refails": confirmations, "tried": found.tried, "file": file,
    }));
    Ok(format!("{line} → {file}"))
}

/// Runs a plan once and deletes its run directory. Returns `None` if the plan could not be run.
fn rerun(plan: &Plan, servers: &ServerSelection, dir: &Path) -> Option<RunRecord> {
    let mut case = case(plan.clone(), servers.clone(), NetKind::Auto).ok()?;
    case.folder = dir.to_owned();
    let record = crate::scenario::run(&case).ok();
    if let Ok(folder) = RunDir::open(dir) {
        folder.remove();
    }
    record
}
