//! The grammar that commands and scenario steps share: a verb, arguments, and options with or
//! without dashes.
//!
//! [`to_command`] converts any spelling to the one that clap parses, and [`to_step`] to the one that
//! a plan stores. Both read the options from clap's definitions.

use std::sync::LazyLock;

use clap::{Arg, Args, Command, Subcommand};
use zklab_base::error::LabError;

use super::client::ClientFaultCommand;
use super::command::FaultCommand;
use super::leader_kills::LeaderKillArgs;
use super::owner;
use super::owner::OWNER;
use super::partition::{PARTITION_NOUNS, PARTITION_VERBS};
use super::shape::unknown_name;
use crate::cluster::select::{expand_all_numbers, expand_numbers, reject_count_before_role};

/// The definitions of all actions: the fault commands, and the steps `kill-leader` and `wait`.
static ACTIONS: LazyLock<Command> = LazyLock::new(|| {
    FaultCommand::augment_subcommands(Command::new("step"))
        .subcommand(LeaderKillArgs::augment_args(Command::new("kill-leader")))
        .subcommand(Command::new("wait"))
});

/// Returns the words that start the step of a fault.
pub fn fault_verbs() -> impl Iterator<Item = &'static str> {
    let commands = ACTIONS.get_subcommands().map(Command::get_name);
    let faults = commands.filter(|name| FaultCommand::has_subcommand(name));
    faults.chain(PARTITION_VERBS).chain(PARTITION_NOUNS)
}

/// Returns the definition of the command that a verb starts.
pub(super) fn command_of(verb: &str) -> Option<&'static Command> {
    let is_partition = PARTITION_VERBS.contains(&verb) || PARTITION_NOUNS.contains(&verb);
    ACTIONS.find_subcommand(if is_partition { "partition" } else { verb })
}

/// Returns the definitions of a verb's options and arguments. Those of `link` are in `link set`.
fn arguments_of(verb: &str) -> Option<impl Iterator<Item = &'static Arg>> {
    let command = command_of(verb)?;
    Some(
        command
            .find_subcommand("set")
            .unwrap_or(command)
            .get_arguments(),
    )
}

/// Returns the main name of a verb's option, which `name` may be an alias of.
pub(super) fn main_name(verb: &str, name: &str) -> Option<&'static str> {
    let mut names = arguments_of(verb)?.filter_map(Arg::get_long_and_visible_aliases);
    names
        .find(|names| names.contains(&name))
        .map(|names| names[0])
}

/// Returns the options of a verb, each with whether it takes a value, or `None` if the word starts
/// no action.
#[must_use]
pub fn options_of(verb: &str) -> Option<Vec<(&'static str, bool)>> {
    let mut options = Vec::new();
    for arg in arguments_of(verb)? {
        let names = arg.get_long_and_visible_aliases().unwrap_or_default();
        options.extend(
            names
                .into_iter()
                .map(|name| (name, arg.get_action().takes_values())),
        );
    }
    Some(options)
}

/// Part of an action after its verb.
#[derive(Clone, Copy, Debug)]
enum Token<'a> {
    /// A word that is not an option of the verb.
    Argument(&'a str),
    Option {
        name: &'a str,
        value: Option<&'a str>,
        has_dashes: bool,
    },
}

/// Separates options from arguments. The name of an application is an option only with dashes.
fn tokenize<'a>(
    mut words: &[&'a str],
    options: &[(&str, bool)],
    is_app: &dyn Fn(&str) -> bool,
) -> Vec<Token<'a>> {
    let mut tokens = Vec::new();
    while let Some((&word, rest)) = words.split_first() {
        words = rest;
        let dashed = word.strip_prefix("--");
        let (name, inline) = match dashed.and_then(|text| text.split_once('=')) {
            Some((name, value)) => (name, Some(value)),
            None => (dashed.unwrap_or(word), None),
        };
        let next = rest.first().copied().filter(|next| !next.starts_with("--"));
        let has_dashes = dashed.is_some();

        // `clients` and `owner` are also ends of links.
        let is_keyword = || match name {
            "clients" => matches!(next, Some("include" | "exclude")),
            OWNER => next.is_some_and(|path| path.starts_with('/')),
            _ => !is_app(name),
        };
        let known = options.iter().find(|(known, _)| *known == name);
        let option = |value| Token::Option {
            name,
            value,
            has_dashes,
        };

        let token = match (known.filter(|_| has_dashes || is_keyword()), inline, next) {
            (Some((_, false)), None, _) | (Some((_, true)), Some(_), _) => option(inline),
            (Some((_, true)), None, Some(_)) => {
                words = &rest[1..];
                option(next)
            }
            // The parser reports the missing value.
            (Some((_, true)), None, None) => option(None),
            _ => Token::Argument(word),
        };
        tokens.push(token);
    }
    tokens
}

