//! The sweep of `zklab test`: finds the request at which a fault makes the user's command fail.
//!
//! ```text
//! run without faults ──▶ kinds of request ──▶ one case per kind and fault ──▶ repeat each failure
//! ```
//!
//! Every run has its own lab, so several run in parallel. `plan` chooses the cases, `queue`
//! interprets their results, `case` runs one with its `faults`, `cause` classifies a failure with
//! `uncaught` and `error_output`, and `outcome` computes the verdict. With `framework`, a test
//! framework runs the cases instead, and `shared_lab` resets a shared lab to a `saved_tree`.

mod case;
mod cause;
mod error_output;
mod faults;
pub mod framework;
mod injection;
mod kind;
mod outcome;
mod plan;
mod queue;
mod saved_tree;
mod shared_lab;
mod uncaught;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use nix::sys::resource::{UsageWho, getrusage};
use nix::sys::time::TimeValLike;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};
use zklab_base::error::{ErrorContext, LabError};
use zklab_net::traffic::sessions::longest_timeout;

pub use self::case::CaseTemplate;
use self::case::{CaseRun, CommandEnd, RunRequest};
use self::cause::FailureCause;
pub use self::cause::FailurePolicy;
use self::error_output::UsualOutput;
pub use self::injection::Injection;
pub use self::outcome::{FailedRun, FailureGroup, SweepOutcome};
use self::outcome::{Observations, OutcomeWriter};
pub use self::plan::CaseFilter;
use self::queue::{CaseQueue, CaseResults, Job};
use super::command::Signals;

/// Time that a case may take in addition to a multiple of the baseline's duration.
const CASE_TIME_LIMIT_EXTRA: Duration = Duration::from_secs(10);
/// Multiple of the baseline's duration that a case may take.
const CASE_TIME_LIMIT_FACTOR: u32 = 4;
/// Default time budget, without the time for an outage and its repetition.
const DEFAULT_BUDGET: Duration = Duration::from_secs(120);
/// Time limit that is never reached.
const UNLIMITED: Duration = Duration::from_secs(365 * 24 * 3600);
/// Typical time for which a fault makes the command wait, in seconds.
const TYPICAL_FAULT_DELAY_S: f64 = 1.0;
/// Largest default number of parallel cases per CPU, and in total.
const JOBS_PER_CPU_MAX: usize = 4;
const JOBS_MAX: usize = 16;
/// Largest factor by which a busy host lowers the number of parallel cases, which mostly wait.
const BUSY_HOST_DIVISOR_MAX: f64 = 3.0;

/// Settings of a sweep.
#[derive(Debug)]
pub struct SweepConfig {
    /// The lab and the command.
    pub template: Arc<CaseTemplate>,
    /// The faults and requests to try.
    pub filter: CaseFilter,
    /// Time after which all runs are stopped. `None` selects the default.
    pub budget: Option<Duration>,
    /// Number of parallel cases. `None` derives it from the command's CPU usage.
    pub jobs: Option<usize>,
    /// Whether the sweep ends at the first finding.
    pub is_fail_fast: bool,
    /// Which results count as failures.
    pub policy: FailurePolicy,
    /// Directory for the run directories of the failed cases.
    pub failures_dir: PathBuf,
    /// The command line that reproduces a case, before and after its `--inject` options.
    pub repro_prefix_and_suffix: (String, String),
    /// The command line that runs the command without faults.
    pub repro_without_faults: String,
}

/// Progress of a sweep.
#[derive(Debug)]
pub enum SweepProgress<'a> {
    /// The run without faults has passed, and the cases start.
    Planned {
        /// Duration of the run without faults.
        baseline_ms: f64,
        /// Number of kinds of requests that the command sent.
        kinds: usize,
        /// Number of planned cases.
        cases: usize,
        /// Number of cases that run in parallel.
        jobs: usize,
        /// Expected time for the cases.
        estimate: Duration,
        /// The part of the time budget that is left.
        time_left: Duration,
    },
    /// A run has ended.
    RunEnded {
        /// The faults of the run.
        injections: &'a [Injection],
        /// How the command ended.
        end: &'a str,
        /// Number of cases that have ended.
        finished: usize,
        /// Number of all cases.
        planned: usize,
        /// Number of cases that have failed.
        failed: usize,
    },
    /// The command failed without a fault next to other cases, so the sweep restarts with one job.
    RestartingWithOneJob,
}

/// State of a running sweep.
struct SweepRunner<'s> {
    sweep: &'s SweepConfig,
    signals: Signals,
    deadline: Instant,
    /// Stops all running commands when it is set.
    cancel: watch::Sender<bool>,
    running: JoinSet<(Job, Result<CaseRun, LabError>)>,
    observations: Observations,
}

