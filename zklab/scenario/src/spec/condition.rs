//! Step triggers: another step, an event, or a state of the lab.

use zklab_account::sources::{count_occurrences, shows_present_state};
use zklab_base::error::LabError;
use zklab_base::event::{LabEvent, LabEventKind, Role};
use zklab_base::id::NodeId;
use zklab_ensemble::cluster::select::expand_numbers;
use zklab_ensemble::fault::amount::{AmountDistribution, Unit};
use zklab_ensemble::fault::step;
use zklab_ensemble::fault::step::StepOptions;

use super::reader::{Section, Value, bounded_choice};

/// Kinds of events that a step can wait for.
pub(crate) const AWAITABLE_EVENTS: [&str; 22] = [
    "node.spawned",
    "node.starting",
    "node.listening",
    "node.recovered",
    "node.role",
    "node.serving",
    "node.not_serving",
    "node.stopping",
    "node.exited",
    "node.stepped_down",
    "election.started",
    "election.vote",
    "election.ended",
    "epoch.proposed",
    "epoch.acked",
    "epoch.first_commit",
    "epoch.bumped",
    "leader.elected",
    "quorum.lost",
    "quorum.regained",
    "fault.on",
    "fault.off",
];

/// Node states that a step can wait for.
const AWAITABLE_NODE_STATES: [&str; 6] = [
    "serving", "down", "looking", "leader", "follower", "observer",
];

/// The `after` trigger of a step: another step has completed, or an event has occurred during the
/// run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AfterTrigger {
    /// Start after another step has completed.
    Step {
        /// Id of the other step.
        id: String,
        /// Additional delay, in microseconds.
        later: AmountDistribution,
    },
    /// Start after the first event of a kind.
    Event {
        /// Name of the event kind.
        kind: String,
        /// Additional delay, in microseconds.
        later: AmountDistribution,
    },
}

/// The `when` trigger of a step: a condition that must hold before the step starts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WhenCondition {
    /// A number of matching events have occurred since the step started waiting.
    Event {
        /// Name of the event kind.
        kind: String,
        /// If set, only this node's events count.
        node: Option<NodeId>,
        /// Required number of events.
        nth: u64,
    },
    /// A node is in a given state.
    State {
        /// The node to observe.
        node: NodeId,
        /// The required state, such as `serving` or `leader`.
        state: String,
    },
    /// The ensemble has a quorum (`true`) or has none (`false`).
    Quorum(bool),
    /// The ensemble has reached at least this epoch. The lab's first epoch counts as 1.
    Epoch(i64),
    /// At least this many workload writes have been acknowledged.
    Writes(u64),
    /// At least this many workload writes have been acknowledged since the step started waiting.
    NewWrites(u64),
    /// A matching message between servers has been observed.
    Wire(MessageTrigger),
}

/// Message between servers that a step waits for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MessageTrigger {
    /// The message type, such as `ACKEPOCH`.
    pub message: String,
    /// Selector of the sender.
    pub from: Option<String>,
    /// Selector of the receiver.
    pub to: Option<String>,
    /// Wait for the n-th match, counted from when the step started waiting.
    pub nth: u64,
    /// The learner that the message is to synchronize. The wait ends if it serves without it.
    pub unless_serving: Option<NodeId>,
}

/// Parses an `after` value such as `kill`, `kill+500ms` or `leader.elected+1s`.
///
/// # Errors
/// Fails if the delay is invalid.
pub(crate) fn parse_after(value: &Value<'_>) -> Result<AfterTrigger, LabError> {
    let text = value.text()?;
    let (word, later) = match text.split_once('+') {
        Some((word, later)) => (
            word.trim(),
            AmountDistribution::parse(later.trim(), Unit::Time).map_err(|why| value.error(why))?,
        ),
        None => (text.trim(), AmountDistribution::fixed(0)),
    };
    let word = word.to_owned();
    Ok(if AWAITABLE_EVENTS.contains(&word.as_str()) {
        AfterTrigger::Event { kind: word, later }
    } else {
        // The step id is validated after all steps have been parsed.
        AfterTrigger::Step { id: word, later }
    })
}

