//! Process faults in a cluster: terminates servers, keeps them down and lets Kubernetes start them.
//!
//! Deleting a pod always sends SIGTERM first, even with `--force`, so a kill happens from inside
//! the container. The pod is deleted right afterwards, which keeps the kubelet from restarting the
//! container. A finalizer keeps the deleted pod's object, and thus prevents its replacement, until
//! the outage ends.

use std::sync::Arc;
use std::time::Duration;

use nix::sys::signal::Signal;
use serde_json::json;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::process::Child;
use tokio::task::JoinSet;
use tokio::time::timeout;
use zklab_base::clock::now_us;
use zklab_base::error::{ErrorContext, Exit, LabError};
use zklab_base::event::FaultKind;
use zklab_base::id::NodeId;
use zklab_ensemble::cluster::faults::Fault;
use zklab_ensemble::cluster::progress::START_TIMEOUT;
use zklab_ensemble::cluster::select;
use zklab_ensemble::cluster::status::{NodeState, Status};
use zklab_ensemble::fault::action::{ActionReport, NodeAction};

use super::kubectl;
use super::lab::ClusterLab;
use super::protocol::AgentRequest;
use super::state::ClusterState;
use super::support::unsupported;

/// Maximum time from the end of an outage until the new server responds.
pub(super) const POD_START_TIMEOUT: Duration = Duration::from_secs(180);
/// Maximum time that a step waits for a new server to join. It exceeds the usual DNS cache time.
const REJOIN_TIMEOUT: Duration = Duration::from_secs(90);
/// Maximum time for a kill to be prepared, or to take effect.
const KILL_TIMEOUT: Duration = Duration::from_secs(20);
/// A graceful stop that takes longer than this is reported.
const SLOW_STOP: Duration = Duration::from_secs(10);
/// Kubernetes' default for `terminationGracePeriodSeconds`.
const DEFAULT_GRACE_SECONDS: u64 = 30;

/// Prints `ready`, waits for a line, and sends SIGKILL to all other processes of the container.
///
/// The kernel discards a SIGKILL that a container sends to its own first process. It does kill that
/// process for exceeding a CPU time limit, which `prlimit` sets to 0.
const KILL_SCRIPT: &str = r#"echo ready; read -r line || exit 1
for process in /proc/[0-9]*; do
    pid=${process#/proc/}
    [ "$pid" != $$ ] && [ "$process/ns/mnt" -ef /proc/$$/ns/mnt ] || continue
    if [ "$pid" = 1 ]; then prlimit --pid 1 --cpu=0:0; else kill -9 "$pid" 2>/dev/null; fi
done"#;

/// Commands that have started and wait for their input, so that they act without delay.
struct PreparedTermination {
    node: NodeId,
    pod_uid: String,
    /// The shell in the server's container, unless the server is stopped gracefully.
    kill: Option<Child>,
    delete: Child,
}

/// Waits for all tasks, and returns their results or the first error.
async fn join_all<T: 'static>(tasks: JoinSet<Result<T, LabError>>) -> Result<Vec<T>, LabError> {
    tasks.join_all().await.into_iter().collect()
}

/// Options for terminating the servers of one step.
#[derive(Clone, Copy)]
pub(super) struct OutageMode {
    /// Whether the servers are killed instead of stopped gracefully.
    pub(super) is_abrupt: bool,
    /// Whether only one server is down at a time.
    pub(super) is_rolling: bool,
}

impl OutageMode {
    pub(super) const KILL: Self = Self {
        is_abrupt: true,
        is_rolling: false,
    };
    pub(super) const STOP: Self = Self {
        is_abrupt: false,
        is_rolling: false,
    };
}

