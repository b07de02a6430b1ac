//! Finds committed transactions that a server lacks, and the learner synchronization or restart at
//! which it lost them.

use zkd_proto::event::SyncMode;
use zkd_proto::ids::Zxid;

use super::disk::TxnPresence;
use super::findings::{Finding, format_zxids};
use super::servers::LearnerSync;
use super::{Evidence, decode};
use crate::analysis::time_text::format_time_since_start;
use crate::event::{LabEventKind, WireMessageDetails};
use crate::fault::disk::DiskEffect;

pub(super) fn findings(evidence: &Evidence<'_>) -> Vec<Finding> {
    let mut findings = Vec::new();
    for node in &evidence.nodes {
        for (missing, next) in evidence.disks.gaps(node, evidence.quorum()) {
            findings.extend(explain_gap(evidence, node, &missing, next));
        }
    }
    let syncs = evidence.syncs.iter();
    findings.extend(syncs.filter_map(|sync| lost_after_sync(evidence, sync)));
    findings
}

/// Explains why a server's log skips the `missing` transactions and continues with `next`.
fn explain_gap(
    evidence: &Evidence<'_>,
    node: &str,
    missing: &[Zxid],
    next: Zxid,
) -> Option<Finding> {
    let mut syncs = evidence.syncs.iter().filter(|sync| sync.learner == node);
    let snaps = syncs.clone().filter(|sync| sync.mode == SyncMode::Snap);
    // Apache may save a snapshot of the transactions of a synchronization instead of logging them.
    let saved = evidence.disks.snapshots(node).filter(|zxid| *zxid < next);
    let covered = snaps.map(|sync| sync.to).chain(saved).max();
    let missing = &missing[missing.partition_point(|zxid| Some(*zxid) <= covered)..];
    let (first, last) = (*missing.first()?, *missing.last()?);
    let sync = syncs.rfind(|sync| sync.from < next)?;
    let (at, leader) = (format_time_since_start(sync.at_us), &sync.leader);
    let how = if sync.mode != SyncMode::Trunc && sync.from >= first {
        let restart = evidence.next_restart(node, sync.at_us)?;
        let loaded = restart.zxid.unwrap_or(Zxid(i64::MAX));
        // A later snapshot may have saved them, unless the trees differ by one of them.
        let mut snapshots = evidence.disks.snapshots(node);
        let differs = evidence.check.rule == "digest"
            && (evidence.write.as_ref()).is_some_and(|write| missing.contains(&write.zxid));
        if !differs && snapshots.any(|zxid| (last..loaded).contains(&zxid)) {
            return None;
        }
        format!(
            "{}At {at} it rejoined {leader} from {}, which it had only in memory, and its restart \
             at {} lost them",
            describe_unsaved(evidence, sync, first),
            sync.from,
            format_time_since_start(restart.at_us)
        )
    } else if sync.mode == SyncMode::Trunc || sync.to >= first {
        format!(
            "It skipped them at {at}, when the leader {leader} synchronized it with a {}",
            describe_transfer(evidence, sync, first)
        )
    } else {
        format!("It skipped them while it followed {leader}, which it had joined at {at}")
    };
    Some(Finding {
        at_us: sync.at_us,
        node: node.to_owned(),
        text: format!("The log of {node} lacks {}. {how}", format_zxids(missing)),
        is_violation: true,
    })
}

/// Compares what a synchronization transferred with the leader's log.
fn describe_transfer(evidence: &Evidence<'_>, sync: &LearnerSync, missing: Zxid) -> String {
    let (learner, leader) = (&sync.learner, &sync.leader);
    if sync.mode != SyncMode::Diff {
        return sync.describe();
    }
    let count = |node: &str| {
        evidence
            .disks
            .between(node, Zxid(sync.from.0 + 1), sync.to)
            .len()
    };
    let sent = sync
        .txns
        .map_or(String::new(), |txns| format!("; {txns} were sent"));
    let is_traced = evidence
        .write
        .as_ref()
        .is_some_and(|write| write.zxid == missing);
    let was_captured = evidence
        .messages_about_write()
        .any(|note| note.msg == "PROPOSAL" && note.to.to_string() == *learner);
    let on_wire = match (
        is_traced && evidence.has_capture_at(sync.at_us),
        was_captured,
    ) {
        (false, _) => String::new(),
        (true, true) => format!("; {missing} was captured in transit to {learner}"),
        (true, false) => {
            format!("; no message with {missing} was captured in transit to {learner}")
        }
    };
    format!(
        "DIFF from {} to {}: {} txns in {leader}'s log{sent}, of which {} are in {learner}'s \
         log{on_wire}",
        sync.from,
        sync.to,
        count(leader),
        count(learner)
    )
}

