//! Framed, buffered socket of a relay. Input and output are batched into few system calls.

use std::collections::VecDeque;
use std::io::{self, ErrorKind, Read as _, Write as _};
use std::net::TcpStream;

use bytes::{Buf as _, BufMut as _, BytesMut};
use nix::sys::epoll::{Epoll, EpollEvent, EpollFlags};

pub(super) struct Connection {
    stream: TcpStream,
    input: BytesMut,
    pub(super) out: BytesMut,
    /// Client connections only: whether the connect response has been queued.
    pub(super) has_session: bool,
    /// Client connections only: the xid of each request from the oldest pending write on, and
    /// whether the request is a read.
    pub(super) pending_xids_and_is_read: VecDeque<(i32, bool)>,
}

impl Connection {
    pub(super) fn new(stream: TcpStream, epoll: &Epoll, number: usize) -> io::Result<Self> {
        stream.set_nodelay(true)?;
        stream.set_nonblocking(true)?;
        let flags = EpollFlags::EPOLLIN | EpollFlags::EPOLLOUT | EpollFlags::EPOLLET;
        epoll.add(&stream, EpollEvent::new(flags, number as u64))?;
        Ok(Self {
            stream,
            input: BytesMut::new(),
            out: BytesMut::new(),
            has_session: false,
            pending_xids_and_is_read: VecDeque::new(),
        })
    }

    /// Reads all available bytes into the input buffer.
    pub(super) fn read(&mut self, buffer: &mut [u8]) {
        while let Ok(count) = self.stream.read(buffer) {
            self.input.extend_from_slice(&buffer[..count]);
            if count < buffer.len() {
                return;
            }
        }
    }

    /// Removes the next complete frame from the input buffer and returns it without its length
    /// prefix.
    pub(super) fn next_frame(&mut self) -> Option<BytesMut> {
        let length = u32::from_be_bytes(*self.input.first_chunk()?) as usize;
        (self.input.len() >= 4 + length).then(|| {
            self.input.advance(4);
            self.input.split_to(length)
        })
    }

    /// Queues a frame for another relay.
    pub(super) fn send_to_peer(&mut self, count: u64, bytes: &[u8]) {
        self.out.put_u32(8 + bytes.len() as u32);
        self.out.put_u64(count);
        self.out.put_slice(bytes);
    }

    /// Queues a response for a client: the xid, then zeros for the zxid, the error code and a body
    /// of `bytes` bytes.
    pub(super) fn send_response(&mut self, xid: i32, bytes: usize) {
        self.out.put_u32(16 + bytes as u32);
        self.out.put_i32(xid);
        self.out.put_bytes(0, 12 + bytes);
    }

    pub(super) fn flush(&mut self) {
        while !self.out.is_empty() {
            match self.stream.write(&self.out) {
                Ok(count) => self.out.advance(count),
                Err(error) if error.kind() == ErrorKind::WouldBlock => return,
                Err(_) => self.out.clear(),
            }
        }
    }
}
