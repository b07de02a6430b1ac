//! Findings about the servers, derived from their disks, event feeds and packets. A finding is
//! reported only if the run directory proves it.

use zkd_proto::event::SyncMode;
use zkd_proto::ids::Zxid;

use super::disk::TxnPresence;
use super::servers::LearnerSync;
use super::{Evidence, decode, elected_epoch, missing_txns};
use crate::analysis::time_text::format_time_since_start;
use crate::analysis::timeline::NodeDisplayState;
use crate::event::{DeliveryStatus, LabEventKind};
use crate::observe::txn_trace::TxnMessage;
use crate::scenario::artifacts::read::RecordedEvent;

/// Maximum number of zxids to list individually.
const ZXIDS_LISTED_MAX: usize = 4;

/// One conclusion of the root-cause analysis.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Finding {
    /// Time of the event that the finding describes.
    pub(crate) at_us: u64,
    /// The server concerned, or empty if no single server is.
    pub(crate) node: String,
    /// Explanation for the report.
    pub(crate) text: String,
    /// Whether this is a protocol violation in itself, and thus a likely root cause. Other findings
    /// give context.
    pub(crate) is_violation: bool,
}

pub(super) fn server_findings(evidence: &Evidence<'_>) -> Vec<Finding> {
    let mut findings = Vec::new();
    for sync in &evidence.syncs {
        findings.extend(diff_from_unknown_zxid(evidence, sync));
        findings.extend(ignored_trunc(evidence, sync));
    }
    findings.extend(missing_txns::findings(evidence));
    findings.extend(commit_without_quorum(evidence));
    findings.extend(lost_on_restart(evidence));
    findings.extend(elected_without_write(evidence));
    findings
}

/// Lists a few zxids, or summarizes many as a count and a range.
pub(super) fn format_zxids(zxids: &[Zxid]) -> String {
    let names: Vec<String> = zxids.iter().map(ToString::to_string).collect();
    match names.as_slice() {
        names if names.len() <= ZXIDS_LISTED_MAX => names.join(", "),
        [first, .., last] => format!("{} txns from {first} to {last}", names.len()),
        _ => String::new(),
    }
}

/// Returns true if this server's log was truncated or replaced by a snapshot after `at_us`.
fn was_truncated_later(evidence: &Evidence<'_>, node: &str, at_us: u64) -> bool {
    let later = evidence.syncs.iter().filter(|sync| sync.at_us > at_us);
    later
        .filter(|sync| sync.learner == node)
        .any(|sync| sync.mode != SyncMode::Diff)
}

/// Detects a DIFF that starts at a zxid that the leader never had.
fn diff_from_unknown_zxid(evidence: &Evidence<'_>, sync: &LearnerSync) -> Option<Finding> {
    let (disks, from) = (&evidence.disks, sync.from);
    if sync.mode != SyncMode::Diff || from.counter() == 0 || from > sync.to {
        return None;
    }
    let (before, after) = disks.neighboring_zxids(&sync.leader, from);
    let (before, _) = before.zip(after)?;
    let learner = &sync.learner;
    if disks.presence(&sync.leader, from) == TxnPresence::Present
        || disks.presence(learner, from) != TxnPresence::Present
        || was_truncated_later(evidence, &sync.leader, sync.at_us)
    {
        return None;
    }
    let extra = disks.between(learner, Zxid(before.0 + 1), from);
    let others = evidence.nodes.iter().filter(|node| *node != learner);
    let has = |node: &&String| {
        extra
            .iter()
            .any(|zxid| disks.presence(node, *zxid) == TxnPresence::Present)
    };
    let also: Vec<String> = others.filter(has).cloned().collect();
    let whose = if also.is_empty() {
        "which no other server has".to_owned()
    } else {
        format!("which only {} also have", also.join(" "))
    };
    let (leader, at) = (&sync.leader, format_time_since_start(sync.at_us));
    Some(Finding {
        at_us: sync.at_us,
        node: learner.clone(),
        text: format!(
            "At {at} the leader {leader} synchronized {learner} with a DIFF from {from}, the last \
             zxid that {learner} reported. But {leader} never had {from}: its history continues \
             from {before} with the next epoch. The leader should have sent TRUNC to {before}. \
             {learner} kept {}, {whose}, and continued as if it had the leader's history",
            format_zxids(&extra)
        ),
        is_violation: true,
    })
}

