//! Runs one measurement: opens the sessions, creates the znodes, warms up, measures and cleans up.

use std::net::{Ipv4Addr, SocketAddr};
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

use super::engine::{Engine, Got};
use super::recorder::{Latency, Percentile, Recorder, Slice};
use super::sessions::end_all;
use super::warm_up::WarmUpDetector;
use super::work::{Maker, Work};
use crate::failure::{Exit, Failure};

/// Timeout for opening all sessions: a base value, plus an increment per session.
const OPEN_PATIENCE: Duration = Duration::from_secs(20);
const OPEN_EACH: Duration = Duration::from_millis(6);
/// Maximum number of session handshakes in flight.
pub(super) const GREETINGS: usize = 256;
/// Number of clients per source address. An address has only about 28,000 ports per server.
const CLIENTS_PER_ADDRESS: usize = 20_000;
/// Maximum time without a response while znodes are created or deleted.
const KEYS_PATIENCE: Duration = Duration::from_secs(120);
/// Timeout for the last responses. It is long because a server may have thousands of writes queued.
const DRAIN_PATIENCE: Duration = Duration::from_secs(60);
/// Timestamp that marks setup and cleanup requests, to distinguish their responses from late
/// responses to measured requests.
const CHORE: u64 = u64::MAX;
/// Maximum number of setup requests in flight per connection.
const KEYS_WINDOW: usize = 64;
/// Maximum bytes of setup requests in flight per connection. The server holds them in memory.
const KEYS_BYTES: usize = 256 << 10;
/// Backlog of requests at which an open-loop run considers the servers overloaded.
const OPEN_LOOP_MAX: usize = 1 << 20;
/// Number of children per parent in a large data tree.
const FAN_OUT: u64 = 1000;
/// Delay between two attempts to connect to a server that is starting.
const KNOCK_AGAIN: Duration = Duration::from_millis(1);
/// ZooKeeper's error code for a znode that already exists.
const NODE_EXISTS: i32 = -110;

/// Parameters of one measurement.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Plan {
    /// Client addresses of the servers. Clients are assigned to them round-robin.
    pub servers: Vec<SocketAddr>,
    /// Number of clients, each with its own session.
    pub clients: usize,
    /// Number of requests that each client keeps in flight.
    pub depth: usize,
    /// Kind of requests to send.
    pub work: Work,
    /// Size of each znode's data in bytes.
    pub size: usize,
    /// Number of znodes to operate on.
    pub keys: u64,
    /// Duration of the warm-up, during which nothing is recorded.
    pub warm_up: Duration,
    /// Duration of the measurement.
    pub length: Duration,
    /// Total operations per second in an open loop. `None` selects a closed loop, in which each
    /// response triggers the next request.
    pub rate: Option<f64>,
    /// Session timeout to request.
    pub session_timeout: Duration,
    /// Seed for all random choices.
    pub seed: u64,
}

impl Plan {
    /// Returns the path of the znode under which the benchmark creates all others.
    pub(super) fn root(&self) -> String {
        format!("/zklab-bench-{:08x}", self.seed & 0xffff_ffff)
    }
}

/// Result of one measurement.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Outcome {
    /// Number of operations that got a response.
    pub ops: u64,
    /// Number of those operations that failed.
    pub failed: u64,
    /// Error code of the first failed operation.
    pub first_error: Option<i32>,
    /// Number of lost connections.
    pub lost: u64,
    /// Duration of the measurement.
    pub seconds: f64,
    /// Operations per second.
    pub rate: f64,
    /// Time from the request to its response. In an open loop it starts at the scheduled send time.
    pub latency: Latency,
    /// Latency distribution.
    #[serde(default)]
    pub percentiles: Vec<Percentile>,
    /// Throughput and latency over time.
    pub slices: Vec<Slice>,
}

/// Point in a measurement at which the caller is notified.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Edge {
    /// All sessions are open and all znodes exist.
    Ready,
    /// The warm-up is over and the measurement starts.
    Begin,
    /// The measurement has ended.
    End,
}

/// Runs one measurement and calls `on_milestone` at each [`Milestone`].
///
/// # Errors
/// Fails if the servers are unreachable, reject sessions or stop responding.
pub fn run(plan: &Plan, at_edge: &mut dyn FnMut(Edge)) -> Result<Outcome, Failure> {
    run_with(plan, None, at_edge)
}

