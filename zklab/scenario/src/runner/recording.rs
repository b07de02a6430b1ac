//! Collects the facts of a run, saves them, and has the verdict computed from the saved files.

use std::collections::HashSet;

use zklab_base::clock::{ms, now_us};
use zklab_base::error::{ErrorContext, LabError};
use zklab_base::event::{LabEvent, LabEventKind};
use zklab_check::Rule;
use zklab_ensemble::supervisor::protocol::Request;

use super::{Case, relay};
use crate::artifacts::RunDir;
use crate::artifacts::availability::{self, Availability};
use crate::artifacts::facts::{self, LabPlace, RunFacts, RunSetup};
use crate::artifacts::record::RunRecord;
use crate::case::full_disks;
use crate::executor::effect::{IneffectiveSteps, RunEvidence};
use crate::executor::{Executor, effect};
use crate::lab::Lab;
use crate::observe::host_monitor::HostMonitor;
use crate::spec::checks::AVAILABILITY;
use crate::verdict;

/// Returns what is known before the steps.
pub(crate) fn initial_facts(case: &Case, lab: &Lab) -> RunFacts {
    let plan = &case.plan;
    let place = match (&lab.existing, &lab.cluster) {
        (Some(existing), _) => LabPlace::Existing {
            had_faults: existing.had_faults(),
            impaired: existing.impaired_nodes.clone(),
        },
        (None, Some(_)) => LabPlace::Kubernetes {
            awaited_pods: false,
        },
        (None, None) => LabPlace::Own,
    };

    let mut notes = Vec::from_iter(full_disks::note(case));
    if lab.existing.is_some() && plan.lab.setup.needs_new_servers() {
        notes.push("the scenario's server settings were not applied".to_owned());
    }

    let canaries = plan.canaries.as_ref();
    let setup = RunSetup {
        place: place.clone(),
        nodes: lab.nodes.clone(),
        tick_us: plan.lab.tick_us,
        selects_apache: case.servers.has_apache(),
        clients: plan.clients,
        rate: plan.rate,
        session_timeout_us: plan.session_timeout_us,
        canary_timeouts_us: canaries.map_or_else(Vec::new, |all| all.session_timeouts_us.clone()),
        has_burst: canaries.is_some_and(|all| all.burst.is_some()),
        has_writers: false,
        has_holders: false,
        writer_obstacle: None,
        holder_obstacle: None,
        skips_availability: !plan.check.is_on(AVAILABILITY),
        has_relay: relay::is_needed(plan),
        has_workload_faults: false,
        has_applications: !plan.lab.setup.apps.is_empty(),
        has_step_commands: plan.has_commands(),
        has_test_command: case.subject.is_some(),
        has_imported_data: plan.lab.setup.from.is_some() && place == LabPlace::Own,
    };
    RunFacts {
        v: 1,
        setup,
        notes,
        ..RunFacts::default()
    }
}

impl Executor {
    /// Asks the supervisor for its facts, and returns all facts so far.
    pub(crate) async fn current_facts(&self) -> RunFacts {
        if self.lab.cluster.is_none() {
            let request = Request::Facts {
                origin_us: self.lab.start_us,
            };
            let response = self.lab.call(request).await;

            let facts = &mut self.records().facts;
            if let Err(error) = &response {
                let note = format!("failed to read the supervisor's facts: {error}");
                if !facts.notes.contains(&note) {
                    facts.notes.push(note);
                }
            }
            // The verdict reports the checks that cannot run without them.
            facts.lab = response.unwrap_or_default();
        }
        self.own_facts()
    }

    /// Like [`Self::current_facts`], with the supervisor's facts as they were last received.
    pub(crate) fn own_facts(&self) -> RunFacts {
        let mut facts = self.records().facts.clone();
        facts.begin_us = self.begin_us;
        facts.end_us = self.lab.timeline_now_us();
        facts.sessions = self.sessions.log();
        facts.host.stalls = HostMonitor::start().lost_since(self.lab.start_us);
        facts.host.cpu_waits_us = self.cpu_waits_us();

        let stopped_us = self.load.stopped_us().filter(|_| self.load.is_setup_done());
        facts.workload.stop_us = stopped_us.map(|us| self.lab.to_timeline_us(us));
        facts.workload.malformed_response = self.load.malformed_response();
        facts
    }
}

