//! Finds the files that a scenario names: in the current directory, or else beside the scenario.

use std::convert::Infallible;
use std::path::{Path, PathBuf};

use zklab_ensemble::fault::LinkProfile;

use super::action::WrittenAction;

/// Directory with the copies of these files, beside the `scenario.toml` of a run directory.
pub(crate) const SAVED_FILES_DIR: &str = "lab-files";

/// Returns the path at which to open a file that the scenario in the file `scenario` names.
pub(super) fn locate(scenario: &str, path: &str) -> String {
    // A run's own copies come first, even if the current directory is that of another run.
    let is_saved = Path::new(path).starts_with(SAVED_FILES_DIR);
    let beside = real_parent(scenario).join(path);
    if is_saved || !Path::new(path).exists() && beside.exists() {
        return beside.display().to_string();
    }
    path.to_owned()
}

/// Returns a file's directory without symbolic links, because `runs/last` changes its target.
fn real_parent(file: &str) -> PathBuf {
    let parent = Path::new(file).with_file_name(".");
    let parent = parent.canonicalize().unwrap_or(parent);
    let current = std::env::current_dir().unwrap_or_default();
    parent.strip_prefix(current).unwrap_or(&parent).to_owned()
}

/// Like [`locate`], for the name or the path of a link profile.
pub(super) fn locate_profile(scenario: &str, profile: &str) -> String {
    if LinkProfile::is_built_in(profile) {
        return profile.to_owned();
    }
    locate(scenario, profile)
}

/// Like [`locate`], for a `--server` value.
pub(super) fn locate_server(scenario: &str, server: &str) -> String {
    map_server_path(server, |path| locate(scenario, path))
}

/// Returns a `--server` value with its path replaced, if it has one.
pub(crate) fn map_server_path(server: &str, replace: impl Fn(&str) -> String) -> String {
    match (server, server.strip_prefix("apache:")) {
        ("zkd" | "apache" | "mixed" | "original" | "upgrade", _) => server.to_owned(),
        (_, Some(dir)) => format!("apache:{}", replace(dir)),
        (path, None) => replace(path),
    }
}

/// Like [`locate`], for each file that a step's action names.
pub(super) fn locate_in_step(scenario: &str, action: &WrittenAction) -> WrittenAction {
    let Ok(action) = action.map_files::<Infallible>(|option, path| {
        Ok(match option {
            "server" => locate_server(scenario, path),
            _ => locate(scenario, path),
        })
    });
    action
}
