//! `zklab run`: runs scenarios, each case in its own lab, and reports the results.

use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::RecvTimeoutError;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, mpsc};
use std::thread;
use std::time::Duration;

use zkd::prng::Prng;

use super::queue::Queue;
use super::{Context, interrupt, named};
use crate::cli::run::{FirstSeed, InconclusiveAs, Keep, RunArgs};
use crate::clock::{ms, now_us};
use crate::failure::{Context as _, Exit, Failure};
use crate::net::NetKind;
use crate::report::cases as report;
use crate::report::progress::Progress;
use crate::report::run as page;
use crate::scenario::record::Summary;
use crate::scenario::{
    Case, Folder, Guest, HostMeter, Plan, RunRecord, Scenario, Servers, Verdict, find, stamp,
};
use crate::supervisor::client::best_network;
use crate::supervisor::protocol::HexSeed;

/// Interval at which the runner checks for Ctrl-C.
const LOOK: Duration = Duration::from_millis(100);

/// Options for running cases and keeping their results.
#[derive(Debug)]
pub(super) struct How {
    pub(super) jobs: u8,
    pub(super) keep: Keep,
    pub(super) fail_fast: bool,
    pub(super) inconclusive_as: Option<InconclusiveAs>,
    /// Directory that receives the HTML report of every case.
    pub(super) html: Option<PathBuf>,
    /// Deadline on the monotonic clock. A case that is estimated to end later is not started.
    pub(super) until_us: Option<u64>,
}

/// A case that this host cannot run, with the reason.
struct Unable {
    record: RunRecord,
    why: Failure,
}

pub(super) fn run(context: &Context, args: &RunArgs) -> Result<Exit, Failure> {
    let strangers = [
        ("--server", !args.server.is_empty()),
        ("--net", args.net != NetKind::Auto),
        ("--jobs", args.jobs > 1),
    ];
    let on = named::lab(context, &strangers)?;
    let mut scenarios = find::scenarios(&args.files, args.filter.as_deref())?;
    if let Some(guest) = &on {
        scenarios.iter_mut().for_each(|one| guest.fit(one));
    }
    let servers = match &on {
        Some(guest) => vec![guest.servers()],
        None => servers(&args.server)?,
    };
    let plans = plans(&scenarios, args)?;
    if args.dry_run {
        for plan in &plans {
            report::plan(&context.out, plan);
        }
        return Ok(Exit::Ok);
    }
    let (mut cases, unable) = cases(&plans, &servers, on.as_ref(), args)?;
    let is_single = cases.len() + unable.len() == 1;
    let how = how(context, args, is_single || servers.len() > 1);
    let mut told: Vec<page::Case> = unable.iter().map(|one| not_done(one, &how)).collect();
    if cases.is_empty() {
        return none_can_be_done(&unable, args, &told);
    }
    let home = place(&mut cases, &args.runs, is_single, servers.len() > 1)?;
    if let Some(dir) = &how.html {
        std::fs::create_dir_all(dir).doing(|| format!("cannot create {}", dir.display()))?;
    }
    tell_unable(context, &unable);
    let mut summary = carry_out_and(context, &cases, &how, |case| {
        told.extend(as_told(case, &how));
    })?;
    count_unable(&mut summary, unable, &how);
    if let Some(name) = &args.junit {
        page::write(name, &page::junit(&told))?;
    }
    let pages = how.html.as_ref().unwrap_or(&home);
    let compared = if servers.len() > 1 {
        side_by_side(context, &cases, pages)?
    } else {
        Vec::new()
    };
    if !is_single {
        Folder::create(&home)?.json("summary.json", &summary)?;
    }
    if !is_single || how.html.is_some() {
        let index = page::Index {
            planned: told.len().max(plans.len() * servers.len()),
            cases: told,
            compared,
            interrupted: summary.interrupted,
        };
        write_index(context, pages, &index)?;
    }
    // The directory is empty, and is removed, if the time budget allowed no case.
    if std::fs::remove_dir(&home).is_err() {
        link_last(&args.runs, &home);
    }
    report::summary(&context.out, &summary, how.jobs);
    Ok(exit(&summary, &how))
}

/// Builds the run options. If `few` is true, all run directories are kept by default.
fn how(context: &Context, args: &RunArgs, few: bool) -> How {
    let until = |most: Duration| {
        let most_us = u64::try_from(most.as_micros()).unwrap_or(u64::MAX);
        context.asked_us.saturating_add(most_us)
    };
    How {
        jobs: args.jobs,
        keep: args
            .keep
            .unwrap_or(if few { Keep::All } else { Keep::OnFail }),
        fail_fast: args.fail_fast,
        inconclusive_as: args.inconclusive_as,
        html: args.html.clone(),
        until_us: args.for_at_most.map(until),
    }
}

