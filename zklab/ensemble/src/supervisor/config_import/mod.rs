//! Turns a server's `zoo.cfg`, and the scripts beside it, into the options of a lab, for `--from`.
//!
//! Invariants:
//! - The files are only read, and no script is run.
//! - No address or directory of the original reaches a server of the lab.
//! - Every entry is kept, is named in the notes, or is rejected with its line.

mod entries;
mod files;
mod shape;
#[cfg(test)]
mod tests;

use std::path::{Path, PathBuf};

use zklab_base::error::LabError;

use self::entries::{Entry, EntrySource};
use self::files::ConfigDir;
pub use self::shape::EnsembleShape;
use super::import::ImportSource;
use crate::node::Settings;
use crate::node::config::{SERVER_DEFAULTS, escape_value};
use crate::node::setting_values::names_file;
use crate::node::settings::{is_jvm_property, parse_setting};
use crate::node::tls::SECURE_CLIENT_PORT;

/// Starts of the keys that say where a server listens, and who its peers are.
const ADDRESS_KEYS: [&str; 10] = [
    "server.",
    "group.",
    "weight.",
    "peerType",
    "standaloneEnabled",
    "dynamicConfigFile",
    "clientPortAddress",
    "secureClientPort",
    "quorumListenOnAllIPs",
    "admin.serverAddress",
];

/// Starts of the keys, after `ssl.` or `ssl.quorum.`, that only work with the original's
/// certificates.
const CERTIFICATE_KEYS: [&str; 7] = [
    "keyStore.",
    "trustStore.",
    "client.keyStore.",
    "server.trustStore.",
    "context.supplier.class",
    "crl",
    "ocsp",
];

/// What the values of `--from` give a lab.
#[derive(Clone, Debug, Default)]
pub struct LabImport {
    /// The configuration, if one of the values is a file.
    pub config: Option<ImportedConfig>,
    /// The data: that of a directory, or else that of the configuration.
    pub data: Option<ImportSource>,
}

/// The part of a server's configuration that a lab keeps.
#[derive(Clone, Debug)]
pub struct ImportedConfig {
    /// The numbers of servers, and their `tickTime`.
    pub shape: EnsembleShape,
    /// Lines for the user about what was kept and replaced. They contain no value of a setting.
    pub notes: Vec<String>,
    settings: Settings,
    /// The entries that `settings` has.
    kept: Vec<Entry>,
    /// The entries that `settings` only validates.
    omitted: Vec<Entry>,
}

/// Reason why the lab does not keep an entry, in the order of the notes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Replacement {
    Address,
    Directory,
    Certificate,
    Access,
    SuperUser,
    Metrics,
    OfProcess,
}

impl Replacement {
    fn of(entry: &Entry) -> Option<Self> {
        let key = entry.bare_key();
        let tls_key = key.strip_prefix("ssl.quorum.").or(key.strip_prefix("ssl."));
        let starts_with_any =
            |key: &str, starts: &[&str]| starts.iter().any(|start| key.starts_with(start));

        Some(match key {
            _ if !entry.is_for_zookeeper() => Self::OfProcess,
            "clientPort" => Self::Address,
            _ if starts_with_any(key, &ADDRESS_KEYS) => Self::Address,
            "dataDir" | "dataLogDir" => Self::Directory,
            _ if tls_key.is_some_and(|key| starts_with_any(key, &CERTIFICATE_KEYS)) => {
                Self::Certificate
            }
            _ if key.starts_with("metricsProvider.") => Self::Metrics,
            "4lw.commands.whitelist" => Self::Access,
            "DigestAuthenticationProvider.superDigest" => Self::SuperUser,
            _ => return None,
        })
    }

    fn heading(self) -> &'static str {
        match self {
            Self::Address => "replaced by the lab's addresses",
            Self::Directory => "replaced by the lab's directories",
            Self::Certificate => "replaced by certificates from the lab's CA",
            Self::Access => "replaced, so that the lab can inspect its servers",
            Self::SuperUser => "replaced by the lab's super user, unless --auth logs in as yours",
            Self::Metrics => "left out, because a downloaded Apache release lacks the classes",
            Self::OfProcess => "left out, as options of the original's JVM",
        }
    }
}

