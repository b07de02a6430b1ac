//! Creates, reads and deletes a workload's subtree, with requests that the history does not record.

use std::hash::{BuildHasher, RandomState};
use std::net::SocketAddr;
use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};
use zkd_proto::error::ErrorCode;
use zkd_proto::ids::Zxid;
use zkd_proto::jute::{DecodeError, Reader, Record, Writer};
use zkd_proto::prng::Prng;
use zkd_proto::record::data::{Acl, Stat};
use zkd_proto::record::opcode::OpCode;
use zkd_proto::record::proto::{
    AclResponse, AddWatchRequest, CreateRequest, DataResponse, OptPathRequest, PathWatchRequest,
};
use zklab_base::clock::now_us;
use zklab_base::error::LabError;
use zklab_check::history::{FinalLine, HistoryLine, LineDetails, OpKind, TREE_DIR};
use zklab_net::probe::login::{Login, is_lockout};
use zklab_net::probe::session::{Session, SessionError};

use super::access::{CONNECT_TIMEOUT, ConnectionSettings, describe};
use super::acl;
use super::client::BuiltinClient;
use super::generator::OpGenerator;
use super::handle::{LoadHandle, READY_TIMEOUT};
use super::recorder::Recorder;
use super::request::{self, LoadRequest};
use super::tree::{CONTAINER_PREFIX, TTL_MS, TTL_PREFIX};
use crate::node::credentials::lockout_error;

/// Name prefix of the workload's root znode, which is created as a sequential znode.
const ROOT_PREFIX: &str = "load-";
/// Create flags of a persistent sequential znode.
const SEQUENTIAL: i32 = 2;
/// Session timeout of a [`SubtreeClient`], which has no ephemerals.
const SESSION_TIMEOUT: Duration = Duration::from_secs(10);
/// Number of deletes per `multi`, chosen to stay below the 4 KiB that the lab's clients may need
/// of `jute.maxbuffer`.
const BATCH_SIZE: usize = 40;

/// Opens, authenticates and closes a session at one server. The error describes what failed.
pub async fn probe_server(address: SocketAddr, access: &ConnectionSettings) -> Result<(), String> {
    let mut session = Session::new(SESSION_TIMEOUT, CONNECT_TIMEOUT);
    let connected = access.connect(&mut session, address, CONNECT_TIMEOUT).await;
    connected.map_err(|error| describe(&error))?;

    // If the close fails, the session expires instead.
    let _ = session.close().await;
    Ok(())
}

/// Ephemeral that a server still listed when the wait for the ends of all sessions timed out.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeftoverEphemeral {
    /// The znode's path.
    pub path: String,
    /// The time from the start of the wait to its last listing, on the monotonic clock.
    pub during_us: Range<u64>,
}

/// Client for the operations on a workload's whole subtree.
#[derive(Debug)]
pub struct SubtreeClient {
    client: BuiltinClient,
    access: Arc<ConnectionSettings>,
    /// Set if the final state was read although an ephemeral was left.
    pub(super) leftover: Option<LeftoverEphemeral>,
}

impl SubtreeClient {
    /// Creates a client that connects to any of `addresses` when it is first used.
    pub fn new(addresses: &[SocketAddr], access: &Arc<ConnectionSettings>, prng: Prng) -> Self {
        let recorder = Recorder::new(std::io::sink(), LoadHandle::default());
        let client = BuiltinClient::new(
            0,
            addresses.to_vec(),
            Arc::clone(access),
            SESSION_TIMEOUT,
            Arc::new(recorder),
            OpGenerator::new(prng, String::new()),
        );
        let access = Arc::clone(access);
        Self {
            client,
            access,
            leftover: None,
        }
    }

    /// Closes the session.
    pub async fn close(mut self) {
        self.client.close(Instant::now() + CONNECT_TIMEOUT).await;
    }

    /// Creates the workload's root znode. Returns that znode, and whether the server has persistent
    /// watches.
    pub(super) async fn prepare_workload(&mut self) -> Result<(String, bool), LabError> {
        let root = self.create_root().await?;
        let is_old = self.lacks_persistent_watches(&root).await;
        Ok((root, !is_old))
    }

