//! Measures the baseline ("floor"), either on its own or next to another benchmark.

use std::path::PathBuf;
use std::time::Duration;

use zklab_base::error::{ErrorContext as _, LabError};
use zklab_bench::baseline::{RelayMode, Relays};
use zklab_bench::{BenchPlan, Milestone, ResourceUsage, Workload};
use zklab_ensemble::supervisor::description::LabDescription;
use zklab_ensemble::supervisor::lab_dir::RuntimeDir;

use super::args::{BenchArgs, BenchMode};
use super::load;
use super::report::{BenchReport, ComparedServer, Metric, Round, Unit};
use crate::context::Context;
use crate::output::progress::Progress;

/// Upper limits for the measurement and warm-up of each relay mode. A relay only has caches to warm
/// up.
const MEASUREMENT_DURATION_MAX: Duration = Duration::from_secs(1);
const WARM_UP_MAX: Duration = Duration::from_millis(100);

/// Name of the baseline's row in reports.
const BASELINE_ROW_NAME: &str = "floor";
const BASELINE_NOTE: &str = "The floor is a baseline: local processes that only relay and fsync each \
    request, with no protocol, data tree or log format. Several I/O strategies are measured, and \
    the best result is used for each metric.";

/// Runs `bench floor`: measures sequential writes and reads in every relay mode.
pub(super) fn measure(context: &Context, args: &BenchArgs) -> Result<BenchReport, LabError> {
    let mut candidates = Vec::<ComparedServer>::new();
    let mut floor = ComparedServer::new(BASELINE_ROW_NAME);
    for _ in 0..args.rounds {
        let mut modes = measure_all_modes(context, args, &sequential_plan(args, Workload::Write))?;
        let reads = measure_all_modes(context, args, &sequential_plan(args, Workload::Read))?;
        for ((_, round), (_, read)) in modes.iter_mut().zip(reads) {
            round.put("read_p50", read.figures.get("p50").copied());
            round.put("read_cpu", read.figures.get("cpu").copied());
        }

        floor.rounds.push(best(&modes));
        let new = modes.iter().skip(candidates.len());
        candidates.extend(new.map(|(mode, _)| ComparedServer::new(mode.name)));
        for (side, (_, round)) in candidates.iter_mut().zip(modes) {
            side.rounds.push(round);
        }
    }
    candidates.push(floor);

    let kinds = [
        ("p50", "WRITE", "median write latency"),
        ("p99", "P99", "p99 write latency"),
        ("cpu", "CPU/WRITE", "CPU time per write"),
        ("read_p50", "READ", "median read latency"),
        ("read_cpu", "CPU/READ", "CPU time per read"),
    ];
    let kinds = kinds.map(|(key, head, name)| Metric::new(key, head, name, Unit::Micros));
    let notes = vec![BASELINE_NOTE.to_owned()];
    Ok(BenchReport::new(
        args.describe(),
        notes,
        kinds.into(),
        candidates,
    ))
}

/// Returns true if relays can run the workload of this benchmark.
pub(super) fn supports(mode: BenchMode) -> bool {
    use BenchMode::{Children, Create, Mix, Multi, Read, Write};
    matches!(mode, Read | Write | Create | Mix | Multi | Children)
}

/// Measures one baseline round with the workload of `plan`.
pub(super) fn measure_round(
    context: &Context,
    args: &BenchArgs,
    plan: &BenchPlan,
) -> Result<Round, LabError> {
    Ok(best(&measure_all_modes(context, args, plan)?))
}

/// Adds the baseline's rounds to a report.
pub(super) fn add_to_report(report: &mut BenchReport, rounds: Vec<Round>) {
    report.notes.push(BASELINE_NOTE.to_owned());
    report.set_baseline(ComparedServer {
        rounds,
        ..ComparedServer::new(BASELINE_ROW_NAME)
    });
}

