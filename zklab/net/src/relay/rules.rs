//! The table of injected client faults, with their counters.
//!
//! A rule is *armed* while it waits for messages. Each hit creates an [`RuleHit`], which lasts as
//! long as the delay, outage or pause. A rule is active while it is armed or has an effect.

use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use super::record::{HexSessionId, TraceKind, TraceRecord};
use super::spec::{ClientAction, ClientFault};
use super::{Relay, lock};

/// Maximum number of sessions that a rule lists as hit.
const LISTED_SESSIONS_MAX: usize = 1000;

/// State and counters of one client fault.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RuleStatus {
    /// The fault's id, which `zklab heal` accepts.
    pub id: String,
    /// The fault in step syntax.
    pub fault: String,
    /// Whether the fault waits for a message or is still in effect.
    pub active: bool,
    /// Number of messages that matched, including those before `nth`.
    pub matched: u64,
    /// Number of times that the fault took effect.
    pub fired: u64,
    /// The sessions that were hit.
    pub sessions: Vec<HexSessionId>,
    /// Why the action failed, if it did.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}

impl RuleStatus {
    /// Describes what the fault has hit so far, such as `armed` or `hit session 0x1`.
    pub fn describe_hits(&self) -> String {
        match (self.fired, &self.sessions[..]) {
            (0, _) => "armed".to_owned(),
            (_, []) => "hit a new connection".to_owned(),
            (_, [id]) => format!("hit session {id}"),
            (_, all) => format!("hit {} sessions", all.len()),
        }
    }
}

#[derive(Debug)]
struct Rule {
    fault: Arc<ClientFault>,
    status: RuleStatus,
    /// Number of effects that have not ended.
    unfinished_hits: usize,
    healed: watch::Sender<bool>,
    /// The highest zxid that any client had seen when the rule was added.
    max_zxid_when_added: i64,
}

/// All rules of a lab, in the order of injection.
#[derive(Debug, Default)]
pub(super) struct RuleTable {
    rules: Vec<Rule>,
    /// Indexes of the armed rules.
    armed_rule_indexes: Vec<usize>,
    /// The highest zxid in any response.
    max_seen_zxid: i64,
}

/// One hit of a rule. The rule stays active until all its effects are dropped.
#[derive(Debug)]
pub(super) struct RuleHit {
    pub(super) relay: Arc<Relay>,
    pub(super) fault: Arc<ClientFault>,
    pub(super) id: String,
    /// Operation and path of the message that caused the hit.
    pub(super) trigger_op_and_path: (Option<String>, Option<String>),
    index: usize,
    healed: watch::Receiver<bool>,
}

impl RuleHit {
    pub(super) fn is_healed(&self) -> bool {
        *self.healed.borrow()
    }

    /// Sleeps for `ms` milliseconds. Returns false, early, if the fault is healed.
    pub(super) async fn sleep_unless_healed(&self, ms: u64) -> bool {
        let mut healed = self.healed.clone();
        let healed = async move { healed.wait_for(|is_healed| *is_healed).await.is_ok() };
        (tokio::time::timeout(Duration::from_millis(ms), healed).await).is_err()
    }

    /// Marks a record as hit by this fault.
    pub(super) fn mark_record_as_hit(&self, record: &mut TraceRecord) {
        record.rule = Some(self.id.clone());
        record.fault = Some(self.fault.action.name().to_owned());
    }

    /// Takes the hit back, because the action could not be applied.
    pub(super) fn retract_hit(&self, session: Option<HexSessionId>, error: Option<String>) {
        let status = &mut lock(&self.relay.rules).rules[self.index].status;
        status.fired = status.fired.saturating_sub(1);
        status.sessions.retain(|id| Some(*id) != session);
        status.error = error.or(status.error.take());
    }
}

impl Drop for RuleHit {
    fn drop(&mut self) {
        lock(&self.relay.rules).rules[self.index].unfinished_hits -= 1;
        self.relay.finish_rule_if_inactive(self.index);
    }
}

impl Rule {
    fn selects(&self, record: &TraceRecord) -> bool {
        let is_old = || {
            record
                .zxid
                .is_some_and(|zxid| zxid.0 <= self.max_zxid_when_added)
        };
        self.fault.selects(record) && (self.fault.action != ClientAction::Rewind || is_old())
    }

    fn fire(&mut self, relay: &Arc<Relay>, index: usize, session: Option<HexSessionId>) -> RuleHit {
        let status = &mut self.status;
        status.fired += 1;
        if status.sessions.len() < LISTED_SESSIONS_MAX {
            (status.sessions).extend(session.filter(|id| !status.sessions.contains(id)));
        }
        self.unfinished_hits += 1;
        RuleHit {
            relay: Arc::clone(relay),
            fault: Arc::clone(&self.fault),
            id: status.id.clone(),
            trigger_op_and_path: (None, None),
            index,
            healed: self.healed.subscribe(),
        }
    }
}

