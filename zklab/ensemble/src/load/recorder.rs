//! Writes the history for all clients of a workload and collects statistics.

use std::collections::HashMap;
use std::fmt;
use std::io::{self, BufWriter, Write};
use std::ops::Range;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU32, Ordering};

use zkd_proto::error::ErrorCode;
use zkd_proto::record::data::Stat;
use zklab_account::length_us;
use zklab_account::write_pause::WriteWaits;
use zklab_check::history::{HistoryLine, LineDetails, OpKind, OpLine, Outcome, STOPPED_LINE};

use super::handle::LoadHandle;
use super::situations::{LoadSituations, SituationTracker};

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
    /// The longest write pause, if a write was attempted.
    pub(super) longest_write_pause_us: u64,
}

/// Destination of the history's lines.
pub(super) trait HistorySink: Write + Send + fmt::Debug + 'static {}

impl<T: Write + Send + fmt::Debug + 'static> HistorySink for T {}

#[derive(Debug)]
struct RecorderState {
    file: BufWriter<Box<dyn HistorySink>>,
    text: String,
    counts: OpStats,
    write_waits: WriteWaits,
    situations: SituationTracker,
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
                write_waits: WriteWaits::default(),
                situations: SituationTracker::default(),
                error: None,
            }),
        }
    }

    pub(super) fn next_id(&self) -> u32 {
        self.next_id.fetch_add(1, Ordering::Relaxed)
    }

    pub(super) fn write(&self, line: &HistoryLine<'_>) {
        self.write_with(line, &LineDetails::default());
    }

    pub(super) fn write_with(&self, line: &HistoryLine<'_>, details: &LineDetails) {
        self.with_state(|state| state.append(line, details));
    }

    pub(super) fn record_op(&self, op: &OpLine<'_>) {
        self.record_op_with(op, &LineDetails::default());
    }

    pub(super) fn record_op_with(&self, op: &OpLine<'_>, details: &LineDetails) {
        if op.outcome == Outcome::Ok && op.kind.is_write() {
            self.handle.record_write();
        }
        if op.outcome == Outcome::Ok {
            self.handle.record_success();
        }
        self.with_state(|state| {
            state.counts.add(op, details);
            state.append(&HistoryLine::Op(op.clone()), details);
        });
    }

    /// Remembers a znode's `Stat`. Names a field in which it differs from the previous one, although
    /// the same transaction has set that field. The history lacks these fields.
    pub(super) fn compare_stat(&self, path: &str, new: Stat) -> Option<&'static str> {
        let mut old = None;
        self.with_state(|state| old = state.stats.insert(path.to_owned(), new));
        let old = old.filter(|old| old.czxid == new.czxid)?;
        let is_same_write = (old.mzxid, old.version) == (new.mzxid, new.version);
        let differences = [
            ("ctime", old.ctime != new.ctime),
            ("mtime", is_same_write && old.mtime != new.mtime),
            (
                "dataLength",
                is_same_write && old.data_length != new.data_length,
            ),
        ];
        differences
            .into_iter()
            .find_map(|(field, differs)| differs.then_some(field))
    }

    pub(super) fn record_malformed(&self, description: String) {
        self.handle.malformed.get_or_init(|| description);
    }

    /// Resets the statistics, so that setup operations do not count.
    pub(super) fn reset_stats(&self) {
        self.with_state(|state| state.counts = OpStats::default());
    }

    /// Adds the longest of the pauses that `take` selects to the statistics, and reports it.
    pub(super) fn count_write_pause(
        &self,
        take: impl FnOnce(&mut WriteWaits) -> Option<Range<u64>>,
    ) {
        self.with_state(|state| {
            if let Some(pause) = take(&mut state.write_waits) {
                let longest_us = &mut state.counts.longest_write_pause_us;
                *longest_us = length_us(&pause).max(*longest_us);
                self.handle.report_write_pause(pause, false);
            }
        });
    }

    /// Reports the pause that has not ended, if it began before `before_us`.
    pub(super) fn report_open_pause(&self, before_us: u64) {
        self.with_state(|state| {
            let pause = state.write_waits.open_pause(self.handle.stop_time_us());
            if let Some(pause) = pause.filter(|pause| pause.start < before_us) {
                self.handle.report_write_pause(pause, true);
            }
        });
    }

    pub(super) fn situations(&self) -> LoadSituations {
        let mut found = LoadSituations::default();
        self.with_state(|state| found = state.situations.found);
        found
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
    fn append(&mut self, line: &HistoryLine<'_>, details: &LineDetails) {
        self.write_waits.add_line(line);
        self.situations.add_line(line, details);

        self.text.clear();
        line.encode_with(details, &mut self.text);
        if let Err(error) = self.file.write_all(self.text.as_bytes()) {
            self.error.get_or_insert(error);
        }
    }
}

impl OpStats {
    fn add(&mut self, op: &OpLine<'_>, details: &LineDetails) {
        // A close is no request of the mix.
        if op.kind == OpKind::Close {
            return;
        }

        match op.outcome {
            Outcome::Ok => self.ok += 1,
            Outcome::Failed(code) => {
                let is_denied = code == ErrorCode::NoAuth.code() && details.identity.is_some();
                self.failed += 1;
                self.expected_conflicts += u64::from(is_conflict(code) || is_denied);
            }
            Outcome::Unknown => self.unknown += 1,
        }

        if op.outcome != Outcome::Unknown {
            let latency = op.t1.saturating_sub(op.t0);
            self.latencies_us
                .push(u32::try_from(latency).unwrap_or(u32::MAX));
        }
    }
}

/// Returns true for errors that are expected when several clients use the same znodes.
fn is_conflict(code: i32) -> bool {
    use ErrorCode::{BadVersion, NoChildrenForEphemerals, NoNode, NodeExists, NotEmpty};
    let conflicts = [
        BadVersion,
        NoChildrenForEphemerals,
        NoNode,
        NodeExists,
        NotEmpty,
    ];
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
        recorder.reset_stats();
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
            counts.add(&op, &LineDetails::default());
        }
        assert_eq!((counts.failed, counts.expected_conflicts), (2, 1));
    }

    #[test]
    fn closing_a_session_is_not_counted() {
        let mut counts = OpStats::default();
        let mut op = OpLine::new(OpKind::Close);
        (op.outcome, op.t1) = (Outcome::Ok, 900);
        counts.add(&op, &LineDetails::default());
        assert_eq!(counts.ok, 0);
    }
}
