//! Faults for clients and their requests: the supervisor requests and the step syntax. The `relay`
//! module applies them.

use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use zklab_base::clock::now_us;
use zklab_base::error::{ErrorContext, Exit, LabError};
use zklab_base::event::FaultKind;
use zklab_net::relay::spec::parse_times;
use zklab_net::relay::{
    ClientAction, ClientFault, OTHER_CLIENTS_APP_NAME, RuleStatus, SessionStatus, WORKLOAD_APP_NAME,
};

use super::Request;
use super::amount::Unit;
use super::step_parser::{
    FaultDescriptor, ParsedStep, RequiredLabFeatures, StepOptions, StepParseError, missing_value,
    us_to_ms_ceil, validate_node,
};
use crate::cluster::{Ensemble, select, status};

/// Entry of the client faults in the fault table.
pub(super) const DESCRIPTOR: FaultDescriptor = FaultDescriptor {
    verbs: &[
        "drop-request",
        "drop-response",
        "delay",
        "disconnect",
        "expire",
        "pause-client",
        "route",
        "rewind",
    ],
    how: &[],
    random: None,
    sort: None,
    chaos: "",
    step: parse_step,
};

/// Step keywords that take a value.
const KEYS: [&str; 10] = [
    "app",
    "session",
    "owner",
    "mode",
    "larger-than",
    "nth",
    "times",
    "after",
    "outage",
    "for",
];
/// Step keywords without a value.
const FLAGS: [&str; 7] = [
    "watch",
    "no-watch",
    "versioned",
    "unversioned",
    "successful",
    "all",
    "expire",
];
/// Time for which a step waits for a pause of unknown length to end, in milliseconds.
const PAUSE_END_TIMEOUT_MS: u64 = 80_000;

const TLS_NOTE: &str = "request faults are unavailable for TLS connections, because the relay \
    cannot decrypt them; use the plaintext addresses from `zklab env`";

/// Request that concerns the lab's clients.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(tag = "do", rename_all = "kebab-case")]
#[expect(clippy::large_enum_variant, reason = "one value exists per command")]
pub enum ClientRequest {
    /// Injects a fault. The response is a [`ClientFaultReport`].
    Inject {
        /// The fault.
        fault: ClientFault,
        /// Wait up to this many milliseconds until the fault has fired and ended.
        wait_ms: Option<u64>,
    },
    /// Returns a [`RulesReport`], and writes all traffic so far to the trace file.
    Rules,
    /// Writes all traffic so far to the trace file, and returns its path in the field `trace`.
    Trace,
    /// Returns a [`SessionsReport`].
    Sessions,
    /// Declares a process and its descendants as started by the lab, so that they may be paused.
    Adopt {
        /// The process id.
        pid: u32,
    },
}

/// Report of a command that injects a client fault.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClientFaultReport {
    /// Version of this format, 1.
    pub v: u32,
    /// Name of the command.
    pub cmd: String,
    /// Name of the lab.
    pub lab: String,
    /// State of the fault.
    #[serde(flatten)]
    pub rule: RuleStatus,
    /// Warning about clients that the fault cannot reach.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub note: Option<String>,
}

/// Report of the `rules` command.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RulesReport {
    /// Version of this format, 1.
    pub v: u32,
    /// Name of the command; always `rules`.
    pub cmd: String,
    /// Name of the lab.
    pub lab: String,
    /// All client faults, oldest first.
    pub rules: Vec<RuleStatus>,
}

/// Report of the `sessions` command.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SessionsReport {
    /// Version of this format, 1.
    pub v: u32,
    /// Name of the command; always `sessions`.
    pub cmd: String,
    /// Name of the lab.
    pub lab: String,
    /// The sessions, ordered by id.
    pub sessions: Vec<SessionStatus>,
    /// Warning about clients that request faults cannot reach.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub note: Option<String>,
}

/// Executes a request and returns its report.
pub(crate) async fn handle(lab: &Arc<Ensemble>, request: ClientRequest) -> Result<Value, LabError> {
    let relay = lab.relay();
    let name = lab.spec.name.clone();
    let report = match request {
        ClientRequest::Inject { fault, wait_ms } => {
            serde_json::to_value(inject(lab, fault, wait_ms).await?)
        }
        ClientRequest::Rules => {
            relay.flush();
            serde_json::to_value(RulesReport {
                v: 1,
                cmd: "rules".to_owned(),
                lab: name,
                rules: relay.rules(),
            })
        }
        ClientRequest::Trace => {
            relay.flush();
            let path = (relay.trace_path()).ok_or_else(|| no_relay_error("`trace`", &name))?;
            Ok(serde_json::json!({ "trace": path.to_string_lossy() }))
        }
        ClientRequest::Sessions => serde_json::to_value(SessionsReport {
            v: 1,
            cmd: "sessions".to_owned(),
            lab: name,
            sessions: relay.sessions().await?,
            note: tls_note(lab),
        }),
        ClientRequest::Adopt { pid } if relay.allow_pausing(pid) => Ok(Value::Null),
        ClientRequest::Adopt { pid } => {
            return Err(LabError::usage(format!("process {pid} does not exist")));
        }
    };
    report.doing(|| "cannot write the result".to_owned())
}

