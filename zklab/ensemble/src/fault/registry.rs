//! The table of all fault kinds, and the parser for scenario steps.
//!
//! A step uses the same syntax as the command line and produces the same request: `kill leader`,
//! `kill n2 as host`, `pause minority`, `partition isolate leader` (or just `isolate leader`),
//! `link n1:n2 delay 20ms loss 1%`, `heal`, `start all`, `restart all rolling`. A new kind of fault
//! needs its own file and an entry in [`TABLE`].

use super::amount::Unit;
use super::network::NetworkRequest;
pub use super::step_parser::{
    FaultDescriptor, ParsedStep, RequiredLabFeatures, StepOptions, StepParseError,
};
use super::syntax::{self, Completion};
use super::{Request, client, clock, disk, heal, members, message, network, partition, process};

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

    let misuses = [
        ("as", options.as_.is_some() && !is_kill),
        ("style", options.style.is_some() && !is_partition),
        (
            "for",
            options.for_us.is_some() && !request.accepts_duration(),
        ),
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::InterceptMode;
    use crate::fault::clock::ClockRequest;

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
        assert!(disk.full && disk.slow_fsync_ms == 50 && disk.damage.is_none());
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
            (
                "disk n2 remove log truncate log",
                "a disk fault needs a node and either",
            ),
            (
                "disk n2 remove log wipe",
                "a disk fault needs a node and either",
            ),
            ("disk n2 wipe for 1s", "does not accept \"for\""),
            ("disk n2 truncate", "\"truncate\" has no value"),
            ("disk n2 every", "\"every\" has no value"),
        ] {
            assert!(cause(text).contains(expected), "{text}: {}", cause(text));
        }
    }
}
