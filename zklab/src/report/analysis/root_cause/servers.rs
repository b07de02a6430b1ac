//! The history of the write on each server, for the report's table.

use zklab_base::event::DeliveryStatus;
use zklab_base::time_text::format_exact_offset;
use zklab_ensemble::observe::txn_trace::TxnMessage;

use super::disk::TxnPresence;
use super::{Evidence, narrative};

/// History of the write on one server.
#[derive(Clone, Debug, Default)]
pub(crate) struct WriteHistoryOnServer {
    /// Name of the server.
    pub(crate) node: String,
    /// The server's state and faults when the write was acknowledged or sent.
    pub(crate) state_at_write: Vec<String>,
    /// The messages about the write that the server sent or received.
    pub(crate) messages: Vec<String>,
    /// The server's later synchronizations, elections, exits and starts.
    pub(crate) later: Vec<String>,
    /// Whether the write is in the server's transaction log at the end of the run.
    pub(crate) final_log_presence: Option<TxnPresence>,
}

pub(super) fn history(evidence: &Evidence<'_>, node: &str) -> WriteHistoryOnServer {
    let write_us = evidence.write_time_us().unwrap_or_default();
    let line = |at_us, text: &str| format!("{} {text}", format_exact_offset(at_us));

    let lanes = evidence.timeline.lanes.iter();
    let state = lanes
        .filter(|lane| lane.node == node)
        .filter_map(|lane| lane.at(write_us));
    let faults = evidence
        .timeline
        .active_faults(write_us)
        .filter(|fault| fault.affects(node));

    let messages = evidence.messages_about_write().filter_map(|message| {
        let peer = match (message.from.to_string(), message.to.to_string()) {
            (from, to) if from == node => format!("to {to}"),
            (from, to) if to == node => format!("from {from}"),
            _ => return None,
        };
        Some(line(
            message.t_us,
            &format!("{} {peer}{}", message.msg, withheld(message)),
        ))
    });

    let later = narrative::event_steps(evidence, |event| event.t_us >= write_us);
    let later = later.filter(|step| step.detail_level <= 1 && step.actors == [node]);

    let write = evidence
        .write
        .as_ref()
        .filter(|_| !evidence.disks.is_empty());
    WriteHistoryOnServer {
        node: node.to_owned(),
        state_at_write: (state.map(|state| state.as_str().to_owned()))
            .chain(faults.map(|fault| fault.text.clone()))
            .collect(),
        messages: messages.collect(),
        later: later.map(|step| line(step.at_us, &step.text)).collect(),
        final_log_presence: write.map(|write| evidence.disks.presence(node, write.zxid)),
    }
}

/// Returns a remark for a message that did not reach its receiver.
pub(super) fn withheld(message: &TxnMessage) -> &'static str {
    match message.fate {
        DeliveryStatus::Delivered => "",
        _ => " (blocked by a fault)",
    }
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
        let acked = self.write.as_ref()?.ack.as_ref();
        let first = || self.messages_about_write().map(|note| note.t_us).min();
        let sent = self
            .witness
            .iter()
            .filter_map(|line| self.us_since_lab_start(line.sent_us));
        acked.map(|ack| ack.at_us).or_else(first).or(sent.min())
    }
}

#[cfg(test)]
mod tests {
    use zklab_base::event::HexZxid;
    use zklab_base::id::NodeId;

    use super::*;

    #[test]
    fn withheld_message_is_marked() {
        let message = |fate| TxnMessage {
            t_us: 5,
            from: NodeId(1),
            to: NodeId(2),
            msg: "COMMIT".to_owned(),
            zxid: HexZxid(1),
            fate,
        };
        let marks =
            [DeliveryStatus::Delivered, DeliveryStatus::Dropped].map(|it| withheld(&message(it)));
        assert_eq!(marks, ["", " (blocked by a fault)"]);
    }
}
