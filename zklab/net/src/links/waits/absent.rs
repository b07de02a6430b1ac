//! Follows the clients that have no connection, until they return, exit or are no longer expected.

use std::collections::{BTreeMap, BTreeSet};

use super::client::{Client, WaitStart};
use super::log::{ClientLog, ClientReports};
use super::owner::{Owner, OwnerId};
use super::recent::RecentSessions;

/// Shortest time for which a client is expected while nothing keeps it away, in microseconds.
pub(super) const EXPECTED_MIN_US: u64 = 10_000_000;
/// Maximum number of waiting clients. The lab does not expect a further one.
pub(super) const WAITING_MAX: usize = 1 << 16;

/// A client that waits for a session.
#[derive(Debug)]
pub(super) struct WaitingClient {
    pub(super) client: Client,
    pub(super) start: WaitStart,
    /// Whether a new session of the owner has continued this client. That may have been another
    /// client of the same program, so this one can still resume its session.
    pub(super) is_replaced: bool,
    /// The end of the client's last connection, with or without a session.
    pub(super) last_attempt_us: u64,
    /// The last time at which the owner was seen to run.
    seen_running_us: u64,
}

impl WaitingClient {
    pub(super) fn new(client: Client, start: WaitStart, at_us: u64) -> Self {
        Self {
            client,
            start,
            is_replaced: false,
            last_attempt_us: at_us,
            seen_running_us: 0,
        }
    }

    /// Returns the client as it remains while a copy continues with a new session.
    pub(super) fn replaced(&self) -> Self {
        Self {
            is_replaced: true,
            ..Self::new(self.client.clone(), self.start, self.last_attempt_us)
        }
    }
}

/// Returns the time for which a client is expected while nothing keeps it away.
pub(super) fn expected_for_us(client: &Client) -> u64 {
    client.timeout_us.max(EXPECTED_MIN_US)
}

/// The clients without a connection.
#[derive(Debug, Default)]
pub(super) struct AbsentClients {
    /// By session and 0, or by 0 and a serial number for a client without a session.
    waiting: BTreeMap<(i64, u64), WaitingClient>,
    last_serial: u64,
    /// The clients that do not wait, but may resume their sessions.
    departed: RecentSessions<Client>,
    /// The last time at which a fault was active or the quorum was missing.
    pub(super) disturbed_us: u64,
}

impl AbsentClients {
    /// Returns true if one of the clients has this session.
    pub(super) fn has_session(&self, session: i64) -> bool {
        self.waiting.contains_key(&(session, 0)) || self.departed.contains(session)
    }

    /// Adds a client that waits. Nothing identifies the next attempt of one without a session and
    /// an owner, so its wait ends here.
    pub(super) fn add_waiting(&mut self, waiting: WaitingClient, log: &mut ClientLog) {
        let client = &waiting.client;
        let is_anonymous = client.session == 0 && client.owner.id.is_none();
        if is_anonymous || self.waiting.len() >= WAITING_MAX {
            let at_us = waiting.last_attempt_us;
            return self.stop_expecting(waiting, at_us, log);
        }

        self.last_serial += 1;
        let key = match client.session {
            0 => (0, self.last_serial),
            session => (session, 0),
        };
        self.waiting.insert(key, waiting);
    }

    /// Adds a client that has left, has exited or is no longer expected.
    pub(super) fn add_departed(&mut self, client: Client, at_us: u64, log: &mut ClientLog) {
        if client.is_overdue(at_us) {
            log.record_loss(&client, at_us);
        }
        if client.session != 0 {
            self.departed.insert(client.session, client);
        }
    }

    fn stop_expecting(&mut self, waiting: WaitingClient, at_us: u64, log: &mut ClientLog) {
        if !waiting.is_replaced {
            (log.reports).add_lower_bound(&waiting.client, waiting.start, waiting.last_attempt_us);
        }
        self.add_departed(waiting.client, at_us, log);
    }

    /// Removes the client that has this session. One that had left waits from `attempt` on.
    pub(super) fn take_by_session(
        &mut self,
        session: i64,
        attempt: WaitStart,
    ) -> Option<WaitingClient> {
        let waiting = self.waiting.remove(&(session, 0));
        let returned = waiting.map(|waiting| WaitingClient {
            is_replaced: false,
            ..waiting
        });
        returned.or_else(|| {
            let client = self.departed.remove(session)?;
            Some(WaitingClient::new(client, attempt, attempt.at_us))
        })
    }

