//! Encodes the workload's requests and decodes their responses.

use bytes::Bytes;
use zkd_proto::ids::{SessionId, Zxid};
use zkd_proto::jute::{DecodeError, Reader, Record, Writer};
use zkd_proto::record::data::{Acl, Stat};
use zkd_proto::record::opcode::OpCode;
use zkd_proto::record::proto::{
    AddWatchRequest, ChildrenStatResponse, CreateRequest, DataResponse, MultiHeader,
    OptPathRequest, PathResponse, PathVersionRequest, PathWatchRequest, SetDataRequest, SetWatches,
    SetWatches2,
};
use zklab_check::history::{OpKind, OpLine, Outcome, PartLine};

/// Length of written data: small enough for any size limit, but not trivial.
const DATA_LENGTH: usize = 32;

/// One operation of a multi, or one watch of a `setWatches` request.
#[derive(Clone, Debug)]
pub(super) struct RequestPart {
    pub(super) kind: OpKind,
    pub(super) path: String,
    pub(super) expected: i32,
    pub(super) version: i32,
}

/// Request that a workload client sends.
#[derive(Clone, Debug)]
pub(super) struct LoadRequest {
    pub(super) kind: OpKind,
    pub(super) path: String,
    pub(super) watch: bool,
    pub(super) ephemeral: bool,
    pub(super) sequential: bool,
    pub(super) expected: i32,
    pub(super) parts: Vec<RequestPart>,
    /// For `setWatches`, the last zxid that the client has seen.
    pub(super) relative_zxid: Zxid,
}

/// Decoded body of a response.
#[derive(Clone, Debug, Default)]
pub(super) struct ResponseBody {
    /// Zxid of a write, for clients that cannot read the response header.
    pub(super) zxid: Zxid,
    pub(super) stat: Option<Stat>,
    pub(super) created_path: Option<String>,
    pub(super) writer_op_id: u32,
    pub(super) code: i32,
    pub(super) multi_result_versions: Vec<i32>,
    /// Comma-separated names of the listed children.
    pub(super) children: Option<String>,
}

impl LoadRequest {
    pub(super) fn new(kind: OpKind, path: impl Into<String>) -> Self {
        Self {
            kind,
            path: path.into(),
            watch: false,
            ephemeral: false,
            sequential: false,
            expected: -1,
            parts: Vec::new(),
            relative_zxid: Zxid::ZERO,
        }
    }

    /// Returns the paths of the watches of one kind that this request re-registers.
    fn watches(&self, kind: OpKind) -> Vec<String> {
        let parts = self.parts.iter().filter(|part| part.kind == kind);
        parts.map(|part| part.path.clone()).collect()
    }

    /// Returns true if the older `SetWatches` request suffices. It cannot carry persistent watches.
    fn fits_legacy_set_watches(&self) -> bool {
        let is_persistent =
            |part: &RequestPart| matches!(part.kind, OpKind::Persistent | OpKind::Recursive);
        !self.parts.iter().any(is_persistent)
    }

    pub(super) fn opcode(&self) -> OpCode {
        match self.kind {
            OpKind::Get => OpCode::GetData,
            OpKind::Exists => OpCode::Exists,
            OpKind::Set => OpCode::SetData,
            OpKind::Create => OpCode::Create,
            OpKind::Delete => OpCode::Delete,
            OpKind::Check => OpCode::Check,
            OpKind::Multi => OpCode::Multi,
            OpKind::Sync => OpCode::Sync,
            OpKind::Close => OpCode::CloseSession,
            OpKind::Children => OpCode::GetChildren2,
            OpKind::Persistent | OpKind::Recursive => OpCode::AddWatch,
            OpKind::Rewatch if self.fits_legacy_set_watches() => OpCode::SetWatches,
            OpKind::Rewatch => OpCode::SetWatches2,
        }
    }

