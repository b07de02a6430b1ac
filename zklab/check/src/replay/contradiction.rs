//! Turns a difference between a response and the model into a violation: selects its rule and its
//! witness, and explains it.

use std::fmt::Display;

use hashbrown::HashMap;
use zkd_proto::ids::Zxid;

use super::Replay;
use super::doubts::DoubtKind;
use super::tree::CounterKind;
use crate::history::{OpIndex, OpKind, PathId};
use crate::{Rule, explain, op_index};

/// Maximum number of doubts that a violation shows.
const SHOWN_DOUBTS_MAX: usize = 3;

/// The part of a znode's state that a response contradicts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Aspect {
    Existence,
    Creation,
    Owner,
    /// The value or `mzxid`.
    Data,
    /// The value, which this operation cannot have written there.
    Origin(Option<OpIndex>),
    /// The counter, or a field that depends on it.
    Counter(CounterKind),
}

/// Difference between a response and the model.
#[derive(Clone, Debug)]
pub(super) struct Contradiction {
    pub(super) path: PathId,
    pub(super) aspect: Aspect,
    /// One-sentence description, which names the path and a zxid.
    pub(super) what: String,
    pub(super) expected: String,
    pub(super) received: String,
    /// The rule, if it does not follow from the operations involved.
    pub(super) rule: Option<Rule>,
    /// True if a counter is lower than predicted, which no additional write explains.
    pub(super) is_lower: bool,
    /// An operation after the offending one that belongs to the witness.
    pub(super) later_proof: Option<OpIndex>,
}

impl Contradiction {
    pub(super) fn new(
        path: PathId,
        aspect: Aspect,
        what: String,
        expected: impl Display,
        received: impl Display,
    ) -> Self {
        Self {
            path,
            aspect,
            what,
            expected: expected.to_string(),
            received: received.to_string(),
            rule: None,
            is_lower: false,
            later_proof: None,
        }
    }
}

/// For the zxid of each applied multi: the znodes on which its effect was observed, with the zxids
/// of those observations. The multi's own response does not count.
pub(super) type MultiSightings = HashMap<Zxid, Vec<(PathId, Zxid)>>;

impl Replay<'_, '_> {
    pub(super) fn wrong_field(
        &self,
        path: PathId,
        aspect: Aspect,
        field: &str,
        expected: impl Display,
        received: impl Display,
    ) -> Contradiction {
        let source = match self.last_write_zxid(path, aspect) {
            Some(zxid) => format!("after the write at {zxid} it must have"),
            None => "an earlier response had".to_owned(),
        };
        let what = format!(
            "{} has the {field} {received} at {}, but {source} the {field} {expected}",
            self.znode(path).name,
            self.now
        );
        Contradiction::new(
            path,
            aspect,
            what,
            format!("{field} {expected}"),
            format!("{field} {received}"),
        )
    }

    /// Returns the write that has determined this part of a znode's state.
    fn last_write(&self, path: PathId, aspect: Aspect) -> Option<OpIndex> {
        let log = &self.znode(path).log;
        match aspect {
            Aspect::Existence | Aspect::Data | Aspect::Counter(CounterKind::Version) => log.data,
            Aspect::Creation | Aspect::Owner => log.create,
            Aspect::Origin(writer) => writer,
            Aspect::Counter(CounterKind::AclVersion) => log.acl,
            Aspect::Counter(_) => log.children,
        }
    }

    pub(super) fn last_write_zxid(&self, path: PathId, aspect: Aspect) -> Option<Zxid> {
        self.writes.applied_zxid(self.last_write(path, aspect)?)
    }

    /// Returns true if a lost write can explain a contradiction, so that no multi is to blame: a
    /// failover has followed the contradicted write, or the model already differs from the servers.
    pub(super) fn may_follow_from_loss(&self, contradiction: &Contradiction) -> bool {
        let contradicted = self.last_write_zxid(contradiction.path, contradiction.aspect);
        contradicted.is_some_and(|at| at.epoch() < self.now.epoch()) || self.has_diverged()
    }

    fn has_diverged(&self) -> bool {
        let counts = &self.findings.violation_counts;
        counts[Rule::AckedWrites as usize] + counts[Rule::Reads as usize] > 0
    }

