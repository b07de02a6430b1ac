//! Chooses all advice for a running server that does not serve.
//!
//! Invariants:
//! - The steps that lose nothing come first.
//! - A step that loses writes names its condition, its server and the loss.
//! - No step names a command that would refuse.

#[cfg(test)]
mod tests;

use zkd_proto::event::ServerState;
use zkd_proto::ids::ServerId;

use super::members::{Contact, ElectionWait, MemberSummary};
use super::outage::{Outage, OutageCause, ServerNames};
use super::{DataReason, DataState};
use crate::quorum::MissingWitnesses;

const RESTORE_ADVICE: &str = "To keep the restored data, restore the other servers too. That \
    gives up all writes since the backup.";
const RESTORE_MISMATCH_ADVICE: &str = "If a quorum serves the wanted data, stop the other servers \
    and run `zkd data discard` on them. Otherwise stop all servers, and run `zkd restore --replace \
    --new-ensemble=NAME` on each, with the same backup and the same new NAME.";
/// Servers with less data load it sooner, and could elect a leader without the chosen one.
const START_OTHERS_ADVICE: &str = "Start the others only after the first server has loaded its \
    data: `zkd status` there then prints a `data state` line.";
/// An observer cannot lead, and so cannot give its data to emptied voters.
const OBSERVER_ADVICE: &str = "Restart this observer once the voters have their data again. If it \
    has the only copy, run `zkd backup` here and restore the voters. To keep the quorum's data, \
    stop it and run `zkd data discard`.";
/// An empty pod does not vote, so a quorum of pods never waits for `zkd recover`.
const POD_ADVICE: &str = "If half of the volumes or more are lost for good, rebuild the ensemble \
    with `start-alone` from the server with the highest zxid; see \"Recovering from the loss of a \
    quorum\" in the manual.";

impl Outage {
    /// Returns what the operator should do, as sentences in the order in which to try them.
    pub fn advice(&self) -> Vec<String> {
        let steps = match self.cause() {
            OutageCause::Conflict => self.advise_on_conflict(),
            OutageCause::OtherMemberList => vec![Some(
                "Give all servers the same server lines. If a member with other lines is gone for \
                 good, restart this server."
                    .to_owned(),
            )],
            OutageCause::Joining(leader) => vec![Some(format!(
                "If this lasts, read the server log here and on server {leader}, and check that its \
                 quorum port is open."
            ))],
            OutageCause::Electing => vec![
                self.advise_to_ask_candidate(),
                Some(
                    "If this lasts, read the server logs, and check that the quorum ports are open \
                     and that all servers have the same server lines."
                        .to_owned(),
                ),
            ],
            OutageCause::NoQuorum => vec![
                self.advise_mounts(),
                self.advise_start(),
                self.is_pod.then(|| POD_ADVICE.to_owned()),
                self.advise_on_abstainers().filter(|_| !self.is_pod),
            ],
            OutageCause::Waiting(candidate, ElectionWait::Witnesses(missing)) => vec![
                self.advise_mounts(),
                self.advise_start(),
                self.advise_volumes(&missing),
                self.advise_restore(),
                self.advise_to_give_up(candidate, &missing),
            ],
            OutageCause::Waiting(_, ElectionWait::IntactCopy(sid)) => vec![
                self.advise_start(),
                Some(format!(
                    "If no server has an intact copy of its transactions, stop server {sid} and run \
                     `zkd data keep` there."
                )),
            ],
            OutageCause::Waiting(_, ElectionWait::VoterWithData(sid)) => vec![
                self.advise_mounts(),
                self.advise_start(),
                self.advise_on_abstainers(),
                Some(format!(
                    "If the data of server {sid} is lost for good, restart the empty servers."
                )),
            ],
        };
        steps.into_iter().flatten().collect()
    }

    fn select(&self, is_selected: impl Fn(&MemberSummary) -> bool) -> Vec<ServerId> {
        let selected = self.responders().filter(|(_, it)| is_selected(it));
        selected.map(|(sid, _)| sid).collect()
    }

