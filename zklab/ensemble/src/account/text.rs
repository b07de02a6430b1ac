//! The sentences of the account, which all views share.

use std::collections::BTreeSet;
use std::ops::Range;

use zkd_proto::event::SyncMode;
use zklab_base::event::election::Criterion;
use zklab_base::time_text::{format_duration, format_offset};

use super::{
    Account, CatchUpCause, Election, IncidentStep, JoinAttempt, JoinOutcome, NodeCatchUp, Outage,
    OwnerGap, QuotedWarning, length_us,
};

/// Number of a step's findings of one kind up to which each has a line in a short account.
const FINDINGS_LISTED_MAX: usize = 4;
/// Difference up to which two times are alike however short they are, in microseconds.
const ALIKE_US: u64 = 10_000;
/// Percentage of `initLimit` from which an attempt to join is listed although it has not failed.
const NOTABLE_JOIN_PERCENT: u64 = 10;

/// One line about what followed a step.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    /// When an outage or a pause began, an election ended, or a server had caught up.
    pub at_us: u64,
    /// The description.
    pub text: String,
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

fn format_mode(mode: SyncMode) -> String {
    format!("{mode:?}").to_uppercase()
}

fn so_far(is_open: bool) -> &'static str {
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
        let total = format_duration(lengths_us.iter().sum());
        text += &match lengths_us.len() {
            0 => "; no loss of the quorum was seen".to_owned(),
            1 => format!("; no quorum once, for {total}"),
            count => format!("; no quorum {}, {total} in all", format_times(count)),
        };
        text += so_far(self.outages().any(|outage| outage.to_us.is_none()));

        if let Some(pause) = &self.longest_write_pause_us {
            let length = format_duration(length_us(pause));
            text += &format!(
                "; longest write pause {length}{}",
                so_far(self.is_write_pending)
            );
        }
        if let Some(pause) = &self.unexplained_pause_us {
            text += &format!("; {}", describe_unexplained_pause(pause));
        }
        if (elections.iter()).any(|election| election.lost_history.is_some()) {
            text += "; history was lost";
        }
        text
    }

    /// Like [`IncidentStep::timed_findings`], but with the wait that `quorum_regained_within` reads,
    /// if that is a part of an outage or the write pause of the step.
    pub fn findings_of(&self, step: &IncidentStep, is_complete: bool) -> Vec<Finding> {
        let outages = step.outages.iter().map(|outage| outage.during(self.end_us));
        let mut periods = outages.chain(step.write_pause_us.clone());

        let mut findings = step.timed_findings(self.end_us, is_complete);
        if let Some(pause) = &self.unexplained_pause_us
            && periods.any(|period| period.contains(&pause.start))
        {
            findings.push(Finding::new(pause.start, describe_unexplained_pause(pause)));
            findings.sort_by_key(|finding| finding.at_us);
        }
        findings
    }
}

fn describe_unexplained_pause(pause: &Range<u64>) -> String {
    let length = format_duration(length_us(pause));
    format!("no write for {length} while a majority was connected")
}

