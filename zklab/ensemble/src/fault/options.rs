//! Parses the values that the options of several faults take.

use std::ffi::OsStr;
use std::time::Duration;

use clap::builder::{StringValueParser, TypedValueParser};
use clap::error::ErrorKind;
use clap::{Arg, Command};

use super::amount::Unit;

/// Parses a duration to microseconds.
pub(super) fn parse_micros(text: &str) -> Result<u64, String> {
    Unit::Time.parse(text)
}

/// Parses a duration to milliseconds, rounded up.
///
/// # Errors
/// Fails if the text is no duration.
pub fn parse_millis(text: &str) -> Result<u64, String> {
    parse_micros(text).map(|us| us.div_ceil(1000))
}

/// Parses a timeout to milliseconds. A plain number means seconds.
pub(super) fn parse_timeout_ms(text: &str) -> Result<u64, String> {
    let millis = |timeout: Duration| u64::try_from(timeout.as_millis()).unwrap_or(u64::MAX);
    zkd_proto::time::parse_wait(text).map(millis)
}

/// Parser for the value of `--jvm`, which starts with a dash. It rejects an option of the command,
/// so that a missing value does not consume that option.
#[derive(Clone, Copy, Debug)]
pub struct JvmOptionsParser;

impl TypedValueParser for JvmOptionsParser {
    type Value = String;

    fn parse_ref(
        &self,
        command: &Command,
        argument: Option<&Arg>,
        value: &OsStr,
    ) -> Result<String, clap::Error> {
        let text = StringValueParser::new().parse_ref(command, argument, value)?;

        let name = text.split('=').next().unwrap_or_default();
        let has_name = |option: &Arg| {
            option
                .get_long()
                .is_some_and(|long| name == format!("--{long}"))
                || option
                    .get_short()
                    .is_some_and(|short| name == format!("-{short}"))
        };
        if command.get_arguments().any(has_name) {
            let cause = format!("--jvm needs a value, and {name} is an option of zklab");
            return Err(command.clone().error(ErrorKind::InvalidValue, cause));
        }
        Ok(text)
    }
}

/// Stands for a space in the path of a step, because a step is split at spaces.
const SPACE_IN_PATH: &str = "\u{2423}";

/// Converts a path to one word of a step.
#[must_use]
pub fn path_to_word(path: &str) -> String {
    path.replace(' ', SPACE_IN_PATH)
}

/// Returns the path that a word of a step names.
#[must_use]
pub fn word_to_path(word: &str) -> String {
    word.replace(SPACE_IN_PATH, " ")
}
