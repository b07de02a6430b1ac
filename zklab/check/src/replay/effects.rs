//! Applies the writes that are known to have taken effect, and checks their results.

use zkd_proto::error::ErrorCode;
use zkd_proto::ids::Zxid;

use super::Replay;
use super::contradiction::{Aspect, Contradiction};
use super::doubts::DoubtKind;
use super::observation::Observation;
use super::tree::{Counter, CounterKind, Presence, ZnodeState};
use crate::Rule;
use crate::history::{OpIndex, OpKind, PathId, WatchEventType};
use crate::writes::{SEQUENCE_DIGITS, ZnodeRequest, split_sequence_number};

/// Whether the order of a change among the others of its transaction is known.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum EventOrder {
    Known,
    /// The change is one of the deletions of a session's ephemerals.
    Unspecified,
}

impl Replay<'_, '_> {
    pub(super) fn apply_write(&mut self, index: OpIndex) {
        self.check_session_is_open(index);

        for request in self.writes.requests(index) {
            let wrong_outcome = self.check_outcome(index, &request, ErrorCode::Ok);
            if let Some(contradiction) = &wrong_outcome {
                let path = contradiction.path;
                self.report_outcome(index, wrong_outcome);
                self.forget(path);
            }

            if request.kind != OpKind::Check {
                self.findings.count_case(Rule::AckedWrites);
            }
            if request.ephemeral {
                self.findings.count_case(Rule::Ephemerals);
            }
            let Some(target) = request.target else {
                self.doubt_request(index, &request, self.now);
                continue;
            };
            if request.sequential {
                self.check_sequence_number(index, &request, target);
            }

            self.apply_effect(index, &request);
            self.check_result(index, &request, target);
            self.log_request(index, &request, target);
        }
    }

    fn check_session_is_open(&mut self, index: OpIndex) {
        let session = self.writes.op(index).session;
        let now = self.now;
        if let Some((closed_by, close)) = self.sessions[session.0 as usize].close
            && closed_by <= now
        {
            let id = self.history.sessions[session.0 as usize];
            let what = || format!("session {id} had ended by {closed_by} but was alive at {now}");
            self.findings
                .report(Rule::Ephemerals, what, &[close, index]);
        }
    }

    /// Forgets a znode about which the servers have contradicted the model.
    fn forget(&mut self, path: PathId) {
        self.reset(path, Presence::Unknown);
        self.znodes[path.0 as usize].doubted_at = self.now;

        if let Some(parent) = self.parent(path) {
            let state = self.edit(parent);
            state.pzxid = None;
            for kind in [CounterKind::ChildrenCreated, CounterKind::ChildrenDeleted] {
                state.counters[kind as usize] = Counter::default();
            }
        }
    }

    /// Checks that a sequence number is the number of children that the parent has had.
    fn check_sequence_number(
        &mut self,
        index: OpIndex,
        request: &ZnodeRequest<'_>,
        created: PathId,
    ) {
        self.findings.count_case(Rule::Sequences);
        let name = self.znode(created).name;
        let prefix = self.znode(request.path).name;
        let number = split_sequence_number(name).filter(|(found, _)| *found == prefix);
        let (Some((_, number)), Some(parent)) = (number, self.parent(created)) else {
            let what =
                || format!("{name} is not {prefix} followed by a {SEQUENCE_DIGITS}-digit number");
            return self.findings.report(Rule::Sequences, what, &[index]);
        };

        let kind = CounterKind::ChildrenCreated;
        let mut observation = Observation::default();
        observation.counters[kind as usize] = Some(number);
        if let Some(contradiction) = self.check_observation(parent, &observation, Some(index)) {
            let what = format!(
                "{name} got the number {number} at {}, but the earlier creates in {} lead to {}",
                self.now,
                self.znode(parent).name,
                self.state(parent).counter(kind).value
            );
            let contradiction = Contradiction {
                what,
                rule: Some(Rule::Sequences),
                ..contradiction
            };
            self.report(contradiction, Some(index));

            // The parent's `Stat` may follow either the number or the model.
            self.edit(parent).counters[kind as usize] = Counter::default();
            return;
        }

        // Other clients may use a parent that the workload has not created.
        let is_exact = self.state(parent).counter(kind).is_exact;
        self.adopt(parent, &observation);
        self.edit(parent).counters[kind as usize].is_exact &= is_exact;
    }

    /// Changes the model as a successful request changes the data tree.
    pub(super) fn apply_effect(&mut self, index: OpIndex, request: &ZnodeRequest<'_>) {
        let Some(path) = request.target else {
            return;
        };
        let op = self.writes.op(index);
        let now = self.now;

        if request.kind == OpKind::Create {
            return self.create(index, request, path);
        }
        self.set_present(path);

        match request.kind {
            OpKind::Delete => self.delete(index, path, EventOrder::Known),
            OpKind::Set => {
                // The reaper may have selected the znode already. That of Apache ZooKeeper reads a
                // data tree that can lag behind the acknowledged writes.
                let restarts_ttl = self.is_zkd() && !self.may_ttl_have_passed(path);

                let state = self.edit(path);
                state.counters[CounterKind::Version as usize].value += 1;
                state.mzxid = Some(now);
                state.value = Some(op.value);
                if restarts_ttl {
                    state.ttl_start_us = Some(op.t0);
                }
                self.trigger(index, path, WatchEventType::Changed, EventOrder::Known);
            }
            OpKind::SetAcl => {
                let state = self.edit(path);
                state.counters[CounterKind::AclVersion as usize].value += 1;
                state.acl = request.details.acl;
            }
            _ => {}
        }
    }

