//! Decides which run of a sweep is next, and what each result means. This module does no I/O.
//!
//! Invariant: every planned case ends in exactly one of the lists of [`CaseResults`], or is withdrawn
//! with a notice. It counts as passed only if its faults took effect and the command succeeded.

use std::collections::{HashSet, VecDeque};
use std::time::Duration;

use zklab_net::relay::TraceRecord;
use zklab_net::traffic::count_noun;
use zklab_net::traffic::sessions::longest_timeout;

use super::case::{CaseRun, CommandEnd};
use super::cause::{FailureCause, FailureKind, FailurePolicy};
use super::error_output::UsualOutput;
use super::injection::{Injection, RequestFault, SHORT_ABSENCE, describe};
use super::kind::RequestKind;
use super::plan;
use super::plan::{CaseFilter, Coverage};

/// Number of runs after which a fault that never took effect is given up.
const UNFIRED_ATTEMPTS_MAX: u32 = 4;
/// Number of repetitions after which a failure that did not recur is given up.
const FAILURE_REPEATS_MAX: u32 = 3;
/// Number of runs without faults that check whether the command also fails by itself.
const CONTROL_RUNS: usize = 2;
/// Typical time that a case takes to start its lab and for a client to reconnect.
const CASE_OVERHEAD: Duration = Duration::from_millis(500);

/// One pending run.
#[derive(Debug, Default)]
pub(super) struct Job {
    /// The faults. A job without any is a control run.
    pub(super) injections: Vec<Injection>,
    /// Number of earlier runs of this case, counted from its failure if it has one.
    attempts: u32,
    /// The failure that this run repeats.
    pub(super) failure_to_reproduce: Option<Box<CaseRun>>,
}

/// A case in which the command failed.
#[derive(Debug)]
pub(super) struct FailedCase {
    pub(super) injections: Vec<Injection>,
    pub(super) run: Box<CaseRun>,
}

/// The results of a sweep's cases.
#[derive(Debug, Default)]
pub(super) struct CaseResults {
    /// Cases in which the command succeeded.
    pub(super) recovered: Vec<Vec<Injection>>,
    /// Descriptions of the withdrawn cases, and of the failures that occurred only with an expiry
    /// that no server would decide.
    pub(super) notices: Vec<String>,
    /// The passed cases in which the command gave up.
    pub(super) gave_up: Vec<FailedCase>,
    pub(super) coverage: Coverage,
    /// Cases that failed twice.
    pub(super) confirmed: Vec<FailedCase>,
    /// Cases that failed only once.
    pub(super) unconfirmed: Vec<FailedCase>,
    /// Cases whose request the command did not send.
    pub(super) not_fired: Vec<Vec<Injection>>,
    /// Cases that were not run to their end.
    pub(super) not_run: Vec<Vec<Injection>>,
    /// A run that failed although no fault had taken effect.
    pub(super) failure_without_fault: Option<Box<CaseRun>>,
    /// Number of control runs that were requested and have not passed.
    pub(super) pending_control_runs: usize,
}

impl CaseResults {
    pub(super) fn passed(&self) -> usize {
        self.recovered.len() + self.gave_up.len()
    }

    /// Returns true if no check at the end of the command can have run under a fault.
    pub(super) fn has_only_given_up(&self) -> bool {
        let is_unchecked = |case: &FailedCase| case.run.verification.is_none();
        self.gave_up.iter().any(is_unchecked)
            && self.recovered.len() + self.confirmed.len() + self.unconfirmed.len() == 0
    }

    /// Describes the passed cases, as in `3 of 4 cases passed (2 recovered, 1 gave up)`.
    pub(super) fn describe_passed(&self) -> String {
        let mut text = format!(
            "{} of {} passed",
            self.passed(),
            count_noun(self.finished(), "case")
        );
        if self.passed() > 0 {
            text += &match (self.recovered.len(), self.gave_up.len()) {
                (recovered, _) if recovered == self.finished() => " (all recovered)".to_owned(),
                (recovered, gave_up) => format!(" ({recovered} recovered, {gave_up} gave up)"),
            };
        }
        let guesses = self.gave_up.iter().filter(|case| case.run.cause.is_guess);
        if let count @ 1.. = guesses.count() {
            text += &format!(", {count} of them by a guess");
        }
        text
    }

