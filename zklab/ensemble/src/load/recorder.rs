//! Writes the history for all clients of a workload and collects statistics.

use std::collections::HashMap;
use std::fmt;
use std::io::{self, BufWriter, Write};
use std::sync::atomic::{AtomicU32, Ordering};

use std::sync::Mutex;

use zkd_proto::error::ErrorCode;
use zkd_proto::record::data::Stat;

use super::handle::LoadHandle;
use crate::history::{HistoryLine, OpKind, OpLine, Outcome, STOPPED_LINE};

/// Statistics of the recorded operations.
#[derive(Debug, Default)]
pub(super) struct OpStats {
    pub(super) ok: u64,
    pub(super) failed: u64,
    /// Number of `failed` operations that were expected conflicts with other clients.
    pub(super) expected_conflicts: u64,
    pub(super) unknown: u64,
    /// Latency of every operation that got a response.
    pub(super) latencies_us: Vec<u32>,
    /// Time at which the last write was acknowledged.
    last_write_us: u64,
    /// Longest interval without an acknowledged write.
    pub(super) longest_write_gap_us: u64,
    /// True if any client has attempted a write.
    has_attempted_write: bool,
}

/// Destination of the history's lines.
pub(super) trait HistorySink: Write + Send + fmt::Debug + 'static {}

impl<T: Write + Send + fmt::Debug + 'static> HistorySink for T {}

#[derive(Debug)]
struct RecorderState {
    file: BufWriter<Box<dyn HistorySink>>,
    text: String,
    counts: OpStats,
    /// The last `Stat` that any client has received for each path.
    stats: HashMap<String, Stat>,
    /// First error that occurred while writing the history.
    error: Option<io::Error>,
}

/// History writer that all clients share.
#[derive(Debug)]
pub(super) struct Recorder {
    next_id: AtomicU32,
    handle: LoadHandle,
    state: Mutex<RecorderState>,
    /// Dropped after `state`, which flushes the history.
    _open: tokio::sync::watch::Receiver<()>,
}

impl Recorder {
    /// Creates a recorder that appends to `file`, whose header is already written, and reports
    /// progress to `handle`.
    pub(super) fn new(file: impl HistorySink, handle: LoadHandle) -> Self {
        Self {
            next_id: AtomicU32::new(1),
            _open: handle.recorders.subscribe(),
            handle,
            state: Mutex::new(RecorderState {
                file: BufWriter::with_capacity(1 << 16, Box::new(file)),
                text: String::new(),
                stats: HashMap::new(),
                counts: OpStats::default(),
                error: None,
            }),
        }
    }

    pub(super) fn next_id(&self) -> u32 {
        self.next_id.fetch_add(1, Ordering::Relaxed)
    }

    pub(super) fn write(&self, line: &HistoryLine<'_>) {
        self.with_state(|state| state.append(line));
    }

    pub(super) fn record_op(&self, op: &OpLine<'_>) {
        if op.outcome == Outcome::Ok && op.kind.is_write() {
            self.handle.record_write();
        }
        if op.outcome == Outcome::Ok {
            self.handle.record_success();
        }
        self.with_state(|state| {
            state.counts.add(op);
            state.append(&HistoryLine::Op(op.clone()));
        });
    }

    /// Remembers a znode's `Stat`. Names a field in which it differs from the previous one, although
    /// the same transaction has set that field. The history lacks these fields.
    pub(super) fn compare_stat(&self, path: &str, new: Stat) -> Option<&'static str> {
        let mut old = None;
        self.with_state(|state| old = state.stats.insert(path.to_owned(), new));
        let old = old.filter(|old| old.czxid == new.czxid)?;
        let differences = [
            ("ctime", old.ctime != new.ctime),
            (
                "mtime",
                (old.mzxid, old.version) == (new.mzxid, new.version) && old.mtime != new.mtime,
            ),
        ];
        differences.into_iter().find(|it| it.1).map(|it| it.0)
    }

    pub(super) fn record_malformed(&self, description: String) {
        self.handle.malformed.get_or_init(|| description);
    }

    /// Resets the statistics, so that setup operations do not count.
    pub(super) fn reset_stats(&self, now_us: u64) {
        self.with_state(|state| {
            state.counts = OpStats {
                last_write_us: now_us,
                ..OpStats::default()
            };
        });
    }

    /// Returns the statistics and resets them.
    pub(super) fn take_counts(&self) -> OpStats {
        let mut counts = OpStats::default();
        self.with_state(|state| counts = std::mem::take(&mut state.counts));
        counts
    }

    /// Records that no operation follows, unless a write to the history file has failed.
    pub(super) fn mark_stopped(&self) -> io::Result<()> {
        self.flush()?;
        self.with_state(|state| state.error = writeln!(state.file, "{STOPPED_LINE}").err());
        self.flush()
    }

    /// Flushes the history file. Returns the error if this or an earlier write failed.
    pub(super) fn flush(&self) -> io::Result<()> {
        let mut result = Ok(());
        self.with_state(|state| result = state.error.take().map_or(state.file.flush(), Err));
        result
    }

    fn with_state(&self, action: impl FnOnce(&mut RecorderState)) {
        // Ignore poisoning: a client's panic leaves the state usable for the others.
        action(
            &mut self
                .state
                .lock()
                .unwrap_or_else(std::sync::PoisonError::into_inner),
        );
    }
}

