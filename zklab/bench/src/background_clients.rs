//! Background clients that send a few reads, writes and pings to every server on a fixed schedule.
//! Their latencies show how the measured workload affects unrelated clients.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::sync::mpsc::{SyncSender, sync_channel};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use zklab_base::error::LabError;

use crate::engine::{ClientEventLoop, ConnectionEvent};
use crate::recorder::{Latency, Recorder};
use crate::run::{
    BenchPlan, all_lost_error, nanos, open_sessions, send_setup_request_and_wait,
    send_setup_requests_and_wait, sync_all,
};
use crate::sessions::close_sessions;
use crate::workload::{RequestGenerator, Workload};

/// Sessions per server: one reads, one writes, and one only sends pings.
const SESSIONS_PER_SERVER: usize = 3;
/// Interval between two requests of one session.
const REQUEST_INTERVAL_NS: u64 = 20_000_000;
/// Requested session timeout: the shortest that Apache ZooKeeper grants with its usual `tickTime`.
const SESSION_TIMEOUT: Duration = Duration::from_secs(4);
/// How long to wait for outstanding responses at the end.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(30);
/// Number of znodes that the background clients read and write.
const ZNODE_COUNT: u64 = 100;

const WAITING: u8 = 0;
const RECORDING: u8 = 1;
const RECORDING_STOPPED: u8 = 2;
const FINISHED: u8 = 3;

/// Latencies and failures that the background clients observed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct BackgroundStats {
    /// Read latency.
    pub reads: Latency,
    /// Write latency.
    pub writes: Latency,
    /// Number of pings that got a response.
    pub heartbeats: u64,
    /// Number of pings whose response took longer than the ping interval.
    pub late: u64,
    /// Number of lost sessions or connections, plus the number of failed operations.
    pub lost: u64,
}

/// Handle of the thread that runs the background clients.
#[derive(Debug)]
pub struct BackgroundClients {
    state: Arc<AtomicU8>,
    thread: JoinHandle<Result<BackgroundStats, LabError>>,
}

impl BackgroundClients {
    /// Starts the thread and opens sessions on each of `servers`.
    ///
    /// # Errors
    /// Fails if the servers reject sessions or writes.
    pub fn start(servers: &[SocketAddr]) -> Result<Self, LabError> {
        let state = Arc::new(AtomicU8::new(WAITING));
        let (ready, when_ready) = sync_channel(1);
        let thread_state = Arc::clone(&state);
        let plan = plan(servers);
        let thread = thread::spawn(move || run_clients(&plan, &thread_state, &ready));
        if when_ready.recv().is_err() {
            // The thread exited before it was ready. Its result holds the reason.
            return Err(join_thread(thread).err().unwrap_or_else(|| {
                LabError::environment("the background clients failed to start")
            }));
        }
        Ok(Self { state, thread })
    }

    /// Starts recording.
    pub fn record(&self) {
        self.state.store(RECORDING, Ordering::Release);
    }

    /// Stops recording. Requests that are due later, while the workload is cleaned up, are ignored.
    pub fn stop_recording(&self) {
        self.state.store(RECORDING_STOPPED, Ordering::Release);
    }

    /// Stops the clients and returns the statistics from between [`Self::record`] and
    /// [`Self::stop_recording`].
    ///
    /// # Errors
    /// Fails if all connections were lost.
    pub fn finish(self) -> Result<BackgroundStats, LabError> {
        self.state.store(FINISHED, Ordering::Release);
        join_thread(self.thread)
    }
}

fn join_thread(
    thread: JoinHandle<Result<BackgroundStats, LabError>>,
) -> Result<BackgroundStats, LabError> {
    thread.join().unwrap_or_else(|_| {
        Err(LabError::environment(
            "the thread of the background clients panicked",
        ))
    })
}

fn plan(servers: &[SocketAddr]) -> BenchPlan {
    BenchPlan {
        servers: servers.to_vec(),
        clients: servers.len() * SESSIONS_PER_SERVER,
        depth: 1,
        work: Workload::Write,
        size: 100,
        keys: ZNODE_COUNT,
        warm_up: Duration::ZERO,
        length: Duration::ZERO,
        rate: None,
        session_timeout: SESSION_TIMEOUT,
        // Differs from the seeds of benchmarks, which count from 1.
        seed: 0xb157_a4de,
    }
}

/// Main loop of the background thread.
fn run_clients(
    plan: &BenchPlan,
    state: &AtomicU8,
    ready: &SyncSender<()>,
) -> Result<BackgroundStats, LabError> {
    let mut worker = BackgroundWorker::start(plan)?;
    // Sending fails only if the caller has stopped waiting.
    let _ = ready.send(());
    loop {
        let phase = state.load(Ordering::Acquire);
        if phase >= RECORDING_STOPPED {
            worker
                .recording_end_ns
                .get_or_insert(worker.engine.now_ns());
        }
        worker.process_events(phase != WAITING)?;
        if phase == FINISHED {
            break;
        }
        let next_ns = worker.send_due();
        worker.engine.poll(next_ns)?;
    }
    worker.finish()
}

struct BackgroundWorker<'p> {
    plan: &'p BenchPlan,
    engine: ClientEventLoop,
    /// Request generators of the reading sessions and of the writing sessions.
    generators: [RequestGenerator; 2],
    recorders: [Recorder<'static>; 2],
    stats: BackgroundStats,
    lost_connections: u64,
    ping_interval_ns: u64,
    begin_ns: u64,
    /// End of the recording. Requests that were due later are ignored.
    recording_end_ns: Option<u64>,
    /// Number of requests (`request_rounds`) and pings (`ping_rounds`) sent so far per session.
    request_rounds: u64,
    ping_rounds: u64,
}

