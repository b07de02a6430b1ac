//! The data state of a running server, and its text in the server log, the commands and the metrics.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::atomic::{AtomicI64, Ordering};

use parking_lot::{Mutex, MutexGuard};
use zkd_proto::ids::{ServerId, Zxid};
use zkd_proto::log;

use super::members::{Contact, MemberSummary, MemberTable};
use super::{DataReason, DataState, Outage};
use crate::quorum::Roster;

/// Maximum size of [`DataFacts::servers_with_id`], because a sender chooses its own server id.
const SERVERS_WITH_ID_MAX: usize = 4096;

impl DataState {
    /// Returns the stable name, as metrics and the manual have it.
    pub fn name(self) -> &'static str {
        match self {
            Self::Ok => "ok",
            Self::Incomplete => "incomplete",
            Self::Conflict => "conflict",
        }
    }
}

impl DataReason {
    /// Returns the stable name, and a description that reveals no path.
    pub fn name_and_description(self) -> (&'static str, &'static str) {
        match self {
            Self::Intact => ("intact", ""),
            Self::NoDatabase => ("no-database", "there is no database"),
            Self::Unreadable => (
                "unreadable",
                "a snapshot or transaction log is corrupt or missing",
            ),
            Self::MissingTxns => ("missing-transactions", "transactions are missing"),
            Self::DigestMismatch => (
                "digest-mismatch",
                "the data tree has failed its digest check",
            ),
            Self::LostLogDir => (
                "lost-log-dir",
                "dataLogDir is not the one that was used last",
            ),
            Self::OtherServer => ("other-server", "another server wrote these data"),
            Self::InvalidFiles => ("invalid-files", "the files do not form a database"),
            Self::OtherMemberList => (
                "other-member-list",
                "this server is empty, and a member runs with another list",
            ),
            Self::MixedIds => ("mixed-ids", "the directories belong to different ensembles"),
            Self::OtherEnsemble => (
                "other-ensemble",
                "a server in the member list belongs to another ensemble",
            ),
            Self::OtherHistory => (
                "other-history",
                "this server and the leader have different client writes",
            ),
        }
    }
}

/// One line with the state, its reason and the ensemble id. Its `Display` adds what to do about a
/// stopped server; [`Outage::advice`] does that for a running one.
#[derive(Clone, Debug, Default)]
pub struct DataReport {
    /// The reason, which also determines the state.
    pub reason: DataReason,
    /// The ensemble id, if the server has one.
    pub ensemble_id: Option<String>,
    /// Replaces the reason's description, unless it is empty.
    pub details: String,
    /// True if the server does not start.
    pub is_fatal: bool,
    /// True if the server's user may not read one of the files.
    pub is_access_denied: bool,
    /// True if the conflict is between servers that were restored differently.
    pub is_restore_mismatch: bool,
}

impl DataReport {
    /// Returns the text without the advice.
    pub fn finding(&self) -> String {
        let (state, (name, description)) =
            (self.reason.state(), self.reason.name_and_description());
        let id = self.ensemble_id.as_deref().unwrap_or("none");
        let head = format!("data state: {} ({name}), ensemble id {id}", state.name());
        match state {
            DataState::Ok => head,
            _ if self.details.is_empty() => format!("{head}: {description}"),
            _ => format!("{head}: {}", self.details),
        }
    }
}

impl fmt::Display for DataReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let advice = match self.reason {
            DataReason::Intact => return f.write_str(&self.finding()),
            _ if self.is_access_denied => {
                "This user may not read all of the files. Run zkd as the server's user; if this is \
                 that user, stop the server, and give the user dataDir and dataLogDir with `chown -R`"
            }
            DataReason::MixedIds => {
                "If the snapshots are a copy of another ensemble that stays in use, run `zkd data \
                 keep --new-ensemble`. If that ensemble has moved here, run `zkd data keep`. \
                 Otherwise put the right files back, or run `zkd data discard`"
            }
            DataReason::OtherMemberList if self.is_fatal => {
                "Put the server lines back into zoo.cfg. To continue with this server alone, and \
                 without the writes that only the other voters have, run `zkd data keep`"
            }
            _ if self.is_fatal => {
                "If other servers have the wanted data, run `zkd data discard`. Otherwise put the \
                 right files back, restore a backup, or run `zkd data keep` to use what is readable"
            }
            _ => {
                "This server can start, but does not lead. Start all servers; if it does not serve \
                 then, `zkd status` compares their data and says what to do"
            }
        };

        write!(f, "{}. {advice}", self.finding())
    }
}

/// What the parts of a running server know about its data.
#[derive(Clone, Debug, Default)]
pub struct DataFacts {
    pub reason: DataReason,
    /// The state at the start. Its details may have paths, so only the operator may read them.
    pub start_report: DataReport,
    /// True if the server runs as a pod of a StatefulSet.
    pub is_pod: bool,
    pub ensemble_id: Option<String>,
    /// True while the `identity` files do not have that id yet.
    pub is_id_unstored: bool,
    /// The other servers whose last vote or learner info had an id that this server accepts.
    pub servers_with_id: BTreeSet<ServerId>,
    /// True while the server is part of a serving quorum.
    pub is_synchronized: bool,
    /// True once it has been.
    pub was_synchronized: bool,
    /// True if a server with another id was rejected since this one was last synchronized.
    pub has_met_other_ensemble: bool,
    /// Those of the rejected servers that have not been accepted since.
    rejected_servers: BTreeSet<ServerId>,
    /// How the restore of the last such server differs from this server's, if that explains its id.
    pub restore_mismatch: Option<String>,
    /// The last zxid of a history that is in conflict with a leader's.
    pub conflict_zxid: Option<Zxid>,
    /// The last zxid of a stopped server, if `dataDir` alone has the history up to it.
    pub stopped_at: Option<Zxid>,
    /// The roster that the `identity` files are to record.
    pub roster: Option<Roster>,
}

