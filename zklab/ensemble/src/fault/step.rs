//! Parses the action of a scenario's step with the parser of the command line.
//!
//! A step has three things that a command lacks: keys such as `for` beside its text, a lab that does
//! not exist yet, and the short forms `majority` and `heal step ID`.

use clap::{Command, FromArgMatches};
use zklab_base::error::{LabError, closest_match};
use zklab_net::relay::{ClientAction, ClientFault};

use super::amount::Unit;
use super::client::ClientRequest;
use super::command::FaultCommand;
use super::definition::RequiredLabFeatures;
use super::label::Label;
use super::leader_kills::LeaderKillArgs;
use super::owner::OWNER;
use super::partition::PARTITION_NOUNS;
use super::request::FaultRequest;
use super::shape::{LabShape, unknown_name};
use super::{label, syntax};
use crate::cluster::select::is_node_selector;

/// Time for which a step waits for a client's pause of unknown length to end, in milliseconds.
const PAUSE_END_TIMEOUT_MS: u64 = 80_000;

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

    /// Returns the names and values of the keys that are options of the action.
    pub fn action_options(&self) -> impl Iterator<Item = (&'static str, String)> {
        let time = |us: Option<u64>| us.map(|us| Unit::Time.render(us));
        let keys = [
            ("as", self.as_.clone()),
            ("style", self.style.clone()),
            ("for", time(self.for_us)),
            ("restart-after", time(self.restart_after_us)),
        ];
        keys.into_iter()
            .filter_map(|(name, value)| Some((name, value?)))
    }
}

/// A parsed fault step. Its request may still have labels, and the name `owner`.
#[derive(Clone, Debug)]
pub struct ParsedStep {
    /// The request to send to the supervisor.
    pub request: FaultRequest,
    /// The lab features that the request requires.
    pub needs: RequiredLabFeatures,
    /// How long the fault stays active after injection, in microseconds.
    pub lasts_us: u64,
    /// The znode whose owner the name `owner` in the request stands for.
    pub owner_path: Option<String>,
}

impl PartialEq for ParsedStep {
    fn eq(&self, other: &Self) -> bool {
        self.request.action() == other.request.action()
            && self.request.properties() == other.request.properties()
            && self.owner_path == other.owner_path
    }
}

impl Eq for ParsedStep {}

impl ParsedStep {
    /// Checks that a lab with these applications, whose highest node id is `last_node`, has the
    /// targets.
    ///
    /// # Errors
    /// Fails with the first target that it lacks.
    pub fn check_targets(&self, last_node: u8, apps: &[String]) -> Result<(), LabError> {
        let mut request = self.request.clone();
        request.rename_targets(|name| label::placeholder(name, apps));

        // An application named `owner` takes the place of the one that will own the path.
        let mut apps = apps.to_vec();
        apps.extend(self.owner_path.as_ref().map(|_| OWNER.to_owned()));
        let lab = LabShape {
            last_node,
            apps: &apps,
        };
        request.definition().check_targets(&lab)
    }
}

/// Parses the action of a step for a lab whose highest node id is `last_node`.
///
/// # Errors
/// Fails if the command would be rejected, or the lab lacks a target.
pub fn parse(text: &str, options: &StepOptions, last_node: u8) -> Result<ParsedStep, LabError> {
    let text = syntax::to_step(text, &options.apps)?;
    let owner_path = syntax::owner_path(&Vec::from_iter(text.split_whitespace()));
    if owner_path.is_some() && options.apps.is_empty() {
        let cause = "\"owner\" selects an application, but the scenario has none";
        return Err(LabError::usage(cause).hint("list the applications in lab.apps"));
    }

    let parsed = to_request(&text, options).and_then(|request| {
        let parsed = to_parsed_step(request, owner_path);
        parsed.check_targets(last_node, &options.apps)?;
        Ok(parsed)
    });
    parsed.map_err(|error| find_mistyped_option(&text, &options.apps).unwrap_or(error))
}

fn to_parsed_step(mut request: FaultRequest, owner_path: Option<&str>) -> ParsedStep {
    // Later steps must not start while a client's process is paused for an unknown time.
    if let FaultRequest::Client(ClientRequest::Inject { fault, wait_ms }) = &mut request
        && matches!(fault.action, ClientAction::Pause { ms: None, .. })
        && fault.is_immediate()
    {
        wait_ms.get_or_insert(PAUSE_END_TIMEOUT_MS);
    }

    let properties = request.properties();
    let lasts_ms = properties.lasts_ms.filter(|_| !properties.waits);
    ParsedStep {
        request,
        owner_path: owner_path.map(str::to_owned),
        needs: properties.needs,
        lasts_us: lasts_ms.unwrap_or(0).saturating_mul(1000),
    }
}

/// Parses a `kill-leader` step.
///
/// # Errors
/// Fails if an option is invalid.
pub fn parse_leader_kills(text: &str) -> Result<LeaderKillArgs, LabError> {
    let words = syntax::to_command(&Vec::from_iter(text.split_whitespace()), &|_| false)?;
    let matches = match_command(&words)?;
    let (_, matches) = matches.subcommand().expect("a command has matched");
    LeaderKillArgs::from_arg_matches(matches).map_err(|error| from_clap_error(&error))
}

/// Returns the client fault that a description such as `drop-response create /locks/*` names.
pub(super) fn parse_client_fault(text: &str) -> Option<ClientFault> {
    match to_request(text, &StepOptions::default()) {
        Ok(FaultRequest::Client(ClientRequest::Inject { fault, .. })) => Some(fault),
        _ => None,
    }
}

