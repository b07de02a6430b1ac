//! Finds the steps that succeeded, but tested nothing because of the time at which they ran.
//!
//! The run saves the result among its facts, so a run of an earlier release keeps its verdict.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use zklab_account::fault_periods::FaultPeriods;
use zklab_base::event::{ClientWait, FaultDetails, LabEvent, LabEventKind, WORKLOAD_CLIENT};
use zklab_ensemble::fault::links::partition::PartitionStyle;
use zklab_ensemble::fault::request::FaultRequest;
use zklab_ensemble::supervisor::command_log::AppPresence;
use zklab_ensemble::supervisor::protocol::Request;
use zklab_net::links::waits::client_name_of_app;

use super::Executor;
use super::effect::shorten_list;
use super::last_faults::is_on_servers;
use crate::plan::{Plan, PlannedStep, StepTrigger};
use crate::spec::action::Action;

/// A step whose request has succeeded.
#[derive(Debug)]
pub(super) struct SentStep {
    pub(super) id: String,
    /// From the request until its response, on the event timeline.
    pub(super) during_us: RangeInclusive<u64>,
    pub(super) injected: Vec<FaultDetails>,
    /// The id of the active fault that the step has only repeated.
    pub(super) repeated_id: Option<String>,
}

/// What a run has left untested.
#[derive(Debug, Default)]
pub(crate) struct UntestedParts {
    /// The reasons that make the case inconclusive, each with advice.
    pub(crate) reasons: Vec<String>,
    /// A note that names the applications without any session.
    pub(crate) note: Option<String>,
}

/// A finished run of a plan. Times are on the event timeline.
struct FinishedRun<'a> {
    plan: &'a Plan,
    sent: &'a [SentStep],
    faults: FaultPeriods,
    /// When each of the user's programs first had a session, by its name as a client.
    first_sessions_us: BTreeMap<String, u64>,
    /// When one of the user's programs first began to wait, with or without a session.
    first_wait_us: Option<u64>,
}

impl Executor {
    /// Returns what the steps of the plan have left untested.
    pub(crate) async fn find_untested(&self, events: &[LabEvent]) -> UntestedParts {
        let first_sessions_us = self.first_sessions_us(events).await;
        let waits = events.iter().filter_map(ClientWait::of_event);
        let of_programs = waits.filter(|wait| wait.client != WORKLOAD_CLIENT);

        let run = FinishedRun {
            first_wait_us: of_programs.map(|wait| wait.from_us).min(),
            plan: &self.plan,
            sent: &self.records().sent_steps,
            faults: FaultPeriods::of(events),
            first_sessions_us,
        };
        run.untested()
    }

    async fn first_sessions_us(&self, events: &[LabEvent]) -> BTreeMap<String, u64> {
        let mut sessions = Vec::new();
        for event in events {
            if let LabEventKind::FirstSession { client } = &event.kind {
                sessions.push((client.clone(), event.t_us));
            }
        }

        // The servers' transaction logs also show the sessions whose bytes the lab cannot read.
        if !self.plan.lab.setup.apps.is_empty() {
            let periods = self.lab.call::<Vec<AppPresence>>(Request::Presence).await;
            let offset_us = (self.lab.existing()).map_or(0, |existing| {
                self.lab.start_us.saturating_sub(existing.start_us)
            });
            for period in periods.unwrap_or_default() {
                let from_us = period.from_us.saturating_sub(offset_us);
                sessions.push((client_name_of_app(&period.app), from_us));
            }
        }

        let mut first_us = BTreeMap::new();
        for (client, t_us) in sessions {
            let known_us = first_us.entry(client).or_insert(t_us);
            *known_us = t_us.min(*known_us);
        }
        first_us.remove(WORKLOAD_CLIENT);
        first_us
    }
}

