//! Throughput benchmarks: measures the clients' latency and the servers' resource usage.

use std::net::SocketAddr;
use std::process;

use super::processes;
use super::subject::Subject;
use super::{floor, in_turn, put_seen, seen_kinds, warm_up};
use crate::bench::contention::{growth, thread_times};
use crate::bench::{
    self, Bystanders, Edge, Monitored, Outcome, Plan, Syncs, Usage, WarmUpDetector, Work,
};
use crate::cli::bench::{BenchArgs, Mode};
use crate::command::Context;
use crate::failure::Failure;
use crate::report::bench::{Kind, Report, Round, Unit, Used};

/// Key, column heading and description of each metric of `--connections-on`.
const CONTENTION: [(&str, &str, &str); 5] = [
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

pub(super) fn measure(
    context: &Context,
    args: &BenchArgs,
    subjects: &mut [Subject],
) -> Result<Report, Failure> {
    let mut floors = Vec::new();
    let sides = in_turn(context, args, subjects, |subject, round, measured| {
        let plan = plan(args, &subject.leader_first(), u64::from(round));
        let mut detector = warm_up::detector(args, &plan, subject, round == 0);
        *measured = one_round(args, &plan, subject, detector.as_mut())?;
        let automatic = detector.and_then(|detector| detector.result());
        measured.warm_up = Some(automatic.unwrap_or_else(|| warm_up::fixed(&plan)));
        if args.floor && floor::takes(args.mode) && floors.len() <= round as usize {
            floors.push(floor::round(context, args, &plan)?);
        }
        Ok(())
    })?;
    let mut report = Report::new(args.describe(), notes(args), kinds(args.mode), sides);
    if !floors.is_empty() {
        floor::lay(&mut report, floors);
    }
    Ok(report)
}

fn kinds(mode: Mode) -> Vec<Kind> {
    let micros = |key: &str, head: &str, name: &str| Kind::new(key, head, name, Unit::Micros);
    let mut kinds = vec![
        Kind::new("rate", "OPS/S", "operations per second", Unit::PerSecond).more(),
        micros("p50", "P50", "median latency"),
        micros("p99", "P99", "p99 latency"),
        micros("p999", "P99.9", "p99.9 latency").aside(),
        micros("max", "MAX", "maximum latency").aside(),
        micros("cpu", "CPU/OP", "CPU time per operation, all servers"),
        Kind::new(
            "syncs",
            "SYNCS/OP",
            "fsyncs per operation, all servers",
            Unit::Count,
        )
        .aside(),
        Kind::new(
            "disk",
            "DISK/OP",
            "bytes written to disk per operation, in whole pages",
            Unit::Bytes,
        )
        .aside(),
        Kind::new(
            "memory",
            "MEMORY",
            "resident memory of all servers",
            Unit::Bytes,
        ),
    ];
    if mode == Mode::Idle {
        let name = "late heartbeats and lost sessions";
        kinds.push(Kind::new("late", "LATE", name, Unit::Count).aside());
    }
    kinds.extend(seen_kinds());
    // Put these columns early, so that they fit in the terminal. They appear only on request.
    let counts =
        CONTENTION.map(|(key, head, name)| Kind::new(key, head, name, Unit::Count).aside());
    kinds.splice(6..6, counts);
    kinds
}

fn notes(args: &BenchArgs) -> Vec<String> {
    let operation = match args.mode {
        Mode::Read => "one getData, from request to response",
        Mode::Write => "one setData, from request to response",
        Mode::Create => "one create, from request to response",
        Mode::Mix => "one getData or setData, from request to response",
        Mode::Multi => "one multi of several setData operations, from request to response",
        Mode::Children => "one getChildren, from the request to the end of the response",
        Mode::Idle => {
            "one heartbeat of an idle session, from its scheduled send time to the response; it \
             counts as failed if it takes longer than a third of the session timeout"
        }
        Mode::Watch => "one watch notification, from the write to its arrival at a watching client",
        _ => "one session: connect, create an ephemeral znode, and close",
    };
    let mut notes = vec![format!("An operation is {operation}.")];
    match args.rate {
        Some(rate) => notes.push(format!(
            "Open loop: {rate} operations are sent per second whether or not the servers keep up. \
             Latency is measured from the scheduled send time."
        )),
        None if matches!(args.mode, Mode::Idle | Mode::Watch | Mode::Churn) => {}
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

pub(super) fn plan(args: &BenchArgs, servers: &[SocketAddr], round: u64) -> Plan {
    Plan {
        servers: servers.to_vec(),
        clients: args.clients as usize,
        depth: args.depth as usize,
        work: match args.mode {
            Mode::Read => Work::Read,
            Mode::Create => Work::Create,
            Mode::Mix => Work::Mix {
                reads: args.ratio.0,
                writes: args.ratio.1,
            },
            Mode::Multi => Work::Multi { parts: args.parts },
            Mode::Children => Work::Children,
            // The remaining benchmarks generate their own requests.
            _ => Work::Write,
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
struct Counted {
    servers: Usage,
    own: Usage,
    syncs: Option<Syncs>,
    threads: [u64; 2],
}

fn one_round(
    args: &BenchArgs,
    plan: &Plan,
    subject: &Subject,
    detector: Option<&mut WarmUpDetector>,
) -> Result<Round, Failure> {
    let bystanders = match args.bystanders {
        true => Some(Bystanders::start(&subject.servers)?),
        false => None,
    };
    let mut before = Counted::default();
    let mut after = Counted::default();
    let count = |own: &[u32]| Counted {
        servers: Usage::of(&subject.pids),
        own: Usage::of(own),
        syncs: Some(Syncs::ask(&subject.servers)),
        threads: args
            .connections_on
            .map_or([0; 2], |_| thread_times(&subject.pids)),
    };
    let at_edge = &mut |edge, own: &[u32]| match edge {
        Edge::Ready => {}
        Edge::Begin => {
            if let Some(bystanders) = &bystanders {
                bystanders.record();
            }
            before = count(own);
        }
        Edge::End => {
            after = count(own);
            if let Some(bystanders) = &bystanders {
                bystanders.enough();
            }
        }
    };
    let outcome = drive(args, plan, detector, at_edge);
    let seen = bystanders.map(Bystanders::finish);
    let outcome = outcome?;
    let late = outcome.failed + outcome.lost;
    let mut round = told(outcome, before, after, !subject.pids.is_empty());
    round.put("late", (args.mode == Mode::Idle).then_some(late as f64));
    if let Some(seen) = seen {
        put_seen(&mut round, seen?);
    }
    Ok(round)
}

/// Runs the workload. `on_milestone` also receives the process ids of the load generators.
fn drive(
    args: &BenchArgs,
    plan: &Plan,
    detector: Option<&mut WarmUpDetector>,
    at_edge: &mut dyn FnMut(Edge, &[u32]),
) -> Result<Outcome, Failure> {
    if args.mode == Mode::Idle {
        return processes::idle(plan, at_edge);
    }
    let own = [process::id()];
    let at_edge = &mut |edge| at_edge(edge, &own);
    match (args.mode, detector) {
        (Mode::Watch, detector) => bench::watchers_with(plan, detector, at_edge),
        (Mode::Churn, detector) => bench::churn_with(plan, detector, at_edge),
        (Mode::Create, Some(detector)) => {
            warm_up::in_short_runs(plan, detector)?;
            bench::run(plan, at_edge)
        }
        (_, detector) => bench::run_with(plan, detector, at_edge),
    }
}

pub(super) fn put_outcome(round: &mut Round, outcome: &Outcome) {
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
fn put_contention(round: &mut Round, core: f64, ops: u64, grown: &dyn Fn(&str) -> Option<u64>) {
    let queues = |what: &str| {
        let of = |role| grown(&format!("zk_{what}_{role}_processor_queue_size"));
        Some((of("prep")? + of("learner_request")?) as f64)
    };
    let queue = queues("sum").zip(queues("cnt"));
    round.put("core_queue", queue.map(|(sum, count)| sum / count.max(1.0)));
    round.put("core_share", 100.0 * core);
    if let Some(waits) = grown("zk_lock_wait_count") {
        let waits = waits as f64 / ops.max(1) as f64;
        round.put("lock_waits", 1000.0 * waits);
        // The wait time is unknown, so an operation that waited counts as entirely serial.
        let serial = (core + waits).min(1.0);
        round.put("growth_4", growth(serial, 4));
        round.put("growth_8", growth(serial, 8));
    }
}

fn told(outcome: Outcome, before: Counted, after: Counted, is_ours: bool) -> Round {
    let answered = |counted: Option<Syncs>| counted.and_then(Syncs::answers);
    let ends = answered(before.syncs).zip(answered(after.syncs));
    let grown = |name: &str| {
        let (before, after) = ends.as_ref()?;
        Some(after.sum(name)?.saturating_sub(before.sum(name)?))
    };
    let syncs = grown(Monitored::SYNCS);
    let ops = outcome.ops;
    let servers = after.servers.since(&before.servers);
    let used = is_ours.then(|| Used::of(&servers, syncs, ops));
    let own = after.own.since(&before.own);
    let mut round = Round {
        used,
        generator_cpu_us: Some(own.cpu_us as f64 / ops.max(1) as f64),
        ..Round::default()
    };
    put_outcome(&mut round, &outcome);
    let [core, clients] = [0, 1].map(|n| after.threads[n].saturating_sub(before.threads[n]) as f64);
    if clients > 0.0 {
        put_contention(&mut round, core / (core + clients), ops, &grown);
    }
    if ops > 0 {
        round.put("syncs", syncs.map(|syncs| syncs as f64 / ops as f64));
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
    fn a_round_without_an_answer_has_no_figure_for_each_operation() {
        let round = told(
            Outcome::default(),
            Counted::default(),
            Counted::default(),
            true,
        );
        assert_eq!(Vec::from_iter(round.figures.keys()), ["memory", "rate"]);
    }
}
