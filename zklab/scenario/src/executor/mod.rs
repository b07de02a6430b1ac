//! Executes a plan: runs each step when its triggers fire, and samples the nodes' states while the
//! workload runs.

pub(crate) mod canaries;
mod clients;
mod converge;
pub(crate) mod effect;
mod facts;
mod labels;
mod last_faults;
mod message;
mod monitoring;
mod owners;
mod probes;
mod rehearsal;
mod takeovers;
mod untested;

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use serde_json::Value;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::sleep;
use zklab_base::error::{Exit, LabError};
use zklab_base::id::NodeId;
use zklab_base::time_text::format_ms;
use zklab_ensemble::cluster::status::Status;
use zklab_ensemble::fault::step::ParsedStep;
use zklab_ensemble::fault::takeover::Takeover;
use zklab_ensemble::load::LoadHandle;
use zklab_ensemble::load::monitors::Monitors;
use zklab_ensemble::load::session_log::SessionRecorder;
use zklab_ensemble::observe::stall::LostTime;
use zklab_ensemble::supervisor::protocol::Request;

use self::effect::{ObservedEffect, StepAttempt, StepSummary};
use self::last_faults::StepFaults;
use self::untested::SentStep;
use crate::artifacts::facts::RunFacts;
use crate::artifacts::record::{Sample, ScheduleLine};
use crate::lab::Lab;
use crate::lab::existing::{ScopedRequest, heal_request};
use crate::observe::host_monitor::{CpuWaitMeter, HostMonitor};
use crate::plan::to_toml::render_condition;
use crate::plan::{Plan, PlannedStep, StepTrigger};
use crate::program::ProgramRunner;
use crate::spec::action::Action;
use crate::spec::condition::{MessageTrigger, ObservedLab, WhenCondition};
use crate::spec::expect::Expectations;
use crate::verdict::allowance::Allowance;
use crate::verdict::exits;

/// How long a step is retried after a transient failure, such as having no leader to kill.
const RETRY_TIMEOUT: Duration = Duration::from_secs(5);
/// Interval between retries, and between checks of a condition.
const RETRY_INTERVAL: Duration = Duration::from_millis(10);
/// How long a step waits for its trigger beyond the planned end of the round.
const TRIGGER_TIMEOUT: Duration = Duration::from_secs(10);
/// Interval between two samples of the nodes' states.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(200);
/// Time after its timeout at which a wait ends even if the host never lets the servers run.
const EXTENSION_MAX: Duration = Duration::from_secs(120);

/// Executor of one plan on one lab.
#[derive(Debug)]
pub(crate) struct Executor {
    pub(crate) lab: Lab,
    pub(crate) plan: Plan,
    pub(crate) load: LoadHandle,
    /// The addresses at which the workload reaches the nodes.
    pub(crate) addresses: Vec<(NodeId, SocketAddr)>,
    /// The writers and the lock holders, unless the clients run in a cluster.
    monitors: Option<Monitors>,
    /// The meter of the servers' waits for a CPU, unless they run in a cluster.
    pub(crate) cpu_meter: Option<CpuWaitMeter>,
    /// The record of the monitors' and the canaries' sessions.
    sessions: SessionRecorder,
    /// The length of each server log of an existing lab before the run.
    pub(crate) earlier_log_lengths: HashMap<NodeId, usize>,
    /// Launcher of the user's programs.
    pub(crate) programs: ProgramRunner,
    /// When the steps started, in microseconds on the event timeline.
    pub(crate) begin_us: u64,
    /// The expectations for the case's servers.
    pub(crate) limits: Expectations,
    /// Set to true to stop execution. No step starts after that.
    stop: watch::Sender<bool>,
    records: Mutex<ExecutionRecords>,
}

/// One concurrent execution of a list of steps.
#[derive(Debug)]
struct Round {
    /// When the round started, in microseconds on the event timeline.
    begin_us: u64,
    /// Planned duration of the round, in microseconds.
    length_us: u64,
    /// Completion time of each step, by id. One channel per step wakes only the steps that wait for
    /// that step.
    step_completion_times: HashMap<String, watch::Sender<Option<u64>>>,
}

/// Counts a step as running until it is dropped.
struct RunningStep<'a>(&'a Executor);

impl<'a> RunningStep<'a> {
    fn start(executor: &'a Executor) -> Self {
        executor.records().running_step_count += 1;
        Self(executor)
    }
}

