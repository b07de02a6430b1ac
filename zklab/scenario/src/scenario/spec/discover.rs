//! Resolves scenario arguments: files, directories, standard input and built-in scenarios.
//!
//! A local file takes precedence over a built-in scenario of the same name, so adding a built-in
//! scenario never changes what an existing command runs.

use std::io::Read;
use std::path::{Path, PathBuf};

use super::ast::ValueKind;
use super::builtin::{self, BuiltinScenario, SHIPPED};
use super::reader::SourceFile;
use super::{LabOverrides, Scenario};
use crate::error::{ErrorContext, LabError, closest_match};

#[doc(hidden)]
pub use crate::compat::in_scenario_spec_discover::*;

/// Argument that selects all built-in scenarios.
const ALL: &str = "all";
/// Argument that selects standard input.
const STDIN: &str = "-";

/// Where a scenario is read from.
#[derive(Clone, Debug, PartialEq, Eq)]
enum ScenarioOrigin {
    File(PathBuf),
    BuiltIn(BuiltinScenario),
    Stdin,
}

impl ScenarioOrigin {
    fn name(&self) -> String {
        match self {
            Self::File(path) => path.display().to_string(),
            Self::BuiltIn(shipped) => shipped.name.to_owned(),
            Self::Stdin => "stdin".to_owned(),
        }
    }

    /// Reads the scenario's contents.
    fn read(&self) -> Result<Vec<u8>, LabError> {
        let mut text = Vec::new();
        match self {
            Self::BuiltIn(shipped) => text.extend_from_slice(shipped.text.as_bytes()),
            Self::File(path) => {
                text = std::fs::read(path).map_err(|error| {
                    LabError::usage(format!("cannot read {}: {error}", self.name()))
                })?;
            }
            Self::Stdin => {
                let read = std::io::stdin().lock().read_to_end(&mut text);
                read.doing(|| "cannot read standard input".to_owned())?;
            }
        }
        Ok(text)
    }
}

/// Loads the scenarios that the arguments name, in order. With `filter`, keeps only those whose
/// name contains it.
///
/// # Errors
/// Fails if no scenario matches or one is invalid.
pub fn scenarios(paths: &[PathBuf], filter: Option<&str>) -> Result<Vec<Scenario>, LabError> {
    scenarios_with(paths, filter, &|_| ())
}

/// Like [`scenario`], with changes to the scenario's lab.
pub fn scenario_with(path: &Path, overrides: LabOverrides<'_>) -> Result<Scenario, LabError> {
    only_one(path, scenarios_with(&[path.to_owned()], None, overrides)?)
}

/// Like [`scenarios`], with changes to each scenario's lab.
pub fn scenarios_with(
    paths: &[PathBuf],
    filter: Option<&str>,
    overrides: LabOverrides<'_>,
) -> Result<Vec<Scenario>, LabError> {
    let (paths, selections): (Vec<_>, Vec<_>) =
        paths.iter().map(|path| split_selection(path)).unzip();
    let mut origins: Vec<_> = (resolve(&paths)?.into_iter())
        .map(|(argument, origin)| (origin, selections[argument]))
        .collect();

    let names: Vec<String> = origins.iter().map(|(origin, _)| origin.name()).collect();
    if let Some(text) = filter {
        origins.retain(|(origin, _)| origin.name().contains(text));
        if origins.is_empty() {
            let cause = format!("no scenario has {text:?} in its file name");
            return Err(
                LabError::usage(cause).hint(format!("available scenarios: {}", names.join(", ")))
            );
        }
    }

    let mut found = Vec::new();
    for (origin, selection) in origins {
        let name = origin.name();
        let text = origin.read()?;
        match selection {
            Some(selection) => found.extend(Scenario::parse_variants(
                &name, &text, selection, overrides,
            )?),
            None => found.push(Scenario::parse_with(&name, &text, overrides)?),
        }
    }
    Ok(found)
}

/// Splits `SCENARIO@VARIANTS` into its two parts, unless a file has that whole name.
fn split_selection(path: &Path) -> (PathBuf, Option<&str>) {
    let parts = path.to_str().and_then(super::matrix::split_selection);
    match parts {
        Some((file, selection)) if !path.exists() => (file.into(), Some(selection)),
        _ => (path.to_owned(), None),
    }
}

/// Loads the single scenario that the argument names.
///
/// # Errors
/// Fails if the argument names no scenario or several, or the scenario is invalid.
pub fn scenario(path: &Path) -> Result<Scenario, LabError> {
    scenario_with(path, &|_| ())
}

