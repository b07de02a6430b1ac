//! The threads that take cases from the queue and run them.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, mpsc};
use std::thread;

use super::{ChaosRound, RunOptions, skipped_record};
use crate::clock::now_us;
use crate::command::queue::{CaseQueue, QueuedCase};
use crate::command::{interrupt, target_lab};
use crate::error::{ErrorContext as _, LabError};
use crate::scenario::runner::kubernetes::ClusterTarget;
use crate::scenario::{Case, RunRecord, Verdict};

/// A finished case with its record, or the error that ends the whole invocation.
type CaseResult = Result<(QueuedCase, RunRecord), LabError>;

/// State that the worker threads share.
pub(super) struct SharedQueue {
    pub(super) queue: Mutex<CaseQueue>,
    /// The cases that have started and are not cleaned up yet, by run directory.
    pub(super) running: Mutex<BTreeMap<PathBuf, Case>>,
    /// When set, no more cases are started.
    pub(super) stop: AtomicBool,
    round: Option<ChaosRound>,
    cluster: Option<Arc<ClusterTarget>>,
}

pub(super) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl SharedQueue {
    /// Starts the worker threads, and returns their state and the receiver of their results.
    pub(super) fn start_workers(
        queue: CaseQueue,
        options: &RunOptions,
    ) -> Result<(Arc<Self>, mpsc::Receiver<CaseResult>), LabError> {
        let work = Arc::new(Self {
            queue: Mutex::new(queue),
            running: Mutex::default(),
            stop: AtomicBool::new(false),
            round: options.round.clone(),
            cluster: options.cluster.clone(),
        });
        let (sender, results) = mpsc::sync_channel(options.jobs.into());
        // A worker cannot know whether its find will be accepted.
        let fail_fast = options.fail_fast && !options.finds.has_signatures();
        for _ in 0..options.jobs {
            let (work, sender) = (Arc::clone(&work), sender.clone());
            thread::Builder::new()
                .spawn(move || work.run_worker(&sender, fail_fast))
                .doing(|| "cannot start a thread".to_owned())?;
        }
        Ok((work, results))
    }

    /// Returns true if a local case has started its workload, and so has a result after an interrupt.
    pub(super) fn has_records_to_check(&self) -> bool {
        self.cluster.is_none()
            && lock(&self.running)
                .keys()
                .any(|dir| dir.join("history.ndjson").exists())
    }

    /// Ends the running cases. On a cluster, waits until they have removed what they created.
    pub(super) fn abort(&self, results: &mpsc::Receiver<CaseResult>, print: impl Fn(&str)) {
        self.stop.store(true, Ordering::Relaxed);
        let Some(cluster) = &self.cluster else {
            return lock(&self.running).values().for_each(target_lab::abort);
        };
        print("cleaning up the cluster; interrupt again to let that continue in the background");
        cluster.interrupt();
        for (_, record) in results.iter().flatten() {
            print(&format!("{}: {}", record.label(), record.message));
        }
    }

    /// Runs cases from the queue and sends each result.
    fn run_worker(&self, sender: &mpsc::SyncSender<CaseResult>, fail_fast: bool) {
        while !self.stop.load(Ordering::Relaxed) && !interrupt::is_requested() {
            let next = lock(&self.queue).pop_case_within_deadline(now_us());
            let Some(next) = next else { break };
            let done =
                next.and_then(|queued| self.run_case(&queued).map(|record| (queued, record)));
            let must_stop = done.as_ref().map_or(true, |(_, record)| {
                fail_fast && !matches!(record.verdict, Verdict::Pass | Verdict::Inconclusive)
            });
            self.stop.fetch_or(must_stop, Ordering::Relaxed);
            if sender.send(done).is_err() {
                break;
            }
        }
    }

    fn run_case(&self, queued: &QueuedCase) -> Result<RunRecord, LabError> {
        let case = &queued.case;
        if let Some(why) = &queued.unsupported {
            return Ok(skipped_record(case, why, self.cluster.as_deref()));
        }
        lock(&self.running).insert(case.folder.clone(), case.clone());
        let begun = now_us();
        let (command, end_us) = self
            .round
            .clone()
            .map(|round| (round.repeat_command, round.end_us))
            .unzip();
        let record = match &self.cluster {
            Some(cluster) => cluster.run(case)?,
            None => case.run_round(command, end_us.flatten(), interrupt::is_requested)?,
        };
        lock(&self.queue).record_duration(&case.plan, now_us() - begun);
        Ok(record)
    }
}