    /// Encodes the request body. `id` is the value to write.
    pub(super) fn encode(&self, id: u32, out: &mut Writer<'_>) {
        match self.kind {
            OpKind::Get | OpKind::Exists | OpKind::Children => PathWatchRequest {
                path: self.path.clone(),
                watch: self.watch,
            }
            .encode(out),
            OpKind::Sync => OptPathRequest {
                path: Some(self.path.clone()),
            }
            .encode(out),
            OpKind::Close => {}
            OpKind::Persistent | OpKind::Recursive => AddWatchRequest {
                path: self.path.clone(),
                mode: i32::from(self.kind == OpKind::Recursive),
            }
            .encode(out),
            OpKind::Rewatch => self.encode_set_watches(out),
            OpKind::Multi => {
                for part in &self.parts {
                    let mut request = Self::new(part.kind, part.path.clone());
                    request.expected = part.expected;
                    MultiHeader {
                        kind: request.opcode().code(),
                        done: false,
                        err: -1,
                    }
                    .encode(out);
                    request.encode(id, out);
                }
                MultiHeader::END.encode(out);
            }
            OpKind::Set => SetDataRequest {
                path: self.path.clone(),
                data: Some(encode_value(id)),
                version: self.expected,
            }
            .encode(out),
            OpKind::Delete | OpKind::Check => PathVersionRequest {
                path: self.path.clone(),
                version: self.expected,
            }
            .encode(out),
            OpKind::Create => CreateRequest {
                path: self.path.clone(),
                data: Some(encode_value(id)),
                acl: Some(acl_of_write(id)),
                flags: i32::from(self.ephemeral) + 2 * i32::from(self.sequential),
            }
            .encode(out),
        }
    }

    fn encode_set_watches(&self, out: &mut Writer<'_>) {
        let [data, exist, child] =
            [OpKind::Get, OpKind::Exists, OpKind::Children].map(|kind| self.watches(kind));
        let relative_zxid = self.relative_zxid;
        if self.fits_legacy_set_watches() {
            SetWatches {
                relative_zxid,
                data,
                exist,
                child,
            }
            .encode(out);
        } else {
            SetWatches2 {
                relative_zxid,
                data,
                exist,
                child,
                persistent: self.watches(OpKind::Persistent),
                recursive: self.watches(OpKind::Recursive),
            }
            .encode(out);
        }
    }

    /// Decodes the body of a response whose header has no error.
    pub(super) fn decode_response(
        &self,
        from: &mut Reader<'_>,
    ) -> Result<ResponseBody, DecodeError> {
        let mut body = ResponseBody::default();
        match self.kind {
            OpKind::Get => {
                let response = DataResponse::decode(from)?;
                body.writer_op_id = decode_value(response.data.as_deref());
                body.stat = Some(response.stat);
            }
            OpKind::Exists | OpKind::Set => body.stat = Some(Stat::decode(from)?),
            OpKind::Children => {
                let response = ChildrenStatResponse::decode(from)?;
                body.children = Some(response.children.join(","));
                body.stat = Some(response.stat);
            }
            OpKind::Create => body.created_path = PathResponse::decode(from)?.path,
            OpKind::Multi => loop {
                let header = MultiHeader::decode(from)?;
                if header.done {
                    break;
                }

                let mut version = -1;
                match OpCode::from_code(header.kind) {
                    Some(OpCode::SetData) => version = Stat::decode(from)?.version,
                    Some(OpCode::Create) => drop(PathResponse::decode(from)?),
                    Some(OpCode::Error) => {
                        let code = from.int("err")?;
                        // Operations before the failed one report 0, and later ones
                        // `RuntimeInconsistency`.
                        if code != 0 && code != -2 {
                            body.code = code;
                        }
                    }
                    _ => {}
                }
                body.multi_result_versions.push(version);
            },
            _ => {}
        }
        Ok(body)
    }

    /// Names a field that contradicts this request or the rest of its response.
    pub(super) fn find_wrong_field(&self, body: &ResponseBody) -> Option<&'static str> {
        let path_length = self.path.len() + 10 * usize::from(self.sequential);
        if body
            .created_path
            .as_ref()
            .is_some_and(|it| !it.starts_with(&self.path) || it.len() != path_length)
        {
            return Some("path");
        }
        if ![0, self.parts.len()].contains(&body.multi_result_versions.len()) {
            return Some("number of results");
        }
        let stat = body.stat?;
        if stat.data_length as usize != DATA_LENGTH {
            return Some("dataLength");
        }
        let count = body.children.as_ref()?.split_terminator(',').count();
        (stat.num_children as usize != count).then_some("number of children")
    }

    /// Returns the history line for this request, without the response fields.
    pub(super) fn to_history_line(&self, id: u32) -> OpLine<'_> {
        let mut line = OpLine::new(self.kind);
        line.id = id;
        line.path = (!self.path.is_empty()).then_some(self.path.as_str());
        (line.watch, line.ephemeral, line.sequential) =
            (self.watch, self.ephemeral, self.sequential);
        line.expected = self.expected;
        line.rel = self.relative_zxid;
        if matches!(self.kind, OpKind::Set | OpKind::Create | OpKind::Multi) {
            line.value = id;
        }
        line.parts = self
            .parts
            .iter()
            .map(|part| PartLine {
                kind: part.kind,
                path: &part.path,
                expected: part.expected,
                version: part.version,
            })
            .collect();
        line
    }
}

