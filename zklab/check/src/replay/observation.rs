//! Compares the state that a response shows with the model, and adopts it.
//!
//! A counter may exceed its prediction by the number of doubts on it, and is never lower. If it is
//! equal, its fields must be exact.

use std::cmp::Ordering;
use std::ops::Range;

use zkd_proto::ids::Zxid;

use super::Replay;
use super::contradiction::{Aspect, Contradiction};
use super::doubts::DoubtKind;
use super::tree::{Counter, CounterKind, Presence, ZnodeState};
use crate::Rule;
use crate::history::{
    AclSummary, History, Op, OpIndex, OpKind, Outcome, PathId, SessionIndex, ZnodeDetails,
};

/// The fields of a znode that one response shows.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Observation {
    pub(super) czxid: Option<Zxid>,
    pub(super) mzxid: Option<Zxid>,
    pub(super) pzxid: Option<Zxid>,
    /// As in [`ZnodeState`].
    pub(super) owner: Option<Option<SessionIndex>>,
    pub(super) value: Option<u32>,
    pub(super) acl: Option<AclSummary>,
    /// Indexed by [`CounterKind`].
    pub(super) counters: [Option<i64>; 4],
}

impl Observation {
    /// Returns an observation of only a version, which is -1 if it is unknown.
    pub(super) fn of_version(version: i32) -> Self {
        let mut observation = Self::default();
        observation.counters[CounterKind::Version as usize] =
            (version != -1).then_some(version.into());
        observation
    }

    /// Returns the fields of an operation's `Stat` that every version of the history records.
    pub(super) fn of_op(op: &Op) -> Self {
        let recorded = |zxid| Some(zxid).filter(|zxid| *zxid != Zxid::ZERO);
        Self {
            czxid: recorded(op.czxid),
            mzxid: recorded(op.mzxid),
            pzxid: recorded(op.pzxid),
            owner: recorded(op.czxid).map(|_| op.owner),
            ..Self::of_version(op.version)
        }
    }

    /// Adds the fields of the whole `Stat`, if it is recorded.
    pub(super) fn add_stat(&mut self, history: &History, details: &ZnodeDetails) {
        let Some(stat) = details.stat else {
            return;
        };

        self.czxid = Some(stat.czxid);
        self.mzxid = Some(stat.mzxid);
        self.pzxid = Some(stat.pzxid);
        self.owner = Some(history.session_index(stat.owner));

        // Rounding in opposite directions makes an odd sum contradict one of the counters.
        let changes = i64::from(stat.cversion);
        let created = (changes + i64::from(stat.num_children)).div_euclid(2);
        self.counters[CounterKind::AclVersion as usize] = Some(stat.aversion.into());
        self.counters[CounterKind::ChildrenCreated as usize] = Some(created);
        self.counters[CounterKind::ChildrenDeleted as usize] = Some(changes - created);
    }

    /// Returns true if the observation has the counter's exact prediction.
    fn confirms(&self, state: &ZnodeState, kind: CounterKind) -> bool {
        let counter = state.counter(kind);
        counter.is_exact && self.counters[kind as usize] == Some(counter.value)
    }

    /// Returns the values from which unknown writes can have incremented a counter to `received`.
    fn unknown_increments(
        &self,
        state: &ZnodeState,
        kind: CounterKind,
        received: i64,
    ) -> Range<i64> {
        let is_last_write_known =
            kind == CounterKind::Version && self.mzxid.is_some() && self.mzxid == state.mzxid;
        state.counter(kind).confirmed..received - i64::from(is_last_write_known)
    }
}

/// Returns the predicted and the received value of a field, if both are known and they differ.
fn difference<T: PartialEq>(expected: Option<T>, received: Option<T>) -> Option<(T, T)> {
    expected
        .zip(received)
        .filter(|(expected, received)| expected != received)
}

