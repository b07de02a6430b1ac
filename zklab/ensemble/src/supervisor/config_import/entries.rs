//! Reads the entries of a `zoo.cfg`, and the JVM flags in the scripts beside it.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Read;
use std::path::Path;

use zkd_config::{
    Config, FLAG_VARIABLES, Script, ShellVariables, SourceLocation, system_properties,
};
use zklab_base::error::LabError;

use super::files::ConfigDir;
use crate::node::secrets::conceal_flags;

/// The scripts that `zkEnv.sh` and Debian's service read, in their order.
const SCRIPT_NAMES: [&str; 3] = ["environment", "zookeeper-env.sh", "java.env"];
/// A longer file is no configuration.
const LENGTH_MAX: u64 = 1 << 20;

/// Starts of the JVM properties that change what a server does for its clients and peers.
const SERVER_PROPERTIES: [&str; 7] = [
    "zookeeper.",
    "jute.",
    "readonlymode.",
    "znode.",
    "fsync.",
    "java.security.",
    "jdk.tls.",
];
/// Starts of the properties among those that only direct the server log or JMX.
const LOG_PROPERTIES: [&str; 5] = [
    "zookeeper.log.",
    "zookeeper.root.logger",
    "zookeeper.tracelog.",
    "zookeeper.auditlog.",
    "zookeeper.jmx.",
];

/// Syntax in which an entry was given.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum EntrySource {
    /// A line of `zoo.cfg`.
    Line,
    /// A flag `-DKEY=VALUE`.
    Property,
    /// Any other flag. Its whole text is the key.
    JvmOption,
}

/// One setting of the original server.
#[derive(Clone, Debug)]
pub(super) struct Entry {
    pub(super) source: EntrySource,
    pub(super) key: String,
    pub(super) value: String,
    pub(super) place: SourceLocation,
}

impl Entry {
    /// Returns the key as a line of `zoo.cfg` has it.
    pub(super) fn bare_key(&self) -> &str {
        self.key.strip_prefix("zookeeper.").unwrap_or(&self.key)
    }

    /// Returns false for a flag that may name the original's files, agents or ports.
    pub(super) fn is_for_zookeeper(&self) -> bool {
        let is_among = |starts: &[&str]| starts.iter().any(|start| self.key.starts_with(start));
        match self.source {
            EntrySource::Line => true,
            EntrySource::Property => is_among(&SERVER_PROPERTIES) && !is_among(&LOG_PROPERTIES),
            EntrySource::JvmOption => is_among(&["-Xmx"]),
        }
    }

    /// Returns the name for a list, in which related keys are one item.
    pub(super) fn name(&self) -> String {
        match (self.source, self.key.rsplit_once('.')) {
            (EntrySource::JvmOption, _) => conceal_flags(&self.key),
            (_, Some((family, id))) if id.parse::<u64>().is_ok() => format!("{family}.N"),
            (_, Some((store, _))) if store.ends_with("Store") => format!("{store}.*"),
            _ if self.key.starts_with("metricsProvider.") => "metricsProvider.*".to_owned(),
            _ => self.key.clone(),
        }
    }

    pub(super) fn error(&self, reason: &str) -> LabError {
        LabError::usage(format!("{}: {}: {reason}", self.place, self.key))
    }
}

/// Returns the entry that applies for a key.
pub(super) fn find<'a>(entries: &'a [Entry], key: &str) -> Option<&'a Entry> {
    let mut lines = entries.iter();
    lines.rfind(|entry| entry.source == EntrySource::Line && entry.key == key)
}

/// Returns the entries of the configuration `file` and its scripts, and notes about the scripts.
pub(super) fn read(file: &Path, dir: &ConfigDir) -> Result<(Vec<Entry>, Vec<String>), LabError> {
    let mut entries = read_lines(file)?;
    let essential = ["dataDir", "clientPort", "tickTime", "initLimit"];
    if essential.iter().all(|key| find(&entries, key).is_none()) {
        let cause = format!(
            "{} is not a zoo.cfg: it has none of {}",
            file.display(),
            essential.join(", ")
        );
        return Err(LabError::usage(cause).hint("--from takes a server's zoo.cfg or its dataDir"));
    }

    let mut notes = Vec::new();
    entries.extend(read_flags(dir, &mut notes)?);
    Ok((entries, notes))
}