impl FinishedRun<'_> {
    fn untested(&self) -> UntestedParts {
        let reasons = self.required_steps().filter_map(|(step, sent)| {
            let reason = (self.repetition(sent)).or_else(|| self.immediate_end(step, sent))?;
            Some(format!("step {} ({}) {reason}", step.id, step.text()))
        });
        let mut reasons = shorten_list(reasons.collect());
        reasons.extend(self.missed_applications());

        let apps = self.plan.lab.setup.apps.iter().map(|app| app.name.as_str());
        let has_no_session = |app: &&str| {
            !self
                .first_sessions_us
                .contains_key(&client_name_of_app(app))
        };
        let absent = Vec::from_iter(apps.filter(has_no_session));
        UntestedParts {
            reasons,
            note: (!absent.is_empty())
                .then(|| format!("{} never had a session", absent.join(", "))),
        }
    }

    fn steps(&self) -> impl Iterator<Item = (&PlannedStep, &SentStep)> {
        let sent = BTreeMap::from_iter(self.sent.iter().map(|sent| (&sent.id, sent)));
        (self.plan.steps.iter()).filter_map(move |step| Some((step, *sent.get(&step.id)?)))
    }

    fn required_steps(&self) -> impl Iterator<Item = (&PlannedStep, &SentStep)> {
        self.steps().filter(|(step, _)| !step.optional)
    }

    /// Returns when a fault ended, unless it never did.
    fn end_us(&self, fault: &FaultDetails) -> Option<u64> {
        let mut periods = self.faults.all().iter();
        periods.rfind(|period| period.details.id == fault.id)?.to_us
    }

    /// Describes how a step has only repeated an active fault, if it has.
    fn repetition(&self, sent: &SentStep) -> Option<String> {
        let id = sent.repeated_id.as_ref()?;
        let has_injected = |other: &&SentStep| other.injected.iter().any(|fault| fault.id == *id);
        Some(match self.sent.iter().find(has_injected) {
            Some(SentStep { id: earlier, .. }) => format!(
                "only repeated the fault of step {earlier}, which was still active; add `wait` to \
                 step {earlier}, as in `for 2s wait`"
            ),
            None => format!("only repeated the active fault {id}; heal that first"),
        })
    }

    /// Describes how the next step has ended a step's fault at once, if it has.
    fn immediate_end(&self, step: &PlannedStep, sent: &SentStep) -> Option<String> {
        if !needs_time(&step.fault()?.request) || sent.injected.is_empty() {
            return None;
        }

        let at_once = Some(StepTrigger::Step(step.id.clone(), 0));
        let (next, _) = self.steps().find(|(next, ending)| {
            let has_ended = |fault| {
                self.end_us(fault)
                    .is_some_and(|us| ending.during_us.contains(&us))
            };
            next.after == at_once
                && next.at_us.is_none()
                && next.when.is_none()
                && is_heal(next)
                && sent.injected.iter().all(has_ended)
        })?;
        Some(format!(
            "was ended at once by step {} ({}); remove that step, and give the fault a duration \
             with `for`",
            next.id,
            next.text()
        ))
    }

    /// Describes how the faults on the servers have ended before any of the user's programs had a
    /// session, if they have.
    fn missed_applications(&self) -> Option<String> {
        let app = &self.plan.lab.setup.apps.first()?.name;
        let is_on_servers = |fault: &&FaultDetails| is_on_servers(fault, self.plan);
        let mut required = self.required_steps().flat_map(|(_, sent)| &sent.injected);
        required.find(is_on_servers)?;

        let faults = self.sent.iter().flat_map(|sent| &sent.injected);
        let ends_us = faults.filter(is_on_servers).map(|fault| self.end_us(fault));
        let last_end_us = ends_us.map(|us| us.unwrap_or(u64::MAX)).max()?;

        // A program that starts during a fault meets it while it waits for its first session.
        let mut contacts_us = self.first_sessions_us.values().chain(&self.first_wait_us);
        let has_met_fault = contacts_us.any(|us| *us < last_end_us);
        (!has_met_fault).then(|| {
            format!(
                "no application had a session before the last fault on a server ended; start with \
                 the step `wait app {app}`"
            )
        })
    }
}

/// Returns true if the request returns at once, and its fault acts only while it lasts.
fn needs_time(request: &FaultRequest) -> bool {
    let is_lasting = match request {
        FaultRequest::Partition(partition) => partition.style != PartitionStyle::Reset,
        FaultRequest::LinkSet(_) | FaultRequest::Pause(_) => true,
        _ => false,
    };
    is_lasting && !request.properties().waits
}

/// Returns true if the step heals or resumes.
fn is_heal(step: &PlannedStep) -> bool {
    use FaultRequest::{Heal, LinkReset, Resume};

    match &step.action {
        Action::Fault(parsed) => matches!(parsed.request, Heal(_) | LinkReset(_) | Resume(_)),
        Action::HealStep(_) => true,
        _ => false,
    }
}