    /// Creates the workload's root znode. It is sequential, so that each workload has its own.
    /// Its data is a random token, by which it is found if the response is lost.
    pub(super) async fn create_root(&mut self) -> Result<String, LabError> {
        let chroot = self.access.chroot.clone();
        // The token does not come from the seed, because two workloads may have the same seed.
        let token = format!("token {:016x}", RandomState::new().hash_one(now_us()));
        let request = CreateRequest {
            path: format!("{chroot}/{ROOT_PREFIX}"),
            data: Some(token.clone().into()),
            acl: Some(Acl::open()),
            flags: SEQUENTIAL,
        };

        let until = Instant::now() + READY_TIMEOUT;
        loop {
            let response = self.client.call_unrecorded_once(
                OpCode::Create,
                |out| request.encode(out),
                |from| from.string("path"),
                until,
            );
            match response.await {
                Some(Ok((_, root))) => return Ok(root),
                Some(Err(code)) => return Err(create_error(&self.access, code)),
                None if Instant::now() >= until => return Err(self.client.unavailable_error()),
                None => {}
            }

            let found = self.find_root(&request.path, &token).await;
            if let Some(root) = found.ok_or_else(|| self.client.unavailable_error())? {
                return Ok(root);
            }
        }
    }

    /// Returns true if the server rejects persistent watches, as Apache ZooKeeper does before 3.6.
    async fn lacks_persistent_watches(&mut self, root: &str) -> bool {
        let request = AddWatchRequest {
            path: format!("{root}/absent"),
            mode: 0,
        };
        let response = self.client.call_unrecorded_once(
            OpCode::AddWatch,
            |out| request.encode(out),
            |_| Ok(()),
            Instant::now() + READY_TIMEOUT,
        );
        response.await == Some(Err(ErrorCode::Unimplemented.code()))
    }

    /// Searches the znodes whose paths start with `prefix` for the one whose data is `token`.
    /// Returns `None` if the search could not be completed.
    async fn find_root(&mut self, prefix: &str, token: &str) -> Option<Option<String>> {
        let chroot = self.access.chroot.clone();
        let parent = if chroot.is_empty() { "/" } else { &chroot };
        self.sync(parent).await?;
        let (_, children) = self.list_children(parent).await?;
        for path in children.into_iter().filter(|path| path.starts_with(prefix)) {
            let (request, until) = (read_request(&path), Instant::now() + READY_TIMEOUT);
            let body = |out: &mut Writer<'_>| request.encode(out);
            let response =
                self.client
                    .call_unrecorded(OpCode::GetData, body, DataResponse::decode, until);
            // A znode that cannot be read is not the root, which anyone may read.
            if let Ok((_, found)) = response.await?
                && found.data.as_deref() == Some(token.as_bytes())
            {
                return Some(Some(path));
            }
        }
        Some(None)
    }

    /// Returns the root znodes of all workloads, or `None` if they cannot be listed.
    pub async fn list_workload_roots(&mut self) -> Option<Vec<String>> {
        let chroot = self.access.chroot.clone();
        let parent = if chroot.is_empty() { "/" } else { &chroot };
        let (_, mut children) = self.list_children(parent).await?;
        children.retain(|path| path.starts_with(&format!("{chroot}/{ROOT_PREFIX}")));
        Some(children)
    }

    /// Returns whether `root` exists after a `sync` request, or `None` if no server responds.
    pub async fn root_exists(&mut self, root: &str) -> Option<bool> {
        self.sync(root).await?;
        Some(self.get_data(root).await?.is_some())
    }

    /// Deletes `root` and its descendants. Returns true if `root` no longer exists.
    pub async fn delete(&mut self, root: &str) -> bool {
        // A batch fails as a whole if one of its znodes is gone, for example after a retry.
        for _ in 0..3 {
            if self.delete_once(root).await.is_none() {
                return false;
            }
            if self.root_exists(root).await == Some(false) {
                return true;
            }
        }
        false
    }

