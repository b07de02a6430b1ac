//! Completes the scenario of a run that was published without its private directory, from the
//! options of the command that repeats it.

use std::cell::RefCell;
use std::mem;

use zklab_base::error::LabError;
use zklab_ensemble::node::Settings;
use zklab_ensemble::node::setting_values::ValuePlace;
use zklab_ensemble::supervisor::description::LabSetup;

use super::action::WrittenAction;
use super::private::{self, PRIVATE_DIR, is_missing};
use super::shell_variables::replace_assigned_values;
use super::{LabModel, LabOverrides, Scenario};

/// Stands for a value while the entries that have it are removed. No entry can contain it.
const REMOVED: &str = "\0";

/// Parses the saved scenario of a run, and applies `overrides`.
///
/// # Errors
/// Fails if the scenario is invalid, or lacks private values. The error names an option for each.
pub(crate) fn parse_saved(
    file: &str,
    text: &[u8],
    overrides: LabOverrides<'_>,
) -> Result<Scenario, LabError> {
    let mut given = LabModel::new(1, 1000);
    overrides(&mut given);
    let mut supply = ValueSupply {
        given: values_of(&given.setup.settings),
        used: Vec::new(),
        lacking: Vec::new(),
    };

    let saved = RefCell::new(LabSetup::default());
    let mut scenario = Scenario::parse_with(file, text, &|lab| {
        saved.replace(lab.setup.clone());
        remove_missing_values(&mut lab.setup.settings);
        overrides(lab);
    })?;
    let saved = saved.into_inner();

    for text in scenario.steps.iter_mut().flat_map(|step| &mut step.do_) {
        *text = match text.command() {
            Some(command) => WrittenAction::of_command(&supply.complete_command(command)?),
            None => text.map_settings(|settings| supply.complete_settings(settings))?,
        };
    }
    let setup = &mut scenario.lab.setup;
    for app in &mut setup.apps {
        if private::is_reference(&app.command) {
            supply.lacking.push(format!("--app {}=COMMAND", app.name));
        }
        app.command = supply.complete_command(&app.command)?;
    }

    // A value that only a step lacked must not also change the lab from its start.
    for place in mem::take(&mut supply.used) {
        restore_unless_missing(&place, &saved.settings, &mut setup.settings);
    }
    supply.note_lacking_in_lab(&saved, setup);
    supply.check_nothing_lacks()?;
    Ok(scenario)
}

/// The values of the options, and what has become of them.
struct ValueSupply {
    given: Vec<(ValuePlace, String)>,
    /// The places whose values steps and commands have taken.
    used: Vec<ValuePlace>,
    /// The options that are still needed.
    lacking: Vec<String>,
}

impl ValueSupply {
    fn take(&mut self, place: &ValuePlace) -> Option<String> {
        let found = self.given.iter().rfind(|(other, _)| other == place);
        match found {
            Some(_) => self.used.push(place.clone()),
            None => self.lacking.push(place.describe_option()),
        }
        found.map(|(_, value)| value.clone())
    }

    fn complete_settings(&mut self, settings: &mut Settings) -> Result<(), LabError> {
        settings.replace_values(|place, value| {
            Ok(is_missing(value).then(|| self.take(place)).flatten())
        })
    }

    fn complete_command(&mut self, command: &str) -> Result<String, LabError> {
        replace_assigned_values(command, |name, value| {
            let place = ValuePlace::Variable(name.to_owned());
            let given = private::is_reference(value)
                .then(|| self.take(&place))
                .flatten();
            let quote = |text: String| format!("'{}'", text.replace('\'', r#"'"'"'"#));
            Ok(given.map_or_else(|| value.to_owned(), quote))
        })
    }

    fn note_lacking_in_lab(&mut self, saved: &LabSetup, completed: &LabSetup) {
        let from = completed.from.as_ref();
        if from.is_some_and(|from| is_missing(&from.dir.to_string_lossy())) {
            self.lacking.push("--from DIR".to_owned());
        }

        let present = values_of(&completed.settings);
        for (place, value) in values_of(&saved.settings) {
            if is_missing(&value) && present.iter().all(|(other, _)| *other != place) {
                self.lacking.push(place.describe_option());
            }
        }
    }

    fn check_nothing_lacks(mut self) -> Result<(), LabError> {
        if self.lacking.is_empty() {
            return Ok(());
        }

        self.lacking.sort();
        self.lacking.dedup();
        let cause = format!("{PRIVATE_DIR} is not published with a run, and this one needs it");
        Err(LabError::usage(cause).hint(format!("give these again: {}", self.lacking.join(" "))))
    }
}

fn values_of(settings: &Settings) -> Vec<(ValuePlace, String)> {
    let mut values = Vec::new();
    // Nothing is replaced, so this cannot fail.
    let _ = settings.clone().replace_values(|place, value| {
        values.push((place.clone(), value.to_owned()));
        Ok(None)
    });
    values
}

/// Removes the entries and the flags whose values are missing, so that options can take their place.
fn remove_missing_values(settings: &mut Settings) {
    remove_values(settings, |_, value| is_missing(value));
}

fn remove_values(settings: &mut Settings, is_removed: impl Fn(&ValuePlace, &str) -> bool) {
    let mark =
        |place: &ValuePlace, value: &str| Ok(is_removed(place, value).then(|| REMOVED.to_owned()));
    settings
        .replace_values(mark)
        .expect("the mark has no blank");

    settings.config.retain(|(_, value)| value != REMOVED);
    settings.env.retain(|(_, value)| value != REMOVED);
    settings.auth.retain(|identity| identity != REMOVED);
    settings.jaas.take_if(|file| file.as_os_str() == REMOVED);

    let variables = settings.env.iter_mut().map(|(_, value)| value);
    for flags in variables
        .chain(&mut settings.jvm)
        .filter(|flags| flags.contains(REMOVED))
    {
        let kept = flags
            .split_whitespace()
            .filter(|flag| !flag.contains(REMOVED));
        *flags = Vec::from_iter(kept).join(" ");
    }
    settings.jvm.retain(|flags| !flags.is_empty());
}

/// Undoes what an option has done to one place of the lab's settings, unless the lab lacked it too.
fn restore_unless_missing(place: &ValuePlace, saved: &Settings, settings: &mut Settings) {
    let own = values_of(saved)
        .into_iter()
        .rfind(|(other, _)| other == place);
    match own {
        None => remove_values(settings, |other, _| other == place),
        Some((_, value)) if is_missing(&value) => {}
        Some((_, value)) => {
            let restore = |other: &ValuePlace, _: &str| Ok((other == place).then(|| value.clone()));
            settings
                .replace_values(restore)
                .expect("the value was valid in its place");
        }
    }
}
