//! Output for users and scripts. Results go to stdout and progress to stderr; escape codes are used
//! only on a terminal.

pub(crate) mod color;
pub(crate) mod markup;
pub(crate) mod page;
pub(crate) mod progress;
pub(crate) mod text;

use std::io::{self, IsTerminal, Write};
use std::sync::atomic::{AtomicI32, Ordering};

use nix::libc;
use serde::Serialize;
use zklab_base::error::LabError;

use self::color::Colorizer;

/// Writer of results and messages in the format that the global options select.
#[derive(Clone, Debug)]
pub struct Printer {
    /// Print JSON instead of text.
    pub json: bool,
    /// Print only errors.
    pub quiet: bool,
    /// Print more details, and log progress to stderr.
    pub verbose: bool,
    /// Show progress on stderr.
    pub progress: bool,
    /// Print the steps of a running case to stderr, also without a terminal.
    pub(crate) logs_steps: bool,
    /// Color setting for stdout.
    pub paint: Colorizer,
    /// Maximum line width in columns.
    pub width: usize,
    /// The ways to make a published command line runnable.
    pub(crate) completions: Vec<CommandCompletion>,
}

/// Line width if the terminal's is unknown, and also the minimum width.
const WIDTH: usize = 80;

/// The `errno` of the last failed write to stdout, or 0 if there was none.
static WRITE_ERRNO: AtomicI32 = AtomicI32::new(0);

/// Records a failed write to stdout. A closed pipe is not an error.
fn record_write_error(result: io::Result<()>) {
    if let Err(error) = result
        && error.kind() != io::ErrorKind::BrokenPipe
    {
        WRITE_ERRNO.store(error.raw_os_error().unwrap_or(libc::EIO), Ordering::Relaxed);
    }
}

/// Checks that all output reached stdout, so that truncated output is not mistaken for success.
///
/// # Errors
/// Fails with the error of the last failed write.
pub(crate) fn check_written() -> Result<(), LabError> {
    match WRITE_ERRNO.load(Ordering::Relaxed) {
        0 => Ok(()),
        number => Err(LabError::environment(format!(
            "cannot write the output: {}",
            io::Error::from_raw_os_error(number)
        ))),
    }
}

/// The start and the end of a command line as it is published, and as it can be run.
#[derive(Clone, Debug)]
pub(crate) struct CommandCompletion {
    pub(crate) published: (String, String),
    pub(crate) runnable: (String, String),
}

impl Printer {
    /// Creates a printer from the global options. If `color` is `None`, color is used on a
    /// terminal.
    #[must_use]
    pub fn new(
        json: bool,
        quiet: bool,
        verbose: bool,
        progress: bool,
        color: Option<bool>,
    ) -> Self {
        let color =
            color.unwrap_or_else(|| io::stdout().is_terminal() && color::is_color_allowed());
        let can_draw = io::stderr().is_terminal() && !color::is_dumb();
        let terminal = terminal_size::terminal_size_of(io::stdout());
        let width = terminal.map_or(WIDTH, |(width, _)| usize::from(width.0));
        Self {
            json,
            quiet,
            verbose,
            progress: progress && !json && !quiet && can_draw,
            logs_steps: progress,
            paint: Colorizer { on: color && !json },
            width: width.max(WIDTH),
            completions: Vec::new(),
        }
    }

    /// Returns a printer that completes published command lines in these ways.
    pub(crate) fn with_completions(&self, completions: Vec<CommandCompletion>) -> Self {
        Self {
            completions,
            ..self.clone()
        }
    }

    /// Returns a command line that can be run in place of a published one, which lacks what may be
    /// a secret.
    pub(crate) fn complete_command(&self, command: &str) -> String {
        let completed = self.completions.iter().find_map(|completion| {
            let (start, end) = &completion.published;
            let options = command.strip_prefix(start)?.strip_suffix(end)?;
            let (start, end) = &completion.runnable;
            Some(format!("{start}{options}{end}").trim_end().to_owned())
        });
        completed.unwrap_or_else(|| command.to_owned())
    }

    /// Wraps `text` to the line width, and indents continuation lines by `indent` spaces.
    #[must_use]
    pub fn wrap(&self, text: &str, indent: usize) -> String {
        text::wrap(text, self.width, indent)
    }

    /// Wraps a sentence for a terminal. A script gets one line.
    pub(crate) fn fit(&self, text: &str, indent: usize) -> String {
        match io::stdout().is_terminal() {
            true => self.wrap(text, indent),
            false => text.to_owned(),
        }
    }

