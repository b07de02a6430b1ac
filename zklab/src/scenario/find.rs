//! Resolves scenario arguments: files, directories, standard input and built-in scenarios.
//!
//! A local file takes precedence over a built-in scenario of the same name, so adding a built-in
//! scenario never changes what an existing command runs.

use std::io::Read;
use std::path::{Path, PathBuf};

use super::file::Scenario;
use super::shipped::{self, SHIPPED, Shipped};
use super::text::Source;
use super::tree::Kind;
use crate::failure::{Context, Failure, nearest};

/// Argument that selects all built-in scenarios.
const ALL: &str = "all";
/// Argument that selects standard input.
const INPUT: &str = "-";

/// Where a scenario is read from.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Place {
    File(PathBuf),
    Inside(Shipped),
    Input,
}

impl Place {
    fn name(&self) -> String {
        match self {
            Self::File(path) => path.display().to_string(),
            Self::Inside(shipped) => shipped.name.to_owned(),
            Self::Input => "stdin".to_owned(),
        }
    }

    /// Reads the scenario's contents.
    fn text(&self) -> Result<Vec<u8>, Failure> {
        let mut text = Vec::new();
        match self {
            Self::Inside(shipped) => text.extend_from_slice(shipped.text.as_bytes()),
            Self::File(path) => {
                text = std::fs::read(path).map_err(|error| {
                    Failure::usage(format!("cannot read {}: {error}", self.name()))
                })?;
            }
            Self::Input => {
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
pub fn scenarios(named: &[PathBuf], filter: Option<&str>) -> Result<Vec<Scenario>, Failure> {
    let mut places = places(named)?;
    let names: Vec<String> = places.iter().map(Place::name).collect();
    if let Some(text) = filter {
        places.retain(|place| place.name().contains(text));
        if places.is_empty() {
            let cause = format!("no scenario has {text:?} in its file name");
            return Err(
                Failure::usage(cause).hint(format!("available scenarios: {}", names.join(", ")))
            );
        }
    }
    let parse = |place: &Place| Scenario::parse(&place.name(), &place.text()?);
    places.iter().map(parse).collect()
}

/// Loads the single scenario that the argument names.
///
/// # Errors
/// Fails if the argument names no scenario or several, or the scenario is invalid.
pub fn scenario(named: &Path) -> Result<Scenario, Failure> {
    let place = single(named)?;
    Scenario::parse(&place.name(), &place.text()?)
}

/// Returns the source text of a single scenario.
///
/// # Errors
/// Fails if the argument names no scenario or several.
pub fn text(named: &Path) -> Result<String, Failure> {
    let place = single(named)?;
    Ok(Source::of(&place.name(), &place.text()?)?.text)
}

fn single(named: &Path) -> Result<Place, Failure> {
    match &places(&[named.to_owned()])?[..] {
        [place] => Ok(place.clone()),
        places => Err(Failure::usage(format!(
            "{} contains {} scenarios, but this command takes one",
            named.display(),
            places.len()
        ))),
    }
}

/// Resolves each argument to the origins of its scenarios.
fn places(named: &[PathBuf]) -> Result<Vec<Place>, Failure> {
    let mut found = Vec::new();
    for path in named {
        let word = path.to_str().unwrap_or_default();
        if path.is_dir() {
            found.extend(inside(path)?.into_iter().map(Place::File));
        } else if path.exists() {
            found.push(Place::File(path.clone()));
        } else if word == INPUT {
            if found.contains(&Place::Input) {
                return Err(Failure::usage(
                    "- is given twice, but standard input can be read only once",
                ));
            }
            found.push(Place::Input);
        } else if word == ALL {
            found.extend(SHIPPED.iter().copied().map(Place::Inside));
        } else if let Some(shipped) = shipped::called(word) {
            found.push(Place::Inside(shipped));
        } else {
            return Err(missing(path));
        }
    }
    Ok(found)
}

/// Returns the error for a name that is neither a file nor a built-in scenario.
fn missing(path: &Path) -> Failure {
    let failure = Failure::usage(format!("scenario {} not found", path.display()));
    let stem = path.file_stem().unwrap_or_default().to_string_lossy();
    let names = SHIPPED.iter().map(|one| one.name);
    failure.hint(match nearest(&stem, names) {
        Some(near) => format!("no such file; did you mean the built-in scenario {near}?"),
        None => {
            "no such file; `zklab scenario ls` lists the built-in scenarios, and `zklab scenario \
             new FILE` creates one"
                .to_owned()
        }
    })
}

/// Returns the scenario files in a directory, sorted by name.
fn inside(dir: &Path) -> Result<Vec<PathBuf>, Failure> {
    let entries = std::fs::read_dir(dir).doing(|| format!("cannot read {}", dir.display()))?;
    let paths = entries.flatten().map(|entry| entry.path());
    let mut found: Vec<PathBuf> = paths
        .filter(
            |path| match path.extension().and_then(|ending| ending.to_str()) {
                Some("toml") => true,
                Some("json") => is_scenario(path),
                _ => false,
            },
        )
        .collect();
    found.sort();
    if !found.is_empty() {
        return Ok(found);
    }
    let failure = Failure::usage(format!("no scenario in {}", dir.display()));
    let name = dir.to_string_lossy();
    Err(failure.hint(match shipped::called(&name) {
        Some(_) => format!(
            "this directory hides the built-in scenario of the same name; run it with `zklab \
             scenario show {name} | zklab run -`"
        ),
        None => {
            "scenario files end in .toml or .json; `zklab scenario new FILE` creates one".to_owned()
        }
    }))
}

/// Returns true if a JSON file is probably a scenario, and not results or settings: it has a `name`
/// and mostly scenario keys. A file that cannot be parsed also counts, so that its error is
/// reported.
fn is_scenario(path: &Path) -> bool {
    let Ok(bytes) = std::fs::read(path) else {
        return true;
    };
    let name = path.display().to_string();
    let Ok(table) = Source::of(&name, &bytes).and_then(|source| source.read()) else {
        return true;
    };
    let known = table
        .keys()
        .filter(|key| super::file::KEYS.contains(&key.as_str()));
    let is_named =
        matches!(table.get("name"), Some((_, node)) if matches!(node.kind, Kind::Text(_)));
    is_named && known.count() * 2 > table.len()
}
