//! Arranges an account as one list of lines in the order of time, which all views share.
//!
//! Each line stands at the time when its subject ended, so a cause precedes its effect. What has not
//! ended stands at the end of the period.

use std::collections::BTreeMap;
use std::ops::Range;

use zklab_base::event::ClientWait;
use zklab_base::time_text::{format_duration, format_offset};

use crate::model::{Account, CatchUpCause, IncidentStep, are_simultaneous, length_us};
use crate::text::{describe_group, group_catch_ups, join_names, so_far};
use crate::waits::longest_by_group;

/// Subject of a [`TimelineLine`]. Lines of one moment have this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum LineKind {
    /// A fault, a heal, a start, or an unexpected event.
    Step,
    /// An election or an outage.
    Quorum,
    /// A catch-up or an attempt to join.
    CatchUp,
    /// A path's time without its owner.
    Owner,
    /// The clients' waits, or a write pause.
    Wait,
}

/// One line of the timeline.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TimelineLine {
    /// When the subject began and ended. The line stands at the end.
    pub during_us: Range<u64>,
    /// The subject.
    pub kind: LineKind,
    /// The description.
    pub text: String,
    /// Whether a short timeline leaves the line out.
    pub is_detail: bool,
}

impl TimelineLine {
    fn new(kind: LineKind, during_us: Range<u64>, text: String) -> Self {
        Self {
            during_us,
            kind,
            text,
            is_detail: false,
        }
    }

    /// Returns the time at which the line stands.
    pub fn at_us(&self) -> u64 {
        self.during_us.end
    }
}

/// The steps of one command, which has hit its servers at once.
struct Command<'a> {
    steps: Vec<&'a IncidentStep>,
}

/// Splits a step's description into its command and the servers that the command has hit.
fn split_targets(step: &IncidentStep) -> (&str, &str) {
    let what = step.what.as_str();
    match step.fault {
        Some(_) => (what
            .strip_suffix(')')
            .and_then(|rest| rest.rsplit_once(" (")))
        .unwrap_or((what, "")),
        None => (what.strip_prefix("start ")).map_or((what, ""), |node| ("start", node)),
    }
}

impl Command<'_> {
    /// Returns the description, such as `kill followers (n1 n2)`.
    fn text(&self) -> String {
        let first = self.steps[0];
        let (command, _) = split_targets(first);
        let targets = self.steps.iter().map(|step| split_targets(step).1);
        let mut targets = Vec::from_iter(targets.filter(|targets| !targets.is_empty()));
        targets.dedup();

        match (targets.join(" "), &first.fault) {
            (targets, _) if targets.is_empty() => command.to_owned(),
            (targets, Some(_)) => format!("{command} ({targets})"),
            (targets, None) => format!("{command} {targets}"),
        }
    }

    /// Returns the time in which the command's faults were active.
    fn during_us(&self) -> Range<u64> {
        let end_us = |step: &&IncidentStep| match step.is_active {
            true => u64::MAX,
            false => step.healed_us.or(step.restarted_us).unwrap_or(step.at_us),
        };
        self.steps[0].at_us..self.steps.iter().map(end_us).fold(0, u64::max)
    }

    fn is_active_within(&self, period: &Range<u64>) -> bool {
        let during_us = self.during_us();
        !during_us.is_empty() && during_us.start <= period.end && during_us.end >= period.start
    }
}

impl Account {
    /// Returns the timeline.
    pub fn timeline(&self) -> Vec<TimelineLine> {
        let mut lines = self.lines_without_waits();
        let mut wait_lines = Vec::new();
        for (count, waits) in
            longest_by_group(self.waits.clone(), |wait| lines_before(&lines, wait))
        {
            let mut line = wait_line(&Vec::from_iter(waits.into_values()), false);
            let previous_us = lines[..count].last().map_or(0, TimelineLine::at_us);
            line.during_us.end = line.at_us().max(previous_us);
            wait_lines.push(line);
        }

        lines.extend(wait_lines);
        lines
            .extend((!self.pending_waits.is_empty()).then(|| wait_line(&self.pending_waits, true)));
        lines.sort_by_key(|line| (line.at_us(), line.kind));
        lines
    }

    /// Keeps of `waits` each server's longest between two lines.
    pub(crate) fn set_waits(&mut self, waits: impl IntoIterator<Item = ClientWait>) {
        let lines = self.lines_without_waits();
        let groups = longest_by_group(waits, |wait| lines_before(&lines, wait));
        self.waits = Vec::from_iter(groups.into_values().flat_map(BTreeMap::into_values));
        self.waits.sort_by_key(|wait| wait.to_us);
    }

