//! Network, disk and clock faults in a cluster: creates and deletes Chaos Mesh resources.
//!
//! Invariant: a fault counts as active only after Chaos Mesh has reported all of its resources as
//! injected. The API server also accepts resources when no controller is running.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use serde_json::{Value, json};
use tokio::time::{Instant, sleep};
use zklab_base::clock::now_us;
use zklab_base::error::{Exit, LabError};
use zklab_base::event::FaultKind;
use zklab_base::id::NodeId;
use zklab_ensemble::cluster::faults::Fault;
use zklab_ensemble::cluster::select;
use zklab_ensemble::fault::link_injection::FaultReport;
use zklab_ensemble::fault::link_settings::LinkSetRequest;
use zklab_ensemble::fault::request::FaultRequest;
use zklab_ensemble::supervisor::protocol::FaultReply;

use super::chaos_mesh::Experiment;
use super::cleanup::DELETE_TIMEOUT_ARG;
use super::lab::ClusterLab;
use super::support::unsupported;
use super::{elements, text};

/// Label whose value is the id of the fault that a resource belongs to.
const FAULT_LABEL: &str = "zklab.local/fault";
/// Id under which the resources of the link profile are created. No step heals them.
const PROFILE_ID: &str = "profile";
/// Maximum time for Chaos Mesh to inject a fault.
const INJECT_TIMEOUT: Duration = Duration::from_secs(30);
/// Interval between two checks of the resources' states.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

impl ClusterLab {
    /// Applies the plan's link profile, if it has one.
    pub(super) async fn apply_profile(&self) -> Result<(), LabError> {
        if self.plan.lab.profile.is_none() {
            return Ok(());
        }
        let experiments = self.experiments(None)?;
        let labelled = experiments.iter().map(|one| (PROFILE_ID.to_owned(), one));
        self.create_and_await(labelled.collect()).await
    }

    /// Injects a network, disk or clock fault, and returns the report that a supervisor would.
    pub(super) async fn inject_chaos(
        self: &Arc<Self>,
        request: &FaultRequest,
    ) -> Result<FaultReply, LabError> {
        let what = request.action().unwrap_or_default();
        match request {
            FaultRequest::Partition(partition) => {
                self.inject_on_links(request, FaultKind::Partition, what, partition.for_ms)
                    .await
            }
            FaultRequest::LinkSet(LinkSetRequest { for_ms, .. }) => {
                self.inject_on_links(request, FaultKind::Link, what, *for_ms)
                    .await
            }
            FaultRequest::Disk(disk) => {
                let fault = (FaultKind::Disk, what);
                self.inject_on_nodes(request, &disk.nodes, fault, disk.for_ms)
                    .await
            }
            FaultRequest::Clock(clock) => {
                let fault = (FaultKind::Clock, what);
                self.inject_on_nodes(request, &clock.nodes, fault, clock.for_ms)
                    .await
            }
            _ => Err(unsupported("a cluster cannot inject this fault")),
        }
    }

    /// Translates a fault, or else the link profile, with the roles that the nodes have now.
    fn experiments(&self, request: Option<&FaultRequest>) -> Result<Vec<Experiment>, LabError> {
        let fault_events = self.events.with(|events| {
            let faults = events
                .iter()
                .filter(|event| event.kind_name() == "fault.on");
            faults.count() as u64
        });
        let seed = self.plan.seed.0.wrapping_add(fault_events);
        let translation = self
            .target
            .translate(&self.plan, &self.status(), seed, request)?;
        for difference in translation.differences {
            self.update(|state| state.note_difference(difference));
        }
        Ok(translation.experiments)
    }

    async fn inject_on_links(
        self: &Arc<Self>,
        request: &FaultRequest,
        kind: FaultKind,
        what: String,
        for_ms: Option<u64>,
    ) -> Result<FaultReply, LabError> {
        let begin_us = now_us();
        let experiments = self.experiments(Some(request))?;
        let links: Vec<_> = experiments
            .iter()
            .flat_map(|experiment| self.links(experiment))
            .collect();
        let nodes: BTreeSet<NodeId> = links.iter().flat_map(|(from, to)| [*from, *to]).collect();
        let names: Vec<String> = links
            .iter()
            .map(|(from, to)| format!("{from}>{to}"))
            .collect();
        let what = format!("{what}: {}", names.join(" "));

        let mut id = None;
        if !links.is_empty() {
            let fault =
                self.update(|state| state.new_fault(kind, what.clone(), Vec::from_iter(nodes)));
            let labelled = experiments
                .iter()
                .map(|experiment| (fault.id.clone(), experiment));
            self.create_and_await(labelled.collect()).await?;
            id = Some(fault.id.clone());
            self.activate(vec![fault.on_links(names.clone())], for_ms);
        }

        let count = usize::from(self.target.replicas);
        Ok(FaultReply::Links(FaultReport {
            notes: Vec::new(),
            has_only_unused_links: false,
            v: 1,
            cmd: String::new(),
            lab: self.target.name(),
            id,
            what,
            done: "set by Chaos Mesh".to_owned(),
            links: names,
            isolated: Vec::new(),
            of: count * (count - 1),
            effective_us: now_us() - begin_us,
            repeats: None,
            healed: None,
            exit: Exit::Ok,
        }))
    }

    /// Returns the directed links that a network experiment affects.
    fn links(&self, experiment: &Experiment) -> Vec<(NodeId, NodeId)> {
        let pods = &experiment.spec["target"]["selector"]["pods"][&self.target.layout.namespace];
        let targets = elements(pods).iter();
        let targets = targets.filter_map(|pod| self.target.node_of_pod(text(pod)));
        let from = NodeId::from_index(experiment.pod);
        targets.map(|to| (from, to)).collect()
    }

