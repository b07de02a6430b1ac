//! Parameters of the automatic warm-up for a given workload and server.

use std::time::Duration;

use zklab_base::error::LabError;
use zklab_bench::{BenchPlan, WarmUp, WarmUpDetector, Workload};

use super::args::{BenchArgs, BenchMode};
use super::target::BenchTarget;

/// Minimum seconds for a server that has run this workload before.
const ALREADY_WARM_SECONDS_MIN: usize = 3;
/// Minimum seconds for a zkd that has just started.
const COLD_ZKD_SECONDS_MIN: usize = 6;
/// Minimum seconds for a server that is or may be a JVM.
const JVM_SECONDS_MIN: usize = 30;
/// A warm-up gives up after writing this much to each server, so that it cannot fill the disk.
const WRITTEN_BYTES_MAX: u64 = 2 << 30;
/// Approximate size of a transaction without its data.
const TXN_OVERHEAD_BYTES: u64 = 100;

/// Returns the detector for one round, or `None` if the warm-up has a fixed duration.
pub(super) fn detector(
    args: &BenchArgs,
    plan: &BenchPlan,
    target: &BenchTarget,
    is_cold: bool,
) -> Option<WarmUpDetector> {
    // The rate of heartbeats is set by the session timeout, not by the server.
    let factor = args
        .warm_up_factor
        .filter(|_| args.mode != BenchMode::Idle)?;
    let seconds_min = match (is_cold, target.is_zkd) {
        (false, _) => ALREADY_WARM_SECONDS_MIN,
        (true, true) => COLD_ZKD_SECONDS_MIN,
        (true, false) => JVM_SECONDS_MIN,
    };

    let writes_max = WRITTEN_BYTES_MAX / (plan.size as u64 + TXN_OVERHEAD_BYTES);
    let ops_max = match plan.work {
        Workload::Read | Workload::Children => u64::MAX,
        // An operation of these modes is an event or a session, not a write of `--size` bytes.
        _ if matches!(args.mode, BenchMode::Watch | BenchMode::Churn) => u64::MAX,
        Workload::Mix { reads, writes } => {
            let reads = u64::from(reads);
            let writes = u64::from(writes);
            (writes_max * (reads + writes))
                .checked_div(writes)
                .unwrap_or(u64::MAX)
        }
        Workload::Multi { parts } => writes_max / u64::from(parts),
        Workload::Write | Workload::Create => writes_max,
    };

    Some(WarmUpDetector::new(
        seconds_min,
        ops_max,
        factor.into(),
        &target.pids,
    ))
}

/// Warms up a new JVM at full load before a measurement at a fixed rate, which can be too low to
/// trigger its JIT compilers. Servers that the benchmark did not start get no more than that rate.
pub(super) fn compile_at_full_load(
    args: &BenchArgs,
    plan: &BenchPlan,
    target: &BenchTarget,
) -> Result<Option<WarmUp>, LabError> {
    let is_own_jvm = !target.is_zkd && target.lab().is_ok();
    let has_rate = plan.rate.is_some() && super::baseline::supports(args.mode);
    let Some(mut detector) = detector(args, plan, target, true).filter(|_| is_own_jvm && has_rate)
    else {
        return Ok(None);
    };
    let full_load = BenchPlan {
        rate: None,
        length: Duration::ZERO,
        ..plan.clone()
    };
    if plan.work == Workload::Create {
        warm_up_in_short_runs(&full_load, &mut detector)?;
    } else {
        zklab_bench::run_with(&full_load, Some(&mut detector), &mut |_| {})?;
    }
    Ok(detector.result())
}

/// Returns the record of two consecutive automatic warm-ups.
pub(super) fn sum(first: WarmUp, second: WarmUp) -> WarmUp {
    WarmUp {
        seconds: first.seconds + second.seconds,
        stable: first.stable.zip(second.stable).map(|(a, b)| a && b),
    }
}

/// Warms up with runs of one second, each of which deletes its znodes. A continuous `create`
/// workload would leave a larger tree on the server that warms up longer.
pub(super) fn warm_up_in_short_runs(
    plan: &BenchPlan,
    detector: &mut WarmUpDetector,
) -> Result<(), LabError> {
    let second = BenchPlan {
        warm_up: Duration::ZERO,
        length: Duration::from_secs(1),
        ..plan.clone()
    };
    while detector.result().is_none() {
        detector.record_second(zklab_bench::run(&second, &mut |_| {})?.ops);
    }
    Ok(())
}

/// Returns the record of a warm-up of fixed duration.
pub(super) fn fixed_duration_result(plan: &BenchPlan) -> WarmUp {
    WarmUp {
        seconds: plan.warm_up.as_secs_f64(),
        stable: None,
    }
}
