//! Visits the values of settings, wherever they are given, and resolves those that name files.
//!
//! A server runs in its node's directory, so it needs absolute paths.

use std::path::Path;

use zklab_base::error::LabError;

use super::Settings;
use super::jvm_flag::{JvmFlag, is_flag_variable};
use super::public_keys::is_public_setting;

/// Endings of the keys whose values are files that a server only reads.
const FILE_KEY_SUFFIXES: [&str; 5] = [
    ".location",
    ".passwordPath",
    "java.security.auth.login.config",
    "java.security.krb5.conf",
    "oraclePath",
];

/// Returns true if the value of a setting or a JVM property is a file that a server reads.
pub(crate) fn names_file(key: &str) -> bool {
    FILE_KEY_SUFFIXES.iter().any(|end| key.ends_with(end))
}

/// Place of one value among the settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ValuePlace {
    /// The entry of `zoo.cfg` with this key.
    Setting(String),
    /// The variable with this name.
    Variable(String),
    /// The JVM flag with this [`JvmFlag::name`].
    Flag(String),
    /// An identity of the lab's own clients.
    Identity,
    /// The JAAS file of the lab's own clients.
    JaasFile,
}

impl ValuePlace {
    /// Returns the key of the setting, the property or the variable, or the name of the option.
    #[must_use]
    pub fn key(&self) -> &str {
        match self {
            Self::Setting(key) | Self::Variable(key) => key,
            Self::Flag(name) => JvmFlag::parse(name).property().unwrap_or(name),
            Self::Identity => "auth",
            Self::JaasFile => "jaas",
        }
    }

    /// Returns true if the value is a file that a server or a client reads.
    #[must_use]
    pub fn names_file(&self) -> bool {
        *self == Self::JaasFile || names_file(self.key())
    }

    /// Returns true unless this value is known to hold no secret.
    #[must_use]
    pub fn is_private(&self, value: &str) -> bool {
        match self {
            _ if value.is_empty() => false,
            Self::Setting(key) => !is_public_setting(key),
            Self::Flag(name) => !JvmFlag { name, value }.is_public(),
            Self::Variable(_) | Self::Identity => true,
            Self::JaasFile => false,
        }
    }

    /// Returns the option that sets the value, as in `--set KEY=…`.
    #[must_use]
    pub fn describe_option(&self) -> String {
        match self {
            Self::Setting(key) => format!("--set {key}=…"),
            Self::Variable(name) => format!("--env {name}=…"),
            Self::Flag(name) => format!("--jvm {name}…"),
            Self::Identity => "--auth SCHEME:CREDENTIALS".to_owned(),
            Self::JaasFile => "--jaas FILE".to_owned(),
        }
    }

    /// Returns the text that precedes the value if a server repeats it.
    pub(super) fn name_in_messages(&self) -> String {
        let name = match self {
            Self::Flag(name) => name
                .trim_start_matches("-D")
                .trim_start_matches("-XX:")
                .to_owned(),
            Self::Identity => String::new(),
            _ => format!("{}=", self.key()),
        };
        name.trim_start_matches("zookeeper.").to_owned()
    }
}

impl Settings {
    /// Replaces the value of each `zoo.cfg` entry, variable, flag and credential. `replace` returns
    /// `None` to keep a value. A variable with JVM flags has the values of those. JVM flags are split
    /// at blanks, so a property whose new path has one becomes an entry of `zoo.cfg`.
    ///
    /// # Errors
    /// Fails if `replace` does, or returns a value that a flag cannot have.
    pub fn replace_values(
        &mut self,
        mut replace: impl FnMut(&ValuePlace, &str) -> Result<Option<String>, LabError>,
    ) -> Result<(), LabError> {
        let mut update = |place: ValuePlace, value: &mut String| {
            if let Some(new) = replace(&place, value)? {
                *value = new;
            }
            Ok::<_, LabError>(())
        };

        for (key, value) in &mut self.config {
            update(ValuePlace::Setting(key.clone()), value)?;
        }
        let mut moved = Vec::new();
        for (name, value) in &mut self.env {
            if is_flag_variable(name) {
                *value = update_flags(value, &mut update, &mut moved)?;
            } else {
                update(ValuePlace::Variable(name.clone()), value)?;
            }
        }
        for flags in &mut self.jvm {
            *flags = update_flags(flags, &mut update, &mut moved)?;
        }
        // An entry takes precedence over a flag, and a later flag over an earlier one.
        for (key, path) in moved.iter().rev() {
            self.add_unless_set(key, path);
        }

        for identity in &mut self.auth {
            update(ValuePlace::Identity, identity)?;
        }
        if let Some(file) = &mut self.jaas
            && let Some(new) = replace(&ValuePlace::JaasFile, &file.to_string_lossy())?
        {
            *file = new.into();
        }
        Ok(())
    }

