//! Collects what Apache's start scripts and the JVM give a server.
//!
//! Invariant: a flag that zkd reads has the value that `zkServer.sh` would pass, or the start fails
//! with the line that could not be evaluated. Counterpart: `zkServer.sh`, `java`.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::effective::LineStatus;
use crate::error::{ConfigError, ConfigWarning, SourceLocation};
use crate::launch_inputs::{self, InputKind, LaunchInput};
use crate::properties::{self, Property};
use crate::script::{Script, ShellVariables, UNKNOWN_TEXT_PLACEHOLDER};
use crate::unknown_keys::{self, KeyScope};
use crate::{ParsedConfig, env, parse, secrets, unsupported};

/// Variable that holds the value which Debian's `environment` file leaves in `JAVA_OPTS`.
pub const DEBIAN_FLAGS_VARIABLE: &str = "JAVA_OPTS_OF_ENVIRONMENT";

/// Prefixes of the flags that apply to a client.
const CLIENT_FLAGS: &str = "java. jute. zookeeper.client zookeeper.fips-mode zookeeper.log. \
    zookeeper.sasl. zookeeper.server. zookeeper.ssl.";

/// The variables that give a server its flags, in the order in which the JVM reads them.
pub const FLAG_VARIABLES: [&str; 8] = [
    "JAVA_TOOL_OPTIONS",
    "JDK_JAVA_OPTIONS",
    "ZOO_DATADIR_AUTOCREATE_DISABLE",
    DEBIAN_FLAGS_VARIABLE,
    "ZK_SERVER_HEAP",
    "SERVER_JVMFLAGS",
    "JVMFLAGS",
    "_JAVA_OPTIONS",
];

/// Creates the error for flags that cannot be determined.
pub fn flags_error(place: SourceLocation, reason: &str) -> ConfigError {
    let what = format!("cannot determine the JVM flags: {reason}");
    let mut error = ConfigError::without_line_number(&place.name, what);
    error.problems[0].place = place;
    error
}

/// Settings for the server's process, which only an operator's script can make.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProcessSettings {
    /// The umask, if a script has added to the inherited one.
    pub umask: Option<u32>,
    /// The value of `ZKD_LOG`, if a script has changed it.
    pub log_levels: Option<String>,
}

/// What the environment and the operator's scripts give a server.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct ServerLaunch {
    /// The `-D` flags, in the order in which the JVM reads them.
    pub flags: Vec<Property>,
    /// Everything that must be looked up in the table of launch inputs.
    pub inputs: Vec<LaunchInput>,
    /// The settings for the process.
    pub process: ProcessSettings,
    /// Warnings about the syntax of scripts and variables.
    pub warnings: Vec<ConfigWarning>,
    /// The paths of the scripts that have run, or that a warning names as skipped.
    pub scripts: Vec<String>,
    /// The ZooKeeper flags that do not reach the server, by the name of their variable.
    pub stray_flags: BTreeMap<String, Vec<Property>>,
}

impl ServerLaunch {
    /// Collects the launch from a shell's state `before` and `after` it has sourced `scripts`.
    ///
    /// # Errors
    /// If the flags cannot be determined.
    pub fn new(
        before: &ShellVariables,
        after: &ShellVariables,
        scripts: &[Script],
    ) -> Result<Self, ConfigError> {
        let mut launch = Self::default();
        for name in FLAG_VARIABLES {
            launch.add_arguments(name, after, scripts)?;
        }
        launch.warnings.dedup();
        launch.scripts = scripts.iter().map(|script| script.path.clone()).collect();

        launch.add_variables(before, after, scripts);

        // Of a new umask, only the added bits apply.
        let umask = before.umask | after.umask;
        launch.process.umask = (umask != before.umask).then_some(umask);
        let ignored_umask = (umask != after.umask).then_some(&"umask");
        for command in after.process_commands.iter().chain(ignored_umask) {
            let place = script_place(scripts, &format!("{command} "));
            let input = LaunchInput::new(InputKind::Command, command, place);
            launch.inputs.push(input);
        }
        Ok(launch)
    }

    /// Adds the flags in `text` with the lowest precedence.
    pub fn add_defaults(&mut self, text: &str) {
        let defaults = env::split_flags(FLAG_VARIABLES[0], text);
        self.flags.splice(..0, defaults);
    }