impl Replay<'_, '_> {
    pub(super) fn check_read(&mut self, index: OpIndex) {
        let op = self.writes.op(index);
        let Some(path) = op.path else {
            return;
        };
        self.findings.count_case(Rule::Reads);

        if op.outcome != Outcome::Ok {
            let is_missing =
                op.outcome == Outcome::Failed(zkd_proto::error::ErrorCode::NoNode.code());
            let contradiction = self.check_single_outcome(index);
            match contradiction.or_else(|| self.check_absence(path).filter(|_| is_missing)) {
                Some(contradiction) => self.report(contradiction, Some(index)),
                None if is_missing => self.set_absent(path),
                None => {}
            }
            return;
        }

        let details = &self.history.details_of(op).znode;
        let mut observation = Observation::of_op(op);
        observation.add_stat(self.history, details);
        observation.value = (op.kind == OpKind::Get).then_some(op.value);
        observation.acl = details.acl;

        if op.kind == OpKind::Children
            && let Some(contradiction) = self.adopt_listing(op, path)
        {
            return self.report(contradiction, Some(index));
        }
        self.observe(path, &observation, Some(index));
    }

    /// Adopts an observation of a read or of the final state, or reports its contradiction.
    pub(super) fn observe(&mut self, path: PathId, observation: &Observation, by: Option<OpIndex>) {
        let contradiction = self
            .check_presence(path)
            .or_else(|| self.check_observation(path, observation, by));
        match contradiction {
            Some(contradiction) => self.report(contradiction, by),
            None => self.adopt(path, observation),
        }
    }

    /// Adopts a list of children, unless it contradicts the model.
    fn adopt_listing(&mut self, op: &Op, path: PathId) -> Option<Contradiction> {
        let mut listed = Vec::from_iter(self.history.parts_of(op).iter().map(|part| part.path));
        listed.sort_unstable();
        let possible = self.znode(path).children.iter().copied();
        let unlisted =
            Vec::from_iter(possible.filter(|child| listed.binary_search(child).is_err()));

        let contradiction = self
            .check_presence(path)
            .or_else(|| listed.iter().find_map(|child| self.check_presence(*child)))
            .or_else(|| unlisted.iter().find_map(|child| self.check_absence(*child)))
            .or_else(|| self.check_listed_once(&listed));
        if contradiction.is_some() {
            return contradiction;
        }

        // The absence of a prefix ends the doubts that explain the listed sequential znodes.
        for child in listed {
            self.set_present(child);
        }
        for child in unlisted {
            self.set_absent(child);
        }
        None
    }

    fn check_listed_once(&self, sorted: &[PathId]) -> Option<Contradiction> {
        let path = sorted.windows(2).find(|pair| pair[0] == pair[1])?[0];
        let what = format!("{} is listed twice at {}", self.znode(path).name, self.now);
        Some(Contradiction::new(
            path,
            Aspect::Existence,
            what,
            "1 entry",
            "2 entries",
        ))
    }

    fn check_presence(&self, path: PathId) -> Option<Contradiction> {
        if self.may_exist(path) {
            return None;
        }

        let name = self.znode(path).name;
        let what = match self.last_write_zxid(path, Aspect::Existence) {
            Some(zxid) => format!(
                "{name} should have been deleted at {zxid} but still exists at {}",
                self.now
            ),
            None => format!("{name} exists at {}, but no write explains that", self.now),
        };
        Some(Contradiction::new(
            path,
            Aspect::Existence,
            what,
            "no znode",
            "a znode",
        ))
    }

    /// Returns the contradiction if a znode or one of its descendants must exist.
    pub(super) fn check_absence(&self, path: PathId) -> Option<Contradiction> {
        if self.may_be_missing(path) {
            let mut children = self.znode(path).children.iter();
            return children.find_map(|child| self.check_absence(*child));
        }
        if let Some(contradiction) = self.check_early_end_of_ephemeral(path) {
            return Some(contradiction);
        }

        let what = format!(
            "{} was written at {} and never deleted, but is missing at {}",
            self.znode(path).name,
            self.last_write_zxid(path, Aspect::Existence)
                .unwrap_or(self.state(path).present_at),
            self.now
        );
        Some(Contradiction::new(
            path,
            Aspect::Existence,
            what,
            "a znode",
            "no znode",
        ))
    }

