//! The sentences of the account, which all views share.

use std::collections::BTreeSet;

use zkd_proto::event::SyncMode;
use zklab_base::event::election::Criterion;
use zklab_base::time_text::format_duration;

use crate::model::{
    Account, CatchUpCause, Election, JoinAttempt, JoinOutcome, NodeCatchUp, Outage, OwnerGap,
    QuotedWarning, length_us,
};

/// Difference up to which two times are alike however short they are, in microseconds.
const ALIKE_US: u64 = 10_000;
/// Percentage of `initLimit` from which an attempt to join is listed although it has not failed.
const NOTABLE_JOIN_PERCENT: u64 = 10;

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

pub(crate) fn format_count(count: u64, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

fn format_mode(mode: SyncMode) -> String {
    format!("{mode:?}").to_uppercase()
}

pub(crate) fn so_far(is_open: bool) -> &'static str {
    if is_open { " so far" } else { "" }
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
}

impl Election {
    /// Describes the result, such as `n5 leads epoch 2 (newest zxid)`, followed by `remark`.
    pub(crate) fn describe(&self, remark: &str) -> String {
        let mut text = match self.leader {
            Some(leader) => format!("{leader} leads epoch {}", self.epoch),
            None => format!("an unobserved leader began epoch {}", self.epoch),
        };

        match (self.transferred_by, self.decided_by) {
            (Some(previous), _) => text += &format!(" (transferred from {previous})"),
            (None, Some(Criterion::Epoch)) => text += " (newest epoch)",
            (None, Some(Criterion::Zxid)) => text += " (newest zxid)",
            (None, Some(Criterion::Id)) => text += " (highest id)",
            (None, None) => {}
        }
        text += remark;

        if let Some(lost) = self.lost_history {
            text += &format!(
                "; history was lost: the ensemble had reached {}",
                lost.committed
            );
            text.extend((lost.leader_zxid).map(|zxid| format!(", but this leader only {zxid}")));
        }
        text
    }
}

impl Outage {
    /// Describes the outage until `end_us`, with the election that ended it, if one did.
    pub(crate) fn describe(&self, election: Option<&Election>, end_us: u64) -> String {
        let length = format_duration(length_us(&self.during(end_us)));
        if self.to_us.is_none() {
            return format!("no quorum for {length} so far");
        }

        let mut remark = format!(", after {length} without a quorum");
        if self.healed_us.is_some() && self.healed_us < self.to_us {
            // This is the figure that `quorum_regained_within` reads.
            let regain = format_duration(self.regain_us(end_us));
            remark += &format!(" and {regain} after the last start or heal");
        }
        match election {
            Some(election) => election.describe(&remark),
            None => format!("the leader has a majority again{remark}"),
        }
    }

    pub(crate) fn describe_warning(&self) -> Option<String> {
        let QuotedWarning { nodes, text } = self.warning.as_ref()?;
        Some(format!(
            "most frequent warning, from {}: {text}",
            join_names(nodes)
        ))
    }
}

impl JoinAttempt {
    /// Describes the attempt, if it has failed, needs a snapshot or takes a part of `initLimit`.
    pub(crate) fn describe(&self, end_us: u64) -> Option<String> {
        let length_us = self.length_us(end_us);
        let is_long = (self.init_limit_us)
            .is_some_and(|limit_us| length_us * 100 >= limit_us * NOTABLE_JOIN_PERCENT);
        let is_notable = is_long || self.mode == Some(SyncMode::Snap);

        let node = self.node;
        let length = format_duration(length_us);
        let mode = (self.mode).map(|mode| format!(" ({})", format_mode(mode)));
        let mode = mode.unwrap_or_default();
        let limit =
            (self.init_limit_us).map(|us| format!("; initLimit is {}", format_duration(us)));
        let limit = limit.unwrap_or_default();

        match &self.outcome {
            JoinOutcome::Abandoned(why) => Some(format!(
                "{node} abandoned an attempt to join the leader{mode} after {length}{limit}; \
                 reason: {why}"
            )),
            JoinOutcome::Joined if self.init_limit_us.is_some_and(|us| length_us > us) => {
                Some(format!(
                    "{node} joined the leader{mode} in {length}{limit}, after which Apache ZooKeeper \
                 gives up if its quorum needs this server"
                ))
            }
            JoinOutcome::Joined if is_notable => {
                Some(format!("{node} joined the leader{mode} in {length}{limit}"))
            }
            JoinOutcome::Pending if is_notable => Some(format!(
                "{node} has been joining the leader{mode} for {length} so far{limit}"
            )),
            _ => None,
        }
    }
}

impl OwnerGap {
    /// Describes the gap, such as `/lock: b took over from a after 4.1 s; no owner for 4.0 s`.
    pub(crate) fn describe(&self) -> String {
        let Self { path, previous, .. } = self;
        let length = format_duration(length_us(&self.during_us));
        let text = match &self.successor {
            None => format!("{path}: no successor of {previous} for {length} so far"),
            Some(next) if next == previous => {
                format!("{path}: {next} was the owner again after {length}")
            }
            Some(next) => format!("{path}: {next} took over from {previous} after {length}"),
        };

        if self.vacant_us == 0 {
            return text;
        }
        format!("{text}; no owner for {}", format_duration(self.vacant_us))
    }
}

