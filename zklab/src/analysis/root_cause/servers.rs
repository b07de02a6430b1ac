//! Per-server part of the root-cause analysis: the messages about the write, the restarts and the
//! synchronizations.

use zkd_proto::event::SyncMode;
use zkd_proto::ids::Zxid;

use super::disk::TxnPresence;
use super::{Evidence, decode};
use crate::analysis::timeline::NodeDisplayState;
use crate::event::{DeliveryStatus, LabEventKind};
use crate::id::NodeId;
use crate::observe::txn_trace::TxnMessage;
use crate::scenario::artifacts::read::RecordedEvent;

/// History of the write on one server.
#[derive(Clone, Debug, Default)]
pub(crate) struct WriteHistoryOnServer {
    /// Name of the server.
    pub(crate) node: String,
    /// The server's state and unreachable peers when the write was acknowledged or sent.
    pub(crate) state_at_write: String,
    /// Time and peer of each PROPOSAL that the server sent or received.
    pub(crate) proposed: Vec<(u64, String)>,
    /// Time and receiver of each ACK that the server sent.
    pub(crate) acked: Vec<(u64, String)>,
    /// Time and peer of each commit message that the server sent or received.
    pub(crate) committed: Vec<(u64, String)>,
    /// The lifetimes of the server's processes.
    pub(crate) lifetimes: Vec<ProcessLifetime>,
    /// The server's synchronizations as a learner.
    pub(crate) syncs: Vec<LearnerSync>,
    /// Whether the write is in the server's transaction log at the end of the run.
    pub(crate) final_log_presence: Option<TxnPresence>,
}

/// One lifetime of a server process, from its start to its exit.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ProcessLifetime {
    /// Time at which recovery finished, and the last zxid on disk.
    pub(crate) recovery_time_and_zxid: Option<(u64, Zxid)>,
    /// Time at which the process exited.
    pub(crate) ended_us: Option<u64>,
    /// Whether the process ended in a simulated power loss, which discards data that was not
    /// fsynced.
    pub(crate) power_cut: bool,
    /// Time and value of the last applied zxid that the server reported before it exited.
    pub(crate) last_applied: Option<(u64, Zxid)>,
    /// The last zxid that the server acknowledged or proposed in a captured packet before it
    /// exited.
    pub(crate) last_zxid_in_packets: Option<Zxid>,
}

/// One learner synchronization.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct LearnerSync {
    pub(crate) at_us: u64,
    pub(crate) leader: String,
    pub(crate) learner: String,
    pub(crate) mode: SyncMode,
    pub(crate) from: Zxid,
    pub(crate) to: Zxid,
    /// Number of transactions sent.
    pub(crate) txns: Option<u64>,
    /// The accepted epoch that the learner reported to the leader when it connected.
    pub(crate) accepted: Option<i64>,
}

impl LearnerSync {
    /// Describes the synchronization, such as `DIFF from 0x5 to 0x9, 4 txns sent`.
    pub(crate) fn describe(&self) -> String {
        let txns = match self.txns {
            Some(0) => ", nothing sent".to_owned(),
            Some(1) => ", 1 txn sent".to_owned(),
            Some(count) => format!(", {count} txns sent"),
            None => String::new(),
        };
        let accepted = self.accepted.map_or(String::new(), |epoch| {
            format!("; it had accepted epoch {epoch}")
        });
        match self.mode {
            SyncMode::Trunc => format!(
                "TRUNC to {} from its last zxid {}{txns}{accepted}",
                self.to, self.from
            ),
            SyncMode::Snap => format!(
                "SNAP at {}, replacing its state at {}{accepted}",
                self.to, self.from
            ),
            SyncMode::Diff => format!("DIFF from {} to {}{txns}{accepted}", self.from, self.to),
        }
    }
}

/// Returns all learner synchronizations in time order. Uses decoded packets, which have more
/// detail, or else the leaders' event feeds.
pub(super) fn syncs(events: &[RecordedEvent]) -> Vec<LearnerSync> {
    let all = || events.iter().filter(|event| event.kind == "sync");
    let has_packets = all().any(|event| event.src == "wire");
    let selected =
        all().filter(|event| (event.src == "wire") == has_packets && !event.node.is_empty());
    selected
        .filter_map(|event| match decode(event)? {
            LabEventKind::Sync {
                to,
                mode,
                from_zxid,
                to_zxid,
                txns,
                ..
            } if to != event.node => Some(LearnerSync {
                at_us: event.t_us,
                leader: event.node.clone(),
                accepted: accepted_epoch(events, event, &to),
                learner: to,
                mode,
                from: Zxid(from_zxid.0),
                to: Zxid(to_zxid.0),
                txns,
            }),
            _ => None,
        })
        .collect()
}

