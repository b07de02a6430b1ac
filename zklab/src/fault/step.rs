//! The table of all fault kinds, and the parser for scenario steps.
//!
//! A step uses the same syntax as the command line and produces the same request: `kill leader`,
//! `kill n2 as host`, `pause minority`, `partition isolate leader` (or just `isolate leader`),
//! `link n1:n2 delay 20ms loss 1%`, `heal`, `start all`, `restart all rolling`. A new kind of fault
//! needs its own file and an entry in [`TABLE`].

use super::amount::Unit;
use super::network::NetworkRequest;
use super::{Request, clock, disk, heal, members, message, network, partition, process};
use crate::disk::Watch;
use crate::ensemble::select;
use crate::failure::nearest;
use crate::id::NodeId;

/// Describes one kind of fault to the step parser and the scenario generator.
#[derive(Debug)]
pub struct Row {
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
    pub step: fn(&[&str], &Options, u8) -> Result<Deed, Wrong>,
}

/// All kinds of faults.
pub static TABLE: [Row; 8] = [
    process::ROW,
    partition::ROW,
    network::ROW,
    heal::ROW,
    message::ROW,
    disk::ROW,
    clock::ROW,
    members::ROW,
];

/// Returns the names that scenarios use for the kinds of random faults.
#[must_use]
pub fn random_kinds() -> Vec<&'static str> {
    TABLE.iter().filter_map(|row| row.random).collect()
}

/// Returns true if the token is a keyword that follows a step's node selectors.
#[must_use]
pub fn says_how(word: &str) -> bool {
    const ALL: [&str; 5] = ["for", "restart-after", "style", "clients", "period"];
    ALL.contains(&word) || TABLE.iter().any(|row| row.how.contains(&word))
}

/// Options of a step, given apart from its action text.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Options {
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

impl Options {
    /// Returns true if the lab has an application with this name.
    #[must_use]
    pub fn has_app(&self, name: &str) -> bool {
        self.apps.iter().any(|app| app == name)
    }
}

/// Lab features that a fault requires.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Needs {
    /// Whether emulated links are required.
    pub links: bool,
    /// Which file system calls must be intercepted.
    pub disks: Watch,
    /// Whether clock skew must be supported.
    pub clocks: bool,
}

impl Needs {
    /// Returns the requirement for emulated links only.
    pub(super) fn links() -> Self {
        Self {
            links: true,
            ..Self::default()
        }
    }
}

/// A parsed fault step.
#[derive(Clone, Debug)]
pub struct Deed {
    /// The request to send to the supervisor.
    pub request: Request,
    /// The lab features that the request requires.
    pub needs: Needs,
    /// How long the fault stays active after injection, in microseconds.
    pub lasts_us: u64,
}

/// Error from parsing a step.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Wrong {
    /// One-line description of the error.
    pub cause: String,
    /// Hint on the valid syntax.
    pub hint: Option<String>,
}

impl Wrong {
    pub(super) fn new(cause: impl Into<String>) -> Self {
        Self {
            cause: cause.into(),
            hint: None,
        }
    }

    /// Creates the error for a token that is not in `known`, with the closest match as a
    /// suggestion.
    pub(super) fn unknown(what: &str, word: &str, known: &[&str]) -> Self {
        let guess = nearest(word, known.iter().copied())
            .map(|near| format!("; did you mean {near}?"))
            .unwrap_or_default();
        Self {
            cause: format!("unknown {what} {word:?}{guess}"),
            hint: Some(format!("one of {}", known.join(", "))),
        }
    }
}

impl Wrong {
    pub(super) fn hint(mut self, hint: &str) -> Self {
        self.hint = Some(hint.to_owned());
        self
    }
}

