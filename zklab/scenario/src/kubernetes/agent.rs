//! The part of zklab that runs in the Job: probes the servers and runs the workload.
//!
//! A replaced pod has a new address, and DNS may return the old one for a long time. The clients
//! therefore connect to one loopback port per node, which forwards to the node's current pod.

use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, Write};
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::{Arc, OnceLock};
use std::thread;
use std::time::Duration;

use serde::Serialize;
use serde_json::Value;
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::{Mutex, mpsc, watch};
use tokio::time::{sleep, timeout};
use zkd_proto::prng::Prng;
use zklab_base::clock::now_us;
use zklab_base::error::{ErrorContext, Exit, LabError};
use zklab_base::id::NodeId;
use zklab_ensemble::cluster::status::Status;
use zklab_ensemble::load::monitors::{MonitorConfig, Monitors};
use zklab_ensemble::load::session_log::SessionRecorder;
use zklab_ensemble::load::{self, ClientKind, LoadConfig, LoadHandle, OpMix, SubtreeClient};
use zklab_net::links::UnconnectedSocket;
use zklab_net::probe::login::Login;
use zklab_net::probe::{self, four_letter};

use super::protocol::{
    AgentMessage, AgentRequest, HISTORY_FILE, NumberedRequest, PodAddress, ProbeReport, VERSION,
    WorkloadResult, WorkloadSpec,
};
use super::runtime;
use crate::artifacts::facts::TreeComparison;
use crate::observe::host_monitor::HostMonitor;
use crate::observe::trees;
use crate::workload::LOAD_MAX;

/// Hidden subcommand of the agent. Its argument is `serve`, or `wait` for the Job's main process.
pub const AGENT: &str = "__kubernetes-agent";
/// File that the agent touches at every request, and removes when it exits.
const HEARTBEAT_FILE: &str = "/scratch/heartbeat";
/// Time without a request after which the agent cleans up and exits.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// Time without a request after which the Job ends. It allows for the agent's cleanup.
const JOB_IDLE_TIMEOUT: Duration = Duration::from_secs(120);
/// Interval between two probes of a node.
const PROBE_INTERVAL: Duration = Duration::from_millis(100);
/// Timeout of a probe. A server that exceeds it is recorded as not serving.
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);
/// Timeout of a connection to a pod, whose address may no longer exist.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// Interval between two probes of a server that is about to exit.
const EXIT_PROBE_INTERVAL: Duration = Duration::from_millis(2);
/// Time that the workload gets to close its sessions before its znodes are deleted.
const WORKLOAD_STOP_TIMEOUT: Duration = Duration::from_secs(5);
/// Capacity of the queues of requests and messages. A sender waits while its queue is full.
const QUEUE_CAPACITY: usize = 256;

/// State that the agent's tasks share.
struct Agent {
    messages: mpsc::Sender<AgentMessage>,
    /// The current address of each node.
    pods: watch::Sender<Vec<Option<PodAddress>>>,
    /// The loopback address that forwards to each node.
    forwarders: OnceLock<Vec<SocketAddr>>,
    workload: LoadHandle,
    /// Locked while the workload runs.
    workload_lock: Mutex<()>,
    /// Set to true to cancel the workload.
    cancel: watch::Sender<bool>,
    /// Set once the workload's znodes have been deleted.
    deleted: OnceLock<()>,
    /// Set when zklab has disconnected, so that addresses are no longer updated.
    orphaned: OnceLock<()>,
}

/// Entry point of the Job's processes.
///
/// # Errors
/// Fails if the Job's volume is not writable or a thread cannot be started.
pub fn run_agent(mode: &str) -> Result<(), LabError> {
    let result = match mode {
        "wait" => wait_for_agent(),
        _ => runtime().and_then(|runtime| runtime.block_on(serve())),
    };
    result.inspect_err(|error| eprintln!("{error}"))
}

/// Keeps the Job's container running until the agent has exited or receives no more requests.
fn wait_for_agent() -> Result<(), LabError> {
    File::create(HEARTBEAT_FILE).doing(|| format!("cannot create {HEARTBEAT_FILE}"))?;
    while let Ok(touched) = fs::metadata(HEARTBEAT_FILE).and_then(|file| file.modified())
        && touched.elapsed().unwrap_or_default() < JOB_IDLE_TIMEOUT
    {
        thread::sleep(PROBE_INTERVAL);
    }
    Ok(())
}

async fn serve() -> Result<(), LabError> {
    let (messages, mut requests) = start_standard_streams()?;
    let agent = Arc::new(Agent {
        messages,
        pods: watch::Sender::default(),
        forwarders: OnceLock::new(),
        workload: LoadHandle::default(),
        workload_lock: Mutex::default(),
        cancel: watch::Sender::default(),
        deleted: OnceLock::new(),
        orphaned: OnceLock::new(),
    });

    while let Ok(Some(NumberedRequest { id, request })) =
        timeout(IDLE_TIMEOUT, requests.recv()).await
    {
        fs::write(HEARTBEAT_FILE, ".").doing(|| format!("cannot write {HEARTBEAT_FILE}"))?;
        let agent = Arc::clone(&agent);
        tokio::spawn(async move {
            let result = agent.handle(request).await;
            agent.send(AgentMessage::Response { id, result }).await;
        });
    }

    agent.orphaned.get_or_init(|| ());
    let deleted = agent.delete_znodes().await;
    // If the file remains, the Job ends after its timeout.
    let _ = fs::remove_file(HEARTBEAT_FILE);
    deleted
}

