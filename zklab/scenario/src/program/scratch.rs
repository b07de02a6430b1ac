//! The directory in which the user's programs keep the files of one run.

use std::fs;
use std::path::{Path, PathBuf};

use zklab_base::error::{ErrorContext, LabError};
use zklab_ensemble::supervisor::protocol::UpRequest;

use super::ProgramRunner;
use super::shell::shell_join;

/// Variable that names the [`ScratchDir`].
const SCRATCH_VARIABLE: &str = "ZKLAB_CASE_DIR";

/// Empty directory for the files of one run of the command. Dropping it removes the directory.
#[derive(Debug)]
pub(crate) struct ScratchDir(PathBuf);

impl ScratchDir {
    pub(crate) fn create(path: &Path) -> Result<Self, LabError> {
        let path = fs::create_dir_all(path).and_then(|()| std::path::absolute(path));
        path.map(Self)
            .doing(|| "cannot create a directory for the command".to_owned())
    }

    /// Passes the directory to the programs that zklab runs.
    pub(crate) fn pass_to_programs(&self, programs: &mut ProgramRunner) {
        programs.set_variable(SCRATCH_VARIABLE, self.0.display().to_string());
    }

    /// Passes the directory to the applications that a lab runs.
    pub(crate) fn pass_to_apps(&self, request: &mut UpRequest) {
        let dir = shell_join(&[self.0.clone().into()]);
        for app in &mut request.lab.setup.apps {
            app.command = format!("export {SCRATCH_VARIABLE}={dir}; {}", app.command);
        }
    }
}

impl Drop for ScratchDir {
    fn drop(&mut self) {
        // Ignore the error: leftover files are harmless.
        let _ = fs::remove_dir_all(&self.0);
    }
}
