//! The shell's requests, one method each. Arguments are server paths; error messages show paths
//! relative to the chroot.

use bytes::Bytes;
use zkd::client::Response;
use zkd::error::ErrorCode;
use zkd::jute::{Reader, Record, Writer};
use zkd::record::data::{Acl, Stat};
use zkd::record::opcode::OpCode;
use zkd::record::proto::{
    AclResponse, ChildrenStatResponse, CreateRequest, DataResponse, MultiHeader, PathRequest,
    PathVersionRequest, PathWatchRequest, SetAclRequest, SetDataRequest,
};
use zkd::watch::WatchMode;

use super::error::ShellError;
use crate::command::connection::BATCH_ZNODES;
use crate::command::connection::session::{Session, SessionError};

/// Typed requests on a [`Session`].
#[derive(Clone, Copy)]
pub(super) struct TypedRequests<'a> {
    pub(super) session: &'a Session,
}

impl TypedRequests<'_> {
    /// Sends a request for `path`. Converts an error response into a [`ShellError`].
    pub(super) fn send(
        &self,
        op: OpCode,
        path: &str,
        watch: Option<WatchMode>,
        body: &dyn Fn(&mut Writer<'_>),
    ) -> Result<Response, ShellError> {
        let watch = watch.map(|mode| (mode, path.to_owned()));
        let response = self.session.request(op, watch, body)?;
        match response.err {
            0 => Ok(response),
            err => Err(ShellError::from_code(err, &self.session.user_path(path))),
        }
    }

    fn read<T: Record>(
        &self,
        op: OpCode,
        path: &str,
        watch: Option<WatchMode>,
    ) -> Result<T, ShellError> {
        let request = PathWatchRequest {
            path: path.to_owned(),
            watch: watch.is_some(),
        };
        let answer = self.send(op, path, watch, &|out| request.encode(out))?;
        Ok(answer.read()?)
    }

    pub(super) fn exists(&self, path: &str, watch: bool) -> Result<Stat, ShellError> {
        self.read(OpCode::Exists, path, watch.then_some(WatchMode::Data))
    }

    /// Returns true if the znode exists.
    pub(super) fn has_node(&self, path: &str) -> Result<bool, ShellError> {
        none_if_missing(self.exists(path, false), path, self.session).map(|stat| stat.is_some())
    }

    pub(super) fn get(&self, path: &str, watch: bool) -> Result<DataResponse, ShellError> {
        self.read(OpCode::GetData, path, watch.then_some(WatchMode::Data))
    }

    /// Returns the sorted names of the children, and the znode's `Stat`.
    pub(super) fn children(
        &self,
        path: &str,
        watch: bool,
    ) -> Result<ChildrenStatResponse, ShellError> {
        let watch = watch.then_some(WatchMode::Child);
        let mut response: ChildrenStatResponse = self.read(OpCode::GetChildren2, path, watch)?;
        response.children.sort_unstable();
        Ok(response)
    }

    /// Like [`Self::children`], but returns an empty list if the znode does not exist.
    pub(super) fn children_or_empty(
        &self,
        path: &str,
        watch: bool,
    ) -> Result<Vec<String>, ShellError> {
        let answer = none_if_missing(self.children(path, watch), path, self.session)?;
        Ok(answer.map_or_else(Vec::new, |answer| answer.children))
    }

    pub(super) fn set(
        &self,
        path: &str,
        data: impl Into<Bytes>,
        version: i32,
    ) -> Result<Stat, ShellError> {
        let request = SetDataRequest {
            path: path.to_owned(),
            data: Some(data.into()),
            version,
        };
        let answer = self.send(OpCode::SetData, path, None, &|out| request.encode(out))?;
        Ok(answer.read()?)
    }

    /// Creates a persistent znode with the open ACL, unless it exists.
    pub(super) fn create_if_missing(
        &self,
        path: &str,
        data: Option<&str>,
    ) -> Result<(), ShellError> {
        let request = CreateRequest {
            path: path.to_owned(),
            data: data.map(|data| Bytes::copy_from_slice(data.as_bytes())),
            acl: Some(Acl::open()),
            flags: 0,
        };
        let response = self
            .session
            .request(OpCode::Create, None, &|out| request.encode(out))?;
        if response.err == 0 || response.err == ErrorCode::NodeExists.code() {
            return Ok(());
        }
        Err(ShellError::from_code(
            response.err,
            &self.session.user_path(path),
        ))
    }

    pub(super) fn delete(&self, path: &str, version: i32) -> Result<(), ShellError> {
        let path_version = PathVersionRequest {
            path: path.to_owned(),
            version,
        };
        self.send(OpCode::Delete, path, None, &|out| path_version.encode(out))?;
        Ok(())
    }

    /// Deletes `paths` in this order, in one `multi` if they all still exist. The server may have
    /// removed some since they were listed: empty containers, TTL znodes and ephemerals.
    pub(super) fn delete_existing(&self, paths: &[String]) -> Result<(), ShellError> {
        if self.delete_if_all_exist(paths)? {
            return Ok(());
        }
        for path in paths {
            self.delete_if_all_exist(std::slice::from_ref(path))?;
        }
        Ok(())
    }

    /// Deletes all `paths` atomically. Deletes nothing and returns false if one does not exist.
    fn delete_if_all_exist(&self, paths: &[String]) -> Result<bool, ShellError> {
        let header = MultiHeader {
            kind: OpCode::Delete.code(),
            done: false,
            err: -1,
        };
        let first = paths.first().map_or("/", String::as_str);
        let response = self.session.request(OpCode::Multi, None, &|out| {
            for path in paths {
                header.encode(out);
                out.string(path);
                out.int(-1);
            }
            MultiHeader::END.encode(out);
        })?;

        let mut reader = Reader::new(&response.body);
        for path in paths {
            if reader.is_empty() {
                break;
            }
            let result = MultiHeader::decode(&mut reader)?;
            if result.kind != OpCode::Error.code() || result.done {
                continue;
            }
            // The operations before the failed one have error code 0.
            match reader.int("err")? {
                0 => {}
                err if err == ErrorCode::NoNode.code() => return Ok(false),
                err => return Err(ShellError::from_code(err, &self.session.user_path(path))),
            }
        }

        match response.err {
            0 => Ok(true),
            err => Err(ShellError::from_code(err, &self.session.user_path(first))),
        }
    }

    pub(super) fn acl(&self, path: &str) -> Result<AclResponse, ShellError> {
        let request = PathRequest {
            path: path.to_owned(),
        };
        let answer = self.send(OpCode::GetAcl, path, None, &|out| request.encode(out))?;
        Ok(answer.read()?)
    }

    pub(super) fn set_acl(
        &self,
        path: &str,
        acl: &[Acl],
        version: i32,
    ) -> Result<Stat, ShellError> {
        let request = SetAclRequest {
            path: path.to_owned(),
            acl: Some(acl.to_vec()),
            version,
        };
        let answer = self.send(OpCode::SetAcl, path, None, &|out| request.encode(out))?;
        Ok(answer.read()?)
    }

    /// Sets the ACL of many znodes. After a failure, the rest of its batch has been tried too.
    pub(super) fn set_all_acls(
        &self,
        paths: &[String],
        acl: &[Acl],
        version: i32,
    ) -> Result<(), ShellError> {
        for batch in paths.chunks(BATCH_ZNODES) {
            let writes = Vec::from_iter(batch.iter().map(|path| {
                let request = SetAclRequest {
                    path: path.clone(),
                    acl: Some(acl.to_vec()),
                    version,
                };
                (OpCode::SetAcl, request.to_vec())
            }));
            let mut responses = self.session.request_all(&writes)?.into_iter();
            for path in batch {
                match responses.next().ok_or(SessionError::ConnectionLoss)?.err {
                    0 => {}
                    err => return Err(ShellError::from_code(err, &self.session.user_path(path))),
                }
            }
        }
        Ok(())
    }
}

/// Converts a `NoNode` error for `path` into `None`.
fn none_if_missing<T>(
    result: Result<T, ShellError>,
    path: &str,
    session: &Session,
) -> Result<Option<T>, ShellError> {
    match result {
        Ok(answer) => Ok(Some(answer)),
        Err(refusal)
            if refusal
                == ShellError::from_code(ErrorCode::NoNode.code(), &session.user_path(path)) =>
        {
            Ok(None)
        }
        Err(refusal) => Err(refusal),
    }
}

/// Returns the path of the child `name` of `parent`.
pub(super) fn join(parent: &str, name: &str) -> String {
    let parent = if parent == "/" { "" } else { parent };
    format!("{parent}/{name}")
}
