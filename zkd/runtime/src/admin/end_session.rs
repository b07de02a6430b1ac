//! The admin command `end_session`: requests a session's expiry, waits for it, and records who
//! asked. `peer::end_session` explains why the session is not closed at once.

use std::net::IpAddr;
use std::time::Duration;

use zkd_proto::event::ServerState;
use zkd_proto::ids::SessionId;
use zkd_proto::log;
use zkd_proto::record::data::Id;
use zkd_state::auth;
use zkd_state::metrics::activity::printable;
use zkd_state::pipeline::audit::{self, Outcome};

use crate::os::clock;
use crate::status_source::StatusSource;

/// Interval at which the request is repeated, so that it reaches a new leader too.
const REPEAT_INTERVAL: Duration = Duration::from_millis(100);
/// Time allowed for an election, in addition to the session's timeout under two leaders.
const ELECTION_ALLOWANCE_MS: u64 = 10_000;

/// The authenticated sender of an admin command.
#[derive(Clone, Debug)]
pub(super) struct Operator {
    user: String,
    /// `None` for the local socket.
    address: Option<IpAddr>,
}

impl Operator {
    /// Describes a client of the admin port that has proved `ids`.
    pub(super) fn remote(ids: &[Id], address: IpAddr) -> Self {
        let names = ids
            .iter()
            .map(auth::user_name)
            .filter(|name| !name.is_empty());
        Self {
            user: printable(&names.collect::<Vec<_>>().join(",")),
            address: Some(address.to_canonical()),
        }
    }

    /// Describes a client of the local socket that runs as the Unix user `uid`.
    pub(super) fn local(uid: u32) -> Self {
        Self {
            user: format!("uid:{uid}"),
            address: None,
        }
    }
}

/// Reason why a session was not ended, or is not known to have ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum EndSessionError {
    #[error("this server has no leader, so it cannot end a session; try another server")]
    NoLeader,
    #[error(
        "session {0} does not exist: it has ended already, or it is a local session of another \
         server"
    )]
    Unknown(SessionId),
    #[error(
        "the leader cannot end sessions, because it is Apache ZooKeeper or an older zkd; make a \
         server of this version the leader"
    )]
    Unsupported,
    #[error(
        "the expiry of session {0} was not confirmed, because this server lost its leader or \
         stopped; repeat the command"
    )]
    Unconfirmed(SessionId),
}

/// Ends `session`, and returns when this server has applied its closeSession transaction.
pub(super) async fn run(
    status: &StatusSource,
    session: SessionId,
    operator: &Operator,
) -> Result<(), EndSessionError> {
    let user = &operator.user;
    let ip = operator.address.map(|address| address.to_string());
    let log_audit = |outcome| {
        if status.server.options().auth.audit.is_some() {
            audit::log_session_end(session, user, ip.as_deref().unwrap_or_default(), outcome);
        }
    };

    let source = ip.as_deref().unwrap_or("the local socket");
    log::info!("end_session: user {user} at {source} requests the end of session {session}");
    log_audit(Outcome::Invoked);

    let result = end_and_wait(status, session).await;
    match result {
        Ok(()) => {
            log::info!("end_session: session {session} has ended");
            log_audit(Outcome::Success);
        }
        Err(error) => {
            log::warn!("end_session: {error}");
            // An unconfirmed session may still expire, so `invoked` remains the last record.
            if error != EndSessionError::Unconfirmed(session) {
                log_audit(Outcome::Failure);
            }
        }
    }
    result
}

async fn end_and_wait(status: &StatusSource, session: SessionId) -> Result<(), EndSessionError> {
    let server = &status.server;
    if server.end_local_session(session) {
        return Ok(());
    }

    // Without a leader, the tree may contain a closeSession transaction that is never committed.
    let committed_timeout_ms = || {
        let tree = server.tree().read();
        let timeout_ms = tree.sessions().get(&session).copied();
        server.is_tree_committed().then_some(timeout_ms)
    };
    let mut known_timeout_ms = committed_timeout_ms().ok_or(EndSessionError::NoLeader)?;
    if server.state() == ServerState::Standalone {
        known_timeout_ms.ok_or(EndSessionError::Unknown(session))?;
        // Its tree lacks the timeout that a reconnect has negotiated.
        known_timeout_ms = known_timeout_ms.max(Some(status.startup_config.max_session_timeout_ms));
    }

    let started = clock::monotonic_instant();
    while clock::monotonic_instant().ms_since(started) < wait_ms_max(status, known_timeout_ms) {
        // A partitioned or lagging server may not have the session yet. Read this before the pause,
        // so that the transactions that came before the confirmation have been applied.
        let is_up_to_date = server.leases().is_leader_confirmed_since(started);
        let Some(requested) = status.driver.end_session(session).await else {
            break;
        };
        requested.map_err(|_| EndSessionError::Unsupported)?;

        tokio::time::sleep(REPEAT_INTERVAL).await;
        match committed_timeout_ms() {
            Some(None) if known_timeout_ms.is_some() => return Ok(()),
            Some(None) if is_up_to_date => return Err(EndSessionError::Unknown(session)),
            current => known_timeout_ms = known_timeout_ms.max(current.flatten()),
        }
    }
    Err(EndSessionError::Unconfirmed(session))
}

/// Returns how long to wait for a session to expire. `timeout_ms` is `None` while it is unknown.
fn wait_ms_max(status: &StatusSource, timeout_ms: Option<i32>) -> u64 {
    let timeout_ms = u64::from(timeout_ms.unwrap_or(0).unsigned_abs());
    2 * (timeout_ms + status.startup_config.tick_time_ms) + ELECTION_ALLOWANCE_MS
}