/// Returns the entries of a file in Java's properties format, in the order of their lines.
pub(super) fn read_lines(file: &Path) -> Result<Vec<Entry>, LabError> {
    let name = file.display().to_string();
    let text = read_text(file)?;

    // A file without properties may have a syntax error, which only the whole parser reports.
    let properties = system_properties(&[], &text);
    if properties.is_empty()
        && let Err(error) = Config::parse(&text, &name)
        && (error.problems.iter()).any(|problem| problem.place.line.is_some())
    {
        return Err(LabError::usage(error.to_string()));
    }

    let mut lines = BTreeMap::new();
    for (number, line) in (1..).zip(text.lines()) {
        let keys = system_properties(&[], line).into_keys();
        lines.extend(keys.map(|key| (key, number)));
    }

    let to_entry = |(key, value): (String, String)| Entry {
        source: EntrySource::Line,
        place: SourceLocation {
            name: name.clone(),
            line: lines.get(&key).copied(),
        },
        key: key.replacen("zookeeper.", "", 1),
        value,
    };
    let mut entries = Vec::from_iter(properties.into_iter().map(to_entry));
    entries.sort_by_key(|entry| entry.place.line);
    Ok(entries)
}

/// Returns the flags that the scripts assign with plain assignments.
fn read_flags(dir: &ConfigDir, notes: &mut Vec<String>) -> Result<Vec<Entry>, LabError> {
    let mut shell = ShellVariables::default();
    // A blank in the copy's path would split a flag. Files are looked up in that directory anyway.
    let own_dir = Some(dir.path().display().to_string());
    let own_dir = own_dir.filter(|path| !path.contains(char::is_whitespace));
    let own_dir = own_dir.unwrap_or_else(|| ".".to_owned());
    shell.values.insert("ZOOCFGDIR".to_owned(), own_dir);

    let mut scripts = Vec::new();
    let paths = SCRIPT_NAMES.map(|name| dir.path().join(name));
    for path in paths.iter().filter(|path| path.is_file()) {
        let script = Script {
            path: path.display().to_string(),
            text: read_text(path)?.replace("\r\n", "\n"),
        };
        if let Err(place) = shell.assign_from(&script) {
            notes.push(format!(
                "not read: {place} and the lines after it, because zklab runs no commands; pass \
                 their flags with --jvm"
            ));
        }
        scripts.push(script);
    }

    let mut flags = Vec::new();

    for variable in ["JAVA_OPTS"].iter().chain(&FLAG_VARIABLES) {
        let text = match (*variable, shell.get(variable)) {
            ("ZK_SERVER_HEAP", megabytes) if !megabytes.is_empty() => format!("-Xmx{megabytes}m"),
            (_, text) => text.to_owned(),
        };
        for word in text.split_whitespace().filter(|word| word.starts_with('-')) {
            let flag = parse_flag(word, &scripts);
            // The evaluator leaves NUL where a command's output would be.
            if word.contains('\0') && flag.is_for_zookeeper() {
                let reason = "the value comes from a command, which zklab does not run";
                return Err(flag
                    .error(reason)
                    .hint("write the value into a copy of the script"));
            }

            flags.push(flag);
        }
    }
    Ok(flags)
}

fn parse_flag(word: &str, scripts: &[Script]) -> Entry {
    let (source, key, value) = match word.strip_prefix("-D") {
        Some(property) => {
            let (key, value) = property.split_once('=').unwrap_or((property, ""));
            (EntrySource::Property, key, value)
        }
        None => (EntrySource::JvmOption, word, ""),
    };

    let place = scripts.iter().rev().find_map(|script| {
        let mut lines = (1..).zip(script.text.lines());
        let (number, _) = lines.find(|(_, line)| line.contains(key) && !line.starts_with('#'))?;
        Some(script.location(number))
    });
    Entry {
        source,
        key: key.replace('\0', "…"),
        value: value.to_owned(),
        place: place.unwrap_or_else(|| SourceLocation::without_line("the JVM flags")),
    }
}

/// Reads a file as UTF-8, or else as Latin-1, which Java assumes.
fn read_text(file: &Path) -> Result<String, LabError> {
    let mut bytes = Vec::new();
    File::open(file)
        .and_then(|opened| opened.take(LENGTH_MAX).read_to_end(&mut bytes))
        .map_err(|error| LabError::usage(format!("cannot read {}: {error}", file.display())))?;
    if bytes.contains(&0) || bytes.len() as u64 == LENGTH_MAX {
        let cause = format!("{} is not a text file in UTF-8 or Latin-1", file.display());
        return Err(LabError::usage(cause).hint("--from takes a server's zoo.cfg or its dataDir"));
    }

    zkd_config::decode_text(bytes)
        .map_err(|why| LabError::usage(format!("{}: {why}", file.display())))
}