    /// Returns the number of cases that have a result.
    pub(super) fn finished(&self) -> usize {
        let failed = self.confirmed.len() + self.unconfirmed.len();
        self.passed() + failed + self.not_fired.len() + self.not_run.len()
    }
}

/// Queue of the runs of a sweep.
#[derive(Debug)]
pub(super) struct CaseQueue {
    jobs: VecDeque<Job>,
    filter: CaseFilter,
    /// The kinds of request in the run without faults.
    baseline_request_kinds: Vec<RequestKind>,
    /// The faults that already have a case during recovery from an expired session.
    planned_recovery_faults: HashSet<(RequestFault, RequestKind)>,
    /// The lines that the run without faults printed.
    usual_output: UsualOutput,
    policy: FailurePolicy,
    has_queued_control_runs: bool,
    /// Number of cases so far. It grows when a run shows how the application recovers.
    pub(super) planned: usize,
    pub(super) tally: CaseResults,
}

impl CaseQueue {
    /// Plans the cases for the trace of the run without faults.
    pub(super) fn new(baseline: &CaseRun, filter: CaseFilter, policy: FailurePolicy) -> Self {
        let (cases, coverage) = plan::cases_from_baseline(&baseline.trace, &filter);
        let jobs = VecDeque::from_iter(cases.into_iter().map(|case| Job::new(vec![case])));
        Self {
            planned: jobs.len(),
            jobs,
            filter,
            baseline_request_kinds: plan::kinds(&baseline.trace),
            planned_recovery_faults: HashSet::new(),
            usual_output: UsualOutput::new(baseline.lines_since(0)),
            policy,
            has_queued_control_runs: false,
            tally: CaseResults {
                coverage,
                ..CaseResults::default()
            },
        }
    }

    /// Estimates the time that the queued cases take if none fails.
    pub(super) fn estimate(&self, baseline: &CaseRun, jobs: usize) -> Duration {
        let verification_ms = baseline.verification.as_ref().map_or(0.0, |one| one.ms);
        let each =
            Duration::from_secs_f64((baseline.result.ms + verification_ms) / 1e3) + CASE_OVERHEAD;
        let timeout = longest_timeout(&baseline.trace);
        let times = self
            .jobs
            .iter()
            .map(|job| each + job.fault_duration(timeout));
        let shared = times.clone().sum::<Duration>().div_f64(jobs as f64);
        // The slowest cases start last.
        shared
            + times
                .max()
                .unwrap_or_default()
                .mul_f64(1.0 - 1.0 / jobs as f64)
    }

    /// Removes the queued cases that have a fault for which `is_excluded` holds, and returns them.
    pub(super) fn exclude(&mut self, is_excluded: impl Fn(&Injection) -> bool) -> Vec<Injection> {
        let jobs = std::mem::take(&mut self.jobs).into_iter();
        let (excluded, kept): (VecDeque<_>, _) =
            jobs.partition(|job| job.injections.iter().any(&is_excluded));
        self.planned -= excluded.len();
        self.jobs = kept;
        (excluded.into_iter().flat_map(|job| job.injections)).collect()
    }

    pub(super) fn next(&mut self) -> Option<Job> {
        self.jobs.pop_front()
    }

    /// Returns true if a failure is confirmed and the command has passed its control runs.
    pub(super) fn has_confirmed_failure(&self) -> bool {
        !self.tally.confirmed.is_empty() && self.tally.pending_control_runs == 0
    }

