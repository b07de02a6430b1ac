//! `zklab start`: starts nodes, and explains the election or synchronization that follows.

use std::collections::BTreeMap;
use std::thread::sleep;

use super::{Context, events, nodes};
use crate::cli::NodesArgs;
use crate::error::{Exit, LabError};
use crate::event::election::CatchUp;
use crate::event::{EventSource, LabEvent};
use crate::net::dissect::REPORT_DELAY_MAX;
use crate::observe::election_recorder::ElectionRecorder;
use crate::supervisor::protocol::{Fault, Request};

pub(super) fn run(context: &Context, args: NodesArgs) -> Result<Exit, LabError> {
    let nodes = context.with_owner(args.nodes, args.owner, true)?;
    let request = Request::Fault(Fault::Start { nodes });
    if context.out.json || context.out.quiet {
        return nodes::execute(context, &request);
    }
    let known = events::fetch_all(context)?;
    let last_seq = known.last().map_or(0, |event| event.seq);
    let exit = nodes::execute(context, &request)?;
    if exit == Exit::Ok {
        sleep(REPORT_DELAY_MAX);
        for line in explain(events::fetch_all(context)?, last_seq) {
            context.out.line(&line);
        }
    }
    Ok(exit)
}

/// Describes the last election if it came after the event `last_seq`, and otherwise each learner's
/// last synchronization since then.
fn explain(mut events: Vec<LabEvent>, last_seq: u64) -> Vec<String> {
    events.sort_by_key(|event| (event.seq > last_seq, event.t_us));
    let (old, new) = events.split_at(events.partition_point(|event| event.seq <= last_seq));

    let mut recorder = ElectionRecorder::default();
    let mut observe = |events: &[LabEvent]| {
        for event in events {
            recorder.observe(event.t_us, event.node, event.src, &event.kind);
        }
        recorder.records().len()
    };
    let has_elected = observe(old) < observe(new);
    if let Some(record) = recorder.records().last().filter(|_| has_elected) {
        let servers = record.describe_servers().into_iter();
        let servers = servers.map(|line| format!("  {line}"));
        return [record.explain()].into_iter().chain(servers).collect();
    }

    // Only the packets show how much was sent, so their report replaces that of a server.
    let mut reports = Vec::from_iter(new);
    reports.sort_by_key(|event| event.src == EventSource::Wire);
    let syncs = reports
        .iter()
        .filter_map(|event| CatchUp::of_event(&event.kind, recorder.records()));
    let by_node = BTreeMap::from_iter(syncs.map(|sync| (sync.id, sync)));
    let describe = |sync: &CatchUp| format!("{} synchronized by {}", sync.id, sync.describe());
    by_node.values().map(describe).collect()
}