impl ClusterLab {
    /// Kills or stops nodes. They stay down for `down_ms`, or else until they are started.
    pub(super) async fn stop_nodes(
        self: &Arc<Self>,
        selectors: &[String],
        kind: FaultKind,
        down_ms: Option<u64>,
    ) -> Result<ActionReport, LabError> {
        let _exclusive = self.outage_lock.lock().await;
        let status = self.status();
        let nodes = select::nodes(&status, selectors)?;
        let is_abrupt = kind == FaultKind::Kill;
        let ids = self.terminate(&nodes, kind, is_abrupt).await?;
        self.heal_later(ids, down_ms);
        let is_down = |id: NodeId| status.nodes[id.index()].state == NodeState::Down;
        let mut report = self.action_report(&status, &nodes, |id| match is_down(id) {
            true => "is already down".to_owned(),
            false if is_abrupt => format!("killed in pod {}", self.target.pod_name(id)),
            false => format!("stopped in pod {}", self.target.pod_name(id)),
        });
        let unaffected = nodes.iter().filter(|id| is_down(**id));
        report.unaffected = unaffected.map(NodeId::to_string).collect();
        Ok(report)
    }

    /// Ends the nodes' outages, and waits until their servers respond.
    pub(super) async fn start_nodes(&self, selectors: &[String]) -> Result<ActionReport, LabError> {
        let status = self.status();
        let nodes = select::nodes(&status, selectors)?;
        self.bring_up(&nodes).await?;
        Ok(self.action_report(&status, &nodes, |_| "is running".to_owned()))
    }

    /// Replaces the nodes' pods: all at once, or one at a time with the leader last.
    pub(super) async fn restart_nodes(
        self: &Arc<Self>,
        selectors: &[String],
        mode: OutageMode,
    ) -> Result<ActionReport, LabError> {
        let status = self.status();
        let mut nodes = select::nodes(&status, selectors)?;
        nodes.sort_by_key(|id| Some(*id) == status.leader);

        for group in nodes.chunks(if mode.is_rolling {
            1
        } else {
            nodes.len().max(1)
        }) {
            let exclusive = self.outage_lock.lock().await;
            self.terminate(group, FaultKind::Restart, mode.is_abrupt)
                .await?;
            drop(exclusive);
            self.bring_up(group).await?;

            let id = group[0];
            let serves =
                |state: &ClusterState| state.node(id).is_serving() && state.status().quorum;
            let limit = self.scale_timeout(START_TIMEOUT);
            if mode.is_rolling && !self.wait_until(limit, serves).await {
                let cause = format!(
                    "{id} did not resume serving within {} s, so the remaining nodes were not \
                     restarted",
                    limit.as_secs()
                );
                return Err(LabError::new(Exit::Missed, cause));
            }
        }
        Ok(self.action_report(&status, &nodes, |_| "restarted in a new pod".to_owned()))
    }

    /// Waits for the servers whose outage has ended. In a lab they return within milliseconds, so a
    /// step that did not wait would hit more servers at once than the scenario specifies.
    pub(crate) async fn await_returning_nodes(&self) {
        let returning = |id: &NodeId| self.state.borrow().node(*id).is_returning;
        let nodes: Vec<NodeId> = self.target.nodes().filter(returning).collect();
        if let Err(error) = self.await_servers(&nodes).await {
            self.record_error(error);
            // The case ends, and no step may run until then.
            return std::future::pending().await;
        }
        let have_joined = |state: &ClusterState| {
            let can_join = state.is_majority(|node| node.is_up)
                && !state.faults.iter().any(|fault| fault.what.is_of_network());
            let is_joining = |id: &NodeId| state.node(*id).is_returning && state.node(*id).is_up;
            !can_join || !nodes.iter().any(is_joining)
        };
        if !self.wait_until(REJOIN_TIMEOUT, have_joined).await {
            for id in nodes {
                self.update(|state| state.node_mut(id).is_returning = false);
            }
        }
    }

    /// Lets Kubernetes replace the pod of an outage, unless the outage has already ended.
    pub(super) async fn end_outage(&self, outage: &Fault) -> Result<(), LabError> {
        if !self.update(|state| state.fault_off(now_us(), &outage.id)) {
            return Ok(());
        }
        for id in &outage.nodes {
            self.update(|state| state.node_mut(*id).is_returning = true);
            self.scope.release_pod(&self.target.pod_name(*id)).await?;
        }
        Ok(())
    }

    async fn bring_up(&self, nodes: &[NodeId]) -> Result<(), LabError> {
        let is_outage = |fault: &Fault| {
            fault.what.ends_processes() && fault.nodes.iter().any(|id| nodes.contains(id))
        };
        self.heal_matching(is_outage).await?;
        self.await_servers(nodes).await
    }