    /// Only the candidate knows whether it waits. The others learn that from its next vote, which
    /// they do not get while they are connected to it as learners.
    fn advise_to_ask_candidate(&self) -> Option<String> {
        let (sid, _) = self.candidate()?;
        (sid != self.my_id).then(|| {
            format!(
                "Server {sid} is the candidate. Run `zkd status` there to see what it waits for."
            )
        })
    }

    /// Any other remedy lets a server with newer data undo a restore, which can then be repeated.
    fn advise_restore(&self) -> Option<String> {
        let mut voters = self.responders().chain(self.other_ensemble());
        let has_restored = voters.any(|(_, summary)| summary.is_restored);
        has_restored.then(|| RESTORE_ADVICE.to_owned())
    }

    fn advise_mounts(&self) -> Option<String> {
        let misplaced =
            self.select(|it| matches!(it.reason, DataReason::LostLogDir | DataReason::OtherServer));
        let servers = ServerNames(&misplaced);
        (!misplaced.is_empty()).then(|| {
            format!("Mount the right volumes, or correct dataDir and dataLogDir, on {servers}.")
        })
    }

    fn advise_start(&self) -> Option<String> {
        let absent = self.absent_voters();
        if absent.is_empty() {
            return None;
        }

        // Empty servers would form a new ensemble.
        let has_data = self
            .responders()
            .any(|(_, it)| it.can_vote() && !it.is_unused);
        let order = match has_data || absent.len() == 1 {
            true => "",
            false => ", first those that have data",
        };
        let is_down = |sid| self.contacts.get(sid) == Some(&Contact::Refused);
        let check = match absent.iter().all(is_down) {
            true => "",
            false => {
                " A server that already runs needs a working connection: check the network, \
                      the server lines and the certificates."
            }
        };
        Some(format!("Start {}{order}.{check}", ServerNames(&absent)))
    }

    fn advise_volumes(&self, missing: &MissingWitnesses) -> Option<String> {
        let mut empty = self.select(|member| member.can_vote() && !member.is_restored);
        empty.retain(|sid| missing.blank.contains(sid));
        let servers = ServerNames(&empty);
        (!empty.is_empty()).then(|| format!("Check that the right volume is mounted on {servers}."))
    }

    /// Returns the step that gives up the writes of the `missing` voters, and no others.
    fn advise_to_give_up(&self, candidate: ServerId, missing: &MissingWitnesses) -> Option<String> {
        if !self.abstainers_with_files().is_empty() && !missing.is_quorum_absent {
            return self.advise_on_abstainers();
        }

        let condition = "If the missing data is lost for good";
        let zxid = self.last_zxid_of(candidate);
        let loss = format!("That gives up any write after {zxid}.");
        let has_socket = self.summary(candidate)?.has_local_socket;
        Some(if missing.is_quorum_absent {
            format!(
                "Server {candidate} last served with {}, which may be serving without it. Correct \
                 its server lines. If those servers were removed and no longer run, stop server \
                 {candidate}, run `zkd data keep` there, and start it. {loss}",
                ServerNames(&missing.absent)
            )
        } else if let Some(observer) = self.observers_ahead_of(candidate).pop() {
            format!(
                "{condition}, run `zkd backup` on server {observer}, an observer with newer data than \
                 any voter, and restore that backup on all voters. That gives up any write after {}.",
                self.last_zxid_of(observer)
            )
        } else if has_socket {
            format!("{condition}, run `zkd recover` on server {candidate}. {loss}")
        } else {
            format!(
                "{condition}, stop all servers, run `zkd data keep` on each that has data, and \
                 start server {candidate}. {START_OTHERS_ADVICE} {loss}"
            )
        })
    }

