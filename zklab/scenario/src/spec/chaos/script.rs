//! Builds a sequence of scenario steps, in which each step waits for the one before it.
//!
//! All steps are optional. A server may recover in another way than planned, and a step that then
//! has no effect reduces the coverage but is no failure. Whether the ensemble had to serve in that
//! time is decided from the faults, as for every scenario.

use zklab_ensemble::fault::amount::AmountDistribution;

use crate::spec::UnresolvedStep;
use crate::spec::condition::{AfterTrigger, WhenCondition};

/// What the next step waits for, in addition to the step before it.
#[derive(Debug)]
enum PendingWait {
    /// This many microseconds after the step before it.
    Delay(u64),
    /// This time of the fault phase, in microseconds.
    Until(u64),
    Condition(WhenCondition),
}

/// Sequence of steps under construction.
#[derive(Debug, Default)]
pub(super) struct StepScript {
    steps: Vec<UnresolvedStep>,
    /// Prefix of the ids. `zklab shrink` first tries to remove whole groups.
    group: &'static str,
    /// Id of the step for which the next one waits.
    previous: Option<String>,
    wait: Option<PendingWait>,
}

impl StepScript {
    pub(super) fn begin_group(&mut self, group: &'static str) {
        self.flush();
        self.group = group;
    }

    /// Adds a step that later steps do not wait for, and returns its id.
    pub(super) fn spawn(&mut self, action: &str) -> String {
        self.flush();
        self.push(action)
    }

    /// Adds a step, and returns its id.
    pub(super) fn run(&mut self, action: &str) -> String {
        let id = self.push(action);
        self.previous = Some(id.clone());
        id
    }

    /// Delays the next step by whole milliseconds.
    pub(super) fn sleep(&mut self, us: u64) {
        self.flush();
        self.wait = (us >= 1000).then_some(PendingWait::Delay(us / 1000 * 1000));
    }

    /// Starts the next step no earlier than this time of the fault phase.
    pub(super) fn sleep_until(&mut self, us: u64) {
        self.flush();
        self.wait = Some(PendingWait::Until(us));
    }

    /// Makes the next step wait for a condition.
    pub(super) fn await_condition(&mut self, condition: WhenCondition) {
        self.flush();
        self.wait = Some(PendingWait::Condition(condition));
    }

    /// Makes the next step wait for this many acknowledged writes.
    pub(super) fn await_writes(&mut self, count: u64) {
        self.await_condition(WhenCondition::NewWrites(count));
    }

    pub(super) fn into_steps(mut self) -> Vec<UnresolvedStep> {
        self.flush();
        self.steps
    }

    /// Adds a step for a wait that has no action yet.
    fn flush(&mut self) {
        if self.wait.is_some() {
            self.run("wait");
        }
    }

    fn push(&mut self, action: &str) -> String {
        let id = format!("{}-{}", self.group, self.steps.len() + 1);
        let is_first = self.previous.is_none();
        let (delay_us, at_us, when) = match self.wait.take() {
            None => (0, is_first.then_some(0), None),
            Some(PendingWait::Delay(us)) => (us, is_first.then_some(us), None),
            Some(PendingWait::Until(us)) => (0, Some(us), None),
            Some(PendingWait::Condition(condition)) => (0, None, Some(condition)),
        };

        self.steps.push(UnresolvedStep {
            id: id.clone(),
            line: 0,
            apps: Vec::new(),
            do_: vec![action.into()],
            as_: Vec::new(),
            style: Vec::new(),
            for_: None,
            restart_after: None,
            within: None,
            at: at_us.map(AmountDistribution::fixed),
            after: self.previous.clone().map(|id| AfterTrigger::Step {
                id,
                later: AmountDistribution::fixed(delay_us),
            }),
            when,
            repeat: AmountDistribution::fixed(1),
            every: AmountDistribution::fixed(0),
            optional: true,
        });
        id
    }
}
