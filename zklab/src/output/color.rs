//! ANSI colors for terminal output.

/// Returns true if the environment allows color (<https://no-color.org>).
#[must_use]
pub(crate) fn is_color_allowed() -> bool {
    let plain = std::env::var_os("NO_COLOR").is_some_and(|value| !value.is_empty());
    !plain && !is_dumb()
}

/// Returns true if `TERM` is `dumb`, which means that escape codes are not supported.
#[must_use]
pub(crate) fn is_dumb() -> bool {
    std::env::var_os("TERM").is_some_and(|name| name == "dumb")
}

/// Formatter that adds ANSI colors to text if they are enabled.
#[derive(Clone, Copy, Debug)]
pub struct Colorizer {
    /// Whether colors are enabled.
    pub on: bool,
}

impl Colorizer {
    fn with(self, code: &str, text: &str) -> String {
        if self.on {
            format!("\u{1b}[{code}m{text}\u{1b}[0m")
        } else {
            text.to_owned()
        }
    }

    /// Colors text green, for success or a leader.
    #[must_use]
    pub(crate) fn green(self, text: &str) -> String {
        self.with("32", text)
    }

    /// Colors text red, for a failure.
    #[must_use]
    pub(crate) fn red(self, text: &str) -> String {
        self.with("31", text)
    }

    /// Colors text yellow, for a warning or a transient state.
    #[must_use]
    pub(crate) fn yellow(self, text: &str) -> String {
        self.with("33", text)
    }

    /// Colors text cyan, for bars in charts.
    #[must_use]
    pub(crate) fn cyan(self, text: &str) -> String {
        self.with("36", text)
    }

    /// Makes text bold, for emphasis.
    #[must_use]
    pub(crate) fn bold(self, text: &str) -> String {
        self.with("1", text)
    }

    /// Dims text, for minor details.
    #[must_use]
    pub(crate) fn dim(self, text: &str) -> String {
        self.with("2", text)
    }

    /// Colors the role and state names in a table row, without changing the alignment.
    #[must_use]
    pub(crate) fn color_state_names(self, line: &str) -> String {
        if !self.on {
            return line.to_owned();
        }
        let mut painted = line.to_owned();
        for (word, code) in [
            (" leader ", "1;32"),
            (" standalone ", "1;32"),
            (" looking ", "33"),
            (" paused ", "35"),
            (" silent ", "31"),
            (" down ", "31"),
        ] {
            painted = painted.replace(word, &format!("\u{1b}[{code}m{word}\u{1b}[0m"));
        }
        painted
    }
}
