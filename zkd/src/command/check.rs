//! `zkd check`: validates a configuration as `zkd serve` does and prints the effective settings. It
//! also tests the server's credentials, and compares its flags with those of a running Apache server.

use std::io::{self, IsTerminal};
use std::path::PathBuf;

use clap::Args;
use zkd::error::ExitStatus;
use zkd_runtime::config_files;

use super::{CommandError, print, print_stderr};

/// Arguments of `check`.
#[derive(Debug, Args)]
pub(crate) struct CheckArgs {
    /// The configuration file (zoo.cfg). Default: as for `zkd serve`.
    pub(crate) file: Option<PathBuf>,
    /// Also list the settings that have their defaults. Piped output always has them.
    #[arg(short, long)]
    verbose: bool,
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

    let report = zkd_runtime::validate(&parsed.config)?;
    for warning in &report.warnings {
        print_stderr(&format!("warning: {warning}"));
    }
    errors.extend(zkd_runtime::credential_errors(&parsed.config));
    if !errors.is_empty() {
        return Err(CommandError::invalid(errors.join("\n")));
    }

    let mut listing = with_ignored_first(&parsed.config.annotated_effective_text(&parsed.lines));
    // Scripts read effective values from the listing.
    if !args.verbose && io::stdout().is_terminal() {
        listing = without_defaults(&listing);
    }
    Ok(print(&(listing + &report.summary), ExitStatus::Success))
}

/// Moves the section with the ignored lines to the start of a listing.
fn with_ignored_first(listing: &str) -> String {
    let mut sections = Vec::from_iter(listing.split_inclusive("\n\n"));
    sections.sort_by_key(|section| !section.starts_with("# Ignored:"));
    sections.concat()
}

/// Replaces the last section of a listing, which has the defaults, by their number.
fn without_defaults(listing: &str) -> String {
    let Some((explicit, defaults)) = listing.rsplit_once("\n# Defaults:\n") else {
        return listing.to_owned();
    };
    let count = defaults.lines().count();
    format!("{explicit}\n# {count} other settings have their defaults; --verbose lists them.\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn short_listing_has_no_defaults() {
        let listing = zkd_config::Config::default().annotated_effective_text(&[]);
        assert!(listing.contains("tickTime="));

        let short = without_defaults(&listing);
        assert!(
            short.starts_with("# Used:") && !short.contains("tickTime="),
            "{short}"
        );
    }
}
