//! The phases of a case whose servers are the pods of a StatefulSet.

use std::fs;
use std::sync::Arc;

use zklab_base::error::LabError;
use zklab_base::event::LabEvent;

use super::recording::CaseRun;
use super::site::{Site, Stage};
use crate::artifacts::facts::RunFacts;
use crate::executor::Executor;
use crate::kubernetes::{ClusterRun, ClusterTarget};
use crate::lab::Lab;
use crate::observe::resource_exhaustion;
use crate::program::ProgramRunner;
use crate::verdict;

/// The pods of a cluster, and the Job that runs their clients.
pub(super) struct ClusterSite {
    target: Arc<ClusterTarget>,
    cluster: ClusterRun,
    executor: Option<Arc<Executor>>,
}

impl ClusterSite {
    pub(super) fn new(target: &Arc<ClusterTarget>) -> Result<Self, LabError> {
        Ok(Self {
            target: Arc::clone(target),
            cluster: ClusterRun::new(target)?,
            executor: None,
        })
    }

    /// Returns the events so far, because the cleanup that follows is not part of the run.
    fn events(&self) -> Vec<LabEvent> {
        let lab = self.cluster.lab();
        lab.map_or_else(Vec::new, |lab| lab.events.with(<[LabEvent]>::to_vec))
    }

    /// Removes everything that the case has created. Returns the error, if anything remains.
    async fn clean_up(&self) -> Option<String> {
        let result = self.cluster.clean_up(self.executor.is_some()).await;
        result.err().map(|error| error.to_string())
    }

    fn save_files(&self, run: &CaseRun<'_>, events: &[LabEvent]) -> Result<(), LabError> {
        if let Some(executor) = &self.executor {
            run.save_timeline(executor, events)?;
        }
        for node in self.target.nodes() {
            // A node whose container never ran has no log.
            let dir = run.dir.file(&node.to_string());
            let _ = fs::rename(dir.join("server.log"), dir.join("log"));
        }
        Ok(())
    }
}

impl Site for ClusterSite {
    async fn prepare(&mut self, run: &mut CaseRun<'_>) -> Result<Stage, LabError> {
        let case = run.case;
        let _activity = case.progress.begin("starting the workload's Job");
        let pods = self.cluster.start_lab(&case.plan, &case.folder).await?;
        run.record.lab_start_us = pods.start_on_job_clock_us();
        let load = self
            .cluster
            .start_workload(&pods, run.dir.file("history.ndjson"))
            .await?;

        let mut lab = Lab::in_cluster(&pods, self.target.name(), self.target.nodes().collect())?;
        lab.progress = case.progress.clone();
        let facts = run.initial_facts(&lab);
        let programs = ProgramRunner::without_lab(run.dir.path());
        let executor = Executor::new(
            lab,
            case.plan.clone(),
            pods.workload.clone(),
            programs,
            facts,
        );
        Ok(Stage::new(
            self.executor.insert(Arc::new(executor)),
            Ok(load),
        ))
    }

    fn failure(&self) -> impl Future<Output = LabError> + use<> {
        self.cluster.failure()
    }

    async fn check_unchanged(&self) -> Result<(), LabError> {
        self.cluster.confirm().await
    }

    async fn save(&mut self, run: &mut CaseRun<'_>) -> Result<RunFacts, LabError> {
        let executor = self
            .executor
            .as_ref()
            .expect("a settled case has an executor");
        let events = self.events();
        // A failed cleanup is a part of the verdict.
        let cleanup_error = self.clean_up().await;

        let mut facts = executor.own_facts();
        facts.host.cleanup_error = cleanup_error;
        run.record_effects(executor, &events, &mut facts);
        run.record_host_load(self.cluster.add_facts(&mut facts));

        // Kubernetes reports OOM kills per container, so this host's count is irrelevant.
        let dirs = self
            .target
            .nodes()
            .map(|node| (node, executor.lab.node_dir(node)));
        facts.host.exhaustion = resource_exhaustion::detect(dirs, &events, u64::MAX);

        self.save_files(run, &events)?;
        Ok(facts)
    }

    async fn abort(self, run: &mut CaseRun<'_>, error: LabError) -> Result<(), LabError> {
        let events = self.events();
        let cleanup_error = self.clean_up().await;
        verdict::mark_aborted(&mut run.record, error, cleanup_error.as_deref());
        self.save_files(run, &events)
    }
}
