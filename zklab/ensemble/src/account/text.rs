//! The sentences of the account, which all views share.

use std::collections::{BTreeMap, BTreeSet};

use zkd_proto::event::SyncMode;

use super::{Account, CatchUpCause, Election, IncidentStep, NodeCatchUp, length_us};
use crate::clock::ms;
use crate::event::election::Criterion;

/// Number of a step's elections up to which each has a line.
const ELECTIONS_LISTED_MAX: usize = 3;

/// Formats milliseconds as `2.1 ms`, `61 ms` or `12.0 s`.
#[must_use]
pub fn format_ms(ms: f64) -> String {
    if ms < 10.0 {
        format!("{ms:.1} ms")
    } else if ms < 10_000.0 {
        format!("{ms:.0} ms")
    } else {
        format!("{:.1} s", ms / 1000.0)
    }
}

/// Formats a duration in microseconds like [`format_ms`].
#[must_use]
pub fn format_span(us: u64) -> String {
    format_ms(ms(us))
}

/// Formats a size as `812 B`, `14.1 kB` or `1.2 MB`.
#[must_use]
pub fn format_size(count: u64) -> String {
    let (unit, name) = match count {
        0..1_000 => return format!("{count} B"),
        1_000..1_000_000 => (1e3, "kB"),
        1_000_000..1_000_000_000 => (1e6, "MB"),
        _ => (1e9, "GB"),
    };
    format!("{:.1} {name}", count as f64 / unit)
}

/// Formats a time since the start of the lab, such as `4.4 s`.
#[must_use]
pub fn format_time(us: u64) -> String {
    format!("{:.1} s", us as f64 / 1e6)
}

/// Joins up to 7 names with spaces and counts the rest. An empty list yields "itself", for a leader
/// that is its own quorum.
#[must_use]
pub fn join_names<T: std::fmt::Display>(nodes: &[T]) -> String {
    const SHOWN_MAX: usize = 7;
    let names: Vec<String> = nodes
        .iter()
        .take(SHOWN_MAX)
        .map(ToString::to_string)
        .collect();
    match nodes.len() {
        0 => "itself".to_owned(),
        1..=SHOWN_MAX => names.join(" "),
        count => format!("{} and {} more", names.join(" "), count - SHOWN_MAX),
    }
}

fn format_count(count: u64, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

fn format_times(count: usize) -> String {
    match count {
        1 => "once".to_owned(),
        2 => "twice".to_owned(),
        _ => format!("{count} times"),
    }
}

impl Account {
    /// Describes the settings, such as `settings: syncLimit=8`, if they were recorded.
    pub fn describe_settings(&self) -> Option<String> {
        let settings = self.settings.as_ref()?;
        if settings.is_empty() {
            return Some("default settings".to_owned());
        }
        Some(format!("settings: {}", settings.join(" ")))
    }

    /// Sums up the elections and the outages in one line.
    pub fn summary(&self) -> String {
        let elections = self.elections();
        let mut text = match elections.len() {
            0 => "no election since the start".to_owned(),
            count => format_count(count as u64, "election") + " since the start",
        };
        let first = self.first_leader.as_ref().map(|election| election.epoch);
        match (first, elections.last().map(|election| election.epoch)) {
            (Some(first), Some(last)) => text += &format!(", epoch {first} → {last}"),
            (Some(only), None) | (None, Some(only)) => text += &format!(", epoch {only}"),
            (None, None) => {}
        }

        let outages = self.outages().map(|outage| outage.during(self.end_us));
        let lengths_us = Vec::from_iter(outages.map(|outage| length_us(&outage)));
        let total = format_span(lengths_us.iter().sum());
        match lengths_us.len() {
            0 => format!("{text}; no loss of the quorum was seen"),
            1 => format!("{text}; no quorum once, for {total}"),
            count => format!("{text}; no quorum {}, {total} in all", format_times(count)),
        }
    }
}

impl Election {
    /// Describes the result, such as `n5 leads epoch 2: highest id in a tie`.
    pub fn describe(&self) -> String {
        let Some(leader) = self.leader else {
            return format!("epoch {} began; its leader was not observed", self.epoch);
        };
        let why = match self.decided_by {
            Some(Criterion::Epoch) => ": newest epoch",
            Some(Criterion::Zxid) => ": newest zxid",
            Some(Criterion::Id) => ": highest id in a tie",
            None => "",
        };
        format!("{leader} leads epoch {}{why}", self.epoch)
    }
}

impl IncidentStep {
    /// Describes the step itself, such as `isolate leader (n5), healed at 26.3 s`.
    pub fn heading(&self) -> String {
        match self.healed_us {
            Some(us) => format!("{}, healed at {}", self.what, format_time(us)),
            None if self.is_active => format!("{}, not healed", self.what),
            None => self.what.clone(),
        }
    }

    /// Describes what followed the step, until `end_us`.
    pub fn findings(&self, end_us: u64) -> Vec<String> {
        let mut lines = Vec::from_iter(self.describe_outages(end_us));

        let mut elections = &self.elections[..];
        if elections.len() > ELECTIONS_LISTED_MAX {
            lines.push(format!("{} elections; the last:", elections.len()));
            elections = &elections[elections.len() - 1..];
        }
        lines.extend(elections.iter().map(Election::describe));

        lines.extend(describe_catch_ups(&self.catch_ups, end_us));
        lines
    }

    /// Describes the time without quorum and the write pause, if there is either.
    pub fn describe_outages(&self, end_us: u64) -> Option<String> {
        let pause = (self.write_pause_us.as_ref()).map(|pause| format_span(length_us(pause)));
        let Some(last) = self.outages.last() else {
            return pause.map(|pause| format!("longest write pause {pause}"));
        };

        let outages = self.outages.iter().map(|outage| outage.during(end_us));
        let total_us: u64 = outages.map(|outage| length_us(&outage)).sum();
        let total = format_span(total_us);
        let mut text = match self.outages.len() {
            1 => format!("no quorum for {total}"),
            count => format!("no quorum {}, {total} in all", format_times(count)),
        };
        if last.to_us.is_none() {
            text += " so far";
        }

        // The detection is worth a remark if it takes most of the time.
        let detection_us = last.noticed_us.map(|us| us.saturating_sub(last.from_us));
        match detection_us {
            _ if self.outages.len() > 1 => {}
            Some(us) if us * 2 > total_us => {
                text += &format!(", of which {} until the servers noticed", format_span(us));
            }
            _ => {}
        }

        match (pause, self.outages.len()) {
            (Some(pause), 1) => Some(format!("{text}; write pause {pause}")),
            (Some(pause), _) => Some(format!("{text}; longest write pause {pause}")),
            (None, _) => Some(text),
        }
    }
}

/// Describes catch-ups. Those that ended in the same way, by the same means, share a line.
pub fn describe_catch_ups<'c>(
    catch_ups: impl IntoIterator<Item = &'c NodeCatchUp>,
    end_us: u64,
) -> Vec<String> {
    let mut groups: BTreeMap<_, Vec<&NodeCatchUp>> = BTreeMap::new();
    for catch_up in catch_ups {
        let end = (catch_up.to_us.is_none(), catch_up.is_interrupted);
        let means = (
            catch_up.sync.map(|sync| sync.mode as u8),
            catch_up.has_rejoined,
        );
        let group = groups.entry((end, catch_up.after, means)).or_default();
        group.push(catch_up);
    }
    let describe = |group: &Vec<&NodeCatchUp>| describe_group(group, end_us);
    groups.values().map(describe).collect()
}

