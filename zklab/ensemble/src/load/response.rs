//! Decodes the responses to the workload's requests, and adds them to the history's lines.

use zkd_proto::error::ErrorCode;
use zkd_proto::ids::Zxid;
use zkd_proto::jute::{DecodeError, Reader, Record};
use zkd_proto::record::data::Stat;
use zkd_proto::record::opcode::OpCode;
use zkd_proto::record::proto::{AclResponse, DataResponse, MultiHeader, PathResponse};
use zklab_check::history::{AclSummary, LineDetails, OpKind, OpLine, Outcome, ZnodeDetails};

use super::acl;
use super::request::{DATA_LENGTH, LoadRequest, decode_value};

/// Decoded body of a response, or the result of one part of a multi.
#[derive(Clone, Debug, Default)]
pub(super) struct ResponseBody {
    /// Zxid of a write, for clients that cannot read the response header.
    pub(super) zxid: Zxid,
    pub(super) stat: Option<Stat>,
    pub(super) created_path: Option<String>,
    pub(super) writer_op_id: u32,
    pub(super) data_length: Option<usize>,
    pub(super) acl: Option<AclSummary>,
    /// The error of a failed multi.
    pub(super) code: i32,
    pub(super) failed_part: Option<usize>,
    pub(super) parts: Vec<Self>,
    /// Comma-separated names of the listed children.
    pub(super) children: Option<String>,
}

impl LoadRequest {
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
                body.data_length = Some(response.data.map_or(0, |data| data.len()));
                body.stat = Some(response.stat);
            }
            OpKind::GetAcl => {
                let response = AclResponse::decode(from)?;
                body.acl = Some(acl::summarize(&response.acl));
                body.stat = Some(response.stat);
            }
            OpKind::Exists | OpKind::Set | OpKind::SetAcl => body.stat = Some(Stat::decode(from)?),
            OpKind::Children => {
                let names = (0..from.int("children")?).map(|_| from.string("child"));
                body.children = Some(names.collect::<Result<Vec<_>, _>>()?.join(","));
            }
            OpKind::Create => body.created_path = PathResponse::decode(from)?.path,
            OpKind::Multi => return decode_multi(from),
            _ => {}
        }

        if self.returns_stat {
            body.stat = Some(Stat::decode(from)?);
        }
        Ok(body)
    }

    /// Names a field that contradicts this request or the rest of its response.
    pub(super) fn find_wrong_field(&self, body: &ResponseBody) -> Option<&'static str> {
        let path_length = self.path.len() + 10 * usize::from(self.sequential);
        let is_wrong_path =
            |path: &String| !path.starts_with(&self.path) || path.len() != path_length;
        if body.created_path.as_ref().is_some_and(is_wrong_path) {
            return Some("path");
        }

        if ![0, self.parts.len()].contains(&body.parts.len()) {
            return Some("number of results");
        }
        let mut parts = self.parts.iter().zip(&body.parts);
        if let Some(field) = parts.find_map(|(part, result)| part.find_wrong_field(result)) {
            return Some(field);
        }

        let stat = body.stat?;
        let data_length = if self.is_on_tree {
            body.data_length
        } else {
            Some(DATA_LENGTH)
        };
        if data_length.is_some_and(|length| stat.data_length as usize != length) {
            return Some("dataLength");
        }
        if stat.czxid == stat.mzxid && stat.ctime != stat.mtime && self.kind.is_write() {
            return Some("mtime");
        }
        let count = body.children.as_ref()?.split_terminator(',').count();
        (stat.num_children as usize != count).then_some("number of children")
    }
}

fn decode_multi(from: &mut Reader<'_>) -> Result<ResponseBody, DecodeError> {
    let mut body = ResponseBody::default();
    loop {
        let header = MultiHeader::decode(from)?;
        if header.done {
            return Ok(body);
        }

        let mut result = ResponseBody::default();
        match OpCode::from_code(header.kind) {
            Some(OpCode::SetData) => result.stat = Some(Stat::decode(from)?),
            Some(OpCode::Create) => result.created_path = PathResponse::decode(from)?.path,
            Some(OpCode::Error) => {
                // Operations before the failed one report 0, and later ones `RuntimeInconsistency`.
                let code = from.int("err")?;
                if code != 0 && code != ErrorCode::RuntimeInconsistency.code() {
                    body.code = code;
                    body.failed_part = Some(body.parts.len());
                }
            }
            _ => {}
        }
        body.parts.push(result);
    }
}

impl ResponseBody {
    /// Returns the error of the response, given the one in its header.
    pub(super) fn error_code(&self, of_header: i32) -> i32 {
        if of_header == 0 { self.code } else { of_header }
    }

    /// Copies the response's fields and outcome into a history line.
    pub(super) fn fill_history_line<'a>(&'a self, line: &mut OpLine<'a>, code: i32) {
        line.outcome = match self.error_code(code) {
            0 => Outcome::Ok,
            code => Outcome::Failed(code),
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
        for (part, result) in line.parts.iter_mut().zip(&self.parts) {
            part.version = result.version().unwrap_or(-1);
        }
    }

    /// Adds the fields that can only be checked if the line has the zxid of the response.
    pub(super) fn fill_history_details(&self, line: &mut OpLine<'_>, details: &mut LineDetails) {
        let fill = |result: &Self, znode: &mut ZnodeDetails| {
            znode.stat = result.stat.map(Into::into);
            znode.acl = result.acl.or(znode.acl);
            znode.made = result.created_path.clone().filter(|_| znode.sequential);
        };

        line.pzxid = self.stat.map_or(Zxid::ZERO, |stat| stat.pzxid);
        fill(self, &mut details.znode);

        details.failed_part = self.failed_part;
        if self.failed_part.is_none() && !self.parts.is_empty() {
            details
                .parts
                .resize_with(self.parts.len(), ZnodeDetails::default);
        }
        for (result, part) in self.parts.iter().zip(&mut details.parts) {
            fill(result, part);
        }
    }

    /// Returns the znode's version, if the response has a `Stat`.
    pub(super) fn version(&self) -> Option<i32> {
        self.stat.map(|stat| stat.version)
    }
}

#[cfg(test)]
mod tests {
    use zkd_proto::jute::Writer;

    use super::*;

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
        assert_eq!((body.code, body.failed_part), (-103, Some(1)));
    }
}
