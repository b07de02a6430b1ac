//! What a case is doing, for the command that shows it.
//!
//! The case never waits for its reader, because a slow terminal would change the timing.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use zklab_base::time_text::format_offset;

/// Handle of one case's progress. The default records nothing.
#[derive(Clone, Debug, Default)]
pub struct CaseProgress(Option<Arc<Mutex<ProgressState>>>);

#[derive(Debug, Default)]
struct ProgressState {
    /// The lines that the reader has not taken yet.
    lines: Vec<String>,
    /// The activities that have not ended, oldest first.
    activities: Vec<ActivityState>,
    next_id: u64,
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

    /// Returns the lines that were added since the last call.
    #[must_use]
    pub fn take_lines(&self) -> Vec<String> {
        let lines = self
            .state()
            .map(|mut state| std::mem::take(&mut state.lines));
        lines.unwrap_or_default()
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
            state
                .lines
                .push(format!("{:>9}  {text}", format_offset(t_us)));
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
