//! What the monitors of one run share, and likewise its canaries.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::sync::{Mutex, watch};
use tokio::time::{Interval, MissedTickBehavior, interval};
use zklab_base::id::NodeId;
use zklab_net::probe::login::Login;

use crate::load::access::ConnectionSettings;
use crate::load::handle::LoadHandle;
use crate::load::session_log::SessionRecorder;

/// Interval between two writes of all writers together. It is the resolution of a write pause.
pub const WRITE_INTERVAL: Duration = Duration::from_millis(20);

/// State that all monitors, or all canaries, share.
#[derive(Debug)]
pub(in crate::load) struct MonitorContext {
    pub(in crate::load) servers: Vec<(NodeId, SocketAddr)>,
    pub(in crate::load) access: Arc<ConnectionSettings>,
    pub(in crate::load) recorder: SessionRecorder,
    /// No writer or holder writes or opens a session after this workload has stopped.
    pub(in crate::load) workload: LoadHandle,
    /// The writers queue for its ticks, so that the others take the turns of one that waits.
    pub(super) write_turns: Mutex<Interval>,
    /// When each server last acknowledged a write, on the monotonic clock.
    pub(super) last_acks_us: Vec<AtomicU64>,
}

impl MonitorContext {
    pub(in crate::load) fn new(
        servers: Vec<(NodeId, SocketAddr)>,
        login: &Login,
        workload: &LoadHandle,
        recorder: &SessionRecorder,
    ) -> Arc<Self> {
        let mut turns = interval(WRITE_INTERVAL);
        turns.set_missed_tick_behavior(MissedTickBehavior::Delay);
        Arc::new(Self {
            last_acks_us: servers.iter().map(|_| AtomicU64::new(0)).collect(),
            servers,
            access: Arc::new(ConnectionSettings::of_lab(login)),
            recorder: recorder.clone(),
            workload: workload.clone(),
            write_turns: Mutex::new(turns),
        })
    }

    pub(super) fn last_ack_us(&self) -> u64 {
        let times = self
            .last_acks_us
            .iter()
            .map(|us| us.load(Ordering::Relaxed));
        times.max().unwrap_or(0)
    }
}

/// Token that a monitor drops after its first attempt to do its job.
pub(super) type StartToken = Option<watch::Receiver<()>>;
