//! The owners of one znode or lock over time, and the gaps between them.

use std::collections::BTreeMap;
use std::ops::Range;

use zklab_base::event::owner::{OwnerChange, ZnodeOwner};
use zklab_base::event::{LabEvent, LabEventKind};
use zklab_net::relay::spec::is_glob_match;

/// Returns the changes of each path's owner in time order, with their times on the event timeline.
#[must_use]
pub fn changes_by_path(events: &[LabEvent]) -> BTreeMap<&str, Vec<(u64, OwnerChange)>> {
    let mut changes: BTreeMap<&str, Vec<_>> = BTreeMap::new();
    for event in events {
        if let LabEventKind::OwnerChanged(change) = &event.kind {
            (changes.entry(&change.path).or_default()).push((event.t_us, (**change).clone()));
        }
    }
    changes
}

/// Returns true if a pattern matches a path, or the znode through which `owner` owns that path.
#[must_use]
pub fn is_selected(pattern: &str, path: &str, owner: &ZnodeOwner) -> bool {
    let pattern = pattern.trim_end_matches('/');
    is_glob_match(pattern, path.trim_end_matches('/')) || is_glob_match(pattern, &owner.znode)
}

/// Returns the parts of `period` in which a path that has had an owner has none. An owner whose
/// application has exited counts as none: a lock passes from such a session to the next without a
/// pause, although the application has had no leader for a session timeout.
#[must_use]
pub fn gaps(changes: &[(u64, OwnerChange)], period: &Range<u64>) -> Vec<Range<u64>> {
    let (mut gaps, mut start_us) = (Vec::new(), None);
    for (t_us, change) in changes {
        if change.live_owner().is_some() {
            gaps.extend(start_us.take().map(|start_us| start_us..*t_us));
        } else {
            start_us.get_or_insert(*t_us);
        }
    }
    gaps.extend(start_us.map(|start_us| start_us..period.end));
    let clipped = gaps.iter();
    let clipped = clipped.map(|gap| gap.start.max(period.start)..gap.end.min(period.end));
    clipped.filter(|gap| !gap.is_empty()).collect()
}

#[cfg(test)]
mod tests {
    use zklab_base::event::owner::OwnerChangeCause;

    use super::*;

    #[test]
    fn gaps_are_the_longest_runs_without_a_live_owner() {
        // Each digit in base 3 is the state from that time on: live, exited or none.
        for number in 0..3_u32.pow(5) {
            let state = |t: u64| number / 3_u32.pow(u32::try_from(t.min(5)).unwrap() - 1) % 3;
            let change = |t| OwnerChange {
                path: String::new(),
                owner: (state(t) < 2).then(|| ZnodeOwner {
                    session: String::new(),
                    app: None,
                    znode: String::new(),
                    has_exited: state(t) == 1,
                    timeout_ms: 0,
                }),
                previous: None,
                cause: OwnerChangeCause::Found,
                at: String::new(),
            };
            let changes = Vec::from_iter((1..=5).map(|t| (t, change(t))));
            for period in [0..7, 2..4] {
                let found = gaps(&changes, &period);
                assert!(found.windows(2).all(|pair| pair[0].end < pair[1].start));
                let expected = period.filter(|t| *t > 0 && state(*t) > 0);
                assert!(found.into_iter().flatten().eq(expected), "{number}");
            }
        }
    }
}
