//! One step of a plan.

use zklab_base::error::LabError;
use zklab_ensemble::fault::label::Label;
use zklab_ensemble::fault::owner::OWNER;
use zklab_ensemble::fault::step::{ParsedStep, StepOptions};

use crate::spec::action::{Action, WrittenAction};
use crate::spec::condition::WhenCondition;
use crate::spec::private;

/// A step of a plan, with all random choices resolved.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PlannedStep {
    /// The step's id.
    pub id: String,
    /// What the step does.
    pub action: Action,
    /// The text from which `action` was parsed. It is only shown and saved.
    pub written: WrittenAction,
    /// The options with which `action` was parsed.
    pub options: StepOptions,
    /// Earliest start time, in microseconds.
    pub at_us: Option<u64>,
    /// The step or event to wait for.
    pub after: Option<StepTrigger>,
    /// The condition to wait for.
    pub when: Option<WhenCondition>,
    /// Whether a failure of the step is ignored.
    pub optional: bool,
}

/// The step or event that a step waits for, with an additional delay in microseconds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StepTrigger {
    /// Wait until the step with this id has completed.
    Step(String, u64),
    /// Wait until an event of this kind has occurred.
    Event(String, u64),
}

impl PlannedStep {
    /// Parses a required step without triggers. Reads the files and the secrets that it names.
    ///
    /// # Errors
    /// Fails if the action is invalid, or one of those files is missing.
    pub fn parse(
        id: String,
        written: WrittenAction,
        options: StepOptions,
    ) -> Result<Self, LabError> {
        let revealed = written.map_settings(private::resolve)?;
        let action = revealed.parse(&options, u8::MAX);
        Ok(Self {
            action: action.map_err(|error| error_in_step(&id, error))?,
            id,
            written,
            options,
            at_us: None,
            after: None,
            when: None,
            optional: false,
        })
    }

    /// Checks that a lab whose highest node id is `last_node` has the step's targets.
    pub(crate) fn check_targets(&self, last_node: u8) -> Result<(), LabError> {
        let Some(fault) = self.fault() else {
            return Ok(());
        };
        let result = fault.check_targets(last_node, &self.options.apps);
        result.map_err(|error| error_in_step(&self.id, error))
    }

    /// Returns the fault that the step injects or heals, if its request is known before the run.
    pub(crate) fn fault(&self) -> Option<&ParsedStep> {
        match &self.action {
            Action::Fault(fault) => Some(fault),
            _ => None,
        }
    }

    /// Returns the shell command, if this is an `exec` step.
    pub(crate) fn exec_command(&self) -> Option<&str> {
        match &self.action {
            Action::Exec(command) => Some(command),
            _ => None,
        }
    }

    /// Returns the names, roles and labels with which the step's fault selects its targets.
    pub(crate) fn target_names(&self) -> Vec<String> {
        let fault = self.fault();
        fault.map_or_else(Vec::new, |fault| fault.request.target_names())
    }

    /// Returns true if the action has a label, such as `leader@A`, which only a run in a lab resolves.
    pub(crate) fn has_labels(&self) -> bool {
        let is_label = |name: &String| Label::parse(name, &self.options.apps).is_some();
        self.target_names().iter().any(is_label)
    }

    /// Replaces each name of a target for which `replace` returns another one.
    pub(crate) fn rename_targets(&mut self, replace: impl Fn(&str) -> Option<String>) {
        if let Action::Fault(fault) = &mut self.action {
            fault.request.rename_targets(&replace);
            self.written = self.written.with_names(replace);
        }
    }

    /// Replaces `owner PATH` by the application that it selects.
    pub(crate) fn set_owner(&mut self, app: &str) {
        if let Action::Fault(fault) = &mut self.action {
            let replace = |name: &str| (name == OWNER).then(|| app.to_owned());
            fault.request.rename_targets(replace);
            fault.owner_path = None;
            self.written = self.written.with_owner(app);
        }
    }

    /// Replaces the action and its options. The triggers stay.
    pub(crate) fn set_action(
        &mut self,
        written: WrittenAction,
        options: StepOptions,
    ) -> Result<(), LabError> {
        let parsed = Self::parse(self.id.clone(), written, options)?;
        self.action = parsed.action;
        self.written = parsed.written;
        self.options = parsed.options;
        Ok(())
    }

    /// Makes the step wait for its triggers, and do nothing else.
    pub(crate) fn clear_action(&mut self) {
        self.action = Action::Wait(None);
        self.written = WrittenAction::wait();
    }

    /// Returns the action and its options in command-line syntax, without the values of secrets.
    #[must_use]
    pub fn text(&self) -> WrittenAction {
        let mut text = private::shown_action(&self.written);
        for (name, value) in self.options.action_options() {
            text.append(&format!("{name} {value}"));
        }
        text
    }
}

fn error_in_step(id: &str, error: LabError) -> LabError {
    LabError {
        hint: error.hint,
        ..LabError::usage(format!("step {id:?}: {}", error.cause))
    }
}
