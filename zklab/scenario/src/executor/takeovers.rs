//! Waits for the takeovers of a run, and records them.

use std::time::Duration;

use tokio::time::sleep;
use zklab_ensemble::fault::takeover::{Takeover, TakeoverOutcome};
use zklab_ensemble::observe::ownership::is_selected;

use super::Executor;
use super::owners::{POLL_INTERVAL, successor_timeout};
use crate::spec::expect::{NO_OWNER_MAX, TAKEOVER_MAX};

/// Time for which a fault stays after a takeover that has a limit, in microseconds. A lock passes
/// to the next session even if its application then fails to become the primary.
const SUCCESSOR_WATCH_US: u64 = 2_000_000;

impl Executor {
    /// Returns the patterns in the limits and the steps, each with its limit or 0.
    pub(super) fn named_owners(&self) -> Vec<(&str, u64)> {
        let gaps = self.limits.times_by_path(NO_OWNER_MAX).iter();
        let gaps = gaps.map(|(path, us)| (path.as_str(), *us));
        gaps.chain(self.contended_owners()).collect()
    }

    /// Like [`Self::named_owners`], without those that only `no_owner_max` names. A heal waits only
    /// for these, because a znode that registers a member never gets a successor.
    fn contended_owners(&self) -> Vec<(&str, u64)> {
        let limits = self.limits.times_by_path(TAKEOVER_MAX).iter();
        let in_steps = self
            .plan
            .steps
            .iter()
            .filter_map(|step| step.fault()?.owner_path.as_deref());
        (limits.map(|(path, us)| (path.as_str(), *us)))
            .chain(in_steps.map(|path| (path, 0)))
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
                    .times_by_path(TAKEOVER_MAX)
                    .keys()
                    .any(|pattern| is_about(pattern, one))
                && self.lab.timeline_now_us()
                    < one.fault.t_us + one.observed_us + SUCCESSOR_WATCH_US;
            let mut contended = self.contended_owners().into_iter();
            is_watched
                || self.is_awaited(one) && contended.any(|(pattern, _)| is_about(pattern, one))
        };
        let may_have_standby = self.plan.lab.setup.apps.len() > 1
            || self.lab.existing().is_some()
            || !self.limits.times_by_path(TAKEOVER_MAX).is_empty();
        while may_have_standby && self.takeovers().await.iter().any(is_awaited) {
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Lets `takeover_max` measure a takeover that was pending when the user's command exited.
    pub(super) async fn await_limited_takeovers(&self) {
        if self.has_contenders() && !self.limits.times_by_path(TAKEOVER_MAX).is_empty() {
            self.await_takeovers().await;
        }
    }

    /// Records the takeovers after the final heal, which began at `heal_us`.
    pub(super) async fn record_takeovers(&self, heal_us: u64) {
        let limits = self.limits.times_by_path(TAKEOVER_MAX);
        let has_run_steps = !self.records().effects.is_empty();
        let mut records = loop {
            let records = self.takeovers().await;
            // An application may react to a fault of the servers only after the heal.
            let may_start = |(pattern, limit_us): (&String, &u64)| {
                has_run_steps
                    && !records.iter().any(|record| is_about(pattern, record))
                    && self.lab.timeline_now_us().saturating_sub(heal_us) < *limit_us
            };
            let is_open = records.iter().any(|record| self.is_awaited(record))
                || limits.iter().any(may_start);
            if !is_open || !self.has_contenders() {
                break records;
            }
            sleep(POLL_INTERVAL).await;
        };

        for (pattern, _) in self.contended_owners() {
            let own = records.iter().filter(|record| is_about(pattern, record));
            let own = own.cloned().collect();
            self.records()
                .facts
                .owners
                .takeovers
                .insert(pattern.to_owned(), own);
        }

        records.retain(|record| {
            record.outcome == TakeoverOutcome::TakenOver || self.limit_us_of(record).is_some()
        });
        self.records().takeovers = records;
    }
}

fn is_about(pattern: &str, record: &Takeover) -> bool {
    is_selected(pattern, &record.path, &record.victim)
}
