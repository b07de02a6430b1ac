//! `zklab run`: runs scenarios, each case in its own lab, and reports the results.
//!
//! `cases` generates the cases, `workers` passes each to `zklab_scenario::runner::run`, and
//! `recorder` prints and saves the results. `again` and `chaos` run their cases in the same way.

mod accept;
pub(crate) mod again;
pub(crate) mod args;
mod cases;
pub(crate) mod chaos;
pub(crate) mod check;
pub(crate) mod export;
mod finds;
mod kubernetes;
pub(crate) mod output;
pub(crate) mod queue;
mod recorder;
mod result_log;
pub(crate) mod results_dir;
pub(crate) mod scenario;
mod staged_file;
mod step_log;
pub(crate) mod target_lab;
mod workers;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use zklab_base::error::{ErrorContext as _, Exit, LabError};
use zklab_ensemble::supervisor::client;
use zklab_ensemble::supervisor::protocol::HexSeed;
use zklab_net::links::NetKind;
use zklab_scenario::artifacts::availability::Availability;
use zklab_scenario::artifacts::file_name::to_file_name;
use zklab_scenario::artifacts::summary::Summary;
use zklab_scenario::kubernetes::ClusterTarget;
use zklab_scenario::spec::discover::ScenarioSelection;
use zklab_scenario::{Case, Plan, Scenario, Verdict};

use self::args::{InconclusiveAs, KeepPolicy, RunArgs};
use self::cases::CaseGenerator;
pub(super) use self::finds::FindLog;
use self::output::availability::AvailabilityTable;
use self::queue::{CaseQueue, QueuedCase};
pub(super) use self::recorder::run_queue;
pub(super) use self::result_log::ResultLog;
use self::results_dir::{ResultsDir, resolve_last_link};
use crate::context::{Context, interrupt};
use crate::report::run as page;

/// Options for running cases and keeping their results.
#[derive(Debug)]
pub(super) struct RunOptions {
    pub(super) jobs: u8,
    pub(super) keep: KeepPolicy,
    pub(super) fail_fast: bool,
    /// Maximum number of further attempts of a case that the host has spoiled.
    pub(super) retries: u8,
    pub(super) inconclusive_as: Option<InconclusiveAs>,
    /// Directory that receives the HTML report of every case.
    pub(super) html: Option<PathBuf>,
    /// Deadline on the monotonic clock. A case that is estimated to end later is not started.
    pub(super) deadline_us: Option<u64>,
    /// The StatefulSet on which the cases run, instead of in labs.
    pub(super) cluster: Option<Arc<ClusterTarget>>,
    /// Set if the case is a round of `zklab chaos`.
    pub(super) round: Option<ChaosRound>,
    pub(super) finds: FindLog,
}

/// Options of one round of `zklab chaos`.
#[derive(Clone, Debug)]
pub(super) struct ChaosRound {
    pub(super) repeat_command: String,
    /// Time on the monotonic clock at which the round is cut short.
    pub(super) end_us: Option<u64>,
}

pub(super) fn run(context: &Context, args: &RunArgs) -> Result<Exit, LabError> {
    let mut new_lab_options = args.lab.flags(&[]);
    new_lab_options.extend((args.jobs > 1).then_some("--jobs"));
    let cluster = kubernetes::select(context, args, &new_lab_options)?;
    let on = match cluster {
        Some(_) => None,
        None => target_lab::select_existing_lab(context, &new_lab_options)?,
    };

    // On a cluster, `--tick` describes the pods, and the scenario keeps its own for scaling.
    let mut selection = ScenarioSelection::for_run(&args.files, args.filter.as_deref(), &|lab| {
        if cluster.is_none() {
            args.lab.apply(lab);
        }
    })?;
    for scenario in &mut selection.scenarios {
        if let Some(existing) = &on {
            existing.adapt_scenario(scenario);
        }
        if let Some(cluster) = &cluster {
            cluster.adapt_scenario(scenario);
        }
    }

    let notes = list_notes(&selection, args);
    for note in &notes {
        context.out.stderr_line(&format!("note: {note}"));
    }
    let mut scenarios = selection.scenarios;
    scenarios.iter_mut().for_each(resolve_paths_through_last);

    let generators = CaseGenerator::for_scenarios(&scenarios, on.as_ref(), cluster.as_ref(), args)?;
    if on.is_none() && cluster.is_none() {
        validate_labs(context, args, &generators)?;
    }

    if args.dry_run {
        if let Some(cluster) = &cluster {
            let description = kubernetes::describe(cluster, &generators)?;
            context.out.stderr_line(&description);
        }
        for plan in generators.iter().flat_map(CaseGenerator::plans) {
            output::plan(&context.out, &plan?);
        }
        return Ok(Exit::Ok);
    }
    run_and_report_cases(context, args, generators, cluster, notes)
}

