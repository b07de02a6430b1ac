//! The commands of the binary: one file each, with its arguments, what it does, and what its exit codes mean.
//!
//! Law kept here: a command is whole in its file and gets what it needs from the library; `log` is that of a server, `data` and
//! `words` are shared by the tools that work on files. How the commands are put together to a command line is for `cli`.

pub(crate) mod backup;
pub(crate) mod check;
mod data;
pub(crate) mod init;
#[cfg(feature = "kerberos")]
pub(crate) mod kerberos;
mod log;
pub(crate) mod manual;
pub(crate) mod purge;
pub(crate) mod serve;
pub(crate) mod shell;
pub(crate) mod snapshot;
pub(crate) mod status;
pub(crate) mod step_down;
pub(crate) mod txnlog;
mod words;

use std::io::{self, ErrorKind, Write};
use std::process::ExitCode;

use zkd::config::ConfigError;
use zkd::storage::StorageError;

/// Wrong arguments or configuration.
const EXIT_CONFIG: u8 = 2;
/// A data directory cannot be used, or its contents are damaged.
const EXIT_DATA: u8 = 3;

/// Why a tool ended before its work was done.
#[derive(Debug)]
struct Failure {
    code: u8,
    /// One problem a line.
    problems: String,
}

impl Failure {
    /// What was asked for makes no sense, or would destroy something.
    fn refused(problem: impl Into<String>) -> Self {
        Self {
            code: EXIT_CONFIG,
            problems: problem.into(),
        }
    }

    fn tell(&self) -> ExitCode {
        for problem in self.problems.lines() {
            say(&format!("error: {problem}"));
        }
        ExitCode::from(self.code)
    }
}

impl From<ConfigError> for Failure {
    fn from(error: ConfigError) -> Self {
        Self::refused(error.to_string())
    }
}

impl From<StorageError> for Failure {
    fn from(error: StorageError) -> Self {
        let is_missing = matches!(&error, StorageError::Io { source, .. } if source.kind() == ErrorKind::NotFound);
        Self {
            code: if is_missing { EXIT_CONFIG } else { EXIT_DATA },
            problems: match &error {
                // Without the advice for a server that does not start: this may be any file.
                StorageError::Corrupt { path, offset, what } => {
                    format!("{} at offset {offset}: {what}", path.display())
                }
                error => error.to_string(),
            },
        }
    }
}

/// Of stdout.
impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        // Whoever reads only the beginning of the output knows what they do.
        let is_enough = error.kind() == ErrorKind::BrokenPipe;
        Self {
            code: u8::from(!is_enough),
            problems: if is_enough {
                String::new()
            } else {
                format!("stdout: {error}")
            },
        }
    }
}

/// A line on stderr, which may be closed, full or read by nobody.
fn say(line: &str) {
    let _ = writeln!(io::stderr(), "{line}");
}

/// What was asked for, on stdout; then the code that was earned.
fn print(text: &str, code: ExitCode) -> ExitCode {
    match io::stdout().write_all(text.as_bytes()) {
        // Whoever reads only the beginning of the output knows what they do.
        Err(error) if error.kind() != ErrorKind::BrokenPipe => {
            say(&format!("error: stdout: {error}"));
            ExitCode::FAILURE
        }
        _ => code,
    }
}