/// Like [`run`], but a detector, if given, decides how long the warm-up lasts.
pub(crate) fn run_with(
    plan: &Plan,
    detector: Option<&mut WarmUpDetector>,
    at_edge: &mut dyn FnMut(Edge),
) -> Result<Outcome, Failure> {
    let mut engine = Engine::new()?;
    open_sessions(&mut engine, plan)?;
    let mut maker = Maker::new(plan.work, &plan.root(), plan.keys, plan.size, plan.seed);
    one_by_one(&mut engine, "create the root znode", |out| {
        maker.put_root(out)
    })?;
    if maker.needs_keys() {
        many(
            &mut engine,
            "create the znodes",
            plan.keys,
            |number, out| {
                maker.put_key(number, out);
            },
        )?;
    }
    sync_all(&mut engine, &maker)?;
    at_edge(Edge::Ready);
    let mut recorder = Recorder::after_warm_up(plan, engine.now_ns(), detector);
    let mut drive = Drive {
        engine: &mut engine,
        maker: &mut maker,
        recorder: &mut recorder,
        at_edge,
        lost: 0,
    };
    match plan.rate {
        None => drive.closed(plan)?,
        Some(rate) => drive.open(plan, rate)?,
    }
    let lost = drive.lost;
    drain(&mut engine)?;
    let (kind, count) = match maker.needs_keys() {
        true => ('k', plan.keys),
        false => ('c', maker.made()),
    };
    many(&mut engine, "delete the znodes", count, |number, out| {
        maker.put_delete(Some((number, kind)), out);
    })?;
    one_by_one(&mut engine, "delete the root znode", |out| {
        maker.put_delete(None, out);
    })?;
    Ok(outcome(plan, &mut recorder, lost))
}

/// Builds the result from the recorded latencies.
pub(super) fn outcome(plan: &Plan, recorder: &mut Recorder<'_>, lost: u64) -> Outcome {
    recorder.end();
    Outcome {
        ops: recorder.done,
        failed: recorder.failed,
        first_error: recorder.first_error,
        lost,
        seconds: plan.length.as_secs_f64(),
        rate: recorder.done as f64 / plan.length.as_secs_f64(),
        latency: recorder.latency(),
        percentiles: recorder.percentiles(),
        slices: std::mem::take(&mut recorder.slices),
    }
}

/// Driver that sends the workload during the warm-up and the measurement.
struct Drive<'a, 'd> {
    engine: &'a mut Engine,
    maker: &'a mut Maker,
    recorder: &'a mut Recorder<'d>,
    at_edge: &'a mut dyn FnMut(Edge),
    lost: u64,
}

impl Drive<'_, '_> {
    /// Runs a closed loop: each response triggers the next request.
    fn closed(&mut self, plan: &Plan) -> Result<(), Failure> {
        let now_ns = self.engine.now_ns();
        for client in 0..self.engine.len() {
            for _ in 0..plan.depth {
                self.engine.send(client, now_ns, |out| self.maker.put(out));
            }
            self.engine.flush(client);
        }
        self.until_over(|drive| {
            let mut arrivals = std::mem::take(&mut drive.engine.arrivals);
            for (place, arrival) in arrivals.iter().enumerate() {
                let client = arrival.client;
                match arrival.got {
                    Got::Answer(err) => {
                        drive.recorder.answer(arrival.sent_ns, arrival.at_ns, err);
                        let stamp_ns = arrival.at_ns;
                        drive
                            .engine
                            .send(client, stamp_ns, |out| drive.maker.put(out));
                    }
                    Got::Lost => drive.lost += 1,
                    Got::Session | Got::Pong | Got::Event => {}
                }
                if arrivals
                    .get(place + 1)
                    .is_none_or(|next| next.client != client)
                {
                    drive.engine.flush(client);
                }
            }
            arrivals.clear();
            drive.engine.arrivals.append(&mut arrivals);
            Ok(u64::MAX)
        })
    }

