//! Index of the writes of a history, with the zxids of those that are known to have been applied.
//!
//! A write without a response is known if a read returned its value; the accompanying `Stat` gives
//! its zxid. A killed workload does not record its last operations, so from the first missing
//! operation on, any write may have taken effect.

use hashbrown::HashMap;
use zkd_proto::ids::Zxid;

use crate::bounds::{ZxidBounds, has_no_zxid};
use crate::history::{History, Op, OpIndex, OpKind, Outcome, PathId, ZnodeDetails};
use crate::op_index;

/// Number of digits in a sequence number.
pub(crate) const SEQUENCE_DIGITS: usize = 10;

/// Request on one znode: a single operation, or a part of a multi.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ZnodeRequest<'h> {
    pub(crate) kind: OpKind,
    /// The requested path, which is only a prefix for a sequential create.
    pub(crate) path: PathId,
    /// The path of the affected znode. `None` for a sequential create whose number is unknown.
    pub(crate) target: Option<PathId>,
    pub(crate) expected: i32,
    /// The resulting version, or -1 if it is unknown.
    pub(crate) version: i32,
    pub(crate) ephemeral: bool,
    pub(crate) sequential: bool,
    pub(crate) details: &'h ZnodeDetails,
}

/// Znode in which the value of a write without a response was read.
#[derive(Clone, Copy, Debug)]
struct ValueSighting {
    path: PathId,
    mzxid: Zxid,
    version: i32,
}

/// The writes of a history, with indexes for lookup.
#[derive(Debug)]
pub(crate) struct WriteIndex<'h> {
    pub(crate) history: &'h History,
    pub(crate) bounds: &'h ZxidBounds,
    by_id: HashMap<u32, OpIndex>,
    /// For each write without a response whose value was read: its earliest sighting in each znode.
    sightings: HashMap<OpIndex, Vec<ValueSighting>>,
    /// The sorted zxids at which the data (`false`) or the children (`true`) of a path changed.
    /// Empty if every read has its zxid.
    change_zxids: HashMap<(&'h str, bool), Vec<Zxid>>,
}

/// Returns the path of a znode's parent, or `None` for the root.
pub(crate) fn parent_path(path: &str) -> Option<&str> {
    let (parent, _) = path.rsplit_once('/').filter(|_| path != "/")?;
    Some(if parent.is_empty() { "/" } else { parent })
}

/// Splits the path of a sequential znode into its prefix and its number.
pub(crate) fn split_sequence_number(path: &str) -> Option<(&str, i64)> {
    let (prefix, digits) = path.split_at_checked(path.len().checked_sub(SEQUENCE_DIGITS)?)?;
    Some((prefix, digits.parse().ok()?))
}

impl<'h> WriteIndex<'h> {
    pub(crate) fn new(history: &'h History, bounds: &'h ZxidBounds) -> Self {
        let ids = history.ops.iter().enumerate();
        let mut index = Self {
            history,
            bounds,
            by_id: ids.map(|(at, op)| (op.id, op_index(at))).collect(),
            sightings: HashMap::new(),
            change_zxids: HashMap::new(),
        };

        for (value, sighting) in read_values(history) {
            index.add_sighting(value, sighting);
        }
        if history
            .ops
            .iter()
            .any(|op| op.kind.is_read() && has_no_zxid(op))
        {
            index.collect_change_zxids();
        }
        index
    }

    fn add_sighting(&mut self, value: u32, new: ValueSighting) {
        let Some(writer) = self.op_that_wrote(value) else {
            return;
        };
        if self.op(writer).has_response() || !self.writes_data_to(writer, new.path) {
            return;
        }

        let sightings = self.sightings.entry(writer).or_default();
        match sightings.iter_mut().find(|known| known.path == new.path) {
            Some(known) if new.mzxid < known.mzxid => *known = new,
            Some(_) => {}
            None => sightings.push(new),
        }
    }

    fn collect_change_zxids(&mut self) {
        let history = self.history;
        for index in (0..history.ops.len()).map(op_index) {
            let Some(zxid) = self.applied_zxid(index) else {
                continue;
            };

            for request in self.requests(index) {
                let path = history.path_text(request.target.unwrap_or(request.path));
                let parent = match request.kind {
                    OpKind::Set => None,
                    OpKind::Create | OpKind::Delete => parent_path(path),
                    _ => continue,
                };
                for key in [(path, false)].into_iter().chain(parent.zip(Some(true))) {
                    self.change_zxids.entry(key).or_default().push(zxid);
                }
            }
        }

        for zxids in self.change_zxids.values_mut() {
            zxids.sort_unstable();
        }
    }