    /// Adds the process settings and the warnings to `parsed`. A flag causes no warning if it is
    /// among the system `properties` anyway, or if the text `jaas` takes a value from it.
    pub fn add_to(
        mut self,
        parsed: &mut ParsedConfig,
        properties: &BTreeMap<String, String>,
        jaas: &str,
    ) {
        for (name, mut flags) in self.stray_flags {
            flags.retain(|flag| properties.get(&flag.key) != Some(&flag.value));
            let names = Vec::from_iter(flags.iter().map(|flag| format!("-D{}", flag.key)));
            let what = format!(
                "ignoring {} in {name}: this variable does not reach the server; flags for the \
                 server belong in SERVER_JVMFLAGS",
                names.join(", ")
            );
            let place = flags.first().map(|flag| flag.place.clone());
            (self.warnings).extend(place.map(|place| ConfigWarning { place, what }));
        }

        self.inputs.retain(|input| !input.is_used_by(jaas));
        parsed.accept_keys_used_by(jaas);
        let reports = launch_inputs::launch_warnings(&self.inputs);
        parsed
            .warnings
            .splice(..0, [self.warnings, reports].concat());
        parsed.config.process = self.process;
    }

    /// Adds the arguments of `java` that come from the variable `name`.
    fn add_arguments(
        &mut self,
        name: &str,
        shell: &ShellVariables,
        scripts: &[Script],
    ) -> Result<(), ConfigError> {
        let arguments = arguments_in(shell, name);
        let arguments = launch_inputs::without_option_values(&arguments);
        for (argument, printable) in arguments.iter().zip(secrets::conceal_arguments(&arguments)) {
            let is_output = argument.starts_with(UNKNOWN_TEXT_PLACEHOLDER);
            let start = argument.split_inclusive('=').next().filter(|_| !is_output);
            let place = origin(scripts, argument).or(origin(scripts, start.unwrap_or(name)));
            let place = place.unwrap_or(SourceLocation::without_line(name));
            let flag = parse_property_flag(argument, &place)
                .map_err(|why| flags_error(place.clone(), &format!("{name} {why}")))?;
            self.flags.extend(flag);

            if argument.starts_with('-') {
                let input = LaunchInput::new(InputKind::Argument, &printable, place);
                self.inputs.push(input);
            } else {
                let what = format!(
                    "ignoring a word in {name} that is not an option; look for a stray space or quote"
                );
                self.warnings.push(ConfigWarning { place, what });
            }
        }
        Ok(())
    }

    /// Judges each variable by its value. Without a ZooKeeper flag, a variable is an input if it has
    /// a row or a script has exported it, unless it is a part of a variable that applies.
    fn add_variables(
        &mut self,
        before: &ShellVariables,
        after: &ShellVariables,
        scripts: &[Script],
    ) {
        let sources = (FLAG_VARIABLES.iter()).filter(|name| !arguments_in(after, name).is_empty());
        let sources = Vec::from_iter(sources.map(|name| after.get(name)));
        let applied = Vec::from_iter(sources.iter().flat_map(|text| split_jvm_arguments(text)));
        let others = ["CLIENT_JVMFLAGS", "ZOOCFG", "ZOO_LOG_DIR", "ZOOPIDFILE"];
        let texts = [sources, others.map(|name| after.get(name)).into()].concat();

        for (name, value) in after.values.iter().filter(|(_, value)| !value.is_empty()) {
            let is_changed = value != before.get(name);
            let mut kind = InputKind::Variable;
            let mut place = SourceLocation::without_line(name);
            if is_changed {
                kind = InputKind::ScriptVariable;
                place = script_place(scripts, &format!("{name}="));
            }
            if is_changed && name == "ZKD_LOG" {
                self.process.log_levels = Some(value.clone());
            }

            let mut references = [format!("${name}"), format!("${{{name}")].into_iter();
            let is_read = references.any(|text| origin(scripts, &text).is_some());
            let is_for_clients = name == "CLIENT_JVMFLAGS"
                || is_read && after.get("CLIENT_JVMFLAGS").contains(value);
            let mut words = split_jvm_arguments(value);
            words.retain(|word| !word.is_empty() && !applied.contains(word));

            let is_of_client = |key: &str| {
                CLIENT_FLAGS
                    .split(' ')
                    .any(|prefix| key.starts_with(prefix))
            };
            let to_flag = |word: &String| env::parse_jvm_flag(word, place.clone());
            let mut stray = Vec::from_iter(words.iter().filter_map(to_flag));
            stray.retain(|flag| !unsupported::is_ignored(flag));
            stray.retain(|flag| !is_for_clients || !is_of_client(&flag.key));
            let is_part = is_read && texts.iter().any(|text| text.contains(value));

            // Any other variable would not reach the JVM, or is already in zkd's environment.
            let other_options = launch_inputs::option_inputs(&words, &place);
            let input = LaunchInput::new(kind, name, place);
            let is_input = input.row().is_some() || is_changed && after.exported.contains(name);
            if !stray.is_empty() {
                self.stray_flags.insert(name.clone(), stray);
                self.inputs
                    .extend(other_options.into_iter().filter(|_| is_input));
            } else if is_input && !is_part && !words.is_empty() {
                self.inputs.push(input);
            }
        }
    }
}

