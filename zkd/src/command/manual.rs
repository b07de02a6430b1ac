//! `zkd completions` and `zkd man`: generate shell completions and man pages from the clap
//! definitions.

use std::fs;
use std::path::PathBuf;
use std::process::ExitCode;

use clap::{Args, Command};
use clap_complete::Shell;

use super::{EXIT_CONFIG, print, print_stderr};

/// Arguments of `completions`.
#[derive(Debug, Args)]
pub(crate) struct CompletionsArgs {
    /// The shell to generate completions for: eval "$(zkd completions bash)"
    shell: Shell,
}

/// Arguments of `man`.
#[derive(Debug, Args)]
pub(crate) struct ManArgs {
    /// Output directory for zkd.1 and one page per command. It is created if necessary.
    #[arg(value_name = "DIR")]
    folder: PathBuf,
}

/// Prints the completion script for a shell.
pub(crate) fn completions(args: &CompletionsArgs, mut command: Command) -> ExitCode {
    let mut script = Vec::new();
    clap_complete::generate(args.shell, &mut command, "zkd", &mut script);
    print(&String::from_utf8_lossy(&script), ExitCode::SUCCESS)
}

/// Writes the manual pages.
pub(crate) fn man(args: &ManArgs, command: Command) -> ExitCode {
    let written = fs::create_dir_all(&args.folder)
        .and_then(|()| clap_mangen::generate_to(command, &args.folder));
    match written {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            print_stderr(&format!("error: {}: {error}", args.folder.display()));
            ExitCode::from(EXIT_CONFIG)
        }
    }
}
