//! What a case is doing, for the command that shows it.
//!
//! The case never waits for its reader, because a slow terminal would change the timing. For
//! the same reason, it is the reader's thread that derives the timeline from the lab's events.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use zklab_account::RunningLog;
use zklab_base::clock::now_us;
use zklab_base::time_text::format_offset;
use zklab_net::links::dissect::REPORT_DELAY_MAX;

use crate::observe::events::ReceivedEvents;

/// Handle of one case's progress. The default records nothing.
#[derive(Clone, Debug, Default)]
pub struct CaseProgress(Option<Arc<Mutex<ProgressState>>>);

#[derive(Debug, Default)]
struct ProgressState {
    /// The runner's own lines that the reader has not taken yet, each with its time.
    lines: Vec<(u64, String)>,
    /// The source of the timeline, unless the reader is using it.
    timeline: Option<TimelineSource>,
    /// Time on the event timeline after which the events are no part of the case's account.
    timeline_end_us: Option<u64>,
    /// The activities that have not ended, oldest first.
    activities: Vec<ActivityState>,
    next_id: u64,
}

/// The events of a case's lab, and the log that has processed some of them.
#[derive(Debug)]
struct TimelineSource {
    events: Arc<ReceivedEvents>,
    /// Start of the event timeline on the system clock.
    start_us: u64,
    read_count: usize,
    log: RunningLog,
}

impl TimelineSource {
    /// Returns the new lines of the events before `end_us`, and the time up to which they are complete.
    fn take_lines(&mut self, end_us: Option<u64>, has_ended: bool) -> (Vec<(u64, String)>, u64) {
        let mut events = self
            .events
            .with(|events| events[self.read_count..].to_vec());
        self.read_count += events.len();
        events.retain(|event| end_us.is_none_or(|us| event.t_us < us));
        self.log.extend(events);

        let now_us = now_us().saturating_sub(self.start_us);
        let until_us = now_us.saturating_sub(REPORT_DELAY_MAX.as_micros() as u64);
        let lines = match has_ended {
            true => self.log.take_last_lines(end_us.unwrap_or(now_us)),
            false => self.log.take_lines(until_us),
        };
        let timed = lines.into_iter().map(|line| (line.at_us(), line.text));
        (timed.collect(), until_us)
    }
}

#[derive(Debug)]
struct ActivityState {
    id: u64,
    text: String,
    began: Instant,
    /// The part of the activity that the supervisor has reported last.
    detail: Option<String>,
}

/// Something that a case does until this value is dropped.
#[derive(Debug)]
#[must_use]
pub(crate) struct Activity {
    progress: CaseProgress,
    id: u64,
}

impl CaseProgress {
    /// Creates a handle that records.
    #[must_use]
    pub fn recording() -> Self {
        Self(Some(Arc::default()))
    }

    /// Returns the new lines in time order. The most recent ones follow later, unless the case has ended.
    #[must_use]
    pub fn take_lines(&self, has_ended: bool) -> Vec<String> {
        let taken = self
            .state()
            .map(|mut state| (state.timeline.take(), state.timeline_end_us));
        let (mut timeline, end_us) = taken.unwrap_or_default();
        let taken = (timeline.as_mut()).map(|timeline| timeline.take_lines(end_us, has_ended));
        let (mut lines, until_us) = taken.unwrap_or((Vec::new(), u64::MAX));

        if let Some(mut state) = self.state() {
            state.timeline = state.timeline.take().or(timeline);
            let is_due =
                |line: &mut (u64, String)| has_ended || RunningLog::is_final(line.0, until_us);
            lines.extend(state.lines.extract_if(.., is_due));
        }

        lines.sort_by_key(|(t_us, _)| *t_us);
        let format = |(t_us, text)| format!("{:>9}  {text}", format_offset(t_us));
        lines.into_iter().map(format).collect()
    }

    /// Adds the timeline of a lab's events from `begin_us` on. `start_us` is its start on the system clock.
    pub(crate) fn follow(&self, events: &Arc<ReceivedEvents>, start_us: u64, begin_us: u64) {
        if let Some(mut state) = self.state() {
            state.timeline_end_us = None;
            state.timeline = Some(TimelineSource {
                events: Arc::clone(events),
                start_us,
                read_count: 0,
                log: RunningLog::new(begin_us),
            });
        }
    }

    /// Leaves out the events from a time on the event timeline on, unless the timeline has ended.
    pub(crate) fn end_timeline(&self, end_us: u64) {
        if let Some(mut state) = self.state() {
            state.timeline_end_us.get_or_insert(end_us);
        }
    }

    /// Describes the newest activity that has not ended, and returns when it began.
    #[must_use]
    pub fn current(&self) -> Option<(String, Instant)> {
        let state = self.state()?;
        let activity = state.activities.last()?;
        let text = match &activity.detail {
            Some(detail) => format!("{}: {detail}", activity.text),
            None => activity.text.clone(),
        };
        Some((text, activity.began))
    }

    /// Adds a line about something that happened at a time on the event timeline.
    pub(crate) fn add_line(&self, t_us: u64, text: &str) {
        if let Some(mut state) = self.state() {
            state.lines.push((t_us, text.to_owned()));
        }
    }

    pub(crate) fn begin(&self, text: impl Into<String>) -> Activity {
        let mut id = 0;
        if let Some(mut state) = self.state() {
            id = state.next_id;
            state.next_id += 1;
            state.activities.push(ActivityState {
                id,
                text: text.into(),
                began: Instant::now(),
                detail: None,
            });
        }
        Activity {
            progress: self.clone(),
            id,
        }
    }

    /// Returns a function that sets the detail of the activity that is now the newest.
    pub(super) fn detail_setter(&self) -> impl Fn(String) + Send + use<> {
        let progress = self.clone();
        let id = self
            .state()
            .and_then(|state| Some(state.activities.last()?.id));
        move |detail| {
            let Some(mut state) = progress.state() else {
                return;
            };
            let mut activities = state.activities.iter_mut();
            if let Some(activity) = activities.find(|activity| Some(activity.id) == id) {
                activity.detail = Some(detail);
            }
        }
    }

    fn state(&self) -> Option<MutexGuard<'_, ProgressState>> {
        let state = self.0.as_ref()?;
        Some(state.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

impl Drop for Activity {
    fn drop(&mut self) {
        if let Some(mut state) = self.progress.state() {
            state.activities.retain(|activity| activity.id != self.id);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn newest_activity_that_has_not_ended_is_current() {
        let progress = CaseProgress::recording();
        let first = progress.begin("restart");
        let (_, began) = progress.current().unwrap();
        let set_detail = progress.detail_setter();
        let second = progress.begin("exec");
        set_detail("n2".to_owned());
        assert_eq!(progress.current().unwrap().0, "exec");

        drop(second);
        assert_eq!(progress.current(), Some(("restart: n2".to_owned(), began)));
        drop(first);
        assert_eq!(progress.current(), None);
    }
}
