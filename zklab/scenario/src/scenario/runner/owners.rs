//! Resolves `owner PATH` in a step, and evaluates the expectation `no_owner_max`.

use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::executor::Executor;
use crate::error::{Exit, LabError};
use crate::event::LabEvent;
use crate::fault::owner::{self, OwnerReport};
use crate::observe::ownership::{changes_of, gaps};
use crate::scenario::plan::PlannedStep;
use crate::scenario::spec::expect::{self, ExpectationResult};
use crate::supervisor::protocol::Request;

/// Time for which a step waits for an owner. An application may have to start first, or a session
/// to expire.
const OWNER_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

impl Executor {
    async fn find_owner(&self, path: &str) -> Result<OwnerReport, LabError> {
        let path = path.to_owned();
        self.lab.call(Request::Owner { path }).await
    }

    /// Returns the step with the name of the application that `owner PATH` selects, once there is
    /// one.
    pub(super) async fn with_resolved_owner(
        &self,
        step: &PlannedStep,
    ) -> Result<PlannedStep, String> {
        let words = Vec::from_iter(step.do_.split_whitespace());
        let Some(path) = owner::path_in_step(&words).filter(|_| step.exec_command().is_none())
        else {
            return Ok(step.clone());
        };
        let begin_us = self.lab.timeline_now_us();
        loop {
            let named = self.find_owner(path).await.and_then(|report| {
                let app = report.application(words[0] == "start")?;
                Ok(owner::substitute(&words, app).join(" "))
            });
            match named {
                Ok(do_) => {
                    return Ok(PlannedStep {
                        do_,
                        ..step.clone()
                    });
                }
                Err(failure) if failure.exit != Exit::Missed => return Err(failure.cause),
                Err(failure) if self.has_timed_out(begin_us, OWNER_TIMEOUT) => {
                    let seconds = OWNER_TIMEOUT.as_secs();
                    return Err(format!("timed out after {seconds} s: {}", failure.cause));
                }
                Err(_) => sleep(POLL_INTERVAL).await,
            }
        }
    }

    /// Makes the lab report the owners of the paths in `no_owner_max`, whichever clients they are.
    pub(super) async fn follow_owners(&self) {
        for path in self.owner_limits.keys() {
            // The path is followed even if the lab has no leader yet.
            let _ = self.find_owner(path).await;
        }
    }

    /// Evaluates `no_owner_max` after the final heal, which began at `heal_us`.
    pub(super) async fn evaluate_owner_limits(&self, heal_us: u64) -> Vec<ExpectationResult> {
        let mut results = Vec::new();
        for (path, limit_us) in &self.owner_limits {
            results.push(self.evaluate_owner_limit(path, *limit_us, heal_us).await);
        }
        results
    }

    /// Waits until the path has an owner or has exceeded its limit, so that an open gap never
    /// passes. If the run's own programs were the only clients, their end is that of the period.
    async fn evaluate_owner_limit(
        &self,
        path: &str,
        limit_us: u64,
        heal_us: u64,
    ) -> ExpectationResult {
        let has_contenders = !self.plan.own.apps.is_empty() || self.lab.existing.is_some();
        loop {
            let now_us = self.lab.timeline_now_us();
            // The response makes the lab publish all changes so far.
            let Ok(report) = self.find_owner(path).await else {
                return expect::evaluate_owner_gap(path, limit_us, Err("unknown"));
            };
            self.await_events(report.last_seq).await;
            let changes = self.lab.events.with(|events| changes_of(path, events));
            let end_us = if has_contenders { now_us } else { heal_us };
            let gaps = gaps(&changes, &(self.begin_us..end_us));
            let (got, since_us) = match changes.last() {
                None => (Err("never an owner"), heal_us),
                Some((_, last)) if has_contenders && last.live_owner().is_none() => (
                    Err("still no owner at the limit"),
                    gaps.last().map_or(now_us, |gap| gap.start),
                ),
                Some(_) => {
                    let lengths = gaps.iter().map(|gap| gap.end - gap.start);
                    (Ok(lengths.max().unwrap_or(0)), now_us)
                }
            };
            if got.is_ok() || !has_contenders || now_us.saturating_sub(since_us) > limit_us {
                return expect::evaluate_owner_gap(path, limit_us, got);
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Waits until the event `seq` has arrived, which it does on another connection than responses.
    async fn await_events(&self, seq: u64) {
        let mut count = self.lab.events.subscribe();
        let has_arrived = |events: &[LabEvent]| events.iter().rev().any(|event| event.seq >= seq);
        let arrival =
            async { while !self.lab.events.with(has_arrived) && count.changed().await.is_ok() {} };
        // The stream ends only if the lab has stopped, which the verdict reports.
        let _ = timeout(OWNER_TIMEOUT, arrival).await;
    }
}