    fn create(&mut self, index: OpIndex, request: &ZnodeRequest<'_>, path: PathId) {
        let op = self.writes.op(index);
        let now = self.now;

        self.set_absent(path);
        *self.edit(path) = ZnodeState {
            presence: Presence::Present,
            present_at: now,
            known_since: now,
            czxid: Some(now),
            mzxid: Some(now),
            pzxid: Some(now),
            owner: Some(request.ephemeral.then_some(op.session)),
            value: Some(op.value),
            acl: request.details.acl,
            counters: [Counter {
                is_exact: true,
                ..Counter::default()
            }; 4],
            ttl_start_us: Some(op.t0),
        };
        self.update_parents_list(path);
        for kind in CounterKind::ALL {
            self.settle(path, DoubtKind::Increment(kind));
        }
        if request.ephemeral {
            self.sessions[op.session.0 as usize].ephemerals.insert(path);
        }

        self.trigger(index, path, WatchEventType::Created, EventOrder::Known);
        self.change_parent(index, path, CounterKind::ChildrenCreated, EventOrder::Known);
    }

    pub(super) fn delete(&mut self, index: OpIndex, path: PathId, order: EventOrder) {
        self.set_childless(path);
        self.reset(path, Presence::Absent);
        self.settle_existence(path);
        if order == EventOrder::Unspecified {
            self.log_write(path, index).data = Some(index);
        }

        self.trigger(index, path, WatchEventType::Deleted, order);
        self.change_parent(index, path, CounterKind::ChildrenDeleted, order);
    }

    fn change_parent(
        &mut self,
        index: OpIndex,
        child: PathId,
        counter: CounterKind,
        order: EventOrder,
    ) {
        let Some(parent) = self.parent(child) else {
            return;
        };

        self.set_present_with_child(parent);
        let now = self.now;
        let state = self.edit(parent);
        state.counters[counter as usize].value += 1;
        state.pzxid = Some(now);

        if self.undo_log.is_none() {
            self.log_write(parent, index).children = Some(index);
        }
        self.trigger(index, parent, WatchEventType::Children, order);
    }

    /// Compares the result of a request with the state just after it.
    fn check_result(&mut self, index: OpIndex, request: &ZnodeRequest<'_>, path: PathId) {
        let op = self.writes.op(index);
        let mut observation = match (op.kind, op.has_response()) {
            (OpKind::Multi, _) | (_, false) => Observation::of_version(request.version),
            _ => Observation::of_op(op),
        };
        observation.add_stat(self.history, request.details);

        let counter = match request.kind {
            OpKind::Create | OpKind::Set => {
                observation.mzxid.get_or_insert(self.now);
                observation.value = Some(op.value);
                CounterKind::Version
            }
            OpKind::SetAcl => {
                observation.acl = request.details.acl;
                CounterKind::AclVersion
            }
            _ => return,
        };
        if observation.counters == [None; 4] {
            return;
        }

        let contradiction = self
            .check_increment(request, path, counter, &observation)
            .or_else(|| self.check_observation(path, &observation, Some(index)));
        if let Some(contradiction) = contradiction {
            self.report(contradiction, Some(index));
            self.reset(path, Presence::Present);
        }
        self.adopt(path, &observation);
    }

    /// Checks that a conditional write has incremented the version that it expected.
    fn check_increment(
        &self,
        request: &ZnodeRequest<'_>,
        path: PathId,
        counter: CounterKind,
        observation: &Observation,
    ) -> Option<Contradiction> {
        let received = observation.counters[counter as usize]?;
        let expected = i64::from(request.expected) + 1;
        if request.expected == -1 || received == expected {
            return None;
        }

        let what = format!(
            "a write of {} that expected version {} resulted in version {received} at {}",
            self.znode(path).name,
            request.expected,
            self.now
        );
        Some(Contradiction::new(
            path,
            Aspect::Counter(counter),
            what,
            expected,
            received,
        ))
    }

    /// Records a request as the cause of its znode's state, for later violations to cite.
    fn log_request(&mut self, index: OpIndex, request: &ZnodeRequest<'_>, path: PathId) {
        if request.kind == OpKind::Check {
            return;
        }

        let log = self.log_write(path, index);
        if request.kind == OpKind::SetAcl {
            log.acl = Some(index);
            return;
        }

        log.data = Some(index);
        log.rejected_multi = None;
        if request.kind == OpKind::Create {
            log.create = Some(index);
            log.acl = Some(index);
            log.children = Some(index);
        }
    }

    /// Removes the znode that existed at `after`, because a delete with a hidden zxid has taken
    /// effect since then.
    pub(super) fn complete_hidden_delete(&mut self, index: OpIndex, after: Zxid) {
        if let Some(path) = self.writes.op(index).path
            && self.state(path).czxid.is_some_and(|czxid| czxid <= after)
        {
            self.discard(path, Some(index));
        }
    }
}
