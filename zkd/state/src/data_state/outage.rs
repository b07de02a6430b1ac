//! [`Outage`]: why a member does not serve, judging by what all members have reported.
//!
//! `zkd status`, the server log, the metrics and `zkd recover` all take the cause from here.

use std::collections::BTreeMap;
use std::fmt;

use zkd_proto::event::ServerState;
use zkd_proto::ids::{ServerId, Zxid};

use super::members::{Contact, ElectionWait, MemberSummary};
use super::{DataReason, DataReport, DataState};
use crate::quorum::View;

/// The state of all members, as a member that does not serve knows it.
#[derive(Clone, Debug)]
pub struct Outage {
    pub(super) my_id: ServerId,
    pub(super) view: View,
    /// The state of this server's data.
    pub report: DataReport,
    /// Includes this server, as a responding member.
    pub(super) contacts: BTreeMap<ServerId, Contact>,
    pub(super) is_pod: bool,
}

/// Reason why a member does not serve.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OutageCause {
    /// Other members have another history or ensemble id.
    Conflict,
    /// This server is empty, and a member runs with another list.
    OtherMemberList,
    /// This leader serves, and this server has not joined it yet.
    Joining(ServerId),
    /// The voters that respond and can vote are no quorum.
    NoQuorum,
    /// A quorum votes for this candidate, which must not lead yet.
    Waiting(ServerId, ElectionWait),
    /// No obstacle is known.
    Electing,
}

impl OutageCause {
    /// Returns the stable name, as `zkd status --json` has it.
    pub fn name(&self) -> &'static str {
        match self {
            Self::Conflict => "conflict",
            Self::OtherMemberList => "other-member-list",
            Self::Joining(_) => "joining",
            Self::NoQuorum => "no-quorum",
            Self::Waiting(..) => "waiting-for-voters",
            Self::Electing => "electing",
        }
    }

    /// Returns true if the outage usually ends by itself.
    pub fn is_transient(&self) -> bool {
        matches!(self, Self::Joining(_) | Self::Electing)
    }
}

/// Reason why `zkd recover` changes nothing.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RecoverError {
    /// The server is part of a serving quorum, or standalone.
    #[error("this server already serves")]
    Serving,
    /// The outage has this other cause.
    #[error("no quorum waits for voters; {0}")]
    OtherCause(String),
    /// This server would win the election.
    #[error("server {0} is the candidate, because no other server that responds has newer data")]
    OtherCandidate(ServerId),
    /// These members do not vote, and have or may have newer data than the candidate.
    #[error("{} may have newer data", ServerNames(.0))]
    NewerData(Vec<ServerId>),
    /// These absent voters are a quorum of the list under which the candidate last served.
    #[error("{} are a quorum of the previous member list, and may be serving", ServerNames(.0))]
    QuorumAbsent(Vec<ServerId>),
}

impl Outage {
    /// Returns the reason why this server does not serve.
    pub fn cause(&self) -> OutageCause {
        match self.own().reason {
            DataReason::OtherHistory => return OutageCause::Conflict,
            DataReason::OtherMemberList => return OutageCause::OtherMemberList,
            _ => {}
        }
        let mut responders = self.responders();
        if let Some((leader, _)) = responders.find(|(_, it)| it.role == Some(ServerState::Leading))
        {
            return OutageCause::Joining(leader);
        }

        // A server of another ensemble matters only if this ensemble cannot do without it.
        match self.obstacle_to_election() {
            None => OutageCause::Electing,
            Some(_) if self.other_ensemble().next().is_some() => OutageCause::Conflict,
            Some(cause) => cause,
        }
    }

    fn obstacle_to_election(&self) -> Option<OutageCause> {
        let can_vote = |sid| self.summary(sid).is_some_and(MemberSummary::can_vote);
        if !self.view.verifier().is_quorum(can_vote) {
            return Some(OutageCause::NoQuorum);
        }

        // Each voter remembers for itself which other voters had data.
        let (candidate, summary) = self.candidate()?;
        let own_wait = self.own().wait.as_ref();
        let own_wait = own_wait.filter(|wait| matches!(wait, ElectionWait::VoterWithData(_)));
        let wait = summary.wait.as_ref().or(own_wait)?;

        // A wait is reported until an election succeeds, even if the awaited voter has returned.
        let is_witness = |sid: &ServerId| {
            self.responders()
                .any(|(id, it)| id == *sid && it.is_witness())
        };
        let has_returned = match wait {
            ElectionWait::Witnesses(missing) => {
                missing.absent.iter().chain(&missing.blank).any(is_witness)
            }
            ElectionWait::VoterWithData(sid) => is_witness(sid),
            ElectionWait::IntactCopy(_) => false,
        };
        (!has_returned).then(|| OutageCause::Waiting(candidate, wait.clone()))
    }

