//! Runs the simulator: 200 seeds by default, a range with `ZKD_SEEDS=FROM..TO`, or one seed with
//! `ZKD_SEED=N`.
//!
//! `ZKD_WITHIN_MS` sets the time within which a connected quorum must start serving.
//!
//! A failing seed writes its events to `sim/<seed>.events` in Cargo's temporary test directory, and
//! prints the command that replays it.

use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;

use zkd_sim::{Coverage, Mutation, Outcome, Plan, Violation, World};

/// Seeds that run by default.
const DEFAULT_SEEDS: std::ops::Range<u64> = 0..200;
/// Situations that need an operator action and a fault at the same time. They must occur once in
/// 1,000 seeds, and all others once in 50.
const RARE_SITUATIONS: [&str; 14] = [
    "fenced_servers",
    "emptied_quorums",
    "stale_starts",
    "pauses_at_stale_starts",
    "stored_conflicts",
    "late_copies",
    "lossy_wipes",
    "rollbacks",
    "moves",
    "migrations",
    "recoveries",
    "kept_commits",
    "oversized_requests",
    "stale_configurations",
];

fn seeds() -> std::ops::Range<u64> {
    let number = |text: &str| {
        text.parse::<u64>()
            .expect("ZKD_SEED is a number, ZKD_SEEDS is FROM..TO")
    };
    if let Ok(seed) = std::env::var("ZKD_SEED") {
        let seed = number(&seed);
        return seed..seed + 1;
    }
    match std::env::var("ZKD_SEEDS") {
        Ok(range) => {
            let (from, to) = range.split_once("..").expect("ZKD_SEEDS is FROM..TO");
            number(from)..number(to)
        }
        Err(_) => DEFAULT_SEEDS,
    }
}

fn plan(seed: u64) -> Plan {
    let mut plan = Plan::new(seed);
    plan.tells_votes = std::env::var_os("ZKD_SEED").is_some();
    if let Ok(within) = std::env::var("ZKD_WITHIN_MS") {
        plan.serves_within_ms = within.parse().expect("ZKD_WITHIN_MS is a number");
    }
    plan
}

fn record_path(seed: u64) -> PathBuf {
    let dir = PathBuf::from(env!("CARGO_TARGET_TMPDIR")).join("sim");
    std::fs::create_dir_all(&dir).expect("failed to write to the target directory");
    dir.join(format!("{seed}.events"))
}

/// Report of a seed that has violated a rule.
struct Failure {
    /// True if the run has only recovered slowly, and has passed the final checks.
    is_slow: bool,
    text: String,
}

fn failure_report(outcome: &Outcome) -> Option<Failure> {
    let violations = outcome.checks.violations();
    if violations.is_empty() {
        return None;
    }
    let path = record_path(outcome.seed);
    std::fs::write(&path, &outcome.record).expect("failed to write to the target directory");
    let is_slow = violations.iter().all(Violation::is_slow_recovery);
    let mut text = match is_slow {
        true => format!("seed {} recovers slowly, and loses no data", outcome.seed),
        false => format!("seed {} is UNSAFE", outcome.seed),
    };
    for violation in violations {
        text.push_str(&format!("\n  {violation}"));
    }
    text.push_str(&format!(
        "\n  events: {}\n  again:  ZKD_SEED={} cargo test --workspace --test simulation -- --nocapture no_seed",
        path.display(),
        outcome.seed
    ));
    Some(Failure { is_slow, text })
}

/// Runs the seeds on all CPUs, and returns the failure reports and the combined coverage.
fn run_all(range: std::ops::Range<u64>) -> (Vec<Failure>, Coverage) {
    let next = AtomicU64::new(range.start);
    let threads = thread::available_parallelism().map_or(1, usize::from);
    let parts: Vec<(Vec<Failure>, Coverage)> = thread::scope(|scope| {
        let workers: Vec<_> = (0..threads)
            .map(|_| {
                scope.spawn(|| {
                    let (mut failures, mut coverage) = (Vec::new(), Coverage::default());
                    loop {
                        let seed = next.fetch_add(1, Ordering::Relaxed);
                        if seed >= range.end {
                            return (failures, coverage);
                        }
                        let outcome = World::new(plan(seed)).run();
                        failures.extend(failure_report(&outcome));
                        coverage.add(&outcome.coverage);
                    }
                })
            })
            .collect();
        workers
            .into_iter()
            .map(|worker| worker.join().expect("a simulation panicked"))
            .collect()
    });
    let mut coverage = Coverage::default();
    parts.iter().for_each(|(_, part)| coverage.add(part));
    (
        parts.into_iter().flat_map(|part| part.0).collect(),
        coverage,
    )
}

#[test]
fn no_seed_breaks_a_promise() {
    let range = seeds();
    let count = range.end - range.start;
    let started = std::time::Instant::now();
    let (failures, coverage) = run_all(range);
    let rate = count as f64 / started.elapsed().as_secs_f64();
    let slow = failures.iter().filter(|it| it.is_slow).count();
    let not_safe = failures.len() - slow;
    println!("{count} seeds, {not_safe} unsafe, {slow} slow, {rate:.1} a second: {coverage}");
    for failure in &failures {
        println!("{}", failure.text);
    }
    assert!(not_safe == 0, "some seeds are unsafe");
    if count >= 200 {
        assert_coverage(&coverage, count);
    }
    // scripts/soak recognizes this message, so the assertion must be the last one.
    assert!(slow == 0, "the only failures are slow recoveries");
}

fn assert_coverage(coverage: &Coverage, count: u64) {
    let rare: Vec<_> = coverage
        .counts()
        .into_iter()
        .filter(|(name, hits)| match RARE_SITUATIONS.contains(name) {
            true => (hits + 1) * 1_000 <= count,
            false => hits * 50 < count,
        })
        .collect();
    assert!(
        rare.is_empty(),
        "insufficient coverage: these situations occurred too rarely: {rare:?}"
    );
}

/// Every bug planted in the simulated driver is detected within 500 seeds.
#[test]
fn planted_bugs_are_found() {
    let missed: Vec<_> = Mutation::ALL
        .into_iter()
        .filter(|&mutation| {
            let found = (0..500).find_map(|seed| {
                let plan = Plan::new(seed).with_bug(mutation);
                let outcome = World::new(plan).run();
                let violation = outcome.checks.violations().first()?;
                Some((seed, violation.to_string()))
            });
            match &found {
                Some((seed, violation)) => {
                    println!("{mutation:?}: found at seed {seed}: {violation:.200}")
                }
                None => println!("{mutation:?}: not found within 500 seeds"),
            }
            found.is_none()
        })
        .collect();
    assert!(missed.is_empty(), "{missed:?}");
}

/// The same seed always produces the same sequence of events.
#[test]
fn a_seed_replays_exactly() {
    for seed in [3, 77] {
        let first = World::new(Plan::new(seed)).run();
        let second = World::new(Plan::new(seed)).run();
        assert!(
            first.record == second.record,
            "seed {seed} produced different events on the second run"
        );
    }
}
