//! Parses a command line, which may be written like a scenario's step.

use std::ffi::OsString;

use clap::parser::ValueSource;
use clap::{Command, FromArgMatches};
use zklab_base::error::LabError;
use zklab_ensemble::fault::syntax::{options_of, to_command};

use super::help::command_with_grouped_help;
use super::{Cli, help};
use crate::args::guide;

/// Parsed command line.
#[derive(Debug)]
pub(crate) struct Invocation {
    pub(crate) cli: Cli,
    /// Whether the command line names the lab, rather than `ZKLAB_LAB` or the default.
    pub(crate) is_lab_explicit: bool,
    /// The command as it was typed, if it is also an action of scenarios.
    pub(crate) action: Option<String>,
}

/// Reason why a command line runs no command.
#[derive(Debug)]
pub(crate) enum ParseError {
    /// The command line requests the help or the version.
    Help(clap::Error),
    /// The command line is invalid, as this text explains.
    Usage(String),
    /// The command line has two meanings.
    Ambiguous(LabError),
}

/// Parses the program's name and arguments. `has_app` returns whether a lab has an application of
/// some name, which is then not an option.
pub(crate) fn parse(
    args: &[OsString],
    has_app: impl Fn(&str, &str) -> bool,
) -> Result<Invocation, ParseError> {
    let root = command_with_grouped_help();
    let texts = Vec::from_iter(args.iter().map(|arg| arg.to_string_lossy()));
    let (mut globals, mut words) = split_global_options(&root, texts.iter().map(|text| &**text));
    if let ["help", verb] = words[..]
        && options_of(verb).is_some()
    {
        words = vec![verb, "--help"];
    }

    let mut root = help::shorten_help(root, &words);
    if words.is_empty() {
        // clap counts a value from the environment as an argument, and would then report an error.
        root = root.mut_arg("lab", |lab| lab.env(None));
    }

    let action = words.first().filter(|verb| options_of(verb).is_some());
    let mut parsed = root.try_get_matches_from_mut(args);
    let is_literal = words.contains(&"--") || args.iter().any(|arg| arg.to_str().is_none());
    if action.is_some() && !is_literal {
        let lab = parsed
            .as_ref()
            .ok()
            .and_then(|matches| matches.get_one::<String>("lab"));
        let command = to_command(&words, &|name| lab.is_some_and(|lab| has_app(lab, name)));
        let command = command.map_err(ParseError::Ambiguous)?;
        if command != words {
            globals.extend(command.iter().map(String::as_str));
            parsed = root.try_get_matches_from_mut(globals);
        }
    }

    let invocation = parsed.and_then(|matches| {
        Ok(Invocation {
            cli: Cli::from_arg_matches(&matches)?,
            is_lab_explicit: matches.value_source("lab") == Some(ValueSource::CommandLine),
            action: action.map(|verb| (*verb).to_owned()),
        })
    });
    invocation.map_err(|error| match error.format(&mut root) {
        error if !error.use_stderr() || words.is_empty() => ParseError::Help(error),
        error => ParseError::Usage(guide::explain(error, &root, &words)),
    })
}

/// Returns the program with its global options, and the other words.
fn split_global_options<'a>(
    root: &Command,
    mut args: impl Iterator<Item = &'a str>,
) -> (Vec<&'a str>, Vec<&'a str>) {
    let options = || root.get_arguments().filter(|option| option.is_global_set());
    // Returns whether the next word is the value, or `None` if this is no global option.
    let needs_value = |word: &str| {
        if let Some(long) = word.strip_prefix("--") {
            let option = options().find(|option| option.get_long() == long.split('=').next())?;
            return Some(option.get_action().takes_values() && !long.contains('='));
        }

        let mut letters = word
            .strip_prefix('-')
            .filter(|rest| !rest.is_empty())?
            .chars();
        while let Some(letter) = letters.next() {
            let option = options().find(|option| option.get_short() == Some(letter))?;
            if option.get_action().takes_values() {
                return Some(letters.next().is_none());
            }
        }
        Some(false)
    };

    let mut globals = Vec::from_iter(args.next());
    let mut words = Vec::new();
    while let Some(word) = args.next() {
        match needs_value(word) {
            Some(true) => globals.extend([word].into_iter().chain(args.next())),
            Some(false) => globals.push(word),
            None => words.push(word),
        }
    }
    (globals, words)
}