impl ResponseBody {
    /// Copies the response's fields and outcome into a history line.
    pub(super) fn fill_history_line<'a>(&'a self, line: &mut OpLine<'a>, code: i32) {
        let code = if code == 0 { self.code } else { code };
        line.outcome = if code == 0 {
            Outcome::Ok
        } else {
            Outcome::Failed(code)
        };

        if let Some(stat) = &self.stat {
            line.version = stat.version;
            line.czxid = stat.czxid;
            line.mzxid = stat.mzxid;
            line.owner = stat.ephemeral_owner;
        }
        if line.kind == OpKind::Children {
            line.pzxid = self.stat.map_or(Zxid::ZERO, |stat| stat.pzxid);
            line.kids = self.children.as_deref();
        }
        if line.kind == OpKind::Get {
            line.value = self.writer_op_id;
        }
        if line.sequential {
            line.made = self.created_path.as_deref();
        }
        for (part, version) in line.parts.iter_mut().zip(&self.multi_result_versions) {
            part.version = *version;
        }
    }

    /// Returns the znode's version, if the response has a `Stat`.
    pub(super) fn version(&self) -> Option<i32> {
        self.stat.map(|stat| stat.version)
    }
}

/// Returns the ACL for the znode that the operation `id` creates. Every ACL grants everything to
/// everyone, but they differ, so that the servers keep adding to and removing from their ACL table.
fn acl_of_write(id: u32) -> Vec<Acl> {
    let mut acl = Acl::open();
    let mut redundant = acl[0].clone();
    redundant.perms &= id.cast_signed();
    if redundant.perms != 0 && redundant != acl[0] {
        acl.push(redundant);
    }
    acl
}

/// Returns znode data that encodes the id of the writing operation.
pub(super) fn encode_value(id: u32) -> Bytes {
    let mut text = id.to_string().into_bytes();
    text.resize(DATA_LENGTH, b'.');
    Bytes::from(text)
}

/// Returns the id of the operation that wrote this data, or 0 if the workload did not write it.
pub(super) fn decode_value(data: Option<&[u8]>) -> u32 {
    let data = data.unwrap_or_default();
    let digits = data.iter().take_while(|byte| byte.is_ascii_digit()).count();
    std::str::from_utf8(&data[..digits])
        .ok()
        .and_then(|text| text.parse().ok())
        .filter(|id| encode_value(*id) == data)
        .unwrap_or(0)
}

/// Returns the ephemeral owner, czxid and mzxid of a `Stat`.
pub(super) fn owner_and_zxids(stat: &Stat) -> (SessionId, Zxid, Zxid) {
    (stat.ephemeral_owner, stat.czxid, stat.mzxid)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn value_round_trips_through_znode_data() {
        for id in [1, 77, u32::MAX] {
            assert_eq!(decode_value(Some(&encode_value(id))), id);
        }
        assert_eq!(
            (
                decode_value(None),
                decode_value(Some(b"hello")),
                decode_value(Some(b""))
            ),
            (0, 0, 0)
        );
    }

    #[test]
    fn failed_multi_reports_code_of_failing_operation() {
        let request = LoadRequest::new(OpKind::Multi, "");
        let mut bytes = Vec::new();
        let mut out = Writer::new(&mut bytes);
        for code in [0, -103, -2] {
            MultiHeader {
                kind: -1,
                done: false,
                err: code,
            }
            .encode(&mut out);
            out.int(code);
        }
        MultiHeader::END.encode(&mut out);
        let body = request.decode_response(&mut Reader::new(&bytes)).unwrap();
        assert_eq!(body.code, -103);
    }
}
