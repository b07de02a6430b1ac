//! `bench catch-up`: a follower rejoins an ensemble with a large data tree, first far behind and
//! then without any data. Measures the catch-up time and the effect on other clients.

use std::fs;
use std::net::SocketAddr;
use std::time::Instant;

use zklab_base::error::{ErrorContext as _, Exit, LabError};
use zklab_base::event::Role;
use zklab_ensemble::supervisor::protocol::NodeInfo;

use super::args::BenchArgs;
use super::report::{BenchReport, Metric, Round, Unit};
use super::target::{BenchTarget, start, version_2_dir};
use super::tree::{measure_tree_creation, tree_plan};
use super::{run_rounds, with_background_clients};
use crate::context::Context;

pub(super) fn measure(
    context: &Context,
    args: &BenchArgs,
    targets: &mut [BenchTarget],
) -> Result<BenchReport, LabError> {
    if args.ensemble_size() < 3 {
        return Err(LabError::usage(format!(
            "cannot take a follower down with {} servers; --nodes must be at least 3",
            args.ensemble_size()
        )));
    }

    let sides = run_rounds(context, args, targets, |subject, round, measured| {
        if round == 0 {
            measure_tree_creation(args, subject, measured)?;
        }
        let victim = follower(subject)?;
        let others = other_addresses(subject, &victim)?;
        measure_lagging_catch_up(args, subject, &victim, &others, measured)?;
        measure_empty_catch_up(subject, &victim, &others, measured)
    })?;

    let notes = vec![
        format!(
            "One follower is killed with SIGKILL, misses {} writes, and is restarted. It is then \
             killed again, its data is deleted, and it is restarted, so it needs a full \
             snapshot. Each time is measured from the restart until the follower serves clients.",
            args.behind
        ),
        "Three background clients on each of the other servers read and write every 20 ms and \
         send heartbeats. Their latency is measured from the scheduled send time."
            .to_owned(),
    ];
    Ok(BenchReport::new(args.describe(), notes, metrics(), sides))
}

fn metrics() -> Vec<Metric> {
    let micros = |key: &str, head: &str, name: &str| Metric::new(key, head, name, Unit::Micros);
    let count = |key: &str, head: &str, name: &str| {
        Metric::new(key, head, name, Unit::Count).exclude_from_comparison()
    };
    vec![
        micros(
            "behind",
            "FAR BEHIND",
            "catch-up time of a follower that is far behind",
        ),
        micros(
            "behind_others_p99",
            "BG P99",
            "p99 latency of background clients during catch-up",
        ),
        micros(
            "behind_others_max",
            "BG MAX",
            "maximum latency of background clients during catch-up",
        ),
        count(
            "behind_late_beats",
            "LATE PINGS",
            "late heartbeats during catch-up",
        ),
        micros("empty", "EMPTY", "catch-up time of a follower without data"),
        micros(
            "empty_others_p99",
            "BG P99",
            "p99 latency of background clients during snapshot transfer",
        ),
        micros(
            "empty_others_max",
            "BG MAX",
            "maximum latency of background clients during snapshot transfer",
        ),
        count(
            "empty_late_beats",
            "LATE PINGS",
            "late heartbeats during snapshot transfer",
        ),
    ]
}

/// Returns one of the followers.
fn follower(subject: &BenchTarget) -> Result<NodeInfo, LabError> {
    let status = subject.status()?;
    let follower = status
        .nodes
        .iter()
        .find(|node| node.role == Some(Role::Follower))
        .map(|node| node.id);
    let found = subject
        .nodes()?
        .into_iter()
        .find(|node| Some(node.id) == follower);
    found.ok_or_else(|| LabError::new(Exit::Missed, "no server is a follower"))
}

/// Returns the client addresses of all nodes except `victim`.
fn other_addresses(subject: &BenchTarget, victim: &NodeInfo) -> Result<Vec<SocketAddr>, LabError> {
    let nodes = subject.nodes()?.into_iter();
    nodes
        .filter(|node| node.id != victim.id)
        .map(|node| {
            let cannot = || format!("{} has an invalid address", node.id);
            node.addr.parse().doing(cannot)
        })
        .collect()
}

fn measure_lagging_catch_up(
    args: &BenchArgs,
    target: &mut BenchTarget,
    victim: &NodeInfo,
    others: &[SocketAddr],
    round: &mut Round,
) -> Result<(), LabError> {
    target.kill(&[victim.id])?;
    let plan = zklab_bench::BenchPlan {
        servers: others.to_vec(),
        ..tree_plan(args, target)
    };
    zklab_bench::overwrite_tree_znodes(&plan, u64::from(args.behind))?;
    measure_rejoin("behind", target, victim, others, round)
}

fn measure_empty_catch_up(
    target: &mut BenchTarget,
    victim: &NodeInfo,
    others: &[SocketAddr],
    round: &mut Round,
) -> Result<(), LabError> {
    target.kill(&[victim.id])?;
    let dir = version_2_dir(victim);
    fs::remove_dir_all(&dir).doing(|| format!("cannot remove {}", dir.display()))?;
    measure_rejoin("empty", target, victim, others, round)
}

fn measure_rejoin(
    name: &str,
    target: &mut BenchTarget,
    victim: &NodeInfo,
    others: &[SocketAddr],
    round: &mut Round,
) -> Result<(), LabError> {
    let mut background = Round::default();
    let took = with_background_clients(others, &mut background, |bystanders| {
        bystanders.record();
        let begin = Instant::now();
        start(target.lab()?, &[victim.id])?;
        Ok(begin.elapsed())
    })?;

    // This sends `mntr` to the servers, so it must not be timed.
    target.refresh_pids()?;
    round.put(name, took.as_secs_f64() * 1e6);
    for (key, value) in background.figures {
        round.put(&format!("{name}_{key}"), value);
    }

    // Sum the counters of both rejoins for the verdict.
    if let Some(now) = background.bystanders {
        let before = round.bystanders.unwrap_or_default();
        let mut both = now;
        both.heartbeats += before.heartbeats;
        both.late += before.late;
        both.lost += before.lost;
        round.bystanders = Some(both);
    }
    Ok(())
}