/// Returns the flags that the script `text`, named `file`, assigns in an empty environment.
///
/// No program is run, and a script with more than plain assignments yields no flags. To start a
/// server, use `config_files::load`.
#[must_use]
pub fn script_flags(file: &str, text: &str) -> Vec<Property> {
    let (path, text) = (file.to_owned(), text.to_owned());
    let (script, mut shell) = (Script { path, text }, ShellVariables::default());
    if shell.assign_from(&script).is_err() {
        return Vec::new();
    }
    let launch = ServerLaunch::new(&ShellVariables::default(), &shell, &[script]);
    launch.unwrap_or_default().flags
}

/// Returns the arguments of `java` that come from the variable `name`.
fn arguments_in(shell: &ShellVariables, name: &str) -> Vec<String> {
    let text = shell.get(name);
    // The shell splits at whitespace, and leaves quotes in the words.
    let split = |text: &str| text.split([' ', '\t', '\n']).map(str::to_owned).collect();
    match name {
        _ if text.is_empty() => Vec::new(),
        "ZOO_DATADIR_AUTOCREATE_DISABLE" => split("-Dzookeeper.datadir.autocreate=false"),
        "ZK_SERVER_HEAP" => split(&format!("-Xmx{text}m")),
        _ if !name.ends_with("_OPTIONS") => split(text),
        _ if shell.exported.contains(name) => split_jvm_arguments(text),
        _ => Vec::new(),
    }
}

/// Splits text as the JVM splits its own variables and argument files, removing quotes.
pub fn split_jvm_arguments(text: &str) -> Vec<String> {
    let (mut arguments, mut argument, mut quote) = (Vec::new(), String::new(), None);
    for c in text.chars() {
        match quote {
            Some(open) if c == open => quote = None,
            None if matches!(c, '"' | '\'') => quote = Some(c),
            None if c.is_ascii_whitespace() => arguments.push(std::mem::take(&mut argument)),
            _ => argument.push(c),
        }
    }
    arguments.push(argument);
    arguments
}

/// Returns the last line of `scripts` that contains `text` and is no comment.
fn origin(scripts: &[Script], text: &str) -> Option<SourceLocation> {
    let is_mention = |line: &str| line.contains(text) && !line.trim_start().starts_with('#');
    scripts.iter().rev().find_map(|script| {
        let lines = script.text.lines().zip(1..);
        let (_, number) = lines.filter(|(line, _)| is_mention(line)).last()?;
        Some(script.location(number))
    })
}

/// Returns the last line of `scripts` that contains `text`, or else the last script, which may have
/// sourced another file.
fn script_place(scripts: &[Script], text: &str) -> SourceLocation {
    let last = scripts.last();
    let name = last.map_or("the environment", |script| &script.path);
    origin(scripts, text).unwrap_or_else(|| SourceLocation::without_line(name))
}

fn parse_property_flag(
    argument: &str,
    place: &SourceLocation,
) -> Result<Option<Property>, &'static str> {
    let is_unknown =
        |text: &str| text.contains([UNKNOWN_TEXT_PLACEHOLDER, char::REPLACEMENT_CHARACTER]);
    if launch_inputs::option_file_refusal(argument).is_some() {
        return Err("names a file with more options, which zkd does not read");
    }
    let name = argument.trim_start_matches('-');
    if name.starts_with(UNKNOWN_TEXT_PLACEHOLDER) {
        return Err("contains the output of a command, and zkd cannot run this script with bash");
    }
    let names_setting = ["zookeeper.", "java.security."].map(|prefix| argument.contains(prefix));
    if !argument.starts_with('-') && argument.contains('=') && names_setting.contains(&true) {
        return Err("contains a setting that is not an option (look for a stray space or quote)");
    }

    match env::parse_jvm_flag(argument, place.clone()) {
        Some(flag) if !is_unknown(argument) => Ok(Some(flag)),
        Some(flag) if is_unknown(&flag.key) || !unsupported::is_ignored(&flag) => Err(
            "has a setting that is not UTF-8, or that a command computes although zkd cannot run \
             this script with bash",
        ),
        _ => Ok(None),
    }
}

/// A difference between the flags of a running Apache server and the configuration of zkd.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FlagDifference {
    /// True if zkd would lose a flag that controls access or a protection.
    pub is_error: bool,
    /// The flag's name, without its value, and the remedy.
    pub message: String,
}

impl FlagDifference {
    /// Creates a difference that does not make `zkd check` fail.
    #[must_use]
    pub fn warning(message: String) -> Self {
        let is_error = false;
        Self { is_error, message }
    }
}

