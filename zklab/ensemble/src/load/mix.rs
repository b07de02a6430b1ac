//! Operation mix of a workload, such as `cas=3,set=3,get=3,watch=1,create`.

use zkd_proto::prng::Prng;
use zklab_base::error::{LabError, closest_match};

/// Kind of operation in a workload's mix.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WorkloadOp {
    /// Sets a register if it still has the version last seen (compare-and-set).
    Cas,
    /// Sets a znode unconditionally.
    Set,
    /// Reads a random znode.
    Get,
    /// Sets a watch, usually with a read.
    Watch,
    /// Creates one of a few znodes that are repeatedly created and deleted.
    Create,
    /// Deletes one of those znodes, or an ephemeral.
    Delete,
    /// Creates a sequential znode.
    Seq,
    /// Creates an ephemeral znode.
    Ephemeral,
    /// Sets two znodes atomically, sometimes with a check that fails.
    Multi,
    /// Sends a `sync` request followed by a read.
    Sync,
    /// Sends a write and moves to another server without waiting for the response.
    Move,
    /// Sends a burst of requests of any kind on a few shared subtrees.
    Tree,
}

const OP_NAMES: [(&str, WorkloadOp); 12] = [
    ("cas", WorkloadOp::Cas),
    ("set", WorkloadOp::Set),
    ("get", WorkloadOp::Get),
    ("watch", WorkloadOp::Watch),
    ("create", WorkloadOp::Create),
    ("delete", WorkloadOp::Delete),
    ("seq", WorkloadOp::Seq),
    ("ephemeral", WorkloadOp::Ephemeral),
    ("multi", WorkloadOp::Multi),
    ("sync", WorkloadOp::Sync),
    ("move", WorkloadOp::Move),
    ("tree", WorkloadOp::Tree),
];

/// Weighted mix of the operations in a workload.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OpMix {
    weights: Vec<(WorkloadOp, u64)>,
}

impl OpMix {
    /// Parses a mix such as `cas=3,set,watch=1`. The default weight is 1.
    ///
    /// # Errors
    /// Fails if a name or weight is invalid, or all weights are 0.
    pub fn parse(text: &str) -> Result<Self, LabError> {
        let mut parts = Vec::new();
        for part in text
            .split(',')
            .map(str::trim)
            .filter(|part| !part.is_empty())
        {
            let (word, weight) = part.split_once('=').unwrap_or((part, "1"));
            let weight: u32 = weight
                .parse()
                .map_err(|_| LabError::usage(format!("invalid weight {weight:?} for {word:?}")))?;

            let found = OP_NAMES.iter().find(|(known, _)| *known == word);
            let Some((_, work)) = found else {
                let known = OP_NAMES.map(|(known, _)| known);
                let guess = closest_match(word, known)
                    .map(|known| format!("; did you mean {known}?"))
                    .unwrap_or_default();
                let failure = LabError::usage(format!("unknown operation {word:?}{guess}"));
                return Err(failure.hint(format!("valid operations: {}", known.join(" "))));
            };
            parts.push((*work, u64::from(weight)));
        }

        Self::of(parts).ok_or_else(|| LabError::usage(format!("the mix {text:?} is empty")))
    }

    /// Returns the mix of these weights, unless all are 0.
    fn of(mut weights: Vec<(WorkloadOp, u64)>) -> Option<Self> {
        weights.retain(|(_, weight)| *weight > 0);
        (!weights.is_empty()).then_some(Self { weights })
    }

    /// Returns the mix for the zookeeper-client crate, which sends no `tree` operations, unless
    /// that is empty.
    pub(super) fn without_tree(&self) -> Option<Self> {
        let others = self
            .weights
            .iter()
            .filter(|(op, _)| *op != WorkloadOp::Tree);
        Self::of(others.copied().collect())
    }

    pub(super) fn has_tree(&self) -> bool {
        self.weights.iter().any(|(op, _)| *op == WorkloadOp::Tree)
    }

    /// Returns the names of all operations that a mix can contain.
    #[must_use]
    pub fn op_names() -> [&'static str; 12] {
        OP_NAMES.map(|(word, _)| word)
    }

    /// Returns true if any of the operations is a write.
    pub fn has_writes(&self) -> bool {
        let reads = [WorkloadOp::Get, WorkloadOp::Watch, WorkloadOp::Sync];
        self.weights.iter().any(|(op, _)| !reads.contains(op))
    }

    /// Picks a random operation, with a probability proportional to its weight.
    pub fn pick(&self, prng: &mut Prng) -> WorkloadOp {
        *pick_weighted(prng, &self.weights)
    }
}

/// Picks an entry with a probability proportional to its weight. Some weight must be positive.
pub(super) fn pick_weighted<'a, T>(prng: &mut Prng, entries: &'a [(T, u64)]) -> &'a T {
    let mut at = prng.below(entries.iter().map(|(_, weight)| weight).sum());
    for (entry, weight) in entries {
        if at < *weight {
            return entry;
        }
        at -= weight;
    }
    &entries[0].0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn respects_weights_and_suggests_names() {
        let mix = OpMix::parse("set=3, get").unwrap();
        let mut prng = Prng::new(1);
        let sets = (0..4000)
            .filter(|_| mix.pick(&mut prng) == WorkloadOp::Set)
            .count();
        assert!((2800..3200).contains(&sets), "{sets}");
        assert!(
            OpMix::parse("sett")
                .unwrap_err()
                .cause
                .contains("did you mean set")
        );
        for invalid in ["", "set=0", "set=x", "set=-1"] {
            assert!(OpMix::parse(invalid).is_err(), "{invalid}");
        }
    }
}