    /// Runs an open loop: requests are sent on schedule even if the servers fall behind. Latency is
    /// measured from the scheduled time.
    fn open(&mut self, plan: &Plan, rate: f64) -> Result<(), Failure> {
        let begin_ns = self.engine.now_ns();
        let gap_ns = 1e9 / rate;
        let mut number = 0_u64;
        self.until_over(|drive| {
            let mut waiting = 0;
            for arrival in std::mem::take(&mut drive.engine.arrivals) {
                match arrival.got {
                    Got::Answer(err) => {
                        drive.recorder.answer(arrival.sent_ns, arrival.at_ns, err);
                    }
                    Got::Lost => drive.lost += 1,
                    Got::Session | Got::Pong | Got::Event => {}
                }
            }
            let now_ns = drive.engine.now_ns();
            loop {
                let due_ns = begin_ns + (number as f64 * gap_ns) as u64;
                if due_ns > now_ns {
                    return Ok(due_ns);
                }
                let client = (number % drive.engine.len() as u64) as usize;
                number += 1;
                waiting += drive.engine.waiting(client);
                if waiting > OPEN_LOOP_MAX {
                    return Err(Failure::new(
                        Exit::Missed,
                        format!("the servers cannot keep up with {rate:.0} operations per second"),
                    )
                    .hint(format!("use a lower --rate with {} clients", plan.clients)));
                }
                drive
                    .engine
                    .send(client, due_ns, |out| drive.maker.put(out));
                drive.engine.flush(client);
            }
        })
    }

    /// Calls `step` until the measurement ends. `step` returns the latest time for its next call.
    fn until_over(
        &mut self,
        mut turn: impl FnMut(&mut Self) -> Result<u64, Failure>,
    ) -> Result<(), Failure> {
        let mut has_begun = false;
        loop {
            let next_ns = turn(self)?;
            let now_ns = self.engine.now_ns();
            let (from_ns, to_ns) = (self.recorder.advance(now_ns), self.recorder.to_ns);
            if !has_begun && now_ns >= from_ns {
                has_begun = true;
                (self.at_edge)(Edge::Begin);
            }
            if now_ns >= to_ns {
                (self.at_edge)(Edge::End);
                return Ok(());
            }
            let edge_ns = if has_begun { to_ns } else { from_ns };
            self.engine.poll(next_ns.min(edge_ns))?;
            self.somebody_lives()?;
        }
    }

    fn somebody_lives(&self) -> Result<(), Failure> {
        if self.lost < self.engine.len() as u64 {
            return Ok(());
        }
        Err(all_lost(self.engine))
    }
}

pub(super) fn all_lost(engine: &Engine) -> Failure {
    let reason = engine.last_loss.as_deref().unwrap_or("unknown reason");
    Failure::new(
        Exit::Missed,
        format!("all connections were lost; the last error was: {reason}"),
    )
    .hint("check that the servers are running and accept this many connections (maxClientCnxns)")
}

/// Creates `plan.keys` znodes under one root, 1,000 per parent, and does not delete them. Returns
/// the elapsed time.
///
/// # Errors
/// Same as [`run`].
pub fn fill(plan: &Plan) -> Result<Duration, Failure> {
    let mut engine = Engine::new()?;
    open_sessions(&mut engine, plan)?;
    let mut maker = Maker::new(plan.work, &plan.root(), plan.keys, plan.size, plan.seed);
    one_by_one(&mut engine, "create the root znode", |out| {
        maker.put_root(out)
    })?;
    let begin_ns = engine.now_ns();
    let parents = plan.keys.div_ceil(FAN_OUT);
    many(
        &mut engine,
        "create the parent znodes",
        parents,
        |number, out| {
            maker.put_parent(number, out);
        },
    )?;
    many(
        &mut engine,
        "create the znodes",
        plan.keys,
        |number, out| {
            maker.put_leaf(number / FAN_OUT, number, out);
        },
    )?;
    sync_all(&mut engine, &maker)?;
    let took_ns = engine.now_ns() - begin_ns;
    end_all(&mut engine)?;
    Ok(Duration::from_nanos(took_ns))
}

/// Sends `count` writes to the znodes that [`fill`] created.
///
/// # Errors
/// Same as [`run`].
pub fn overwrite(plan: &Plan, count: u64) -> Result<(), Failure> {
    let mut engine = Engine::new()?;
    open_sessions(&mut engine, plan)?;
    let mut maker = Maker::new(plan.work, &plan.root(), plan.keys, plan.size, plan.seed);
    many(&mut engine, "write to the znodes", count, |number, out| {
        let number = number % plan.keys;
        maker.put_write_to(number / FAN_OUT, number, out);
    })?;
    end_all(&mut engine)
}

