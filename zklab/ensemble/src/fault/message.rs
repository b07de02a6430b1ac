//! The `drop` and `hold` faults: messages between servers are discarded, or delayed until the fault
//! is healed.

use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep, timeout_at};
use zkd_proto::ids::Zxid;
use zklab_base::clock::now_us;
use zklab_base::error::{Exit, LabError};
use zklab_base::event::fault_outcome::FaultOutcome;
use zklab_base::event::{FaultKind, HexZxid, LabEventKind};
use zklab_base::id::NodeId;
use zklab_net::links::dissect::{MessageRule, MessageType};
use zklab_net::links::emulator::Emulator;

use super::context::FaultContext;
use super::definition::{FaultDefinition, FaultProperties, describe};
use super::description::ActionText;
use super::heal;
use super::heal::{HealReport, HealScope};
use super::intercept::InterceptedMessage;
use super::links::emulator;
use super::links::selector::{SelectorResolver, link_names};
use super::options::{parse_millis, parse_timeout_ms};
use super::shape::LabShape;
use crate::cluster::Ensemble;

/// Arguments of `zklab drop` and `zklab hold`.
#[derive(Debug, Args)]
#[command(
    after_help = "A single message cannot be removed from a TCP stream, so this fault \
    blocks one direction of the connection from the message's first byte onward. The receiver \
    sees an open connection that delivers nothing more, not even a close. The other direction \
    and other connections are not affected. After `zklab heal ID`, held data arrives in order; a \
    connection with a dropped message is reset instead.\n\n\
    Roles are resolved when the command runs. Messages are counted from then on, separately for \
    each link.\n\n\
    Examples:\
    \n  zklab hold ACKEPOCH --from n2\
    \n  zklab drop PROPOSAL --from leader --to n3 --nth 3\
    \n  zklab drop VOTE --to n1 --count 4 --for 2s"
)]
pub struct MessageFaultArgs {
    /// Message type: FOLLOWERINFO OBSERVERINFO LEADERINFO ACKEPOCH DIFF TRUNC SNAP NEWLEADER
    /// UPTODATE PROPOSAL ACK COMMIT COMMITANDACTIVATE INFORM INFORMANDACTIVATE REQUEST SYNC PING
    /// REVALIDATE, or VOTE
    #[arg(value_name = "MSG")]
    message: String,
    /// Match only messages from these nodes or roles
    #[arg(long, value_delimiter = ',', value_name = "NODES")]
    from: Vec<String>,
    /// Match only messages to these nodes or roles
    #[arg(long, value_delimiter = ',', value_name = "NODES")]
    to: Vec<String>,
    /// Start at the Nth matching message on each link
    #[arg(long, default_value_t = 1, value_name = "N")]
    #[arg(value_parser = clap::value_parser!(u32).range(1..))]
    nth: u32,
    /// Total number of messages to intercept; each blocks its connection
    #[arg(long, default_value_t = 1, value_name = "N")]
    #[arg(value_parser = clap::value_parser!(u32).range(1..))]
    count: u32,
    /// Match only messages with this zxid, such as 0x100000003
    #[arg(long, value_parser = Zxid::from_str, value_name = "ZXID")]
    zxid: Option<Zxid>,
    /// Heal the fault this long after the command
    #[arg(long = "for", value_parser = parse_millis, value_name = "DURATION")]
    for_ms: Option<u64>,
    /// Wait until all messages are intercepted; with --for, until the fault is healed and every
    /// voter is serving
    #[arg(long)]
    wait: bool,
    /// Timeout for --wait (exit code 3); the fault stays active
    #[arg(long, default_value = "60s", value_parser = parse_timeout_ms, value_name = "DURATION")]
    #[arg(requires = "wait")]
    timeout: u64,
}

impl MessageFaultArgs {
    pub(super) fn into_request(self, hold: bool) -> Result<DropOrHoldRequest, LabError> {
        Ok(DropOrHoldRequest {
            message: MessageSelection {
                message: parse_message_type(&self.message).map_err(LabError::usage)?,
                from: self.from,
                to: self.to,
                zxid: self.zxid.map(|zxid| HexZxid(zxid.0)),
                nth: self.nth,
                count: self.count,
            },
            hold,
            for_ms: self.for_ms,
            wait: self.wait,
            timeout_ms: self.timeout,
        })
    }
}

