//! Keeps secrets out of reports and printed commands, because CI jobs publish both.
//!
//! Invariant: a value is shown only if it is known to hold no secret. Of any other setting, flag or
//! variable only the name is shown, and of a command from the command line only the program.

use std::ffi::OsString;

use super::Settings;
use super::jvm_flag::{JvmFlag, is_flag_variable};
use super::public_keys::is_public_setting;
use super::setting_values::ValuePlace;

/// Replaces a value that may be a secret.
pub const HIDDEN: &str = "…";

/// Precedes the flags that a JVM has read from a variable, in the line with which it logs them.
const PICKED_UP: &str = "Picked up ";

/// Returns a `KEY=VALUE` entry of `zoo.cfg` as it may be published.
#[must_use]
pub fn conceal_setting(entry: &str) -> String {
    match entry.split_once('=') {
        Some((key, value)) if !value.is_empty() && !is_public_setting(key.trim()) => {
            format!("{key}={HIDDEN}")
        }
        _ => entry.to_owned(),
    }
}

/// Returns a list of JVM flags as it may be published.
pub(crate) fn conceal_flags(flags: &str) -> String {
    let conceal = |word: &str| match JvmFlag::parse(word) {
        flag if flag.is_public() => word.to_owned(),
        flag => format!("{}{HIDDEN}", flag.name),
    };
    Vec::from_iter(flags.split(char::is_whitespace).map(conceal)).join(" ")
}

/// Returns a `NAME=VALUE` variable as it may be published.
fn conceal_variable(entry: &str) -> String {
    match entry.split_once('=') {
        Some((name, flags)) if is_flag_variable(name) => format!("{name}={}", conceal_flags(flags)),
        Some((name, value)) if !value.is_empty() => format!("{name}={HIDDEN}"),
        _ => entry.to_owned(),
    }
}

/// Returns the program of a shell command line, followed by [`HIDDEN`] if there is more.
#[must_use]
pub fn conceal_command(command: &str) -> String {
    let is_in_path = |character: char| character.is_alphanumeric() || "-_./+~".contains(character);
    let is_path = |word: &str| word.chars().all(is_in_path);
    let is_plain_assignment = |word: &&str| {
        word.contains('=') && !word.contains(['\'', '"', '\\', '$', '`', '(', ';', '&', '|'])
    };

    let mut words = command.split_whitespace().skip_while(is_plain_assignment);
    match words.next().filter(|word| is_path(word)) {
        Some(program) if program == command.trim() => program.to_owned(),
        Some(program) => format!("{program} {HIDDEN}"),
        None => HIDDEN.to_owned(),
    }
}

/// Returns the value of one of zklab's options as it may be published.
fn conceal_option(name: &str, value: &str) -> String {
    match (name, value.split_once('=')) {
        ("set", _) => conceal_setting(value),
        ("env", _) => conceal_variable(value),
        ("jvm", _) => conceal_flags(value),
        ("auth", _) => HIDDEN.to_owned(),
        ("ready" | "verify", _) => conceal_command(value),
        ("app", Some((app, command))) => format!("{app}={}", conceal_command(command)),
        _ => value.to_owned(),
    }
}

/// Returns the action of a step or a fault command as it may be published.
#[must_use]
pub fn conceal_action(action: &str) -> String {
    let words = Vec::from_iter(action.split(' '));
    if words[0] != "restart" {
        return action.to_owned();
    }

    let mut shown = vec![words[0].to_owned()];
    for (option, word) in words.iter().zip(&words[1..]) {
        let value = word.trim_matches('\'');
        let concealed = conceal_option(option, value);
        shown.push(if concealed == value {
            (*word).to_owned()
        } else {
            concealed
        });
    }
    shown.join(" ")
}

/// Returns zklab's own arguments as they may be published.
#[must_use]
pub fn conceal_arguments(arguments: &[OsString]) -> Vec<OsString> {
    let mut shown = Vec::new();
    let mut open_option: Option<String> = None;
    for argument in arguments {
        let text = argument.to_string_lossy().into_owned();
        let long = text.strip_prefix("--");
        let concealed = match (
            open_option.take(),
            long.and_then(|long| long.split_once('=')),
        ) {
            (Some(name), _) if name == "jvm" || long.is_none() => conceal_option(&name, &text),
            (_, Some((name, value))) => format!("--{name}={}", conceal_option(name, value)),
            (_, None) => {
                open_option = long.map(String::from);
                text.clone()
            }
        };

        // An argument that is not UTF-8 keeps its bytes.
        shown.push(if concealed == text {
            argument.clone()
        } else {
            concealed.into()
        });
    }
    shown
}

