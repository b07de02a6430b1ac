//! Timeline of all known changes to each znode, indexed by path and zxid.
//!
//! A change is known if its write was acknowledged. A write without a response is known if a read
//! returned its value; the accompanying `Stat` gives the zxid. Closing a session deletes its
//! ephemerals. Writes that may or may not have taken effect are in `unobserved_unanswered_writes`.
//! Acknowledged deletes whose zxid is hidden are in `deletes_with_zxid_range`, with the range of
//! their possible zxids. A killed workload does not record its last operations, so from the first
//! missing operation on, any write may have taken effect.

use std::ops::RangeBounds;
use std::sync::OnceLock;

use hashbrown::HashMap;
use zkd_proto::ids::Zxid;

use crate::bounds::{ZxidBounds, ZxidSpan};
use crate::history::{History, Op, OpIndex, OpKind, Outcome, PathId};
use crate::op_index;
use crate::parent_index::ParentIndex;
use crate::real_time::ResponseIndex;

/// Kind of change to a znode.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Change {
    /// The znode was created.
    Created,
    /// The data was replaced. Holds the new version, or -1 if it is unknown.
    Set(i32),
    /// The znode was deleted.
    Deleted,
}

/// A change of one znode.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Mutation {
    pub(crate) path: PathId,
    pub(crate) zxid: Zxid,
    pub(crate) op: OpIndex,
    pub(crate) change: Change,
}

/// All known changes to the znodes of a history, with indexes for lookup.
#[derive(Debug)]
pub(crate) struct Timeline<'h> {
    pub(crate) history: &'h History,
    pub(crate) bounds: &'h ZxidBounds,
    /// Sorted by path, then by zxid.
    mutations: Vec<Mutation>,
    /// For each mutation, the index of the latest create of the same znode at or before it.
    latest_create_index: Vec<Option<u32>>,
    /// Start index of each path in `mutations`, followed by the total length.
    path_start_indexes: Vec<u32>,
    /// Writes without a response whose value was observed, with the zxid and the path at which it
    /// was observed.
    observed_unanswered_writes: HashMap<OpIndex, (Zxid, PathId)>,
    /// Version that was read together with the value of a write without a response.
    observed_versions: HashMap<(OpIndex, PathId), i32>,
    /// Writes whose value was observed at two different zxids, with the second zxid.
    pub(crate) applied_twice: Vec<(OpIndex, Zxid)>,
    /// For each znode, the writes without a response whose value was never observed.
    unobserved_unanswered_writes: HashMap<PathId, UnknownWrites>,
    /// Time from which operations are missing in the history of a killed workload.
    unrecorded_since_us: Option<u64>,
    /// Acknowledged deletes for which only a range of zxids is known.
    deletes_with_zxid_range: HashMap<PathId, DeleteSpans>,
    /// Maps an operation id to its index.
    by_id: Vec<u32>,
    /// For each session, its acknowledged close operation.
    close_op_by_session: Vec<Option<OpIndex>>,
    pub(crate) parents: ParentIndex,
    /// All changes sorted by zxid. Computed on first use.
    changes_by_zxid: OnceLock<Vec<Mutation>>,
    /// Cached result of `collect_multi_effects`. Computed on first use.
    multi_effects: OnceLock<HashMap<Zxid, Vec<(PathId, Zxid)>>>,
}

/// Entry of `by_id` for an id that no operation has.
const NO_OP: u32 = u32::MAX;

/// Writes to one znode that may or may not have taken effect.
#[derive(Debug, Default)]
struct UnknownWrites {
    /// Sorted send times of the creates, sets and deletes.
    sent: HashMap<OpKind, Vec<u64>>,
    /// Send time and expected version of each conditional set outside a multi.
    conditional_sets: Vec<(u64, i32)>,
    has_ephemeral_create: bool,
}

/// Deletes of one znode for which only a range of zxids is known.
#[derive(Debug, Default)]
struct DeleteSpans {
    /// Ranges sorted by lower bound, each with the greatest upper bound so far.
    by_from: Vec<(Zxid, Zxid)>,
    /// Ranges sorted by upper bound, each with the greatest lower bound so far and its operation.
    by_to: Vec<DeleteBounds>,
}

