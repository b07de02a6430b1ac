//! `zklab run`: runs scenarios, each case in its own lab, and reports the results.

mod accept;
mod cases;
mod finds;
mod kubernetes;
mod workers;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;
use std::sync::mpsc::RecvTimeoutError;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use self::cases::CaseGenerator;
pub(super) use self::finds::FindLog;
use self::workers::{SharedQueue, lock};
use super::queue::{CaseQueue, QueuedCase};
use super::results_dir::ResultsDir;
use super::{Context, interrupt, target_lab};
use crate::cli::run::{InconclusiveAs, KeepPolicy, RunArgs};
use crate::clock::{ms, now_us};
use crate::error::{ErrorContext as _, Exit, LabError};
use crate::net::NetKind;
use crate::report::run as page;
use crate::report::terminal::availability::AvailabilityTable;
use crate::report::terminal::cases as report;
use crate::report::terminal::progress::Progress;
use crate::scenario::artifacts::availability::Availability;
use crate::scenario::artifacts::record::Summary;
use crate::scenario::runner::kubernetes::ClusterTarget;
use crate::scenario::spec::discover;
use crate::scenario::{Case, HostMonitor, Plan, RunDir, RunRecord, Verdict, shell_path};
use crate::supervisor::client;
use crate::supervisor::protocol::HexSeed;

/// Interval at which the runner checks for Ctrl-C.
const INTERRUPT_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Options for running cases and keeping their results.
#[derive(Debug)]
pub(super) struct RunOptions {
    pub(super) jobs: u8,
    pub(super) keep: KeepPolicy,
    pub(super) fail_fast: bool,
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
    let mut scenarios = discover::scenarios_with(&args.files, args.filter.as_deref(), &|lab| {
        if cluster.is_none() {
            args.lab.apply(lab);
        }
    })?;
    if let Some(existing) = &on {
        for scenario in &mut scenarios {
            existing.adapt_scenario(scenario);
        }
    }
    if let Some(cluster) = &cluster {
        for scenario in &mut scenarios {
            cluster.adapt_scenario(scenario);
        }
    }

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
            report::plan(&context.out, &plan?);
        }
        return Ok(Exit::Ok);
    }
    run_and_report_cases(context, args, generators, cluster, args.server.len() > 1)
}

