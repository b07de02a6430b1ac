//! Executes a plan: runs each step when its triggers fire, and samples the nodes' states while the
//! workload runs.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use serde::Deserialize;
use serde_json::Value;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::lab::Lab;
use super::message;
use super::program::{self, ProgramRunner};
use crate::ensemble::status::Status;
use crate::error::{Exit, LabError};
use crate::fault::registry::{ParsedStep, is_modifier};
use crate::load::LoadHandle;
use crate::scenario::artifacts::record::{ProgramResult, Sample, ScheduleLine};
use crate::scenario::plan::{Anchor, Plan, PlannedStep};
use crate::scenario::spec::condition::{Condition, ObservedLab};
use crate::supervisor::protocol::{Fault, MemberReport, Request};

/// How long a step is retried after a transient failure, such as having no leader to kill.
const RETRY_TIMEOUT: Duration = Duration::from_secs(5);
/// Interval between retries, and between checks of a condition.
const RETRY_INTERVAL: Duration = Duration::from_millis(10);
/// How long a step waits for its trigger beyond the planned end of the round.
const TRIGGER_TIMEOUT: Duration = Duration::from_secs(10);
/// Interval between two samples of the nodes' states.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(200);

/// Executor of one plan on one lab.
#[derive(Debug)]
pub(crate) struct Executor {
    pub(crate) lab: Lab,
    pub(crate) plan: Plan,
    pub(crate) load: LoadHandle,
    /// Launcher of the user's programs.
    pub(crate) programs: ProgramRunner,
    /// When the steps started, in microseconds on the event timeline.
    pub(crate) begin_us: u64,
    /// Set to true to stop execution. No step starts after that.
    stop: watch::Sender<bool>,
    records: Mutex<ExecutionRecords>,
}

/// One concurrent execution of a list of steps.
#[derive(Debug)]
struct Round {
    steps: Vec<PlannedStep>,
    /// When the round started, in microseconds on the event timeline.
    begin_us: u64,
    /// Completion time of each finished step, by id.
    done: watch::Sender<BTreeMap<String, u64>>,
}

/// Results collected while a plan is executed.
#[derive(Debug, Default)]
pub(crate) struct ExecutionRecords {
    /// The executed actions.
    pub(crate) schedule: Vec<ScheduleLine>,
    /// The sampled node states.
    pub(crate) samples: Vec<Sample>,
    /// Id and reason of each required step that failed.
    pub(crate) failed_steps: Vec<(String, String)>,
    /// Result of each user program, and whether it is required to succeed.
    pub(crate) programs: Vec<(ProgramResult, bool)>,
    /// When the last timed fault heals, in microseconds on the event timeline.
    last_heal_us: u64,
}

impl Executor {
    /// Creates an executor whose steps are timed from now.
    pub(crate) fn new(lab: Lab, plan: Plan, load: LoadHandle, programs: ProgramRunner) -> Self {
        Self {
            begin_us: lab.now(),
            lab,
            plan,
            load,
            programs,
            stop: watch::Sender::default(),
            records: Mutex::default(),
        }
    }