    async fn delete_once(&mut self, root: &str) -> Option<()> {
        self.sync(root).await?;
        let tree = format!("{root}/{TREE_DIR}/");
        let mut paths = vec![root.to_owned()];
        let mut next = 0;
        while let Some(path) = paths.get(next).cloned() {
            // Elsewhere, only the root and its children have children.
            if path.starts_with(&tree) || path[root.len()..].matches('/').count() <= 1 {
                paths.extend(self.list_children(&path).await?.1);
            }
            next += 1;
        }

        paths.reverse();
        for batch in paths.chunks(BATCH_SIZE) {
            let mut request = LoadRequest::new(OpKind::Multi, "");
            request.parts.extend(
                batch
                    .iter()
                    .map(|path| LoadRequest::new(OpKind::Delete, path)),
            );
            let body = |out: &mut Writer<'_>| request.encode(0, out);
            // The caller checks the result by looking for the root.
            let _ = self.call(OpCode::Multi, body, |_| Ok(())).await?;
        }
        Some(())
    }

    /// Waits for the ephemerals of sessions with this timeout to be deleted, then passes every
    /// znode and the `end` line to `emit`. Returns the zxid of the state, if it was read
    /// completely.
    pub async fn read_final_state(
        &mut self,
        root: &str,
        session_timeout: Duration,
        mut emit: impl FnMut(&HistoryLine<'_>, LineDetails),
    ) -> Option<Zxid> {
        let mut end = self.sync(root).await?;
        self.wait_for_ephemerals(root, session_timeout).await?;

        let tree = format!("{root}/{TREE_DIR}/");
        let mut paths = vec![root.to_owned()];
        while let Some(path) = paths.pop() {
            // A znode that is deleted during the walk is not part of the final state.
            let Some((zxid, found)) = self.get_data(&path).await? else {
                continue;
            };
            end = end.max(zxid);

            let mut details = LineDetails::default();
            details.znode.stat = Some(found.stat.into());
            if path.starts_with(&tree) {
                // A write without a response may still change the znode between the two reads.
                let read = self
                    .get_acl(&path)
                    .await?
                    .filter(|read| read.stat == found.stat);
                details.znode.acl = read.map(|read| acl::summarize(&read.acl));
            }

            // No operation in the history wrote the root's data.
            let data = found.data.as_deref().filter(|_| path != root);
            let line = FinalLine {
                path: &path,
                value: request::decode_value(data),
                version: found.stat.version,
                czxid: found.stat.czxid,
                mzxid: found.stat.mzxid,
                owner: found.stat.ephemeral_owner,
                zxid,
            };
            emit(&HistoryLine::Final(line), details);

            if found.stat.num_children > 0 {
                let (zxid, children) = self.list_children(&path).await?;
                end = end.max(zxid);
                paths.extend(children);
            }
        }

        emit(
            &HistoryLine::End {
                zxid: end,
                at: now_us(),
            },
            LineDetails::default(),
        );
        Some(end)
    }

    /// Waits until the servers have deleted all ephemerals and all znodes that the reaper must
    /// delete, for at most three session timeouts plus 5 s.
    async fn wait_for_ephemerals(&mut self, root: &str, session_timeout: Duration) -> Option<()> {
        let deadline = Instant::now() + session_timeout * 3 + Duration::from_secs(5);
        let parent = format!("{root}/e");
        let since_us = now_us();

        let reaper_interval = self.access.tree_features.reaper_interval;
        let is_reaper_fast =
            reaper_interval.is_some_and(|interval| interval <= session_timeout / 4);
        let reaped_before = is_reaper_fast.then(SystemTime::now);
        let mut in_tree = self
            .find_doomed(&format!("{root}/{TREE_DIR}"), reaped_before)
            .await?;

        loop {
            let during_us = since_us..now_us();
            while let Some(path) = in_tree.last()
                && self
                    .get_data(path)
                    .await?
                    .is_none_or(|(_, found)| !is_doomed(path, &found.stat, reaped_before))
            {
                in_tree.pop();
            }

            let listed = self
                .list_children(&parent)
                .await?
                .1
                .pop()
                .or(in_tree.last().cloned());
            if listed.is_none() || Instant::now() >= deadline {
                self.leftover = listed.map(|path| LeftoverEphemeral { path, during_us });
                return Some(());
            }
            sleep(Duration::from_millis(20)).await;
        }
    }

    /// Returns the znodes at and below `top` that the servers must delete without a request.
    async fn find_doomed(
        &mut self,
        top: &str,
        reaped_before: Option<SystemTime>,
    ) -> Option<Vec<String>> {
        let mut doomed = Vec::new();
        let mut paths = vec![top.to_owned()];
        while let Some(path) = paths.pop() {
            let Some((_, found)) = self.get_data(&path).await? else {
                continue;
            };

            if found.stat.num_children > 0 {
                paths.extend(self.list_children(&path).await?.1);
            } else if is_doomed(&path, &found.stat, reaped_before) {
                doomed.push(path);
            }
        }
        Some(doomed)
    }

    async fn get_acl(&mut self, path: &str) -> Option<Option<AclResponse>> {
        let response = self.call(OpCode::GetAcl, |out| out.string(path), AclResponse::decode);
        Some(response.await?.map(|(_, found)| found))
    }

    pub(super) async fn sync(&mut self, path: &str) -> Option<Zxid> {
        let request = OptPathRequest {
            path: Some(path.to_owned()),
        };
        let response = self.call(OpCode::Sync, |out| request.encode(out), |_| Ok(()));
        Some(response.await??.0)
    }

    async fn get_data(&mut self, path: &str) -> Option<Option<(Zxid, DataResponse)>> {
        let request = read_request(path);
        self.call(
            OpCode::GetData,
            |out| request.encode(out),
            DataResponse::decode,
        )
        .await
    }

    /// Returns the paths of a znode's children. The list is empty if the znode does not exist.
    pub(super) async fn list_children(&mut self, path: &str) -> Option<(Zxid, Vec<String>)> {
        let (request, parent) = (read_request(path), path.trim_end_matches('/'));
        let read = |from: &mut Reader<'_>| -> Result<Vec<String>, DecodeError> {
            let count = from.int("children")?;
            (0..count)
                .map(|_| Ok(format!("{parent}/{}", from.string("child")?)))
                .collect()
        };
        let found = self.call(OpCode::GetChildren, |out| request.encode(out), read);
        Some(found.await?.unwrap_or_default())
    }

