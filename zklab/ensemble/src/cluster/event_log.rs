//! Ordered log of a lab's events, which subscribers can follow from any position.

use std::collections::VecDeque;
use std::sync::Mutex;

use tokio::sync::watch;
use zklab_base::clock::now_us;
use zklab_base::event::{EventSource, LabEvent, LabEventKind};
use zklab_base::id::NodeId;

/// Maximum number of events kept. A subscriber that falls further behind misses the oldest.
const EVENTS_MAX: usize = 200_000;

/// Bounded in-memory log of lab events, numbered from 1.
#[derive(Debug)]
pub struct EventLog {
    lab: String,
    /// Time on the system clock to which event times are relative.
    start_us: u64,
    events: Mutex<VecDeque<LabEvent>>,
    /// Publishes the last sequence number to subscribers.
    last_seq: watch::Sender<u64>,
}

impl EventLog {
    /// Creates an empty log whose event times are relative to `start_us`.
    #[must_use]
    pub fn new(lab: &str, start_us: u64) -> Self {
        Self {
            lab: lab.to_owned(),
            start_us,
            events: Mutex::default(),
            last_seq: watch::Sender::new(0),
        }
    }

    /// Appends an event that happened at `at_us` on the system clock.
    pub fn push(&self, at_us: u64, node: Option<NodeId>, src: EventSource, kind: LabEventKind) {
        let mut events = self.lock();
        let seq = *self.last_seq.borrow() + 1;
        events.push_back(LabEvent {
            v: 1,
            seq,
            t_us: self.since_start(at_us),
            lab: self.lab.clone(),
            node,
            src,
            kind,
        });
        if events.len() > EVENTS_MAX {
            events.pop_front();
        }
        drop(events);
        self.last_seq.send_replace(seq);
    }

    /// Converts a time on the system clock to microseconds since the start of the log.
    #[must_use]
    pub fn since_start(&self, at_us: u64) -> u64 {
        at_us.saturating_sub(self.start_us)
    }

    /// Returns the current time in microseconds since the start of the log.
    #[must_use]
    pub fn elapsed_us(&self) -> u64 {
        self.since_start(now_us())
    }

    /// Returns the sequence number of the last event.
    #[must_use]
    pub fn last_seq(&self) -> u64 {
        *self.last_seq.borrow()
    }

    /// Returns a receiver that is notified of every new event.
    #[must_use]
    pub fn subscribe(&self) -> watch::Receiver<u64> {
        self.last_seq.subscribe()
    }

    /// Returns the events whose sequence number is greater than `seq`.
    #[must_use]
    pub fn after(&self, seq: u64) -> Vec<LabEvent> {
        let events = self.lock();
        let first = events.partition_point(|event| event.seq <= seq);
        events.range(first..).cloned().collect()
    }

    /// Returns at most `count` consecutive events, half of them before a time on the event timeline.
    #[must_use]
    pub fn around(&self, t_us: u64, count: u64) -> Vec<LabEvent> {
        let count = usize::try_from(count).unwrap_or(usize::MAX);
        let events = self.lock();
        let middle = events.iter().take_while(|event| event.t_us < t_us).count();
        let window = events.range(middle.saturating_sub(count / 2)..).take(count);
        window.cloned().collect()
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, VecDeque<LabEvent>> {
        self.events
            .lock()
            .expect("the event log mutex is not poisoned")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn events_are_numbered_from_one_and_read_from_any_point() {
        let event_log = EventLog::new("x", 1_000);
        for ms in 1..=3 {
            event_log.push(
                1_000 + ms,
                None,
                EventSource::Host,
                LabEventKind::HostStall { ms },
            );
        }
        let seqs: Vec<(u64, u64)> = event_log.after(1).iter().map(|e| (e.seq, e.t_us)).collect();
        assert_eq!(seqs, [(2, 2), (3, 3)]);
        assert_eq!(event_log.last_seq(), 3);
        assert!(event_log.after(3).is_empty());

        for (t_us, expected) in [(1, [1, 2]), (2, [1, 2]), (3, [2, 3])] {
            let window = event_log.around(t_us, 2);
            assert_eq!(
                Vec::from_iter(window.iter().map(|event| event.seq)),
                expected
            );
        }
    }
}
