//! Minimal ZooKeeper client for the lab's measurements, with one request or batch in flight at a time.
//!
//! To keep measurements exact, it never reconnects, retries or pings on its own. It uses zkd's
//! record types. Other access to the ensemble goes through an independent client (`command::cli`).

use std::net::SocketAddr;
use std::time::Duration;
use std::{fmt, io};

use bytes::Bytes;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::time::timeout;
use zkd_proto::client::{SessionState, request};
use zkd_proto::error::ErrorCode;
use zkd_proto::ids::{Xid, Zxid};
use zkd_proto::jute::{DecodeError, Reader, Record, Writer};
use zkd_proto::record::data::{Acl, Id, Stat};
use zkd_proto::record::opcode::OpCode;
use zkd_proto::record::proto::{
    ChildrenStatResponse, ConnectResponse, CreateRequest, DataResponse, OptPathRequest,
    PathWatchRequest, ReconfigRequest, ReplyHeader, SetDataRequest,
};

use super::login::RequestChannel;

/// Maximum size of a response frame, in bytes. Larger frames are rejected as invalid.
const FRAME_MAX: usize = 64 << 20;

/// Reason why a request failed.
#[derive(Debug)]
pub enum SessionError {
    /// The connection was lost. The request may or may not have taken effect.
    Broken(io::Error),
    /// The server did not respond in time. The request may or may not have taken effect.
    Silent,
    /// The session has expired.
    Expired,
    /// The server returned this error code.
    Refused(i32),
    /// The response could not be decoded.
    Garbled(DecodeError),
}

impl fmt::Display for SessionError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Broken(error) => write!(f, "connection lost: {error}"),
            Self::Silent => f.write_str("timed out waiting for the server"),
            Self::Expired => f.write_str("the session has expired"),
            Self::Refused(code) => match ErrorCode::from_code(*code) {
                Some(code) => write!(f, "the server returned {code}"),
                None => write!(f, "the server returned error {code}"),
            },
            Self::Garbled(error) => write!(f, "invalid response: {error}"),
        }
    }
}

impl From<io::Error> for SessionError {
    fn from(error: io::Error) -> Self {
        Self::Broken(error)
    }
}

impl From<DecodeError> for SessionError {
    fn from(error: DecodeError) -> Self {
        Self::Garbled(error)
    }
}

/// Client session bound to a single connection.
#[derive(Debug)]
pub struct Session {
    stream: TcpStream,
    state: SessionState,
    next_xid: i32,
    request_timeout: Duration,
}

/// Connects and performs the session handshake. Returns the connection and the server's response.
///
/// # Errors
/// Returns [`SessionError::Expired`] if the session does not exist, and [`SessionError::Silent`] if
/// the handshake takes longer than `time_limit`.
pub async fn handshake(
    address: SocketAddr,
    state: &mut SessionState,
    session_timeout: Duration,
    time_limit: Duration,
) -> Result<(TcpStream, ConnectResponse), SessionError> {
    let connect = TcpStream::connect(address);
    connect_and_handshake(connect, state, session_timeout, time_limit).await
}

async fn connect_and_handshake(
    connect: impl Future<Output = io::Result<TcpStream>>,
    state: &mut SessionState,
    session_timeout: Duration,
    time_limit: Duration,
) -> Result<(TcpStream, ConnectResponse), SessionError> {
    let timeout_ms = i32::try_from(session_timeout.as_millis()).unwrap_or(i32::MAX);
    let exchange = async {
        let mut stream = connect.await?;
        stream.set_nodelay(true)?;
        stream.write_all(&state.connect_frame(timeout_ms)).await?;
        let frame = read_frame(&mut stream).await?;
        let response = ConnectResponse::decode(&mut Reader::new(&frame))?;
        if !state.apply_connect_response(&response) {
            return Err(SessionError::Expired);
        }
        Ok((stream, response))
    };
    timeout(time_limit, exchange)
        .await
        .unwrap_or(Err(SessionError::Silent))
}

impl Session {
    /// Connects and creates a session, or resumes the one in `resume`. `request_timeout` limits the
    /// handshake and every later request.
    ///
    /// # Errors
    /// Returns [`SessionError::Expired`] if the session to resume has expired.
    pub async fn open(
        address: SocketAddr,
        session_timeout: Duration,
        resume: Option<&SessionState>,
        request_timeout: Duration,
    ) -> Result<Self, SessionError> {
        let connect = TcpStream::connect(address);
        Self::open_with(connect, session_timeout, resume, request_timeout).await
    }

