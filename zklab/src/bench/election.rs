//! `bench election`: kills the leader and measures the time until the next acknowledged write,
//! without and with load.

use std::time::Duration;

use zklab_base::error::{Exit, LabError};
use zklab_bench::{BenchPlan, FailoverLoad, Workload};
use zklab_ensemble::fault::signal::FailureMode;
use zklab_ensemble::supervisor::protocol::{KillLeaderRequest, KillReport, Request};

use super::args::BenchArgs;
use super::report::{BenchReport, Metric, MinMedianMax, Round, Unit};
use super::target::BenchTarget;
use super::{run_rounds, warm_up};
use crate::context::{Context, call_supervisor};

/// Pause between two kills, so that the killed server can restart and synchronize.
const KILL_INTERVAL_MS: u64 = 500;
/// Maximum time without an acknowledged write.
const FAILOVER_TIMEOUT_MS: u64 = 60_000;

pub(super) fn measure(
    context: &Context,
    args: &BenchArgs,
    targets: &mut [BenchTarget],
) -> Result<BenchReport, LabError> {
    let sides = run_rounds(context, args, targets, |subject, round, measured| {
        let plan = plan(args, subject, u64::from(round));
        // The previous round has restarted the servers, so they are cold in every round.
        subject.refresh_pids()?;
        if let Some(mut detector) = warm_up::detector(args, &plan, subject, true) {
            zklab_bench::run_with(&plan, Some(&mut detector), &mut |_| {})?;
            measured.warm_up = detector.result();
        }

        record_failovers(measured, "quiet", &kill_leader(subject, args.kills)?);

        let load = FailoverLoad::start(&plan)?;
        let killed = kill_leader(subject, args.kills);
        let acked = load.finish()?;
        record_failovers(measured, "loaded", &killed?);
        measured.put("acked", acked as f64);
        Ok(())
    })?;

    let notes = vec![format!(
        "The leader is killed with SIGKILL, so the kernel closes its connections. Failover time \
         runs from the signal to the first acknowledged write of the new epoch, as seen by probe \
         clients (one per server) that write continuously. The killed server is then restarted \
         and is not warmed up again. Quiet: only the probe clients run. Loaded: {} more clients \
         write as fast as possible.",
        args.clients
    )];
    Ok(BenchReport::new(args.describe(), notes, metrics(), sides))
}

fn metrics() -> Vec<Metric> {
    let micros = |key: &str, head: &str, name: &str| Metric::new(key, head, name, Unit::Micros);
    vec![
        micros(
            "quiet_median",
            "QUIET",
            "failover time without load, median",
        ),
        micros(
            "quiet_max",
            "QUIET MAX",
            "failover time without load, maximum",
        ),
        micros(
            "loaded_median",
            "LOADED",
            "failover time under load, median",
        ),
        micros(
            "loaded_max",
            "LOADED MAX",
            "failover time under load, maximum",
        ),
        Metric::new(
            "acked",
            "WRITES",
            "acknowledged writes of the workload",
            Unit::Count,
        )
        .exclude_from_comparison(),
    ]
}

fn plan(args: &BenchArgs, target: &BenchTarget, round: u64) -> BenchPlan {
    BenchPlan {
        servers: target.servers.clone(),
        clients: args.clients as usize,
        depth: args.depth as usize,
        work: Workload::Write,
        size: args.size as usize,
        keys: u64::from(args.keys()),
        warm_up: Duration::ZERO,
        length: Duration::ZERO,
        rate: None,
        session_timeout: args.session_timeout,
        seed: 1 + round,
    }
}

fn kill_leader(target: &BenchTarget, times: u32) -> Result<KillReport, LabError> {
    let report: KillReport = call_supervisor(
        target.lab()?,
        &Request::KillLeader(KillLeaderRequest {
            times,
            every_ms: KILL_INTERVAL_MS,
            restart_after_ms: Some(0),
            failure_mode: FailureMode::Process,
            budget_ms: None,
            timeout_ms: FAILOVER_TIMEOUT_MS,
        }),
    )?;
    match report.exit {
        Exit::Bug | Exit::NodeDied => Err(LabError::new(
            report.exit,
            format!("{}: {}", report.verdict, report.findings.join("; ")),
        )),
        _ => Ok(report),
    }
}

fn record_failovers(round: &mut Round, name: &str, report: &KillReport) {
    let pauses = report.kills.iter().map(|kill| kill.ms.no_writes * 1e3);
    let pauses: Vec<f64> = pauses.collect();
    let spread = MinMedianMax::of(pauses.iter().copied());
    round.put(&format!("{name}_median"), spread.map(|s| s.median));
    round.put(&format!("{name}_max"), spread.map(|s| s.max));
    round.samples.insert(name.to_owned(), pauses);
}