impl Settings {
    /// Lists what differs from the defaults, for reports. CI jobs publish those, so the list has
    /// only the values that are known to hold no secret.
    #[must_use]
    pub fn describe_changes(&self, tick_ms: u64) -> Vec<String> {
        let mut entries = Vec::new();
        if tick_ms != 2000 {
            entries.push(format!("tickTime={tick_ms}"));
        }
        for (key, value) in &self.config {
            entries.push(conceal_setting(&format!("{key}={value}")));
        }
        entries.extend(self.jvm.iter().map(|flags| conceal_flags(flags)));
        for (name, value) in &self.env {
            if is_flag_variable(name) {
                entries.extend(value.split_whitespace().map(conceal_flags));
            } else {
                entries.push(format!("{name}={HIDDEN}"));
            }
        }
        entries
    }

    /// Returns a server's output without the private values of these settings that it repeats.
    #[must_use]
    pub fn conceal_in_log(&self, log: &str) -> String {
        let conceal_picked_up = |line: &str| {
            let (before, rest) = line.split_once(PICKED_UP)?;
            let (variable, flags) = rest.split_once(": ")?;
            let end = if flags.ends_with('\n') { "\n" } else { "" };
            let flags = conceal_flags(flags.trim_end());
            Some(format!("{before}{PICKED_UP}{variable}: {flags}{end}"))
        };
        let lines = log.split_inclusive('\n');
        let mut shown = String::from_iter(
            lines.map(|line| conceal_picked_up(line).unwrap_or_else(|| line.to_owned())),
        );

        // A value alone, such as `1`, would match all over the log.
        for (place, value) in self.private_values() {
            let name = place.name_in_messages();
            shown = shown.replace(&format!("{name}{value}"), &format!("{name}{HIDDEN}"));
        }
        shown
    }

    /// Returns the values that may hold a secret.
    #[must_use]
    pub fn private_values(&self) -> Vec<(ValuePlace, String)> {
        let mut values = Vec::new();
        // Nothing is replaced, so this cannot fail.
        let _ = self.clone().replace_values(|place, value| {
            if place.is_private(value) {
                values.push((place.clone(), value.to_owned()));
            }
            Ok(None)
        });
        values
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_values_that_are_known_to_be_harmless_are_shown() {
        for (option, value, shown) in [
            ("set", "snapCount=10", "snapCount=10"),
            (
                "set",
                "zookeeper.ssl.quorum.keyStore.type=PEM",
                "zookeeper.ssl.quorum.keyStore.type=PEM",
            ),
            (
                "set",
                "ssl.keyStore.password=a b=c",
                "ssl.keyStore.password=…",
            ),
            ("set", "x.location=https://u:p@h", "x.location=…"),
            ("env", "TZ=UTC", "TZ=…"),
            ("env", "snapCount=1", "snapCount=…"),
            ("env", "MYFLAGS=-Xa", "MYFLAGS=…"),
            (
                "env",
                "JVMFLAGS=-Db.pwd=x -Xmx1g",
                "JVMFLAGS=-Db.pwd=… -Xmx1g",
            ),
            (
                "jvm",
                "-Djute.maxbuffer=9 -Da=b -c d",
                "-Djute.maxbuffer=9 -Da=… … …",
            ),
            (
                "jvm",
                "-XX:+UseG1GC -XX:MaxGCPauseMillis=9",
                "-XX:+UseG1GC -XX:MaxGCPauseMillis=9",
            ),
            (
                "jvm",
                "-XX:OnError=x -javaagent:a=b -Xlog:c",
                "-XX:OnError=… -javaagent:… -Xlog:…",
            ),
            ("jvm", "--token=a", "…"),
            ("auth", "digest:u:p", "…"),
            ("verify", "./check", "./check"),
            ("ready", "curl u:p@h", "curl …"),
            ("app", "web=A=b ./serve -p c", "web=./serve …"),
            ("app", "web=A='b c d' ./serve", "web=…"),
            ("nodes", "3", "3"),
        ] {
            let spell = |value: &str| {
                let words = [
                    "--calm".to_owned(),
                    format!("--{option}"),
                    value.to_owned(),
                    format!("--{option}={value}"),
                ];
                words.map(OsString::from)
            };
            assert_eq!(conceal_arguments(&spell(value)), spell(shown));
        }
    }

    #[test]
    fn restart_keeps_only_its_harmless_values() {
        assert_eq!(
            conceal_action("restart all set 'a=b$' set snapCount=5 jvm -Dc=d jvm -Xmx1g"),
            "restart all set a=… set snapCount=5 jvm -Dc=… jvm -Xmx1g"
        );
    }

    #[test]
    fn log_loses_the_values_that_a_server_repeats() {
        let settings = Settings {
            config: vec![("mine".to_owned(), "1".to_owned())],
            jvm: vec!["-XX:Odd=pw".to_owned()],
            ..Settings::default()
        };
        let log =
            "Picked up _JAVA_OPTIONS: -Da=b -Xmx1g\nzookeeper.mine=1 in 1 ms\noption 'Odd=pw'";
        assert_eq!(
            settings.conceal_in_log(log),
            "Picked up _JAVA_OPTIONS: -Da=… -Xmx1g\nzookeeper.mine=… in 1 ms\noption 'Odd=…'"
        );
    }
}
