//! The `kill-leader` command: kills the leader while clients write, and measures each phase of the
//! failover.

use std::sync::Arc;
use std::time::Duration;

use nix::sys::signal::Signal;
use tokio::time::Instant;
use zkd_proto::ids::Zxid;
use zklab_account::views::waterfall::{self, LeaderKill, Waterfall};
use zklab_base::clock::{ms, now_us};
use zklab_base::error::{ErrorContext, Exit, LabError};
use zklab_base::event::election::ElectionRecord;
use zklab_base::event::{LabEventKind, Role};
use zklab_base::id::{NodeId, VotingRole};
use zklab_base::time_text::format_time_of_day;
use zklab_net::links::emulator::Emulator;

use super::election_results::CATCH_UP_TIMEOUT;
use super::protocol::{KillLeaderRequest, KillReport, ProgressMessage};
use super::{Lab, ProgressSink};
use crate::cluster::Ensemble;
use crate::cluster::action_scope::ActionScope;
use crate::cluster::status::{DigestStatus, NodeState, Status};
use crate::cluster::status_probe::probe_all_nodes;
use crate::cluster::target::Target;
use crate::fault::process;
use crate::fault::process::{KillRequest, StartRequest};
use crate::fault::request::FaultRequest;
use crate::fault::signal::{self, Termination};
use crate::fault::timer::HealTimer;
use crate::load::writers::{ContinuousWriters, ReadBack};
use crate::observe::waterfall::{BudgetVerdict, Reelection};

/// Maximum time for all clients and servers to recover after the first client has.
const ALL_CLIENTS_RECOVER_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum time for the servers to reach the same zxid after the last write.
const DIGEST_TIMEOUT: Duration = Duration::from_millis(250);

/// Kills the leader the requested number of times.
///
/// # Errors
/// Fails if there is no leader, a kill would lose the quorum, or no write is acknowledged in time.
pub async fn run(
    lab: &Lab,
    request: &KillLeaderRequest,
    progress: &ProgressSink,
) -> Result<KillReport, LabError> {
    let ensemble = &lab.ensemble;
    process::check_failure_mode(ensemble, Signal::SIGKILL, request.failure_mode)?;
    leader_to_kill(ensemble).await?;

    let seq = ensemble.event_log.last_seq();
    let clients = ContinuousWriters::start(ensemble);
    let deadline = Instant::now() + ensemble.response_timeout();
    if !clients.wait_for_first_acks(deadline).await {
        if let Some(lockout) = clients.lockout() {
            return Err(lockout);
        }
        return Err(LabError::new(
            Exit::Missed,
            "the ensemble is not accepting writes, so failover cannot be measured; nothing was \
             killed",
        )
        .hint("see `zklab status` and `zklab logs`"));
    }

    let mut kills = Vec::new();
    for number in 0..request.times {
        if number > 0 {
            tokio::time::sleep(Duration::from_millis(request.every_ms)).await;
        }
        let reelection = kill_once(lab, request, &clients).await?;
        progress.send(ProgressMessage::Reelection(Box::new(reelection.clone())));
        kills.push(reelection);
    }

    let mut read_back = clients.verify_and_stop().await;
    let trees = compare_trees(ensemble).await;
    if let Some(trees) = trees.as_ref().filter(|trees| !trees.equal) {
        (read_back.violations).push(format!("the data trees differ at {}", trees.zxid));
    }
    let died = unexpected_exits(ensemble, seq);

    let exit = exit_status(&kills, &read_back, &died);
    let verdict = match exit {
        Exit::Ok => "pass",
        Exit::Bug => "bug",
        Exit::NodeDied => "a node exited unexpectedly",
        Exit::Inconclusive => "inconclusive",
        _ => "over budget",
    };
    Ok(KillReport {
        v: 1,
        cmd: "kill-leader".to_owned(),
        lab: ensemble.spec.name.clone(),
        kills,
        clients: read_back.stats,
        read_on: read_back.verified_nodes,
        findings: read_back.violations,
        died,
        trees,
        verdict: verdict.to_owned(),
        exit,
    })
}

/// Returns the exit status of the most severe result, in the documented order of precedence.
fn exit_status(kills: &[Reelection], read_back: &ReadBack, died: &[NodeId]) -> Exit {
    let verdict_is = |verdict| kills.iter().any(|kill| kill.verdict == verdict);
    if !read_back.violations.is_empty() {
        Exit::Bug
    } else if !died.is_empty() {
        Exit::NodeDied
    } else if verdict_is(BudgetVerdict::Exceeded) {
        Exit::Missed
    } else if verdict_is(BudgetVerdict::Inconclusive) || !read_back.verified_all_serving_nodes {
        Exit::Inconclusive
    } else {
        Exit::Ok
    }
}