    /// Records the result of a run, and queues the runs that follow from it.
    pub(super) fn on_result(&mut self, mut job: Job, mut run: Box<CaseRun>) {
        if run.end == CommandEnd::Cancelled {
            return self.abandon(job);
        }

        let has_failed = self.policy.has_failed(&run);
        if has_failed {
            run.cause = FailureCause::of(&run, &self.usual_output, &self.policy);
        }
        if has_failed && !run.effects.fired.contains(&true) {
            self.tally.failure_without_fault.get_or_insert(run);
            return self.abandon(job);
        }
        if job.injections.is_empty() {
            self.tally.pending_control_runs -= 1;
            return;
        }

        job.attempts += 1;
        if let Some(absence) = job.shorter_absence(&run, has_failed) {
            job.set_absence(Some(absence));
            return self.jobs.push_front(job);
        }

        // A client may only have needed more time to stop before its session expired.
        let was_hurried = job
            .expiries()
            .any(|expiry| expiry.absence != Some(SHORT_ABSENCE));
        // Giving up neither confirms nor refutes misbehavior.
        let is_undecided = self.policy.is_allowed(&run)
            && (job.failure_to_reproduce.as_ref())
                .is_some_and(|first| first.cause.kind == FailureKind::Misbehaved);
        if has_failed && !is_undecided {
            return self.on_failure(job, run);
        }

        let has_fired = !run.effects.fired.contains(&false);
        // A repetition has a longer time limit. If it needed that time, the command is only slow.
        let was_slow = job.failure_to_reproduce.as_ref().is_some_and(|first| {
            first.end == CommandEnd::TimedOut && run.result.ms >= first.result.ms
        });
        if has_fired
            && !has_failed
            && (job.failure_to_reproduce.is_none() || was_slow || was_hurried)
        {
            if let Some(first) = job.failure_to_reproduce.as_ref().filter(|_| !was_slow) {
                self.tally.notices.push(format!(
                    "passes when {}, but not if that takes only {SHORT_ABSENCE:?} ({})",
                    describe(&job.injections),
                    first.cause.cause
                ));
            }
            self.tally.recovered.push(job.injections.clone());
            self.add_recovery_cases(&job.injections, &run.trace);
        } else if job.failure_to_reproduce.is_some() && job.attempts < FAILURE_REPEATS_MAX {
            self.jobs.push_front(job);
        } else if job.failure_to_reproduce.is_some() {
            self.abandon(job);
        } else if job.attempts < UNFIRED_ATTEMPTS_MAX {
            let injections = job.injections.iter_mut().zip(&run.effects.fired);
            for (injection, _) in injections.filter(|(_, has_fired)| !**has_fired).take(1) {
                *injection = plan::retarget_missed_injection(
                    injection,
                    &run.trace,
                    &self.baseline_request_kinds,
                );
            }
            self.jobs.push_back(job);
        } else if job.injections[0].fault == RequestFault::ReorderChildren {
            // Whether a list has several names can depend on a race, such as that for a lock.
            self.planned -= 1;
            self.tally.notices.push(format!(
                "not tried: another order for {}, which returned several children only without faults",
                job.injections[0].kind.quoted()
            ));
        } else {
            self.tally.not_fired.push(job.injections);
        }
    }

    fn on_failure(&mut self, mut job: Job, run: Box<CaseRun>) {
        // A fault that did not take effect is no cause of the failure.
        let mut fired = run.effects.fired.iter();
        job.injections.retain(|_| fired.next() == Some(&true));
        if self.policy.is_allowed(&run) {
            let injections = job.injections;
            return self.tally.gave_up.push(FailedCase { injections, run });
        }
        if job.failure_to_reproduce.is_some() {
            let injections = job.injections;
            return self.tally.confirmed.push(FailedCase { injections, run });
        }
        if run.cause.kind == FailureKind::Misbehaved {
            job.set_absence(None);
        }
        if !std::mem::replace(&mut self.has_queued_control_runs, true) {
            self.tally.pending_control_runs = CONTROL_RUNS;
            (0..CONTROL_RUNS).for_each(|_| self.jobs.push_front(Job::default()));
        }
        self.jobs.push_front(Job {
            failure_to_reproduce: Some(run),
            ..Job::new(job.injections)
        });
    }

    /// After an expiry that the application survived, adds cases in which its recovery fails too.
    fn add_recovery_cases(&mut self, injections: &[Injection], trace: &[TraceRecord]) {
        let [first] = injections else { return };
        if first.fault != RequestFault::Expire {
            return;
        }
        for second in plan::recovery_faults(trace, &self.filter) {
            if self
                .planned_recovery_faults
                .insert((second.fault, second.kind.clone()))
            {
                let mut job = Job::new(vec![first.clone(), second]);
                job.set_absence(Some(SHORT_ABSENCE));
                self.jobs.push_back(job);
                self.planned += 1;
            }
        }
    }