impl Drop for RunningStep<'_> {
    fn drop(&mut self) {
        let mut records = self.0.records();
        records.running_step_count -= 1;
        records.last_step_end_us = self.0.lab.timeline_now_us();
    }
}

/// Results collected while a plan is executed.
#[derive(Debug, Default)]
pub(crate) struct ExecutionRecords {
    /// The executed actions.
    pub(crate) schedule: Vec<ScheduleLine>,
    /// The sampled node states.
    pub(crate) samples: Vec<Sample>,
    /// The facts that the executor observes itself. `current_facts` adds the others.
    pub(crate) facts: RunFacts,
    /// The effect of each step that was attempted.
    pub(crate) effects: Vec<StepAttempt>,
    /// The takeover records that the run reports.
    pub(crate) takeovers: Vec<Takeover>,
    /// Whether the waits that were open at the end of the run have been added to its events.
    has_unfinished_waits: bool,
    /// The targets of the steps' labels.
    labels: labels::LabelTable,
    /// The id of the network fault that each step has injected, by step id.
    fault_ids: HashMap<String, String>,
    /// Whether an outage has already failed the case.
    have_writes_failed: bool,
    /// Whether a probe has already failed the case.
    has_failed_probe: bool,
    /// Number of steps that are running their action or their program.
    running_step_count: usize,
    /// When a step last ended its action or its program, on the event timeline.
    last_step_end_us: u64,
    /// The faults of the current round's steps.
    step_faults: Vec<StepFaults>,
    /// The steps whose requests have succeeded.
    sent_steps: Vec<SentStep>,
}

impl Executor {
    /// Creates an executor whose steps are timed from now.
    pub(crate) fn new(
        lab: Lab,
        plan: Plan,
        load: LoadHandle,
        programs: ProgramRunner,
        facts: RunFacts,
    ) -> Self {
        let earlier = lab.nodes.iter().filter(|_| lab.existing().is_some());
        Self {
            begin_us: lab.timeline_now_us(),
            addresses: Vec::new(),
            monitors: None,
            cpu_meter: None,
            sessions: SessionRecorder::new(lab.start_us),
            earlier_log_lengths: earlier
                .map(|node| (*node, lab.server_log(*node).len()))
                .collect(),
            lab,
            plan,
            load,
            programs,
            limits: Expectations::default(),
            stop: watch::Sender::default(),
            records: Mutex::new(ExecutionRecords {
                facts,
                ..ExecutionRecords::default()
            }),
        }
    }

    pub(crate) fn records(&self) -> MutexGuard<'_, ExecutionRecords> {
        self.records.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the times that the servers' configuration allows them.
    fn allowed(&self) -> Allowance {
        Allowance::of_run(&self.records().facts)
    }

    /// Runs all steps once, and waits until the plan's duration has passed, all timed faults have
    /// healed, the takeovers are complete, and the servers have reacted to the remaining faults.
    pub(crate) async fn run_plan(self: &Arc<Self>) {
        self.run_round(self.plan.steps.clone()).await;
    }

    /// Runs rounds with the steps from `next` until stopped. Between rounds, heals all faults and
    /// waits for the nodes to serve.
    pub(crate) async fn run_rounds(self: Arc<Self>, next: impl Fn(u64) -> Vec<PlannedStep>) {
        for number in 0.. {
            let steps = next(number);
            if steps.is_empty() && self.plan.duration_us == 0 {
                return self.stopped().await;
            }
            self.run_round(steps).await;
            if *self.stop.borrow() {
                return;
            }
            self.recover_between_rounds().await;
        }
    }

    /// Stops execution: no further step starts, and the round no longer waits for timed faults to
    /// heal.
    pub(crate) fn request_stop(&self) {
        self.stop.send_replace(true);
    }

    /// Waits until a stop is requested.
    pub(crate) async fn stopped(&self) {
        let mut stop = self.stop.subscribe();
        if stop.wait_for(|fallen| *fallen).await.is_err() {
            std::future::pending().await
        }
    }

    async fn run_round(self: &Arc<Self>, steps: Vec<PlannedStep>) {
        let last_start = steps.iter().filter_map(|step| step.at_us).max();
        let channel = |step: &PlannedStep| (step.id.clone(), watch::Sender::default());
        let round = Arc::new(Round {
            length_us: last_start.unwrap_or(0).max(self.plan.duration_us),
            step_completion_times: steps.iter().map(channel).collect(),
            begin_us: self.lab.timeline_now_us(),
        });

        let _workload = self.lab.progress.begin("running the workload");
        let mut tasks = JoinSet::new();
        for step in steps {
            let executor = Arc::clone(self);
            let round = Arc::clone(&round);
            tasks.spawn(async move { executor.run_step(&round, step).await });
        }
        let _ = tasks.join_all().await;

        let end = async {
            self.sleep_until(round.begin_us + self.plan.duration_us)
                .await;
            self.await_timed_faults().await;
            self.await_takeovers().await;
            self.await_reaction(round.begin_us).await;
        };
        tokio::select! {
            () = end => {}
            () = self.stopped() => {}
        }
    }

