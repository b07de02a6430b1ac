//! Client for the lab of one case, which is created for the case, is already running or consists of
//! pods in a cluster. It uses the same requests as the commands.

pub(crate) mod existing;
pub(crate) mod initial_leader;
pub(crate) mod progress;
pub(crate) mod request;

use std::path::PathBuf;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use serde::de::DeserializeOwned;
use zklab_base::clock::now_us;
use zklab_base::error::{ErrorContext, Exit, LabError};
use zklab_base::event::LabEvent;
use zklab_base::id::NodeId;
use zklab_ensemble::cluster::status::Status;
use zklab_ensemble::fault::step::{self, StepOptions};
use zklab_ensemble::supervisor::client::{Connection, InterimMessage};
use zklab_ensemble::supervisor::lab_dir::RuntimeDir;
use zklab_ensemble::supervisor::protocol::{ProgressMessage, Request, UpReport, UpRequest};
use zklab_net::links::NetKind;
use zklab_net::probe::login::Login;

use self::existing::{ExistingLab, current_state_events};
use self::progress::CaseProgress;
use crate::kubernetes::ClusterLab;
use crate::observe::events::ReceivedEvents;

/// Time for which the supervisor may leave a trivial request unanswered before it counts as hung.
const SUPERVISOR_TIMEOUT: Duration = Duration::from_secs(90);
/// Interval between such requests, while the supervisor works on another one.
const PING_INTERVAL: Duration = Duration::from_secs(10);

/// What runs the servers of a case.
#[derive(Debug)]
enum LabKind {
    /// A supervisor that the case has started. It stops the lab when this connection closes.
    Own(Connection),
    /// A supervisor that was already running, and its state before the run.
    Existing(ExistingLab),
    /// The pods of a cluster.
    Cluster(Arc<ClusterLab>),
}

/// Handle of a case's lab. Dropping it makes the supervisor stop a lab that was created for the
/// case.
#[derive(Debug)]
pub(crate) struct Lab {
    root: RuntimeDir,
    pub(crate) name: String,
    /// Time on the system clock to which event times are relative.
    pub(crate) start_us: u64,
    /// Name and version of the server program.
    pub(crate) server: String,
    /// The kind of network that the lab uses.
    pub(crate) net: NetKind,
    /// Ids of the nodes at the start of the run.
    pub(crate) nodes: Vec<NodeId>,
    /// Parent of the nodes' directories.
    data_dir: PathBuf,
    /// The lab's events.
    pub(crate) events: Arc<ReceivedEvents>,
    kind: LabKind,
    /// Receives what the supervisor reports about its work.
    pub(crate) progress: CaseProgress,
}

impl Lab {
    /// Starts a new lab.
    ///
    /// # Errors
    /// Fails if the lab cannot be started, or its own clients may not write.
    pub(crate) fn up(request: UpRequest, progress: &CaseProgress) -> Result<Self, LabError> {
        let root = RuntimeDir::open()?;
        let name = request.name.clone();
        let start_us = request.asked_us;

        let mut lease = Connection::launch(request.lab.net)?;
        let report: UpReport = lease
            .call(&Request::Up(Box::new(request)), forward_to(progress))?
            .ok_or_else(|| LabError::new(Exit::Interrupted, "interrupted"))?;
        if let Some(lockout) = report.lockout {
            return Err(lockout);
        }

        Ok(Self {
            events: follow_events(&root, &name, Vec::new(), 0)?,
            root,
            name,
            start_us,
            server: report.server,
            net: report.net,
            nodes: report.nodes.iter().map(|node| node.id).collect(),
            data_dir: report.data_dir,
            kind: LabKind::Own(lease),
            progress: CaseProgress::default(),
        })
    }

    /// Attaches to an existing lab. Event times are relative to now.
    ///
    /// # Errors
    /// Fails if the lab is no longer running.
    pub(crate) fn attach(existing: &ExistingLab) -> Result<Self, LabError> {
        let root = RuntimeDir::open()?;
        let name = existing.name.clone();
        let start_us = now_us();

        let mut past = Vec::new();
        Connection::open(&root, &name)?.call::<u64>(
            &Request::Events { follow: false },
            |message| {
                if let InterimMessage::Event(event) = message {
                    past.push(event);
                }
                true
            },
        )?;

        let offset_us = start_us.saturating_sub(existing.start_us);
        Ok(Self {
            events: follow_events(&root, &name, past, offset_us)?,
            root,
            name,
            start_us,
            server: existing.server.clone(),
            net: existing.net,
            nodes: existing.nodes.clone(),
            data_dir: existing.data_dir.clone(),
            kind: LabKind::Existing(existing.clone()),
            progress: CaseProgress::default(),
        })
    }

