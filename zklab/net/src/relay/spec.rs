//! Description of a client fault: its action, and the clients and requests that it selects.

use std::fmt;

use serde::{Deserialize, Serialize};
use zklab_base::error::closest_match;

use super::decode::{CREATE_MODES, OPCODE_NAMES};
use super::record::{HexSessionId, TraceKind, TraceRecord};

/// Longest duration that a fault accepts, in milliseconds.
const DURATION_MAX_MS: u64 = 24 * 3_600_000;
/// Names that select several operations.
const OPERATION_GROUP_NAMES: [&str; 3] = ["any", "read", "write"];
const WRITES: [&str; 6] = ["create", "delete", "setData", "setACL", "multi", "reconfig"];
/// Operations that manage the session. They are selected only by name.
const SESSION_OPERATIONS: [&str; 4] = ["connect", "closeSession", "auth", "sasl"];

/// Effect of a client fault.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ClientAction {
    /// Closes the connection instead of forwarding the request.
    DropRequest,
    /// Closes the connection instead of forwarding the response.
    DropResponse,
    /// Forwards the request late.
    DelayRequest {
        /// The delay in milliseconds.
        ms: u64,
    },
    /// Forwards the response late.
    DelayResponse {
        /// The delay in milliseconds.
        ms: u64,
    },
    /// Forwards a watch event late.
    DelayEvent {
        /// The delay in milliseconds.
        ms: u64,
    },
    /// Closes the connection. The session stays alive.
    Disconnect,
    /// Ends the session on the servers.
    Expire,
    /// Stops the client's process with SIGSTOP.
    Pause {
        /// Length of the pause in milliseconds. `None` pauses until the session has expired.
        ms: Option<u64>,
        /// Whether the session is ended at once, without waiting for its timeout.
        expire: bool,
    },
    /// Sends a new connection to a given server.
    Route {
        /// Selector of the node.
        to: String,
    },
    /// Makes the servers reject clients that have seen a zxid from before the fault.
    Rewind,
    /// Reverses the list in a response to `getChildren` that has several names.
    ReorderChildren,
}

impl ClientAction {
    /// Returns the name of the action, as in trace records.
    #[must_use]
    pub fn name(&self) -> &'static str {
        match self {
            Self::DropRequest => "drop-request",
            Self::DropResponse => "drop-response",
            Self::DelayRequest { .. } => "delay-request",
            Self::DelayResponse { .. } => "delay-response",
            Self::DelayEvent { .. } => "delay-event",
            Self::Disconnect => "disconnect",
            Self::Expire => "expire",
            Self::Pause { .. } => "pause-client",
            Self::Route { .. } => "route",
            Self::Rewind => "rewind",
            Self::ReorderChildren => "reorder-children",
        }
    }

    /// Returns the command and step keyword of the action.
    #[must_use]
    pub fn command_keyword(&self) -> &'static str {
        match self.delay_ms() {
            Some(_) => "delay",
            None => self.name(),
        }
    }

    pub(super) fn delay_ms(&self) -> Option<u64> {
        match self {
            Self::DelayRequest { ms } | Self::DelayResponse { ms } | Self::DelayEvent { ms } => {
                Some(*ms)
            }
            _ => None,
        }
    }

    /// Returns the kind of record at which a rule with this action is evaluated.
    fn triggering_record_kind(&self) -> TraceKind {
        match self {
            Self::Route { .. } | Self::Rewind => TraceKind::Open,
            Self::DropRequest | Self::DelayRequest { .. } => TraceKind::Request,
            Self::DelayEvent { .. } => TraceKind::Event,
            _ => TraceKind::Response,
        }
    }

    fn acts_on_whole_session(&self) -> bool {
        matches!(self, Self::Disconnect | Self::Expire | Self::Pause { .. })
    }
}