    /// Injects one fault per node, which replaces the node's earlier fault of the same kind.
    async fn inject_on_nodes(
        self: &Arc<Self>,
        request: &FaultRequest,
        selectors: &[String],
        (kind, what): (FaultKind, String),
        for_ms: Option<u64>,
    ) -> Result<FaultReply, LabError> {
        let status = self.status();
        let nodes = select::nodes(&status, selectors)?;
        let experiments = self.experiments(Some(request))?;
        let is_replaced = |fault: &Fault| fault.what == kind && nodes.contains(&fault.nodes[0]);
        self.heal_matching(is_replaced).await?;
        let (mut faults, mut labelled) = (Vec::new(), Vec::new());
        for &node in nodes.iter().filter(|_| !experiments.is_empty()) {
            let description = request.describe(&[node]);
            let fault = self.update(|state| state.new_fault(kind, description, vec![node]));
            let of_node = experiments.iter().filter(|one| one.pod == node.index());
            labelled.extend(of_node.map(|one| (fault.id.clone(), one)));
            faults.push(fault);
        }
        self.create_and_await(labelled).await?;
        self.activate(faults, for_ms);
        Ok(FaultReply::Action(self.action_report(
            &status,
            &nodes,
            |_| what.clone(),
        )))
    }

    fn activate(self: &Arc<Self>, faults: Vec<Fault>, for_ms: Option<u64>) {
        self.heal_later(
            faults.iter().map(|fault| fault.id.clone()).collect(),
            for_ms,
        );
        for fault in faults {
            self.update(|state| state.fault_on(now_us(), fault));
        }
    }

    /// Creates a resource for each experiment and its fault id, and waits until all are injected.
    async fn create_and_await(
        &self,
        experiments: Vec<(String, &Experiment)>,
    ) -> Result<(), LabError> {
        if experiments.is_empty() {
            return Ok(());
        }

        let numbered = experiments.iter().enumerate();
        let items =
            numbered.map(|(number, (id, experiment))| self.resource(id, number, experiment));
        let list = json!({"apiVersion": "v1", "kind": "List", "items": Vec::from_iter(items)});
        let kubectl = &self.target.kubectl;
        kubectl.create(&list).await?;

        let selector = self.fault_selector(experiments.iter().map(|(id, _)| id.as_str()));
        let get = [
            "get",
            &self.scope.chaos_resources,
            &selector,
            "--output=json",
        ];
        let deadline = Instant::now() + INJECT_TIMEOUT;
        loop {
            let found = kubectl.json(&get).await?;
            let found = elements(&found["items"]);
            let problem = match found.iter().find_map(injection_problem) {
                None if found.len() == experiments.len() => return Ok(()),
                None => "a resource was deleted".to_owned(),
                Some(problem) => problem,
            };

            if Instant::now() >= deadline {
                let seconds = INJECT_TIMEOUT.as_secs();
                return Err(unsupported(format!(
                    "Chaos Mesh did not inject a fault within {seconds} s: {problem}"
                )));
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    fn resource(&self, fault_id: &str, number: usize, experiment: &Experiment) -> Value {
        let mut labels = self.scope.labels();
        labels[FAULT_LABEL] = fault_id.into();
        let (name, uid) = (self.target.job_name(), &self.job.uid);
        json!({
            "apiVersion": "chaos-mesh.org/v1alpha1",
            "kind": format!("{}Chaos", experiment.kind),
            "metadata": {
                "name": format!("zklab-{}-{fault_id}-{number}", self.scope.run_id),
                "labels": labels,
                "ownerReferences": [{"apiVersion": "batch/v1", "kind": "Job", "name": name, "uid": uid}],
            },
            "spec": experiment.spec,
        })
    }

    fn fault_selector<'a>(&self, ids: impl Iterator<Item = &'a str>) -> String {
        let ids = Vec::from_iter(ids).join(",");
        format!("{},{FAULT_LABEL} in ({ids})", self.scope.selector())
    }

    /// Deletes the faults' resources, and waits until Chaos Mesh has undone their effects.
    pub(super) async fn remove_chaos(&self, faults: &[Fault]) -> Result<(), LabError> {
        if faults.is_empty() {
            return Ok(());
        }
        let selector = self.fault_selector(faults.iter().map(|fault| fault.id.as_str()));
        let resources = &self.scope.chaos_resources;
        let delete = [
            "delete",
            resources,
            &selector,
            "--ignore-not-found",
            DELETE_TIMEOUT_ARG,
        ];
        self.target.kubectl.run(&delete).await?;
        for fault in faults {
            self.update(|state| state.fault_off(now_us(), &fault.id));
        }
        Ok(())
    }
}

/// Returns why a resource does not count as injected, if it does not.
pub(super) fn injection_problem(resource: &Value) -> Option<String> {
    let status = &resource["status"];
    let records = elements(&status["experiment"]["containerRecords"]);
    let is_injected = |one: &Value| one["type"] == "AllInjected" && one["status"] == "True";
    if !records.is_empty() && elements(&status["conditions"]).iter().any(is_injected) {
        return None;
    }
    let mut events = records
        .iter()
        .flat_map(|record| elements(&record["events"]));
    let reason = match events.rfind(|event| event["type"] == "Failed") {
        Some(failure) => format!("failed: {}", text(&failure["message"])),
        None if status.is_null() => "has no status; is the controller running?".to_owned(),
        None if records.is_empty() => "selects no pod".to_owned(),
        None => "is not injected yet".to_owned(),
    };
    let (kind, name) = (text(&resource["kind"]), text(&resource["metadata"]["name"]));
    Some(format!("{kind} {name} {reason}"))
}