impl Relay {
    /// Adds a rule and returns its index. An immediate fault is not armed.
    pub(super) fn add_rule(&self, id: &str, text: &str, fault: ClientFault) -> usize {
        let table = &mut *lock(&self.rules);
        let index = table.rules.len();
        if !fault.is_immediate() {
            table.armed_rule_indexes.push(index);
        }
        table.rules.push(Rule {
            fault: Arc::new(fault),
            status: RuleStatus {
                id: id.to_owned(),
                fault: text.to_owned(),
                active: true,
                matched: 0,
                fired: 0,
                sessions: Vec::new(),
                error: None,
            },
            unfinished_hits: 0,
            healed: watch::Sender::default(),
            max_zxid_when_added: table.max_seen_zxid,
        });
        index
    }

    /// Counts a hit of a rule on a session, without a message.
    pub(super) fn fire(self: &Arc<Self>, index: usize, session: HexSessionId) -> RuleHit {
        let rule = &mut lock(&self.rules).rules[index];
        rule.status.matched += 1;
        rule.fire(self, index, Some(session))
    }

    /// Counts the message for every armed rule that selects it, and fires the oldest one that is
    /// due.
    pub(super) fn intercept(self: &Arc<Self>, record: &TraceRecord) -> Option<RuleHit> {
        let RuleTable {
            rules,
            armed_rule_indexes: armed,
            max_seen_zxid: zxid,
        } = &mut *lock(&self.rules);
        if record.kind == TraceKind::Response {
            *zxid = record.zxid.map_or(0, |seen| seen.0).max(*zxid);
        }
        let mut effect = None;
        armed.retain(|index| {
            let rule = &mut rules[*index];
            if !rule.selects(record) {
                return true;
            }
            rule.status.matched += 1;
            if effect.is_none() && rule.status.matched >= u64::from(rule.fault.nth) {
                let hit = effect.insert(rule.fire(self, *index, record.session));
                hit.trigger_op_and_path = (record.op.clone(), record.path.clone());
            }
            (rule.fault.times).is_none_or(|times| rule.status.fired < u64::from(times))
        });
        effect
    }

    /// Ends a rule that is neither armed nor in effect, and wakes the tasks that wait for rules.
    pub(super) fn finish_rule_if_inactive(&self, index: usize) {
        let finished = {
            let RuleTable {
                rules,
                armed_rule_indexes: armed,
                ..
            } = &mut *lock(&self.rules);
            let rule = &mut rules[index];
            let is_over =
                rule.status.active && rule.unfinished_hits == 0 && !armed.contains(&index);
            rule.status.active &= !is_over;
            is_over.then(|| rule.status.id.clone())
        };
        if let Some(id) = finished {
            self.host.on_rule_finished(&id);
        }
        self.rules_changed.send_replace(());
    }

    /// Disarms a rule and ends its effects: delayed messages are forwarded and paused processes are
    /// resumed. Returns when that is done.
    pub async fn heal(&self, id: &str) {
        let index = {
            let RuleTable {
                rules,
                armed_rule_indexes: armed,
                ..
            } = &mut *lock(&self.rules);
            let Some(index) = rules.iter().position(|rule| rule.status.id == id) else {
                return;
            };
            armed.retain(|other| *other != index);
            rules[index].healed.send_replace(true);
            index
        };
        self.wake_connections();
        self.finish_rule_if_inactive(index);
        self.wait_for_rule(id, |status| !status.active).await;
    }

    /// Heals all active rules.
    pub async fn heal_all(&self) {
        for status in self.rules().iter().filter(|status| status.active) {
            self.heal(&status.id).await;
        }
    }

    /// Waits until the status of a rule satisfies `condition`.
    pub async fn wait_for_rule(&self, id: &str, condition: impl Fn(&RuleStatus) -> bool) {
        let mut changes = self.rules_changed.subscribe();
        while self.rule(id).is_some_and(|status| !condition(&status)) {
            // The sender lives as long as `self`.
            let _ = changes.changed().await;
        }
    }

    /// Returns the status of the latest rule with this id.
    pub fn rule(&self, id: &str) -> Option<RuleStatus> {
        let table = lock(&self.rules);
        let rule = table.rules.iter().rfind(|rule| rule.status.id == id)?;
        Some(rule.status.clone())
    }

    /// Returns the status of all rules, including finished ones.
    pub fn rules(&self) -> Vec<RuleStatus> {
        let table = lock(&self.rules);
        table.rules.iter().map(|rule| rule.status.clone()).collect()
    }
}
