//! Encodes each watch event once, however many connections get it.
//!
//! The events of a commit fill blocks. A connection's output refers to ranges of them, and
//! consecutive events need only one reference.

use std::ops::Range;
use std::sync::Arc;

use zkd_proto::ids::Zxid;
use zkd_proto::record::data::{Id, perms};

use crate::auth::{AuthConfig, ParsedAcl};
use crate::pipeline::admission::budget::{ALLOWANCE_BYTES, Account, ClientBudget, SMALL_BYTES};
use crate::pipeline::output::{Output, SharedPart};
use crate::pipeline::reply;
use crate::tree::EventKind;

/// Returns true if a watcher with `ids` gets the events of a znode with `acl`.
#[inline]
pub(super) fn may_receive_event(auth: &AuthConfig, acl: &ParsedAcl, ids: &[Id]) -> bool {
    auth.permits_or_skips_acl(acl, perms::READ, ids)
}

/// Block of events that is being filled. Output that refers to it can be sent once it is sealed.
pub(super) struct EventBlock<'a> {
    budget: &'a Arc<ClientBudget>,
    bytes: Vec<u8>,
    /// Offset of the current event, or of the current sequence of events.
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
        self.begin_next();
        reply::append_watch_event(&mut self.bytes, kind, path, zxid);
        self.bytes.len() - self.start
    }

    /// Adds a sequence of encoded events, which then counts as the current event.
    pub(super) fn push_encoded<'e>(&mut self, events: impl IntoIterator<Item = &'e [u8]>) {
        self.begin_next();
        for part in events {
            self.bytes.extend_from_slice(part);
        }
    }

    fn begin_next(&mut self) {
        // One reference keeps a whole block in memory.
        if self.shared_len >= ALLOWANCE_BYTES {
            self.seal();
        }
        self.start = self.shared_len;
        self.bytes.truncate(self.start);
    }

    /// Appends the current event to the output of one of its `watchers`.
    pub(super) fn append_to(&mut self, out: &mut Output, watchers: usize) {
        self.append_range_to(out, 0..self.bytes.len() - self.start, watchers);
    }

    /// Appends a `range` of the current sequence of events to the output of one of its `watchers`.
    #[inline]
    pub(super) fn append_range_to(
        &mut self,
        out: &mut Output,
        range: Range<usize>,
        watchers: usize,
    ) {
        let start = self.start + range.start;
        let event = &self.bytes[start..self.start + range.end];
        if watchers == 1 || out.len() + event.len() < SMALL_BYTES {
            out.push_event(event);
        } else {
            out.push_shared_event(event, self.part.get_or_insert_default(), start);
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