    pub(crate) fn op(&self, index: OpIndex) -> &'h Op {
        &self.history.ops[index.get()]
    }

    /// Returns the operation that wrote `value`.
    pub(crate) fn op_that_wrote(&self, value: u32) -> Option<OpIndex> {
        self.by_id.get(&value).copied()
    }

    /// Returns the requests of an operation, one for each znode, in their order.
    pub(crate) fn requests(&self, index: OpIndex) -> Vec<ZnodeRequest<'h>> {
        let history = self.history;
        let op = self.op(index);
        let details = history.details_of(op);

        let mut requests = Vec::new();
        if op.kind == OpKind::Multi {
            for (at, part) in history.parts_of(op).iter().enumerate() {
                let details = details.part(at);
                let made = details.made.as_ref().and_then(|made| history.path_id(made));
                requests.push(ZnodeRequest {
                    kind: part.kind,
                    path: part.path,
                    target: if details.sequential {
                        made
                    } else {
                        Some(part.path)
                    },
                    expected: part.expected,
                    version: part.version,
                    ephemeral: details.ephemeral,
                    sequential: details.sequential,
                    details,
                });
            }
        } else if let Some(path) = op.path {
            requests.push(ZnodeRequest {
                kind: op.kind,
                path,
                target: if op.sequential { op.made } else { Some(path) },
                expected: op.expected,
                version: op.version,
                ephemeral: op.ephemeral,
                sequential: op.sequential,
                details: &details.znode,
            });
        }

        // If a multi changes a znode more than once, a read shows only the last change. A sequential
        // create has not made a znode that another part names.
        for sighting in self.sightings.get(&index).into_iter().flatten() {
            let writers = requests
                .iter_mut()
                .filter(|request| self.writes_data(request, sighting.path));
            if let Some(request) = writers.max_by_key(|request| request.target.is_some()) {
                request.target = Some(sighting.path);
                request.version = sighting.version;
            }
        }
        requests
    }

    /// Returns true if the operation could have written its value to `path`.
    pub(crate) fn writes_data_to(&self, index: OpIndex, path: PathId) -> bool {
        let requests = self.requests(index);
        requests
            .iter()
            .any(|request| self.writes_data(request, path))
    }

    fn writes_data(&self, request: &ZnodeRequest<'_>, path: PathId) -> bool {
        let has_prefix = || {
            let split = split_sequence_number(self.history.path_text(path));
            split.is_some_and(|(prefix, _)| prefix == self.history.path_text(request.path))
        };
        matches!(request.kind, OpKind::Set | OpKind::Create)
            && request
                .target
                .map_or_else(has_prefix, |target| target == path)
    }

    /// Returns the zxid of a write that is known to have been applied.
    pub(crate) fn applied_zxid(&self, index: OpIndex) -> Option<Zxid> {
        let op = self.op(index);
        match op.outcome {
            Outcome::Ok => Some(op.zxid).filter(|zxid| op.kind.is_write() && *zxid > Zxid::ZERO),
            Outcome::Failed(_) => None,
            Outcome::Unknown => {
                let sightings = self.sightings.get(&index)?;
                sightings.iter().map(|sighting| sighting.mzxid).min()
            }
        }
    }

    /// Returns the zxid of a write that is known to have been applied, or of its error transaction.
    pub(crate) fn zxid_of(&self, index: OpIndex) -> Option<Zxid> {
        let op = self.op(index);
        if op.failed_with_error_txn() && op.zxid > Zxid::ZERO {
            return Some(op.zxid);
        }
        self.applied_zxid(index)
    }

    /// Returns the writes without a response that are known to have been applied, in arbitrary
    /// order.
    pub(crate) fn applied_unanswered_writes(&self) -> impl Iterator<Item = OpIndex> {
        self.sightings.keys().copied()
    }

    /// Returns the greatest zxid at which the znode can have had the state that this response
    /// shows.
    pub(crate) fn max_zxid_of(&self, index: OpIndex) -> Zxid {
        let op = self.op(index);
        let to = self.bounds.span(self.history, index).to;
        if op.zxid > Zxid::ZERO || !op.kind.is_read() || op.outcome != Outcome::Ok {
            return to;
        }

        let is_listing = op.kind == OpKind::Children;
        let shown = if is_listing { op.pzxid } else { op.mzxid };
        let next_change = op.path.and_then(|path| {
            let zxids = self
                .change_zxids
                .get(&(self.history.path_text(path), is_listing))?;
            zxids.get(zxids.partition_point(|zxid| *zxid <= shown))
        });
        next_change.map_or(to, |next| to.min(Zxid(next.0 - 1)))
    }

    /// Returns the earliest send time of an operation that an incomplete history lacks. Operations
    /// get consecutive ids when they are sent, and are recorded when they end.
    pub(crate) fn first_unrecorded_us(&self) -> Option<u64> {
        let history = self.history;
        if history.end.is_some() {
            return None;
        }

        // The value of a read also shows that its writer was sent.
        let count = op_index(history.ops.len()).0 + u32::from(history.is_cut_off());
        let last_id = read_values(history)
            .map(|(value, _)| value)
            .fold(count, u32::max);

        let missing = (1..=last_id).find(|id| self.op_that_wrote(*id).is_none())?;
        let previous = self.op_that_wrote(missing - 1);
        Some(previous.map_or(0, |index| self.op(index).t0))
    }
}

/// Iterates over the values that reads and the final state have returned.
fn read_values(history: &History) -> impl Iterator<Item = (u32, ValueSighting)> {
    let sighting = |path, mzxid, version| ValueSighting {
        path,
        mzxid,
        version,
    };

    let reads = history
        .ops
        .iter()
        .filter(|op| op.kind == OpKind::Get && op.outcome == Outcome::Ok);
    let reads =
        reads.filter_map(move |op| Some((op.value, sighting(op.path?, op.mzxid, op.version))));
    let finals = history.finals.iter();
    reads.chain(finals.map(move |last| (last.value, sighting(last.path, last.mzxid, last.version))))
}
