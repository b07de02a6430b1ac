//! Lists and ends sessions on the servers. Both work for any session, with or without the relay.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tokio::task::JoinSet;
use tokio::time::timeout;
use zkd_proto::client::SessionState;
use zkd_proto::ids::SessionId;
use zkd_proto::password::session_password;
use zklab_base::error::{Exit, LabError};
use zklab_base::id::NodeId;

use super::owners::{first_owned, parse_clients, parse_dump};
use super::record::HexSessionId;
use super::{Relay, lock};
use crate::links::UnconnectedSocket;
use crate::probe::four_letter;
use crate::probe::login::{Login, is_lockout};
use crate::probe::session::SessionError;

/// Timeout of one four-letter word.
const QUERY_TIMEOUT: Duration = Duration::from_secs(2);
/// Time in which one server must end a session.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(3);
/// Session timeout that is requested when a session is taken over in order to close it.
const TAKEOVER_SESSION_TIMEOUT: Duration = Duration::from_millis(10_000);

/// One client session.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SessionStatus {
    /// The session id.
    pub id: HexSessionId,
    /// Name of the application, if it is known. In a lab with a relay, it is known exactly for the
    /// sessions that use the relay.
    pub app: Option<String>,
    /// The server that the client is connected to.
    pub server: Option<NodeId>,
    /// The granted timeout in milliseconds, if it is known.
    pub timeout_ms: Option<u64>,
    /// Paths of the session's ephemeral znodes.
    pub ephemerals: Vec<String>,
}

type SessionMap = BTreeMap<HexSessionId, SessionStatus>;

fn entry(sessions: &mut SessionMap, id: HexSessionId) -> &mut SessionStatus {
    sessions.entry(id).or_insert_with(|| SessionStatus {
        id,
        app: None,
        server: None,
        timeout_ms: None,
        ephemerals: Vec::new(),
    })
}

impl Relay {
    /// Returns the sessions that are connected, own an ephemeral znode, or have left the relay less
    /// than their timeout ago.
    ///
    /// # Errors
    /// Fails if no server reports its ephemeral znodes.
    pub async fn sessions(&self) -> Result<Vec<SessionStatus>, LabError> {
        let mut queries = JoinSet::new();
        for node in self.host.nodes() {
            let dials = ["srvr", "dump", "cons"].map(|word| (word, self.host.dial(node, true)));
            queries.spawn(async move { (node, send_four_letter_words(dials).await) });
        }
        let replies = queries.join_all().await;

        // The server with the highest zxid has the current ephemerals.
        let newest = replies
            .iter()
            .filter(|(_, [_, dump, _])| dump.contains("Sessions with Ephemerals"))
            .max_by_key(|(_, [srvr, ..])| {
                let status = four_letter::parse_status("", srvr);
                status.zxid.map(|zxid| zxid.0)
            });
        let Some((_, [_, dump, _])) = newest else {
            let cause = "cannot list the sessions: no server responds to `dump`";
            return Err(LabError::new(Exit::Missed, cause)
                .hint("wait for a quorum with `zklab wait`, and keep `dump` and `cons` enabled"));
        };

        let mut sessions = SessionMap::new();
        for (path, id) in parse_dump(dump).unwrap_or_default() {
            entry(&mut sessions, id).ephemerals.push(path);
        }
        for (node, [_, _, cons]) in &replies {
            for connection in parse_clients(cons) {
                let status = entry(&mut sessions, connection.session);
                status.server = Some(*node);
                status.timeout_ms = connection.timeout_ms;
                if self.trace_path().is_none()
                    && let Some(source) = connection.address
                {
                    status.app = self.host.app_of_connection(*node, source);
                }
            }
        }

        // For a relayed session, the relay's data takes precedence over that of `cons`.
        let now = self.timeline_now_us();
        for (id, relayed) in &lock(&self.clients).sessions {
            if relayed.overdue_us(now) == 0 || sessions.contains_key(id) {
                let status = entry(&mut sessions, *id);
                status.app = Some(relayed.app.clone());
                status.timeout_ms = Some(relayed.timeout_ms);
                status.server = relayed.disconnected_us.is_none().then_some(relayed.node);
            }
        }
        Ok(sessions.into_values().collect())
    }