/// Fault for selected clients or requests. A message must satisfy all selectors that are set.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClientFault {
    /// The effect.
    pub action: ClientAction,
    /// Names of operations, or `any`, `read` or `write`. Empty means `any`.
    pub ops: Vec<String>,
    /// Glob pattern for the path.
    pub path: Option<String>,
    /// Create mode, such as `ephemeral-sequential`.
    pub mode: Option<String>,
    /// Selects only requests that set a watch, or only those that do not.
    pub watch: Option<bool>,
    /// Selects only requests with an expected version, or only those without one.
    pub versioned: Option<bool>,
    /// Selects only responses without an error.
    #[serde(default)]
    pub successful: bool,
    /// Size in bytes that the message must exceed.
    pub larger_than: Option<u64>,
    /// Name of the application.
    pub app: Option<String>,
    /// Id of the session.
    pub session: Option<HexSessionId>,
    /// Path of a znode whose owner is selected. It is resolved when the fault is injected.
    pub owner: Option<String>,
    /// Confirms that an immediate `expire` or `pause-client` is meant for all clients.
    pub all: bool,
    /// Number of the first matching message to hit, from 1.
    pub nth: u32,
    /// Number of messages to hit. `None` means no limit.
    pub times: Option<u32>,
    /// Lifetime of the rule in milliseconds.
    pub for_ms: Option<u64>,
    /// Milliseconds between the delivery of the selected response and the action.
    pub after_ms: u64,
    /// Milliseconds for which the session cannot reach any server.
    pub outage_ms: u64,
}

impl ClientFault {
    /// The longest outage, which a step writes as `outage until-healed`.
    pub const UNTIL_HEALED_MS: u64 = DURATION_MAX_MS;

    /// Creates a fault for the first matching message of any client.
    #[must_use]
    pub fn new(action: ClientAction) -> Self {
        Self {
            times: (action != ClientAction::Rewind).then_some(1),
            action,
            ops: Vec::new(),
            path: None,
            mode: None,
            watch: None,
            versioned: None,
            successful: false,
            larger_than: None,
            app: None,
            session: None,
            owner: None,
            all: false,
            nth: 1,
            for_ms: None,
            after_ms: 0,
            outage_ms: 0,
        }
    }

    /// Returns true if the fault acts when it is injected, without waiting for a message.
    #[must_use]
    pub fn is_immediate(&self) -> bool {
        self.action.acts_on_whole_session() && !self.selects_messages()
    }

    /// Returns true if the fault works only for clients that connect through the relay.
    #[must_use]
    pub fn needs_relay(&self) -> bool {
        let names_session = self.session.is_some() || self.owner.is_some();
        let is_plain = self.is_immediate() && self.app.is_none() && self.outage_ms == 0;
        !(self.action == ClientAction::Expire && names_session && is_plain)
    }

    fn selects_messages(&self) -> bool {
        !self.ops.is_empty()
            || self.path.is_some()
            || self.mode.is_some()
            || self.watch.is_some()
            || self.versioned.is_some()
            || self.successful
            || self.larger_than.is_some()
    }

    /// Sets the operations and the path from the arguments `[OP] [PATH]`.
    ///
    /// # Errors
    /// Fails if an operation is unknown, or an argument is left over.
    pub fn set_request_selector(&mut self, arguments: &[&str]) -> Result<(), String> {
        (self.ops, self.path) = parse_request_selector(arguments)?;
        Ok(())
    }