/// Entry of `DeleteSpans::by_to`. Sorts by upper bound.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct DeleteBounds {
    to: Zxid,
    from: Zxid,
    op: OpIndex,
}

impl DeleteSpans {
    fn add(&mut self, op: OpIndex, span: ZxidSpan) {
        self.by_from.push((span.from, span.to));
        self.by_to.push(DeleteBounds {
            to: span.to,
            from: span.from,
            op,
        });
    }

    fn sort(&mut self) {
        self.by_from.sort_unstable();
        let mut greatest = Zxid::ZERO;
        for (_, to) in &mut self.by_from {
            greatest = greatest.max(*to);
            *to = greatest;
        }
        self.by_to.sort_unstable();
        let mut greatest = (Zxid::ZERO, OpIndex(0));
        for DeleteBounds { from, op, .. } in &mut self.by_to {
            greatest = greatest.max((*from, *op));
            (*from, *op) = greatest;
        }
    }

    /// Returns true if a delete may have a zxid greater than `after` and at most `until`.
    fn may_be_between(&self, after: Zxid, until: Zxid) -> bool {
        let count = self.by_from.partition_point(|(from, _)| *from < until);
        self.by_from[..count]
            .last()
            .is_some_and(|(_, to)| *to > after)
    }

    /// Returns a delete whose zxid is certainly greater than `created` and at most `seen`.
    fn certainly_between(&self, created: Zxid, seen: Zxid) -> Option<OpIndex> {
        let count = self.by_to.partition_point(|bounds| bounds.to <= seen);
        let bounds = self.by_to[..count].last()?;
        (bounds.from >= created).then_some(bounds.op)
    }
}

impl<'h> Timeline<'h> {
    /// Returns true if `state` contains only part of the multi that made the change `missed`.
    ///
    /// That is the case if another znode reflects the multi in the same epoch or a later one. A
    /// multi that was last observed in an earlier epoch counts as lost entirely.
    pub(crate) fn has_partial_multi(&self, missed: &Mutation, state: Zxid) -> bool {
        let effects = self
            .multi_effects
            .get_or_init(|| self.collect_multi_effects());
        let mut effects = effects.get(&missed.zxid).into_iter().flatten();
        effects.any(|(path, newest)| *path != missed.path && newest.epoch() >= state.epoch())
    }

    /// Maps the zxid of each applied multi to the znodes on which its effect was observed, and the
    /// zxids of those observations. The multi's own response does not count.
    fn collect_multi_effects(&self) -> HashMap<Zxid, Vec<(PathId, Zxid)>> {
        let ops = &self.history.ops;
        let multis = (0..ops.len()).filter(|index| ops[*index].kind == OpKind::Multi);
        let mut effects: HashMap<_, Vec<_>> = multis
            .filter_map(|index| Some((self.zxid_of(op_index(index))?, Vec::new())))
            .collect();
        let observed = ops.iter().filter(|op| op.kind != OpKind::Multi);
        let observed =
            observed.filter_map(|op| Some((op.affected_path()?, op.czxid, op.mzxid, op.zxid)));
        let finals = self.history.finals.iter();
        let finals = finals.map(|last| (last.path, last.czxid, last.mzxid, last.zxid));
        for (path, czxid, mzxid, state) in observed.chain(finals) {
            for zxid in [czxid, mzxid] {
                if let Some(observations) = effects.get_mut(&zxid) {
                    observations.push((path, state.max(zxid)));
                }
            }
        }
        effects
    }