    /// Returns the voter that wins an election among those that respond.
    pub(super) fn candidate(&self) -> Option<(ServerId, &MemberSummary)> {
        let responders = self.responders();
        let candidates = responders.filter(|(sid, it)| it.can_vote() && self.view.may_lead(*sid));
        candidates.max_by_key(|(sid, it)| (it.history, it.reason == DataReason::Intact, *sid))
    }

    /// Decides whether `zkd recover` may let this server lead without the voters that it waits for.
    /// Returns the zxid after which writes are given up.
    ///
    /// # Errors
    /// If that would not end the outage, or could lose more than the writes of lost voters.
    pub fn check_recovery(&self) -> Result<Zxid, RecoverError> {
        let OutageCause::Waiting(candidate, ElectionWait::Witnesses(missing)) = self.cause() else {
            return Err(RecoverError::OtherCause(self.describe_cause()));
        };
        if missing.is_quorum_absent {
            return Err(RecoverError::QuorumAbsent(missing.absent));
        }

        let newer = [
            self.abstainers_with_files(),
            self.observers_ahead_of(candidate),
        ]
        .concat();
        if !newer.is_empty() {
            return Err(RecoverError::NewerData(newer));
        }
        if candidate != self.my_id {
            return Err(RecoverError::OtherCandidate(candidate));
        }
        Ok(self.last_zxid_of(candidate))
    }

    /// Describes the cause with fixed phrases and server ids only, so that any client may read it.
    pub fn describe_cause(&self) -> String {
        match self.cause() {
            OutageCause::Conflict => "its data conflicts with that of other servers".to_owned(),
            OutageCause::OtherMemberList => "a member runs with another member list".to_owned(),
            OutageCause::Joining(leader) => {
                format!("it has not joined the leader, server {leader}")
            }
            OutageCause::NoQuorum => {
                let abstainers = self.abstainers();
                let headline = match abstainers.is_empty() {
                    true => "too few voters respond",
                    false => "too few voters can vote",
                };
                let state = "incomplete or in conflict";
                let details = describe_voters(&self.absent_voters(), &abstainers, state);
                format!("{headline}: {details}")
            }
            OutageCause::Waiting(_, ElectionWait::Witnesses(missing)) => format!(
                "waiting for voters that may have acknowledged writes: {}",
                describe_voters(
                    &missing.absent,
                    &missing.blank,
                    "empty, restored or incomplete"
                )
            ),
            OutageCause::Waiting(_, ElectionWait::IntactCopy(sid)) => format!(
                "no leader can be elected: server {sid} has the newest transactions, but its data \
                 tree failed the digest check"
            ),
            OutageCause::Waiting(_, ElectionWait::VoterWithData(sid)) => format!(
                "waiting for server {sid}: it has data, and the servers that are voting have none"
            ),
            OutageCause::Electing => "an election is in progress".to_owned(),
        }
    }

    /// Returns a line for each member, such as `server 2: unreachable (connection refused)`.
    pub fn describe_members(&self) -> Vec<String> {
        let describe = |&sid| {
            let state = match self.contacts.get(&sid) {
                None => "no response".to_owned(),
                Some(Contact::Refused) => "unreachable (connection refused)".to_owned(),
                Some(Contact::Failed(error)) => format!("unreachable ({error})"),
                Some(Contact::Responding(summary)) => self.describe_member(sid, summary, false),
                Some(Contact::OtherEnsemble(summary)) => self.describe_member(sid, summary, true),
            };
            format!("server {sid}: {state}")
        };
        self.view.members().servers.keys().map(describe).collect()
    }

    fn describe_member(&self, sid: ServerId, summary: &MemberSummary, is_other: bool) -> String {
        let role = match summary.role {
            _ if self.view.is_observer(sid) => Some("observer"),
            Some(ServerState::Leading) => Some("leader"),
            Some(_) => Some("follower"),
            None => None,
        };
        let labels = [
            (sid == self.my_id).then_some("this server"),
            role,
            is_other.then_some("another ensemble"),
            summary.is_restored.then_some("restored"),
        ];
        let mut parts = Vec::from_iter(labels.into_iter().flatten().map(str::to_owned));

        let reason = summary.reason.name_and_description().0;
        if !summary.can_vote() && summary.is_inferred() {
            parts.push("does not vote".to_owned());
        } else if !summary.can_vote() {
            parts.push(format!("does not vote ({reason})"));
        } else if summary.reason != DataReason::Intact {
            parts.push(reason.to_owned());
        }

        // The tree of an incomplete server says little about its files.
        if summary.can_vote() || summary.reason.state() == DataState::Conflict {
            parts.push(match (summary.history, summary.znodes) {
                (Some((_, Zxid::ZERO)), _) => "empty".to_owned(),
                (Some((_, zxid)), Some(znodes)) => format!("{znodes} znodes, zxid {zxid}"),
                (Some((_, zxid)), None) => format!("zxid {zxid}"),
                (None, _) => "zxid unknown".to_owned(),
            });
        }
        parts.join(", ")
    }

