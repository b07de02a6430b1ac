//! `bench election`: kills the leader and measures the time until the next acknowledged write,
//! without and with load.

use std::time::Duration;

use super::subject::Subject;
use super::{in_turn, warm_up};
use crate::bench::{self, Plan, Pressure, Work};
use crate::cli::bench::BenchArgs;
use crate::command::{Context, ask};
use crate::failure::{Exit, Failure};
use crate::report::bench::{Kind, Report, Round, Spread, Unit};
use crate::supervisor::protocol::{Death, KillLeaderRequest, KillReport, Request};

/// Pause between two kills, so that the killed server can restart and synchronize.
const BREATH_MS: u64 = 500;
/// Maximum time without an acknowledged write.
const PATIENCE_MS: u64 = 60_000;

pub(super) fn measure(
    context: &Context,
    args: &BenchArgs,
    subjects: &mut [Subject],
) -> Result<Report, Failure> {
    let sides = in_turn(context, args, subjects, |subject, round, measured| {
        let plan = plan(args, subject, u64::from(round));
        // The previous round has restarted the servers, so they are cold in every round.
        subject.look_again()?;
        if let Some(mut detector) = warm_up::detector(args, &plan, subject, true) {
            bench::run_with(&plan, Some(&mut detector), &mut |_| {})?;
            measured.warm_up = detector.result();
        }
        take_down(measured, "quiet", &kill(subject, args.kills)?);
        let pressure = Pressure::start(&plan)?;
        let killed = kill(subject, args.kills);
        let acked = pressure.finish()?;
        take_down(measured, "loaded", &killed?);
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
    Ok(Report::new(args.describe(), notes, kinds(), sides))
}

fn kinds() -> Vec<Kind> {
    let micros = |key: &str, head: &str, name: &str| Kind::new(key, head, name, Unit::Micros);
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
        Kind::new(
            "acked",
            "WRITES",
            "acknowledged writes of the workload",
            Unit::Count,
        )
        .aside(),
    ]
}

fn plan(args: &BenchArgs, subject: &Subject, round: u64) -> Plan {
    Plan {
        servers: subject.servers.clone(),
        clients: args.clients as usize,
        depth: args.depth as usize,
        work: Work::Write,
        size: args.size as usize,
        keys: u64::from(args.keys()),
        warm_up: Duration::ZERO,
        length: Duration::ZERO,
        rate: None,
        session_timeout: args.session_timeout,
        seed: 1 + round,
    }
}

fn kill(subject: &Subject, times: u32) -> Result<KillReport, Failure> {
    let report: KillReport = ask(
        subject.lab()?,
        &Request::KillLeader(KillLeaderRequest {
            times,
            every_ms: BREATH_MS,
            restart_after_ms: Some(0),
            death: Death::Process,
            budget_ms: None,
            timeout_ms: PATIENCE_MS,
        }),
    )?;
    match report.exit {
        Exit::Bug | Exit::NodeDied => Err(Failure::new(
            report.exit,
            format!("{}: {}", report.verdict, report.findings.join("; ")),
        )),
        _ => Ok(report),
    }
}

fn take_down(round: &mut Round, name: &str, report: &KillReport) {
    let pauses = report.kills.iter().map(|kill| kill.ms.no_writes * 1e3);
    let pauses: Vec<f64> = pauses.collect();
    let spread = Spread::of(pauses.iter().copied());
    round.put(&format!("{name}_median"), spread.map(|s| s.median));
    round.put(&format!("{name}_max"), spread.map(|s| s.max));
    round.samples.insert(name.to_owned(), pauses);
}