type StandardStreams = (mpsc::Sender<AgentMessage>, mpsc::Receiver<NumberedRequest>);

/// Starts the threads that write messages to stdout and read requests from stdin.
fn start_standard_streams() -> Result<StandardStreams, LabError> {
    let (message_sender, mut messages) = mpsc::channel::<AgentMessage>(QUEUE_CAPACITY);
    let (request_sender, requests) = mpsc::channel(QUEUE_CAPACITY);
    let write = move || {
        while let Some(message) = messages.blocking_recv()
            && let Ok(line) = serde_json::to_string(&message)
            && writeln!(io::stdout(), "{line}").is_ok()
        {}
    };
    let read = move || {
        let mut lines = io::stdin().lines();
        while let Some(Ok(line)) = lines.next()
            && let Ok(request) = serde_json::from_str(&line)
            && request_sender.blocking_send(request).is_ok()
        {}
    };
    let started = (thread::Builder::new().spawn(write)).and(thread::Builder::new().spawn(read));
    started.doing(|| "cannot start a thread".to_owned())?;
    Ok((message_sender, requests))
}

fn encode(response: impl Serialize) -> Result<Value, LabError> {
    serde_json::to_value(response).doing(|| "cannot encode a response".to_owned())
}

fn dial(to: SocketAddr) -> io::Result<UnconnectedSocket> {
    let socket = match to {
        SocketAddr::V4(_) => TcpSocket::new_v4(),
        SocketAddr::V6(_) => TcpSocket::new_v6(),
    };
    socket.map(|socket| UnconnectedSocket { socket, to })
}

/// Reads the workload's root znode from the header of the history.
fn workload_root() -> Option<String> {
    let history = BufReader::new(File::open(HISTORY_FILE).ok()?);
    let header: Value = serde_json::from_str(&history.lines().next()?.ok()?).ok()?;
    header["root"].as_str().map(str::to_owned)
}

impl Agent {
    async fn handle(self: &Arc<Self>, request: AgentRequest) -> Result<Value, LabError> {
        match request {
            AgentRequest::Hello { node_count } => {
                self.start_nodes(node_count).await?;
                encode(VERSION)
            }
            AgentRequest::ReadClock => encode(now_us()),
            AgentRequest::SetAddresses(pods) => {
                self.pods.send_replace(pods);
                encode(())
            }
            AgentRequest::AwaitExit(node) => encode(self.await_exit(node).await),
            AgentRequest::ListWorkloadRoots => {
                let mut client = self.subtree_client();
                let roots = client.list_workload_roots().await;
                client.close().await;
                encode(roots.unwrap_or_default())
            }
            AgentRequest::RunWorkload(spec) => encode(self.run_workload(spec).await?),
            AgentRequest::StopWorkload => {
                self.workload.stop();
                encode(())
            }
            AgentRequest::CompareTrees(status) => encode(self.compare_trees(*status).await),
            AgentRequest::DeleteZnodes => encode(self.delete_znodes().await?),
        }
    }

    async fn send(&self, message: AgentMessage) {
        // The queue closes when zklab disconnects, which also ends the requests.
        let _ = self.messages.send(message).await;
    }

    fn pod(&self, node: NodeId) -> Option<PodAddress> {
        self.pods.borrow().get(node.index()).cloned().flatten()
    }

    fn addresses(&self) -> Vec<SocketAddr> {
        self.forwarders.get().cloned().unwrap_or_default()
    }

    fn subtree_client(&self) -> SubtreeClient {
        SubtreeClient::new(&self.addresses(), &Arc::default(), Prng::new(now_us()))
    }

    async fn start_nodes(self: &Arc<Self>, count: u8) -> Result<(), LabError> {
        let mut forwarders = Vec::new();
        for node in (1..=count).map(NodeId) {
            let cannot = || "cannot listen on a loopback port".to_owned();
            let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await;
            let listener = listener.doing(cannot)?;
            forwarders.push(listener.local_addr().doing(cannot)?);
            tokio::spawn(Arc::clone(self).forward(node, listener));
            tokio::spawn(Arc::clone(self).probe_periodically(node));
        }
        self.forwarders.get_or_init(|| forwarders);
        Ok(())
    }

