//! Decides what happens to each launch input: a JVM argument, a variable of Apache's scripts, a
//! change that an operator's script makes, or a logging file.
//!
//! Invariant: only a row of `table` lets an input go unreported. No message contains the value of
//! an input, which may be a password. The parser reports the flags that name a key of `zoo.cfg`.

mod table;
#[cfg(test)]
mod tests;

use serde::{Deserialize, Serialize};

use self::table::{InputRow, OPTION_FILES, ROWS};
use crate::error::{ConfigWarning, SourceLocation};
use crate::script::UNKNOWN_TEXT_PLACEHOLDER;
use crate::unknown_keys::{self, KeyScope};
use crate::{Config, Property, env, secrets};

/// Options of `java` whose value is the next argument.
const OPTIONS_WITH_VALUE: &str = "-cp -classpath --class-path -p --module-path --add-modules \
    --add-opens --add-exports --add-reads --patch-module --upgrade-module-path --limit-modules \
    --enable-native-access";

/// Kind of a launch input.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum InputKind {
    /// An argument of `java`.
    Argument,
    /// A variable that is inherited.
    Variable,
    /// A variable that a script has set.
    ScriptVariable,
    /// A command of a script that changes the shell's process, and whose effect zkd does not apply.
    Command,
    /// A file in the configuration directory.
    File,
}

/// What zkd does with a launch input.
#[derive(Clone, Copy)]
pub(crate) enum Treatment {
    Apply,
    /// Stops the start if the function finds that the value requests a missing protection.
    Refuse(fn(&str, &Config) -> bool),
    Warn,
    Harmless,
}

/// Something outside `zoo.cfg` that would affect an Apache ZooKeeper server.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct LaunchInput {
    kind: InputKind,
    name: String,
    value: String,
    place: SourceLocation,
}

impl LaunchInput {
    /// Creates the input for a file in the configuration directory, if that file has a row.
    #[must_use]
    pub fn config_file(directory: &str, name: &str) -> Option<Self> {
        let place = SourceLocation::without_line(directory);
        Some(Self::new(InputKind::File, name, place)).filter(|input| input.row().is_some())
    }

    /// Creates an input from `name` or `name=value`.
    pub(crate) fn new(kind: InputKind, text: &str, place: SourceLocation) -> Self {
        let (name, value) = text.split_once('=').unwrap_or((text, ""));
        Self {
            kind,
            name: name.replace(UNKNOWN_TEXT_PLACEHOLDER, "…"),
            value: value.to_owned(),
            place,
        }
    }

    /// Returns the first row that matches this input.
    pub(crate) fn row(&self) -> Option<&'static InputRow> {
        ROWS.iter().find(|row| self.matches(row))
    }

    fn matches(&self, row: &InputRow) -> bool {
        let name = self.name.replace("-XX:+", "-XX:").replace("-XX:-", "-XX:");
        let assignment = format!("{name}={}", self.value);
        let is_variable = matches!(self.kind, InputKind::Variable | InputKind::ScriptVariable);
        let mut patterns = row.patterns.split_whitespace();
        patterns.any(|pattern| match pattern.contains('=') {
            _ if is_variable && pattern.contains(char::is_lowercase) => false,
            true => self.kind != InputKind::Variable && matches_glob(pattern, &assignment),
            false => matches_glob(pattern, &name),
        })
    }

    /// Returns the advice for an input that zkd ignores and must report.
    pub(crate) fn advice(&self) -> Option<String> {
        match self.row() {
            Some(row) => matches!(row.treatment, Treatment::Warn).then(|| row.text.to_owned()),
            None => self.advice_without_row(),
        }
    }

    fn advice_without_row(&self) -> Option<String> {
        if self.kind != InputKind::Argument {
            let advice = "zkd does not know this variable, and does not inherit a script's \
                          exports; if the server needs it, set it where zkd is started";
            return Some(advice.to_owned());
        }

        let flag = env::parse_jvm_flag(&self.name, self.place.clone());
        let is_for_parser =
            |flag: &Property| unknown_keys::classify(flag) != KeyScope::NotForZooKeeper;
        if flag.as_ref().is_some_and(is_for_parser) {
            return None;
        }

        let guess = flag.and_then(|flag| unknown_keys::most_similar_known_key(&flag.key));
        Some(match guess {
            Some(key) => format!("zkd does not know this JVM option; did you mean the key {key}?"),
            None => "zkd does not know this JVM option".to_owned(),
        })
    }

    /// Returns true if this input is a flag to which the text of a JAAS file refers.
    pub(crate) fn is_used_by(&self, jaas: &str) -> bool {
        let key = self.name.strip_prefix("-D");
        key.is_some_and(|key| jaas.contains(&format!("${{{key}}}")))
    }

    /// Returns the name, which contains no value.
    pub(crate) fn name(&self) -> &str {
        &self.name
    }
}