fn describe_group(group: &[&NodeCatchUp], end_us: u64) -> String {
    let first = group[0];
    let nodes = BTreeSet::from_iter(group.iter().map(|catch_up| catch_up.node));
    let names = join_names(&Vec::from_iter(nodes.iter().copied()));
    let lengths_us = group.iter().map(|catch_up| catch_up.length_us(end_us));
    let longest = format_span(lengths_us.max().unwrap_or(0));

    let origin = match first.after {
        CatchUpCause::Quorum => "the quorum's return",
        CatchUpCause::Start => "the start",
        CatchUpCause::Heal => "the heal",
        CatchUpCause::Dropout => "losing the leader",
    };
    let text = match (first.to_us, first.is_interrupted, group.len()) {
        (None, ..) => format!("{names} still catching up, {longest} after {origin}"),
        (_, true, _) => format!("{names} had not caught up {longest} after {origin}"),
        (.., 1) if first.after == CatchUpCause::Start => format!("{names} caught up in {longest}"),
        (.., 1) => format!("{names} caught up {longest} after {origin}"),
        _ => format!("{names} caught up within {longest} of {origin}"),
    };

    match describe_means(group) {
        Some(means) => format!("{text}: {means}"),
        None if first.to_us.is_some() && !first.is_interrupted && first.has_rejoined => {
            format!("{text}; the means were not observed")
        }
        None => text,
    }
}

/// Describes how a group of servers was synchronized, with the largest amounts.
fn describe_means(group: &[&NodeCatchUp]) -> Option<String> {
    let amount = |of: fn(&NodeCatchUp) -> Option<u64>, format: fn(u64) -> String| {
        let amounts: BTreeSet<u64> = group.iter().map(|each| of(each)).collect::<Option<_>>()?;
        let bound = if amounts.len() > 1 { "up to " } else { "" };
        Some((
            *amounts.last()?,
            bound.to_owned() + &format(*amounts.last()?),
        ))
    };
    let txns = |count| format_count(count, "transaction");

    let Some(sync) = group[0].sync else {
        let (_, lacked) = amount(|each| each.lacked, txns)?;
        return Some(format!("kept serving, {lacked} behind"));
    };

    let mut parts = vec![format!("{:?}", sync.mode).to_uppercase()];
    parts.extend(amount(|each| each.snapshot_bytes, format_size).map(|(_, size)| size));
    match amount(|each| each.sync?.discarded, txns) {
        Some((1.., discarded)) => parts.push(format!("discarded {discarded}")),
        None if sync.mode == SyncMode::Trunc => parts.push("discarded an unknown number".into()),
        _ => {}
    }
    match (amount(|each| each.sync?.received, txns), sync.mode) {
        (Some((0, _)), SyncMode::Diff) => parts.push("lacked nothing".to_owned()),
        (Some((1.., received)), SyncMode::Diff) => parts.push(received),
        (Some((1.., received)), _) => parts.push(format!("received {received}")),
        (None, SyncMode::Diff) => parts.push("amount unknown".to_owned()),
        _ => {}
    }
    Some(parts.join(", "))
}