    /// Describes the faults that were active at some time of a period.
    pub fn faults_within(&self, period: &Range<u64>) -> Vec<String> {
        let commands = self.commands();
        let active = commands
            .iter()
            .filter(|command| command.is_active_within(period));
        active.map(Command::text).collect()
    }

    fn commands(&self) -> Vec<Command<'_>> {
        let mut commands: Vec<Command<'_>> = Vec::new();
        for step in self.steps() {
            let is_same = |command: &&mut Command<'_>| {
                split_targets(command.steps[0]).0 == split_targets(step).0
            };
            let is_recent = |command: &&mut Command<'_>| {
                (command.steps.last()).is_some_and(|last| are_simultaneous(last.at_us, step.at_us))
            };
            match commands
                .iter_mut()
                .rev()
                .take_while(is_recent)
                .find(is_same)
            {
                Some(command) => command.steps.push(step),
                None => commands.push(Command { steps: vec![step] }),
            }
        }
        commands
    }

    fn lines_without_waits(&self) -> Vec<TimelineLine> {
        let first_leader = self.first_leader.iter().map(|election| {
            let at_us = election.at_us;
            TimelineLine::new(LineKind::Quorum, at_us..at_us, election.describe(""))
        });

        let mut lines = Vec::from_iter(first_leader);
        lines.extend(self.step_lines());
        for step in self.steps() {
            lines.extend(self.quorum_lines(step));
            lines.extend(self.recovery_lines(step));
        }
        lines.extend(self.catch_up_lines());
        lines.extend(self.write_pause_lines());
        lines.sort_by_key(|line| (line.at_us(), line.kind));
        lines
    }

    /// Returns a line for each command, and one for each heal.
    fn step_lines(&self) -> Vec<TimelineLine> {
        let commands = self.commands();
        let mut lines = Vec::new();
        let mut heals = Vec::new();
        for (index, command) in commands.iter().enumerate() {
            let at_us = command.steps[0].at_us;
            let is_active = command.steps.iter().any(|step| step.is_active);
            let text = command.text() + if is_active { ", not healed" } else { "" };
            lines.push(TimelineLine::new(LineKind::Step, at_us..at_us, text));

            let heals_us = command.steps.iter().filter_map(|step| step.healed_us);
            heals.extend(heals_us.max().map(|healed_us| (healed_us, index)));
        }

        heals.sort_unstable();
        for group in heals.chunk_by(|first, second| are_simultaneous(first.0, second.0)) {
            let (at_us, _) = group[0];
            let names = group
                .iter()
                .map(|(_, index)| short_name(&commands, *index, at_us));
            let text = format!("healed: {}", Vec::from_iter(names).join("; "));
            lines.push(TimelineLine::new(LineKind::Step, at_us..at_us, text));
        }
        lines
    }

    /// Returns the lines of a step's outages and elections. An election that ends an outage shares
    /// its line.
    fn quorum_lines(&self, step: &IncidentStep) -> Vec<TimelineLine> {
        let mut elections = Vec::from_iter(&step.elections);
        let mut lines = Vec::new();
        for outage in &step.outages {
            let during_us = outage.during(self.end_us);
            let index = elections.iter().rposition(|election| {
                outage.to_us.is_some_and(|to_us| {
                    during_us.contains(&election.at_us) || are_simultaneous(election.at_us, to_us)
                })
            });
            let text = outage.describe(index.map(|index| elections.remove(index)), self.end_us);
            lines.push(TimelineLine::new(LineKind::Quorum, during_us.clone(), text));

            lines.extend(outage.describe_warning().map(|text| TimelineLine {
                is_detail: outage.to_us.is_some(),
                ..TimelineLine::new(LineKind::Quorum, during_us.end..during_us.end, text)
            }));
        }

        for election in elections {
            let at_us = election.at_us;
            lines.push(TimelineLine::new(
                LineKind::Quorum,
                at_us..at_us,
                election.describe(""),
            ));
        }
        lines
    }

    /// Returns the lines of a step's attempts to join, and of the paths that it left without owner.
    fn recovery_lines(&self, step: &IncidentStep) -> Vec<TimelineLine> {
        let joins = step.joins.iter().filter_map(|attempt| {
            let during_us = attempt.from_us..attempt.to_us.unwrap_or(self.end_us);
            Some(TimelineLine::new(
                LineKind::CatchUp,
                during_us,
                attempt.describe(self.end_us)?,
            ))
        });
        let gaps = (step.owner_gaps.iter())
            .map(|gap| TimelineLine::new(LineKind::Owner, gap.during_us.clone(), gap.describe()));
        joins.chain(gaps).collect()
    }

    fn catch_up_lines(&self) -> Vec<TimelineLine> {
        let mut lines = Vec::new();
        for group in group_catch_ups(self.catch_ups(), self.end_us) {
            let ends_us = group
                .iter()
                .map(|catch_up| catch_up.to_us.unwrap_or(self.end_us));
            let during_us = group[0].from_us..ends_us.fold(0, u64::max);

            // Followers that join a new leader at once are a part of its election.
            let is_detail = group[0].after == CatchUpCause::Quorum
                && are_simultaneous(during_us.start, during_us.end);
            lines.push(TimelineLine {
                is_detail,
                ..TimelineLine::new(
                    LineKind::CatchUp,
                    during_us,
                    describe_group(&group, self.end_us),
                )
            });
        }
        lines
    }

    /// Returns the lines of the figures that `no_writes_max` and `quorum_regained_within` read.
    fn write_pause_lines(&self) -> Vec<TimelineLine> {
        let longest = self
            .longest_write_pause_us
            .clone()
            .zip(self.describe_write_pause());
        let unexplained = self
            .unexplained_pause_us
            .clone()
            .zip(self.describe_unexplained_pause());
        let line = |(pause, text): (Range<u64>, String)| TimelineLine {
            is_detail: are_simultaneous(pause.start, pause.end),
            ..TimelineLine::new(LineKind::Wait, pause, text)
        };
        longest.into_iter().chain(unexplained).map(line).collect()
    }
}

