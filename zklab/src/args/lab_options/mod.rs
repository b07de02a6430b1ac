//! The lab options as arguments of every command that starts a lab. The table in
//! `zklab_scenario::spec::lab` defines them; a command can change their defaults and their help.

use std::ffi::{OsStr, OsString};
use std::ops::Deref;
use std::time::Duration;

use clap::{Arg, ArgMatches, Args, Command, FromArgMatches, value_parser};
use zklab_ensemble::node::secrets::conceal_arguments;
use zklab_ensemble::supervisor::description::LabDescription;
use zklab_net::links::NetKind;
use zklab_scenario::spec::{LabFlags, LabModel};

use super::value::duration;

/// Heading of the options in the help.
const HEADING: &str = "Lab options";

/// The lab options of a command, and how they were given. The public fields are the values that
/// some commands need before they have a lab.
#[derive(Debug)]
pub(crate) struct LabArgs {
    pub(crate) nodes: Option<u8>,
    pub(crate) observers: Option<u8>,
    pub(crate) tick: Option<Duration>,
    pub(crate) net: Option<NetKind>,
    pub(crate) server: Option<String>,
    pub(crate) no_relay: bool,
    data: Option<String>,
    flags: LabFlags,
    /// Each use of an option on the command line: its flag, and its value as it was typed.
    given: Vec<(String, Option<OsString>)>,
}

impl LabArgs {
    /// Returns the lab of a command without a scenario: these defaults, changed by the options.
    pub(crate) fn describe(&self, tick_us: u64) -> LabDescription {
        let mut lab = LabModel::new(self.voters(), tick_us);
        self.apply(&mut lab);
        lab.into_description()
    }

    /// Returns the number of voters, for a command that gives `--nodes` a default.
    pub(crate) fn voters(&self) -> u8 {
        self.nodes.expect("the command has a default for --nodes")
    }

    /// Returns the data location, for a command that gives `--data` a default.
    pub(crate) fn data_location(&self) -> &str {
        self.data
            .as_deref()
            .expect("the command has a default for --data")
    }

    pub(crate) fn net_or_auto(&self) -> NetKind {
        self.net.unwrap_or(NetKind::Auto)
    }

    /// Returns the flags that were given, except those in `ignored`.
    pub(crate) fn flags(&self, ignored: &[&str]) -> Vec<&str> {
        let mut flags = Vec::from_iter(self.given.iter().map(|(flag, _)| flag.as_str()));
        // `--net auto` selects nothing.
        let is_auto = |flag: &str| flag == "--net" && self.net == Some(NetKind::Auto);
        flags.retain(|flag| !ignored.contains(flag) && !is_auto(flag));
        flags
    }

    /// Returns the values of `--server`, which `zklab run` accepts more than once.
    pub(crate) fn servers(&self) -> Vec<String> {
        let uses = self.given.iter().filter(|(flag, _)| flag == "--server");
        let values = uses.filter_map(|(_, value)| value.as_ref());
        Vec::from_iter(values.map(|value| value.to_string_lossy().into_owned()))
    }

    /// Returns the arguments that repeat the given options, except those in `ignored`. They are for
    /// printing, and lack the values of secrets.
    pub(crate) fn arguments(&self, ignored: &[&str]) -> Vec<OsString> {
        let mut arguments = Vec::new();
        for (flag, value) in self
            .given
            .iter()
            .filter(|(flag, _)| !ignored.contains(&&**flag))
        {
            match value {
                // A separate value that starts with a hyphen would be read as an option.
                Some(value) if value.as_encoded_bytes().starts_with(b"-") => {
                    arguments.push([flag.as_ref(), value.as_os_str()].join(OsStr::new("=")));
                }
                _ => arguments.extend([flag.into()].into_iter().chain(value.clone())),
            }
        }
        conceal_arguments(&arguments)
    }
}

impl Deref for LabArgs {
    type Target = LabFlags;

    fn deref(&self) -> &LabFlags {
        &self.flags
    }
}

impl FromArgMatches for LabArgs {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let flags = LabFlags::read(matches);
        let mut given = Vec::new();
        for option in LabFlags::definitions() {
            let id = option.get_id().as_str();
            if !flags.is_given(id) {
                continue;
            }

            let flag = format!("--{id}");
            let has_value = option.get_action().takes_values();
            for value in matches.get_raw(id).into_iter().flatten() {
                given.push((flag.clone(), has_value.then(|| value.to_owned())));
            }
        }

        // The shape of an imported ensemble replaces the command's defaults.
        let config = flags.imported_config().ok().flatten();
        let shape_unless_given = |id| {
            config
                .filter(|_| !flags.is_given(id))
                .map(|config| config.shape)
        };
        let nodes = shape_unless_given("nodes").map(|shape| shape.voters);
        let observers = shape_unless_given("observers").map(|shape| shape.observers);
        let tick = shape_unless_given("tick").map(|shape| Duration::from_millis(shape.tick_ms));

        Ok(Self {
            nodes: nodes.or(matches.get_one("nodes").copied()),
            observers: observers.or(matches.get_one("observers").copied()),
            tick: tick.or(matches.get_one("tick").copied()),
            net: matches.get_one("net").copied(),
            server: matches.get_one("server").cloned(),
            no_relay: matches.get_flag("no-relay"),
            data: matches.get_one("data").cloned(),
            flags,
            given,
        })
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        Self::from_arg_matches(matches).map(|updated| *self = updated)
    }
}

impl Args for LabArgs {
    fn augment_args(command: Command) -> Command {
        command
            .next_help_heading(HEADING)
            .args(LabFlags::definitions())
            .next_help_heading(None)
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

/// Adapts a lab option to a command that saves its lab as a scenario, which has narrower limits.
/// Returns any other option unchanged.
pub(crate) fn for_scenarios(option: Arg) -> Arg {
    match option.get_id().as_str() {
        "nodes" => option.value_parser(value_parser!(u8).range(1..=25)),
        "observers" => option.value_parser(value_parser!(u8).range(0..=25)),
        "tick" => option.value_parser(parse_scenario_tick),
        "net" => option.default_value("auto"),
        _ => option,
    }
}

fn parse_scenario_tick(text: &str) -> Result<Duration, String> {
    let tick = duration(text)?;
    let is_valid = (1..=60_000).contains(&tick.as_millis()) && tick.subsec_nanos() % 1_000_000 == 0;
    is_valid
        .then_some(tick)
        .ok_or_else(|| "expected whole milliseconds, from 1ms to 60s".to_owned())
}

/// Returns a function that appends a command's own remark to the help of an option.
pub(crate) fn remark(text: &'static str) -> impl Fn(Arg) -> Arg {
    move |option| {
        let help = option
            .get_help()
            .map(ToString::to_string)
            .unwrap_or_default();
        option.help(format!("{help}{text}"))
    }
}

/// Returns a function that replaces the default that the help of an option names.
pub(crate) fn default_text(text: &'static str) -> impl Fn(Arg) -> Arg {
    move |option| {
        let help = option
            .get_help()
            .map(ToString::to_string)
            .unwrap_or_default();
        let meaning = help.split(" (default: ").next().unwrap_or_default();
        option
            .help(format!("{meaning} (default: {text})"))
            .hide_default_value(true)
    }
}

#[cfg(test)]
mod tests;