    /// Like [`Self::open`], on the connection that `connect` establishes.
    pub async fn open_with(
        connect: impl Future<Output = io::Result<TcpStream>>,
        session_timeout: Duration,
        resume: Option<&SessionState>,
        request_timeout: Duration,
    ) -> Result<Self, SessionError> {
        let mut state = resume.cloned().unwrap_or_default();
        let (stream, _) =
            connect_and_handshake(connect, &mut state, session_timeout, request_timeout).await?;
        Ok(Self {
            stream,
            state,
            next_xid: 1,
            request_timeout,
        })
    }

    /// Returns the state needed to resume this session on another connection.
    #[must_use]
    pub fn session_state(&self) -> SessionState {
        self.state.clone()
    }

    /// Creates an ephemeral znode with the ACL `world:anyone`. Returns the zxid of the create.
    ///
    /// # Errors
    /// Fails on a server error, a timeout or a lost connection.
    pub async fn create_ephemeral(
        &mut self,
        path: &str,
        data: &[u8],
    ) -> Result<Zxid, SessionError> {
        let request = CreateRequest {
            path: path.to_owned(),
            data: Some(Bytes::copy_from_slice(data)),
            acl: Some(vec![Acl {
                perms: 31,
                id: Id {
                    scheme: Some("world".to_owned()),
                    id: Some("anyone".to_owned()),
                },
            }]),
            flags: 1,
        };
        let (zxid, _) = self.call(OpCode::Create, |out| request.encode(out)).await?;
        Ok(zxid)
    }

    /// Sets the data of a znode. Returns the zxid of the change and the new `Stat`.
    ///
    /// # Errors
    /// Fails on a server error, a timeout or a lost connection.
    pub async fn set(&mut self, path: &str, data: &[u8]) -> Result<(Zxid, Stat), SessionError> {
        let request = SetDataRequest {
            path: path.to_owned(),
            data: Some(Bytes::copy_from_slice(data)),
            version: -1,
        };
        let (zxid, body) = self
            .call(OpCode::SetData, |out| request.encode(out))
            .await?;
        Ok((zxid, Stat::decode(&mut Reader::new(&body))?))
    }

    /// Reads the data and `Stat` of a znode from the connected server.
    ///
    /// # Errors
    /// Fails on a server error, a timeout or a lost connection.
    pub async fn get(&mut self, path: &str) -> Result<DataResponse, SessionError> {
        let request = PathWatchRequest {
            path: path.to_owned(),
            watch: false,
        };
        let (_, body) = self
            .call(OpCode::GetData, |out| request.encode(out))
            .await?;
        Ok(DataResponse::decode(&mut Reader::new(&body))?)
    }

    /// Returns the zxid of the state that was read, and the names of a znode's children.
    ///
    /// # Errors
    /// Fails on a server error, a timeout or a lost connection.
    pub async fn children(&mut self, path: &str) -> Result<(Zxid, Vec<String>), SessionError> {
        let request = PathWatchRequest {
            path: path.to_owned(),
            watch: false,
        };
        let (zxid, body) = self
            .call(OpCode::GetChildren2, |out| request.encode(out))
            .await?;
        let response = ChildrenStatResponse::decode(&mut Reader::new(&body))?;
        Ok((zxid, response.children))
    }

    /// Sends a `sync` request, which completes when the server has caught up with the leader.
    ///
    /// # Errors
    /// Fails on a server error, a timeout or a lost connection.
    pub async fn sync(&mut self, path: &str) -> Result<(), SessionError> {
        let request = OptPathRequest {
            path: Some(path.to_owned()),
        };
        self.call(OpCode::Sync, |out| request.encode(out)).await?;
        Ok(())
    }

    /// Authenticates with these `digest` credentials and sends a `reconfig` request.
    ///
    /// # Errors
    /// Fails on a server error, a timeout or a lost connection.
    pub async fn reconfig(
        &mut self,
        credentials: &'static str,
        change: &ReconfigRequest,
    ) -> Result<(), SessionError> {
        self.call(OpCode::Auth, |out| {
            out.int(0);
            out.string("digest");
            out.string(credentials);
        })
        .await?;
        self.call(OpCode::Reconfig, |out| change.encode(out))
            .await
            .map(drop)
    }

    /// Closes the session, which deletes its ephemeral znodes.
    ///
    /// # Errors
    /// Fails on a server error, a timeout or a lost connection.
    pub async fn close(mut self) -> Result<(), SessionError> {
        self.call(OpCode::CloseSession, |_| ()).await.map(drop)
    }

