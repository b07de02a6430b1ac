//! Measures an application's failover, from a fault to the next owner of a znode or a lock.
//!
//! The record is a function of the lab's events. `kill-leader --owner`, `takeover_max` and all
//! reports use it. It states the order of events, and claims no cause.
//!
//! Each fault of an owner that the owner survives has a record. When an owner loses its path, one
//! record starts at the earliest active fault that disables the owner. Without one, it starts at
//! the earliest fault that was active within the last session timeout, so that the time is rather
//! too long than too short.

mod account;
mod impact;
#[cfg(test)]
mod tests;

use std::ops::Range;

use serde::{Deserialize, Serialize};
use zklab_base::clock::ms;
use zklab_base::event::owner::{OwnerChange, OwnerChangeCause, ZnodeOwner};
use zklab_base::event::{FaultKind, LabEvent};

pub use self::account::add_owner_gaps;
pub use self::impact::FaultImpact;
use self::impact::{FaultHistory, InjectedFault};
use crate::observe::ownership::changes_by_path;

/// What followed one fault for the owner of one path. Times in milliseconds count from the fault.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Takeover {
    /// Path of the ephemeral znode or the lock.
    pub path: String,
    /// The fault from which the times count.
    pub fault: OwnerFault,
    /// The owner at the time of the fault.
    pub victim: ZnodeOwner,
    /// The timeout of the victim's session, or 0 if it is unknown.
    pub session_timeout_ms: u64,
    /// When the victim's session ended, unless a client deleted its znode before.
    pub session_ended_ms: Option<f64>,
    /// The next owner that was running and not disabled by a fault.
    pub new_owner: Option<ZnodeOwner>,
    /// When `new_owner` became that.
    pub takeover_ms: Option<f64>,
    /// When `new_owner` lost the path again, if it did so without a further fault.
    pub released_ms: Option<f64>,
    /// Whether another application took over.
    pub outcome: TakeoverOutcome,
    /// Time in microseconds until there was a new owner, a survived fault ended, or the
    /// observation ended.
    pub observed_us: u64,
    /// The changes of the owner up to the new one.
    pub changes: Vec<TimedChange>,
}

/// The fault with which a [`Takeover`] starts.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OwnerFault {
    /// Id of the fault, such as `k1`.
    pub id: String,
    /// Description of the fault, such as `pause pg1`.
    pub text: String,
    /// Kind of the fault.
    pub what: FaultKind,
    /// How the fault affects the owner.
    pub impact: FaultImpact,
    /// Start of the fault on the event timeline.
    pub t_us: u64,
    /// End of the fault on the event timeline, if it has been healed.
    pub healed_us: Option<u64>,
}

/// Result of a [`Takeover`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum TakeoverOutcome {
    /// Another application became the owner.
    TakenOver,
    /// The victim's application lost the path, and was its next owner.
    Regained,
    /// The victim's session stayed the owner.
    Kept,
    /// The victim lost the path, and had no successor.
    NoSuccessor,
}

/// Change of the owner during a [`Takeover`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct TimedChange {
    /// Time since the fault.
    pub ms: f64,
    /// The change.
    #[serde(flatten)]
    pub change: OwnerChange,
}

impl Takeover {
    /// Returns the records of the faults that started during `period`, in time order. The end of
    /// the period is that of the observation.
    #[must_use]
    pub fn all_in(events: &[LabEvent], period: &Range<u64>) -> Vec<Self> {
        let (faults, mut records) = (FaultHistory::of(events), Vec::new());
        for (path, changes) in changes_by_path(events) {
            let history = PathHistory {
                terms: terms_of(&changes),
                changes: &changes,
                faults: &faults,
                path,
                period,
            };
            records.extend((0..history.terms.len()).flat_map(|index| history.records(index)));
        }
        records.sort_by_key(|record| record.fault.t_us);
        records
    }

    /// Returns true if the path has no successor yet, or the victim's fault is still active.
    #[must_use]
    pub fn is_pending(&self) -> bool {
        match self.outcome {
            TakeoverOutcome::TakenOver | TakeoverOutcome::Regained => false,
            TakeoverOutcome::Kept => self.fault.healed_us.is_none(),
            TakeoverOutcome::NoSuccessor => true,
        }
    }
}

/// Period in which one session of a running application owns a path.
struct OwnerTerm<'a> {
    path: &'a str,
    owner: &'a ZnodeOwner,
    start_us: u64,
    /// `u64::MAX` for the current owner.
    end_us: u64,
    /// The indexes of the term's changes. The next change ends the term.
    changes: Range<usize>,
}

fn terms_of(changes: &[(u64, OwnerChange)]) -> Vec<OwnerTerm<'_>> {
    let session = |change: &OwnerChange| change.live_owner().map(|owner| owner.session.clone());
    let (mut terms, mut end) = (Vec::new(), 0);
    for run in changes.chunk_by(|one, next| session(&one.1) == session(&next.1)) {
        end += run.len();
        // The lab may find a session's application only after its first change.
        let (_, last) = &run[run.len() - 1];
        terms.extend(last.live_owner().map(|owner| OwnerTerm {
            path: &last.path,
            owner,
            start_us: run[0].0,
            end_us: changes.get(end).map_or(u64::MAX, |(t_us, _)| *t_us),
            changes: end - run.len()..end,
        }));
    }
    terms
}

