//! Reads many znodes at a time, to compare whole data trees.
//!
//! The functions return boxed futures. That keeps their loops in this crate, which release builds
//! optimize.

use std::pin::Pin;

use zkd_proto::ids::Zxid;
use zkd_proto::jute::{DecodeError, Reader, Record, Writer};
use zkd_proto::record::opcode::OpCode;
use zkd_proto::record::proto::{AclResponse, ChildrenStatResponse, DataResponse, MultiHeader};

use super::requests::encode_read;
use super::{Response, Session, SessionError};

/// Number of znodes in one multiRead. With responses of the maximum size, its frame has 1 GiB.
const MULTI_READ_LEN: usize = 16;

/// The kind of request that reads the data of znodes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ReadMethod {
    /// One getData for each znode, which every server supports.
    #[default]
    GetData,
    /// One multiRead for several znodes. It takes a fraction of a JVM's CPU time.
    MultiRead,
}

/// Result of reading one path.
#[derive(Debug, PartialEq, Eq)]
pub struct PathRead<R> {
    /// The server's last zxid at the time of the read.
    pub zxid: Zxid,
    /// The response, or its error code.
    pub result: Result<R, i32>,
}

/// A read in progress, with one result for each path.
type Reading<'a, R> =
    Pin<Box<dyn Future<Output = Result<Vec<PathRead<R>>, SessionError>> + Send + 'a>>;

impl Session {
    /// Reads the data and `Stat` of each path.
    pub fn get_all<'a>(
        &'a mut self,
        paths: &'a [String],
        method: ReadMethod,
    ) -> Reading<'a, DataResponse> {
        match method {
            ReadMethod::GetData => Box::pin(self.read_and_decode(OpCode::GetData, paths)),
            ReadMethod::MultiRead => Box::pin(self.multi_read(paths)),
        }
    }

    /// Reads the ACL of each path.
    pub fn get_acls<'a>(&'a mut self, paths: &'a [String]) -> Reading<'a, AclResponse> {
        Box::pin(self.read_and_decode(OpCode::GetAcl, paths))
    }

    /// Lists the children of each path.
    pub fn list_all<'a>(&'a mut self, paths: &'a [String]) -> Reading<'a, ChildrenStatResponse> {
        Box::pin(self.read_and_decode(OpCode::GetChildren2, paths))
    }

    async fn read_and_decode<R: Record>(
        &mut self,
        op: OpCode,
        paths: &[String],
    ) -> Result<Vec<PathRead<R>>, SessionError> {
        let mut reads = Vec::with_capacity(paths.len());
        for response in self.read_all(op, paths).await? {
            let result = match response.err {
                0 => Ok(response.decode()?),
                code => Err(code),
            };
            reads.push(PathRead {
                zxid: response.zxid,
                result,
            });
        }
        Ok(reads)
    }

    async fn multi_read(
        &mut self,
        paths: &[String],
    ) -> Result<Vec<PathRead<DataResponse>>, SessionError> {
        if let Some(transport) = &mut self.transport {
            transport.decoder.allow_responses_per_frame(MULTI_READ_LEN);
        }

        let mut requests = Vec::new();
        for part in paths.chunks(MULTI_READ_LEN) {
            let xid = self.send(OpCode::MultiRead, |out| encode_multi_read(part, out));
            requests.push((xid, part.len()));
        }

        let mut reads = Vec::with_capacity(paths.len());
        for (xid, count) in requests {
            let response = self.receive(xid).await?.into_success()?;
            reads.extend(decode_multi_read(&response, count)?);
        }
        Ok(reads)
    }
}

fn encode_multi_read(paths: &[String], out: &mut Writer<'_>) {
    let header = MultiHeader {
        kind: OpCode::GetData.code(),
        done: false,
        err: -1,
    };
    for path in paths {
        header.encode(out);
        encode_read(OpCode::GetData, path, out);
    }
    MultiHeader::END.encode(out);
}

fn decode_multi_read(
    response: &Response,
    count: usize,
) -> Result<Vec<PathRead<DataResponse>>, DecodeError> {
    let mut from = Reader::new(&response.body);
    let mut reads = Vec::with_capacity(count);
    for _ in 0..count {
        let result = if MultiHeader::decode(&mut from)?.kind == OpCode::GetData.code() {
            Ok(DataResponse::decode(&mut from)?)
        } else {
            Err(from.int("err")?)
        };
        reads.push(PathRead {
            zxid: response.zxid,
            result,
        });
    }
    Ok(reads)
}
