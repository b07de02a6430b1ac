//! Keeps the secrets and the key files of a saved plan apart from the rest of its run directory.
//!
//! Invariant: `scenario.toml` has no value that may be a secret, so a run can be published without
//! [`PRIVATE_DIR`]. In place of such a value, it has a reference to a file there.

use std::fs;
use std::path::Path;

use zklab_base::error::{ErrorContext, LabError};
use zklab_ensemble::cluster::apps::AppRequest;
use zklab_ensemble::fault::options::{path_to_word, word_to_path};
use zklab_ensemble::node::secrets::{HIDDEN, conceal_command};
use zklab_ensemble::node::{Settings, private_files};

use super::action::WrittenAction;
use super::paths;
use super::shell_variables::replace_assigned_values;

/// Directory in a run directory that has imported data, keys and passwords.
pub(crate) const PRIVATE_DIR: &str = "lab-files/private";

/// Start of a reference. The path of the secret's file follows.
const REFERENCE_PREFIX: &str = "secret-file:";

/// Writer of the files in a run's [`PRIVATE_DIR`].
#[derive(Debug)]
pub(crate) struct PrivateFiles<'a> {
    run_dir: &'a Path,
    names: Vec<String>,
}

impl<'a> PrivateFiles<'a> {
    /// Length at which the name of a file is cut, before its extension.
    const NAME_LENGTH_MAX: usize = 100;

    pub(crate) fn new(run_dir: &'a Path) -> Self {
        Self {
            run_dir,
            names: Vec::new(),
        }
    }

    /// Saves the private values and the named files, and makes the settings name the copies. These
    /// are named after `owner` and their keys, so they keep their names in a shrunk plan.
    pub(crate) fn save_settings(
        &mut self,
        settings: &mut Settings,
        owner: &str,
    ) -> Result<(), LabError> {
        settings.replace_values(|place, value| {
            let name = format!("{owner}-{}", place.key());
            let original = Path::new(value);

            if place.names_file() && original.is_file() {
                // The extension can determine the type of a store.
                let extension = original.extension().unwrap_or("file".as_ref());
                let extension = format!(".{}", extension.display());
                let contents = fs::read(original).doing(|| format!("cannot read {value}"))?;
                return self.write(&name, &extension, &contents).map(Some);
            }
            if !place.is_private(value) {
                return Ok(None);
            }
            self.save_value(&name, &reveal(place.key(), value)?)
                .map(Some)
        })
    }

    /// Saves the private parts of an application's command, and makes it refer to them.
    pub(crate) fn save_app(&mut self, app: &mut AppRequest) -> Result<(), LabError> {
        let owner = format!("app-{}", app.name);
        app.command = if !app.is_private {
            self.save_variables(&app.command, &owner)?
        } else if shown_command(app) == app.command {
            return Ok(());
        } else {
            self.save_value(&owner, &app.command)?
        };
        Ok(())
    }

    /// Saves the private values of a step's action, and returns the action that refers to them.
    pub(crate) fn save_action(
        &mut self,
        action: &WrittenAction,
        owner: &str,
    ) -> Result<WrittenAction, LabError> {
        match action.command() {
            Some(command) => Ok(WrittenAction::of_command(
                &self.save_variables(command, owner)?,
            )),
            None => action.map_settings(|settings| self.save_settings(settings, owner)),
        }
    }

    fn save_variables(&mut self, command: &str, owner: &str) -> Result<String, LabError> {
        replace_assigned_values(command, |name, value| {
            self.save_value(&format!("{owner}-{name}"), &reveal(name, value)?)
        })
    }

    fn save_value(&mut self, name: &str, value: &str) -> Result<String, LabError> {
        let copy = self.write(name, "", value.as_bytes())?;
        Ok(format!("{REFERENCE_PREFIX}{copy}"))
    }

    /// Writes a file under an unused name, and returns its path inside the run directory.
    fn write(&mut self, name: &str, extension: &str, contents: &[u8]) -> Result<String, LabError> {
        let mut name = name.replace(|character: char| !character.is_ascii_alphanumeric(), "-");
        name.truncate(Self::NAME_LENGTH_MAX);
        let earlier = self.names.iter().filter(|other| **other == name).count();
        let copy = match earlier {
            0 => format!("{PRIVATE_DIR}/{name}{extension}"),
            _ => format!("{PRIVATE_DIR}/{name}+{earlier}{extension}"),
        };
        self.names.push(name);

        private_files::create_dir(&self.run_dir.join(PRIVATE_DIR))
            .and_then(|()| private_files::write(&self.run_dir.join(&copy), contents))
            .doing(|| format!("cannot write {copy} in {}", self.run_dir.display()))?;
        Ok(copy)
    }
}