/// Shared [`DataFacts`] and the [`MemberTable`], each behind a leaf lock.
#[derive(Debug, Default)]
pub struct DataStatus {
    facts: Mutex<DataFacts>,
    members: Mutex<MemberTable>,
    /// See [`Self::committed`]; 0 for none. It changes with every commit, so it takes no lock.
    committed: AtomicI64,
}

impl DataStatus {
    /// Returns the newest transaction of a member's history that is known to be committed. The start
    /// of an epoch, at which a SNAP may end, is no transaction, so a later leader need not have it.
    #[inline]
    pub fn committed(&self) -> Option<Zxid> {
        let zxid = Zxid(self.committed.load(Ordering::Acquire));
        (zxid > Zxid::ZERO && zxid.counter() != 0).then_some(zxid)
    }

    /// Sets [`Self::committed`].
    #[inline]
    pub fn set_committed(&self, zxid: Option<Zxid>) {
        (self.committed).store(zxid.unwrap_or(Zxid::ZERO).0, Ordering::Release);
    }

    /// Locks the facts from which reports are derived.
    pub fn facts(&self) -> MutexGuard<'_, DataFacts> {
        self.facts.lock()
    }

    /// Locks what is known about the members.
    pub fn members(&self) -> MutexGuard<'_, MemberTable> {
        self.members.lock()
    }

    /// Returns what this server announces about its data, once it has entered an election.
    pub fn own_summary(&self) -> Option<MemberSummary> {
        let reason = self.facts().reason;
        let own = self.members().own.clone();
        own.history.map(|_| MemberSummary { reason, ..own })
    }

    /// Returns the state of all members, if this server is one and does not serve.
    pub fn outage(&self) -> Option<Outage> {
        let own = self.own_summary().filter(|own| own.role.is_none())?;

        let mut report = self.report();
        let facts = self.facts().clone();
        if report.reason == facts.start_report.reason && !facts.was_synchronized {
            report.details = facts.start_report.details;
        }

        let members = self.members();
        let (my_id, view) = members.list.clone()?;
        let mut contacts = members.contacts.clone();
        contacts.insert(my_id, Contact::Responding(own));
        Some(Outage {
            my_id,
            view,
            report,
            contacts,
            is_pod: facts.is_pod,
        })
    }

    /// Returns the report for the current facts. It reveals no path.
    pub fn report(&self) -> DataReport {
        let facts = self.facts();
        let reason = if facts.has_met_other_ensemble {
            DataReason::OtherEnsemble
        } else {
            facts.reason
        };
        let mismatch = (facts.restore_mismatch.as_ref()).filter(|_| facts.has_met_other_ensemble);
        DataReport {
            reason,
            details: mismatch.cloned().unwrap_or_default(),
            is_restore_mismatch: mismatch.is_some(),
            ensemble_id: facts.ensemble_id.clone(),
            ..DataReport::default()
        }
    }

    /// Records a rejected server of another ensemble, with its id if that is known. That is no
    /// conflict for a serving quorum.
    pub fn record_other_ensemble(&self, sid: Option<ServerId>, restore_mismatch: Option<String>) {
        self.update(|facts| {
            if !facts.has_met_other_ensemble {
                facts.rejected_servers.clear();
            }
            if facts.rejected_servers.len() < SERVERS_WITH_ID_MAX {
                facts.rejected_servers.extend(sid);
            }
            facts.has_met_other_ensemble = !facts.is_synchronized;
            facts.restore_mismatch = restore_mismatch;
        });
    }

    /// Records whether an accepted message of `sid` had an ensemble id. A conflict with other
    /// ensembles ends when the last rejected server is accepted, as after `zkd data discard`.
    pub fn record_id_presence(&self, sid: ServerId, has_id: bool) {
        let mut facts = self.facts();
        if !has_id {
            facts.servers_with_id.remove(&sid);
        } else if facts.servers_with_id.len() < SERVERS_WITH_ID_MAX {
            facts.servers_with_id.insert(sid);
        }

        if facts.rejected_servers.remove(&sid) && facts.rejected_servers.is_empty() {
            drop(facts);
            self.update(|facts| facts.has_met_other_ensemble = false);
        }
    }

    /// Changes the facts, and logs the state if that changes it.
    pub fn update(&self, change: impl FnOnce(&mut DataFacts)) {
        let before = self.report().reason;
        change(&mut self.facts());
        match self.report() {
            report if report.reason == before => {}
            report if report.reason == DataReason::Intact => log::info!("{report}"),
            report => log::warn!("{}", report.finding()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn servers_with_id_are_recorded_up_to_the_limit() {
        let status = DataStatus::default();
        let last = i64::try_from(SERVERS_WITH_ID_MAX).unwrap();
        let is_recorded = |sid| status.facts().servers_with_id.contains(&ServerId(sid));
        for sid in 1..=last + 1 {
            status.record_id_presence(ServerId(sid), true);
        }
        assert!(is_recorded(last) && !is_recorded(last + 1));
        // A message without an id frees its server's entry.
        status.record_id_presence(ServerId(1), false);
        status.record_id_presence(ServerId(last + 1), true);
        assert!(!is_recorded(1) && is_recorded(last + 1));
    }
}