    /// Runs the part of the construction that needs no `ResponseIndex`: indexes the writers and
    /// resolves writes without a response. Call [`Self::finish`] next.
    pub(crate) fn start(history: &'h History, bounds: &'h ZxidBounds) -> Self {
        let mut timeline = Self {
            history,
            bounds,
            mutations: Vec::with_capacity(history.ops.len()),
            latest_create_index: Vec::new(),
            path_start_indexes: Vec::new(),
            observed_unanswered_writes: HashMap::new(),
            observed_versions: HashMap::new(),
            applied_twice: Vec::new(),
            unrecorded_since_us: None,
            unobserved_unanswered_writes: HashMap::new(),
            deletes_with_zxid_range: HashMap::new(),
            by_id: index_by_id(history),
            close_op_by_session: vec![None; history.sessions.len()],
            parents: ParentIndex::default(),
            changes_by_zxid: OnceLock::new(),
            multi_effects: OnceLock::new(),
        };
        timeline.unrecorded_since_us = timeline.find_first_unrecorded_us();
        timeline.resolve_unknown_writes();
        timeline
    }

    /// Returns the earliest send time of an operation that an incomplete history lacks. Operations
    /// get consecutive ids when they are sent, and are recorded when they end.
    fn find_first_unrecorded_us(&self) -> Option<u64> {
        if self.history.end.is_some() {
            return None;
        }
        let ops = &self.history.ops;
        let last_id = op_index(ops.len()).0 + u32::from(self.history.is_cut_off());
        let missing = (1..=last_id).find(|id| self.op_that_wrote(*id).is_none())?;
        let previous = self.op_that_wrote(missing - 1);
        Some(previous.map_or(0, |index| ops[index.get()].t0))
    }

    /// Completes the timeline by collecting and sorting all changes.
    pub(crate) fn finish(mut self, responses: &ResponseIndex) -> Self {
        self.collect_changes(responses);
        self.sort();
        if self.add_session_close_deletes() {
            self.sort();
        }
        let uncertain = self
            .unobserved_unanswered_writes
            .keys()
            .chain(self.deletes_with_zxid_range.keys());
        self.parents = ParentIndex::new(self.history, &self.mutations, uncertain.copied());
        self
    }

    /// Returns all known changes, sorted by zxid.
    pub(crate) fn changes_by_zxid(&self) -> &[Mutation] {
        self.changes_by_zxid.get_or_init(|| {
            let mut all = self.mutations.clone();
            all.sort_by_key(|m| m.zxid);
            all
        })
    }

    /// Returns the known change that the transaction `zxid` made to a znode.
    pub(crate) fn change_made_by(&self, path: PathId, zxid: Zxid) -> Option<&Mutation> {
        self.last_change_at_or_before(path, zxid)
            .filter(|last| last.zxid == zxid)
    }

    /// Finds the writes without a response whose value appears in a read or in the final state.
    fn resolve_unknown_writes(&mut self) {
        let reads = self
            .history
            .ops
            .iter()
            .filter(|op| op.kind == OpKind::Get && op.outcome == Outcome::Ok)
            .filter_map(|op| Some((op.path?, op.value, op.mzxid, op.version)));
        let finals = self
            .history
            .finals
            .iter()
            .map(|znode| (znode.path, znode.value, znode.mzxid, znode.version));

        for (path, value, mzxid, version) in reads.chain(finals) {
            let Some(writer) = self.op_that_wrote(value) else {
                continue;
            };
            let op = &self.history.ops[writer.get()];
            if op.has_response() || !writes_to(self.history, op, path) {
                continue;
            }

            self.observed_versions
                .entry((writer, path))
                .or_insert(version);
            let (zxid, _) = *self
                .observed_unanswered_writes
                .entry(writer)
                .or_insert((mzxid, path));

            let last_duplicate = self.applied_twice.last().map(|(index, _)| *index);
            if zxid != mzxid && last_duplicate != Some(writer) {
                self.applied_twice.push((writer, mzxid));
            }
        }
    }