const KEYS: [&str; 13] = [
    "event",
    "node",
    "nth",
    "state",
    "quorum",
    "epoch",
    "writes",
    "new_writes",
    "wire",
    "from",
    "to",
    "unless_serving",
    "zxid_count",
];

/// Returns the number in a `when` table such as `{ zxid_count = 3 }`, if that key is present.
///
/// # Errors
/// Fails if the value is not a table or has an unknown key.
pub(crate) fn parse_nth_message(value: &Value<'_>) -> Result<Option<u64>, LabError> {
    let section = value.section("when", &KEYS)?;
    let count = section.get("zxid_count");
    if count.is_some() && section.entries().len() > 1 {
        return Err(section.error("\"zxid_count\" cannot be combined with another condition"));
    }
    count.map(|v| v.amount(Unit::Count)).transpose()
}

/// Parses a `when` table such as `{ event = "leader.elected", nth = 2 }`.
///
/// # Errors
/// Fails if a key or value is invalid.
pub(crate) fn parse_when(value: &Value<'_>, node_count: u8) -> Result<WhenCondition, LabError> {
    let section = value.section("when", &KEYS)?;
    let node = parse_node(&section, "node", node_count)?;
    let number = |key| {
        section
            .get(key)
            .map(|value| value.amount(Unit::Count))
            .transpose()
    };

    let kinds: Vec<&str> = [
        "event",
        "state",
        "quorum",
        "epoch",
        "writes",
        "new_writes",
        "wire",
    ]
    .into_iter()
    .filter(|key| section.get(key).is_some())
    .collect();
    let [kind] = kinds[..] else {
        return Err(section.error(
            "\"when\" needs exactly one of event, state, quorum, epoch, writes, new_writes, wire",
        ));
    };
    check_refining_keys(&section, kind)?;

    match kind {
        "event" => Ok(WhenCondition::Event {
            kind: section.require("event")?.one_of(&AWAITABLE_EVENTS)?,
            node,
            nth: number("nth")?.unwrap_or(1),
        }),
        "state" => Ok(WhenCondition::State {
            state: section.require("state")?.one_of(&AWAITABLE_NODE_STATES)?,
            node: node.ok_or_else(|| section.error("\"state\" needs a \"node\""))?,
        }),
        "wire" => parse_message_trigger(&section, node_count).map(WhenCondition::Wire),
        "quorum" => Ok(WhenCondition::Quorum(section.require("quorum")?.boolean()?)),
        "epoch" => {
            let epoch = number("epoch")?.unwrap_or(0);
            Ok(WhenCondition::Epoch(
                i64::try_from(epoch).unwrap_or(i64::MAX),
            ))
        }
        "new_writes" => Ok(WhenCondition::NewWrites(number(kind)?.unwrap_or(1))),
        _ => Ok(WhenCondition::Writes(number("writes")?.unwrap_or(1))),
    }
}

/// Parses the name of a node, if the table has this key.
fn parse_node(
    section: &Section<'_>,
    key: &str,
    node_count: u8,
) -> Result<Option<NodeId>, LabError> {
    let Some(node) = section.get(key) else {
        return Ok(None);
    };

    let word = expand_numbers(&node.text()?);
    let pause = step::parse(
        &format!("pause {word}"),
        &StepOptions::default(),
        node_count,
    );
    let (Ok(_), Ok(id)) = (pause, word.parse::<NodeId>()) else {
        let error = node.error(format!("unknown node {word:?}"));
        return Err(error.hint(format!("the nodes are n1 to n{node_count}")));
    };
    Ok(Some(id))
}

/// Rejects the keys of a `when` table that do not refine a condition of this kind.
fn check_refining_keys(section: &Section<'_>, kind: &str) -> Result<(), LabError> {
    let accepted: &[&str] = match kind {
        "event" => &["node", "nth"],
        "state" => &["node"],
        "wire" => &["nth", "from", "to", "unless_serving"],
        _ => &[],
    };
    for entry in section.entries() {
        let key = entry.key();
        if key != kind && !accepted.contains(&key) {
            return Err(entry.error(format!("the condition {kind:?} does not accept {key:?}")));
        } else if key == "nth" {
            bounded_choice(&entry, Unit::Count, 1, u32::MAX.into())?;
        }
    }
    Ok(())
}

