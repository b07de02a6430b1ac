//! Derives the numbers of voters and observers, and the tick, from a configuration.

use std::collections::BTreeSet;
use std::fmt;
use std::path::Path;

use zkd_config::{Config, Membership};
use zklab_base::error::LabError;

use super::entries::{self, Entry, EntrySource};
use super::files::ConfigDir;

/// The most voters, and the most observers, that a scenario can have.
const COUNT_MAX: u8 = 25;
/// The longest `tickTime` that a scenario can have.
const TICK_MAX_MS: u64 = 60_000;

/// The size of an ensemble, and its unit of time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EnsembleShape {
    /// Number of voters.
    pub voters: u8,
    /// Number of observers.
    pub observers: u8,
    /// `tickTime`, in milliseconds.
    pub tick_ms: u64,
}

impl fmt::Display for EnsembleShape {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.voters, self.observers) {
            (1, 0) => write!(f, "1 standalone server")?,
            (voters, 0) => write!(f, "{voters} voters")?,
            (voters, 1) => write!(f, "{voters} voters, 1 observer")?,
            (voters, observers) => write!(f, "{voters} voters, {observers} observers")?,
        }
        write!(f, ", tickTime {} ms", self.tick_ms)
    }
}

/// Returns the shape, and a note if the lab's nodes have other numbers than the servers.
pub(super) fn read(
    file: &Path,
    entries: &[Entry],
    dir: &ConfigDir,
) -> Result<(EnsembleShape, Option<String>), LabError> {
    let (members, lines) = read_members(entries, dir)?;
    if let Some(line) = lines.iter().find(|line| !line.key.starts_with("server."))
        && !has_majority_quorums(&members)
    {
        let error = line.error("a lab has only majority quorums, without groups or weights");
        return Err(error.hint("remove the group and weight lines from a copy of the file"));
    }

    let count = |ids: &BTreeSet<_>| {
        let count = u8::try_from(ids.len())
            .ok()
            .filter(|count| *count <= COUNT_MAX);
        count.ok_or_else(|| {
            lines[0].error(&format!(
                "a lab copies at most {COUNT_MAX} voters and as many observers"
            ))
        })
    };
    let shape = EnsembleShape {
        voters: count(&members.voters())?.max(1),
        observers: count(&members.observers())?,
        tick_ms: read_tick_ms(entries)?,
    };

    // The lab's defaults would hide that no server starts with this file.
    let mut limits = ["initLimit", "syncLimit"].into_iter();
    if let Some(key) = limits.find(|key| shape.voters > 1 && entries::find(entries, key).is_none())
    {
        let cause = format!(
            "{}: {key} is missing, but an ensemble needs it",
            file.display()
        );
        return Err(LabError::usage(cause).hint("add it to the file"));
    }
    Ok((shape, describe_new_numbers(&members)))
}

/// Returns true if the configuration has a TLS port for clients, also one in its member list.
pub(super) fn has_secure_port(entries: &[Entry], dir: &ConfigDir) -> bool {
    let port = entries::find(entries, "secureClientPort");
    let members = read_members(entries, dir).map(|(members, _)| members);
    let mut servers = members.unwrap_or_default().servers.into_values();
    port.is_some_and(|port| port.value != "0") || servers.any(|spec| spec.secure_client.is_some())
}

/// Returns the member list and its lines, which are in the dynamic file if there is one.
fn read_members(entries: &[Entry], dir: &ConfigDir) -> Result<(Membership, Vec<Entry>), LabError> {
    let mut lines = match entries::find(entries, "dynamicConfigFile") {
        Some(entry) => entries::read_lines(&dir.require_file(entry)?)?,
        None => entries.to_vec(),
    };
    lines.retain(|line| {
        let mut families = ["server.", "group.", "weight."].into_iter();
        line.source == EntrySource::Line && families.any(|start| line.key.starts_with(start))
    });
    let Some(first) = lines.first() else {
        return Ok((Membership::default(), lines));
    };

    // Each entry keeps its line, so that an error names it.
    let mut text = String::new();
    for line in &lines {
        let skipped = line
            .place
            .line
            .unwrap_or(0)
            .saturating_sub(text.lines().count() + 1);
        text += &format!("{}{}={}\n", "\n".repeat(skipped), line.key, line.value);
    }
    let members = Membership::parse_file(&text, &first.place.name);
    let members = members.map_err(|error| LabError::usage(error.to_string()))?;
    Ok((members, lines))
}

/// Returns true unless groups or weights make other sets of voters a quorum than a majority.
fn has_majority_quorums(members: &Membership) -> bool {
    let weights = BTreeSet::from_iter(members.voters().into_iter().map(|id| members.weight(id)));
    members.groups.len() <= 1 && weights.len() == 1
}

fn read_tick_ms(entries: &[Entry]) -> Result<u64, LabError> {
    let Some(entry) = entries::find(entries, "tickTime") else {
        return Ok(Config::default().tick_time_ms);
    };
    let tick_ms = entry.value.parse().ok();
    let tick_ms = tick_ms.filter(|tick_ms| (1..=TICK_MAX_MS).contains(tick_ms));
    tick_ms.ok_or_else(|| entry.error(&format!("expected milliseconds from 1 to {TICK_MAX_MS}")))
}

/// A lab numbers its voters from 1, and then its observers.
fn describe_new_numbers(members: &Membership) -> Option<String> {
    let ids = members.voters().into_iter().chain(members.observers());
    let names = (1..)
        .zip(ids)
        .map(|(number, id): (u8, _)| (number.to_string(), id.to_string()));
    let moved = names.filter(|(number, id)| number != id);

    let moved = Vec::from_iter(moved.map(|(number, id)| format!("server.{id} is n{number}")));
    (!moved.is_empty()).then(|| format!("renumbered: {}", moved.join(", ")))
}
