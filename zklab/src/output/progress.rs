//! Progress indicator on stderr, which is cleared when it is dropped.

use std::time::Duration;

use indicatif::{ProgressBar, ProgressStyle};

use super::Printer;

/// A spinner or progress bar. It does nothing if progress output is disabled.
#[derive(Debug)]
pub(crate) struct Progress {
    bar: Option<ProgressBar>,
}

impl Progress {
    /// Starts a spinner with the message `text`.
    #[must_use]
    pub(crate) fn start(out: &Printer, text: &str) -> Self {
        let bar = out.progress.then(|| {
            let bar = ProgressBar::new_spinner();
            if let Ok(style) = ProgressStyle::with_template("{spinner} {msg} {elapsed:.dim}") {
                bar.set_style(style);
            }
            bar.set_message(text.to_owned());
            bar.enable_steady_tick(Duration::from_millis(80));
            bar
        });
        Self { bar }
    }

    /// Starts a progress bar with `length` steps.
    #[must_use]
    pub(crate) fn bar(out: &Printer, length: u64) -> Self {
        let bar = out.progress.then(|| {
            let bar = ProgressBar::new(length);
            let template = "{bar:30} {pos}/{len}  {elapsed:.dim}  {msg}";
            if let Ok(style) = ProgressStyle::with_template(template) {
                bar.set_style(style);
            }
            bar.enable_steady_tick(Duration::from_millis(200));
            bar
        });
        Self { bar }
    }

    /// Advances the bar by one step and sets its message.
    pub(crate) fn advance(&self, text: &str) {
        if let Some(bar) = &self.bar {
            bar.inc(1);
            bar.set_message(text.to_owned());
        }
    }

    /// Sets the bar's position and length.
    pub(crate) fn set_position(&self, position: u64, length: u64) {
        if let Some(bar) = &self.bar {
            bar.set_length(length);
            bar.set_position(position);
        }
    }

    /// Hides the indicator while `print` writes output.
    pub(crate) fn suspend_while(&self, print: impl FnOnce()) {
        match &self.bar {
            Some(bar) => bar.suspend(print),
            None => print(),
        }
    }

    /// Replaces the message.
    pub(crate) fn set_message(&self, text: &str) {
        if let Some(bar) = &self.bar {
            bar.set_message(text.to_owned());
        }
    }

    /// Prints a line of output without garbling the indicator.
    pub(crate) fn line(&self, out: &Printer, text: &str) {
        match &self.bar {
            Some(bar) => bar.suspend(|| out.line(text)),
            None => out.line(text),
        }
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        if let Some(bar) = &self.bar {
            bar.finish_and_clear();
        }
    }
}
