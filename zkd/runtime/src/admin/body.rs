//! HTTP response bodies: in-memory text, or a file streamed in chunks.

use std::fs::File;
use std::io::{self, Read};
use std::pin::Pin;
use std::task::{Context, Poll};

use hyper::body::{Bytes, Frame, SizeHint};
use tokio::sync::mpsc;

/// Size of one file read, in bytes.
const CHUNK_BYTES: usize = 256 << 10;
/// Maximum number of chunks that are read ahead of the client.
const CHUNKS_MAX: usize = 2;

/// The body of a response.
pub(super) enum Body {
    /// In-memory body; `None` once it has been sent.
    Full(Option<Bytes>),
    /// Streamed file: the chunk receiver and the number of bytes that remain.
    Streamed(mpsc::Receiver<io::Result<Bytes>>, u64),
}

impl From<String> for Body {
    fn from(text: String) -> Self {
        Self::Full(Some(text.into()))
    }
}

impl Body {
    /// Streams the first `size` bytes of `file`. A blocking thread reads ahead of the client.
    pub(super) fn stream_file(file: File, size: u64) -> Self {
        let (sender, chunks) = mpsc::channel(CHUNKS_MAX);
        tokio::task::spawn_blocking(move || {
            let mut file = file.take(size);
            loop {
                let mut chunk = Vec::with_capacity(CHUNK_BYTES);
                let read = file
                    .by_ref()
                    .take(CHUNK_BYTES as u64)
                    .read_to_end(&mut chunk);
                let sent = match read {
                    Ok(0) => return,
                    Ok(_) => sender.blocking_send(Ok(chunk.into())),
                    Err(error) => sender.blocking_send(Err(error)),
                };
                if sent.is_err() {
                    return; // the client disconnected
                }
            }
        });
        Self::Streamed(chunks, size)
    }
}

impl hyper::body::Body for Body {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        match &mut *self {
            Self::Full(text) => Poll::Ready(text.take().map(|text| Ok(Frame::data(text)))),
            Self::Streamed(pieces, left) => pieces.poll_recv(cx).map(|piece| {
                let piece = piece?;
                if let Ok(piece) = &piece {
                    *left = left.saturating_sub(piece.len() as u64);
                }
                Some(piece.map(Frame::data))
            }),
        }
    }

    fn is_end_stream(&self) -> bool {
        match self {
            Self::Full(text) => text.is_none(),
            Self::Streamed(_, left) => *left == 0,
        }
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(match self {
            Self::Full(text) => text.as_ref().map_or(0, |text| text.len() as u64),
            Self::Streamed(_, left) => *left,
        })
    }
}
