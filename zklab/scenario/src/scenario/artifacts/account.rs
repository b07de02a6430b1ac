//! Feeds the events of a run to the account.

use crate::event::{EventSource, HexZxid, LabEvent, LabEventKind};
use crate::id::NodeId;
use crate::observe::account::AccountBuilder;

/// A server's zxid at one time.
pub(crate) type ZxidSample = (u64, NodeId, HexZxid);

/// Processes the events before `end_us`. `samples` must be in time order.
///
/// A run on a cluster, and one of release 0.7 or earlier, has no events for the servers' zxids
/// after a heal, so its samples take their place.
pub(crate) fn replay(events: &[LabEvent], samples: &[ZxidSample], end_us: u64) -> AccountBuilder {
    let has_zxids =
        (events.iter()).any(|event| matches!(event.kind, LabEventKind::LabStarted { .. }));
    let derived = if has_zxids {
        Vec::new()
    } else {
        zxid_events(events, samples)
    };

    let all = events.iter().chain(&derived);
    AccountBuilder::from_events(all.filter(|event| event.t_us < end_us))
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