/// Parses the action of a step for a lab with `nodes` nodes.
///
/// # Errors
/// Fails if a token is unknown, or an option does not apply to the action.
pub fn parse(text: &str, options: &Options, nodes: u8) -> Result<Deed, Wrong> {
    let mut words: Vec<&str> = text.split_whitespace().collect();
    let options = &said_behind(&mut words, options)?;
    let Some(verb) = words.first() else {
        return Err(Wrong::new("the step's action is empty"));
    };
    let Some(row) = TABLE.iter().find(|row| row.verbs.contains(verb)) else {
        let known: Vec<&str> = TABLE.iter().flat_map(|row| row.verbs).copied().collect();
        return Err(Wrong::unknown("action", verb, &known));
    };
    let deed = (row.step)(&words, options, nodes)?;
    fitting(text, options, &deed.request)?;
    Ok(deed)
}

/// Removes trailing `for 1s`, `style jam`, `as host` and `restart-after 1s` from `words`, and
/// returns them merged into `options`.
fn said_behind(words: &mut Vec<&str>, options: &Options) -> Result<Options, Wrong> {
    let mut all = options.clone();
    while let [.., key, value] = words[..] {
        let time = || Unit::Time.parse(value).map(Some).map_err(Wrong::new);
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
fn fitting(text: &str, options: &Options, request: &Request) -> Result<(), Wrong> {
    let is_kill = matches!(request, Request::Kill { .. });
    let is_partition = matches!(request, Request::Network(NetworkRequest::Partition(_)));
    let lasts = is_partition
        || matches!(
            request,
            Request::Pause { .. }
                | Request::Disk(_)
                | Request::Clock(_)
                | Request::Stop { .. }
                | Request::Withhold(_)
                | Request::Network(NetworkRequest::LinkSet { .. })
        );
    let strangers = [
        ("as", options.as_.is_some() && !is_kill),
        ("style", options.style.is_some() && !is_partition),
        ("for", options.for_us.is_some() && !lasts),
        (
            "restart_after",
            options.restart_after_us.is_some() && !is_kill,
        ),
    ];
    match strangers.iter().find(|(_, strange)| *strange) {
        Some((name, _)) => Err(Wrong::new(format!("{text:?} does not accept {name:?}"))),
        None => Ok(()),
    }
}

/// Converts microseconds to milliseconds, rounding up.
pub(super) fn millis(us: u64) -> u64 {
    us.div_ceil(1000)
}

/// Removes every occurrence of a keyword. Returns true if there was one.
pub(super) fn taken(words: &mut Vec<&str>, wanted: &str) -> bool {
    let before = words.len();
    words.retain(|word| *word != wanted);
    words.len() < before
}

/// Validates node selectors for a lab with `node_count` nodes.
pub(super) fn checked_nodes(words: &[&str], count: u8) -> Result<Vec<String>, Wrong> {
    for word in words.iter().flat_map(|word| word.split(',')) {
        checked_node(word.trim(), count)?;
    }
    Ok(words.iter().map(|word| (*word).to_owned()).collect())
}

/// Like [`validate_nodes`], but also accepts application names.
pub(super) fn checked_all(
    words: &[&str],
    options: &Options,
    count: u8,
) -> Result<Vec<String>, Wrong> {
    for word in words.iter().flat_map(|word| word.split(',')).map(str::trim) {
        if !options.has_app(word) {
            checked_node(word, count)?;
        }
    }
    Ok(words.iter().map(|word| (*word).to_owned()).collect())
}

pub(super) fn checked_node(word: &str, count: u8) -> Result<(), Wrong> {
    let is_there = match word.parse::<NodeId>() {
        Ok(id) => id.0 <= count,
        Err(_) => select::is_node_word(word),
    };
    if is_there {
        return Ok(());
    }
    let names: Vec<String> = (1..=count).map(|number| format!("n{number}")).collect();
    let known: Vec<&str> = names
        .iter()
        .map(String::as_str)
        .chain(select::ROLES)
        .collect();
    Err(Wrong::unknown("node", word, &known))
}

/// Splits a step's tokens into node selectors and settings. The settings start at the first of
/// `keys`, or at the first token after a selector that is not a selector itself.
pub(super) fn split<'a, 'b>(
    words: &'a [&'b str],
    keys: &[&str],
    count: u8,
) -> (&'a [&'b str], &'a [&'b str]) {
    let mut places = words.iter().enumerate();
    let first = places.position(|(place, word)| {
        keys.contains(word) || place > 0 && checked_nodes(&[*word], count).is_err()
    });
    words.split_at(first.unwrap_or(words.len()))
}