    /// Records a job that will not get a result.
    pub(super) fn abandon(&mut self, mut job: Job) {
        // An unconfirmed failure is reported as it occurred.
        job.set_absence(Some(SHORT_ABSENCE));
        let injections = job.injections;
        match job.failure_to_reproduce {
            Some(run) => self.tally.unconfirmed.push(FailedCase { injections, run }),
            None if injections.is_empty() => {}
            None => self.tally.not_run.push(injections),
        }
    }

    /// Abandons the remaining jobs and returns the results.
    pub(super) fn finish(mut self) -> CaseResults {
        while let Some(job) = self.next() {
            self.abandon(job);
        }
        self.tally
    }
}

impl Job {
    pub(super) fn new(injections: Vec<Injection>) -> Self {
        Self {
            injections,
            ..Self::default()
        }
    }

    /// Returns for how long the faults keep a client with this session timeout from the servers.
    pub(super) fn fault_duration(&self, timeout: Duration) -> Duration {
        let injections = self.injections.iter();
        injections.map(|one| one.duration(timeout)).sum()
    }

    /// Returns the multiple of the time limit that this run gets.
    pub(super) fn time_limit_factor(&self) -> u32 {
        1 + u32::from(self.failure_to_reproduce.is_some())
    }

    fn expiries(&self) -> impl Iterator<Item = &Injection> {
        let injections = self.injections.iter();
        injections.filter(|one| one.fault == RequestFault::Expire)
    }

    fn set_absence(&mut self, absence: Option<Duration>) {
        for one in &mut self.injections {
            one.absence = absence.filter(|_| one.fault == RequestFault::Expire);
        }
    }

    /// Returns the absence with which to repeat a run if waiting for the whole session timeout has
    /// decided nothing: the command ended first, or failed differently, probably at a deadline.
    fn shorter_absence(&self, run: &CaseRun, has_failed: bool) -> Option<Duration> {
        let first = self.failure_to_reproduce.as_ref()?;
        self.expiries().find(|one| one.absence.is_none())?;
        // A client notices a silent server a third of its timeout before the expiry.
        let third = longest_timeout(&run.trace) / 3;
        let absence = match run.effects.unfinished_expiry() {
            Some(lifetime) => third.min(lifetime / 2),
            None if has_failed && !run.cause.is_like(&first.cause) => third,
            None => return None,
        };
        // A difference of less than a factor of 2 from the first run would be noise.
        let is_longer = absence >= 2 * SHORT_ABSENCE;
        Some(if is_longer {
            Duration::from_secs(absence.as_secs())
        } else {
            SHORT_ABSENCE
        })
    }
}

#[cfg(test)]
mod tests {
    use zklab_net::traffic::test_trace::TestTrace;

    use super::*;
    use crate::apptest::sweep::faults::FaultPeriod;

    fn filter_for(fault: RequestFault) -> CaseFilter {
        CaseFilter {
            faults: vec![fault],
            waived: Vec::new(),
            only: Vec::new(),
            ignore: Vec::new(),
            targets_per_kind: 1,
        }
    }

    fn sweep(outcomes: &str) -> CaseResults {
        sweep_with(
            RequestFault::DropRequest,
            FailurePolicy::default(),
            outcomes,
        )
    }

    /// Sweeps one case. `outcomes` has one character for each of its runs: `+` passes, `F` fails,
    /// `G` gives up, `?` passes without the fault, `!` fails without it, and `<` passes after 4 s,
    /// before the expiry. Control runs pass.
    fn sweep_with(fault: RequestFault, policy: FailurePolicy, outcomes: &str) -> CaseResults {
        let mut trace = TestTrace::default();
        trace.connect(1).records[1].timeout_ms = Some(9000);
        trace.push_successful_request(1, "getData /a watch");
        let filter = filter_for(fault);
        let run = |is_ok, output| CaseRun {
            trace: trace.records.clone(),
            ..CaseRun::for_test(is_ok, output)
        };
        let mut queue = CaseQueue::new(&run(true, ""), filter, policy);
        let mut outcomes = outcomes.chars();
        while let Some(job) = queue.next() {
            let is_control = job.injections.is_empty();
            let outcome = if is_control {
                Some('?')
            } else {
                outcomes.next()
            };
            let output = if outcome == Some('G') {
                "ConnectionLoss"
            } else {
                ""
            };
            let mut run = run(matches!(outcome, Some('+' | '?' | '<')), output);
            run.end = outcome.map_or(CommandEnd::Cancelled, |_| CommandEnd::Exited);
            run.effects.fired = vec![!matches!(outcome, Some('?' | '!')); job.injections.len()];
            run.effects.end_us = 4_000_000;
            run.effects.period = (outcome == Some('<')).then_some(FaultPeriod {
                fault,
                from_us: 0,
                until_us: None,
            });
            queue.on_result(job, Box::new(run));
        }
        assert_eq!(outcomes.next(), None);
        let tally = queue.finish();
        assert_eq!((tally.finished(), tally.pending_control_runs), (1, 0));
        tally
    }

