//! The convergence phase of a run: heals the faults and waits for the ensemble to recover.

use std::sync::Arc;
use std::time::Duration;

use serde_json::Value;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};
use zkd_proto::ids::Zxid;
use zklab_base::event::HexZxid;
use zklab_base::id::NodeId;
use zklab_ensemble::cluster::select;
use zklab_ensemble::cluster::status::{NodeState, NodeStatus, Status};
use zklab_ensemble::fault::heal::HealRequest;
use zklab_ensemble::fault::process::{PauseRequest, RestartRequest, ResumeRequest, StartRequest};
use zklab_ensemble::fault::request::FaultRequest;
use zklab_ensemble::load::OpMix;
use zklab_ensemble::node::SettingChanges;
use zklab_ensemble::supervisor::protocol::{LabInfo, Request};
use zklab_net::probe::readiness;

use super::Executor;
use crate::artifacts::account::RELOAD_ACTION;
use crate::artifacts::facts::{Convergence, FinalWait, TreeComparison, WaitEnd};
use crate::artifacts::record::ScheduleLine;
use crate::observe::trees;
use crate::spec::{FinalCondition, FinalHeal};
use crate::verdict::exits;

/// Default time for the ensemble to converge.
const CONVERGE_TIMEOUT: Duration = Duration::from_secs(20);
/// Default time for all data trees to reach the same zxid, and to stop changing.
const TREE_COMPARE_TIMEOUT: Duration = Duration::from_secs(15);
/// Shortest interval between two status requests.
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// Time after which sessions are tried while a status request is still pending.
const STATUS_LATE_AFTER: Duration = Duration::from_millis(500);
/// Maximum time for a node to create such a session.
const SESSION_PROBE_TIMEOUT: Duration = Duration::from_secs(5);
/// Time after which the applications are paused if their writes prevent comparing the data trees.
const PAUSE_APPS_AFTER: Duration = Duration::from_secs(1);

impl Executor {
    /// Heals the faults and runs the final steps. The workload runs until the trees are
    /// compared.
    pub(crate) async fn converge(self: &Arc<Self>) -> Convergence {
        self.await_limited_takeovers().await;
        self.decide_outage().await;

        let mut result = Convergence {
            begin_us: Some(self.lab.timeline_now_us()),
            ..Convergence::default()
        };

        // The workload's final read then checks what the servers have loaded.
        let reloads = self.plan.then.contains(&FinalCondition::Reload);
        let _delay = reloads.then(|| self.load.delay_final_read());
        match &self.plan.heal {
            // An existing lab is always restored completely.
            FinalHeal::Core(nodes) if self.lab.existing().is_none() => {
                result.nodes_healed_first = Some(self.heal_core(nodes).await)
            }
            _ => self.recover(&mut result).await,
        }

        // The final conditions may pause the applications.
        self.record_owners(result.begin_us.unwrap_or(0)).await;
        for condition in self.plan.then.clone() {
            self.run_final_step(&condition, &mut result).await;
        }
        if !result.is_fully_healed && self.plan.heal == FinalHeal::All {
            self.heal_all(&mut result).await;
            self.await_clients().await;
        }
        result
    }

    /// Heals all faults between two rounds of steps and waits until all nodes serve. Stops waiting
    /// when the executor is asked to stop.
    pub(crate) async fn recover_between_rounds(&self) {
        self.heal_and_revive().await;
        tokio::select! {
            _ = self.wait_converged(None, None) => {}
            () = self.stopped() => {}
        }
    }

    async fn run_final_step(self: &Arc<Self>, step: &FinalCondition, result: &mut Convergence) {
        let (what, limit_us) = step.limit().unwrap_or_default();
        let limit = Duration::from_micros(limit_us);
        let end_of =
            |took_us: Option<u64>| took_us.map_or(WaitEnd::TimedOut(limit_us), WaitEnd::Reached);

        let end = match step {
            FinalCondition::HealAll => return self.recover(result).await,
            FinalCondition::Reload => return self.reload(result).await,
            FinalCondition::AllServe(_) => end_of(self.wait_converged(None, Some(limit)).await),
            FinalCondition::CoreServes(_) => {
                let core = result.nodes_healed_first.as_deref();
                end_of(self.wait_converged(core, Some(limit)).await)
            }
            FinalCondition::DigestEqual(_) => {
                let healed = result.healed_nodes();
                let (trees, took_us) = self.compare_trees_within(healed, limit).await;
                let is_unobserved = took_us.is_none() && self.is_zxid_unobservable(healed).await;
                result.trees = trees;
                match result.trees {
                    TreeComparison::Different(..) | TreeComparison::Unreadable(_) => {
                        WaitEnd::TreesNotEqual
                    }
                    _ if is_unobserved => WaitEnd::TreesNotEqual,
                    _ => end_of(took_us),
                }
            }
        };
        result.waits.push(FinalWait {
            what: what.to_owned(),
            end,
        });
    }

