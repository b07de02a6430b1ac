//! Visits the values of settings, wherever they are given, and resolves those that name files.
//!
//! A server runs in its node's directory, so it needs absolute paths.

use std::path::Path;

use zklab_base::error::LabError;

use super::Settings;

/// Endings of the keys whose values are files that a server only reads.
const FILE_KEY_SUFFIXES: [&str; 5] = [
    ".location",
    ".passwordPath",
    "java.security.auth.login.config",
    "java.security.krb5.conf",
    "oraclePath",
];

/// Returns true if the value of a setting or a JVM property is a file that a server reads.
#[must_use]
pub fn names_file(key: &str) -> bool {
    FILE_KEY_SUFFIXES.iter().any(|end| key.ends_with(end))
}

impl Settings {
    /// Replaces the value of each `zoo.cfg` entry, variable, `-D` flag and credential. `replace` gets
    /// the key and the value, and returns `None` to keep the value.
    ///
    /// # Errors
    /// Fails if `replace` does, or returns a value that a flag cannot have.
    pub fn replace_values(
        &mut self,
        mut replace: impl FnMut(&str, &str) -> Result<Option<String>, LabError>,
    ) -> Result<(), LabError> {
        for (key, value) in self.config.iter_mut().chain(&mut self.env) {
            if let Some(new) = replace(key, value)? {
                *value = new;
            }
        }

        for identity in &mut self.auth {
            if let Some(new) = replace("--auth password", identity)? {
                *identity = new;
            }
        }
        if let Some(file) = &mut self.jaas
            && let Some(new) = replace("jaas.location", &file.to_string_lossy())?
        {
            *file = new.into();
        }

        let variables = self.env.iter_mut().map(|(_, value)| value);
        for flags in variables.chain(&mut self.jvm) {
            *flags = replace_in_flags(flags, &mut replace)?;
        }
        Ok(())
    }

    /// Makes the paths of the files that exist here absolute. Any other relative path can still
    /// name a file in each node's directory.
    ///
    /// # Errors
    /// Fails if a JVM flag would get a path with a blank.
    pub fn make_paths_absolute(&mut self) -> Result<(), LabError> {
        self.replace_values(|key, value| {
            let path = Some(Path::new(value)).filter(|path| names_file(key) && path.is_file());
            let path = path.and_then(|path| std::path::absolute(path).ok());
            Ok(path.map(|path| path.display().to_string()))
        })
    }
}

fn replace_in_flags(
    flags: &str,
    replace: &mut impl FnMut(&str, &str) -> Result<Option<String>, LabError>,
) -> Result<String, LabError> {
    let mut replaced = String::new();
    for piece in flags.split_inclusive(char::is_whitespace) {
        let word = piece.trim_end();
        let Some((key, value)) = word
            .strip_prefix("-D")
            .and_then(|flag| flag.split_once('='))
        else {
            replaced.push_str(piece);
            continue;
        };

        let value = replace(key, value)?.unwrap_or_else(|| value.to_owned());
        if value.contains(char::is_whitespace) {
            let cause = format!("the path in -D{key} has a blank, at which JVM flags are split");
            return Err(LabError::usage(cause).hint("move the file to a path without blanks"));
        }
        replaced.extend(["-D", key, "=", &value, &piece[word.len()..]]);
    }
    Ok(replaced)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn existing_files_get_absolute_paths_in_every_kind_of_setting() {
        let settings_with = |path: &str| Settings {
            auth: Vec::new(),
            jaas: None,
            config: vec![
                ("ssl.keyStore.location".to_owned(), path.to_owned()),
                ("ssl.trustStore.location".to_owned(), "missing".to_owned()),
                ("other".to_owned(), "Cargo.toml".to_owned()),
            ],
            env: vec![("JVMFLAGS".to_owned(), format!("-Da.location={path}"))],
            jvm: vec![format!("-Xmx1g  -Djava.security.krb5.conf={path} -Da")],
        };

        let mut settings = settings_with("Cargo.toml");
        settings.make_paths_absolute().unwrap();
        let absolute = std::path::absolute("Cargo.toml").unwrap();
        assert_eq!(settings, settings_with(absolute.to_str().unwrap()));
    }
}
