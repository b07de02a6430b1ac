//! Measures the baseline ("floor"), either on its own or next to another benchmark.

use std::path::PathBuf;
use std::time::Duration;

use super::load;
use crate::bench::floor::{Relays, Way};
use crate::bench::{self, Edge, Plan, Usage, Work};
use crate::cli::bench::{BenchArgs, Mode};
use crate::command::Context;
use crate::command::up::data_place;
use crate::failure::{Context as _, Failure};
use crate::report::bench::{Kind, Report, Round, Side, Unit};
use crate::report::progress::Progress;
use crate::supervisor::home::Root;

/// Upper limits for the measurement and warm-up of each relay mode. A relay only has caches to warm
/// up.
const LENGTH_MAX: Duration = Duration::from_secs(1);
const WARM_UP_MAX: Duration = Duration::from_millis(100);

/// Name of the baseline's row in reports.
const FLOOR: &str = "floor";
const NOTE: &str = "The floor is a baseline: local processes that only relay and fsync each \
    request, with no protocol, data tree or log format. Several I/O strategies are measured, and \
    the best result is used for each metric.";

/// Runs `bench floor`: measures sequential writes and reads in every relay mode.
pub(super) fn measure(context: &Context, args: &BenchArgs) -> Result<Report, Failure> {
    let (mut sides, mut floor) = (Vec::<Side>::new(), Side::new(FLOOR));
    for _ in 0..args.rounds {
        let mut ways = each_way(context, args, &one_at_a_time(args, Work::Write))?;
        let reads = each_way(context, args, &one_at_a_time(args, Work::Read))?;
        for ((_, round), (_, read)) in ways.iter_mut().zip(reads) {
            round.put("read_p50", read.figures.get("p50").copied());
            round.put("read_cpu", read.figures.get("cpu").copied());
        }
        floor.rounds.push(best(&ways));
        let new = ways.iter().skip(sides.len());
        sides.extend(new.map(|(way, _)| Side::new(way.name)));
        for (side, (_, round)) in sides.iter_mut().zip(ways) {
            side.rounds.push(round);
        }
    }
    sides.push(floor);
    let kinds = [
        ("p50", "WRITE", "median write latency"),
        ("p99", "P99", "p99 write latency"),
        ("cpu", "CPU/WRITE", "CPU time per write"),
        ("read_p50", "READ", "median read latency"),
        ("read_cpu", "CPU/READ", "CPU time per read"),
    ];
    let kinds = kinds.map(|(key, head, name)| Kind::new(key, head, name, Unit::Micros));
    let notes = vec![NOTE.to_owned()];
    Ok(Report::new(args.describe(), notes, kinds.into(), sides))
}

/// Returns true if relays can run the workload of this benchmark.
pub(super) fn takes(mode: Mode) -> bool {
    use Mode::{Children, Create, Mix, Multi, Read, Write};
    matches!(mode, Read | Write | Create | Mix | Multi | Children)
}

/// Measures one baseline round with the workload of `plan`.
pub(super) fn round(context: &Context, args: &BenchArgs, plan: &Plan) -> Result<Round, Failure> {
    Ok(best(&each_way(context, args, plan)?))
}

/// Adds the baseline's rounds to a report.
pub(super) fn lay(report: &mut Report, rounds: Vec<Round>) {
    report.notes.push(NOTE.to_owned());
    report.set_floor(Side {
        rounds,
        ..Side::new(FLOOR)
    });
}

/// Adds a baseline for benchmarks that relays cannot run, such as elections. Every time is compared
/// with a single baseline write or, for idle sessions, a single read.
pub(super) fn lay_unit(
    context: &Context,
    args: &BenchArgs,
    report: &mut Report,
) -> Result<(), Failure> {
    let (work, word) = match args.mode {
        Mode::Idle => (Work::Read, "read"),
        _ => (Work::Write, "write"),
    };
    let one = round(context, args, &one_at_a_time(args, work))?.figures;
    let mut unit = Round::default();
    for kind in report.kinds.iter().filter(|kind| kind.unit == Unit::Micros) {
        unit.put(&kind.key, one.get(&kind.key).or(one.get("p50")).copied());
    }
    lay(report, vec![unit; args.rounds as usize]);
    let note =
        format!("The floor cannot run this workload, so its times are those of a single {word}.");
    report.notes.push(note);
    Ok(())
}

fn one_at_a_time(args: &BenchArgs, work: Work) -> Plan {
    Plan {
        clients: 1,
        depth: 1,
        keys: 1,
        rate: None,
        work,
        ..load::plan(args, &[], 0)
    }
}

fn each_way(
    context: &Context,
    args: &BenchArgs,
    plan: &Plan,
) -> Result<Vec<(Way, Round)>, Failure> {
    let dir = dir(args)?;
    let measure = |way: Way| {
        let _progress = Progress::start(&context.out, &format!("floor: {}", way.name));
        let relays = Relays::start(way, args.server_count(), &dir, plan)?;
        let plan = Plan {
            servers: relays.servers.clone(),
            keys: 1,
            length: plan.length.min(LENGTH_MAX),
            warm_up: plan.warm_up.min(WARM_UP_MAX),
            ..plan.clone()
        };
        let mut used = Usage::default();
        let outcome = bench::run(&plan, &mut |edge| match edge {
            Edge::Ready => {}
            Edge::Begin | Edge::End => used = Usage::of(&relays.pids()).since(&used),
        })?;
        if outcome.lost > 0 {
            let cause = format!("a relay process ({}) lost its client connections", way.name);
            return Err(Failure::environment(cause));
        }
        let mut round = Round::default();
        // Without any response the latency would be 0, and would be picked as the best.
        if outcome.ops > 0 {
            load::put_outcome(&mut round, &outcome);
            round.put("cpu", used.cpu_us as f64 / outcome.ops as f64);
        }
        Ok((way, round))
    };
    let ways = Way::all_for(plan.work, &dir);
    ways.into_iter().map(measure).collect()
}

/// Returns a directory on the same file system as the servers' data.
fn dir(args: &BenchArgs) -> Result<PathBuf, Failure> {
    let data = Root::open()?.data_dir(&data_place(Some(&args.data)), FLOOR)?;
    // The two innermost directories belong to labs, and the last lab to stop removes them.
    let is_shared = matches!(args.data.as_str(), "tmpfs" | "disk");
    let mut lasting = data.ancestors().skip(if is_shared { 2 } else { 0 });
    let there = lasting.find(|dir| dir.exists()).unwrap_or(&data);
    let dir = there.canonicalize();
    dir.doing(|| format!("cannot find {}", data.display()))
}

fn best(ways: &[(Way, Round)]) -> Round {
    let mut best = Round::default();
    for (key, &value) in ways.iter().flat_map(|(_, round)| &round.figures) {
        let better = if key == "rate" { f64::max } else { f64::min };
        let so_far = best.figures.get(key).copied().unwrap_or(value);
        best.put(key, better(so_far, value));
    }
    best
}
