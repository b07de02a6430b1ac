//! Job queue of the storage worker. Jobs run on the storage thread or, for an uncontended write,
//! inline on the event-loop thread.
//!
//! Invariant: there is one queue and one [`Worker`], so jobs run in order on either thread.

use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread::{self, JoinHandle, Thread};

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;

use super::backlog::DiskBacklog;
use super::{Job, Worker};

/// Handle for submitting jobs to the storage worker.
#[derive(Clone)]
pub(crate) struct JobQueue {
    jobs: Sender<Job>,
    shared: Arc<QueueState>,
    thread: Thread,
}

struct QueueState {
    /// `None` once the worker has stopped, on request or after reporting an error.
    worker: Mutex<Option<(Worker, Receiver<Job>)>>,
    inline_trigger: Notify,
    backlog: Arc<DiskBacklog>,
}

impl JobQueue {
    pub(super) fn spawn(worker: Worker) -> std::io::Result<(Self, JoinHandle<()>)> {
        let (jobs, waiting) = channel();
        let shared = Arc::new(QueueState {
            backlog: Arc::clone(&worker.backlog),
            worker: Mutex::new(Some((worker, waiting))),
            inline_trigger: Notify::new(),
        });

        let state = Arc::clone(&shared);
        let running = thread::Builder::new()
            .name("storage".to_owned())
            .spawn(move || {
                loop {
                    // Drain the queue before parking, because a wait inside a round may have
                    // consumed the unpark token.
                    while run_queued(&mut state.worker.lock(), false) {}
                    if state.worker.lock().is_none() {
                        return;
                    }
                    thread::park();
                }
            })?;

        let thread = running.thread().clone();
        let queue = Self {
            jobs,
            shared,
            thread,
        };
        Ok((queue, running))
    }

    pub(crate) fn push(&self, job: Job) {
        self.enqueue(job);
        self.thread.unpark();
    }

    /// Queues an uncontended job. If the disk is idle and fast, notifies [`Self::inline_trigger`]
    /// instead of waking the storage thread.
    pub(crate) fn push_inline(&self, job: Job) {
        let idle = self.shared.worker.try_lock();
        if !idle.is_some_and(|idle| {
            idle.as_ref()
                .is_some_and(|(worker, _)| worker.is_fsync_fast())
        }) {
            return self.push(job);
        }
        self.enqueue(job);
        self.shared.inline_trigger.notify_one();
    }

    fn enqueue(&self, job: Job) {
        if let Job::Batch(writes, ..) = &job {
            let backlog = &self.shared.backlog;
            backlog.add(backlog.accounted_bytes(writes));
        }
        let _ = self.jobs.send(job);
    }

    /// Returns the signal on which the event-loop thread must call [`Self::run_inline`].
    pub(crate) fn inline_trigger(&self) -> &Notify {
        &self.shared.inline_trigger
    }

    /// Runs the queued jobs on the calling thread, unless the storage thread is already working.
    pub(crate) fn run_inline(&self) -> Option<InlineRun<'_>> {
        let Some(mut worker) = self.shared.worker.try_lock() else {
            self.thread.unpark();
            return None;
        };
        run_queued(&mut worker, true);
        Some(InlineRun(worker))
    }
}

/// Reports the last fsync of an inline run when it is dropped. Inside the runtime, that wakes the
/// driver without a system call. The worker stays locked, so no later report can overtake it.
pub(crate) struct InlineRun<'a>(MutexGuard<'a, Option<(Worker, Receiver<Job>)>>);

impl Drop for InlineRun<'_> {
    fn drop(&mut self) {
        if let Some((Worker { host, .. }, _)) = &mut *self.0 {
            for input in host.held_completions.take().unwrap_or_default() {
                host.driver.send_input(input);
            }
        }
    }
}

/// Runs the queued jobs, and returns true if there were any.
fn run_queued(slot: &mut Option<(Worker, Receiver<Job>)>, is_inline: bool) -> bool {
    let Some((worker, jobs)) = slot else {
        return false;
    };
    let Ok(first) = jobs.try_recv() else {
        return false;
    };
    let is_running = worker
        .run_jobs_with_one_fsync(first, jobs, is_inline)
        .unwrap_or_else(|error| {
            worker.host.driver.storage_failed(error);
            false
        });
    if !is_running {
        *slot = None;
    }
    true
}
