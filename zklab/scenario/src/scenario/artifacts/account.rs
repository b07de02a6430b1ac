//! Feeds the events of a run to the account.

use std::collections::BTreeMap;

use crate::account::AccountBuilder;
use crate::event::{EventSource, FaultKind, HexZxid, LabEvent, LabEventKind};
use crate::id::NodeId;

/// The action in a run's schedule that restarts all servers after the last step.
pub(crate) const RELOAD_ACTION: &str = "restart all hard";
/// Note of an account that ends before that action.
pub(crate) const RELOAD_NOTE: &str = "the final restart, which checks the stored data, is left out";
/// Note for a write pause that was measured as a gap between the workload's writes.
pub(crate) const IDLE_TIME_NOTE: &str =
    "the write pause includes the time in which no client wrote";

/// A server's zxid at one time.
pub(crate) type ZxidSample = (u64, NodeId, HexZxid);

/// Processes the events before `end_us`. They and `samples` must be in time order.
///
/// A run on a cluster, and one of release 0.7 or earlier, has no events for the servers' zxids
/// after a heal, or for its cut links. Its samples and its partitions take their place.
pub(crate) fn replay(events: &[LabEvent], samples: &[ZxidSample], end_us: u64) -> AccountBuilder {
    let derived = if is_recorded_for_account(events) {
        Vec::new()
    } else {
        [cut_link_events(events), zxid_events(events, samples)].concat()
    };

    let all = events.iter().chain(&derived);
    AccountBuilder::from_events(all.filter(|event| event.t_us < end_us))
}

fn is_recorded_for_account(events: &[LabEvent]) -> bool {
    (events.iter()).any(|event| matches!(event.kind, LabEventKind::LabStarted { .. }))
}

fn cut_link_events(events: &[LabEvent]) -> Vec<LabEvent> {
    // The links of each active partition, and whether it is switched on.
    let mut partitions: BTreeMap<&str, (&[String], bool)> = BTreeMap::new();
    let mut derived = Vec::new();
    for event in events {
        match &event.kind {
            // A firewall lets the existing connections continue.
            LabEventKind::FaultOn(fault)
                if fault.what == FaultKind::Partition && !fault.fault.contains("firewall") =>
            {
                partitions.insert(&fault.id, (&fault.links, true));
            }
            LabEventKind::FaultOff(fault) if fault.what == FaultKind::Partition => {
                partitions.remove(fault.id.as_str());
            }
            LabEventKind::FaultFlipped { id, on } => {
                partitions.entry(id).and_modify(|(_, is_on)| *is_on = *on);
            }
            _ => continue,
        }

        let active = partitions.values().filter(|(_, is_on)| *is_on);
        let links = active.flat_map(|(links, _)| links.to_vec()).collect();
        derived.push(LabEvent {
            kind: LabEventKind::LinksCut { links },
            ..event.clone()
        });
    }
    derived
}

fn zxid_events(events: &[LabEvent], samples: &[ZxidSample]) -> Vec<LabEvent> {
    let event = |t_us, node, kind| LabEvent {
        v: 1,
        seq: 0,
        t_us,
        lab: String::new(),
        node,
        src: EventSource::Probe,
        kind,
    };

    let mut derived = Vec::new();
    let mut newest = Vec::new();
    for &(t_us, node, zxid) in samples {
        derived.push(event(t_us, Some(node), LabEventKind::NodeZxid { zxid }));
        newest.push(
            newest
                .last()
                .map_or(zxid, |known: &HexZxid| zxid.max(*known)),
        );
    }

    for heal in events {
        if matches!(heal.kind, LabEventKind::FaultOff(_)) {
            let earlier = samples.partition_point(|(t_us, ..)| *t_us <= heal.t_us);
            let zxid = newest[..earlier].last().copied().unwrap_or_default();
            derived.push(event(heal.t_us, None, LabEventKind::CatchUpGoal { zxid }));
        }
    }
    derived
}
