//! `zkd check`: validates a configuration as `zkd serve` does and prints the effective settings. It
//! also tests the server's credentials, and compares its flags with those of a running Apache server.

use std::path::PathBuf;

use clap::Args;
use zkd::config_files;
use zkd::error::ExitStatus;

use super::{CommandError, print, print_stderr};

/// Arguments of `check`.
#[derive(Debug, Args)]
pub(crate) struct CheckArgs {
    /// The configuration file (zoo.cfg). Default: as for `zkd serve`.
    pub(crate) file: Option<PathBuf>,
}

/// Prints the effective configuration, or the error and exit status that `serve` would give.
pub(crate) fn run(args: &CheckArgs) -> ExitStatus {
    check(args).unwrap_or_else(|failure| failure.report())
}

fn check(args: &CheckArgs) -> Result<ExitStatus, CommandError> {
    let parsed = config_files::load_for_check(args.file.as_deref(), &config_files::env_var)?;
    for warning in &parsed.warnings {
        print_stderr(&format!("warning: {warning}"));
    }
    let mut errors = Vec::new();
    for difference in config_files::compare_with_running_apache(&parsed) {
        match difference.is_error {
            true => errors.push(difference.message),
            false => print_stderr(&format!("warning: {}", difference.message)),
        }
    }
    let report = zkd::runtime::validate(&parsed.config)?;
    for warning in &report.warnings {
        print_stderr(&format!("warning: {warning}"));
    }
    errors.extend(zkd::runtime::credential_errors(&parsed.config));
    if !errors.is_empty() {
        return Err(CommandError::invalid(errors.join("\n")));
    }
    let listing = parsed.config.annotated_effective_text(&parsed.lines) + &report.summary;
    Ok(print(&listing, ExitStatus::Success))
}
