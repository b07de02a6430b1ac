//! Formats the witness of a violation: the operations and states that prove it.

use std::collections::HashSet;

use serde_json::Value;
use zkd_proto::error::ErrorCode;
use zkd_proto::ids::SessionId;
use zklab_scenario::artifacts::load_series::LoadSeries;
use zklab_scenario::artifacts::record::RunRecord;

use super::history_entry::{EntryKind, EntryOutcome, HistoryEntry};

/// One entry of a violation's witness, formatted for display.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct WitnessEntry {
    /// Label of the entry, such as `op 8812`, or the kind of an event.
    pub name: String,
    /// The client, such as `client 3`, or the node of an event.
    pub who: String,
    /// The server that received the request, if it is known.
    pub server: String,
    /// The session id in hexadecimal.
    pub session: String,
    /// Description of the request.
    pub asked: String,
    /// Description of the response.
    pub answer: String,
    /// The zxid in the response.
    pub zxid: String,
    /// Time of the request, in microseconds since the start of the lab.
    pub from_us: Option<u64>,
    /// Time of the response.
    pub to_us: Option<u64>,
}

impl WitnessEntry {
    /// Formats a JSON object from `history.ndjson` or `events.ndjson`.
    #[must_use]
    pub(crate) fn of(value: &Value, lab_start_us: u64, load: &LoadSeries) -> Self {
        match HistoryEntry::of(value) {
            entry if Self::has_own_format(entry.kind) => Self::of_entry(&entry, lab_start_us, load),
            entry => Self::of_other(value, Self::of_entry(&entry, lab_start_us, load)),
        }
    }

    fn has_own_format(kind: EntryKind) -> bool {
        use EntryKind::{Event, Final, Op, Txn, Znode};
        matches!(kind, Op | Event | Final | Znode | Txn)
    }

    pub(super) fn of_entry(entry: &HistoryEntry, lab_start_us: u64, load: &LoadSeries) -> Self {
        let since_start = |at_us: Option<u64>| Some(at_us?.saturating_sub(lab_start_us));
        let (name, asked, answer) = match entry.kind {
            EntryKind::Op => (
                format!("op {}", entry.id),
                describe_request(entry),
                describe_response(entry),
            ),
            EntryKind::Event => (
                "watch event".to_owned(),
                format!("{} {}", entry.event_type, entry.path),
                String::new(),
            ),
            EntryKind::Final => (
                "final state".to_owned(),
                entry.path.clone(),
                describe_state(entry).join(", "),
            ),
            EntryKind::Znode => (
                "data tree".to_owned(),
                entry.path.clone(),
                entry.differs.clone(),
            ),
            EntryKind::Txn => (
                "transaction log".to_owned(),
                entry.txn.clone().unwrap_or_default(),
                describe_origin(entry),
            ),
            _ => Default::default(),
        };

        let session = entry.session.filter(|_| entry.kind != EntryKind::Txn);
        let server = session.zip(entry.conn);
        let server = server.and_then(|(session, conn)| load.node(session, conn));
        Self {
            name,
            who: entry
                .client
                .map_or_else(|| entry.node.clone(), |number| format!("client {number}")),
            server: server.filter(|node| !node.is_empty()).map_or_else(
                || describe_session_creator(&load.foreign, session, entry.client),
                ToOwned::to_owned,
            ),
            session: session.map(|id| id.to_string()).unwrap_or_default(),
            asked,
            answer,
            zxid: entry.zxid.map(|zxid| zxid.to_string()).unwrap_or_default(),
            from_us: since_start(entry.sent_us.or(entry.at_us)),
            to_us: since_start(entry.answered_us.or(entry.at_us)),
        }
    }

