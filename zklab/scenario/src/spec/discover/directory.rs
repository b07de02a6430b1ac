//! Finds the scenario files in a directory and in its subdirectories.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use zklab_base::error::{ErrorContext, LabError, closest_match};

use crate::spec::KEYS;
use crate::spec::ast::ValueKind;
use crate::spec::reader::SourceFile;

/// The TOML and JSON files and the subdirectories of a directory, each sorted by name.
#[derive(Debug, Default)]
pub(super) struct DirectoryContents {
    pub(super) scenarios: Vec<PathBuf>,
    /// The TOML and JSON files that are not scenarios, such as link profiles.
    pub(super) other_files: Vec<PathBuf>,
    /// The subdirectories, apart from hidden ones and those with the results of a run.
    pub(super) subdirectories: Vec<PathBuf>,
}

impl DirectoryContents {
    /// Reads one directory.
    pub(super) fn read(dir: &Path) -> Result<Self, LabError> {
        let context = || format!("cannot read {}", dir.display());
        let mut paths = Vec::new();
        for entry in fs::read_dir(dir).doing(context)? {
            paths.push(entry.doing(context)?.path());
        }
        paths.sort();

        let mut contents = Self::default();
        for path in paths {
            if path.is_dir() {
                if !is_hidden(&path) && !has_results(&path) {
                    contents.subdirectories.push(path);
                }
            } else if has_extension(&path, "toml") || has_extension(&path, "json") {
                if looks_like_scenario(&path) {
                    contents.scenarios.push(path);
                } else {
                    contents.other_files.push(path);
                }
            }
        }
        Ok(contents)
    }

    /// Reads a directory and all directories below it. A directory that several links lead to is
    /// read once.
    pub(super) fn read_recursively(dir: &Path) -> Result<Self, LabError> {
        let mut all = Self::default();
        let mut visited = BTreeSet::new();
        let mut pending = vec![dir.to_owned()];
        while let Some(dir) = pending.pop() {
            if !visited.insert(dir.canonicalize().unwrap_or_else(|_| dir.clone())) {
                continue;
            }

            let contents = Self::read(&dir)?;
            all.scenarios.extend(contents.scenarios);
            all.other_files.extend(contents.other_files);
            pending.extend(contents.subdirectories.into_iter().rev());
        }
        Ok(all)
    }

    /// Returns the subdirectories that have scenarios, or that cannot be read.
    pub(super) fn subdirectories_with_scenarios(&self) -> Vec<PathBuf> {
        let mut found = self.subdirectories.clone();
        found.retain(|dir| !Self::read_recursively(dir).is_ok_and(|all| all.scenarios.is_empty()));
        found
    }
}

fn has_extension(path: &Path, wanted: &str) -> bool {
    path.extension()
        .is_some_and(|extension| extension.eq_ignore_ascii_case(wanted))
}

fn is_hidden(path: &Path) -> bool {
    path.file_name()
        .is_some_and(|name| name.as_encoded_bytes().starts_with(b"."))
}

/// Returns true if zklab has written results to a directory. Its copy of a scenario is no new case.
fn has_results(dir: &Path) -> bool {
    let has_record = |name| fs::read(dir.join(name)).is_ok_and(|bytes| is_record(&bytes));
    dir.join("history.ndjson").is_file() || has_record("run.json") || has_record("summary.json")
}

/// Returns true for a JSON object with a format version and a duration, as zklab writes them.
fn is_record(bytes: &[u8]) -> bool {
    let value: serde_json::Value = serde_json::from_slice(bytes).unwrap_or_default();
    value["v"].is_u64() && value["ms"].is_number()
}

/// Returns true if a file is probably a scenario, and not results or settings. That is so if all of
/// its keys resemble a scenario's. Otherwise a TOML file needs one scenario key, and a JSON file
/// mostly such keys, among them a `name`, `step` or `fault`. A file that cannot be parsed counts, so
/// that its error is reported.
fn looks_like_scenario(path: &Path) -> bool {
    let Ok(bytes) = fs::read(path) else {
        return true;
    };
    let name = path.display().to_string();
    let Ok(table) = SourceFile::decode(&name, &bytes).and_then(|source| source.parse()) else {
        return true;
    };

    let is_toml = has_extension(path, "toml");
    if table.keys().all(|key| closest_match(key, KEYS).is_some()) {
        return is_toml || !table.is_empty();
    }

    let known_keys = table.keys().filter(|key| KEYS.contains(&key.as_str()));
    let known_count = known_keys.count();
    if is_toml {
        return known_count > 0;
    }

    let is_named =
        matches!(table.get("name"), Some((_, node)) if matches!(node.kind, ValueKind::Text(_)));
    let has_actions = table.contains_key("step") || table.contains_key("fault");
    (is_named || has_actions) && known_count * 2 > table.len()
}