/// Returns true if the arguments of a verb are nodes.
fn takes_nodes(verb: &str) -> bool {
    let is_node = |arg: &Arg| arg.is_positional() && arg.get_id().as_str().starts_with("node");
    arguments_of(verb).is_some_and(|mut arguments| arguments.any(is_node))
}

/// Returns the words of an action with `n2` in place of `2`, wherever a number can only be a node.
/// Fails if a number could also be a count.
fn with_node_names(words: &[&str]) -> Result<Vec<String>, LabError> {
    let mut named = Vec::from_iter(words.iter().map(|word| (*word).to_owned()));
    let options = words
        .first()
        .and_then(|verb| options_of(verb))
        .unwrap_or_default();

    // The positions of the words that are neither options nor their values.
    let mut arguments = Vec::new();
    let mut at = 1;
    while let Some(word) = words.get(at) {
        let (key, inline) = word.split_once('=').unwrap_or((word, ""));
        match options
            .iter()
            .find(|(name, _)| *name == key.trim_start_matches("--"))
        {
            Some((name, has_value)) => {
                let selects_nodes = matches!(*name, "from" | "to" | "core");
                at += usize::from(*has_value && inline.is_empty());
                if selects_nodes && !inline.is_empty() {
                    named[at] = format!("{key}={}", expand_numbers(inline));
                } else if selects_nodes && at < words.len() {
                    named[at] = expand_numbers(words[at]);
                }
            }
            None => arguments.push(at),
        }
        at += 1;
    }

    let first = arguments.first().map_or("", |at| words[*at]);
    let targets = match (words.first().copied().unwrap_or_default(), first) {
        (_, "") => &[],
        ("link", "set" | "show" | "reset") => &arguments[1..],
        ("partition", kind) if PARTITION_VERBS.contains(&kind) => &arguments[1..],
        // Without a comma, the numbers could be the sizes of the sides.
        ("partition", _) if words.concat().contains(',') => &arguments[..],
        ("throttle", _) => &arguments[..arguments.len() - 1],
        ("link", _) => &arguments[..],
        (verb, _) if takes_nodes(verb) => &arguments[..],
        (verb, _) if PARTITION_VERBS.contains(&verb) => &arguments[..],
        _ => &[],
    };
    let selectors = Vec::from_iter(targets.iter().map(|at| words[*at]));
    reject_count_before_role(&selectors)?;
    for (at, selector) in targets.iter().zip(expand_all_numbers(&selectors)) {
        named[*at] = selector;
    }
    Ok(named)
}

/// Returns the arguments of the command for an action. Other commands stay as they are.
///
/// # Errors
/// Fails if a number could be a node or a count.
pub fn to_command(words: &[&str], is_app: &dyn Fn(&str) -> bool) -> Result<Vec<String>, LabError> {
    let named = with_node_names(words)?;
    let words = Vec::from_iter(named.iter().map(String::as_str));
    let Some((&verb, rest)) = words.split_first() else {
        return Ok(Vec::new());
    };

    let tokens = tokenize(rest, &options_of(verb).unwrap_or_default(), is_app);
    let has_option = tokens
        .iter()
        .any(|token| matches!(token, Token::Option { .. }));
    let has_option = has_option || rest.iter().skip(1).any(|word| word.starts_with("--"));
    let start = match (verb, rest) {
        ("link", ["set" | "show" | "reset" | "help", ..]) => vec![verb],
        ("link", _) if has_option => vec![verb, "set"],
        _ if PARTITION_VERBS.contains(&verb) => vec!["partition", verb],
        _ => vec![verb],
    };

    let mut command = Vec::from_iter(start.into_iter().map(str::to_owned));
    for token in tokens {
        match token {
            Token::Argument(word) => command.push(word.to_owned()),
            Token::Option {
                name,
                value: Some(value),
                ..
            } if value.starts_with('-') => {
                command.push(format!("--{name}={value}"));
            }
            Token::Option { name, value, .. } => {
                command.push(format!("--{name}"));
                command.extend(value.map(str::to_owned));
            }
        }
    }
    Ok(command)
}

