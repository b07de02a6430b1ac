//! Checks that a request could have its outcome, by the order of checks in
//! docs/reference/protocol.md. In a state with doubts, a check may both pass and fail.

use zkd_proto::error::ErrorCode;
use zkd_proto::record::data::perms;

use super::Replay;
use super::contradiction::{Aspect, Contradiction};
use super::doubts::DoubtKind;
use super::tree::CounterKind;
use crate::Rule;
use crate::bounds::ZxidSpan;
use crate::history::{Identity, OpIndex, OpKind, Outcome, PathId};
use crate::writes::ZnodeRequest;

/// Condition that a server checks before it executes a request.
#[derive(Clone, Copy, Debug)]
enum Precondition {
    Exists,
    DoesNotExist,
    /// The ACL grants the client this permission.
    Permits(i32),
    IsNotEphemeral,
    /// The counter has this value.
    HasVersion(CounterKind, i32),
    HasNoChildren,
}

impl Precondition {
    fn error(self) -> ErrorCode {
        match self {
            Self::Exists => ErrorCode::NoNode,
            Self::DoesNotExist => ErrorCode::NodeExists,
            Self::Permits(_) => ErrorCode::NoAuth,
            Self::IsNotEphemeral => ErrorCode::NoChildrenForEphemerals,
            Self::HasVersion(..) => ErrorCode::BadVersion,
            Self::HasNoChildren => ErrorCode::NotEmpty,
        }
    }

    fn aspect(self) -> Aspect {
        match self {
            Self::Exists | Self::DoesNotExist => Aspect::Existence,
            Self::Permits(_) => Aspect::Counter(CounterKind::AclVersion),
            Self::IsNotEphemeral => Aspect::Owner,
            Self::HasVersion(counter, _) => Aspect::Counter(counter),
            Self::HasNoChildren => Aspect::Counter(CounterKind::ChildrenCreated),
        }
    }
}

/// Returns true if the state of the data tree decides about this error.
pub(super) fn is_state_error(code: i32) -> bool {
    use ErrorCode::{BadVersion, NoAuth, NoChildrenForEphemerals, NoNode, NodeExists, NotEmpty};
    matches!(
        ErrorCode::from_code(code),
        Some(NoNode | NodeExists | NoAuth | NoChildrenForEphemerals | BadVersion | NotEmpty)
    )
}

/// Returns the error code of an outcome, which is `Ok` for a write that was applied.
pub(super) fn error_of(outcome: Outcome) -> ErrorCode {
    match outcome {
        Outcome::Failed(code) => ErrorCode::from_code(code).unwrap_or(ErrorCode::Ok),
        _ => ErrorCode::Ok,
    }
}

fn describe(error: ErrorCode) -> String {
    match error {
        ErrorCode::Ok => "success".to_owned(),
        error => error.to_string(),
    }
}

impl Replay<'_, '_> {
    /// Returns the conditions of a request in the order of their checks, each with its znode.
    fn preconditions(
        &self,
        request: &ZnodeRequest<'_>,
    ) -> impl Iterator<Item = (PathId, Precondition)> {
        use Precondition::{
            DoesNotExist, Exists, HasNoChildren, HasVersion, IsNotEphemeral, Permits,
        };

        let own = |condition| Some((request.path, condition));
        let of_parent = |condition| Some((self.parent(request.path)?, condition));
        let version =
            |counter| own(HasVersion(counter, request.expected)).filter(|_| request.expected != -1);

        let conditions = match request.kind {
            OpKind::Create => [
                of_parent(Exists),
                of_parent(Permits(perms::CREATE)),
                own(DoesNotExist).filter(|_| !request.sequential),
                of_parent(IsNotEphemeral),
                None,
            ],
            OpKind::Delete => [
                of_parent(Exists),
                of_parent(Permits(perms::DELETE)),
                own(Exists),
                version(CounterKind::Version),
                own(HasNoChildren),
            ],
            kind => {
                let (permission, counter) = match kind {
                    OpKind::Set => (perms::WRITE, CounterKind::Version),
                    OpKind::SetAcl => (perms::ADMIN, CounterKind::AclVersion),
                    _ => (perms::READ, CounterKind::Version),
                };
                [
                    own(Exists),
                    own(Permits(permission)),
                    version(counter),
                    None,
                    None,
                ]
            }
        };
        conditions.into_iter().flatten()
    }

