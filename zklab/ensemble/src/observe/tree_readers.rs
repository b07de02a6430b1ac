//! Reads the servers' data trees through the client protocol.
//!
//! Only getData and getChildren are needed, so this works for Apache ZooKeeper as well as zkd.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::timeout;
use zkd_proto::ids::Zxid;
use zkd_proto::record::opcode::OpCode;
use zkd_proto::record::proto::DataResponse;
use zklab_check::trees::{TreeCopy, Znode};
use zklab_net::probe::login::Login;
use zklab_net::probe::session::{PathRead, ReadMethod, Session, SessionError};

/// The `NoNode` error code.
const NO_NODE: i32 = -101;
/// Number of requests in flight. It is below a server's default `globalOutstandingLimit` per follower.
const BATCH_LEN: usize = 200;
/// Interval at which a reader that has finished keeps its session alive.
const PING_INTERVAL: Duration = Duration::from_millis(50);

/// One session per server, for reading the data trees.
#[derive(Debug)]
pub struct TreeReaders {
    sessions: Vec<Session>,
    methods: Vec<ReadMethod>,
}

impl TreeReaders {
    /// Opens all sessions up front, because each one is a transaction that would disturb a read in
    /// progress.
    ///
    /// # Errors
    /// Fails with the index of a server that does not accept a session.
    pub async fn open(
        addresses: &[SocketAddr],
        timeout: Duration,
    ) -> Result<Self, (usize, SessionError)> {
        Self::open_as(addresses, timeout, &Login::default()).await
    }

    /// Like [`Self::open`], with the identity of a lab's clients.
    pub async fn open_as(
        addresses: &[SocketAddr],
        timeout: Duration,
        login: &Login,
    ) -> Result<Self, (usize, SessionError)> {
        let mut sessions = Vec::new();
        for (index, address) in addresses.iter().enumerate() {
            let opened = login.open(*address, timeout, None, timeout).await;
            sessions.push(opened.map_err(|error| (index, error))?);
        }
        Ok(Self {
            methods: vec![ReadMethod::default(); sessions.len()],
            sessions,
        })
    }

    /// Sets the requests with which the server of this index is read.
    #[doc(hidden)]
    pub fn set_method(&mut self, index: usize, method: ReadMethod) {
        self.methods[index] = method;
    }

    /// Reads each server's tree after a `sync` request. The trees are read concurrently, because a
    /// session that waited for its turn could expire.
    ///
    /// # Errors
    /// Fails with the index of a server whose request failed.
    pub async fn read(&mut self) -> Result<Vec<TreeCopy>, (usize, SessionError)> {
        self.read_all("/", false).await
    }

    /// Like [`Self::read`], but reads only `root` and its descendants. A server's reading ends at
    /// its first change, because such a copy cannot be compared.
    pub async fn read_subtree(
        &mut self,
        root: &str,
    ) -> Result<Vec<TreeCopy>, (usize, SessionError)> {
        self.read_all(root, true).await
    }

    async fn read_all(
        &mut self,
        root: &str,
        stops_at_change: bool,
    ) -> Result<Vec<TreeCopy>, (usize, SessionError)> {
        // Each reader holds a token until it has finished, so the channel closes when all have.
        let reading = watch::Sender::new(());
        let mut reads = JoinSet::new();
        for (index, mut session) in self.sessions.drain(..).enumerate() {
            let root = root.to_owned();
            let reading = reading.clone();
            let token = reading.subscribe();
            let method = self.methods[index];
            reads.spawn(async move {
                let tree = read_tree(&mut session, method, root, stops_at_change).await;
                drop(token);

                // The expiry of this session would be a transaction that spoils the other readings.
                while timeout(PING_INTERVAL, reading.closed()).await.is_err()
                    && session.call(OpCode::Ping, |_| ()).await.is_ok()
                {}
                (index, session, tree)
            });
        }
        let mut results = reads.join_all().await;
        results.sort_by_key(|(index, ..)| *index);
        let mut trees = Vec::new();
        for (index, session, tree) in results {
            self.sessions.push(session);
            trees.push(tree.map_err(|error| (index, error)));
        }
        trees.into_iter().collect()
    }

    /// Closes the sessions.
    pub async fn close(self) {
        for session in self.sessions {
            // If the close fails, the session expires instead.
            let _ = session.close().await;
        }
    }
}

async fn read_tree(
    session: &mut Session,
    method: ReadMethod,
    root: String,
    stops_at_change: bool,
) -> Result<TreeCopy, SessionError> {
    session.sync("/").await?;

    let mut tree = TreeCopy {
        from: Zxid::ZERO,
        to: Zxid::ZERO,
        znodes: BTreeMap::new(),
    };
    let mut paths = vec![root];
    let mut from = None;
    while !paths.is_empty() {
        let batch = paths.split_off(paths.len().saturating_sub(BATCH_LEN));
        let reads = session.get_all(&batch, method).await?;

        let mut parents = Vec::new();
        for (path, read) in batch.into_iter().zip(reads) {
            tree.from = *from.get_or_insert(read.zxid);
            tree.to = tree.to.max(read.zxid);
            let Some(DataResponse { data, stat }) = unless_deleted(read)? else {
                continue;
            };

            if stat.num_children > 0 {
                parents.push(path.clone());
            }
            tree.insert(path, Znode { data, stat });
        }

        for (path, read) in parents.iter().zip(session.list_all(&parents).await?) {
            tree.to = tree.to.max(read.zxid);
            let parent = path.trim_end_matches('/');
            for name in unless_deleted(read)?.map_or_default(|found| found.children) {
                paths.push(format!("{parent}/{name}"));
            }
        }

        if stops_at_change && !tree.was_unchanged_during_read() {
            break;
        }
    }
    Ok(tree)
}

/// Returns the response, unless the znode has been deleted meanwhile. The differing zxids reveal
/// such a change.
fn unless_deleted<R>(read: PathRead<R>) -> Result<Option<R>, SessionError> {
    match read.result {
        Ok(response) => Ok(Some(response)),
        Err(NO_NODE) => Ok(None),
        Err(code) => Err(SessionError::Refused(code)),
    }
}