    #[test]
    fn case_passes_only_if_its_fault_took_effect() {
        assert_eq!(sweep("+").passed(), 1);
        assert_eq!(sweep("??+").passed(), 1);
        assert_eq!(sweep("????").not_fired.len(), 1);
        assert_eq!(sweep("").not_run.len(), 1);
    }

    #[test]
    fn order_that_cannot_change_again_is_withdrawn_with_a_notice() {
        let mut trace = TestTrace::default();
        trace.push_successful_request(1, "getChildren /lock");
        trace.records[1].children = Some(2);
        let baseline = CaseRun {
            trace: trace.records,
            ..CaseRun::for_test(true, "")
        };
        let filter = filter_for(RequestFault::ReorderChildren);

        let mut queue = CaseQueue::new(&baseline, filter, FailurePolicy::default());
        while let Some(job) = queue.next() {
            let mut run = CaseRun::for_test(true, "");
            run.effects.fired = vec![false];
            queue.on_result(job, Box::new(run));
        }
        assert_eq!((queue.planned, queue.tally.finished()), (0, 0));
        assert!(queue.tally.notices[0].contains("`getChildren /lock`"));
    }

    #[test]
    fn failure_must_recur() {
        assert_eq!(sweep("FF").confirmed.len(), 1);
        assert_eq!(sweep("F++F").confirmed.len(), 1);
        assert_eq!(sweep("F+++").unconfirmed.len(), 1);
        assert_eq!(sweep("F").unconfirmed.len(), 1);
    }

    #[test]
    fn giving_up_passes_only_if_errors_are_allowed() {
        assert_eq!(sweep("GG").confirmed.len(), 1);
        let policy = FailurePolicy {
            allows_errors: true,
            ..FailurePolicy::default()
        };
        let tally = sweep_with(RequestFault::DropRequest, policy.clone(), "G");
        assert_eq!((tally.passed(), tally.gave_up.len()), (1, 1));
        assert_eq!(
            sweep_with(RequestFault::DropRequest, policy.clone(), "FF").passed(),
            0
        );
        let sweep = |outcomes| sweep_with(RequestFault::DropRequest, policy.clone(), outcomes);
        assert_eq!(sweep("FGF").confirmed.len(), 1);
        assert_eq!(sweep("FGGG").unconfirmed.len(), 1);
        assert_eq!(sweep_with(RequestFault::Expire, policy, "FGGG").passed(), 0);
    }

    #[test]
    fn expiry_is_confirmed_with_the_longest_absence_that_the_command_outlives() {
        let sweep = |outcomes| sweep_with(RequestFault::Expire, FailurePolicy::default(), outcomes);
        let absence = |outcomes| sweep(outcomes).confirmed[0].injections[0].absence;
        assert_eq!(absence("FF"), None);
        assert_eq!(absence("F<F"), Some(Duration::from_secs(2)));
        assert_eq!(absence("FGF"), Some(Duration::from_secs(3)));
        for outcomes in ["+", "F+", "F<+", "FG+"] {
            assert_eq!(sweep(outcomes).passed(), 1, "{outcomes}");
        }
    }

    #[test]
    fn failure_without_a_fault_is_no_finding() {
        let tally = sweep("!");
        assert!(tally.failure_without_fault.is_some() && tally.confirmed.is_empty());
    }
}