    /// Samples the nodes' states periodically, until the task is aborted.
    pub(crate) async fn sample_periodically(self: Arc<Self>) {
        loop {
            if let Ok(status) = self.lab.status().await {
                self.sample(&status);
                if let Some(meter) = &self.cpu_meter {
                    meter.follow(status.nodes.iter().filter_map(|node| node.pid).collect());
                }
            }
            sleep(SAMPLE_INTERVAL).await;
        }
    }

    fn cpu_waits_us(&self) -> Vec<(u64, u64)> {
        self.cpu_meter
            .as_ref()
            .map_or_else(Vec::new, CpuWaitMeter::waits_us)
    }

    /// Returns the time that the host has taken from this process, and from the servers.
    fn lost_time(&self) -> [LostTime; 2] {
        let own = HostMonitor::start().lost_since(self.lab.start_us);
        [own, LostTime::new(self.cpu_waits_us())]
    }

    /// Returns true if `timeout` has passed since `begin_us`, not counting lost time.
    fn has_timed_out(&self, begin_us: u64, timeout: Duration) -> bool {
        let period = begin_us..self.lab.timeline_now_us();
        let is_over = |lost_us| Duration::from_micros(period.end - begin_us - lost_us) >= timeout;
        Duration::from_micros(period.end - begin_us) >= timeout.saturating_add(EXTENSION_MAX)
            || is_over(0)
                && self
                    .lost_time()
                    .iter()
                    .all(|lost| is_over(lost.total_us(&period)))
    }

    /// Like [`Self::has_timed_out`], but the time starts again whenever a server has loaded more of
    /// its data.
    async fn has_stalled(&self, begin_us: u64, timeout: Duration) -> bool {
        self.has_timed_out(begin_us, timeout)
            && self.has_timed_out(begin_us.max(self.lab.last_loading_us().await), timeout)
    }

    /// Returns `timeout` as it suits the lab, or the time of a failover if that is longer.
    fn at_least_failover(&self, timeout: Duration) -> Duration {
        let failover = Duration::from_micros(self.allowed().failover_us);
        self.lab.scale_timeout(timeout).max(failover)
    }

    /// Records one sample for each node in `status`.
    pub(crate) fn sample(&self, status: &Status) {
        let t_us = self.lab.timeline_now_us();
        let samples = status.nodes.iter().map(|node| Sample {
            t_us,
            node: node.id,
            state: node.state.to_string(),
            role: node.role,
            epoch: node.epoch,
            zxid: node.zxid,
            lag: node.lag,
            sessions: node.sessions,
        });
        self.records().samples.extend(samples);
    }

    /// Sleeps until a time on the event timeline.
    async fn sleep_until(&self, t_us: u64) {
        let left = t_us.saturating_sub(self.lab.timeline_now_us());
        sleep(Duration::from_micros(left)).await;
    }

    async fn run_step(&self, round: &Round, step: PlannedStep) {
        let due = async {
            self.await_triggers(round, &step).await?;
            self.with_resolved_targets(&step).await
        };
        let waited = tokio::select! {
            biased;
            () = self.stopped() => return,
            waited = due => waited,
        };

        let _activity = waited
            .is_ok()
            .then(|| self.lab.progress.begin(step.text().to_string()));
        let _running = waited.is_ok().then(|| RunningStep::start(self));
        let outcome = match waited {
            Ok(resolved) => self.run_action(resolved).await,
            Err(why) => Some(self.record_failure(&step, why)),
        };
        let Some((mut line, effect)) = outcome else {
            return;
        };
        if step.fault().is_some() {
            line.do_ = step.text();
        }
        self.show(&line);

        let t_us = self.lab.timeline_now_us();
        let mut records = self.records();
        let effect = StepAttempt::new(&step, records.schedule.len(), effect);
        records.effects.push(effect);
        records.schedule.push(line);
        round.step_completion_times[&step.id].send_replace(Some(t_us));
    }