/// Selection of messages between servers, as the user specified it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MessageSelection {
    /// Message type: a packet of the quorum port (such as `ACKEPOCH`), or `VOTE`.
    pub message: String,
    /// Selectors of the senders; empty means all nodes.
    #[serde(default)]
    pub from: Vec<String>,
    /// Selectors of the receivers; empty means all nodes.
    #[serde(default)]
    pub to: Vec<String>,
    /// Match only messages with this zxid.
    #[serde(default)]
    pub zxid: Option<HexZxid>,
    /// Start at the n-th matching message on each link, counted from now. The first is 1.
    #[serde(default = "first")]
    pub nth: u32,
    /// Total number of messages to intercept.
    #[serde(default = "first")]
    pub count: u32,
}

fn first() -> u32 {
    1
}

/// Request to drop or hold messages.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct DropOrHoldRequest {
    /// The messages to intercept.
    #[serde(flatten)]
    pub message: MessageSelection,
    /// Deliver the messages when the fault is healed, instead of dropping them.
    pub hold: bool,
    /// Heal the fault after this many milliseconds.
    #[serde(default)]
    pub for_ms: Option<u64>,
    /// Respond only when all messages have been intercepted or, with `for_ms`, when the fault is
    /// healed and every running voter is serving.
    #[serde(default)]
    pub wait: bool,
    /// Maximum time to wait for the messages, in milliseconds.
    #[serde(default)]
    pub timeout_ms: u64,
}

impl FaultDefinition for DropOrHoldRequest {
    fn action(&self) -> Option<ActionText> {
        let selection = &self.message;
        let text = ActionText::new(command_name(self.hold), &[])
            .word(&selection.message)
            .list("from", &selection.from)
            .list("to", &selection.to)
            .option("nth", (selection.nth != 1).then_some(selection.nth))
            .option("count", (selection.count != 1).then_some(selection.count))
            .option("zxid", selection.zxid);
        Some(text.millis("for", self.for_ms))
    }

    fn selectors_mut(&mut self) -> Vec<&mut String> {
        self.message
            .from
            .iter_mut()
            .chain(&mut self.message.to)
            .collect()
    }

    fn check_targets(&self, lab: &LabShape<'_>) -> Result<(), LabError> {
        lab.check_nodes(&self.message.from)?;
        lab.check_nodes(&self.message.to)
    }

    fn properties(&self) -> FaultProperties {
        FaultProperties::of_link_fault(self.for_ms, self.wait)
    }
}

/// Report of the `drop` or `hold` command.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct DropOrHoldReport {
    /// Version of this format, 1.
    pub v: u32,
    /// `drop` or `hold`.
    pub cmd: String,
    /// Name of the lab.
    pub lab: String,
    /// The fault's id, which `zklab heal` accepts.
    pub id: String,
    /// Description of the fault, with selectors resolved to nodes.
    pub what: String,
    /// The affected links, such as `n1>n2`.
    pub links: Vec<String>,
    /// When the fault took effect, in microseconds since the lab was started.
    pub t_us: u64,
    /// Time from the request until the fault took effect, in microseconds.
    pub effective_us: u64,
    /// The messages intercepted so far.
    pub caught: Vec<InterceptedMessage>,
    /// Result of the heal, if the command waited for it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub healed: Option<HealReport>,
    /// Exit status of the command.
    pub exit: Exit,
}

/// Returns the id of a `drop` or `hold` fault if the event shows that it intercepted a message.
pub fn matched_fault_id(event: &LabEventKind) -> Option<&String> {
    let (LabEventKind::FaultOn(fault) | LabEventKind::FaultOff(fault)) = event else {
        return None;
    };
    (fault.outcome == Some(FaultOutcome::Matched(true))).then_some(&fault.id)
}

/// Filter for messages between servers, with selectors resolved to network slots.
#[derive(Clone, Debug)]
pub struct MessageFilter {
    /// The message type.
    pub name: MessageType,
    /// Network slots of the senders.
    pub from: Vec<usize>,
    /// Network slots of the receivers.
    pub to: Vec<usize>,
    /// If set, only messages with this zxid match.
    pub zxid: Option<i64>,
}

