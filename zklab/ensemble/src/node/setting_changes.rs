//! Changes to the `zoo.cfg` entries and the JVM flags of running nodes.

use serde::{Deserialize, Serialize};
use zklab_base::error::LabError;

use super::Settings;
use super::config::SERVER_DEFAULTS;
use super::jvm_flag::JvmFlag;
use super::settings::{is_member_list_key, parse_setting};

/// The options `--set`, `--jvm` and `--unset` of a restart.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SettingChanges {
    /// Keys to add or replace, with their values.
    pub set: Vec<(String, String)>,
    /// JVM flags to add or replace.
    pub jvm: Vec<String>,
    /// Keys that return to their defaults, and flags to remove.
    pub unset: Vec<String>,
}

impl SettingChanges {
    /// Parses the values of both options.
    ///
    /// # Errors
    /// Fails if an entry is invalid, or a key is both set and unset.
    pub fn parse(set: &[String], unset: &[String]) -> Result<Self, String> {
        let set = set.iter().map(|entry| match entry.split_once('=') {
            // Only a new lab takes it from an option of its own.
            Some((key @ "tickTime", value)) => Ok((key.to_owned(), value.to_owned())),
            _ => parse_setting(entry),
        });
        let set = set.collect::<Result<Vec<_>, _>>()?;

        for key in unset {
            if key.contains('=') {
                return Err("unset takes a key without a value".to_owned());
            }
            if set.iter().any(|(other, _)| other == key) {
                return Err(format!("{key} is both set and unset"));
            }
        }
        let unset = unset.to_vec();
        Ok(Self {
            set,
            unset,
            jvm: Vec::new(),
        })
    }

    /// Adds the flags in the values of `--jvm`.
    pub(crate) fn with_flags(mut self, values: &[String]) -> Self {
        let flags = values.iter().flat_map(|flags| flags.split_whitespace());
        self.jvm.extend(flags.map(str::to_owned));
        self
    }

    /// Returns the edits that turn the text `written` of a `zoo.cfg` into `found`. The member list
    /// is left out, because the lab rewrites it.
    pub(crate) fn between(written: &str, found: &str) -> Self {
        let before = entries(written);
        let mut set = entries(found);

        let keys = before.iter().map(|(key, _)| key.clone());
        let removed = keys.filter(|key| set.iter().all(|(other, _)| other != key));
        let unset = removed.collect();
        set.retain(|entry| !before.contains(entry));
        Self {
            set,
            unset,
            jvm: Vec::new(),
        }
    }

    /// Makes the paths of existing files absolute, because a server has another working directory.
    ///
    /// # Errors
    /// Fails like [`Settings::make_paths_absolute`].
    pub(crate) fn with_absolute_paths(self) -> Result<Self, LabError> {
        let mut settings = Settings {
            config: self.set,
            jvm: self.jvm,
            ..Settings::default()
        };
        settings.make_paths_absolute()?;

        Ok(Self {
            set: settings.config,
            jvm: settings.jvm,
            unset: self.unset,
        })
    }

    /// Returns true if nothing is set or unset.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.set.is_empty() && self.jvm.is_empty() && self.unset.is_empty()
    }

    /// Returns the keys of the entries and the flags that are removed.
    pub(crate) fn unset_keys(&self) -> impl Iterator<Item = String> {
        self.unset.iter().map(|word| key_of_flag(word))
    }

    /// Changes `settings`. A JVM option for a changed key is removed, because it could take
    /// precedence. An unset key gets the servers' default, as if its line were removed in production.
    pub(crate) fn apply(&self, settings: &mut Settings) {
        let mut changed = Vec::from_iter(self.set.iter().map(|(key, _)| key.clone()));
        changed.extend(self.unset_keys());
        changed.extend(self.jvm.iter().map(|flag| key_of_flag(flag)));

        settings.config.retain(|(key, _)| !changed.contains(key));
        for options in &mut settings.jvm {
            let mut flags = Vec::from_iter(options.split_whitespace());
            flags.retain(|flag| !changed.contains(&key_of_flag(flag)));
            *options = flags.join(" ");
        }
        settings.omitted.remove(&changed);

        settings.jvm.extend_from_slice(&self.jvm);
        settings.config.extend_from_slice(&self.set);
        for (key, value) in SERVER_DEFAULTS {
            if self.unset.iter().any(|unset| unset == key) {
                settings.config.push((key.to_owned(), value.to_owned()));
            }
        }
    }
}

