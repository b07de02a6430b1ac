//! The system properties that Apache's start scripts and the JVM give a server.
//!
//! Invariant: a flag that zkd reads has the value that `zkServer.sh` would pass, or the start fails
//! with the line that could not be evaluated. Counterpart: `zkServer.sh`, `java`.

use super::effective::LineStatus;
use super::error::{ConfigError, ConfigWarning, Problem, SourceLocation};
use super::properties::{self, Property};
use super::script::{Script, ShellVariables, UNKNOWN_TEXT_PLACEHOLDER};
use super::unknown_keys::{self, KeyScope};
use super::{ParsedConfig, env, parse, unsupported};

/// Options of `java` whose value is the next argument.
const OPTIONS_WITH_VALUE: &str = "-cp -classpath --class-path -p --module-path --add-modules \
    --add-opens --add-exports --add-reads --patch-module --upgrade-module-path --limit-modules \
    --enable-native-access";

/// Variable that holds the value which Debian's `environment` file leaves in `JAVA_OPTS`.
pub const DEBIAN_FLAGS_VARIABLE: &str = "JAVA_OPTS_OF_ENVIRONMENT";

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
    let (key, value) = (None, None);
    let what = format!("cannot determine the JVM flags: {reason}");
    let problems = vec![Problem {
        place,
        key,
        value,
        what,
    }];
    ConfigError { problems }
}

/// Returns the `-D` flags in the variables that `scripts` have left, in the order in which the JVM
/// reads them.
pub fn server_flags(
    shell: &ShellVariables,
    scripts: &[Script],
) -> Result<(Vec<Property>, Vec<ConfigWarning>), ConfigError> {
    let mut flags = Vec::new();
    let mut warnings = Vec::new();
    for name in FLAG_VARIABLES {
        let arguments = arguments_in(shell, name);
        let mut arguments = arguments.iter().filter(|argument| !argument.is_empty());
        while let Some(argument) = arguments.next() {
            if OPTIONS_WITH_VALUE
                .split(' ')
                .any(|option| option == argument)
            {
                arguments.next();
                continue;
            }

            let is_output = argument.starts_with(UNKNOWN_TEXT_PLACEHOLDER);
            let place = origin(scripts, if is_output { name } else { argument });
            let place = place.unwrap_or(SourceLocation::without_line(name));
            let flag = parse_property_flag(argument, &place);
            flags.extend(flag.map_err(|why| flags_error(place.clone(), &format!("{name} {why}")))?);
            if !argument.starts_with('-') {
                let what = format!(
                    "ignoring a word in {name} that is not an option; look for a stray space or quote"
                );
                warnings.push(ConfigWarning { place, what });
            }
        }
    }

    warnings.dedup();
    Ok((flags, warnings))
}

/// Returns the flags that the script `text`, named `file`, assigns in an empty environment.
///
/// No program is run, and a script with more than plain assignments yields no flags. To start a
/// server, use `config_files::load`.
#[must_use]
pub fn script_flags(file: &str, text: &str) -> Vec<Property> {
    let (path, text) = (file.to_owned(), text.to_owned());
    let (script, mut shell) = (Script { path, text }, ShellVariables::default());
    let flags =
        (shell.assign_from(&script).ok()).and_then(|()| server_flags(&shell, &[script]).ok());
    flags.unwrap_or_default().0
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

/// Returns the last line of `scripts` that mentions the name of the option `argument`.
fn origin(scripts: &[Script], argument: &str) -> Option<SourceLocation> {
    let name = argument.split_inclusive('=').next()?;
    let files = scripts.iter().filter(|script| !script.path.is_empty());
    let lines = files.flat_map(|script| script.text.lines().zip(1..).map(move |it| (script, it)));
    let mut mentions =
        lines.filter(|(_, (line, _))| line.contains(name) && !line.trim_start().starts_with('#'));
    let first = mentions.next()?;
    let (script, (_, number)) = mentions.last().unwrap_or(first);
    Some(script.location(number))
}

fn parse_property_flag(
    argument: &str,
    place: &SourceLocation,
) -> Result<Option<Property>, &'static str> {
    let is_unknown =
        |text: &str| text.contains([UNKNOWN_TEXT_PLACEHOLDER, char::REPLACEMENT_CHARACTER]);
    let option_files = ["@", "-XX:VMOptionsFile="];
    if option_files.iter().any(|start| argument.starts_with(start)) {
        return Err("names a file with more options, which zkd does not read");
    }
    if argument
        .trim_start_matches('-')
        .starts_with(UNKNOWN_TEXT_PLACEHOLDER)
    {
        return Err("contains the output of a command, and zkd cannot run this script with bash");
    }
    let names_setting = ["zookeeper.", "java.security."].map(|prefix| argument.contains(prefix));
    if !argument.starts_with('-') && argument.contains('=') && names_setting.contains(&true) {
        return Err("contains a setting that is not an option (look for a stray space or quote)");
    }

    match env::parse_jvm_flag(argument, place.clone()) {
        Some(flag) if !is_unknown(argument) => Ok(Some(flag)),
        Some(flag) if is_unknown(&flag.key) || !unknown_keys::is_ignored(&flag) => Err(
            "has a setting that is not UTF-8, or that a command computes although zkd cannot run \
             this script with bash",
        ),
        _ => Ok(None),
    }
}

