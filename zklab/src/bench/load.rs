//! Throughput benchmarks: measures the clients' latency and the servers' resource usage.

use std::net::SocketAddr;
use std::process;

use zklab_base::error::LabError;
use zklab_bench::contention::{amdahl_speedup, driver_and_client_cpu_ns};
use zklab_bench::{
    BackgroundClients, BenchPlan, Measurement, Milestone, MntrResponses, PendingMntr,
    ResourceUsage, WarmUpDetector, Workload,
};

use super::args::{BenchArgs, BenchMode};
use super::baseline::Baseline;
use super::report::{BenchReport, Metric, Round, Unit, UsagePerOp};
use super::target::BenchTarget;
use super::{background_metrics, baseline, processes, put_background_stats, run_rounds, warm_up};
use crate::context::Context;

/// Key, column heading and description of each metric of `--connections-on`.
const CONTENTION_METRICS: [(&str, &str, &str); 5] = [
    (
        "lock_waits",
        "WAITS/1000",
        "lock waits per 1,000 operations",
    ),
    (
        "core_queue",
        "QUEUE",
        "mean length of the event loop's input queue",
    ),
    (
        "core_share",
        "CORE %",
        "event loop's share of the CPU time of the event loop and client threads",
    ),
    ("growth_4", "4 CPUS", "estimated speedup on 4 CPUs"),
    ("growth_8", "8 CPUS", "estimated speedup on 8 CPUs"),
];

const FULL_LOAD_NOTE: &str = "Apache ZooKeeper was first warmed up at full load. Memory is not \
    shown, because the JVM keeps the heap of that load.";

pub(super) fn measure(
    context: &Context,
    args: &BenchArgs,
    targets: &mut [BenchTarget],
) -> Result<BenchReport, LabError> {
    let mut relays: Option<Baseline> = None;
    let mut has_exceeded_rate = false;
    let sides = run_rounds(context, args, targets, |subject, round, measured| {
        let plan = plan(args, &subject.addresses_leader_first(), u64::from(round));
        let at_full_load = match round {
            0 => warm_up::compile_at_full_load(args, &plan, subject)?,
            _ => None,
        };
        has_exceeded_rate |= at_full_load.is_some();

        let mut detector = warm_up::detector(args, &plan, subject, round == 0);
        *measured = one_round(args, &plan, subject, detector.as_mut())?;
        let at_rate = detector.and_then(|detector| detector.result());
        let automatic = at_full_load.into_iter().chain(at_rate).reduce(warm_up::sum);
        measured.warm_up = Some(automatic.unwrap_or_else(|| warm_up::fixed_duration_result(&plan)));

        if args.floor && baseline::supports(args.mode) {
            let relays = match &mut relays {
                Some(relays) => relays,
                None => relays.insert(Baseline::choose(context, args, &plan)?),
            };
            if relays.round_count() <= round as usize {
                relays.measure_round(context, args, &plan)?;
            }
        }
        Ok(())
    })?;

    let mut kinds = metrics(args.mode);
    let mut notes = notes(args);
    if has_exceeded_rate {
        kinds.retain(|kind| kind.key != "memory");
        notes.push(FULL_LOAD_NOTE.to_owned());
    }

    let mut report = BenchReport::new(args.describe(), notes, kinds, sides);
    if let Some(relays) = relays {
        relays.add_to(&mut report);
    }
    Ok(report)
}

fn metrics(mode: BenchMode) -> Vec<Metric> {
    let micros = |key: &str, head: &str, name: &str| Metric::new(key, head, name, Unit::Micros);
    let mut kinds = vec![
        Metric::new("rate", "OPS/S", "operations per second", Unit::PerSecond).higher_is_better(),
        micros("p50", "P50", "median latency"),
        micros("p99", "P99", "p99 latency"),
        micros("p999", "P99.9", "p99.9 latency").exclude_from_comparison(),
        micros("max", "MAX", "maximum latency").exclude_from_comparison(),
        micros("cpu", "CPU/OP", "CPU time per operation, all servers"),
        Metric::new(
            "syncs",
            "SYNCS/OP",
            "fsyncs per operation, all servers",
            Unit::Count,
        )
        .exclude_from_comparison(),
        Metric::new(
            "disk",
            "DISK/OP",
            "bytes written to disk per operation, in whole pages",
            Unit::Bytes,
        )
        .exclude_from_comparison(),
        Metric::new(
            "memory",
            "MEMORY",
            "resident memory of all servers",
            Unit::Bytes,
        ),
    ];

    if mode == BenchMode::Idle {
        let name = "late heartbeats and lost sessions";
        kinds.push(Metric::new("late", "LATE", name, Unit::Count).exclude_from_comparison());
    }
    kinds.extend(background_metrics());

    // Put these columns early, so that they fit in the terminal. They appear only on request.
    let counts = CONTENTION_METRICS.map(|(key, head, name)| {
        Metric::new(key, head, name, Unit::Count).exclude_from_comparison()
    });
    kinds.splice(6..6, counts);
    kinds
}