/// Returns the nodes that exited unexpectedly after the event `seq`.
fn unexpected_exits(ensemble: &Ensemble, seq: u64) -> Vec<NodeId> {
    let events = ensemble.event_log.after(seq).into_iter();
    events
        .filter(|event| {
            matches!(
                event.kind,
                LabEventKind::NodeExited {
                    expected: false,
                    ..
                }
            )
        })
        .filter_map(|event| event.node)
        .filter(|node| !ensemble.is_stopped_by_disk(*node))
        .collect()
}

/// Probes for the leader and returns it with its epoch, provided that the other voters can elect a
/// new one.
async fn leader_to_kill(ensemble: &Ensemble) -> Result<(NodeId, i64), LabError> {
    let status = probe_all_nodes(ensemble).await;
    let Some(leader) = status.leader else {
        let followers = status
            .nodes
            .iter()
            .filter(|node| node.role == Some(Role::Follower))
            .count();
        let cause = format!(
            "there is no leader to kill: {} of {} voters are serving, {} are needed",
            followers, status.voters, status.need
        );
        let hint = status
            .recovery_hint()
            .unwrap_or_else(|| "`zklab events` shows what happened".to_owned());
        return Err(LabError::new(Exit::Missed, cause).hint(hint));
    };

    let left = count_electors(ensemble, &status, leader);
    if left < status.need {
        return Err(LabError::new(
            Exit::Missed,
            format!(
                "without {leader}, only {left} of {} voters could vote together and {} are needed \
                 to elect a leader; nothing was killed",
                status.voters, status.need
            ),
        )
        .hint(
            status
                .recovery_hint()
                .map_or_else(String::new, |advice| advice + "; ")
                + &format!("use `zklab kill {leader}` to kill it anyway"),
        ));
    }

    let view = ensemble.reported_state(leader);
    Ok((leader, status.epoch.unwrap_or(0).max(view.epoch)))
}

/// Returns the most votes that a voter other than `leader` could get. A voter that is LOOKING can
/// vote, provided that its links to the candidate are open.
fn count_electors(ensemble: &Ensemble, status: &Status, leader: NodeId) -> usize {
    let voters = status.nodes.iter().filter(|node| {
        matches!(node.state, NodeState::Serving | NodeState::Looking)
            && node.membership == VotingRole::Voter
            && node.id != leader
    });
    let slots = Vec::from_iter(voters.map(|node| node.id.index()));
    let matrix = ensemble.net.links().map(Emulator::matrix);
    let is_blocked = |from: usize, to: usize| {
        matrix
            .as_ref()
            .filter(|_| from != to)
            .is_some_and(|matrix| {
                let link = matrix.link(from, to);
                link.cut || link.jam || link.cut_servers || link.jam_servers
            })
    };
    let votes = slots.iter().map(|&candidate| {
        let is_connected =
            |other: &&usize| !is_blocked(candidate, **other) && !is_blocked(**other, candidate);
        slots.iter().filter(is_connected).count()
    });
    votes.max().unwrap_or(0)
}