/// Describes catch-ups. Those that are alike share a line.
pub fn describe_catch_ups<'c>(
    catch_ups: impl IntoIterator<Item = &'c NodeCatchUp>,
    end_us: u64,
) -> Vec<String> {
    let groups = group_catch_ups(catch_ups, end_us);
    (groups.iter().map(|group| describe_group(group, end_us))).collect()
}

/// Groups the catch-ups that began together, ended in the same way, and have similar figures.
pub(crate) fn group_catch_ups<'c>(
    catch_ups: impl IntoIterator<Item = &'c NodeCatchUp>,
    end_us: u64,
) -> Vec<Vec<&'c NodeCatchUp>> {
    let mut catch_ups = Vec::from_iter(catch_ups);
    catch_ups.sort_by_key(|catch_up| (catch_up.from_us, catch_up.length_us(end_us)));

    let mut groups: Vec<Vec<&NodeCatchUp>> = Vec::new();
    for catch_up in catch_ups {
        let recent = groups.iter_mut().rev();
        let mut recent = recent.take_while(|group| catch_up.from_us - group[0].from_us <= ALIKE_US);
        match recent.find(|group| are_alike(group[0], catch_up, end_us)) {
            Some(group) => group.push(catch_up),
            None => groups.push(vec![catch_up]),
        }
    }
    groups
}

/// Returns true if two catch-ups differ only in their figures, by at most a factor of 2.
fn are_alike(first: &NodeCatchUp, second: &NodeCatchUp, end_us: u64) -> bool {
    let manner = |catch_up: &NodeCatchUp| {
        let end = (catch_up.to_us.is_none(), catch_up.is_interrupted);
        let mode = catch_up.sync.map(|sync| sync.mode);
        (catch_up.after, end, mode, catch_up.has_rejoined)
    };
    let figures = |catch_up: &NodeCatchUp| {
        [
            Some(catch_up.length_us(end_us).max(ALIKE_US)),
            catch_up.snapshot_bytes,
            catch_up.lacked,
            catch_up.sync.and_then(|sync| sync.received),
            catch_up.sync.and_then(|sync| sync.discarded),
        ]
    };

    let mut pairs = figures(first).into_iter().zip(figures(second));
    manner(first) == manner(second)
        && pairs.all(|pair| match pair {
            (Some(one), Some(other)) => one.max(other) <= one.min(other).saturating_mul(2),
            (one, other) => one == other,
        })
}

pub(crate) fn describe_group(group: &[&NodeCatchUp], end_us: u64) -> String {
    let first = group[0];
    let nodes = BTreeSet::from_iter(group.iter().map(|catch_up| catch_up.node));
    let names = join_names(&Vec::from_iter(nodes.iter().copied()));
    let lengths_us = group.iter().map(|catch_up| catch_up.length_us(end_us));
    let longest = format_duration(lengths_us.max().unwrap_or(0));

    let origin = match first.after {
        CatchUpCause::Quorum => "the quorum's return",
        CatchUpCause::Start => "the start",
        CatchUpCause::Heal => "the heal",
        CatchUpCause::Dropout => "losing the leader",
    };
    let text = match (first.to_us, first.is_interrupted, group.len()) {
        (None, ..) => format!("{names} still catching up, {longest} after {origin}"),
        (_, true, _) => format!("the catch-up of {names} was interrupted {longest} after {origin}"),
        (.., 1) if first.after == CatchUpCause::Start => format!("{names} caught up in {longest}"),
        (.., 1) => format!("{names} caught up {longest} after {origin}"),
        _ => format!("{names} caught up within {longest} of {origin}"),
    };

    match describe_means(group) {
        Some(means) => format!("{text}: {means}"),
        None if first.to_us.is_some() && !first.is_interrupted && first.has_rejoined => {
            format!("{text}; its synchronization was not observed")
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

    let mut parts = vec![format_mode(sync.mode)];
    if sync.mode == SyncMode::Snap {
        let size = amount(|each| each.snapshot_bytes, format_size);
        let size = size
            .map(|(_, size)| format!(" ({size})"))
            .unwrap_or_default();
        parts.push(format!("received a copy of all data{size}"));
    }
    match amount(|each| each.sync?.discarded, txns) {
        Some((1.., discarded)) => parts.push(format!("discarded {discarded}")),
        None if sync.mode == SyncMode::Trunc => parts.push("discarded an unknown number".into()),
        _ => {}
    }
    match (amount(|each| each.sync?.received, txns), sync.mode) {
        (Some((0, _)), SyncMode::Diff) => parts.push("no transaction was missing".to_owned()),
        (Some((1.., received)), SyncMode::Diff) => parts.push(received),
        (Some((1.., received)), SyncMode::Snap) => parts.push(format!("then {received}")),
        (Some((1.., received)), _) => parts.push(format!("received {received}")),
        (None, SyncMode::Diff) => parts.push("amount unknown".to_owned()),
        _ => {}
    }
    Some(parts.join(", "))
}
