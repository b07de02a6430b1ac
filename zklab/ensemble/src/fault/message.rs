//! The `drop` and `hold` faults: messages between servers are discarded, or delayed until the fault
//! is healed.

use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout_at};
use zklab_base::clock::now_us;
use zklab_base::error::{Exit, LabError};
use zklab_base::event::fault_outcome::FaultOutcome;
use zklab_base::event::{DeliveryStatus, FaultKind, HexZxid, LabEventKind, WireMessageDetails};
use zklab_base::id::NodeId;
use zklab_net::links::dissect::{MessageRule, MessageType, Observation, REPORT_DELAY_MAX};
use zklab_net::links::emulator::Emulator;

use super::description::describe;
use super::heal::{self, HealReport, HealScope};
use super::links::selector::{SelectorResolver, link_names};
use super::network::emulator;
use super::step_parser::{
    FaultDescriptor, ParsedStep, RequiredLabFeatures, StepOptions, StepParseError, us_to_ms_ceil,
    validate_nodes,
};
use super::{FaultContext, Request};
use crate::cluster::Ensemble;
use crate::cluster::faults::Fault;

/// Entry of `drop` and `hold` in the fault table.
pub(super) const DESCRIPTOR: FaultDescriptor = FaultDescriptor {
    verbs: &["drop", "hold"],
    how: &[],
    random: None,
    sort: Some("net"),
    chaos: "",
    step: |words, options, count| parse_step(words[0], &words[1..], options, count),
};

/// End of the description in the `fault.off` event of a rule that intercepted no message.
const NEVER_MATCHED_SUFFIX: &str = ": never matched";

/// Keywords of a step that narrow down the matching messages.
const STEP_KEYWORDS: [&str; 5] = ["from", "to", "nth", "count", "zxid"];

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

/// A message that was dropped or held.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct InterceptedMessage {
    /// Time of interception, in microseconds since the lab was started.
    pub t_us: u64,
    /// The sender.
    pub from: NodeId,
    /// The intended receiver.
    pub to: NodeId,
    /// The zxid in the message, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub zxid: Option<HexZxid>,
    /// The epoch in the message, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub epoch: Option<i64>,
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

impl std::fmt::Display for InterceptedMessage {
    /// Formats as `matched at +1.204 s (epoch 3, n2 → n4)`.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        #[expect(
            clippy::cast_precision_loss,
            reason = "a lab is up for far less than 2^52 µs"
        )]
        let seconds = self.t_us as f64 / 1e6;
        write!(f, "matched at +{seconds:.3} s (")?;
        if let Some(epoch) = self.epoch {
            write!(f, "epoch {epoch}, ")?;
        }
        if let Some(zxid) = self.zxid {
            write!(f, "zxid {zxid}, ")?;
        }
        write!(f, "{} → {})", self.from, self.to)
    }
}

/// Returns the id of a `drop` or `hold` fault if the event shows that it intercepted a message.
pub fn matched_fault_id(event: &LabEventKind) -> Option<&String> {
    let (LabEventKind::FaultOn(fault) | LabEventKind::FaultOff(fault)) = event else {
        return None;
    };
    (fault.outcome == Some(FaultOutcome::Matched(true))).then_some(&fault.id)
}

/// The active `drop` and `hold` rules of a lab.
#[derive(Debug, Default)]
pub struct InterceptRules {
    rules: Mutex<Vec<ActiveRule>>,
    last_rule: AtomicU32,
    /// Counts intercepted messages, to wake waiting commands.
    match_count: watch::Sender<u64>,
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

/// An active `drop` or `hold` rule, with the messages that it has intercepted.
#[derive(Debug)]
struct ActiveRule {
    rule_id: u32,
    fault_id: String,
    description: String,
    holds_instead_of_dropping: bool,
    intercepted: Vec<InterceptedMessage>,
    observations: Vec<(Observation, WireMessageDetails)>,
}

impl InterceptRules {
    fn rules(&self) -> MutexGuard<'_, Vec<ActiveRule>> {
        self.rules
            .lock()
            .expect("the intercept rules mutex is not poisoned")
    }

    /// Returns whether a message was delivered, held or dropped, and the id of the matching rule.
    #[must_use]
    pub fn delivery_status_and_rule(
        &self,
        observed: &Observation,
    ) -> (DeliveryStatus, Option<u32>) {
        let rule = observed.caught_by.and_then(|rule| {
            let rules = self.rules();
            let found = rules.iter().find(|withheld| withheld.rule_id == rule);
            found.map(|withheld| (rule, withheld.holds_instead_of_dropping))
        });
        match rule {
            None => (DeliveryStatus::Delivered, None),
            Some((rule, true)) => (DeliveryStatus::Held, Some(rule)),
            Some((rule, false)) => (DeliveryStatus::Dropped, Some(rule)),
        }
    }

    /// Returns the messages that the active rules withhold.
    pub(crate) fn withheld_messages(&self) -> Vec<(Observation, WireMessageDetails)> {
        let rules = self.rules();
        Vec::from_iter(rules.iter().flat_map(|rule| rule.observations.clone()))
    }

    fn intercepted_by(&self, rule: u32) -> Vec<InterceptedMessage> {
        let rules = self.rules();
        let found = rules.iter().find(|withheld| withheld.rule_id == rule);
        found.map_or_else(Vec::new, |withheld| withheld.intercepted.clone())
    }
}

