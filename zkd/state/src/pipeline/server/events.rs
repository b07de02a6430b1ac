//! Encodes each watch event once, however many connections get it.
//!
//! The events of a commit fill blocks. A connection's output refers to ranges of them, and
//! consecutive events need only one reference.

use std::sync::Arc;

use crate::ids::Zxid;
use crate::pipeline::admission::budget::{ALLOWANCE_BYTES, Account, ClientBudget, SMALL_BYTES};
use crate::pipeline::output::{Output, SharedPart};
use crate::pipeline::reply;
use crate::tree::EventKind;

/// Block of events that is being filled. Output that refers to it can be sent once it is sealed.
pub(super) struct EventBlock<'a> {
    budget: &'a Arc<ClientBudget>,
    bytes: Vec<u8>,
    /// Offset of the current event.
    start: usize,
    /// End of the last event that any output refers to.
    shared_len: usize,
    part: Option<Arc<SharedPart>>,
}

impl<'a> EventBlock<'a> {
    pub(super) fn new(budget: &'a Arc<ClientBudget>) -> Self {
        Self {
            budget,
            bytes: Vec::new(),
            start: 0,
            shared_len: 0,
            part: None,
        }
    }

    /// Encodes the next event, and returns its size in bytes.
    pub(super) fn encode(&mut self, kind: EventKind, path: &str, zxid: Zxid) -> usize {
        // One reference keeps a whole block in memory.
        if self.shared_len >= ALLOWANCE_BYTES {
            self.seal();
        }
        self.start = self.shared_len;
        self.bytes.truncate(self.start);
        reply::append_watch_event(&mut self.bytes, kind, path, zxid);
        self.bytes.len() - self.start
    }

    /// Appends the current event to the output of one of its `watchers`.
    pub(super) fn append_to(&mut self, out: &mut Output, watchers: usize) {
        let event = &self.bytes[self.start..];
        if watchers == 1 || out.len() + event.len() < SMALL_BYTES {
            out.push_event(event);
        } else {
            out.push_shared_event(event, self.part.get_or_insert_default(), self.start);
            self.shared_len = self.bytes.len();
        }
    }

    /// Completes the block, and starts a new one.
    pub(super) fn seal(&mut self) {
        if let Some(part) = self.part.take() {
            let bytes = &self.bytes[..std::mem::take(&mut self.shared_len)];
            let size = bytes.len() + size_of::<SharedPart>();
            part.fill(bytes.into(), self.budget.charge(Account::Events, size));
        }
    }
}

impl Drop for EventBlock<'_> {
    fn drop(&mut self) {
        self.seal();
    }
}
