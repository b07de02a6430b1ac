//! The lab of one case, driven by the requests that the commands use: made for it and gone with it, or somebody else's.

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

/// A supervisor that does not answer for this long has lost itself.
const PATIENCE: Duration = Duration::from_secs(90);

/// The events of a lab as they came.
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

    /// Wakes up at every new event.
    pub(super) fn subscribe(&self) -> watch::Receiver<usize> {
        self.tip.subscribe()
    }

    /// What `look` makes of them.
    pub(super) fn with<T>(&self, look: impl FnOnce(&[LabEvent]) -> T) -> T {
        look(&self.lock())
    }

    fn lock(&self) -> MutexGuard<'_, Vec<LabEvent>> {
        self.events.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The lab. When it is dropped its supervisor hears that and ends it.
#[derive(Debug)]
pub(super) struct Lab {
    root: Root,
    pub(super) name: String,
    /// Time 0 of its events, by the system's clock.
    pub(super) start_us: u64,
    /// What its nodes run.
    pub(super) server: String,
    /// Its network.
    pub(super) net: NetKind,
    /// Its nodes.
    pub(super) nodes: Vec<NodeId>,
    /// Where their directories are.
    data_dir: PathBuf,
    /// What happens in it.
    pub(super) events: Arc<EventLog>,
    /// The supervisor ends the lab when this is closed. One of somebody else's goes on.
    lease: Option<Connection>,
    /// How it was found, if it is somebody else's.
    pub(super) guest: Option<Guest>,
}

impl Lab {
    /// Makes it.
    ///
    /// # Errors
    /// If it cannot be made.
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

    /// Takes one that is up. Its events count from now on.
    ///
    /// # Errors
    /// If it is gone.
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

    /// Asks the supervisor one thing.
    ///
    /// # Errors
    /// What it says, or that it does not answer.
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

    /// What every node does.
    ///
    /// # Errors
    /// If the supervisor does not say.
    pub(super) async fn status(&self) -> Result<Status, Failure> {
        self.ask(Request::Status).await
    }

    /// Now, as events count.
    pub(super) fn now(&self) -> u64 {
        self.since_start(now_us())
    }

    /// A time of the system's clock, as events count.
    pub(super) fn since_start(&self, at_us: u64) -> u64 {
        at_us.saturating_sub(self.start_us)
    }

    /// A node's directory.
    pub(super) fn node_dir(&self, id: NodeId) -> PathBuf {
        self.data_dir.join(id.to_string())
    }

    /// Ends it and waits until nothing is left; leaves one of somebody else's.
    ///
    /// # Errors
    /// If something cannot be removed.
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

/// Writes down what happens in a lab from now on, behind what is left of the past. `before_us`: how long there was a lab
/// before events count.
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
            // It ends with the lab.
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
