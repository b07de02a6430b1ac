//! The record of the sessions of the lab's own clients: when each was answered, and what the
//! ensemble showed of its end. The scenario's verdict draws the conclusions.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use zkd_proto::ids::SessionId;
use zklab_base::event::HexZxid;
use zklab_base::id::NodeId;
use zklab_net::relay::HexSessionId;

/// Purpose of the client that owns a session.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ClientRole {
    /// A client of the workload.
    Workload,
    /// A canary.
    Canary,
    /// A client that stays on one server and only writes.
    Writer,
    /// A lock holder that only sends pings.
    IdleHolder,
    /// A lock holder that only reads.
    ReadingHolder,
    /// A lock holder that closes its connection, but not its session.
    CrashedHolder,
    /// A lock holder that keeps its connection, but sends nothing.
    PausedHolder,
}

/// Request that a server answered as one of a live session.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Contact {
    /// The server, unless the client's library hides it.
    pub node: Option<NodeId>,
    /// When the request was sent.
    pub sent_us: u64,
    /// When the response arrived.
    pub answered_us: u64,
    /// For a listing of the locks, its index in [`SessionLog::listings`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub listing: Option<usize>,
}

/// The locks that a server listed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LockListing {
    /// Zxid of the last creation or deletion of a lock that the server had applied.
    pub zxid: HexZxid,
    /// The sessions whose ephemeral znodes existed, sorted.
    pub holders: Vec<HexSessionId>,
}

/// Observations of one session.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SessionRecord {
    /// The session's id.
    pub id: HexSessionId,
    /// Purpose of its client.
    pub role: ClientRole,
    /// The timeout that the client requested.
    pub requested_us: u64,
    /// The timeout that the server granted.
    pub granted_us: u64,
    /// A time before the client requested the session.
    pub opened_us: u64,
    /// Zxid at which the session created its lock, which is an ephemeral znode.
    pub lock_zxid: Option<HexZxid>,
    /// The answered requests, in order.
    pub contacts: Vec<Contact>,
    /// When the client stopped sending. It uses the session again only after its lock is gone.
    pub silent_us: Option<u64>,
    /// When a server reported the session as expired.
    pub expired_us: Option<u64>,
}

/// Observations of all sessions. Times are in microseconds since the recorder's origin.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SessionLog {
    /// The sessions, in the order of their creation.
    pub sessions: Vec<SessionRecord>,
    /// The distinct listings of the locks.
    pub listings: Vec<LockListing>,
    /// The connections that a writer or a canary lost: when, by which client, and to which server.
    pub disconnects: Vec<(u64, ClientRole, NodeId)>,
    /// The sessions whose watched lock disappeared without an event, each with the watcher's server.
    pub missed_events: Vec<(HexSessionId, NodeId)>,
}

impl SessionLog {
    /// Returns the times at which a writer's write was acknowledged, in no particular order.
    pub fn write_acks_us(&self) -> impl Iterator<Item = u64> {
        self.sessions
            .iter()
            .filter(|session| session.role == ClientRole::Writer)
            .flat_map(|session| &session.contacts)
            .map(|contact| contact.answered_us)
    }
}

/// Position of a session in a [`SessionLog`].
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct SessionIndex(usize);

#[derive(Debug, Default)]
struct RecorderState {
    log: SessionLog,
    /// The index of the latest listing with each zxid.
    listing_by_zxid: HashMap<i64, usize>,
}

/// Writer of a [`SessionLog`], which takes times on the monotonic clock. Clones share the log.
#[derive(Clone, Debug)]
pub struct SessionRecorder {
    origin_us: u64,
    state: Arc<Mutex<RecorderState>>,
}

impl SessionRecorder {
    /// Creates an empty log whose times are relative to `origin_us` on the monotonic clock.
    pub fn new(origin_us: u64) -> Self {
        Self {
            origin_us,
            state: Arc::default(),
        }
    }

    /// Returns a copy of the log.
    pub fn log(&self) -> SessionLog {
        self.lock().log.clone()
    }

    pub(super) fn open(
        &self,
        id: SessionId,
        role: ClientRole,
        requested: Duration,
        granted: Duration,
        asked_us: u64,
    ) -> SessionIndex {
        let sessions = &mut self.lock().log.sessions;
        sessions.push(SessionRecord {
            id: HexSessionId(id.0),
            role,
            requested_us: requested.as_micros() as u64,
            granted_us: granted.as_micros() as u64,
            opened_us: self.since_origin(asked_us),
            lock_zxid: None,
            contacts: Vec::new(),
            silent_us: None,
            expired_us: None,
        });
        SessionIndex(sessions.len() - 1)
    }

    pub(super) fn add_contact(
        &self,
        session: SessionIndex,
        node: NodeId,
        sent_us: u64,
        answered_us: u64,
    ) {
        self.lock().log.sessions[session.0].contacts.push(Contact {
            node: Some(node),
            sent_us: self.since_origin(sent_us),
            answered_us: self.since_origin(answered_us),
            listing: None,
        });
    }

    /// Records the result of the session's last contact.
    pub(super) fn add_listing(&self, session: SessionIndex, listing: LockListing) {
        let state = &mut *self.lock();
        let listings = &mut state.log.listings;

        let known = state.listing_by_zxid.get(&listing.zxid.0).copied();
        let index = match known {
            Some(index) if listings[index] == listing => index,
            _ => {
                state.listing_by_zxid.insert(listing.zxid.0, listings.len());
                listings.push(listing);
                listings.len() - 1
            }
        };

        if let Some(contact) = state.log.sessions[session.0].contacts.last_mut() {
            contact.listing = Some(index);
        }
    }

    pub(super) fn add_disconnect(&self, role: ClientRole, node: NodeId, at_us: u64) {
        let at_us = self.since_origin(at_us);
        self.lock().log.disconnects.push((at_us, role, node));
    }

    pub(super) fn add_missed_event(&self, holder: HexSessionId, node: NodeId) {
        self.lock().log.missed_events.push((holder, node));
    }

    pub(super) fn last_silent_session(&self) -> Option<HexSessionId> {
        let sessions = &self.lock().log.sessions;
        let silent = sessions.iter().rfind(|record| record.silent_us.is_some())?;
        Some(silent.id)
    }

    pub(super) fn mark_locked(&self, session: SessionIndex, zxid: HexZxid) {
        self.lock().log.sessions[session.0].lock_zxid = Some(zxid);
    }

    pub(super) fn mark_silent(&self, session: SessionIndex, at_us: u64) {
        self.lock().log.sessions[session.0].silent_us = Some(self.since_origin(at_us));
    }

    pub(super) fn mark_expired(&self, session: SessionIndex, at_us: u64) {
        let record = &mut self.lock().log.sessions[session.0];
        record.expired_us.get_or_insert(self.since_origin(at_us));
    }

    /// Returns true if the latest new listing shows that the session has lost its lock.
    pub(super) fn is_lock_gone(&self, session: SessionIndex) -> bool {
        let log = &self.lock().log;
        let record = &log.sessions[session.0];
        log.listings.last().is_some_and(|listing| {
            Some(listing.zxid) >= record.lock_zxid && !listing.holders.contains(&record.id)
        })
    }

    fn since_origin(&self, at_us: u64) -> u64 {
        at_us.saturating_sub(self.origin_us)
    }

    fn lock(&self) -> MutexGuard<'_, RecorderState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