pub(super) fn no_value(key: &str) -> Wrong {
    Wrong::new(format!("{key:?} has no value"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fault::clock::ClockRequest;

    fn wrong(text: &str, options: &Options) -> String {
        parse(text, options, 5).unwrap_err().cause
    }

    fn json(text: &str) -> String {
        let deed = parse(text, &Options::default(), 5).unwrap();
        serde_json::to_string(&deed.request).unwrap()
    }

    #[test]
    fn a_step_becomes_the_request_of_the_command() {
        assert_eq!(json("kill leader"), json("kill leader as process"),);
        assert_eq!(json("isolate n2"), json("partition isolate n2"));
        assert!(json("restart all rolling").contains("\"rolling\":true"));
        assert!(json("link n1:n2 delay 20ms loss 1%").contains("\"delay_us\":20000"));
        assert!(json("heal core n1,n2").contains("\"core\":[\"n1\",\"n2\"]"));
        assert!(json("link reset").contains("\"all\""));
        assert!(json("pause leader for 2s").contains("\"for_ms\":2000"));
        assert!(json("isolate n1 style jam for 1s").contains("\"style\":\"jam\""));
    }

    #[test]
    fn slips_are_named_with_the_nearest_right_word() {
        let none = Options::default();
        assert_eq!(
            wrong("kil leader", &none),
            "unknown action \"kil\"; did you mean kill?"
        );
        assert_eq!(
            wrong("kill n9", &none),
            "unknown node \"n9\"; did you mean n1?"
        );
        assert_eq!(
            wrong("pause leadr", &none),
            "unknown node \"leadr\"; did you mean leader?"
        );
        assert_eq!(
            wrong("partition brigde", &none),
            "unknown partition \"brigde\"; did you mean bridge?"
        );
        assert_eq!(wrong("link n1:n2 delay", &none), "\"delay\" has no value");
        assert_eq!(wrong("kill", &none), "\"kill\" needs a node");
        assert_eq!(wrong("", &none), "the step's action is empty");
        for text in [
            "ring n2",
            "one-way n1",
            "isolate",
            "link n1:n2",
            "heal a b",
            "partition",
        ] {
            assert!(parse(text, &none, 5).is_err(), "{text}");
        }
        let lasting = Options {
            for_us: Some(1000),
            ..none
        };
        assert_eq!(
            wrong("kill n1", &lasting),
            "\"kill n1\" does not accept \"for\""
        );
    }

    #[test]
    fn disks_and_clocks_are_understood() {
        let none = Options::default();
        let deed = parse("disk n2 slow-fsync 50ms full", &none, 3).unwrap();
        assert_eq!(deed.needs.disks, Watch::Writes);
        let Request::Disk(disk) = deed.request else {
            panic!()
        };
        assert!(disk.full && disk.slow_fsync_ms == 50 && disk.bitflip.is_none());
        let deed = parse("disk n2 bitflip snapshot", &none, 3).unwrap();
        assert_eq!(deed.needs, Needs::default());
        let deed = parse("clock leader n3 jump -1h rate 1.5 for 2s", &none, 3).unwrap();
        assert!(deed.needs.clocks && deed.lasts_us == 2_000_000);
        let Request::Clock(clock) = deed.request else {
            panic!()
        };
        let asked = ClockRequest {
            nodes: vec!["leader".to_owned(), "n3".to_owned()],
            jump_us: -3_600_000_000,
            rate: 1.5,
            reset: false,
            for_ms: Some(2000),
        };
        assert_eq!(clock, asked);
    }

    #[test]
    fn what_is_wrong_with_them_is_said() {
        let cause = |text| parse(text, &Options::default(), 3).unwrap_err().cause;
        for (text, said) in [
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
            assert!(cause(text).contains(said), "{text}: {}", cause(text));
        }
    }
}