/// Returns the source text of a single scenario.
///
/// # Errors
/// Fails if the argument names no scenario or several.
pub fn read_scenario_text(path: &Path) -> Result<String, LabError> {
    let (_, origin) = only_one(path, resolve(&[path.to_owned()])?)?;
    Ok(SourceFile::decode(&origin.name(), &origin.read()?)?.text)
}

fn only_one<T>(path: &Path, found: Vec<T>) -> Result<T, LabError> {
    match <[T; 1]>::try_from(found) {
        Ok([one]) => Ok(one),
        Err(places) => Err(LabError::usage(format!(
            "{} contains {} scenarios, but this command takes one",
            path.display(),
            places.len()
        ))),
    }
}

/// Resolves the arguments to the origins of their scenarios, each with the index of its argument.
fn resolve(paths: &[PathBuf]) -> Result<Vec<(usize, ScenarioOrigin)>, LabError> {
    let mut found = Vec::new();
    let mut arguments = Vec::new();
    for (index, path) in paths.iter().enumerate() {
        let word = path.to_str().unwrap_or_default();
        if path.is_dir() {
            found.extend(scenario_files(path)?.into_iter().map(ScenarioOrigin::File));
        } else if path.exists() {
            found.push(ScenarioOrigin::File(path.clone()));
        } else if word == STDIN {
            if found.contains(&ScenarioOrigin::Stdin) {
                return Err(LabError::usage(
                    "- is given twice, but standard input can be read only once",
                ));
            }
            found.push(ScenarioOrigin::Stdin);
        } else if word == ALL {
            found.extend(SHIPPED.iter().copied().map(ScenarioOrigin::BuiltIn));
        } else if let Some(shipped) = builtin::by_name(word) {
            found.push(ScenarioOrigin::BuiltIn(shipped));
        } else {
            return Err(not_found(path));
        }
        arguments.resize(found.len(), index);
    }
    Ok(arguments.into_iter().zip(found).collect())
}

/// Returns the error for a name that is neither a file nor a built-in scenario.
fn not_found(path: &Path) -> LabError {
    let failure = LabError::usage(format!("scenario {} not found", path.display()));
    let stem = path.file_stem().unwrap_or_default().to_string_lossy();
    let names = SHIPPED.iter().map(|one| one.name);
    failure.hint(match closest_match(&stem, names) {
        Some(near) => format!("no such file; did you mean the built-in scenario {near}?"),
        None => {
            "no such file; `zklab scenario ls` lists the built-in scenarios, and `zklab scenario \
             new FILE` creates one"
                .to_owned()
        }
    })
}

/// Returns the scenario files in a directory, sorted by name.
fn scenario_files(dir: &Path) -> Result<Vec<PathBuf>, LabError> {
    let entries = std::fs::read_dir(dir).doing(|| format!("cannot read {}", dir.display()))?;
    let paths = entries.flatten().map(|entry| entry.path());
    let mut found: Vec<PathBuf> = paths
        .filter(
            |path| match path.extension().and_then(|extension| extension.to_str()) {
                Some("toml") => true,
                Some("json") => looks_like_scenario(path),
                _ => false,
            },
        )
        .collect();
    found.sort();
    if !found.is_empty() {
        return Ok(found);
    }

    let failure = LabError::usage(format!("no scenario in {}", dir.display()));
    let name = dir.to_string_lossy();
    Err(failure.hint(match builtin::by_name(&name) {
        Some(_) => format!(
            "this directory hides the built-in scenario of the same name; run it with `zklab \
             scenario show {name} | zklab run -`"
        ),
        None => {
            "scenario files end in .toml or .json; `zklab scenario new FILE` creates one".to_owned()
        }
    }))
}

/// Returns true if a JSON file is probably a scenario, and not results or settings: it has mostly
/// scenario keys, among them a `name`, `step` or `fault`. A file that cannot be parsed also counts,
/// so that its error is reported.
fn looks_like_scenario(path: &Path) -> bool {
    let Ok(bytes) = std::fs::read(path) else {
        return true;
    };
    let name = path.display().to_string();
    let Ok(table) = SourceFile::decode(&name, &bytes).and_then(|source| source.parse()) else {
        return true;
    };
    let known = table
        .keys()
        .filter(|key| super::KEYS.contains(&key.as_str()));
    let is_named =
        matches!(table.get("name"), Some((_, node)) if matches!(node.kind, ValueKind::Text(_)));
    let has_actions = table.contains_key("step") || table.contains_key("fault");
    (is_named || has_actions) && known.count() * 2 > table.len()
}
