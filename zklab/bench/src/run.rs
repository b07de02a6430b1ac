//! Runs one measurement: opens the sessions, creates the znodes, warms up, measures and cleans up.

use std::net::{Ipv4Addr, SocketAddr};
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};
use zklab_base::error::{Exit, LabError};

use crate::engine::{ClientEventLoop, ConnectionEvent, TimedEvent};
use crate::recorder::{Latency, Percentile, Recorder, TimeSlice};
use crate::sessions::close_sessions;
use crate::warm_up::WarmUpDetector;
use crate::workload::{RequestGenerator, Workload};

/// Timeout for opening all sessions: a base value, plus an increment per session.
const SESSIONS_OPEN_BASE_TIMEOUT: Duration = Duration::from_secs(20);
const OPEN_TIMEOUT_PER_SESSION: Duration = Duration::from_millis(6);
/// Maximum number of session handshakes in flight.
pub(crate) const HANDSHAKES_MAX: usize = 256;
/// Number of clients per source address. An address has only about 28,000 ports per server.
const CLIENTS_PER_ADDRESS: usize = 20_000;
/// Maximum time without a response while znodes are created or deleted.
const SETUP_SILENCE_TIMEOUT: Duration = Duration::from_secs(120);
/// Timeout for the last responses. It is long because a server may have thousands of writes queued.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(60);
/// Timestamp that marks setup and cleanup requests, to distinguish their responses from late
/// responses to measured requests.
const SETUP_MARKER_TIMESTAMP: u64 = u64::MAX;
/// Maximum number of setup requests in flight per connection.
const SETUP_WINDOW: usize = 64;
/// Maximum bytes of setup requests in flight per connection. The server holds them in memory.
const SETUP_WINDOW_BYTES: usize = 256 << 10;
/// Backlog of requests at which an open-loop run considers the servers overloaded.
const OPEN_LOOP_BACKLOG_MAX: usize = 1 << 20;
/// Number of children per parent in a large data tree.
const CHILDREN_PER_PARENT: u64 = 1000;
/// Delay between two attempts to connect to a server that is starting.
const CONNECT_RETRY_DELAY: Duration = Duration::from_millis(1);
/// Shortest time that a starting server gets to respond before another connection is opened.
const EXTRA_CONNECTION_DELAY_MIN: Duration = Duration::from_millis(50);
/// ZooKeeper's error code for a znode that already exists.
const NODE_EXISTS: i32 = -110;

/// Parameters of one measurement.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct BenchPlan {
    /// Client addresses of the servers. Clients are assigned to them round-robin.
    pub servers: Vec<SocketAddr>,
    /// Number of clients, each with its own session.
    pub clients: usize,
    /// Number of requests that each client keeps in flight.
    pub depth: usize,
    /// Kind of requests to send.
    pub work: Workload,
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

impl BenchPlan {
    /// Returns the path of the znode under which the benchmark creates all others.
    pub(crate) fn root(&self) -> String {
        format!("/zklab-bench-{:08x}", self.seed & 0xffff_ffff)
    }
}

/// Result of one measurement.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Measurement {
    /// Number of operations that got a response.
    pub ops: u64,
    /// Number of those operations that failed.
    pub failed: u64,
    /// Error code of the first failed operation.
    pub first_error: Option<i32>,
    /// Number of operations that got a response during the warm-up.
    #[serde(default)]
    pub warm_up_ops: u64,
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
    pub slices: Vec<TimeSlice>,
}

/// Point in a measurement at which the caller is notified.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Milestone {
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
pub fn run(
    plan: &BenchPlan,
    on_milestone: &mut dyn FnMut(Milestone),
) -> Result<Measurement, LabError> {
    run_with(plan, None, on_milestone)
}

