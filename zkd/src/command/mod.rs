//! The subcommands of `zkd`, one module each, with their arguments and exit codes.
//!
//! Each command is self-contained and builds on the library. `data_dirs` and `format` are shared by
//! the offline tools, and `connection` and `security` by the commands that connect as a client.
//! `cli` assembles the command line.

mod admin_client;
pub(crate) mod backup;
mod changes;
pub(crate) mod check;
mod connection;
pub(crate) mod data;
mod data_dirs;
mod data_owner;
mod data_target;
pub(crate) mod du;
pub(crate) mod end_session;
mod format;
pub(crate) mod history;
pub(crate) mod init;
pub(crate) mod kerberos;
pub(crate) mod manual;
pub(crate) mod out_of_memory;
mod path_walk;
mod progress;
pub(crate) mod purge;
pub(crate) mod recover;
mod replaced_data;
pub(crate) mod restore;
pub(crate) mod script_settings;
mod security;
pub(crate) mod serve;
pub(crate) mod shell;
pub(crate) mod snapshot;
pub(crate) mod status;
pub(crate) mod step_down;
mod timeline;
pub(crate) mod top;
pub(crate) mod tree;
pub(crate) mod txnlog;
mod walk;
mod znode_text;

use std::io::{self, ErrorKind, Write};

use zkd::error::ExitStatus;
use zkd_config::ConfigError;
use zkd_replication::storage::StorageError;
use zkd_runtime::ServeError;

/// Error that ends a command, with its exit status.
#[derive(Debug)]
struct CommandError {
    status: ExitStatus,
    /// Error messages, one per line.
    problems: String,
}

impl CommandError {
    fn new(status: ExitStatus, problems: impl Into<String>) -> Self {
        Self {
            status,
            problems: problems.into(),
        }
    }

    /// Creates an error for a request that is invalid or would destroy data.
    fn invalid(problem: impl Into<String>) -> Self {
        Self::new(ExitStatus::InvalidInput, problem)
    }

    /// Prints the messages to stderr and returns the exit status.
    fn report(&self) -> ExitStatus {
        for problem in self.problems.lines() {
            print_stderr(&format!("error: {problem}"));
        }
        self.status
    }
}

impl From<ConfigError> for CommandError {
    fn from(error: ConfigError) -> Self {
        Self::invalid(error.to_string())
    }
}

impl From<ServeError> for CommandError {
    fn from(error: ServeError) -> Self {
        Self::new(error.status(), error.message)
    }
}

impl From<StorageError> for CommandError {
    fn from(error: StorageError) -> Self {
        let is_missing = matches!(&error, StorageError::Io { source, .. } if source.kind() == ErrorKind::NotFound);
        Self {
            status: if is_missing {
                ExitStatus::InvalidInput
            } else {
                ExitStatus::UnusableData
            },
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
        if error.kind() == ErrorKind::BrokenPipe {
            return Self::new(ExitStatus::Success, "");
        }
        Self::new(ExitStatus::Failure, format!("stdout: {error}"))
    }
}

/// Prints a line to stderr and ignores write errors.
fn print_stderr(line: &str) {
    let _ = writeln!(io::stderr(), "{}", path_walk::without_aliases(line));
}

/// Prints `text` to stdout and returns `status`, or a failure if the write fails.
fn print(text: &str, status: ExitStatus) -> ExitStatus {
    match io::stdout().write_all(path_walk::without_aliases(text).as_bytes()) {
        // A broken pipe, as with `| head`, is not an error.
        Err(error) if error.kind() != ErrorKind::BrokenPipe => {
            print_stderr(&format!("error: stdout: {error}"));
            ExitStatus::Failure
        }
        _ => status,
    }
}
