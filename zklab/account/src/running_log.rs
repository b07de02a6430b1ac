//! The faults, heals, starts and elections of a timeline, each reported once while they happen.

use std::collections::BTreeSet;

use zklab_base::event::LabEvent;

use crate::builder::AccountBuilder;
use crate::model::are_simultaneous;
use crate::timeline::{LineKind, TimelineLine};

/// Time before the new events whose steps are read too, because they may belong to the same command,
/// in microseconds.
const CONTEXT_US: u64 = 1_000_000;

/// State machine that turns the events of a running lab into the lines of its timeline.
#[derive(Debug, Default)]
pub struct RunningLog {
    builder: AccountBuilder,
    /// Time before which nothing is reported.
    begin_us: u64,
    /// The events that a late one from another source may still precede.
    recent: Vec<LabEvent>,
    /// Time of the first processed event whose line may not have been reported.
    unreported_us: Option<u64>,
    /// The time, the kind and the position among equals of each line that has been reported.
    reported: BTreeSet<(u64, LineKind, usize)>,
}

impl RunningLog {
    /// Creates a log that starts at `begin_us`. It needs the earlier events too.
    pub fn new(begin_us: u64) -> Self {
        Self {
            begin_us,
            ..Self::default()
        }
    }

    /// Adds events, in any order.
    pub fn extend(&mut self, events: impl IntoIterator<Item = LabEvent>) {
        self.recent.extend(events);
    }

    /// Returns true if a line at `at_us` can no longer change once the events up to `until_us` are known.
    pub fn is_final(at_us: u64, until_us: u64) -> bool {
        at_us < until_us && !are_simultaneous(at_us, until_us)
    }

    /// Processes the events up to `until_us`, and returns the new lines that can no longer change.
    pub fn take_lines(&mut self, until_us: u64) -> Vec<TimelineLine> {
        self.take(until_us, |at_us| Self::is_final(at_us, until_us))
    }

    /// Processes the events up to the end of the lab, and returns all new lines.
    pub fn take_last_lines(&mut self, end_us: u64) -> Vec<TimelineLine> {
        self.take(end_us, |_| true)
    }

    fn take(&mut self, until_us: u64, is_final: impl Fn(u64) -> bool) -> Vec<TimelineLine> {
        self.recent.sort_by_key(|event| event.t_us);
        let count = self.recent.partition_point(|event| event.t_us <= until_us);
        for event in self.recent.drain(..count) {
            self.builder.observe(&event);
            let first_us = self.unreported_us.get_or_insert(event.t_us);
            *first_us = event.t_us.min(*first_us);
        }
        let Some(first_us) = self.unreported_us.take() else {
            return Vec::new();
        };

        let from_us = first_us.saturating_sub(CONTEXT_US).max(self.begin_us);
        let lines = self.builder.account(from_us..until_us).log_lines();
        let mut new_lines = Vec::new();
        for equals in lines.chunk_by(|first, second| first.order() == second.order()) {
            for (position, line) in equals.iter().enumerate() {
                let at_us = line.at_us();
                if !is_final(at_us) {
                    let next_us = self.unreported_us.get_or_insert(at_us);
                    *next_us = line.during_us.start.min(*next_us);
                } else if at_us >= first_us.max(self.begin_us)
                    && self.reported.insert((at_us, line.kind, position))
                {
                    new_lines.push(line.clone());
                }
            }
        }

        new_lines
    }
}