impl LabImport {
    /// Reads the values of `--from`, and that of `--from-logs`.
    ///
    /// # Errors
    /// Fails if there are two files or two directories, or a lab cannot copy the configuration.
    pub fn open(paths: &[PathBuf], logs: Option<&Path>) -> Result<Self, LabError> {
        let (files, dirs): (Vec<_>, Vec<_>) =
            (paths.iter()).partition(|path| path.exists() && !path.is_dir());
        if let ([first, second, ..], _) | (_, [first, second, ..]) = (&files[..], &dirs[..]) {
            let missing = paths.iter().find(|path| !path.exists());
            let cause = match missing {
                Some(missing) => format!("{} does not exist", missing.display()),
                None => format!(
                    "cannot import both {} and {}",
                    first.display(),
                    second.display()
                ),
            };
            return Err(LabError::usage(cause).hint("--from takes one zoo.cfg and one dataDir"));
        }

        let data = dirs.first().map(|dir| ImportSource {
            dir: (*dir).clone(),
            logs: logs.map(Path::to_owned),
        });
        let Some(file) = files.first() else {
            return Ok(Self { config: None, data });
        };

        let dir = ConfigDir::of(file);
        let (entries, script_notes) = entries::read(file, &dir)?;
        let mut config = ImportedConfig::new(file, &entries, &dir)?;
        config.notes.extend(script_notes);

        let data = match data {
            Some(data) => Some(data),
            None => dir.find_data(&entries, logs)?,
        };
        config.notes.push(match &data {
            Some(data) => data.find()?.describe(),
            None => "no data: its dataDir has none on this host; add --from DIR for a copy".into(),
        });

        let config = Some(config);
        Ok(Self { config, data })
    }
}

impl ImportedConfig {
    fn new(file: &Path, entries: &[Entry], dir: &ConfigDir) -> Result<Self, LabError> {
        let (shape, shape_note) = shape::read(file, entries, dir)?;
        let mut config = Self {
            shape,
            notes: Vec::new(),
            settings: Settings::default(),
            kept: Vec::new(),
            omitted: Vec::new(),
        };

        // The lab adds its own CA to the CAs of the clients.
        let is_trust_store = |entry: &&Entry| entry.bare_key().starts_with("ssl.trustStore.");
        let mut trust_files = (entries.iter().filter(is_trust_store))
            .filter(|entry| names_file(&entry.key) && !entry.value.is_empty());
        let has_trust_store = trust_files.all(|entry| dir.find_file(&entry.value).is_some());

        let mut replaced = Vec::new();
        for entry in entries
            .iter()
            .filter(|entry| entry.bare_key() != "tickTime")
        {
            match Replacement::of(entry) {
                Some(reason) if !(has_trust_store && is_trust_store(&entry)) => {
                    replaced.push((reason, entry.name()));
                    config.omit(entry, reason);
                }
                _ => config.keep(entry, dir)?,
            }
        }

        let heading = format!(
            "{}: {shape}; kept {} settings",
            file.display(),
            config.kept.len()
        );
        config.notes.push(heading);
        config.notes.extend(shape_note);
        config.notes.extend(describe_replacements(replaced));
        config.notes.extend(config.describe_jvm_properties());

        if shape::has_secure_port(entries, dir) {
            let port = SECURE_CLIENT_PORT.to_string();
            config.settings.add_unless_set("secureClientPort", &port);
        }
        for (key, value) in SERVER_DEFAULTS {
            config.settings.add_unless_set(key, value);
        }
        Ok(config)
    }