    /// Forwards each connection to the node's current pod, or closes it if there is none.
    async fn forward(self: Arc<Self>, node: NodeId, listener: TcpListener) {
        loop {
            let Ok((mut client, _)) = listener.accept().await else {
                sleep(PROBE_INTERVAL).await;
                continue;
            };
            let Some(pod) = self.pod(node) else { continue };
            tokio::spawn(async move {
                let mut server =
                    timeout(CONNECT_TIMEOUT, TcpStream::connect(pod.address)).await??;
                client.set_nodelay(true)?;
                server.set_nodelay(true)?;
                tokio::io::copy_bidirectional(&mut client, &mut server).await
            });
        }
    }

    async fn probe_periodically(self: Arc<Self>, node: NodeId) {
        loop {
            sleep(PROBE_INTERVAL).await;
            let Some(PodAddress { pod_uid, address }) = self.pod(node) else {
                continue;
            };

            let result = probe::query([dial(address), dial(address)], PROBE_TIMEOUT).await;
            if self.orphaned.get().is_none() {
                let report = ProbeReport {
                    node,
                    pod_uid,
                    at_us: now_us(),
                    result,
                    acknowledged_writes: self.workload.writes(),
                    is_setup_pending: !self.workload.is_setup_done(),
                };
                // A stalled connection must not stall the probes. The next report replaces this
                // one.
                let _ = self.messages.try_send(AgentMessage::Probe(report));
            } else if result.is_none() {
                // Kubernetes may assign the address to a server of another ensemble.
                self.pods.send_modify(|pods| pods[node.index()] = None);
            }
        }
    }

    /// Returns the time at which the node's port closes. The frequent requests also keep an idle
    /// server on a CPU, which the kernel requires before it enforces a CPU time limit.
    async fn await_exit(&self, node: NodeId) -> u64 {
        while let Some(pod) = self.pod(node) {
            if let Ok(dial) = dial(pod.address)
                && let Err(error) = four_letter::send(dial, "srvr", CONNECT_TIMEOUT).await
                && error.kind() == io::ErrorKind::ConnectionRefused
            {
                break;
            }
            sleep(EXIT_PROBE_INTERVAL).await;
        }
        now_us()
    }

    async fn run_workload(&self, spec: WorkloadSpec) -> Result<WorkloadResult, LabError> {
        let _running = self.workload_lock.lock().await;
        let config = LoadConfig {
            lab: spec.ensemble,
            addresses: self.addresses(),
            clients: spec.clients,
            via: ClientKind::parse(&spec.via)?,
            rate: spec.rate,
            mix: OpMix::parse(&spec.mix)?,
            for_: LOAD_MAX,
            session_timeout: Duration::from_micros(spec.session_timeout_us),
            history: HISTORY_FILE.into(),
            seed: spec.seed,
        };

        let nodes = (0..config.addresses.len()).map(NodeId::from_index);
        let writers = MonitorConfig {
            login: Login::default(),
            servers: nodes.zip(config.addresses.clone()).collect(),
            writer_timeout: config.mix.has_writes().then_some(config.session_timeout),
            holder_timeout: None,
        };
        let recorder = SessionRecorder::new(spec.origin_us);
        let _writers = Monitors::start(writers, &self.workload, &recorder).await;

        let monitor = HostMonitor::start();
        let start = monitor.start_interval();
        let access = Arc::default();
        let mut cancel = self.cancel.subscribe();
        let summary = tokio::select! {
            summary = load::run_with(&config, &access, false, &self.workload) => summary?,
            _ = cancel.wait_for(|is_cancelled| *is_cancelled) => {
                return Err(LabError::new(Exit::Interrupted, "interrupted"));
            }
        };

        let history = fs::metadata(HISTORY_FILE).doing(|| format!("cannot read {HISTORY_FILE}"))?;
        let host = monitor.reading_since(start);
        Ok(WorkloadResult {
            summary,
            sessions: recorder.log(),
            history_bytes: history.len(),
            stall_us: host.stall_us,
            stall_end_us: host.stall_end_us,
            busy_percent: host.busy_percent,
        })
    }

    async fn compare_trees(&self, mut status: Status) -> Option<TreeComparison> {
        let addresses = self.addresses();
        for node in &mut status.nodes {
            node.addr = addresses.get(node.id.index())?.to_string();
        }
        trees::compare(&status, &workload_root()?, &Login::default()).await
    }

    async fn delete_znodes(&self) -> Result<(), LabError> {
        self.workload.stop();
        // A workload that does not stop in time is cancelled, and its sessions expire.
        drop(timeout(WORKLOAD_STOP_TIMEOUT, self.workload_lock.lock()).await);
        self.cancel.send_replace(true);
        let _stopped = self.workload_lock.lock().await;
        let Some(root) = workload_root().filter(|_| self.deleted.get().is_none()) else {
            return Ok(());
        };
        let mut client = self.subtree_client();
        let is_deleted = client.delete(&root).await;
        client.close().await;
        if !is_deleted {
            return Err(LabError::environment(format!(
                "failed to delete the znode {root}; remove it with `deleteall {root}`"
            )));
        }
        self.deleted.get_or_init(|| ());
        Ok(())
    }
}