/// Returns the warnings for `inputs`: one for each row that warns, and one for each name without a
/// row.
pub(crate) fn launch_warnings(inputs: &[LaunchInput]) -> Vec<ConfigWarning> {
    let groups = group_ignored(inputs).into_iter();
    let warnings = groups.map(|(advice, members)| {
        let place = members[0].place.clone();
        let names = members.iter().map(|input| {
            let is_elsewhere = input.place.name != place.name && input.place.name != input.name;
            match is_elsewhere {
                true => format!("{} ({})", input.name, input.place),
                false => input.name.clone(),
            }
        });
        let what = format!("ignoring {}: {advice}", Vec::from_iter(names).join(", "));
        ConfigWarning { place, what }
    });
    warnings.collect()
}

/// Returns the inputs that must be reported, each name once, in groups that share a row and
/// therefore their advice.
pub(crate) fn group_ignored(inputs: &[LaunchInput]) -> Vec<(String, Vec<&LaunchInput>)> {
    let mut groups: Vec<(String, Vec<&LaunchInput>)> = Vec::new();
    for (index, input) in inputs.iter().enumerate() {
        let Some(advice) = input.advice() else {
            continue;
        };
        let is_repeated = |earlier: &LaunchInput| {
            earlier.name == input.name && earlier.advice().as_ref() == Some(&advice)
        };
        if inputs[..index].iter().any(is_repeated) {
            continue;
        }

        let group = groups.iter_mut().find(|(shared, _)| *shared == advice);
        match group.filter(|_| input.row().is_some()) {
            Some((_, members)) => members.push(input),
            None => groups.push((advice, vec![input])),
        }
    }
    groups
}

/// Returns the arguments of `java` without empty ones, and without the values of options such as
/// `-cp`.
pub(crate) fn without_option_values(arguments: &[String]) -> Vec<&str> {
    let mut arguments = arguments.iter().filter(|argument| !argument.is_empty());
    let mut kept = Vec::new();
    while let Some(argument) = arguments.next() {
        kept.push(argument.as_str());
        if OPTIONS_WITH_VALUE.split(' ').any(|name| name == argument) {
            arguments.next();
        }
    }
    kept
}

/// Returns an input for each option among the `arguments` of `java`.
pub(crate) fn option_inputs(arguments: &[String], place: &SourceLocation) -> Vec<LaunchInput> {
    let mut options = secrets::conceal_arguments(&without_option_values(arguments));
    options.retain(|word| word.starts_with('-'));
    let to_input = |option: &String| LaunchInput::new(InputKind::Argument, option, place.clone());
    options.iter().map(to_input).collect()
}

/// Returns the reason for refusing `argument` if it names a file with more arguments.
pub(crate) fn option_file_refusal(argument: &str) -> Option<&'static str> {
    let place = SourceLocation::without_line("");
    let input = LaunchInput::new(InputKind::Argument, argument, place);
    input.matches(&OPTION_FILES).then_some(OPTION_FILES.text)
}

/// Returns the row that can refuse `property`, whatever its value is.
pub(crate) fn refusing_row(property: &Property) -> Option<&'static InputRow> {
    let name = format!("-D{}", unknown_keys::canonical_name(&property.key));
    let input = LaunchInput::new(InputKind::Argument, &name, property.place.clone());
    let row = property.is_jvm_flag.then(|| input.row())??;
    matches!(row.treatment, Treatment::Refuse(_)).then_some(row)
}

/// Returns the reason why the flag `property` stops a server with `config`, if it does.
pub(crate) fn refusal(property: &Property, config: &Config) -> Option<&'static str> {
    let row = refusing_row(property)?;
    let Treatment::Refuse(is_violated) = row.treatment else {
        return None;
    };
    is_violated(&property.value, config).then_some(row.text)
}

/// Returns true if `text` matches `pattern`, in which each `*` stands for any text.
fn matches_glob(pattern: &str, text: &str) -> bool {
    wildmatch::WildMatch::new(pattern).matches(text)
}