    fn collect_changes(&mut self, responses: &ResponseIndex) {
        for (index, op) in self.history.ops.iter().enumerate() {
            let index = op_index(index);
            if op.outcome == Outcome::Ok && op.kind == OpKind::Close && op.zxid > Zxid::ZERO {
                self.close_op_by_session[op.session.0 as usize] = Some(index);
            }

            if !op.kind.is_write() || matches!(op.outcome, Outcome::Failed(_)) {
                continue;
            }
            match self.zxid_of(index) {
                Some(zxid) => self.add(op, index, zxid),
                None if op.outcome == Outcome::Ok => {
                    self.add_delete_without_zxid(op, index, responses)
                }
                None => self.add_unknown(op),
            }
        }

        for writes in self.unobserved_unanswered_writes.values_mut() {
            for times in writes.sent.values_mut() {
                times.sort_unstable();
            }
        }
        for deletes in self.deletes_with_zxid_range.values_mut() {
            deletes.sort();
        }
    }

    /// Records an acknowledged write without a zxid. Only deletes and closes lack one, and closes
    /// have no znode.
    fn add_delete_without_zxid(&mut self, op: &Op, index: OpIndex, responses: &ResponseIndex) {
        if let Some(path) = op.path.filter(|_| op.kind == OpKind::Delete) {
            let mut span = self.bounds.span(self.history, index);
            // The delete is ordered after every zxid that a client received before it was sent.
            let read = responses
                .max_zxid_before(op.t0)
                .map_or(Zxid::ZERO, |(zxid, _)| zxid);
            span.from = span.from.max(read);
            self.deletes_with_zxid_range
                .entry(path)
                .or_default()
                .add(index, span);
        }
    }

    fn add(&mut self, op: &Op, index: OpIndex, zxid: Zxid) {
        let first = self.mutations.len();
        let mut push = |path: Option<PathId>, kind: OpKind, version: i32| {
            let change = match kind {
                OpKind::Create => Change::Created,
                OpKind::Set => Change::Set(version),
                OpKind::Delete => Change::Deleted,
                _ => return,
            };
            if let Some(path) = path {
                self.mutations.push(Mutation {
                    path,
                    zxid,
                    op: index,
                    change,
                });
            }
        };

        if op.kind == OpKind::Multi {
            for part in self.history.parts_of(op) {
                push(Some(part.path), part.kind, part.version);
            }
        } else {
            let resolved = self
                .observed_unanswered_writes
                .get(&index)
                .map(|(_, path)| *path);
            push(op.made.or(resolved).or(op.path), op.kind, op.version);
        }

        if op.has_response() {
            return;
        }
        // If a multi changes a znode more than once, a read shows only the last change.
        for mutation in self.mutations[first..].iter_mut().rev() {
            if let Some(observed) = self.observed_versions.remove(&(index, mutation.path))
                && let Change::Set(version) = &mut mutation.change
            {
                *version = observed;
            }
        }
    }

    fn add_unknown(&mut self, op: &Op) {
        for (path, kind) in writes_of(self.history, op) {
            let writes = self.unobserved_unanswered_writes.entry(path).or_default();
            writes.sent.entry(kind).or_default().push(op.t0);
            if op.kind == OpKind::Set && op.expected >= 0 {
                writes.conditional_sets.push((op.t0, op.expected));
            }
            writes.has_ephemeral_create |= op.ephemeral;
        }
    }

    /// Sorts the mutations by path, then by zxid, and rebuilds the indexes. Operations arrive
    /// almost in zxid order, so little sorting remains after grouping by path.
    fn sort(&mut self) {
        // Group the mutations by path with a counting sort.
        let mut starts = vec![0_u32; self.history.paths.len() + 1];
        for mutation in &self.mutations {
            starts[mutation.path.0 as usize + 1] += 1;
        }
        for index in 1..starts.len() {
            starts[index] += starts[index - 1];
        }
        let mut next = starts.clone();
        let mut sorted = self.mutations.clone();
        for mutation in &self.mutations {
            let slot = &mut next[mutation.path.0 as usize];
            sorted[*slot as usize] = *mutation;
            *slot += 1;
        }

        // The sort is stable, so a multi's changes to one znode keep their order.
        for bounds in starts.windows(2) {
            sorted[bounds[0] as usize..bounds[1] as usize].sort_by_key(|mutation| mutation.zxid);
        }
        self.mutations = sorted;
        self.path_start_indexes = starts;

        let mut creation: Option<(PathId, u32)> = None;
        self.latest_create_index.clear();
        for (index, mutation) in self.mutations.iter().enumerate() {
            if mutation.change == Change::Created {
                creation = Some((mutation.path, op_index(index).0));
            }
            let own = creation.filter(|(path, _)| *path == mutation.path);
            self.latest_create_index.push(own.map(|(_, index)| index));
        }
    }

