//! Faults for clients and their requests. The `relay` module applies them.

use std::sync::Arc;
use std::time::Duration;

use clap::{Args, Subcommand};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use zklab_base::clock::now_us;
use zklab_base::error::{ErrorContext, Exit, LabError};
use zklab_base::event::FaultKind;
use zklab_net::relay::spec::parse_times;
use zklab_net::relay::{
    ClientAction, ClientFault, HexSessionId, OTHER_CLIENTS_APP_NAME, RuleStatus, SessionStatus,
    WORKLOAD_APP_NAME,
};

use super::definition::{EffectCondition, FaultDefinition, FaultProperties};
use super::description::ActionText;
use super::options::{parse_millis, parse_timeout_ms};
use super::shape::{LabShape, unknown_name};
use crate::cluster::status_probe::probe_all_nodes;
use crate::cluster::{Ensemble, select};

const SELECTOR_HELP: &str = "OP is an operation such as create, delete, setData, multi, getData, \
    exists, getChildren, addWatch, setWatches or connect; or read, write or any; or a \
    comma-separated list. PATH is a pattern in which * matches within a segment and ** across \
    segments. A lab on a loopback network must have been started with --relay. \
    TLS connections are not affected.\
    \n\nExamples:\
    \n  zklab drop-response create '/locks/*'\
    \n  zklab drop-request setData /config --app web --nth 2\
    \n  zklab delay event 2s /config\
    \n  zklab disconnect --outage 1s\
    \n  zklab expire --owner /locks\
    \n  zklab pause-client --owner /locks";

/// The commands that inject faults into clients.
#[derive(Debug, Subcommand)]
pub enum ClientFaultCommand {
    /// Close a client's connection instead of sending its request
    DropRequest(ClientFaultArgs),
    /// Apply a request, drop its response and close the connection
    DropResponse(ClientFaultArgs),
    /// Delay a client request, a response or a watch event
    Delay {
        /// Type of message to delay; later messages wait behind it
        #[arg(value_parser = ["request", "response", "event"])]
        message: String,
        /// Length of the delay
        #[arg(value_parser = parse_millis)]
        duration: u64,
        /// The selected messages.
        #[command(flatten)]
        args: ClientFaultArgs,
    },
    /// Disconnect clients, now or after a given response
    Disconnect(ClientFaultArgs),
    /// Expire a session, now or after a given response
    Expire(ClientFaultArgs),
    /// Pause a client's process until its session has expired
    PauseClient {
        /// End the session at once instead of at its timeout
        #[arg(long)]
        expire: bool,
        /// The selected clients.
        #[command(flatten)]
        args: ClientFaultArgs,
    },
    /// Send a client's next connection to a given server
    Route {
        /// The server, such as n2 or leader
        node: String,
        /// The selected clients.
        #[command(flatten)]
        args: ClientSelectionArgs,
    },
    /// Make servers reject clients as after a restore from backup
    Rewind(ClientSelectionArgs),
}

/// Selection of clients and occurrences, common to all client faults.
#[derive(Debug, Args)]
pub struct ClientSelectionArgs {
    /// Select this application; `clients` is every program that uses `zklab env`
    #[arg(long, value_name = "NAME")]
    app: Option<String>,
    /// Select this session
    #[arg(long, value_name = "ID", allow_negative_numbers = true)]
    session: Option<HexSessionId>,
    /// Select the session that owns this ephemeral znode, or holds the lock at this path
    #[arg(long, value_name = "PATH")]
    owner: Option<String>,
    /// Start at the Nth match
    #[arg(long, default_value_t = 1, value_name = "N")]
    nth: u32,
    /// Number of matches to hit, or `all` (default: 1; all for rewind)
    #[arg(long, value_name = "N")]
    times: Option<String>,
    /// Heal the fault this long after the command; for pause-client, the length of the pause
    #[arg(long = "for", value_parser = parse_millis, value_name = "DURATION")]
    for_ms: Option<u64>,
    /// Wait until the fault has fired and ended
    #[arg(long)]
    wait: bool,
    /// Timeout for --wait (exit code 3); the fault stays active
    #[arg(long, default_value = "60s", value_parser = parse_timeout_ms, value_name = "DURATION")]
    #[arg(requires = "wait")]
    timeout: u64,
}

