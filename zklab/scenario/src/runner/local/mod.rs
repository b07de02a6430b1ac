//! The phases of a case whose lab is on this host, whether it is new or already running.

mod clients;
mod data_checks;
mod files;
mod relay;
mod stalls;
mod violation_trace;

use std::collections::BTreeMap;
use std::sync::Arc;

use zklab_base::clock::to_unix_ms;
use zklab_base::error::{Exit, LabError};
use zklab_base::event::LabEvent;
use zklab_base::id::NodeId;
use zklab_ensemble::disk::InterceptMode;
use zklab_ensemble::supervisor::protocol::{LabInfo, Request, UpRequest};
use zklab_net::traffic::summary::SUMMARY_FILE;

use self::relay::TrafficMonitor;
use super::recording::CaseRun;
use super::site::{Site, Stage};
use crate::apptest::{self, apps, reconnects, rotation};
use crate::artifacts::facts::RunFacts;
use crate::artifacts::faults::read_fault_periods;
use crate::artifacts::record::Verdict;
use crate::case::full_disks;
use crate::executor::Executor;
use crate::lab::{Lab, initial_leader};
use crate::observe::host_monitor::{HostMonitor, IntervalStart};
use crate::observe::resource_exhaustion;
use crate::program::scratch::ScratchDir;
use crate::verdict;

/// A lab on this host, and the observers that run beside it.
pub(super) struct LocalSite {
    scratch: ScratchDir,
    /// The request that starts a new lab, until it is sent.
    request: Option<UpRequest>,
    /// The host's load since the start of the case.
    host: IntervalStart,
    /// Number of processes that the kernel had killed for lack of memory before the case.
    oom_kills: u64,
    traffic: Option<TrafficMonitor>,
    /// The lab, once its clients are running.
    started: Option<(Arc<Executor>, LabInfo)>,
    /// The nodes at the end of the case.
    nodes: Vec<NodeId>,
    /// The events that were saved.
    events: Vec<LabEvent>,
}

impl LocalSite {
    /// Builds the request for the case's lab.
    ///
    /// # Errors
    /// Fails if a file that the lab's options name is missing.
    pub(super) fn new(run: &CaseRun<'_>) -> Result<Self, LabError> {
        let case = run.case;
        let host = HostMonitor::start().start_interval();
        let scratch = ScratchDir::create(&run.dir.file("scratch"))?;

        let mut request = match run.driver.test() {
            Some(_) => apptest::lab_request(case, run.start_us)?,
            None => case.lab_request(run.start_us)?,
        };
        scratch.pass_to_apps(&mut request);
        reconnects::configure(case, run.driver.test(), &mut request);
        full_disks::configure(case, &mut request);
        run.stop.limit_startup(&mut request);
        // The elections for `lab.leader` must not disturb the applications.
        request.defers_apps = case.plan.lab.setup.leader.is_some();
        request.compares_import = true;

        Ok(Self {
            scratch,
            request: Some(request),
            host,
            oom_kills: resource_exhaustion::oom_kill_count(),
            traffic: None,
            started: None,
            nodes: Vec::new(),
            events: Vec::new(),
        })
    }

    /// Starts the case's lab, or attaches to the existing one.
    fn open_lab(&mut self, run: &mut CaseRun<'_>) -> Result<Lab, LabError> {
        let progress = &run.case.progress;
        let _activity = progress.begin("starting the lab");
        let mut lab = match run.case.place.existing() {
            Some(existing) => Lab::attach(existing)?,
            None => Lab::up(
                self.request.take().expect("a case starts one lab"),
                progress,
            )?,
        };
        lab.progress = progress.clone();

        let record = &mut run.record;
        record.lab_start_us = lab.start_us;
        record.lab_start_unix_ms = to_unix_ms(lab.start_us);
        record.server.clone_from(&lab.server);
        record.net = lab.net.to_string();
        Ok(lab)
    }
}

impl Site for LocalSite {
    async fn prepare(&mut self, run: &mut CaseRun<'_>) -> Result<Stage, LabError> {
        let lab = self.open_lab(run)?;
        let _activity = run.case.progress.begin("starting the workload");
        run.record.servers = server_versions(&lab).await;

        let info: LabInfo = lab.call(Request::Info).await?;
        relay::allow_pausing_programs(&lab, &info).await?;
        self.traffic = TrafficMonitor::start(&lab, &info);

        let mut results = Vec::new();
        if lab.is_own() {
            results.extend(set_up_new_lab(run, &lab).await);
        }

        let stage = clients::start(run, lab, &info, &self.scratch).await;
        for (key, result) in results {
            stage.executor.record_failed_key(key, result);
        }
        self.started = Some((Arc::clone(&stage.executor), info));
        Ok(stage)
    }