    /// Adds a deletion for each ephemeral of a closed session, at the zxid of the close. Returns
    /// true if any was added.
    fn add_session_close_deletes(&mut self) -> bool {
        let mut deletions = Vec::new();
        for index in 0..self.mutations.len() {
            let created = self.mutations[index];
            let op = &self.history.ops[created.op.get()];
            if created.change != Change::Created || !op.ephemeral {
                continue;
            }
            let Some(close) = self.close_op_by_session[op.session.0 as usize] else {
                continue;
            };
            let Op { zxid, t1, .. } = self.history.ops[close.get()];

            // Skip the ephemeral if a client may have deleted it before the session closed.
            if self.may_be_deleted(created.path, created.zxid, zxid, t1) {
                continue;
            }

            let next_create_or_delete = self
                .changes_of(created.path)
                .iter()
                .filter(|mutation| mutation.zxid > created.zxid)
                .find(|mutation| !matches!(mutation.change, Change::Set(_)));
            if next_create_or_delete.is_none_or(|next| next.zxid > zxid) && zxid > created.zxid {
                let path = created.path;
                deletions.push(Mutation {
                    path,
                    zxid,
                    op: close,
                    change: Change::Deleted,
                });
            }
        }

        let has_deletions = !deletions.is_empty();
        self.mutations.append(&mut deletions);
        has_deletions
    }

    /// Returns the known changes of a znode, sorted by zxid.
    pub(crate) fn changes_of(&self, path: PathId) -> &[Mutation] {
        let path = path.0 as usize;
        &self.mutations
            [self.path_start_indexes[path] as usize..self.path_start_indexes[path + 1] as usize]
    }

    /// Iterates over the changes of each znode that has any.
    pub(crate) fn paths(&self) -> impl Iterator<Item = &[Mutation]> {
        self.path_start_indexes
            .windows(2)
            .map(|bounds| &self.mutations[bounds[0] as usize..bounds[1] as usize])
            .filter(|mutations| !mutations.is_empty())
    }

    /// Returns a rejected multi on this znode whose zxid lies strictly between `after` and
    /// `before`.
    pub(crate) fn rejected_multi(
        &self,
        path: PathId,
        after: Zxid,
        before: Zxid,
    ) -> Option<OpIndex> {
        let history = self.history;
        let found = history.ops.iter().position(|op| {
            op.kind == OpKind::Multi
                && op.failed_with_error_txn()
                && op.zxid > after
                && op.zxid < before
                && writes_of(history, op).any(|(written, _)| written == path)
        });
        found.map(op_index)
    }

    /// Returns the last known change of a znode at or before `zxid`.
    pub(crate) fn last_change_at_or_before(&self, path: PathId, zxid: Zxid) -> Option<&Mutation> {
        let mutations = self.changes_of(path);
        let after = mutations.partition_point(|m| m.zxid <= zxid);
        mutations[..after].last()
    }

    /// Returns the first known change of a znode after `zxid`.
    pub(crate) fn first_change_after(&self, path: PathId, zxid: Zxid) -> Option<&Mutation> {
        let mutations = self.changes_of(path);
        mutations.get(mutations.partition_point(|m| m.zxid <= zxid))
    }

    /// Returns the known changes of a znode after `span.from`, up to and including `span.to`.
    pub(crate) fn changes_within(
        &self,
        path: PathId,
        span: ZxidSpan,
    ) -> impl Iterator<Item = &Mutation> {
        let mutations = self.changes_of(path);
        let from = mutations.partition_point(|m| m.zxid <= span.from);
        mutations[from..]
            .iter()
            .take_while(move |m| m.zxid <= span.to)
    }

