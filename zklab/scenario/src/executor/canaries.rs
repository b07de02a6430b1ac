//! Starts the canaries of a case, and computes the availability figures from their observations.

use std::collections::BTreeMap;

use zklab_account::fault_periods::FaultPeriods;
use zklab_base::clock::now_us;
use zklab_base::error::{Exit, LabError};
use zklab_base::event::{FaultDetails, FaultKind};
use zklab_base::id::NodeId;
use zklab_ensemble::load::canaries::{Canaries, CanaryResults, Disconnect};
use zklab_ensemble::supervisor::protocol::LabInfo;

use super::Executor;
use crate::artifacts::availability::Availability;
use crate::artifacts::facts::Convergence;
use crate::artifacts::{RunDir, availability};

/// Time by which a client can notice a fault before the supervisor has recorded it.
const FAULT_EVENT_LAG_US: u64 = 100_000;

/// Starts the plan's canaries, if it has any.
pub(crate) async fn start_canaries(
    executor: &Executor,
    info: &LabInfo,
) -> Result<Option<Canaries>, LabError> {
    let Some(config) = &executor.plan.canaries else {
        return Ok(None);
    };
    let ids = info.nodes.iter().map(|node| node.id);
    let servers = ids.zip(info.addresses()?).collect();
    Canaries::start(
        config,
        servers,
        &executor.lab.login(),
        &executor.load,
        &executor.sessions,
    )
    .await
    .map(Some)
}

/// Waits for the canaries of a stopped workload and saves their figures.
///
/// # Errors
/// Fails if the canaries could not be started, or did not send the whole burst.
pub(crate) async fn measure(
    executor: &Executor,
    canaries: Result<Option<Canaries>, LabError>,
    convergence: &Convergence,
    run_dir: &RunDir,
) -> Result<(), LabError> {
    let Some(canaries) = canaries? else {
        return Ok(());
    };
    let results = canaries.finish().await;

    let faulty_since_us = faulty_since_us(executor, convergence);
    run_dir.write_json(availability::FILE, &summarize(&results, &faulty_since_us))?;

    let mut waits = Vec::new();
    for log in &results.logs {
        let acked = log.waits_us.iter().map(|wait| (wait.start, wait.end, true));
        let open = log.due_us.map(|due_us| (due_us, u64::MAX, false));
        for (from_us, to_us, is_acked) in acked.chain(open) {
            let [from_us, to_us] =
                [from_us, to_us.min(now_us())].map(|us| executor.lab.to_timeline_us(us));
            waits.push((from_us..to_us, is_acked));
        }
    }
    executor.records().facts.workload.canary_waits_us = Some(waits);

    let burst = executor
        .plan
        .canaries
        .as_ref()
        .and_then(|config| config.burst);
    let sent: u64 = results.logs.iter().map(|log| log.burst_sent).sum();
    match burst.filter(|burst| sent < burst.count) {
        Some(burst) => {
            let cause = format!(
                "only {sent} of the burst's {} writes were sent",
                burst.count
            );
            Err(LabError::new(Exit::Missed, cause))
        }
        None => Ok(()),
    }
}

/// Returns the time of each server's first fault, on the system's monotonic clock. A pause or a
/// partition that ends by itself does not count: a server should keep its clients through it.
fn faulty_since_us(executor: &Executor, convergence: &Convergence) -> BTreeMap<NodeId, u64> {
    let heal_us = convergence.begin_us.unwrap_or(u64::MAX);
    let mut faults = FaultPeriods::default();
    executor.lab.events.with(|events| {
        for event in events {
            faults.observe(event.t_us, &event.kind);
        }
    });

    let mut since_us = BTreeMap::new();
    for fault in faults.all() {
        let is_transient = matches!(fault.details.what, FaultKind::Pause | FaultKind::Partition)
            && fault.to_us.is_some_and(|us| us < heal_us);
        if fault.from_us >= executor.begin_us && !is_transient {
            for node in targets(&fault.details) {
                (since_us.entry(node)).or_insert(executor.lab.start_us + fault.from_us);
            }
        }
    }
    since_us
}