    /// Adds a program or a failed action to the case's progress. The timeline has the other actions.
    fn show(&self, line: &ScheduleLine) {
        let text = match (line.ok, line.do_.command()) {
            (true, None) => return,
            (_, Some(_)) => format!("{}: {}", line.resolved, line.text),
            (false, None) => format!("{} failed: {}", line.resolved, line.text),
        };
        self.lab
            .progress
            .add_line(self.lab.timeline_now_us(), &text);
    }

    /// Waits until all triggers of the step have fired.
    async fn await_triggers(&self, round: &Round, step: &PlannedStep) -> Result<(), String> {
        match &step.after {
            Some(StepTrigger::Step(id, later)) => {
                let unknown = || format!("step {id} never finished");
                let mut done = round
                    .step_completion_times
                    .get(id)
                    .ok_or_else(unknown)?
                    .subscribe();
                let at = done.wait_for(Option::is_some).await.ok().and_then(|at| *at);
                let at = at.ok_or_else(unknown)?;
                self.sleep_until(at + later).await;
            }
            Some(StepTrigger::Event(kind, later)) => {
                let what = format!("the event {kind}");
                let first = self.first_event(round, kind);
                let at = self.limit_wait(round, &what, false, first).await?;
                self.sleep_until(at + later).await;
            }
            None => {}
        }

        if let Some(at_us) = step.at_us {
            self.sleep_until(round.begin_us + at_us).await;
        }

        match &step.when {
            Some(WhenCondition::Wire(trigger)) => {
                let what = format!("a {} message", trigger.message);
                let seen = self.await_message(trigger);
                self.limit_wait(round, &what, false, seen).await?
            }
            Some(condition) => {
                let holds = self.await_condition(condition);
                let what = format!("the \"when\" condition {}", render_condition(condition));
                let counts_writes = matches!(
                    condition,
                    WhenCondition::Writes(_) | WhenCondition::NewWrites(_)
                );
                self.limit_wait(round, &what, counts_writes, holds).await
            }
            None => Ok(()),
        }
    }

    /// Waits for a message between servers, or until it can no longer be expected.
    async fn await_message(&self, trigger: &MessageTrigger) -> Result<(), String> {
        let seen = self
            .lab
            .call::<Value>(message::await_message_request(trigger));
        let serves = async {
            let Some(node) = trigger.unless_serving else {
                return std::future::pending().await;
            };
            let state = "serving".to_owned();
            self.await_condition(&WhenCondition::State { node, state })
                .await;
            node
        };

        tokio::select! {
            biased;
            seen = seen => seen.map(drop).map_err(|failure| failure.cause),
            node = serves => Err(format!(
                "stopped waiting for a {} message, because {node} is serving",
                trigger.message
            )),
        }
    }

    /// Waits for the round's first event of a kind, and returns its time.
    async fn first_event(&self, round: &Round, kind: &str) -> u64 {
        let mut changes = self.lab.events.subscribe();
        let mut processed = 0;
        loop {
            changes.mark_unchanged();
            let found = self.lab.events.with(|events| {
                let new = &events[std::mem::replace(&mut processed, events.len())..];
                let mut later = new.iter().filter(|event| event.t_us >= round.begin_us);
                later
                    .find(|event| event.kind_name() == kind)
                    .map(|e| e.t_us)
            });
            if let Some(t_us) = found {
                return t_us;
            }
            let _ = changes.changed().await;
        }
    }

    /// Waits until a condition holds.
    async fn await_condition(&self, condition: &WhenCondition) {
        let earlier_writes = match condition {
            WhenCondition::NewWrites(_) => self.load.writes(),
            _ => 0,
        };
        let mut changes = self.lab.events.subscribe();
        let start_us = self.lab.timeline_now_us();
        let mut state = ObservedLab::default();
        let mut processed = 0;

        loop {
            changes.mark_unchanged();
            let writes = self.load.writes().saturating_sub(earlier_writes);
            let holds = self.lab.events.with(|events| {
                for event in &events[processed..] {
                    state.observe(event);
                }
                processed = events.len();
                let since = events.partition_point(|event| event.t_us < start_us);
                state.holds(condition, &events[since.min(events.len())..], writes)
            });
            if holds {
                return;
            }

            // Poll as well, because acknowledged writes produce no events.
            let _ = tokio::time::timeout(RETRY_INTERVAL, changes.changed()).await;
        }
    }