    /// Returns whether the operation has a permission on a znode, if that is certain.
    fn has_permission(&self, index: OpIndex, path: PathId, permission: i32) -> Option<bool> {
        let identity = self.history.details_of(self.writes.op(index)).identity?;

        // Every ACL of the workload grants these to everyone, and everything to its user.
        if identity == Identity::User || permission & (perms::READ | perms::ADMIN) != 0 {
            return Some(true);
        }

        // An Apache ZooKeeper 3.8.0 leader checks a write against the ACL that a pending one
        // replaces.
        let is_certain = identity == Identity::Anonymous
            && self.history.enforces_acls
            && self.history.promises_fresh_sync != Some(false)
            && !self.has_doubt(path, DoubtKind::Increment(CounterKind::AclVersion))
            && !self.may_be_replaced(path);
        let acl = self.state(path).acl.filter(|_| is_certain)?;
        Some(acl.world & permission != 0)
    }

    fn can_pass(&self, index: OpIndex, (path, condition): (PathId, Precondition)) -> bool {
        match condition {
            Precondition::Exists => self.may_exist(path),
            Precondition::DoesNotExist => self.may_be_missing(path),
            Precondition::Permits(permission) => {
                self.has_permission(index, path, permission) != Some(false)
            }
            Precondition::IsNotEphemeral => {
                self.state(path).session().is_none() || self.may_be_replaced(path)
            }
            Precondition::HasVersion(kind, expected) => {
                let counter = self.state(path).counter(kind);
                let excess = i64::from(expected) - counter.value;
                !counter.is_exact && excess >= 0
                    || self.can_exceed(path, kind, excess, counter.confirmed..expected.into())
                    || self.may_be_replaced(path)
            }
            Precondition::HasNoChildren => self.may_be_childless(path),
        }
    }

    fn can_fail(&self, index: OpIndex, (path, condition): (PathId, Precondition)) -> bool {
        match condition {
            Precondition::Exists => self.may_be_missing(path),
            Precondition::DoesNotExist => self.may_exist(path),
            Precondition::Permits(permission) => {
                self.has_permission(index, path, permission) != Some(true)
            }
            Precondition::IsNotEphemeral => {
                self.state(path).owner != Some(None) || self.may_be_replaced(path)
            }
            Precondition::HasVersion(kind, expected) => {
                let counter = self.state(path).counter(kind);
                !counter.is_exact
                    || counter.value != i64::from(expected)
                    || self.can_exceed(path, kind, 1, counter.confirmed..counter.value + 1)
                    || self.may_be_replaced(path)
            }
            // An Apache ZooKeeper leader still counts the children that the pending close of a
            // session deletes.
            Precondition::HasNoChildren => {
                !self.znode(path).children.is_empty()
                    || self.may_lack_writes()
                    || !self.is_zkd() && self.may_have_had_child(path)
            }
        }
    }

    /// Returns the contradiction if the request cannot end with `error` in the current state.
    pub(super) fn check_outcome(
        &self,
        index: OpIndex,
        request: &ZnodeRequest<'_>,
        error: ErrorCode,
    ) -> Option<Contradiction> {
        let mut blocking = None;
        for check in self.preconditions(request) {
            if check.1.error() == error && self.can_fail(index, check) {
                return None;
            }
            if !self.can_pass(index, check) {
                blocking = Some(check);
                break;
            }
        }
        if blocking.is_none() && error == ErrorCode::Ok {
            return None;
        }
        Some(self.describe_wrong_outcome(index, request, error, blocking))
    }

    /// Describes an impossible outcome. `blocking` is the first check that must fail, if any.
    fn describe_wrong_outcome(
        &self,
        index: OpIndex,
        request: &ZnodeRequest<'_>,
        error: ErrorCode,
        blocking: Option<(PathId, Precondition)>,
    ) -> Contradiction {
        let mut possible = Vec::new();
        let mut claimed = None;
        for check in self.preconditions(request) {
            if check.1.error() == error {
                claimed = Some(check);
            } else if self.can_fail(index, check) {
                possible.push(describe(check.1.error()));
            }
            if !self.can_pass(index, check) {
                break;
            }
        }
        possible.extend(blocking.is_none().then(|| describe(ErrorCode::Ok)));
        possible.dedup();

        let (path, condition) = claimed
            .or(blocking)
            .unwrap_or((request.path, Precondition::Exists));
        let claims_absence = match condition {
            Precondition::Exists => error == ErrorCode::NoNode,
            Precondition::DoesNotExist => error == ErrorCode::Ok,
            _ => false,
        };
        if claims_absence && let Some(missing) = self.check_early_end_of_ephemeral(path) {
            return missing;
        }

        let expected = possible.join(" or ");
        let received = describe(error);
        let what = format!(
            "{} {} returned {received} at {}, but the earlier writes lead to {expected}",
            request.kind.as_str(),
            self.znode(request.path).name,
            self.now
        );
        Contradiction::new(path, condition.aspect(), what, expected, received)
    }

