//! `zklab test`: runs the user's test command against a lab with faults, once or as a sweep.

mod repro;
mod setup;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use zklab_base::error::{Exit, LabError};
use zklab_ensemble::fault::amount::AmountDistribution;
use zklab_ensemble::node::secrets::HIDDEN;
use zklab_scenario::apptest::options::TestOptions;
use zklab_scenario::apptest::sweep::{CaseFilter, CaseTemplate, FailurePolicy, SweepConfig};
use zklab_scenario::runner::run_with;
use zklab_scenario::{
    Case, CaseProgress, Plan, RunDir, RunRecord, ServerSelection, UserCommand, Verdict, shell_join,
};

use super::run::{assign_run_dir, network_for_plan};
use super::{Context, target_lab};
use crate::cli::TestArgs;
use crate::cli::run::{FirstSeed, KeepPolicy};
use crate::report::terminal::sweep::{self as sweep_report, SweepDisplay};
use crate::report::terminal::test::{self as report, ApplicationSummary};
use crate::report::{Printer, run as page};

/// A longer host stall, in microseconds, makes a missed expectation inconclusive.
const STALL_LIMIT_US: u64 = 100_000;

pub(super) fn run(context: &Context, args: TestArgs) -> Result<Exit, LabError> {
    let (mut case, options) = prepare(context, &args)?;
    target_lab::prepare_disks(context, &case.plan)?;
    let had_runs = args.runs.exists();
    let home = assign_run_dir(&mut case, &args.runs)?;

    let command_line = shell_join(&Vec::from_iter(std::env::args_os()));
    if case
        .subject
        .as_ref()
        .is_some_and(|command| command.again.contains(HIDDEN))
    {
        RunDir::create(home.path())?.save_private_command(&command_line)?;
    }

    let out = &context.out.with_user_command(&args.command);
    let verdict = if args.is_per_request() {
        run_sweep(out, &args, case, options)
    } else {
        run_once(out, &args, &case, &options)
    };

    let should_keep = verdict
        .as_ref()
        .is_ok_and(|verdict| is_kept(&args, *verdict) || args.sweep.sweep);
    if !should_keep {
        RunDir::create(home.path())?.remove();
    }
    drop(home);
    if !had_runs {
        // This fails harmlessly if the directory has results.
        let _ = std::fs::remove_dir(&args.runs);
    }
    Ok(verdict?.exit())
}

fn is_kept(args: &TestArgs, verdict: Verdict) -> bool {
    (args.keep.unwrap_or(KeepPolicy::OnFail)).keeps(verdict == Verdict::Pass)
}

/// Builds the case that the arguments describe, without its run directory.
fn prepare(context: &Context, args: &TestArgs) -> Result<(Case, TestOptions), LabError> {
    let on = target_lab::select_existing_lab(context, &args.new_lab_options())?;
    let options = setup::options(context, args, on.as_ref())?;
    let mut scenario = setup::scenario(args, options.rotation.is_some())?;
    if let Some(existing) = &on {
        existing.adapt_scenario(&mut scenario);
    }

    let seed = match args.seed {
        FirstSeed::Given(seed) => seed,
        FirstSeed::Random => super::seed::draw()?,
    };
    let plan = Plan::from_scenario(&scenario, seed)?;
    // All rounds run on one lab, so fix its size to that of the first plan.
    scenario.lab.nodes = AmountDistribution::fixed(u64::from(plan.lab.nodes));
    scenario.lab.observers = AmountDistribution::fixed(u64::from(plan.lab.observers));

    let (net, servers) = match &on {
        Some(lab) => lab
            .check_support(&plan)
            .map(|()| (lab.net, lab.servers()))?,
        None => (
            network_for_plan(args.lab.net_or_auto(), &plan)?,
            ServerSelection::of(&plan.lab.setup)?,
        ),
    };

    let command = UserCommand {
        again: repro::with_seed(std::env::args_os().collect(), args.command.len(), seed),
        words: args.command.clone(),
        within: args.timeout,
        is_aside: context.out.json,
        scenario,
    };
    let case = Case {
        plan,
        servers,
        net,
        folder: PathBuf::new(),
        stall_limit_us: STALL_LIMIT_US,
        on,
        subject: Some(command),
        lab_options: None,
        progress: CaseProgress::default(),
    };

    if args.is_per_request() {
        case.plan.lab.check_several_labs(false)?;
    }
    if case.on.is_none() {
        for warning in case.validate_lab()? {
            context.out.warn(&warning);
        }
    }
    Ok((case, options))
}

