//! Monitors: the clients with which a scenario measures, whatever the workload's rate and mix.
//!
//! One `writer` stays on each server, and times the write pauses. Each `holder` keeps a lock through
//! the faults. They bypass the client relay, whose faults are meant for other clients. They only
//! record what they observe, in a `SessionLog`.

mod client;
mod context;
mod holder;
mod writer;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::timeout;
use zklab_base::id::NodeId;
use zklab_net::probe::login::Login;

pub(super) use self::client::MonitorClient;
pub(super) use self::context::MonitorContext;
pub use self::context::WRITE_INTERVAL;
pub use self::holder::LOCKS_PATH;
use super::access::CONNECT_TIMEOUT;
use super::handle::LoadHandle;
use super::session_log::{ClientRole, SessionRecorder};

/// Selection of the monitors to run.
#[derive(Clone, Debug)]
pub struct MonitorConfig {
    /// The servers, with their client addresses.
    pub servers: Vec<(NodeId, SocketAddr)>,
    /// The session timeout of the writers. Without writers, the holders leave the ensemble idle
    /// too: they move only if they must, and only one session is abandoned, at the start.
    pub writer_timeout: Option<Duration>,
    /// The session timeout of the lock holders, if there are any.
    pub holder_timeout: Option<Duration>,
    /// The identity of all monitors.
    pub login: Login,
}

/// The running monitors of a lab. Dropping this value aborts them.
#[derive(Debug)]
pub struct Monitors {
    context: Arc<MonitorContext>,
    _tasks: JoinSet<()>,
}

impl Monitors {
    /// Starts the monitors, and waits until each has made its first attempt.
    pub async fn start(
        config: MonitorConfig,
        workload: &LoadHandle,
        recorder: &SessionRecorder,
    ) -> Self {
        let count = config.servers.len();
        let context = MonitorContext::new(config.servers, &config.login, workload, recorder);

        let starting = watch::Sender::new(());
        let token = || Some(starting.subscribe());
        let mut tasks = JoinSet::new();
        if let Some(session_timeout) = config.writer_timeout {
            for home in 0..count {
                let client =
                    MonitorClient::new(&context, ClientRole::Writer, home, session_timeout);
                tasks.spawn(writer::write_until_stopped(client, token()));
            }
        }
        if let Some(session_timeout) = config.holder_timeout {
            for home in 0..count {
                for role in [ClientRole::IdleHolder, ClientRole::ReadingHolder] {
                    let client = MonitorClient::new(&context, role, home, session_timeout);
                    tasks.spawn(holder::hold_locks(client, token()));
                }
            }

            // The shortest timeout that the server grants ends even within a short run.
            let shortest = Duration::from_millis(1);
            let client = MonitorClient::new(&context, ClientRole::CrashedHolder, 0, shortest);
            tasks.spawn(holder::abandon_lock(client, token()));
            if config.writer_timeout.is_some() {
                tasks.spawn(holder::abandon_locks(Arc::clone(&context), session_timeout));
            }
        }

        // A running lab can have a server that is paused or cut off.
        let _ = timeout(CONNECT_TIMEOUT, starting.closed()).await;
        Self {
            context,
            _tasks: tasks,
        }
    }

    /// Lists the locks with a new session, until the result is dropped. After the workload has
    /// stopped, the reading holders do not replace their expired sessions.
    pub fn start_reader(&self, session_timeout: Duration) -> JoinSet<()> {
        let role = ClientRole::ReadingHolder;
        let client = MonitorClient::new(&self.context, role, 0, session_timeout);
        let mut task = JoinSet::new();
        task.spawn(holder::read_locks(client));
        task
    }

    /// Returns when a writer's write was last acknowledged, on the monotonic clock, or 0.
    pub fn last_ack_us(&self) -> u64 {
        self.context.last_ack_us()
    }
}
