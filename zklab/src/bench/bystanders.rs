//! Background clients that send a few reads, writes and pings to every server on a fixed schedule.
//! Their latencies show how the measured workload affects unrelated clients.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::sync::mpsc::{SyncSender, sync_channel};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::engine::{Engine, Got};
use super::recorder::{Latency, Recorder};
use super::run::{Plan, all_lost, many, nanos, one_by_one, open_sessions, sync_all};
use super::sessions::end_all;
use super::work::{Maker, Work};
use crate::failure::Failure;

/// Sessions per server: one reads, one writes, and one only sends pings.
const ROLES: usize = 3;
/// Interval between two requests of one session.
const EVERY_NS: u64 = 20_000_000;
/// Requested session timeout: the shortest that Apache ZooKeeper grants with its usual `tickTime`.
const SESSION: Duration = Duration::from_secs(4);
/// How long to wait for outstanding responses at the end.
const LAST_PATIENCE: Duration = Duration::from_secs(30);
/// Number of znodes that the background clients read and write.
const KEYS: u64 = 100;

const WAITING: u8 = 0;
const RECORDING: u8 = 1;
const ENOUGH: u8 = 2;
const OVER: u8 = 3;

/// Latencies and failures that the background clients observed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Seen {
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
pub struct Bystanders {
    state: Arc<AtomicU8>,
    thread: JoinHandle<Result<Seen, Failure>>,
}

impl Bystanders {
    /// Starts the thread and opens sessions on each of `servers`.
    ///
    /// # Errors
    /// Fails if the servers reject sessions or writes.
    pub fn start(servers: &[SocketAddr]) -> Result<Self, Failure> {
        let state = Arc::new(AtomicU8::new(WAITING));
        let (ready, when_ready) = sync_channel(1);
        let theirs = Arc::clone(&state);
        let plan = plan(servers);
        let thread = thread::spawn(move || live(&plan, &theirs, &ready));
        if when_ready.recv().is_err() {
            // The thread exited before it was ready. Its result holds the reason.
            return Err(joined(thread).err().unwrap_or_else(|| {
                Failure::environment("the background clients failed to start")
            }));
        }
        Ok(Self { state, thread })
    }

    /// Starts recording.
    pub fn record(&self) {
        self.state.store(RECORDING, Ordering::Release);
    }

    /// Stops recording. Requests that are due later, while the workload is cleaned up, are ignored.
    pub fn enough(&self) {
        self.state.store(ENOUGH, Ordering::Release);
    }

    /// Stops the clients and returns the statistics from between [`Self::record`] and
    /// [`Self::stop_recording`].
    ///
    /// # Errors
    /// Fails if all connections were lost.
    pub fn finish(self) -> Result<Seen, Failure> {
        self.state.store(OVER, Ordering::Release);
        joined(self.thread)
    }
}

fn joined(thread: JoinHandle<Result<Seen, Failure>>) -> Result<Seen, Failure> {
    thread.join().unwrap_or_else(|_| {
        Err(Failure::environment(
            "the thread of the background clients panicked",
        ))
    })
}

fn plan(servers: &[SocketAddr]) -> Plan {
    Plan {
        servers: servers.to_vec(),
        clients: servers.len() * ROLES,
        depth: 1,
        work: Work::Write,
        size: 100,
        keys: KEYS,
        warm_up: Duration::ZERO,
        length: Duration::ZERO,
        rate: None,
        session_timeout: SESSION,
        // Differs from the seeds of benchmarks, which count from 1.
        seed: 0xb157_a4de,
    }
}

/// Main loop of the background thread.
fn live(plan: &Plan, state: &AtomicU8, ready: &SyncSender<()>) -> Result<Seen, Failure> {
    let mut life = Life::begin(plan)?;
    // Sending fails only if the caller has stopped waiting.
    let _ = ready.send(());
    loop {
        let now = state.load(Ordering::Acquire);
        if now >= ENOUGH {
            life.until_ns.get_or_insert(life.engine.now_ns());
        }
        life.look(now != WAITING)?;
        if now == OVER {
            break;
        }
        let next_ns = life.ask_those_due();
        life.engine.poll(next_ns)?;
    }
    life.end()
}

struct Life<'p> {
    plan: &'p Plan,
    engine: Engine,
    /// Request generators of the reading sessions and of the writing sessions.
    makers: [Maker; 2],
    recorders: [Recorder<'static>; 2],
    seen: Seen,
    lost: u64,
    third_ns: u64,
    begin_ns: u64,
    /// End of the recording. Requests that were due later are ignored.
    until_ns: Option<u64>,
    /// Number of requests (`request_rounds`) and pings (`ping_rounds`) sent so far per session.
    turns: u64,
    beats: u64,
}

