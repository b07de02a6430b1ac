//! One connection, as a queue of outgoing bytes and a queue of timestamped incoming frames.
//!
//! The connection keeps reading while a write is blocked, because a server stops reading from a
//! client that does not read its responses.

use std::collections::VecDeque;
use std::fmt::Debug;
use std::io::{self, ErrorKind};
use std::mem::MaybeUninit;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{Buf, Bytes, BytesMut};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use zkd_proto::client::FrameDecoder;
use zklab_base::clock::now_us;

use super::error::SessionError;

/// Size of the buffer of one read, in bytes.
const READ_BYTES: usize = 16 << 10;

/// Byte stream to a server. It must not buffer writes, and its input must end once a write fails.
pub trait ServerStream: AsyncRead + AsyncWrite + Debug + Send + Sync + Unpin + 'static {
    /// Disables Nagle's algorithm, which would add to the measured times.
    ///
    /// # Errors
    /// Fails if the socket rejects the option.
    fn disable_delay(&self) -> io::Result<()>;
}

impl ServerStream for TcpStream {
    fn disable_delay(&self) -> io::Result<()> {
        self.set_nodelay(true)
    }
}

/// Open connection. Dropping it closes the stream and discards both queues.
#[derive(Debug)]
pub(super) struct Transport {
    stream: Box<dyn ServerStream>,
    output: BytesMut,
    pub(super) decoder: FrameDecoder,
    /// The received frames, each with the time at which its last byte was read.
    frames: VecDeque<(u64, Bytes)>,
    /// Why the input has ended. It is reported after the last frame.
    failure: Option<SessionError>,
}

impl Transport {
    pub(super) fn new(stream: Box<dyn ServerStream>) -> Self {
        Self {
            stream,
            output: BytesMut::new(),
            decoder: FrameDecoder::default(),
            frames: VecDeque::new(),
            failure: None,
        }
    }

    pub(super) fn queue(&mut self, bytes: &[u8]) {
        self.output.extend_from_slice(bytes);
    }

    /// Writes until all bytes are written or the connection has failed.
    pub(super) fn poll_flush(&mut self, context: &mut Context<'_>) -> Poll<()> {
        if self.poll_write(context).is_pending() {
            while self.failure.is_none() {
                ready!(self.poll_read(context));
            }
        }
        Poll::Ready(())
    }

    /// Returns the next frame with its time, and writes meanwhile.
    pub(super) fn poll_frame(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Result<(u64, Bytes), SessionError>> {
        let _ = self.poll_write(context);
        loop {
            if let Some(frame) = self.frames.pop_front() {
                return Poll::Ready(Ok(frame));
            }
            if let Some(failure) = self.failure.take() {
                return Poll::Ready(Err(failure));
            }
            ready!(self.poll_read(context));
        }
    }

    fn poll_write(&mut self, context: &mut Context<'_>) -> Poll<()> {
        while !self.output.is_empty() {
            match ready!(Pin::new(&mut *self.stream).poll_write(context, &self.output)) {
                Ok(count @ 1..) => self.output.advance(count),
                // The input may still hold responses, and ends with the more specific error.
                Ok(0) | Err(_) => self.output.clear(),
            }
        }
        Poll::Ready(())
    }

    /// Reads once, and stores the frames that this completes, or the failure.
    fn poll_read(&mut self, context: &mut Context<'_>) -> Poll<()> {
        let mut storage = [MaybeUninit::uninit(); READ_BYTES];
        let mut buffer = ReadBuf::uninit(&mut storage);
        let read = ready!(Pin::new(&mut *self.stream).poll_read(context, &mut buffer));

        self.failure = match read {
            Ok(()) => self.store(buffer.filled()).err(),
            Err(error) => Some(error.into()),
        };
        Poll::Ready(())
    }

    fn store(&mut self, bytes: &[u8]) -> Result<(), SessionError> {
        if bytes.is_empty() {
            let cause = "the server closed the connection";
            return Err(io::Error::new(ErrorKind::UnexpectedEof, cause).into());
        }

        let at_us = now_us();
        self.decoder.push(bytes);
        while let Some(frame) = self.decoder.take_frame()? {
            self.frames.push_back((at_us, frame));
        }
        Ok(())
    }
}
