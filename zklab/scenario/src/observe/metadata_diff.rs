//! Compares what neither a digest nor a `Stat` covers: the ACLs of the workload's znodes, the
//! servers' lists of sessions, and the ephemeral znodes that they have on record for each session.
//!
//! The servers need not be at the same zxid. Two ACLs are compared if their znodes have the same
//! `czxid` and `aversion`. An entry of a list counts only if it differs in several rounds, each
//! after a write and a `sync` request, because a session that ends never returns.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use serde_json::{Value, json};
use tokio::net::TcpSocket;
use tokio::task::JoinSet;
use zkd_proto::error::ErrorCode;
use zkd_proto::record::data::Acl;
use zkd_proto::record::opcode::OpCode;
use zkd_proto::record::proto::{AclResponse, ChildrenStatResponse};
use zklab_base::id::NodeId;
use zklab_check::history::TREE_DIR;
use zklab_net::links::UnconnectedSocket;
use zklab_net::probe::four_letter;
use zklab_net::probe::login::Login;
use zklab_net::probe::session::{Session, SessionError};

/// Time for which a server may send nothing.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);
/// Number of rounds in which an entry of a list must differ. A leader drops an expired session from
/// its list before it proposes the close, which can follow the write of the next round.
const ROUNDS: usize = 3;
/// Start of the paths of the lock holders' znodes.
const LOCKS_PREFIX: &str = "/zklab-";

/// What to compare, and how to log in.
#[derive(Clone, Debug)]
pub(crate) struct MetadataScope {
    /// The workload's root znode.
    pub(crate) root: String,
    /// False if a server may list local sessions, which the others do not know.
    pub(crate) has_only_global_sessions: bool,
    pub(crate) login: Login,
}

/// Way in which one server differs from another.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct MetadataDifference {
    pub(crate) text: String,
    /// Line for the witness of the `digest` check.
    pub(crate) line: Value,
}

/// The metadata of one server.
#[derive(Debug, Default)]
struct ServerMetadata {
    acls: BTreeMap<String, AclResponse>,
    /// `None` if the server does not list its sessions, as a follower of Apache ZooKeeper 3.4.
    sessions: Option<BTreeSet<String>>,
    /// The owners and paths. `None` if the server does not respond to `dump`.
    ephemerals: Option<BTreeSet<(String, String)>>,
}

/// Returns the differences between the servers. The error describes a server that cannot be read.
pub(crate) async fn find_differences(
    servers: &[(NodeId, SocketAddr)],
    scope: &MetadataScope,
) -> Result<Vec<MetadataDifference>, String> {
    let first = read_all(servers, scope).await?;
    let acls = differing_acls(&first);
    if !acls.is_empty() {
        return Ok(acls);
    }

    let mut lasting = differing_entries(&first, scope);
    for _ in 1..ROUNDS {
        if lasting.is_empty() {
            break;
        }
        let again = differing_entries(&read_all(servers, scope).await?, scope);
        lasting.retain(|difference| again.contains(difference));
    }

    lasting.truncate(servers.len());
    Ok(lasting)
}

async fn read_all(
    servers: &[(NodeId, SocketAddr)],
    scope: &MetadataScope,
) -> Result<BTreeMap<NodeId, ServerMetadata>, String> {
    // Each session is a write, so all are opened before any server is read.
    let mut opening = JoinSet::new();
    for (node, address) in servers.iter().copied() {
        let login = scope.login.clone();
        opening.spawn(async move {
            (
                node,
                address,
                login
                    .open(address, REQUEST_TIMEOUT, None, REQUEST_TIMEOUT)
                    .await,
            )
        });
    }

    let mut reading = JoinSet::new();
    for (node, address, opened) in opening.join_all().await {
        let root = scope.root.clone();
        reading.spawn(async move {
            let read = async {
                let mut session = opened?;
                Ok((read_server(&mut session, address, &root).await?, session))
            };
            (node, read.await)
        });
    }

    let mut all = BTreeMap::new();
    let mut failure = None;
    let mut closing = JoinSet::new();
    for (node, read) in reading.join_all().await {
        match read {
            Ok((metadata, session)) => {
                all.insert(node, metadata);
                closing.spawn(Session::close(session));
            }
            Err::<_, SessionError>(error) => {
                failure = Some(format!(
                    "failed to read the ACLs and sessions of {node}: {error}"
                ))
            }
        }
    }

    // If a close fails, the session expires instead.
    closing.join_all().await;
    failure.map_or(Ok(all), Err)
}