/// Returns the epoch in the FOLLOWERINFO or OBSERVERINFO that preceded this synchronization.
fn accepted_epoch(events: &[RecordedEvent], sync: &RecordedEvent, learner: &str) -> Option<i64> {
    let mut earlier = events.iter().rev().filter(|event| event.t_us <= sync.t_us);
    earlier.find_map(|event| {
        let LabEventKind::WireMessage(message) = decode(event)? else {
            return None;
        };
        let is_info = message.msg.ends_with("ERINFO")
            && message.fate == DeliveryStatus::Delivered
            && message.from.to_string() == learner
            && message.to.to_string() == sync.node;
        // The event has no epoch field for epoch 0.
        is_info.then(|| message.epoch.unwrap_or_default())
    })
}

pub(super) fn all(evidence: &Evidence<'_>) -> Vec<WriteHistoryOnServer> {
    let nodes = evidence.nodes.iter();
    nodes.map(|node| server_history(evidence, node)).collect()
}

fn server_history(evidence: &Evidence<'_>, node: &str) -> WriteHistoryOnServer {
    let subject = evidence.write.as_ref();
    let flow = evidence.messages_about_write();
    let mut history = WriteHistoryOnServer {
        node: node.to_owned(),
        lifetimes: evidence.lifetimes(node),
        syncs: evidence
            .syncs
            .iter()
            .filter(|sync| sync.learner == node)
            .cloned()
            .collect(),
        final_log_presence: subject
            .filter(|_| !evidence.disks.is_empty())
            .map(|subject| evidence.disks.presence(node, subject.zxid)),
        state_at_write: evidence
            .write_time_us()
            .map(|at_us| evidence.describe_state(node, at_us))
            .unwrap_or_default(),
        ..WriteHistoryOnServer::default()
    };
    let (mut proposals, mut commits) = (Vec::new(), Vec::new());
    for note in flow {
        let (is_sender, is_receiver) = (note.from.to_string() == node, note.to.to_string() == node);
        match note.msg.as_str() {
            "ACK" if is_sender => {
                let text = format!("to {}", describe_peer(note.to, note));
                history.acked.push((note.t_us, text));
            }
            "PROPOSAL" if is_sender || is_receiver => proposals.push(note),
            "COMMIT" if is_sender || is_receiver => commits.push(note),
            "INFORM" | "COMMITANDACTIVATE" | "INFORMANDACTIVATE" if is_receiver => {
                commits.push(note)
            }
            _ => {}
        }
    }
    history.proposed = describe_messages(&proposals, node, "proposed");
    history.committed = describe_messages(&commits, node, "sent");
    history
}

fn describe_peer(peer: NodeId, message: &TxnMessage) -> String {
    match message.fate {
        DeliveryStatus::Delivered => peer.to_string(),
        _ => format!("{peer} (blocked by a fault)"),
    }
}

/// Describes messages of one kind that `node` sent or received. Those that it sent within 20 ms
/// share a line, which starts with `verb`.
fn describe_messages(messages: &[&TxnMessage], node: &str, verb: &str) -> Vec<(u64, String)> {
    let mut lines: Vec<(u64, String)> = Vec::new();
    let mut was_outgoing = false;
    for message in messages {
        let (at_us, is_outgoing) = (message.t_us, message.to.to_string() != node);
        let peer = if is_outgoing {
            message.to
        } else {
            message.from
        };
        let peer = describe_peer(peer, message);
        match lines.last_mut() {
            _ if !is_outgoing => lines.push((at_us, format!("from {peer}"))),
            Some((first_us, line)) if was_outgoing && at_us.abs_diff(*first_us) < 20_000 => {
                line.push_str(&format!(" {peer}"))
            }
            _ => lines.push((at_us, format!("{verb} to {peer}"))),
        }
        was_outgoing = is_outgoing;
    }
    lines
}