/// A difference between the flags of a running Apache server and the configuration of zkd.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct FlagDifference {
    /// True if zkd would lose a flag that controls access or a protection.
    pub is_error: bool,
    /// The flag's name, without its value, and the remedy.
    pub message: String,
}

/// Compares the JVM `arguments` of an Apache server, whose configuration file contains `zoo_cfg`,
/// with what zkd would use.
pub fn compare_flags(
    arguments: &[String],
    zoo_cfg: &str,
    own: &ParsedConfig,
) -> Vec<FlagDifference> {
    let to_flag =
        |argument: &String| env::parse_jvm_flag(argument, SourceLocation::without_line(""));
    let flags = properties::keep_last_per_key(arguments.iter().filter_map(to_flag).collect());
    let lines = properties::parse(zoo_cfg, "").unwrap_or_default();

    let mut found = Vec::new();
    let mut report = |is_error, message| found.push(FlagDifference { is_error, message });
    for flag in &flags {
        let name = &flag.key;
        let mut changed = own.config.clone();
        // A line of `zoo.cfg` overrides the property with the prefix.
        if lines
            .iter()
            .any(|line| name.strip_prefix("zookeeper.") == Some(&line.key))
            && matches!(unknown_keys::classify(flag), KeyScope::Key(_))
        {
            continue;
        }

        match (
            unknown_keys::classify(flag),
            unsupported::startup_rejection_reason(flag, &changed),
        ) {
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

    for agent in arguments
        .iter()
        .filter(|argument| argument.starts_with("-javaagent:"))
    {
        let agent = agent.split('=').next().unwrap_or_default();
        report(
            false,
            format!("has {agent}, and zkd cannot load Java agents"),
        );
    }

    for line in own
        .lines
        .iter()
        .filter(|line| line.effect == LineStatus::Used)
    {
        let is_shared = (flags.iter().chain(&lines))
            .any(|property| unknown_keys::canonical_name(&property.key) == line.key);
        if !is_shared && unknown_keys::is_about_security(&line.key) {
            report(
                false,
                format!(
                    "lacks {}, which zkd would take from {}",
                    line.key, line.place
                ),
            );
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Config;

    #[test]
    fn only_a_flag_that_changes_the_configuration_is_lost() {
        let text = "dataDir=/d\nclientPort=1\nsnapCount=7\n";
        let own = env::split_flags("JVMFLAGS", "-Dzookeeper.superUser=ann");
        let own = Config::parse_with_extra(text, "zoo.cfg", own).unwrap();
        for (flag, expected) in [
            ("-Xmx1g", None),
            ("-Dzookeeper.log.dir=/l", None),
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
            let found = compare_flags(&arguments, text, &own);
            let errors: Vec<_> = found.iter().map(|it| it.is_error).collect();
            assert_eq!(errors, expected.as_slice(), "{flag}: {found:?}");
            assert!(!format!("{found:?}").contains("secret"), "{found:?}");
        }
        assert!(
            compare_flags(&[], text, &own)[0]
                .message
                .starts_with("lacks superUser")
        );
    }
}
