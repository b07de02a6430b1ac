//! The threads that take cases from the queue and run them.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, mpsc};
use std::{fs, thread};

use zklab_base::clock::now_us;
use zklab_base::error::{ErrorContext as _, LabError};
use zklab_scenario::kubernetes::ClusterTarget;
use zklab_scenario::runner::{self, Driver, StopConditions};
use zklab_scenario::{Case, CaseProgress, Place, RunRecord, Verdict};

use super::queue::{CaseQueue, QueuedCase};
use super::{ChaosRound, RunOptions, target_lab};
use crate::context::interrupt;
use crate::report::run::SUMMARY_FILE;

/// Start of the name of the subdirectory with a spoiled attempt.
const ATTEMPT_PREFIX: &str = "attempt-";
/// Number of messages about a case that needs one attempt.
const EVENTS_PER_CASE: usize = 2;

/// Message of a worker thread.
pub(super) enum WorkerEvent {
    /// A case of the scenario with this index starts. The record stands for the case until it has
    /// a result.
    Started(usize, RunRecord, CaseProgress),
    /// The host has spoiled an attempt, and the next one starts.
    Retrying {
        spoiled: Box<RunRecord>,
        pending: RunRecord,
    },
    /// A case has ended, or was skipped without starting.
    Finished(Box<QueuedCase>, RunRecord),
    /// An error ends the whole command.
    Failed(LabError),
}

/// State that the worker threads share.
pub(super) struct SharedQueue {
    queue: Mutex<CaseQueue>,
    /// The cases that have started and are not cleaned up yet, by run directory.
    pub(super) running: Mutex<BTreeMap<PathBuf, Case>>,
    /// When set, no more cases are started.
    pub(super) stop: AtomicBool,
    retries: usize,
    round: Option<ChaosRound>,
    cluster: Option<Arc<ClusterTarget>>,
}