/// Describes what the arguments leave out, and what the options override.
fn list_notes(selection: &ScenarioSelection, args: &RunArgs) -> Vec<String> {
    let mut notes = selection.notes();
    for scenario in &selection.scenarios {
        if let Some((count, seeds)) = args.count.zip(scenario.seeds)
            && count != seeds
        {
            notes.push(format!(
                "--count overrides seeds = {seeds} in {}",
                scenario.file
            ));
        }
    }
    notes
}

/// Keeps the files of an earlier run readable when `runs/last` changes, which it does before the
/// first case starts.
fn resolve_paths_through_last(scenario: &mut Scenario) {
    if let Some(from) = &mut scenario.lab.setup.from {
        from.dir = resolve_last_link(&from.dir);
        from.logs = from.logs.as_deref().map(resolve_last_link);
    }
    for profile in &mut scenario.lab.profile {
        *profile = resolve_last_link(Path::new(profile)).display().to_string();
    }
}

/// Validates the labs that the cases start, and prints the warnings about them.
fn validate_labs(
    context: &Context,
    args: &RunArgs,
    generators: &[CaseGenerator],
) -> Result<(), LabError> {
    let has_overrides = !args.lab.flags(&["--server", "--net"]).is_empty();
    let has_several_labs = args.retries > 0
        || generators.len() > 1
        || generators.iter().any(|generator| generator.count() > 1);
    for generator in generators {
        for plan in generator.first_plans().filter(|_| has_several_labs) {
            plan?.lab.check_several_labs(args.jobs > 1)?;
        }
        for warning in generator.validate_labs(has_overrides)? {
            context.out.warn(&warning);
        }
    }
    Ok(())
}

/// Validates the first cases and, on a cluster, has the run confirmed. Fails if no case can run on
/// this host. Cases that a cluster cannot perform are reported as skipped instead.
fn prepare(
    context: &Context,
    args: &RunArgs,
    generators: &[CaseGenerator],
    options: &RunOptions,
    log: &mut ResultLog,
) -> Result<(), LabError> {
    let validated = generators.iter().map(CaseGenerator::validate_first_seeds);
    let validated = validated.collect::<Result<Vec<_>, _>>()?;
    let is_all_unsupported = validated.iter().all(Option::is_some);
    match &options.cluster {
        Some(cluster) => kubernetes::confirm(context, args, cluster, generators),
        None if is_all_unsupported => {
            let unsupported: Vec<_> = validated.into_iter().flatten().flatten().collect();
            fail_all_unsupported(&unsupported, args, options, log)
        }
        None => (generators.iter().flat_map(CaseGenerator::first_plans))
            .try_for_each(|plan| target_lab::prepare_disks(context, &plan?)),
    }
}

