//! Loads the rest of a large snapshot on two threads. The calling thread reads the file and builds
//! the tree; a second thread decodes the znodes.
//!
//! A fixed set of buffers circulates between the threads, because mapping and unmapping memory in
//! one thread stalls the other.
//!
//! The second thread only decodes, receives the chunks in file order, and is joined before the load
//! returns. The resulting tree therefore does not depend on scheduling, which keeps simulations
//! deterministic.

use std::io::{self, Read};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::thread;

use super::{CHUNK, Input, StorageError};
use crate::jute::DecodeError;
use crate::storage::DiskFile;
use crate::tree::{Progress, SnapshotLoader, Unpacked, Unpacker};

/// Number of circulating buffers. With 2, the threads wait for each other; 6 were no faster than 4.
const PIECES: usize = 4;

/// Buffer with a part of the file and, once decoded, the znodes in it.
struct Piece {
    /// The buffer; its first `filled` bytes are file data.
    bytes: Vec<u8>,
    filled: usize,
    unpacked: Unpacked,
    progress: Result<Progress, DecodeError>,
}

impl Piece {
    fn empty() -> Self {
        Self {
            bytes: vec![0; CHUNK],
            filled: 0,
            unpacked: Unpacked::default(),
            progress: Ok(Progress {
                consumed: 0,
                done: false,
            }),
        }
    }

    /// Reads until the buffer is full or the file ends.
    fn fill(&mut self, from: &mut impl Read) -> io::Result<()> {
        self.filled = 0;
        while self.filled < self.bytes.len() {
            match from.read(&mut self.bytes[self.filled..])? {
                0 => break,
                count => self.filled += count,
            }
        }
        Ok(())
    }
}

/// Loads the rest of the body. An error may only mean that the file is in an unusual order, so the
/// caller retries on one thread.
pub(super) fn rest_of_body<F: DiskFile>(
    input: &mut Input<F>,
    unpacker: Unpacker,
    loader: &mut SnapshotLoader,
) -> Result<(), StorageError> {
    thread::scope(|scope| {
        let (to_unpack, packed) = sync_channel(PIECES);
        let (hand_back, unpacked) = sync_channel(PIECES);
        let other = scope.spawn(move || unpack_all(unpacker, &packed, &hand_back));
        let built = build(input, loader, &to_unpack, &unpacked);
        drop(to_unpack);
        let unpacker = match other.join() {
            Ok(unpacker) => unpacker,
            Err(panic) => std::panic::resume_unwind(panic),
        };
        built?;
        loader
            .join(unpacker)
            .map_err(|e| input.corrupt(e.to_string()))
    })
}

/// Body of the second thread: decodes chunks until the channel closes.
fn unpack_all(mut unpacker: Unpacker, from: &Receiver<Piece>, to: &SyncSender<Piece>) -> Unpacker {
    for mut piece in from {
        piece.progress = unpacker.unpack(&piece.bytes[..piece.filled], &mut piece.unpacked);
        if to.send(piece).is_err() {
            break;
        }
    }
    unpacker
}

/// Body of the calling thread: reads chunks and inserts the decoded znodes into the tree.
fn build<F: DiskFile>(
    input: &mut Input<F>,
    loader: &mut SnapshotLoader,
    to: &SyncSender<Piece>,
    from: &Receiver<Piece>,
) -> Result<(), StorageError> {
    let mut idle: Vec<Piece> = (0..PIECES).map(|_| Piece::empty()).collect();
    let mut is_over = false;
    loop {
        while !is_over && let Some(mut piece) = idle.pop() {
            piece
                .fill(&mut input.source)
                .map_err(|e| StorageError::io("read", &input.path, e))?;
            is_over = piece.filled == 0;
            if is_over {
                idle.push(piece);
            } else if to.send(piece).is_err() {
                return Err(input.corrupt(GONE));
            }
        }
        if idle.len() == PIECES {
            return Err(input.corrupt("the snapshot ends inside the tree"));
        }
        let piece = from.recv().map_err(|_| input.corrupt(GONE))?;
        let progress = match &piece.progress {
            Ok(progress) => *progress,
            Err(e) => return Err(input.corrupt(e.to_string())),
        };
        loader
            .add(&piece.unpacked)
            .map_err(|e| input.corrupt(e.to_string()))?;
        input.adler.write(&piece.bytes[..progress.consumed]);
        input.offset += progress.consumed as u64;
        if progress.done {
            // Return the bytes that were read past the body to `input`, for the seal and the
            // trailers.
            input.chunk.clear();
            input
                .chunk
                .extend_from_slice(&piece.bytes[progress.consumed..piece.filled]);
            for _ in idle.len() + 1..PIECES {
                let piece = from.recv().map_err(|_| input.corrupt(GONE))?;
                input.chunk.extend_from_slice(&piece.bytes[..piece.filled]);
            }
            (input.taken, input.filled) = (0, input.chunk.len());
            input.chunk.resize(input.filled.max(CHUNK), 0);
            return Ok(());
        }
        idle.push(piece);
    }
}

/// Error text for a closed channel. The only cause is a panic of the decoder thread, which is then
/// propagated.
const GONE: &str = "the snapshot decoder thread has exited";
