//! Runs the first few seeds of the simulator, for which an unoptimized build is fast enough. The
//! test target `simulation` runs many more, and checks their coverage.

use std::ops::Range;

use zkd_sim::{Plan, World};

const SEEDS: Range<u64> = 0..8;

#[test]
fn first_seeds_violate_no_rule() {
    for seed in SEEDS {
        let outcome = World::new(Plan::new(seed)).run();

        if let Some(violation) = outcome.checks.violations().first() {
            panic!(
                "seed {seed}: {violation}\nreproduce: ZKD_SEED={seed} cargo test --workspace \
                 --profile dev --test simulation -- --nocapture no_seed"
            );
        }
    }
}
