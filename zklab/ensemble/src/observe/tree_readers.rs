//! Reads the servers' data trees through the client protocol.
//!
//! Only getData and getChildren are needed, so this works for Apache ZooKeeper as well as zkd.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use tokio::task::JoinSet;
use zkd_proto::client::SessionState;
use zkd_proto::ids::Zxid;
use zkd_proto::record::opcode::OpCode;
use zklab_check::check::trees::{TreeCopy, Znode};

use crate::node::config::SUPER_USER;
use crate::probe::session::{Session, SessionError};

/// The `NoNode` error code.
const NO_NODE: i32 = -101;

/// One session per server, for reading the data trees.
#[derive(Debug)]
pub struct TreeReaders {
    sessions: Vec<Session>,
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
        Self::open_as(addresses, timeout, false).await
    }

    /// Like [`Self::open`]. If the servers are a lab's own, logs in as its super user.
    #[doc(hidden)]
    pub async fn open_as(
        addresses: &[SocketAddr],
        timeout: Duration,
        is_own_lab: bool,
    ) -> Result<Self, (usize, SessionError)> {
        let mut sessions = Vec::new();
        for (index, address) in addresses.iter().enumerate() {
            let opened = match is_own_lab {
                true => open_as_super_user(*address, timeout, None).await,
                false => Session::open(*address, timeout, None, timeout).await,
            };
            sessions.push(opened.map_err(|error| (index, error))?);
        }
        Ok(Self { sessions })
    }

    /// Reads each server's tree after a `sync` request. The trees are read concurrently, because a
    /// session that waited for its turn could expire.
    ///
    /// # Errors
    /// Fails with the index of a server whose request failed.
    pub async fn read(&mut self) -> Result<Vec<TreeCopy>, (usize, SessionError)> {
        self.read_subtree("/").await
    }

    /// Like [`Self::read`], but reads only `root` and its descendants.
    #[doc(hidden)]
    pub async fn read_subtree(
        &mut self,
        root: &str,
    ) -> Result<Vec<TreeCopy>, (usize, SessionError)> {
        let mut reads = JoinSet::new();
        for (index, mut session) in self.sessions.drain(..).enumerate() {
            let root = root.to_owned();
            reads.spawn(async move {
                let tree = read_tree(&mut session, root).await;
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

async fn read_tree(session: &mut Session, root: String) -> Result<TreeCopy, SessionError> {
    session.sync("/").await?;

    let mut znodes = BTreeMap::new();
    let mut paths = vec![root];
    let mut from = None;
    let mut to = Zxid::ZERO;
    while let Some(path) = paths.pop() {
        let (zxid, found) = match session.get_with_zxid(&path).await {
            Ok(found) => found,
            // The znode was deleted during the walk. The differing zxids will reveal that.
            Err(SessionError::Refused(NO_NODE)) => continue,
            Err(error) => return Err(error),
        };
        from.get_or_insert(zxid);
        to = to.max(zxid);

        if found.stat.num_children > 0 {
            let (zxid, names) = session.children(&path).await?;
            to = to.max(zxid);
            let parent = if path == "/" { "" } else { &path };
            paths.extend(names.iter().map(|name| format!("{parent}/{name}")));
        }

        let znode = Znode {
            data: found.data,
            stat: found.stat,
        };
        znodes.insert(path, znode);
    }

    Ok(TreeCopy {
        from: from.unwrap_or(to),
        to,
        znodes,
    })
}

/// Opens or resumes a session, which no ACL restricts unless the user has replaced the super user.
pub async fn open_as_super_user(
    address: SocketAddr,
    timeout: Duration,
    resume: Option<&SessionState>,
) -> Result<Session, SessionError> {
    let mut session = Session::open(address, timeout, resume, timeout).await?;
    let login = session.call(OpCode::Auth, |out| {
        out.int(0);
        out.string("digest");
        out.string(SUPER_USER);
    });
    match login.await {
        Ok(_) => Ok(session),
        // A server without the digest scheme closes the connection.
        Err(_) => Session::open(address, timeout, resume, timeout).await,
    }
}
