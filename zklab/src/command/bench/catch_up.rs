//! `bench catch-up`: a follower rejoins an ensemble with a large data tree, first far behind and
//! then without any data. Measures the catch-up time and the effect on other clients.

use std::fs;
use std::net::SocketAddr;
use std::time::Instant;

use super::subject::{Subject, version_2};
use super::tree::{fill, tree_plan};
use super::{in_turn, with_bystanders};
use crate::bench;
use crate::cli::bench::BenchArgs;
use crate::command::Context;
use crate::event::Role;
use crate::failure::{Context as _, Exit, Failure};
use crate::report::bench::{Kind, Report, Round, Unit};
use crate::supervisor::protocol::InfoNode;

pub(super) fn measure(
    context: &Context,
    args: &BenchArgs,
    subjects: &mut [Subject],
) -> Result<Report, Failure> {
    if args.nodes() < 3 {
        return Err(Failure::usage(format!(
            "cannot take a follower down with {} servers; --nodes must be at least 3",
            args.nodes()
        )));
    }
    let sides = in_turn(context, args, subjects, |subject, round, measured| {
        if round == 0 {
            fill(args, subject, measured)?;
        }
        let victim = follower(subject)?;
        let others = others(subject, &victim)?;
        behind(args, subject, &victim, &others, measured)?;
        empty(subject, &victim, &others, measured)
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
    Ok(Report::new(args.describe(), notes, kinds(), sides))
}

fn kinds() -> Vec<Kind> {
    let micros = |key: &str, head: &str, name: &str| Kind::new(key, head, name, Unit::Micros);
    let count = |key: &str, head: &str, name: &str| Kind::new(key, head, name, Unit::Count).aside();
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
fn follower(subject: &Subject) -> Result<InfoNode, Failure> {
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
    found.ok_or_else(|| Failure::new(Exit::Missed, "no server is a follower"))
}

/// Returns the client addresses of all nodes except `victim`.
fn others(subject: &Subject, victim: &InfoNode) -> Result<Vec<SocketAddr>, Failure> {
    let nodes = subject.nodes()?.into_iter();
    nodes
        .filter(|node| node.id != victim.id)
        .map(|node| {
            let cannot = || format!("{} has an invalid address", node.id);
            node.addr.parse().doing(cannot)
        })
        .collect()
}

fn behind(
    args: &BenchArgs,
    subject: &mut Subject,
    victim: &InfoNode,
    others: &[SocketAddr],
    round: &mut Round,
) -> Result<(), Failure> {
    subject.kill(&[victim.id])?;
    let plan = bench::Plan {
        servers: others.to_vec(),
        ..tree_plan(args, subject)
    };
    bench::overwrite(&plan, u64::from(args.behind))?;
    come_back("behind", subject, victim, others, round)
}

fn empty(
    subject: &mut Subject,
    victim: &InfoNode,
    others: &[SocketAddr],
    round: &mut Round,
) -> Result<(), Failure> {
    subject.kill(&[victim.id])?;
    let dir = version_2(victim);
    fs::remove_dir_all(&dir).doing(|| format!("cannot remove {}", dir.display()))?;
    come_back("empty", subject, victim, others, round)
}

fn come_back(
    name: &str,
    subject: &mut Subject,
    victim: &InfoNode,
    others: &[SocketAddr],
    round: &mut Round,
) -> Result<(), Failure> {
    let mut seen = Round::default();
    let took = with_bystanders(others, &mut seen, |bystanders| {
        bystanders.record();
        let begin = Instant::now();
        subject.start(&[victim.id])?;
        Ok(begin.elapsed())
    })?;
    round.put(name, took.as_secs_f64() * 1e6);
    for (key, value) in seen.figures {
        round.put(&format!("{name}_{key}"), value);
    }
    // Sum the counters of both rejoins for the verdict.
    if let Some(now) = seen.bystanders {
        let before = round.bystanders.unwrap_or_default();
        let mut both = now;
        both.heartbeats += before.heartbeats;
        both.late += before.late;
        both.lost += before.lost;
        round.bystanders = Some(both);
    }
    Ok(())
}