/// Detects a TRUNC after which the learner's log was not truncated.
fn ignored_trunc(evidence: &Evidence<'_>, sync: &LearnerSync) -> Option<Finding> {
    let learner = &sync.learner;
    if sync.mode != SyncMode::Trunc || sync.from <= sync.to {
        return None;
    }
    let kept = evidence
        .disks
        .between(learner, Zxid(sync.to.0 + 1), sync.from);
    // Transactions that the leader also has were sent again after the truncation.
    let mut kept = kept;
    kept.retain(|zxid| evidence.disks.presence(&sync.leader, *zxid) == TxnPresence::Absent);
    if kept.is_empty() {
        return None;
    }
    Some(Finding {
        at_us: sync.at_us,
        node: learner.clone(),
        text: format!(
            "At {} the leader {} sent {learner} a TRUNC to {}, because its log extended to {}. \
             {learner}'s log still has {}",
            format_time_since_start(sync.at_us),
            sync.leader,
            sync.to,
            sync.from,
            format_zxids(&kept)
        ),
        is_violation: true,
    })
}

/// Detects a write that was acknowledged before a quorum had it.
fn commit_without_quorum(evidence: &Evidence<'_>) -> Option<Finding> {
    let subject = evidence.lost_write()?;
    let (acked_us, server, who) = subject.ack_time_server_client.clone()?;
    let leader = evidence.leader_at(acked_us, subject.zxid)?;
    let quorum = evidence.quorum();
    let (have, how) = if !evidence.has_capture_around_write() {
        // Without recorded messages, assume that only the servers that the leader could not reach
        // lacked the write.
        let first_us = acked_us.saturating_sub(1);
        let (blocked_from, blocked_to) = evidence.blocked_peers(&leader, first_us);
        let others = evidence.nodes.iter().filter(|node| **node != leader);
        let reached =
            others.filter(|node| !blocked_from.contains(node) && !blocked_to.contains(node));
        let up = |node: &&String| {
            let state = evidence.state_at(node, acked_us);
            !matches!(
                state,
                Some(NodeDisplayState::Down | NodeDisplayState::Paused)
            )
        };
        let reached: Vec<&str> = reached.filter(up).map(String::as_str).collect();
        let how = match reached.as_slice() {
            [] => "it could not reach any other server".to_owned(),
            some => format!("it could reach only {}", some.join(" ")),
        };
        (reached.len() + 1, how)
    } else {
        let from = evidence.acks(&leader, subject.zxid, acked_us);
        let late: Vec<String> = evidence
            .messages_about_write()
            .filter(|note| note.msg == "ACK" && note.t_us > acked_us)
            .map(|note| format!("{} at {}", note.from, format_time_since_start(note.t_us)))
            .collect();
        let mut how = match from.as_slice() {
            [] => "it had received no ACK from another server".to_owned(),
            some => format!("it had received an ACK only from {}", some.join(" ")),
        };
        if !late.is_empty() {
            how.push_str(&format!(" (later ACKs: {})", late.join(", ")));
        }
        (from.len() + 1, how)
    };
    if have >= quorum {
        return None;
    }
    Some(Finding {
        at_us: acked_us,
        node: leader.clone(),
        text: format!(
            "At {} {who} received an acknowledgement from {server} for {}, when at most {have} of \
             {} voters had the write and {quorum} are needed: {leader} was the leader, and \
             {how}. The write was committed without a quorum",
            format_time_since_start(acked_us),
            subject.zxid,
            evidence.run_dir.run.nodes
        ),
        is_violation: true,
    })
}

