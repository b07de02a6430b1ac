//! Job queue of the storage worker. Jobs run on the storage thread or, for an uncontended write,
//! inline on the event-loop thread.
//!
//! Invariant: there is one queue and one [`Worker`], so jobs run in order on either thread.

use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread::{self, JoinHandle, Thread};

use parking_lot::Mutex;
use tokio::sync::Notify;

use super::{DiskBacklog, Job, Worker};

/// Handle for submitting jobs to the storage worker.
#[derive(Clone)]
pub(in crate::runtime) struct Desk {
    jobs: Sender<Job>,
    shared: Arc<Shared>,
    thread: Thread,
}

struct Shared {
    /// `None` once the worker has stopped, on request or after reporting an error.
    worker: Mutex<Option<(Worker, Receiver<Job>)>>,
    bell: Notify,
    backlog: Arc<DiskBacklog>,
}

impl Desk {
    pub(super) fn open(worker: Worker) -> std::io::Result<(Self, JoinHandle<()>)> {
        let (jobs, waiting) = channel();
        let shared = Arc::new(Shared {
            backlog: Arc::clone(&worker.backlog),
            worker: Mutex::new(Some((worker, waiting))),
            bell: Notify::new(),
        });
        let theirs = Arc::clone(&shared);
        let running = thread::Builder::new()
            .name("storage".to_owned())
            .spawn(move || {
                loop {
                    // Drain the queue before parking, because a wait inside a round may have
                    // consumed the unpark token.
                    while round(&mut theirs.worker.lock()) {}
                    if theirs.worker.lock().is_none() {
                        return;
                    }
                    thread::park();
                }
            })?;
        let thread = running.thread().clone();
        Ok((
            Self {
                jobs,
                shared,
                thread,
            },
            running,
        ))
    }

    pub(in crate::runtime) fn push(&self, job: Job) {
        self.enqueue(job);
        self.thread.unpark();
    }

    /// Queues an uncontended job. If the disk is idle and fast, notifies [`Self::inline_trigger`]
    /// instead of waking the storage thread.
    pub(in crate::runtime) fn push_alone(&self, job: Job) {
        let idle = self.shared.worker.try_lock();
        if !idle.is_some_and(|idle| idle.as_ref().is_some_and(|(worker, _)| worker.is_quick())) {
            return self.push(job);
        }
        self.enqueue(job);
        self.shared.bell.notify_one();
    }

    fn enqueue(&self, job: Job) {
        if let Job::Batch(writes, ..) = &job {
            let backlog = &self.shared.backlog;
            backlog.add(backlog.weight(writes));
        }
        let _ = self.jobs.send(job);
    }

    /// Returns the signal on which the event-loop thread must call [`Self::run_inline`].
    pub(in crate::runtime) fn bell(&self) -> &Notify {
        &self.shared.bell
    }

    /// Runs the queued jobs on the calling thread, unless the storage thread is already working.
    pub(in crate::runtime) fn help(&self) {
        match self.shared.worker.try_lock() {
            Some(mut worker) => drop(round(&mut worker)),
            None => self.thread.unpark(),
        }
    }
}

/// Runs the queued jobs, and returns true if there were any.
fn round(place: &mut Option<(Worker, Receiver<Job>)>) -> bool {
    let Some((worker, jobs)) = place else {
        return false;
    };
    let Ok(first) = jobs.try_recv() else {
        return false;
    };
    let goes_on = worker.round(first, jobs).unwrap_or_else(|error| {
        worker.host.core.storage_failed(error);
        false
    });
    if !goes_on {
        *place = None;
    }
    true
}
