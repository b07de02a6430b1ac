//! Test fixture that gives each test its own zklab runtime directory, so that tests do not
//! conflict.
//!
//! The zkd binary must be in the same directory as zklab, as it is after `cargo test --workspace`.

use std::path::Path;
use std::process::{Command, Output};

use tempfile::TempDir;

/// Temporary directory of one test, with its labs in `run`. Dropping it tears the labs down.
pub(crate) struct Place {
    pub(crate) dir: TempDir,
}

impl Place {
    pub(crate) fn new() -> Self {
        let zkd = Path::new(env!("CARGO_BIN_EXE_zklab")).with_file_name("zkd");
        assert!(zkd.is_file(), "build zkd first: cargo test --workspace");
        Self {
            dir: tempfile::tempdir().unwrap(),
        }
    }

    /// Returns a zklab command with the given whitespace-separated arguments.
    pub(crate) fn command(&self, words: &str) -> Command {
        let mut command = Command::new(env!("CARGO_BIN_EXE_zklab"));
        command
            .args(words.split_whitespace())
            .env("ZKLAB_RUNTIME_DIR", self.dir.path().join("run"))
            .env_remove("ZKLAB_LAB");
        command
    }

    /// Runs zklab, asserts its exit code, and returns its stdout followed by its stderr.
    #[track_caller]
    pub(crate) fn expect(&self, code: i32, words: &str) -> String {
        finished(code, words, &self.command(words).output().unwrap())
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        // A failed test may have left a lab running.
        let _ = self.command("down --all").output();
    }
}

/// Asserts the exit code of a finished command, and returns its stdout followed by its stderr.
#[track_caller]
pub(crate) fn finished(code: i32, words: &str, output: &Output) -> String {
    let text = String::from_utf8_lossy(&output.stdout) + String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(code), "zklab {words}\n{text}");
    text.into_owned()
}
