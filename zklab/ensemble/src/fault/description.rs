//! The one description of a fault: the action that repeats it, followed by the nodes that it hit.
//!
//! Invariant: the action parses back to the same request, as a step and as a command. It omits
//! `wait` and `timeout`, which do not change the fault.

use std::fmt::Display;

use super::amount::Unit;
use super::options::path_to_word;
use crate::node::{ServerKind, SettingChanges};

/// Builder of an action's text.
pub(super) struct ActionText(String);

impl From<ActionText> for String {
    fn from(text: ActionText) -> Self {
        text.0
    }
}

impl ActionText {
    pub(super) fn new(verb: &str, arguments: &[String]) -> Self {
        (arguments.iter()).fold(Self(verb.to_owned()), |text, word| text.word(word))
    }

    /// Appends a word, with quotes if a shell would split it or read it as a redirection.
    pub(super) fn word(self, word: &str) -> Self {
        let is_plain = |c: char| c.is_alphanumeric() || "-_./=:,@%+[]".contains(c);
        Self(match word.chars().all(is_plain) {
            true => format!("{} {word}", self.0),
            false => format!("{} '{}'", self.0, word.replace('\'', r"'\''")),
        })
    }

    pub(super) fn flag(self, name: &str, is_set: bool) -> Self {
        if is_set { self.word(name) } else { self }
    }

    pub(super) fn option(self, name: &str, value: Option<impl Display>) -> Self {
        match value {
            Some(value) => self.word(name).word(&value.to_string()),
            None => self,
        }
    }

    pub(super) fn list(self, name: &str, values: &[String]) -> Self {
        self.option(name, (!values.is_empty()).then(|| values.join(",")))
    }

    pub(super) fn setting_changes(mut self, changes: &SettingChanges) -> Self {
        for (key, value) in &changes.set {
            self = self.option("set", Some(path_to_word(&format!("{key}={value}"))));
        }
        for flag in &changes.jvm {
            self = self.option("jvm", Some(flag));
        }
        (changes.unset.iter()).fold(self, |text, key| text.option("unset", Some(key)))
    }

    pub(super) fn millis(self, name: &str, ms: Option<u64>) -> Self {
        self.option(
            name,
            ms.map(|ms| Unit::Time.render(ms.saturating_mul(1000))),
        )
    }
}

/// Appends the targets of a fault to its action, unless they are the action's only arguments.
pub(super) fn with_targets(action: &str, hit: &[impl ToString]) -> String {
    let hit = Vec::from_iter(hit.iter().map(ToString::to_string));
    let names = Vec::from_iter(action.split([' ', ',', ':', '>', '\'']));
    let is_other_node = |name: &&str| {
        crate::cluster::select::is_node_selector(name) && !hit.iter().any(|one| one == name)
    };
    let are_named = hit.iter().all(|one| names.contains(&one.as_str()));
    if hit.is_empty() || are_named && !names.iter().any(is_other_node) {
        return action.to_owned();
    }
    format!("{action} ({})", hit.join(" "))
}

/// Returns the value of `--server` that selects this server.
#[must_use]
pub fn server_argument(server: &ServerKind) -> String {
    let class_path = match server {
        ServerKind::Zkd(path) => return path.display().to_string(),
        ServerKind::Apache(class_path) => class_path,
    };
    let entries = || class_path.split(':');
    let directory = entries()
        .find_map(|entry| (entry.strip_suffix("/lib/*")).or(entry.strip_suffix("/zookeeper.jar")));
    let version = || {
        entries()
            .next()?
            .rsplit_once("/zookeeper-")?
            .1
            .strip_suffix(".jar")
    };
    format!(
        "apache:{}",
        directory.or_else(version).unwrap_or(class_path)
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn targets_follow_the_action_unless_it_names_exactly_them() {
        for (action, hit, suffix) in [
            ("kill n1", &["n1"][..], ""),
            ("kill n1 n2", &["n1"], " (n1)"),
            ("kill leader", &["n1"], " (n1)"),
            ("one-way 'n1>n2'", &["n1", "n2"], ""),
            ("partition halves", &["n1", "n2"], " (n1 n2)"),
            ("pause web for 1s", &["web"], ""),
            ("drop ACK", &[], ""),
        ] {
            assert_eq!(with_targets(action, hit), format!("{action}{suffix}"));
        }
    }

    #[test]
    fn class_paths_yield_the_argument_that_selected_them() {
        for (class_path, argument) in [
            ("/a/lib/*:/a/*:/a/conf", "apache:/a"),
            ("/j/zookeeper-jute.jar:/j/zookeeper.jar", "apache:/j"),
            (
                "/m/zookeeper-3.9.4.jar:/m/zookeeper-jute-3.9.4.jar",
                "apache:3.9.4",
            ),
        ] {
            assert_eq!(
                server_argument(&ServerKind::Apache(class_path.to_owned())),
                argument
            );
        }
    }
}