/// Returns the servers that a fault targets. If all links of a network fault have a server in
/// common, the servers at their other ends stay healthy.
fn targets(fault: &FaultDetails) -> Vec<NodeId> {
    let is_on_every_link = |node: &NodeId| {
        let name = node.to_string();
        (fault.links.iter()).all(|link| link.split('>').any(|end| end == name))
    };
    let common: Vec<NodeId> = fault
        .nodes
        .iter()
        .copied()
        .filter(is_on_every_link)
        .collect();
    if common.is_empty() {
        fault.nodes.clone()
    } else {
        common
    }
}

/// Computes the figures, apart from the write pause, which the account provides. All times are on
/// the system's monotonic clock.
fn summarize(results: &CanaryResults, faulty_since_us: &BTreeMap<NodeId, u64>) -> Availability {
    let logs = &results.logs;
    let is_from_healthy = |lost: &Disconnect| {
        let since_us = faulty_since_us.get(&lost.node);
        since_us.is_none_or(|since_us| lost.at_us + FAULT_EVENT_LAG_US < *since_us)
    };
    let disconnects = logs.iter().flat_map(|log| &log.disconnects);
    let expired = disconnects.filter(|lost| lost.is_expired);
    let disconnected = logs
        .iter()
        .filter(|log| log.disconnects.iter().any(is_from_healthy));

    Availability {
        clients: logs.len(),
        expired: expired.clone().count(),
        expired_on_healthy: expired.filter(|lost| is_from_healthy(lost)).count(),
        disconnected_from_healthy: disconnected.count(),
        acked_writes: logs.iter().map(|log| log.waits_us.len() as u64).sum(),
        acked_burst_writes: logs.iter().map(|log| log.burst_acked).sum(),
        lost_writes: results.lost_writes,
        ..Availability::default()
    }
}

#[cfg(test)]
mod tests {
    use zklab_ensemble::load::canaries::CanaryLog;

    use super::*;

    const SECOND_US: u64 = 1_000_000;

    /// Builds a log from times in seconds. A disconnect is a time, a node and whether it expired.
    fn log(disconnects: &[(u64, u8, bool)]) -> CanaryLog {
        let mut log = CanaryLog::default();
        for &(at, node, is_expired) in disconnects {
            log.disconnects.push(Disconnect {
                at_us: at * SECOND_US,
                node: NodeId(node),
                is_expired,
            });
        }
        log
    }

    /// Summarizes a run of 20 s in which n2 is faulty from 5 s on.
    fn figures(logs: Vec<CanaryLog>) -> [String; 4] {
        let results = CanaryResults {
            begin_us: 0,
            end_us: 20 * SECOND_US,
            logs,
            lost_writes: Some(0),
        };
        let faulty = BTreeMap::from([(NodeId(2), 5 * SECOND_US)]);
        let summary = summarize(&results, &faulty);
        [0, 1, 2, 3].map(|index| Availability::figure(Some(&summary), index))
    }

    #[test]
    fn a_server_is_healthy_until_its_fault() {
        let logs = vec![
            log(&[(3, 2, false)]),
            log(&[(6, 2, true)]),
            log(&[(6, 1, true), (9, 3, false)]),
        ];
        assert_eq!(figures(logs)[1..3], ["2 (1)", "2"]);
    }

    #[test]
    fn a_link_fault_targets_the_server_that_its_links_share() {
        let targets_of = |links: &[&str]| {
            let fault = FaultDetails {
                id: String::new(),
                fault: String::new(),
                what: FaultKind::Link,
                nodes: [1, 2, 3, 4].map(NodeId).into(),
                links: links.iter().map(|link| (*link).to_owned()).collect(),
                effective_us: 0,
                outcome: None,
            };
            targets(&fault)
                .iter()
                .map(|node| node.0)
                .collect::<Vec<_>>()
        };
        assert_eq!(targets_of(&["n1>n2", "n2>n3", "n4>n2"]), [2]);
        assert_eq!(targets_of(&["n1>n2", "n3>n4"]), [1, 2, 3, 4]);
        assert_eq!(targets_of(&[]), [1, 2, 3, 4]);
    }
}
