//! Formats the witness of a violation: the operations and states that prove it.

use std::collections::HashSet;

use serde_json::Value;
use zkd_proto::error::ErrorCode;
use zkd_proto::ids::SessionId;

use crate::scenario::artifacts::load_series::LoadSeries;
use crate::scenario::artifacts::read::RunJson;

/// One entry of a violation's witness, formatted for display.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WitnessEntry {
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
    pub fn of(value: &Value, lab_start_us: u64, load: &LoadSeries) -> Self {
        let since_start = |key: &str| {
            let at = value[key].as_u64()?;
            Some(at.saturating_sub(lab_start_us))
        };
        if let Value::String(text) = value {
            return Self {
                asked: text.clone(),
                ..Self::default()
            };
        }
        let field = |key: &str| value[key].as_str().unwrap_or_default().to_owned();
        let client = value["c"].as_u64();
        let who = client.map_or_else(|| field("node"), |number| format!("client {number}"));
        let session = session_of(&field("s"));
        let conn = value["conn"]
            .as_u64()
            .and_then(|conn| u32::try_from(conn).ok());
        let server = session
            .zip(conn)
            .and_then(|(session, conn)| load.node(session, conn))
            .filter(|node| !node.is_empty())
            .map_or_else(
                || describe_session_creator(&load.foreign, session, client),
                ToOwned::to_owned,
            );
        let session = field("s");
        match value["k"].as_str() {
            Some("op") => Self {
                name: format!("op {}", value["id"]),
                who,
                server,
                session,
                asked: describe_request(value),
                answer: describe_response(value),
                zxid: field("z"),
                from_us: since_start("t0"),
                to_us: since_start("t1"),
            },
            Some("event") => Self {
                name: "watch event".to_owned(),
                who,
                server,
                session,
                asked: format!("{} {}", field("ev"), field("path")),
                zxid: field("z"),
                from_us: since_start("at"),
                to_us: since_start("at"),
                ..Self::default()
            },
            _ => Self::from_observed_state(value, &who).unwrap_or_else(|| {
                Self::from_event_or_other(value, who, server, since_start("at"))
            }),
        }
    }

    /// Formats an observed state: a final state, a znode on a server, or a logged transaction.
    fn from_observed_state(value: &Value, who: &str) -> Option<Self> {
        let field = |key: &str| value[key].as_str().unwrap_or_default().to_owned();
        Some(match value["k"].as_str()? {
            "final" => Self {
                name: "final state".to_owned(),
                asked: field("path"),
                answer: describe_state(value).join(", "),
                zxid: field("z"),
                ..Self::default()
            },
            "znode" => Self {
                name: "data tree".to_owned(),
                who: who.to_owned(),
                asked: field("path"),
                answer: field("differs"),
                zxid: field("z"),
                ..Self::default()
            },
            "txn" => Self {
                name: "transaction log".to_owned(),
                who: who.to_owned(),
                asked: field("txn"),
                answer: describe_origin(value),
                zxid: field("z"),
                ..Self::default()
            },
            _ => return None,
        })
    }

    /// Formats a lab event, or any other object that a checker reports.
    fn from_event_or_other(value: &Value, who: String, server: String, at_us: Option<u64>) -> Self {
        const COMMON_KEYS: [&str; 12] = [
            "v", "k", "c", "s", "conn", "seq", "t_us", "at", "lab", "node", "src", "kind",
        ];
        let name = value["kind"].as_str().or(value["k"].as_str());
        let rest = value.as_object().into_iter().flatten();
        let rest: Vec<String> = rest
            .filter(|(key, _)| !COMMON_KEYS.contains(&key.as_str()))
            .map(|(key, value)| match value {
                Value::String(text) => format!("{key} {text}"),
                value => format!("{key} {value}"),
            })
            .collect();
        let at_us = value["t_us"].as_u64().or(at_us);
        Self {
            name: name.unwrap_or_default().to_owned(),
            who,
            server,
            asked: rest.join(", "),
            from_us: at_us,
            to_us: at_us,
            ..Self::default()
        }
    }

    /// Formats the entry as one line.
    #[must_use]
    pub fn line(&self) -> String {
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
    pub fn format_time_span(&self) -> String {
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

/// Returns the witness of the check that explains a run's verdict, or else the writes that the
/// verdict mentions.
#[must_use]
pub(crate) fn of_run(run: &RunJson, load: &LoadSeries) -> Vec<WitnessEntry> {
    let witness = run
        .root_failed_check()
        .map(|check| check.witness.as_slice());
    let witness = match witness {
        Some([]) | None => &load.named,
        Some(witness) => witness,
    };
    witness
        .iter()
        .map(|value| WitnessEntry::of(value, run.lab_start_us, load))
        .collect()
}

/// Formats microseconds as seconds, such as `4.118233`.
#[must_use]
pub(crate) fn format_as_seconds(us: u64) -> String {
    format!("{}.{:06}", us / 1_000_000, us % 1_000_000)
}

pub(crate) fn session_of(text: &str) -> Option<SessionId> {
    let bits = u64::from_str_radix(text.strip_prefix("0x")?, 16).ok()?;
    Some(SessionId(bits.cast_signed()))
}

fn describe_request(op: &Value) -> String {
    let mut parts = Vec::new();
    for (key, word) in [("seq", "sequential"), ("eph", "ephemeral")] {
        if op[key] == true {
            parts.push(word.to_owned());
        }
    }
    parts.extend(op["op"].as_str().map(|word| op_phrase(word).to_owned()));
    parts.extend(op["path"].as_str().map(ToOwned::to_owned));
    for part in op["parts"].as_array().into_iter().flatten() {
        let field = |key: &str| part[key].as_str().unwrap_or_default().to_owned();
        parts.push(format!("{} {}", field("op"), field("path")));
    }
    if op["watch"] == true {
        parts.push("with a watch".to_owned());
    }
    if let Some(version) = op["exp"].as_i64() {
        parts.push(format!("if version {version}"));
    }
    parts.join(" ")
}

/// Describes how an operation ended: `ok`, its error, or `no response`.
pub(super) fn describe_outcome(op: &Value) -> String {
    match op["out"].as_str() {
        Some("ok") => "ok".to_owned(),
        Some("failed") => {
            let code = op["code"]
                .as_i64()
                .and_then(|code| i32::try_from(code).ok());
            let known = code.and_then(ErrorCode::from_code);
            known.map_or_else(|| format!("error {}", op["code"]), |code| code.to_string())
        }
        Some("unknown") => "no response".to_owned(),
        other => other.unwrap_or_default().to_owned(),
    }
}

/// Describes a response without the znode's mzxid and owner.
pub(super) fn describe_response_briefly(op: &Value) -> String {
    let mut op = op.clone();
    if let Some(fields) = op.as_object_mut() {
        fields.remove("mz");
        fields.remove("owner");
    }
    describe_response(&op)
}

fn describe_response(op: &Value) -> String {
    let mut parts = vec![describe_outcome(op)];
    if let Some(made) = op["made"].as_str() {
        parts.push(format!("created {made}"));
    }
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
fn describe_origin(txn: &Value) -> String {
    let mut parts = Vec::new();
    for (key, word) in [
        ("s", "session"),
        ("xid", "request"),
        ("digest", "resulting digest"),
    ] {
        match &txn[key] {
            Value::Null => {}
            Value::String(text) => parts.push(format!("{word} {text}")),
            value => parts.push(format!("{word} {value}")),
        }
    }
    parts.join(", ")
}

/// Describes the state of a znode as an entry reports it.
fn describe_state(value: &Value) -> Vec<String> {
    let mut parts = Vec::new();
    let reads = matches!(value["op"].as_str(), Some("get") | None);
    if let Some(writer) = value["val"].as_u64().filter(|_| reads) {
        parts.push(format!("value of op {writer}"));
    }
    if let Some(version) = value["ver"].as_i64() {
        parts.push(format!("version {version}"));
    }
    for (key, word) in [("mz", "changed at"), ("owner", "owner")] {
        if let Some(text) = value[key].as_str() {
            parts.push(format!("{word} {text}"));
        }
    }
    parts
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
