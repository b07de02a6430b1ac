//! Keeps the secrets and the key files of a saved plan apart from the rest of its run directory.
//!
//! Invariant: `scenario.toml` has no secret, so a run can be published without [`PRIVATE_DIR`]. In
//! place of a secret, it has a reference to a file there, which is read when a server needs it.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use zklab_base::error::{ErrorContext, LabError};
use zklab_ensemble::fault::options::{path_to_word, word_to_path};
use zklab_ensemble::node::secrets::{HIDDEN, is_secret};
use zklab_ensemble::node::setting_values::names_file;
use zklab_ensemble::node::{Settings, private_files};

use super::paths;

/// Directory in a run directory that has imported data, keys and passwords.
pub(crate) const PRIVATE_DIR: &str = "lab-files/private";

/// Start of a reference. The path of the secret's file follows.
const REFERENCE_PREFIX: &str = "secret-file:";

/// Copies the secrets and the named files into a run directory, and makes the settings name the
/// copies. These are named after `owner` and their keys, so they keep their names in a shrunk plan.
pub(crate) fn save(settings: &mut Settings, owner: &str, run_dir: &Path) -> Result<(), LabError> {
    let mut taken = BTreeSet::new();
    settings.replace_values(|key, value| {
        let original = Path::new(value);
        let mut name = format!("{owner}-{key}").replace(|c: char| !c.is_ascii_alphanumeric(), "-");
        while !taken.insert(name.clone()) {
            name.push('+');
        }

        let (prefix, contents) = if names_file(key) && original.is_file() {
            // The extension can determine the type of a store.
            let extension = original.extension().unwrap_or("file".as_ref());
            name = format!("{name}.{}", extension.display());
            (
                "",
                fs::read(original).doing(|| format!("cannot read {value}"))?,
            )
        } else if is_secret(key) {
            (REFERENCE_PREFIX, reveal(key, value)?.into_bytes())
        } else {
            return Ok(None);
        };

        let copy = format!("{PRIVATE_DIR}/{name}");
        private_files::create_dir(&run_dir.join(PRIVATE_DIR))
            .and_then(|()| private_files::write(&run_dir.join(&copy), contents))
            .doing(|| format!("cannot write {copy} in {}", run_dir.display()))?;
        Ok(Some(format!("{prefix}{copy}")))
    })
}

/// Locates the files and the secrets that the settings of the file `scenario` name.
pub(super) fn locate(settings: &mut Settings, scenario: &str) -> Result<(), LabError> {
    settings.replace_values(|key, value| {
        if let Some(word) = value.strip_prefix(REFERENCE_PREFIX) {
            let path = paths::locate(scenario, &word_to_path(word));
            return Ok(Some(format!("{REFERENCE_PREFIX}{}", path_to_word(&path))));
        }
        Ok((names_file(key) && !value.is_empty()).then(|| paths::locate(scenario, value)))
    })
}

/// Replaces the references by their secrets, and makes the paths absolute, as the servers need them.
pub(crate) fn resolve(settings: &mut Settings) -> Result<(), LabError> {
    settings.replace_values(|key, value| {
        if names_file(key) {
            check_is_present(value)?;
        }
        is_secret(key).then(|| reveal(key, value)).transpose()
    })?;
    settings.make_paths_absolute()
}

/// Hides the values of the secrets.
pub(crate) fn conceal(settings: &mut Settings) -> Result<(), LabError> {
    settings.replace_values(|key, _| Ok(is_secret(key).then(|| HIDDEN.to_owned())))
}

/// Applies `change` to the settings that a step's action sets, and returns the new action.
pub(crate) fn change_in_action(
    action: &str,
    mut change: impl FnMut(&mut Settings) -> Result<(), LabError>,
) -> Result<String, LabError> {
    let mut words = Vec::from_iter(action.split(' ').map(str::to_owned));
    for index in 1..words.len() {
        let is_setting = words[0] == "restart" && words[index - 1] == "set";
        let entry = word_to_path(&words[index]);
        let Some((key, value)) = entry.split_once('=').filter(|_| is_setting) else {
            continue;
        };

        let mut settings = Settings::default();
        settings.config.push((key.to_owned(), value.to_owned()));
        change(&mut settings)?;
        words[index] = path_to_word(&format!("{key}={}", settings.config[0].1));
    }
    Ok(words.join(" "))
}

/// Fails if `path` is in a run's private directory, and the run was published without it.
pub(crate) fn check_is_present(path: &str) -> Result<(), LabError> {
    if !path.contains(PRIVATE_DIR) || Path::new(path).exists() {
        return Ok(());
    }
    Err(LabError::usage(format!("{path} is missing")).hint(format!(
        "{PRIVATE_DIR} is not published with a run; give the original's --from and --set again"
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