fn notes(args: &BenchArgs) -> Vec<String> {
    let operation = match args.mode {
        BenchMode::Read => "one getData, from request to response",
        BenchMode::Write => "one setData, from request to response",
        BenchMode::Create => "one create, from request to response",
        BenchMode::Mix => "one getData or setData, from request to response",
        BenchMode::Multi => "one multi of several setData operations, from request to response",
        BenchMode::Children => "one getChildren, from the request to the end of the response",
        BenchMode::Idle => {
            "one heartbeat of an idle session, from its scheduled send time to the response; it \
             counts as failed if it takes longer than a third of the session timeout"
        }
        BenchMode::Watch => {
            "one watch notification, from the write to its arrival at a watching client"
        }
        _ => "one session: connect, create an ephemeral znode, and close",
    };
    let mut notes = vec![format!("An operation is {operation}.")];
    if matches!(
        args.mode,
        BenchMode::Idle | BenchMode::Watch | BenchMode::Churn
    ) {
        return notes;
    }

    match args.rate {
        Some(rate) => notes.push(format!(
            "Open loop: {rate} operations are sent per second whether or not the servers keep up. \
             Latency is measured from the scheduled send time."
        )),
        None => notes.push(format!(
            "Closed loop: each of the {} clients keeps {} in flight and sends the next after each \
             response. A slower server therefore receives fewer requests, and latency and \
             throughput are not independent results.",
            args.clients,
            match args.depth {
                1 => "one request".to_owned(),
                depth => format!("{depth} requests"),
            }
        )),
    }
    notes
}

pub(super) fn plan(args: &BenchArgs, servers: &[SocketAddr], round: u64) -> BenchPlan {
    BenchPlan {
        servers: servers.to_vec(),
        clients: args.clients as usize,
        depth: args.depth as usize,
        work: match args.mode {
            BenchMode::Read => Workload::Read,
            BenchMode::Create => Workload::Create,
            BenchMode::Mix => Workload::Mix {
                reads: args.ratio.0,
                writes: args.ratio.1,
            },
            BenchMode::Multi => Workload::Multi { parts: args.parts },
            BenchMode::Children => Workload::Children,
            // The remaining benchmarks generate their own requests.
            _ => Workload::Write,
        },
        size: args.size as usize,
        keys: u64::from(args.keys()),
        warm_up: args.warm_up,
        length: args.for_,
        rate: args.rate.map(f64::from),
        session_timeout: args.session_timeout,
        seed: 1 + round,
    }
}

/// Counters sampled at the start and at the end of a measurement.
#[derive(Default)]
struct UsageSnapshot {
    servers: ResourceUsage,
    generator: ResourceUsage,
    driver_and_client_cpu_ns: [u64; 2],
}

fn one_round(
    args: &BenchArgs,
    plan: &BenchPlan,
    target: &BenchTarget,
    detector: Option<&mut WarmUpDetector>,
) -> Result<Round, LabError> {
    let background = match args.bystanders {
        true => Some(BackgroundClients::start(&target.servers)?),
        false => None,
    };

    let mut before = UsageSnapshot::default();
    let mut after = UsageSnapshot::default();
    let count = |own: &[u32]| UsageSnapshot {
        servers: ResourceUsage::of(&target.pids),
        generator: ResourceUsage::of(own),
        driver_and_client_cpu_ns: args
            .connections_on
            .map_or([0; 2], |_| driver_and_client_cpu_ns(&target.pids)),
    };

    // `mntr` slows a loaded Apache ZooKeeper down for about a second. The first one is therefore sent
    // before the warm-up, and its counters cover the warm-up too.
    let mut first_mntr = None;
    let mut last_mntr = None;
    let on_milestone = &mut |milestone, own: &[u32]| match milestone {
        Milestone::Ready => first_mntr = PendingMntr::send(&target.servers).wait(),
        Milestone::Begin => {
            if let Some(bystanders) = &background {
                bystanders.record();
            }
            before = count(own);
        }
        Milestone::End => {
            after = count(own);
            if let Some(bystanders) = &background {
                bystanders.stop_recording();
            }
            last_mntr = PendingMntr::send(&target.servers).wait();
        }
    };

    let outcome = run_workload(args, plan, detector, on_milestone);
    let stats = background.map(BackgroundClients::finish);
    let outcome = outcome?;

    let late = outcome.failed + outcome.lost;
    let mntr = first_mntr.zip(last_mntr);
    let mut round = build_round(outcome, &before, &after, mntr, !target.pids.is_empty());
    round.put(
        "late",
        (args.mode == BenchMode::Idle).then_some(late as f64),
    );
    if let Some(stats) = stats {
        put_background_stats(&mut round, stats?);
    }
    Ok(round)
}

