//! Resolves labels and `owner PATH` in a step, and measures the gaps between owners.

use std::time::Duration;

use tokio::time::{sleep, timeout};
use zklab_base::error::{Exit, LabError};
use zklab_base::event::LabEvent;
use zklab_base::event::owner::OwnerChange;
use zklab_ensemble::fault::owner::OwnerReport;
use zklab_ensemble::fault::request::FaultRequest;
use zklab_ensemble::observe::ownership::{changes_by_path, gaps, is_selected};
use zklab_ensemble::supervisor::command_log::AppPresence;
use zklab_ensemble::supervisor::protocol::Request;

use super::Executor;
use crate::plan::PlannedStep;
use crate::spec::action::Action;
use crate::spec::expect::{NO_OWNER_MAX, render_measured};

/// Time for which a step waits for an owner. An application may have to start first, or a session
/// to expire.
const OWNER_TIMEOUT: Duration = Duration::from_secs(60);
/// Time for which a step waits for a node that has the role of a label.
const ROLE_TIMEOUT: Duration = Duration::from_secs(5);
/// Time for which the run waits for a late owner, so that a missed limit has its real time.
const LATE_OWNER_WAIT: Duration = Duration::from_secs(30);
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Returns the time after which the run stops waiting for the next owner.
pub(super) fn successor_timeout(limit_us: u64, session_timeout_ms: u64) -> Duration {
    Duration::from_micros(limit_us).max(Duration::from_millis(session_timeout_ms)) + LATE_OWNER_WAIT
}

impl Executor {
    async fn find_owner(&self, path: &str) -> Result<OwnerReport, LabError> {
        let path = path.to_owned();
        self.lab.call(Request::Owner { path }).await
    }

    /// Returns the step with names in place of its labels and its `owner PATH`.
    pub(super) async fn with_resolved_targets(
        &self,
        step: &PlannedStep,
    ) -> Result<PlannedStep, String> {
        let mut step = step.clone();
        match &step.action {
            Action::WaitOwner { path, label } => {
                self.await_next_owner(path, label.as_deref()).await?;
                step.clear_action();
            }
            Action::WaitApp { name, lock } => {
                self.await_app(name, lock.as_deref()).await?;
                step.clear_action();
            }
            Action::Fault(_) => {
                self.resolve_labels(&mut step).await?;
                self.resolve_owner(&mut step).await?;
            }
            Action::HealStep(_) | Action::Exec(_) | Action::Wait(_) => {}
        }
        Ok(step)
    }

