//! Collects the data for the report of a running lab.

use std::collections::HashSet;
use std::fs::File;
use std::io::{BufRead, BufReader};
use std::path::Path;

use serde_json::Value;

use crate::clock::now_us;
use crate::command::{Context, events};
use crate::ensemble::status::Status;
use crate::error::LabError;
use crate::report::run::{LoadSeries, RecordedEvent, RecordedSample, RunData, RunJson};
use crate::scenario::artifacts::read::LIVE_FILE_PLACEHOLDER;
use crate::scenario::runner::host_monitor::describe_host;
use crate::supervisor::protocol::{LabInfo, Request};

/// Returns what has happened in the lab so far, in the form of a run.
pub(super) fn collect(context: &Context) -> Result<RunData, LabError> {
    let info: LabInfo = context
        .request_supervisor(&Request::Info)
        .map_err(|failure| {
            let hint = failure.hint.clone().unwrap_or_default();
            failure.hint(format!("{hint}; for finished runs, use `zklab report DIR`"))
        })?;

    let mut events = events::fetch_all(context)?;
    events.sort_by_key(|event| event.t_us);
    let events = events.iter().flat_map(serde_json::to_value);

    let status: Status = context.request_supervisor(&Request::Status)?;
    // These samples extend the timeline to the present.
    let samples = status.nodes.iter().map(|node| RecordedSample {
        t_us: status.up_ms * 1000,
        node: node.id.to_string(),
        ..RecordedSample::default()
    });

    Ok(RunData {
        events: events.map(RecordedEvent::from_json).collect(),
        samples: samples.collect(),
        load: last_workload(&info).unwrap_or_default(),
        run: RunJson {
            name: format!("lab {}", status.lab),
            file: LIVE_FILE_PLACEHOLDER.to_owned(),
            ms: status.up_ms as f64,
            lab_start_us: info.start_us,
            nodes: status.voters as u64,
            observers: status.nodes.len().saturating_sub(status.voters) as u64,
            message: describe_state(&status),
            server: status.server,
            net: status.net,
            machine: describe_host(),
            ..RunJson::default()
        },
        ..RunData::default()
    })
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

fn describe_state(status: &Status) -> String {
    let lack = if status.quorum { "" } else { "no " };
    let mut text = format!("{lack}quorum: {} of {} voters", status.have, status.voters);
    if let (Some(leader), Some(epoch @ 1..)) = (status.leader, status.epoch) {
        text += &format!(", {leader} leads epoch {epoch}");
    }
    if let Some(digest) = status.digest.as_ref().filter(|one| one.nodes.len() > 1) {
        let result = if digest.equal { "equal" } else { "differ" };
        text += &format!(", {} data trees {result}", digest.nodes.len());
    }
    text
}