impl SweepConfig {
    /// Runs the command without faults, and then once for each case.
    ///
    /// # Errors
    /// Fails if a lab or the command cannot be started, or a server exits.
    pub fn run(&self, report: &mut dyn FnMut(SweepProgress<'_>)) -> Result<SweepOutcome, LabError> {
        block_on(async {
            let mut runner = SweepRunner::new(self, self.budget.unwrap_or(DEFAULT_BUDGET))?;
            let cpu_before = children_cpu_s();
            let baseline = runner.run_alone(Vec::new()).await?;

            let mut tally = CaseResults::default();
            if baseline.end != CommandEnd::Cancelled && !self.policy.has_failed(&baseline) {
                let idle_jobs = self.default_jobs(&baseline, children_cpu_s() - cpu_before);
                let jobs =
                    (self.jobs).unwrap_or_else(|| jobs_under_load(idle_jobs, load_per_cpu()));
                if self.budget.is_none() {
                    runner.deadline += 2 * longest_timeout(&baseline.trace).min(DEFAULT_BUDGET);
                }
                if self.budget.is_none() && self.jobs.is_none() {
                    runner.deadline += DEFAULT_BUDGET.mul_f64(idle_jobs as f64 / jobs as f64 - 1.0);
                }

                tally = runner.run_cases(&baseline, jobs, report).await?;
                if tally.failure_without_fault.is_some()
                    && jobs > 1
                    && !runner.is_interrupted_or_out_of_time()
                {
                    report(SweepProgress::RestartingWithOneJob);
                    tally = runner.run_cases(&baseline, 1, report).await?;
                }
            }

            OutcomeWriter::new(self, runner.observations).of_sweep(&baseline, tally)
        })
    }

    /// Runs the command with the given faults. If it fails, runs it without them too, because the
    /// sweep classifies a failure by how the output differs.
    ///
    /// # Errors
    /// Fails like [`Self::run`].
    pub fn run_one(&self, injections: &[Injection]) -> Result<SweepOutcome, LabError> {
        block_on(async {
            let mut runner = SweepRunner::new(self, UNLIMITED)?;
            let mut run = runner.run_alone(injections.to_vec()).await?;
            let mut usual = UsualOutput::default();
            let has_exited = matches!(run.end, CommandEnd::Exited | CommandEnd::Killed);
            if has_exited
                && !run.result.ok
                && run.failed_verification().is_none()
                && run.effects.fired.contains(&true)
            {
                let limit = (self.template.test.command.within).unwrap_or(case_time_limit(&run));
                let baseline = runner.run_alone_within(Vec::new(), limit).await?;
                if baseline.result.ok {
                    usual = UsualOutput::new(baseline.lines_since(0));
                }
            }
            run.cause = FailureCause::of(&run, &usual, &self.policy);
            OutcomeWriter::new(self, runner.observations).of_one(injections, &run)
        })
    }

    /// Returns the number of cases that keeps the CPUs busy, given the baseline's CPU time.
    fn default_jobs(&self, baseline: &CaseRun, cpu_s: f64) -> usize {
        let cpus = std::thread::available_parallelism().map_or(1, usize::from);
        let per_cpu = (baseline.result.ms / 1e3 + TYPICAL_FAULT_DELAY_S) / cpu_s.max(0.01);
        // Starting a JVM for each lab costs more CPU time than most commands.
        let has_apache = self.template.case.servers.has_apache();
        let most = if has_apache { 1 } else { JOBS_PER_CPU_MAX };
        ((cpus as f64 * per_cpu) as usize).clamp(1, JOBS_MAX.min(cpus * most))
    }
}

impl<'s> SweepRunner<'s> {
    fn new(sweep: &'s SweepConfig, budget: Duration) -> Result<Self, LabError> {
        Ok(Self {
            sweep,
            signals: Signals::listen()?,
            deadline: Instant::now() + budget.min(UNLIMITED),
            cancel: watch::Sender::default(),
            running: JoinSet::new(),
            observations: Observations::new(),
        })
    }

    fn is_interrupted_or_out_of_time(&self) -> bool {
        self.observations.is_interrupted || self.observations.is_out_of_time
    }

    fn start(&mut self, job: Job, limit: Duration) {
        self.observations.runs += 1;
        let request = RunRequest {
            injections: job.injections.clone(),
            limit: limit.min(UNLIMITED),
            scratch: (self.sweep.failures_dir).join(format!("scratch-{}", self.observations.runs)),
            cancel: self.cancel.subscribe(),
        };
        let template = Arc::clone(&self.sweep.template);
        (self.running).spawn_blocking(move || (job, case::run(&template, request)));
    }

    /// Waits for the next run to end. Cancels all runs at a signal or at the end of the budget.
    async fn join_next(&mut self) -> Option<(Job, Result<CaseRun, LabError>)> {
        loop {
            let is_cancelled = *self.cancel.borrow();
            tokio::select! {
                joined = self.running.join_next() => {
                    let (job, run) = joined?.expect("a case does not panic");
                    if let Ok(run) = &run {
                        self.observations.add(&job.injections, run);
                    }
                    return Some((job, run));
                }
                _ = self.signals.next() => self.observations.is_interrupted = true,
                () = sleep_until(self.deadline), if !is_cancelled => {
                    self.observations.is_out_of_time = true;
                }
            }
            self.cancel.send_replace(true);
        }
    }

