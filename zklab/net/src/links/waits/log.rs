//! Collects what the tracker reports: the waits that have ended, and the changes of sessions.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use zklab_base::event::{ClientWait, LabEventKind, NOTABLE_WAIT_US};
use zklab_base::id::NodeId;

use super::client::{Client, WaitStart};
use super::recent::RecentSessions;

/// Waits and events of sessions, with times on the monotonic clock.
#[derive(Debug, Default)]
pub struct ClientReports {
    /// The longest wait by server and client name. A lower bound is kept beside an exact wait.
    waits: BTreeMap<(NodeId, String, bool), ClientWait>,
    /// The first, lost and resumed sessions, each with its time.
    pub sessions: Vec<(u64, LabEventKind)>,
}

impl ClientReports {
    /// Returns the longest wait of each server's clients of one name.
    pub fn waits(&self) -> impl Iterator<Item = &ClientWait> {
        self.waits.values()
    }

    /// Adds a wait whose length is known, if it is notable.
    pub(super) fn add_wait(&mut self, client: &Client, start: WaitStart, to_us: u64) {
        if to_us.saturating_sub(client.first_start(start, to_us).at_us) >= NOTABLE_WAIT_US {
            self.keep_longest(client.wait(start, to_us, false));
        }
    }

    /// Adds a wait that may have lasted longer, however short it is.
    pub(super) fn add_lower_bound(&mut self, client: &Client, start: WaitStart, to_us: u64) {
        self.keep_longest(client.wait(start, to_us, true));
    }

    /// Turns all waits into lower bounds.
    pub(super) fn mark_lower_bounds(&mut self) {
        for mut wait in std::mem::take(&mut self.waits).into_values() {
            wait.is_lower_bound = true;
            self.keep_longest(wait);
        }
    }

    fn keep_longest(&mut self, wait: ClientWait) {
        let key = (wait.node, wait.client.clone(), wait.is_lower_bound);
        if (self.waits.get(&key)).is_none_or(|known| known.length_us() < wait.length_us()) {
            self.waits.insert(key, wait);
        }
    }

    /// Adds the loss of the client's session.
    pub(super) fn add_loss(&mut self, client: &Client, at_us: u64) {
        let kind = LabEventKind::SessionLost {
            session: format!("{:#x}", client.session),
            client: client.owner.name.to_string(),
            silent_us: at_us.saturating_sub(client.last_response_us),
            timeout_us: client.timeout_us,
        };
        self.sessions.push((at_us, kind));
    }
}

/// The reports that were not taken yet, and what prevents their repetition.
#[derive(Debug, Default)]
pub(super) struct ClientLog {
    pub(super) reports: ClientReports,
    /// The names of the clients that have had a session.
    names: BTreeSet<Arc<str>>,
    /// The sessions that were reported as lost, with the names of their clients.
    lost: RecentSessions<Arc<str>>,
}

impl ClientLog {
    /// Reports the first session of a name.
    pub(super) fn record_name(&mut self, name: &Arc<str>, at_us: u64) {
        if self.names.insert(Arc::clone(name)) {
            let client = name.to_string();
            (self.reports.sessions).push((at_us, LabEventKind::FirstSession { client }));
        }
    }

    /// Returns true if the session has been reported as lost.
    pub(super) fn is_lost(&self, session: i64) -> bool {
        self.lost.contains(session)
    }

    /// Reports the loss of the client's session, if it has one whose loss is new.
    pub(super) fn record_loss(&mut self, client: &Client, at_us: u64) {
        if client.needs_session() && !self.is_lost(client.session) {
            self.lost
                .insert(client.session, Arc::clone(&client.owner.name));
            self.reports.add_loss(client, at_us);
        }
    }

    /// Cancels the loss of a session that a server has accepted.
    pub(super) fn record_grant(&mut self, session: i64, at_us: u64) {
        if let Some(client) = self.lost.remove(session) {
            let kind = LabEventKind::SessionResumed {
                session: format!("{session:#x}"),
                client: client.to_string(),
            };
            self.reports.sessions.push((at_us, kind));
        }
    }
}