/// Writes the HTML index of all cases, and prints its path if it links to any report.
fn write_index(context: &Context, dir: &Path, index: &page::Index) -> Result<(), Failure> {
    let name = page::write_index(dir, index)?;
    if !index.compared.is_empty() || index.cases.iter().any(|case| case.report.is_some()) {
        context
            .out
            .line(&format!("HTML reports: {}", name.display()));
    }
    Ok(())
}

/// Resolves the `--server` values. The default is zkd.
fn servers(words: &[String]) -> Result<Vec<Servers>, Failure> {
    if words.is_empty() {
        return Ok(vec![Servers::find(None)?]);
    }
    words.iter().map(|word| Servers::find(Some(word))).collect()
}

/// Builds a case for every plan and server, or for the existing lab, and splits off those that this
/// host cannot run. A scenario that contradicts itself is a usage error.
fn cases(
    plans: &[Plan],
    servers: &[Servers],
    on: Option<&Guest>,
    args: &RunArgs,
) -> Result<(Vec<Case>, Vec<Unable>), Failure> {
    let (mut cases, mut unable) = (Vec::new(), Vec::new());
    let stall_limit_us = u64::try_from(args.stall_limit.as_micros()).unwrap_or(u64::MAX);
    for plan in plans {
        if let Some(guest) = on {
            cases.push(guest.case(plan.clone(), stall_limit_us)?);
            continue;
        }
        let net = able(args.net, plan);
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
                Err(why) => unable.push(Unable {
                    record: case.not_done(&why.cause),
                    why: why.clone(),
                }),
            }
        }
    }
    Ok((cases, unable))
}

/// Prints each unsupported case, followed by one hint.
fn tell_unable(context: &Context, unable: &[Unable]) {
    for one in unable {
        report::case(&context.out, &one.record);
    }
    if let Some(hint) = unable.first().and_then(|one| one.why.hint.as_ref()) {
        context.out.line(&format!("       {hint}"));
    }
}

fn count_unable(summary: &mut Summary, unable: Vec<Unable>, how: &How) {
    for one in unable {
        match how.inconclusive_as {
            Some(InconclusiveAs::Fail) => summary.failed += 1,
            // A case that did not run never counts as passed.
            _ => summary.skipped += 1,
        }
        summary.cases.push(one.record);
    }
}

/// Builds the report entry of a case that could not run.
fn not_done(one: &Unable, how: &How) -> page::Case {
    let record = serde_json::to_value(&one.record).unwrap_or_default();
    page::Case {
        run: page::RunJson::of(&record),
        report: None,
        cause: None,
        doubt: match how.inconclusive_as {
            Some(InconclusiveAs::Fail) => page::Doubt::Failed,
            _ => page::Doubt::Skipped,
        },
    }
}

/// Fails because no case can run. Still writes the JUnit report if the cause is the host.
fn none_can_be_done(
    unable: &[Unable],
    args: &RunArgs,
    juniting: &[page::Case],
) -> Result<Exit, Failure> {
    let Some(Unable { record, why }) = unable.first() else {
        return Ok(Exit::Ok);
    };
    if let Some(name) = args.junit.as_ref().filter(|_| why.exit != Exit::Usage) {
        page::write(name, &page::junit(juniting))?;
    }
    Err(nothing_was_started(&record.file, why))
}

/// Builds the entry of a case for the JUnit report and the index, if its run directory exists.
fn as_told(case: &Case, how: &How) -> Option<page::Case> {
    let run = page::read_run(&case.folder).ok()?;
    let has_passed = run.outcome == page::Outcome::Pass;
    let report = match &how.html {
        Some(dir) => dir.join(page_name(&case.folder)),
        None => case.folder.join("report.html"),
    };
    let stays = how.html.is_some() || how.keep.keeps(has_passed);
    Some(page::Case {
        run,
        report: (stays && report.is_file()).then(|| report.display().to_string()),
        cause: (!has_passed).then(|| page::cause(&case.folder)).flatten(),
        doubt: match how.inconclusive_as {
            None => page::Doubt::Skipped,
            Some(InconclusiveAs::Pass) => page::Doubt::Passed,
            Some(InconclusiveAs::Fail) => page::Doubt::Failed,
        },
    })
}

