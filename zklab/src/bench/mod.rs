//! `zklab bench`: starts ensembles, measures them alternately and compares the results.

pub mod args;
mod baseline;
mod catch_up;
mod election;
mod labs;
mod load;
mod processes;
pub mod report;
mod start;
mod target;
mod tree;
mod warm_up;

use std::path::Path;

use nix::sys::resource::{Resource, getrlimit, setrlimit};
use zklab_base::error::{ErrorContext as _, Exit, LabError};
use zklab_bench::{BackgroundClients, BackgroundStats, HostLoadMeter};

use self::args::{BenchArgs, BenchMode};
pub(super) use self::processes::{WORKER_COMMAND, run_worker};
use self::report::{BenchReport, ComparedServer, Metric, Round, Unit, charts, page};
use self::target::{BenchTarget, ServerSource};
use crate::context::Context;
use crate::output::progress::Progress;
use crate::report::run::write;

/// File descriptors reserved for anything but client connections: log files, listeners and the lab.
const RESERVED_FDS: u64 = 512;

pub(super) fn run(context: &mut Context, args: &BenchArgs) -> Result<Exit, LabError> {
    let origins = ServerSource::from_args(args)?;
    labs::validate(context, args, &origins)?;
    if args.mode != BenchMode::Idle {
        raise_fd_limit(u64::from(args.clients))?;
    }
    if args.rate.is_some() && args.mode != BenchMode::Tree && !baseline::supports(args.mode) {
        context
            .out
            .stderr_line("warning: --rate has no effect on this benchmark");
    }

    let mut report = match args.mode {
        BenchMode::Floor => baseline::measure(context, args),
        BenchMode::Start => start::measure(context, args, &origins),
        BenchMode::Election => with_targets(context, args, &origins, election::measure),
        BenchMode::Tree => with_targets(context, args, &origins, tree::measure),
        BenchMode::CatchUp => with_targets(context, args, &origins, catch_up::measure),
        _ => with_targets(context, args, &origins, load::measure),
    }?;
    if args.floor && args.mode != BenchMode::Floor && !baseline::supports(args.mode) {
        baseline::add_single_request_baseline(context, args, &mut report)?;
    }

    if let Some(file) = &args.html {
        write(file, &page(&report))?;
    }
    if let Some(dir) = &args.svg {
        write_charts(&report, dir)?;
    }
    report.show(&context.out);
    Ok(report.exit())
}

/// Writes each chart to an SVG file in `dir`.
fn write_charts(report: &BenchReport, dir: &Path) -> Result<(), LabError> {
    std::fs::create_dir_all(dir).doing(|| format!("cannot create {}", dir.display()))?;
    for picture in charts(report) {
        write(&dir.join(format!("{}.svg", picture.name)), &picture.svg)?;
    }
    Ok(())
}

/// Starts all ensembles, calls `measure`, and stops them again even if it fails.
fn with_targets(
    context: &Context,
    args: &BenchArgs,
    origins: &[ServerSource],
    measure: fn(&Context, &BenchArgs, &mut [BenchTarget]) -> Result<BenchReport, LabError>,
) -> Result<BenchReport, LabError> {
    let mut targets = Vec::new();
    let report = start_targets(context, args, origins, &mut targets)
        .and_then(|()| measure(context, args, &mut targets));
    for subject in targets {
        // Keep the results even if a lab fails to stop. `zklab ls` still lists that lab.
        let _ = subject.stop();
    }
    report
}

/// Starts the ensembles. On failure, `into` holds those that were already started.
fn start_targets(
    context: &Context,
    args: &BenchArgs,
    origins: &[ServerSource],
    into: &mut Vec<BenchTarget>,
) -> Result<(), LabError> {
    for (number, origin) in origins.iter().enumerate() {
        into.push(BenchTarget::new(
            context,
            origin,
            args.ensemble_size(),
            number,
        )?);
    }
    if let [first, second] = into.as_mut_slice()
        && first.name == second.name
    {
        first.name.push_str(", first");
        second.name.push_str(", second");
    }
    Ok(())
}

/// Runs all rounds, measuring each target once per round.
///
/// # Errors
/// Same as [`alternate_rounds`].
fn run_rounds(
    context: &Context,
    args: &BenchArgs,
    targets: &mut [BenchTarget],
    mut measure_round: impl FnMut(&mut BenchTarget, u32, &mut Round) -> Result<(), LabError>,
) -> Result<Vec<ComparedServer>, LabError> {
    let names = targets.iter().map(|subject| subject.name.as_str());
    let mut candidates: Vec<ComparedServer> = names.map(ComparedServer::new).collect();
    alternate_rounds(
        targets,
        &mut candidates,
        args.rounds,
        |subject, round, measured| {
            let doing = format!("{}, round {} of {}", subject.name, round + 1, args.rounds);
            let _progress = Progress::start(&context.out, &doing);
            let meter = HostLoadMeter::start();
            measure_round(subject, round, measured)?;
            // External servers may run on this host, and must not be counted as unrelated load.
            measured.others = (!subject.pids.is_empty()).then(|| meter.finish());
            Ok(())
        },
    )?;
    Ok(candidates)
}