/// Arguments of the client faults that can select requests.
#[derive(Debug, Args)]
#[command(after_help = SELECTOR_HELP)]
pub struct ClientFaultArgs {
    /// Operation to match
    op: Option<String>,
    /// Path pattern to match
    path: Option<String>,
    /// Match only creates in this mode, such as ephemeral-sequential
    #[arg(long)]
    #[arg(hide_short_help = true)]
    mode: Option<String>,
    /// Match only requests that set a watch
    #[arg(long)]
    #[arg(hide_short_help = true)]
    watch: bool,
    /// Match only requests that set no watch
    #[arg(long, conflicts_with = "watch")]
    #[arg(hide_short_help = true)]
    no_watch: bool,
    /// Match only requests with an expected version
    #[arg(long)]
    #[arg(hide_short_help = true)]
    versioned: bool,
    /// Match only requests without an expected version
    #[arg(long, conflicts_with = "versioned")]
    #[arg(hide_short_help = true)]
    unversioned: bool,
    /// Match only responses without an error
    #[arg(long)]
    #[arg(hide_short_help = true)]
    successful: bool,
    /// Match only messages above this size
    #[arg(long, value_name = "BYTES")]
    #[arg(hide_short_help = true)]
    larger_than: Option<u64>,
    /// Select all clients. Without OP or PATH, expire and pause-client require --all, --app,
    /// --session or --owner
    #[arg(long)]
    all: bool,
    /// For disconnect, expire and pause-client with OP: act this long after the response
    #[arg(long, value_parser = parse_millis, value_name = "DURATION")]
    #[arg(hide_short_help = true)]
    after: Option<u64>,
    /// Reject the session's reconnections for this long, or `until-healed`. New sessions connect
    #[arg(long, value_parser = parse_outage, value_name = "DURATION")]
    outage: Option<u64>,
    #[command(flatten)]
    rule: ClientSelectionArgs,
}

fn parse_outage(text: &str) -> Result<u64, String> {
    match text {
        "until-healed" => Ok(ClientFault::UNTIL_HEALED_MS),
        _ => parse_millis(text),
    }
}

impl ClientFaultCommand {
    pub(super) fn into_request(self) -> Result<ClientRequest, String> {
        match self {
            Self::DropRequest(args) => args.into_request(ClientAction::DropRequest),
            Self::DropResponse(args) => args.into_request(ClientAction::DropResponse),
            Self::Disconnect(args) => args.into_request(ClientAction::Disconnect),
            Self::Expire(args) => args.into_request(ClientAction::Expire),
            Self::PauseClient { expire, args } => {
                args.into_request(ClientAction::Pause { ms: None, expire })
            }
            Self::Delay {
                message,
                duration: ms,
                args,
            } => args.into_request(match message.as_str() {
                "request" => ClientAction::DelayRequest { ms },
                "response" => ClientAction::DelayResponse { ms },
                _ => ClientAction::DelayEvent { ms },
            }),
            Self::Route { node: to, args } => {
                args.into_request(ClientFault::new(ClientAction::Route { to }))
            }
            Self::Rewind(args) => args.into_request(ClientFault::new(ClientAction::Rewind)),
        }
    }
}

impl ClientFaultArgs {
    fn into_request(self, action: ClientAction) -> Result<ClientRequest, String> {
        let mut fault = ClientFault {
            mode: self.mode,
            watch: (self.watch || self.no_watch).then_some(self.watch),
            versioned: (self.versioned || self.unversioned).then_some(self.versioned),
            successful: self.successful,
            larger_than: self.larger_than,
            all: self.all,
            after_ms: self.after.unwrap_or(0),
            outage_ms: self.outage.unwrap_or(0),
            ..ClientFault::new(action)
        };
        let selector = Vec::from_iter(self.op.iter().chain(&self.path).map(String::as_str));
        fault.set_request_selector(&selector)?;
        self.rule.into_request(fault)
    }
}

impl ClientSelectionArgs {
    fn into_request(self, mut fault: ClientFault) -> Result<ClientRequest, String> {
        fault.app = self.app;
        fault.session = self.session;
        fault.owner = self.owner;
        fault.nth = self.nth;
        if let Some(times) = &self.times {
            fault.times = parse_times(times)?;
        }

        // `for` is the length of a pause, and the lifetime of any other rule.
        match &mut fault.action {
            ClientAction::Pause { ms, .. } => *ms = self.for_ms,
            _ => fault.for_ms = self.for_ms,
        }

        fault.validate()?;
        let wait_ms = self.wait.then_some(self.timeout);
        Ok(ClientRequest::Inject { fault, wait_ms })
    }
}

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