async fn read_server(
    session: &mut Session,
    address: SocketAddr,
    root: &str,
) -> Result<ServerMetadata, SessionError> {
    session.sync("/").await?;

    let socket = if address.is_ipv4() {
        TcpSocket::new_v4()?
    } else {
        TcpSocket::new_v6()?
    };
    let dump = four_letter::send(
        UnconnectedSocket {
            socket,
            to: address,
        },
        "dump",
        REQUEST_TIMEOUT,
    )
    .await?;
    Ok(ServerMetadata {
        acls: read_acls(session, root).await?,
        ..parse_dump(&dump)
    })
}

/// Reads the ACLs of the workload's znodes, apart from the thousands of sequential ones.
async fn read_acls(
    session: &mut Session,
    root: &str,
) -> Result<BTreeMap<String, AclResponse>, SessionError> {
    let mut acls = BTreeMap::new();
    let mut level =
        Vec::from_iter([TREE_DIR, "r", "n", "e", "m"].map(|dir| format!("{root}/{dir}")));
    while !level.is_empty() {
        let mut parents = Vec::new();
        let responses = session.read_all(OpCode::GetAcl, &level).await?;
        for (path, response) in level.drain(..).zip(responses) {
            if response.err == ErrorCode::NoNode.code() {
                continue;
            }

            let found: AclResponse = response.into_success()?.decode()?;
            if found.stat.num_children > 0 {
                parents.push(path.clone());
            }
            acls.insert(path, found);
        }

        let responses = session.read_all(OpCode::GetChildren2, &parents).await?;
        for (parent, response) in parents
            .iter()
            .zip(responses)
            .filter(|(_, response)| response.err == 0)
        {
            let listed: ChildrenStatResponse = response.decode()?;
            level.extend(
                listed
                    .children
                    .iter()
                    .map(|name| format!("{parent}/{name}")),
            );
        }
    }
    Ok(acls)
}

/// Parses the sessions and the ephemerals in the response to `dump`.
fn parse_dump(dump: &str) -> ServerMetadata {
    let Some((tracker, rest)) = dump.split_once("ephemeral nodes dump:") else {
        return ServerMetadata::default();
    };
    let ids = tracker
        .split_whitespace()
        .filter(|word| word.starts_with("0x"));
    let sessions = BTreeSet::from_iter(ids.map(str::to_owned));

    let mut ephemerals = BTreeSet::new();
    let mut owner = "";
    for line in rest
        .lines()
        .take_while(|line| !line.starts_with("Connections dump"))
        .map(str::trim)
    {
        if line.starts_with("0x") {
            owner = line.trim_end_matches(':');
        } else if line.starts_with('/') {
            ephemerals.insert((owner.to_owned(), line.to_owned()));
        }
    }

    // A server that lists any session lists the reader's.
    ServerMetadata {
        acls: BTreeMap::new(),
        sessions: (!sessions.is_empty()).then_some(sessions),
        ephemerals: Some(ephemerals),
    }
}

fn describe_acl(acl: &[Acl]) -> String {
    let entries = acl.iter().map(|entry| {
        let [scheme, id] =
            [&entry.id.scheme, &entry.id.id].map(|text| text.as_deref().unwrap_or_default());
        let letters = "rwcda"
            .chars()
            .zip(0..)
            .filter(|(_, bit)| entry.perms >> bit & 1 == 1);
        format!(
            "{scheme}:{id}:{}",
            String::from_iter(letters.map(|(letter, _)| letter))
        )
    });
    Vec::from_iter(entries).join(",")
}

/// Returns the first ACL in which each server differs from the first server.
fn differing_acls(servers: &BTreeMap<NodeId, ServerMetadata>) -> Vec<MetadataDifference> {
    let Some((reference_node, reference)) = servers.first_key_value() else {
        return Vec::new();
    };

    let first_difference = |(node, server): (&NodeId, &ServerMetadata)| {
        server.acls.iter().find_map(|(path, own)| {
            let other = reference.acls.get(path)?;
            let is_same_write = (own.stat.czxid, own.stat.aversion) == (other.stat.czxid, other.stat.aversion);
            if !is_same_write || own.acl == other.acl {
                return None;
            }

            let differs = format!("its ACL is {} on {node} and {} on {reference_node}", describe_acl(&own.acl), describe_acl(&other.acl));
            Some(MetadataDifference {
                text: format!("{node} has another ACL for {path} than {reference_node}"),
                line: json!({"k": "znode", "node": node, "than": reference_node, "path": path, "differs": differs, "altered": true}),
            })
        })
    };
    servers.iter().filter_map(first_difference).collect()
}