/// Like [`run`], but a detector, if given, decides how long the warm-up lasts.
pub fn run_with(
    plan: &BenchPlan,
    detector: Option<&mut WarmUpDetector>,
    on_milestone: &mut dyn FnMut(Milestone),
) -> Result<Measurement, LabError> {
    let mut engine = ClientEventLoop::new()?;
    open_sessions(&mut engine, plan)?;
    let mut generator = create_root(&mut engine, plan)?;
    if generator.needs_existing_znodes() {
        create_keys(&mut engine, plan, &mut generator)?;
    }
    sync_all(&mut engine, &generator)?;
    on_milestone(Milestone::Ready);

    let mut recorder = Recorder::after_warm_up(plan, engine.now_ns(), detector);
    let mut driver = LoadDriver {
        engine: &mut engine,
        generator: &mut generator,
        recorder: &mut recorder,
        on_milestone,
        lost: 0,
    };
    match plan.rate {
        None => driver.run_closed_loop(plan)?,
        Some(rate) => driver.run_open_loop(plan, rate)?,
    }
    let lost = driver.lost;

    drain(&mut engine)?;
    let (prefix, count) = if generator.needs_existing_znodes() {
        ('k', plan.keys)
    } else {
        ('c', generator.created())
    };
    send_setup_requests_and_wait(&mut engine, "delete the znodes", count, |number, out| {
        generator.put_delete(Some((number, prefix)), out);
    })?;
    send_setup_request_and_wait(&mut engine, "delete the root znode", |out| {
        generator.put_delete(None, out);
    })?;

    Ok(summarize(plan, &mut recorder, lost))
}

/// Creates the root znode of `plan`, and returns the generator of the plan's requests.
pub(crate) fn create_root(
    engine: &mut ClientEventLoop,
    plan: &BenchPlan,
) -> Result<RequestGenerator, LabError> {
    let generator = RequestGenerator::new(plan.work, &plan.root(), plan.keys, plan.size, plan.seed);
    send_setup_request_and_wait(engine, "create the root znode", |out| {
        generator.put_root(out)
    })?;
    Ok(generator)
}

/// Creates the znodes below the root that the workload reads and writes.
pub(crate) fn create_keys(
    engine: &mut ClientEventLoop,
    plan: &BenchPlan,
    generator: &mut RequestGenerator,
) -> Result<(), LabError> {
    send_setup_requests_and_wait(engine, "create the znodes", plan.keys, |number, out| {
        generator.put_create_key(number, out);
    })
}

/// Builds the result from the recorded latencies.
pub(crate) fn summarize(plan: &BenchPlan, recorder: &mut Recorder<'_>, lost: u64) -> Measurement {
    recorder.finish();
    Measurement {
        ops: recorder.response_count,
        failed: recorder.error_count,
        first_error: recorder.first_error,
        warm_up_ops: recorder.warm_up_count,
        lost,
        seconds: plan.length.as_secs_f64(),
        rate: recorder.response_count as f64 / plan.length.as_secs_f64(),
        latency: recorder.latency(),
        percentiles: recorder.percentiles(),
        slices: std::mem::take(&mut recorder.slices),
    }
}

/// Driver that sends the workload during the warm-up and the measurement.
struct LoadDriver<'a, 'd> {
    engine: &'a mut ClientEventLoop,
    generator: &'a mut RequestGenerator,
    recorder: &'a mut Recorder<'d>,
    on_milestone: &'a mut dyn FnMut(Milestone),
    lost: u64,
}

