//! Parses a server's `srvr` response and formats it as text or JSON.

use std::net::SocketAddr;

use serde_json::{Value, json};

use super::format_members_and_advice;

/// Error text for a connection that closes without a response.
pub(super) const CLOSED_WITHOUT_REPLY_MESSAGE: &str = "the connection was closed without a response: too many connections from this host \
     (maxClientCnxns), or not a ZooKeeper server";

/// Result of querying one address with `srvr`.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct SrvrResult {
    /// The queried address.
    address: String,
    /// The response as key-value pairs if the server is serving, otherwise the reason why not.
    outcome: Result<Vec<(String, String)>, String>,
    /// True if the address sent any response.
    responded: bool,
    /// Number of sessions in the ensemble, if `mntr` reported it.
    sessions: Option<String>,
    /// The response to `dsta` with the fields of the response to `outage`, or null.
    data: Value,
}

impl SrvrResult {
    /// Creates the result for an address that did not respond.
    pub(super) fn no_response(address: String, reason: String) -> Self {
        Self {
            address,
            outcome: Err(reason),
            responded: false,
            sessions: None,
            data: Value::Null,
        }
    }

    /// Parses the response `text` from `address`.
    pub(super) fn parse(address: SocketAddr, text: &str) -> Self {
        let address = address.to_string();
        if text.is_empty() {
            return Self::no_response(address, CLOSED_WITHOUT_REPLY_MESSAGE.to_owned());
        }

        let lines: Vec<(String, String)> = text
            .lines()
            .filter_map(|line| line.split_once(": "))
            .map(|(key, value)| (key.to_owned(), value.trim().to_owned()))
            .collect();
        let mode = lines.iter().find(|(key, _)| key == "Mode");
        let outcome = match mode.map(|(_, mode)| mode.as_str()) {
            Some("read-only") => {
                Err("is in read-only mode: it has lost contact with a quorum".to_owned())
            }
            Some(_) => Ok(lines),
            None if text.contains("not currently serving") => Err(
                "is not currently serving requests: it has no leader, or it is a leader with \
                 leaderServes=no"
                    .to_owned(),
            ),
            None if text.contains("not in the whitelist") => {
                Err("status unknown: srvr is not in its 4lw.commands.whitelist".to_owned())
            }
            None => Err("sent a response that is not from a ZooKeeper server".to_owned()),
        };

        Self {
            address,
            outcome,
            responded: true,
            sessions: None,
            data: Value::Null,
        }
    }

    /// Adds the session count from an `mntr` response, if it contains one.
    pub(super) fn with_mntr_session_count(mut self, mntr: &str) -> Self {
        let count = mntr
            .lines()
            .find_map(|line| line.strip_prefix("zk_global_sessions"));
        // With the Prometheus provider, the count is a float.
        self.sessions = count.map(|text| text.trim().trim_end_matches(".0").to_owned());
        self
    }

    /// Adds the data state from a `dsta` response, if it is one.
    pub(super) fn with_data_state(mut self, dsta: &str) -> Self {
        self.data = serde_json::from_str(dsta).unwrap_or_default();
        self.with_cause()
    }

    /// Returns the host and port of a member that has reported an outage.
    pub(super) fn address_of_outage(&self) -> Option<(String, u16)> {
        let address: SocketAddr = self.address.parse().ok()?;
        let has_outage = !self.is_serving() && self.data.get("outage_cause").is_some();
        has_outage.then(|| (address.ip().to_string(), address.port()))
    }

    /// Adds the local socket's response to `outage`, or else where to get it.
    pub(super) fn with_outage(mut self, outage: Option<Value>) -> Self {
        let outage = outage.unwrap_or_else(|| {
            json!({"advice": ["To see all members and what to do, read the server log, or run `zkd \
                 status` on the server's host as root or as the server's user."]})
        });
        for (key, value) in outage.as_object().into_iter().flatten() {
            self.data[key] = value.clone();
        }
        self.with_cause()
    }

    /// Replaces the possible reasons for not serving by the one that the server has named.
    fn with_cause(mut self) -> Self {
        if let (Err(reason), Some(cause)) =
            (&mut self.outcome, self.data["outage_message"].as_str())
            && let Some((state, _)) = reason.split_once(": ")
        {
            *reason = format!("{state}: {}", cause.replace(char::is_control, ""));
        }
        self
    }

    pub(super) fn is_serving(&self) -> bool {
        self.outcome.is_ok()
    }

    /// Returns `leader`, `follower`, `observer` or `standalone`, or the reason why the server is
    /// not serving.
    pub(super) fn mode(&self) -> Result<String, String> {
        self.text()?;
        let mut lines = self.outcome.iter().flatten();
        Ok(lines
            .find(|(key, _)| key == "Mode")
            .map(|(_, mode)| mode.clone())
            .unwrap_or_default())
    }

    pub(super) fn has_response(&self) -> bool {
        self.responded
    }

    pub(super) fn is_more_informative_than(&self, other: &Self) -> bool {
        self.responded && !other.responded
    }

    /// Formats the status as text, or returns the reason why the server is not serving.
    pub(super) fn text(&self) -> Result<String, String> {
        // zkd 0.10.0 describes only a wait, in a line of its own.
        let waiting = self.data["waiting_message"].as_str();
        let waiting = waiting.filter(|_| self.data["outage_message"].is_null());
        let lines = [self.data["data_message"].as_str(), waiting];
        let data = (lines.into_iter().flatten()).map(|line| line.replace(char::is_control, ""));
        match &self.outcome {
            Err(reason) => {
                let data: String = data.flat_map(|line| ["\n".to_owned(), line]).collect();
                let members = format_members_and_advice(&self.data);
                Err(format!("{}: {reason}{data}{members}", self.address))
            }
            Ok(lines) => {
                let mut text = format!("{} serves clients{}\n", self.address, self.summary(lines));
                for (key, value) in lines {
                    let shown = value.chars().filter(|c| !c.is_control());
                    text.extend(key.chars().chain(": ".chars()).chain(shown).chain(['\n']));
                }
                text.extend(data.map(|line| line + "\n"));
                Ok(text)
            }
        }
    }