/// Detects servers that had acknowledged or applied the write and restarted without it.
fn lost_on_restart(evidence: &Evidence<'_>) -> Vec<Finding> {
    let Some(subject) = evidence.lost_write() else {
        return Vec::new();
    };
    let nodes = evidence.nodes.iter();
    let losses: Vec<WriteLoss> = nodes
        .filter_map(|node| find_loss(evidence, node, subject.zxid))
        .collect();
    // A server that only applied a write need not have it on its own disk, provided that a quorum
    // does.
    let voters = usize::try_from(evidence.run_dir.run.nodes).unwrap_or(usize::MAX);
    let is_too_many = losses.len() + evidence.quorum() > voters;
    let findings = losses.into_iter().map(|loss| {
        let power = if loss.power_cut {
            "it lost power (unsynced data was discarded)"
        } else {
            "it was killed"
        };
        let WriteLoss {
            node,
            known_to_have_at_us: had_us,
            zxid,
            ..
        } = &loss;
        let how = if loss.is_confirmed_durable {
            format!(
                "{node} {} {zxid} at {}, which means that it was durable on its disk",
                loss.evidence_text,
                format_time_since_start(*had_us)
            )
        } else {
            format!(
                "{node} {} {zxid} at {}",
                loss.evidence_text,
                format_time_since_start(*had_us)
            )
        };
        let why = if is_too_many && !loss.is_confirmed_durable {
            format!(
                ", although {zxid} had been committed, which requires a quorum to have it on \
                disk"
            )
        } else {
            String::new()
        };
        Finding {
            at_us: loss.recovered_us,
            node: node.clone(),
            text: format!(
                "{how}. At {} {power}, and at {} it restarted with {} as the last zxid on its \
                 disk, without {}{why}",
                format_time_since_start(loss.ended_us),
                format_time_since_start(loss.recovered_us),
                loss.last_zxid_after_restart,
                subject.zxid
            ),
            is_violation: loss.is_confirmed_durable || is_too_many,
        }
    });
    findings.collect()
}

/// Evidence that a server lost a write across a restart.
struct WriteLoss {
    node: String,
    /// When the server was known to have the write, how that is known, and the zxid that proves it.
    known_to_have_at_us: u64,
    evidence_text: String,
    zxid: Zxid,
    /// Whether the server had confirmed that the write was durable on its disk.
    is_confirmed_durable: bool,
    ended_us: u64,
    power_cut: bool,
    recovered_us: u64,
    /// The last zxid on the server's disk after the restart.
    last_zxid_after_restart: Zxid,
}

fn find_loss(evidence: &Evidence<'_>, node: &str, zxid: Zxid) -> Option<WriteLoss> {
    let lifetimes = evidence.lifetimes(node);
    for pair in lifetimes.windows(2) {
        let (ended, next) = (&pair[0], &pair[1]);
        let (Some(ended_us), Some((found_us, last))) =
            (ended.ended_us, next.recovery_time_and_zxid)
        else {
            continue;
        };
        let since_us = ended
            .recovery_time_and_zxid
            .map_or(0, |(found_us, _)| found_us);
        let promised = evidence
            .first_evidence_of_write(node, zxid)
            .filter(|(at_us, ..)| (since_us..=ended_us).contains(at_us));
        let applied = ended.last_applied.filter(|(_, applied)| *applied >= zxid);
        // A zxid of a later epoch does not prove that the server had this write.
        let applied = applied.filter(|(_, applied)| applied.epoch() == zxid.epoch());
        let (had_us, how, named, is_promised) = match (promised, applied) {
            (Some((at_us, how, is_promised)), _) => (at_us, how, zxid, is_promised),
            (None, Some((at_us, said))) => (
                at_us,
                "reported that it had applied".to_owned(),
                said,
                false,
            ),
            (None, None) => continue,
        };
        let was_truncated = evidence.syncs.iter().any(|sync| {
            sync.learner == node
                && sync.mode != SyncMode::Diff
                && (had_us..=found_us).contains(&sync.at_us)
        });
        if last >= zxid || was_truncated {
            continue;
        }
        return Some(WriteLoss {
            node: node.to_owned(),
            known_to_have_at_us: had_us,
            evidence_text: how,
            zxid: named,
            is_confirmed_durable: is_promised,
            ended_us,
            power_cut: ended.power_cut,
            recovered_us: found_us,
            last_zxid_after_restart: last,
        });
    }
    None
}

/// Finds the election that lost the write. Returns its event and the winner's last zxid.
fn election_that_lost_write<'e>(evidence: &'e Evidence<'_>) -> Option<(&'e RecordedEvent, Zxid)> {
    let subject = evidence.lost_write()?;
    let (acked_us, ..) = subject.ack_time_server_client.clone()?;
    let elected = evidence
        .run_dir
        .events
        .iter()
        .filter(|event| event.kind == "leader.elected" && event.t_us > acked_us);
    let mut elected = elected.filter_map(|event| {
        let last = evidence.last_zxid(&event.node, event.t_us)?;
        (last < subject.zxid).then_some((event, last))
    });
    elected.next()
}

/// Returns the range of zxids that were lost in that election; both bounds are exclusive.
pub(super) fn lost_range(evidence: &Evidence<'_>) -> Option<(Zxid, Zxid)> {
    let (event, last) = election_that_lost_write(evidence)?;
    let epoch = elected_epoch(event)?;
    Some((last, Zxid(epoch << 32)))
}

