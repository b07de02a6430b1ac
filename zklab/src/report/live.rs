//! Collects the data for the report of a running lab.

use std::collections::HashSet;
use std::fs::File;
use std::io::{BufRead, BufReader};
use std::path::Path;

use serde_json::Value;
use zklab_account::Account;
use zklab_account::costs::table::CostTable;
use zklab_base::clock::{now_us, to_unix_ms};
use zklab_base::error::LabError;
use zklab_ensemble::cluster::status::{NodeState, Status};
use zklab_ensemble::supervisor::protocol::{LabInfo, Request};
use zklab_scenario::artifacts::record::{RunRecord, Sample};
use zklab_scenario::artifacts::source::RunSource;
use zklab_scenario::observe::host_monitor::describe_host;

use super::run::{LoadSeries, RunData};
use crate::context::Context;
use crate::lab::events;

/// Returns what has happened in the lab so far, in the form of a run. The account is complete, even
/// if only `events_max` events are fetched: the last ones, or those around the costliest fault.
pub(super) fn collect(context: &Context, events_max: u64) -> Result<RunData, LabError> {
    let info: LabInfo = context
        .request_supervisor(&Request::Info)
        .map_err(|failure| {
            let hint = failure.hint.clone().unwrap_or_default();
            failure.hint(format!("{hint}; for finished runs, use `zklab report DIR`"))
        })?;

    let account: Account = context.request_supervisor(&Request::Account { since_us: 0 })?;
    let mut events = events::fetch(context, &Request::LastEvents { count: events_max })?;
    let first = events.first().filter(|first| first.seq > 1);
    let missed_us = worst_row_us(&account).filter(|us| first.is_some_and(|first| *us < first.t_us));
    if let Some(t_us) = missed_us {
        let count = events_max;
        events = events::fetch(context, &Request::EventsAround { t_us, count })?;
    }
    events.sort_by_key(|event| event.t_us);

    let status: Status = context.request_supervisor(&Request::Status)?;
    // These samples extend the timeline to the present, if its events reach that far.
    let last_us = missed_us.and(events.last()).map(|last| last.t_us);
    let samples = status.nodes.iter().map(|node| Sample {
        t_us: last_us.unwrap_or(status.up_ms * 1000),
        node: node.id,
        state: String::new(),
        role: None,
        epoch: None,
        zxid: None,
        lag: None,
        sessions: None,
    });

    Ok(RunData {
        events,
        samples: samples.collect(),
        load: missed_us
            .is_none()
            .then(|| last_workload(&info))
            .flatten()
            .unwrap_or_default(),
        run: RunRecord {
            name: format!("lab {}", status.lab),
            file: RunSource::RunningLab,
            ms: status.up_ms as f64,
            lab_start_us: info.start_us,
            lab_start_unix_ms: to_unix_ms(info.start_us),
            nodes: status.voters as u8,
            observers: status.nodes.len().saturating_sub(status.voters) as u8,
            message: describe_state(&status, &account),
            account: Some(account),
            server: status.server,
            net: status.net,
            machine: describe_host(),
            ..RunRecord::default()
        },
        ..RunData::default()
    })
}

/// Returns the time of the row that has done the most harm, if one has done any.
fn worst_row_us(account: &Account) -> Option<u64> {
    let table = CostTable::new(&account.costs, |_| true);
    Some(table.entries[table.worst_index()?].worst_row().at_us)
}

/// Reads the history that `zklab load` writes by default, if it was recorded in this lab.
fn last_workload(info: &LabInfo) -> Option<LoadSeries> {
    let path = Path::new("history.ndjson");
    let header = BufReader::new(File::open(path).ok()?)
        .lines()
        .next()?
        .ok()?;
    let header: Value = serde_json::from_str(&header).ok()?;
    let is_recent = (info.start_us..now_us()).contains(&header["start_us"].as_u64()?);
    (is_recent && header["lab"] == info.lab)
        .then(|| LoadSeries::read(path, info.start_us, &HashSet::new(), &mut Vec::new()))
}

/// Describes the leader and the servers' data, such as `n5 leads with 5 of 5 voters; same data on 5
/// servers at 0x30000077a`.
fn describe_state(status: &Status, account: &Account) -> String {
    let voters = format!("{} of {} voters", status.have, status.voters);
    let mut parts = vec![match status.leader.filter(|_| status.quorum) {
        Some(leader) => format!("{leader} leads with {voters}"),
        None => format!("no quorum: {voters}"),
    }];

    let leader = (status.nodes.iter()).find(|node| Some(node.id) == status.leader);
    let newest = leader.and_then(|leader| leader.zxid);
    let level_count = status
        .nodes
        .iter()
        .filter(|node| node.zxid == newest)
        .count();
    match (
        status
            .digest
            .as_ref()
            .filter(|digest| digest.nodes.len() > 1),
        newest,
    ) {
        (Some(digest), _) => {
            let result = if digest.equal { "same" } else { "DIFFERENT" };
            let count = digest.nodes.len();
            parts.push(format!(
                "{result} data on {count} servers at {}",
                digest.zxid
            ));
        }
        (None, Some(zxid)) if level_count > 1 => {
            parts.push(format!(
                "{level_count} servers at {zxid}, data not compared"
            ));
        }
        _ => {}
    }

    for node in &status.nodes {
        match (node.state, node.lag) {
            (NodeState::Serving, Some(lag @ 1..)) => {
                parts.push(format!("{} is {lag} behind", node.id))
            }
            (NodeState::Serving, _) => {}
            (state, _) => parts.push(format!("{} is {state}", node.id)),
        }
    }

    parts.extend(account.describe_history());
    parts.join("; ")
}
