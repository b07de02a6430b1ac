//! Waits for the takeovers of a run, records them, and evaluates the expectation `takeover_max`.

use std::time::Duration;

use tokio::time::sleep;

use super::executor::Executor;
use super::owners::{POLL_INTERVAL, successor_timeout};
use crate::clock::ms;
use crate::fault::owner::OWNER;
use crate::fault::takeover::{FaultImpact, Takeover, TakeoverOutcome};
use crate::observe::ownership::is_selected;
use crate::scenario::spec::expect::{self, ExpectationResult, TAKEOVER_MAX, render_measured};

/// Time for which a fault stays after a takeover that has a limit, in microseconds. A lock passes
/// to the next session even if its application then fails to become the primary.
const SUCCESSOR_WATCH_US: u64 = 2_000_000;

impl Executor {
    /// Returns the patterns in the limits and the steps, each with its limit or 0.
    pub(super) fn named_owners(&self) -> Vec<(&str, u64)> {
        let gaps = self.limits.no_owner_max.iter();
        let gaps = gaps.map(|(path, us)| (path.as_str(), *us));
        gaps.chain(self.contended_owners()).collect()
    }

    /// Like [`Self::named_owners`], without those that only `no_owner_max` names. A heal waits only
    /// for these, because a znode that registers a member never gets a successor.
    fn contended_owners(&self) -> Vec<(&str, u64)> {
        let limits = self.limits.takeover_max.iter();
        let steps = self
            .plan
            .steps
            .iter()
            .filter(|step| step.exec_command().is_none());
        let in_steps = steps.filter_map(|step| {
            let words = step.do_.split_whitespace();
            let mut pairs = words.clone().zip(words.skip(1));
            pairs.find(|(word, path)| *word == OWNER && path.starts_with('/'))
        });
        (limits.map(|(path, us)| (path.as_str(), *us)))
            .chain(in_steps.map(|(_, path)| (path, 0)))
            .collect()
    }

    /// Returns the highest limit of a record's path, if the scenario names that path.
    fn limit_us_of(&self, record: &Takeover) -> Option<u64> {
        let named = self.named_owners().into_iter();
        let own = named.filter(|(pattern, _)| is_about(pattern, record));
        own.map(|(_, limit_us)| limit_us).max()
    }

    async fn takeovers(&self) -> Vec<Takeover> {
        self.follow_owners().await;
        let period = self.begin_us..self.lab.timeline_now_us();
        self.lab
            .events
            .with(|events| Takeover::all_in(events, &period))
    }

    /// Returns true if the run still waits for a record's successor.
    fn is_awaited(&self, record: &Takeover) -> bool {
        let has_time = |limit_us| {
            let timeout = successor_timeout(limit_us, record.session_timeout_ms);
            Duration::from_micros(record.observed_us) < timeout
        };
        record.is_pending() && self.limit_us_of(record).is_some_and(has_time)
    }

