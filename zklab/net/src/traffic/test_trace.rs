//! Builder of traces for unit tests.

use std::collections::HashMap;

use serde_json::{Value, json};

use crate::relay::{HexSessionId, TraceRecord};

/// A trace under construction, with one record per millisecond.
#[derive(Default)]
pub struct TestTrace {
    /// The records so far.
    pub records: Vec<TraceRecord>,
    /// The current connection of each session.
    connections: HashMap<i64, usize>,
    sequence: u32,
}

impl TestTrace {
    /// Appends a record with the given fields.
    pub fn push(&mut self, session: i64, kind: &str, mut fields: Value) -> &mut Self {
        fields["t_us"] = json!(self.records.len() * 1000);
        fields["conn"] = json!(self.connections.get(&session).unwrap_or(&0));
        fields["app"] = json!("clients");
        fields["node"] = json!("n1");
        fields["session"] = json!(HexSessionId(session));
        fields["kind"] = json!(kind);
        self.records.push(serde_json::from_value(fields).unwrap());
        self
    }

    /// Opens a connection, without a handshake.
    pub fn open(&mut self, session: i64) -> &mut Self {
        self.connections.insert(session, self.records.len() + 1);
        self.push(session, "open", json!({}))
    }

    /// Opens a connection and completes its handshake.
    pub fn connect(&mut self, session: i64) -> &mut Self {
        self.open(session)
            .push(session, "response", json!({"op": "connect"}))
    }

    /// Closes the session's connection.
    pub fn close(&mut self, session: i64, by: &str) -> &mut Self {
        let rule = (by == "fault").then_some("q1");
        self.push(session, "close", json!({"by": by, "rule": rule}))
    }

    /// Appends a successful request, written as `OP PATH [MODE | watch | versioned]`.
    pub fn push_successful_request(&mut self, session: i64, request: &str) -> &mut Self {
        let words: Vec<&str> = request.split(' ').collect();
        let mut fields = json!({"op": words[0], "path": words[1], "xid": self.records.len()});
        match words.get(2) {
            Some(&"watch") => fields["watch"] = json!(true),
            Some(&"versioned") => fields["version"] = json!(3),
            Some(mode) => fields["mode"] = json!(mode),
            None => {}
        }
        self.push(session, "request", fields.clone());
        if request.ends_with("sequential") {
            fields["created"] = json!(format!("{}{}", words[1], self.sequence));
            self.sequence += 1;
        }
        self.push(session, "response", fields)
    }

    /// Appends a request whose response is lost, and the reconnect.
    pub fn push_lost_response(&mut self, session: i64, request: &str) -> &mut Self {
        self.push_successful_request(session, request);
        self.records.last_mut().unwrap().dropped = true;
        self.close(session, "fault").connect(session)
    }

    /// Expires a session, and connects the session that replaces it.
    pub fn expire(&mut self, session: i64, successor: i64) -> &mut Self {
        let rejected = json!({"op": "connect", "error": "SessionExpired"});
        self.push(session, "fault", json!({"fault": "expire"}))
            .close(session, "fault")
            .open(session)
            .push(session, "response", rejected)
            .connect(successor)
    }
}
