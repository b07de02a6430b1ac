//! Whatever a server drops on its leader's order stays in a file for a while.
//!
//! A truncation moves whole logs and snapshots to `discarded.auto.N`, and copies the end of the log
//! that it cuts into a new log there. No server reads these files, and a purge deletes them.
//!
//! Invariant: a failover does not wait for this. There is no further fsync, only the removed records
//! are copied, and a failure is only a warning.

use std::io;
use std::path::Path;

use zkd_proto::ids::Zxid;
use zkd_proto::jute::Record;
use zkd_proto::log;
use zkd_proto::record::persistence::FileHeader;

use super::disk::{Dir, DiscardDirs, Disk, DiskFile, read_full};
use super::log_format::{LogRecord, file_name};
use super::sync_marker::SyncMarker;

/// Keeper of what one truncation removes.
pub(super) struct DiscardedFiles<'a, D> {
    disk: &'a D,
    dirs: Option<DiscardDirs>,
    /// The last transaction that stays.
    last: Zxid,
}

impl<'a, D: Disk> DiscardedFiles<'a, D> {
    /// Prepares to keep what follows the transaction `last`.
    pub(super) fn after(disk: &'a D, last: Zxid) -> Self {
        let dirs = disk.discard_dirs();
        Self { disk, dirs, last }
    }

    /// Removes a file from `dir` by moving it, or else by deleting it.
    pub(super) fn keep_and_remove(&mut self, dir: Dir, name: &str) -> io::Result<()> {
        let path = self.disk.path(dir, name);
        match self.dirs.as_mut().map(|dirs| dirs.move_file(&path)) {
            Some(Ok(())) => return Ok(()),
            Some(Err(error)) => warn_of_failure(&path, &error),
            None => {}
        }
        self.disk.remove(dir, name)
    }

    /// Copies the records from `offset` on, before the log `name` is cut there. `marker` is that log's.
    pub(super) fn keep_end_of_log(&mut self, name: &str, offset: u64, marker: Option<SyncMarker>) {
        let Some(dirs) = &mut self.dirs else {
            return;
        };

        let copied = self.disk.open(Dir::Log, name).and_then(|log| {
            let first = LogRecord::read_at(&log, log.size()?, offset)?;
            let first = first.map_or(Zxid(self.last.0 + 1), |(record, _)| record.zxid);
            let end = find_end_of_records(&log, offset, marker)?;

            let path = self.disk.path(Dir::Log, &file_name(first));
            dirs.write_file(&path, |copy| copy_as_log(&log, offset, end, copy))
        });
        if let Err(error) = copied {
            warn_of_failure(&self.disk.path(Dir::Log, name), &error);
        }
    }

    /// Logs where the files are, if there are any.
    pub(super) fn report(self) {
        for dir in self.dirs.iter().flat_map(DiscardDirs::paths) {
            log::warn!(
                "keeping what this server discards after {} in {dir}, until a purge deletes it; \
                 `zkd history -R / --from {dir}` lists the changes",
                self.last,
                dir = dir.display()
            );
        }
    }
}

/// Returns the offset at which the padding of `log` begins. The marker's offset also covers corrupt
/// records, and saves reading the others twice.
fn find_end_of_records(
    log: &impl DiskFile,
    start: u64,
    marker: Option<SyncMarker>,
) -> io::Result<u64> {
    let (size, identity) = (log.size()?, log.identity()?);
    let marker = marker.filter(|marker| marker.log_identity == identity);

    let mut end = marker.map_or(start, |marker| marker.end.min(size).max(start));
    while let Some((_, next)) = LogRecord::read_at(log, size, end)? {
        end = next;
    }
    Ok(end)
}

/// Writes a log to `copy` whose records are the bytes of `log` from `start` to `end`.
fn copy_as_log(log: &impl DiskFile, start: u64, end: u64, copy: &impl DiskFile) -> io::Result<()> {
    copy.write_at(0, &FileHeader::log().to_vec())?;

    let chunk_bytes = log.read_chunk_bytes();
    for offset in (start..end).step_by(chunk_bytes) {
        let mut chunk = vec![0; (end - offset).min(chunk_bytes as u64) as usize];
        read_full(log, offset, &mut chunk)?;
        copy.write_at(FileHeader::LEN as u64 + offset - start, &chunk)?;
    }
    Ok(())
}

fn warn_of_failure(path: &Path, error: &io::Error) {
    log::warn!(
        "failed to keep what this server discards of {}: {error}; continuing without a copy",
        path.display()
    );
}
