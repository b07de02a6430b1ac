//! Client for the lab of one case, which is either created for the case or already running. It uses
//! the same requests as the commands.

use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::Duration;

use serde::de::DeserializeOwned;
use tokio::sync::watch;

use super::guest::{Guest, as_it_stands};
use crate::clock::now_us;
use crate::ensemble::status::Status;
use crate::event::LabEvent;
use crate::failure::{Context, Exit, Failure};
use crate::id::NodeId;
use crate::net::NetKind;
use crate::supervisor::client::{Connection, Early};
use crate::supervisor::home::Root;
use crate::supervisor::protocol::{Request, UpReport, UpRequest};

/// Time after which a supervisor that has not responded is considered hung.
const PATIENCE: Duration = Duration::from_secs(90);

/// The events received from a lab, in order of arrival.
#[derive(Debug, Default)]
pub(super) struct EventLog {
    events: Mutex<Vec<LabEvent>>,
    tip: watch::Sender<usize>,
}

impl EventLog {
    fn push(&self, event: LabEvent) {
        let mut events = self.lock();
        events.push(event);
        let count = events.len();
        drop(events);
        self.tip.send_replace(count);
    }

    /// Returns a receiver that is notified of every new event.
    pub(super) fn subscribe(&self) -> watch::Receiver<usize> {
        self.tip.subscribe()
    }

    /// Calls `read` with all events so far.
    pub(super) fn with<T>(&self, look: impl FnOnce(&[LabEvent]) -> T) -> T {
        look(&self.lock())
    }

    fn lock(&self) -> MutexGuard<'_, Vec<LabEvent>> {
        self.events.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Handle of a case's lab. Dropping it makes the supervisor stop a lab that was created for the
/// case.
#[derive(Debug)]
pub(super) struct Lab {
    root: Root,
    pub(super) name: String,
    /// Time on the system clock to which event times are relative.
    pub(super) start_us: u64,
    /// Name and version of the server program.
    pub(super) server: String,
    /// The kind of network that the lab uses.
    pub(super) net: NetKind,
    /// Ids of the nodes at the start of the run.
    pub(super) nodes: Vec<NodeId>,
    /// Parent of the nodes' directories.
    data_dir: PathBuf,
    /// The lab's events.
    pub(super) events: Arc<EventLog>,
    /// The supervisor stops the lab when this connection closes. `None` for an existing lab.
    lease: Option<Connection>,
    /// The initial state, if the lab was already running.
    pub(super) guest: Option<Guest>,
}

impl Lab {
    /// Starts a new lab.
    ///
    /// # Errors
    /// Fails if the lab cannot be started.
    pub(super) fn up(request: UpRequest) -> Result<Self, Failure> {
        let root = Root::open()?;
        let (name, net, start_us) = (request.name.clone(), request.net, request.asked_us);
        let mut lease = Connection::launch(net)?;
        let report: UpReport = lease
            .call(&Request::Up(request), |_| true)?
            .ok_or_else(|| Failure::new(Exit::Interrupted, "interrupted"))?;
        Ok(Self {
            events: listen(&root, &name, Vec::new(), 0)?,
            root,
            name,
            start_us,
            server: report.server,
            net: report.net,
            nodes: report.nodes.iter().map(|node| node.id).collect(),
            data_dir: report.data_dir,
            lease: Some(lease),
            guest: None,
        })
    }

    /// Attaches to an existing lab. Event times are relative to now.
    ///
    /// # Errors
    /// Fails if the lab is no longer running.
    pub(super) fn join(guest: &Guest) -> Result<Self, Failure> {
        let (root, name, start_us) = (Root::open()?, guest.name.clone(), now_us());
        let mut past = Vec::new();
        Connection::open(&root, &name)?.call::<u64>(
            &Request::Events { follow: false },
            |early| {
                if let Early::Event(event) = early {
                    past.push(event);
                }
                true
            },
        )?;
        let before_us = start_us.saturating_sub(guest.start_us);
        Ok(Self {
            events: listen(&root, &name, past, before_us)?,
            root,
            name,
            start_us,
            server: guest.server.clone(),
            net: guest.net,
            nodes: guest.nodes.clone(),
            data_dir: guest.data_dir.clone(),
            lease: None,
            guest: Some(guest.clone()),
        })
    }