    /// Formats the role, epoch, zxid and number of sessions (or else connections), as in `: leader,
    /// epoch 2, …`.
    fn summary(&self, lines: &[(String, String)]) -> String {
        let value = |name: &str| {
            let line = lines.iter().find(|(key, _)| key == name)?;
            Some(
                line.1
                    .chars()
                    .filter(|c| !c.is_control())
                    .collect::<String>(),
            )
        };

        let zxid = value("Zxid");
        let hex = zxid.as_deref().and_then(|zxid| zxid.strip_prefix("0x"));
        let epoch = hex.and_then(|hex| u64::from_str_radix(hex, 16).ok());

        let count = |count: String, what: &str| {
            let plural = if count == "1" { "" } else { "s" };
            format!("{count} {what}{plural}")
        };
        let sessions = self
            .sessions
            .clone()
            .map(|sessions| count(sessions, "session"));

        let parts = [
            value("Mode"),
            epoch.map(|zxid| format!("epoch {}", zxid >> 32)),
            zxid.map(|zxid| format!("zxid {zxid}")),
            sessions.or_else(|| Some(count(value("Connections")?, "connection"))),
        ];
        let parts: Vec<String> = parts.into_iter().flatten().collect();
        format!(": {}", parts.join(", "))
    }

    /// Formats the status as one JSON object.
    pub(super) fn json(&self) -> Value {
        let mut object = self.srvr_json();
        for key in [
            "data_state",
            "data_reason",
            "ensemble_id",
            "waiting_message",
            "outage_cause",
            "members",
            "advice",
        ] {
            if let Some(value) = self.data.get(key) {
                object[key] = value.clone();
            }
        }
        object
    }

    fn srvr_json(&self) -> Value {
        let lines = match &self.outcome {
            Err(reason) => {
                return json!({"address": self.address, "serves": false, "reason": reason});
            }
            Ok(lines) => lines,
        };

        let text = |name: &str| {
            let line = lines.iter().find(|(key, _)| key == name);
            line.map(|(_, value)| value.as_str())
        };
        let number = |name: &str| text(name).and_then(|value| value.parse::<u64>().ok());
        let latency = text("Latency min/avg/max").unwrap_or_default();
        let mut latency = latency.split('/').map(|ms| ms.parse::<f64>().ok());
        let mut latency = || latency.next().flatten();

        json!({
            "address": self.address,
            "serves": true,
            "mode": text("Mode"),
            "zxid": text("Zxid"),
            "znodes": number("Node count"),
            "connections": number("Connections"),
            "outstanding": number("Outstanding"),
            "received": number("Received"),
            "sent": number("Sent"),
            "latency_ms": {"min": latency(), "avg": latency(), "max": latency()},
            "version": text("Zookeeper version").and_then(|version| version.split(',').next()),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LEADER: &str = "Zookeeper version: 3.9.5-zkd-0.1.0, built on 11/22/2026 00:00 UTC\n\
        Latency min/avg/max: 0/5.0E-4/20\nReceived: 35\nSent: 36\nConnections: 3\nOutstanding: 0\n\
        Zxid: 0x200000040\nMode: leader\nNode count: 6\nProposal sizes last/min/max: 87/48/90\n";

    fn parse(text: &str) -> SrvrResult {
        SrvrResult::parse(SocketAddr::from(([127, 0, 0, 1], 2181)), text)
    }

    #[test]
    fn formats_status_of_serving_server() {
        let answer = parse(LEADER);
        let text = answer.text().unwrap();
        let first =
            "127.0.0.1:2181 serves clients: leader, epoch 2, zxid 0x200000040, 3 connections\n";
        assert!(
            text.starts_with(&format!("{first}Zookeeper version: 3.9.5")),
            "{text}"
        );
        let text = parse(LEADER)
            .with_mntr_session_count("zk_x\t5\nzk_global_sessions\t1\n")
            .text()
            .unwrap();
        assert!(text.contains(" 0x200000040, 1 session\n"), "{text}");
        assert!(text.contains("\nMode: leader\n"), "{text}");
        let json = answer.json();
        assert_eq!(json["serves"], true);
        assert_eq!(json["mode"], "leader");
        assert_eq!(json["zxid"], "0x200000040");
        assert_eq!(json["znodes"], 6);
        assert_eq!(json["latency_ms"]["avg"], 0.0005);
        assert_eq!(json["version"], "3.9.5-zkd-0.1.0");
    }

    #[test]
    fn explains_why_a_server_is_not_serving() {
        for (text, reason) in [
            (
                "This ZooKeeper instance is not currently serving requests\n",
                "not currently serving",
            ),
            (
                "srvr is not executed because it is not in the whitelist.\n",
                "whitelist",
            ),
            (
                "HTTP/1.1 400 Bad Request\r\nServer: x\r\n\r\n",
                "not from a ZooKeeper",
            ),
            ("Zxid: 0x5\nMode: read-only\n", "read-only mode"),
            ("", "closed"),
        ] {
            let answer = parse(text);
            assert!(!answer.is_serving());
            assert!(
                answer.text().is_err_and(|message| message.contains(reason)),
                "{text}"
            );
            assert_eq!(answer.json()["serves"], false);
        }
    }
}