    /// Compares the data trees, restarts all servers, and compares the trees that they load. The
    /// servers of an existing lab or a cluster keep running.
    async fn reload(self: &Arc<Self>, result: &mut Convergence) {
        if !result.is_fully_healed {
            self.recover(result).await;
        }
        if result.trees == TreeComparison::Unknown {
            result.trees = self.compare_trees(None).await;
        }

        // A restart could repair a server, and so hide what went wrong.
        let has_failed = result.is_unrecovered()
            || matches!(result.trees, TreeComparison::Different(..))
            || self.records().has_failed_probe
            || !self.crashed_nodes().is_empty();
        if has_failed || !self.lab.is_own() {
            return;
        }

        // The restart starts every session's timeout again.
        self.decide_releases().await;

        self.record_unfinished_waits().await;
        let reload_us = self.lab.timeline_now_us();
        result.reload_us = Some(reload_us);
        self.lab.progress.end_timeline(reload_us);
        (self.lab.progress).add_line(reload_us, "restart all servers, to check the stored data");

        let restart = FaultRequest::Restart(RestartRequest {
            nodes: vec!["all".to_owned()],
            rolling: false,
            hard: true,
            server: None,
            named_server: None,
            changes: SettingChanges::default(),
        });
        self.run_final_action(RELOAD_ACTION, Request::Fault(restart))
            .await;

        let took = self.wait_converged(None, None).await;
        result.time_to_converge_us = took.and(result.time_to_converge_us);
        self.probe_converged_servers(result).await;
        result.trees = self.compare_trees(None).await;
    }

    fn converge_timeout(&self) -> Duration {
        let allowed = self.allowed();
        self.lab
            .scale_timeout(CONVERGE_TIMEOUT)
            .max(Duration::from_micros(
                allowed.failover_us + allowed.retries_us,
            ))
    }

    /// Heals all faults, and waits until every server has been seen to work.
    async fn recover(self: &Arc<Self>, result: &mut Convergence) {
        self.heal_all(result).await;
        let mut unready_us = 0;
        let converged = self.poll_until_converged(None, None, &mut unready_us);
        result.time_to_converge_us = converged.await;

        let waited_us = self.probe_converged_servers(result).await;
        result.time_to_converge_us = result.time_to_converge_us.map(|us| us + waited_us);
        result.unconverged_us = Some(unready_us + waited_us);
        self.await_clients().await;
    }

    /// Heals all faults, resumes paused nodes and starts stopped ones.
    async fn heal_all(self: &Arc<Self>, result: &mut Convergence) {
        self.heal_and_revive().await;
        result.is_fully_healed = true;
    }

    /// Restores an existing lab to its initial state. Does nothing for the case's own lab.
    pub(crate) async fn restore_existing_lab(&self) {
        if self.lab.existing().is_some() {
            self.heal_and_revive().await;
        }
    }

    async fn heal_and_revive(&self) {
        let Some(existing) = self.lab.existing() else {
            self.heal(Vec::new()).await;
            return self.revive_nodes(None).await;
        };
        if let Ok(now) = self.lab.status().await {
            for (text, request) in existing.restore_requests(&now) {
                self.run_final_action(&text, request).await;
            }
        }
    }

    /// Heals, resumes and starts only the selected nodes, and returns them.
    async fn heal_core(self: &Arc<Self>, selectors: &[String]) -> Vec<NodeId> {
        let status = self.lab.status().await;
        let core = match status.and_then(|status| select::nodes(&status, selectors)) {
            Ok(core) => core,
            Err(failure) => {
                let step = ("final".to_owned(), failure.cause);
                self.records().facts.steps.failed.push(step);
                return Vec::new();
            }
        };
        self.heal(core.iter().map(NodeId::to_string).collect())
            .await;
        self.revive_nodes(Some(&core)).await;
        core
    }

    /// Returns true if a fault is active that starting and resuming the nodes would not end, such
    /// as one on an application or one that the user's command injected.
    async fn has_faults_restart_leaves(&self) -> bool {
        self.lab.status().await.is_ok_and(|status| {
            let mut faults = status.faults.iter();
            faults.any(|fault| !fault.what.is_of_process() || fault.nodes.is_empty())
        })
    }