async fn kill_once(
    lab: &Lab,
    request: &KillLeaderRequest,
    clients: &ContinuousWriters,
) -> Result<Reelection, LabError> {
    let ensemble = &lab.ensemble;
    let (victim, old_epoch) = leader_to_kill(ensemble).await?;
    clients
        .move_clients_to_home_nodes(Instant::now() + ALL_CLIENTS_RECOVER_TIMEOUT)
        .await;
    let stats_before = clients.stats();
    let seq = ensemble.event_log.last_seq();
    let (survivors, absent) = split_other_nodes(ensemble, victim);

    let at = format_utc_time_of_day(now_us());
    let (killed_us, fault_id) = kill_node(lab, victim, request).await?;
    let timeout = Duration::from_millis(request.timeout_ms);
    let ack = clients
        .first_ack_after_epoch(old_epoch, Instant::now() + timeout)
        .await
        .ok_or_else(|| no_write_error(victim, timeout))?;

    let new_epoch = Zxid(ack.zxid.0).epoch().0;
    let deadline = Instant::now() + ALL_CLIENTS_RECOVER_TIMEOUT;
    clients
        .wait_for_all_acks_after_epoch(old_epoch, deadline)
        .await;
    ensemble.record_write_pause(&(killed_us..ack.at_us));
    let not_converged = await_epoch(ensemble, &survivors, new_epoch, deadline).await;
    let election = await_record(ensemble, seq, new_epoch).await;
    let account = ensemble.account_since(killed_us).await;

    let events = ensemble.event_log.after(seq);
    let new_leader = waterfall::leader_of_epoch(new_epoch, &events)
        .or_else(|| waterfall::last_leader(&events).map(|(node, _)| node))
        .unwrap_or(ack.node);
    let kill = LeaderKill {
        victim,
        old_epoch,
        t_us: ensemble.event_log.since_start(killed_us),
        ack_zxid: ack.zxid,
        ack_node: ack.node,
        ack_t_us: ensemble.event_log.since_start(ack.at_us),
        new_leader,
    };
    let waterfall = Waterfall::of(&kill, &events);
    let (mut phases, notes, rounds, votes) = waterfall.analysis;

    let since_kill = |t_us: u64| ms(t_us.saturating_sub(kill.t_us));
    let outage_end_us = account.outages().filter_map(|outage| outage.to_us).max();
    if let Some(end_us) = outage_end_us {
        phases.end_outage_at(since_kill(end_us));
    }
    let catch_ups = account
        .catch_ups()
        .filter(|catch_up| survivors.contains(&catch_up.node));
    let converged_us = catch_ups
        .filter_map(|catch_up| catch_up.to_us)
        .chain(outage_end_us)
        .max();

    let pause_us = ack.at_us - killed_us;
    let lost_us = lab.stall.lost_since(killed_us).total_us(&(0..pause_us));
    let reelection = Reelection {
        v: 1,
        cmd: "kill-leader".to_owned(),
        victim,
        signal: "KILL".to_owned(),
        failure_mode: request.failure_mode.to_string(),
        at,
        old_epoch,
        new_epoch,
        new_leader,
        ms: phases,
        ms_from: waterfall.source,
        feed_ms: waterfall.feed_phases,
        converged_ms: converged_us
            .filter(|_| not_converged.is_empty())
            .map(since_kill),
        not_converged,
        absent,
        rounds,
        votes,
        first_write_zxid: ack.zxid,
        clients: clients.stats().since(&stats_before),
        client_impact: clients.impact(victim),
        host_stall_max_ms: ms(lab.stall.longest_stall_us(killed_us, ack.at_us)),
        notes,
        election,
        failed_attempts: waterfall::explain_failed_epochs(old_epoch, new_epoch, &events),
        verdict: budget_verdict(request.budget_ms, pause_us, lost_us),
    };

    if let Some(after_ms) = request.restart_after_ms {
        let left_ms = after_ms.saturating_sub((now_us() - killed_us) / 1000);
        heal_kill_and_await_serving(lab, victim, fault_id, left_ms).await?;
    }
    Ok(reelection)
}

/// Waits for the record of the election that established `epoch`, after the event `seq`.
async fn await_record(ensemble: &Ensemble, seq: u64, epoch: i64) -> Option<Box<ElectionRecord>> {
    let find = |lab: &Ensemble| {
        let mut events = lab.event_log.after(seq).into_iter();
        events.find_map(|event| match event.kind {
            LabEventKind::ElectionResult(record) if record.epoch == epoch => Some(record),
            _ => None,
        })
    };
    let deadline = Instant::now() + CATCH_UP_TIMEOUT * 2;
    ensemble
        .wait_until(deadline, |lab| find(lab).is_some())
        .await;
    find(ensemble)
}

/// Compares the digests that the servers report, once they are at the same zxid.
async fn compare_trees(ensemble: &Ensemble) -> Option<DigestStatus> {
    let deadline = Instant::now() + DIGEST_TIMEOUT;
    loop {
        let status = probe_all_nodes(ensemble).await;
        let count = status
            .nodes
            .iter()
            .filter(|node| node.digest.is_some())
            .count();
        let digests = status.digest?;
        if digests.nodes.len() == count || Instant::now() >= deadline {
            return Some(digests).filter(|digests| digests.nodes.len() > 1);
        }
        tokio::time::sleep(DIGEST_TIMEOUT / 50).await;
    }
}

/// Splits the running nodes other than `victim` into those that serve and those that do not.
fn split_other_nodes(ensemble: &Ensemble, victim: NodeId) -> (Vec<NodeId>, Vec<NodeId>) {
    let (mut serving, mut absent) = (Vec::new(), Vec::new());
    for (id, view) in ensemble.reported_states() {
        match view.process.filter(|_| id != victim) {
            Some(process) if view.serving && !process.is_stopped() => serving.push(id),
            Some(_) => absent.push(id),
            None => {}
        }
    }
    (serving, absent)
}