impl<'p> BackgroundWorker<'p> {
    fn start(plan: &'p BenchPlan) -> Result<Self, LabError> {
        let mut engine = ClientEventLoop::new()?;
        open_sessions(&mut engine, plan)?;

        let root = plan.root();
        let generator = |work| RequestGenerator::new(work, &root, plan.keys, plan.size, plan.seed);
        let mut generators = [generator(Workload::Read), generator(Workload::Write)];

        send_setup_request_and_wait(
            &mut engine,
            "create the background clients' root znode",
            |out| {
                generators[1].put_root(out);
            },
        )?;
        send_setup_requests_and_wait(
            &mut engine,
            "create the background clients' znodes",
            plan.keys,
            |n, out| generators[1].put_create_key(n, out),
        )?;
        sync_all(&mut engine, &generators[1])?;

        Ok(Self {
            plan,
            ping_interval_ns: engine.timeout_ns(0).max(3) / 3,
            begin_ns: engine.now_ns(),
            engine,
            generators,
            recorders: [Recorder::new(0, u64::MAX), Recorder::new(0, u64::MAX)],
            stats: BackgroundStats::default(),
            lost_connections: 0,
            recording_end_ns: None,
            request_rounds: 0,
            ping_rounds: 0,
        })
    }

    /// Processes the received events. Latencies are recorded only if `is_recording` is true.
    fn process_events(&mut self, is_recording: bool) -> Result<(), LabError> {
        let servers = self.plan.servers.len();
        for arrival in std::mem::take(&mut self.engine.events) {
            let sent_ns = arrival.sent_ns;
            let at_ns = arrival.at_ns;
            let is_recorded = is_recording
                && self
                    .recording_end_ns
                    .is_none_or(|until_ns| sent_ns < until_ns);

            match arrival.event {
                ConnectionEvent::Response(err) if is_recorded => {
                    if let Some(recorder) = self.recorders.get_mut(arrival.client / servers) {
                        recorder.record(sent_ns, at_ns, err);
                    }
                }
                ConnectionEvent::Pong if is_recorded => {
                    self.stats.heartbeats += 1;
                    self.stats.late += u64::from(at_ns - sent_ns > self.ping_interval_ns);
                }
                ConnectionEvent::Lost => {
                    self.lost_connections += 1;
                    self.stats.lost += u64::from(self.recording_end_ns.is_none());
                }
                _ => {}
            }
        }

        if self.lost_connections == self.engine.len() as u64 {
            return Err(all_lost_error(&self.engine));
        }
        Ok(())
    }

    /// Sends the requests and pings that are due. Returns the time at which the next one is due.
    fn send_due(&mut self) -> u64 {
        let servers = self.plan.servers.len();
        let now_ns = self.engine.now_ns();

        // The sessions are in groups of one per server: readers, writers, then those that only
        // ping.
        let mut request_due_ns = self.begin_ns + self.request_rounds * REQUEST_INTERVAL_NS;
        while request_due_ns <= now_ns {
            for client in 0..servers * self.generators.len() {
                let generator = &mut self.generators[client / servers];
                if self.engine.is_open(client) {
                    self.engine.send(client, request_due_ns, |out| {
                        generator.put_next_request(out)
                    });
                    self.engine.flush(client);
                }
            }
            self.request_rounds += 1;
            request_due_ns += REQUEST_INTERVAL_NS;
        }

        let mut ping_due_ns = self.begin_ns + self.ping_rounds * self.ping_interval_ns;
        while ping_due_ns <= now_ns {
            for client in servers * self.generators.len()..self.engine.len() {
                if self.engine.is_open(client) {
                    self.engine.ping(client, ping_due_ns);
                    self.engine.flush(client);
                }
            }
            self.ping_rounds += 1;
            ping_due_ns += self.ping_interval_ns;
        }

        request_due_ns.min(ping_due_ns)
    }

    /// Waits for outstanding responses, so that the slowest ones are recorded too. Then deletes the
    /// znodes and closes the sessions.
    fn finish(mut self) -> Result<BackgroundStats, LabError> {
        let deadline_ns = self.engine.now_ns() + nanos(DRAIN_TIMEOUT);
        let has_pending = |engine: &ClientEventLoop| {
            (0..engine.len()).any(|client| engine.is_open(client) && engine.outstanding(client) > 0)
        };
        while has_pending(&self.engine) && self.engine.now_ns() < deadline_ns {
            self.engine.poll(deadline_ns)?;
            self.process_events(true)?;
        }

        let [reads, writes] = &self.recorders;
        self.stats.reads = reads.latency();
        self.stats.writes = writes.latency();
        self.stats.lost += reads.error_count + writes.error_count;

        let generator = &mut self.generators[1];
        send_setup_requests_and_wait(
            &mut self.engine,
            "delete the background clients' znodes",
            self.plan.keys,
            |n, out| generator.put_delete(Some((n, 'k')), out),
        )?;
        send_setup_request_and_wait(
            &mut self.engine,
            "delete the background clients' root znode",
            |out| {
                generator.put_delete(None, out);
            },
        )?;
        close_sessions(&mut self.engine)?;
        Ok(self.stats)
    }
}