/// Detects that a server without the write was elected after the write was acknowledged.
fn elected_without_write(evidence: &Evidence<'_>) -> Option<Finding> {
    let subject = evidence.write.as_ref()?;
    let (event, last) = election_that_lost_write(evidence)?;
    let others = evidence.nodes.iter().filter(|node| **node != event.node);
    let ahead: Vec<String> = others
        .filter_map(|node| {
            let zxid = evidence.last_zxid(node, event.t_us)?;
            (zxid >= subject.zxid).then(|| format!("{node} had {zxid}"))
        })
        .collect();
    let ahead = if ahead.is_empty() {
        "no other server reported a later zxid".to_owned()
    } else {
        format!("among the other servers, {}", ahead.join(", "))
    };
    Some(Finding {
        at_us: event.t_us,
        node: event.node.clone(),
        text: format!(
            "At {} {} became leader of epoch {} with {last} as its last zxid, so without {}; \
             {ahead}. The write was lost at this point",
            format_time_since_start(event.t_us),
            event.node,
            elected_epoch(event)?,
            subject.zxid
        ),
        is_violation: false,
    })
}

impl Evidence<'_> {
    /// Returns the leader of the epoch of `zxid`, if it had been elected by `at_us`.
    pub(super) fn leader_at(&self, at_us: u64, zxid: Zxid) -> Option<String> {
        let mut elected =
            self.run_dir.events.iter().rev().filter(|event| {
                event.t_us <= at_us && elected_epoch(event) == Some(zxid.epoch().0)
            });
        elected.next().map(|event| event.node.clone())
    }

    /// Returns when a server was first seen to have a write, a description of the evidence, and
    /// whether the evidence implies that the write was durable on that server.
    ///
    /// A follower's ACK implies durability. A leader's COMMIT implies it if the followers' ACKs
    /// alone were too few for a quorum.
    pub(super) fn first_evidence_of_write(
        &self,
        node: &str,
        zxid: Zxid,
    ) -> Option<(u64, String, bool)> {
        let notes = || {
            self.run_dir
                .flow
                .iter()
                .filter(|note| note.zxid.0 == zxid.0)
        };
        let own = |note: &&TxnMessage| note.from.to_string() == node;
        let first = notes()
            .filter(own)
            .find(|note| matches!(note.msg.as_str(), "ACK" | "COMMIT"))?;
        if first.msg == "ACK" {
            return Some((first.t_us, "acknowledged".to_owned(), true));
        }
        let acks = self.acks(node, zxid, first.t_us);
        let is_needed = self.has_capture_around_write() && acks.len() < self.quorum();
        let how = match acks.as_slice() {
            some if is_needed && !some.is_empty() => format!(
                "(the leader) counted its own copy as durable, had an ACK only from {}, and \
                 committed",
                some.join(" ")
            ),
            _ => "(the leader) committed".to_owned(),
        };
        Some((first.t_us, how, is_needed))
    }

    /// Returns the servers whose ACK of `zxid` had reached the leader by `until_us`.
    fn acks(&self, leader: &str, zxid: Zxid, until_us: u64) -> Vec<String> {
        let acks = self.run_dir.flow.iter().filter(|note| {
            note.zxid.0 == zxid.0
                && note.msg == "ACK"
                && note.t_us <= until_us
                && note.to.to_string() == leader
                && note.fate == DeliveryStatus::Delivered
        });
        let mut from: Vec<String> = acks.map(|note| note.from.to_string()).collect();
        from.sort();
        from.dedup();
        from
    }

    /// Returns a server's last zxid at `at_us`, from the recovery or own vote of its current
    /// process.
    pub(super) fn last_zxid(&self, node: &str, at_us: u64) -> Option<Zxid> {
        let own = self.run_dir.events.iter().rev();
        let mut own = own.filter(|event| event.node == node && event.t_us <= at_us);
        let reported = own.find_map(|event| match decode(event)? {
            // Events from before the process exited do not describe its current state.
            LabEventKind::NodeExited { .. } => Some(None),
            LabEventKind::NodeRecovered { zxid, .. } => Some(Some(Zxid(zxid.0))),
            LabEventKind::ElectionVote { vote, zxid, .. } if vote == node => {
                Some(Some(Zxid(zxid.0)))
            }
            _ => None,
        });
        reported.flatten()
    }
}