    /// Sends one request to the supervisor and returns its response.
    ///
    /// # Errors
    /// Fails with the supervisor's error, or if it does not respond in time.
    pub(super) async fn ask<T>(&self, request: Request) -> Result<T, Failure>
    where
        T: DeserializeOwned + Send + 'static,
    {
        let (root, name) = (self.root.clone(), self.name.clone());
        let asking = tokio::task::spawn_blocking(move || {
            Connection::open(&root, &name)?
                .call(&request, |_| true)?
                .ok_or_else(|| Failure::new(Exit::Interrupted, "interrupted"))
        });
        match tokio::time::timeout(PATIENCE, asking).await {
            Ok(done) => done.doing(|| "failed to send a request to the supervisor".to_owned())?,
            Err(_) => Err(Failure::environment("the supervisor is not responding")),
        }
    }

    /// Returns the current status of all nodes.
    ///
    /// # Errors
    /// Fails if the supervisor returns an error or does not respond.
    pub(super) async fn status(&self) -> Result<Status, Failure> {
        self.ask(Request::Status).await
    }

    /// Returns the current time on the event timeline, in microseconds.
    pub(super) fn now(&self) -> u64 {
        self.since_start(now_us())
    }

    /// Converts a time on the system clock to the event timeline.
    pub(super) fn since_start(&self, at_us: u64) -> u64 {
        at_us.saturating_sub(self.start_us)
    }

    /// Returns a node's directory.
    pub(super) fn node_dir(&self, id: NodeId) -> PathBuf {
        self.data_dir.join(id.to_string())
    }

    /// Stops the lab and waits until it is cleaned up. An existing lab keeps running.
    ///
    /// # Errors
    /// Fails if the cleanup fails or the supervisor does not respond.
    pub(super) async fn down(self) -> Result<(), Failure> {
        if self.guest.is_some() {
            return Ok(());
        }
        let ending = tokio::task::spawn_blocking(move || {
            let mut connection = Connection::open(&self.root, &self.name)?;
            let request = Request::Down { keep_data: false };
            let ended = connection.call::<serde_json::Value>(&request, |_| true);
            connection.wait_closed();
            drop(self.lease);
            ended.map(drop)
        });
        match tokio::time::timeout(PATIENCE, ending).await {
            Ok(done) => done.doing(|| "failed to stop the lab".to_owned())?,
            Err(_) => Err(Failure::environment("the supervisor is not responding")),
        }
    }
}

/// Starts a thread that collects a lab's new events, after those in `past` that describe its
/// current state. `offset_us` is subtracted from each new event's time.
fn listen(
    root: &Root,
    lab: &str,
    past: Vec<LabEvent>,
    before_us: u64,
) -> Result<Arc<EventLog>, Failure> {
    let events = Arc::new(EventLog::default());
    let seen = past.last().map_or(0, |event| event.seq);
    as_it_stands(past)
        .into_iter()
        .for_each(|event| events.push(event));
    let mut listening = Connection::open(root, lab)?;
    let log = Arc::clone(&events);
    thread::Builder::new()
        .name("events".to_owned())
        .spawn(move || {
            let request = Request::Events { follow: true };
            // The call returns when the lab stops.
            let _ = listening.call::<u64>(&request, |early| {
                if let Early::Event(mut event) = early
                    && event.seq > seen
                {
                    event.t_us = event.t_us.saturating_sub(before_us);
                    log.push(event);
                }
                true
            });
        })
        .doing(|| "cannot start a thread".to_owned())?;
    Ok(events)
}