    /// Waits for a trigger. Fails if nothing that could fire it happens for some time, or as soon as
    /// an exit or an outage has decided the verdict.
    async fn limit_wait<T>(
        &self,
        round: &Round,
        what: &str,
        counts_writes: bool,
        trigger: impl Future<Output = T>,
    ) -> Result<T, String> {
        let failover = Duration::from_micros(self.allowed().failover_us);
        let timeout = (self.lab.scale_timeout(TRIGGER_TIMEOUT)).max(failover * 4 / 3);
        let begin_us = self.lab.timeline_now_us();
        let mut idle_since_us = begin_us.max(round.begin_us + round.length_us);
        let mut writes = self.load.writes();

        let _activity = self.lab.progress.begin(format!("waiting for {what}"));
        let mut trigger = std::pin::pin!(trigger);
        loop {
            if let Ok(result) = tokio::time::timeout(SAMPLE_INTERVAL, &mut trigger).await {
                return Ok(result);
            }

            let now_us = self.lab.timeline_now_us();
            let earlier_writes = std::mem::replace(&mut writes, self.load.writes());
            let is_advancing =
                counts_writes && writes > earlier_writes || self.records().running_step_count > 0;
            let active_us = if is_advancing {
                now_us
            } else {
                self.records().last_step_end_us
            };
            idle_since_us = idle_since_us.max(active_us);

            if self.records().have_writes_failed {
                return Err(format!(
                    "stopped waiting for {what}, because the writes have failed"
                ));
            } else if idle_since_us < now_us
                && self.has_stalled(idle_since_us, timeout).await
                && !self.is_outage_undecided().await
            {
                return Err(format!("timed out waiting for {what}"));
            } else if let Some(node) = self.crashed_nodes().first() {
                return Err(format!(
                    "stopped waiting for {what}, because {node} has exited"
                ));
            }
        }
    }

    /// Returns the nodes that are down after an exit that no fault explains.
    pub(crate) fn crashed_nodes(&self) -> Vec<NodeId> {
        let server_log = |node| self.lab.server_log(node);
        (self.lab.events).with(|events| exits::crashed_nodes(events, &server_log))
    }

    fn record_failure(&self, step: &PlannedStep, reason: String) -> (ScheduleLine, ObservedEffect) {
        let mut notes = self.records();
        if !step.optional {
            notes
                .facts
                .steps
                .failed
                .push((step.id.clone(), reason.clone()));
        }
        drop(notes);
        let line = self.schedule_line(step, false, reason.clone());
        (line, ObservedEffect::None(reason))
    }

    /// Returns the schedule's line for a step that sends no request.
    fn schedule_line(&self, step: &PlannedStep, ok: bool, text: String) -> ScheduleLine {
        ScheduleLine {
            t_us: self.lab.timeline_now_us(),
            step: step.id.clone(),
            do_: step.text(),
            resolved: step.text(),
            ok,
            text,
        }
    }

    /// Runs the program of an `exec` step to completion.
    async fn run_program(&self, step: &PlannedStep, command: &str) -> ScheduleLine {
        let t_us = self.lab.timeline_now_us();
        let within = step.options.within_us.map(Duration::from_micros);
        let result = self.programs.run_step(&step.id, command, within).await;
        let line = ScheduleLine {
            t_us,
            step: step.id.clone(),
            do_: step.text(),
            resolved: step.text(),
            ok: result.ok,
            text: format!("{} after {}", result.end, format_ms(result.ms)),
        };
        self.records()
            .facts
            .steps
            .programs
            .push((result, !step.optional));
        line
    }

    /// Runs the action of a step whose targets are resolved. Returns `None` if a stop has ended its
    /// program, whose processes are killed when the run ends.
    async fn run_action(&self, mut step: PlannedStep) -> Option<(ScheduleLine, ObservedEffect)> {
        if let Err(reason) = self.resolve_healed_step(&mut step) {
            return Some(self.record_failure(&step, reason));
        }

        let line = match &step.action {
            Action::Fault(parsed) => return Some(self.send_with_retries(&step, parsed).await),
            Action::Exec(command) => tokio::select! {
                line = self.run_program(&step, command) => line,
                () = self.stopped() => return None,
            },
            _ => self.schedule_line(&step, true, "done".to_owned()),
        };
        Some((line, ObservedEffect::Certain))
    }

    /// Replaces `heal step ID` by the action that heals the fault of that step.
    fn resolve_healed_step(&self, step: &mut PlannedStep) -> Result<(), String> {
        let Action::HealStep(other) = &step.action else {
            return Ok(());
        };
        let fault = self.records().fault_ids.get(other).cloned();
        let fault = fault.ok_or_else(|| format!("step {other} injected no network fault"))?;

        let changed = step.set_action(format!("heal {fault}").into(), step.options.clone());
        changed.map_err(|failure| failure.cause)
    }