    pub(crate) fn records(&self) -> MutexGuard<'_, ExecutionRecords> {
        self.records.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Runs all steps once, and waits until the plan's duration has passed and all timed faults
    /// have healed.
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
        let round = Arc::new(Round {
            steps,
            begin_us: self.lab.now(),
            done: watch::Sender::default(),
        });
        let mut tasks = JoinSet::new();
        for step in round.steps.clone() {
            let (executor, round) = (Arc::clone(self), Arc::clone(&round));
            tasks.spawn(async move { executor.run_step(&round, step).await });
        }
        let _ = tasks.join_all().await;
        let end_us = round.begin_us + self.plan.duration_us;
        let end_us = end_us.max(self.records().last_heal_us);
        tokio::select! {
            () = self.sleep_until(end_us) => {}
            () = self.stopped() => {}
        }
    }

    /// Samples the nodes' states periodically, until the task is aborted.
    pub(crate) async fn sample_periodically(self: Arc<Self>) {
        loop {
            if let Ok(status) = self.lab.status().await {
                self.sample(&status);
            }
            sleep(SAMPLE_INTERVAL).await;
        }
    }

    /// Records one sample for each node in `status`.
    pub(crate) fn sample(&self, status: &Status) {
        let t_us = self.lab.now();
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
        let left = t_us.saturating_sub(self.lab.now());
        sleep(Duration::from_micros(left)).await;
    }

    async fn run_step(&self, round: &Round, step: PlannedStep) {
        let waited = tokio::select! {
            biased;
            () = self.stopped() => return,
            waited = self.await_triggers(round, &step) => waited,
        };
        let line = match waited {
            Ok(()) => match step.program() {
                Some(command) => tokio::select! {
                    line = self.run_program(&step, command) => line,
                    // Leftover processes are killed when the run ends.
                    () = self.stopped() => return,
                },
                None => self.perform(&step).await,
            },
            Err(why) => self.record_failure(&step, why),
        };
        let t_us = self.lab.now();
        self.records().schedule.push(line);
        round.done.send_modify(|done| {
            done.insert(step.id, t_us);
        });
    }

    /// Waits until all triggers of the step have fired.
    async fn await_triggers(&self, round: &Round, step: &PlannedStep) -> Result<(), String> {
        match &step.after {
            Some(Anchor::Step(id, later)) => {
                let mut done = round.done.subscribe();
                let at = loop {
                    let known = done.borrow_and_update().get(id).copied();
                    if let Some(at) = known {
                        break at;
                    }
                    if done.changed().await.is_err() {
                        return Err(format!("step {id} never finished"));
                    }
                };
                self.sleep_until(at + later).await;
            }
            Some(Anchor::Event(kind, later)) => {
                let at = self.first_event(round, kind).await?;
                self.sleep_until(at + later).await;
            }
            None => {}
        }
        if let Some(at_us) = step.at_us {
            self.sleep_until(round.begin_us + at_us).await;
        }
        match &step.when {
            Some(Condition::Wire(trigger)) => {
                let seen = self.lab.call::<Value>(message::watch_request(trigger));
                match tokio::time::timeout_at(self.deadline(round), seen).await {
                    Ok(seen) => seen.map(drop).map_err(|failure| failure.cause),
                    Err(_) => Err(format!(
                        "timed out waiting for a {} message",
                        trigger.message
                    )),
                }
            }
            Some(condition) => self.await_condition(round, condition).await,
            None => Ok(()),
        }
    }

    /// Waits for the round's first event of a kind, and returns its time.
    async fn first_event(&self, round: &Round, kind: &str) -> Result<u64, String> {
        let deadline = self.deadline(round);
        let mut changes = self.lab.events.subscribe();
        loop {
            changes.mark_unchanged();
            let found = self.lab.events.with(|events| {
                let mut later = events.iter().filter(|event| event.t_us >= round.begin_us);
                later
                    .find(|event| event.kind_name() == kind)
                    .map(|e| e.t_us)
            });
            if let Some(t_us) = found {
                return Ok(t_us);
            }
            if tokio::time::timeout_at(deadline, changes.changed())
                .await
                .is_err()
            {
                return Err(format!("timed out waiting for the event {kind}"));
            }
        }
    }

    /// Waits until a condition holds.
    async fn await_condition(&self, round: &Round, condition: &Condition) -> Result<(), String> {
        let deadline = self.deadline(round);
        let mut changes = self.lab.events.subscribe();
        let start_us = self.lab.now();
        let (mut state, mut processed) = (ObservedLab::default(), 0);
        loop {
            changes.mark_unchanged();
            let writes = self.load.writes();
            let holds = self.lab.events.with(|events| {
                for event in &events[processed..] {
                    state.observe(event);
                }
                processed = events.len();
                let since = events.partition_point(|event| event.t_us < start_us);
                state.holds(condition, &events[since.min(events.len())..], writes)
            });
            if holds {
                return Ok(());
            }
            if Instant::now() >= deadline {
                return Err("timed out waiting for the \"when\" condition".to_owned());
            }
            // Poll as well, because acknowledged writes produce no events.
            let _ = tokio::time::timeout(RETRY_INTERVAL, changes.changed()).await;
        }
    }

    /// Returns the deadline after which a waiting step fails.
    fn deadline(&self, round: &Round) -> Instant {
        let planned = round.steps.iter().filter_map(|step| step.at_us).max();
        let length = planned.unwrap_or(0).max(self.plan.duration_us);
        let end_us = round.begin_us + length;
        let left = Duration::from_micros(end_us.saturating_sub(self.lab.now()));
        Instant::now() + left + TRIGGER_TIMEOUT
    }

    fn record_failure(&self, step: &PlannedStep, reason: String) -> ScheduleLine {
        let mut notes = self.records();
        if !step.optional {
            notes.failed_steps.push((step.id.clone(), reason.clone()));
        }
        ScheduleLine {
            t_us: self.lab.now(),
            step: step.id.clone(),
            do_: step.text(),
            resolved: step.text(),
            ok: false,
            text: reason,
        }
    }

    /// Runs the program of an `exec` step to completion.
    async fn run_program(&self, step: &PlannedStep, command: &str) -> ScheduleLine {
        let t_us = self.lab.now();
        let within = step.options.within_us.map(Duration::from_micros);
        let within = within.unwrap_or(program::DEFAULT_TIMEOUT);
        let result = self.programs.run_step(&step.id, command, within).await;
        let line = ScheduleLine {
            t_us,
            step: step.id.clone(),
            do_: step.text(),
            resolved: step.text(),
            ok: result.ok,
            text: format!("{} after {:.0} ms", result.end, result.ms),
        };
        self.records().programs.push((result, !step.optional));
        line
    }

    /// Sends the step's request to the supervisor, and retries transient failures for a limited
    /// time.
    async fn perform(&self, step: &PlannedStep) -> ScheduleLine {
        let parsed = match step.parse_action(self.plan.last_node()) {
            Ok(Some(deed)) => deed,
            Ok(None) => return self.record_failure(step, "nothing to do".to_owned()),
            Err(failure) => return self.record_failure(step, failure.cause),
        };
        let deadline = Instant::now() + RETRY_TIMEOUT;
        loop {
            let t_us = self.lab.now();
            match self
                .lab
                .call::<Value>(Request::Fault(parsed.request.clone()))
                .await
            {
                Ok(response) => {
                    let heal_us = self.lab.now() + parsed.lasts_us;
                    let mut notes = self.records();
                    notes.last_heal_us = notes.last_heal_us.max(heal_us);
                    drop(notes);
                    let summary = StepSummary::from_response(&parsed, &response);
                    return ScheduleLine {
                        t_us,
                        step: step.id.clone(),
                        do_: step.text(),
                        resolved: summary.resolved(step),
                        ok: true,
                        text: summary.text,
                    };
                }
                Err(failure) if is_transient(&failure) && Instant::now() < deadline => {
                    sleep(RETRY_INTERVAL).await;
                }
                Err(failure) => return self.record_failure(step, failure.cause),
            }
        }
    }
}

