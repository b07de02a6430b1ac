//! Reconciles the two measurements of the host's stalls.

use zklab_base::event::{EventSource, LabEvent, LabEventKind};

use crate::lab::Lab;
use crate::observe::host_monitor::HostReading;

/// Shortest host stall that is added to the events, in microseconds.
const STALL_EVENT_MIN_US: u64 = 20_000;

/// Merges the host stalls measured by this process and by the supervisor. The verdict uses the
/// longest one, which is added to `events` if it is missing there.
pub(super) fn merge_host_stalls(lab: &Lab, reading: &mut HostReading, events: &mut Vec<LabEvent>) {
    let stalls = events.iter().filter_map(|event| match event.kind {
        LabEventKind::HostStall { ms } => Some(ms * 1000),
        _ => None,
    });
    let longest_us = stalls.max().unwrap_or(0);
    if longest_us >= reading.stall_us {
        reading.stall_us = longest_us;
        return;
    }

    let t_us = lab.to_timeline_us(reading.stall_end_us);
    // An overlapping event is the same stall, as the supervisor measured it.
    let is_recorded = events.iter().any(|event| match event.kind {
        LabEventKind::HostStall { ms } => {
            event.t_us + reading.stall_us >= t_us && event.t_us <= t_us + ms * 1000
        }
        _ => false,
    });
    if is_recorded || reading.stall_us < STALL_EVENT_MIN_US {
        return;
    }

    let index = events.partition_point(|event| event.t_us <= t_us);
    let seq = events.last().map_or(1, |event| event.seq + 1);
    let event = LabEvent {
        v: 1,
        seq,
        t_us,
        lab: lab.name.clone(),
        node: None,
        src: EventSource::Host,
        kind: LabEventKind::HostStall {
            ms: reading.stall_us / 1000,
        },
    };
    events.insert(index, event);
}