impl<'p> Life<'p> {
    fn begin(plan: &'p Plan) -> Result<Self, Failure> {
        let mut engine = Engine::new()?;
        open_sessions(&mut engine, plan)?;
        let root = plan.root();
        let maker = |work| Maker::new(work, &root, plan.keys, plan.size, plan.seed);
        let mut makers = [maker(Work::Read), maker(Work::Write)];
        one_by_one(
            &mut engine,
            "create the background clients' root znode",
            |out| {
                makers[1].put_root(out);
            },
        )?;
        many(
            &mut engine,
            "create the background clients' znodes",
            plan.keys,
            |n, out| makers[1].put_key(n, out),
        )?;
        sync_all(&mut engine, &makers[1])?;
        Ok(Self {
            plan,
            third_ns: engine.timeout_ns(0).max(3) / 3,
            begin_ns: engine.now_ns(),
            engine,
            makers,
            recorders: [Recorder::new(0, u64::MAX), Recorder::new(0, u64::MAX)],
            seen: Seen::default(),
            lost: 0,
            until_ns: None,
            turns: 0,
            beats: 0,
        })
    }

    /// Processes the received events. Latencies are recorded only if `is_recording` is true.
    fn look(&mut self, counts: bool) -> Result<(), Failure> {
        let servers = self.plan.servers.len();
        for arrival in std::mem::take(&mut self.engine.arrivals) {
            let (sent_ns, at_ns) = (arrival.sent_ns, arrival.at_ns);
            let counts = counts && self.until_ns.is_none_or(|until_ns| sent_ns < until_ns);
            match arrival.got {
                Got::Answer(err) if counts => {
                    if let Some(recorder) = self.recorders.get_mut(arrival.client / servers) {
                        recorder.answer(sent_ns, at_ns, err);
                    }
                }
                Got::Pong if counts => {
                    self.seen.heartbeats += 1;
                    self.seen.late += u64::from(at_ns - sent_ns > self.third_ns);
                }
                Got::Lost => {
                    self.lost += 1;
                    self.seen.lost += u64::from(self.until_ns.is_none());
                }
                _ => {}
            }
        }
        if self.lost == self.engine.len() as u64 {
            return Err(all_lost(&self.engine));
        }
        Ok(())
    }

    /// Sends the requests and pings that are due. Returns the time at which the next one is due.
    fn ask_those_due(&mut self) -> u64 {
        let servers = self.plan.servers.len();
        let now_ns = self.engine.now_ns();
        let mut due_ns = self.begin_ns + self.turns * EVERY_NS;
        while due_ns <= now_ns {
            for client in 0..servers * self.makers.len() {
                let maker = &mut self.makers[client / servers];
                if self.engine.is_open(client) {
                    self.engine.send(client, due_ns, |out| maker.put(out));
                    self.engine.flush(client);
                }
            }
            self.turns += 1;
            due_ns += EVERY_NS;
        }
        let mut beat_ns = self.begin_ns + self.beats * self.third_ns;
        while beat_ns <= now_ns {
            for client in servers * self.makers.len()..self.engine.len() {
                if self.engine.is_open(client) {
                    self.engine.ping(client, beat_ns);
                    self.engine.flush(client);
                }
            }
            self.beats += 1;
            beat_ns += self.third_ns;
        }
        due_ns.min(beat_ns)
    }

    /// Waits for outstanding responses, so that the slowest ones are recorded too. Then deletes the
    /// znodes and closes the sessions.
    fn end(mut self) -> Result<Seen, Failure> {
        let give_up_ns = self.engine.now_ns() + nanos(LAST_PATIENCE);
        let owes = |engine: &Engine| {
            (0..engine.len()).any(|client| engine.is_open(client) && engine.waiting(client) > 0)
        };
        while owes(&self.engine) && self.engine.now_ns() < give_up_ns {
            self.engine.poll(give_up_ns)?;
            self.look(true)?;
        }
        let [reads, writes] = &self.recorders;
        self.seen.reads = reads.latency();
        self.seen.writes = writes.latency();
        self.seen.lost += reads.failed + writes.failed;
        let maker = &mut self.makers[1];
        many(
            &mut self.engine,
            "delete the background clients' znodes",
            self.plan.keys,
            |n, out| maker.put_delete(Some((n, 'k')), out),
        )?;
        one_by_one(
            &mut self.engine,
            "delete the background clients' root znode",
            |out| {
                maker.put_delete(None, out);
            },
        )?;
        end_all(&mut self.engine)?;
        Ok(self.seen)
    }
}
