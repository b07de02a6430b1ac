//! A relay's write-ahead log: a preallocated ring buffer in a file, so that no fsync has to
//! allocate blocks.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, mpsc};

use nix::libc;
use nix::sys::eventfd::EventFd;
use serde::{Deserialize, Serialize};

const PAGE: usize = 4096;
const RING_FILE_BYTES: usize = 4 << 20;

/// Method by which a relay makes its writes durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum DurabilityMode {
    /// A write and `fdatasync`.
    Sync,
    /// A write with `O_DSYNC`.
    Through,
    /// A write of whole pages with `O_DSYNC` and `O_DIRECT`.
    Direct,
}

/// Creates and unlinks a file, so that it disappears however the process exits. Returns a plain
/// handle and one opened with the flags for `durable`.
pub(super) fn create_unlinked(dir: &Path, durable: DurabilityMode) -> io::Result<(File, File)> {
    let path = dir.join(format!("floor-{}", std::process::id()));
    let plain = File::create_new(&path)?;
    let flags = match durable {
        DurabilityMode::Sync => 0,
        DurabilityMode::Through => libc::O_DSYNC,
        DurabilityMode::Direct => libc::O_DSYNC | libc::O_DIRECT,
    };
    let file = File::options().write(true).custom_flags(flags).open(&path);
    fs::remove_file(&path)?;
    Ok((plain, file?))
}

pub(super) struct RingFile {
    file: File,
    durable: DurabilityMode,
    offset: usize,
    /// For `O_DIRECT`: a copy of the file's contents, starting at the buffer's first page boundary.
    direct_io_buffer: Vec<u8>,
}

impl RingFile {
    pub(super) fn new(dir: &Path, durable: DurabilityMode) -> io::Result<Self> {
        let (plain, file) = create_unlinked(dir, durable)?;
        // Write page by page. Otherwise the page cache uses large folios, and each fsync writes a
        // whole one.
        for at in (0..RING_FILE_BYTES).step_by(PAGE) {
            plain.write_all_at(&[0; PAGE], at as u64)?;
        }
        plain.sync_all()?;
        Ok(Self {
            file,
            durable,
            offset: 0,
            direct_io_buffer: vec![0; RING_FILE_BYTES + PAGE],
        })
    }

    fn write_durably(&mut self, bytes: &[u8]) -> io::Result<()> {
        for part in bytes.chunks(RING_FILE_BYTES) {
            let fits = self.offset + part.len() <= RING_FILE_BYTES;
            let from = if fits { self.offset } else { 0 };
            self.offset = from + part.len();
            if self.durable == DurabilityMode::Direct {
                let aligned = self.direct_io_buffer.as_ptr().align_offset(PAGE);
                let copy = &mut self.direct_io_buffer[aligned..];
                copy[from..self.offset].copy_from_slice(part);
                let first = from - from % PAGE;
                let pages = &copy[first..self.offset.next_multiple_of(PAGE)];
                self.file.write_all_at(pages, first as u64)?;
            } else {
                self.file.write_all_at(part, from as u64)?;
            }
        }
        match self.durable {
            DurabilityMode::Sync => self.file.sync_data(),
            DurabilityMode::Through | DurabilityMode::Direct => Ok(()),
        }
    }
}

/// Writer of the ring file, inline or on another thread, with the number of durable bytes.
pub(super) enum LogWriter {
    Inline(RingFile, u64),
    Threaded(mpsc::Sender<Vec<u8>>, Arc<AtomicU64>),
}

impl LogWriter {
    /// Spawns a writer thread that signals `notifier` after each durable write.
    pub(super) fn spawn(mut ring: RingFile, notifier: EventFd) -> Self {
        let (batches, waiting) = mpsc::channel::<Vec<u8>>();
        let durable = Arc::new(AtomicU64::new(0));
        let durable_bytes = Arc::clone(&durable);
        std::thread::spawn(move || {
            while let Ok(mut batch) = waiting.recv() {
                waiting.try_iter().for_each(|more| batch.extend(more));
                if ring.write_durably(&batch).is_err() {
                    std::process::exit(1);
                }
                durable_bytes.fetch_add(batch.len() as u64, Ordering::Release);
                let _ = notifier.write(1);
            }
        });
        Self::Threaded(batches, durable)
    }

    /// Drains `batch` into the log. Returns the total number of bytes that are durable so far.
    pub(super) fn append(&mut self, batch: &mut Vec<u8>) -> io::Result<u64> {
        match self {
            Self::Inline(ring, durable) => {
                if !batch.is_empty() {
                    ring.write_durably(batch)?;
                    *durable += batch.drain(..).len() as u64;
                }
                Ok(*durable)
            }
            Self::Threaded(batches, durable) => {
                if !batch.is_empty() {
                    let sent = batches.send(std::mem::take(batch));
                    sent.map_err(io::Error::other)?;
                }
                Ok(durable.load(Ordering::Acquire))
            }
        }
    }
}
