//! Resolves scenario arguments: files, directories, standard input and built-in scenarios.
//!
//! A local file takes precedence over a built-in scenario of the same name, so adding a built-in
//! scenario never changes what an existing command runs.
//!
//! Invariant: a scenario, variant or value that an argument names is either used or in the notes.

mod directory;
#[cfg(test)]
mod tests;
mod written_lab;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io::Read;
use std::path::{Path, PathBuf};

use zklab_base::error::{ErrorContext, LabError, closest_match};

use self::directory::DirectoryContents;
use self::written_lab::WrittenLab;
use super::builtin::{self, BuiltinScenario, SHIPPED};
use super::reader::SourceFile;
use super::{LabModel, LabOverrides, Scenario, matrix};

/// Argument that selects all built-in scenarios.
const ALL: &str = "all";
/// Argument that selects standard input.
const STDIN: &str = "-";
/// Number of files that one note names.
const NAMED_MAX: usize = 5;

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

    /// Returns the argument that selects only this scenario.
    fn argument(&self) -> String {
        match self {
            Self::Stdin => STDIN.to_owned(),
            _ => self.name(),
        }
    }

    /// Returns the path from `dir` to the directory of the scenario's file, if it is below `dir`.
    fn subdirectory_below(&self, dir: &Path) -> PathBuf {
        let Self::File(file) = self else {
            return PathBuf::new();
        };
        let relative = file.strip_prefix(dir).ok().and_then(Path::parent);
        relative.map(Path::to_owned).unwrap_or_default()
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
pub(crate) fn scenarios_with(
    paths: &[PathBuf],
    filter: Option<&str>,
    overrides: LabOverrides<'_>,
) -> Result<Vec<Scenario>, LabError> {
    Ok(ScenarioSelection::load(paths, filter, overrides)?.scenarios)
}

/// The scenarios that a command's arguments select, and what they leave out.
#[derive(Debug, Default)]
pub struct ScenarioSelection {
    /// The scenarios, in the order of the arguments. The caller may adapt their labs.
    pub scenarios: Vec<Scenario>,
    /// For each scenario, the lab that its file describes, and whether `all` has selected it.
    written: Vec<(WrittenLab, bool)>,
    left_out: Vec<String>,
}

/// A scenario that an argument selects.
struct SelectedOrigin<'a> {
    origin: ScenarioOrigin,
    /// The text after the argument's `@`.
    variants: Option<&'a str>,
    /// The subdirectory of the argument that has the file, or an empty path.
    subdirectory: PathBuf,
    /// Whether the argument is `all`.
    is_one_of_all: bool,
}

impl ScenarioSelection {
    /// Selects the scenarios to run. `all` leaves out those that need particular servers.
    ///
    /// # Errors
    /// Fails if no scenario matches or one is invalid.
    pub fn for_run(
        paths: &[PathBuf],
        filter: Option<&str>,
        overrides: LabOverrides<'_>,
    ) -> Result<Self, LabError> {
        let loaded = Self::load(paths, filter, overrides)?;
        let mut selection = Self {
            left_out: loaded.left_out,
            ..Self::default()
        };

        let mut special = Vec::new();
        for (scenario, (lab, is_one_of_all)) in loaded.scenarios.into_iter().zip(loaded.written) {
            let setup = &lab.model.setup;
            if is_one_of_all && (setup.server.is_some() || !setup.version_of.is_empty()) {
                special.push(scenario.file);
            } else {
                selection.scenarios.push(scenario);
                selection.written.push((lab, is_one_of_all));
            }
        }

        if !special.is_empty() {
            selection.left_out.push(format!(
                "left out {}: `all` omits scenarios for particular servers; run them by name",
                join_some(&special)
            ));
        }
        Ok(selection)
    }

    /// Loads everything that the arguments select.
    ///
    /// # Errors
    /// Fails like [`Self::for_run`].
    pub fn load(
        paths: &[PathBuf],
        filter: Option<&str>,
        overrides: LabOverrides<'_>,
    ) -> Result<Self, LabError> {
        let mut selection = Self::default();
        let mut origins = selection.resolve(paths)?;

        if let Some(text) = filter {
            let names = Vec::from_iter(origins.iter().map(|selected| selected.origin.name()));
            origins.retain(|selected| selected.origin.name().contains(text));
            if origins.is_empty() {
                let cause = format!("no scenario has {text:?} in its file name");
                let hint = format!("available scenarios: {}", names.join(", "));
                return Err(LabError::usage(cause).hint(hint));
            }
            if let count @ 1.. = names.len() - origins.len() {
                let note = format!("left out {count} of {} scenarios: --filter", names.len());
                selection.left_out.push(note);
            }
        }

        for selected in &origins {
            selection.add_variants(selected, overrides)?;
        }
        Ok(selection)
    }