    /// Checks that every option is valid and applies to the action.
    ///
    /// # Errors
    /// Returns a message that names the first invalid option.
    pub fn validate(&self) -> Result<(), String> {
        for op in &self.ops {
            if canonical_operation(op)? != op {
                return Err(format!("unknown operation {op:?}"));
            }
        }
        if let Some(mode) = self.mode.as_deref()
            && !CREATE_MODES.contains(&mode)
        {
            return Err(unknown_name_message("create mode", mode, &CREATE_MODES));
        }

        let mut paths = self.path.iter().chain(&self.owner);
        if let Some(path) = paths.find(|path| !path.starts_with('/')) {
            return Err(format!("invalid path {path:?}: a path starts with /"));
        }

        if self.nth == 0 || self.times == Some(0) {
            return Err("\"nth\" and \"times\" start at 1".to_owned());
        }

        let pause_ms = match self.action {
            ClientAction::Pause { ms, .. } => ms,
            _ => None,
        };
        let durations = [
            self.action.delay_ms(),
            pause_ms,
            self.for_ms,
            Some(self.after_ms),
            Some(self.outage_ms),
        ];
        if durations.iter().flatten().any(|ms| *ms > DURATION_MAX_MS) {
            return Err("a duration must be at most 24h".to_owned());
        }

        match self.invalid_option_reason() {
            Some(reason) => Err(format!("{} {reason}", self.action.command_keyword())),
            None => Ok(()),
        }
    }

    /// Returns the reason why the options do not fit the action, if they do not.
    fn invalid_option_reason(&self) -> Option<&'static str> {
        use ClientAction as A;

        let action = &self.action;
        let is_immediate = self.is_immediate();
        let names_session = self.session.is_some() || self.owner.is_some();
        let names_client = names_session || self.app.is_some();
        let is_counted = self.nth != 1 || self.times != Self::new(action.clone()).times;
        let closes = matches!(
            action,
            A::DropRequest | A::DropResponse | A::Disconnect | A::Expire
        );

        let checks = [
            (
                self.session.is_some() && self.owner.is_some() || self.all && names_client,
                "takes only one of \"session\", \"owner\" and \"all\"; \"all\" excludes \"app\"",
            ),
            (
                is_immediate && *action != A::Disconnect && !names_client && !self.all,
                "needs a client: select one with \"session\", \"app\" or \"owner\", or use \"all\"",
            ),
            (
                is_immediate && (is_counted || self.after_ms > 0),
                "accepts \"nth\", \"times\" and \"after\" only with an operation",
            ),
            (
                is_immediate && self.for_ms.is_some(),
                "accepts \"for\" only with an operation; use \"outage\" to keep a client out",
            ),
            (
                action.triggering_record_kind() == TraceKind::Open && self.selects_messages(),
                "selects connections, so it accepts no selector for requests",
            ),
            (
                action.triggering_record_kind() == TraceKind::Event
                    && (!self.ops.is_empty()
                        || self.mode.is_some()
                        || self.watch.is_some()
                        || self.versioned.is_some()),
                "event accepts a path, but no operation or request option",
            ),
            (
                self.after_ms > 0 && !action.acts_on_whole_session(),
                "does not accept \"after\"",
            ),
            (
                self.successful && action.triggering_record_kind() != TraceKind::Response,
                "accepts \"successful\" only if it selects responses",
            ),
            (self.outage_ms > 0 && !closes, "does not accept \"outage\""),
        ];

        let found = checks.into_iter().find(|(is_misused, _)| *is_misused);
        found.map(|(_, reason)| reason)
    }

    /// Returns true if the fault selects this client.
    pub(super) fn selects_client(&self, app: &str, session: Option<HexSessionId>) -> bool {
        self.app.as_deref().is_none_or(|wanted| wanted == app)
            && self.session.is_none_or(|wanted| Some(wanted) == session)
    }

    /// Returns true if the fault selects this message.
    pub(super) fn selects(&self, record: &TraceRecord) -> bool {
        let mode = self.mode.as_ref();
        let mut versions = (record.ops.iter().filter_map(|op| op.version)).chain(record.version);
        record.kind == self.action.triggering_record_kind()
            && self.selects_client(&record.app, record.session)
            && (record.op.is_none() || has_operation(&self.ops, record))
            && (self.path.as_ref()).is_none_or(|pattern| has_path(pattern, record))
            && (mode.is_none()
                || mode == record.mode.as_ref()
                || record.ops.iter().any(|op| mode == op.mode.as_ref()))
            && (self.versioned).is_none_or(|wanted| wanted == versions.any(|version| version >= 0))
            && self.watch.is_none_or(|wanted| wanted == record.watch)
            && (self.action != ClientAction::ReorderChildren || record.has_several_children())
            && !(self.successful && record.error.is_some())
            && (self.larger_than).is_none_or(|limit| record.bytes.unwrap_or(0) > limit)
    }
}

