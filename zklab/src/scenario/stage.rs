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

use super::condition::{Condition, Seen};
use super::lab::Lab;
use super::message;
use super::plan::{Anchor, Plan, Step};
use super::program::{self, Programs};
use super::record::{Ran, Sample, ScheduleLine};
use crate::ensemble::status::Status;
use crate::failure::{Exit, Failure};
use crate::fault::step::{Deed, says_how};
use crate::load::Reins;
use crate::supervisor::protocol::{Fault, MemberReport, Request};

/// How long a step is retried after a transient failure, such as having no leader to kill.
const TRY: Duration = Duration::from_secs(5);
/// Interval between retries, and between checks of a condition.
const BREATH: Duration = Duration::from_millis(10);
/// How long a step waits for its trigger beyond the planned end of the round.
const WAIT_MAX: Duration = Duration::from_secs(10);
/// Interval between two samples of the nodes' states.
const LOOK: Duration = Duration::from_millis(200);

/// Executor of one plan on one lab.
#[derive(Debug)]
pub(super) struct Stage {
    pub(super) lab: Lab,
    pub(super) plan: Plan,
    pub(super) reins: Reins,
    /// Launcher of the user's programs.
    pub(super) programs: Programs,
    /// When the steps started, in microseconds on the event timeline.
    pub(super) begin_us: u64,
    /// Set to true to stop execution. No step starts after that.
    curtain: watch::Sender<bool>,
    notes: Mutex<Notes>,
}

/// One concurrent execution of a list of steps.
#[derive(Debug)]
struct Round {
    steps: Vec<Step>,
    /// When the round started, in microseconds on the event timeline.
    begin_us: u64,
    /// Completion time of each finished step, by id.
    done: watch::Sender<BTreeMap<String, u64>>,
}

/// Results collected while a plan is executed.
#[derive(Debug, Default)]
pub(super) struct Notes {
    /// The executed actions.
    pub(super) schedule: Vec<ScheduleLine>,
    /// The sampled node states.
    pub(super) samples: Vec<Sample>,
    /// Id and reason of each required step that failed.
    pub(super) undone: Vec<(String, String)>,
    /// Result of each user program, and whether it is required to succeed.
    pub(super) ran: Vec<(Ran, bool)>,
    /// When the last timed fault heals, in microseconds on the event timeline.
    quiet_us: u64,
}

impl Stage {
    /// Creates an executor whose steps are timed from now.
    pub(super) fn new(lab: Lab, plan: Plan, reins: Reins, programs: Programs) -> Self {
        Self {
            begin_us: lab.now(),
            lab,
            plan,
            reins,
            programs,
            curtain: watch::Sender::default(),
            notes: Mutex::default(),
        }
    }

    pub(super) fn notes(&self) -> MutexGuard<'_, Notes> {
        self.notes.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Runs all steps once, and waits until the plan's duration has passed and all timed faults
    /// have healed.
    pub(super) async fn play(self: &Arc<Self>) {
        self.round(self.plan.steps.clone()).await;
    }

    /// Runs rounds with the steps from `next` until stopped. Between rounds, heals all faults and
    /// waits for the nodes to serve.
    pub(super) async fn play_on(self: Arc<Self>, next: impl Fn(u64) -> Vec<Step>) {
        for number in 0.. {
            let steps = next(number);
            if steps.is_empty() && self.plan.duration_us == 0 {
                return self.fallen().await;
            }
            self.round(steps).await;
            if *self.curtain.borrow() {
                return;
            }
            self.mend().await;
        }
    }

    /// Stops execution: no further step starts, and the round no longer waits for timed faults to
    /// heal.
    pub(super) fn let_fall(&self) {
        self.curtain.send_replace(true);
    }

    /// Waits until a stop is requested.
    pub(super) async fn fallen(&self) {
        let mut curtain = self.curtain.subscribe();
        if curtain.wait_for(|fallen| *fallen).await.is_err() {
            std::future::pending().await
        }
    }

    async fn round(self: &Arc<Self>, steps: Vec<Step>) {
        let round = Arc::new(Round {
            steps,
            begin_us: self.lab.now(),
            done: watch::Sender::default(),
        });
        let mut playing = JoinSet::new();
        for step in round.steps.clone() {
            let (stage, round) = (Arc::clone(self), Arc::clone(&round));
            playing.spawn(async move { stage.one(&round, step).await });
        }
        let _ = playing.join_all().await;
        let end_us = round.begin_us + self.plan.duration_us;
        let end_us = end_us.max(self.notes().quiet_us);
        tokio::select! {
            () = self.until(end_us) => {}
            () = self.fallen() => {}
        }
    }

    /// Samples the nodes' states periodically, until the task is aborted.
    pub(super) async fn look_on(self: Arc<Self>) {
        loop {
            if let Ok(status) = self.lab.status().await {
                self.sample(&status);
            }
            sleep(LOOK).await;
        }
    }

    /// Records one sample for each node in `status`.
    pub(super) fn sample(&self, status: &Status) {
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
        self.notes().samples.extend(samples);
    }