impl Election {
    /// Describes the result, such as `n5 leads epoch 2: highest id in a tie`.
    pub fn describe(&self) -> String {
        let mut text = match self.leader {
            Some(leader) => format!("{leader} leads epoch {}", self.epoch),
            None => format!("epoch {} began; its leader was not observed", self.epoch),
        };

        match (self.transferred_by, self.decided_by) {
            (Some(previous), _) => text += &format!(": leadership transferred from {previous}"),
            (None, Some(Criterion::Epoch)) => text += ": newest epoch",
            (None, Some(Criterion::Zxid)) => text += ": newest zxid",
            (None, Some(Criterion::Id)) => text += ": highest id in a tie",
            (None, None) => {}
        }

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
    /// Describes the outage until `end_us`, such as `no quorum for 116 ms`.
    fn describe(&self, end_us: u64) -> String {
        let total_us = length_us(&self.during(end_us));
        let mut text = format!("no quorum for {}", format_duration(total_us));
        text += so_far(self.to_us.is_none());

        // The detection is worth a remark if it takes most of the time.
        let detection_us = self.noticed_us.map(|us| us.saturating_sub(self.from_us));
        if let Some(us) = detection_us.filter(|us| us * 2 > total_us) {
            text += &format!(
                ", of which {} until the servers noticed",
                format_duration(us)
            );
        }
        if self.healed_us.is_some() && self.healed_us < self.to_us {
            let regain = format_duration(self.regain_us(end_us));
            text += &format!(", regained {regain} after the last start or heal");
        }
        text
    }
}

impl JoinAttempt {
    /// Describes the attempt, if it has failed, needs a snapshot or takes a part of `initLimit`.
    fn describe(&self, end_us: u64) -> Option<String> {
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
    fn describe(&self) -> String {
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

impl IncidentStep {
    /// Describes the step itself, such as `isolate leader (n5), healed at 26.3 s`.
    pub fn heading(&self) -> String {
        self.heading_with(format_offset)
    }

    /// Like [`Self::heading`], with another format of times.
    pub fn heading_with(&self, format_offset: impl Fn(u64) -> String) -> String {
        match self.healed_us {
            Some(us) => format!("{}, healed at {}", self.what, format_offset(us)),
            None if self.is_active => format!("{}, not healed", self.what),
            None => self.what.clone(),
        }
    }

    /// Describes the most important of what followed the step until `end_us`, without the times.
    pub fn findings(&self, end_us: u64) -> Vec<String> {
        let findings = self.timed_findings(end_us, false).into_iter();
        findings.map(|finding| finding.text).collect()
    }

    /// Describes what followed the step until `end_us`, in time order. Unless `is_complete` is set,
    /// many findings of one kind are reduced to the worst.
    pub(crate) fn timed_findings(&self, end_us: u64, is_complete: bool) -> Vec<Finding> {
        let mut outages = Vec::from_iter(self.outages.iter().map(|outage| {
            let weight = (outage.to_us.is_none(), outage.regain_us(end_us));
            (
                weight,
                Finding::new(outage.from_us, outage.describe(end_us)),
            )
        }));
        let pause = self.describe_pause(&mut outages, end_us);

        let elections = self.elections.iter().map(|election| {
            let weight = (election.lost_history.is_some(), election.at_us);
            (weight, Finding::new(election.at_us, election.describe()))
        });
        let catch_ups = group_catch_ups(&self.catch_ups, end_us);
        let catch_ups = catch_ups.iter().map(|group| {
            let ends_us = group
                .iter()
                .map(|catch_up| catch_up.to_us.unwrap_or(catch_up.from_us));
            let finding = Finding::new(ends_us.max().unwrap_or(0), describe_group(group, end_us));
            (
                (group[0].to_us.is_none(), group[0].length_us(end_us)),
                finding,
            )
        });
        let joins = self.joins.iter().filter_map(|attempt| {
            let weight = (attempt.to_us.is_none(), attempt.length_us(end_us));
            let at_us = attempt.to_us.unwrap_or(attempt.from_us);
            Some((weight, Finding::new(at_us, attempt.describe(end_us)?)))
        });
        let gaps = self.owner_gaps.iter().map(|gap| {
            let at_us = (gap.successor.as_ref()).map_or(gap.during_us.start, |_| gap.during_us.end);
            let weight = (gap.successor.is_some(), length_us(&gap.during_us));
            (weight, Finding::new(at_us, gap.describe()))
        });

        let mut findings = Vec::from_iter(pause);
        for (kind, weighted) in [
            ("outages", outages),
            ("elections", elections.collect()),
            ("attempts to join", joins.collect()),
            ("catch-ups", catch_ups.collect()),
            ("lost owners", gaps.collect()),
        ] {
            findings.extend(select(weighted, kind, is_complete));
        }
        findings.extend(self.quote_warnings(is_complete));
        findings.sort_by_key(|finding| finding.at_us);
        findings
    }

    /// Quotes the warning of an outage that has not ended, or of all if `is_complete` is set.
    fn quote_warnings(&self, is_complete: bool) -> impl Iterator<Item = Finding> {
        let outages = self.outages.iter();
        let outages = outages.filter(move |outage| is_complete || outage.to_us.is_none());
        outages.filter_map(|outage| {
            let QuotedWarning { nodes, text } = outage.warning.as_ref()?;
            let text = format!("most frequent warning, from {}: {text}", join_names(nodes));
            Some(Finding::new(outage.from_us, text))
        })
    }

    /// Appends the write pause to the line of its outage, or else returns a line for it.
    fn describe_pause(&self, outages: &mut [Weighted], end_us: u64) -> Option<Finding> {
        let pause = self.write_pause_us.as_ref()?;
        let length = format_duration(length_us(pause)) + so_far(self.is_write_pending);

        let overlapping = self.outages.iter().position(|outage| {
            outage.from_us < pause.end && pause.start < outage.during(end_us).end
        });
        match overlapping {
            Some(index) => {
                outages[index].1.text += &format!("; write pause {length}");
                None
            }
            None => Some(Finding::new(
                pause.start.max(self.at_us),
                format!("longest write pause {length}"),
            )),
        }
    }
}

impl Finding {
    fn new(at_us: u64, text: String) -> Self {
        Self { at_us, text }
    }
}

/// A finding with its importance.
type Weighted = ((bool, u64), Finding);

/// Returns all findings of one kind, or the most important ones and a line that counts the others.
fn select(mut weighted: Vec<Weighted>, kind: &str, is_complete: bool) -> Vec<Finding> {
    let mut others = Vec::new();
    if !is_complete && weighted.len() > FINDINGS_LISTED_MAX {
        weighted.sort_by_key(|(weight, _)| std::cmp::Reverse(*weight));
        others = weighted.split_off(FINDINGS_LISTED_MAX - 1);
    }

    let mut findings = Vec::from_iter(weighted.into_iter().map(|(_, finding)| finding));
    if let Some(at_us) = others.iter().map(|(_, finding)| finding.at_us).min() {
        let text = format!("the first of {} other {kind}", others.len());
        findings.push(Finding::new(at_us, text));
    }
    findings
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
fn group_catch_ups<'c>(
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

fn describe_group(group: &[&NodeCatchUp], end_us: u64) -> String {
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

    let mut parts = vec![format_mode(sync.mode)];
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
