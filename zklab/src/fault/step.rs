//! The table of all faults, and what a step's words ask for: the same words as on the command line, made into the same
//! request.
//!
//! `kill leader`, `kill n2 as host`, `pause minority`, `partition isolate leader` (or shorter, `isolate leader`),
//! `link n1:n2 delay 20ms loss 1%`, `heal`, `start all`, `restart all rolling`. Whoever adds a fault to the lab writes
//! its file and adds its row here.

use super::amount::Unit;
use super::network::NetworkRequest;
use super::{Request, clock, disk, heal, members, message, network, partition, process};
use crate::disk::Watch;
use crate::ensemble::select;
use crate::failure::nearest;
use crate::id::NodeId;

/// What the rest of the lab has to know of a kind of fault.
#[derive(Debug)]
pub struct Row {
    /// Words that a step about it can begin with.
    pub verbs: &'static [&'static str],
    /// Words that stand behind the nodes of a step and say how.
    pub how: &'static [&'static str],
    /// What random faults of this kind are called in a scenario.
    pub random: Option<&'static str>,
    /// The word for it and its like: `heal net`, `chaos --faults net`.
    pub sort: Option<&'static str>,
    /// Random faults for `chaos`, as lines of a scenario.
    pub chaos: &'static str,
    /// Understands a step, all of its words, in a lab of so many nodes.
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

/// The kinds of random faults, as scenarios call them.
#[must_use]
pub fn random_kinds() -> Vec<&'static str> {
    TABLE.iter().filter_map(|row| row.random).collect()
}

/// Whether a word of a step stands behind its nodes and says how.
#[must_use]
pub fn says_how(word: &str) -> bool {
    const ALL: [&str; 5] = ["for", "restart-after", "style", "clients", "period"];
    ALL.contains(&word) || TABLE.iter().any(|row| row.how.contains(&word))
}

/// What a step says beside its words.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Options {
    /// `kill`: as a `process` or as a `host`.
    pub as_: Option<String>,
    /// Partitions: what happens on the links.
    pub style: Option<String>,
    /// It undoes itself after so many microseconds.
    pub for_us: Option<u64>,
    /// `kill`: start again after so many microseconds.
    pub restart_after_us: Option<u64>,
    /// A program: it may take so many microseconds.
    pub within_us: Option<u64>,
    /// The applications that live in the lab, whom it may name where it names nodes.
    pub apps: Vec<String>,
}

impl Options {
    /// Is that an application in the lab?
    #[must_use]
    pub fn has_app(&self, name: &str) -> bool {
        self.apps.iter().any(|app| app == name)
    }
}

/// What a fault needs of a lab, beside processes, which every lab has.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Needs {
    /// Links that can be made bad.
    pub links: bool,
    /// What has to be watched of its disks.
    pub disks: Watch,
    /// Clocks that can be set wrong.
    pub clocks: bool,
}

impl Needs {
    /// Links and nothing else.
    pub(super) fn links() -> Self {
        Self {
            links: true,
            ..Self::default()
        }
    }
}

/// A step's words, understood.
#[derive(Clone, Debug)]
pub struct Deed {
    /// What the supervisor is asked.
    pub request: Request,
    /// What that takes.
    pub needs: Needs,
    /// How long it stays in force after it was done, in microseconds.
    pub lasts_us: u64,
}

/// What is wrong with a step's words.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Wrong {
    /// In one line.
    pub cause: String,
    /// What would be right.
    pub hint: Option<String>,
}

impl Wrong {
    pub(super) fn new(cause: impl Into<String>) -> Self {
        Self {
            cause: cause.into(),
            hint: None,
        }
    }

    /// A word that is none of `known`.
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

/// Understands a step's words in a lab of `nodes` nodes.
///
/// # Errors
/// If a word is unknown, or does not go with the others.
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

/// Takes `for 1s`, `style jam`, `as host` and `restart-after 1s` off the end of the words.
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

/// Refuses options that this request knows nothing of.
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

/// Whole milliseconds, at least one where there is anything.
pub(super) fn millis(us: u64) -> u64 {
    us.div_ceil(1000)
}

/// Takes a word out, wherever it stands; whether it was there.
pub(super) fn taken(words: &mut Vec<&str>, wanted: &str) -> bool {
    let before = words.len();
    words.retain(|word| *word != wanted);
    words.len() < before
}

/// Words that name nodes of a lab of `count` nodes.
pub(super) fn checked_nodes(words: &[&str], count: u8) -> Result<Vec<String>, Wrong> {
    for word in words.iter().flat_map(|word| word.split(',')) {
        checked_node(word.trim(), count)?;
    }
    Ok(words.iter().map(|word| (*word).to_owned()).collect())
}

/// As [`checked_nodes`], and applications.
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

/// The nodes, and what is said of them: from the first key on, or from what is behind a node and none itself.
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
