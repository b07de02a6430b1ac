//! The table of all fault kinds, and the parser for scenario steps.
//!
//! A step uses the same syntax as the command line and produces the same request: `kill leader`,
//! `kill n2 as host`, `pause minority`, `partition isolate leader` (or just `isolate leader`),
//! `link n1:n2 delay 20ms loss 1%`, `heal`, `start all`, `restart all rolling`. A new kind of fault
//! needs its own file and an entry in [`TABLE`].

use super::amount::Unit;
use super::clock::ClockRequest;
use super::disk::DiskRequest;
use super::network::NetworkRequest;
use super::syntax::{self, Completion};
use super::{Request, client, clock, disk, heal, members, message, network, partition, process};
use crate::disk::InterceptMode;
use crate::ensemble::select;
use crate::error::{LabError, closest_match};
use crate::id::NodeId;
use crate::node::ServerKind;

/// Describes one kind of fault to the step parser and the scenario generator.
#[derive(Debug)]
pub struct FaultDescriptor {
    /// Keywords that start a step of this kind.
    pub verbs: &'static [&'static str],
    /// Keywords that can follow the node selectors in a step, such as `rolling`.
    pub how: &'static [&'static str],
    /// Name of this kind among a scenario's random faults.
    pub random: Option<&'static str>,
    /// Category name, as in `heal net` and `chaos --faults net`.
    pub sort: Option<&'static str>,
    /// Scenario lines that define this kind's random faults for `zklab chaos`.
    pub chaos: &'static str,
    /// Parses all tokens of a step, given its options and the number of nodes in the lab.
    pub step: fn(&[&str], &StepOptions, u8) -> Result<ParsedStep, StepParseError>,
}

/// All kinds of faults.
pub static TABLE: [FaultDescriptor; 9] = [
    process::DESCRIPTOR,
    partition::DESCRIPTOR,
    network::DESCRIPTOR,
    heal::DESCRIPTOR,
    message::DESCRIPTOR,
    disk::DESCRIPTOR,
    clock::DESCRIPTOR,
    members::DESCRIPTOR,
    client::DESCRIPTOR,
];

/// Returns the names that scenarios use for the kinds of random faults.
#[must_use]
pub fn random_kinds() -> Vec<&'static str> {
    TABLE.iter().filter_map(|row| row.random).collect()
}

/// Returns true if the token is a keyword that follows a step's node selectors.
#[must_use]
pub fn is_option_keyword(token: &str) -> bool {
    const COMMON_OPTION_KEYWORDS: [&str; 6] =
        ["for", "restart-after", "style", "clients", "period", "wait"];
    COMMON_OPTION_KEYWORDS.contains(&token) || TABLE.iter().any(|row| row.how.contains(&token))
}

/// Options of a step, given apart from its action text.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StepOptions {
    /// For `kill`: whether to fail as a `process` or as a `host`.
    pub as_: Option<String>,
    /// For partitions: the style, such as `drop` or `jam`.
    pub style: Option<String>,
    /// Heal the fault after this many microseconds.
    pub for_us: Option<u64>,
    /// For `kill`: restart the node after this many microseconds.
    pub restart_after_us: Option<u64>,
    /// For a user program: its timeout, in microseconds.
    pub within_us: Option<u64>,
    /// Names of the lab's applications, which the step may use in place of nodes.
    pub apps: Vec<String>,
}

impl StepOptions {
    /// Returns true if the lab has an application with this name.
    #[must_use]
    pub fn has_app(&self, name: &str) -> bool {
        self.apps.iter().any(|app| app == name)
    }
}

/// Lab features that a fault requires.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RequiredLabFeatures {
    /// Whether emulated links are required.
    pub links: bool,
    /// Which file system calls must be intercepted.
    pub disks: InterceptMode,
    /// Whether clock skew must be supported.
    pub clocks: bool,
}

impl RequiredLabFeatures {
    /// Returns the requirement for emulated links only.
    pub(super) fn emulated_links_only() -> Self {
        Self {
            links: true,
            ..Self::default()
        }
    }
}

/// A parsed fault step.
#[derive(Clone, Debug)]
pub struct ParsedStep {
    /// The request to send to the supervisor.
    pub request: Request,
    /// The lab features that the request requires.
    pub needs: RequiredLabFeatures,
    /// How long the fault stays active after injection, in microseconds.
    pub lasts_us: u64,
}