impl LoadDriver<'_, '_> {
    /// Runs a closed loop: each response triggers the next request.
    fn run_closed_loop(&mut self, plan: &BenchPlan) -> Result<(), LabError> {
        let now_ns = self.engine.now_ns();
        for client in 0..self.engine.len() {
            for _ in 0..plan.depth {
                self.engine
                    .send(client, now_ns, |out| self.generator.put_next_request(out));
            }
            self.engine.flush(client);
        }

        self.run_until_end(|driver| {
            let mut arrivals = std::mem::take(&mut driver.engine.events);
            for (index, arrival) in arrivals.iter().enumerate() {
                let client = arrival.client;
                match arrival.event {
                    ConnectionEvent::Response(err) => {
                        driver.recorder.record(arrival.sent_ns, arrival.at_ns, err);
                        let stamp_ns = arrival.at_ns;
                        driver.engine.send(client, stamp_ns, |out| {
                            driver.generator.put_next_request(out)
                        });
                    }
                    ConnectionEvent::Lost => driver.lost += 1,
                    ConnectionEvent::SessionOpened
                    | ConnectionEvent::Pong
                    | ConnectionEvent::WatchEvent => {}
                }

                // Flush after a client's last consecutive event, so that its requests share one
                // write.
                let next = arrivals.get(index + 1);
                if next.is_none_or(|next| next.client != client) {
                    driver.engine.flush(client);
                }
            }

            arrivals.clear();
            driver.engine.events.append(&mut arrivals);
            Ok(u64::MAX)
        })
    }

    /// Runs an open loop: requests are sent on schedule even if the servers fall behind. Latency is
    /// measured from the scheduled time.
    fn run_open_loop(&mut self, plan: &BenchPlan, rate: f64) -> Result<(), LabError> {
        let begin_ns = self.engine.now_ns();
        let interval_ns = 1e9 / rate;
        let mut number = 0_u64;

        self.run_until_end(|driver| {
            for arrival in std::mem::take(&mut driver.engine.events) {
                match arrival.event {
                    ConnectionEvent::Response(err) => {
                        driver.recorder.record(arrival.sent_ns, arrival.at_ns, err);
                    }
                    ConnectionEvent::Lost => driver.lost += 1,
                    ConnectionEvent::SessionOpened
                    | ConnectionEvent::Pong
                    | ConnectionEvent::WatchEvent => {}
                }
            }

            let now_ns = driver.engine.now_ns();
            let mut waiting = 0;
            loop {
                let due_ns = begin_ns + (number as f64 * interval_ns) as u64;
                if due_ns > now_ns {
                    return Ok(due_ns);
                }

                let client = (number % driver.engine.len() as u64) as usize;
                number += 1;
                waiting += driver.engine.outstanding(client);
                if waiting > OPEN_LOOP_BACKLOG_MAX {
                    return Err(LabError::new(
                        Exit::Missed,
                        format!("the servers cannot keep up with {rate:.0} operations per second"),
                    )
                    .hint(format!("use a lower --rate with {} clients", plan.clients)));
                }

                driver
                    .engine
                    .send(client, due_ns, |out| driver.generator.put_next_request(out));
                driver.engine.flush(client);
            }
        })
    }

    /// Calls `step` until the measurement ends. `step` returns the latest time for its next call.
    fn run_until_end(
        &mut self,
        mut step: impl FnMut(&mut Self) -> Result<u64, LabError>,
    ) -> Result<(), LabError> {
        let mut has_begun = false;
        loop {
            let next_ns = step(self)?;

            let now_ns = self.engine.now_ns();
            let from_ns = self.recorder.start_if_warmed_up(now_ns);
            let to_ns = self.recorder.to_ns;
            if !has_begun && now_ns >= from_ns {
                has_begun = true;
                (self.on_milestone)(Milestone::Begin);
            }
            if now_ns >= to_ns {
                (self.on_milestone)(Milestone::End);
                return Ok(());
            }

            let milestone_ns = if has_begun { to_ns } else { from_ns };
            self.engine.poll(next_ns.min(milestone_ns))?;
            self.ensure_connected()?;
        }
    }

    fn ensure_connected(&self) -> Result<(), LabError> {
        if self.lost < self.engine.len() as u64 {
            return Ok(());
        }
        Err(all_lost_error(self.engine))
    }
}

