//! Writes the run directory of a case, and has the verdict computed from the saved files.

use std::collections::HashSet;

use zklab_base::clock::{ms, now_us};
use zklab_base::error::{ErrorContext, LabError};
use zklab_base::event::{LabEvent, LabEventKind};
use zklab_check::Rule;

use super::driver::Driver;
use super::stop::StopConditions;
use crate::artifacts::availability::{self, Availability};
use crate::artifacts::facts::{self, LabPlace, RunFacts, RunSetup};
use crate::artifacts::record::RunRecord;
use crate::artifacts::{RunDir, checksums};
use crate::case::{Case, Place, full_disks};
use crate::executor::Executor;
use crate::executor::effect::{self, IneffectiveSteps, RunEvidence};
use crate::lab::Lab;
use crate::observe::host_monitor::HostReading;
use crate::spec::checks::AVAILABILITY;
use crate::verdict;

/// A case that is running, with its run directory and its record so far.
pub(super) struct CaseRun<'a> {
    pub(super) case: &'a Case,
    pub(super) driver: Driver<'a>,
    pub(super) stop: &'a StopConditions,
    pub(super) dir: RunDir,
    pub(super) record: RunRecord,
    /// When the case started, on the monotonic clock.
    pub(super) start_us: u64,
}

impl<'a> CaseRun<'a> {
    /// Creates the run directory, and saves the plan in it.
    pub(super) fn begin(
        case: &'a Case,
        driver: Driver<'a>,
        stop: &'a StopConditions,
    ) -> Result<Self, LabError> {
        let _activity = case.progress.begin("starting the lab");
        let dir = RunDir::create(&case.folder)?;
        case.save_plan(&dir)?;

        let start_us = now_us();
        let mut record = case.initial_record(start_us);
        if let Some(test) = driver.test() {
            // The case cannot be replayed or shrunk without the user's command.
            record.repro.clone_from(&test.command.again);
            record.shrink.clear();
        }
        if let Some(command) = &stop.repeat_command {
            record.repro.clone_from(command);
        }

        Ok(Self {
            case,
            driver,
            stop,
            dir,
            record,
            start_us,
        })
    }

    /// Returns what is known before the steps.
    pub(super) fn initial_facts(&self, lab: &Lab) -> RunFacts {
        let case = self.case;
        let plan = &case.plan;
        let place = match &case.place {
            Place::New => LabPlace::Own,
            Place::Existing(existing) => LabPlace::Existing {
                had_faults: existing.had_faults(),
                impaired: existing.impaired_nodes.clone(),
            },
            Place::Cluster(_) => LabPlace::Kubernetes {
                awaited_pods: false,
            },
        };

        let mut notes = Vec::from_iter(full_disks::note(case));
        if case.place.existing().is_some() && plan.lab.setup.needs_new_servers() {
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
            canary_timeouts_us: canaries
                .map_or_else(Vec::new, |all| all.session_timeouts_us.clone()),
            has_burst: canaries.is_some_and(|all| all.burst.is_some()),
            has_writers: false,
            has_holders: false,
            writer_obstacle: None,
            holder_obstacle: None,
            skips_availability: !plan.check.is_on(AVAILABILITY),
            has_relay: plan.needs_relay(),
            has_workload_faults: false,
            has_applications: !plan.lab.setup.apps.is_empty(),
            has_step_commands: plan.has_commands(),
            has_test_command: self.driver.test().is_some(),
            test_policy: self.driver.test().map(|test| test.policy),
            has_imported_data: plan.lab.setup.from.is_some() && place == LabPlace::Own,
        };
        RunFacts {
            v: 1,
            setup,
            notes,
            ..RunFacts::default()
        }
    }

    /// Resolves the effects of the steps, and records them.
    pub(super) fn record_effects(
        &mut self,
        executor: &Executor,
        events: &[LabEvent],
        facts: &mut RunFacts,
    ) {
        let evidence = RunEvidence {
            events,
            final_heal_start_us: facts.convergence.begin_us.unwrap_or(u64::MAX),
            server_log: &|node| executor.lab.server_log(node),
        };
        let ineffective = record_steps(&mut self.record, executor, &evidence);
        let random = self.why_random_faults_missed(&ineffective);

        facts.steps.optional_without_effect = ineffective.optional_attempt_count;
        facts.steps.without_effect = ineffective.required_step_descriptions;
        facts.steps.without_effect.extend(random.map(str::to_owned));
    }

    /// Saves the schedule, the samples and the events.
    pub(super) fn save_timeline(
        &self,
        executor: &Executor,
        events: &[LabEvent],
    ) -> Result<(), LabError> {
        let run_dir = &self.dir;
        let mut records = executor.records();
        records.schedule.sort_by_key(|line| line.t_us);
        run_dir.write_ndjson("schedule.ndjson", &records.schedule)?;
        run_dir.write_ndjson("samples.ndjson", &records.samples)?;
        run_dir.write_ndjson("events.ndjson", events)
    }

    /// Saves the facts, and computes the verdict. The timeline and the server logs must have been saved.
    pub(super) fn judge(&mut self, mut facts: RunFacts) -> Result<(), LabError> {
        let Self {
            dir: run_dir,
            record,
            ..
        } = self;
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
    fn why_random_faults_missed(&self, ineffective: &IneffectiveSteps) -> Option<&'static str> {
        // The user's command may end before more than a few random faults have been attempted.
        if self.driver.test().is_some() {
            None
        } else if self.case.plan.lacks_random_faults {
            Some(
                "no random fault was drawn: the run is too short, or every fault would break the quorum",
            )
        } else {
            (ineffective.all_random_faults_missed)
                .then_some("none of the random faults had an effect")
        }
    }

    /// Records the host's stalls and load.
    pub(super) fn record_host_load(&mut self, host: HostReading) {
        self.record.host_stall_max_ms = ms(host.stall_us);
        self.record.host_busy_percent = host.busy_percent;
    }

    /// Writes `run.json`, with the checksums of the other files, which must be complete.
    pub(super) fn finish(self) -> Result<RunRecord, LabError> {
        let record = RunRecord {
            exit: self.record.verdict.exit().code(),
            ms: ms(now_us() - self.start_us),
            files: checksums::of_evidence(self.dir.path())?,
            ..self.record
        };
        self.dir.write_json("run.json", &record)?;
        Ok(record)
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