    /// Replaces the step's labels by names, once a node fits each of them.
    async fn resolve_labels(&self, step: &mut PlannedStep) -> Result<(), String> {
        if !step.has_labels() {
            return Ok(());
        }

        let names = step.target_names();
        let begin_us = self.lab.timeline_now_us();
        loop {
            let status = self.lab.status().await.map_err(|failure| failure.cause)?;
            let apps = &step.options.apps;
            let targets = self
                .records()
                .labels
                .resolve(&names, apps, &status.nodes, status.leader);
            if let Some(targets) = targets {
                step.rename_targets(|name| targets.get(name).cloned());
                return Ok(());
            }

            let timeout = if step.optional {
                self.lab.scale_timeout(ROLE_TIMEOUT)
            } else {
                self.at_least_failover(ROLE_TIMEOUT)
            };
            if self.has_stalled(begin_us, timeout).await {
                return Err(format!(
                    "no nodes currently match the labels of {:?}",
                    step.written
                ));
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Waits until an application's current process has a session, or is queued for a lock. A
    /// session that opens and ends between two polls counts too.
    async fn await_app(&self, name: &str, lock: Option<&str>) -> Result<(), String> {
        let app = match name.strip_prefix('@') {
            Some(label) => self.records().labels.app(label),
            None => name.to_owned(),
        };
        let is_awaited = |period: &AppPresence| {
            period.until_us.is_none() && lock.is_none_or(|lock| period.is_queued_for(lock))
        };

        let begin_us = self.lab.timeline_now_us();
        let mut newest_at_first_us = None;
        loop {
            let periods = self.lab.call::<Vec<AppPresence>>(Request::Presence).await;
            let mut periods = periods.map_err(|failure| failure.cause)?;
            periods.retain(|period| period.app == app);

            let newest_us = periods.iter().map(|period| period.from_us).max();
            let has_new_session = newest_us > *newest_at_first_us.get_or_insert(newest_us);
            if periods.iter().any(is_awaited) || has_new_session && lock.is_none() {
                return Ok(());
            }

            if self.has_timed_out(begin_us, OWNER_TIMEOUT) {
                let seconds = OWNER_TIMEOUT.as_secs();
                let state = match lock {
                    Some(lock) => format!("is not queued for {lock}"),
                    None => "has no session".to_owned(),
                };
                return Err(format!("timed out after {seconds} s: {app} {state}"));
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Waits until a path has another owner than at the previous such wait.
    async fn await_next_owner(&self, path: &str, label: Option<&str>) -> Result<(), String> {
        let begin_us = self.lab.timeline_now_us();
        loop {
            let report = self.find_owner(path).await;
            let state = match report.and_then(|report| report.application(false).map(str::to_owned))
            {
                Ok(app) if self.records().labels.accept_owner(path, &app, label) => return Ok(()),
                Ok(app) => format!("{app} still owns {path}"),
                Err(failure) => failure.cause,
            };

            if self.has_timed_out(begin_us, OWNER_TIMEOUT) {
                return Err(format!(
                    "timed out after {} s: {state}",
                    OWNER_TIMEOUT.as_secs()
                ));
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Replaces the step's `owner PATH` by the application that it selects, once there is one.
    async fn resolve_owner(&self, step: &mut PlannedStep) -> Result<(), String> {
        let Some(fault) = step.fault() else {
            return Ok(());
        };
        let Some(path) = fault.owner_path.clone() else {
            return Ok(());
        };
        let may_have_exited = matches!(fault.request, FaultRequest::Start(_));

        let begin_us = self.lab.timeline_now_us();
        loop {
            let report = self.find_owner(&path).await;
            match report.and_then(|report| report.application(may_have_exited).map(str::to_owned)) {
                Ok(app) => {
                    step.set_owner(&app);
                    return Ok(());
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

    /// Makes the lab report the owners of the paths that the scenario names, whichever clients they
    /// are, and waits for its events so far.
    pub(crate) async fn follow_owners(&self) {
        for (pattern, _) in self.named_owners() {
            // The path is followed even if the lab has no leader yet.
            if let Ok(report) = self.find_owner(pattern).await {
                self.await_events(report.last_seq).await;
            }
        }
    }

    /// Returns true if the lab may have clients that outlive the run's own programs.
    pub(super) fn has_contenders(&self) -> bool {
        !self.plan.lab.setup.apps.is_empty() || self.lab.existing().is_some()
    }

    /// Records the takeovers and the gaps after the final heal, which began at `heal_us`.
    pub(super) async fn record_owners(&self, heal_us: u64) {
        self.record_takeovers(heal_us).await;
        for (pattern, limit_us) in self.limits.times_by_path(NO_OWNER_MAX) {
            let gap_us = self.longest_gap_us(pattern, *limit_us, heal_us).await;
            self.records()
                .facts
                .owners
                .longest_gaps_us
                .insert(pattern.clone(), gap_us);
        }
    }

    /// Waits until each selected path has an owner or has timed out, so that an open gap never
    /// passes. If the run's own programs were the only clients, their end is that of the period.
    async fn longest_gap_us(
        &self,
        pattern: &str,
        limit_us: u64,
        heal_us: u64,
    ) -> Result<u64, String> {
        let has_contenders = self.has_contenders();
        loop {
            // The response makes the lab publish all changes so far.
            let report = self.find_owner(pattern).await;
            let report = report.map_err(|failure| format!("unknown ({})", failure.cause))?;
            self.await_events(report.last_seq).await;

            let now_us = self.lab.timeline_now_us();
            let period = self.begin_us..if has_contenders { now_us } else { heal_us };
            let paths = self
                .lab
                .events
                .with(|events| selected_changes(pattern, events));
            let gaps = Vec::from_iter(paths.iter().flat_map(|changes| gaps(changes, &period)));

            if paths.is_empty() {
                if !has_contenders || now_us.saturating_sub(heal_us) > limit_us {
                    return Err("never an owner".to_owned());
                }
            } else if let Some(open) = gaps.iter().find(|gap| gap.end == now_us) {
                let owners = paths
                    .iter()
                    .flatten()
                    .filter_map(|(_, change)| change.owner.as_ref());
                let timeout_ms = owners.map(|owner| owner.timeout_ms).max().unwrap_or(0);
                let open_us = open.end - open.start;
                if Duration::from_micros(open_us) >= successor_timeout(limit_us, timeout_ms) {
                    let time = render_measured(open_us);
                    return Err(format!("still no owner after {time}"));
                }
            } else {
                return Ok(gaps
                    .iter()
                    .map(|gap| gap.end - gap.start)
                    .max()
                    .unwrap_or(0));
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Waits until the event `seq` has arrived, which it does on another connection than responses.
    pub(super) async fn await_events(&self, seq: u64) {
        let mut count = self.lab.events.subscribe();
        let arrival =
            async { while self.lab.events.last_seq() < seq && count.changed().await.is_ok() {} };
        // The stream ends only if the lab has stopped, which the verdict reports.
        let _ = timeout(OWNER_TIMEOUT, arrival).await;
    }
}

/// Returns the changes of each path that a pattern selects.
fn selected_changes(pattern: &str, events: &[LabEvent]) -> Vec<Vec<(u64, OwnerChange)>> {
    let is_match = |(_, change): &(u64, OwnerChange)| match &change.owner {
        Some(owner) => is_selected(pattern, &change.path, owner),
        None => change.path == pattern,
    };
    let paths = changes_by_path(events).into_values();
    paths
        .filter(|changes| changes.iter().any(is_match))
        .collect()
}