/// Error from parsing a step.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StepParseError {
    /// One-line description of the error.
    pub cause: String,
    /// Hint on the valid syntax.
    pub hint: Option<String>,
}

impl StepParseError {
    pub(super) fn new(cause: impl Into<String>) -> Self {
        Self {
            cause: cause.into(),
            hint: None,
        }
    }

    /// Creates the error for a token that is not in `known`, with the closest match as a
    /// suggestion.
    pub(super) fn unknown_token(what: &str, word: &str, known: &[&str]) -> Self {
        let guess = closest_match(word, known.iter().copied())
            .map(|near| format!("; did you mean {near}?"))
            .unwrap_or_default();
        Self {
            cause: format!("unknown {what} {word:?}{guess}"),
            hint: Some(format!("one of {}", known.join(", "))),
        }
    }
}

impl StepParseError {
    pub(super) fn from_lab_error(error: LabError) -> Self {
        Self {
            cause: error.cause,
            hint: error.hint,
        }
    }

    pub(super) fn hint(mut self, hint: &str) -> Self {
        self.hint = Some(hint.to_owned());
        self
    }
}

/// Parses the action of a step for a lab with `nodes` nodes.
///
/// # Errors
/// Fails if a token is unknown, or an option does not apply to the action.
pub fn parse(text: &str, options: &StepOptions, nodes: u8) -> Result<ParsedStep, StepParseError> {
    let text = &syntax::to_step(text, &options.apps)?;
    let text = &super::label::with_placeholders(text, &options.apps);
    if let Some((text, options)) = super::owner::with_placeholder(text, options)? {
        return parse(&text, &options, nodes);
    }

    let mut words: Vec<&str> = text.split_whitespace().collect();
    reject_repeated_keywords(&words)?;
    let completion = Completion::take(&mut words, &options.apps)?;
    let options = &take_trailing_options(&mut words, options)?;

    let Some(verb) = words.first() else {
        return Err(StepParseError::new("the step's action is empty"));
    };
    let Some(descriptor) = TABLE
        .iter()
        .find(|descriptor| descriptor.verbs.contains(verb))
    else {
        let known: Vec<&str> = TABLE.iter().flat_map(|row| row.verbs).copied().collect();
        let scenario_verbs = ["kill-leader", "wait"]
            .into_iter()
            .filter(|other| other != verb);
        let known = Vec::from_iter(known.into_iter().chain(scenario_verbs));
        return Err(StepParseError::unknown_token("action", verb, &known));
    };

    let mut parsed = (descriptor.step)(&words, options, nodes)?;
    check_options(text, options, &parsed.request)?;
    completion.apply(&mut parsed)?;
    Ok(parsed)
}

/// Rejects an action that sets an option twice, of which only one value could apply.
fn reject_repeated_keywords(words: &[&str]) -> Result<(), StepParseError> {
    const KEYWORDS: [&str; 9] = [
        "for",
        "restart-after",
        "style",
        "as",
        "from",
        "to",
        "nth",
        "count",
        "zxid",
    ];
    let is_repeated = |keyword: &&str| words.iter().filter(|word| *word == keyword).count() > 1;
    match KEYWORDS.into_iter().find(is_repeated) {
        Some(keyword) => Err(StepParseError::new(format!("{keyword:?} is given twice"))),
        None => Ok(()),
    }
}

/// Removes trailing `for 1s`, `style jam`, `as host` and `restart-after 1s` from `words`, and
/// returns them merged into `options`.
fn take_trailing_options(
    words: &mut Vec<&str>,
    options: &StepOptions,
) -> Result<StepOptions, StepParseError> {
    let mut all = options.clone();
    while let [.., key, value] = words[..] {
        let time = || {
            Unit::Time
                .parse(value)
                .map(Some)
                .map_err(StepParseError::new)
        };
        match key {
            "for" => all.for_us = time()?,
            "restart-after" => all.restart_after_us = time()?,
            "style" => all.style = Some(value.to_owned()),
            "as" => all.as_ = Some(value.to_owned()),
            _ => break,
        }
        words.truncate(words.len() - 2);
    }
    Ok(all)
}