    /// Wraps the pods of a cluster.
    pub(crate) fn in_cluster(
        cluster: &Arc<ClusterLab>,
        name: String,
        nodes: Vec<NodeId>,
    ) -> Result<Self, LabError> {
        Ok(Self {
            root: RuntimeDir::open()?,
            name,
            start_us: cluster.start_us,
            server: String::new(),
            net: NetKind::Auto,
            nodes,
            data_dir: cluster.log_dir.clone(),
            events: Arc::clone(&cluster.events),
            kind: LabKind::Cluster(Arc::clone(cluster)),
            progress: CaseProgress::default(),
        })
    }

    /// Returns true if the case has started the lab, and so may change anything in it.
    pub(crate) fn is_own(&self) -> bool {
        matches!(self.kind, LabKind::Own(_))
    }

    /// Returns the state before the run, if the lab was already running.
    pub(crate) fn existing(&self) -> Option<&ExistingLab> {
        match &self.kind {
            LabKind::Existing(existing) => Some(existing),
            _ => None,
        }
    }

    /// Returns the pods, if the case runs on a cluster.
    pub(crate) fn cluster(&self) -> Option<&Arc<ClusterLab>> {
        match &self.kind {
            LabKind::Cluster(cluster) => Some(cluster),
            _ => None,
        }
    }

    /// Returns the identity of the lab's own clients. A cluster never gets a lab's password.
    pub(crate) fn login(&self) -> Login {
        match self.root.lab_dir(&self.name) {
            Ok(dir) if self.cluster().is_none() => dir.login(),
            _ => Login::default(),
        }
    }

    /// Adapts a timeout that suits local processes to this lab.
    pub(crate) fn scale_timeout(&self, timeout: Duration) -> Duration {
        let cluster = self.cluster();
        cluster.map_or(timeout, |cluster| cluster.scale_timeout(timeout))
    }

    /// Sends one request to the supervisor and returns its response. The supervisor limits its own
    /// waits, so this one has no deadline.
    ///
    /// # Errors
    /// Fails with the supervisor's error, or if it hangs.
    pub(crate) async fn call<T>(&self, request: Request) -> Result<T, LabError>
    where
        T: DeserializeOwned + Send + 'static,
    {
        if let Some(cluster) = self.cluster() {
            let response = serde_json::from_value(cluster.handle(request).await?);
            return response.doing(|| "invalid response from the cluster".to_owned());
        }
        let (root, name) = (self.root.clone(), self.name.clone());
        let forward = forward_to(&self.progress);
        let task = tokio::task::spawn_blocking(move || {
            Connection::open(&root, &name)?
                .call(&request, forward)?
                .ok_or_else(|| LabError::new(Exit::Interrupted, "interrupted"))
        });
        tokio::select! {
        done = task => done.doing(|| "failed to send a request to the supervisor".to_owned())?,
        error = await_hang(self.root.clone(), self.name.clone()) => Err(error),
        }
    }

    /// Returns when a server last made progress in loading its data, on the event timeline.
    pub(crate) async fn last_loading_us(&self) -> u64 {
        if self.cluster().is_some() {
            return 0;
        }
        let at_us = self.call(Request::LastLoading).await;
        self.to_timeline_us(at_us.unwrap_or(0))
    }

    /// Returns the current status of all nodes.
    ///
    /// # Errors
    /// Fails if the supervisor returns an error or does not respond.
    pub(crate) async fn status(&self) -> Result<Status, LabError> {
        self.call(Request::Status).await
    }

    /// Returns the current time on the event timeline, in microseconds.
    pub(crate) fn timeline_now_us(&self) -> u64 {
        self.to_timeline_us(now_us())
    }

