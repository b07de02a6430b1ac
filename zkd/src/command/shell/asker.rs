//! The shell's requests, one method each. Arguments are server paths; error messages show paths
//! relative to the chroot.

use bytes::Bytes;
use zkd::client::Answer;
use zkd::error::ErrorCode;
use zkd::jute::{Reader, Record, Writer};
use zkd::record::data::{Acl, Stat};
use zkd::record::opcode::OpCode;
use zkd::record::proto::{
    AclResponse, ChildrenStatResponse, CreateRequest, DataResponse, MultiHeader, PathRequest,
    PathVersionRequest, PathWatchRequest, SetAclRequest, SetDataRequest,
};
use zkd::watch::WatchMode;

use super::link::Link;
use super::refusal::Refusal;

/// Typed requests on a [`Session`].
#[derive(Clone, Copy)]
pub(super) struct Asker<'a> {
    pub(super) link: &'a Link,
}

impl Asker<'_> {
    /// Sends a request for `path`. Converts an error response into a [`ShellError`].
    pub(super) fn ask(
        &self,
        op: OpCode,
        path: &str,
        watch: Option<WatchMode>,
        body: &dyn Fn(&mut Writer<'_>),
    ) -> Result<Answer, Refusal> {
        let watch = watch.map(|mode| (mode, path.to_owned()));
        let answer = self.link.ask(op, watch, body)?;
        match answer.err {
            0 => Ok(answer),
            err => Err(Refusal::of(err, &self.link.shown(path))),
        }
    }

    fn look<T: Record>(
        &self,
        op: OpCode,
        path: &str,
        watch: Option<WatchMode>,
    ) -> Result<T, Refusal> {
        let request = PathWatchRequest {
            path: path.to_owned(),
            watch: watch.is_some(),
        };
        let answer = self.ask(op, path, watch, &|out| request.encode(out))?;
        Ok(answer.read()?)
    }

    pub(super) fn exists(&self, path: &str, watch: bool) -> Result<Stat, Refusal> {
        self.look(OpCode::Exists, path, watch.then_some(WatchMode::Data))
    }

    /// Returns true if the znode exists.
    pub(super) fn is_there(&self, path: &str) -> Result<bool, Refusal> {
        there(self.exists(path, false), path, self.link).map(|stat| stat.is_some())
    }

    pub(super) fn get(&self, path: &str, watch: bool) -> Result<DataResponse, Refusal> {
        self.look(OpCode::GetData, path, watch.then_some(WatchMode::Data))
    }

    /// Returns the sorted names of the children, and the znode's `Stat`.
    pub(super) fn children(
        &self,
        path: &str,
        watch: bool,
    ) -> Result<ChildrenStatResponse, Refusal> {
        let watch = watch.then_some(WatchMode::Child);
        let mut answer: ChildrenStatResponse = self.look(OpCode::GetChildren2, path, watch)?;
        answer.children.sort_unstable();
        Ok(answer)
    }

    /// Like [`Self::children`], but returns an empty list if the znode does not exist.
    pub(super) fn children_left(&self, path: &str, watch: bool) -> Result<Vec<String>, Refusal> {
        let answer = there(self.children(path, watch), path, self.link)?;
        Ok(answer.map_or_else(Vec::new, |answer| answer.children))
    }

    pub(super) fn set(
        &self,
        path: &str,
        data: impl Into<Bytes>,
        version: i32,
    ) -> Result<Stat, Refusal> {
        let request = SetDataRequest {
            path: path.to_owned(),
            data: Some(data.into()),
            version,
        };
        let answer = self.ask(OpCode::SetData, path, None, &|out| request.encode(out))?;
        Ok(answer.read()?)
    }

    /// Creates a persistent znode with the open ACL, unless it exists.
    pub(super) fn ensure(&self, path: &str, data: Option<&str>) -> Result<(), Refusal> {
        let request = CreateRequest {
            path: path.to_owned(),
            data: data.map(|data| Bytes::copy_from_slice(data.as_bytes())),
            acl: Some(Acl::open()),
            flags: 0,
        };
        let answer = self
            .link
            .ask(OpCode::Create, None, &|out| request.encode(out))?;
        if answer.err == 0 || answer.err == ErrorCode::NodeExists.code() {
            return Ok(());
        }
        Err(Refusal::of(answer.err, &self.link.shown(path)))
    }

    pub(super) fn delete(&self, path: &str, version: i32) -> Result<(), Refusal> {
        let path_version = PathVersionRequest {
            path: path.to_owned(),
            version,
        };
        self.ask(OpCode::Delete, path, None, &|out| path_version.encode(out))?;
        Ok(())
    }

    /// Deletes all `paths` atomically, in one `multi`.
    pub(super) fn delete_together(&self, paths: &[String]) -> Result<(), Refusal> {
        let header = MultiHeader {
            kind: OpCode::Delete.code(),
            done: false,
            err: -1,
        };
        let first = paths.first().map_or("/", String::as_str);
        let answer = self.link.ask(OpCode::Multi, None, &|out| {
            for path in paths {
                header.encode(out);
                out.string(path);
                out.int(-1);
            }
            MultiHeader::END.encode(out);
        })?;
        let mut reader = Reader::new(&answer.body);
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
                err => return Err(Refusal::of(err, &self.link.shown(path))),
            }
        }
        match answer.err {
            0 => Ok(()),
            err => Err(Refusal::of(err, &self.link.shown(first))),
        }
    }

    pub(super) fn acl(&self, path: &str) -> Result<AclResponse, Refusal> {
        let request = PathRequest {
            path: path.to_owned(),
        };
        let answer = self.ask(OpCode::GetAcl, path, None, &|out| request.encode(out))?;
        Ok(answer.read()?)
    }

    pub(super) fn set_acl(&self, path: &str, acl: &[Acl], version: i32) -> Result<Stat, Refusal> {
        let request = SetAclRequest {
            path: path.to_owned(),
            acl: Some(acl.to_vec()),
            version,
        };
        let answer = self.ask(OpCode::SetAcl, path, None, &|out| request.encode(out))?;
        Ok(answer.read()?)
    }
}

/// Converts a `NoNode` error for `path` into `None`.
fn there<T>(answer: Result<T, Refusal>, path: &str, link: &Link) -> Result<Option<T>, Refusal> {
    match answer {
        Ok(answer) => Ok(Some(answer)),
        Err(refusal) if refusal == Refusal::of(ErrorCode::NoNode.code(), &link.shown(path)) => {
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