    /// Returns the nodes that need not serve.
    pub(crate) fn excused_nodes(&self) -> Vec<NodeId> {
        let setup = self.records().facts.setup.clone();
        let server_log = |node| self.lab.server_log(node);
        self.lab
            .events
            .with(|events| exits::excused_nodes(&setup, events, &server_log))
    }

    /// Returns the nodes that must serve: those in `only` (or all) that are not excused.
    fn required_nodes(&self, status: &Status, only: Option<&[NodeId]>) -> Vec<NodeId> {
        let excused = self.excused_nodes();
        let nodes = status.nodes.iter().map(|node| node.id);
        nodes
            .filter(|id| is_required(*id, only, &excused))
            .collect()
    }

    async fn heal(&self, core: Vec<String>) {
        if !self.plan.may_leave_faults() && !self.has_faults_restart_leaves().await {
            return;
        }
        let text = if core.is_empty() {
            "heal".to_owned()
        } else {
            format!("heal core {}", core.join(","))
        };
        self.run_final_action(
            &text,
            Request::Fault(FaultRequest::Heal(HealRequest {
                what: None,
                core,
                wait: false,
            })),
        )
        .await;
    }

    /// Resumes paused nodes and starts those that are down.
    async fn revive_nodes(&self, only: Option<&[NodeId]>) {
        let Ok(status) = self.lab.status().await else {
            return;
        };
        let in_state = |state: NodeState| -> Vec<String> {
            let nodes = status.nodes.iter().filter(|node| node.state == state);
            let selected = nodes.filter(|node| only.is_none_or(|only| only.contains(&node.id)));
            selected.map(|node| node.id.to_string()).collect()
        };
        let (paused, down) = (in_state(NodeState::Paused), in_state(NodeState::Down));
        if !paused.is_empty() {
            let text = format!("resume {}", paused.join(" "));
            self.run_final_action(
                &text,
                Request::Fault(FaultRequest::Resume(ResumeRequest { nodes: paused })),
            )
            .await;
        }
        if !down.is_empty() {
            let text = format!("start {}", down.join(" "));
            self.run_final_action(
                &text,
                Request::Fault(FaultRequest::Start(StartRequest { nodes: down })),
            )
            .await;
        }
    }

    /// Sends a request to the supervisor and records it in the schedule as a `final` step.
    async fn run_final_action(&self, text: &str, request: Request) {
        let t_us = self.lab.timeline_now_us();
        let _activity = self.lab.progress.begin(text);
        let done = self.lab.call::<Value>(request).await;
        let line = ScheduleLine {
            t_us,
            step: "final".to_owned(),
            do_: text.into(),
            resolved: text.into(),
            ok: done.is_ok(),
            text: done.map_or_else(|failure| failure.cause, |_| "done".to_owned()),
        };
        self.show(&line);
        self.records().schedule.push(line);
    }

    /// Waits until these nodes (or all) serve under one leader and have reached the zxid at which
    /// that leader was first observed. Returns the elapsed microseconds, or `None` on timeout.
    ///
    /// The leader may be outside the core, as long as the core nodes can follow it. Without the
    /// user's `limit`, the wait lasts as long as the settings allow, or a server loads its data.
    pub(crate) async fn wait_converged(
        &self,
        only: Option<&[NodeId]>,
        limit: Option<Duration>,
    ) -> Option<u64> {
        self.poll_until_converged(only, limit, &mut 0).await
    }

    /// Like [`Self::wait_converged`], but also sets `unready_us` to the elapsed time at the last
    /// request whose status showed that the nodes had not converged.
    async fn poll_until_converged(
        &self,
        only: Option<&[NodeId]>,
        limit: Option<Duration>,
        unready_us: &mut u64,
    ) -> Option<u64> {
        let begin = self.lab.timeline_now_us();
        let mut goal: Option<(i64, HexZxid)> = None;
        let mut asked_after_us = 0;
        let has_writes = OpMix::parse(&self.plan.mix).is_ok_and(|mix| mix.has_writes());
        loop {
            let asked = Instant::now();
            // Apache ZooKeeper's followers reach a new leader's first zxid only with a write.
            if let Some((_, zxid)) = &mut goal
                && Zxid(zxid.0).counter() == 0
                && (self.load.is_stopped() || !has_writes)
            {
                *zxid = HexZxid::default();
            }

            let status = tokio::select! {
                status = self.lab.status() => status,
                () = self.await_sessions_after_late_status(only) => {
                    return Some(self.lab.timeline_now_us() - begin);
                }
            };
            if let Ok(status) = status
                && has_converged(&status, &self.required_nodes(&status, only), &mut goal)
            {
                self.sample(&status);
                return Some(self.lab.timeline_now_us() - begin);
            }

            *unready_us = asked_after_us;
            let is_over = match limit {
                Some(limit) => self.has_timed_out(begin, limit),
                None => self.has_stalled(begin, self.converge_timeout()).await,
            };
            if is_over {
                return None;
            }
            // Servers that are slow to respond need the CPU for their recovery.
            sleep(asked.elapsed().clamp(POLL_INTERVAL, POLL_INTERVAL * 10)).await;
            asked_after_us = self.lab.timeline_now_us() - begin;
        }
    }

