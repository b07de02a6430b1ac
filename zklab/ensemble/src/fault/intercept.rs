//! The active rules of `drop` and `hold` faults, and the messages that they have intercepted.

use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Mutex, MutexGuard};

use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::time::sleep;
use zklab_base::clock::now_us;
use zklab_base::error::LabError;
use zklab_base::event::{DeliveryStatus, HexZxid, WireMessageDetails};
use zklab_base::id::NodeId;
use zklab_net::links::dissect::{Observation, REPORT_DELAY_MAX};

use super::links::emulator;
use crate::cluster::Ensemble;
use crate::cluster::faults::Fault;

/// End of the description in the `fault.off` event of a rule that intercepted no message.
const NEVER_MATCHED_SUFFIX: &str = ": never matched";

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

/// The active `drop` and `hold` rules of a lab.
#[derive(Debug, Default)]
pub struct InterceptRules {
    rules: Mutex<Vec<ActiveRule>>,
    last_rule: AtomicU32,
    /// Counts intercepted messages, to wake waiting commands.
    pub(super) match_count: watch::Sender<u64>,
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
    pub(crate) fn delivery_status_and_rule(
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

    /// Registers the rule of a fault, and returns the rule's id.
    pub(super) fn add(&self, fault: &Fault, holds_instead_of_dropping: bool) -> u32 {
        let rule_id = self.last_rule.fetch_add(1, Ordering::Relaxed) + 1;
        self.rules().push(ActiveRule {
            rule_id,
            fault_id: fault.id.clone(),
            description: fault.fault.clone(),
            holds_instead_of_dropping,
            intercepted: Vec::new(),
            observations: Vec::new(),
        });
        rule_id
    }

    pub(super) fn intercepted_by(&self, rule: u32) -> Vec<InterceptedMessage> {
        let rules = self.rules();
        let found = rules.iter().find(|withheld| withheld.rule_id == rule);
        found.map_or_else(Vec::new, |withheld| withheld.intercepted.clone())
    }
}

/// Records that a rule intercepted a message, and updates the fault's description.
pub(crate) fn record_interception(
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
            t_us: lab.event_log.since_start(observed.at_us),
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

/// Removes the fault's rule and releases held messages. Returns when this took effect.
pub(super) async fn remove_rule(
    lab: &Ensemble,
    rules: &InterceptRules,
    fault: &Fault,
) -> Result<u64, LabError> {
    let rule = {
        let all = rules.rules();
        let found = all.iter().find(|active| active.fault_id == fault.id);
        found.map(|active| active.rule_id)
    };
    let Some(rule) = rule else {
        return Ok(now_us());
    };

    let at_us = emulator(lab)?.remove_rule(rule).await?;
    let has_matched = || !rules.intercepted_by(rule).is_empty();
    if !has_matched() {
        // The decoder may not have reported the latest packets yet.
        sleep(REPORT_DELAY_MAX).await;
    }
    let note = if has_matched() {
        lab.mark_fault_matched(&fault.id);
        ""
    } else {
        NEVER_MATCHED_SUFFIX
    };

    rules.rules().retain(|active| active.rule_id != rule);
    lab.mark_fault_healed_with_note(at_us, &fault.id, note);
    Ok(at_us)
}