/// Waits until the nodes serve in `epoch`. Returns those that do not by the deadline.
async fn await_epoch(
    ensemble: &Ensemble,
    nodes: &[NodeId],
    epoch: i64,
    deadline: Instant,
) -> Vec<NodeId> {
    let is_behind = |id: &NodeId| {
        let view = ensemble.reported_state(*id);
        !view.serving || view.epoch < epoch
    };
    ensemble
        .wait_until(deadline, |_| !nodes.iter().any(is_behind))
        .await;
    nodes.iter().copied().filter(is_behind).collect()
}

/// Kills a node, even if the caller is cancelled meanwhile. Returns the time of the signal and the
/// fault's id.
async fn kill_node(
    lab: &Lab,
    node: NodeId,
    request: &KillLeaderRequest,
) -> Result<(u64, String), LabError> {
    let how = Termination {
        mode: request.failure_mode,
        heals_on_timer: request.restart_after_ms.is_some(),
        ..Termination::with_signal(Signal::SIGKILL)
    };

    let faults = Arc::clone(&lab.faults);
    let kill = async move { signal::terminate(&faults, Target::Node(node), how).await };
    let work = async {
        let task = tokio::spawn(ActionScope::enter(ActionScope::current(), kill));
        task.await.doing(|| "the kill was aborted".to_owned())?
    };

    let action = FaultRequest::Kill(KillRequest {
        nodes: vec!["leader".to_owned()],
        signal: Signal::SIGKILL as i32,
        restart_after_ms: None,
        lose_unsynced: false,
        torn: false,
        failure_mode: request.failure_mode,
        wait: false,
    });
    lab.commands.record(&lab.ensemble, action, work).await
}

/// Compares a write pause with the budget. The result is inconclusive if a host stall can explain
/// the excess.
pub fn budget_verdict(budget_ms: Option<u64>, pause_us: u64, stall_us: u64) -> BudgetVerdict {
    let budget_us = budget_ms.map_or(u64::MAX, |budget| budget.saturating_mul(1000));
    if pause_us <= budget_us {
        BudgetVerdict::Pass
    } else if pause_us.saturating_sub(stall_us) <= budget_us {
        BudgetVerdict::Inconclusive
    } else {
        BudgetVerdict::Exceeded
    }
}

fn no_write_error(victim: NodeId, timeout: Duration) -> LabError {
    LabError::new(
        Exit::Missed,
        format!(
            "no write was acknowledged within {} s after {victim} was killed",
            timeout.as_secs_f64()
        ),
    )
    .hint("see `zklab status` and `zklab events`")
}

/// Heals the kill after `after_ms`, and waits until the node serves.
async fn heal_kill_and_await_serving(
    lab: &Lab,
    node: NodeId,
    fault_id: String,
    after_ms: u64,
) -> Result<(), LabError> {
    let ensemble = &lab.ensemble;
    let timer = HealTimer::for_kills_and_stops(&lab.faults, after_ms, vec![fault_id.clone()]);
    timer.wait().await?;

    let nodes = vec![node.to_string()];
    let logged = lab.commands.record(
        ensemble,
        FaultRequest::Start(StartRequest { nodes }),
        async {
            if let Some(scope) = ActionScope::current() {
                scope.changes().healed_ids.push(fault_id);
            }
            Ok(())
        },
    );
    logged.await?;

    let settled = ensemble
        .wait_for_rejoin(|lab| {
            let view = lab.reported_state(node);
            view.serving || view.process.is_none()
        })
        .await;
    if settled && ensemble.reported_state(node).serving {
        return Ok(());
    }
    Err(LabError::new(
        Exit::Missed,
        format!("{node} is not serving after its kill was healed"),
    )
    .hint(format!("see `zklab logs {node}`")))
}

/// Formats a past time on the system clock as the UTC time of day, such as `12:00:04.118`, for
/// comparison with other logs.
pub(super) fn format_utc_time_of_day(at_us: u64) -> String {
    format_time_of_day(zklab_base::clock::to_unix_ms(at_us))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn host_stall_makes_overrun_inconclusive() {
        assert_eq!(budget_verdict(None, 9_000_000, 0), BudgetVerdict::Pass);
        assert_eq!(
            budget_verdict(Some(100), 90_000, 80_000),
            BudgetVerdict::Pass
        );
        assert_eq!(
            budget_verdict(Some(100), 190_000, 95_000),
            BudgetVerdict::Inconclusive
        );
        assert_eq!(
            budget_verdict(Some(100), 190_000, 5_000),
            BudgetVerdict::Exceeded
        );
    }
}
