//! Job queue of the storage thread, which runs the jobs in order.

use std::sync::Arc;
use std::sync::mpsc::{Sender, channel};
use std::thread::{self, JoinHandle};

use super::backlog::DiskBacklog;
use super::{Job, Worker};

/// Handle for submitting jobs to the storage thread.
#[derive(Clone)]
pub(crate) struct JobQueue {
    jobs: Sender<Job>,
    backlog: Arc<DiskBacklog>,
}

impl JobQueue {
    /// Starts the thread. It ends after [`Job::Stop`], or after it has reported an error.
    pub(super) fn spawn(mut worker: Worker) -> std::io::Result<(Self, JoinHandle<()>)> {
        let (jobs, waiting) = channel();
        let backlog = Arc::clone(&worker.backlog);

        let run = move || {
            while let Ok(first) = waiting.recv() {
                match worker.run_jobs_with_one_fsync(first, &waiting) {
                    Ok(true) => {}
                    Ok(false) => return,
                    Err(error) => return worker.host.driver.storage_failed(error),
                }
            }
        };
        let thread = thread::Builder::new().name("storage".to_owned());
        Ok((Self { jobs, backlog }, thread.spawn(run)?))
    }

    pub(crate) fn push(&self, job: Job) {
        if let Job::Batch(writes, ..) = &job {
            self.backlog.add(self.backlog.accounted_bytes(writes));
        }
        let _ = self.jobs.send(job);
    }
}
