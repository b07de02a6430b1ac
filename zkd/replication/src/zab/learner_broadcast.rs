//! The learner's side of the broadcast phase: proposals, commits and INFORM packets after UPTODATE.
//!
//! `learner` states the invariants. Apache counterparts: `Follower.processPacket` and
//! `Observer.processPacket`.

use zkd_proto::error::ExitStatus;
use zkd_proto::ids::Zxid;
use zkd_proto::planted::{self, Planted};
use zkd_proto::record::quorum::{QuorumPacket, packet};

use super::learner::{Learner, LearnerKind, LearnerState};
use super::{Proposal, Write, wire};

impl Learner {
    /// Handles a packet in the broadcast phase, after UPTODATE.
    pub(super) fn on_broadcast_packet(&mut self, packet: QuorumPacket) {
        if let Some(designated) = wire::read_designated(&packet) {
            self.out.designated = Some(designated);
        }

        match (self.config.kind, packet.kind) {
            (_, packet::PING) => {
                self.ping_zxid = packet.zxid;
                self.out.ping = true;
            }
            (_, packet::SYNC) => {
                self.out.synced += 1;
                self.out.synced_after.push(self.out.committed.len());
            }
            (_, packet::REVALIDATE) if wire::is_session_notice(&packet) => {
                match wire::read_readable(&packet) {
                    Ok(notice) => self.out.readable.push(notice),
                    Err(error) => {
                        self.end_role(format!("invalid READABLE packet from the leader: {error}"))
                    }
                }
            }
            (_, packet::REVALIDATE) => match wire::read_revalidated(&packet) {
                Ok((session, is_valid)) => {
                    // An earlier READABLE must not apply to the session's next connection.
                    self.out.readable.retain(|(other, _)| *other != session);
                    self.out.revalidated.push((session, is_valid));
                }
                Err(error) => self.end_role(format!(
                    "invalid REVALIDATE packet from the leader: {error}"
                )),
            },
            (_, packet::LEASE) => match wire::read_ping_reply(&packet) {
                Ok(rejected) => self.out.lease_responses.push(rejected),
                Err(error) => {
                    self.end_role(format!("invalid LEASE packet from the leader: {error}"))
                }
            },
            (LearnerKind::Participant, packet::PROPOSAL) => self.on_proposal(packet),
            (LearnerKind::Participant, packet::COMMIT | packet::COMMITANDACTIVATE) => {
                self.on_commit(packet.zxid);
            }
            (LearnerKind::Observer, packet::INFORM | packet::INFORMANDACTIVATE) => {
                self.on_inform(packet);
            }
            (_, kind) => self
                .out
                .notes
                .push(format!("ignoring the leader's {}", packet::name(kind))),
        }
    }

    /// Handles a PROPOSAL (TLA+ `FollowerProcessPROPOSAL`). A gap ends the role, because an ACK
    /// also acknowledges all earlier zxids, and the missing transactions would never be sent again.
    fn on_proposal(&mut self, packet: QuorumPacket) {
        let zxid = packet.zxid;
        let Some(txn) = packet.data else {
            return self.end_role(format!("the proposal {zxid} has no transaction"));
        };
        let (proposal, last) = (Proposal { zxid, txn }, self.last_received);
        if zxid == last {
            self.on_repeated_proposal(&proposal);
        } else if zxid.is_valid_successor_of(last) {
            self.last_received = zxid;
            self.log_and_ack(proposal);
        } else {
            self.end_role(format!("the proposal {zxid} does not follow {last}"));
        }
    }

    /// Logs a proposal and acknowledges it once it is durable.
    pub(super) fn log_and_ack(&mut self, proposal: Proposal) {
        assert!(
            self.config.kind == LearnerKind::Participant,
            "an observer acknowledges no proposal"
        );
        self.ack_after_write(proposal.zxid);
        self.writes.write(Write::Txn(proposal.clone()));
        self.logged_uncommitted.push_back(proposal);
    }

    /// Handles a second PROPOSAL with the same zxid, which an Apache leader sends for a request
    /// that it cannot decode.
    ///
    /// The first proposal is kept. That leader validated later requests against it, Apache
    /// followers commit it, and recovery reads it from the log.
    fn on_repeated_proposal(&mut self, proposal: &Proposal) {
        self.out
            .notes
            .push(format!("the leader proposed {} twice", proposal.zxid));
        // The leader counts ACKs for the second proposal separately. The ACK must not be sent
        // before the first proposal is durable, so it waits for a no-op write.
        let accepted = self.writes.history().accepted_epoch;
        self.writes.write(Write::AcceptedEpoch(accepted));
        self.ack_after_write(proposal.zxid);
    }

    /// Handles a COMMIT (TLA+ `FollowerProcessCOMMIT`). It must match the oldest pending proposal.
    /// Otherwise this server's log differs from the leader's, and it exits as Apache does, instead
    /// of applying transactions out of order.
    fn on_commit(&mut self, zxid: Zxid) {
        if zxid <= self.last_committed {
            self.out
                .notes
                .push(format!("ignoring a duplicate commit of {zxid}"));
        } else if let Some(proposal) = self.logged_uncommitted.pop_front_if(|it| it.zxid == zxid) {
            self.commit(proposal);
        } else if let Some(next) = self.logged_uncommitted.front().map(|it| it.zxid) {
            let reason = format!(
                "invalid COMMIT from the leader: Committing zxid {zxid} but next pending txn {next}"
            );
            self.end_role_and_stop_server(ExitStatus::UnmatchedCommit, reason);
        } else {
            self.out.notes.push(format!(
                "ignoring a COMMIT from the leader: Committing {zxid} without seeing txn"
            ));
        }
    }

    /// Logs and delivers the committed transaction in an INFORM, on an observer. A gap ends the
    /// role, so that the observer synchronizes again.
    fn on_inform(&mut self, packet: QuorumPacket) {
        let Some(proposal) = self.decode_inform(packet) else {
            return;
        };
        let (zxid, last) = (proposal.zxid, self.last_received);
        if zxid <= self.last_committed {
            self.out
                .notes
                .push(format!("ignoring a duplicate commit of {zxid}"));
        } else if zxid.is_valid_successor_of(last) {
            self.last_received = zxid;
            self.writes.write(Write::Txn(proposal.clone()));
            self.commit(proposal);
        } else {
            self.end_role(format!("the transaction {zxid} does not follow {last}"));
        }
    }

    /// Returns the transaction in an INFORM or INFORMANDACTIVATE. Ends the role if the packet is
    /// invalid.
    pub(super) fn decode_inform(&mut self, packet: QuorumPacket) -> Option<Proposal> {
        let zxid = packet.zxid;
        let txn = if packet.kind == packet::INFORMANDACTIVATE {
            wire::read_inform_and_activate(&packet).map_err(|error| error.to_string())
        } else {
            packet
                .data
                .ok_or_else(|| "it has no transaction".to_owned())
        };
        let invalid = |error| format!("invalid INFORM packet for {zxid} from the leader: {error}");
        let txn = txn.map_err(|error| self.end_role(invalid(error))).ok()?;
        Some(Proposal { zxid, txn })
    }

    /// Delivers a committed transaction, and adds it to the committed log for later DIFFs.
    pub(super) fn commit(&mut self, proposal: Proposal) {
        self.last_committed = self.last_committed.max(proposal.zxid);
        if !(planted::is(Planted::CommittedLogHole) && self.state == LearnerState::Syncing) {
            self.writes.add_to_committed_log(proposal.clone());
        }
        self.undelivered_bytes += proposal.txn.len();
        self.out.committed.push(proposal);
    }
}