/// The owners of one path, and the faults of their lab.
struct PathHistory<'a> {
    path: &'a str,
    changes: &'a [(u64, OwnerChange)],
    terms: Vec<OwnerTerm<'a>>,
    faults: &'a FaultHistory<'a>,
    period: &'a Range<u64>,
}

/// A fault with its impact on one owner.
type Hit<'a> = (&'a InjectedFault<'a>, FaultImpact);

impl PathHistory<'_> {
    /// Returns the records of the faults during one term.
    fn records(&self, index: usize) -> Vec<Takeover> {
        let term = &self.terms[index];
        let Some(start_us) = self.faults.first_enabled_us(term) else {
            return Vec::new();
        };
        let hits = self.hits(term, start_us);
        let is_lost = term.end_us != u64::MAX;
        let loss = fault_before_loss(term, &hits).filter(|_| is_lost);
        let survived = hits.iter().filter(|(fault, impact)| {
            *impact != FaultImpact::Indirect
                && (!is_lost || fault.end_us < term.end_us)
                && loss.is_none_or(|(other, _)| other.details.id != fault.details.id)
        });
        let survived = survived.map(|hit| self.record_survival(term, *hit));
        Vec::from_iter(survived.chain(loss.map(|hit| self.record_loss(index, hit))))
    }

    /// Returns the observed faults that started between `start_us` and the end of a term.
    fn hits(&self, term: &OwnerTerm<'_>, start_us: u64) -> Vec<Hit<'_>> {
        Vec::from_iter(self.faults.impacts_on(term).filter(|(fault, _)| {
            self.period.contains(&fault.start_us) && fault.start_us >= start_us
        }))
    }

    fn record_survival(&self, term: &OwnerTerm<'_>, (fault, impact): Hit<'_>) -> Takeover {
        Takeover {
            path: self.path.to_owned(),
            fault: OwnerFault {
                id: fault.details.id.clone(),
                text: fault.details.fault.clone(),
                what: fault.details.what,
                impact,
                t_us: fault.start_us,
                healed_us: Some(fault.end_us).filter(|end_us| *end_us != u64::MAX),
            },
            victim: term.owner.clone(),
            session_timeout_ms: term.owner.timeout_ms,
            session_ended_ms: None,
            new_owner: None,
            takeover_ms: None,
            released_ms: None,
            outcome: TakeoverOutcome::Kept,
            observed_us: (fault.end_us.min(self.period.end)).saturating_sub(fault.start_us),
            changes: Vec::new(),
        }
    }

    fn record_loss(&self, index: usize, hit: Hit<'_>) -> Takeover {
        let term = &self.terms[index];
        let mut later = self.terms[index + 1..].iter();
        let next = later.find_map(|next| Some((next, self.faults.first_enabled_us(next)?)));
        let since_fault = |t_us: u64| t_us.saturating_sub(hit.0.start_us);

        let end = next.map_or(self.changes.len(), |(next, _)| next.changes.start + 1);
        let changes = self.changes[term.changes.end..end].iter();
        let changes = Vec::from_iter(changes.map(|(t_us, change)| TimedChange {
            ms: ms(since_fault(*t_us)),
            change: change.clone(),
        }));

        let released_us = next.and_then(|(next, start_us)| {
            let has_fault = fault_before_loss(next, &self.hits(next, start_us)).is_some();
            (next.end_us != u64::MAX && !has_fault).then_some(next.end_us)
        });
        let release = (changes.iter()).find(|timed| timed.change.cause != OwnerChangeCause::Exited);
        let session_end =
            release.filter(|timed| timed.change.cause == OwnerChangeCause::SessionEnded);

        Takeover {
            session_ended_ms: session_end.map(|timed| timed.ms),
            released_ms: released_us.map(|t_us| ms(since_fault(t_us))),
            new_owner: next.map(|(next, _)| next.owner.clone()),
            takeover_ms: next.map(|(_, t_us)| ms(since_fault(t_us))),
            outcome: match next.map(|(next, _)| next.owner.name() == term.owner.name()) {
                Some(true) => TakeoverOutcome::Regained,
                Some(false) => TakeoverOutcome::TakenOver,
                None => TakeoverOutcome::NoSuccessor,
            },
            observed_us: since_fault(next.map_or(self.period.end, |(_, t_us)| t_us)),
            changes,
            ..self.record_survival(term, hit)
        }
    }
}

/// Selects the fault from which the end of a term is measured, as the module comment describes.
fn fault_before_loss<'a>(term: &OwnerTerm<'_>, hits: &[Hit<'a>]) -> Option<Hit<'a>> {
    let is_disabling = |(fault, impact): &&Hit<'_>| {
        *impact == FaultImpact::Disabling && (fault.end_us >= term.end_us || fault.is_expiry())
    };
    let is_recent = |(fault, _): &&Hit<'_>| {
        fault.end_us.saturating_add(term.owner.timeout_ms * 1000) >= term.end_us
    };
    let other = match term.owner.app {
        Some(_) => hits.iter().find(is_recent),
        // A client outside the lab may have finished its work, and its timeout may be unknown.
        None => hits
            .iter()
            .rfind(|(_, impact)| *impact != FaultImpact::Indirect),
    };
    hits.iter().find(is_disabling).or(other).copied()
}