/// Formats the fault as a scenario step.
impl fmt::Display for ClientFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let time = |ms: u64| match (ms % 3_600_000, ms % 1000) {
            (0, _) if ms > 0 => format!("{}h", ms / 3_600_000),
            (_, 0) => format!("{}s", ms / 1000),
            _ => format!("{ms}ms"),
        };

        match (&self.action, self.action.delay_ms()) {
            (action, Some(ms)) => write!(f, "{} {}", action.name().replace('-', " "), time(ms))?,
            (ClientAction::Route { to }, _) => write!(f, "route {to}")?,
            (action, _) => f.write_str(action.name())?,
        }

        if !self.ops.is_empty() {
            write!(f, " {}", self.ops.join(","))?;
        }
        if let Some(path) = &self.path {
            write!(f, " {path}")?;
        }

        // For a pause, `for` is the length of the pause instead of the lifetime of the rule.
        let (for_ms, expires) = match self.action {
            ClientAction::Pause { ms, expire } => (ms, expire),
            _ => (self.for_ms, false),
        };

        let flags = [
            ("watch", self.watch == Some(true)),
            ("no-watch", self.watch == Some(false)),
            ("versioned", self.versioned == Some(true)),
            ("unversioned", self.versioned == Some(false)),
            ("successful", self.successful),
            ("all", self.all),
            ("expire", expires),
        ];
        for (flag, is_set) in flags {
            if is_set {
                write!(f, " {flag}")?;
            }
        }

        let times = self.times.map_or("all".to_owned(), |n| n.to_string());
        let has_times = self.times != Self::new(self.action.clone()).times;
        let outage = match self.outage_ms {
            0 => None,
            Self::UNTIL_HEALED_MS => Some("until-healed".to_owned()),
            ms => Some(time(ms)),
        };
        let options = [
            ("mode", self.mode.clone()),
            ("larger-than", self.larger_than.map(|n| n.to_string())),
            ("app", self.app.clone()),
            ("session", self.session.map(|id| id.to_string())),
            ("owner", self.owner.clone()),
            ("nth", (self.nth != 1).then(|| self.nth.to_string())),
            ("times", has_times.then_some(times)),
            ("after", (self.after_ms > 0).then(|| time(self.after_ms))),
            ("outage", outage),
            ("for", for_ms.map(time)),
        ];
        for (key, value) in options {
            if let Some(value) = value {
                write!(f, " {key} {value}")?;
            }
        }
        Ok(())
    }
}

/// Parses the arguments `[OP] [PATH]` into operation names and a path pattern.
pub fn parse_request_selector(arguments: &[&str]) -> Result<(Vec<String>, Option<String>), String> {
    let (ops, path) = match *arguments {
        [] => (None, None),
        [path] if path.starts_with('/') => (None, Some(path)),
        [ops] => (Some(ops), None),
        [ops, path] if path.starts_with('/') => (Some(ops), Some(path)),
        [_, path] => return Err(format!("invalid path {path:?}: a path starts with /")),
        [_, _, extra, ..] => {
            return Err(format!(
                "unexpected {extra:?} after the operation and the path"
            ));
        }
    };
    let names = ops.into_iter().flat_map(|ops| ops.split(','));
    let names = names.map(|name| canonical_operation(name).map(str::to_owned));
    Ok((names.collect::<Result<_, _>>()?, path.map(str::to_owned)))
}