    /// Returns the contradiction for a missing znode that must exist, if it is ephemeral.
    pub(super) fn check_early_end_of_ephemeral(&self, path: PathId) -> Option<Contradiction> {
        let session = self.state(path).session()?;
        let lifetime = &self.sessions[session.0 as usize];
        let what = format!(
            "an ephemeral znode was missing at {}, but its session {} was alive at {}: {}",
            self.now,
            self.history.sessions[session.0 as usize],
            lifetime.alive_at,
            self.znode(path).name
        );
        Some(Contradiction {
            rule: Some(Rule::Ephemerals),
            later_proof: lifetime.alive_proof,
            ..Contradiction::new(path, Aspect::Owner, what, "a znode", "no znode")
        })
    }

    /// Returns true if the observation may show another znode than the model describes.
    fn may_show_replacement(&self, path: PathId, observation: &Observation) -> bool {
        let state = self.state(path);
        let known = state.czxid.unwrap_or(state.known_since);
        let may_be_newer = observation.czxid.is_none_or(|received| received > known);
        may_be_newer && self.may_be_replaced(path)
    }

    /// Returns the first field of an existing znode that contradicts the model.
    pub(super) fn check_observation(
        &self,
        path: PathId,
        observation: &Observation,
        by: Option<OpIndex>,
    ) -> Option<Contradiction> {
        let state = if self.may_show_replacement(path, observation) {
            &ZnodeState::default()
        } else {
            self.state(path)
        };

        self.check_identity(path, state, observation)
            .or_else(|| self.check_origin(path, state, observation, by))
            .or_else(|| {
                let mut kinds = CounterKind::ALL.into_iter();
                kinds.find_map(|kind| self.check_counter(path, state, observation, kind))
            })
            .or_else(|| self.check_data(path, state, observation))
            .or_else(|| self.check_acl(path, state, observation))
            .or_else(|| self.check_pzxid(path, state, observation))
    }

    /// Checks the fields that a znode keeps for its whole life.
    fn check_identity(
        &self,
        path: PathId,
        state: &ZnodeState,
        observation: &Observation,
    ) -> Option<Contradiction> {
        let name = self.znode(path).name;
        let describe_owner = |owner: Option<SessionIndex>| {
            owner.map_or("none".to_owned(), |owner| {
                self.history.sessions[owner.0 as usize].to_string()
            })
        };

        if let Some(owner) = observation.owner.flatten()
            && let Some(ended_by) = self.sessions[owner.0 as usize].ended_by
        {
            let what = format!(
                "session {} had ended by {ended_by}, but still owns {name} at {}",
                describe_owner(Some(owner)),
                self.now
            );
            let contradiction =
                Contradiction::new(path, Aspect::Existence, what, "no znode", "a znode");
            return Some(Contradiction {
                rule: Some(Rule::Ephemerals),
                ..contradiction
            });
        }

        if let Some((expected, received)) = difference(state.czxid, observation.czxid) {
            return Some(self.wrong_field(path, Aspect::Creation, "czxid", expected, received));
        }
        if let Some((expected, received)) = difference(state.owner, observation.owner) {
            let [expected, received] = [expected, received].map(describe_owner);
            let contradiction = self.wrong_field(path, Aspect::Owner, "owner", expected, received);
            return Some(Contradiction {
                rule: Some(Rule::Ephemerals),
                ..contradiction
            });
        }

        let newest = observation
            .czxid
            .max(observation.mzxid)
            .max(observation.pzxid);
        let future = newest.filter(|zxid| *zxid > self.now)?;
        let what = format!(
            "the Stat of {name} at {} reflects a later change at {future}",
            self.now
        );
        Some(Contradiction::new(
            path,
            Aspect::Creation,
            what,
            format!("at most {}", self.now),
            future,
        ))
    }