    /// Sleeps until a time on the event timeline.
    async fn until(&self, t_us: u64) {
        let left = t_us.saturating_sub(self.lab.now());
        sleep(Duration::from_micros(left)).await;
    }

    async fn one(&self, round: &Round, step: Step) {
        let waited = tokio::select! {
            biased;
            () = self.fallen() => return,
            waited = self.wait(round, &step) => waited,
        };
        let line = match waited {
            Ok(()) => match step.program() {
                Some(command) => tokio::select! {
                    line = self.run(&step, command) => line,
                    // Leftover processes are killed when the run ends.
                    () = self.fallen() => return,
                },
                None => self.perform(&step).await,
            },
            Err(why) => self.undone(&step, why),
        };
        let t_us = self.lab.now();
        self.notes().schedule.push(line);
        round.done.send_modify(|done| {
            done.insert(step.id, t_us);
        });
    }

    /// Waits until all triggers of the step have fired.
    async fn wait(&self, round: &Round, step: &Step) -> Result<(), String> {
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
                self.until(at + later).await;
            }
            Some(Anchor::Event(kind, later)) => {
                let at = self.first_event(round, kind).await?;
                self.until(at + later).await;
            }
            None => {}
        }
        if let Some(at_us) = step.at_us {
            self.until(round.begin_us + at_us).await;
        }
        match &step.when {
            Some(Condition::Wire(wish)) => {
                let seen = self.lab.ask::<Value>(message::watch(wish));
                match tokio::time::timeout_at(self.deadline(round), seen).await {
                    Ok(seen) => seen.map(drop).map_err(|failure| failure.cause),
                    Err(_) => Err(format!("timed out waiting for a {} message", wish.message)),
                }
            }
            Some(condition) => self.until_holds(round, condition).await,
            None => Ok(()),
        }
    }

    /// Waits for the round's first event of a kind, and returns its time.
    async fn first_event(&self, round: &Round, kind: &str) -> Result<u64, String> {
        let deadline = self.deadline(round);
        let mut news = self.lab.events.subscribe();
        loop {
            news.mark_unchanged();
            let found = self.lab.events.with(|events| {
                let mut later = events.iter().filter(|event| event.t_us >= round.begin_us);
                later
                    .find(|event| event.kind_name() == kind)
                    .map(|e| e.t_us)
            });
            if let Some(t_us) = found {
                return Ok(t_us);
            }
            if tokio::time::timeout_at(deadline, news.changed())
                .await
                .is_err()
            {
                return Err(format!("timed out waiting for the event {kind}"));
            }
        }
    }

    /// Waits until a condition holds.
    async fn until_holds(&self, round: &Round, condition: &Condition) -> Result<(), String> {
        let deadline = self.deadline(round);
        let mut news = self.lab.events.subscribe();
        let begun = self.lab.now();
        let (mut seen, mut taken) = (Seen::default(), 0);
        loop {
            news.mark_unchanged();
            let writes = self.reins.writes();
            let holds = self.lab.events.with(|events| {
                for event in &events[taken..] {
                    seen.take(event);
                }
                taken = events.len();
                let since = events.partition_point(|event| event.t_us < begun);
                seen.holds(condition, &events[since.min(events.len())..], writes)
            });
            if holds {
                return Ok(());
            }
            if Instant::now() >= deadline {
                return Err("timed out waiting for the \"when\" condition".to_owned());
            }
            // Poll as well, because acknowledged writes produce no events.
            let _ = tokio::time::timeout(BREATH, news.changed()).await;
        }
    }

    /// Returns the deadline after which a waiting step fails.
    fn deadline(&self, round: &Round) -> Instant {
        let planned = round.steps.iter().filter_map(|step| step.at_us).max();
        let length = planned.unwrap_or(0).max(self.plan.duration_us);
        let over = round.begin_us + length;
        let left = Duration::from_micros(over.saturating_sub(self.lab.now()));
        Instant::now() + left + WAIT_MAX
    }

    fn undone(&self, step: &Step, why: String) -> ScheduleLine {
        let mut notes = self.notes();
        if !step.optional {
            notes.undone.push((step.id.clone(), why.clone()));
        }
        ScheduleLine {
            t_us: self.lab.now(),
            step: step.id.clone(),
            do_: step.text(),
            resolved: step.text(),
            ok: false,
            text: why,
        }
    }

    /// Runs the program of an `exec` step to completion.
    async fn run(&self, step: &Step, command: &str) -> ScheduleLine {
        let t_us = self.lab.now();
        let within = step.options.within_us.map(Duration::from_micros);
        let within = within.unwrap_or(program::WITHIN);
        let ran = self.programs.step(&step.id, command, within).await;
        let line = ScheduleLine {
            t_us,
            step: step.id.clone(),
            do_: step.text(),
            resolved: step.text(),
            ok: ran.ok,
            text: format!("{} after {:.0} ms", ran.end, ran.ms),
        };
        self.notes().ran.push((ran, !step.optional));
        line
    }

    /// Sends the step's request to the supervisor, and retries transient failures for a limited
    /// time.
    async fn perform(&self, step: &Step) -> ScheduleLine {
        let deed = match step.deed(self.plan.last_node()) {
            Ok(Some(deed)) => deed,
            Ok(None) => return self.undone(step, "nothing to do".to_owned()),
            Err(failure) => return self.undone(step, failure.cause),
        };
        let give_up = Instant::now() + TRY;
        loop {
            let t_us = self.lab.now();
            match self
                .lab
                .ask::<Value>(Request::Fault(deed.request.clone()))
                .await
            {
                Ok(answer) => {
                    let quiet = self.lab.now() + deed.lasts_us;
                    let mut notes = self.notes();
                    notes.quiet_us = notes.quiet_us.max(quiet);
                    drop(notes);
                    let told = Told::of(&deed, &answer);
                    return ScheduleLine {
                        t_us,
                        step: step.id.clone(),
                        do_: step.text(),
                        resolved: told.resolved(step),
                        ok: true,
                        text: told.text,
                    };
                }
                Err(failure) if is_passing(&failure) && Instant::now() < give_up => {
                    sleep(BREATH).await;
                }
                Err(failure) => return self.undone(step, failure.cause),
            }
        }
    }
}