    /// Waits until each server responds or crashes. A crash is left to the verdict.
    async fn await_servers(&self, nodes: &[NodeId]) -> Result<(), LabError> {
        for &id in nodes {
            let crashes = self.state.borrow().node(id).crash_count;
            let is_settled = |state: &ClusterState| {
                let is_held = |fault: &Fault| fault.what.ends_processes() && fault.nodes == [id];
                let node = state.node(id);
                node.is_up || node.crash_count > crashes || state.faults.iter().any(is_held)
            };
            if !self.wait_until(POD_START_TIMEOUT, is_settled).await && crashes == 0 {
                return Err(LabError::environment(format!(
                    "the server in the new pod {} did not respond within {} s: {}",
                    self.target.pod_name(id),
                    POD_START_TIMEOUT.as_secs(),
                    self.state.borrow().node(id).pending_reason
                )));
            }
        }
        Ok(())
    }

    /// Terminates the nodes that are running, and returns the ids of their faults.
    async fn terminate(
        self: &Arc<Self>,
        nodes: &[NodeId],
        kind: FaultKind,
        is_abrupt: bool,
    ) -> Result<Vec<String>, LabError> {
        let is_up = |id: &NodeId| self.state.borrow().node(*id).is_up;
        let all = self.target.nodes();
        let down_afterwards = all.filter(|id| nodes.contains(id) || !is_up(id)).count();
        self.target.check_pods_down(down_afterwards)?;
        let mut preparations = JoinSet::new();
        for id in nodes.iter().copied().filter(is_up) {
            preparations.spawn(Arc::clone(self).prepare(id, is_abrupt));
        }
        let (unchanged, prepared) =
            tokio::join!(self.target.check_unchanged(), join_all(preparations));
        let mut terminations = JoinSet::new();
        for prepared in unchanged.and(prepared)? {
            terminations.spawn(Arc::clone(self).complete(prepared, kind));
        }
        let ids = join_all(terminations).await?;
        self.publish_addresses().await?;
        Ok(ids)
    }

    async fn prepare(
        self: Arc<Self>,
        node: NodeId,
        is_abrupt: bool,
    ) -> Result<PreparedTermination, LabError> {
        let (kubectl, pod) = (&self.target.kubectl, self.target.pod_name(node));
        let pod_uid = self.state.borrow().node(node).pod_uid().to_owned();
        let start_shell = async {
            match is_abrupt {
                true => self.start_kill_shell(&pod).await.map(Some),
                false => Ok(None),
            }
        };
        let path = format!("/api/v1/namespaces/{}/pods/{pod}", kubectl.namespace);
        let delete = kubectl.spawn_with_input(&["delete", "--raw", &path, "--filename=-"])?;
        let (held, kill) = tokio::join!(self.scope.hold_pod(&pod, &pod_uid), start_shell);
        Ok(PreparedTermination {
            node,
            pod_uid,
            kill: held.and(kill)?,
            delete,
        })
    }

    async fn start_kill_shell(&self, pod: &str) -> Result<Child, LabError> {
        let container = self.target.container_arg();
        let exec = [
            "exec",
            "--stdin",
            pod,
            &container,
            "--",
            "sh",
            "-c",
            KILL_SCRIPT,
        ];
        let mut shell = self.target.kubectl.spawn_with_input(&exec)?;

        let stdout = shell
            .stdout
            .as_mut()
            .expect("the standard output is a pipe");
        let first_line = timeout(KILL_TIMEOUT, BufReader::new(stdout).lines().next_line()).await;
        let cannot = || format!("failed to start a shell in pod {pod}");
        if first_line.doing(cannot)?.doing(cannot)?.is_none() {
            kubectl::finish(shell, &format!("exec {pod}")).await?;
            return Err(LabError::environment(cannot()));
        }
        Ok(shell)
    }