/// Parses the value of `times`: a count, or `all` for no limit.
pub fn parse_times(text: &str) -> Result<Option<u32>, String> {
    if text == "all" {
        return Ok(None);
    }
    let count = text.parse().map(Some);
    count.map_err(|_| format!("invalid value {text:?} for \"times\": expected a number or all"))
}

/// Returns the standard spelling of an operation or group name. Case is ignored.
fn canonical_operation(name: &str) -> Result<&'static str, String> {
    let mut known: Vec<&str> = OPCODE_NAMES.iter().map(|(_, name)| *name).collect();
    known.dedup();
    known.retain(|name| *name != "ping");
    known.extend(OPERATION_GROUP_NAMES);
    let found = known.iter().find(|known| known.eq_ignore_ascii_case(name));
    (found.copied()).ok_or_else(|| unknown_name_message("operation", name, &known))
}

fn unknown_name_message(what: &str, word: &str, known: &[&str]) -> String {
    match closest_match(word, known.iter().copied()) {
        Some(near) => format!("unknown {what} {word:?}; did you mean {near}?"),
        None => format!("unknown {what} {word:?}; use one of {}", known.join(", ")),
    }
}

/// Returns true if one of `names` selects the record's operation. No names means `any`.
pub fn has_operation(names: &[String], record: &TraceRecord) -> bool {
    let Some(op) = record.op.as_deref() else {
        return false;
    };
    let is_ordinary = !SESSION_OPERATIONS.contains(&op);
    names.is_empty() && is_ordinary
        || names.iter().any(|name| match name.as_str() {
            "any" => is_ordinary,
            "write" => WRITES.contains(&op),
            "read" => is_ordinary && !WRITES.contains(&op),
            name => name == op,
        })
}

/// Returns true if the pattern matches a path of the record. A sequential create also matches by
/// its path followed by a sequence number.
pub fn has_path(pattern: &str, record: &TraceRecord) -> bool {
    let matches = |path: &Option<String>, mode: &Option<String>| {
        let is_sequential = mode.as_ref().is_some_and(|m| m.ends_with("sequential"));
        path.as_ref().is_some_and(|path| {
            is_glob_match(pattern, path)
                || is_sequential && is_glob_match(pattern, &format!("{path}0000000000"))
        })
    };
    matches(&record.path, &record.mode) || record.ops.iter().any(|op| matches(&op.path, &op.mode))
}

/// Matches a glob pattern: `?` is one character, `*` any text within a path segment, and `**` any
/// text.
pub fn is_glob_match(pattern: &str, path: &str) -> bool {
    let path: Vec<char> = path.chars().collect();
    // `reached[i]` is true if the pattern so far matches the first `i` characters.
    let mut reached = vec![false; path.len() + 1];
    reached[0] = true;
    let mut pattern = pattern.chars().peekable();
    while let Some(token) = pattern.next() {
        if token == '*' {
            let crosses_segments = pattern.next_if_eq(&'*').is_some();
            for (index, character) in path.iter().enumerate() {
                reached[index + 1] |= reached[index] && (crosses_segments || *character != '/');
            }
        } else {
            for (index, character) in path.iter().enumerate().rev() {
                let fits = token == *character || token == '?' && *character != '/';
                reached[index + 1] = reached[index] && fits;
            }
            reached[0] = false;
        }
    }
    reached[path.len()]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn glob_respects_path_segments() {
        for (pattern, path, expected) in [
            ("/a", "/a", true),
            ("/a", "/ab", false),
            ("/a/*", "/a/b", true),
            ("/a/*", "/a/b/c", false),
            ("/a/**", "/a/b/c", true),
            ("/**/lock-*", "/a/b/lock-", true),
            ("/a?c", "/aüc", true),
            ("/a?c", "/a/c", false),
        ] {
            assert_eq!(is_glob_match(pattern, path), expected, "{pattern} {path}");
        }
    }
}