    /// Checks that data which is newer than the model's comes from a write that can have set it.
    fn check_origin(
        &self,
        path: PathId,
        state: &ZnodeState,
        observation: &Observation,
        by: Option<OpIndex>,
    ) -> Option<Contradiction> {
        // The value 0 stands for data that the workload did not write.
        let value = observation.value.filter(|value| *value != 0)?;
        let mzxid = observation
            .mzxid
            .filter(|mzxid| Some(*mzxid) > state.mzxid || state.value.is_none())?;
        let writer = self.writes.op_that_wrote(value);
        if writer.is_some() && writer == by {
            return None;
        }

        let (problem, rule) = match writer.map(|writer| (writer, self.writes.op(writer))) {
            None if self.may_lack_writes() => return None,
            None => ("a value that no client wrote".to_owned(), None),
            Some((_, op)) if by.is_some_and(|by| self.writes.op(by).t1 < op.t0) => {
                ("a value that was only written later".to_owned(), None)
            }
            Some((writer, _)) if !self.writes.writes_data_to(writer, path) => {
                ("the value of another znode".to_owned(), None)
            }
            Some((writer, op)) => match self.writes.applied_zxid(writer) {
                Some(zxid) if zxid == mzxid => return None,
                Some(zxid) if op.has_response() => {
                    (format!("a value that was acknowledged at {zxid}"), None)
                }
                Some(zxid) => (
                    format!("the value of a write that was already applied at {zxid}"),
                    Some(Rule::AckedWrites),
                ),
                None => (
                    "the value of a rejected write".to_owned(),
                    (op.kind == OpKind::Multi).then_some(Rule::Multi),
                ),
            },
        };

        let what = format!(
            "{} has {problem}, with the mzxid {mzxid}",
            self.znode(path).name
        );
        let expected = state
            .value
            .map_or("the value of a lost write".to_owned(), describe_value);
        Some(Contradiction {
            rule,
            ..Contradiction::new(
                path,
                Aspect::Origin(writer),
                what,
                expected,
                describe_value(value),
            )
        })
    }

    fn check_counter(
        &self,
        path: PathId,
        state: &ZnodeState,
        observation: &Observation,
        kind: CounterKind,
    ) -> Option<Contradiction> {
        let received = observation.counters[kind as usize]?;
        let counter = state.counter(kind);
        let increments = observation.unknown_increments(state, kind, received);

        let conclusion = match received.cmp(&counter.value) {
            Ordering::Less => "a write is missing",
            _ if !counter.is_exact
                || self.can_exceed(path, kind, received - counter.value, increments) =>
            {
                return None;
            }
            _ => "no write explains that",
        };
        let field = match kind {
            CounterKind::Version => "version",
            CounterKind::AclVersion => "aversion",
            CounterKind::ChildrenCreated => "count of created children",
            CounterKind::ChildrenDeleted => "count of deleted children",
        };

        let mut contradiction =
            self.wrong_field(path, Aspect::Counter(kind), field, counter.value, received);
        contradiction.what += &format!(": {conclusion}");
        contradiction.is_lower = received < counter.value;
        Some(contradiction)
    }

    fn check_data(
        &self,
        path: PathId,
        state: &ZnodeState,
        observation: &Observation,
    ) -> Option<Contradiction> {
        if let Some((expected, received)) = difference(state.mzxid, observation.mzxid) {
            // No other write can follow the current one.
            let is_wrong = received < expected || observation.confirms(state, CounterKind::Version);
            return is_wrong
                .then(|| self.wrong_field(path, Aspect::Data, "mzxid", expected, received));
        }

        let (expected, received) = difference(state.value, observation.value)?;
        let [expected, received] = [expected, received].map(describe_value);
        Some(self.wrong_field(path, Aspect::Data, "data", expected, received))
    }