    /// Terminates one server, deletes its pod, and returns the id of the fault.
    async fn complete(
        self: Arc<Self>,
        mut prepared: PreparedTermination,
        kind: FaultKind,
    ) -> Result<String, LabError> {
        let node = prepared.node;
        let pod = self.target.pod_name(prepared.node);
        let options = json!({
            "apiVersion": "v1",
            "kind": "DeleteOptions",
            "preconditions": {"uid": prepared.pod_uid},
        });
        let options = options.to_string();
        let summary = format!("delete pod {pod}");

        self.update(|state| state.begin_termination(node));
        if let Some(shell) = prepared.kill.as_mut() {
            let stdin = shell.stdin.as_mut().expect("the standard input is a pipe");
            let sent = stdin.write_all(b"\n").await;
            sent.doing(|| format!("lost the shell in pod {pod}"))?;
            let Some(at_us) = self.await_exit(node, KILL_TIMEOUT).await? else {
                // The process may have a CPU time limit of 0 by now, so its pod must be replaced.
                kubectl::send_and_finish(prepared.delete, &options, &summary).await?;
                return Err(unsupported(format!(
                    "the server in pod {pod} could not be killed from inside its container"
                )));
            };
            let id = self.record_outage(node, kind, Signal::SIGKILL, (at_us, at_us));
            kubectl::send_and_finish(prepared.delete, &options, &summary).await?;
            return Ok(id);
        }

        let grace = self.target.pod_spec["terminationGracePeriodSeconds"].as_u64();
        let limit = Duration::from_secs(grace.unwrap_or(DEFAULT_GRACE_SECONDS)) + KILL_TIMEOUT;
        let begin_us = now_us();
        kubectl::send_and_finish(prepared.delete, &options, &summary).await?;
        let exit_us = self.await_exit(node, limit).await?.ok_or_else(|| {
            LabError::environment(format!("Kubernetes did not stop the deleted pod {pod}"))
        })?;

        let took = Duration::from_micros(exit_us.saturating_sub(begin_us));
        if took > SLOW_STOP {
            let note = format!(
                "stopping pod {pod} took {} s, which delayed the plan; a server of zkd's chart \
                 keeps running while the quorum needs it, so use `kill` for a sudden outage",
                took.as_secs()
            );
            self.update(|state| state.note_difference(note));
        }
        Ok(self.record_outage(node, kind, Signal::SIGTERM, (begin_us, exit_us)))
    }

    /// Returns the time at which the node's port closed, or `None` after `limit`.
    async fn await_exit(&self, node: NodeId, limit: Duration) -> Result<Option<u64>, LabError> {
        let exit = self.agent.call_and_wait(AgentRequest::AwaitExit(node));
        let exit_us = timeout(limit, exit).await.ok().transpose()?;
        Ok(exit_us.map(|us| self.agent.to_host_time(us)))
    }

    fn record_outage(
        &self,
        node: NodeId,
        kind: FaultKind,
        signal: Signal,
        (begin_us, exit_us): (u64, u64),
    ) -> String {
        let verb = match kind {
            FaultKind::Kill => "kill",
            FaultKind::Stop => "stop",
            _ => "restart",
        };
        let description = format!(
            "{verb} {node} (pod {}, {signal})",
            self.target.pod_name(node)
        );

        self.update(|state| {
            let is_chaos = |fault: &Fault| !fault.what.ends_processes();
            if self.plan.lab.profile.is_some() || state.faults.iter().any(is_chaos) {
                let difference = "Chaos Mesh faults may not apply to a pod that was replaced";
                state.note_difference(difference.to_owned());
            }

            let fault = state.new_fault(kind, description, vec![node]);
            let id = fault.id.clone();
            state.fault_on(begin_us, fault);
            state.complete_termination(exit_us, node, signal as i32);
            id
        })
    }

    /// Builds the report of an action on `nodes`. `before` is the status before the action.
    pub(super) fn action_report(
        &self,
        before: &Status,
        nodes: &[NodeId],
        describe: impl Fn(NodeId) -> String,
    ) -> ActionReport {
        let now = self.status();
        let action = |id: &NodeId| NodeAction {
            id: *id,
            text: describe(*id),
            ms: None,
            leader: before.leader == Some(*id),
            pid: now.nodes[id.index()].pid,
        };
        ActionReport {
            v: 1,
            cmd: String::new(),
            lab: now.lab.clone(),
            nodes: nodes.iter().map(action).collect(),
            apps: Vec::new(),
            unaffected: Vec::new(),
            quorum: now.quorum,
            have: now.have,
            need: now.need,
            writes_paused_ms: None,
            warnings: Vec::new(),
            exit: Exit::Ok,
        }
    }
}