/// Returns the time until a new session has read the last znode that [`fill`] created. The server
/// does not have to be listening yet.
///
/// # Errors
/// Fails if no read succeeds within `timeout`.
pub fn first_read(plan: &Plan, patience: Duration) -> Result<Duration, Failure> {
    let begin = Instant::now();
    let mut maker = Maker::new(plan.work, &plan.root(), plan.keys, plan.size, plan.seed);
    let last = plan.keys.saturating_sub(1);
    loop {
        let mut engine = Engine::new()?;
        let server = plan.servers[0];
        if engine.connect(server, None, plan.session_timeout).is_ok()
            && read_once(&mut engine, patience, &mut |out| {
                maker.put_read_of(last / FAN_OUT, last, out);
            })?
        {
            let took = begin.elapsed();
            end_all(&mut engine)?;
            return Ok(took);
        }
        if begin.elapsed() > patience {
            return Err(Failure::new(
                Exit::Missed,
                format!(
                    "{server} did not serve a read within {} s",
                    patience.as_secs()
                ),
            ));
        }
        // No event signals that a starting server is listening, so poll.
        std::thread::sleep(KNOCK_AGAIN);
    }
}

/// Returns true if the connected server opens a session and then responds to a read.
fn read_once(
    engine: &mut Engine,
    patience: Duration,
    put: &mut dyn FnMut(&mut Vec<u8>),
) -> Result<bool, Failure> {
    let give_up_ns = engine.now_ns() + nanos(patience);
    while engine.now_ns() < give_up_ns {
        engine.poll(give_up_ns)?;
        for arrival in std::mem::take(&mut engine.arrivals) {
            match arrival.got {
                Got::Session => {
                    engine.send(0, CHORE, &mut *put);
                    engine.flush(0);
                }
                Got::Answer(0) => return Ok(true),
                Got::Answer(err) => {
                    return Err(Failure::new(
                        Exit::Bug,
                        format!("cannot read a znode that existed before the restart: error {err}"),
                    ));
                }
                Got::Lost => return Ok(false),
                Got::Pong | Got::Event => {}
            }
        }
    }
    Ok(false)
}

/// Opens all sessions of the plan, with limited concurrency and from as many source addresses as
/// needed.
pub(super) fn open_sessions(engine: &mut Engine, plan: &Plan) -> Result<(), Failure> {
    let give_up_ns = engine.now_ns() + nanos(open_patience(plan.clients));
    let (mut asked, mut open) = (0, 0);
    while open < plan.clients {
        while asked < plan.clients && asked - open < GREETINGS {
            open_one(engine, plan, asked)?;
            asked += 1;
        }
        engine.poll(give_up_ns)?;
        for arrival in std::mem::take(&mut engine.arrivals) {
            match arrival.got {
                Got::Session => open += 1,
                Got::Lost => return Err(all_lost(engine)),
                _ => {}
            }
        }
        if engine.now_ns() >= give_up_ns {
            return Err(too_few(open, plan.clients));
        }
    }
    Ok(())
}

/// Requests the session of client `number`. Clients are assigned to servers round-robin.
pub(super) fn open_one(engine: &mut Engine, plan: &Plan, number: usize) -> Result<(), Failure> {
    let server = plan.servers[number % plan.servers.len()];
    let from = from_address(server.ip().is_loopback(), number / CLIENTS_PER_ADDRESS);
    engine.connect(server, from, plan.session_timeout)?;
    Ok(())
}

/// Returns the timeout for opening `clients` sessions.
pub(super) fn open_patience(clients: usize) -> Duration {
    OPEN_PATIENCE + OPEN_EACH * u32::try_from(clients).unwrap_or(u32::MAX)
}

pub(super) fn too_few(open: usize, wanted: usize) -> Failure {
    Failure::new(
        Exit::Missed,
        format!("only {open} of {wanted} sessions were opened in time"),
    )
}

/// Returns the source address for a block of clients, or `None` for the default address. Only
/// loopback has spare addresses.
fn from_address(is_loopback: bool, block: usize) -> Option<Ipv4Addr> {
    let last = u8::try_from(block).ok().filter(|block| *block > 0)?;
    is_loopback.then(|| Ipv4Addr::new(127, 77, 0, last))
}

