//! Which scenarios are meant: files, folders of them, standard input, and those inside this program.
//!
//! What lies on the disk goes before what is inside: nobody gets another scenario because a new one was shipped.

use std::io::Read;
use std::path::{Path, PathBuf};

use super::file::Scenario;
use super::shipped::{self, SHIPPED, Shipped};
use super::text::Source;
use super::tree::Kind;
use crate::failure::{Context, Failure, nearest};

/// Stands for all that are inside this program.
const ALL: &str = "all";
/// Stands for standard input.
const INPUT: &str = "-";

/// Where a scenario is.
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

    /// What is written there.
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

/// The scenarios that are meant, in the order in which they are named; with `filter` those that have it in their names.
///
/// # Errors
/// If there is none, or something is wrong in one.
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

/// The one that is meant.
///
/// # Errors
/// If there is none of that name, or more than one, or something is wrong in it.
pub fn scenario(named: &Path) -> Result<Scenario, Failure> {
    let place = single(named)?;
    Scenario::parse(&place.name(), &place.text()?)
}

/// The text of one, as it was written.
///
/// # Errors
/// If there is none of that name, or more than one.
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

/// Where everything is that is named.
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

/// There is no such file, and none of that name inside.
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

/// The scenarios in a folder, by name.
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

/// Much of what lies about as JSON is something else: results, settings. A scenario is what has mostly a scenario's keys,
/// and what cannot be read, so that a slip in it is told.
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
