//! Finds the session that `--owner` selects, and the client that has it.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use super::spec::is_glob_match;
use super::{HexSessionId, Relay};

/// Number of digits in the suffix of a sequential znode.
const SEQUENCE_DIGITS: usize = 10;

/// Connection with a session, from the output of `cons`.
#[derive(Debug, PartialEq, Eq)]
pub struct ClientConnection {
    /// The connection's session.
    pub session: HexSessionId,
    /// The client's address, as the server sees it, unless it is in another format.
    pub address: Option<SocketAddr>,
    /// The granted session timeout.
    pub timeout_ms: Option<u64>,
}

impl Relay {
    /// Returns the application and the timeout of a session that uses the relay.
    pub fn app_and_timeout_ms(&self, id: HexSessionId) -> Option<(String, u64)> {
        (self.session(id)).map(|session| (session.app, session.timeout_ms))
    }
}

/// Returns the ephemeral znode that matches `pattern`, or else a child of the znode that matches.
/// Among several, the lowest sequence number wins, as in a lock.
pub fn first_owned<'a>(
    pattern: &str,
    ephemerals: impl Iterator<Item = (&'a str, HexSessionId)> + Clone,
) -> Option<(&'a str, HexSessionId)> {
    let first = |pattern: &str| {
        (ephemerals.clone())
            .filter(|(path, _)| is_glob_match(pattern, path))
            .min_by_key(|(path, _)| (sequence_number(path), *path))
    };
    first(pattern).or_else(|| first(&format!("{}/*", pattern.trim_end_matches('/'))))
}

/// Returns the number at the end of a path that looks like that of a sequential znode.
pub fn sequence_number(path: &str) -> Option<u64> {
    let digits = path.get(path.len().checked_sub(SEQUENCE_DIGITS)?..)?;
    digits.parse().ok()
}

/// Returns the ephemeral znodes in the output of `dump`, or `None` if it does not list them.
pub fn parse_dump(dump: &str) -> Option<BTreeMap<String, HexSessionId>> {
    let (_, section) = dump.split_once("Sessions with Ephemerals")?;
    let (mut znodes, mut owner) = (BTreeMap::new(), None);
    for line in section.lines().skip(1) {
        if let (Some(path), Some(id)) = (line.strip_prefix('\t'), owner) {
            znodes.insert(path.to_owned(), id);
        } else {
            owner = line.strip_suffix(':').and_then(|id| id.parse().ok());
            if owner.is_none() {
                break;
            }
        }
    }
    Some(znodes)
}

/// Returns the connections in the output of `cons` that have a session.
pub fn parse_clients(cons: &str) -> impl Iterator<Item = ClientConnection> {
    cons.lines().filter_map(|line| {
        let field = |key: &str| {
            let mut fields = line.split([',', '(', ')']);
            fields.find_map(|field| field.strip_prefix(key))
        };
        let address = || line.split_once('/')?.1.rsplit_once('[')?.0.parse().ok();
        Some(ClientConnection {
            session: (field("sid=")?.parse().ok()).filter(|id| *id != HexSessionId(0))?,
            address: address(),
            timeout_ms: field("to=").and_then(|ms| ms.parse().ok()),
        })
    })
}