pub(super) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl SharedQueue {
    /// Starts the worker threads, and returns their state and the receiver of their messages.
    pub(super) fn start_workers(
        queue: CaseQueue,
        options: &RunOptions,
    ) -> Result<(Arc<Self>, mpsc::Receiver<WorkerEvent>), LabError> {
        let work = Arc::new(Self {
            queue: Mutex::new(queue),
            running: Mutex::default(),
            stop: AtomicBool::new(false),
            retries: options.retries.into(),
            round: options.round.clone(),
            cluster: options.cluster.clone(),
        });
        let (sender, results) = mpsc::sync_channel(usize::from(options.jobs) * EVENTS_PER_CASE);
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
    pub(super) fn abort(&self, results: &mpsc::Receiver<WorkerEvent>, print: impl Fn(&str)) {
        self.stop.store(true, Ordering::Relaxed);
        let Some(cluster) = &self.cluster else {
            return lock(&self.running).values().for_each(target_lab::abort);
        };
        print("cleaning up the cluster; interrupt again to let that continue in the background");
        cluster.interrupt();
        for event in results {
            if let WorkerEvent::Finished(_, record) = event {
                print(&format!("{}: {}", record.label(), record.message));
            }
        }
    }

    fn should_stop(&self) -> bool {
        self.stop.load(Ordering::Relaxed) || interrupt::is_requested()
    }

    /// Runs cases from the queue and sends each result.
    fn run_worker(&self, sender: &mpsc::SyncSender<WorkerEvent>, fail_fast: bool) {
        while !self.should_stop() {
            let result = match self.take_case(sender) {
                Some(Ok(queued)) => self
                    .run_case(&queued, sender)
                    .map(|record| (queued, record)),
                Some(Err(error)) => Err(error),
                None => break,
            };

            let must_stop = result.as_ref().map_or(true, |(_, record)| {
                fail_fast && !matches!(record.verdict, Verdict::Pass | Verdict::Inconclusive)
            });
            self.stop.fetch_or(must_stop, Ordering::Relaxed);

            let event = match result {
                Ok((queued, record)) => WorkerEvent::Finished(Box::new(queued), record),
                Err(error) => WorkerEvent::Failed(error),
            };
            if sender.send(event).is_err() {
                break;
            }
        }
    }

    /// Takes the next case, and reports that before any later case can be taken.
    fn take_case(
        &self,
        sender: &mpsc::SyncSender<WorkerEvent>,
    ) -> Option<Result<QueuedCase, LabError>> {
        let mut queue = lock(&self.queue);
        let mut next = queue.pop_case_within_deadline(now_us())?;
        if let Ok(queued) = &mut next
            && queued.unsupported.is_none()
        {
            queued.case.progress = CaseProgress::recording();
            let pending = self.pending_record(&queued.case, Vec::new());
            let event =
                WorkerEvent::Started(queued.scenario_index, pending, queued.case.progress.clone());
            sender.send(event).ok()?;
        }
        Some(next)
    }

    /// Returns the record that stands for a running case.
    fn pending_record(&self, case: &Case, earlier_attempts: Vec<String>) -> RunRecord {
        let mut record = case.skipped_record("the case had not finished");
        if let Some(round) = &self.round {
            record.repro.clone_from(&round.repeat_command);
        }

        RunRecord {
            verdict: Verdict::Interrupted,
            exit: Verdict::Interrupted.exit().code(),
            unfinished: true,
            earlier_attempts,
            folder: case.folder.display().to_string(),
            ..record
        }
    }

    /// Runs a case, and repeats it while the host spoils it and `--retries` and the time allow.
    fn run_case(
        &self,
        queued: &QueuedCase,
        sender: &mpsc::SyncSender<WorkerEvent>,
    ) -> Result<RunRecord, LabError> {
        let case = &queued.case;
        if let Some(why) = &queued.unsupported {
            return Ok(case.skipped_record(&why.cause));
        }
        lock(&self.running).insert(case.folder.clone(), case.clone());

        let mut earlier_attempts = Vec::new();
        loop {
            let begun_us = now_us();
            let mut record = self.run_attempt(case)?;
            let took_us = now_us() - begun_us;
            lock(&self.queue).record_duration(&case.plan, took_us);
            record.earlier_attempts.clone_from(&earlier_attempts);

            // A failed cleanup or an early end can replace the verdict of a spoiled attempt.
            let is_spoiled = record.spoiled_by_host
                && record.verdict == Verdict::Inconclusive
                && !record.unfinished;
            let may_retry = earlier_attempts.len() < self.retries
                && !self.should_stop()
                && lock(&self.queue).has_time_for(took_us, now_us());
            if !is_spoiled || !may_retry {
                return Ok(record);
            }

            earlier_attempts.push(record.message.clone());
            target_lab::delete_workload_znodes(case);
            set_attempt_aside(&case.folder, earlier_attempts.len())?;

            let pending = self.pending_record(case, earlier_attempts.clone());
            // Without a receiver, the command is about to exit.
            let _ = sender.send(WorkerEvent::Retrying {
                spoiled: Box::new(record),
                pending,
            });
        }
    }

    fn run_attempt(&self, case: &Case) -> Result<RunRecord, LabError> {
        let round = self.round.as_ref();
        let stop = match case.place {
            // A cluster has its own interrupt, which also cleans up.
            Place::Cluster(_) => StopConditions::default(),
            _ => StopConditions {
                repeat_command: round.map(|round| round.repeat_command.clone()),
                deadline_us: round.and_then(|round| round.end_us),
                is_interrupted: Some(interrupt::is_requested),
            },
        };
        runner::run(case, Driver::Plan, &stop)
    }
}

/// Moves the files of a spoiled attempt into a subdirectory of the run directory.
fn set_attempt_aside(run_dir: &Path, number: usize) -> Result<(), LabError> {
    let target = run_dir.join(format!("{ATTEMPT_PREFIX}{number}"));
    let context = || format!("cannot create {}", target.display());
    fs::create_dir(&target).doing(context)?;

    let entries = fs::read_dir(run_dir).doing(context)?;
    for entry in entries.collect::<Result<Vec<_>, _>>().doing(context)? {
        // A single case shares its directory with the summary and its next version.
        let name = entry.file_name().display().to_string();
        let is_attempt = name.starts_with(ATTEMPT_PREFIX) && entry.path().is_dir();
        if !is_attempt && !name.contains(SUMMARY_FILE) {
            fs::rename(entry.path(), target.join(entry.file_name())).doing(context)?;
        }
    }
    Ok(())
}