impl RecorderState {
    fn append(&mut self, line: &HistoryLine<'_>) {
        self.text.clear();
        line.encode(&mut self.text);
        if let Err(error) = self.file.write_all(self.text.as_bytes()) {
            self.error.get_or_insert(error);
        }
    }
}

impl OpStats {
    /// Marks the end of the workload. A write gap that lasts until `at_us` counts too.
    pub(super) fn close_last_write_gap(&mut self, at_us: u64) {
        if self.has_attempted_write {
            let gap = at_us.saturating_sub(self.last_write_us);
            self.longest_write_gap_us = self.longest_write_gap_us.max(gap);
        }
    }

    fn add(&mut self, op: &OpLine<'_>) {
        // This includes session closes, or a mix without writes would meet any `no_writes_max`.
        if op.outcome == Outcome::Ok && op.kind.is_write() {
            let gap = op.t1.saturating_sub(self.last_write_us);
            self.longest_write_gap_us = self.longest_write_gap_us.max(gap);
            self.last_write_us = self.last_write_us.max(op.t1);
        }

        // Each client closes its session after the workload, which tests nothing.
        if op.kind == OpKind::Close {
            return;
        }

        match op.outcome {
            Outcome::Ok => self.ok += 1,
            Outcome::Failed(code) => {
                self.failed += 1;
                self.expected_conflicts += u64::from(is_conflict(code));
            }
            Outcome::Unknown => self.unknown += 1,
        }

        if op.outcome != Outcome::Unknown {
            let latency = op.t1.saturating_sub(op.t0);
            self.latencies_us
                .push(u32::try_from(latency).unwrap_or(u32::MAX));
        }
        self.has_attempted_write |= op.kind.is_write();
    }
}

/// Returns true for errors that are expected when several clients use the same znodes.
fn is_conflict(code: i32) -> bool {
    use ErrorCode::{BadVersion, NoNode, NodeExists, NotEmpty};
    let conflicts = [BadVersion, NoNode, NodeExists, NotEmpty];
    conflicts.iter().any(|error| error.code() == code)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Sink whose first write fails, like a disk that is full for a moment.
    #[derive(Debug, Default)]
    struct FailsOnce {
        has_failed: bool,
    }

    impl Write for FailsOnce {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            if std::mem::replace(&mut self.has_failed, true) {
                return Ok(bytes.len());
            }
            Err(io::ErrorKind::StorageFull.into())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn write_error_survives_a_reset_of_the_statistics() {
        let recorder = Recorder::new(FailsOnce::default(), LoadHandle::default());
        // Enough lines to overflow the buffer.
        for _ in 0..10_000 {
            recorder.record_op(&OpLine::new(OpKind::Set));
        }
        recorder.reset_stats(0);
        recorder.take_counts();
        let error = recorder.flush().unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::StorageFull);
    }

    #[test]
    fn conflicts_are_counted_separately() {
        let mut counts = OpStats::default();
        for error in [ErrorCode::BadVersion, ErrorCode::SessionMoved] {
            let mut op = OpLine::new(OpKind::Set);
            op.outcome = Outcome::Failed(error.code());
            counts.add(&op);
        }
        assert_eq!((counts.failed, counts.expected_conflicts), (2, 1));
    }

    #[test]
    fn closing_a_session_ends_a_write_gap_but_is_not_counted() {
        let mut counts = OpStats::default();
        let mut op = OpLine::new(OpKind::Close);
        (op.outcome, op.t1) = (Outcome::Ok, 900);
        counts.add(&op);
        assert_eq!((counts.ok, counts.longest_write_gap_us), (0, 900));
    }

    #[test]
    fn write_gap_at_end_is_counted() {
        let write = |outcome, t1| {
            let mut op = OpLine::new(OpKind::Set);
            (op.outcome, op.t1) = (outcome, t1);
            op
        };
        let mut counts = OpStats {
            last_write_us: 100,
            ..OpStats::default()
        };
        counts.close_last_write_gap(900);
        assert_eq!(counts.longest_write_gap_us, 0, "no write was attempted");
        counts.add(&write(Outcome::Ok, 300));
        counts.add(&write(Outcome::Unknown, 0));
        assert_eq!(counts.longest_write_gap_us, 200);
        counts.close_last_write_gap(900);
        assert_eq!(counts.longest_write_gap_us, 600);
    }
}