    /// Parses the selected variants of one scenario.
    fn add_variants(
        &mut self,
        selected: &SelectedOrigin<'_>,
        overrides: LabOverrides<'_>,
    ) -> Result<(), LabError> {
        let name = selected.origin.name();
        let text = selected.origin.read()?;
        let source = SourceFile::decode(&name, &text)?;
        let count = matrix::count_variants(&source)?;

        let models = RefCell::new(Vec::new());
        let save_and_override = |lab: &mut LabModel| {
            models.borrow_mut().push(lab.clone());
            overrides(lab);
        };

        // A scenario without a matrix is its own only variant.
        let first_index = self.scenarios.len();
        let variants = selected.variants;
        let variants = variants.filter(|names| count.is_some() || *names != matrix::ALL);
        let tables = if let Some(names) = variants {
            let scenarios = Scenario::parse_variants(&name, &text, names, &save_and_override)?;
            self.scenarios.extend(scenarios);
            let labelled = matrix::select_variants(&source, names)?;
            labelled.into_iter().map(|(_, table)| table).collect()
        } else {
            let scenario = Scenario::parse_with(&name, &text, &save_and_override)?;
            self.scenarios.push(scenario);
            vec![matrix::first_variant(&source)?]
        };
        for (table, model) in tables.iter().zip(models.into_inner()) {
            let lab = WrittenLab::new(&source, table, model);
            self.written.push((lab, selected.is_one_of_all));
        }

        // Reports identify a case by its name, which files in two subdirectories can share.
        if !selected.subdirectory.as_os_str().is_empty() {
            for scenario in &mut self.scenarios[first_index..] {
                scenario.name = format!("{}/{}", selected.subdirectory.display(), scenario.name);
            }
        }

        if let (None, Some(count @ 2..)) = (variants, count) {
            self.left_out.push(format!(
                "left out {} of the {count} variants of {name}; {}@all selects them",
                count - 1,
                selected.origin.argument()
            ));
        }
        Ok(())
    }

    /// Resolves the arguments to the origins of their scenarios.
    fn resolve<'a>(&mut self, paths: &'a [PathBuf]) -> Result<Vec<SelectedOrigin<'a>>, LabError> {
        let mut found: Vec<SelectedOrigin<'a>> = Vec::new();
        for argument in paths {
            let (path, variants) = split_selection(argument);
            let word = path.to_str().unwrap_or_default();
            let is_all = word == ALL && !path.exists();

            let origins = if path.is_dir() {
                let files = self.scenario_files(&path, variants == Some(matrix::ALL))?;
                files.into_iter().map(ScenarioOrigin::File).collect()
            } else if path.exists() {
                vec![ScenarioOrigin::File(path.clone())]
            } else if word == STDIN {
                if (found.iter()).any(|earlier| earlier.origin == ScenarioOrigin::Stdin) {
                    return Err(LabError::usage(
                        "- is given twice, but standard input can be read only once",
                    ));
                }
                vec![ScenarioOrigin::Stdin]
            } else if is_all {
                Vec::from_iter(SHIPPED.iter().copied().map(ScenarioOrigin::BuiltIn))
            } else {
                let shipped = builtin::by_name(word).ok_or_else(|| not_found(&path))?;
                vec![ScenarioOrigin::BuiltIn(shipped)]
            };

            found.extend(origins.into_iter().map(|origin| SelectedOrigin {
                subdirectory: origin.subdirectory_below(&path),
                origin,
                variants,
                is_one_of_all: is_all,
            }));
        }
        Ok(found)
    }

    /// Returns the scenario files of a directory, and notes its other files and subdirectories.
    fn scenario_files(&mut self, dir: &Path, is_recursive: bool) -> Result<Vec<PathBuf>, LabError> {
        let contents = if is_recursive {
            DirectoryContents::read_recursively(dir)?
        } else {
            DirectoryContents::read(dir)?
        };
        let nested = contents.subdirectories_with_scenarios();
        if contents.scenarios.is_empty() {
            return Err(no_scenario_in(dir, !nested.is_empty()));
        }

        let join = |paths: &[PathBuf]| {
            let names = paths.iter().map(|path| path.display().to_string());
            join_some(&Vec::from_iter(names))
        };
        if !contents.other_files.is_empty() {
            let files = join(&contents.other_files);
            self.left_out
                .push(format!("left out {files}: not a scenario"));
        }
        if !nested.is_empty() {
            self.left_out.push(format!(
                "left out the scenarios in {}; {}@all selects them",
                join(&nested),
                dir.display()
            ));
        }
        Ok(contents.scenarios)
    }

    /// Describes what the arguments leave out, and the values of the files that the scenarios' labs
    /// no longer have.
    #[must_use]
    pub fn notes(&self) -> Vec<String> {
        let mut files_by_value: BTreeMap<String, Vec<String>> = BTreeMap::new();
        for (scenario, (written, _)) in self.scenarios.iter().zip(&self.written) {
            for value in written.replaced_in(&scenario.lab) {
                let files = files_by_value.entry(value).or_default();
                files.push(scenario.file.clone());
            }
        }

        let mut notes = self.left_out.clone();
        for (value, files) in files_by_value {
            let files = join_some(&files);
            notes.push(format!("the options override {value} in {files}"));
        }
        notes
    }
}

/// Joins the first names, and counts the others.
fn join_some(names: &[String]) -> String {
    let (named, others) = names.split_at(names.len().min(NAMED_MAX));
    match others.len() {
        0 => named.join(", "),
        count => format!("{} and {count} more", named.join(", ")),
    }
}

/// Splits `SCENARIO@VARIANTS` into its two parts, unless a file has that whole name.
fn split_selection(path: &Path) -> (PathBuf, Option<&str>) {
    let parts = path.to_str().and_then(matrix::split_selection);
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
    let paths = [path.to_owned()];
    let selected = only_one(path, ScenarioSelection::default().resolve(&paths)?)?;
    if selected.variants.is_some() {
        return Err(not_found(path));
    }

    let origin = selected.origin;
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

/// Returns the error for a directory without a scenario file of its own.
fn no_scenario_in(dir: &Path, has_nested_scenarios: bool) -> LabError {
    let name = dir.to_string_lossy();
    let hint = if has_nested_scenarios {
        format!("{name}@all selects the scenarios in its subdirectories")
    } else if builtin::by_name(&name).is_some() {
        format!(
            "this directory hides the built-in scenario of the same name; run it with `zklab \
             scenario show {name} | zklab run -`"
        )
    } else {
        "scenario files end in .toml or .json; `zklab scenario new FILE` creates one".to_owned()
    };
    LabError::usage(format!("no scenario in {name}")).hint(hint)
}
