//! Saves a lab's znodes, and restores them with ordinary requests while the servers run.
//!
//! Sessions therefore survive a restore, and clients see it as changes by another client. Zxids,
//! times and the root's counters are not restored, and a TTL znode returns as a persistent one.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use zkd_proto::client::SessionState;
use zkd_proto::error::ErrorCode;
use zkd_proto::ids::SessionId;
use zkd_proto::jute::Record;
use zkd_proto::password::session_password;
use zkd_proto::path::parent;
use zkd_proto::record::data::Acl;
use zkd_proto::record::opcode::OpCode;
use zkd_proto::record::proto::{AclResponse, CreateRequest, SetAclRequest, SetDataRequest};
use zklab_net::probe::login::Login;
use zklab_net::probe::session::{Session, SessionError};

/// Timeout of the lab's sessions and of each request.
const TIMEOUT: Duration = Duration::from_secs(10);
/// Number of times that the tree is corrected, because clients may react to a restore.
const PASSES_MAX: usize = 5;
/// Name of the child that is created and deleted to advance a znode's sequence number.
const FILLER_NAME: &str = "zklab-sequence";
const EPHEMERAL_FLAG: i32 = 1;
const CONTAINER_FLAG: i32 = 4;

/// The znodes of a lab by path, except `/zookeeper`. A parent sorts before its children.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct SavedTree(BTreeMap<String, SavedZnode>);

#[derive(Clone, Debug, PartialEq, Eq)]
struct SavedZnode {
    data: Option<Bytes>,
    acl: Vec<Acl>,
    owner: SessionId,
    version: i32,
    /// Number of children that were ever created, which is the next sequence number.
    sequence: i32,
}

/// How closely a restore reproduces a tree.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fidelity {
    /// Paths, data, ACLs and owners. No wanted znode is deleted, so watches keep working.
    Contents,
    /// Also versions and sequence numbers, by rebuilding each top-level subtree that has changed.
    Counters,
}

/// Session of the lab's super user on one server.
#[derive(Debug)]
pub(super) struct TreeEditor {
    address: SocketAddr,
    login: Login,
    session: Session,
}

impl SavedTree {
    /// Returns true if the session owns a znode.
    pub(super) fn has_ephemeral_of(&self, session: SessionId) -> bool {
        self.0.values().any(|znode| znode.owner == session)
    }

    /// Returns this tree with those znodes of `later` whose paths are in `containers`.
    pub(super) fn with_containers(&self, later: &Self, containers: &HashSet<String>) -> Self {
        let mut znodes = self.0.clone();
        for (path, znode) in later.0.iter().filter(|it| containers.contains(it.0)) {
            if parent(path).is_some_and(|parent| znodes.contains_key(parent)) {
                znodes.entry(path.clone()).or_insert_with(|| SavedZnode {
                    sequence: 0,
                    ..znode.clone()
                });
            }
        }
        Self(znodes)
    }

    /// Returns the znodes of `current` that must be deleted to reach this tree, children first.
    fn surplus_in(&self, current: &Self, fidelity: Fidelity) -> Vec<String> {
        let mut roots = BTreeSet::new();
        for (path, znode) in current.0.iter().filter(|it| it.0 != "/") {
            match self.0.get(path) {
                Some(saved) if fidelity == Fidelity::Counters && saved != znode => {
                    roots.extend(ancestors(path).filter(|it| *it != "/").last());
                }
                Some(saved) if saved.owner == znode.owner => {}
                _ => drop(roots.insert(path.as_str())),
            }
        }
        let paths = current.0.keys().rev();
        let surplus = paths.filter(|path| ancestors(path).any(|it| roots.contains(it)));
        surplus.cloned().collect()
    }

    /// Returns the first path at which the contents of the trees differ.
    fn first_difference<'t>(&'t self, other: &'t Self) -> Option<&'t String> {
        let contents =
            |tree: &'t Self, path: &str| tree.0.get(path).map(|it| (&it.data, &it.acl, it.owner));
        let mut paths = self.0.keys().chain(other.0.keys());
        paths.find(|path| contents(self, path) != contents(other, path))
    }
}

impl TreeEditor {
    /// Opens a session on the first of these servers that accepts one.
    pub(super) async fn open(
        addresses: &[SocketAddr],
        login: &Login,
    ) -> Result<Self, SessionError> {
        let mut result = Err(SessionError::Silent);
        for &address in addresses {
            let session = login.open(address, TIMEOUT, None, TIMEOUT).await;
            result = session.map(|session| Self {
                address,
                login: login.clone(),
                session,
            });
            if result.is_ok() {
                break;
            }
        }
        result
    }

    /// Reads all znodes.
    pub(super) async fn read(&mut self) -> Result<SavedTree, SessionError> {
        self.session.sync("/").await?;
        let (mut znodes, mut paths) = (BTreeMap::new(), vec!["/".to_owned()]);
        while let Some(path) = paths.pop() {
            if let Some((znode, children)) = unless_raced(self.read_znode(&path).await)? {
                let parent = path.trim_end_matches('/');
                let children = children.iter().map(|name| format!("{parent}/{name}"));
                paths.extend(children.filter(|child| child != "/zookeeper"));
                znodes.insert(path, znode);
            }
        }
        Ok(SavedTree(znodes))
    }