    /// Converts a time on the system clock to the event timeline.
    pub(crate) fn to_timeline_us(&self, at_us: u64) -> u64 {
        at_us.saturating_sub(self.start_us)
    }

    /// Returns a node's directory.
    pub(crate) fn node_dir(&self, id: NodeId) -> PathBuf {
        self.data_dir.join(id.to_string())
    }

    /// Returns a node's server log, which is empty if it cannot be read.
    pub(crate) fn server_log(&self, id: NodeId) -> String {
        let log = std::fs::read(self.node_dir(id).join("server.log"));
        String::from_utf8_lossy(&log.unwrap_or_default()).into_owned()
    }

    /// Runs an action in the syntax of a step.
    pub(crate) async fn run_action(&self, action: &str) -> Result<(), LabError> {
        let step = step::parse(action, &StepOptions::default(), u8::MAX);
        let step = step.map_err(|error| LabError::usage(error.cause))?;
        let response = self.call::<serde_json::Value>(Request::Fault(step.request));
        response.await.map(drop)
    }

    /// Stops the lab and waits until it is cleaned up. Any lab but the case's own keeps running.
    ///
    /// # Errors
    /// Fails if the cleanup fails or the supervisor does not respond.
    pub(crate) async fn down(self) -> Result<(), LabError> {
        let LabKind::Own(keepalive_connection) = self.kind else {
            return Ok(());
        };
        let hang = await_hang(self.root.clone(), self.name.clone());
        let task = tokio::task::spawn_blocking(move || {
            let mut connection = Connection::open(&self.root, &self.name)?;
            let request = Request::Down {
                keep_data: false,
                is_named_by_user: false,
            };
            let ended = connection.call::<serde_json::Value>(&request, |_| true);
            connection.wait_for_supervisor_exit();
            drop(keepalive_connection);
            ended.map(drop)
        });
        tokio::select! {
        done = task => done.doing(|| "failed to stop the lab".to_owned())?,
        error = hang => Err(error),
        }
    }
}

/// Returns a receiver of a request's interim messages that adds them to the current activity.
fn forward_to(progress: &CaseProgress) -> impl FnMut(InterimMessage) -> bool + Send + use<> {
    let set_detail = progress.detail_setter();
    move |message| {
        if let InterimMessage::News(ProgressMessage::Doing(text)) = message {
            set_detail(text);
        }
        true
    }
}

/// Completes if a supervisor stops responding to any request.
async fn await_hang(root: RuntimeDir, lab: String) -> LabError {
    loop {
        tokio::time::sleep(PING_INTERVAL).await;

        // An error ends the other request too, which then reports it.
        let root = root.clone();
        let lab = lab.clone();
        let ping = tokio::task::spawn_blocking(move || {
            Connection::open(&root, &lab)?.call::<u64>(&Request::LastLoading, |_| true)
        });
        if tokio::time::timeout(SUPERVISOR_TIMEOUT, ping)
            .await
            .is_err()
        {
            let seconds = SUPERVISOR_TIMEOUT.as_secs();
            return LabError::environment(format!(
                "the supervisor is not responding: it has answered no request for {seconds} s"
            ));
        }
    }
}

/// Starts a thread that collects a lab's new events, after those in `past` that describe its
/// current state. `offset_us` is subtracted from each new event's time.
fn follow_events(
    root: &RuntimeDir,
    lab: &str,
    past: Vec<LabEvent>,
    offset_us: u64,
) -> Result<Arc<ReceivedEvents>, LabError> {
    let last_seq = past.last().map_or(0, |event| event.seq);
    let events = Arc::new(ReceivedEvents::after(last_seq));
    for event in current_state_events(past) {
        events.push(event);
    }

    let mut connection = Connection::open(root, lab)?;
    let log = Arc::clone(&events);
    thread::Builder::new()
        .name("events".to_owned())
        .spawn(move || {
            let request = Request::Events { follow: true };
            // The call returns when the lab stops.
            let _ = connection.call::<u64>(&request, |message| {
                if let InterimMessage::Event(mut event) = message
                    && event.seq > last_seq
                {
                    event.t_us = event.t_us.saturating_sub(offset_us);
                    log.push(event);
                }
                true
            });
        })
        .doing(|| "cannot start a thread".to_owned())?;
    Ok(events)
}