/// Sends one setup request and waits for its response. `NODE_EXISTS` is not an error. `action`
/// describes the request in error messages.
pub(super) fn one_by_one(
    engine: &mut Engine,
    doing: &str,
    put: impl FnOnce(&mut Vec<u8>),
) -> Result<(), Failure> {
    let mut put = Some(put);
    many(engine, doing, 1, |_, out| {
        if let Some(put) = put.take() {
            put(out);
        }
    })
}

/// Sends a `sync` request on every session. Otherwise a read on a lagging follower could miss the
/// new znodes.
pub(super) fn sync_all(engine: &mut Engine, maker: &Maker) -> Result<(), Failure> {
    let mut open = 0;
    for client in 0..engine.len() {
        if engine.is_open(client) {
            engine.send(client, CHORE, |out| maker.put_sync(out));
            engine.flush(client);
            open += 1;
        }
    }
    answered(engine, "sync", open, &mut |_| {})
}

/// Spreads `count` setup requests over all connections and waits for all responses.
pub(super) fn many(
    engine: &mut Engine,
    doing: &str,
    count: u64,
    mut put: impl FnMut(u64, &mut Vec<u8>),
) -> Result<(), Failure> {
    let (mut asked, mut bytes) = (0, 0);
    answered(engine, doing, count, &mut |engine| {
        for client in 0..engine.len() {
            let before = asked;
            while asked < count
                && engine.is_open(client)
                && engine.waiting(client) < KEYS_WINDOW
                && engine.waiting(client) * bytes <= KEYS_BYTES
            {
                engine.send(client, CHORE, |out| {
                    let before = out.len();
                    put(asked, out);
                    bytes = out.len() - before;
                });
                asked += 1;
            }
            if asked > before {
                engine.flush(client);
            }
        }
    })
}

/// Waits for `count` responses to setup requests. `send_more` is called before each poll.
fn answered(
    engine: &mut Engine,
    doing: &str,
    count: u64,
    ask: &mut dyn FnMut(&mut Engine),
) -> Result<(), Failure> {
    let mut give_up_ns = engine.now_ns() + nanos(KEYS_PATIENCE);
    let mut answered = 0;
    let mut refused = None;
    while answered < count {
        ask(engine);
        engine.poll(give_up_ns)?;
        for arrival in std::mem::take(&mut engine.arrivals) {
            match arrival.got {
                Got::Answer(err) if arrival.sent_ns == CHORE => {
                    answered += 1;
                    give_up_ns = arrival.at_ns + nanos(KEYS_PATIENCE);
                    if err != 0 && err != NODE_EXISTS {
                        refused.get_or_insert((err, arrival.client));
                    }
                }
                Got::Lost => return Err(all_lost(engine)),
                _ => {}
            }
        }
        if engine.now_ns() >= give_up_ns {
            return Err(Failure::new(
                Exit::Missed,
                format!(
                    "cannot {doing}: the servers responded to {answered} of {count} requests and \
                     then stalled for {} s",
                    KEYS_PATIENCE.as_secs()
                ),
            ));
        }
    }
    match refused {
        None => Ok(()),
        Some((err, client)) => Err(Failure::new(
            Exit::Missed,
            format!(
                "cannot {doing}: {} returned error {err}",
                engine.server(client)
            ),
        )
        .hint("check whether another benchmark or client is modifying the same znodes")),
    }
}

/// Waits until no request is in flight. A write that arrived after the znodes were deleted would
/// fail.
fn drain(engine: &mut Engine) -> Result<(), Failure> {
    let give_up_ns = engine.now_ns() + nanos(DRAIN_PATIENCE);
    let late = |engine: &Engine, client| engine.is_open(client) && engine.waiting(client) > 0;
    while (0..engine.len()).any(|client| late(engine, client)) {
        if engine.now_ns() >= give_up_ns {
            let client = (0..engine.len())
                .find(|client| late(engine, *client))
                .unwrap_or(0);
            return Err(Failure::new(
                Exit::Missed,
                format!(
                    "{} still has outstanding requests {} s after the last one was sent",
                    engine.server(client),
                    DRAIN_PATIENCE.as_secs()
                ),
            ));
        }
        engine.poll(give_up_ns)?;
        engine.arrivals.clear();
    }
    engine.arrivals.clear();
    Ok(())
}

/// Converts a duration to nanoseconds, saturating at `u64::MAX`.
pub(super) fn nanos(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}