impl Settings {
    /// Returns the keys that the `zoo.cfg` entries and the JVM options set.
    pub(crate) fn keys(&self) -> Vec<String> {
        let options = self.jvm.iter().chain(&self.omitted.flags);
        let flags = options.flat_map(|options| options.split_whitespace());
        let entries = self.config.iter().chain(&self.omitted.config);

        let keys = entries.map(|(key, _)| key.clone());
        keys.chain(flags.map(key_of_flag)).collect()
    }
}

fn key_of_flag(flag: &str) -> String {
    JvmFlag::parse(flag).key()
}

/// Returns the entries of a `zoo.cfg`, apart from its member list. A key has its last value.
fn entries(zoo_cfg: &str) -> Vec<(String, String)> {
    let properties = zkd_config::system_properties(&[], zoo_cfg);
    let entries = properties.into_iter().filter_map(|(name, value)| {
        let key = name.strip_prefix("zookeeper.")?;
        (!is_member_list_key(key)).then(|| (key.to_owned(), value))
    });
    entries.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn change_replaces_a_flag_and_unset_means_the_default_of_the_servers() {
        let mut settings = Settings {
            config: vec![("maxClientCnxns".to_owned(), "100".to_owned())],
            jvm: vec!["-Xmx1g -Dzookeeper.skipACL=yes -Djute.maxbuffer=2000 -Djute.x=1".to_owned()],
            ..Settings::default()
        };
        let unset = ["skipACL".to_owned(), "maxClientCnxns".to_owned()];
        let changes = SettingChanges::parse(&["jute.maxbuffer=9".to_owned()], &unset).unwrap();
        changes.apply(&mut settings);

        assert_eq!(
            settings.describe_changes(2000),
            ["jute.maxbuffer=9", "maxClientCnxns=60", "-Xmx1g -Djute.x=…"]
        );
    }

    #[test]
    fn flag_replaces_the_flag_or_the_entry_with_its_key() {
        let mut settings = Settings {
            config: vec![("jute.maxbuffer".to_owned(), "100".to_owned())],
            jvm: vec!["-Xmx1g -Xms1g -XX:+UseG1GC -XX:+AlwaysPreTouch -javaagent:a".to_owned()],
            ..Settings::default()
        };
        let flags = "-Xmx2g -XX:-UseG1GC -Djute.maxbuffer=9 -javaagent:b".to_owned();
        let changes =
            SettingChanges::parse(&["tickTime=3".into()], &["-XX:+AlwaysPreTouch".into()]);
        changes
            .unwrap()
            .with_flags(std::slice::from_ref(&flags))
            .apply(&mut settings);

        assert_eq!(settings.config, [("tickTime".to_owned(), "3".to_owned())]);
        assert_eq!(
            settings.jvm.join(" "),
            format!("-Xms1g -javaagent:a {flags}")
        );
    }

    #[test]
    fn edits_are_found_however_the_file_was_saved() {
        let written = "a=1\nb=2\nc=3\nserver.1=h:1:2\n";
        for found in [
            "a=1\nb=5\nserver.1=h:1:2\nd=4\n",
            "a = 1 \r\nb=2\r\n#c=3\r\nserver.9=h:1:2\r\nd: 4\r\nb=5",
        ] {
            let expected = SettingChanges::parse(&["b=5".into(), "d=4".into()], &["c".into()]);
            assert_eq!(Ok(SettingChanges::between(written, found)), expected);
        }
        assert!(SettingChanges::between(written, written).is_empty());
    }
}
