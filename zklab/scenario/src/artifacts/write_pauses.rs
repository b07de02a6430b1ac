//! The write pauses of a run, from the waits of all its clients that write: the workload, the
//! writers and the canaries. Times are in microseconds on the event timeline.

use std::cmp::max_by_key;
use std::ops::Range;

use zklab_account::length_us;
use zklab_account::write_pause::WriteWaits;
use zklab_ensemble::load::session_log::ClientRole;
use zklab_ensemble::load::{canaries, monitors};

use super::facts::RunFacts;

/// Note for a write pause that was measured as a gap between the workload's writes.
pub(crate) const IDLE_TIME_NOTE: &str =
    "the write pause includes the time in which no client wrote";

/// The write pauses from the first step until the workload was stopped, each list in time order.
#[derive(Clone, Debug, Default)]
pub(crate) struct WritePauses {
    /// The pauses of all clients together, if the run had writers. One of them waits on each
    /// server, so no single server explains such a pause.
    pub(crate) of_writers: Vec<Range<u64>>,
    /// The pauses in which a client is known to have waited.
    pub(crate) observed: Vec<Range<u64>>,
    /// The pauses for the account. They differ from `observed` only in an older run.
    pub(crate) reported: Vec<Range<u64>>,
    /// Says which idle time `reported` includes, if any.
    pub(crate) idle_time_note: Option<String>,
}

impl WritePauses {
    /// Combines the workload's waits, whose clock has `lab_start_us` at the start of the event
    /// timeline, with those that the facts record.
    pub(crate) fn new(mut waits: WriteWaits, facts: &RunFacts, lab_start_us: u64) -> Self {
        let workload = &facts.workload;
        let during = facts.begin_us..workload.stop_us.unwrap_or(0).max(facts.begin_us);
        let on_clock = |wait: &Range<u64>| wait.start + lab_start_us..wait.end + lab_start_us;
        let pauses_of = |waits: &WriteWaits| {
            let pauses = waits.pauses_within(&on_clock(&during)).into_iter();
            Vec::from_iter(pauses.map(|pause| pause.start - lab_start_us..pause.end - lab_start_us))
        };

        // The other clients bypass the relay, so they would hide a pause that its faults cause.
        let mut behind_relay = Vec::new();
        if facts.setup.has_workload_faults {
            behind_relay = pauses_of(&waits);
        }

        for (wait, is_acked) in waits_of_writers(facts, &during)
            .into_iter()
            .chain(waits_of_canaries(facts))
        {
            let wait = on_clock(&wait);
            if is_acked {
                waits.add_ack(wait.end);
            }
            waits.add_wait(wait);
        }
        let of_all = pauses_of(&waits);
        let observed = longest_of_both(&behind_relay, &of_all);

        let mut pauses = Self {
            of_writers: if facts.setup.has_writers {
                of_all
            } else {
                Vec::new()
            },
            reported: observed.clone(),
            observed,
            idle_time_note: None,
        };
        if let Some(wait) = &workload.assumed_wait_us
            && !pauses.observed.is_empty()
        {
            waits.add_wait(on_clock(wait));
            pauses.reported = pauses_of(&waits);
            pauses.idle_time_note = Some(IDLE_TIME_NOTE.to_owned());
        }
        if let Some(gap_us) = workload.canary_gap_us {
            pauses.limit_to_canary_gap(gap_us, facts.begin_us);
        }
        pauses
    }

    /// Applies the canaries' longest gap, of which only the length is known. No pause was longer.
    fn limit_to_canary_gap(&mut self, gap_us: u64, begin_us: u64) {
        let longest_us = self.reported.iter().map(length_us).max();
        if longest_us.is_some_and(|us| us < gap_us) {
            return;
        }

        if self.reported.is_empty() {
            self.reported.push(begin_us..begin_us + gap_us);
        }
        for pause in &mut self.reported {
            pause.end = pause.end.min(pause.start + gap_us);
        }
        self.idle_time_note = Some(format!(
            "the write pause includes up to {} ms between two writes of a canary, and its start \
             was not recorded",
            canaries::WRITE_INTERVAL.as_millis()
        ));
    }
}

/// Returns the writers' waits, each with whether an acknowledgement ended it. Only their
/// acknowledged writes are recorded, but a write is due at most one interval after each of them.
fn waits_of_writers(facts: &RunFacts, during: &Range<u64>) -> Vec<(Range<u64>, bool)> {
    if !facts.setup.has_writers {
        return Vec::new();
    }

    let sessions = facts.sessions.sessions.iter();
    let writers = sessions.filter(|session| session.role == ClientRole::Writer);
    let contacts = writers.flat_map(|session| &session.contacts);
    let mut waits =
        Vec::from_iter(contacts.map(|contact| (contact.sent_us..contact.answered_us, true)));

    let interval_us = monitors::WRITE_INTERVAL.as_micros() as u64;
    for gap in gaps(facts.sessions.write_acks_us(), during) {
        waits.push((gap.start + interval_us..gap.end, false));
    }
    waits
}

/// Returns the canaries' waits, each with whether an acknowledgement ended it.
fn waits_of_canaries(facts: &RunFacts) -> impl Iterator<Item = (Range<u64>, bool)> {
    facts.workload.canary_waits_us.iter().flatten().cloned()
}

/// Returns the pauses of both lists in time order. Of two that overlap, the longer remains.
fn longest_of_both(first: &[Range<u64>], second: &[Range<u64>]) -> Vec<Range<u64>> {
    let mut pauses = [first, second].concat();
    pauses.sort_unstable_by_key(|pause| pause.start);

    let mut longest: Vec<Range<u64>> = Vec::new();
    for pause in pauses {
        match longest.pop_if(|last| pause.start < last.end) {
            Some(last) => longest.push(max_by_key(last, pause, length_us)),
            None => longest.push(pause),
        }
    }
    longest
}

/// Divides `during` at the given times.
pub(crate) fn gaps(times_us: impl Iterator<Item = u64>, during: &Range<u64>) -> Vec<Range<u64>> {
    let inside = times_us.filter(|us| during.contains(us));
    let mut times_us = Vec::from_iter(inside.chain([during.start, during.end]));
    times_us.sort_unstable();
    times_us.windows(2).map(|pair| pair[0]..pair[1]).collect()
}
