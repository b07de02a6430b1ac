//! The grammar that commands and scenario steps share: a verb, arguments, and options with or
//! without dashes.
//!
//! [`to_step`] converts any spelling to the one that the step parsers read, and [`to_command`] to
//! the one that the command line's parser reads.

use nix::sys::signal::Signal;
use zklab_base::error::{LabError, closest_match};

use super::amount::Unit;
use super::client::ClientRequest;
use super::links::change::LINK_SETTINGS;
use super::network::NetworkRequest;
use super::owner::OWNER;
use super::step_parser::{ParsedStep, StepParseError, missing_value, us_to_ms_ceil};
use super::{Request, partition};
use crate::cluster::select::{expand_all_numbers, expand_numbers, reject_count_before_role};
use crate::node::SettingChanges;

/// The kinds of partition that are also commands. The others are nouns, and a command such as
/// `zklab leader` must not cut a link.
pub const PARTITION_VERBS: [&str; 5] = ["isolate", "cut", "one-way", "flap", "firewall"];

/// Verbs and their options, in the order that the step parsers expect. `=` marks a value, and
/// `LINK_SETTINGS` expands to the names in that table.
const OPTIONS: [(&str, &str); 18] = [
    (
        "kill",
        "owner= lose-unsynced torn signal= as= restart-after= for= wait",
    ),
    (
        "kill-leader",
        "owner= as= restart restart-after= times= every=",
    ),
    ("stop pause", "owner= for= wait"),
    ("start resume", "owner="),
    ("restart", "owner= rolling hard set= unset= server="),
    ("partition", "owner= period= clients= style= for= wait"),
    ("throttle", "owner= for= wait"),
    ("link", "owner= profile= trace= LINK_SETTINGS for= wait"),
    ("heal", "core= wait"),
    (
        "drop hold",
        "from= to= nth= count= zxid= for= wait timeout=",
    ),
    (
        "disk",
        "slow-fsync= fail-fsync= every= full bitflip= zero-block= truncate= remove= older-copy= \
         unreadable= wipe write-back for=",
    ),
    ("clock", "jump= rate= freeze reset for="),
    ("add", "observer server= timeout="),
    ("rm", ""),
    ("pause-client", "expire"),
    (
        "drop-request drop-response delay disconnect expire pause-client",
        "watch no-watch versioned unversioned successful all mode= larger-than= after= outage=",
    ),
    (
        "drop-request drop-response delay disconnect expire pause-client route rewind",
        "app= session= owner= nth= times= for= wait timeout=",
    ),
    ("wait", ""),
];

/// The default of the option `timeout` of a fault that waits for a match, in milliseconds.
const MATCH_TIMEOUT_MS: u64 = 60_000;

