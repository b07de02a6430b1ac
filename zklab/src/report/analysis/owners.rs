//! Reconstructs who owned each followed znode or lock during a run.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use zklab_base::event::LabEventKind;
use zklab_base::event::owner::{OwnerChange, ZnodeOwner};
use zklab_ensemble::fault::takeover::{Takeover, TakeoverOutcome};
use zklab_ensemble::observe::ownership::gaps;
use zklab_scenario::artifacts::read::RunData;
use zklab_scenario::spec::expect::NO_OWNER_MAX;

/// The owners of one path over time.
#[derive(Debug)]
pub(crate) struct OwnerHistory {
    pub(crate) path: String,
    /// The changes in time order, each with its time on the event timeline.
    pub(crate) changes: Vec<(u64, OwnerChange)>,
    /// The periods without an owner that is running.
    pub(crate) gaps: Vec<Range<u64>>,
    /// The faults of the owners, and what followed them.
    pub(crate) takeovers: Vec<Takeover>,
    /// Whether the scenario names the path, or several applications have owned it.
    pub(crate) is_prominent: bool,
}

impl OwnerHistory {
    /// Returns the histories up to `end_us`: first those that the scenario names, and then by the
    /// number of applications that have owned them.
    pub(crate) fn all_of(run_dir: &RunData, end_us: u64) -> Vec<Self> {
        let mut by_path: BTreeMap<String, Vec<(u64, OwnerChange)>> = BTreeMap::new();
        for event in &run_dir.events {
            if let LabEventKind::OwnerChanged(change) = &event.kind {
                let changes = by_path.entry(change.path.clone()).or_default();
                changes.push((event.t_us, OwnerChange::clone(change)));
            }
        }

        let mut takeovers = takeovers_of(run_dir, end_us);
        let mut ranked = Vec::from_iter(by_path.into_iter().map(|(path, changes)| {
            let mut steps = run_dir.actions.iter();
            let expectation = format!("{NO_OWNER_MAX} {path}");
            let takeovers =
                Vec::from_iter(takeovers.extract_if(.., |takeover| takeover.path == path));
            let is_named = !takeovers.is_empty()
                || steps.any(|step| step.do_.has_word(&path))
                || (run_dir.run.expects.iter()).any(|expect| expect.what == expectation);
            let owners = changes
                .iter()
                .filter_map(|(_, change)| change.owner.as_ref());
            let count = BTreeSet::from_iter(owners.map(ZnodeOwner::name)).len();

            let history = Self {
                gaps: gaps(&changes, &(0..end_us)),
                is_prominent: is_named || count > 1,
                takeovers,
                path,
                changes,
            };
            (Reverse((is_named, count)), history)
        }));

        ranked.sort_by_key(|(rank, _)| *rank);
        Vec::from_iter(ranked.into_iter().map(|(_, history)| history))
    }

    /// Returns each change with the period until the next one, or until `end_us`.
    pub(crate) fn spans(&self, end_us: u64) -> impl Iterator<Item = (Range<u64>, &OwnerChange)> {
        let ends = self.changes.iter().skip(1).map(|(t_us, _)| *t_us);
        let changes = self.changes.iter().zip(ends.chain([end_us]));
        changes.map(|((from_us, change), to_us)| (*from_us..to_us.max(*from_us), change))
    }
}

/// Returns the takeover records of a run, or the completed takeovers of a running lab.
pub(crate) fn takeovers_of(run_dir: &RunData, end_us: u64) -> Vec<Takeover> {
    if !run_dir.run.is_live() {
        return run_dir.run.applications.takeovers.clone();
    }
    let mut records = Takeover::all_in(&run_dir.events, &(0..end_us));
    records.retain(|one| one.outcome == TakeoverOutcome::TakenOver);
    records
}