fn parse_message_trigger(
    section: &Section<'_>,
    node_count: u8,
) -> Result<MessageTrigger, LabError> {
    let value = section.require("wire")?;
    let node = |key| -> Result<Option<String>, LabError> {
        let Some(value) = section.get(key) else {
            return Ok(None);
        };
        let word = expand_numbers(&value.text()?);
        let step = format!("pause {word}");
        step::parse(&step, &StepOptions::default(), node_count)
            .map_err(|wrong| value.error(wrong.cause))?;
        Ok(Some(word))
    };
    let nth = section.get("nth").map(|v| v.amount(Unit::Count));
    Ok(MessageTrigger {
        message: zklab_ensemble::fault::message::parse_message_type(&value.text()?)
            .map_err(|why| value.error(why))?,
        from: node("from")?,
        to: node("to")?,
        nth: nth.transpose()?.unwrap_or(1),
        unless_serving: parse_node(section, "unless_serving", node_count)?,
    })
}

/// State of the lab, derived from its events so far.
#[derive(Clone, Debug, Default)]
pub(crate) struct ObservedLab {
    nodes: Vec<(NodeId, String)>,
    quorum: bool,
    epoch: i64,
    /// The first epoch of the lab, which is above 1 if the lab has started from existing data.
    first_epoch: Option<i64>,
}

impl ObservedLab {
    /// Updates the state from an event.
    pub(crate) fn observe(&mut self, event: &LabEvent) {
        match &event.kind {
            LabEventKind::QuorumLost { .. } => self.quorum = false,
            LabEventKind::QuorumRegained { .. } => self.quorum = true,
            LabEventKind::EpochBumped { from, to } => {
                let first = *self
                    .first_epoch
                    .get_or_insert(if *from > 0 { *from } else { *to });
                self.epoch = self.epoch.max(to - first + 1);
            }
            _ => {}
        }

        let Some(node) = event.node.filter(|_| shows_present_state(event.src)) else {
            return;
        };
        let state = match &event.kind {
            LabEventKind::NodeSpawned { .. } => "starting".to_owned(),
            LabEventKind::ElectionStarted { .. } => "looking".to_owned(),
            LabEventKind::NodeServing { role, .. } => match role {
                Role::Standalone => Role::Leader.to_string(),
                role => role.to_string(),
            },
            LabEventKind::NodeExited { .. } => "down".to_owned(),
            LabEventKind::NodeNotServing { .. } | LabEventKind::SteppedDown { .. } => {
                "looking".to_owned()
            }
            _ => return,
        };

        match self.nodes.iter_mut().find(|(id, _)| *id == node) {
            Some((_, known)) => *known = state,
            None => self.nodes.push((node, state)),
        }
    }

    fn node_is_in_state(&self, node: NodeId, wanted: &str) -> bool {
        let known = self.nodes.iter().find(|(id, _)| *id == node);
        known.is_some_and(|(_, state)| {
            state == wanted
                || (wanted == "serving"
                    && matches!(state.as_str(), "leader" | "follower" | "observer"))
        })
    }

    /// Returns true if the condition holds, given the events since the step started waiting and the
    /// number of acknowledged writes that the condition counts.
    pub(crate) fn holds(&self, condition: &WhenCondition, since: &[LabEvent], writes: u64) -> bool {
        match condition {
            WhenCondition::Event { kind, node, nth } => {
                let matching = since.iter().filter(|event| {
                    (node.is_none() || event.node == *node) && event.kind_name() == *kind
                });
                count_occurrences(matching) as u64 >= *nth
            }
            WhenCondition::State { node, state } => self.node_is_in_state(*node, state),
            WhenCondition::Quorum(wanted) => self.quorum == *wanted,
            WhenCondition::Epoch(epoch) => self.epoch >= *epoch,
            WhenCondition::Writes(wanted) | WhenCondition::NewWrites(wanted) => writes >= *wanted,
            // Most messages produce no event, so the executor waits for them with a supervisor
            // request.
            WhenCondition::Wire(_) => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use zklab_base::event::LabEventKind;

    use super::AWAITABLE_EVENTS;

    #[test]
    fn trigger_events_are_known_kinds() {
        for kind in AWAITABLE_EVENTS {
            assert!(LabEventKind::names().contains(&kind), "{kind}");
        }
    }
}
