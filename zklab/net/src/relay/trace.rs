//! The trace file. A separate thread writes it, so that forwarding never waits for serialization
//! or a disk.

use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use zkd_proto::log;

use super::lock;
use super::record::TraceRecord;

/// Interval at which queued records are written.
const FLUSH_INTERVAL: Duration = Duration::from_millis(20);
/// Size at which the file replaces its predecessor and a new one is started.
const ROTATE_BYTES: usize = 64 << 20;

/// Writer of the trace file.
#[derive(Debug)]
pub(super) struct TraceWriter {
    pub(super) path: PathBuf,
    queue: Mutex<Vec<TraceRecord>>,
    /// The open file and its size.
    file: Mutex<(File, usize)>,
}

impl TraceWriter {
    /// Creates the file and starts the thread, which exits when the writer is dropped.
    pub(super) fn start(path: &Path) -> io::Result<Arc<Self>> {
        let writer = Arc::new(Self {
            path: path.to_owned(),
            queue: Mutex::default(),
            file: Mutex::new((File::create(path)?, 0)),
        });
        let weak = Arc::downgrade(&writer);
        let thread = std::thread::Builder::new().name("trace".to_owned());
        thread.spawn(move || {
            while weak.upgrade().map(|writer| writer.flush()).is_some() {
                std::thread::sleep(FLUSH_INTERVAL);
            }
        })?;
        Ok(writer)
    }

    pub(super) fn push(&self, record: TraceRecord) {
        lock(&self.queue).push(record);
    }

    /// Writes all queued records.
    pub(super) fn flush(&self) {
        if let Err(error) = self.write_queue() {
            log::error!(%error, "failed to write the client trace");
        }
    }

    fn write_queue(&self) -> io::Result<()> {
        // Lock the file first, so that concurrent flushes keep the order of the records.
        let (file, size) = &mut *lock(&self.file);
        let records = std::mem::take(&mut *lock(&self.queue));
        let mut lines = Vec::new();
        for record in &records {
            serde_json::to_writer(&mut lines, record)?;
            lines.push(b'\n');
        }
        if *size >= ROTATE_BYTES && !lines.is_empty() {
            fs::rename(&self.path, rotated_file_path(&self.path))?;
            (*file, *size) = (File::create(&self.path)?, 0);
        }
        *size += lines.len();
        file.write_all(&lines)
    }
}

/// Returns the path of the file with the records from before the last rotation.
pub fn rotated_file_path(path: &Path) -> PathBuf {
    path.with_extension("1.ndjson")
}

/// Reads all complete records of a trace file, including those from before its last rotation.
///
/// # Errors
/// Fails if the file cannot be read or contains an invalid record.
pub fn read_trace(path: &Path) -> io::Result<Vec<TraceRecord>> {
    let mut records = Vec::new();
    let older = File::open(rotated_file_path(path)).ok();
    for file in older.into_iter().chain([File::open(path)?]) {
        TraceReader::new(file).read_available(|record| records.push(record))?;
    }
    Ok(records)
}

/// Reader of a trace file that may still grow.
#[derive(Debug)]
pub struct TraceReader {
    reader: BufReader<File>,
    /// The start of a line that is not completely written yet.
    line: Vec<u8>,
}

impl TraceReader {
    /// Creates a reader that starts at the file's current position.
    pub fn new(file: File) -> Self {
        Self {
            reader: BufReader::new(file),
            line: Vec::new(),
        }
    }

    /// Returns the file that is being read.
    pub fn file(&self) -> &File {
        self.reader.get_ref()
    }

    /// Calls `each` for every complete record that has not been read yet.
    pub fn read_available(&mut self, mut each: impl FnMut(TraceRecord)) -> io::Result<()> {
        while self.reader.read_until(b'\n', &mut self.line)? > 0 && self.line.ends_with(b"\n") {
            each(serde_json::from_slice(&self.line)?);
            self.line.clear();
        }
        Ok(())
    }
}

/// Reader of a trace that continues across its rotations.
#[derive(Debug)]
pub struct TraceFollower {
    path: PathBuf,
    reader: TraceReader,
}

impl TraceFollower {
    /// Starts at the first record of the current file.
    pub fn open(path: &Path) -> io::Result<Self> {
        Ok(Self {
            path: path.to_owned(),
            reader: TraceReader::new(File::open(path)?),
        })
    }

    /// Calls `each` for every complete record that has not been read yet.
    pub fn read_available(&mut self, mut each: impl FnMut(TraceRecord)) -> io::Result<()> {
        let inode = |file: &File| file.metadata().map(|file| file.ino()).ok();
        // Open the files first: once a file has a successor, it no longer grows.
        let current = File::open(&self.path).ok();
        let previous = File::open(rotated_file_path(&self.path)).ok();
        self.reader.read_available(&mut each)?;
        let Some(current) = current.filter(|file| inode(file) != inode(self.reader.file())) else {
            return Ok(());
        };
        for file in previous.into_iter().chain([current]) {
            if inode(&file) != inode(self.reader.file()) {
                self.reader = TraceReader::new(file);
                self.reader.read_available(&mut each)?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use zklab_base::id::NodeId;

    use super::*;
    use crate::relay::TraceKind;

    #[test]
    fn follower_reads_each_record_once_across_rotations() {
        let dir = tempfile::tempdir().unwrap();
        let writer = TraceWriter::start(&dir.path().join("trace.ndjson")).unwrap();
        let (mut follower, mut seen) = (TraceFollower::open(&writer.path).unwrap(), Vec::new());
        for batch in [0..1, 1..2, 2..4, 4..4] {
            for conn in batch {
                writer.push(TraceRecord::new(TraceKind::Open, conn, "a", NodeId(1)));
                writer.flush();
                lock(&writer.file).1 = ROTATE_BYTES;
            }
            follower.read_available(|one| seen.push(one.conn)).unwrap();
        }
        assert_eq!(seen, [0, 1, 2, 3]);
    }
}
