//! Decides whether two failures of a user's program are the same one, for `replay` and `shrink`.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::LazyLock;

use regex::Regex;

use super::{UsualOutput, any_of, chains, final_errors, is_failed_assertion, without_numbers};
use crate::artifacts::file_name::to_file_name;
use crate::artifacts::output::read_end;
use crate::artifacts::record::ProgramResult;
use crate::spec::expect::APPLICATION_PREFIX;

/// Number of bytes that are compared at the end of a program's output.
const OUTPUT_BYTES_MAX: u64 = 256 << 10;
/// Number of final messages among which the error is expected. A cleanup or a summary can follow it.
const FINAL_MESSAGES: usize = 3;

/// A directory whose name differs between runs: `ZKLAB_CASE_DIR`, or a temporary one.
static VARYING_DIRECTORY: LazyLock<Regex> =
    LazyLock::new(|| any_of(&[r"\S*/scratch", r"/tmp/[^/\s]+"]));

/// A frame of a stack trace: Python's, that of Java or Node.js, or pytest's location of a failure.
static FRAME: LazyLock<Regex> = LazyLock::new(|| {
    any_of(&[
        r#"^\s+File ".*", line [0-9]"#,
        r"^\s+at \S",
        r"^\S+:[0-9]+: \w*$",
    ])
});

impl ProgramResult {
    /// Returns the error with which the program has exited, if its output in `run_dir` shows one.
    #[must_use]
    pub fn final_error(&self, run_dir: &Path) -> Option<String> {
        let output = self.error_output(run_dir);
        let lines = Vec::from_iter(output.lines());
        let errors = final_errors(&lines, &UsualOutput::default());
        Some(errors.last()?.last_line().trim().to_owned())
    }

    /// Returns true if this program, whose run is in `run_dir`, has failed like the `original`: it
    /// has ended in the same way, and with the same error apart from numbers and the order of words.
    #[must_use]
    pub fn has_failed_like(&self, run_dir: &Path, original: &Self, original_dir: &Path) -> bool {
        let output = self.error_output(run_dir);
        self.has_ended_like(original)
            && has_same_error(&output, &original.error_output(original_dir))
    }

    /// Like [`Self::has_failed_like`], but compares the type and the stack trace of the final
    /// exception instead of its message.
    #[must_use]
    pub fn has_failed_at(&self, run_dir: &Path, original: &Self, original_dir: &Path) -> bool {
        let place = exception_place(&self.error_output(run_dir));
        self.has_ended_like(original)
            && place.is_some()
            && place == exception_place(&original.error_output(original_dir))
    }

    fn has_ended_like(&self, original: &Self) -> bool {
        // The replica that fails can vary between runs.
        let is_same_program =
            self.command == original.command || self.is_application() && original.is_application();

        // Releases format the limit differently.
        let has_timed_out = |program: &Self| program.end.starts_with("timed out");
        is_same_program
            && (self.end == original.end || has_timed_out(self) && has_timed_out(original))
    }

    /// Returns true if the program is an application of the lab, and not a step.
    #[must_use]
    pub fn is_application(&self) -> bool {
        self.step.starts_with(APPLICATION_PREFIX)
    }

    /// Returns the end of the program's output. It is empty after a signal or a timeout, which can
    /// follow any line.
    fn error_output(&self, run_dir: &Path) -> String {
        if !self.end.starts_with("exit code") {
            return String::new();
        }

        let log = match self.step.strip_prefix(APPLICATION_PREFIX) {
            Some(name) => format!("apps/{name}.log"),
            None => format!("{}.log", to_file_name(&self.step)),
        };
        // A step that ran again has replaced its file.
        let tail = self.tail.join("\n");
        match read_end(&run_dir.join(log), OUTPUT_BYTES_MAX) {
            Ok(text)
                if text
                    .lines()
                    .rev()
                    .any(|line| tail.ends_with(line) && !line.is_empty()) =>
            {
                text
            }
            _ => tail,
        }
    }
}

/// Returns true if both outputs end with the same errors, at the same place. Unless one of these is
/// a failed assertion, it may be a general remark, so the messages before it must not be new either.
fn has_same_error(output: &str, original: &str) -> bool {
    // Two assertions can have the same message, or none.
    if let (Some(place), Some(original)) = (exception_place(output), exception_place(original))
        && place != original
    {
        return false;
    }

    let lines = Vec::from_iter(output.lines());
    let original_lines = Vec::from_iter(original.lines());

    let errors = error_lines(&lines);
    if generalize_all(&errors) != generalize_all(&error_lines(&original_lines)) {
        return false;
    }
    if errors.iter().any(|line| is_failed_assertion(line)) {
        return true;
    }

    let known = generalize_all(&original_lines);
    let mut messages = chains(&lines).into_iter().rev().take(FINAL_MESSAGES);
    messages.all(|message| known.contains(&generalize(message.last_line())))
}