    /// Reports a contradiction by the operation `offender`, or by the final state. The witness is
    /// the contradicted write and then the offender, from which a run derives its signature.
    pub(super) fn report(&mut self, contradiction: Contradiction, offender: Option<OpIndex>) {
        let path = contradiction.path;
        let contradicted = self.last_write(path, contradiction.aspect);

        // A partly applied multi can explain an extra change, but not a lost one.
        let is_about_data = matches!(
            contradiction.aspect,
            Aspect::Existence | Aspect::Counter(CounterKind::Version)
        );
        let is_applied =
            offender.is_some_and(|offender| self.writes.applied_zxid(offender).is_some());
        let rejected_multi = self.znode(path).log.rejected_multi.filter(|_| {
            is_about_data && is_applied && !contradiction.is_lower && contradiction.rule.is_none()
        });
        let rejected_multi = rejected_multi.filter(|_| !self.has_diverged());

        let rule = match contradiction.rule {
            Some(rule) => rule,
            None if rejected_multi.is_some() => Rule::Multi,
            None if is_applied && is_about_data => Rule::AckedWrites,
            None if is_applied => Rule::Reads,
            None => self.rule_of_read(&contradiction, contradicted, offender),
        };

        let witness = [
            contradicted,
            rejected_multi,
            offender,
            contradiction.later_proof,
        ];
        let witness = Vec::from_iter(witness.into_iter().flatten());
        let explanation =
            self.explain(path, &contradiction.expected, &contradiction.received, rule);
        self.findings
            .report_explained(rule, || contradiction.what, &witness, explanation);
    }

    /// Returns the rule that a read, a rejection or the final state violates. A multi that is
    /// missing entirely counts as a lost write, and not as a violation of atomicity.
    fn rule_of_read(
        &self,
        contradiction: &Contradiction,
        contradicted: Option<OpIndex>,
        offender: Option<OpIndex>,
    ) -> Rule {
        let is_missing_write = contradiction.is_lower
            || matches!(contradiction.aspect, Aspect::Existence | Aspect::Data);
        let is_own_change =
            !matches!(contradiction.aspect, Aspect::Counter(kind) if kind != CounterKind::Version);
        let missed = contradicted.filter(|_| is_missing_write && is_own_change);

        match missed.map(|write| (write, self.writes.op(write).kind)) {
            Some((multi, OpKind::Multi))
                if self.is_visible_elsewhere(multi, contradiction.path) =>
            {
                Rule::Multi
            }
            Some((_, OpKind::Close)) => Rule::Ephemerals,
            _ if offender.is_some() => Rule::Reads,
            _ => Rule::AckedWrites,
        }
    }

    /// Returns true if another znode reflects the multi in the current epoch or a later one.
    fn is_visible_elsewhere(&self, multi: OpIndex, path: PathId) -> bool {
        let sightings = self
            .multi_sightings
            .get_or_init(|| self.collect_multi_sightings());
        let sightings = self
            .writes
            .applied_zxid(multi)
            .and_then(|zxid| sightings.get(&zxid));
        let mut sightings = sightings.into_iter().flatten();
        sightings.any(|(other, at)| *other != path && at.epoch() >= self.now.epoch())
    }

    fn collect_multi_sightings(&self) -> MultiSightings {
        let ops = &self.history.ops;
        let multis = (0..ops.len()).filter(|index| ops[*index].kind == OpKind::Multi);
        let mut sightings: MultiSightings = multis
            .filter_map(|index| Some((self.writes.applied_zxid(op_index(index))?, Vec::new())))
            .collect();

        let observed = ops
            .iter()
            .filter_map(|op| Some((op.affected_path()?, op.czxid, op.mzxid, op.zxid)));
        let finals = self.history.finals.iter();
        let finals = finals.map(|last| (last.path, last.czxid, last.mzxid, last.zxid));
        for (path, czxid, mzxid, state) in observed.chain(finals) {
            for zxid in [czxid, mzxid] {
                if let Some(of_multi) = sightings.get_mut(&zxid) {
                    of_multi.push((path, state.max(zxid)));
                }
            }
        }
        sightings
    }

    /// Returns the lines that explain a violation on a znode: the two values, the znode's last
    /// writes, and its doubts. Returns none if the violation is only counted.
    pub(super) fn explain(
        &self,
        path: PathId,
        expected: &str,
        received: &str,
        rule: Rule,
    ) -> Vec<String> {
        if !self.findings.has_room_for(rule) {
            return Vec::new();
        }

        let describe = |index: OpIndex| explain::format_write(self.history, self.writes.op(index));
        let recent = self.znode(path).log.recent.into_iter().flatten();
        let earlier = recent.map(|(zxid, write)| format!("{zxid}  {}", describe(write)));

        let kinds = CounterKind::ALL.map(DoubtKind::Increment);
        let kinds = kinds
            .into_iter()
            .chain([DoubtKind::Creation, DoubtKind::Deletion]);
        let mut lost = Vec::from_iter(
            kinds
                .flat_map(|kind| self.doubts_on(path, kind))
                .filter_map(|doubt| doubt.op),
        );
        lost.sort_unstable();
        lost.dedup();
        let lost = lost[lost.len().saturating_sub(SHOWN_DOUBTS_MAX)..]
            .iter()
            .copied();

        let groups = [
            ("expected", vec![expected.to_owned()]),
            ("received", vec![received.to_owned()]),
            ("earlier", earlier.collect()),
            ("in doubt", lost.map(describe).collect()),
        ];
        let mut lines = Vec::new();
        for (mut label, texts) in groups {
            for text in texts {
                lines.push(format!("{:<10}{text}", std::mem::take(&mut label)));
            }
        }
        lines
    }
}