/// Runs the cases and writes their reports.
fn run_and_report_cases(
    context: &Context,
    args: &RunArgs,
    generators: Vec<CaseGenerator>,
    cluster: Option<Arc<ClusterTarget>>,
    notes: Vec<String>,
) -> Result<Exit, LabError> {
    let count = generators
        .iter()
        .map(CaseGenerator::count)
        .fold(0, u64::saturating_add);
    let is_single = count == 1;
    let server_words = args.lab.servers();
    let compares = server_words.len() > 1;
    let options = RunOptions {
        cluster,
        finds: FindLog::open(args.results.accept.as_deref())?,
        ..run_options(context, args, is_single || compares)
    };

    let mut log = ResultLog::new(&options);
    log.summary.planned = generators.iter().map(CaseGenerator::planned).collect();
    log.summary.notes = notes;
    prepare(context, args, &generators, &options, &mut log)?;

    // An unwritable path must not be noticed only at the end.
    log.keep_junit(args.results.junit.as_deref())?;
    if let Some(dir) = &options.html {
        std::fs::create_dir_all(dir).doing(|| format!("cannot create {}", dir.display()))?;
    }
    let results = ResultsDir::create(&args.runs, is_single.then(|| generators[0].first_seed))?;
    let home = results.path();
    log.keep_summary(home)?;
    results.link_as_last();

    let streams = generators
        .into_iter()
        .map(|generator| generator.into_stream(home, is_single));
    let queue = CaseQueue::new(streams.collect(), count, options.deadline_us);
    let mut comparable = ComparableRuns::new();
    let mut availability = AvailabilityTable::new(&server_words);
    run_queue(context, queue, &options, &mut log, |case| {
        availability.add(case);
        if compares {
            let plan = &case.plan;
            let key = (plan.stem.clone(), plan.seed.0, plan.file.clone());
            let mut words = server_words.iter();
            let position = words.position(|word| *word == case.servers.word);
            let runs = comparable.entry(key).or_default();
            runs.push((position, case.folder.clone()));
        }
    })?;

    let has_stopped = interrupt::is_requested() || (options.fail_fast && log.summary.failed > 0);
    if options.inconclusive_as == Some(InconclusiveAs::Fail) && !has_stopped {
        for file in log.fail_unstarted_scenarios() {
            context
                .out
                .line(&format!("NOT STARTED  {file}: the time budget ended first"));
        }
    }

    let saved = log.finish();
    let pages = options.html.as_deref().unwrap_or(home);
    let rendered = write_comparisons(context, comparable, pages).and_then(|compared| {
        if is_single && options.html.is_none() {
            return Ok(());
        }
        write_index(context, pages, &log, compared)
    });

    availability.print(&context.out);
    if !is_single {
        options.finds.print_groups(&context.out);
    }
    output::summary(&context.out, &log.summary, options.jobs);

    // A report that cannot be written must not hide a failure.
    match (exit_status(&log.summary, &options), saved.and(rendered)) {
        (Exit::Ok, Err(error)) => Err(error),
        (exit, Err(error)) => {
            context.out.warn(&error.cause);
            Ok(exit)
        }
        (exit, Ok(())) => Ok(exit),
    }
}

/// Builds the run options. If `few` is true, all run directories are kept by default.
fn run_options(context: &Context, args: &RunArgs, few: bool) -> RunOptions {
    let until = |most: Duration| {
        let most_us = u64::try_from(most.as_micros()).unwrap_or(u64::MAX);
        context.started_us.saturating_add(most_us)
    };
    RunOptions {
        jobs: args.jobs,
        keep: args.results.keep.unwrap_or(if few {
            KeepPolicy::All
        } else {
            KeepPolicy::OnFail
        }),
        fail_fast: args.results.fail_fast,
        retries: args.retries,
        inconclusive_as: args.results.inconclusive_as,
        html: args.html.clone(),
        deadline_us: args.for_at_most.map(until),
        cluster: None,
        round: None,
        finds: FindLog::default(),
    }
}

/// Writes the HTML index of all cases, and prints its path if it links to any report.
fn write_index(
    context: &Context,
    dir: &Path,
    log: &ResultLog,
    compared: Vec<(String, PathBuf)>,
) -> Result<(), LabError> {
    let index = page::RunIndex {
        cases: log.entries(),
        compared,
        interrupted: log.summary.interrupted,
        notes: log.summary.notes.clone(),
        ..page::RunIndex::default()
    };

    let name = page::write_index(dir, &index)?;
    if !index.compared.is_empty() || index.cases.iter().any(|case| case.report.is_some()) {
        context
            .out
            .line(&format!("HTML reports: {}", name.display()));
    }
    Ok(())
}

/// Fails because no case can run. Still writes the summary and the JUnit report if
/// the cause is the host.
fn fail_all_unsupported(
    unsupported: &[QueuedCase],
    args: &RunArgs,
    options: &RunOptions,
    log: &mut ResultLog,
) -> Result<(), LabError> {
    let Some(QueuedCase {
        case,
        unsupported: Some(why),
        ..
    }) = unsupported.first()
    else {
        return Err(LabError::usage("there is no case to run"));
    };

    if why.exit != Exit::Usage {
        for queued in unsupported {
            let why = queued.unsupported.as_ref().unwrap_or(why);
            let record = queued.case.skipped_record(&why.cause);
            log.count_start(queued.scenario_index);
            log.add(
                &record,
                recorder::report_entry(&record, None, options),
                None,
            );
        }

        log.keep_junit(args.results.junit.as_deref())?;
        let results = ResultsDir::create(&args.runs, None)?;
        log.keep_summary(results.path())?;
        log.finish()?;
    }
    Err(nothing_started_error(&case.plan.file, why))
}