/// Validates the labs that the cases start, and prints the warnings about them.
fn validate_labs(
    context: &Context,
    args: &RunArgs,
    generators: &[CaseGenerator],
) -> Result<(), LabError> {
    let has_overrides = !args.lab.flags(&["--server", "--net"]).is_empty();
    let has_several_labs = generators.len() > 1 || generators.iter().any(|one| one.count() > 1);
    for generator in generators {
        for plan in generator.first_plans().filter(|_| has_several_labs) {
            plan?.lab().check_several_labs(args.jobs > 1)?;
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
) -> Result<(), LabError> {
    let validated = generators.iter().map(CaseGenerator::validate_first_seeds);
    let validated = validated.collect::<Result<Vec<_>, _>>()?;
    let is_all_unsupported = validated.iter().all(Option::is_some);
    match &options.cluster {
        Some(cluster) => kubernetes::confirm(context, args, cluster, generators),
        None if is_all_unsupported => {
            let unsupported: Vec<_> = validated.into_iter().flatten().flatten().collect();
            fail_all_unsupported(&unsupported, args, options).map(drop)
        }
        None => (generators.iter().flat_map(CaseGenerator::first_plans))
            .try_for_each(|plan| target_lab::prepare_disks(context, &plan?)),
    }
}

/// Runs the cases and writes their reports. With `compares`, each plan runs on several servers.
fn run_and_report_cases(
    context: &Context,
    args: &RunArgs,
    generators: Vec<CaseGenerator>,
    cluster: Option<Arc<ClusterTarget>>,
    compares: bool,
) -> Result<Exit, LabError> {
    let count = generators
        .iter()
        .map(CaseGenerator::count)
        .fold(0, u64::saturating_add);
    let is_single = count == 1;
    let options = RunOptions {
        cluster,
        finds: FindLog::open(args.accept.as_deref())?,
        ..run_options(context, args, is_single || compares)
    };

    prepare(context, args, &generators, &options)?;
    let results = ResultsDir::create(&args.runs, is_single.then(|| generators[0].first_seed))?;
    let home = results.path().to_owned();
    if let Some(dir) = &options.html {
        std::fs::create_dir_all(dir).doing(|| format!("cannot create {}", dir.display()))?;
    }

    let streams = generators
        .into_iter()
        .map(|generator| generator.into_stream(&home, is_single));
    let queue = CaseQueue::new(streams.collect(), count, options.deadline_us);
    let mut entries = Vec::new();
    let mut comparable = ComparableRuns::new();
    let mut availability = AvailabilityTable::new(&args.server);
    let summary = run_queue(context, queue, &options, |queued| {
        availability.add(&queued.case);
        let plan = &queued.case.plan;
        let folder = &queued.case.folder;
        entries.extend(report_entry(queued, &options));
        if compares {
            let key = (plan.stem.clone(), plan.seed.0, plan.file.clone());
            let mut words = args.server.iter();
            let position = words.position(|word| *word == queued.case.servers.word);
            comparable
                .entry(key)
                .or_default()
                .push((position, folder.clone()));
        }
    })?;

    if let Some(name) = &args.junit {
        let missing = count.saturating_sub(entries.len() as u64);
        let rest = (missing > 0).then(|| page::CaseEntry::without_result(missing));
        page::write(
            name,
            &page::junit(&Vec::from_iter(entries.iter().cloned().chain(rest))),
        )?;
    }

    let pages = options.html.as_ref().unwrap_or(&home);
    let compared = write_comparisons(context, comparable, pages)?;
    // The summary is the only record of a case whose run directory was not kept.
    if !is_single || !summary.cases.is_empty() && RunDir::open(&home).is_err() {
        RunDir::create(&home)?.write_json("summary.json", &summary)?;
    }
    if !is_single || options.html.is_some() {
        let index = page::RunIndex {
            planned: usize::try_from(count).unwrap_or(usize::MAX),
            cases: entries,
            compared,
            interrupted: summary.interrupted,
        };
        write_index(context, pages, &index)?;
    }

    drop(results);

    availability.print(&context.out);
    if !is_single {
        options.finds.print_groups(&context.out);
    }
    report::summary(&context.out, &summary, options.jobs);
    Ok(exit_status(&summary, &options))
}

/// Builds the run options. If `few` is true, all run directories are kept by default.
fn run_options(context: &Context, args: &RunArgs, few: bool) -> RunOptions {
    let until = |most: Duration| {
        let most_us = u64::try_from(most.as_micros()).unwrap_or(u64::MAX);
        context.started_us.saturating_add(most_us)
    };
    RunOptions {
        jobs: args.jobs,
        keep: args.keep.unwrap_or(if few {
            KeepPolicy::All
        } else {
            KeepPolicy::OnFail
        }),
        fail_fast: args.fail_fast,
        inconclusive_as: args.inconclusive_as,
        html: args.html.clone(),
        deadline_us: args.for_at_most.map(until),
        cluster: None,
        round: None,
        finds: FindLog::default(),
    }
}

/// Writes the HTML index of all cases, and prints its path if it links to any report.
fn write_index(context: &Context, dir: &Path, index: &page::RunIndex) -> Result<(), LabError> {
    let name = page::write_index(dir, index)?;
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
) -> Result<Exit, LabError> {
    let Some(QueuedCase {
        case,
        unsupported: Some(why),
    }) = unsupported.first()
    else {
        return Err(LabError::usage("there is no case to run"));
    };

    if let Some(name) = args.junit.as_ref().filter(|_| why.exit != Exit::Usage) {
        let entries = unsupported
            .iter()
            .filter_map(|queued| report_entry(queued, options));
        page::write(name, &page::junit(&entries.collect::<Vec<_>>()))?;
    }

    if why.exit != Exit::Usage {
        let record = |queued: &QueuedCase| {
            let why = queued.unsupported.as_ref()?;
            Some(queued.case.skipped_record(&why.cause))
        };
        let summary = Summary {
            v: 1,
            cases: unsupported.iter().filter_map(record).collect(),
            skipped: unsupported.len(),
            ..Summary::default()
        };
        save_summary(&args.runs, &summary)?;
    }
    Err(nothing_started_error(&case.plan.file, why))
}

/// Saves a summary in a new directory under `runs`, where `zklab report` finds its cases.
/// Returns that directory.
pub(super) fn save_summary(runs: &Path, summary: &Summary) -> Result<ResultsDir, LabError> {
    let dir = ResultsDir::create(runs, None)?;
    RunDir::create(dir.path())?.write_json("summary.json", summary)?;
    Ok(dir)
}

/// Builds the entry of a case for the JUnit report and the index. Returns `None` if the case ran
/// but has no run directory.
pub(super) fn report_entry(queued: &QueuedCase, options: &RunOptions) -> Option<page::CaseEntry> {
    let case = &queued.case;
    if let Some(why) = &queued.unsupported {
        let record = skipped_record(case, why, options.cluster.as_deref());
        let record = serde_json::to_value(record).unwrap_or_default();
        return Some(page::CaseEntry {
            run: page::RunJson::from_json(&record),
            report: None,
            cause: None,
            doubt: match options.inconclusive_as {
                Some(InconclusiveAs::Fail) => page::InconclusiveMapping::Failed,
                _ => page::InconclusiveMapping::Skipped,
            },
        });
    }

    let run = page::read_run(&case.folder).ok()?;
    let has_passed = run.outcome == page::RunOutcome::Pass;
    let report = match &options.html {
        Some(dir) => dir.join(page_name(&case.folder)),
        None => case.folder.join("report.html"),
    };
    let is_kept = options.html.is_some() || options.keep.keeps(has_passed);
    let is_unfinished = RunDir::open(&case.folder)
        .and_then(|dir| dir.record())
        .is_ok_and(|record| record.unfinished);

    Some(page::CaseEntry {
        run,
        report: (is_kept && report.is_file()).then(|| report.display().to_string()),
        cause: (!has_passed)
            .then(|| page::read_root_cause(&case.folder))
            .flatten(),
        doubt: match options.inconclusive_as.filter(|_| !is_unfinished) {
            None => page::InconclusiveMapping::Skipped,
            Some(InconclusiveAs::Pass) => page::InconclusiveMapping::Passed,
            Some(InconclusiveAs::Fail) => page::InconclusiveMapping::Failed,
        },
    })
}

/// Returns the record of a case that this host, or the cluster, cannot run.
fn skipped_record(case: &Case, why: &LabError, cluster: Option<&ClusterTarget>) -> RunRecord {
    let record = case.skipped_record(&why.cause);
    match cluster {
        Some(cluster) => cluster.label_record(case, record),
        None => record,
    }
}

/// Returns the file name of a case's report in a shared directory.
fn page_name(folder: &Path) -> String {
    let case = folder.file_name().unwrap_or_default();
    format!("{}.html", case.to_string_lossy())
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
    if let Some(step) = plan.first_step_skewing_clock() {
        crate::clock_skew::check_host_support().map_err(|failure| LabError {
            cause: format!("step {:?} ({}): {}", step.id, step.text(), failure.cause),
            ..failure
        })?;
    }

    let requested = match wanted {
        NetKind::Auto => plan.net.parse().unwrap_or(NetKind::Auto),
        given => given,
    };
    let kind = match requested {
        NetKind::Auto => best_network(),
        given => given,
    };
    if kind != NetKind::Loopback {
        return plan.check_link_faults(kind).map(|()| kind);
    }

    let what = match (plan.first_step_needing_links(), &plan.profile) {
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
        let name = dir.join(format!("{stem}-{seed}.html"));
        page::write(&name, &page::compare(&folders))?;
        // Cases with canaries are compared in one table at the end.
        if (folders.iter()).all(|run| Availability::read(&run.dir).is_none()) {
            report::comparison(&context.out, &folders, &name);
        }
        pages.push((format!("{stem}/{seed}"), name));
    }
    Ok(pages)
}

/// Writes the HTML report of a case, unless it passed and no report is wanted.
fn write_page(record: &RunRecord, folder: &Path, options: &RunOptions) {
    if record.verdict == Verdict::Pass && options.html.is_none() && options.keep != KeepPolicy::All
    {
        return;
    }
    // A failure to write the report must not lose the verdict.
    let Ok(name) = page::write_html(folder) else {
        return;
    };
    if let Some(dir) = &options.html {
        let _ = std::fs::copy(name, dir.join(page_name(folder)));
    }
}

/// Runs the cases, `jobs` at a time, and prints each result as it arrives.
pub(super) fn run_cases(
    context: &Context,
    cases: &[Case],
    options: &RunOptions,
) -> Result<Summary, LabError> {
    run_queue(
        context,
        CaseQueue::of(cases, options.deadline_us),
        options,
        |_| (),
    )
}

/// Like [`run_cases`], but calls `inspect` for every case before its run directory may be deleted.
pub(super) fn run_queue(
    context: &Context,
    queue: CaseQueue,
    options: &RunOptions,
    mut inspect: impl FnMut(&QueuedCase),
) -> Result<Summary, LabError> {
    let out = &context.out;
    let begun = now_us();
    interrupt::install_signal_handler()?;
    // Start monitoring the host now.
    let _ = HostMonitor::start();
    let progress = Progress::bar(out, queue.remaining());
    let (work, results) = SharedQueue::start_workers(queue, options)?;

    let mut summary = Summary {
        v: 1,
        ..Summary::default()
    };
    let mut shown_hint = None;
    loop {
        // Running labs stop when this process exits.
        if interrupt::is_requested() && !work.has_records_to_check() {
            work.abort(&results, |line| progress.line(out, line));
            break;
        }
        let (queued, mut record) = match results.recv_timeout(INTERRUPT_POLL_INTERVAL) {
            Ok(Err(_)) if interrupt::is_requested() => break work.abort(&results, |_| ()),
            Ok(done) => done?,
            Err(RecvTimeoutError::Disconnected) => break,
            Err(RecvTimeoutError::Timeout) => continue,
        };

        let case = &queued.case;
        target_lab::delete_workload_znodes(case);
        lock(&work.running).remove(&case.folder);
        prefer_replay(case, &mut record, options)?;
        if record.unfinished {
            summary.unfinished += 1;
            progress.suspend_while(|| report::unfinished_case(out, &record));
            inspect(&queued);
            apply_keep_policy(case, &record, options);
            continue;
        }

        let has_run = queued.unsupported.is_none();
        let analysis = page::analyze(&record);
        let accepted = options.finds.add(&record, &analysis);
        let failed =
            accepted.is_none() && count_verdict(&mut summary, record.verdict, has_run, options);
        if has_run {
            write_page(&record, &case.folder, options);
        }

        progress
            .suspend_while(|| report::analyzed_case(out, &record, &analysis, accepted.as_deref()));
        let hint = queued.unsupported.as_ref().and_then(|why| why.hint.clone());
        if let Some(hint) = hint.filter(|hint| shown_hint.as_ref() != Some(hint)) {
            progress.line(out, &format!("       {hint}"));
            shown_hint = Some(hint);
        }

        inspect(&queued);
        apply_keep_policy(case, &record, options);
        if failed && options.fail_fast {
            work.stop.store(true, Ordering::Relaxed);
        }
        summary.cases.push(RunRecord {
            checks: Vec::new(),
            account: None,
            files: BTreeMap::new(),
            ..record
        });
        progress.advance(&report::totals(&summary));
    }

    summary.interrupted = interrupt::is_requested();
    if options.deadline_us.is_some() && !summary.interrupted && !work.stop.load(Ordering::Relaxed) {
        summary.left_out = usize::try_from(lock(&work.queue).remaining()).unwrap_or(usize::MAX);
    }
    summary.ms = ms(now_us() - begun);
    Ok(summary)
}

/// Makes `replay` the command that reproduces a kept case, if the original command would use files
/// that may change, or a data directory that the case has changed.
fn prefer_replay(
    case: &Case,
    record: &mut RunRecord,
    options: &RunOptions,
) -> Result<(), LabError> {
    let has_own_lab = case.on.is_none() && options.cluster.is_none();
    let is_kept = options.keep.keeps(record.verdict == Verdict::Pass);
    let names_files = RunDir::has_saved_files(&case.folder) || case.plan.lab().has_data_directory();
    match RunDir::open(&case.folder) {
        Ok(dir) if has_own_lab && is_kept && names_files => {
            record.repro = format!("zklab replay {}", shell_path(&case.folder));
            dir.write_json("run.json", record)
        }
        _ => Ok(()),
    }
}

/// Adds a verdict to the summary. Returns true if it counts as failed. A case that has not run
/// never counts as passed.
fn count_verdict(
    summary: &mut Summary,
    verdict: Verdict,
    has_run: bool,
    options: &RunOptions,
) -> bool {
    match (verdict, options.inconclusive_as) {
        (Verdict::Pass, _) | (Verdict::Inconclusive, Some(InconclusiveAs::Pass)) if has_run => {
            summary.passed += 1;
            false
        }
        (Verdict::Inconclusive, None | Some(InconclusiveAs::Pass)) => {
            summary.skipped += 1;
            false
        }
        _ => {
            summary.failed += 1;
            true
        }
    }
}

/// Deletes the run directory unless `--keep` retains it.
fn apply_keep_policy(case: &Case, record: &RunRecord, options: &RunOptions) {
    if !options.keep.keeps(record.verdict == Verdict::Pass)
        && let Ok(folder) = RunDir::open(&case.folder)
    {
        folder.remove();
    }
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
            if options.finds.is_accepted(case) {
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
            if summary.passed + report::accepted_count(summary) > 0 =>
        {
            Exit::Ok
        }
        (Some(Verdict::Inconclusive), Some(InconclusiveAs::Fail)) => Exit::Missed,
        (Some(verdict), _) => verdict.exit(),
    }
}