    fn check_acl(
        &self,
        path: PathId,
        state: &ZnodeState,
        observation: &Observation,
    ) -> Option<Contradiction> {
        let kind = CounterKind::AclVersion;
        let (expected, received) = difference(state.acl, observation.acl)?;

        let lost_writes = self
            .doubts_on(path, DoubtKind::Increment(kind))
            .filter_map(|doubt| doubt.op);
        let mut lost_acls =
            lost_writes.map(|write| self.history.details_of(self.writes.op(write)).znode.acl);
        let is_explained = !observation.confirms(state, kind)
            && (self.may_lack_writes() || lost_acls.any(|acl| acl == Some(received)));
        if is_explained {
            return None;
        }

        let what = format!(
            "the ACL of {} changed without a write by {}",
            self.znode(path).name,
            self.now
        );
        Some(Contradiction::new(
            path,
            Aspect::Counter(kind),
            what,
            expected,
            received,
        ))
    }

    fn check_pzxid(
        &self,
        path: PathId,
        state: &ZnodeState,
        observation: &Observation,
    ) -> Option<Contradiction> {
        let (expected, received) = difference(state.pzxid, observation.pzxid)?;

        let kinds = [CounterKind::ChildrenCreated, CounterKind::ChildrenDeleted];
        let are_children_unchanged = kinds
            .into_iter()
            .all(|kind| observation.confirms(state, kind))
            || !self.are_children_in_doubt(path);
        let aspect = Aspect::Counter(CounterKind::ChildrenCreated);
        (received < expected || are_children_unchanged)
            .then(|| self.wrong_field(path, aspect, "pzxid", expected, received))
    }

    /// Makes an observation the model's state, and drops the doubts that it has decided.
    pub(super) fn adopt(&mut self, path: PathId, observation: &Observation) {
        if self.may_show_replacement(path, observation)
            && self.state(path).presence == Presence::Present
        {
            self.reset(path, Presence::Present);
        }
        self.set_present(path);

        let before = *self.state(path);
        let mut state = before;
        for kind in CounterKind::ALL {
            let Some(received) = observation.counters[kind as usize] else {
                continue;
            };

            // A child can also vanish without a doubt.
            let excess = received - before.counter(kind).value;
            if before.counter(kind).is_exact && excess > 0 && kind != CounterKind::ChildrenDeleted {
                self.use_up_doubts(
                    path,
                    kind,
                    excess,
                    observation.unknown_increments(&before, kind, received),
                );
            }
            self.settle(path, DoubtKind::Increment(kind));

            if !observation.confirms(&before, kind) {
                match kind {
                    CounterKind::Version if observation.mzxid != before.mzxid => {
                        state.mzxid = None;
                        state.value = None;
                    }
                    CounterKind::Version => {}
                    CounterKind::AclVersion => state.acl = None,
                    _ => state.pzxid = None,
                }
            }
            state.counters[kind as usize] = Counter {
                value: received,
                confirmed: received,
                is_exact: true,
            };
        }

        state.czxid = observation.czxid.or(state.czxid);
        state.mzxid = observation.mzxid.or(state.mzxid);
        state.pzxid = observation.pzxid.or(state.pzxid);
        state.owner = observation.owner.or(state.owner);
        state.value = observation.value.or(state.value);
        state.acl = observation.acl.or(state.acl);
        *self.edit(path) = state;

        if let Some(owner) = state.session() {
            self.sessions[owner.0 as usize].ephemerals.insert(path);
        }
        if observation.czxid.is_some() {
            self.settle_existence(path);
        }
    }
}

fn describe_value(value: u32) -> String {
    match value {
        0 => "of no write".to_owned(),
        id => format!("of op {id}"),
    }
}