    /// Formats a text, a lab event, or any other object that a checker reports, by listing its
    /// fields. `known` holds what it has in common with a history entry.
    fn of_other(value: &Value, known: Self) -> Self {
        const COMMON_KEYS: [&str; 12] = [
            "v", "k", "c", "s", "conn", "seq", "t_us", "at", "lab", "node", "src", "kind",
        ];
        let text = |value: &Value| {
            value
                .as_str()
                .map_or_else(|| value.to_string(), str::to_owned)
        };
        let Some(fields) = value.as_object() else {
            return Self {
                asked: text(value),
                ..Self::default()
            };
        };

        let rest = fields
            .iter()
            .filter(|(key, _)| !COMMON_KEYS.contains(&key.as_str()));
        let rest = Vec::from_iter(rest.map(|(key, value)| format!("{key} {}", text(value))));
        let at_us = fields.get("t_us").and_then(Value::as_u64).or(known.from_us);
        let node = fields
            .get("node")
            .filter(|node| node.is_string() && known.who.is_empty());

        Self {
            name: fields
                .get("kind")
                .or(fields.get("k"))
                .map(text)
                .unwrap_or_default(),
            who: node.map_or(known.who, text),
            server: known.server,
            asked: rest.join(", "),
            from_us: at_us,
            to_us: at_us,
            ..Self::default()
        }
    }

    /// Formats the entry as one line.
    #[must_use]
    pub(crate) fn line(&self) -> String {
        let mut parts = vec![self.name.clone(), self.who.clone()];
        if !self.server.is_empty() {
            parts.push(format!("at {}", self.server));
        }
        parts.push(self.asked.clone());
        if !self.answer.is_empty() {
            parts.push(format!("→ {}", self.answer));
        }
        if !self.zxid.is_empty() {
            parts.push(format!("zxid {}", self.zxid));
        }
        let span = self.format_time_span();
        if !span.is_empty() {
            parts.push(format!("({span})"));
        }
        parts.retain(|part| !part.is_empty());
        parts.join("  ")
    }

    /// Formats the times of the request and the response.
    #[must_use]
    pub(crate) fn format_time_span(&self) -> String {
        match (self.from_us, self.to_us) {
            (Some(from), Some(to)) if from == to => format!("{} s", format_as_seconds(from)),
            (Some(from), Some(to)) => {
                format!("{} – {} s", format_as_seconds(from), format_as_seconds(to))
            }
            (Some(from), None) => format!("sent at {} s, no response", format_as_seconds(from)),
            _ => String::new(),
        }
    }
}

/// Returns the witness and the explanation of the check that decides a run's verdict, or else the
/// writes that the verdict mentions.
#[must_use]
pub(crate) fn of_run(run: &RunRecord, load: &LoadSeries) -> Vec<WitnessEntry> {
    let witness = run
        .root_failed_check()
        .map(|check| check.witness.as_slice());
    let witness = match witness {
        Some([]) | None => &load.named,
        Some(witness) => witness,
    };
    let entries = witness
        .iter()
        .map(|value| WitnessEntry::of(value, run.lab_start_us, load));

    let explanation = run
        .root_failed_check()
        .into_iter()
        .flat_map(|check| &check.explanation);
    let explanation = explanation.map(|line| WitnessEntry {
        asked: line.clone(),
        ..WitnessEntry::default()
    });
    entries.chain(explanation).collect()
}

/// Formats microseconds as seconds, such as `4.118233`.
#[must_use]
pub(crate) fn format_as_seconds(us: u64) -> String {
    format!("{}.{:06}", us / 1_000_000, us % 1_000_000)
}

fn describe_request(op: &HistoryEntry) -> String {
    let flags = [
        (op.is_sequential, "sequential"),
        (op.is_ephemeral, "ephemeral"),
    ];
    let flags = flags.into_iter().filter(|(is_set, _)| *is_set);
    let mut parts = Vec::from_iter(flags.map(|(_, word)| word.to_owned()));
    parts.extend([
        op_phrase(&op.op).to_owned(),
        op.path.clone(),
        describe_parts(op),
    ]);
    parts.extend(op.sets_watch.then(|| "with a watch".to_owned()));
    parts.extend(
        op.expected_version
            .map(|version| format!("if version {version}")),
    );
    parts.retain(|part| !part.is_empty());
    parts.join(" ")
}

/// Describes the operations of a multi.
pub(super) fn describe_parts(op: &HistoryEntry) -> String {
    let parts = op
        .parts
        .iter()
        .map(|part| format!("{} {}", part.op, part.path));
    Vec::from_iter(parts).join(" ")
}

/// Describes how an operation ended: `ok`, its error, or `no response`.
pub(super) fn describe_outcome(op: &HistoryEntry) -> String {
    match op.outcome {
        Some(EntryOutcome::Ok) => "ok".to_owned(),
        Some(EntryOutcome::Failed) => ErrorCode::from_code(op.code)
            .map_or_else(|| format!("error {}", op.code), |code| code.to_string()),
        Some(EntryOutcome::Unknown) => "no response".to_owned(),
        None => String::new(),
    }
}

