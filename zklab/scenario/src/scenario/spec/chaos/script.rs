//! Writes a sequence of scenario steps, in which each step waits for the one before it.
//!
//! All steps are optional. A server may recover in another way than planned, and a step that then
//! has no effect reduces the coverage but is no failure.

use crate::fault::amount::Unit;
use crate::scenario::spec::action::WAIT;

/// Sequence of steps under construction.
#[derive(Debug, Default)]
pub(super) struct StepScript {
    lines: Vec<String>,
    /// Prefix of the ids. `zklab shrink` first tries to remove whole groups.
    group: &'static str,
    /// Id of the step for which the next one waits.
    previous: Option<String>,
    delay_us: u64,
    /// The `when` or `at` entry of the next step.
    trigger: Option<String>,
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

    /// Delays the next step.
    pub(super) fn sleep(&mut self, us: u64) {
        self.flush();
        self.delay_us = us / 1000 * 1000;
    }

    /// Starts the next step no earlier than this time of the fault phase.
    pub(super) fn sleep_until(&mut self, us: u64) {
        self.flush();
        self.trigger = Some(format!("at = \"{}\"", Unit::Time.render(us)));
    }

    /// Makes the next step wait for a condition, given as the entries of a `when` table.
    pub(super) fn await_condition(&mut self, condition: &str) {
        self.flush();
        self.trigger = Some(format!("when = {{ {condition} }}"));
    }

    /// Makes the next step wait for this many acknowledged writes.
    pub(super) fn await_writes(&mut self, count: u64) {
        self.await_condition(&format!("new_writes = {count}"));
    }

    /// Renders the `step` key of a scenario.
    pub(super) fn into_toml(mut self) -> String {
        self.flush();
        format!("step = [\n{}]\n", self.lines.concat())
    }

    /// Adds a step for a wait that has no action yet.
    fn flush(&mut self) {
        if self.trigger.is_some() || self.delay_us > 0 {
            self.run(WAIT);
        }
    }

    fn push(&mut self, action: &str) -> String {
        let id = format!("{}-{}", self.group, self.lines.len() + 1);
        let delay = Unit::Time.render(std::mem::take(&mut self.delay_us));
        let mut entries = vec![format!("id = \"{id}\"")];
        entries.push(match &self.previous {
            Some(previous) => format!("after = \"{previous}+{delay}\""),
            None if self.trigger.is_some() => String::new(),
            None => format!("at = \"{delay}\""),
        });
        entries.extend(self.trigger.take());
        entries.push(format!("do = \"{action}\", optional = true"));
        entries.retain(|entry| !entry.is_empty());
        self.lines
            .push(format!("  {{ {} }},\n", entries.join(", ")));
        id
    }
}