/// Adds a baseline for benchmarks that relays cannot run, such as elections. Every time is compared
/// with a single baseline write or, for idle sessions, a single read.
pub(super) fn add_single_request_baseline(
    context: &Context,
    args: &BenchArgs,
    report: &mut BenchReport,
) -> Result<(), LabError> {
    let (work, operation) = match args.mode {
        BenchMode::Idle => (Workload::Read, "read"),
        _ => (Workload::Write, "write"),
    };
    let one = measure_round(context, args, &sequential_plan(args, work))?.figures;
    let mut unit = Round::default();
    for kind in report.kinds.iter().filter(|kind| kind.unit == Unit::Micros) {
        unit.put(&kind.key, one.get(&kind.key).or(one.get("p50")).copied());
    }
    add_to_report(report, vec![unit; args.rounds as usize]);
    let note = format!(
        "The floor cannot run this workload, so its times are those of a single {operation}."
    );
    report.notes.push(note);
    Ok(())
}

fn sequential_plan(args: &BenchArgs, work: Workload) -> BenchPlan {
    BenchPlan {
        clients: 1,
        depth: 1,
        keys: 1,
        rate: None,
        work,
        ..load::plan(args, &[], 0)
    }
}

fn measure_all_modes(
    context: &Context,
    args: &BenchArgs,
    plan: &BenchPlan,
) -> Result<Vec<(RelayMode, Round)>, LabError> {
    let dir = dir_on_data_file_system(args)?;
    let measure = |mode: RelayMode| {
        let _progress = Progress::start(&context.out, &format!("floor: {}", mode.name));
        let relays = Relays::start(mode, args.server_count(), &dir, plan)?;
        let plan = BenchPlan {
            servers: relays.servers.clone(),
            keys: 1,
            length: plan.length.min(MEASUREMENT_DURATION_MAX),
            warm_up: plan.warm_up.min(WARM_UP_MAX),
            ..plan.clone()
        };

        let mut used = ResourceUsage::default();
        let outcome = zklab_bench::run(&plan, &mut |milestone| match milestone {
            Milestone::Ready => {}
            Milestone::Begin | Milestone::End => {
                used = ResourceUsage::of(&relays.pids()).since(&used)
            }
        })?;
        if outcome.lost > 0 {
            let cause = format!(
                "a relay process ({}) lost its client connections",
                mode.name
            );
            return Err(LabError::environment(cause));
        }

        let mut round = Round::default();
        // Without any response the latency would be 0, and would be picked as the best.
        if outcome.ops > 0 {
            load::put_outcome(&mut round, &outcome);
            round.put("cpu", used.cpu_us as f64 / outcome.ops as f64);
        }
        Ok((mode, round))
    };

    let modes = RelayMode::applicable_modes(plan.work, &dir);
    modes.into_iter().map(measure).collect()
}

/// Returns a directory on the same file system as the servers' data.
fn dir_on_data_file_system(args: &BenchArgs) -> Result<PathBuf, LabError> {
    let location = LabDescription::data_location(args.lab.data_location());
    let data = RuntimeDir::open()?.data_dir(&location, BASELINE_ROW_NAME)?;
    // The two innermost directories belong to labs, and the last lab to stop removes them.
    let is_shared = matches!(args.lab.data_location(), "tmpfs" | "disk");
    let mut lasting = data.ancestors().skip(if is_shared { 2 } else { 0 });
    let there = lasting.find(|dir| dir.exists()).unwrap_or(&data);
    let dir = there.canonicalize();
    dir.doing(|| format!("cannot find {}", data.display()))
}

fn best(modes: &[(RelayMode, Round)]) -> Round {
    let mut best = Round::default();
    for (key, &value) in modes.iter().flat_map(|(_, round)| &round.figures) {
        let better = if key == "rate" { f64::max } else { f64::min };
        let so_far = best.figures.get(key).copied().unwrap_or(value);
        best.put(key, better(so_far, value));
    }
    best
}