/// Records that a rule intercepted a message, and updates the fault's description.
pub fn record_interception(
    lab: &Ensemble,
    rules: &InterceptRules,
    rule: u32,
    observed: &Observation,
    note: &WireMessageDetails,
) {
    let (fault, text, catch) = {
        let mut all = rules.rules();
        let Some(withheld) = all.iter_mut().find(|withheld| withheld.rule_id == rule) else {
            return;
        };

        let catch = InterceptedMessage {
            t_us: lab.journal.since_start(observed.at_us),
            from: note.from,
            to: note.to,
            zxid: note.zxid,
            epoch: note.epoch,
        };
        withheld.intercepted.push(catch.clone());
        withheld.observations.push((*observed, note.clone()));
        (
            withheld.fault_id.clone(),
            withheld.description.clone(),
            catch,
        )
    };

    // Votes use a connection of their own.
    if note.vote.is_none() {
        lab.record_blocked_connection(&fault, [note.from, note.to], observed.at_us);
    }
    lab.mark_fault_matched(&fault);
    lab.set_fault_description(observed.at_us, &fault, &format!("{text}: {catch}"));
    rules.match_count.send_modify(|count| *count += 1);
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
pub async fn resolve_filter(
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
pub fn require_decoding_emulator(lab: &Ensemble) -> Result<&Emulator, LabError> {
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
pub async fn install_drop_or_hold_rule(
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
    let text = describe(&Request::Withhold(request.clone()), &hit);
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

    let rule = lab.withheld.last_rule.fetch_add(1, Ordering::Relaxed) + 1;
    lab.withheld.rules().push(ActiveRule {
        rule_id: rule,
        fault_id: fault.id.clone(),
        description: text.clone(),
        holds_instead_of_dropping: request.hold,
        intercepted: Vec::new(),
        observations: Vec::new(),
    });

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
        t_us: ensemble.journal.since_start(armed_us),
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
            let caught = lab.withheld.intercepted_by(rule);
            (caught, heal::heal_scope(&lab, &scope, wait).await)
        })
    });
    if !request.wait {
        return Ok(());
    }

    match healer {
        None => {
            let mut matches = lab.withheld.match_count.subscribe();
            let deadline = Instant::now() + Duration::from_millis(request.timeout_ms);
            let enough = request.message.count as usize;
            while lab.withheld.intercepted_by(rule).len() < enough {
                if timeout_at(deadline, matches.changed()).await.is_err() {
                    report.exit = Exit::Missed;
                    break;
                }
            }
            report.caught = lab.withheld.intercepted_by(rule);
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

/// Removes the fault's rule and releases held messages. Returns when this took effect.
pub(super) async fn remove_rule(lab: &FaultContext, fault: &Fault) -> Result<u64, LabError> {
    let rule = {
        let rules = lab.withheld.rules();
        let found = rules.iter().find(|active| active.fault_id == fault.id);
        found.map(|active| active.rule_id)
    };
    let Some(rule) = rule else {
        return Ok(now_us());
    };

    let at_us = emulator(&lab.ensemble)?.remove_rule(rule).await?;
    let has_matched = || !lab.withheld.intercepted_by(rule).is_empty();
    if !has_matched() {
        // The decoder may not have reported the latest packets yet.
        sleep(REPORT_DELAY_MAX).await;
    }
    let note = if has_matched() {
        lab.ensemble.mark_fault_matched(&fault.id);
        ""
    } else {
        NEVER_MATCHED_SUFFIX
    };

    lab.withheld.rules().retain(|active| active.rule_id != rule);
    lab.ensemble
        .mark_fault_healed_with_note(at_us, &fault.id, note);
    Ok(at_us)
}

/// Returns the canonical name of a message type.
///
/// # Errors
/// Fails if the type is unknown.
pub fn parse_message_type(word: &str) -> Result<String, StepParseError> {
    word.parse::<MessageType>()
        .map(|name| name.to_string())
        .map_err(StepParseError::new)
}

/// Parses a step such as `drop PROPOSAL from leader to follower[0] nth 3`.
///
/// # Errors
/// Fails if the message type, a node or an option is invalid.
fn parse_step(
    verb: &str,
    rest: &[&str],
    options: &StepOptions,
    node_count: u8,
) -> Result<ParsedStep, StepParseError> {
    let Some((message, settings)) = rest.split_first() else {
        return Err(
            StepParseError::new(format!("{verb:?} needs a message type"))
                .hint("drop PROPOSAL from leader to follower[0] nth 3"),
        );
    };

    let mut selection = MessageSelection {
        message: parse_message_type(message)?,
        from: Vec::new(),
        to: Vec::new(),
        zxid: None,
        nth: 1,
        count: 1,
    };
    for pair in settings.chunks(2) {
        let [key, value] = pair else {
            return Err(StepParseError::new(format!("{:?} has no value", pair[0])));
        };
        let number = || {
            value
                .parse::<u32>()
                .ok()
                .filter(|number| *number > 0)
                .ok_or_else(|| {
                    StepParseError::new(format!("{key} {value:?} is not a positive integer"))
                })
        };
        match *key {
            "from" => selection.from = validate_nodes(&[value], node_count)?,
            "to" => selection.to = validate_nodes(&[value], node_count)?,
            "nth" => selection.nth = number()?,
            "count" => selection.count = number()?,
            "zxid" => {
                let zkd_proto::ids::Zxid(zxid) = value.parse().map_err(StepParseError::new)?;
                selection.zxid = Some(HexZxid(zxid));
            }
            other => {
                return Err(StepParseError::unknown_token(
                    "message option",
                    other,
                    &STEP_KEYWORDS,
                ));
            }
        }
    }

    Ok(ParsedStep {
        request: Request::Withhold(DropOrHoldRequest {
            message: selection,
            hold: verb == "hold",
            for_ms: options.for_us.map(us_to_ms_ceil),
            wait: false,
            timeout_ms: 0,
        }),
        needs: RequiredLabFeatures::emulated_links_only(),
        lasts_us: options.for_us.unwrap_or(0),
    })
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