/// Returns the first words of a command that tell it from the others that were active at its heal.
fn short_name(commands: &[Command<'_>], index: usize, healed_us: u64) -> String {
    let text = commands[index].text();
    if commands[index].steps[0].fault.is_none() {
        return text;
    }

    let others = commands.iter().enumerate();
    let others = others.filter(|(other, command)| {
        *other != index && command.is_active_within(&(healed_us..healed_us))
    });
    let others = Vec::from_iter(others.map(|(_, command)| command.text() + " "));

    let words = Vec::from_iter(text.split(' '));
    let mut starts = (2..words.len()).map(|count| words[..count].join(" "));
    let is_unique = |start: &String| {
        !others
            .iter()
            .any(|other| other.starts_with(&format!("{start} ")))
    };
    starts.find(is_unique).unwrap_or(text.clone())
}

/// Returns the number of lines that precede a wait. The findings of the moment at which it ends
/// precede it too, so that the waits around one election share a line.
fn lines_before(lines: &[TimelineLine], wait: &ClientWait) -> usize {
    let earlier = lines.partition_point(|line| line.at_us() <= wait.to_us);
    let is_of_same_moment = |line: &&TimelineLine| {
        line.kind != LineKind::Step && are_simultaneous(line.at_us(), wait.to_us)
    };
    earlier
        + lines[earlier..]
            .iter()
            .take_while(is_of_same_moment)
            .count()
}

/// Returns the line of some servers' waits, which has the times of the longest. Those that are equal
/// to 0.1 s share a figure.
fn wait_line(waits: &[ClientWait], is_pending: bool) -> TimelineLine {
    let mut groups: Vec<Vec<&ClientWait>> = Vec::new();
    for wait in waits {
        let is_alike = |group: &&mut Vec<&ClientWait>| {
            format_offset(group[0].length_us()) == format_offset(wait.length_us())
        };
        match groups.iter_mut().find(is_alike) {
            Some(group) => group.push(wait),
            None => groups.push(vec![wait]),
        }
    }

    let parts = groups.iter().map(|group| {
        let longest_us = group.iter().map(|wait| wait.length_us()).fold(0, u64::max);
        let nodes = Vec::from_iter(group.iter().map(|wait| wait.node));
        format!("{} on {}", format_duration(longest_us), join_names(&nodes))
    });
    let verb = if is_pending { "have waited" } else { "waited" };
    let text = format!(
        "clients {verb} up to {}{}",
        Vec::from_iter(parts).join(", "),
        so_far(is_pending)
    );

    let longest = waits
        .iter()
        .map(|wait| wait.from_us..wait.to_us)
        .max_by_key(length_us);
    TimelineLine::new(LineKind::Wait, longest.unwrap_or_default(), text)
}