    /// Sends any request. Returns the zxid and the body of its response.
    ///
    /// # Errors
    /// Fails on a server error, a timeout or a lost connection.
    pub async fn call(
        &mut self,
        op: OpCode,
        body: impl FnOnce(&mut Writer<'_>),
    ) -> Result<(Zxid, Vec<u8>), SessionError> {
        let xid = match op {
            OpCode::Ping => zkd_proto::record::proto::xid::PING,
            _ => Xid(self.next_xid),
        };
        self.next_xid += 1;
        self.exchange(xid, &request(xid, op, body)).await
    }

    /// Sends a request without waiting for its response. Returns the xid for [`Self::receive`].
    ///
    /// # Errors
    /// Fails on a timeout or a lost connection.
    pub async fn send(
        &mut self,
        op: OpCode,
        body: impl FnOnce(&mut Writer<'_>),
    ) -> Result<Xid, SessionError> {
        let xid = Xid(self.next_xid);
        self.next_xid += 1;

        let frame = request(xid, op, body);
        let written = timeout(self.request_timeout, self.stream.write_all(&frame)).await;
        written.map_err(|_| SessionError::Silent)??;
        Ok(xid)
    }

    /// Returns the zxid and the body of a response, and discards the messages before it.
    ///
    /// # Errors
    /// Fails on a server error, a timeout or a lost connection.
    pub async fn receive(&mut self, xid: Xid) -> Result<(Zxid, Vec<u8>), SessionError> {
        self.exchange(xid, &[]).await
    }

    /// Sends one read request for each path, without waiting in between. Returns the header and the
    /// body of each response. The request timeout applies to each response.
    ///
    /// # Errors
    /// Fails on a timeout or a lost connection.
    pub async fn read_all(
        &mut self,
        op: OpCode,
        paths: &[String],
    ) -> Result<Vec<(ReplyHeader, Vec<u8>)>, SessionError> {
        let mut requests = Vec::new();
        for path in paths {
            let body = |out: &mut Writer<'_>| {
                out.string(path);
                // Only `getACL` cannot set a watch.
                if op != OpCode::GetAcl {
                    out.bool(false);
                }
            };
            requests.extend_from_slice(&request(Xid(self.next_xid), op, body));
            self.next_xid += 1;
        }

        // A server stops reading while its responses are not read, so both must run together.
        let (reader, mut writer) = self.stream.split();
        let send = async { Ok(writer.write_all(&requests).await?) };
        let receive = async {
            let mut reader = BufReader::new(reader);
            let mut responses = Vec::with_capacity(paths.len());
            while responses.len() < paths.len() {
                let frame = timeout(self.request_timeout, read_frame(&mut reader)).await;
                let frame = frame.unwrap_or(Err(SessionError::Silent))?;
                let mut from = Reader::new(&frame);
                responses.push((ReplyHeader::decode(&mut from)?, from.rest().to_vec()));
            }
            Ok(responses)
        };
        tokio::try_join!(send, receive).map(|((), responses)| responses)
    }

    async fn exchange(&mut self, xid: Xid, frame: &[u8]) -> Result<(Zxid, Vec<u8>), SessionError> {
        let exchange = async {
            self.stream.write_all(frame).await?;
            loop {
                let frame = read_frame(&mut self.stream).await?;
                let mut reader = Reader::new(&frame);
                let header = ReplyHeader::decode(&mut reader)?;
                if header.xid != xid {
                    continue;
                }

                if header.zxid > Zxid::ZERO {
                    self.state.last_zxid = header.zxid;
                }
                return match header.err {
                    0 => Ok((header.zxid, reader.rest().to_vec())),
                    code if code == ErrorCode::SessionExpired.code() => Err(SessionError::Expired),
                    code => Err(SessionError::Refused(code)),
                };
            }
        };

        timeout(self.request_timeout, exchange)
            .await
            .unwrap_or(Err(SessionError::Silent))
    }
}

impl RequestChannel for Session {
    async fn request(
        &mut self,
        xid: Xid,
        op: OpCode,
        body: Vec<u8>,
    ) -> Result<Vec<u8>, SessionError> {
        let frame = request(xid, op, |out| out.raw(&body));
        Ok(self.exchange(xid, &frame).await?.1)
    }
}

/// Reads one length-prefixed frame and returns its body. Not cancel safe: a partly read frame is
/// lost.
pub async fn read_frame(stream: &mut (impl AsyncRead + Unpin)) -> Result<Vec<u8>, SessionError> {
    let length = stream.read_i32().await?;
    let length = usize::try_from(length)
        .ok()
        .filter(|length| *length <= FRAME_MAX)
        .ok_or(DecodeError::Length {
            what: "frame",
            length,
        })?;
    let mut bytes = vec![0; length];
    stream.read_exact(&mut bytes).await?;
    Ok(bytes)
}