    /// Returns `Some(None)` if the znode does not exist, and `None` after a timeout or any other
    /// error. A znode that cannot be read must not count as missing.
    async fn call<T>(
        &mut self,
        op: OpCode,
        body: impl Fn(&mut Writer<'_>),
        read: impl Fn(&mut Reader<'_>) -> Result<T, DecodeError>,
    ) -> Option<Option<(Zxid, T)>> {
        let until = Instant::now() + READY_TIMEOUT;
        match self.client.call_unrecorded(op, body, read, until).await? {
            Ok(response) => Some(Some(response)),
            Err(code) => (code == ErrorCode::NoNode.code()).then_some(None),
        }
    }
}

/// Returns true for an ephemeral znode. If the reaper is expected to have run after `reaped_before`,
/// also returns true for an emptied container, and for a znode whose TTL had passed by then.
fn is_doomed(path: &str, stat: &Stat, reaped_before: Option<SystemTime>) -> bool {
    let name = path.rsplit('/').next().unwrap_or(path);
    let written = SystemTime::UNIX_EPOCH + Duration::from_millis(stat.mtime.unsigned_abs());
    let is_reaped = |before| {
        name.starts_with(CONTAINER_PREFIX) && stat.cversion > 0
            || name.starts_with(TTL_PREFIX)
                && written + Duration::from_millis(TTL_MS.into()) < before
    };
    stat.ephemeral_owner.0 != 0 || stat.num_children == 0 && reaped_before.is_some_and(is_reaped)
}

fn read_request(path: &str) -> PathWatchRequest {
    PathWatchRequest {
        path: path.to_owned(),
        watch: false,
    }
}

fn create_error(access: &ConnectionSettings, code: i32) -> LabError {
    let cause = SessionError::Refused(code);
    if access.lab_login != Login::default() && is_lockout(&cause) {
        return lockout_error(&cause);
    }

    let chroot = &access.chroot;
    let parent = if chroot.is_empty() { "/" } else { chroot };
    let error = LabError::environment(format!(
        "failed to create the workload's root znode under {parent}: {cause}"
    ));
    match ErrorCode::from_code(code) {
        Some(ErrorCode::NoNode) => error.hint("create the chroot first"),
        Some(ErrorCode::NoAuth | ErrorCode::SessionClosedRequireAuth) => {
            error.hint("authenticate with --auth, --jaas or --cert, or use a writable chroot")
        }
        _ => error,
    }
}
