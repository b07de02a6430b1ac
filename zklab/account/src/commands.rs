//! Groups the steps of an account into commands: one command can hit several servers at once.

use std::ops::Range;

use crate::model::{Account, IncidentStep, are_simultaneous};

/// The steps of one command, in time order.
pub(crate) struct Command<'a> {
    pub(crate) steps: Vec<&'a IncidentStep>,
}

/// Splits a step's description into its command and the servers that the command has hit.
fn split_targets(step: &IncidentStep) -> (&str, &str) {
    let what = step.what.as_str();
    match step.fault {
        Some(_) => (what
            .strip_suffix(')')
            .and_then(|rest| rest.rsplit_once(" (")))
        .unwrap_or((what, "")),
        None => (what.strip_prefix("start ")).map_or((what, ""), |node| ("start", node)),
    }
}

/// Returns when a step's effect ended, if it was seen to end.
fn end_us(step: &IncidentStep) -> Option<u64> {
    step.healed_us.or(step.restarted_us)
}

impl Command<'_> {
    /// Returns the command without the servers that it has hit, such as `kill followers`.
    pub(crate) fn action(&self) -> &str {
        split_targets(self.steps[0]).0
    }

    /// Returns the description, such as `kill followers (n1 n2)`.
    pub(crate) fn text(&self) -> String {
        let action = self.action();
        let targets = self.steps.iter().map(|step| split_targets(step).1);
        let mut targets = Vec::from_iter(targets.filter(|targets| !targets.is_empty()));
        targets.dedup();

        match (targets.join(" "), &self.steps[0].fault) {
            (targets, _) if targets.is_empty() => action.to_owned(),
            (targets, Some(_)) => format!("{action} ({targets})"),
            (targets, None) => format!("{action} {targets}"),
        }
    }

    /// Returns true if the command starts servers, which ends the faults that have stopped them.
    pub(crate) fn is_start(&self) -> bool {
        self.steps[0].fault.is_none() && self.action() == "start"
    }

    /// Returns true if one of the command's faults has not been healed.
    pub(crate) fn is_active(&self) -> bool {
        self.steps.iter().any(|step| step.is_active)
    }

    /// Returns the time in which the command's faults were active. A crash lasts until a start.
    pub(crate) fn during_us(&self) -> Range<u64> {
        let ends_us = self.steps.iter().map(|step| match end_us(step) {
            Some(end_us) => end_us,
            None if step.is_active || step.is_crash => u64::MAX,
            None => step.at_us,
        });
        self.steps[0].at_us..ends_us.fold(0, u64::max)
    }

    /// Returns true if a step has the same action, and comes while this command is still in effect.
    fn can_include(&self, step: &IncidentStep) -> bool {
        let has_ended = end_us(self.steps[0]).is_some_and(|us| us <= step.at_us);
        self.action() == split_targets(step).0 && !has_ended
    }
}

impl Account {
    /// Returns the commands, in time order.
    pub(crate) fn commands(&self) -> Vec<Command<'_>> {
        let mut commands: Vec<Command<'_>> = Vec::new();
        for step in self.steps() {
            let is_recent = |command: &&mut Command<'_>| {
                (command.steps.last()).is_some_and(|last| are_simultaneous(last.at_us, step.at_us))
            };
            let mut recent = commands.iter_mut().rev().take_while(is_recent);
            match recent.find(|command| command.can_include(step)) {
                Some(command) => command.steps.push(step),
                None => commands.push(Command { steps: vec![step] }),
            }
        }
        commands
    }
}
