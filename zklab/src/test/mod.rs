//! `zklab test`: runs the user's test command against a lab with faults, once or as a sweep.

pub(crate) mod args;
pub(crate) mod output;
mod repro;
mod setup;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use zklab_base::error::{Exit, LabError};
use zklab_ensemble::fault::amount::AmountDistribution;
use zklab_scenario::apptest::service::ServiceChecks;
use zklab_scenario::apptest::sweep::{CaseFilter, CaseTemplate, FailurePolicy, SweepConfig};
use zklab_scenario::apptest::{self, AppTest, UserCommand};
use zklab_scenario::runner::{self, Driver, StopConditions};
use zklab_scenario::{
    ApplicationSummary, Case, CaseProgress, Place, Plan, RunDir, ServerSelection, TestPolicy,
    Verdict,
};

use self::args::TestArgs;
use self::output::sweep::SweepDisplay;
use crate::context::Context;
use crate::output::Printer;
use crate::report::run as page;
use crate::run::args::{FirstSeed, KeepPolicy};
use crate::run::{assign_run_dir, network_for_plan, target_lab};

/// A longer host stall, in microseconds, makes a missed expectation inconclusive.
const STALL_LIMIT_US: u64 = 100_000;

pub(super) fn run(context: &Context, args: TestArgs) -> Result<Exit, LabError> {
    let (mut case, test) = prepare(context, &args)?;
    target_lab::prepare_disks(context, &case.plan)?;
    let had_runs = args.runs.exists();
    let home = assign_run_dir(&mut case, &args.runs)?;

    let out = &context.out;
    let verdict = if args.is_per_request() {
        run_sweep(out, &args, case, test)
    } else {
        run_once(out, &args, &case, &test)
    };

    let should_keep = (verdict.as_ref()).is_ok_and(|verdict| is_kept(&args, *verdict));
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
    args.sweep.sweep || (args.keep.unwrap_or(KeepPolicy::OnFail)).keeps(verdict == Verdict::Pass)
}

/// Returns a printer whose lines that reproduce a result can be run as they are printed.
fn result_printer(out: &Printer, args: &TestArgs, dir: &Path, verdict: Verdict) -> Printer {
    // A failure to write a script must not lose the verdict.
    let completions = repro::completions(args, is_kept(args, verdict).then_some(dir));
    out.with_completions(completions.unwrap_or_default())
}

/// Builds the case that the arguments describe, without its run directory.
fn prepare(context: &Context, args: &TestArgs) -> Result<(Case, AppTest), LabError> {
    let on = target_lab::select_existing_lab(context, &args.new_lab_options())?;
    let rotation = setup::rotation(context, args, on.as_ref())?;
    let mut scenario = setup::scenario(args, rotation.is_some())?;
    if let Some(existing) = &on {
        existing.adapt_scenario(&mut scenario);
    }

    let seed = match args.seed {
        FirstSeed::Given(seed) => seed,
        FirstSeed::Random => crate::context::seed::draw()?,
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
    let test = AppTest {
        command,
        rotation,
        service: ServiceChecks {
            ready: args.service.ready.clone(),
            verify: args.service.verify.clone(),
            timeout: args.timeout,
        },
        is_single_round: args.service.once,
        policy: TestPolicy {
            is_strict: args.strict,
            expects_faults: !args.calm,
            is_service: args.service.has_checks(),
        },
    };
    let case = Case {
        plan,
        servers,
        net,
        folder: PathBuf::new(),
        stall_limit_us: STALL_LIMIT_US,
        place: on.map_or(Place::New, Place::Existing),
        lab_options: None,
        progress: CaseProgress::default(),
    };

    if args.is_per_request() {
        case.plan.lab.check_several_labs(false)?;
    }
    if case.place.is_new() {
        for warning in apptest::validate_lab(&case)? {
            context.out.warn(&warning);
        }
    }
    Ok((case, test))
}

/// Runs the command once, with faults for as long as it runs.
fn run_once(
    out: &Printer,
    args: &TestArgs,
    case: &Case,
    test: &AppTest,
) -> Result<Verdict, LabError> {
    output::print_start(out, case, test);
    let record = runner::run(case, Driver::Test(test), &StopConditions::default());
    target_lab::delete_workload_znodes(case);
    let record = record?;

    let summary = ApplicationSummary::read(&case.folder, &record, test.policy);
    let is_kept = is_kept(args, record.verdict);
    // A failure to write the report must not lose the verdict.
    let _ = is_kept.then(|| page::write_html(&case.folder));
    let out = &result_printer(out, args, &case.folder, record.verdict);
    output::print_result(out, &record, &summary, is_kept);
    Ok(record.verdict)
}

/// Runs a sweep, or the one case of `--inject`.
fn run_sweep(
    out: &Printer,
    args: &TestArgs,
    mut case: Case,
    test: AppTest,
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
        template: Arc::new(CaseTemplate { case, test }),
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
    let out = &result_printer(out, args, &sweep.failures_dir, outcome.verdict);
    output::sweep::print_outcome(out, &outcome, index.and_then(Result::ok).as_deref());
    Ok(outcome.verdict)
}