    /// Completes if a status request is late and these nodes (or all) accept sessions.
    async fn await_sessions_after_late_status(&self, only: Option<&[NodeId]>) {
        sleep(STATUS_LATE_AFTER).await;
        if !self.all_accept_sessions(only).await {
            std::future::pending::<()>().await;
        }
    }

    /// Returns true if each required node creates a session. That is a write, which a node applies
    /// only if it has a quorum and has caught up, so it shows as much as a status.
    async fn all_accept_sessions(&self, only: Option<&[NodeId]>) -> bool {
        // The addresses of pods are out of this process's reach.
        if self.lab.cluster().is_some() {
            return false;
        }
        let Ok(mut info) = self.lab.call::<LabInfo>(Request::Info).await else {
            return false;
        };
        let excused = self.excused_nodes();
        (info.nodes).retain(|node| is_required(node.id, only, &excused));
        let addresses = info.addresses().unwrap_or_default().into_iter();
        let attempts = addresses.map(|one| readiness::accepts_session(one, SESSION_PROBE_TIMEOUT));
        let results = JoinSet::from_iter(attempts).join_all().await;
        !results.is_empty() && !results.contains(&false)
    }

    /// Returns true if a required node does not report its zxid, although all of them serve.
    async fn is_zxid_unobservable(&self, only: Option<&[NodeId]>) -> bool {
        let Ok(status) = self.lab.status().await else {
            return false;
        };
        let required = self.required_nodes(&status, only);
        let lacks_zxid = |node: &NodeStatus| required.contains(&node.id) && node.zxid.is_none();
        status.nodes.iter().any(lacks_zxid) && self.all_accept_sessions(only).await
    }

    /// Stops the workload and compares the data trees once the `healed` nodes (or all) serve at the
    /// same zxid. A difference counts even if a node is missing, but equality does not.
    pub(crate) async fn compare_trees(&self, healed: Option<&[NodeId]>) -> TreeComparison {
        let failover = Duration::from_micros(self.allowed().failover_us);
        let compared = self.compare_trees_within(healed, TREE_COMPARE_TIMEOUT.max(failover));
        compared.await.0
    }