    fn keep(&mut self, entry: &Entry, dir: &ConfigDir) -> Result<(), LabError> {
        let mut value = entry.value.clone();
        if names_file(&entry.key) && !value.is_empty() {
            value = dir.require_file(entry)?.display().to_string();
        }

        match entry.source {
            EntrySource::Line => {
                let text = format!("{}={}", entry.key, escape_value(&value));
                let setting = parse_setting(&text).map_err(|_| {
                    entry.error("invalid key; correct the line, or make it a comment")
                })?;
                self.settings.config.push(setting);
            }
            // JVM flags are split at blanks.
            EntrySource::Property if value.contains(char::is_whitespace) => {
                let key = crate::node::setting_values::key_of_property(&entry.key);
                self.settings.add_unless_set(key, &value);
            }
            EntrySource::Property => self.settings.jvm.push(format!("-D{}={value}", entry.key)),
            EntrySource::JvmOption => self.settings.jvm.push(entry.key.clone()),
        }
        self.kept.push(entry.clone());
        Ok(())
    }

    /// Remembers an entry that the lab does not apply, unless it has an equivalent of its own.
    fn omit(&mut self, entry: &Entry, reason: Replacement) {
        let is_key_file = entry.key.contains("Store.") || names_file(&entry.key);
        match reason {
            Replacement::Address | Replacement::Directory => return,
            Replacement::Certificate if is_key_file || entry.key.ends_with(".crl") => return,
            _ => {}
        }

        let omitted = &mut self.settings.omitted;
        match entry.source {
            EntrySource::Line => omitted
                .config
                .push((entry.key.clone(), escape_value(&entry.value))),
            EntrySource::Property => omitted
                .flags
                .push(format!("-D{}={}", entry.key, entry.value)),
            EntrySource::JvmOption => omitted.flags.push(entry.key.clone()),
        }
        self.omitted.push(entry.clone());
    }

    /// Names the lines that change more in a lab than they do on an Apache server elsewhere.
    fn describe_jvm_properties(&self) -> Option<String> {
        let lines = self
            .kept
            .iter()
            .filter(|entry| matches!(entry.source, EntrySource::Line));
        let keys = lines.map(|entry| entry.key.as_str());
        let keys = Vec::from_iter(keys.filter(|key| is_jvm_property(key)));
        (!keys.is_empty()).then(|| {
            let keys = keys.join(", ");
            format!("applied by zkd and in a lab, but Apache ignores them in zoo.cfg: {keys}")
        })
    }

    /// Adds the imported settings, so that those which `settings` already has take precedence.
    pub fn add_settings_to(&self, settings: &mut Settings) {
        let mut imported = self.settings.clone();
        let is_given = |key: &String| settings.config.iter().any(|(other, _)| other == key);
        imported.config.retain(|(key, _)| !is_given(key));
        imported.jvm.retain(|flag| !settings.jvm.contains(flag));

        settings.config.splice(..0, imported.config);
        settings.jvm.splice(..0, imported.jvm);
        settings.omitted = imported.omitted;
        settings.keep_original_super_user();
    }

    /// Adds the origin of each imported setting that an error mentions to its hint.
    #[must_use]
    pub fn explain(&self, error: LabError) -> LabError {
        let words = error
            .cause
            .split(|c: char| !c.is_alphanumeric() && !"._-".contains(c));
        let words = Vec::from_iter(words.map(|word| word.trim_end_matches('.')));
        let entries = self.kept.iter().chain(&self.omitted);
        let mentioned = entries.filter(|entry| words.contains(&entry.bare_key()));

        let origins = mentioned.map(|entry| format!("{} sets {}", entry.place, entry.key));
        let mut hints = Vec::from_iter(origins);
        if hints.is_empty() {
            return error;
        }
        hints.extend(error.hint.clone());
        error.hint(hints.join("; "))
    }
}

/// Returns one line for each reason, with the names of its entries.
fn describe_replacements(mut replaced: Vec<(Replacement, String)>) -> Vec<String> {
    replaced.sort();
    replaced.dedup();

    let describe = |group: &[(Replacement, String)]| {
        let names = Vec::from_iter(group.iter().map(|(_, name)| name.as_str()));
        format!("{}: {}", group[0].0.heading(), names.join(", "))
    };
    let groups = replaced.chunk_by(|one, next| one.0 == next.0);
    groups.map(describe).collect()
}