/// Returns the best network type that this host supports, detected once.
pub(super) fn best_network() -> NetKind {
    static BEST: OnceLock<NetKind> = OnceLock::new();
    *BEST.get_or_init(client::best_network)
}

/// Returns the network type for a plan, or an error that names the scenario if this host cannot run
/// it.
pub(super) fn network_for_plan(wanted: NetKind, plan: &Plan) -> Result<NetKind, LabError> {
    supported_network_for_plan(wanted, plan).map_err(|why| nothing_started_error(&plan.file, &why))
}

fn nothing_started_error(file: &str, why: &LabError) -> LabError {
    LabError {
        cause: format!("{file}: {}; nothing was started", why.cause),
        ..why.clone()
    }
}

/// Returns the network type for a plan, or an error that names what this host lacks.
fn supported_network_for_plan(wanted: NetKind, plan: &Plan) -> Result<NetKind, LabError> {
    plan.check_sites()?;
    if let Some(step) = plan.first_step_skewing_clock() {
        zklab_ensemble::clock_skew::check_host_support().map_err(|failure| LabError {
            cause: format!("step {:?} ({}): {}", step.id, step.text(), failure.cause),
            ..failure
        })?;
    }

    let requested = match wanted {
        NetKind::Auto => plan.lab.net,
        given => given,
    };
    let kind = match requested {
        NetKind::Auto => best_network(),
        given => given,
    };
    if kind != NetKind::Loopback {
        return plan.check_link_faults(kind).map(|()| kind);
    }

    let what = match (plan.first_step_needing_links(), &plan.lab.profile) {
        (Some(step), _) => format!("step {:?} ({})", step.id, step.text()),
        (None, Some(profile)) => format!("profile {profile:?}"),
        (None, None) => return Ok(kind),
    };
    let cause = format!("{what} needs emulated links, but the network type is loopback");
    Err(LabError::usage(cause).hint("omit --net loopback to use the best available network type"))
}

/// Creates a run directory under `runs`, assigns it to the case and returns it.
pub(super) fn assign_run_dir(case: &mut Case, runs: &Path) -> Result<ResultsDir, LabError> {
    let dir = ResultsDir::create(runs, Some(case.plan.seed))?;
    dir.path().clone_into(&mut case.folder);
    Ok(dir)
}

/// The run directories of each plan, with the position of their server on the command line. The key
/// is the scenario's stem, the seed and the scenario's file.
type ComparableRuns = BTreeMap<(String, u64, String), Vec<(Option<usize>, PathBuf)>>;

/// Compares the runs of each plan on different servers. Writes the reports to `dir` and returns
/// their titles and paths.
fn write_comparisons(
    context: &Context,
    plans: ComparableRuns,
    dir: &Path,
) -> Result<Vec<(String, PathBuf)>, LabError> {
    let mut pages = Vec::new();
    for ((stem, seed, _), mut runs) in plans {
        runs.sort();
        let folders = runs
            .iter()
            .filter_map(|(_, folder)| page::RunData::read(folder).ok());
        let folders: Vec<page::RunData> = folders.collect();
        if folders.len() < 2 {
            continue;
        }

        let seed = HexSeed(seed);
        let name = dir.join(format!("{}-{seed}.html", to_file_name(&stem)));
        page::write(&name, &page::compare(&folders))?;
        // Cases with canaries are compared in one table at the end.
        if (folders.iter()).all(|run| Availability::read(&run.dir).is_none()) {
            output::comparison(&context.out, &folders, &name);
        }
        pages.push((format!("{stem}/{seed}"), name));
    }
    Ok(pages)
}

/// Returns the exit status for the worst verdict of all cases.
pub(super) fn exit_status(summary: &Summary, options: &RunOptions) -> Exit {
    if summary.interrupted {
        return Exit::Interrupted;
    }

    let worst = summary
        .cases
        .iter()
        .map(|case| {
            if summary.accepted.contains_key(&case.folder) {
                Verdict::Pass
            } else {
                case.verdict
            }
        })
        .max_by_key(|verdict| verdict.exit_precedence());

    match (worst, options.inconclusive_as) {
        // No case ran, for example because the time budget allowed none.
        (None, _) => Exit::Inconclusive,
        (Some(Verdict::Inconclusive), Some(InconclusiveAs::Pass))
            if summary.passed + output::accepted_count(summary) > 0 =>
        {
            Exit::Ok
        }
        (Some(Verdict::Inconclusive), Some(InconclusiveAs::Fail)) => Exit::Missed,
        (Some(verdict), _) => verdict.exit(),
    }
}
