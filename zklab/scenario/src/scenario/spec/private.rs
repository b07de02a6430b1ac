//! Keeps the secrets and the key files of a saved plan apart from the rest of its run directory.
//!
//! Invariant: `scenario.toml` has no secret, so a run can be published without [`PRIVATE_DIR`]. In
//! place of a secret, it has a reference to a file there, which is read when a lab starts.

use std::fs;
use std::path::Path;

use super::paths;
use crate::error::{ErrorContext, LabError};
use crate::fault::syntax::{path_to_word, word_to_path};
use crate::node::secrets::{HIDDEN, is_secret};
use crate::node::setting_values::names_file;
use crate::node::{Settings, private_files};

/// Directory in a run directory that has imported data, keys and passwords.
pub const PRIVATE_DIR: &str = "lab-files/private";

/// Start of a reference. The path of the secret's file follows.
const REFERENCE_PREFIX: &str = "secret-file:";

/// Copies the secrets and the named files into a run directory, and makes the settings name the
/// copies.
pub(crate) fn save(settings: &mut Settings, run_dir: &Path) -> Result<(), LabError> {
    let mut count = 0;
    settings.replace_values(|key, value| {
        let original = Path::new(value);
        let is_file = names_file(key) && original.is_file();
        let (prefix, contents, name) = match original.file_name() {
            // The extension can determine the type of a store.
            Some(name) if is_file => {
                let contents = fs::read(original).doing(|| format!("cannot read {value}"))?;
                let extension = Path::new(name).extension().unwrap_or_default();
                ("", contents, Path::new("file").with_extension(extension))
            }
            _ if is_secret(key) => (
                REFERENCE_PREFIX,
                reveal(key, value)?.into(),
                "secret".into(),
            ),
            _ => return Ok(None),
        };

        count += 1;
        let copy = format!("{PRIVATE_DIR}/{count}-{}", name.display());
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
        let cause = format!("the value of {key} was hidden when this command was printed");
        return Err(LabError::usage(cause).hint(format!("replace {HIDDEN} by the secret")));
    }
    let Some(word) = value.strip_prefix(REFERENCE_PREFIX) else {
        return Ok(value.to_owned());
    };

    let path = word_to_path(word);
    check_is_present(&path)?;
    fs::read_to_string(&path).doing(|| format!("cannot read {path}"))
}