/// Describes a response without the znode's mzxid and owner.
pub(super) fn describe_response_briefly(op: &HistoryEntry) -> String {
    describe_response(&HistoryEntry {
        mzxid: None,
        owner: None,
        ..op.clone()
    })
}

fn describe_response(op: &HistoryEntry) -> String {
    let mut parts = vec![describe_outcome(op)];
    parts.extend(op.created_path.iter().map(|path| format!("created {path}")));
    parts.extend(describe_state(op));
    parts.retain(|part| !part.is_empty());
    parts.join(", ")
}

/// Converts the name of an operation in the history to a phrase.
fn op_phrase(op: &str) -> &str {
    match op {
        "persistent" => "add a persistent watch on",
        "recursive" => "add a persistent recursive watch on",
        "rewatch" => "re-register watches:",
        "close" => "close session",
        "getacl" => "get the ACL of",
        "setacl" => "set the ACL of",
        word => word,
    }
}

/// For a third-party client, which does not report its server, names the server that created the
/// session. Its id is the first byte of the session id.
fn describe_session_creator(
    third_party: &HashSet<u64>,
    session: Option<SessionId>,
    client: Option<u64>,
) -> String {
    let is_third_party = client.is_some_and(|client| third_party.contains(&client));
    let sid = session.map_or(0, |session| session.0.cast_unsigned() >> 56);
    if is_third_party && (1..=250).contains(&sid) {
        format!("unknown (session created on n{sid})")
    } else {
        String::new()
    }
}

/// Describes the request that produced a logged transaction.
fn describe_origin(txn: &HistoryEntry) -> String {
    let parts = [
        txn.session.map(|id| format!("session {id}")),
        txn.xid.map(|xid| format!("request {xid}")),
        txn.digest
            .as_ref()
            .map(|digest| format!("resulting digest {digest}")),
    ];
    Vec::from_iter(parts.into_iter().flatten()).join(", ")
}

/// Describes the state of a znode as an entry reports it.
fn describe_state(entry: &HistoryEntry) -> Vec<String> {
    let writer = entry
        .writer
        .filter(|_| matches!(entry.op.as_str(), "get" | ""));
    let parts = [
        writer.map(|id| format!("value of op {id}")),
        entry.version.map(|version| format!("version {version}")),
        entry.mzxid.map(|zxid| format!("changed at {zxid}")),
        entry.owner.map(|id| format!("owner {id}")),
    ];
    parts.into_iter().flatten().collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_proof_reads_like_a_sentence() {
        let op = json!({"k": "op", "id": 9, "c": 1, "s": "0x100", "conn": 1, "op": "get", "path": "/r/1",
            "t0": 1_000_130, "t1": 1_200_145, "out": "ok", "z": "0x100000012", "ver": 5, "val": 7,
            "mz": "0x100000011"});
        assert_eq!(
            WitnessEntry::of(&op, 1_000_000, &LoadSeries::default()).line(),
            "op 9  client 1  get /r/1  → ok, value of op 7, version 5, changed at 0x100000011  \
             zxid 0x100000012  (0.000130 – 0.200145 s)"
        );
        let op = json!({"k": "op", "id": 3, "c": 2, "op": "delete", "path": "/r/1", "t0": 50, "out": "unknown"});
        assert_eq!(
            WitnessEntry::of(&op, 0, &LoadSeries::default()).line(),
            "op 3  client 2  delete /r/1  → no response  (sent at 0.000050 s, no response)"
        );
        let txn = json!({"k": "txn", "node": "n3", "z": "0x7", "txn": "delete /a", "s": "0x100", "xid": 9});
        assert_eq!(
            WitnessEntry::of(&txn, 0, &LoadSeries::default()).line(),
            "transaction log  n3  delete /a  → session 0x100, request 9  zxid 0x7"
        );
        let event = json!({"v": 1, "t_us": 5, "node": "n3", "kind": "digest", "value": "9c41"});
        assert_eq!(
            WitnessEntry::of(&event, 7, &LoadSeries::default()).line(),
            "digest  n3  value 9c41  (0.000005 s)"
        );
    }
}