    /// Waits until each fault of an owner has led to a takeover or has timed out. A heal before
    /// that would restart or resume the victim, which could then succeed itself.
    pub(super) async fn await_takeovers(&self) {
        let is_awaited = |one: &Takeover| {
            let is_watched = one.outcome == TakeoverOutcome::TakenOver
                && self
                    .limits
                    .takeover_max
                    .keys()
                    .any(|pattern| is_about(pattern, one))
                && self.lab.timeline_now_us()
                    < one.fault.t_us + one.observed_us + SUCCESSOR_WATCH_US;
            let mut contended = self.contended_owners().into_iter();
            is_watched
                || self.is_awaited(one) && contended.any(|(pattern, _)| is_about(pattern, one))
        };
        let may_have_standby = self.plan.own.apps.len() > 1
            || self.lab.existing.is_some()
            || !self.limits.takeover_max.is_empty();
        while may_have_standby && self.takeovers().await.iter().any(is_awaited) {
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Lets `takeover_max` measure a takeover that was pending when the user's command exited.
    pub(super) async fn await_limited_takeovers(&self) {
        if self.has_contenders() && !self.limits.takeover_max.is_empty() {
            self.await_takeovers().await;
        }
    }

    /// Records the takeovers and evaluates `takeover_max` after the final heal, which began at
    /// `heal_us`.
    pub(super) async fn evaluate_takeovers(&self, heal_us: u64) -> Vec<ExpectationResult> {
        let limits = &self.limits.takeover_max;
        let has_run_steps = !self.records().effects.is_empty();
        let mut records = loop {
            let records = self.takeovers().await;
            // An application may react to a fault of the servers only after the heal.
            let may_start = |(pattern, limit_us): (&String, &u64)| {
                has_run_steps
                    && !records.iter().any(|one| is_about(pattern, one))
                    && self.lab.timeline_now_us().saturating_sub(heal_us) < *limit_us
            };
            let is_open =
                records.iter().any(|one| self.is_awaited(one)) || limits.iter().any(may_start);
            if !is_open || !self.has_contenders() {
                break records;
            }
            sleep(POLL_INTERVAL).await;
        };
        let results = Vec::from_iter(limits.iter().map(|(pattern, limit_us)| {
            let own = Vec::from_iter(records.iter().filter(|one| is_about(pattern, one)));
            let got = longest_takeover_us(&own, *limit_us);
            expect::evaluate_owner_limit(TAKEOVER_MAX, pattern, *limit_us, &got)
        }));
        records.retain(|one| {
            one.outcome == TakeoverOutcome::TakenOver || self.limit_us_of(one).is_some()
        });
        self.records().takeovers = records;
        results
    }
}

fn is_about(pattern: &str, record: &Takeover) -> bool {
    is_selected(pattern, &record.path, &record.victim)
}

/// Returns the longest time from a fault to its takeover, or why a takeover is missing. An owner
/// may survive a fault that does not disable it for longer than the limit, but at least one fault
/// must lead to a takeover.
fn longest_takeover_us(records: &[&Takeover], limit_us: u64) -> Result<u64, String> {
    let mut longest_us = None;
    for record in records {
        let is_tolerable =
            record.fault.impact != FaultImpact::Disabling || record.observed_us <= limit_us;
        match record.outcome {
            TakeoverOutcome::TakenOver if !is_abandoned(record) => {
                longest_us = longest_us.max(Some(record.observed_us))
            }
            TakeoverOutcome::Kept if is_tolerable => {}
            _ => return Err(describe_missing_takeover(record)),
        }
    }
    longest_us.ok_or_else(|| match records.first() {
        Some(record) => describe_missing_takeover(record),
        None => "no takeover (no fault hit an owner of this path)".to_owned(),
    })
}

/// Returns true if the successor gave the path up during the fault. After the heal, it may hand the
/// path back to a preferred primary.
fn is_abandoned(record: &Takeover) -> bool {
    let healed_us = record.fault.healed_us.unwrap_or(u64::MAX);
    (record.released_ms)
        .is_some_and(|at_ms| at_ms < ms(healed_us.saturating_sub(record.fault.t_us)))
}

fn describe_missing_takeover(record: &Takeover) -> String {
    let (victim, time) = (record.victim.name(), render_measured(record.observed_us));
    match record.outcome {
        TakeoverOutcome::Kept => {
            format!("no takeover ({victim} stayed the owner during a fault of {time})")
        }
        TakeoverOutcome::Regained => {
            format!("no takeover ({victim} was the owner again after {time})")
        }
        TakeoverOutcome::TakenOver => "no takeover (the successor gave the path up)".to_owned(),
        TakeoverOutcome::NoSuccessor => format!("no takeover within {time}"),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn record(outcome: &str, impact: &str, observed_us: u64) -> Takeover {
        let record = json!({
            "path": "/l", "outcome": outcome, "observed_us": observed_us,
            "session_timeout_ms": 0, "changes": [],
            "fault": {"id": "p1", "text": "", "what": "pause", "impact": impact, "t_us": 0},
            "victim": {"session": "0x1", "znode": "/l", "has_exited": false},
        });
        serde_json::from_value(record).unwrap()
    }

    #[test]
    fn successor_must_keep_the_path_until_the_heal() {
        for released_ms in 1..10 {
            let mut record = record("taken-over", "disabling", 3);
            (record.released_ms, record.fault.healed_us) =
                (Some(f64::from(released_ms)), Some(5000));
            assert_eq!(longest_takeover_us(&[&record], 5).is_ok(), released_ms >= 5);
        }
    }

    #[test]
    fn limit_needs_one_takeover_and_tolerates_only_harmless_faults_without_one() {
        let good = record("taken-over", "disabling", 3);
        assert!(longest_takeover_us(&[], 5).is_err());
        for us in 1..10 {
            for (outcome, impact, expected) in [
                ("taken-over", "indirect", Some(us.max(3))),
                ("kept", "disabling", (us <= 5).then_some(3)),
                ("kept", "partial", Some(3)),
                ("regained", "disabling", None),
                ("no-successor", "indirect", None),
            ] {
                let other = record(outcome, impact, us);
                assert_eq!(
                    longest_takeover_us(&[&good, &other], 5).ok(),
                    expected,
                    "{other:?}"
                );
                assert_eq!(
                    longest_takeover_us(&[&other], 5).is_ok(),
                    outcome == "taken-over"
                );
            }
        }
    }
}
