//! The elections and takeovers that followed a lab's actions, which its scenario must repeat.

use std::collections::BTreeMap;

use zklab_base::event::{LabEvent, LabEventKind};
use zklab_ensemble::fault::amount::Unit;
use zklab_ensemble::fault::takeover::{Takeover, TakeoverOutcome};
use zklab_ensemble::observe::ownership::is_selected;
use zklab_ensemble::supervisor::command_log::CommandsReport;

use super::paths::{self, OwnerTimeline};
use crate::spec::toml_text::quoted;
use crate::verdict::exits::is_crash;

/// The elections and takeovers of a lab. Times are in microseconds since its start.
pub(super) struct LabOutcomes {
    /// The time of each election that a run can repeat.
    elections_us: Vec<u64>,
    /// The owners of each path or pattern that the scenario follows.
    owners: BTreeMap<String, OwnerTimeline>,
    /// The `takeover_max` of each path.
    takeover_limits_us: BTreeMap<String, u64>,
    pub(super) notes: Vec<String>,
}

impl LabOutcomes {
    pub(super) fn of(report: &CommandsReport, events: &[LabEvent]) -> Self {
        let mut outcomes = Self {
            elections_us: Vec::new(),
            owners: BTreeMap::new(),
            takeover_limits_us: BTreeMap::new(),
            notes: Vec::new(),
        };
        outcomes.find_elections(report, events);
        outcomes.owners = paths::choose(report, events, &mut outcomes.notes);
        outcomes.find_takeovers(report, events);
        outcomes
    }

    fn find_elections(&mut self, report: &CommandsReport, events: &[LabEvent]) {
        let mut crash_us = None;
        for (at, event) in events.iter().enumerate() {
            match event.kind {
                LabEventKind::NodeExited { .. } if is_crash(&events[..=at], &|_| String::new()) => {
                    crash_us = Some(event.t_us);
                    let note = |node| format!("not carried over: the unexpected exit of {node}");
                    self.notes.extend(event.node.map(note));
                }
                LabEventKind::EpochBumped { .. } => {
                    let Some(action) = report
                        .actions
                        .iter()
                        .rfind(|action| action.begin_us <= event.t_us)
                    else {
                        continue;
                    };
                    // The first disk fault restarts the servers, and only then selects its nodes.
                    let is_preparation =
                        event.t_us < action.roles.t_us && action.may_restart_servers();
                    if !is_preparation && crash_us < Some(action.begin_us) {
                        self.elections_us.push(event.t_us);
                    }
                }
                _ => {}
            }
        }
    }

    fn find_takeovers(&mut self, report: &CommandsReport, events: &[LabEvent]) {
        let takeovers = Takeover::all_in(events, &(0..report.now_us));
        for path in self.owners.keys() {
            // `takeover_max` fails for a fault without a successor, which the lab may have had too.
            let is_own = |takeover: &&Takeover| is_selected(path, &takeover.path, &takeover.victim);
            let own = Vec::from_iter(takeovers.iter().filter(is_own));
            let has = |outcome| own.iter().any(|takeover| takeover.outcome == outcome);
            if !has(TakeoverOutcome::TakenOver)
                || has(TakeoverOutcome::Regained)
                || has(TakeoverOutcome::NoSuccessor)
            {
                continue;
            }

            // A session expires at a tick, so a takeover may take one more than in the lab.
            let longest_us = own
                .iter()
                .map(|takeover| takeover.observed_us)
                .max()
                .unwrap_or(0);
            let limit_us = 2 * (longest_us + report.up.lab.tick_ms() * 1000);
            self.takeover_limits_us
                .insert(path.clone(), limit_us.next_multiple_of(1_000_000));
        }
    }

    /// Returns the number of elections before a time.
    pub(super) fn count_elections(&self, until_us: u64) -> usize {
        self.elections_us
            .iter()
            .filter(|t_us| **t_us < until_us)
            .count()
    }

    /// Returns each path that had a live owner at a time, with that application.
    pub(super) fn owners_at(&self, at_us: u64) -> Vec<(&str, &str)> {
        Vec::from_iter(self.owners.iter().filter_map(|(path, owners)| {
            let (_, app) = owners.iter().rfind(|(t_us, _)| *t_us < at_us)?;
            Some((path.as_str(), app.as_deref()?))
        }))
    }

    /// Returns the paths and patterns that the scenario follows.
    pub(super) fn paths(&self) -> impl Iterator<Item = &str> {
        self.owners.keys().map(String::as_str)
    }

    /// Returns true if the scenario follows a path.
    pub(super) fn has_owners(&self) -> bool {
        !self.owners.is_empty()
    }

    /// Returns the `expect` table, unless it is empty. Under a run's workload, each of the `faults`
    /// may cause an election that it did not cause in an idle lab.
    pub(super) fn expect_table(&self, faults: usize) -> Option<String> {
        let mut entries = Vec::new();
        let elections = self.elections_us.len();
        if elections > 0 {
            entries.push(format!(
                "epoch_bumps = \"{elections}..{}\"",
                elections + faults.max(1)
            ));
        }

        let limits = Vec::from_iter(self.takeover_limits_us.iter().map(|(path, limit_us)| {
            format!("{} = \"{}\"", quoted(path), Unit::Time.render(*limit_us))
        }));
        if !limits.is_empty() {
            entries.push(format!("takeover_max = {{ {} }}", limits.join(", ")));
        }

        (!entries.is_empty()).then(|| format!("expect = {{ {} }}", entries.join(", ")))
    }
}
