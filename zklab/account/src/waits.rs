//! Keeps the clients' waits and the write pauses of an account.

use std::collections::BTreeMap;
use std::ops::Range;

use zklab_base::event::ClientWait;
use zklab_base::id::NodeId;

use crate::model::length_us;

/// The waits and the write pauses that have ended.
#[derive(Debug, Default)]
pub(crate) struct WaitLog {
    /// The ends of the waits by their starts. A wait whose session returns is reported a second time.
    ends_us: BTreeMap<(u64, NodeId), u64>,
    /// The write pauses that are longer than all later ones.
    pauses_us: Vec<Range<u64>>,
}

impl WaitLog {
    pub(crate) fn add_wait(&mut self, wait: ClientWait) {
        let end_us = self.ends_us.entry((wait.from_us, wait.node)).or_default();
        *end_us = wait.to_us.max(*end_us);
    }

    /// Adds a write pause, at any time after its end.
    pub(crate) fn add_write_pause(&mut self, pause: Range<u64>) {
        let hides = |first: &Range<u64>, second: &Range<u64>| {
            first.end >= second.end && length_us(first) >= length_us(second)
        };
        if !self.pauses_us.iter().any(|known| hides(known, &pause)) {
            self.pauses_us.retain(|known| !hides(&pause, known));
            self.pauses_us.push(pause);
        }
    }

    /// Returns the waits that had not ended before `from_us`.
    pub(crate) fn waits_since(&self, from_us: u64) -> impl Iterator<Item = ClientWait> {
        let recent = (self.ends_us.iter()).filter(move |(_, to_us)| **to_us >= from_us);
        recent.map(|(&(from_us, node), &to_us)| ClientWait {
            node,
            from_us,
            to_us,
        })
    }

    /// Returns the longest write pause that had not ended before `from_us`.
    pub(crate) fn longest_write_pause_since(&self, from_us: u64) -> Option<Range<u64>> {
        let recent = self.pauses_us.iter().filter(|pause| pause.end >= from_us);
        recent.cloned().max_by_key(length_us)
    }
}

/// Returns each server's longest wait in each group of waits. `group_of` maps a wait to its group.
pub(crate) fn longest_by_group<G: Ord>(
    waits: impl IntoIterator<Item = ClientWait>,
    group_of: impl Fn(&ClientWait) -> G,
) -> BTreeMap<G, BTreeMap<NodeId, ClientWait>> {
    let mut groups: BTreeMap<G, BTreeMap<NodeId, ClientWait>> = BTreeMap::new();
    for wait in waits {
        let group = groups.entry(group_of(&wait)).or_default();
        let known = group.entry(wait.node).or_insert(wait);
        if wait.length_us() > known.length_us() {
            *known = wait;
        }
    }
    groups
}