    async fn run_alone(&mut self, injections: Vec<Injection>) -> Result<CaseRun, LabError> {
        let limit = self.sweep.template.test.command.within.unwrap_or(UNLIMITED);
        self.run_alone_within(injections, limit).await
    }

    async fn run_alone_within(
        &mut self,
        injections: Vec<Injection>,
        limit: Duration,
    ) -> Result<CaseRun, LabError> {
        self.start(Job::new(injections), limit);
        self.join_next().await.expect("one case is running").1
    }

    async fn run_cases(
        &mut self,
        baseline: &CaseRun,
        jobs: usize,
        report: &mut dyn FnMut(SweepProgress<'_>),
    ) -> Result<CaseResults, LabError> {
        let sweep = self.sweep;
        let mut queue = CaseQueue::new(baseline, sweep.filter.clone(), sweep.policy.clone());
        report(SweepProgress::Planned {
            baseline_ms: baseline.result.ms,
            kinds: plan::kinds(&baseline.trace).len(),
            cases: queue.planned,
            jobs,
            estimate: queue.estimate(baseline, jobs),
            time_left: self.deadline.saturating_duration_since(Instant::now()),
        });

        let given = sweep.template.test.command.within;
        let derived = case_time_limit(baseline);
        self.observations.case_time_limit = given.unwrap_or(derived);
        self.cancel
            .send_replace(self.is_interrupted_or_out_of_time());

        let mut error = None;
        loop {
            while self.running.len() < jobs
                && !*self.cancel.borrow()
                && let Some(job) = queue.next()
            {
                let limit = given.unwrap_or(derived * job.time_limit_factor());
                self.start(job, limit);
            }

            let Some((job, run)) = self.join_next().await else {
                return error.map_or_else(|| Ok(queue.finish()), Err);
            };
            match run {
                Ok(run) => {
                    let injections = job.injections.clone();
                    let end = run.result.end.clone();
                    queue.on_result(job, Box::new(run));
                    report(SweepProgress::RunEnded {
                        injections: &injections,
                        end: &end,
                        finished: queue.tally.finished(),
                        planned: queue.planned,
                        failed: queue.tally.confirmed.len(),
                    });
                }
                // The signal may have reached a lab that was starting.
                Err(_) if self.observations.is_interrupted => queue.abandon(job),
                Err(failure) => error = error.or(Some(failure)),
            }

            let is_decided = sweep.is_fail_fast && queue.has_confirmed_failure();
            if error.is_some() || is_decided || queue.tally.failure_without_fault.is_some() {
                self.cancel.send_replace(true);
            }
        }
    }
}

/// Returns the number of other runnable threads for each of the host's CPUs.
fn load_per_cpu() -> f64 {
    let sample = |_| {
        std::thread::sleep(Duration::from_millis(5));
        parse_load_per_cpu(&std::fs::read_to_string("/proc/stat").ok()?)
    };
    // The minimum ignores short bursts, such as the teardown of the first lab.
    (0..5).filter_map(sample).reduce(f64::min).unwrap_or(0.0)
}

fn parse_load_per_cpu(stat: &str) -> Option<f64> {
    let cpus = stat.lines().skip(1).filter(|line| line.starts_with("cpu"));
    let running = stat
        .lines()
        .find_map(|line| line.strip_prefix("procs_running "))?;
    Some((running.parse::<f64>().ok()? - 1.0) / cpus.count().max(1) as f64)
}

/// Scales the number of jobs by the share of the CPUs that the sweep can expect.
fn jobs_under_load(idle_jobs: usize, load_per_cpu: f64) -> usize {
    (idle_jobs as f64 / (1.0 + load_per_cpu).clamp(1.0, BUSY_HOST_DIVISOR_MAX)).ceil() as usize
}

/// Returns the default time limit of a case's first run, without the time that its faults take.
fn case_time_limit(baseline: &CaseRun) -> Duration {
    Duration::from_secs_f64(baseline.result.ms / 1e3) * CASE_TIME_LIMIT_FACTOR
        + CASE_TIME_LIMIT_EXTRA
}

fn block_on<T>(future: impl Future<Output = Result<T, LabError>>) -> Result<T, LabError> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build();
    (runtime.doing(|| "cannot start the sweep".to_owned())?).block_on(future)
}

/// Returns the CPU time of this process's exited children, in seconds.
fn children_cpu_s() -> f64 {
    getrusage(UsageWho::RUSAGE_CHILDREN).map_or(0.0, |usage| {
        (usage.user_time() + usage.system_time()).num_microseconds() as f64 / 1e6
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn busy_host_lowers_the_number_of_jobs() {
        let jobs = |running| {
            let stat = format!("cpu  1\ncpu0 1\ncpu1 1\nprocs_running {running}\n");
            jobs_under_load(8, parse_load_per_cpu(&stat).unwrap())
        };
        assert_eq!([0, 1, 3, 50].map(jobs), [8, 8, 4, 3]);
    }
}