    pub(super) fn own(&self) -> &MemberSummary {
        self.summary(self.my_id).expect("this server responds")
    }

    /// Returns the summary of `sid`, if it responds and belongs to this ensemble.
    pub(super) fn summary(&self, sid: ServerId) -> Option<&MemberSummary> {
        match self.contacts.get(&sid)? {
            Contact::Responding(summary) => Some(summary),
            _ => None,
        }
    }

    pub(super) fn last_zxid_of(&self, sid: ServerId) -> Zxid {
        let history = self.summary(sid).and_then(|summary| summary.history);
        history.map_or(Zxid::ZERO, |(_, zxid)| zxid)
    }

    /// Returns the responding voters of this ensemble, including this server if it is one.
    pub(super) fn responders(&self) -> impl Iterator<Item = (ServerId, &MemberSummary)> {
        let voters = self.view.verifier().voters().iter();
        voters.filter_map(|&sid| Some((sid, self.summary(sid)?)))
    }

    /// Returns the responding voters that belong to another ensemble.
    pub(super) fn other_ensemble(&self) -> impl Iterator<Item = (ServerId, &MemberSummary)> {
        let voters = self.view.verifier().voters().iter();
        voters.filter_map(|&sid| match self.contacts.get(&sid)? {
            Contact::OtherEnsemble(summary) => Some((sid, summary)),
            _ => None,
        })
    }

    /// Returns the responding voters whose data keeps them from voting.
    pub(super) fn abstainers(&self) -> Vec<ServerId> {
        let abstainers = self.responders().filter(|(_, it)| !it.can_vote());
        abstainers.map(|(sid, _)| sid).collect()
    }

    /// Returns the [`Self::abstainers`] whose files may have writes. Only `zkd data keep` finds out
    /// how much of those files is readable.
    pub(super) fn abstainers_with_files(&self) -> Vec<ServerId> {
        let has_files = |it: &MemberSummary| it.reason != DataReason::NoDatabase;
        let mut abstainers = self.abstainers();
        abstainers.retain(|sid| self.summary(*sid).is_some_and(has_files));
        abstainers
    }

    /// Returns the responding observers that have later transactions than `candidate`, latest last.
    pub(super) fn observers_ahead_of(&self, candidate: ServerId) -> Vec<ServerId> {
        let mut observers = Vec::from_iter(self.contacts.keys().copied().filter(|&sid| {
            self.view.is_observer(sid) && self.last_zxid_of(sid) > self.last_zxid_of(candidate)
        }));
        observers.sort_by_key(|sid| self.last_zxid_of(*sid));
        observers
    }

    pub(super) fn absent_voters(&self) -> Vec<ServerId> {
        let is_absent = |sid: &ServerId| {
            let contact = self.contacts.get(sid);
            matches!(contact, None | Some(Contact::Refused | Contact::Failed(_)))
        };
        let voters = self.view.verifier().voters().iter();
        voters.copied().filter(is_absent).collect()
    }
}

/// Names the `absent` voters, and the `unfit` ones, whose data is in `state`.
fn describe_voters(absent: &[ServerId], unfit: &[ServerId], state: &str) -> String {
    let mut parts = Vec::new();
    if !absent.is_empty() {
        parts.push(format!("there is no vote from {}", ServerNames(absent)));
    }
    if !unfit.is_empty() {
        parts.push(format!("the data of {} is {state}", ServerNames(unfit)));
    }
    parts.join(", and ")
}

/// Server ids as a phrase: `server 1`, or `servers 1, 2 and 3`.
pub(super) struct ServerNames<'a>(pub(super) &'a [ServerId]);

impl fmt::Display for ServerNames<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            [] => f.write_str("no server"),
            [only] => write!(f, "server {only}"),
            [others @ .., last] => {
                let others = Vec::from_iter(others.iter().map(ServerId::to_string));
                write!(f, "servers {} and {last}", others.join(", "))
            }
        }
    }
}
