//! Measures the baseline, either on its own or next to another benchmark.
//!
//! Short trials choose the relays' I/O strategy, which is then measured for as long as a server. The
//! best of several short runs would omit the host's noise, which the servers' figures include.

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

/// Maximum duration of the trial of each relay mode.
const TRIAL_DURATION_MAX: Duration = Duration::from_secs(1);
/// Maximum warm-up of a relay, which only has caches to warm up.
const WARM_UP_MAX: Duration = Duration::from_millis(100);

/// Name of the baseline's row in reports.
const BASELINE_ROW_NAME: &str = "baseline";
const BASELINE_NOTE: &str = "The baseline is local processes that only relay and fsync each \
    request, with no protocol, data tree or log format. Short trials choose the fastest of several \
    I/O strategies, which is then measured for as long as a server.";

/// The relays of one workload, with the strategy that has won the trials.
pub(super) struct Baseline {
    mode: RelayMode,
    /// The result of each strategy's trial.
    trials: Vec<(RelayMode, Round)>,
    rounds: Vec<Round>,
}

impl Baseline {
    /// Tries each relay mode on the workload of `plan`, and chooses the fastest.
    pub(super) fn choose(
        context: &Context,
        args: &BenchArgs,
        plan: &BenchPlan,
    ) -> Result<Self, LabError> {
        let trial = BenchPlan {
            length: plan.length.min(TRIAL_DURATION_MAX),
            ..plan.clone()
        };
        let mut trials = Vec::new();
        for mode in RelayMode::applicable_modes(plan.work, &dir_on_data_file_system(args)?) {
            trials.push((mode, measure_mode(context, args, &trial, mode)?));
        }

        let cost_of = |(_, round): &&(RelayMode, Round)| cost(round, plan.rate.is_some());
        let fastest = trials
            .iter()
            .min_by(|first, second| cost_of(first).total_cmp(&cost_of(second)));
        Ok(Self {
            mode: fastest
                .expect("some relay mode applies to every workload")
                .0,
            trials,
            rounds: Vec::new(),
        })
    }

    /// Measures the chosen mode for one round, and returns its figures.
    pub(super) fn measure_round(
        &mut self,
        context: &Context,
        args: &BenchArgs,
        plan: &BenchPlan,
    ) -> Result<&Round, LabError> {
        Ok(self
            .rounds
            .push_mut(measure_mode(context, args, plan, self.mode)?))
    }

    /// Returns the number of rounds that have been measured.
    pub(super) fn round_count(&self) -> usize {
        self.rounds.len()
    }

    fn note(&self) -> String {
        format!("{BASELINE_NOTE} The fastest was: {}.", self.mode.name)
    }

    /// Adds the rounds to a report.
    pub(super) fn add_to(self, report: &mut BenchReport) {
        report.notes.push(self.note());
        report.set_baseline(ComparedServer {
            rounds: self.rounds,
            ..ComparedServer::new(BASELINE_ROW_NAME)
        });
    }
}

/// Ranks a trial; lower is better. At a fixed rate, the throughput of all modes is the same.
fn cost(round: &Round, has_fixed_rate: bool) -> f64 {
    let cost = match has_fixed_rate {
        true => round.figures.get("p50").copied(),
        false => round.figures.get("rate").map(|rate| -rate),
    };
    cost.unwrap_or(f64::INFINITY)
}

/// Adds the figures of sequential reads to those of sequential writes.
fn with_reads(writes: &Round, reads: Option<&Round>) -> Round {
    let mut round = writes.clone();
    let read = |key: &str| reads?.figures.get(key).copied();
    round.put("read_p50", read("p50"));
    round.put("read_cpu", read("cpu"));
    round
}

/// Runs `bench floor`: shows the trial of every relay mode, and measures the fastest.
pub(super) fn measure(context: &Context, args: &BenchArgs) -> Result<BenchReport, LabError> {
    let write_plan = sequential_plan(args, Workload::Write);
    let read_plan = sequential_plan(args, Workload::Read);
    let mut writes = Baseline::choose(context, args, &write_plan)?;
    let mut reads = Baseline::choose(context, args, &read_plan)?;

    let mut candidates = Vec::new();
    for (index, (mode, round)) in writes.trials.iter().enumerate() {
        let read = reads.trials.get(index).map(|(_, round)| round);
        candidates.push(ComparedServer {
            rounds: vec![with_reads(round, read)],
            ..ComparedServer::new(mode.name)
        });
    }

    let chosen = candidates.push_mut(ComparedServer::new(BASELINE_ROW_NAME));
    for _ in 0..args.rounds {
        let write = writes.measure_round(context, args, &write_plan)?;
        let read = reads.measure_round(context, args, &read_plan)?;
        chosen.rounds.push(with_reads(write, Some(read)));
    }

    let kinds = [
        ("p50", "WRITE", "median write latency"),
        ("p99", "P99", "p99 write latency"),
        ("cpu", "CPU/WRITE", "CPU time per write"),
        ("read_p50", "READ", "median read latency"),
        ("read_cpu", "CPU/READ", "CPU time per read"),
    ];
    let kinds = kinds.map(|(key, head, name)| Metric::new(key, head, name, Unit::Micros));
    let notes = vec![writes.note()];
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
    let plan = sequential_plan(args, work);
    let mut baseline = Baseline::choose(context, args, &plan)?;
    let one = &baseline.measure_round(context, args, &plan)?.figures;

    let mut unit = Round::default();
    for kind in report.kinds.iter().filter(|kind| kind.unit == Unit::Micros) {
        unit.put(&kind.key, one.get(&kind.key).or(one.get("p50")).copied());
    }
    baseline.rounds = vec![unit; args.rounds as usize];
    baseline.add_to(report);

    let note = format!(
        "The baseline cannot run this workload, so its times are those of a single {operation}."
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

/// Starts the relays in one mode, and runs `plan` on them.
fn measure_mode(
    context: &Context,
    args: &BenchArgs,
    plan: &BenchPlan,
    mode: RelayMode,
) -> Result<Round, LabError> {
    let _progress = Progress::start(&context.out, &format!("baseline: {}", mode.name));
    let dir = dir_on_data_file_system(args)?;
    let relays = Relays::start(mode, args.server_count(), &dir, plan)?;
    let plan = BenchPlan {
        servers: relays.servers.clone(),
        keys: 1,
        warm_up: plan.warm_up.min(WARM_UP_MAX),
        ..plan.clone()
    };

    let mut used = ResourceUsage::default();
    let outcome = zklab_bench::run(&plan, &mut |milestone| match milestone {
        Milestone::Ready => {}
        Milestone::Begin | Milestone::End => used = ResourceUsage::of(&relays.pids()).since(&used),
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
    Ok(round)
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn trial_is_ranked_by_throughput_or_at_a_fixed_rate_by_latency() {
        let round = |rate: f64, p50: f64| {
            let mut round = Round::default();
            round.put("rate", rate);
            round.put("p50", p50);
            round
        };
        let busy = round(900.0, 70.0);
        let quick = round(800.0, 60.0);

        assert!(cost(&busy, false) < cost(&quick, false));
        assert!(cost(&quick, true) < cost(&busy, true));
        for has_fixed_rate in [false, true] {
            assert!(cost(&busy, has_fixed_rate) < cost(&Round::default(), has_fixed_rate));
        }
    }
}