    /// Prints a line to stdout, except in JSON or quiet mode.
    pub fn line(&self, text: &str) {
        if !self.json && !self.quiet {
            // A closed pipe is ignored.
            record_write_error(writeln!(io::stdout().lock(), "{text}"));
        }
    }

    /// Like [`Self::line`], for a sentence. On a terminal, it is wrapped with this indentation; a
    /// script gets one line.
    pub(crate) fn sentence(&self, text: &str, indent: usize) {
        self.line(&self.fit(text, indent));
    }

    /// Like [`Self::line`], but in verbose mode only.
    pub(crate) fn detail(&self, text: &str) {
        if self.verbose {
            self.line(text);
        }
    }

    /// Writes bytes to stdout unchanged, except in quiet mode.
    pub fn raw(&self, bytes: &[u8]) {
        if !self.quiet {
            record_write_error(io::stdout().lock().write_all(bytes));
        }
    }

    /// Prints `value` as one line of JSON, in JSON mode only.
    pub fn json(&self, value: &impl Serialize) {
        if self.json
            && let Ok(text) = serde_json::to_string(value)
        {
            record_write_error(writeln!(io::stdout().lock(), "{text}"));
        }
    }

    /// Prints a progress detail to stderr, in verbose mode only.
    pub(crate) fn print_verbose(&self, text: &str) {
        if self.verbose && !self.quiet {
            let _ = writeln!(io::stderr().lock(), "{text}");
        }
    }

    /// Prints a line to stderr, except in JSON or quiet mode. For use when stdout carries other
    /// data.
    pub(crate) fn stderr_line(&self, text: &str) {
        if !self.json && !self.quiet {
            let _ = writeln!(io::stderr().lock(), "{text}");
        }
    }

    /// Prints a warning to stderr, also in JSON mode, so that it reaches the log of a CI job.
    pub(crate) fn warn(&self, text: &str) {
        if !self.quiet {
            let _ = writeln!(io::stderr().lock(), "warning: {text}");
        }
    }

    /// Returns the color setting for stderr.
    #[must_use]
    pub(crate) fn stderr_colorizer(&self) -> Colorizer {
        Colorizer {
            on: io::stderr().is_terminal() && self.paint.on,
        }
    }

    /// Prints an error and its hint to stderr, and in JSON mode also to stdout.
    pub fn error(&self, error: &LabError) {
        let mut stderr = io::stderr().lock();
        let paint = self.stderr_colorizer();
        let mut cause = format!("{} {}", paint.red("error:"), error.cause);
        if stderr.is_terminal() && !cause.contains('\n') {
            cause = self.wrap(&cause, "error: ".len());
        }
        let _ = writeln!(stderr, "{cause}");
        if let Some(hint) = &error.hint {
            let _ = writeln!(stderr, "{}  {hint}", paint.bold("hint:"));
        }
        if self.json {
            let value = serde_json::json!({
                "v": 1,
                "error": error.cause,
                "hint": error.hint,
                "exit": error.exit.code(),
            });
            let _ = writeln!(io::stdout().lock(), "{value}");
        }
    }
}

/// Formats a size as `812 B`, `14.1 kB` or `1.2 MB`.
#[must_use]
pub(crate) fn format_bytes(count: u64) -> String {
    zklab_account::format_size(count)
}

/// Formats an uptime in milliseconds as `41s`, `2m04s` or `3h20m`.
#[must_use]
pub(crate) fn format_uptime(ms: u64) -> String {
    let seconds = ms / 1000;
    match seconds {
        0..60 => format!("{seconds}s"),
        60..3600 => format!("{}m{:02}s", seconds / 60, seconds % 60),
        _ => format!("{}h{:02}m", seconds / 3600, seconds / 60 % 60),
    }
}

#[cfg(test)]
mod tests {
    use super::text::capitalize;
    use super::*;

    #[test]
    fn wrapped_lines_are_indented() {
        let mut out = Printer::new(false, false, false, false, Some(true));
        out.width = 20;
        let text = format!("  n1  {} two-three four", out.paint.red("one"));
        let folded = out.wrap(&text, 6);
        assert_eq!(folded, "  n1  \u{1b}[31mone\u{1b}[0m two-three\n      four");
    }

    #[test]
    fn capitalizes_words_but_not_node_names() {
        for (text, as_sentence) in [
            ("client 3", "Client 3"),
            ("a znode", "A znode"),
            ("n3 ended", "n3 ended"),
            ("/a is old", "/a is old"),
            ("", ""),
        ] {
            assert_eq!(capitalize(text), as_sentence);
        }
    }
}
