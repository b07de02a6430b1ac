//! Finds the situations that a run has met.

use zkd_proto::event::SyncMode;
use zklab_account::sources::is_from_feed;
use zklab_base::event::{LabEvent, LabEventKind};
use zklab_ensemble::fault::disk::DiskEffect;

use crate::artifacts::facts::RunFacts;
use crate::artifacts::situations::{Situation, Situations};

/// Collects the situations since the start of a run's steps.
pub(super) fn collect(events: &[LabEvent], facts: &RunFacts) -> Situations {
    let has_event = |is_wanted: &dyn Fn(&LabEventKind) -> bool| {
        events
            .iter()
            .any(|event| event.t_us >= facts.begin_us && is_wanted(&event.kind))
    };

    // Only zkd's event feed and decoded packets show how a learner is synchronized.
    let has_packets = events
        .iter()
        .any(|event| matches!(event.kind, LabEventKind::WireMessage(_)));
    let shows_syncs = has_packets || !facts.has_apache() && events.iter().any(is_from_feed);
    let has_sync = |wanted: SyncMode| {
        let has_occurred =
            has_event(&|kind| matches!(kind, LabEventKind::Sync { mode, .. } if *mode == wanted));
        (shows_syncs || has_occurred).then_some(has_occurred)
    };

    let is_power_cut = |kind: &LabEventKind| matches!(kind, LabEventKind::FaultOn(fault) if DiskEffect::of(fault) == Some(DiskEffect::PowerCut));
    let load = facts.load_summary();
    let of_load = load.and_then(|load| load.situations);

    let observed = [
        (
            Situation::Failover,
            Some(has_event(&|kind| {
                matches!(kind, LabEventKind::EpochBumped { .. })
            })),
        ),
        (
            Situation::SnapshotStart,
            facts.data.has_started_from_snapshot,
        ),
        (Situation::Trunc, has_sync(SyncMode::Trunc)),
        (Situation::Snap, has_sync(SyncMode::Snap)),
        (Situation::PowerCut, Some(has_event(&is_power_cut))),
        (Situation::LostResponse, load.map(|load| load.unknown > 0)),
        (
            Situation::Expiry,
            of_load.map(|found| found.has_expiry_with_ephemerals),
        ),
        (
            Situation::Reaping,
            of_load.and_then(|found| found.has_reaped_znode),
        ),
    ];
    Situations::new(observed)
}