    /// Returns the owner of the ephemeral znode that matches `pattern`, or else of a child of the
    /// znode that matches. Among several, the lowest sequence number wins, as in a lock.
    ///
    /// # Errors
    /// Fails if there is no such ephemeral znode.
    pub async fn ephemeral_owner_of(&self, pattern: &str) -> Result<HexSessionId, LabError> {
        let sessions = self.sessions().await?;
        let ephemerals = sessions.iter().flat_map(|session| {
            (session.ephemerals.iter()).map(|path| (path.as_str(), session.id))
        });
        first_owned(pattern, ephemerals)
            .map(|(_, id)| id)
            .ok_or_else(|| {
                let cause = format!("no session owns {pattern} or a child of it");
                LabError::new(Exit::Missed, cause)
                    .hint("`zklab sessions` lists the ephemeral znodes")
            })
    }

    /// Ends a session by taking it over and closing it. Returns false if it had already ended.
    pub(super) async fn end_session(&self, id: HexSessionId) -> Result<bool, String> {
        let mut nodes = self.host.nodes();
        // A local session exists only on its own server, whose id is the top byte of the session's.
        let own = self.session(id).map(|session| session.node);
        let own = own.or_else(|| NodeId::of_sid(i64::from(id.0.to_be_bytes()[0])));
        nodes.sort_by_key(|node| Some(*node) != own);
        let login = self.login.get().cloned().unwrap_or_default();
        let mut failure = String::new();
        let mut was_alive = false;
        for node in nodes {
            // A server also confirms a close that it ignores, so only a second attempt shows
            // whether the session has ended.
            let close = || async { close_session(&login, self.host.dial(node, true)?, id).await };
            let close_and_verify = async {
                if !close().await? {
                    return Ok(false);
                }
                was_alive = true;
                close().await
            };

            let is_alive = timeout(CLOSE_TIMEOUT, close_and_verify).await;
            match is_alive.unwrap_or(Err(SessionError::Silent)) {
                Ok(false) => return Ok(was_alive),
                Ok(true) => {
                    return Err(format!(
                        "cannot expire session {id}: the lab's user may not delete its ephemeral \
                         znodes; start the lab with --auth or --jaas of a user who may"
                    ));
                }
                Err(error) if is_lockout(&error) => {
                    return Err(format!(
                        "cannot expire session {id}: {error}; start the lab with --auth or --jaas"
                    ));
                }
                Err(error) => failure = format!("{node}: {error}"),
            }
        }
        Err(format!(
            "cannot expire session {id}, which needs a quorum: {failure}"
        ))
    }
}

/// Sends three four-letter words to one server. After a failure, the remaining replies are empty.
async fn send_four_letter_words(
    dials: [(&str, std::io::Result<UnconnectedSocket>); 3],
) -> [String; 3] {
    let mut replies = [const { String::new() }; 3];
    for (reply, (word, dial)) in replies.iter_mut().zip(dials) {
        let Ok(dial) = dial else { break };
        let Ok(text) = four_letter::send(dial, word, QUERY_TIMEOUT).await else {
            break;
        };
        *reply = text;
    }
    replies
}

/// Resumes a session and closes it. Its password is a function of its id. Returns false if the
/// session had already ended.
async fn close_session(
    login: &Login,
    dial: UnconnectedSocket,
    id: HexSessionId,
) -> Result<bool, SessionError> {
    let state = SessionState {
        id: SessionId(id.0),
        passwd: Bytes::copy_from_slice(&session_password(SessionId(id.0))),
        ..SessionState::default()
    };

    let connect = dial.socket.connect(dial.to);
    let opened = login.open_with(
        connect,
        TAKEOVER_SESSION_TIMEOUT,
        Some(&state),
        CLOSE_TIMEOUT,
    );
    match opened.await {
        Ok(session) => session.close().await.map(|()| true),
        Err(SessionError::Expired) => Ok(false),
        Err(error) => Err(error),
    }
}