    async fn save(&mut self, run: &mut CaseRun<'_>) -> Result<RunFacts, LabError> {
        let (executor, info) = self.started.as_ref().expect("a settled case has a lab");
        let lab = &executor.lab;
        let mut host = HostMonitor::start().reading_since(self.host);
        relay::collect_relay_results(executor, info, &run.dir).await?;
        let traffic = self.traffic.take().and_then(TrafficMonitor::finish);

        // Steps may have added or removed nodes.
        let current = server_versions(lab).await;
        self.nodes = match current.is_empty() {
            true => lab.nodes.clone(),
            false => current.keys().copied().collect(),
        };
        for (node, version) in current {
            run.record.servers.entry(node).or_insert(version);
        }

        executor.record_unfinished_waits().await;

        // Copy the events now, because the teardown that follows is not part of the run.
        let has_rotation = run
            .driver
            .test()
            .is_some_and(|test| test.rotation.is_some());
        let mut events = lab.events.with(<[LabEvent]>::to_vec);
        stalls::merge_host_stalls(lab, &mut host, &mut events);
        if has_rotation {
            rotation::remove_rule_events(&mut events);
        }

        // The data checks kill a new lab's servers, which would fill the applications' output with errors.
        apps::save_logs_and_record_crashes(executor, info, &run.dir, &events)?;
        let mut facts = executor.current_facts().await;
        data_checks::record(executor, &run.dir, &self.nodes, &events, &mut facts).await;
        let dirs = run
            .record
            .servers
            .keys()
            .map(|node| (*node, lab.node_dir(*node)));
        facts.host.exhaustion = resource_exhaustion::detect(dirs, &events, self.oom_kills);

        run.record_effects(executor, &events, &mut facts);
        if run.driver.test().is_none() {
            let untested = executor.find_untested(&events).await;
            facts.steps.without_effect.extend(untested.reasons);
            facts.notes.extend(untested.note);
        }
        run.record_host_load(host);
        run.record.applications =
            apps::record(executor, run.case, run.driver.test(), info, &events);
        if has_rotation {
            run.record.faults += rotation::count_lost_responses(&run.record.story);
        }

        run.save_timeline(executor, &events)?;
        files::save_server_logs(executor, &run.dir, &self.nodes)?;
        if let Some(traffic) = traffic {
            let summary = traffic.finish(&read_fault_periods(run.dir.path()));
            run.dir.write_json(SUMMARY_FILE, &summary)?;
        }
        self.events = events;
        Ok(facts)
    }

    async fn tear_down(self, run: &CaseRun<'_>) -> Result<(), LabError> {
        let (executor, _) = self.started.expect("a judged case has a lab");
        if executor.lab.is_own() {
            violation_trace::save_txn_trace(&executor, &run.dir, &run.record.checks, &self.events)
                .await?;
        }
        if matches!(run.record.verdict, Verdict::Bug | Verdict::Died) {
            files::save_data_dirs(&executor.lab, &run.dir, &self.nodes)?;
        }
        stop_lab(executor).await
    }

    async fn abort(self, run: &mut CaseRun<'_>, error: LabError) -> Result<(), LabError> {
        // Once the lab has started, only the user's command can fail.
        if let Some((executor, _)) = self.started {
            stop_lab(executor).await?;
            return Err(error);
        }

        if run.stop.is_over() && error.exit != Exit::NodeDied {
            verdict::mark_unfinished(&mut run.record, run.stop.early_end());
            return Ok(());
        }
        // Only the supervisor detects some invalid options, such as corrupt data in `--from`.
        if error.exit == Exit::Usage && run.driver.test().is_some() {
            return Err(error);
        }

        let cause = run.case.plan.all_settings().conceal_in_log(&error.cause);
        verdict::mark_failed_start(&mut run.record, LabError { cause, ..error });
        run.record_host_load(HostMonitor::start().reading_since(self.host));
        Ok(())
    }
}

/// Elects the scenario's leader, starts the applications that waited for that, and writes back the
/// servers' first files, as those in production have long since done. Returns each result with its
/// key in the scenario.
async fn set_up_new_lab(run: &CaseRun<'_>, lab: &Lab) -> [(&'static str, Result<(), LabError>); 3] {
    let plan = &run.case.plan;
    let election = initial_leader::elect(lab, plan.lab.setup.leader);
    let elected = run.stop.limit(election).await.unwrap_or(Ok(()));
    let started = apps::start_deferred(lab, plan).await;
    let written_back = match plan.intercept_mode() {
        InterceptMode::No => Ok(()),
        _ => lab.run_action("disk all write-back").await,
    };
    [
        ("lab.leader", elected),
        ("lab.apps", started),
        ("lab.data", written_back),
    ]
}

/// Kills the processes that step programs left running, and stops the lab if it is the case's own.
async fn stop_lab(executor: Arc<Executor>) -> Result<(), LabError> {
    // Processes that the user's test command leaves behind, such as a build daemon, keep running.
    if executor.plan.has_commands() {
        executor.programs.kill_leftovers();
    }
    match Arc::into_inner(executor) {
        Some(executor) => executor.lab.down().await,
        None => Ok(()),
    }
}

/// Returns the server version of each node.
async fn server_versions(lab: &Lab) -> BTreeMap<NodeId, String> {
    let Ok(status) = lab.status().await else {
        return BTreeMap::new();
    };
    status
        .nodes
        .into_iter()
        .map(|node| (node.id, node.version.unwrap_or_default()))
        .collect()
}