    /// Sends the step's request to the lab or the cluster, and retries transient failures for a limited
    /// time.
    async fn send_with_retries(
        &self,
        step: &PlannedStep,
        parsed: &ParsedStep,
    ) -> (ScheduleLine, ObservedEffect) {
        let due_us = self.lab.timeline_now_us();
        if let Some(cluster) = self.lab.cluster() {
            cluster.await_returning_nodes().await;
        }

        let first_us = self.lab.timeline_now_us();
        loop {
            let t_us = self.lab.timeline_now_us();
            match self.send(parsed).await {
                Ok(summary) => {
                    self.note_upgrade(&parsed.request, true).await;
                    let mut records = self.records();
                    records.step_faults.push(StepFaults {
                        injected: summary.injected.clone(),
                        end_us: self.lab.timeline_now_us() + parsed.lasts_us,
                    });
                    records.sent_steps.push(SentStep {
                        id: step.id.clone(),
                        during_us: t_us..=self.lab.timeline_now_us(),
                        injected: summary.injected.clone(),
                        repeated_id: summary.repeated_id.clone(),
                    });
                    if let Some(warning) = &summary.timeout {
                        self.lab
                            .progress
                            .add_line(self.lab.timeline_now_us(), warning);
                        records
                            .facts
                            .notes
                            .push(format!("step {} {warning}", step.id));
                    }
                    if let Some(id) = &summary.fault_id {
                        records.fault_ids.insert(step.id.clone(), id.clone());
                    }
                    drop(records);

                    let line = ScheduleLine {
                        t_us,
                        step: step.id.clone(),
                        do_: step.text(),
                        resolved: summary.text_with_resolved_roles(step),
                        ok: true,
                        text: summary.text,
                    };
                    let is_certain = summary.effect == ObservedEffect::Certain;
                    let lateness = self.lab.cluster().and_then(|cluster| {
                        cluster.check_injection_delay(step, (due_us, t_us), is_certain)
                    });
                    let effect = lateness.map_or(summary.effect, ObservedEffect::Partial);
                    return (line, effect);
                }
                Err(failure) if is_transient(&failure) && self.may_retry(step, first_us).await => {
                    sleep(RETRY_INTERVAL).await;
                }
                Err(failure) => {
                    if failure.exit == Exit::Usage {
                        self.records().facts.steps.rejected.push(step.id.clone());
                    }
                    self.note_upgrade(&parsed.request, false).await;
                    return self.record_failure(step, failure.cause);
                }
            }
        }
    }

    /// Returns true if a step that has failed since `first_us` gets another attempt. A required step
    /// also waits for the end of an election.
    async fn may_retry(&self, step: &PlannedStep, first_us: u64) -> bool {
        let elapsed = Duration::from_micros(self.lab.timeline_now_us() - first_us);
        if elapsed < self.lab.scale_timeout(RETRY_TIMEOUT) {
            return true;
        }

        let is_electing = async {
            self.lab
                .status()
                .await
                .is_ok_and(|status| status.leader.is_none())
        };
        !step.optional
            && is_electing.await
            && !self
                .has_stalled(first_us, self.at_least_failover(RETRY_TIMEOUT))
                .await
    }

    /// Sends a step's request once. On an existing lab, the request leaves earlier faults alone.
    async fn send(&self, parsed: &ParsedStep) -> Result<StepSummary, LabError> {
        let request = match self.lab.existing() {
            None => ScopedRequest::Send(Box::new(parsed.request.clone())),
            Some(existing) => {
                existing.restrict_to_own_faults(&parsed.request, &self.lab.status().await?)?
            }
        };
        match request {
            ScopedRequest::Send(request) => {
                let response = self.lab.call(Request::Fault(*request)).await?;
                Ok(StepSummary::from_response(parsed, response))
            }
            ScopedRequest::Heal(ids) => {
                for id in &ids {
                    // Ignore the error: the fault may have just healed on its own.
                    let _ = self.lab.call::<Value>(heal_request(id)).await;
                }
                Ok(StepSummary::healed(&ids))
            }
            ScopedRequest::Nothing => Ok(StepSummary::all_targets_already_faulty(parsed)),
        }
    }
}

/// Returns true if a retry may succeed.
fn is_transient(failure: &LabError) -> bool {
    failure.exit == Exit::Missed
}