/// Returns the error for a command that needs the relay in a lab without one.
fn no_relay_error(command: &str, lab: &str) -> LabError {
    LabError::usage(format!(
        "{command} needs the client relay, which lab {lab:?} cannot add on a loopback network"
    ))
    .hint("start the lab with `zklab up --relay`, and connect to the addresses from `zklab env`")
}

fn tls_note(lab: &Arc<Ensemble>) -> Option<String> {
    let is_tls_port = |(key, _): &(String, String)| key == "secureClientPort";
    let has_tls = lab.any_node_has(|settings| settings.config.iter().any(is_tls_port))
        || lab.relay().tls_connections() > 0;
    has_tls.then(|| TLS_NOTE.to_owned())
}

async fn inject(
    lab: &Arc<Ensemble>,
    mut fault: ClientFault,
    wait_ms: Option<u64>,
) -> Result<ClientFaultReport, LabError> {
    let relay = lab.relay();
    let verb = fault.action.command_keyword();
    let text = fault.to_string();

    fault.validate().map_err(LabError::usage)?;
    if fault.needs_relay() && relay.trace_path().is_none() {
        return Err(no_relay_error(&format!("`{text}`"), &lab.spec.name));
    }
    resolve_fault_targets(lab, &mut fault).await?;

    let is_unlimited = fault.times.is_none() && fault.for_ms.is_none();
    let entry = lab.new_fault(FaultKind::Client, text.clone());
    let id = entry.id.clone();
    let on_active = || lab.register_active_fault(now_us(), entry);
    relay.inject(&id, &text, fault, on_active).await?;

    let is_done = |rule: &RuleStatus| !rule.active || is_unlimited && rule.fired > 0;
    if let Some(ms) = wait_ms {
        // A timeout is reported below.
        let limit = Duration::from_millis(ms);
        let _ = tokio::time::timeout(limit, relay.wait_for_rule(&id, is_done)).await;
    }
    let rule = relay.rule(&id).expect("an injected fault has a rule");
    if wait_ms.is_some() && (!is_done(&rule) || rule.fired == 0) {
        return Err(unfinished_fault_error(lab, rule));
    }

    Ok(ClientFaultReport {
        v: 1,
        cmd: verb.to_owned(),
        lab: lab.spec.name.clone(),
        rule,
        note: tls_note(lab),
    })
}

/// Returns the error for a fault that did not finish while a command waited for it.
fn unfinished_fault_error(lab: &Arc<Ensemble>, rule: RuleStatus) -> LabError {
    let RuleStatus { id, fault, .. } = &rule;
    let counts = format!("matched {}, fired {}", rule.matched, rule.fired);
    let state = if rule.active {
        format!("timed out waiting for {id} `{fault}` ({counts}); it stays active")
    } else {
        format!("{id} `{fault}` ended without effect ({counts})")
    };
    let hint = tls_note(lab).unwrap_or("`zklab trace` shows the clients' requests".to_owned());
    LabError::new(Exit::Missed, rule.error.unwrap_or(state)).hint(hint)
}

/// Validates the fault's application, and replaces its owner and route target by ids.
async fn resolve_fault_targets(
    lab: &Arc<Ensemble>,
    fault: &mut ClientFault,
) -> Result<(), LabError> {
    let apps = lab.apps.iter().map(|app| app.request.name.as_str());
    if let Err(error) = validate_app(fault, apps) {
        return Err(LabError::usage(error.cause).hint(error.hint.unwrap_or_default()));
    }

    if let ClientAction::Route { to } = &mut fault.action {
        let current = status::probe_all_nodes(lab).await;
        let nodes = select::nodes(&current, std::slice::from_ref(to))?;
        let [node] = nodes[..] else {
            let cause = format!("route needs one node, but {to:?} selects {}", nodes.len());
            return Err(LabError::usage(cause).hint("name a node, such as n2 or follower[0]"));
        };
        *to = node.to_string();
    }

    let relay = lab.relay();
    if let Some(path) = fault.owner.take() {
        fault.session = Some(relay.ephemeral_owner_of(&path).await?);
    }

    let Some(id) = fault.session else {
        return Ok(());
    };
    if !fault.needs_relay() || relay.has_live_session(id) {
        return Ok(());
    }
    if relay.sessions().await?.iter().any(|other| other.id == id) {
        let cause = format!("session {id} does not connect through the relay");
        return Err(LabError::usage(cause).hint(TLS_NOTE));
    }
    Err(LabError::new(Exit::Missed, format!("no session {id}"))
        .hint("`zklab sessions` lists the sessions"))
}