/// Returns the options of a verb, each with whether it takes a value, or `None` if the word starts
/// no action.
#[must_use]
pub fn options_of(verb: &str) -> Option<Vec<(&'static str, bool)>> {
    let is_partition = partition::DESCRIPTOR.verbs.contains(&verb);
    let verb = if is_partition { "partition" } else { verb };
    let rows = OPTIONS
        .iter()
        .filter(|(verbs, _)| verbs.split(' ').any(|known| known == verb));
    let rows = Vec::from_iter(rows);
    let names = rows.iter().flat_map(|(_, names)| names.split_whitespace());

    let mut options = Vec::new();
    for name in names {
        if name == "LINK_SETTINGS" {
            options.extend(LINK_SETTINGS.iter().map(|setting| (setting.name, true)));
        } else {
            options.push((name.trim_end_matches('='), name.ends_with('=')));
        }
    }
    (!rows.is_empty()).then_some(options)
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
            _ => Token::Argument(word),
        };
        tokens.push(token);
    }
    tokens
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
        ("kill" | "stop" | "pause" | "start" | "resume" | "restart", _) => &arguments[..],
        ("link" | "disk" | "clock" | "rm" | "route", _) => &arguments[..],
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
/// Fails if an option with dashes is unknown or lacks its value, or a number is ambiguous.
pub fn to_step(text: &str, apps: &[String]) -> Result<String, StepParseError> {
    let words = Vec::from_iter(text.split_whitespace().map(unquote));
    let named = with_node_names(words.strip_prefix(&["zklab"]).unwrap_or(&words));
    let named = named.map_err(StepParseError::from_lab_error)?;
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
                let position = known.iter().position(|(other, _)| *other == name);
                open_position = position.filter(|_| !has_dashes);
                let name = if (verb, name) == ("kill", "for") {
                    "restart-after"
                } else {
                    name
                };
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

fn unquote(word: &str) -> &str {
    let inside = |quote| word.strip_prefix(quote)?.strip_suffix(quote);
    inside('\'').or_else(|| inside('"')).unwrap_or(word)
}

fn invalid_option(verb: &str, word: &str, known: &[(&str, bool)]) -> StepParseError {
    let name = &word[2..];
    let names = Vec::from_iter(known.iter().map(|(name, _)| *name));
    match names[..] {
        [] => StepParseError::new(format!("the step {verb:?} has no options, but got {word}")),
        _ if names.contains(&name) => missing_value(word),
        _ => StepParseError::unknown_token("option of a step", name, &names),
    }
}

/// Removes `server VALUE` from the end of a step, and locates that server.
pub(super) fn take_server<T>(
    words: &mut Vec<&str>,
    find: impl Fn(&str) -> Result<T, LabError>,
) -> Result<Option<T>, StepParseError> {
    let wanted = take_last_value(words, "server");
    let server = wanted.map(|wanted| find(&word_to_path(wanted)));
    server.transpose().map_err(StepParseError::from_lab_error)
}

/// Removes each `set KEY=VALUE` and `unset KEY` from the end of a step.
pub(super) fn take_setting_changes(
    words: &mut Vec<&str>,
) -> Result<SettingChanges, StepParseError> {
    let [unset, set] = ["unset", "set"].map(|keyword| {
        let mut values = Vec::new();
        while let Some(value) = take_last_value(words, keyword) {
            values.insert(0, word_to_path(value));
        }
        values
    });
    SettingChanges::parse(&set, &unset).map_err(StepParseError::new)
}

/// Removes a keyword and its value from the end of a step, and returns the value.
pub(super) fn take_last_value<'a>(words: &mut Vec<&'a str>, keyword: &str) -> Option<&'a str> {
    let [.., key, value] = words[..] else {
        return None;
    };
    (key == keyword).then(|| {
        words.truncate(words.len() - 2);
        value
    })
}

/// The options `wait` and `timeout`, which decide when a step has finished.
#[derive(Clone, Copy, Debug)]
pub(super) struct Completion {
    waits: bool,
    timeout_ms: Option<u64>,
}

impl Completion {
    /// Removes the options from the end of a step that [`to_step`] has returned.
    pub(super) fn take(words: &mut Vec<&str>, apps: &[String]) -> Result<Self, StepParseError> {
        let mut completion = Self {
            waits: false,
            timeout_ms: None,
        };
        if let [] | ["heal", "step", _] = words[..] {
            return Ok(completion);
        }

        let known = options_of(words[0]).unwrap_or_default();
        let tokens = tokenize(&words[1..], &known, &|name| {
            apps.iter().any(|app| app == name)
        });
        for token in tokens.into_iter().rev() {
            match token {
                Token::Option { name: "wait", .. } => completion.waits = true,
                Token::Option {
                    name: "timeout",
                    value: Some(time),
                    ..
                } => {
                    let us = Unit::Time.parse(time).map_err(StepParseError::new)?;
                    completion.timeout_ms = Some(us_to_ms_ceil(us));
                    words.pop();
                }
                _ => break,
            }
            words.pop();
        }
        Ok(completion)
    }