/// Returns a sentence about the last event before `sync` that can keep the transaction `zxid` off
/// the learner's disk: an unfinished SNAP, or a failing disk. It is empty if there was none.
fn describe_unsaved(evidence: &Evidence<'_>, sync: &LearnerSync, zxid: Zxid) -> String {
    let events = evidence.run_dir.events.iter().rev();
    let mut earlier = events.filter(|event| event.t_us < sync.at_us);
    let sentence = earlier.find_map(|event| {
        let at = format_time_since_start(event.t_us);
        match decode(event)? {
            LabEventKind::WireMessage(message)
                if message.msg == "SNAP"
                    && message.to.to_string() == sync.learner
                    && message.zxid.is_some_and(|snapshot| snapshot.0 >= zxid.0) =>
            {
                Some(format!(
                    "It received them at {at} in a SNAP that ended before NEWLEADER. "
                ))
            }
            LabEventKind::FaultOn(fault)
                if fault
                    .nodes
                    .iter()
                    .any(|node| node.to_string() == sync.learner)
                    && matches!(
                        DiskEffect::of(&fault),
                        Some(DiskEffect::FaultyIo {
                            fails_fsync: true,
                            ..
                        })
                    ) =>
            {
                Some(format!("Its fsyncs started to fail at {at}. "))
            }
            _ => None,
        }
    });
    sentence.unwrap_or_default()
}

/// Detects a learner that confirmed a synchronization and was next seen without the lost write,
/// which that synchronization included.
fn lost_after_sync(evidence: &Evidence<'_>, sync: &LearnerSync) -> Option<Finding> {
    let (write, learner) = (evidence.lost_write()?, &sync.learner);
    let acked_us = write
        .ack_time_server_client
        .as_ref()
        .map(|(at_us, ..)| *at_us);
    let is_included = (sync.from < write.zxid && write.zxid <= sync.to)
        || acked_us.is_some_and(|at_us| at_us < sync.at_us);
    let next = next_history(evidence, learner, sync.at_us, write.zxid);
    let (seen_us, loaded, sighting) = next.filter(|it| is_included && it.1 < write.zxid)?;
    let is_ack =
        |message: &WireMessageDetails| message.msg == "ACK" && message.from.to_string() == *learner;
    let ack = evidence.run_dir.events.iter().find(|event| {
        (sync.at_us..seen_us).contains(&event.t_us)
            && matches!(decode(event), Some(LabEventKind::WireMessage(message)) if is_ack(&message))
    })?;
    Some(Finding {
        at_us: sync.at_us,
        node: learner.clone(),
        text: format!(
            "{learner} lost the transactions after {loaded}, including {}. At {} it acknowledged \
             NEWLEADER for a synchronization with {} ({}), but {sighting}",
            write.zxid,
            format_time_since_start(ack.t_us),
            sync.leader,
            sync.describe(),
        ),
        is_violation: true,
    })
}

/// Returns when the end of a server's history is first known after `since_us`, that zxid, and words
/// for what it shows about later transactions, such as `write`.
fn next_history(
    evidence: &Evidence<'_>,
    node: &str,
    since_us: u64,
    write: Zxid,
) -> Option<(u64, Zxid, String)> {
    let restart = evidence.next_restart(node, since_us).and_then(|restart| {
        let at = format_time_since_start(restart.at_us);
        let sighting = format!("its restart at {at} found none of them on its disk");
        Some((restart.at_us, restart.zxid?, sighting))
    });
    let mut later = evidence.syncs.iter().filter(|sync| sync.at_us > since_us);
    let sync = later.find_map(|sync| {
        let at = format_time_since_start(sync.at_us);
        // Transactions may follow a TRUNC.
        let is_end = sync.mode != SyncMode::Trunc || sync.txns == Some(0);
        let (zxid, action) = match (sync.learner == node, sync.leader == node && is_end) {
            (true, _) => (sync.from, format!("rejoined {}", sync.leader)),
            (_, true) => (sync.to, format!("led {}", sync.learner)),
            _ => return None,
        };
        Some((
            sync.at_us,
            zxid,
            format!("at {at} it {action} without them"),
        ))
    });
    // A server that has logged the write has not lost it, but has synchronized wrongly.
    let sync = sync.filter(|_| evidence.disks.presence(node, write) != TxnPresence::Present);
    restart.into_iter().chain(sync).min()
}

/// A start of a server that had run before.
struct Restart {
    at_us: u64,
    /// The last zxid that the server loaded, if it reported one.
    zxid: Option<Zxid>,
}

impl Evidence<'_> {
    /// Returns the first start of a server after `since_us`.
    fn next_restart(&self, node: &str, since_us: u64) -> Option<Restart> {
        let events = self.run_dir.events.iter();
        let mut own = events
            .filter(|event| event.node == node && event.t_us > since_us)
            .filter_map(|event| Some((event.t_us, decode(event)?)));
        let (at_us, _) = own.find(|(_, kind)| matches!(kind, LabEventKind::NodeSpawned { .. }))?;
        let zxid = own.find_map(|(_, kind)| match kind {
            LabEventKind::NodeRecovered { zxid, .. } => Some(Some(Zxid(zxid.0))),
            LabEventKind::ElectionVote { vote, zxid, .. } if vote == node => {
                Some(Some(Zxid(zxid.0)))
            }
            LabEventKind::NodeExited { .. } | LabEventKind::ElectionEnded { .. } => Some(None),
            _ => None,
        });
        Some(Restart {
            at_us,
            zxid: zxid.flatten(),
        })
    }
}