/// Returns the sessions and the lab's own ephemerals that one server lists and another does not.
fn differing_entries(
    servers: &BTreeMap<NodeId, ServerMetadata>,
    scope: &MetadataScope,
) -> Vec<MetadataDifference> {
    let mut differences = Vec::new();
    for (node, server) in servers {
        for (other_node, other) in servers {
            let mut add = |path: &str, entry: String| {
                let text = format!("{node} lists {entry}, but {other_node} does not");
                let line = json!({"k": "znode", "node": node, "than": other_node, "path": path, "differs": text, "altered": true});
                differences.push(MetadataDifference { text, line });
            };

            // An application may create the same ephemeral again in every round.
            if let (Some(own), Some(others)) = (&server.ephemerals, &other.ephemerals) {
                for (owner, path) in own.difference(others) {
                    if path.starts_with(&scope.root) || path.starts_with(LOCKS_PREFIX) {
                        add(path, format!("{path} as an ephemeral of session {owner}"));
                    }
                }
            }
            if let (Some(own), Some(others), true) = (
                &server.sessions,
                &other.sessions,
                scope.has_only_global_sessions,
            ) {
                for session in own.difference(others) {
                    add("", format!("the session {session}"));
                }
            }
        }
    }
    differences
}

#[cfg(test)]
mod tests {
    use zkd_proto::record::data::Stat;

    use super::*;

    const FOLLOWER: &str = "SessionTracker dump:\nGlobal Sessions(2):\n0x1\t4000ms\n0x2\t400ms\n\
        ephemeral nodes dump:\nSessions with Ephemerals (1):\n0x1:\n\t/load-1/e/0\n\
        Connections dump:\n\tip: /127.0.0.1:9 sessionId: 0x7\n";

    fn differences(other_dump: &str, has_only_global_sessions: bool) -> Vec<String> {
        let servers = BTreeMap::from([
            (NodeId(1), parse_dump(FOLLOWER)),
            (NodeId(2), parse_dump(other_dump)),
        ]);
        let scope = MetadataScope {
            root: "/load-1".to_owned(),
            has_only_global_sessions,
            login: Login::default(),
        };
        differing_entries(&servers, &scope)
            .into_iter()
            .map(|found| found.text)
            .collect()
    }

    #[test]
    fn lists_differ_only_in_what_both_servers_show() {
        let leader = FOLLOWER.replace(
            "Global Sessions(2):\n0x1\t4000ms\n0x2\t400ms",
            "Session Sets (1)/(2):\n2 expire at noon:\n\t0x2\n\t0x1",
        );
        let old_follower = FOLLOWER.replace("0x1\t4000ms\n0x2\t400ms", "");
        for same in [
            &leader,
            &old_follower,
            "dump is not executed because it is not in the whitelist.",
        ] {
            assert_eq!(differences(same, true), [""; 0]);
        }

        let without_session = FOLLOWER.replace("0x2\t400ms", "");
        assert_eq!(
            differences(&without_session, true),
            ["n1 lists the session 0x2, but n2 does not"]
        );
        assert_eq!(differences(&without_session, false), [""; 0]);
        assert_eq!(
            differences(&FOLLOWER.replace("0x1:", "0x2:"), true).len(),
            2
        );
    }

    #[test]
    fn acls_are_compared_after_the_same_write() {
        let server = |perms, aversion| {
            let stat = Stat {
                aversion,
                ..Stat::default()
            };
            let acls = BTreeMap::from([(
                "/a".to_owned(),
                AclResponse {
                    acl: vec![Acl::world(perms)],
                    stat,
                },
            )]);
            ServerMetadata {
                acls,
                ..ServerMetadata::default()
            }
        };
        let count = |other| {
            differing_acls(&BTreeMap::from([
                (NodeId(1), server(31, 0)),
                (NodeId(2), other),
            ]))
            .len()
        };
        assert_eq!(
            [server(31, 0), server(1, 1), server(1, 0)].map(count),
            [0, 0, 1]
        );
    }
}