/// Runs the workload. `on_milestone` also receives the process ids of the load generators.
fn run_workload(
    args: &BenchArgs,
    plan: &BenchPlan,
    detector: Option<&mut WarmUpDetector>,
    on_milestone: &mut dyn FnMut(Milestone, &[u32]),
) -> Result<Measurement, LabError> {
    if args.mode == BenchMode::Idle {
        return processes::measure_idle_sessions(plan, on_milestone);
    }

    let own = [process::id()];
    let on_milestone = &mut |milestone| on_milestone(milestone, &own);
    match (args.mode, detector) {
        (BenchMode::Watch, detector) => {
            zklab_bench::measure_watch_delivery(plan, detector, on_milestone)
        }
        (BenchMode::Churn, detector) => {
            zklab_bench::measure_session_churn(plan, detector, on_milestone)
        }
        (BenchMode::Create, Some(detector)) => {
            warm_up::warm_up_in_short_runs(plan, detector)?;
            zklab_bench::run(plan, on_milestone)
        }
        (_, detector) => zklab_bench::run_with(plan, detector, on_milestone),
    }
}

pub(super) fn put_outcome(round: &mut Round, outcome: &Measurement) {
    round.put("rate", outcome.rate);
    // A server that never responds would otherwise have the best latency.
    if outcome.ops == 0 {
        return;
    }
    round.put("p50", outcome.latency.p50_us);
    round.put("p99", outcome.latency.p99_us);
    round.put("p999", outcome.latency.p999_us);
    round.put("max", outcome.latency.max_us);
}

/// Adds the contention metrics. `increase` returns the growth of an `mntr` counter, summed over all
/// servers.
fn put_contention(
    round: &mut Round,
    driver_share: f64,
    ops: u64,
    increase: &dyn Fn(&str) -> Option<u64>,
) {
    let queues = |what: &str| {
        let of = |role| increase(&format!("zk_{what}_{role}_processor_queue_size"));
        Some((of("prep")? + of("learner_request")?) as f64)
    };
    let queue = queues("sum").zip(queues("cnt"));
    round.put("core_queue", queue.map(|(sum, count)| sum / count.max(1.0)));
    round.put("core_share", 100.0 * driver_share);
    if let Some(waits) = increase("zk_lock_wait_count") {
        let waits = waits as f64 / ops.max(1) as f64;
        round.put("lock_waits", 1000.0 * waits);
        // The wait time is unknown, so an operation that waited counts as entirely serial.
        let serial = (driver_share + waits).min(1.0);
        round.put("growth_4", amdahl_speedup(serial, 4));
        round.put("growth_8", amdahl_speedup(serial, 8));
    }
}

fn build_round(
    outcome: Measurement,
    before: &UsageSnapshot,
    after: &UsageSnapshot,
    mntr: Option<(MntrResponses, MntrResponses)>,
    has_usage: bool,
) -> Round {
    let increase = |name: &str| {
        let (before, after) = mntr.as_ref()?;
        Some(after.sum(name)?.saturating_sub(before.sum(name)?))
    };

    let ops = outcome.ops;
    let mntr_ops = outcome.warm_up_ops + ops;
    let syncs =
        increase(MntrResponses::FSYNC_COUNT_KEY).map(|count| count as f64 / mntr_ops.max(1) as f64);
    let servers = after.servers.since(&before.servers);
    let used = has_usage.then(|| UsagePerOp {
        syncs,
        ..UsagePerOp::of(&servers, None, ops)
    });
    let own = after.generator.since(&before.generator);

    let mut round = Round {
        used,
        generator_cpu_us: Some(own.cpu_us as f64 / ops.max(1) as f64),
        ..Round::default()
    };
    put_outcome(&mut round, &outcome);

    let [core, clients] = [0, 1].map(|n| {
        after.driver_and_client_cpu_ns[n].saturating_sub(before.driver_and_client_cpu_ns[n]) as f64
    });
    if clients > 0.0 {
        put_contention(&mut round, core / (core + clients), mntr_ops, &increase);
    }

    if ops > 0 {
        round.put("syncs", syncs);
        round.put("cpu", used.map(|used| used.cpu_us));
        round.put("disk", used.map(|used| used.disk));
    }
    round.put("memory", used.map(|used| used.resident as f64));
    round.outcome = Some(outcome);
    round
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn round_without_responses_has_no_per_operation_metrics() {
        let round = build_round(
            Measurement::default(),
            &UsageSnapshot::default(),
            &UsageSnapshot::default(),
            None,
            true,
        );
        assert_eq!(Vec::from_iter(round.figures.keys()), ["memory", "rate"]);
    }
}
