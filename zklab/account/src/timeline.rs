//! Arranges an account as one list of lines in the order of time, which all views share.
//!
//! Each line stands at the time when its subject ended, so a cause precedes its effect. What has not
//! ended stands at the end of the period.

use std::ops::Range;

use zklab_base::time_text::format_duration;

use crate::commands::Command;
use crate::costs::{CostRow, RowWait, describe_lost_sessions};
use crate::model::{Account, CatchUpCause, IncidentStep, are_simultaneous};
use crate::text::{describe_group, group_catch_ups, so_far};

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
    /// The longest wait or the lost sessions of a row of costs.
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

    /// Returns the key by which the lines are sorted.
    pub fn order(&self) -> (u64, LineKind) {
        (self.at_us(), self.kind)
    }
}

impl Account {
    /// Returns the timeline.
    pub fn timeline(&self) -> Vec<TimelineLine> {
        let first_leader = self.first_leader.iter().map(|election| {
            let at_us = election.at_us;
            TimelineLine::new(LineKind::Quorum, at_us..at_us, election.describe(""))
        });

        let mut lines = Vec::from_iter(first_leader);
        lines.extend(self.step_lines(", not healed"));
        for step in self.steps() {
            lines.extend(self.quorum_lines(step));
            lines.extend(self.recovery_lines(step));
        }
        lines.extend(self.catch_up_lines());
        lines.extend(self.costs.iter().flat_map(|row| self.client_lines(row)));
        lines.sort_by_key(TimelineLine::order);
        lines
    }

    /// Returns the lines of the faults, heals, starts and elections.
    pub(crate) fn log_lines(&self) -> Vec<TimelineLine> {
        let mut lines = self.step_lines("");
        for step in self.steps() {
            // An election shares the line of its outage, once that has ended.
            let open = step.outages.iter().find(|outage| outage.to_us.is_none());
            let is_final =
                |line: &TimelineLine| open.is_none_or(|open| line.during_us.start <= open.from_us);
            lines.extend(self.quorum_lines(step).into_iter().filter(is_final));
        }

        lines.retain(|line| !line.is_detail);
        lines.sort_by_key(TimelineLine::order);
        lines
    }

    /// Returns a line for each command, and one for each heal. `active_mark` follows an active fault.
    fn step_lines(&self, active_mark: &str) -> Vec<TimelineLine> {
        let commands = self.commands();
        let mut lines = Vec::new();
        let mut heals = Vec::new();
        for (index, command) in commands.iter().enumerate() {
            let at_us = command.steps[0].at_us;
            let text = command.text() + if command.is_active() { active_mark } else { "" };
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

    /// Returns the lines of a row's longest wait and of its lost sessions.
    fn client_lines(&self, row: &CostRow) -> Vec<TimelineLine> {
        let mut lines = Vec::new();
        let mut during_us = row.at_us..row.at_us;
        if let Some(longest) = row.waits.first() {
            let end_us = if longest.is_pending {
                self.end_us
            } else {
                longest.wait.to_us
            };
            during_us = longest.wait.from_us..end_us;
            lines.push(TimelineLine::new(
                LineKind::Wait,
                during_us.clone(),
                describe_wait(longest),
            ));
        }

        let losses = describe_lost_sessions(&row.lost_sessions);
        lines.extend(losses.map(|text| TimelineLine::new(LineKind::Wait, during_us, text)));
        lines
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
        let during_us = command.during_us();
        *other != index
            && !during_us.is_empty()
            && (during_us.start..=during_us.end).contains(&healed_us)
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

/// Describes the longest wait of a row, such as `clients waited up to 3.6 s: java on n3`.
fn describe_wait(longest: &RowWait) -> String {
    let wait = &longest.wait;
    let bound = if wait.is_lower_bound {
        "at least"
    } else {
        "up to"
    };
    let length = format_duration(wait.length_us());
    let so_far = so_far(longest.is_pending);
    let client = match wait.client.as_str() {
        "" => String::new(),
        name => format!(": {name}"),
    };
    format!(
        "clients waited {bound} {length}{so_far}{client} on {}",
        wait.node
    )
}