/// Returns the file name of a case's report in a shared directory.
fn page_name(folder: &Path) -> String {
    let case = folder.file_name().unwrap_or_default();
    format!("{}.html", case.to_string_lossy())
}

/// Builds the plan for every scenario and seed.
fn plans(scenarios: &[Scenario], args: &RunArgs) -> Result<Vec<Plan>, Failure> {
    let first = match args.seed {
        FirstSeed::Given(seed) => seed.0,
        FirstSeed::Random => Prng::new(now_us()).below(1 << 24),
    };
    let mut plans = Vec::new();
    for scenario in scenarios {
        let count = args.count.or(scenario.seeds).unwrap_or(1);
        for number in 0..count {
            let plan = Plan::of(scenario, HexSeed(first.wrapping_add(number)))?;
            plans.push(plan);
        }
    }
    Ok(plans)
}

/// The best network type that this host supports, detected once.
static BEST: OnceLock<NetKind> = OnceLock::new();

/// Returns the network type for a plan, or an error that names the scenario if this host cannot run
/// it.
pub(super) fn network(wanted: NetKind, plan: &Plan) -> Result<NetKind, Failure> {
    able(wanted, plan).map_err(|why| nothing_was_started(&plan.file, &why))
}

fn nothing_was_started(file: &str, why: &Failure) -> Failure {
    Failure {
        cause: format!("{file}: {}; nothing was started", why.cause),
        ..why.clone()
    }
}

