//! The write pause: a time throughout which some write was waiting, and none was acknowledged.
//!
//! A write also waits while a client that writes has no connection. Idle time never counts, and
//! neither does the end of a client's own session.

use std::collections::BTreeMap;
use std::ops::Range;

use zklab_check::history::{HistoryLine, OpKind, OpLine, Outcome};

/// What one client of a workload is waiting for.
#[derive(Clone, Debug, Default)]
struct ClientWait {
    has_written: bool,
    has_closed: bool,
    /// Since when the client has had no connection, or a write without a response.
    since_us: Option<u64>,
}

/// Record of when writes waited, and when one was acknowledged. All times are on one clock.
#[derive(Clone, Debug, Default)]
pub struct WriteWaits {
    /// The waits that have ended.
    waits: Vec<Range<u64>>,
    acks_us: Vec<u64>,
    clients: BTreeMap<u32, ClientWait>,
    /// The time up to which the pauses have been taken.
    taken_until_us: u64,
}

impl WriteWaits {
    /// Records that a write was waiting.
    pub fn add_wait(&mut self, during: Range<u64>) {
        self.waits.push(during);
    }

    /// Records that a write was acknowledged.
    pub fn add_ack(&mut self, at_us: u64) {
        self.acks_us.push(at_us);
    }

    /// Records a line of a workload's history. Client 0 only does the setup.
    pub fn add_line(&mut self, line: &HistoryLine<'_>) {
        match line {
            HistoryLine::Op(op) if op.client > 0 => self.add_op(op),
            HistoryLine::Lost(mark) if mark.client > 0 => {
                let client = self.clients.entry(mark.client).or_default();
                if client.has_written && !client.has_closed {
                    client.since_us.get_or_insert(mark.at);
                }
            }
            HistoryLine::Open(mark) => self.end_wait(mark.client, mark.at),
            _ => {}
        }
    }

    fn add_op(&mut self, op: &OpLine<'_>) {
        let client = self.clients.entry(op.client).or_default();
        client.has_closed = op.kind == OpKind::Close;
        let is_write = op.kind.is_write() && !client.has_closed;
        client.has_written |= is_write;

        if op.outcome == Outcome::Unknown {
            if is_write {
                client.since_us = Some(client.since_us.map_or(op.t0, |us| us.min(op.t0)));
            }
            return;
        }

        // The third-party client does not report every new connection.
        self.end_wait(op.client, op.t1);
        if is_write {
            self.add_wait(op.t0..op.t1);
        }
        if op.outcome == Outcome::Ok && op.kind.is_write() {
            self.add_ack(op.t1);
        }
    }

    /// Records that a client waits from `at_us` on, unless it already does.
    pub fn begin_wait(&mut self, client: u32, at_us: u64) {
        let client = self.clients.entry(client).or_default();
        client.since_us.get_or_insert(at_us);
    }

    /// Records that a client no longer waits.
    pub fn end_wait(&mut self, client: u32, at_us: u64) {
        let client = self.clients.get_mut(&client);
        if let Some(since_us) = client.and_then(|client| client.since_us.take()) {
            self.add_wait(since_us..at_us);
        }
    }

    /// Returns the parts of the pauses that lie within `period`, in time order.
    pub fn pauses_within(&self, period: &Range<u64>) -> Vec<Range<u64>> {
        let open_waits = self.clients.values().filter_map(|client| client.since_us);
        let open_waits = open_waits.map(|since_us| since_us..period.end);
        let clipped = (self.waits.iter().cloned().chain(open_waits))
            .map(|wait| wait.start.max(period.start)..wait.end.min(period.end));
        let mut waits = Vec::from_iter(clipped.filter(|wait| !wait.is_empty()));
        waits.sort_unstable_by_key(|wait| wait.start);

        let mut merged: Vec<Range<u64>> = Vec::new();
        for wait in waits {
            match merged.last_mut() {
                Some(last) if wait.start <= last.end => last.end = last.end.max(wait.end),
                _ => merged.push(wait),
            }
        }

        let mut acks_us = self.acks_us.clone();
        acks_us.sort_unstable();
        let mut acks_us = acks_us.into_iter().peekable();

        let mut pauses = Vec::new();
        for mut rest in merged {
            while let Some(ack_us) = acks_us.next_if(|ack_us| *ack_us < rest.end) {
                if ack_us > rest.start {
                    pauses.push(rest.start..ack_us);
                    rest.start = ack_us;
                }
            }
            pauses.push(rest);
        }
        pauses
    }

    /// Returns the pause that has not ended at `now_us`, if there is one.
    pub fn open_pause(&self, now_us: u64) -> Option<Range<u64>> {
        let mut pauses = self.pauses_within(&(self.taken_until_us..now_us));
        pauses.pop_if(|pause| pause.end == now_us)
    }

    /// Returns the longest pause up to the last acknowledgement before `until_us`, and forgets
    /// everything up to that acknowledgement.
    pub fn take_longest_before(&mut self, until_us: u64) -> Option<Range<u64>> {
        let earlier_us = self.acks_us.iter().copied().filter(|us| *us < until_us);
        self.take_longest_until(earlier_us.max()?)
    }

    /// Returns the longest pause up to `until_us`, and forgets everything up to then.
    pub fn take_longest_until(&mut self, until_us: u64) -> Option<Range<u64>> {
        let pauses = self.pauses_within(&(self.taken_until_us..until_us));

        self.taken_until_us = self.taken_until_us.max(until_us);
        self.acks_us.retain(|us| *us > until_us);
        self.waits.retain(|wait| wait.end > until_us);
        pauses.into_iter().max_by_key(crate::length_us)
    }
}