fn validate_app<'a>(
    fault: &ClientFault,
    apps: impl Iterator<Item = &'a str>,
) -> Result<(), StepParseError> {
    let known: Vec<&str> = apps
        .chain([OTHER_CLIENTS_APP_NAME, WORKLOAD_APP_NAME])
        .collect();
    match fault.app.as_deref().filter(|app| !known.contains(app)) {
        Some(app) => Err(StepParseError::unknown_token("application", app, &known)),
        None => Ok(()),
    }
}

/// Parses a client fault in step syntax, such as `drop-response create /locks/* nth 2`.
///
/// # Errors
/// Fails if a token is unknown, or an option does not apply to the action.
pub fn parse_text(text: &str) -> Result<ClientFault, StepParseError> {
    parse_fault(&text.split_whitespace().collect::<Vec<_>>(), None)
}

fn parse_step(
    words: &[&str],
    options: &StepOptions,
    node_count: u8,
) -> Result<ParsedStep, StepParseError> {
    let fault = parse_fault(words, options.for_us.map(us_to_ms_ceil))?;
    validate_app(&fault, options.apps.iter().map(String::as_str))?;
    let (mut lasts_ms, mut wait_ms) = (fault.for_ms.unwrap_or(0), None);
    match &fault.action {
        ClientAction::Route { to } => validate_node(to, node_count)?,
        ClientAction::Pause { ms, .. } if fault.is_immediate() => match ms {
            Some(ms) => lasts_ms = *ms,
            None => wait_ms = Some(PAUSE_END_TIMEOUT_MS),
        },
        _ if fault.outage_ms == ClientFault::UNTIL_HEALED_MS => {}
        _ if fault.is_immediate() => lasts_ms = fault.outage_ms,
        _ => {}
    }
    Ok(ParsedStep {
        request: Request::Client(ClientRequest::Inject { fault, wait_ms }),
        needs: RequiredLabFeatures::default(),
        lasts_us: lasts_ms * 1000,
    })
}

fn parse_fault(words: &[&str], for_ms: Option<u64>) -> Result<ClientFault, StepParseError> {
    let (action, rest) = parse_action(words)?;
    let mut fault = ClientFault::new(action);
    let is_keyword = |word: &&str| KEYS.contains(word) || FLAGS.contains(word);
    let (selector, options) = rest.split_at(rest.iter().position(is_keyword).unwrap_or(rest.len()));
    fault
        .set_request_selector(selector)
        .map_err(StepParseError::new)?;
    if let Some(ms) = for_ms {
        set_duration(&mut fault, ms);
    }

    let mut options = options.iter().copied();
    while let Some(key) = options.next() {
        match (key, &mut fault.action) {
            ("watch" | "no-watch", _) => fault.watch = Some(key == "watch"),
            ("versioned" | "unversioned", _) => fault.versioned = Some(key == "versioned"),
            ("successful", _) => fault.successful = true,
            ("all", _) => fault.all = true,
            ("expire", ClientAction::Pause { expire, .. }) => *expire = true,
            _ if KEYS.contains(&key) => {
                let value = options.next().ok_or_else(|| missing_value(key))?;
                set_option(&mut fault, key, value).map_err(StepParseError::new)?;
            }
            _ => {
                let known = [&KEYS[..], &FLAGS[..6]].concat();
                return Err(StepParseError::unknown_token("option", key, &known));
            }
        }
    }

    fault.validate().map_err(StepParseError::new)?;
    Ok(fault)
}

/// Parses the action at the start of a step, and returns it with the remaining tokens.
fn parse_action<'a, 'b>(
    words: &'a [&'b str],
) -> Result<(ClientAction, &'a [&'b str]), StepParseError> {
    let (action, count) = match *words {
        ["drop-request", ..] => (ClientAction::DropRequest, 1),
        ["drop-response", ..] => (ClientAction::DropResponse, 1),
        ["disconnect", ..] => (ClientAction::Disconnect, 1),
        ["expire", ..] => (ClientAction::Expire, 1),
        ["rewind", ..] => (ClientAction::Rewind, 1),
        ["pause-client", ..] => {
            let ms = None;
            let expire = false;
            (ClientAction::Pause { ms, expire }, 1)
        }
        ["route", to, ..] => (ClientAction::Route { to: to.to_owned() }, 2),
        ["route"] => return Err(StepParseError::new("\"route\" needs a node")),
        ["delay", what, time, ..] => {
            let ms = parse_ms(time).map_err(StepParseError::new)?;
            (delay_action(what, ms)?, 3)
        }
        ["delay", ..] => {
            let error = StepParseError::new("\"delay\" needs a message type and a duration");
            return Err(error.hint("for example: delay response 2s getData /config"));
        }
        _ => {
            let verb = words.first().unwrap_or(&"");
            return Err(StepParseError::unknown_token(
                "action",
                verb,
                DESCRIPTOR.verbs,
            ));
        }
    };
    Ok((action, &words[count..]))
}