/// Returns true if a retry may succeed.
fn is_transient(failure: &LabError) -> bool {
    failure.exit == Exit::Missed
}

/// Summary of the supervisor's response to a step, for the schedule.
struct StepSummary {
    /// The nodes that the step acted on.
    nodes: Vec<String>,
    text: String,
}

impl StepSummary {
    fn from_response(parsed: &ParsedStep, response: &Value) -> Self {
        if let Ok(MemberReport { id, voters, .. }) = MemberReport::deserialize(response) {
            let is_removal = matches!(parsed.request, Fault::Rm { .. });
            return Self {
                nodes: Vec::from_iter(is_removal.then(|| id.to_string())),
                text: format!(
                    "{id} has {}: {voters} voters",
                    if is_removal { "left" } else { "joined" }
                ),
            };
        }
        let is_about_nodes = !matches!(parsed.request, Fault::Network(_));
        if is_about_nodes && let Some(acts) = response["nodes"].as_array() {
            let field = |act: &Value, key: &str| act[key].as_str().unwrap_or_default().to_owned();
            let texts = acts.iter().map(|act| {
                let role = if act["leader"] == true {
                    " (leader)"
                } else {
                    ""
                };
                format!("{}{role} {}", field(act, "id"), field(act, "text"))
            });
            return Self {
                nodes: acts.iter().map(|act| field(act, "id")).collect(),
                text: texts.collect::<Vec<_>>().join(", "),
            };
        }
        if let Some(what) = response["what"].as_str() {
            let id = response["id"].as_str().unwrap_or_default();
            let count = response["links"].as_array().map_or(0, Vec::len);
            let done = response["done"].as_str().unwrap_or("set");
            let us = response["effective_us"].as_u64().unwrap_or(0);
            let text = format!("{id} {what}: {count} links {done} in {us} µs");
            return Self {
                nodes: Vec::new(),
                text: text.trim_start().to_owned(),
            };
        }
        let healed = response["healed"].as_array().map(|names| {
            let names: Vec<&str> = names.iter().filter_map(Value::as_str).collect();
            format!("healed {}", names.join(" "))
        });
        Self {
            nodes: Vec::new(),
            text: healed.unwrap_or_else(|| "done".to_owned()),
        }
    }

