//! What a server knows about the data of each member. The knowledge comes with the votes, and only
//! explains an outage to the operator; no election depends on it.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use zkd_proto::event::ServerState;
use zkd_proto::ids::{Epoch, ServerId, Zxid};

use super::DataReason;
use crate::quorum::{MissingWitnesses, View};

/// Maximum number of servers that are recorded before the member list is known.
const EARLY_CONTACTS_MAX: usize = 256;

/// A server's description of itself. Apache ZooKeeper and zkd 0.10.0 send none, so only the fields
/// that their votes show are set.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct MemberSummary {
    /// The server's role, if it is part of a serving quorum.
    pub role: Option<ServerState>,
    /// The reason for the state of its data.
    pub reason: DataReason,
    /// Its `currentEpoch` and its last zxid.
    pub history: Option<(Epoch, Zxid)>,
    /// The number of its znodes.
    pub znodes: Option<u64>,
    /// True if no client has changed its tree.
    pub is_unused: bool,
    /// True if its data comes from a backup, and it has not served since.
    pub is_restored: bool,
    /// What keeps its elections from succeeding, although a quorum votes.
    pub wait: Option<ElectionWait>,
    /// True if `zkd recover` can reach it.
    pub has_local_socket: bool,
}

impl MemberSummary {
    /// Returns true if the state of the server's data lets it vote.
    pub(super) fn can_vote(&self) -> bool {
        matches!(self.reason, DataReason::Intact | DataReason::DigestMismatch)
    }

    /// Returns true if the server has sent no summary, so that this one was inferred from its vote.
    pub(super) fn is_inferred(&self) -> bool {
        self.znodes.is_none()
    }

    /// Returns true if the server votes, and is known to have kept its data.
    pub(super) fn is_witness(&self) -> bool {
        let has_epoch = self.history.is_some_and(|(epoch, _)| epoch > Epoch(0));
        self.can_vote() && has_epoch && !self.is_restored
    }
}

/// Reason why a quorum of voters elects no leader.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ElectionWait {
    /// The candidate's member list is not covered.
    Witnesses(MissingWitnesses),
    /// This server has the newest transactions, but its tree has failed the digest check.
    IntactCopy(ServerId),
    /// This server has data, and the voters have none.
    VoterWithData(ServerId),
}

/// The latest result of this server's attempts to exchange votes with a member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Contact {
    /// The member's host refuses connections, so the member does not run.
    Refused,
    /// A connection has failed with this error.
    Failed(String),
    /// The member has sent a vote.
    Responding(MemberSummary),
    /// The member was rejected, because it belongs to another ensemble.
    OtherEnsemble(MemberSummary),
}

/// The members of a running server's list.
#[derive(Debug, Default)]
pub struct MemberTable {
    /// This server's id and member list. A standalone server has neither.
    pub(super) list: Option<(ServerId, View)>,
    /// This server's summary. Its `reason` is not used.
    pub own: MemberSummary,
    pub(super) contacts: BTreeMap<ServerId, Contact>,
    /// The servers that were recorded since the last [`Self::forget_silent`].
    recent: BTreeSet<ServerId>,
}

impl MemberTable {
    /// Sets this server's id and member list.
    pub fn set_list(&mut self, my_id: ServerId, view: &View) {
        self.contacts.retain(|sid, _| view.server(*sid).is_some());
        self.list = Some((my_id, view.clone()));
    }

    /// Returns the latest contact with `sid`.
    pub fn contact(&self, sid: ServerId) -> Option<&Contact> {
        self.contacts.get(&sid)
    }

    /// Records the latest contact with `sid`, if that server is a member.
    pub fn record(&mut self, sid: ServerId, contact: Contact) {
        let is_wanted = match &self.list {
            Some((_, view)) => view.server(sid).is_some(),
            None => self.contacts.len() < EARLY_CONTACTS_MAX,
        };
        if is_wanted {
            self.contacts.insert(sid, contact);
            self.recent.insert(sid);
        }
    }

    /// Forgets the members that were not recorded since the last call. A server that hangs keeps
    /// its connection open, so only its silence shows that it no longer responds.
    pub fn forget_silent(&mut self) {
        let recent = std::mem::take(&mut self.recent);
        self.contacts.retain(|sid, _| recent.contains(sid));
    }

    /// Records the end of a connection. A server of another ensemble stays recorded as such, because
    /// each of its connections ends.
    pub fn record_closed(&mut self, sid: ServerId, error: String) {
        if !matches!(self.contact(sid), Some(Contact::OtherEnsemble(_))) {
            self.record(sid, Contact::Failed(error));
        }
    }

    /// Records this server's role, or that it does not serve. The votes from before an outage are
    /// forgotten: their senders vote again, unless they hang.
    pub fn set_role(&mut self, role: Option<ServerState>) {
        if std::mem::replace(&mut self.own.role, role).is_some() && role.is_none() {
            let is_vote = |contact: &Contact| match contact {
                Contact::Responding(summary) => summary.can_vote(),
                _ => false,
            };
            self.contacts.retain(|_, contact| !is_vote(contact));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_is_forgotten_after_a_whole_period_of_silence() {
        let (mut table, sid) = (MemberTable::default(), ServerId(2));
        table.record(sid, Contact::Responding(MemberSummary::default()));
        for is_known in [true, false] {
            table.forget_silent();
            assert_eq!(table.contact(sid).is_some(), is_known);
        }
    }
}