/// Measures all targets round by round. A target that fails keeps its results so far and is skipped
/// from then on.
///
/// # Errors
/// Returns the first error once all targets have failed.
fn alternate_rounds<S>(
    targets: &mut [S],
    candidates: &mut [ComparedServer],
    rounds: u32,
    mut measure_round: impl FnMut(&mut S, u32, &mut Round) -> Result<(), LabError>,
) -> Result<(), LabError> {
    let mut first_failure = None;
    for round in 0..rounds {
        for (subject, side) in targets.iter_mut().zip(&mut *candidates) {
            if side.failed.is_some() {
                continue;
            }

            let mut measured = Round::default();
            if let Err(failure) = measure_round(subject, round, &mut measured) {
                side.failed = Some(format!("round {}: {failure}", round + 1));
                first_failure.get_or_insert(failure);
            }
            side.rounds.push(measured);
        }

        if candidates.iter().all(|side| side.failed.is_some())
            && let Some(failure) = first_failure
        {
            return Err(failure);
        }
    }
    Ok(())
}

/// Raises the open-file limit so that this process and the servers it starts can have `clients`
/// connections.
fn raise_fd_limit(clients: u64) -> Result<(), LabError> {
    let cannot = || "cannot read the open-file limit".to_owned();
    let (soft, hard) = getrlimit(Resource::RLIMIT_NOFILE).doing(cannot)?;
    let needed = clients + RESERVED_FDS;
    if soft >= needed {
        return Ok(());
    }
    setrlimit(Resource::RLIMIT_NOFILE, needed, hard.max(needed)).map_err(|error| {
        LabError::environment(format!(
            "{clients} clients need {needed} open files, and the limit is {hard}: {error}"
        ))
        .hint(format!("run `ulimit -n {needed}` first, or run as root"))
    })
}

/// Returns the definitions of the background clients' metrics.
fn background_metrics() -> Vec<Metric> {
    let micros = |key: &str, head: &str, name: &str| Metric::new(key, head, name, Unit::Micros);
    vec![
        micros("others_p99", "BG P99", "p99 latency of background clients"),
        micros(
            "others_max",
            "BG MAX",
            "maximum latency of background clients",
        ),
        Metric::new(
            "late_beats",
            "LATE PINGS",
            "late heartbeats of background clients",
            Unit::Count,
        )
        .exclude_from_comparison(),
    ]
}

fn put_background_stats(round: &mut Round, stats: BackgroundStats) {
    let worse = |of: fn(&zklab_bench::Latency) -> f64| of(&stats.reads).max(of(&stats.writes));
    round.put("others_p99", worse(|latency| latency.p99_us));
    round.put("others_max", worse(|latency| latency.max_us));
    round.put("late_beats", stats.late as f64);
    round.bystanders = Some(stats);
}

/// Runs `action` while background clients use `servers`, and adds their statistics to `round`.
fn with_background_clients<T>(
    servers: &[std::net::SocketAddr],
    round: &mut Round,
    action: impl FnOnce(&BackgroundClients) -> Result<T, LabError>,
) -> Result<T, LabError> {
    let background = BackgroundClients::start(servers)?;
    let done = action(&background);
    let stats = background.finish();
    let done = done?;
    put_background_stats(round, stats?);
    Ok(done)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rounds(lives: [u32; 2]) -> (Result<(), LabError>, Vec<ComparedServer>) {
        let mut sides = vec![ComparedServer::new("a"), ComparedServer::new("b")];
        let mut subjects = lives;
        let done = alternate_rounds(&mut subjects, &mut sides, 3, |lives, round, measured| {
            measured.put("memory", f64::from(round));
            if *lives == round {
                return Err(LabError::environment("it answers no more"));
            }
            measured.put("rate", 1.0);
            Ok(())
        });
        (done, sides)
    }

    #[test]
    fn failed_target_does_not_stop_the_others() {
        let (done, sides) = rounds([9, 1]);
        assert!(done.is_ok());
        let counts: Vec<usize> = sides.iter().map(|side| side.rounds.len()).collect();
        assert_eq!(counts, [3, 2]);
        // The results from before the failure are kept.
        assert_eq!(sides[1].rounds[1].figures.len(), 1);
        let failed = sides[1].failed.as_deref();
        assert_eq!(failed, Some("round 2: it answers no more"));
        assert!(sides[0].failed.is_none());
    }

    #[test]
    fn fails_if_all_targets_fail() {
        let (done, sides) = rounds([1, 0]);
        assert!(done.is_err());
        let counts: Vec<usize> = sides.iter().map(|side| side.rounds.len()).collect();
        assert_eq!(counts, [2, 1]);
    }
}
