//! Parses a written action.

use zklab_base::error::LabError;
use zklab_ensemble::fault::amount::Unit;
use zklab_ensemble::fault::step::{self, ParsedStep, StepOptions};
use zklab_ensemble::fault::syntax::to_step;

use super::{Action, WAIT, WrittenAction};

impl WrittenAction {
    /// Advice for a wait that is invalid.
    pub(crate) const WAIT_HINT: &str = "to wait for some time, write `do = \"wait 5s\"`; other \
        forms are `wait owner PATH` and `wait app NAME [LOCK]`";

    /// Converts any spelling of an action to the one that a plan stores. Only the key `exec` runs
    /// a program.
    pub(crate) fn normalize(text: &str, apps: &[String]) -> Result<Self, LabError> {
        let written = Self(to_step(text, apps)?);
        if written.command().is_some() {
            written.parse_fault(&StepOptions::default(), u8::MAX)?;
        }
        Ok(written)
    }

    /// Like [`Self::parse`], for an action that must be a fault.
    pub(crate) fn parse_fault(
        &self,
        options: &StepOptions,
        last_node: u8,
    ) -> Result<ParsedStep, LabError> {
        step::parse(&self.0, options, last_node)
    }

    /// Parses the action with its step's options, for a lab whose highest node id is `last_node`.
    pub(crate) fn parse(&self, options: &StepOptions, last_node: u8) -> Result<Action, LabError> {
        if let Some(command) = self.command() {
            return Ok(Action::Exec(command.to_owned()));
        }
        let words = self.words();
        if let [WAIT, arguments @ ..] = &words[..] {
            return parse_wait(arguments);
        }

        let fault = self.parse_fault(options, last_node)?;
        Ok(match words[..] {
            ["heal", "step", id] => Action::HealStep(id.to_owned()),
            _ => Action::Fault(Box::new(fault)),
        })
    }
}

fn parse_wait(arguments: &[&str]) -> Result<Action, LabError> {
    let owner = |path: &str, label: Option<&str>| Action::WaitOwner {
        path: path.to_owned(),
        label: label.map(str::to_owned),
    };
    let app = |name: &str, lock: Option<&str>| Action::WaitApp {
        name: name.to_owned(),
        lock: lock.map(str::to_owned),
    };

    match *arguments {
        [] => Ok(Action::Wait(None)),
        ["owner", path] if path.starts_with('/') => Ok(owner(path, None)),
        [word, path] if word.starts_with("owner@") && path.starts_with('/') => {
            Ok(owner(path, word.strip_prefix("owner@")))
        }
        ["app", name] => Ok(app(name, None)),
        ["app", name, lock] if lock.starts_with('/') => Ok(app(name, Some(lock))),
        _ => match Unit::Time.parse(&arguments.join(" ")) {
            Ok(length_us) => Ok(Action::Wait(Some(length_us))),
            Err(why) => Err(LabError::usage(why).hint(WrittenAction::WAIT_HINT)),
        },
    }
}

#[cfg(test)]
mod tests {
    use crate::spec::Scenario;

    #[test]
    fn only_the_key_exec_runs_a_program_and_only_a_step_waits() {
        for (table, is_valid) in [
            ("step = [{ exec = 'true' }]", true),
            ("step = [{ do = 'exec true' }]", false),
            ("step = [{ do = 'wait 1s' }]", true),
            ("fault = [{ kind = 'process', do = 'exec' }]", false),
            ("fault = [{ kind = 'partition', do = 'wait 1s' }]", false),
        ] {
            let parsed = Scenario::parse("a.toml", &format!("duration = '1s'\n{table}"));
            assert_eq!(parsed.is_ok(), is_valid, "{table}");
        }
    }
}