/// Returns an action without dashes and quotes, and with its options after its arguments.
///
/// # Errors
/// Fails if an option with dashes is unknown, or a number is ambiguous.
pub fn to_step(text: &str, apps: &[String]) -> Result<String, LabError> {
    let words = Vec::from_iter(text.split_whitespace().map(unquote));
    let named = with_node_names(words.strip_prefix(&["zklab"]).unwrap_or(&words))?;
    let words = Vec::from_iter(named.iter().map(String::as_str));
    let Some(known) = words.first().and_then(|verb| options_of(verb)) else {
        return Ok(words.join(" "));
    };

    let verb = words[0];
    let tokens = tokenize(&words[1..], &known, &|name| {
        apps.iter().any(|app| app == name)
    });

    // Each group is an option with its value, or an argument, and has a position to sort by.
    let mut groups: Vec<(Option<usize>, Vec<&str>)> = Vec::new();
    let mut open_position = None;
    for token in tokens {
        match token {
            Token::Argument(word) if word.starts_with("--") => {
                return Err(invalid_option(verb, word, &known));
            }
            // After an option without dashes, this is a further value or a mistyped option.
            Token::Argument(word) => groups.push((open_position, vec![word])),
            Token::Option {
                name,
                value,
                has_dashes,
            } => {
                // The owner is one of the targets, so it precedes the other options.
                let position = Some(usize::from(name != OWNER));
                open_position = position.filter(|_| !has_dashes);
                let name = main_name(verb, name).unwrap_or(name);
                groups.push((position, [name].into_iter().chain(value).collect()));
            }
        }
    }

    if verb == "throttle" {
        // The rate follows the links, of which the owner is one.
        let rate = groups.iter().rposition(|(position, _)| position.is_none());
        let rate = rate.filter(|at| groups[*at].1[0].starts_with(|c: char| c.is_ascii_digit()));
        if let Some(at) = rate {
            let (_, rate) = groups.remove(at);
            groups.push((Some(0), rate));
        }
    }

    groups.sort_by_key(|(position, _)| *position);
    let rest = groups.into_iter().flat_map(|(_, words)| words);
    Ok(Vec::from_iter([verb].into_iter().chain(rest)).join(" "))
}

/// Returns the path after `owner` in a step, unless the step is a request fault, which selects the
/// session itself.
pub(super) fn owner_path<'a>(words: &[&'a str]) -> Option<&'a str> {
    owner::path_in(words).filter(|_| !ClientFaultCommand::has_subcommand(words[0]))
}

/// Returns the arguments of a step, and its options with their values.
#[must_use]
pub fn split_step<'a>(
    text: &'a str,
    apps: &[String],
) -> (Vec<&'a str>, Vec<(&'a str, Option<&'a str>)>) {
    let words = Vec::from_iter(text.split_whitespace());
    let known = words
        .first()
        .and_then(|verb| options_of(verb))
        .unwrap_or_default();
    let is_app = |name: &str| apps.iter().any(|app| app == name);

    let mut arguments = Vec::new();
    let mut options = Vec::new();
    for token in tokenize(words.get(1..).unwrap_or_default(), &known, &is_app) {
        match token {
            Token::Argument(word) => arguments.push(word),
            Token::Option { name, value, .. } => options.push((name, value)),
        }
    }
    (arguments, options)
}

fn unquote(word: &str) -> &str {
    let inside = |quote| word.strip_prefix(quote)?.strip_suffix(quote);
    inside('\'').or_else(|| inside('"')).unwrap_or(word)
}

fn invalid_option(verb: &str, word: &str, known: &[(&str, bool)]) -> LabError {
    let name = &word[2..];
    let names = Vec::from_iter(known.iter().map(|(name, _)| *name));
    match names[..] {
        [] => LabError::usage(format!("the step {verb:?} has no options, but got {word}")),
        _ => unknown_name("option of a step", name, &names),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn number_is_a_node_wherever_it_cannot_be_an_amount() {
        // `#` marks the numbers that are nodes.
        for pattern in [
            "kill #2 #3,#4",
            "kill --signal 9 #2",
            "pause n1 5",
            "throttle #2 64",
            "link set #1:#2 leader>#3 --loss 1",
            "partition isolate #2",
            "partition #1 #2,#3",
            "partition 2 3",
            "hold ACK from #1 --to=#2 nth 3",
            "disk #2 fail-fsync eio every 2",
            "heal core #1,#2",
            "heal 2",
            "add 2",
            "kill-leader 2",
            "wait 2",
            "kill 0",
            "hold ACK from",
        ] {
            let typed = pattern.replace('#', "");
            let named = with_node_names(&Vec::from_iter(typed.split(' '))).unwrap();
            assert_eq!(named.join(" "), pattern.replace('#', "n"));
        }
    }
}