/// Returns true if a retry may succeed.
fn is_passing(failure: &Failure) -> bool {
    failure.exit == Exit::Missed
}

/// Summary of the supervisor's response to a step, for the schedule.
struct Told {
    /// The nodes that the step acted on.
    nodes: Vec<String>,
    text: String,
}

impl Told {
    fn of(deed: &Deed, answer: &Value) -> Self {
        if let Ok(MemberReport { id, voters, .. }) = MemberReport::deserialize(answer) {
            let goes = matches!(deed.request, Fault::Rm { .. });
            return Self {
                nodes: Vec::from_iter(goes.then(|| id.to_string())),
                text: format!(
                    "{id} has {}: {voters} voters",
                    if goes { "left" } else { "joined" }
                ),
            };
        }
        let is_about_nodes = !matches!(deed.request, Fault::Network(_));
        if is_about_nodes && let Some(acts) = answer["nodes"].as_array() {
            let word = |act: &Value, key: &str| act[key].as_str().unwrap_or_default().to_owned();
            let texts = acts.iter().map(|act| {
                let role = if act["leader"] == true {
                    " (leader)"
                } else {
                    ""
                };
                format!("{}{role} {}", word(act, "id"), word(act, "text"))
            });
            return Self {
                nodes: acts.iter().map(|act| word(act, "id")).collect(),
                text: texts.collect::<Vec<_>>().join(", "),
            };
        }
        if let Some(what) = answer["what"].as_str() {
            let id = answer["id"].as_str().unwrap_or_default();
            let count = answer["links"].as_array().map_or(0, Vec::len);
            let done = answer["done"].as_str().unwrap_or("set");
            let us = answer["effective_us"].as_u64().unwrap_or(0);
            let text = format!("{id} {what}: {count} links {done} in {us} µs");
            return Self {
                nodes: Vec::new(),
                text: text.trim_start().to_owned(),
            };
        }
        let healed = answer["healed"].as_array().map(|names| {
            let names: Vec<&str> = names.iter().filter_map(Value::as_str).collect();
            format!("healed {}", names.join(" "))
        });
        Self {
            nodes: Vec::new(),
            text: healed.unwrap_or_else(|| "done".to_owned()),
        }
    }

    /// Returns the step's text with roles replaced by the nodes that they resolved to.
    fn resolved(&self, step: &Step) -> String {
        let mut words = step.do_.split_whitespace();
        let verb = words.next().unwrap_or_default();
        let how: Vec<&str> = words.skip_while(|word| !says_how(word)).collect();
        let mut plain = step.clone();
        plain.do_ = if self.nodes.is_empty() {
            match in_brackets(&self.text, verb) {
                Some(words) => words,
                None => return step.text(),
            }
        } else {
            format!("{verb} {}", self.nodes.join(" "))
        };
        for word in how {
            plain.do_.push(' ');
            plain.do_.push_str(word);
        }
        plain.text()
    }
}

/// Converts a partition report such as `f1 isolate leader (n5): …` to the action `isolate n5`.
fn in_brackets(text: &str, verb: &str) -> Option<String> {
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
    use crate::fault::step::Options;

    #[test]
    fn what_happened_is_told_with_all_that_was_asked_for() {
        let resolved = |do_: &str, nodes: &[&str], text: &str| {
            let told = Told {
                nodes: nodes.iter().map(|node| (*node).to_owned()).collect(),
                text: text.to_owned(),
            };
            let step = Step {
                id: "s1".to_owned(),
                do_: do_.to_owned(),
                options: Options {
                    for_us: Some(1_000_000),
                    ..Options::default()
                },
                at_us: None,
                after: None,
                when: None,
                optional: false,
            };
            told.resolved(&step)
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