    /// Returns true if an unknown operation may have changed this znode.
    pub(crate) fn has_unknown_ops(&self, path: PathId) -> bool {
        self.unobserved_unanswered_writes.contains_key(&path)
    }

    /// Returns true if every create and delete of a child of `dir` is known.
    pub(crate) fn are_all_child_changes_known(&self, dir: PathId) -> bool {
        self.unrecorded_since_us.is_none() && self.parents.are_all_child_changes_known(dir)
    }

    /// Counts the unknown creates, sets or deletes of a znode that were sent by the time `until`.
    pub(crate) fn count_unknown(&self, path: PathId, kind: OpKind, until: u64) -> i32 {
        if self.unrecorded_since_us.is_some_and(|since| since <= until) {
            return i32::MAX;
        }
        let writes = self.unobserved_unanswered_writes.get(&path);
        let times = writes.and_then(|writes| writes.sent.get(&kind));
        let count = times.map_or(0, |times| times.partition_point(|sent| *sent <= until));
        i32::try_from(count).unwrap_or(i32::MAX)
    }

    /// Counts the unknown sets of a znode that were sent by the time `until` and can succeed on one
    /// of `versions`.
    pub(crate) fn count_unknown_sets_on(
        &self,
        path: PathId,
        versions: impl RangeBounds<i32>,
        until: u64,
    ) -> i32 {
        let writes = self.unobserved_unanswered_writes.get(&path);
        let sets = writes.iter().flat_map(|writes| &writes.conditional_sets);
        let mismatched =
            sets.filter(|(sent, expected)| *sent <= until && !versions.contains(expected));
        self.count_unknown(path, OpKind::Set, until)
            - i32::try_from(mismatched.count()).unwrap_or(0)
    }

    /// Returns true if an unknown create of the znode was sent by the time `until`.
    pub(crate) fn may_be_created(&self, path: PathId, until: u64) -> bool {
        self.count_unknown(path, OpKind::Create, until) > 0
    }

    /// Returns true if the znode may be an ephemeral at `zxid`, so that it can disappear without a
    /// delete.
    pub(crate) fn may_be_ephemeral(&self, path: PathId, zxid: Zxid) -> bool {
        let known = self.last_create_at_or_before(path, zxid);
        let unknown = self.unobserved_unanswered_writes.get(&path);
        known.is_some_and(|create| self.history.ops[create.op.get()].ephemeral)
            || unknown.is_some_and(|writes| writes.has_ephemeral_create)
    }

    /// Returns true if the znode may have been deleted at an unknown zxid between `after` and
    /// `state`. Deletes without a response count if they were sent by the time `until`.
    pub(crate) fn may_be_deleted(
        &self,
        path: PathId,
        after: Zxid,
        state: Zxid,
        until: u64,
    ) -> bool {
        let acknowledged = self.deletes_with_zxid_range.get(&path);
        acknowledged.is_some_and(|deletes| deletes.may_be_between(after, state))
            || self.count_unknown(path, OpKind::Delete, until) > 0
    }

    /// Returns a delete that certainly took effect after the zxid `created` and at or before
    /// `seen`.
    pub(crate) fn certain_delete(
        &self,
        path: PathId,
        created: Zxid,
        seen: Zxid,
    ) -> Option<OpIndex> {
        self.deletes_with_zxid_range
            .get(&path)?
            .certainly_between(created, seen)
    }

    /// Returns the greatest zxid at which the znode can have had the state that this response
    /// shows.
    pub(crate) fn max_zxid_of(&self, index: OpIndex) -> Zxid {
        let op = &self.history.ops[index.get()];
        let to = self.bounds.span(self.history, index).to;
        if op.zxid > Zxid::ZERO || !op.kind.is_read() || op.outcome != Outcome::Ok {
            return to;
        }
        let next = op.path.and_then(|path| match op.kind {
            OpKind::Children => self
                .parents
                .next_change(path, op.pzxid)
                .map(|(zxid, _)| zxid),
            _ => self
                .first_change_after(path, op.mzxid)
                .map(|next| next.zxid),
        });
        next.map_or(to, |next| to.min(Zxid(next.0 - 1)))
    }