/// Returns the network slots of the servers that the selectors match, or of all servers if there
/// are no selectors.
fn resolve_slots(
    lab: &Ensemble,
    names: &SelectorResolver<'_>,
    selectors: &[String],
) -> Result<Vec<usize>, LabError> {
    if selectors.is_empty() {
        return Ok(lab.slots());
    }
    let mut nodes = lab.require_nodes(&names.targets(selectors)?)?;
    nodes.sort_unstable();
    Ok(nodes.into_iter().map(NodeId::index).collect())
}

/// Validates a request and resolves it to a filter.
///
/// # Errors
/// Fails if the message type or a node is unknown, the only sender is the only receiver, or `nth`
/// or `count` is 0.
pub(crate) async fn resolve_filter(
    lab: &Ensemble,
    request: &MessageSelection,
) -> Result<MessageFilter, LabError> {
    let name = request.message.parse().map_err(LabError::usage)?;
    let all: Vec<String> = [&request.from[..], &request.to[..]].concat();
    let names = SelectorResolver::new(lab, &all).await;
    let from = resolve_slots(lab, &names, &request.from)?;
    let to = resolve_slots(lab, &names, &request.to)?;

    if from == to && from.len() == 1 {
        let node = NodeId::from_index(from[0]);
        return Err(
            LabError::usage(format!("{node} does not send messages to itself"))
                .hint("--from and --to must be different nodes"),
        );
    }
    if request.nth == 0 || request.count == 0 {
        return Err(LabError::usage("--nth and --count must be at least 1"));
    }

    Ok(MessageFilter {
        name,
        from,
        to,
        zxid: request.zxid.map(|zxid| zxid.0),
    })
}

/// Returns the link emulator, provided that it decodes messages between servers.
///
/// # Errors
/// Fails if the lab has no emulated links, uses quorum TLS or was started with `--no-wire`.
pub(crate) fn require_decoding_emulator(lab: &Ensemble) -> Result<&Emulator, LabError> {
    let emulator = emulator(lab)?;
    if lab.has_quorum_tls() {
        let cause = "sslQuorum encrypts the messages between servers, so the lab cannot select any";
        return Err(LabError::usage(cause).hint("start the lab with --set sslQuorum=false"));
    }
    if emulator.has_dissector() {
        return Ok(emulator);
    }
    Err(LabError::usage(format!(
        "lab {} was started with --no-wire, so messages between servers are not decoded",
        lab.spec.name
    ))
    .hint("start the lab again without --no-wire"))
}

/// Installs a rule that drops or holds messages. Calls `armed` with the fault's id once the rule is
/// in effect.
///
/// # Errors
/// Fails if the message type or a node is unknown, or the lab does not decode messages.
pub(crate) async fn install_drop_or_hold_rule(
    lab: &Arc<FaultContext>,
    request: &DropOrHoldRequest,
    armed: impl Fn(&str) + Send,
) -> Result<DropOrHoldReport, LabError> {
    let ensemble = &lab.ensemble;
    let selection = &request.message;
    let filter = resolve_filter(ensemble, selection).await?;
    let emulator = require_decoding_emulator(ensemble)?;

    let kind = if request.hold {
        FaultKind::Hold
    } else {
        FaultKind::Drop
    };
    let hit = selected_nodes(selection, &filter);
    let text = describe(request, &hit);
    let pairs = filter
        .from
        .iter()
        .flat_map(|from| filter.to.iter().map(|to| (*from, *to)));
    let pairs: Vec<_> = pairs.filter(|(from, to)| from != to).collect();
    let links = link_names(ensemble, &pairs);
    let nodes = affected_nodes(selection, &filter);
    let verb = if request.hold { "holds" } else { "drops" };
    let fault = ensemble
        .new_fault(kind, text.clone())
        .brief(format!("{verb} {}", filter.name))
        .on_nodes(nodes)
        .on_links(links.clone());

    let rule = lab.intercept_rules.add(&fault, request.hold);

    let begin = now_us();
    let armed_us = emulator
        .add_withhold_rule(MessageRule {
            id: rule,
            name: filter.name,
            from: filter.from,
            to: filter.to,
            zxid: filter.zxid,
            nth: selection.nth,
            count: selection.count,
            hold: request.hold,
        })
        .await?;
    let id = fault.id.clone();
    ensemble.register_active_fault(armed_us, fault);
    armed(&id);

    let mut report = DropOrHoldReport {
        v: 1,
        cmd: command_name(request.hold).to_owned(),
        lab: ensemble.spec.name.clone(),
        id: id.clone(),
        what: text,
        links,
        t_us: ensemble.event_log.since_start(armed_us),
        effective_us: armed_us.saturating_sub(begin),
        caught: Vec::new(),
        healed: None,
        exit: Exit::Ok,
    };
    schedule_heal_and_wait(lab, request, rule, &mut report).await?;
    Ok(report)
}

