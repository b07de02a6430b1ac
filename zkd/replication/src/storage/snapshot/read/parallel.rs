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

use zkd_proto::jute::DecodeError;
use zkd_state::tree::{DecodedNodes, LoadProgress, NodeDecoder, SnapshotLoader};

use super::{IO_CHUNK_BYTES, SnapshotReader, StorageError};
use crate::storage::DiskFile;

/// Number of circulating buffers. With 2, the threads wait for each other; 6 were no faster than 4.
const BUFFER_COUNT: usize = 4;

/// Buffer with a part of the file and, once decoded, the znodes in it.
struct ChunkBuffer {
    /// The buffer; its first `filled` bytes are file data.
    bytes: Vec<u8>,
    filled: usize,
    decoded: DecodedNodes,
    progress: Result<LoadProgress, DecodeError>,
}

impl ChunkBuffer {
    fn empty() -> Self {
        Self {
            bytes: vec![0; IO_CHUNK_BYTES],
            filled: 0,
            decoded: DecodedNodes::default(),
            progress: Ok(LoadProgress {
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
pub(super) fn load_remaining_body<F: DiskFile>(
    input: &mut SnapshotReader<F>,
    decoder: NodeDecoder,
    loader: &mut SnapshotLoader,
) -> Result<(), StorageError> {
    thread::scope(|scope| {
        let (raw_tx, raw_rx) = sync_channel(BUFFER_COUNT);
        let (decoded_tx, decoded_rx) = sync_channel(BUFFER_COUNT);
        let worker = scope.spawn(move || run_decoder_thread(decoder, &raw_rx, &decoded_tx));
        let built = read_and_insert_nodes(input, loader, &raw_tx, &decoded_rx);
        drop(raw_tx);
        let decoder = match worker.join() {
            Ok(unpacker) => unpacker,
            Err(panic) => std::panic::resume_unwind(panic),
        };
        built?;
        loader
            .rejoin_decoder(decoder)
            .map_err(|e| input.corrupt(e.to_string()))
    })
}

/// Body of the second thread: decodes chunks until the channel closes.
fn run_decoder_thread(
    mut decoder: NodeDecoder,
    from: &Receiver<ChunkBuffer>,
    to: &SyncSender<ChunkBuffer>,
) -> NodeDecoder {
    for mut chunk in from {
        chunk.progress = decoder.decode(&chunk.bytes[..chunk.filled], &mut chunk.decoded);
        if to.send(chunk).is_err() {
            break;
        }
    }
    decoder
}

/// Body of the calling thread: reads chunks and inserts the decoded znodes into the tree.
fn read_and_insert_nodes<F: DiskFile>(
    input: &mut SnapshotReader<F>,
    loader: &mut SnapshotLoader,
    to_decoder: &SyncSender<ChunkBuffer>,
    from_decoder: &Receiver<ChunkBuffer>,
) -> Result<(), StorageError> {
    let mut idle: Vec<ChunkBuffer> = (0..BUFFER_COUNT).map(|_| ChunkBuffer::empty()).collect();
    let mut is_eof = false;
    loop {
        while !is_eof && let Some(mut chunk) = idle.pop() {
            chunk
                .fill(&mut input.source)
                .map_err(|e| StorageError::io("read", &input.path, e))?;
            is_eof = chunk.filled == 0;
            if is_eof {
                idle.push(chunk);
            } else if to_decoder.send(chunk).is_err() {
                return Err(input.corrupt(DECODER_EXITED));
            }
        }
        if idle.len() == BUFFER_COUNT {
            return Err(input.corrupt("the snapshot ends inside the tree"));
        }

        let chunk = from_decoder
            .recv()
            .map_err(|_| input.corrupt(DECODER_EXITED))?;
        let progress = match &chunk.progress {
            Ok(progress) => *progress,
            Err(e) => return Err(input.corrupt(e.to_string())),
        };
        loader
            .insert_decoded(&chunk.decoded)
            .map_err(|e| input.corrupt(e.to_string()))?;
        input.adler.write(&chunk.bytes[..progress.consumed]);
        input.offset += progress.consumed as u64;

        if progress.done {
            // Return the bytes that were read past the body to `input`, for the seal and the
            // trailers.
            input.chunk.clear();
            input
                .chunk
                .extend_from_slice(&chunk.bytes[progress.consumed..chunk.filled]);
            for _ in idle.len() + 1..BUFFER_COUNT {
                let chunk = from_decoder
                    .recv()
                    .map_err(|_| input.corrupt(DECODER_EXITED))?;
                input.chunk.extend_from_slice(&chunk.bytes[..chunk.filled]);
            }
            (input.consumed, input.filled) = (0, input.chunk.len());
            input.chunk.resize(input.filled.max(IO_CHUNK_BYTES), 0);
            return Ok(());
        }
        idle.push(chunk);
    }
}

/// Error text for a closed channel. The only cause is a panic of the decoder thread, which is then
/// propagated.
const DECODER_EXITED: &str = "the snapshot decoder thread has exited";