/// Returns the network type for a plan, or an error that names what this host lacks.
fn able(wanted: NetKind, plan: &Plan) -> Result<NetKind, Failure> {
    if let Some(step) = plan.needs_clocks() {
        crate::wall::check().map_err(|failure| Failure {
            cause: format!("step {:?} ({}): {}", step.id, step.text(), failure.cause),
            ..failure
        })?;
    }
    let wish = match wanted {
        NetKind::Auto => plan.net.parse().unwrap_or(NetKind::Auto),
        given => given,
    };
    let kind = match wish {
        NetKind::Auto => *BEST.get_or_init(best_network),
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
    Err(if wish == NetKind::Loopback {
        Failure::usage(cause).hint("omit --net loopback to use the best available network type")
    } else {
        Failure::environment(cause).hint("`zklab doctor` shows what this host lacks")
    })
}

/// Assigns a run directory to every case. Creates and returns their parent, or the directory of a
/// single case.
pub(super) fn place(
    cases: &mut [Case],
    runs: &Path,
    is_single: bool,
    with_server: bool,
) -> Result<PathBuf, Failure> {
    let time = stamp().replace(':', "-").trim_end_matches('Z').to_owned();
    let name = match cases {
        [one] if is_single => format!("{time}_{}", one.plan.seed),
        _ => time,
    };
    let home = fresh(runs, &name);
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
fn fresh(runs: &Path, name: &str) -> PathBuf {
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
fn side_by_side(
    context: &Context,
    cases: &[Case],
    dir: &Path,
) -> Result<Vec<(String, PathBuf)>, Failure> {
    let mut pages = Vec::new();
    let mut told: Vec<&Plan> = Vec::new();
    for case in cases {
        if told.contains(&&case.plan) {
            continue;
        }
        told.push(&case.plan);
        let alike = cases.iter().filter(|other| other.plan == case.plan);
        let folders: Vec<page::Folder> = alike
            .filter_map(|case| page::Folder::read(&case.folder).ok())
            .collect();
        if folders.len() < 2 {
            continue;
        }
        let name = dir.join(format!("{}-{}.html", case.plan.stem, case.plan.seed));
        page::write(&name, &page::compare(&folders))?;
        report::side_by_side(&context.out, &folders, &name);
        pages.push((format!("{}/{}", case.plan.stem, case.plan.seed), name));
    }
    Ok(pages)
}

/// Writes the HTML report of a case, unless it passed and no report is wanted.
fn write_page(record: &RunRecord, folder: &Path, how: &How) {
    if record.verdict == Verdict::Pass && how.html.is_none() && how.keep != Keep::All {
        return;
    }
    // A failure to write the report must not lose the verdict.
    let Ok(name) = page::write_html(folder) else {
        return;
    };
    if let Some(dir) = &how.html {
        let _ = std::fs::copy(name, dir.join(page_name(folder)));
    }
}

/// Runs the cases, `jobs` at a time, and prints each result as it arrives.
pub(super) fn carry_out(context: &Context, cases: &[Case], how: &How) -> Result<Summary, Failure> {
    carry_out_and(context, cases, how, |_| ())
}

/// Like [`run_cases`], but calls `inspect` for every case before its run directory may be deleted.
fn carry_out_and(
    context: &Context,
    cases: &[Case],
    how: &How,
    mut look: impl FnMut(&Case),
) -> Result<Summary, Failure> {
    let out = &context.out;
    let begun = now_us();
    interrupt::listen()?;
    // Start monitoring the host now.
    let _ = HostMeter::start();
    let progress = Progress::bar(out, cases.len() as u64);
    let work = Arc::new(Work {
        queue: Mutex::new(Queue::new(cases, how.until_us)),
        enough: AtomicBool::new(false),
    });
    let (tell, told) = mpsc::channel();
    let mut summary = Summary {
        v: 1,
        ..Summary::default()
    };
    for _ in 0..how.jobs {
        let (work, tell, fail_fast) = (Arc::clone(&work), tell.clone(), how.fail_fast);
        thread::Builder::new()
            .spawn(move || work.carry_out(&tell, fail_fast))
            .doing(|| "cannot start a thread".to_owned())?;
    }
    drop(tell);
    loop {
        let (index, done) = match told.recv_timeout(LOOK) {
            Ok(one) => one,
            Err(RecvTimeoutError::Disconnected) => break,
            // Running labs stop when this process exits.
            Err(RecvTimeoutError::Timeout) if interrupt::has_come() => {
                summary.interrupted = true;
                cases.iter().for_each(named::leave);
                break;
            }
            Err(RecvTimeoutError::Timeout) => continue,
        };
        let (case, record) = (&cases[index], done?);
        named::clean(case);
        let failed = count(&mut summary, record.verdict, how);
        progress.step(&format!(
            "{} passed, {} failed, {} skipped",
            summary.passed, summary.failed, summary.skipped
        ));
        write_page(&record, &case.folder, how);
        progress.line_with(|| report::case(out, &record));
        look(case);
        keep(case, &record, how);
        if failed && how.fail_fast {
            work.enough.store(true, Ordering::Relaxed);
        }
        summary.cases.push(RunRecord {
            checks: Vec::new(),
            ..record
        });
    }
    if how.until_us.is_some() && !summary.interrupted && !work.enough.load(Ordering::Relaxed) {
        summary.left_out = work.queue().left();
    }
    summary.ms = ms(now_us() - begun);
    Ok(summary)
}

/// State that the worker threads share.
struct Work {
    queue: Mutex<Queue>,
    /// When set, no more cases are started.
    enough: AtomicBool,
}

impl Work {
    fn queue(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Runs cases from the queue and sends each result.
    fn carry_out(&self, tell: &mpsc::Sender<(usize, Result<RunRecord, Failure>)>, fail_fast: bool) {
        while !self.enough.load(Ordering::Relaxed) {
            let begun = now_us();
            let next = self.queue().next(begun);
            let Some((index, case)) = next else { break };
            let done = crate::scenario::run(&case);
            self.queue().learn(&case.plan, now_us() - begun);
            let is_enough = done.as_ref().is_ok_and(|record| {
                !matches!(record.verdict, Verdict::Pass | Verdict::Inconclusive)
            });
            if fail_fast && is_enough {
                self.enough.store(true, Ordering::Relaxed);
            }
            if tell.send((index, done)).is_err() {
                break;
            }
        }
    }
}

/// Adds a verdict to the summary. Returns true if it counts as failed.
fn count(summary: &mut Summary, verdict: Verdict, how: &How) -> bool {
    match (verdict, how.inconclusive_as) {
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
fn keep(case: &Case, record: &RunRecord, how: &How) {
    if !how.keep.keeps(record.verdict == Verdict::Pass)
        && let Ok(folder) = Folder::open(&case.folder)
    {
        folder.remove();
    }
}

/// Returns the exit status for the worst verdict of all cases.
pub(super) fn exit(summary: &Summary, how: &How) -> Exit {
    if summary.interrupted {
        return Exit::Interrupted;
    }
    let worst = summary
        .cases
        .iter()
        .map(|case| case.verdict)
        .max_by_key(|v| v.rank());
    match (worst, how.inconclusive_as) {
        // The time budget allowed no case.
        (None, _) if summary.left_out > 0 => Exit::Inconclusive,
        (None, _) => Exit::Ok,
        (Some(Verdict::Inconclusive), Some(InconclusiveAs::Pass)) => Exit::Ok,
        (Some(Verdict::Inconclusive), Some(InconclusiveAs::Fail)) => Exit::Missed,
        (Some(verdict), _) => verdict.exit(),
    }
}