    /// Returns true if a new session was taken to continue the client of this one.
    pub(super) fn is_replaced(&self, session: i64) -> bool {
        (self.waiting.get(&(session, 0))).is_some_and(|waiting| waiting.is_replaced)
    }

    /// Removes the owner's client that a new session continues: the one that has waited longest.
    /// Clients that need a new session come before those that can still resume theirs.
    pub(super) fn take_by_owner(&mut self, owner: &Owner, now_us: u64) -> Option<WaitingClient> {
        let is_own = |other: &WaitingClient| !other.is_replaced && other.client.owner.may_be(owner);
        let own = (self.waiting.iter()).filter(|(_, other)| is_own(other));
        let (&key, _) = own.min_by_key(|(_, waiting)| {
            let client = &waiting.client;
            (
                client.session != 0,
                !client.is_overdue(now_us),
                waiting.start.at_us,
            )
        })?;
        self.waiting.remove(&key)
    }

    /// Returns the owners of the waiting clients.
    pub(super) fn owners(&self) -> BTreeSet<OwnerId> {
        let owners = self.waiting.values().map(|waiting| &waiting.client.owner);
        owners.flat_map(Owner::ids).collect()
    }

    /// Ends the waits of an owner's clients. If the time of its exit is unknown, they end when the
    /// owner was last seen.
    pub(super) fn on_exit(&mut self, owner: OwnerId, exit_us: Option<u64>, log: &mut ClientLog) {
        let is_own =
            |_: &_, waiting: &mut WaitingClient| waiting.client.owner.ids().any(|id| id == owner);
        for (_, waiting) in Vec::from_iter(self.waiting.extract_if(.., is_own)) {
            let to_us = exit_us.unwrap_or(waiting.seen_running_us.max(waiting.last_attempt_us));
            if !waiting.is_replaced {
                log.reports.add_wait(&waiting.client, waiting.start, to_us);
            } else if waiting.client.owner.app_process.is_none() {
                // In an application, the new session may be that of another process.
                log.record_loss(&waiting.client, to_us);
            }
            self.add_departed(waiting.client, to_us, log);
        }
    }

    /// Records that all owners are running, and stops expecting the clients that have made no
    /// attempt for too long while nothing kept them away.
    pub(super) fn review(&mut self, now_us: u64, is_disturbed: bool, log: &mut ClientLog) {
        if is_disturbed {
            self.disturbed_us = now_us;
        }

        let disturbed_us = self.disturbed_us;
        let is_late = |_: &_, waiting: &mut WaitingClient| {
            waiting.seen_running_us = now_us;
            if waiting.is_replaced && waiting.client.is_overdue(now_us) {
                log.record_loss(&waiting.client, now_us);
            }
            now_us >= disturbed_us.max(waiting.last_attempt_us) + expected_for_us(&waiting.client)
        };
        for (_, waiting) in Vec::from_iter(self.waiting.extract_if(.., is_late)) {
            self.stop_expecting(waiting, now_us, log);
        }
    }

    /// Returns the clients that may still return. One that was replaced may until its session is lost.
    pub(super) fn expected<'a>(&'a self, log: &'a ClientLog) -> impl Iterator<Item = &'a Client> {
        let is_gone =
            |waiting: &WaitingClient| waiting.is_replaced && log.is_lost(waiting.client.session);
        let expected = (self.waiting.values()).filter(move |waiting| !is_gone(waiting));
        expected.map(|waiting| &waiting.client)
    }

    /// Adds the waits so far. A client with an unknown owner may have exited since its last attempt.
    pub(super) fn add_open_waits(&self, now_us: u64, reports: &mut ClientReports) {
        for waiting in self.waiting.values().filter(|waiting| !waiting.is_replaced) {
            let client = &waiting.client;
            match client.owner.id {
                Some(_) => reports.add_wait(client, waiting.start, now_us),
                None => reports.add_lower_bound(client, waiting.start, waiting.last_attempt_us),
            }
        }
    }

    /// Returns the waiting clients whose sessions have had no response for their timeouts.
    pub(super) fn overdue(&self, now_us: u64) -> impl Iterator<Item = &Client> {
        let clients = self.waiting.values().map(|waiting| &waiting.client);
        clients.filter(move |client| client.is_overdue(now_us))
    }
}