/// Locates the files and the secrets that the settings of the file `scenario` name.
pub(super) fn locate(settings: &mut Settings, scenario: &str) -> Result<(), LabError> {
    settings.replace_values(|place, value| {
        if let Some(word) = value.strip_prefix(REFERENCE_PREFIX) {
            let path = paths::locate(scenario, &word_to_path(word));
            return Ok(Some(format!("{REFERENCE_PREFIX}{}", path_to_word(&path))));
        }
        Ok((place.names_file() && !value.is_empty()).then(|| paths::locate(scenario, value)))
    })
}

/// Returns a command of the file `scenario` with the values that its references name. A reference
/// whose file is missing stays.
pub(super) fn read_command(command: &str, scenario: &str) -> String {
    let read = |text: &str| {
        let path = paths::locate(scenario, text.strip_prefix(REFERENCE_PREFIX)?);
        fs::read_to_string(path).ok()
    };
    if let Some(whole) = read(command) {
        return whole;
    }

    let replace = |_: &str, value: &str| Ok(read(value).unwrap_or_else(|| value.to_owned()));
    replace_assigned_values(command, replace).expect("the replacement does not fail")
}

/// Fails if a command lacks a part, because that was hidden or its file is missing.
pub(crate) fn check_command(command: &str) -> Result<(), LabError> {
    reveal("a command", command)?;
    replace_assigned_values(command, reveal).map(drop)
}

/// Returns true if a value stands for the contents of a file.
pub(super) fn is_reference(value: &str) -> bool {
    value.starts_with(REFERENCE_PREFIX)
}

/// Replaces the references by their secrets, and makes the paths absolute, as the servers need them.
pub(crate) fn resolve(settings: &mut Settings) -> Result<(), LabError> {
    settings.replace_values(|place, value| {
        if place.names_file() && !is_reference(value) {
            check_is_present(value)?;
        }
        reveal(place.key(), value).map(Some)
    })?;
    settings.make_paths_absolute()
}

/// Hides the values that may be secrets.
pub(crate) fn conceal(settings: &mut Settings) -> Result<(), LabError> {
    settings.replace_values(|place, value| Ok(place.is_private(value).then(|| HIDDEN.to_owned())))
}

/// Returns a command of a scenario without the values of the variables that it passes on.
pub(crate) fn conceal_variables(command: &str) -> String {
    let hide = |_: &str, _: &str| Ok(HIDDEN.to_owned());
    replace_assigned_values(command, hide).expect("the replacement does not fail")
}

/// Returns the action of a step as it may be published.
pub(crate) fn shown_action(action: &WrittenAction) -> WrittenAction {
    match action.command() {
        Some(command) => WrittenAction::of_command(&conceal_variables(command)),
        None => action.without_secret_settings(),
    }
}

/// Returns the command of an application as it may be published.
pub(crate) fn shown_command(app: &AppRequest) -> String {
    if app.is_private {
        conceal_command(&app.command)
    } else {
        conceal_variables(&app.command)
    }
}

/// Returns true if a value names a file in a run's private directory, and the run was published
/// without it.
pub(super) fn is_missing(value: &str) -> bool {
    let path = value
        .strip_prefix(REFERENCE_PREFIX)
        .map_or_else(|| value.to_owned(), word_to_path);
    check_is_present(&path).is_err()
}

/// Fails if `path` is in a run's private directory, and the run was published without it.
pub(crate) fn check_is_present(path: &str) -> Result<(), LabError> {
    if !path.contains(PRIVATE_DIR) || Path::new(path).exists() {
        return Ok(());
    }
    Err(LabError::usage(format!("{path} is missing")).hint(format!(
        "{PRIVATE_DIR} is not published with a run; `zklab replay` names the options that replace it"
    )))
}

fn reveal(key: &str, value: &str) -> Result<String, LabError> {
    if value == HIDDEN {
        let cause = format!("the value of {key} was hidden when it was printed");
        return Err(LabError::usage(cause).hint(format!("replace {HIDDEN} by the secret")));
    }
    let Some(word) = value.strip_prefix(REFERENCE_PREFIX) else {
        return Ok(value.to_owned());
    };

    let path = word_to_path(word);
    check_is_present(&path)?;
    fs::read_to_string(&path).doing(|| format!("cannot read {path}"))
}