/// Converts an action and its step's keys to a request, without checking the targets.
fn to_request(text: &str, options: &StepOptions) -> Result<FaultRequest, LabError> {
    let mut words = Vec::from_iter(text.split_whitespace());
    let Some(&verb) = words.first() else {
        return Err(LabError::usage("the step's action is empty"));
    };
    if !syntax::fault_verbs().any(|known| known == verb) {
        let others = ["kill-leader", "wait"]
            .into_iter()
            .filter(|other| *other != verb);
        let known = Vec::from_iter(syntax::fault_verbs().chain(others));
        return Err(unknown_name("action", verb, &known));
    }

    let healed_step;
    match words[..] {
        ["heal", "step", id, ..] => {
            healed_step = format!("step {id}");
            words.splice(1..3, [healed_step.as_str()]);
        }
        ["link", "set" | "reset" | "show", ..] => {}
        ["link", ..] => words.insert(1, "set"),
        _ if PARTITION_NOUNS.contains(&verb) => words.insert(0, "partition"),
        _ => {}
    }

    let mut command = syntax::to_command(&words, &|name| options.has_app(name))?;
    for (name, value) in options.action_options() {
        if syntax::main_name(verb, name) != Some(name) {
            let key = name.replace('-', "_");
            return Err(LabError::usage(format!("{text:?} does not accept {key:?}")));
        }
        command.push(format!("--{name}={value}"));
    }

    let command = FaultCommand::from_arg_matches(&match_command(&command)?);
    let command = command.map_err(|error| from_clap_error(&error))?;
    let request = command.into_request(&|_| Ok(OWNER.to_owned()))?;
    if matches!(request, FaultRequest::LinkShow(_)) {
        return Err(LabError::usage(format!(
            "{text:?} is a query, and no action"
        )));
    }
    Ok(request)
}

/// Runs clap on a command line that starts with a known verb.
fn match_command(words: &[String]) -> Result<clap::ArgMatches, LabError> {
    let command = syntax::command_of(&words[0]).expect("the verb is known");
    let parser = Command::new("step")
        .no_binary_name(true)
        .disable_help_flag(true)
        .disable_help_subcommand(true)
        .subcommand(command);
    parser
        .try_get_matches_from(words)
        .map_err(|error| from_clap_error(&error))
}

/// Converts clap's error to one line, without the usage of the command.
fn from_clap_error(error: &clap::Error) -> LabError {
    let text = error.to_string();
    let cause = text.trim_start_matches("error: ").split("\n\n").next();
    let words = Vec::from_iter(cause.unwrap_or_default().split_whitespace());
    LabError::usage(words.join(" "))
}

/// Returns the error for an argument that resembles an option. Without dashes, the parser takes a
/// mistyped option for a further target.
fn find_mistyped_option(text: &str, apps: &[String]) -> Option<LabError> {
    let options = syntax::options_of(text.split(' ').next()?)?;
    let names = Vec::from_iter(options.iter().map(|(name, _)| *name));

    let (arguments, _) = syntax::split_step(text, apps);
    let is_mistyped = |word: &&str| {
        let is_app = *word == OWNER || apps.iter().any(|app| app == word);
        let is_target = is_app || is_node_selector(word) || Label::parse(word, apps).is_some();
        !is_target && closest_match(word, names.iter().copied()).is_some_and(|name| name != *word)
    };
    let word = arguments.into_iter().skip(1).find(is_mistyped)?;
    Some(unknown_name("option", word, &names))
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
            "a value is required for '--delay <DURATION>' but none was supplied"
        );
        assert_eq!(
            parse_error("kill", &none),
            "the following required arguments were not provided: <NODE>..."
        );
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
        let FaultRequest::Disk(disk) = parsed.request else {
            panic!()
        };
        assert!(disk.full && disk.slow_fsync_ms == 50 && disk.damage.is_none());
        let parsed = parse("disk n2 bitflip snapshot", &none, 3).unwrap();
        assert_eq!(parsed.needs, RequiredLabFeatures::default());
        let parsed = parse("clock leader n3 jump -1h rate 1.5 for 2s", &none, 3).unwrap();
        assert!(parsed.needs.clocks && parsed.lasts_us == 2_000_000);
        let FaultRequest::Clock(clock) = parsed.request else {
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
            ("clock n2 jump", "a value is required for '--jump"),
            ("clock n2 rate -1", "is not a rate between 0 and 1000"),
            ("clock n9 freeze", "unknown node \"n9\""),
            ("clock n2", "no clock fault was specified"),
            ("clock freeze", "not provided: <NODE>"),
            ("clock n2 freeze reset", "cannot be used with"),
            ("disk n2 ful", "did you mean full?"),
            (
                "disk n2 bitflip logs",
                "invalid value 'logs' for '--bitflip",
            ),
            ("disk n2 full bitflip log", "cannot be used with"),
            ("disk n2 remove log truncate log", "cannot be used with"),
            ("disk n2 remove log wipe", "cannot be used with"),
            ("disk n2 wipe for 1s", "cannot be used with"),
            ("disk n2 truncate", "a value is required for '--truncate"),
            ("disk n2 every", "a value is required for '--every"),
        ] {
            assert!(cause(text).contains(expected), "{text}: {}", cause(text));
        }
    }

    #[test]
    fn contradictory_options_are_rejected() {
        for text in [
            "clock n1 freeze rate 2",
            "link n1:n2 delay 10ms loss 1% delay 500ms",
            "disk n1 slow-fsync 1ms slow-fsync 1s",
            "drop-response getData /a watch no-watch",
        ] {
            let cause = parse_error(text, &StepOptions::default());
            assert!(cause.contains("cannot be used"), "{text}: {cause}");
        }
    }
}
