//! Keeps the clients' waits, their lost sessions and the write pauses of an account.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use zklab_base::event::{ClientWait, LabEvent, LabEventKind, LostSession};
use zklab_base::id::NodeId;

use crate::model::length_us;

/// What the clients have experienced so far.
#[derive(Debug, Default)]
pub(crate) struct WaitLog {
    /// The waits by their starts. A wait that continues is reported again, with the same start.
    waits: BTreeMap<(u64, NodeId, String), ClientWait>,
    /// The lost sessions by their ids.
    lost_sessions: BTreeMap<String, LostSession>,
    /// The names of the clients that have had a session.
    pub(crate) clients: BTreeSet<String>,
    /// The sentences that say whose waits were not measured.
    pub(crate) unmeasured: BTreeSet<String>,
    /// The write pauses that are longer than all later ones.
    pauses_us: Vec<Range<u64>>,
}

impl WaitLog {
    /// Processes one event.
    pub(crate) fn observe(&mut self, event: &LabEvent) {
        match &event.kind {
            LabEventKind::WritePause { took_us } => {
                self.add_write_pause(event.t_us.saturating_sub(*took_us)..event.t_us);
            }
            LabEventKind::FirstSession { client } => _ = self.clients.insert(client.clone()),
            LabEventKind::WaitsUnmeasured { why } => _ = self.unmeasured.insert(why.clone()),
            LabEventKind::SessionResumed { session, .. } => _ = self.lost_sessions.remove(session),
            _ if let Some(loss) = LostSession::of_event(event) => {
                self.lost_sessions.insert(loss.session.clone(), loss);
            }
            _ if let Some(wait) = ClientWait::of_event(event) => self.add_wait(wait),
            _ => {}
        }
    }

    fn add_wait(&mut self, wait: ClientWait) {
        let key = (wait.from_us, wait.node, wait.client.clone());
        if (self.waits.get(&key)).is_none_or(|known| known.to_us <= wait.to_us) {
            self.waits.insert(key, wait);
        }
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
        let recent = self
            .waits
            .values()
            .filter(move |wait| wait.to_us >= from_us);
        recent.cloned()
    }

    /// Returns the sessions that had not been lost before `from_us`, in time order.
    pub(crate) fn lost_sessions_since(&self, from_us: u64) -> Vec<LostSession> {
        let recent = (self.lost_sessions.values()).filter(|loss| loss.to_us >= from_us);
        let mut losses = Vec::from_iter(recent.cloned());
        losses.sort_by_key(|loss| loss.from_us);
        losses
    }

    /// Returns the longest write pause that had not ended before `from_us`.
    pub(crate) fn longest_write_pause_since(&self, from_us: u64) -> Option<Range<u64>> {
        let recent = self.pauses_us.iter().filter(|pause| pause.end >= from_us);
        recent.cloned().max_by_key(length_us)
    }
}
