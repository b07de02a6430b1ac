//! Ends the faults of a round: waits for those with a duration, and gives the others time to act.

use std::time::Duration;

use tokio::time::sleep;
use zklab_account::fault_periods::{FaultPeriod, FaultPeriods};
use zklab_base::event::{FaultDetails, FaultKind, LabEventKind};

use super::Executor;
use crate::plan::Plan;

/// Interval at which the faults are checked.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The faults that one step has injected.
#[derive(Debug)]
pub(super) struct StepFaults {
    /// The faults, if the lab reports them. A cluster does not.
    pub(crate) injected: Vec<FaultDetails>,
    /// When their duration ends, on the event timeline. Without one, that is the step's end.
    pub(crate) end_us: u64,
}

/// Returns true for a fault on a server or its links, and false for one on the plan's applications
/// or on a client's requests.
pub(super) fn is_on_servers(fault: &FaultDetails, plan: &Plan) -> bool {
    let is_app = |end: &str| plan.lab.setup.apps.iter().any(|app| app.name == end);
    let is_of_app = |link: &String| link.split('>').any(is_app);
    let has_only_app_links = !fault.links.is_empty() && fault.links.iter().all(is_of_app);
    fault.what != FaultKind::Client && !fault.nodes.is_empty() && !has_only_app_links
}

/// The faults according to the events so far.
#[derive(Default)]
struct ObservedFaults {
    periods: FaultPeriods,
    event_count: usize,
}

impl ObservedFaults {
    fn update(&mut self, executor: &Executor) {
        executor.lab.events.with(|events| {
            for event in &events[self.event_count..] {
                if matches!(
                    event.kind,
                    LabEventKind::FaultOn(_) | LabEventKind::FaultOff(_)
                ) {
                    self.periods.observe(event.t_us, &event.kind);
                }
            }
            self.event_count = events.len();
        });
    }

    fn find(&self, fault: &FaultDetails) -> Option<&FaultPeriod> {
        let mut periods = self.periods.all().iter();
        periods.rfind(|period| period.details.id == fault.id)
    }

    fn are_healed(&self, step: &StepFaults) -> bool {
        let is_healed = |fault| {
            self.find(fault)
                .is_some_and(|period| period.to_us.is_some())
        };
        !step.injected.is_empty() && step.injected.iter().all(is_healed)
    }
}

impl Executor {
    /// Waits until each fault with a duration has reached its end, or has been healed earlier.
    pub(super) async fn await_timed_faults(&self) {
        let mut observed = ObservedFaults::default();
        loop {
            observed.update(self);
            let now_us = self.lab.timeline_now_us();
            let is_pending = |step: &StepFaults| now_us < step.end_us && !observed.are_healed(step);
            if !self.records().step_faults.iter().any(is_pending) {
                return;
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Keeps the faults that are still active until the servers have had time to react: until a
    /// silence has ended a leadership, and the writes have resumed or a failover should be over.
    /// The final heal must not be what lets a case meet its limit on the write pause.
    pub(super) async fn await_reaction(&self, since_us: u64) {
        let steps = std::mem::take(&mut self.records().step_faults);
        let mut observed = ObservedFaults::default();
        observed.update(self);
        // Reading the facts can take as long as a server stalls, which would prolong the workload.
        if (self.last_open_fault_us(&observed, &steps, since_us)).is_none() {
            return;
        }

        let facts = self.current_facts().await;
        let detections_us = facts
            .configs()
            .map(|config| config.sync_limit_us + config.tick_us);
        let allowed = self.allowed();
        let detection_us = detections_us
            .max()
            .unwrap_or(allowed.leader_timeout_us + self.plan.lab.tick_us);
        let limit_us = self.limits.write_pause_max_us();
        let beyond_limit_us = limit_us.map_or(0, |us| us.saturating_add(detection_us));

        let _activity = self
            .lab
            .progress
            .begin("letting the servers react to the last fault");
        let mut writes_at_detection = None;
        loop {
            observed.update(self);
            let Some(injected_us) = self.last_open_fault_us(&observed, &steps, since_us) else {
                return;
            };

            let active_us = self.lab.timeline_now_us().saturating_sub(injected_us);
            if active_us >= detection_us {
                let writes = self.load.writes();
                if writes > *writes_at_detection.get_or_insert(writes)
                    || active_us >= allowed.failover_us.max(beyond_limit_us)
                {
                    return;
                }
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns when the newest active fault on a server or its links was injected. A request fault
    /// has no effect until it matches, and a fault of an application waits for its takeover.
    fn last_open_fault_us(
        &self,
        observed: &ObservedFaults,
        steps: &[StepFaults],
        since_us: u64,
    ) -> Option<u64> {
        let is_on_servers = |fault: &FaultDetails| is_on_servers(fault, &self.plan);

        let active = observed
            .periods
            .active()
            .filter(|period| period.from_us >= since_us && is_on_servers(&period.details));
        // The response to a step can arrive before the event of its fault.
        let unseen = steps.iter().filter(|step| {
            (step.injected.iter())
                .any(|fault| observed.find(fault).is_none() && is_on_servers(fault))
        });
        let times_us = active.map(|period| period.from_us);
        times_us.chain(unseen.map(|step| step.end_us)).max()
    }
}
