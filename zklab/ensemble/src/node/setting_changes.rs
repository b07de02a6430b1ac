//! Changes to the `zoo.cfg` entries of running nodes.

use serde::{Deserialize, Serialize};

use super::Settings;
use super::settings::{is_member_list_key, parse_setting};
use crate::error::LabError;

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
    pub fn with_absolute_paths(self) -> Result<Self, LabError> {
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

    /// Changes `settings`.
    pub(crate) fn apply(&self, settings: &mut Settings) {
        let is_set = |key: &String| self.set.iter().any(|(other, _)| other == key);
        (settings.config).retain(|(key, _)| !is_set(key) && !self.unset.contains(key));
        settings.config.extend_from_slice(&self.set);
    }
}

/// Returns the entries of a `zoo.cfg`, apart from its member list. A key has its last value.
fn entries(zoo_cfg: &str) -> Vec<(String, String)> {
    let properties = zkd_config::config::system_properties(&[], zoo_cfg);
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
