//! `zklab run`: runs scenarios, each case in its own lab, and reports the results.

use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::RecvTimeoutError;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, mpsc};
use std::thread;
use std::time::Duration;

use zkd::prng::Prng;

use super::queue::CaseQueue;
use super::{Context, interrupt, target_lab};
use crate::cli::run::{FirstSeed, InconclusiveAs, KeepPolicy, RunArgs};
use crate::clock::{ms, now_us};
use crate::error::{ErrorContext as _, Exit, LabError};
use crate::net::NetKind;
use crate::report::run as page;
use crate::report::terminal::cases as report;
use crate::report::terminal::progress::Progress;
use crate::scenario::artifacts::record::Summary;
use crate::scenario::spec::discover;
use crate::scenario::{
    Case, ExistingLab, HostMonitor, Plan, RunDir, RunRecord, Scenario, ServerSelection, Verdict,
    utc_timestamp,
};
use crate::supervisor::client::best_network;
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
}

/// A case that this host cannot run, with the reason.
struct UnsupportedCase {
    record: RunRecord,
    why: LabError,
}

pub(super) fn run(context: &Context, args: &RunArgs) -> Result<Exit, LabError> {
    let new_lab_options = [
        ("--server", !args.server.is_empty()),
        ("--net", args.net != NetKind::Auto),
        ("--jobs", args.jobs > 1),
    ];
    let on = target_lab::select(context, &new_lab_options)?;
    let mut scenarios = discover::scenarios(&args.files, args.filter.as_deref())?;
    if let Some(existing) = &on {
        scenarios
            .iter_mut()
            .for_each(|one| existing.adapt_scenario(one));
    }
    let servers = match &on {
        Some(existing) => vec![existing.servers()],
        None => servers(&args.server)?,
    };
    let plans = plans(&scenarios, args)?;
    if args.dry_run {
        for plan in &plans {
            report::plan(&context.out, plan);
        }
        return Ok(Exit::Ok);
    }
    let (mut cases, skipped) = build_cases(&plans, &servers, on.as_ref(), args)?;
    let is_single = cases.len() + skipped.len() == 1;
    let options = run_options(context, args, is_single || servers.len() > 1);
    let mut entries: Vec<page::CaseEntry> = skipped
        .iter()
        .map(|one| unsupported_entry(one, &options))
        .collect();
    if cases.is_empty() {
        return fail_all_unsupported(&skipped, args, &entries);
    }
    let home = assign_run_dirs(&mut cases, &args.runs, is_single, servers.len() > 1)?;
    if let Some(dir) = &options.html {
        std::fs::create_dir_all(dir).doing(|| format!("cannot create {}", dir.display()))?;
    }
    print_unsupported(context, &skipped);
    let mut summary = run_cases_with(context, &cases, &options, |case| {
        entries.extend(report_entry(case, &options));
    })?;
    count_unsupported(&mut summary, skipped, &options);
    if let Some(name) = &args.junit {
        page::write(name, &page::junit(&entries))?;
    }
    let pages = options.html.as_ref().unwrap_or(&home);
    let compared = if servers.len() > 1 {
        write_comparisons(context, &cases, pages)?
    } else {
        Vec::new()
    };
    if !is_single {
        RunDir::create(&home)?.write_json("summary.json", &summary)?;
    }
    if !is_single || options.html.is_some() {
        let index = page::RunIndex {
            planned: entries.len().max(plans.len() * servers.len()),
            cases: entries,
            compared,
            interrupted: summary.interrupted,
        };
        write_index(context, pages, &index)?;
    }
    // The directory is empty, and is removed, if the time budget allowed no case.
    if std::fs::remove_dir(&home).is_err() {
        link_last(&args.runs, &home);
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

/// Resolves the `--server` values. The default is zkd.
fn servers(names: &[String]) -> Result<Vec<ServerSelection>, LabError> {
    if names.is_empty() {
        return Ok(vec![ServerSelection::find(None)?]);
    }
    names
        .iter()
        .map(|word| ServerSelection::find(Some(word)))
        .collect()
}

/// Builds a case for every plan and server, or for the existing lab, and splits off those that this
/// host cannot run. A scenario that contradicts itself is a usage error.
fn build_cases(
    plans: &[Plan],
    servers: &[ServerSelection],
    on: Option<&ExistingLab>,
    args: &RunArgs,
) -> Result<(Vec<Case>, Vec<UnsupportedCase>), LabError> {
    let (mut cases, mut unsupported) = (Vec::new(), Vec::new());
    let stall_limit_us = u64::try_from(args.stall_limit.as_micros()).unwrap_or(u64::MAX);
    for plan in plans {
        if let Some(existing) = on {
            cases.push(existing.case(plan.clone(), stall_limit_us)?);
            continue;
        }
        let net = check_support(args.net, plan);
        for servers in servers {
            let case = Case {
                plan: plan.clone(),
                servers: servers.clone(),
                net: *net.as_ref().unwrap_or(&NetKind::Loopback),
                folder: PathBuf::new(),
                stall_limit_us,
                on: None,
                subject: None,
            };
            match &net {
                Ok(_) => cases.push(case),
                Err(why) if why.exit == Exit::Usage && args.net != NetKind::Loopback => {
                    return Err(nothing_was_started(&plan.file, why));
                }
                Err(why) => unsupported.push(UnsupportedCase {
                    record: case.skipped_record(&why.cause),
                    why: why.clone(),
                }),
            }
        }
    }
    Ok((cases, unsupported))
}

/// Prints each unsupported case, followed by one hint.
fn print_unsupported(context: &Context, unsupported: &[UnsupportedCase]) {
    for one in unsupported {
        report::case(&context.out, &one.record);
    }
    if let Some(hint) = unsupported.first().and_then(|one| one.why.hint.as_ref()) {
        context.out.line(&format!("       {hint}"));
    }
}

fn count_unsupported(
    summary: &mut Summary,
    unsupported: Vec<UnsupportedCase>,
    options: &RunOptions,
) {
    for one in unsupported {
        match options.inconclusive_as {
            Some(InconclusiveAs::Fail) => summary.failed += 1,
            // A case that did not run never counts as passed.
            _ => summary.skipped += 1,
        }
        summary.cases.push(one.record);
    }
}

/// Builds the report entry of a case that could not run.
fn unsupported_entry(one: &UnsupportedCase, options: &RunOptions) -> page::CaseEntry {
    let record = serde_json::to_value(&one.record).unwrap_or_default();
    page::CaseEntry {
        run: page::RunJson::from_json(&record),
        report: None,
        cause: None,
        doubt: match options.inconclusive_as {
            Some(InconclusiveAs::Fail) => page::InconclusiveMapping::Failed,
            _ => page::InconclusiveMapping::Skipped,
        },
    }
}

/// Fails because no case can run. Still writes the JUnit report if the cause is the host.
fn fail_all_unsupported(
    unsupported: &[UnsupportedCase],
    args: &RunArgs,
    entries: &[page::CaseEntry],
) -> Result<Exit, LabError> {
    let Some(UnsupportedCase { record, why }) = unsupported.first() else {
        return Ok(Exit::Ok);
    };
    if let Some(name) = args.junit.as_ref().filter(|_| why.exit != Exit::Usage) {
        page::write(name, &page::junit(entries))?;
    }
    Err(nothing_was_started(&record.file, why))
}

/// Builds the entry of a case for the JUnit report and the index, if its run directory exists.
fn report_entry(case: &Case, options: &RunOptions) -> Option<page::CaseEntry> {
    let run = page::read_run(&case.folder).ok()?;
    let has_passed = run.outcome == page::RunOutcome::Pass;
    let report = match &options.html {
        Some(dir) => dir.join(page_name(&case.folder)),
        None => case.folder.join("report.html"),
    };
    let is_kept = options.html.is_some() || options.keep.keeps(has_passed);
    Some(page::CaseEntry {
        run,
        report: (is_kept && report.is_file()).then(|| report.display().to_string()),
        cause: (!has_passed).then(|| page::cause(&case.folder)).flatten(),
        doubt: match options.inconclusive_as {
            None => page::InconclusiveMapping::Skipped,
            Some(InconclusiveAs::Pass) => page::InconclusiveMapping::Passed,
            Some(InconclusiveAs::Fail) => page::InconclusiveMapping::Failed,
        },
    })
}

/// Returns the file name of a case's report in a shared directory.
fn page_name(folder: &Path) -> String {
    let case = folder.file_name().unwrap_or_default();
    format!("{}.html", case.to_string_lossy())
}

/// Builds the plan for every scenario and seed.
fn plans(scenarios: &[Scenario], args: &RunArgs) -> Result<Vec<Plan>, LabError> {
    let first = match args.seed {
        FirstSeed::Given(seed) => seed.0,
        FirstSeed::Random => Prng::new(now_us()).below(1 << 24),
    };
    let mut plans = Vec::new();
    for scenario in scenarios {
        let count = args.count.or(scenario.seeds).unwrap_or(1);
        for number in 0..count {
            let plan = Plan::from_scenario(scenario, HexSeed(first.wrapping_add(number)))?;
            plans.push(plan);
        }
    }
    Ok(plans)
}

/// The best network type that this host supports, detected once.
static BEST_NETWORK: OnceLock<NetKind> = OnceLock::new();

/// Returns the network type for a plan, or an error that names the scenario if this host cannot run
/// it.
pub(super) fn network(wanted: NetKind, plan: &Plan) -> Result<NetKind, LabError> {
    check_support(wanted, plan).map_err(|why| nothing_was_started(&plan.file, &why))
}

fn nothing_was_started(file: &str, why: &LabError) -> LabError {
    LabError {
        cause: format!("{file}: {}; nothing was started", why.cause),
        ..why.clone()
    }
}

/// Returns the network type for a plan, or an error that names what this host lacks.
fn check_support(wanted: NetKind, plan: &Plan) -> Result<NetKind, LabError> {
    if let Some(step) = plan.needs_clocks() {
        crate::clock_skew::check().map_err(|failure| LabError {
            cause: format!("step {:?} ({}): {}", step.id, step.text(), failure.cause),
            ..failure
        })?;
    }
    let requested = match wanted {
        NetKind::Auto => plan.net.parse().unwrap_or(NetKind::Auto),
        given => given,
    };
    let kind = match requested {
        NetKind::Auto => *BEST_NETWORK.get_or_init(best_network),
        given => given,
    };
    if kind != NetKind::Loopback {
        return Ok(kind);
    }
    let what = match (plan.needs_links(), &plan.profile) {
        (Some(step), _) => format!("step {:?} ({})", step.id, step.text()),
        (None, Some(profile)) => format!("profile {profile:?}"),
        (None, None) => return Ok(kind),
    };
    let cause = format!("{what} needs network namespaces, but the network type is loopback");
    Err(if requested == NetKind::Loopback {
        LabError::usage(cause).hint("omit --net loopback to use the best available network type")
    } else {
        LabError::environment(cause).hint("`zklab doctor` shows what this host lacks")
    })
}

/// Assigns a run directory to every case. Creates and returns their parent, or the directory of a
/// single case.
pub(super) fn assign_run_dirs(
    cases: &mut [Case],
    runs: &Path,
    is_single: bool,
    with_server: bool,
) -> Result<PathBuf, LabError> {
    let time = utc_timestamp()
        .replace(':', "-")
        .trim_end_matches('Z')
        .to_owned();
    let name = match cases {
        [one] if is_single => format!("{time}_{}", one.plan.seed),
        _ => time,
    };
    let home = unused_path(runs, &name);
    let mut taken: Vec<PathBuf> = Vec::new();
    for case in cases {
        let server = if with_server {
            format!("-{}", case.servers.word.replace('/', "_"))
        } else {
            String::new()
        };
        let inside = home.join(format!("{}-{}{server}", case.plan.stem, case.plan.seed));
        // Scenario files in different directories may have the same name.
        let alike = taken.iter().filter(|other| **other == inside).count();
        taken.push(inside.clone());
        let inside = match alike {
            0 => inside,
            more => inside.with_added_extension(format!("{}", more + 1)),
        };
        case.folder = if is_single { home.clone() } else { inside };
    }
    std::fs::create_dir_all(&home).doing(|| format!("cannot create {}", home.display()))?;
    Ok(home)
}

/// Returns a path under `runs` that does not exist yet.
fn unused_path(runs: &Path, name: &str) -> PathBuf {
    let mut path = runs.join(name);
    let mut number = 2;
    while path.exists() {
        path = runs.join(format!("{name}.{number}"));
        number += 1;
    }
    path
}

/// Points the symlink `runs/last` at the newest run.
pub(super) fn link_last(runs: &Path, home: &Path) {
    let last = runs.join("last");
    // The link is only a convenience, so errors are ignored.
    let _ = std::fs::remove_file(&last);
    if let Some(name) = home.file_name() {
        let _ = std::os::unix::fs::symlink(name, &last);
    }
}

/// Compares the runs of each plan on different servers. Writes the reports to `dir` and returns
/// their titles and paths.
fn write_comparisons(
    context: &Context,
    cases: &[Case],
    dir: &Path,
) -> Result<Vec<(String, PathBuf)>, LabError> {
    let mut pages = Vec::new();
    let mut compared: Vec<&Plan> = Vec::new();
    for case in cases {
        if compared.contains(&&case.plan) {
            continue;
        }
        compared.push(&case.plan);
        let alike = cases.iter().filter(|other| other.plan == case.plan);
        let folders: Vec<page::RunData> = alike
            .filter_map(|case| page::RunData::read(&case.folder).ok())
            .collect();
        if folders.len() < 2 {
            continue;
        }
        let name = dir.join(format!("{}-{}.html", case.plan.stem, case.plan.seed));
        page::write(&name, &page::compare(&folders))?;
        report::comparison(&context.out, &folders, &name);
        pages.push((format!("{}/{}", case.plan.stem, case.plan.seed), name));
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
    run_cases_with(context, cases, options, |_| ())
}

/// Like [`run_cases`], but calls `inspect` for every case before its run directory may be deleted.
fn run_cases_with(
    context: &Context,
    cases: &[Case],
    options: &RunOptions,
    mut inspect: impl FnMut(&Case),
) -> Result<Summary, LabError> {
    let out = &context.out;
    let begun = now_us();
    interrupt::install()?;
    // Start monitoring the host now.
    let _ = HostMonitor::start();
    let progress = Progress::bar(out, cases.len() as u64);
    let work = Arc::new(SharedQueue {
        queue: Mutex::new(CaseQueue::new(cases, options.deadline_us)),
        stop: AtomicBool::new(false),
    });
    let (sender, results) = mpsc::channel();
    let mut summary = Summary {
        v: 1,
        ..Summary::default()
    };
    for _ in 0..options.jobs {
        let (work, sender, fail_fast) = (Arc::clone(&work), sender.clone(), options.fail_fast);
        thread::Builder::new()
            .spawn(move || work.run_worker(&sender, fail_fast))
            .doing(|| "cannot start a thread".to_owned())?;
    }
    drop(sender);
    loop {
        let (index, done) = match results.recv_timeout(INTERRUPT_POLL_INTERVAL) {
            Ok(one) => one,
            Err(RecvTimeoutError::Disconnected) => break,
            // Running labs stop when this process exits.
            Err(RecvTimeoutError::Timeout) if interrupt::is_requested() => {
                summary.interrupted = true;
                cases.iter().for_each(target_lab::abort);
                break;
            }
            Err(RecvTimeoutError::Timeout) => continue,
        };
        let (case, record) = (&cases[index], done?);
        target_lab::clean(case);
        let failed = count_verdict(&mut summary, record.verdict, options);
        progress.step(&format!(
            "{} passed, {} failed, {} skipped",
            summary.passed, summary.failed, summary.skipped
        ));
        write_page(&record, &case.folder, options);
        progress.line_with(|| report::case(out, &record));
        inspect(case);
        apply_keep_policy(case, &record, options);
        if failed && options.fail_fast {
            work.stop.store(true, Ordering::Relaxed);
        }
        summary.cases.push(RunRecord {
            checks: Vec::new(),
            ..record
        });
    }
    if options.deadline_us.is_some() && !summary.interrupted && !work.stop.load(Ordering::Relaxed) {
        summary.left_out = work.queue().remaining();
    }
    summary.ms = ms(now_us() - begun);
    Ok(summary)
}

/// State that the worker threads share.
struct SharedQueue {
    queue: Mutex<CaseQueue>,
    /// When set, no more cases are started.
    stop: AtomicBool,
}

impl SharedQueue {
    fn queue(&self) -> MutexGuard<'_, CaseQueue> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Runs cases from the queue and sends each result.
    fn run_worker(
        &self,
        sender: &mpsc::Sender<(usize, Result<RunRecord, LabError>)>,
        fail_fast: bool,
    ) {
        while !self.stop.load(Ordering::Relaxed) {
            let begun = now_us();
            let next = self.queue().next(begun);
            let Some((index, case)) = next else { break };
            let done = crate::scenario::run(&case);
            self.queue().record_duration(&case.plan, now_us() - begun);
            let has_failed = done.as_ref().is_ok_and(|record| {
                !matches!(record.verdict, Verdict::Pass | Verdict::Inconclusive)
            });
            if fail_fast && has_failed {
                self.stop.store(true, Ordering::Relaxed);
            }
            if sender.send((index, done)).is_err() {
                break;
            }
        }
    }
}

/// Adds a verdict to the summary. Returns true if it counts as failed.
fn count_verdict(summary: &mut Summary, verdict: Verdict, options: &RunOptions) -> bool {
    match (verdict, options.inconclusive_as) {
        (Verdict::Pass, _) | (Verdict::Inconclusive, Some(InconclusiveAs::Pass)) => {
            summary.passed += 1;
            false
        }
        (Verdict::Inconclusive, None) => {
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
        .map(|case| case.verdict)
        .max_by_key(|v| v.rank());
    match (worst, options.inconclusive_as) {
        // The time budget allowed no case.
        (None, _) if summary.left_out > 0 => Exit::Inconclusive,
        (None, _) => Exit::Ok,
        (Some(Verdict::Inconclusive), Some(InconclusiveAs::Pass)) => Exit::Ok,
        (Some(Verdict::Inconclusive), Some(InconclusiveAs::Fail)) => Exit::Missed,
        (Some(verdict), _) => verdict.exit(),
    }
}
