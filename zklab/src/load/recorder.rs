//! Writes the history for all clients of a workload and collects statistics.

use std::fs::File;
use std::io::{BufWriter, Write};
use std::sync::atomic::{AtomicU32, Ordering};

use std::sync::Mutex;

use zkd::error::ErrorCode;

use super::handle::LoadHandle;
use crate::history::{HistoryLine, OpKind, OpLine, Outcome};

/// Statistics of the recorded operations.
#[derive(Debug, Default)]
pub(super) struct OpStats {
    pub(super) ok: u64,
    pub(super) failed: u64,
    /// Number of `failed` operations that were expected conflicts with other clients.
    pub(super) conflicts: u64,
    pub(super) unknown: u64,
    /// Latency of every operation that got a response.
    pub(super) latencies_us: Vec<u32>,
    /// Time at which the last write was acknowledged.
    last_write_us: u64,
    /// Longest interval without an acknowledged write.
    pub(super) longest_gap_us: u64,
    /// True if any client has attempted a write.
    has_written: bool,
    /// Error that occurred while writing the history.
    pub(super) error: Option<String>,
}

#[derive(Debug)]
struct RecorderState {
    file: BufWriter<File>,
    text: String,
    counts: OpStats,
}

/// History writer that all clients share.
#[derive(Debug)]
pub(super) struct Recorder {
    next_id: AtomicU32,
    handle: LoadHandle,
    state: Mutex<RecorderState>,
}

impl Recorder {
    /// Creates a recorder that appends to `file`, whose header is already written, and reports
    /// progress to `handle`.
    pub(super) fn new(file: File, handle: LoadHandle) -> Self {
        Self {
            next_id: AtomicU32::new(1),
            handle,
            state: Mutex::new(RecorderState {
                file: BufWriter::with_capacity(1 << 16, file),
                text: String::new(),
                counts: OpStats::default(),
            }),
        }
    }

    pub(super) fn next_id(&self) -> u32 {
        self.next_id.fetch_add(1, Ordering::Relaxed)
    }

    pub(super) fn write(&self, line: &HistoryLine<'_>) {
        self.with_state(|state| state.append(line));
    }

    pub(super) fn record_op(&self, record_op: &OpLine<'_>) {
        if record_op.outcome == Outcome::Ok && record_op.kind.is_write() {
            self.handle.record_write();
        }
        self.with_state(|state| {
            state.counts.add(record_op);
            state.append(&HistoryLine::Op(record_op.clone()));
        });
    }

    /// Resets the statistics, so that setup operations do not count.
    pub(super) fn start_counting(&self, now_us: u64) {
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

    /// Flushes the history file. Returns the error if this or an earlier write failed.
    pub(super) fn flush(&self) -> Option<String> {
        let mut error = None;
        self.with_state(|state| {
            if let Err(cause) = state.file.flush() {
                state.counts.error = Some(cause.to_string());
            }
            error = state.counts.error.take();
        });
        error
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
            self.counts.error = Some(error.to_string());
        }
    }
}

impl OpStats {
    /// Marks the end of the workload. A write gap that lasts until `at_us` counts too.
    pub(super) fn end(&mut self, at_us: u64) {
        if self.has_written {
            let gap = at_us.saturating_sub(self.last_write_us);
            self.longest_gap_us = self.longest_gap_us.max(gap);
        }
    }

    fn add(&mut self, op: &OpLine<'_>) {
        match op.outcome {
            Outcome::Ok => self.ok += 1,
            Outcome::Failed(code) => {
                self.failed += 1;
                self.conflicts += u64::from(is_conflict(code));
            }
            Outcome::Unknown => self.unknown += 1,
        }
        if op.outcome != Outcome::Unknown {
            let latency = op.t1.saturating_sub(op.t0);
            self.latencies_us
                .push(u32::try_from(latency).unwrap_or(u32::MAX));
        }
        self.has_written |= op.kind.is_write() && op.kind != OpKind::Close;
        if op.outcome == Outcome::Ok && op.kind.is_write() {
            let gap = op.t1.saturating_sub(self.last_write_us);
            self.longest_gap_us = self.longest_gap_us.max(gap);
            self.last_write_us = self.last_write_us.max(op.t1);
        }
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

    #[test]
    fn conflicts_are_counted_separately() {
        let mut counts = OpStats::default();
        for error in [ErrorCode::BadVersion, ErrorCode::SessionMoved] {
            let mut op = OpLine::new(OpKind::Set);
            op.outcome = Outcome::Failed(error.code());
            counts.add(&op);
        }
        assert_eq!((counts.failed, counts.conflicts), (2, 1));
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
        counts.end(900);
        assert_eq!(counts.longest_gap_us, 0, "no write was attempted");
        counts.add(&write(Outcome::Ok, 300));
        counts.add(&write(Outcome::Unknown, 0));
        assert_eq!(counts.longest_gap_us, 200);
        counts.end(900);
        assert_eq!(counts.longest_gap_us, 600);
    }
}