pub(crate) fn all_lost_error(engine: &ClientEventLoop) -> LabError {
    let reason = engine
        .last_disconnect_reason
        .as_deref()
        .unwrap_or("unknown reason");
    LabError::new(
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
pub fn create_large_tree(plan: &BenchPlan) -> Result<Duration, LabError> {
    let mut engine = ClientEventLoop::new()?;
    open_sessions(&mut engine, plan)?;
    let mut generator = create_root(&mut engine, plan)?;

    let begin_ns = engine.now_ns();
    let parents = plan.keys.div_ceil(CHILDREN_PER_PARENT);
    send_setup_requests_and_wait(
        &mut engine,
        "create the parent znodes",
        parents,
        |number, out| {
            generator.put_parent(number, out);
        },
    )?;
    send_setup_requests_and_wait(
        &mut engine,
        "create the znodes",
        plan.keys,
        |number, out| {
            generator.put_leaf(number / CHILDREN_PER_PARENT, number, out);
        },
    )?;
    sync_all(&mut engine, &generator)?;
    let took_ns = engine.now_ns() - begin_ns;

    close_sessions(&mut engine)?;
    Ok(Duration::from_nanos(took_ns))
}

/// Sends `count` writes to the znodes that [`create_large_tree`] created.
///
/// # Errors
/// Same as [`run`].
pub fn overwrite_tree_znodes(plan: &BenchPlan, count: u64) -> Result<(), LabError> {
    let mut engine = ClientEventLoop::new()?;
    open_sessions(&mut engine, plan)?;
    let mut maker = RequestGenerator::new(plan.work, &plan.root(), plan.keys, plan.size, plan.seed);
    send_setup_requests_and_wait(&mut engine, "write to the znodes", count, |number, out| {
        let number = number % plan.keys;
        maker.put_write_leaf(number / CHILDREN_PER_PARENT, number, out);
    })?;
    close_sessions(&mut engine)
}

/// Returns the time until a new session has read the last znode that [`create_large_tree`] created.
/// The server does not have to be listening yet.
///
/// # Errors
/// Fails if no read succeeds within `timeout`.
pub fn time_first_read(plan: &BenchPlan, timeout: Duration) -> Result<Duration, LabError> {
    let begin = Instant::now();
    let mut generator =
        RequestGenerator::new(plan.work, &plan.root(), plan.keys, plan.size, plan.seed);
    let last = plan.keys.saturating_sub(1);
    let mut engine = ClientEventLoop::new()?;
    let server = plan.servers[0];
    let mut next_attempt_ns = 0;
    let mut lost = None;

    while begin.elapsed() <= timeout {
        if engine.now_ns() >= next_attempt_ns {
            let attempt = match lost {
                Some(client) => engine.reconnect(client, server, plan.session_timeout),
                None => engine.connect(server, None, plan.session_timeout).map(drop),
            };
            // No event signals that a starting server is listening, so poll.
            let mut delay = CONNECT_RETRY_DELAY;
            if attempt.is_ok() {
                // Apache can leave a connection unanswered if it arrives during startup, so others
                // follow. It stays open, because the server may only be slow.
                lost = None;
                delay = EXTRA_CONNECTION_DELAY_MIN.max(begin.elapsed() / 20);
            }
            next_attempt_ns = engine.now_ns() + nanos(delay);
        }

        if engine.events.is_empty() {
            engine.poll(next_attempt_ns)?;
        }
        for TimedEvent { client, event, .. } in std::mem::take(&mut engine.events) {
            match event {
                ConnectionEvent::SessionOpened => {
                    engine.send(client, SETUP_MARKER_TIMESTAMP, |out| {
                        generator.put_read_leaf(last / CHILDREN_PER_PARENT, last, out);
                    });
                    engine.flush(client);
                }
                ConnectionEvent::Response(0) => {
                    let took = begin.elapsed();
                    close_sessions(&mut engine)?;
                    return Ok(took);
                }
                ConnectionEvent::Response(err) => {
                    return Err(LabError::new(
                        Exit::Bug,
                        format!("cannot read a znode that existed before the restart: error {err}"),
                    ));
                }
                ConnectionEvent::Lost => {
                    lost = Some(client);
                    next_attempt_ns = engine.now_ns() + nanos(CONNECT_RETRY_DELAY);
                }
                ConnectionEvent::Pong | ConnectionEvent::WatchEvent => {}
            }
        }
    }

    let cause = format!(
        "{server} did not serve a read within {} s",
        timeout.as_secs()
    );
    Err(LabError::new(Exit::Missed, cause))
}

/// Opens all sessions of the plan, with limited concurrency and from as many source addresses as
/// needed.
pub(crate) fn open_sessions(
    engine: &mut ClientEventLoop,
    plan: &BenchPlan,
) -> Result<(), LabError> {
    let deadline_ns = engine.now_ns() + nanos(open_timeout(plan.clients));
    let mut requested = 0;
    let mut open = 0;
    while open < plan.clients {
        while requested < plan.clients && requested - open < HANDSHAKES_MAX {
            open_one(engine, plan, requested)?;
            requested += 1;
        }

        engine.poll(deadline_ns)?;
        for arrival in std::mem::take(&mut engine.events) {
            match arrival.event {
                ConnectionEvent::SessionOpened => open += 1,
                ConnectionEvent::Lost => return Err(all_lost_error(engine)),
                _ => {}
            }
        }

        if engine.now_ns() >= deadline_ns {
            return Err(too_few_sessions_error(open, plan.clients));
        }
    }
    Ok(())
}

/// Requests the session of client `number`. Clients are assigned to servers round-robin.
pub(crate) fn open_one(
    engine: &mut ClientEventLoop,
    plan: &BenchPlan,
    number: usize,
) -> Result<(), LabError> {
    let server = plan.servers[number % plan.servers.len()];
    let from = source_address(server.ip().is_loopback(), number / CLIENTS_PER_ADDRESS);
    engine.connect(server, from, plan.session_timeout)?;
    Ok(())
}

/// Returns the timeout for opening `clients` sessions.
pub(crate) fn open_timeout(clients: usize) -> Duration {
    SESSIONS_OPEN_BASE_TIMEOUT
        + OPEN_TIMEOUT_PER_SESSION * u32::try_from(clients).unwrap_or(u32::MAX)
}

pub(crate) fn too_few_sessions_error(open: usize, wanted: usize) -> LabError {
    LabError::new(
        Exit::Missed,
        format!("only {open} of {wanted} sessions were opened in time"),
    )
}

/// Returns the source address for a block of clients, or `None` for the default address. Only
/// loopback has spare addresses.
fn source_address(is_loopback: bool, block: usize) -> Option<Ipv4Addr> {
    let last = u8::try_from(block).ok().filter(|block| *block > 0)?;
    is_loopback.then(|| Ipv4Addr::new(127, 77, 0, last))
}

/// Sends one setup request and waits for its response. `NODE_EXISTS` is not an error. `action`
/// describes the request in error messages.
pub(crate) fn send_setup_request_and_wait(
    engine: &mut ClientEventLoop,
    action: &str,
    put: impl FnOnce(&mut Vec<u8>),
) -> Result<(), LabError> {
    let mut put = Some(put);
    send_setup_requests_and_wait(engine, action, 1, |_, out| {
        if let Some(put) = put.take() {
            put(out);
        }
    })
}

/// Sends a `sync` request on every session. Otherwise a read on a lagging follower could miss the
/// new znodes.
pub(crate) fn sync_all(
    engine: &mut ClientEventLoop,
    maker: &RequestGenerator,
) -> Result<(), LabError> {
    let mut open = 0;
    for client in 0..engine.len() {
        if engine.is_open(client) {
            engine.send(client, SETUP_MARKER_TIMESTAMP, |out| maker.put_sync(out));
            engine.flush(client);
            open += 1;
        }
    }
    await_responses(engine, "sync", open, &mut |_| {})
}

/// Spreads `count` setup requests over all connections and waits for all responses.
pub(crate) fn send_setup_requests_and_wait(
    engine: &mut ClientEventLoop,
    action: &str,
    count: u64,
    mut put: impl FnMut(u64, &mut Vec<u8>),
) -> Result<(), LabError> {
    let mut sent = 0;
    let mut last_request_bytes = 0;
    await_responses(engine, action, count, &mut |engine| {
        for client in 0..engine.len() {
            let sent_before = sent;
            while sent < count
                && engine.is_open(client)
                && engine.outstanding(client) < SETUP_WINDOW
                && engine.outstanding(client) * last_request_bytes <= SETUP_WINDOW_BYTES
            {
                engine.send(client, SETUP_MARKER_TIMESTAMP, |out| {
                    let start = out.len();
                    put(sent, out);
                    last_request_bytes = out.len() - start;
                });
                sent += 1;
            }

            if sent > sent_before {
                engine.flush(client);
            }
        }
    })
}

/// Waits for `count` responses to setup requests. `send_more` is called before each poll.
fn await_responses(
    engine: &mut ClientEventLoop,
    action: &str,
    count: u64,
    send_more: &mut dyn FnMut(&mut ClientEventLoop),
) -> Result<(), LabError> {
    let mut deadline_ns = engine.now_ns() + nanos(SETUP_SILENCE_TIMEOUT);
    let mut received = 0;
    let mut first_error = None;
    while received < count {
        send_more(engine);
        engine.poll(deadline_ns)?;

        for arrival in std::mem::take(&mut engine.events) {
            match arrival.event {
                ConnectionEvent::Response(err) if arrival.sent_ns == SETUP_MARKER_TIMESTAMP => {
                    received += 1;
                    deadline_ns = arrival.at_ns + nanos(SETUP_SILENCE_TIMEOUT);
                    if err != 0 && err != NODE_EXISTS {
                        first_error.get_or_insert((err, arrival.client));
                    }
                }
                ConnectionEvent::Lost => return Err(all_lost_error(engine)),
                _ => {}
            }
        }

        if engine.now_ns() >= deadline_ns {
            return Err(LabError::new(
                Exit::Missed,
                format!(
                    "cannot {action}: the servers responded to {received} of {count} requests and \
                     then stalled for {} s",
                    SETUP_SILENCE_TIMEOUT.as_secs()
                ),
            ));
        }
    }

    if let Some((err, client)) = first_error {
        let server = engine.server(client);
        let cause = format!("cannot {action}: {server} returned error {err}");
        return Err(LabError::new(Exit::Missed, cause)
            .hint("check whether another benchmark or client is modifying the same znodes"));
    }
    Ok(())
}

/// Waits until no request is in flight. A write that arrived after the znodes were deleted would
/// fail.
fn drain(engine: &mut ClientEventLoop) -> Result<(), LabError> {
    let give_up_ns = engine.now_ns() + nanos(DRAIN_TIMEOUT);
    let late =
        |engine: &ClientEventLoop, client| engine.is_open(client) && engine.outstanding(client) > 0;
    while (0..engine.len()).any(|client| late(engine, client)) {
        if engine.now_ns() >= give_up_ns {
            let client = (0..engine.len())
                .find(|client| late(engine, *client))
                .unwrap_or(0);
            return Err(LabError::new(
                Exit::Missed,
                format!(
                    "{} still has outstanding requests {} s after the last one was sent",
                    engine.server(client),
                    DRAIN_TIMEOUT.as_secs()
                ),
            ));
        }
        engine.poll(give_up_ns)?;
        engine.events.clear();
    }
    engine.events.clear();
    Ok(())
}

/// Converts a duration to nanoseconds, saturating at `u64::MAX`.
pub(crate) fn nanos(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}