/// Compares the JVM `arguments` of an Apache server, whose configuration file contains `zoo_cfg`,
/// with what zkd would use. `jaas` is the text of zkd's JAAS file.
pub fn compare_flags(
    arguments: &[String],
    zoo_cfg: &str,
    own: &ParsedConfig,
    jaas: &str,
) -> Vec<FlagDifference> {
    let place = SourceLocation::without_line("");
    let to_flag = |argument: &String| env::parse_jvm_flag(argument, place.clone());
    let flags = properties::keep_last_per_key(arguments.iter().filter_map(to_flag).collect());
    let lines = properties::parse(zoo_cfg, "").unwrap_or_default();

    let mut found = Vec::new();
    let mut report = |is_error, message| found.push(FlagDifference { is_error, message });
    for flag in &flags {
        let name = &flag.key;
        let scope = unknown_keys::classify(flag);

        // A line of `zoo.cfg` overrides the property with the prefix.
        let overrides = |line: &Property| name.strip_prefix("zookeeper.") == Some(&line.key);
        if lines.iter().any(overrides) && matches!(scope, KeyScope::Key(_)) {
            continue;
        }

        let mut changed = own.config.clone();
        match (scope, unsupported::startup_rejection_reason(flag, &changed)) {
            (KeyScope::Misplaced(..), _) | (KeyScope::NotForZooKeeper, None) => {}
            (_, Some(reason)) => report(true, format!("has -D{name}: {reason}")),
            (KeyScope::Key(key), None) => {
                let is_valid = parse::store(&mut changed, key, &flag.value);
                if !is_valid || changed != own.config {
                    let message = format!(
                        "has -D{name}, which zkd would lose or use with another value; add the \
                         flag to SERVER_JVMFLAGS in java.env, or set {key} in zoo.cfg"
                    );
                    report(unknown_keys::is_about_security(key), message);
                }
            }
        }
    }

    let mut inputs = launch_inputs::option_inputs(arguments, &place);
    inputs.retain(|input| !is_reported(input, &own.warnings) && !input.is_used_by(jaas));
    for (advice, members) in launch_inputs::group_ignored(&inputs) {
        let names = Vec::from_iter(members.iter().map(|input| input.name())).join(", ");
        report(false, format!("has {names}, which zkd ignores: {advice}"));
    }

    for line in &own.lines {
        let key = &line.key;
        let has_key = |property: &Property| unknown_keys::canonical_name(&property.key) == key;
        let is_shared = flags.iter().chain(&lines).any(has_key);
        if line.effect == LineStatus::Used && !is_shared && unknown_keys::is_about_security(key) {
            let message = format!("lacks {key}, which zkd would take from {}", line.place);
            report(false, message);
        }
    }
    found
}

/// Returns true if one of `warnings` already names `input`.
fn is_reported(input: &LaunchInput, warnings: &[ConfigWarning]) -> bool {
    let mut words = warnings.iter().flat_map(|warning| warning.what.split(' '));
    words.any(|word| word.trim_end_matches([',', ':']) == input.name())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Config;

    #[test]
    fn only_a_flag_with_an_effect_is_lost() {
        let text = "dataDir=/d\nclientPort=1\nsnapCount=7\n";
        let own = env::split_flags("JVMFLAGS", "-Dzookeeper.superUser=ann");
        let own = Config::parse_with_extra(text, "zoo.cfg", own).unwrap();
        for (flag, expected) in [
            ("-XX:+UseG1GC", None),
            ("-Xmx1g", Some(false)),
            ("-Dzookeeper.log.dir=/l", Some(false)),
            ("-Dfrobnicate=secret", Some(false)),
            ("-Djava.net.preferIPv4Stack=true", Some(true)),
            ("-Dzookeeper.snapCount=9", None),
            ("-Dzookeeper.admin.enableServer=false", None),
            ("-Dzookeeper.sslQuorum=true", None),
            ("-Djute.maxbuffer=4096", Some(false)),
            ("-javaagent:/jmx.jar=secret", Some(false)),
            ("-Dzookeeper.superUser=secret", Some(true)),
            ("-Dzookeeper.sessionRequireClientSASLAuth=true", Some(true)),
            ("-Dzookeeper.ssl.keyStore.password=secret", Some(true)),
            (
                "-Dzookeeper.authProvider.1=com.example.Provider",
                Some(true),
            ),
            ("-Djava.security.auth.login.config=/j", Some(true)),
            ("-Djava.security.manager", Some(true)),
        ] {
            let arguments = ["-Dzookeeper.superUser=ann", flag].map(str::to_owned);
            let found = compare_flags(&arguments, text, &own, "");
            let errors: Vec<_> = found.iter().map(|it| it.is_error).collect();
            assert_eq!(errors, expected.as_slice(), "{flag}: {found:?}");
            assert!(!format!("{found:?}").contains("secret"), "{found:?}");
        }
        assert!(
            compare_flags(&[], text, &own, "")[0]
                .message
                .starts_with("lacks superUser")
        );
    }
}
