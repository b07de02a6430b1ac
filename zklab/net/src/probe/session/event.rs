//! What a session receives. All times are on the monotonic clock.

use bytes::Bytes;
use zkd_proto::error::ErrorCode;
use zkd_proto::ids::{Xid, Zxid};
use zkd_proto::jute::{DecodeError, Reader, Record};
use zkd_proto::record::proto::WatcherEvent;

use super::error::SessionError;

/// One message from the server.
#[derive(Debug)]
pub enum SessionEvent {
    /// The response to a request or a ping.
    Response(Response),
    /// A watch has fired.
    Watch(WatchEvent),
}

/// Response to a request. The server executed the request between `sent_us` and `at_us`.
#[derive(Debug)]
pub struct Response {
    /// The xid of the request.
    pub xid: Xid,
    /// A time before the first byte of the request was written.
    pub sent_us: u64,
    /// When the last byte of the response was read.
    pub at_us: u64,
    /// The server's last zxid for a read, or the zxid of the transaction for a write.
    pub zxid: Zxid,
    /// An [`ErrorCode`] value, or 0 for success.
    pub err: i32,
    /// The serialized response record, if the request succeeded.
    pub body: Bytes,
}

/// Notification that a watch has fired.
#[derive(Debug)]
pub struct WatchEvent {
    /// When the last byte of the notification was read.
    pub at_us: u64,
    /// The zxid of the triggering transaction, or -1 if the server does not send it.
    pub zxid: Zxid,
    /// The type and the path of the change.
    pub event: WatcherEvent,
}

impl Response {
    /// Returns the response if the request succeeded.
    ///
    /// # Errors
    /// Fails if the response has an error code.
    pub fn into_success(self) -> Result<Self, SessionError> {
        match self.err {
            0 => Ok(self),
            code if code == ErrorCode::SessionExpired.code() => Err(SessionError::Expired),
            code => Err(SessionError::Refused(code)),
        }
    }

    /// Decodes the body into a record that does not retain the connection's buffer.
    ///
    /// # Errors
    /// Fails if the body is not a valid `R`.
    pub fn decode<R: Record>(&self) -> Result<R, DecodeError> {
        R::decode(&mut Reader::new(&self.body))
    }
}
