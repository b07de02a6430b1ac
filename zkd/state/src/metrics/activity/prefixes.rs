//! Groups sampled requests by path and by path prefix (hierarchical heavy hitters).
//!
//! A path gets its own row if it has a significant part of the load. All other load moves to the
//! parent's `*` row, and from there further up until it is significant. A client that spreads its
//! requests over a million children of `/jobs` therefore appears as `/jobs/*`. Each sample belongs
//! to exactly one row.

use std::collections::BTreeMap;

use zkd_proto::record::opcode::OpCode;

use super::report::{Load, SortKey};
use super::{Requester, operation_name};

/// Part of the total load that a path or prefix needs for a row of its own.
const SHARE_MIN: f64 = 0.02;
/// Widest confidence interval of a row, in percent. It corresponds to 16 samples of equal weight.
/// With fewer, the top rows would mostly be paths that were overestimated by chance.
const MARGIN_PERCENT_MAX: f64 = 50.0;

/// Maximum number of components of a prefix. It bounds the work that one sample causes in a report.
const PREFIX_DEPTH_MAX: usize = 16;

const ROOT_PREFIX: &str = "/*";

/// Sample with the load that it stands for.
pub(super) struct WeightedSample {
    pub(super) requester: Option<Requester>,
    pub(super) op: Option<OpCode>,
    /// The path as printable text.
    pub(super) path: Option<String>,
    pub(super) load: Load,
    /// Probability that the request was counted at this path.
    pub(super) probability: f64,
}

/// Samples that make up one row.
#[derive(Default)]
pub(super) struct SampleGroup<'a> {
    pub(super) samples: Vec<&'a WeightedSample>,
    /// The row's counted load, if it has one. The samples may have missed a part of it.
    pub(super) exact: Load,
}

impl SampleGroup<'_> {
    pub(super) fn load(&self) -> Load {
        let mut sum = Load::default();
        self.samples.iter().for_each(|sample| sum.add(&sample.load));
        sum
    }

    fn amount(&self, key: SortKey) -> f64 {
        self.samples
            .iter()
            .map(|sample| sample.load.amount(key))
            .sum()
    }

    /// Returns two standard errors of the estimate for `key`, in percent of that estimate.
    pub(super) fn margin_percent(&self, key: SortKey) -> f64 {
        let variance = |it: &&WeightedSample| it.load.amount(key).powi(2) * (1.0 - it.probability);
        let margin = 2.0 * self.samples.iter().map(variance).sum::<f64>().sqrt();
        if margin > 0.0 {
            100.0 * margin / self.amount(key)
        } else {
            0.0
        }
    }

    /// Returns the value of `property` that has more than half of the load even at the low end of
    /// its confidence interval. A few samples therefore name no cause by chance.
    fn majority<'s, T: Ord>(
        &'s self,
        key: SortKey,
        property: impl Fn(&'s WeightedSample) -> Option<T>,
    ) -> Option<T> {
        let mut parts: BTreeMap<T, SampleGroup<'s>> = BTreeMap::new();
        for sample in &self.samples {
            if let Some(value) = property(sample) {
                parts.entry(value).or_default().samples.push(sample);
            }
        }
        // The factor keeps rounding errors from deciding a tie.
        let half = self.amount(key).max(self.exact.amount(key)) * 0.500_001;
        let found = parts
            .into_iter()
            .find(|(_, part)| part.amount(key) * (1.0 - part.margin_percent(key) / 100.0) > half);
        found.map(|(value, _)| value)
    }

    /// Describes the operation and the path, or the longest prefix, with most of the load.
    pub(super) fn main_target(&self, key: SortKey) -> Option<String> {
        let path = self.majority(key, |sample| sample.path.as_deref());
        let path = path.map(str::to_owned).or_else(|| {
            let at_depth = |depth| self.majority(key, |it| prefix(it.path.as_deref()?, depth));
            let longest = (0..=PREFIX_DEPTH_MAX).map_while(at_depth).last()?;
            Some(format!("{longest}*"))
        });
        self.describe(key, path.map(|path| format!(" {path}")))
    }

    /// Describes the operation and the session, or the client address, with most of the load.
    pub(super) fn main_source(&self, key: SortKey) -> Option<String> {
        let source = match self.majority(key, |it| it.requester) {
            Some(Requester { address, session }) => Some(format!(" from {address} {session}")),
            None => (self.majority(key, |it| it.requester.map(|by| by.address)))
                .map(|address| format!(" from {address}")),
        };
        self.describe(key, source)
    }

    fn describe(&self, key: SortKey, detail: Option<String>) -> Option<String> {
        let op = self.majority(key, |it| it.op.map(operation_name));
        let text = op.unwrap_or_default() + &detail.unwrap_or_default();
        (!text.is_empty()).then(|| text.trim_start().to_owned())
    }
}

/// Returns `path` up to and including its slash number `depth`, counted from 0.
fn prefix(path: &str, depth: usize) -> Option<&str> {
    let (at, _) = path.match_indices('/').nth(depth)?;
    Some(&path[..=at])
}

/// Returns the `*` row that receives the load of the row `name` if that is not significant.
fn parent_row(name: &str) -> String {
    let own = name.strip_suffix("/*").unwrap_or(name);
    let slash = own.match_indices('/').take(PREFIX_DEPTH_MAX + 1).last();
    let parent = slash.map_or("", |(at, _)| &own[..at]);
    format!("{parent}/*")
}

/// Divides the samples that have a path into rows, and returns each row's name and samples.
pub(super) fn partition(
    samples: &[WeightedSample],
    key: SortKey,
) -> Vec<(String, SampleGroup<'_>)> {
    // The order is by depth, and at each depth the prefix comes before the paths that it covers.
    // Taking rows from the end therefore finishes a row before its parent row.
    let position = |name: String| match name.as_str() {
        ROOT_PREFIX => (0, false, name),
        _ => (1 + name.matches('/').count(), !name.ends_with("/*"), name),
    };

    let mut pending: BTreeMap<_, SampleGroup<'_>> = BTreeMap::new();
    for sample in samples {
        if let Some(path) = &sample.path {
            let group = pending.entry(position(path.clone())).or_default();
            group.samples.push(sample);
        }
    }

    let total: f64 = pending.values().map(|group| group.amount(key)).sum();
    let mut rows = Vec::new();
    while let Some(((_, _, name), group)) = pending.pop_last() {
        let amount = group.amount(key);
        let is_significant = amount > 0.0
            && amount >= SHARE_MIN * total
            && group.margin_percent(key) <= MARGIN_PERCENT_MAX;
        if is_significant || name == ROOT_PREFIX {
            rows.push((name, group));
        } else {
            let parent = pending.entry(position(parent_row(&name))).or_default();
            parent.samples.extend(group.samples);
        }
    }
    rows
}
