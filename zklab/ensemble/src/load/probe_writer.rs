//! The writer of all clients that measure whether and how fast an ensemble commits.
//!
//! It defines the writes, and the responses that acknowledge them. The continuous writers, the
//! monitors, the canaries and `zklab watch` each add a policy: the server, the pace and the timeout.

use bytes::Bytes;
use zkd_proto::error::ErrorCode;
use zkd_proto::ids::Xid;
use zkd_proto::jute::Record;
use zkd_proto::record::data::Acl;
use zkd_proto::record::opcode::OpCode;
use zkd_proto::record::proto::{CreateRequest, SetDataRequest};
use zklab_net::probe::session::{Response, Session, SessionError};

/// A path without a parent. A write to it changes nothing and needs no permission, but the server
/// responds only after a quorum has committed its error transaction.
pub(super) const ABSENT_PATH: &str = "/zklab-absent/znode";

/// Source of numbered writes, each of which a quorum must commit.
#[derive(Clone, Debug)]
pub enum ProbeWriter {
    /// Sets a znode that does not exist, which changes no data and fires no watch.
    Absent,
    /// Sets the znode at this path to the number of the write.
    Counter(String),
    /// Creates a znode whose path is this prefix and the number, so that a lost write shows.
    Series(String),
    /// Sets the znode at this path to this many bytes.
    Bulk(String, usize),
}

impl ProbeWriter {
    /// Returns the path of the znode that the write `number` changes.
    pub(super) fn path(&self, number: u64) -> String {
        match self {
            Self::Absent => ABSENT_PATH.to_owned(),
            Self::Counter(path) | Self::Bulk(path, _) => path.clone(),
            Self::Series(prefix) => format!("{prefix}{number}"),
        }
    }

    /// Returns the error code that acknowledges a write, as success does.
    pub(super) fn expected_error(&self) -> Option<ErrorCode> {
        matches!(self, Self::Absent).then_some(ErrorCode::NoNode)
    }

    /// Creates the znode of a counter. Returns `None` if an earlier attempt has created it.
    ///
    /// # Errors
    /// Fails on any other server error, a timeout or a lost connection.
    pub async fn create_znode(
        &self,
        session: &mut Session,
        is_ephemeral: bool,
    ) -> Result<Option<Response>, SessionError> {
        let xid = self.send_create(session, 0, is_ephemeral);
        match session.receive(xid).await?.into_success() {
            Err(error) if error.has_code(ErrorCode::NodeExists) => Ok(None),
            created => created.map(Some),
        }
    }

    /// Sends the write `number`, and waits for its acknowledgement.
    ///
    /// # Errors
    /// Fails on an unexpected server error, a timeout or a lost connection.
    pub async fn write(
        &self,
        session: &mut Session,
        number: u64,
    ) -> Result<Response, SessionError> {
        let xid = self.send(session, number);
        let response = session.receive(xid).await?;
        if Some(response.err) == self.expected_error().map(ErrorCode::code) {
            return Ok(response);
        }
        response.into_success()
    }

    /// Queues the write `number`, for a caller that handles the session's events itself.
    pub(super) fn send(&self, session: &mut Session, number: u64) -> Xid {
        if matches!(self, Self::Series(_)) {
            return self.send_create(session, number, false);
        }

        let request = SetDataRequest {
            path: self.path(number),
            data: Some(self.data(number)),
            version: -1,
        };
        session.send(OpCode::SetData, |out| request.encode(out))
    }

    fn send_create(&self, session: &mut Session, number: u64, is_ephemeral: bool) -> Xid {
        let request = CreateRequest {
            path: self.path(number),
            data: Some(self.data(number)),
            acl: Some(Acl::open()),
            flags: i32::from(is_ephemeral),
        };
        session.send(OpCode::Create, |out| request.encode(out))
    }

    fn data(&self, number: u64) -> Bytes {
        match self {
            Self::Bulk(_, size) => vec![b'x'; *size].into(),
            _ => number.to_string().into(),
        }
    }
}