    pub(super) fn apply(self, step: &mut ParsedStep) -> Result<(), StepParseError> {
        let timeout_ms = self.timeout_ms.unwrap_or(MATCH_TIMEOUT_MS);
        match &mut step.request {
            Request::Add(add) => add.timeout_ms = self.timeout_ms.unwrap_or(add.timeout_ms),
            _ if !self.waits && self.timeout_ms.is_some() => {
                return Err(StepParseError::new("\"timeout\" needs \"wait\""));
            }
            _ if !self.waits => return Ok(()),
            Request::Withhold(rule) => {
                rule.wait = true;
                rule.timeout_ms = timeout_ms;
            }
            Request::Client(ClientRequest::Inject { wait_ms, .. }) => {
                *wait_ms = Some(timeout_ms);
            }
            Request::Network(NetworkRequest::Heal {
                what: Some(what), ..
            }) if what.starts_with("step ") => {
                return Err(StepParseError::new(
                    "\"heal step\" does not accept \"wait\"",
                ));
            }
            Request::Kill {
                wait,
                restart_after_ms: Some(_),
                ..
            }
            | Request::Stop {
                wait,
                for_ms: Some(_),
                ..
            }
            | Request::Pause {
                wait,
                for_ms: Some(_),
                ..
            }
            | Request::Network(
                NetworkRequest::Heal { wait, .. }
                | NetworkRequest::LinkSet {
                    wait,
                    for_ms: Some(_),
                    ..
                }
                | NetworkRequest::Partition(partition::PartitionRequest {
                    wait,
                    for_ms: Some(_),
                    ..
                }),
            ) => *wait = true,
            _ => {
                return Err(StepParseError::new(
                    "\"wait\" needs a fault with a duration",
                ));
            }
        }

        step.lasts_us = 0;
        Ok(())
    }
}

/// Returns true if the request has the option `wait`.
#[must_use]
pub fn has_wait(request: &Request) -> bool {
    match request {
        Request::Kill { wait, .. }
        | Request::Stop { wait, .. }
        | Request::Pause { wait, .. }
        | Request::Network(
            NetworkRequest::Heal { wait, .. } | NetworkRequest::LinkSet { wait, .. },
        ) => *wait,
        Request::Network(NetworkRequest::Partition(partition)) => partition.wait,
        Request::Withhold(rule) => rule.wait,
        Request::Client(ClientRequest::Inject { wait_ms, .. }) => wait_ms.is_some(),
        _ => false,
    }
}

/// Checks that a request has no option that only a lab's supervisor implements.
///
/// # Errors
/// Fails with the reason why a Kubernetes cluster cannot run the request.
pub fn check_portable(request: &Request) -> Result<(), String> {
    let option = match request {
        Request::Kill { signal, .. } if *signal != Signal::SIGKILL as i32 => "signal",
        Request::Restart {
            server: Some(_), ..
        }
        | Request::Restart {
            named_server: Some(_),
            ..
        } => "server",
        Request::Restart { changes, .. } if !changes.set.is_empty() => "set",
        Request::Restart { changes, .. } if !changes.unset.is_empty() => "unset",
        Request::Network(NetworkRequest::LinkSet { trace: Some(_), .. }) => "trace",
        Request::Client(_) => return Ok(()),
        _ if has_wait(request) => "wait",
        _ => return Ok(()),
    };
    Err(format!("the option {option:?} needs a local lab"))
}

/// Parses the name of a signal that terminates a process, with or without the `SIG` prefix.
///
/// # Errors
/// Fails for any other name.
pub fn fatal_signal(name: &str) -> Result<Signal, LabError> {
    const FATAL: [&str; 7] = ["KILL", "TERM", "INT", "QUIT", "ABRT", "SEGV", "BUS"];
    let upper = name.to_uppercase();
    let bare = upper.strip_prefix("SIG").unwrap_or(&upper);
    let signal = FATAL
        .contains(&bare)
        .then(|| format!("SIG{bare}").parse().ok())
        .flatten();
    signal.ok_or_else(|| {
        let guess = closest_match(bare, FATAL)
            .map(|word| format!("; did you mean {word}?"))
            .unwrap_or_default();
        LabError::usage(format!(
            "{name:?} is not a signal that terminates a server{guess}"
        ))
        .hint(format!(
            "one of {}; to suspend a node, use `zklab pause`",
            FATAL.join(" ")
        ))
    })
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

    #[test]
    fn accepts_only_fatal_signals() {
        assert_eq!(fatal_signal("term"), Ok(Signal::SIGTERM));
        assert_eq!(fatal_signal("SIGKILL"), Ok(Signal::SIGKILL));
        let failure = fatal_signal("STOP").unwrap_err();
        assert!(failure.hint.unwrap().contains("pause"));
    }
}
