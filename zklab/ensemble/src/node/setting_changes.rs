//! Changes to the `zoo.cfg` entries of running nodes.

use serde::{Deserialize, Serialize};
use zklab_base::error::LabError;

use super::Settings;
use super::config::SERVER_DEFAULTS;
use super::settings::{is_member_list_key, parse_setting};

/// The options `--set` and `--unset` of a restart.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SettingChanges {
    /// Keys to add or replace, with their values.
    pub set: Vec<(String, String)>,
    /// Keys that return to their defaults.
    pub unset: Vec<String>,
}

impl SettingChanges {
    /// Parses the values of both options.
    ///
    /// # Errors
    /// Fails if an entry is invalid, or a key is both set and unset.
    pub fn parse(set: &[String], unset: &[String]) -> Result<Self, String> {
        let set = set.iter().map(|entry| parse_setting(entry));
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
        Ok(Self { set, unset })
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
        Self { set, unset }
    }

    /// Makes the paths of existing files absolute, because a server has another working directory.
    ///
    /// # Errors
    /// Fails like [`Settings::make_paths_absolute`].
    pub(crate) fn with_absolute_paths(self) -> Result<Self, LabError> {
        let mut settings = Settings {
            config: self.set,
            ..Settings::default()
        };
        settings.make_paths_absolute()?;

        let set = settings.config;
        Ok(Self { set, ..self })
    }

    /// Returns true if nothing is set or unset.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.set.is_empty() && self.unset.is_empty()
    }

    /// Changes `settings`. A JVM option for a changed key is removed, because it could take
    /// precedence. An unset key gets the servers' default, as if its line were removed in production.
    pub(crate) fn apply(&self, settings: &mut Settings) {
        let is_changed = |key: &str| {
            let mut keys = self.set.iter().map(|(key, _)| key).chain(&self.unset);
            keys.any(|changed| changed == key)
        };
        settings.config.retain(|(key, _)| !is_changed(key));
        for options in &mut settings.jvm {
            let mut flags = Vec::from_iter(options.split_whitespace());
            flags.retain(|flag| !key_of_flag(flag).is_some_and(is_changed));
            *options = flags.join(" ");
        }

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
    pub(crate) fn keys(&self) -> impl Iterator<Item = &str> {
        let flags = (self.jvm.iter()).flat_map(|options| options.split_whitespace());
        let entries = self.config.iter().map(|(key, _)| key.as_str());
        entries.chain(flags.filter_map(key_of_flag))
    }
}

/// Returns the key of `zoo.cfg` that a `-D` flag stands for.
fn key_of_flag(flag: &str) -> Option<&str> {
    let name = flag.strip_prefix("-D")?.split('=').next()?;
    Some(name.strip_prefix("zookeeper.").unwrap_or(name))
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
            ["jute.maxbuffer=9", "maxClientCnxns=60", "-Xmx1g -Djute.x=1"]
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
