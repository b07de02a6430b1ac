//! The subcommands of `zkd`, one module each, with their arguments and exit codes.
//!
//! Each command is self-contained and builds on the library. `logging` sets up the server log;
//! `data_dirs` and `format` are shared by the offline tools. `cli` assembles the command line.

pub(crate) mod backup;
pub(crate) mod check;
mod data_dirs;
mod format;
pub(crate) mod init;
#[cfg(feature = "kerberos")]
pub(crate) mod kerberos;
mod logging;
pub(crate) mod manual;
pub(crate) mod purge;
pub(crate) mod serve;
pub(crate) mod shell;
pub(crate) mod snapshot;
pub(crate) mod status;
pub(crate) mod step_down;
pub(crate) mod txnlog;

use std::io::{self, ErrorKind, Write};
use std::process::ExitCode;

use zkd::config::ConfigError;
use zkd::storage::StorageError;

/// Exit code for invalid arguments or configuration.
const EXIT_CONFIG: u8 = 2;
/// Exit code for an unusable or corrupt data directory.
const EXIT_DATA: u8 = 3;

/// Error that ends a command, with its exit code.
#[derive(Debug)]
struct CommandError {
    code: u8,
    /// Error messages, one per line.
    problems: String,
}

impl CommandError {
    /// Creates an error for a request that is invalid or would destroy data.
    fn invalid(problem: impl Into<String>) -> Self {
        Self {
            code: EXIT_CONFIG,
            problems: problem.into(),
        }
    }

    fn report(&self) -> ExitCode {
        for problem in self.problems.lines() {
            print_stderr(&format!("error: {problem}"));
        }
        ExitCode::from(self.code)
    }
}

impl From<ConfigError> for CommandError {
    fn from(error: ConfigError) -> Self {
        Self::invalid(error.to_string())
    }
}

impl From<StorageError> for CommandError {
    fn from(error: StorageError) -> Self {
        let is_missing = matches!(&error, StorageError::Io { source, .. } if source.kind() == ErrorKind::NotFound);
        Self {
            code: if is_missing { EXIT_CONFIG } else { EXIT_DATA },
            problems: match &error {
                // Omit the advice on starting a server, because this file may not belong to one.
                StorageError::Corrupt { path, offset, what } => {
                    format!("{} at offset {offset}: {what}", path.display())
                }
                error => error.to_string(),
            },
        }
    }
}

/// Converts an error from writing to stdout.
impl From<io::Error> for CommandError {
    fn from(error: io::Error) -> Self {
        // A broken pipe, as with `| head`, is not an error.
        let is_broken_pipe = error.kind() == ErrorKind::BrokenPipe;
        Self {
            code: u8::from(!is_broken_pipe),
            problems: if is_broken_pipe {
                String::new()
            } else {
                format!("stdout: {error}")
            },
        }
    }
}

/// Prints a line to stderr and ignores write errors.
fn print_stderr(line: &str) {
    let _ = writeln!(io::stderr(), "{line}");
}

/// Prints `text` to stdout and returns `code`, or a failure code if the write fails.
fn print(text: &str, code: ExitCode) -> ExitCode {
    match io::stdout().write_all(text.as_bytes()) {
        // A broken pipe, as with `| head`, is not an error.
        Err(error) if error.kind() != ErrorKind::BrokenPipe => {
            print_stderr(&format!("error: stdout: {error}"));
            ExitCode::FAILURE
        }
        _ => code,
    }
}