    /// Returns the last resort for voters that do not vote, if a quorum needs nothing else.
    fn advise_on_abstainers(&self) -> Option<String> {
        let in_conflict = self.select(|member| member.reason.state() == DataState::Conflict);
        if let Some(sid) = in_conflict.first() {
            return Some(format!(
                "To resolve the conflict, run `zkd status` on server {sid}."
            ));
        }

        let abstainers = self.abstainers();
        let responds = |sid| self.summary(sid).is_some();
        if abstainers.is_empty() || !self.view.verifier().is_quorum(responds) {
            return None;
        }

        let damaged = self.abstainers_with_files();
        if damaged.is_empty() {
            return Some(format!(
                "If the missing data is lost for good, stop {}, and run `zkd data discard` there. \
                 With db.autocreate=false, also create the empty file `initialize` in dataDir. After \
                 its next start, such a server votes as an empty one.",
                ServerNames(&abstainers)
            ));
        }

        // A server keeps its epoch with `keep`, and could then beat a voter that has more data.
        let intact = self.candidate().filter(|(_, it)| !it.is_unused);
        let limit = intact.map(|(sid, _)| self.last_zxid_of(sid));
        let choice = match (damaged.len(), limit) {
            (1, None) => "Run `zkd data keep` there, and start it.".to_owned(),
            (1, Some(zxid)) => format!(
                "Run `zkd data keep` there if its last readable transaction is after {zxid}, and \
                 otherwise `zkd data discard`. Then start it."
            ),
            (_, limit) => format!(
                "Run `zkd data keep` on the one with the latest transaction{}, and start it. \
                 Run `zkd data discard` on the rest of the stopped servers. {START_OTHERS_ADVICE}",
                limit.map_or_else(String::new, |zxid| format!(", if that is after {zxid}"))
            ),
        };
        Some(format!(
            "If the missing data is lost for good, stop {}, and see what `zkd data keep --dry-run` \
             would lose there. {choice}",
            ServerNames(&damaged)
        ))
    }

    /// Shows both ways out of a conflict, because only the operator knows which history is right.
    fn advise_on_conflict(&self) -> Vec<Option<String>> {
        if self.report.is_restore_mismatch {
            return vec![Some(RESTORE_MISMATCH_ADVICE.to_owned())];
        }
        if self.view.is_observer(self.my_id) {
            return vec![Some(OBSERVER_ADVICE.to_owned())];
        }

        let is_kept_out = |it: &MemberSummary| it.reason == DataReason::OtherHistory;
        let has_data = |it: &MemberSummary| !it.is_unused || it.role.is_some();
        let mut theirs = Vec::from_iter(self.other_ensemble().map(|(sid, _)| sid));
        let ours = if is_kept_out(self.own()) {
            theirs.extend(self.select(|it| !is_kept_out(it) && has_data(it)));
            theirs.sort_unstable();
            self.select(is_kept_out)
        } else {
            self.select(|it| has_data(it) || !it.can_vote())
        };

        let mut voters = self.responders().chain(self.other_ensemble());
        let has_leader = voters.any(|(_, it)| it.role == Some(ServerState::Leading));
        let start = self.advise_start().filter(|_| !has_leader);
        let choice = match (ours.is_empty(), theirs.is_empty()) {
            (true, _) => Some("Check the server lines and the volumes.".to_owned()),
            (false, true) => self.advise_to_end_quarantine(&ours),
            (false, false) => Some(self.describe_choice(&ours, &theirs)),
        };
        vec![start, self.advise_restore(), choice]
    }

    fn describe_choice(&self, ours: &[ServerId], theirs: &[ServerId]) -> String {
        let warning = match ours == [self.my_id] {
            true => "This server may have the only copy of its writes.".to_owned(),
            false => format!(
                "Only {} may have the writes of this side.",
                ServerNames(ours)
            ),
        };
        let (ours, theirs) = (ServerNames(ours), ServerNames(theirs));
        format!(
            "{warning} Check the addresses and volumes. To continue with the data of {ours}, stop \
             {theirs}, and then run `zkd data discard` there. To continue with the data of {theirs}, \
             stop {ours}, and then run `zkd data discard` there."
        )
    }

    /// Returns the step for servers that are `kept_out`, once no other voter has data.
    fn advise_to_end_quarantine(&self, kept_out: &[ServerId]) -> Option<String> {
        let history = |sid: &&ServerId| self.summary(**sid).and_then(|it| it.history);
        let newest = kept_out.iter().max_by_key(history)?;
        let responds = |sid| self.summary(sid).is_some();
        self.view.verifier().is_quorum(responds).then(|| {
            format!(
                "If no server with the other history is left, stop server {newest}, run `zkd data \
                 keep` there, and start it."
            )
        })
    }
}