impl FaultDefinition for ClientRequest {
    fn action(&self) -> Option<ActionText> {
        match self {
            Self::Inject { fault, .. } => Some(ActionText::new(&fault.to_string(), &[])),
            _ => None,
        }
    }

    fn selectors_mut(&mut self) -> Vec<&mut String> {
        let Self::Inject { fault, .. } = self else {
            return Vec::new();
        };
        let mut selectors = Vec::from_iter(&mut fault.app);
        if let ClientAction::Route { to } = &mut fault.action {
            selectors.push(to);
        }
        selectors
    }

    fn check_targets(&self, lab: &LabShape<'_>) -> Result<(), LabError> {
        let Self::Inject { fault, .. } = self else {
            return Ok(());
        };
        if let ClientAction::Route { to } = &fault.action {
            lab.check_node(to)?;
        }
        validate_app(fault, lab.apps.iter().map(String::as_str))
    }

    fn properties(&self) -> FaultProperties {
        let base = FaultProperties::new(EffectCondition::TrafficMatches);
        let Self::Inject { fault, wait_ms } = self else {
            return base;
        };

        let lasts_ms = match fault.action {
            _ if !fault.is_immediate() => fault.for_ms,
            ClientAction::Pause { ms, .. } => ms,
            _ if fault.outage_ms == ClientFault::UNTIL_HEALED_MS => fault.for_ms,
            _ => Some(fault.outage_ms),
        };
        FaultProperties {
            lasts_ms,
            waits: wait_ms.is_some(),
            ..base
        }
    }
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

/// Result of a request that concerns the lab's clients.
pub(crate) enum ClientReply {
    Injected(ClientFaultReport),
    /// The report that the query's variant of [`ClientRequest`] names.
    Queried(Value),
}

/// Executes a request and returns its report.
pub(crate) async fn handle(
    lab: &Arc<Ensemble>,
    request: ClientRequest,
) -> Result<ClientReply, LabError> {
    let relay = lab.relay();
    let name = lab.spec.name.clone();
    let report = match request {
        ClientRequest::Inject { fault, wait_ms } => {
            return inject(lab, fault, wait_ms).await.map(ClientReply::Injected);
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
    report
        .map(ClientReply::Queried)
        .doing(|| "cannot write the result".to_owned())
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
    validate_app(fault, apps)?;

    if let ClientAction::Route { to } = &mut fault.action {
        let current = probe_all_nodes(lab).await;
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
) -> Result<(), LabError> {
    let known: Vec<&str> = apps
        .chain([OTHER_CLIENTS_APP_NAME, WORKLOAD_APP_NAME])
        .collect();
    match fault.app.as_deref().filter(|app| !known.contains(app)) {
        Some(app) => Err(unknown_name("application", app, &known)),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fault::request::FaultRequest;
    use crate::fault::step::{StepOptions, parse};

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
            let FaultRequest::Client(ClientRequest::Inject { fault, .. }) =
                serde_json::from_str(&json).unwrap()
            else {
                panic!("{json}")
            };
            assert_eq!(fault.to_string(), text);
            assert_eq!(crate::fault::step::parse_client_fault(text), Some(fault));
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
            ("drop-request nth", "a value is required"),
            ("drop-request after 1s", "does not accept"),
            ("drop-request mode ephemeal", "did you mean ephemeral?"),
            ("drop-request successful", "selects responses"),
            ("delay 2s", "possible values: request"),
            ("delay event 2s getData", "no operation"),
            ("delay event 25h", "at most 24h"),
            ("expire", "needs a client"),
            ("expire session 0xzz", "not a session id"),
            ("disconnect nth 2", "only with an operation"),
            ("disconnect for 2s", "outage"),
            ("route n9", "unknown node"),
            ("route n1 create", "unexpected argument 'create'"),
        ] {
            let cause = parse(text, &StepOptions::default(), 3).unwrap_err().cause;
            assert!(cause.contains(expected), "{text}: {cause}");
        }
    }
}