/// Returns the action that delays a `request`, `response` or `event`.
pub fn delay_action(what: &str, ms: u64) -> Result<ClientAction, StepParseError> {
    match what {
        "request" => Ok(ClientAction::DelayRequest { ms }),
        "response" => Ok(ClientAction::DelayResponse { ms }),
        "event" => Ok(ClientAction::DelayEvent { ms }),
        _ => {
            let known = ["request", "response", "event"];
            Err(StepParseError::unknown_token("message type", what, &known))
        }
    }
}

fn parse_ms(text: &str) -> Result<u64, String> {
    Unit::Time.parse(text).map(us_to_ms_ceil)
}

/// Applies the option `for`, which is the length of a pause and the lifetime of any other rule.
pub fn set_duration(fault: &mut ClientFault, duration_ms: u64) {
    match &mut fault.action {
        ClientAction::Pause { ms, .. } => *ms = Some(duration_ms),
        _ => fault.for_ms = Some(duration_ms),
    }
}

fn set_option(fault: &mut ClientFault, key: &str, value: &str) -> Result<(), String> {
    let invalid = |_| format!("invalid value {value:?} for {key:?}: expected a number");
    match key {
        "app" => fault.app = Some(value.to_owned()),
        "session" => fault.session = Some(value.parse()?),
        "owner" => fault.owner = Some(value.to_owned()),
        "mode" => fault.mode = Some(value.to_owned()),
        "larger-than" => fault.larger_than = Some(value.parse().map_err(invalid)?),
        "nth" => fault.nth = value.parse().map_err(invalid)?,
        "times" => fault.times = parse_times(value)?,
        "after" => fault.after_ms = parse_ms(value)?,
        "outage" if value == "until-healed" => fault.outage_ms = ClientFault::UNTIL_HEALED_MS,
        "outage" => fault.outage_ms = parse_ms(value)?,
        _ => set_duration(fault, parse_ms(value)?),
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fault::registry::parse;

    #[test]
    fn steps_round_trip_through_their_text() {
        for text in [
            "drop-request create,delete /a/* mode ephemeral app clients nth 2 times all for 3s",
            "drop-response /a larger-than 100 session 0x1f outage 250ms",
            "drop-response create successful",
            "delay event 2s /config",
            "disconnect",
            "disconnect outage 1h",
            "disconnect outage until-healed",
            "expire getData watch unversioned after 50ms",
            "expire all",
            "pause-client expire owner /locks for 2s",
            "route follower[0] times 2",
            "rewind",
        ] {
            let step = parse(text, &StepOptions::default(), 3).unwrap();
            let json = serde_json::to_string(&step.request).unwrap();
            let Request::Client(ClientRequest::Inject { fault, .. }) =
                serde_json::from_str(&json).unwrap()
            else {
                panic!("{json}")
            };
            assert_eq!(fault.to_string(), text);
            assert_eq!(parse_text(text), Ok(fault));
        }
    }

    #[test]
    fn scenario_waits_only_for_an_outage_that_ends_by_itself() {
        let lasts_us = |text| parse(text, &StepOptions::default(), 3).unwrap().lasts_us;
        assert_eq!(lasts_us("disconnect outage 2s"), 2_000_000);
        assert_eq!(lasts_us("disconnect outage until-healed"), 0);
        assert_eq!(lasts_us("expire all outage until-healed"), 0);
    }

    #[test]
    fn explains_invalid_steps() {
        for (text, expected) in [
            ("drop-request craete", "did you mean create?"),
            ("drop-request create locks", "starts with /"),
            ("drop-request create app web", "unknown application"),
            ("drop-request nth 0", "start at 1"),
            ("drop-request nth", "has no value"),
            ("drop-request after 1s", "does not accept"),
            ("drop-request mode ephemeal", "did you mean ephemeral?"),
            ("drop-request successful", "selects responses"),
            ("delay 2s", "needs a message type"),
            ("delay event 2s getData", "no operation"),
            ("delay event 25h", "at most 24h"),
            ("expire", "needs a client"),
            ("expire session 0xzz", "not a session id"),
            ("disconnect nth 2", "only with an operation"),
            ("disconnect for 2s", "outage"),
            ("route n9", "unknown node"),
            ("route n1 create", "selects connections"),
        ] {
            let cause = parse(text, &StepOptions::default(), 3).unwrap_err().cause;
            assert!(cause.contains(expected), "{text}: {cause}");
        }
    }
}