/// Runs the command once, with faults for as long as it runs.
fn run_once(
    out: &Printer,
    args: &TestArgs,
    case: &Case,
    options: &TestOptions,
) -> Result<Verdict, LabError> {
    report::print_start(out, case, options);
    let record = run_with(case, Some(options));
    target_lab::delete_workload_znodes(case);
    let mut record = record?;
    let mut summary = ApplicationSummary::read(&case.folder, !args.calm);
    summary.is_service = args.service.has_checks();
    summary.add_takeovers(&record);
    if args.strict {
        apply_strict(&mut record, &summary);
        RunDir::create(&case.folder)?.write_json("run.json", &record)?;
    }
    let is_kept = is_kept(args, record.verdict);
    // A failure to write the report must not lose the verdict.
    let _ = is_kept.then(|| page::write_html(&case.folder));
    report::print_result(out, &record, &summary, is_kept);
    Ok(record.verdict)
}

/// Changes the verdict of a passed run that has a traffic warning, or whose faults did not reach
/// the application.
fn apply_strict(record: &mut RunRecord, summary: &ApplicationSummary) {
    if record.verdict != Verdict::Pass {
        return;
    }
    if let Some(warning) = summary.warnings.first() {
        (record.verdict, record.message) = (Verdict::Failed, warning.message.clone());
    } else if let Some(message) = summary.untested_reason() {
        (record.verdict, record.message) = (Verdict::Inconclusive, message);
    }
    record.exit = record.verdict.exit().code();
}

/// Runs a sweep, or the one case of `--inject`.
fn run_sweep(
    out: &Printer,
    args: &TestArgs,
    mut case: Case,
    options: TestOptions,
) -> Result<Verdict, LabError> {
    let wanted = &args.sweep;
    let sweep = SweepConfig {
        filter: CaseFilter {
            faults: setup::parse_faults(&args.faults)?,
            waived: setup::parse_faults(&wanted.waive)?,
            only: wanted.only.clone(),
            ignore: wanted.ignore.clone(),
            targets_per_kind: wanted.depth.into(),
        },
        budget: wanted.budget,
        // Only one lab can have the fixed port.
        jobs: (case.plan.lab.setup.publish.map(|_| 1)).or(wanted.jobs.map(usize::from)),
        is_fail_fast: wanted.fail_fast,
        policy: FailurePolicy {
            is_strict: args.strict,
            allows_errors: wanted.allow_errors.is_some(),
            declaration: wanted.allow_errors.clone().flatten(),
        },
        failures_dir: std::mem::take(&mut case.folder),
        repro_prefix_and_suffix: repro::around_injections(
            std::env::args_os().collect(),
            args.command.len(),
        ),
        repro_without_faults: repro::without_faults(
            std::env::args_os().collect(),
            args.command.len(),
        ),
        template: Arc::new(CaseTemplate {
            command: case.subject.clone().expect("`prepare` sets the command"),
            case,
            options,
        }),
    };

    let outcome = if wanted.sweep {
        let mut display = SweepDisplay::start(out);
        sweep.run(&mut |progress| display.update(&progress))?
    } else {
        sweep.run_one(&wanted.inject)?
    };

    let failures = outcome.sweep.failed_runs();
    let failures = Vec::from_iter(failures.filter(|run| !run.folder.is_empty()));
    // A failure to write a report must not lose the verdict.
    for failure in &failures {
        let _ = page::write_html(Path::new(&failure.folder));
    }
    if wanted.sweep || !failures.is_empty() {
        let _ = RunDir::create(&sweep.failures_dir)
            .and_then(|dir| dir.write_json("sweep.json", &outcome));
    }

    let index = wanted
        .sweep
        .then(|| page::write_sweep_html(&sweep.failures_dir, &outcome));
    sweep_report::print_outcome(out, &outcome, index.and_then(Result::ok).as_deref());
    Ok(outcome.verdict)
}