    /// Returns the step's text with roles replaced by the nodes that they resolved to.
    fn resolved(&self, step: &PlannedStep) -> String {
        let mut words = step.do_.split_whitespace();
        let verb = words.next().unwrap_or_default();
        let modifiers: Vec<&str> = words.skip_while(|word| !is_modifier(word)).collect();
        let mut plain = step.clone();
        plain.do_ = if self.nodes.is_empty() {
            match resolved_partition(&self.text, verb) {
                Some(words) => words,
                None => return step.text(),
            }
        } else {
            format!("{verb} {}", self.nodes.join(" "))
        };
        for word in modifiers {
            plain.do_.push(' ');
            plain.do_.push_str(word);
        }
        plain.text()
    }
}

/// Converts a partition report such as `f1 isolate leader (n5): …` to the action `isolate n5`.
fn resolved_partition(text: &str, verb: &str) -> Option<String> {
    let (_, rest) = text.split_once('(')?;
    let (nodes, _) = rest.split_once(')')?;
    matches!(
        verb,
        "isolate" | "leader" | "majority" | "minority" | "partition"
    )
    .then(|| format!("isolate {nodes}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fault::registry::StepOptions;

    #[test]
    fn resolved_text_keeps_step_options() {
        let resolved = |do_: &str, nodes: &[&str], text: &str| {
            let summary = StepSummary {
                nodes: nodes.iter().map(|node| (*node).to_owned()).collect(),
                text: text.to_owned(),
            };
            let step = PlannedStep {
                id: "s1".to_owned(),
                do_: do_.to_owned(),
                options: StepOptions {
                    for_us: Some(1_000_000),
                    ..StepOptions::default()
                },
                at_us: None,
                after: None,
                when: None,
                optional: false,
            };
            summary.resolved(&step)
        };
        assert_eq!(
            resolved(
                "isolate leader style jam",
                &[],
                "f1 isolate leader (n5): 8 links jammed"
            ),
            "isolate n5 style jam for 1s"
        );
        assert_eq!(
            resolved("kill leader as host lose-unsynced", &["n2"], ""),
            "kill n2 as host lose-unsynced for 1s"
        );
    }
}
