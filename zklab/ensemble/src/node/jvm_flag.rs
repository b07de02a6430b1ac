//! The parts of one JVM flag.

use zkd_config::FLAG_VARIABLES;

use super::public_keys::{is_public_jvm_option, is_public_setting};

/// Apache ZooKeeper's environment variable for the server's JVM options.
pub const SERVER_JVMFLAGS: &str = "SERVER_JVMFLAGS";

/// Starts of the flags whose value follows `=`.
const ASSIGNING_FLAGS: [&str; 3] = ["-D", "-XX:", "--add-"];
/// Starts of the flags whose value follows `:` or `=`, if they have one.
const OTHER_FLAGS: [&str; 5] = ["-X", "-javaagent", "-agent", "-verbose", "-ea:"];
/// The other flags that are known.
const PLAIN_FLAGS: [&str; 2] = ["-server", "-ea"];
/// The flags whose size follows without a separator.
const SIZE_FLAGS: [&str; 4] = ["-Xmx", "-Xms", "-Xmn", "-Xss"];

/// One word among the options of a JVM.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct JvmFlag<'a> {
    /// The flag up to its value, such as `-Dkey=`. It is empty for a word that is no known kind of
    /// flag, such as the rest of a password after a blank.
    pub name: &'a str,
    /// The rest of the word.
    pub value: &'a str,
}

impl<'a> JvmFlag<'a> {
    /// Splits a word into its name and its value.
    #[must_use]
    pub fn parse(word: &'a str) -> Self {
        let has_start = |starts: &[&str]| starts.iter().any(|start| word.starts_with(start));
        let end_of_name =
            |separators: &[char]| word.find(separators).map_or(word.len(), |at| at + 1);

        let length = if has_start(&ASSIGNING_FLAGS) {
            end_of_name(&['='])
        } else if has_start(&OTHER_FLAGS) || PLAIN_FLAGS.contains(&word) {
            end_of_name(&[':', '='])
        } else {
            0
        };
        let (name, value) = word.split_at(length);
        Self { name, value }
    }

    /// Returns the name of the system property, if the flag sets one.
    #[must_use]
    pub fn property(self) -> Option<&'a str> {
        Some(self.name.strip_prefix("-D")?.trim_end_matches('='))
    }

    /// Returns true if the flag has no value, or one that is known to hold no secret.
    #[must_use]
    pub fn is_public(self) -> bool {
        let option = self.name.strip_prefix("-XX:");
        self.value.is_empty()
            || self.property().is_some_and(is_public_setting)
            || option.is_some_and(|name| is_public_jvm_option(name.trim_end_matches('=')))
    }

    /// Returns what the flag sets, so that a later flag with the same key replaces it. The key of a
    /// property is that of `zoo.cfg`.
    pub(crate) fn key(self) -> String {
        if let Some(property) = self.property() {
            return property
                .strip_prefix("zookeeper.")
                .unwrap_or(property)
                .to_owned();
        }
        if let Some(option) = self.name.strip_prefix("-XX:") {
            return format!("-XX:{}", option.trim_matches(['+', '-', '=']));
        }

        // Any other flag, such as an agent, can be given several times.
        let mut sizes = SIZE_FLAGS.into_iter();
        let size = sizes.find(|flag| self.name.starts_with(flag));
        size.map_or_else(|| [self.name, self.value].concat(), str::to_owned)
    }
}

/// Returns true if a variable of the servers holds JVM flags.
pub(super) fn is_flag_variable(name: &str) -> bool {
    FLAG_VARIABLES.contains(&name) && (name.ends_with("FLAGS") || name.contains("JAVA"))
}