    /// Restores `saved`, in which `containers` are the container znodes. Returns a path that still
    /// differs, such as an ephemeral znode whose session has ended.
    pub(super) async fn restore(
        &mut self,
        saved: &SavedTree,
        containers: &HashSet<String>,
        mut fidelity: Fidelity,
    ) -> Result<Option<String>, SessionError> {
        let mut current = self.read().await?;
        for _ in 0..PASSES_MAX {
            for path in saved.surplus_in(&current, fidelity) {
                unless_raced(self.session.delete(&path, -1).await)?;
                current.0.remove(&path);
            }
            self.write(saved, &current, containers).await?;
            (current, fidelity) = (self.read().await?, Fidelity::Contents);
            if saved.first_difference(&current).is_none() {
                break;
            }
        }
        Ok(saved.first_difference(&current).cloned())
    }

    /// Closes the session.
    pub(super) async fn close(self) {
        // If the request fails, the session expires instead.
        let _ = self.session.close().await;
    }

    async fn read_znode(&mut self, path: &str) -> Result<(SavedZnode, Vec<String>), SessionError> {
        let found = self.session.get(path).await?;
        let response = self.session.read(OpCode::GetAcl, path).await?;
        let acl = response.decode::<AclResponse>()?.acl;
        let children = match found.stat.num_children {
            0 => Vec::new(),
            _ => self.session.children(path).await?.1,
        };
        let znode = SavedZnode {
            data: found.data,
            acl,
            owner: found.stat.ephemeral_owner,
            version: found.stat.version,
            // `cversion` counts the creations and the deletions of children.
            sequence: found.stat.cversion.midpoint(found.stat.num_children),
        };
        Ok((znode, children))
    }

    /// Creates the znodes of `saved` that `current` lacks, and corrects the others.
    async fn write(
        &mut self,
        saved: &SavedTree,
        current: &SavedTree,
        containers: &HashSet<String>,
    ) -> Result<(), SessionError> {
        for (path, znode) in &saved.0 {
            let Some(found) = current.0.get(path) else {
                let children = saved.0.keys().filter(|child| parent(child) == Some(path));
                let deleted = usize::try_from(znode.sequence).unwrap_or(0);
                let deleted = deleted.saturating_sub(children.take(deleted).count());
                let created = self.create(path, znode, containers.contains(path), deleted);
                unless_raced(created.await)?;
                continue;
            };

            if found.data != znode.data {
                unless_raced(set_data(&mut self.session, path, znode).await)?;
            }
            if found.acl != znode.acl {
                let request = SetAclRequest {
                    path: path.clone(),
                    acl: Some(znode.acl.clone()),
                    version: -1,
                };
                let changed = self.session.call(OpCode::SetAcl, |out| request.encode(out));
                unless_raced(changed.await)?;
            }
        }
        Ok(())
    }

    /// Creates a znode with its version, as if `deleted` children had come and gone.
    async fn create(
        &mut self,
        path: &str,
        znode: &SavedZnode,
        is_container: bool,
        deleted: usize,
    ) -> Result<(), SessionError> {
        if znode.owner == SessionId::NONE {
            let flags = if is_container { CONTAINER_FLAG } else { 0 };
            create(&mut self.session, path, znode, flags).await?;
        } else {
            // Only its session can create the znode. The session's client then reconnects.
            let owner = SessionState {
                id: znode.owner,
                passwd: Bytes::copy_from_slice(&session_password(znode.owner)),
                ..SessionState::default()
            };
            match self
                .login
                .open(self.address, TIMEOUT, Some(&owner), TIMEOUT)
                .await
            {
                Err(SessionError::Expired) => return Ok(()),
                session => create(&mut session?, path, znode, EPHEMERAL_FLAG).await?,
            }
        }

        for _ in 0..znode.version {
            set_data(&mut self.session, path, znode).await?;
        }

        let filler = format!("{path}/{FILLER_NAME}");
        for _ in 0..deleted {
            create(&mut self.session, &filler, znode, 0).await?;
            self.session.delete(&filler, -1).await?;
        }
        Ok(())
    }
}

async fn create(
    session: &mut Session,
    path: &str,
    znode: &SavedZnode,
    flags: i32,
) -> Result<(), SessionError> {
    let request = CreateRequest {
        path: path.to_owned(),
        data: znode.data.clone(),
        acl: Some(znode.acl.clone()),
        flags,
    };
    let op = match flags {
        CONTAINER_FLAG => OpCode::CreateContainer,
        _ => OpCode::Create,
    };
    session.call(op, |out| request.encode(out)).await.map(drop)
}

async fn set_data(
    session: &mut Session,
    path: &str,
    znode: &SavedZnode,
) -> Result<(), SessionError> {
    let request = SetDataRequest {
        path: path.to_owned(),
        data: znode.data.clone(),
        version: -1,
    };
    let changed = session.call(OpCode::SetData, |out| request.encode(out));
    changed.await.map(drop)
}

/// Turns the errors that a concurrent change by a client causes into `None`.
fn unless_raced<T>(result: Result<T, SessionError>) -> Result<Option<T>, SessionError> {
    let races = [
        ErrorCode::NoNode,
        ErrorCode::NodeExists,
        ErrorCode::NotEmpty,
    ];
    match result {
        Err(error) if races.iter().any(|race| error.has_code(*race)) => Ok(None),
        other => other.map(Some),
    }
}

/// Returns `path` and then its ancestors.
fn ancestors(path: &str) -> impl Iterator<Item = &str> {
    std::iter::successors(Some(path), |path| parent(path))
}