    /// Like [`Self::compare_trees`], but also returns how many microseconds the nodes took to reach
    /// the same zxid. `timeout` applies to that time, and not to the lab's reading of the trees.
    async fn compare_trees_within(
        &self,
        healed: Option<&[NodeId]>,
        timeout: Duration,
    ) -> (TreeComparison, Option<u64>) {
        let _activity = self.lab.progress.begin("comparing the data trees");
        self.load.stop();

        let begin = Instant::now();
        let begin_us = self.lab.timeline_now_us();
        let session_timeout = Duration::from_micros(self.plan.session_timeout_us);
        let mut level_after_us = None;
        let mut failure = TreeComparison::Unknown;
        loop {
            // The time that the servers take to respond does not count against them.
            let elapsed_us = self.lab.timeline_now_us() - begin_us;

            // The expiry of an abandoned session spoils a reading, which may take any time. The last
            // reading therefore starts when all such sessions have ended.
            let settled = timeout.max(TREE_COMPARE_TIMEOUT) + session_timeout;
            let is_last_reading =
                level_after_us.is_some_and(|us| self.has_timed_out(begin_us + us, settled));

            if let Ok(mut status) = self.lab.status().await {
                let all = status.clone();
                let required = self.required_nodes(&status, healed);
                let is_complete = retain_comparable_nodes(&mut status, &required);
                let is_level = status
                    .nodes
                    .windows(2)
                    .all(|pair| pair[0].zxid == pair[1].zxid);
                level_after_us = level_after_us.or((is_complete && is_level).then_some(elapsed_us));

                match self.compare(&status).await {
                    Some(TreeComparison::Equal(..)) if !is_complete => {}
                    Some(error @ TreeComparison::Unreadable(_)) => failure = error,
                    Some(trees) => {
                        self.sample(&all);
                        if matches!(trees, TreeComparison::Different(..)) {
                            self.records()
                                .facts
                                .data
                                .different_trees
                                .get_or_insert_with(|| trees.clone());
                        }
                        return (trees, level_after_us.or(Some(elapsed_us)));
                    }
                    None if begin.elapsed() > PAUSE_APPS_AFTER => self.pause_apps(&status).await,
                    None => {}
                }
            }

            if is_last_reading || level_after_us.is_none() && self.has_timed_out(begin_us, timeout)
            {
                return (failure, level_after_us);
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn compare(&self, status: &Status) -> Option<TreeComparison> {
        if let Some(cluster) = self.lab.cluster() {
            return cluster.compare_trees(status).await;
        }

        let status = &self.with_workload_ports(status).await;
        let login = self.lab.login();
        let trees = trees::compare(status, "/", &login).await?;
        let Some(root) = self.load.root() else {
            return Some(trees);
        };

        let starts = self.current_facts().await.lab.starts;
        let mut configs = starts.iter().map(|start| start.config.as_ref());
        let scope = trees::MetadataScope {
            root: root.to_owned(),
            has_only_global_sessions: configs
                .all(|config| config.is_some_and(|config| !config.has_local_sessions)),
            login,
        };
        Some(trees::compare_metadata(status, trees, &scope).await)
    }

    /// Replaces each address that leads to the relay, where a reader would count as an application.
    async fn with_workload_ports(&self, status: &Status) -> Status {
        let mut status = status.clone();
        let info = self.lab.call::<LabInfo>(Request::Info).await;
        let Some(relay) = info.ok().and_then(|info| info.relay) else {
            return status;
        };

        for node in &mut status.nodes {
            let mut ports = relay.hosts.iter().zip(&relay.load);
            if let Some((_, own)) = ports.find(|(shared, _)| **shared == node.addr) {
                node.addr.clone_from(own);
            }
        }
        status
    }

    /// Pauses the running applications of the case's own lab, so that they stop writing.
    async fn pause_apps(&self, status: &Status) {
        let running = status.apps.iter().filter(|app| app.state == "running");
        let nodes: Vec<String> = running.map(|app| app.name.clone()).collect();
        if !nodes.is_empty() && self.lab.existing().is_none() {
            let text = format!("pause {}", nodes.join(" "));
            let pause = FaultRequest::Pause(PauseRequest {
                nodes,
                for_ms: None,
                wait: false,
            });
            self.run_final_action(&text, Request::Fault(pause)).await;
        }
    }
}

fn is_required(id: NodeId, only: Option<&[NodeId]>, excused: &[NodeId]) -> bool {
    only.is_none_or(|only| only.contains(&id)) && !excused.contains(&id)
}

/// Keeps the serving nodes that are required or have caught up with the leader. Returns true if all
/// required nodes serve. A leader that accepts no clients cannot be read, and is left out.
fn retain_comparable_nodes(status: &mut Status, required: &[NodeId]) -> bool {
    let leader = status
        .nodes
        .iter()
        .find(|node| Some(node.id) == status.leader);
    let newest = leader.and_then(|leader| leader.zxid);
    status.nodes.retain(|node| node.state == NodeState::Serving);
    let serves = |id: &NodeId| status.nodes.iter().any(|node| node.id == *id);
    let is_complete = required.iter().all(serves);
    status.nodes.retain(|node| match node.zxid {
        None => !node.is_leader(),
        zxid => required.contains(&node.id) || zxid == newest,
    });
    is_complete
}

/// Returns true if the nodes serve under one leader and have reached `goal`. Sets `goal` to the
/// leader's epoch and zxid when a leader is first observed.
fn has_converged(status: &Status, nodes: &[NodeId], goal: &mut Option<(i64, HexZxid)>) -> bool {
    let is_selected = |node: &&NodeStatus| nodes.contains(&node.id);
    let leader = status.leader;
    let Some(leader) = status.nodes.iter().find(|node| Some(node.id) == leader) else {
        return false;
    };
    let Some(epoch) = leader.epoch else {
        return false;
    };
    // A new epoch resets the goal.
    if goal.is_none_or(|(of, _)| of != epoch) {
        // A leader that accepts no clients (`leaderServes=no`) does not report its zxid.
        let newest = || status.nodes.iter().filter_map(|node| node.zxid).max();
        *goal = Some((epoch, leader.zxid.or_else(newest).unwrap_or_default()));
    }
    let wanted = goal.map(|(_, zxid)| zxid).unwrap_or_default();
    status.quorum
        && status.nodes.iter().filter(is_selected).all(|node| {
            node.state == NodeState::Serving
                && (node.is_leader() == (node.id == leader.id))
                && node.zxid.map_or(node.is_leader(), |zxid| zxid >= wanted)
        })
}
