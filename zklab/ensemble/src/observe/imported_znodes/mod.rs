//! Compares the znodes that a lab has imported with those on its running servers.
//!
//! A znode may differ from the import only in what a client's transaction has written. The
//! transaction logs show those, so the check needs no knowledge of the user's programs.

mod client_writes;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::task::JoinSet;
use zkd_proto::error::ErrorCode;
use zkd_proto::ids::Zxid;
use zkd_proto::record::data::Acl;
use zklab_base::event::Role;
use zklab_base::id::NodeId;
use zklab_check::import::{ZnodeList, hash_acl, hash_data};
use zklab_net::probe::session::{PathRead, ReadMethod, Session, SessionError};

pub(crate) use self::client_writes::ClientWrites;
use crate::cluster::Ensemble;
use crate::cluster::status::NodeStatus;
use crate::cluster::status_probe::probe_all_nodes;

/// Number of requests in flight. It is below a server's default `globalOutstandingLimit` per follower.
const BATCH_LEN: usize = 200;
/// Interval between two reports of the progress.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

/// The imported znodes that nothing but a client may change.
#[derive(Debug)]
pub(crate) struct ImportedZnodes {
    /// The last transaction of the import.
    pub(crate) zxid: Zxid,
    /// The paths, in ascending order.
    paths: Vec<String>,
    /// The hashes of each path's data and ACL.
    hashes: Vec<(u64, u64)>,
}

/// One way in which a znode differs from the import. The number is the hash of the new value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Change {
    Deleted,
    Data(u64),
    Acl(u64),
}

/// Result of the comparison.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImportComparison {
    /// The servers that were read.
    pub nodes: Vec<NodeId>,
    /// Number of znodes that all of those have as they were imported.
    pub unchanged: usize,
    /// Number of znodes that differ only in what clients have written.
    pub changed_by_clients: usize,
    /// Number of znodes with another difference.
    pub damaged: usize,
    /// The first of these, such as `/a is missing on n2`.
    pub first_damage: Option<String>,
    /// Number of other znodes that the lab may not read.
    pub forbidden: usize,
    /// The running servers that accept no clients.
    pub not_serving: Vec<NodeId>,
    /// Why a server, or the import itself, could not be read.
    pub errors: Vec<String>,
}

/// What one server has in place of the import, by the index of the path.
#[derive(Debug, Default)]
struct ServerDifferences {
    changes: Vec<(usize, Change)>,
    forbidden: Vec<usize>,
}

impl ImportedZnodes {
    pub(crate) fn new(list: ZnodeList, zxid: Zxid) -> Self {
        Self {
            zxid,
            paths: list.paths,
            hashes: list.hashes,
        }
    }

    fn index_of(&self, path: &str) -> Option<usize> {
        let found = self
            .paths
            .binary_search_by(|other| other.as_str().cmp(path));
        found.ok()
    }

    /// Reads the znodes from each running server. `report` regularly gets the percentage that is done.
    pub(crate) async fn compare(
        self: &Arc<Self>,
        lab: &Arc<Ensemble>,
        writes: &ClientWrites,
        report: impl Fn(usize),
    ) -> ImportComparison {
        let mut result = ImportComparison::default();
        let read_count = Arc::new(AtomicUsize::new(0));
        let status = probe_all_nodes(lab).await;
        let mut readers = JoinSet::new();
        for (node, view) in lab.reported_states() {
            let is_paused = view.process.is_some_and(|process| process.is_stopped());
            let accepts_clients = view.serving
                && !is_paused
                && (lab.has_serving_leader() || view.state != Some(Role::Leader));
            if accepts_clients {
                let probed = status.nodes.iter().find(|probed| probed.id == node);
                let method = probed.map_or_default(NodeStatus::read_method);
                let counter = Arc::clone(&read_count);
                let reading = Arc::clone(self).read_server(Arc::clone(lab), node, method, counter);
                readers.spawn(async move { (node, reading.await) });
            } else if view.process.is_some() {
                result.not_serving.push(node);
            }
        }

        let total = (readers.len() * self.paths.len()).max(1);
        let mut all = std::pin::pin!(readers.join_all());
        let mut readings = loop {
            match tokio::time::timeout(PROGRESS_INTERVAL, &mut all).await {
                Ok(readings) => break readings,
                Err(_) => report(read_count.load(Ordering::Relaxed) * 100 / total),
            }
        };
        readings.sort_by_key(|(node, _)| *node);

        let mut differences = Vec::new();
        for (node, reading) in readings {
            match reading {
                Ok(found) => differences.push((node, found)),
                Err(error) => result
                    .errors
                    .push(format!("failed to read {node}: {error}")),
            }
        }

        // The logs are read last, so that they have every write that the servers have shown.
        let has_changes = differences
            .iter()
            .any(|(_, found)| !found.changes.is_empty());
        let written = if has_changes {
            writes.read_all().await
        } else {
            BTreeSet::new()
        };
        self.classify(&differences, &written, &mut result);
        result
    }

