//! A minimal blocking client that gives tests direct access to the socket.

use std::io::{self, Read, Write};
use std::net::TcpStream;

use bytes::Bytes;
use zkd::client::{self, SessionState};
use zkd::ids::{SessionId, Xid};
use zkd::jute::{Reader, Record, Writer};
use zkd::record::data::{Acl, Id, Stat};
use zkd::record::opcode::OpCode;
use zkd::record::proto::{ConnectResponse, CreateRequest, PathWatchRequest, SetDataRequest};

use crate::harness::WAIT_TIMEOUT;

/// A connection with a session.
pub(crate) struct Client {
    pub(crate) stream: TcpStream,
    pub(crate) session: SessionId,
    pub(crate) password: Bytes,
    pub(crate) timeout_ms: i32,
    next_xid: i32,
}

/// A decoded response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Response {
    pub(crate) xid: i32,
    pub(crate) zxid: i64,
    pub(crate) err: i32,
    pub(crate) body: Bytes,
}

/// Connects to `address` and sets a read timeout.
pub(crate) fn dial(address: &str) -> io::Result<TcpStream> {
    let stream = TcpStream::connect(address)?;
    stream.set_read_timeout(Some(WAIT_TIMEOUT))?;
    stream.set_nodelay(true)?;
    Ok(stream)
}

/// Reads until the other side closes. A reset counts as closed.
pub(crate) fn read_to_close(stream: &mut TcpStream) -> Vec<u8> {
    let mut bytes = Vec::new();
    match stream.read_to_end(&mut bytes) {
        Ok(_) => bytes,
        Err(error) if error.kind() == io::ErrorKind::ConnectionReset => bytes,
        Err(error) => panic!("the server did not close the connection: {error}"),
    }
}

pub(crate) fn frame(body: &[u8]) -> Vec<u8> {
    client::frame(|out| out.raw(body))
}

/// Returns a connect request for a new session.
pub(crate) fn connect_request(timeout_ms: i32) -> Vec<u8> {
    SessionState::default().connect_frame(timeout_ms)
}

fn read_frame(stream: &mut TcpStream) -> io::Result<Bytes> {
    let mut length = [0; 4];
    stream.read_exact(&mut length)?;
    let length = usize::try_from(i32::from_be_bytes(length)).expect("negative frame length");
    let mut body = vec![0; length];
    stream.read_exact(&mut body)?;
    Ok(body.into())
}

impl Client {
    pub(crate) fn connect(address: &str) -> io::Result<Self> {
        Self::connect_with(address, 30_000)
    }

    pub(crate) fn connect_with(address: &str, timeout_ms: i32) -> io::Result<Self> {
        Self::handshake(address, &connect_request(timeout_ms))
    }

    /// Resumes the session of `other` on a new connection.
    pub(crate) fn reattach(address: &str, other: &Self) -> io::Result<Self> {
        let session = SessionState {
            id: other.session,
            passwd: other.password.clone(),
            ..SessionState::default()
        };
        Self::handshake(address, &session.connect_frame(other.timeout_ms))
    }

    fn handshake(address: &str, request: &[u8]) -> io::Result<Self> {
        let mut stream = dial(address)?;
        stream.write_all(request)?;
        let body = read_frame(&mut stream)?;
        let response = ConnectResponse::decode(&mut Reader::new(&body)).unwrap();
        Ok(Self {
            stream,
            session: response.session_id,
            password: response.passwd.unwrap_or_default(),
            timeout_ms: response.timeout_ms,
            next_xid: 1,
        })
    }

    /// Sends a request without waiting for the response, and returns its xid.
    pub(crate) fn send(&mut self, op: OpCode, body: &[u8]) -> io::Result<i32> {
        let xid = self.next_xid;
        self.next_xid += 1;
        let request = client::request(Xid(xid), op, |out| out.raw(body));
        self.stream.write_all(&request)?;
        Ok(xid)
    }

    /// Reads the next response. Skips the ping responses that a request gets while it waits.
    pub(crate) fn receive(&mut self) -> io::Result<Response> {
        loop {
            let response = self.receive_any()?;
            if response.xid != zkd::record::proto::xid::PING.0 {
                return Ok(response);
            }
        }
    }

    /// Reads the next response, which may be a ping response.
    pub(crate) fn receive_any(&mut self) -> io::Result<Response> {
        let body = read_frame(&mut self.stream)?;
        let mut reader = Reader::new(&body);
        Ok(Response {
            xid: reader.int("xid").unwrap(),
            zxid: reader.long("zxid").unwrap(),
            err: reader.int("err").unwrap(),
            body: body.slice(16..),
        })
    }

    pub(crate) fn call(&mut self, op: OpCode, body: &[u8]) -> io::Result<Response> {
        let xid = self.send(op, body)?;
        let response = self.receive()?;
        assert_eq!(response.xid, xid, "responses must arrive in request order");
        Ok(response)
    }

    pub(crate) fn create(&mut self, path: &str, data: &[u8]) -> Response {
        self.call(OpCode::Create, &create_body(path, data, 0))
            .unwrap()
    }

    pub(crate) fn set(&mut self, path: &str, data: &[u8]) -> Response {
        let body = SetDataRequest {
            path: path.to_owned(),
            data: Some(Bytes::copy_from_slice(data)),
            version: -1,
        };
        self.call(OpCode::SetData, &body.to_vec()).unwrap()
    }

    /// Returns the data and stat of a znode, or `None` if the read fails.
    pub(crate) fn get(&mut self, path: &str) -> Option<(Vec<u8>, Stat)> {
        let body = PathWatchRequest {
            path: path.to_owned(),
            watch: false,
        };
        let response = self.call(OpCode::GetData, &body.to_vec()).unwrap();
        if response.err != 0 {
            return None;
        }
        let mut reader = Reader::new(&response.body);
        let data = reader.buffer("data").unwrap().unwrap_or_default();
        Some((data.to_vec(), Stat::decode(&mut reader).unwrap()))
    }

    pub(crate) fn children(&mut self, path: &str) -> Vec<String> {
        let body = PathWatchRequest {
            path: path.to_owned(),
            watch: false,
        };
        let response = self.call(OpCode::GetChildren, &body.to_vec()).unwrap();
        assert_eq!(response.err, 0);
        let mut reader = Reader::new(&response.body);
        let count = reader.int("count").unwrap();
        (0..count)
            .map(|_| reader.string("child").unwrap())
            .collect()
    }

    pub(crate) fn sync(&mut self, path: &str) {
        let mut body = Vec::new();
        Writer::new(&mut body).string(path);
        assert_eq!(self.call(OpCode::Sync, &body).unwrap().err, 0);
    }
}

pub(crate) fn create_body(path: &str, data: &[u8], flags: i32) -> Vec<u8> {
    let world = Acl {
        perms: 31,
        id: Id {
            scheme: Some("world".to_owned()),
            id: Some("anyone".to_owned()),
        },
    };
    CreateRequest {
        path: path.to_owned(),
        data: Some(Bytes::copy_from_slice(data)),
        acl: Some(vec![world]),
        flags,
    }
    .to_vec()
}