/// Returns the nodes for which the status lists the fault: the named senders, or else the named
/// receivers.
fn affected_nodes(request: &MessageSelection, filter: &MessageFilter) -> Vec<NodeId> {
    let slots = match (&request.from[..], &request.to[..]) {
        ([], []) => return Vec::new(),
        ([], _) => &filter.to,
        _ => &filter.from,
    };
    slots
        .iter()
        .map(|place| NodeId::from_index(*place))
        .collect()
}

/// Schedules the heal if the fault has a duration, and waits if the request asks for it.
async fn schedule_heal_and_wait(
    lab: &Arc<FaultContext>,
    request: &DropOrHoldRequest,
    rule: u32,
    report: &mut DropOrHoldReport,
) -> Result<(), LabError> {
    let healer = request.for_ms.map(|for_ms| {
        let lab = Arc::clone(lab);
        let scope = HealScope::One(report.id.clone());
        let wait = request.wait;
        tokio::spawn(async move {
            sleep(Duration::from_millis(for_ms)).await;
            let caught = lab.intercept_rules.intercepted_by(rule);
            (caught, heal::heal_scope(&lab, &scope, wait).await)
        })
    });
    if !request.wait {
        return Ok(());
    }

    match healer {
        None => {
            let mut matches = lab.intercept_rules.match_count.subscribe();
            let deadline = Instant::now() + Duration::from_millis(request.timeout_ms);
            let enough = request.message.count as usize;
            while lab.intercept_rules.intercepted_by(rule).len() < enough {
                if timeout_at(deadline, matches.changed()).await.is_err() {
                    report.exit = Exit::Missed;
                    break;
                }
            }
            report.caught = lab.intercept_rules.intercepted_by(rule);
        }
        Some(healer) => {
            // The task cannot panic, and is cancelled only when the supervisor exits.
            if let Ok((caught, healed)) = healer.await {
                let healed = healed?;
                report.exit = healed.exit;
                report.healed = Some(healed);
                if caught.is_empty() {
                    report.exit = Exit::Missed;
                }
                report.caught = caught;
            }
        }
    }
    Ok(())
}

fn command_name(hold: bool) -> &'static str {
    if hold { "hold" } else { "drop" }
}

/// Returns the senders and then the receivers that the request selects explicitly.
fn selected_nodes(selection: &MessageSelection, filter: &MessageFilter) -> Vec<NodeId> {
    let sides = [(&selection.from, &filter.from), (&selection.to, &filter.to)];
    let named = sides
        .into_iter()
        .filter(|(selectors, _)| !selectors.is_empty());
    named
        .flat_map(|(_, slots)| slots)
        .copied()
        .map(NodeId::from_index)
        .collect()
}

/// Returns the canonical name of a message type.
///
/// # Errors
/// Fails if the type is unknown.
pub fn parse_message_type(word: &str) -> Result<String, String> {
    word.parse::<MessageType>().map(|name| name.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn events_show_whether_a_rule_matched() {
        for has_matched in [false, true] {
            let fault = zklab_base::event::FaultDetails {
                id: "h1".to_owned(),
                fault: "drop ACK".to_owned(),
                what: FaultKind::Drop,
                nodes: Vec::new(),
                links: Vec::new(),
                effective_us: 0,
                outcome: Some(FaultOutcome::Matched(has_matched)),
            };
            for event in [
                LabEventKind::FaultOn(fault.clone()),
                LabEventKind::FaultOff(fault),
            ] {
                assert_eq!(matched_fault_id(&event).is_some(), has_matched, "{event:?}");
            }
        }
    }
}