    /// Makes the paths of the files that exist here absolute. Any other relative path can still
    /// name a file in each node's directory.
    ///
    /// # Errors
    /// Fails like [`Self::replace_values`].
    pub fn make_paths_absolute(&mut self) -> Result<(), LabError> {
        self.replace_values(|place, value| {
            let path = Some(Path::new(value)).filter(|path| place.names_file() && path.is_file());
            let path = path.and_then(|path| std::path::absolute(path).ok());
            Ok(path.map(|path| path.display().to_string()))
        })
    }
}

/// Returns the key of `zoo.cfg` that sets the system property `name` on the servers of a lab.
pub(crate) fn key_of_property(name: &str) -> &str {
    name.strip_prefix("zookeeper.").unwrap_or(name)
}

/// Returns the updated flags, without those that are `moved` to entries of `zoo.cfg`.
fn update_flags(
    flags: &str,
    update: &mut impl FnMut(ValuePlace, &mut String) -> Result<(), LabError>,
    moved: &mut Vec<(String, String)>,
) -> Result<String, LabError> {
    let mut updated = String::new();
    for piece in flags.split_inclusive(char::is_whitespace) {
        let word = piece.trim_end();
        let flag = JvmFlag::parse(word);
        let mut value = flag.value.to_owned();
        if !value.is_empty() {
            update(ValuePlace::Flag(flag.name.to_owned()), &mut value)?;
        }

        if value.contains(char::is_whitespace) {
            let Some(property) = flag.property().filter(|name| names_file(name)) else {
                let name = flag.name.trim_end_matches('=');
                let cause =
                    format!("the value of {name} has a blank, at which JVM flags are split");
                return Err(LabError::usage(cause).hint("pass the setting with --set instead"));
            };
            moved.push((key_of_property(property).to_owned(), value));
            continue;
        }
        updated.extend([flag.name, &value, &piece[word.len()..]]);
    }
    Ok(updated)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flag_whose_path_gets_a_blank_becomes_an_entry() {
        let flags = "-Da -Dzookeeper.ssl.keyStore.location=k -Djava.security.auth.login.config=j";
        let mut settings = Settings {
            jvm: vec![flags.to_owned()],
            ..Settings::default()
        };
        let move_file = |_: &ValuePlace, name: &str| Ok(Some(format!("/my job/{name}")));
        settings.replace_values(move_file).unwrap();

        let properties = settings.system_properties();
        assert_eq!(properties["zookeeper.ssl.keyStore.location"], "/my job/k");
        assert_eq!(properties["java.security.auth.login.config"], "/my job/j");
        assert_eq!(settings.jvm, ["-Da "]);
    }

    #[test]
    fn existing_files_get_absolute_paths_in_every_kind_of_setting() {
        let settings_with = |path: &str| Settings {
            config: vec![
                ("ssl.keyStore.location".to_owned(), path.to_owned()),
                ("ssl.trustStore.location".to_owned(), "missing".to_owned()),
                ("other".to_owned(), "Cargo.toml".to_owned()),
            ],
            env: vec![("JVMFLAGS".to_owned(), format!("-Da.location={path}"))],
            jvm: vec![format!("-Xmx1g  -Djava.security.krb5.conf={path} -Da")],
            ..Settings::default()
        };

        let mut settings = settings_with("Cargo.toml");
        settings.make_paths_absolute().unwrap();
        let absolute = std::path::absolute("Cargo.toml").unwrap();
        assert_eq!(settings, settings_with(absolute.to_str().unwrap()));
    }
}
