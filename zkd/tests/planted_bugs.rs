//! Tests that the simulator detects the planted bugs. `scripts/planted sim` runs this test and
//! prints the table.
//!
//! For each bug, the test tries consecutive seeds until a checker reports a violation. `ZKD_HUNT`
//! lists the bugs, `ZKD_HUNT_FROM` sets the first seed (which the script picks at random),
//! `ZKD_HUNT_SEEDS` limits the seeds per bug, and `ZKD_HUNT_RULES` lists the rules that count as a
//! detection.
#![cfg(feature = "planted")]

use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::Instant;

use zkd_proto::planted::{self, Planted};
use zkd_sim::{Mutation, Plan, World};

/// Location of a planted bug.
#[derive(Clone, Copy)]
enum BugSite {
    /// No bug is planted, so no violation may be found.
    NoBug,
    /// In the server's own code.
    Server(&'static str),
    /// In the simulated driver, imitating a bug that the runtime could have.
    Driver(Mutation),
}

fn bug_site(name: &str) -> BugSite {
    let server = Planted::ALL.into_iter().find(|(known, _)| *known == name);
    let driver = Mutation::ALL
        .into_iter()
        .find(|bug| format!("driver:{bug:?}") == name);
    match (server, driver) {
        (Some((name, _)), _) => BugSite::Server(name),
        (_, Some(bug)) => BugSite::Driver(bug),
        _ if name == "none" => BugSite::NoBug,
        _ => panic!("unknown bug {name:?}"),
    }
}

fn env_number(name: &str, default: u64) -> u64 {
    std::env::var(name).map_or(default, |text| {
        text.parse()
            .unwrap_or_else(|_| panic!("{name} must be a number, not {text:?}"))
    })
}

/// Returns the lowest seed that exposes the bug, with the violated rule, the evidence and the run's
/// event record.
fn find_violation(site: BugSite, seeds: Range<u64>) -> Option<(u64, String, String, String)> {
    let rules = std::env::var("ZKD_HUNT_RULES").unwrap_or_default();
    let is_selected = |rule| rules.is_empty() || rules.split(' ').any(|named| named == rule);
    let next = AtomicU64::new(seeds.start);
    let end = AtomicU64::new(seeds.end);
    let threads = thread::available_parallelism().map_or(1, usize::from);
    thread::scope(|scope| {
        let search = || {
            let mut first = None;
            loop {
                let seed = next.fetch_add(1, Ordering::Relaxed);
                if seed >= end.load(Ordering::Relaxed) {
                    return first;
                }
                let plan = match site {
                    BugSite::Driver(bug) => Plan::new(seed).with_bug(bug),
                    BugSite::NoBug | BugSite::Server(_) => Plan::new(seed),
                };
                let outcome = World::new(plan).run();
                let mut violations = outcome.checks.violations().iter();
                if let Some(violation) = violations.find(|it| is_selected(it.rule)) {
                    // Lower seeds still run, so that the result is the lowest failing seed.
                    end.fetch_min(seed, Ordering::Relaxed);
                    let (rule, evidence) = (violation.rule.to_owned(), violation.to_string());
                    first = Some((seed, rule, evidence, outcome.record));
                }
            }
        };
        let workers: Vec<_> = (0..threads).map(|_| scope.spawn(search)).collect();
        let found = workers
            .into_iter()
            .filter_map(|worker| worker.join().expect("a simulation panicked"));
        found.min()
    })
}

#[test]
fn every_planted_bug_is_found_from_a_random_first_seed() {
    let from = env_number("ZKD_HUNT_FROM", 0);
    let max_seeds = env_number("ZKD_HUNT_SEEDS", 2_000);
    println!("first seed {from}, at most {max_seeds} seeds for each");
    println!(
        "{:<26} {:<20} {:>6} {:>8}",
        "BUG", "FOUND BY", "SEEDS", "SECONDS"
    );
    let mut failures = Vec::new();
    let names = std::env::var("ZKD_HUNT").unwrap_or_else(|_| "none".to_owned());
    for name in names.split_whitespace() {
        let site = bug_site(name);
        let started = Instant::now();
        planted::unplant();
        if let BugSite::Server(bug) = site {
            planted::plant(bug).expect("the bug name was validated above");
        }
        let is_bug = !matches!(site, BugSite::NoBug);
        // Without a planted bug, 300 seeds are enough.
        let max_seeds = if is_bug {
            max_seeds
        } else {
            max_seeds.min(300)
        };
        let found = find_violation(site, from..from + max_seeds);
        let (rule, seeds) = match &found {
            Some((seed, rule, ..)) => (rule.as_str(), seed - from + 1),
            None => ("-", max_seeds),
        };
        let seconds = started.elapsed().as_secs_f64();
        println!("{name:<26} {rule:<20} {seeds:>6} {seconds:>8.1}");
        if found.is_some() != is_bug {
            failures.push(name);
        }
        if let Some((seed, _, evidence, record)) =
            found.filter(|_| std::env::var_os("ZKD_HUNT_TELL").is_some())
        {
            println!("  seed {seed}: {evidence:.600}");
            let path = format!(
                "{}/{}.events",
                env!("CARGO_TARGET_TMPDIR"),
                name.replace(':', "-")
            );
            std::fs::write(&path, record).expect("failed to write to the target directory");
            println!("  events: {path}");
        }
    }
    planted::unplant();
    assert!(
        failures.is_empty(),
        "bugs not detected, or violations without a bug: {failures:?}"
    );
}