impl Evidence<'_> {
    /// Returns the captured messages about the write.
    pub(super) fn messages_about_write(&self) -> impl Iterator<Item = &TxnMessage> {
        let zxid = self.write.as_ref().map(|subject| subject.zxid.0);
        let notes = self.run_dir.flow.iter();
        notes.filter(move |note| Some(note.zxid.0) == zxid)
    }

    /// Returns the time of the write: its acknowledgement, or else its first message, or else its
    /// request.
    pub(super) fn write_time_us(&self) -> Option<u64> {
        let subject = self.write.as_ref()?;
        let requested = || {
            let lines = self.witness.iter();
            lines
                .filter_map(|line| self.us_since_lab_start(line.sent_us))
                .min()
        };
        let acked = subject
            .ack_time_server_client
            .as_ref()
            .map(|(at_us, ..)| *at_us);
        let first = || self.messages_about_write().map(|note| note.t_us).min();
        acked.or_else(first).or_else(requested)
    }

    /// Returns a server's state at `at_us`, if it is known.
    pub(super) fn state_at(&self, node: &str, at_us: u64) -> Option<NodeDisplayState> {
        let lane = self.timeline.lanes.iter().find(|lane| lane.node == node);
        lane?.at(at_us)
    }

    /// Describes a server's state at `at_us` and the peers that it could not reach.
    pub(super) fn describe_state(&self, node: &str, at_us: u64) -> String {
        let state = self.state_at(node, at_us);
        let mut text = state.map_or("not seen", |state| state.as_str()).to_owned();
        let (blocked_from, blocked_to) = self.blocked_peers(node, at_us);
        if blocked_from == blocked_to && !blocked_from.is_empty() {
            text.push_str(&format!(", partitioned from {}", blocked_from.join(" ")));
        } else {
            if !blocked_from.is_empty() {
                text.push_str(&format!(", cannot receive from {}", blocked_from.join(" ")));
            }
            if !blocked_to.is_empty() {
                text.push_str(&format!(", cannot send to {}", blocked_to.join(" ")));
            }
        }
        text
    }

    /// Returns the peers from which `node` could not receive at `at_us` because of a partition, and
    /// those to which it could not send.
    pub(super) fn blocked_peers(&self, node: &str, at_us: u64) -> (Vec<String>, Vec<String>) {
        let active = self.timeline.active_faults(at_us);
        let cuts = active.filter(|fault| fault.what == "partition");
        let (mut blocked_from, mut blocked_to) = (Vec::new(), Vec::new());
        for (from, to) in cuts
            .flat_map(|cut| &cut.links)
            .filter_map(|l| l.split_once('>'))
        {
            if to == node {
                blocked_from.push(from.to_owned());
            } else if from == node {
                blocked_to.push(to.to_owned());
            }
        }
        for list in [&mut blocked_from, &mut blocked_to] {
            list.sort();
            list.dedup();
        }
        (blocked_from, blocked_to)
    }

    /// Returns the lifetimes of a server's processes.
    pub(super) fn lifetimes(&self, node: &str) -> Vec<ProcessLifetime> {
        let mut lifetimes: Vec<ProcessLifetime> = Vec::new();
        for event in self
            .run_dir
            .events
            .iter()
            .filter(|event| event.node == node)
        {
            match decode(event) {
                Some(LabEventKind::NodeSpawned { .. }) => {
                    lifetimes.push(ProcessLifetime::default())
                }
                Some(LabEventKind::NodeRecovered { zxid, .. }) => {
                    if lifetimes.is_empty() {
                        lifetimes.push(ProcessLifetime::default());
                    }
                    if let Some(stay) = lifetimes.last_mut() {
                        stay.recovery_time_and_zxid = Some((event.t_us, Zxid(zxid.0)));
                    }
                }
                Some(LabEventKind::NodeExited { .. }) => {
                    if let Some(stay) = lifetimes.last_mut().filter(|stay| stay.ended_us.is_none())
                    {
                        self.record_exit(node, event.t_us, stay);
                    }
                }
                _ => {}
            }
        }
        lifetimes
    }

    fn record_exit(&self, node: &str, at_us: u64, lifetime: &mut ProcessLifetime) {
        lifetime.ended_us = Some(at_us);
        lifetime.power_cut = self.run_dir.deeds.iter().any(|deed| {
            let words: Vec<&str> = deed.resolved.split(' ').collect();
            words.contains(&"lose-unsynced")
                && words.contains(&node)
                && deed.t_us <= at_us
                && at_us < deed.t_us + 500_000
        });
        let since = lifetime
            .recovery_time_and_zxid
            .map_or(0, |(found_us, _)| found_us);
        let samples = self.run_dir.samples.iter().rev();
        lifetime.last_applied = samples
            .filter(|sample| sample.node == node && since <= sample.t_us && sample.t_us < at_us)
            .find_map(|sample| Some((sample.t_us, sample.zxid?)));
        let marks = self.run_dir.marks.iter();
        lifetime.last_zxid_in_packets = marks
            .filter(|mark| mark.node.to_string() == node && mark.until_us == at_us)
            .find_map(|mark| mark.acked.max(mark.proposed))
            .map(|zxid| Zxid(zxid.0));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn broadcast_names_a_blocked_receiver() {
        let message = |to, fate| TxnMessage {
            t_us: 5,
            from: NodeId(1),
            to: NodeId(to),
            msg: "COMMIT".to_owned(),
            zxid: crate::event::HexZxid(1),
            fate,
        };
        let messages = [
            &message(2, DeliveryStatus::Delivered),
            &message(3, DeliveryStatus::Dropped),
        ];
        assert_eq!(
            describe_messages(&messages, "n1", "sent"),
            [(5, "sent to n2 n3 (blocked by a fault)".to_owned())]
        );
    }
}