/// Resolves the effects of the steps, and records them in `facts` and `record`.
pub(crate) fn record_effects(
    case: &Case,
    executor: &Executor,
    events: &[LabEvent],
    facts: &mut RunFacts,
    record: &mut RunRecord,
) {
    let evidence = RunEvidence {
        events,
        final_heal_start_us: facts.convergence.begin_us.unwrap_or(u64::MAX),
        server_log: &|node| executor.lab.server_log(node),
    };
    let ineffective = record_steps(record, executor, &evidence);
    let random = why_random_faults_missed(case, &ineffective);

    facts.steps.optional_without_effect = ineffective.optional_attempt_count;
    facts.steps.without_effect = ineffective.required_step_descriptions;
    facts.steps.without_effect.extend(random.map(str::to_owned));
}

/// Saves the schedule, the samples and the events.
pub(crate) fn save_timeline(
    executor: &Executor,
    run_dir: &RunDir,
    events: &[LabEvent],
) -> Result<(), LabError> {
    let mut records = executor.records();
    records.schedule.sort_by_key(|line| line.t_us);
    run_dir.write_ndjson("schedule.ndjson", &records.schedule)?;
    run_dir.write_ndjson("samples.ndjson", &records.samples)?;
    run_dir.write_ndjson("events.ndjson", events)
}

/// Saves the facts, and computes the verdict. The timeline and the server logs must have been saved.
pub(crate) fn conclude(
    run_dir: &RunDir,
    mut facts: RunFacts,
    record: &mut RunRecord,
) -> Result<(), LabError> {
    let scenario = run_dir.file("scenario.toml");
    facts.scenario = std::fs::read_to_string(&scenario)
        .doing(|| format!("cannot read {}", scenario.display()))?;
    record.has_apache = Some(facts.has_apache());
    run_dir.write_ndjson(facts::FILE, [&facts])?;

    let start_us = now_us();
    verdict::compute(run_dir.path(), record)?;
    if let Some(mut canaries) = Availability::read(run_dir.path())
        && let Some(account) = &record.account
    {
        canaries.set_write_pause(account, facts.convergence.begin_us);
        run_dir.write_json(availability::FILE, &canaries)?;
    }

    // The verdict reads no clock, and spends most of its time on the history.
    let took_ms = ms(now_us() - start_us);
    for check in &mut record.checks {
        if check.count > 0 && Rule::ALL.iter().any(|rule| rule.name() == check.rule) {
            check.ms = took_ms;
        }
    }
    Ok(())
}

/// Returns why the case's random faults tested nothing, if they did not.
fn why_random_faults_missed(case: &Case, ineffective: &IneffectiveSteps) -> Option<&'static str> {
    // The user's command may end before more than a few random faults have been attempted.
    if case.subject.is_some() {
        None
    } else if case.plan.lacks_random_faults {
        Some(
            "no random fault was drawn: the run is too short, or every fault would break the quorum",
        )
    } else {
        (ineffective.all_random_faults_missed).then_some("none of the random faults had an effect")
    }
}

/// Records the faults, steps and programs that ran. Returns the steps that had no effect.
fn record_steps(
    record: &mut RunRecord,
    executor: &Executor,
    evidence: &RunEvidence<'_>,
) -> IneffectiveSteps {
    let records = &mut *executor.records();
    let steps = &executor.plan.steps;
    let ineffective =
        effect::find_ineffective_steps(steps, &records.effects, &mut records.schedule, evidence);

    // A fault's event is repeated whenever the fault changes.
    let period = executor.begin_us..=evidence.final_heal_start_us;
    let ids = evidence
        .events
        .iter()
        .filter_map(|event| match &event.kind {
            LabEventKind::FaultOn(fault) if period.contains(&event.t_us) => Some(&fault.id),
            _ => None,
        });
    record.faults = ids
        .collect::<HashSet<_>>()
        .len()
        .saturating_sub(ineffective.missed_fault_count);

    let done = records
        .schedule
        .iter()
        .filter(|line| line.ok && !line.do_.is_wait());
    record.story = done.map(|line| line.resolved.to_string()).collect();
    record.programs = records
        .facts
        .steps
        .programs
        .iter()
        .map(|(result, _)| result.clone())
        .collect();
    ineffective
}
