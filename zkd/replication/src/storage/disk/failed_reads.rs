//! Remembers the reads of this process that have failed with an I/O error, and repeats them.
//!
//! A bad sector and a short outage of shared storage return the same error. Only a later attempt
//! tells them apart.

use std::io;

use parking_lot::Mutex;

use crate::storage::error::is_unreadable_data;

/// Number of failed reads that are remembered. Each may keep a file open.
const FAILED_READS_MAX: usize = 16;

/// Function that repeats a read, and returns true if it succeeds.
type Retry = Box<dyn Fn() -> bool + Send>;

static FAILED_READS: Mutex<Vec<Retry>> = Mutex::new(Vec::new());

/// Remembers the function that `retry` returns, if `error` shows unreadable data.
#[cold]
pub(super) fn record(error: &io::Error, retry: impl FnOnce() -> Option<Retry>) {
    let mut reads = FAILED_READS.lock();
    if is_unreadable_data(error) && reads.len() < FAILED_READS_MAX {
        reads.extend(retry());
    }
}

/// The reads that had failed at some point.
pub struct FailedReads(Vec<Retry>);

impl FailedReads {
    /// Returns and forgets the reads that have failed so far, if there are any.
    pub fn take() -> Option<Self> {
        let reads = std::mem::take(&mut *FAILED_READS.lock());
        (!reads.is_empty()).then_some(Self(reads))
    }

    /// Repeats the reads, and returns true if one of them succeeds now.
    pub fn retry(&self) -> bool {
        self.0.iter().any(|retry| retry())
    }
}