    async fn read_server(
        self: Arc<Self>,
        lab: Arc<Ensemble>,
        node: NodeId,
        method: ReadMethod,
        read_count: Arc<AtomicUsize>,
    ) -> Result<ServerDifferences, SessionError> {
        let timeout = lab.rejoin_timeout();
        let connect = lab.connect_without_relay(node);
        let mut session = lab
            .spec
            .login
            .open_with(connect, timeout, None, timeout)
            .await?;
        session.sync("/").await?;

        let mut differences = ServerDifferences::default();
        for (number, paths) in self.paths.chunks(BATCH_LEN).enumerate() {
            self.read_batch(
                &mut session,
                method,
                number * BATCH_LEN,
                paths,
                &mut differences,
            )
            .await?;
            read_count.fetch_add(paths.len(), Ordering::Relaxed);
        }

        // If the close fails, the session expires instead.
        let _ = session.close().await;
        Ok(differences)
    }

    async fn read_batch(
        &self,
        session: &mut Session,
        method: ReadMethod,
        first_index: usize,
        paths: &[String],
        differences: &mut ServerDifferences,
    ) -> Result<(), SessionError> {
        let data = session.get_all(paths, method).await?;
        // The files have the ACLs too, but do not show what the server has made of them.
        let acls = session.get_acls(paths).await?;

        for (index, (data, acl)) in (first_index..).zip(data.into_iter().zip(acls)) {
            let (imported_data, imported_acl) = self.hashes[index];
            let data = expected_result(data)?
                .map(|response| Change::Data(hash_data(response.data.as_deref())));
            let acl = expected_result(acl)?.and_then(|response| match hash_acl(&response.acl) {
                // A server hides the digests from a client that may not administer the znode.
                hash if hash != imported_acl && response.acl.iter().any(is_masked) => {
                    Err(ErrorCode::NoAuth)
                }
                hash => Ok(Change::Acl(hash)),
            });

            for (found, imported) in [
                (data, Change::Data(imported_data)),
                (acl, Change::Acl(imported_acl)),
            ] {
                match found {
                    Ok(found) if found == imported => {}
                    Ok(change) => differences.changes.push((index, change)),
                    Err(ErrorCode::NoNode) => differences.changes.push((index, Change::Deleted)),
                    Err(_) => differences.forbidden.push(index),
                }
            }
        }
        Ok(())
    }

    /// Counts each znode once, by the worst that any server shows.
    fn classify(
        &self,
        servers: &[(NodeId, ServerDifferences)],
        written: &BTreeSet<(usize, Change)>,
        result: &mut ImportComparison,
    ) {
        let mut damaged = BTreeSet::new();
        let mut changed = BTreeSet::new();
        let mut different = BTreeSet::new();
        for (node, differences) in servers {
            result.nodes.push(*node);
            different.extend(differences.forbidden.iter().copied());

            for &(index, change) in &differences.changes {
                different.insert(index);
                changed.insert(index);
                if !written.contains(&(index, change)) && damaged.insert(index) {
                    (result.first_damage)
                        .get_or_insert_with(|| describe(&self.paths[index], change, *node));
                }
            }
        }

        result.damaged = damaged.len();
        result.changed_by_clients = changed.len() - damaged.len();
        result.forbidden = different.len() - changed.len();
        result.unchanged = self.paths.len() - different.len();
    }
}

/// Returns a response, or the error `NoNode` or `NoAuth` that the server has sent instead.
fn expected_result<R>(read: PathRead<R>) -> Result<Result<R, ErrorCode>, SessionError> {
    match read.result {
        Ok(response) => Ok(Ok(response)),
        Err(code) => match ErrorCode::from_code(code) {
            Some(known @ (ErrorCode::NoNode | ErrorCode::NoAuth)) => Ok(Err(known)),
            _ => Err(SessionError::Refused(code)),
        },
    }
}

fn is_masked(entry: &Acl) -> bool {
    entry.id.scheme.as_deref() == Some("digest")
        && entry.id.id.as_ref().is_some_and(|id| id.ends_with(":x"))
}

fn describe(path: &str, change: Change, node: NodeId) -> String {
    match change {
        Change::Deleted => format!("{path} is missing on {node}"),
        Change::Data(_) => format!("{path} has other data on {node}"),
        Change::Acl(_) => format!("{path} has another ACL on {node}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn change_is_damage_unless_a_client_has_written_that_value() {
        let import = ImportedZnodes {
            zxid: Zxid(1),
            paths: ["/a", "/b", "/c", "/d", "/e", "/f"]
                .map(String::from)
                .into(),
            hashes: vec![(0, 0); 6],
        };
        let written = BTreeSet::from([
            (0, Change::Deleted),
            (1, Change::Data(7)),
            (2, Change::Acl(7)),
        ]);
        let first = ServerDifferences {
            changes: vec![
                (0, Change::Deleted),
                (1, Change::Data(7)),
                (2, Change::Acl(7)),
            ],
            forbidden: vec![2, 4],
        };
        let second = ServerDifferences {
            changes: vec![
                (1, Change::Data(8)),
                (3, Change::Deleted),
                (3, Change::Deleted),
            ],
            forbidden: Vec::new(),
        };

        let mut result = ImportComparison::default();
        import.classify(
            &[(NodeId(1), first), (NodeId(2), second)],
            &written,
            &mut result,
        );
        let counts = [
            result.unchanged,
            result.changed_by_clients,
            result.damaged,
            result.forbidden,
        ];
        assert_eq!(counts, [1, 2, 2, 1]);
        assert_eq!(result.first_damage.unwrap(), "/b has other data on n2");
    }
}