/// Returns the type of the exception at the end of an output, and the frames of its stack trace.
fn exception_place(output: &str) -> Option<(String, Vec<String>)> {
    let lines = Vec::from_iter(output.lines());
    let last_frame = lines.iter().rposition(|line| FRAME.is_match(line))?;
    // An earlier exception has only been logged.
    if chains(&lines[last_frame + 1..]).len() > FINAL_MESSAGES {
        return None;
    }

    let error = *error_lines(&lines).last()?;
    let kind = error.split([':', ' ']).next().unwrap_or_default();
    let trace = lines[..=last_frame].iter().rev();
    let trace = trace.take_while(|line| FRAME.is_match(line) || line.starts_with([' ', '\t']));
    let frames = trace.filter(|line| FRAME.is_match(line));

    // The project may have been moved since the original run.
    let without_directory = |frame: &&str| frame.rsplit('/').next().map(str::to_owned);
    Some((
        kind.to_owned(),
        frames.filter_map(without_directory).collect(),
    ))
}

/// Returns the lines of the final errors and of their causes.
fn error_lines<'l>(lines: &[&'l str]) -> Vec<&'l str> {
    let errors = final_errors(lines, &UsualOutput::default());
    errors.into_iter().flat_map(|error| error.lines).collect()
}

fn generalize_all(lines: &[&str]) -> BTreeSet<String> {
    lines.iter().map(|line| generalize(line)).collect()
}

/// Returns the sorted words of a line, without those that differ between runs. The order of a printed
/// set differs too.
fn generalize(line: &str) -> String {
    let line = without_numbers(&VARYING_DIRECTORY.replace_all(line, "*"));
    let words = line.split(|character: char| !character.is_alphanumeric());
    let mut words = Vec::from_iter(words.filter(|word| !word.is_empty()));
    words.sort_unstable();
    words.join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Ways in which programs report an error, with `{}` for the error and `#` for a number.
    const STYLES: [&str; 6] = [
        "{} after # ms",
        "step #\n{}\ncheck failed\ncleaning up /tmp/tmp.a#/x",
        "Traceback (most recent call last):\n  File \"a.py\", line 3\n    main()\nKeyError: {} #",
        "Exception in thread \"main\" Error: failed\n\tat A.a(A.java:3)\nCaused by: {}\n\t... # more",
        "___ test_a ___\nE   AssertionError: {}\n=== 1 failed in 0.#s ===",
        "/home/ci/runs/T#/scratch/state: {}",
    ];

    #[test]
    fn error_decides_in_every_style_and_numbers_do_not() {
        for style in STYLES {
            let output = |error, number| style.replace("{}", error).replace('#', number);
            let original = format!("reconnected\n{}", output("stale cache", "17"));
            assert!(
                has_same_error(&output("stale cache", "4"), &original),
                "{style}"
            );
            assert!(
                !has_same_error(&output("no configuration", "17"), &original),
                "{style}"
            );
            assert!(!has_same_error("", &original), "{style}");
        }
    }

    #[test]
    fn order_of_a_set_does_not_decide() {
        assert!(has_same_error("lost {'a', 'b'}", "lost {'b', 'a'}"));
        assert!(!has_same_error("lost {'a', 'b'}", "lost {'c', 'a'}"));
    }

    #[test]
    fn place_of_an_exception_has_its_line_but_not_its_message() {
        let pytest = "E   AssertionError: {}\n\ntest_a.py:#: AssertionError\n=== 1 failed ===";
        let python =
            "Traceback (most recent call last):\n  File \"a.py\", line #\n    f()\nError: {}";
        for style in [
            python,
            "Error: {}\n\tat A.b(A.java:#)\n\tat A.a(A.java:1)",
            pytest,
        ] {
            let output = |error, line| style.replace("{}", error).replace('#', line);
            let place = exception_place(&output("alpha", "7"));
            assert!(place.is_some(), "{style}");
            assert_eq!(exception_place(&output("beta", "7")), place);
            assert_ne!(exception_place(&output("alpha", "8")), place);
            assert!(!has_same_error(
                &output("alpha", "8"),
                &output("alpha", "7")
            ));
        }
        assert_eq!(exception_place("stale cache"), None);
    }

    #[test]
    fn end_decides_and_output_before_a_timeout_does_not() {
        let program = |end: &str, line: &str| ProgramResult {
            step: "check".to_owned(),
            command: "./check".to_owned(),
            end: end.to_owned(),
            ok: false,
            ms: 0.0,
            ended_us: None,
            tail: vec![line.to_owned()],
        };
        let dir = tempfile::tempdir().unwrap();
        let is_same = |attempt: ProgramResult, original: ProgramResult| {
            attempt.has_failed_like(dir.path(), &original, dir.path())
        };

        let timeout = "timed out after 1s";
        assert!(is_same(
            program(timeout, "reading"),
            program("timed out after 1000 ms", "writing")
        ));
        assert!(is_same(
            program("exit code 1", "a"),
            program("exit code 1", "a")
        ));
        assert!(!is_same(
            program("exit code 1", "a"),
            program("exit code 1", "b")
        ));
        assert!(!is_same(
            program("exit code 2", "a"),
            program("exit code 1", "a")
        ));
    }
}