/// Rejects options that do not apply to the request.
fn check_options(
    text: &str,
    options: &StepOptions,
    request: &Request,
) -> Result<(), StepParseError> {
    let is_kill = matches!(request, Request::Kill { .. });
    let is_partition = matches!(request, Request::Network(NetworkRequest::Partition(_)));
    let accepts_duration = is_partition
        || matches!(
            request,
            Request::Pause { .. }
                | Request::Disk(DiskRequest {
                    bitflip: None,
                    write_back: false,
                    ..
                })
                | Request::Clock(ClockRequest { reset: false, .. })
                | Request::Client(_)
                | Request::Stop { .. }
                | Request::Withhold(_)
                | Request::Network(NetworkRequest::LinkSet { .. })
        );

    let misuses = [
        ("as", options.as_.is_some() && !is_kill),
        ("style", options.style.is_some() && !is_partition),
        ("for", options.for_us.is_some() && !accepts_duration),
        (
            "restart_after",
            options.restart_after_us.is_some() && !is_kill,
        ),
    ];
    match misuses.iter().find(|(_, is_misused)| *is_misused) {
        Some((name, _)) => Err(StepParseError::new(format!(
            "{text:?} does not accept {name:?}"
        ))),
        None => Ok(()),
    }
}

/// Converts microseconds to milliseconds, rounding up.
pub(super) fn us_to_ms_ceil(us: u64) -> u64 {
    us.div_ceil(1000)
}

/// Removes every occurrence of a keyword. Returns true if there was one.
pub(super) fn take_flag(words: &mut Vec<&str>, wanted: &str) -> bool {
    let before = words.len();
    words.retain(|word| *word != wanted);
    words.len() < before
}

/// Validates node selectors for a lab with `node_count` nodes.
pub(super) fn validate_nodes(
    selectors: &[&str],
    node_count: u8,
) -> Result<Vec<String>, StepParseError> {
    for word in selectors.iter().flat_map(|word| word.split(',')) {
        validate_node(word.trim(), node_count)?;
    }
    Ok(selectors.iter().map(|word| (*word).to_owned()).collect())
}

/// Like [`validate_nodes`], but also accepts application names.
pub(super) fn validate_nodes_or_apps(
    selectors: &[&str],
    options: &StepOptions,
    node_count: u8,
) -> Result<Vec<String>, StepParseError> {
    for word in selectors
        .iter()
        .flat_map(|word| word.split(','))
        .map(str::trim)
    {
        if !options.has_app(word) {
            validate_node(word, node_count)?;
        }
    }
    Ok(selectors.iter().map(|word| (*word).to_owned()).collect())
}

pub(super) fn validate_node(selector: &str, node_count: u8) -> Result<(), StepParseError> {
    let is_valid = match selector.parse::<NodeId>() {
        Ok(id) => id.0 <= node_count,
        Err(_) => select::is_node_selector(selector),
    };
    if is_valid {
        return Ok(());
    }
    let names: Vec<String> = (1..=node_count)
        .map(|number| format!("n{number}"))
        .collect();
    let known: Vec<&str> = names
        .iter()
        .map(String::as_str)
        .chain(select::ROLES)
        .collect();
    Err(StepParseError::unknown_token("node", selector, &known))
}

/// Splits a step's tokens into node selectors and settings. The settings start at the first of
/// `keys`, or at the first token after a selector that is not a selector itself.
pub(super) fn split_nodes_and_settings<'a, 'b>(
    words: &'a [&'b str],
    keys: &[&str],
    node_count: u8,
) -> (&'a [&'b str], &'a [&'b str]) {
    let mut tokens = words.iter().enumerate();
    let first = tokens.position(|(index, word)| {
        keys.contains(word) || index > 0 && validate_nodes(&[*word], node_count).is_err()
    });
    words.split_at(first.unwrap_or(words.len()))
}

/// Removes `server VALUE` from the end of a step, and locates that server.
pub(super) fn take_server(words: &mut Vec<&str>) -> Result<Option<ServerKind>, StepParseError> {
    let wanted = syntax::take_last_value(words, "server");
    let server = wanted.map(|wanted| ServerKind::find(Some(&syntax::word_to_path(wanted))));
    server.transpose().map_err(StepParseError::from_lab_error)
}

