//! The situations in which servers tend to make mistakes, and whether runs have met them. A pass
//! says nothing about a situation that never occurred.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// Kind of situation, in the order of the output.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Situation {
    Failover,
    SnapshotStart,
    Trunc,
    Snap,
    PowerCut,
    LostResponse,
    Expiry,
    Reaping,
}

impl Situation {
    fn as_phrase(self) -> &'static str {
        match self {
            Self::Failover => "a failover",
            Self::SnapshotStart => "a start from a snapshot",
            Self::Trunc => "a TRUNC",
            Self::Snap => "a SNAP",
            Self::PowerCut => "a power cut",
            Self::LostResponse => "a lost response",
            Self::Expiry => "an expiry with ephemerals",
            Self::Reaping => "a reaped znode",
        }
    }
}

/// For each situation that one or more runs could observe, whether it occurred.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Situations(BTreeMap<Situation, bool>);

impl Situations {
    /// Keeps the situations that were observable, each with whether it occurred.
    pub(crate) fn new(observed: impl IntoIterator<Item = (Situation, Option<bool>)>) -> Self {
        let observable = observed
            .into_iter()
            .filter_map(|(situation, has_occurred)| Some((situation, has_occurred?)));
        Self(observable.collect())
    }

    /// Returns true if no situation was observable, as in the run of an earlier release.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the line that names the observable situations that none of these runs has met.
    pub fn describe_missing<'a>(runs: impl IntoIterator<Item = &'a Self>) -> Option<String> {
        let mut total = BTreeMap::new();
        for (situation, has_occurred) in runs.into_iter().flat_map(|run| &run.0) {
            *total.entry(*situation).or_insert(false) |= has_occurred;
        }

        total.retain(|_, has_occurred| !*has_occurred);
        let missing = Vec::from_iter(total.into_keys().map(Situation::as_phrase));
        (!missing.is_empty()).then(|| format!("never occurred: {}", missing.join(", ")))
    }
}

#[cfg(test)]
mod tests {
    use super::Situation::{Failover, PowerCut, Snap};
    use super::*;

    #[test]
    fn names_what_was_observable_and_occurred_in_no_run() {
        let first = Situations([(Failover, true), (PowerCut, false)].into());
        let second = Situations([(Failover, false), (Snap, false), (PowerCut, false)].into());
        let third = Situations([(PowerCut, true)].into());

        let line = |runs: &[&Situations]| Situations::describe_missing(runs.iter().copied());
        assert_eq!(
            line(&[&first, &second]).unwrap(),
            "never occurred: a SNAP, a power cut"
        );
        assert_eq!(line(&[&first, &third]), None);
    }
}
