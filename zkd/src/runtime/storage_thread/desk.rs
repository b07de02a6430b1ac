//! Who does the jobs of storage: its own thread, or for a write that is alone the server's (`runtime::stand_in`).
//!
//! Law kept here: there is one queue and one [`Worker`], so jobs are done in their order whoever does them.

use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread::{self, JoinHandle, Thread};

use parking_lot::Mutex;
use tokio::sync::Notify;

use super::{DiskBacklog, Job, Worker};

/// Where jobs are handed over.
#[derive(Clone)]
pub(in crate::runtime) struct Desk {
    jobs: Sender<Job>,
    shared: Arc<Shared>,
    thread: Thread,
}

struct Shared {
    /// `None` once it has ended: it had a reason, which it told.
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
                    // Not one round for each waking: whatever else a round waits for may use a waking up.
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

    /// Hands over a job that nobody waits behind. If the disk is idle and quick, [`Self::bell`] rings for it.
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

    /// Whoever hears it calls [`Self::help`].
    pub(in crate::runtime) fn bell(&self) -> &Notify {
        &self.shared.bell
    }

    /// Does the jobs that wait on this thread, unless the storage thread is at work.
    pub(in crate::runtime) fn help(&self) {
        match self.shared.worker.try_lock() {
            Some(mut worker) => drop(round(&mut worker)),
            None => self.thread.unpark(),
        }
    }
}

/// Does the jobs that wait; whether there were any.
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