    /// Returns the last known create of a znode at or before `zxid`.
    pub(crate) fn last_create_at_or_before(&self, path: PathId, zxid: Zxid) -> Option<&Mutation> {
        let before = self.changes_of(path).partition_point(|m| m.zxid <= zxid);
        let last = (self.path_start_indexes[path.0 as usize] as usize + before).checked_sub(1)?;
        let index = self.latest_create_index[last].filter(|_| before > 0)?;
        self.mutations.get(index as usize)
    }

    /// Returns the zxid of a write that is known to have been applied, or of its error transaction.
    pub(crate) fn zxid_of(&self, index: OpIndex) -> Option<Zxid> {
        let op = &self.history.ops[index.get()];
        match op.outcome {
            Outcome::Ok => Some(op.zxid).filter(|zxid| *zxid > Zxid::ZERO),
            Outcome::Failed(_) => {
                let is_ordered = op.failed_with_error_txn() && op.zxid > Zxid::ZERO;
                is_ordered.then_some(op.zxid)
            }
            Outcome::Unknown => self
                .observed_unanswered_writes
                .get(&index)
                .map(|(zxid, _)| *zxid),
        }
    }

    /// Returns the path that a sequential create was assigned, if known.
    pub(crate) fn created_path(&self, index: OpIndex) -> Option<PathId> {
        let op = &self.history.ops[index.get()];
        let resolved = self
            .observed_unanswered_writes
            .get(&index)
            .map(|(_, path)| *path);
        op.made.or(resolved)
    }

    /// Returns the writes without a response that are known to have been applied, in arbitrary
    /// order.
    pub(crate) fn applied_unanswered_writes(&self) -> impl Iterator<Item = OpIndex> {
        self.observed_unanswered_writes.keys().copied()
    }

    /// Returns the operation that wrote `value`.
    pub(crate) fn op_that_wrote(&self, value: u32) -> Option<OpIndex> {
        let found = *self.by_id.get(value as usize)?;
        (found != NO_OP && value != 0).then_some(OpIndex(found))
    }
}

/// Builds the table from operation id to index. Ids are dense, so ids far beyond the number of
/// operations are ignored.
fn index_by_id(history: &History) -> Vec<u32> {
    let limit = history.ops.len().saturating_mul(4) + 1024;
    let mut table = Vec::new();
    for (index, op) in history.ops.iter().enumerate() {
        let id = op.id as usize;
        if id >= limit {
            continue;
        }
        if id >= table.len() {
            table.resize((id + 1).next_power_of_two(), NO_OP);
        }
        table[id] = op_index(index).0;
    }
    table
}

/// Returns the creates, sets and deletes that a write consists of. A `check` in a multi changes
/// nothing.
fn writes_of(history: &History, op: &Op) -> impl Iterator<Item = (PathId, OpKind)> {
    let parts = history.parts_of(op).iter();
    parts
        .map(|part| (part.path, part.kind))
        .chain(op.path.map(|path| (path, op.kind)))
        .filter(|(_, kind)| matches!(kind, OpKind::Create | OpKind::Set | OpKind::Delete))
}

/// Returns true if the operation could have written its value to `path`.
pub(crate) fn writes_to(history: &History, op: &Op, path: PathId) -> bool {
    match op.kind {
        OpKind::Set => op.path == Some(path),
        OpKind::Create if op.sequential => op.made.map_or_else(
            || {
                let prefix = op.path.map_or("", |prefix| history.path_text(prefix));
                let created = history.path_text(path);
                created.len() == prefix.len() + 10 && created.starts_with(prefix)
            },
            |made| made == path,
        ),
        OpKind::Create => op.path == Some(path),
        OpKind::Multi => history
            .parts_of(op)
            .iter()
            .any(|part| part.path == path && matches!(part.kind, OpKind::Set | OpKind::Create)),
        _ => false,
    }
}