pub(super) fn missing_value(key: &str) -> StepParseError {
    StepParseError::new(format!("{key:?} has no value"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse_error(text: &str, options: &StepOptions) -> String {
        parse(text, options, 5).unwrap_err().cause
    }

    fn json(text: &str) -> String {
        let parsed = parse(text, &StepOptions::default(), 5).unwrap();
        serde_json::to_string(&parsed.request).unwrap()
    }

    #[test]
    fn step_parses_to_command_request() {
        assert_eq!(json("kill leader"), json("kill leader as process"),);
        assert_eq!(json("isolate n2"), json("partition isolate n2"));
        assert!(json("restart all rolling").contains("\"rolling\":true"));
        assert!(json("link n1:n2 delay 20ms loss 1%").contains("\"delay_us\":20000"));
        assert_eq!(
            json("throttle n2 n1>n3 64kbit for 1s"),
            json("link n2 n1>n3 rate 64kbit for 1s")
        );
        assert!(json("heal core n1,n2").contains("\"core\":[\"n1\",\"n2\"]"));
        assert!(json("link reset").contains("\"all\""));
        assert!(json("pause leader for 2s").contains("\"for_ms\":2000"));
        assert!(json("isolate n1 style jam for 1s").contains("\"style\":\"jam\""));
    }

    #[test]
    fn typos_get_suggestions() {
        let none = StepOptions::default();
        assert_eq!(
            parse_error("kil leader", &none),
            "unknown action \"kil\"; did you mean kill?"
        );
        assert_eq!(
            parse_error("kill n9", &none),
            "unknown node \"n9\"; did you mean n1?"
        );
        assert_eq!(
            parse_error("pause leadr", &none),
            "unknown node \"leadr\"; did you mean leader?"
        );
        assert_eq!(
            parse_error("partition brigde", &none),
            "unknown partition \"brigde\"; did you mean bridge?"
        );
        assert_eq!(
            parse_error("link n1:n2 delay", &none),
            "\"delay\" has no value"
        );
        assert_eq!(parse_error("kill", &none), "\"kill\" needs a node");
        assert_eq!(parse_error("", &none), "the step's action is empty");
        for text in [
            "ring n2",
            "one-way n1",
            "isolate",
            "link n1:n2",
            "throttle n2",
            "throttle 64kbit",
            "throttle n2 64",
            "throttle reset 64kbit",
            "heal a b",
            "partition",
        ] {
            assert!(parse(text, &none, 5).is_err(), "{text}");
        }
        let lasting = StepOptions {
            for_us: Some(1000),
            ..none
        };
        assert_eq!(
            parse_error("kill n1", &lasting),
            "\"kill n1\" does not accept \"for\""
        );
    }

    #[test]
    fn parses_disk_and_clock_steps() {
        let none = StepOptions::default();
        let parsed = parse("disk n2 slow-fsync 50ms full", &none, 3).unwrap();
        assert_eq!(parsed.needs.disks, InterceptMode::Writes);
        let Request::Disk(disk) = parsed.request else {
            panic!()
        };
        assert!(disk.full && disk.slow_fsync_ms == 50 && disk.bitflip.is_none());
        let parsed = parse("disk n2 bitflip snapshot", &none, 3).unwrap();
        assert_eq!(parsed.needs, RequiredLabFeatures::default());
        let parsed = parse("clock leader n3 jump -1h rate 1.5 for 2s", &none, 3).unwrap();
        assert!(parsed.needs.clocks && parsed.lasts_us == 2_000_000);
        let Request::Clock(clock) = parsed.request else {
            panic!()
        };
        let expected = ClockRequest {
            nodes: vec!["leader".to_owned(), "n3".to_owned()],
            jump_us: -3_600_000_000,
            rate: 1.5,
            reset: false,
            for_ms: Some(2000),
        };
        assert_eq!(clock, expected);
    }

    #[test]
    fn explains_invalid_disk_and_clock_steps() {
        let cause = |text| parse(text, &StepOptions::default(), 3).unwrap_err().cause;
        for (text, expected) in [
            ("clock n2 jum +1h", "did you mean jump?"),
            ("clock n2 jump far", "is not a jump such as +1h"),
            ("clock n2 jump", "\"jump\" has no value"),
            ("clock n2 rate -1", "is not a rate between 0 and 1000"),
            ("clock n9 freeze", "unknown node \"n9\""),
            ("clock n2", "a clock fault needs a node and either"),
            ("clock freeze", "a clock fault needs a node and either"),
            (
                "clock n2 freeze reset",
                "a clock fault needs a node and either",
            ),
            ("disk n2 ful", "did you mean full?"),
            ("disk n2 bitflip logs", "did you mean log?"),
            (
                "disk n2 full bitflip log",
                "a disk fault needs a node and either",
            ),
            ("disk n2 every", "\"every\" has no value"),
        ] {
            assert!(cause(text).contains(expected), "{text}: {}", cause(text));
        }
    }
}