    /// Checks a rejected write. For a multi, applies the parts before the failed one, and undoes
    /// them.
    pub(super) fn check_rejection(&mut self, index: OpIndex) {
        let op = self.writes.op(index);
        let requests = self.writes.requests(index);
        let failed_part = if op.kind == OpKind::Multi {
            for request in requests
                .iter()
                .filter(|request| request.kind != OpKind::Check)
            {
                self.znodes[request.path.0 as usize].log.rejected_multi = Some(index);
            }
            self.history.details_of(op).failed_part
        } else {
            Some(0)
        };

        let Some((passed, [failed, ..])) = failed_part.and_then(|at| requests.split_at_checked(at))
        else {
            return;
        };
        if passed.iter().any(|request| request.target.is_none()) {
            return;
        }
        self.findings.count_case(Rule::Reads);

        self.undo_log = Some(Vec::new());
        let mut contradiction = None;
        for request in passed {
            contradiction =
                contradiction.or_else(|| self.check_outcome(index, request, ErrorCode::Ok));
            self.apply_effect(index, request);
        }
        let contradiction =
            contradiction.or_else(|| self.check_outcome(index, failed, error_of(op.outcome)));

        for (path, state) in self.undo_log.take().into_iter().flatten().rev() {
            self.znodes[path.0 as usize].state = state;
            self.update_parents_list(path);
        }
        self.report_outcome(index, contradiction);
    }

    pub(super) fn report_outcome(&mut self, index: OpIndex, contradiction: Option<Contradiction>) {
        let Some(mut contradiction) = contradiction else {
            return;
        };

        if self.writes.op(index).kind == OpKind::Multi && !self.may_follow_from_loss(&contradiction)
        {
            contradiction.rule.get_or_insert(Rule::Multi);
        }
        self.report(contradiction, Some(index));
    }

    /// Returns the range of the states from which an outcome with a hidden zxid may result.
    pub(super) fn outcome_range(&self, index: OpIndex) -> ZxidSpan {
        if self.writes.op(index).kind.is_write() {
            return self.writes.bounds.span_before_write(self.history, index);
        }
        self.writes.bounds.span(self.history, index)
    }

    pub(super) fn check_single_outcome(&self, index: OpIndex) -> Option<Contradiction> {
        let request = self.writes.requests(index).pop()?;
        self.check_outcome(index, &request, error_of(self.writes.op(index).outcome))
    }

    pub(super) fn start_outcome_range(&mut self, index: OpIndex) {
        self.findings.count_case(Rule::Reads);
        if let Some(path) = self.writes.op(index).path
            && self.check_single_outcome(index).is_some()
        {
            self.unexplained_outcomes
                .entry(path)
                .or_default()
                .push(index);
        }
    }

    /// Drops the outcomes with a hidden zxid that the current state of a znode explains. Time and
    /// new doubts only allow more outcomes, so it suffices to call this before each change.
    pub(super) fn explain_outcomes(&mut self, path: PathId) {
        if self.unexplained_outcomes.is_empty() {
            return;
        }
        let Some(mut unexplained) = self.unexplained_outcomes.remove(&path) else {
            return;
        };

        unexplained.retain(|index| self.check_single_outcome(*index).is_some());
        if !unexplained.is_empty() {
            self.unexplained_outcomes.insert(path, unexplained);
        }
    }

    pub(super) fn end_outcome_range(&mut self, index: OpIndex) {
        let path = self.writes.op(index).path;
        let Some(unexplained) = path.and_then(|path| self.unexplained_outcomes.get_mut(&path))
        else {
            return;
        };
        let Some(at) = unexplained.iter().position(|other| *other == index) else {
            return;
        };
        unexplained.swap_remove(at);

        if self.check_single_outcome(index).is_none() {
            return;
        }

        // The upper bound may stand for "no bound", so the message names the lower one.
        let from = self.outcome_range(index).from;
        let contradiction = self
            .check_single_outcome(index)
            .map(|contradiction| Contradiction {
                what: format!(
                    "{} {} returned {}, which no state from {from} until its response allows",
                    self.writes.op(index).kind.as_str(),
                    path.map_or("", |path| self.znode(path).name),
                    contradiction.received,
                ),
                ..contradiction
            });
        self.report_outcome(index, contradiction);
    }
}
