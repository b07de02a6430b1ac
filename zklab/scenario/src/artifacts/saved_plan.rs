//! Saves a plan in its run directory, with copies of the files that it names.
//!
//! Invariant: the directory repeats the run wherever it is moved, and whatever happens to the
//! original files. Programs are not copied: a server keeps its path, and an application its command.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use serde_json::json;
use zklab_base::error::{ErrorContext, LabError};
use zklab_ensemble::fault::LinkProfile;
use zklab_ensemble::node::{OmittedSettings, private_files};
use zklab_ensemble::supervisor::import::ImportSource;

use super::RunDir;
use crate::Scenario;
use crate::plan::Plan;
use crate::spec::LabOverrides;
use crate::spec::paths::{SAVED_FILES_DIR, map_server_path};
use crate::spec::private::{PRIVATE_DIR, PrivateFiles};
use crate::spec::unpublished;

/// Last line of `scenario.toml`. Without it, deleting the last tables would look like a cut.
const END_MARK: &str = "# Keep this last line: it shows that the file is complete.\n";

/// File in the private directory with the imported settings that the lab does not apply.
const OMITTED_SETTINGS_FILE: &str = "omitted-settings.json";

impl RunDir {
    /// Writes `scenario.toml`, and copies the files that the plan names.
    ///
    /// # Errors
    /// Fails if a file cannot be read or written.
    pub fn save_plan(&self, plan: &Plan) -> Result<(), LabError> {
        let mut saved = plan.clone();
        let setup = &mut saved.lab.setup;
        let versions = setup.version_of.iter_mut().map(|(_, server)| server);
        for server in versions
            .chain(&mut setup.server)
            .chain(&mut setup.upgrade_to)
        {
            *server = map_server_path(server, absolute_if_present);
        }
        if plan.lab.has_data_directory() {
            saved.lab.data = absolute(&plan.lab.data);
        }

        if let Some(from) = &mut setup.from {
            let dir = Path::new(PRIVATE_DIR).join("data");
            self.create_private_dir()?;
            from.save_to(&self.path().join(&dir))?;
            *from = ImportSource { dir, logs: None };
        }
        self.save_omitted_settings(&setup.settings.omitted)?;
        let mut private = PrivateFiles::new(self.path());
        private.save_settings(&mut setup.settings, "lab")?;
        for app in &mut setup.apps {
            private.save_app(app)?;
        }
        for step in &mut saved.steps {
            step.written = private.save_action(&step.written, &format!("step-{}", step.id))?;
        }

        if let Some(profile) = saved
            .lab
            .profile
            .as_mut()
            .filter(|name| !LinkProfile::is_built_in(name))
        {
            *profile = self.save_file(profile, "profile.toml")?;
        }
        self.save_step_files(&mut saved)?;

        self.write("scenario.toml", &(saved.to_toml() + END_MARK))
    }

    fn save_omitted_settings(&self, omitted: &OmittedSettings) -> Result<(), LabError> {
        if *omitted == OmittedSettings::default() {
            return Ok(());
        }
        self.create_private_dir()?;
        let file = self.path().join(PRIVATE_DIR).join(OMITTED_SETTINGS_FILE);
        private_files::write(&file, json!(omitted).to_string().as_bytes())
            .doing(|| format!("cannot write {}", file.display()))
    }

    /// Returns the imported settings that the run's lab did not apply, but had to accept.
    ///
    /// # Errors
    /// Fails if their file is damaged.
    pub fn omitted_settings(&self) -> Result<OmittedSettings, LabError> {
        let file = self.path().join(PRIVATE_DIR).join(OMITTED_SETTINGS_FILE);
        if !file.exists() {
            return Ok(OmittedSettings::default());
        }
        let cannot = || format!("cannot read {}", file.display());
        serde_json::from_slice(&fs::read(&file).doing(cannot)?).doing(cannot)
    }

    /// Reads `scenario.toml`, with changes to its lab.
    ///
    /// # Errors
    /// Fails if the file is missing or invalid, or needs private values that `overrides` lacks.
    pub fn scenario_with(&self, overrides: LabOverrides<'_>) -> Result<Scenario, LabError> {
        let file = self.file("scenario.toml").display().to_string();
        let text = fs::read_to_string(&file)
            .map_err(|error| LabError::usage(format!("cannot read {file}: {error}")))?;
        unpublished::parse_saved(&file, super::upgrade::scenario(&text).as_bytes(), overrides)
    }

    /// Returns true if a run directory has copies of files that its scenario names.
    #[must_use]
    pub fn has_saved_files(dir: &Path) -> bool {
        dir.join(SAVED_FILES_DIR).is_dir()
    }

    /// Returns the copy of a node's data directory in the run directory `dir`. That of a lab with
    /// imported data is private.
    #[must_use]
    pub fn saved_data_dir(dir: &Path, node: &str) -> PathBuf {
        let private = dir.join(PRIVATE_DIR).join(node);
        let parent = if private.exists() {
            private
        } else {
            dir.join(node)
        };
        parent.join("data")
    }

    /// Saves a shell command in the directory that only its owner can read, and returns its path.
    ///
    /// # Errors
    /// Fails if the file cannot be written.
    pub fn save_private_command(&self, name: &str, command: &str) -> Result<PathBuf, LabError> {
        let file = self.create_private_dir()?.join(name);
        private_files::write(&file, format!("{command}\n"))
            .doing(|| format!("cannot write {}", file.display()))?;
        Ok(file)
    }

    /// Creates the directory that only its owner can read, and returns its path.
    pub(crate) fn create_private_dir(&self) -> Result<PathBuf, LabError> {
        let dir = self.file(PRIVATE_DIR);
        private_files::create_dir(&dir).doing(|| format!("cannot create {}", dir.display()))?;
        Ok(dir)
    }

    /// Copies each file that the steps name once, and makes the steps name the copies.
    fn save_step_files(&self, plan: &mut Plan) -> Result<(), LabError> {
        let mut copies = BTreeMap::<String, String>::new();
        for step in &mut plan.steps {
            step.written = step.written.map_files(|option, path| {
                // A server is not copied, and an application can have the name of an option.
                if option == "server" || !Path::new(path).is_file() {
                    return Ok(path.to_owned());
                }

                if !copies.contains_key(path) {
                    let name = match path.rsplit_once(&format!("{SAVED_FILES_DIR}/")) {
                        // A copy keeps its name, because `shrink` replaces the directory it reads.
                        Some((_, name)) => name.replace('/', "-"),
                        None => format!("{option}-{}", copies.len() + 1),
                    };
                    copies.insert(path.to_owned(), self.save_file(path, &name)?);
                }
                Ok::<_, LabError>(copies[path].clone())
            })?;
        }
        Ok(())
    }

    /// Copies a file, and returns the path of the copy inside the run directory.
    fn save_file(&self, path: &str, name: &str) -> Result<String, LabError> {
        let copy = format!("{SAVED_FILES_DIR}/{name}");
        fs::create_dir_all(self.file(SAVED_FILES_DIR))
            .and_then(|()| fs::write(self.file(&copy), fs::read(path)?))
            .doing(|| format!("cannot copy {path} to {}", self.path().display()))?;
        Ok(copy)
    }
}

fn absolute(path: &str) -> String {
    std::path::absolute(path).map_or_else(|_| path.to_owned(), |path| path.display().to_string())
}

/// Makes a path absolute, but not the version in `apache:3.9.4`.
fn absolute_if_present(path: &str) -> String {
    if Path::new(path).exists() {
        return absolute(path);
    }
    path.to_owned()
}
