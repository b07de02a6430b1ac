//! Session benchmarks: many idle sessions, many watchers of one znode, and short-lived sessions.

use std::collections::VecDeque;

use serde::{Deserialize, Serialize};
use zkd_proto::record::opcode::OpCode;
use zklab_base::error::{Exit, LabError};

use crate::engine::{ClientEventLoop, ConnectionEvent};
use crate::recorder::{Bucket, Recorder, TimeSlice};
use crate::run::{
    BenchPlan, HANDSHAKES_MAX, Measurement, Milestone, all_lost_error, nanos, open_one,
    open_sessions, open_timeout, send_setup_request_and_wait, summarize, sync_all,
    too_few_sessions_error,
};
use crate::warm_up::WarmUpDetector;
use crate::workload::{RequestGenerator, Workload};

/// Timeout for all clients to receive an expected response or watch event.
const RESPONSE_TIMEOUT_NS: u64 = 30_000_000_000;
/// Interval at which `may_begin` is polled once all sessions are open.
const START_POLL_INTERVAL_NS: u64 = 1_000_000;

/// Measures idle sessions that send a ping every third of their timeout.
///
/// Each ping is one operation, which fails if its response takes longer than a third of the
/// timeout. Lost sessions are counted too. The measurement starts once all sessions are open and
/// `may_begin` returns true.
///
/// # Errors
/// Fails if the sessions cannot be opened.
pub fn measure_idle_sessions(
    plan: &BenchPlan,
    may_begin: &dyn Fn() -> bool,
    on_milestone: &mut dyn FnMut(Milestone),
) -> Result<Measurement, LabError> {
    let mut sessions = IdleSessions::new(plan)?;
    sessions.run(may_begin, on_milestone)?;
    close_sessions(&mut sessions.engine)?;
    let lost = sessions.lost;
    Ok(summarize(plan, &mut sessions.recorder, lost))
}

/// Like [`measure_idle_sessions`], but for one of several processes. The result includes the
/// histogram, so that the results can be merged.
///
/// # Errors
/// Fails if the sessions cannot be opened.
pub fn measure_idle_sessions_part(
    plan: &BenchPlan,
    may_begin: &dyn Fn() -> bool,
    on_milestone: &mut dyn FnMut(Milestone),
) -> Result<PerProcessResult, LabError> {
    let mut sessions = IdleSessions::new(plan)?;
    sessions.run(may_begin, on_milestone)?;
    close_sessions(&mut sessions.engine)?;
    let lost = sessions.lost;
    Ok(PerProcessResult {
        buckets: sessions.recorder.buckets(),
        outcome: summarize(plan, &mut sessions.recorder, lost),
    })
}

/// Result of one of several load generator processes.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct PerProcessResult {
    outcome: Measurement,
    buckets: Vec<Bucket>,
}

impl PerProcessResult {
    /// Merges the results of all processes. Time slices are matched by index, because the processes
    /// start together.
    #[must_use]
    pub fn merge(plan: &BenchPlan, parts: &[Self]) -> Measurement {
        let mut recorder = Recorder::new(0, u64::MAX);
        let mut slices: Vec<TimeSlice> = Vec::new();
        for part in parts {
            recorder.merge_buckets(&part.buckets);
            recorder.warm_up_count += part.outcome.warm_up_ops;
            recorder.response_count += part.outcome.ops;
            recorder.error_count += part.outcome.failed;
            recorder.first_error = recorder.first_error.or(part.outcome.first_error);
            for (number, slice) in part.outcome.slices.iter().enumerate() {
                match slices.get_mut(number) {
                    None => slices.push(*slice),
                    Some(sum) => {
                        sum.rate += slice.rate;
                        sum.p50_us = sum.p50_us.max(slice.p50_us);
                        sum.p99_us = sum.p99_us.max(slice.p99_us);
                    }
                }
            }
        }
        recorder.slices = slices;
        let lost = parts.iter().map(|part| part.outcome.lost).sum();
        summarize(plan, &mut recorder, lost)
    }
}

/// Idle sessions that are opened gradually and then only send pings.
struct IdleSessions<'p> {
    plan: &'p BenchPlan,
    engine: ClientEventLoop,
    recorder: Recorder<'static>,
    /// Time of each session's next ping and the session's index, earliest first.
    ping_schedule: VecDeque<(u64, usize)>,
    requested: usize,
    open: usize,
    lost: u64,
    ping_interval_ns: u64,
}

impl<'p> IdleSessions<'p> {
    fn new(plan: &'p BenchPlan) -> Result<Self, LabError> {
        Ok(Self {
            plan,
            engine: ClientEventLoop::new()?,
            // Record nothing until the measurement starts.
            recorder: Recorder::new(u64::MAX, u64::MAX),
            ping_schedule: VecDeque::new(),
            requested: 0,
            open: 0,
            lost: 0,
            ping_interval_ns: u64::MAX,
        })
    }

    fn run(
        &mut self,
        may_begin: &dyn Fn() -> bool,
        on_milestone: &mut dyn FnMut(Milestone),
    ) -> Result<(), LabError> {
        let open_deadline_ns = self.engine.now_ns() + nanos(open_timeout(self.plan.clients));
        let mut is_ready = false;
        let mut has_begun = false;
        let mut interval: Option<(u64, u64)> = None;

        loop {
            self.process_events();
            // During the measurement, lost connections are only counted, unless all are lost.
            if self.lost > 0 && (!has_begun || self.lost == self.plan.clients as u64) {
                return Err(all_lost_error(&self.engine));
            }

            self.open_some()?;
            if !is_ready && self.open == self.plan.clients {
                is_ready = true;
                on_milestone(Milestone::Ready);
            }
            let now_ns = self.engine.now_ns();
            if !is_ready && now_ns > open_deadline_ns {
                return Err(too_few_sessions_error(self.open, self.plan.clients));
            }

            if is_ready && interval.is_none() && may_begin() {
                let from_ns = now_ns + nanos(self.plan.warm_up);
                let to_ns = from_ns + nanos(self.plan.length);
                interval = Some((from_ns, to_ns));
                self.recorder = Recorder::new(from_ns, to_ns);
            }
            if let Some((from_ns, to_ns)) = interval {
                if !has_begun && now_ns >= from_ns {
                    has_begun = true;
                    on_milestone(Milestone::Begin);
                }
                if now_ns >= to_ns {
                    on_milestone(Milestone::End);
                    return Ok(());
                }
            }

            self.send_due_pings(now_ns);
            let next = match interval {
                None => now_ns + START_POLL_INTERVAL_NS,
                Some((_, to_ns)) if has_begun => to_ns,
                Some((from_ns, _)) => from_ns,
            };
            let due = self
                .ping_schedule
                .front()
                .map_or(next, |(due_ns, _)| *due_ns);
            self.engine.poll(due.min(next))?;
        }
    }

    fn process_events(&mut self) {
        for arrival in std::mem::take(&mut self.engine.events) {
            match arrival.event {
                ConnectionEvent::SessionOpened => {
                    self.open += 1;
                    self.ping_interval_ns = self.engine.timeout_ns(arrival.client).max(3) / 3;
                    let due_ns = arrival.at_ns + self.ping_interval_ns;
                    self.ping_schedule.push_back((due_ns, arrival.client));
                }
                ConnectionEvent::Pong => {
                    let is_late = arrival.at_ns - arrival.sent_ns > self.ping_interval_ns;
                    self.recorder
                        .record(arrival.sent_ns, arrival.at_ns, i32::from(is_late));
                }
                ConnectionEvent::Lost => self.lost += 1,
                ConnectionEvent::Response(_) | ConnectionEvent::WatchEvent => {}
            }
        }
    }

    fn open_some(&mut self) -> Result<(), LabError> {
        while self.requested < self.plan.clients && self.requested - self.open < HANDSHAKES_MAX {
            open_one(&mut self.engine, self.plan, self.requested)?;
            self.requested += 1;
        }
        Ok(())
    }

    /// Sends the pings that are due. Latency is measured from the scheduled time.
    fn send_due_pings(&mut self, now_ns: u64) {
        while let Some((due_ns, client)) = self.ping_schedule.front().copied() {
            if due_ns > now_ns {
                return;
            }
            self.ping_schedule.pop_front();
            if self.engine.is_open(client) {
                self.engine.ping(client, due_ns);
                self.engine.flush(client);
                self.ping_schedule
                    .push_back((due_ns + self.ping_interval_ns, client));
            }
        }
    }
}

/// Measures watch delivery. Every client watches one znode, which is changed again as soon as all
/// clients have been notified. An operation is one watch event, timed from the write to its
/// arrival.
/// A detector, if given, decides how long the warm-up lasts.
///
/// # Errors
/// Fails if a client does not receive a watch event.
pub fn measure_watch_delivery(
    plan: &BenchPlan,
    detector: Option<&mut WarmUpDetector>,
    on_milestone: &mut dyn FnMut(Milestone),
) -> Result<Measurement, LabError> {
    let mut engine = ClientEventLoop::new()?;
    open_sessions(&mut engine, plan)?;
    let writer = engine.connect(plan.servers[0], None, plan.session_timeout)?;

    let root = plan.root();
    let generator = RequestGenerator::new(Workload::Write, &root, 1, plan.size, plan.seed);
    send_setup_request_and_wait(&mut engine, "create the znode", |out| {
        generator.put_root(out)
    })?;
    sync_all(&mut engine, &generator)?;
    on_milestone(Milestone::Ready);

    let mut recorder = Recorder::after_warm_up(plan, engine.now_ns(), detector);
    let mut has_begun = false;
    while engine.now_ns() < recorder.to_ns {
        // The watches are one-shot, so every round sets them again.
        for client in 0..plan.clients {
            engine.send(client, 0, |out| generator.put_watch_root(out));
            engine.flush(client);
        }
        await_all(
            &mut engine,
            plan.clients,
            ConnectionEvent::Response(0),
            &mut |_| {},
        )?;

        let from_ns = recorder.start_if_warmed_up(engine.now_ns());
        if !has_begun && engine.now_ns() >= from_ns {
            has_begun = true;
            on_milestone(Milestone::Begin);
        }

        let changed_ns = engine.now_ns();
        engine.send(writer, changed_ns, |out| generator.put_write_root(out));
        engine.flush(writer);
        await_all(
            &mut engine,
            plan.clients,
            ConnectionEvent::WatchEvent,
            &mut |at_ns| {
                recorder.record(changed_ns, at_ns, 0);
            },
        )?;

        // The response to the write may arrive before or after the watch events of the same server.
        await_write_response(&mut engine, writer, changed_ns + RESPONSE_TIMEOUT_NS)?;
        engine.events.clear();
    }
    on_milestone(Milestone::End);

    send_setup_request_and_wait(&mut engine, "delete the znode", |out| {
        RequestGenerator::new(Workload::Write, &root, 1, 0, 0).put_delete(None, out);
    })?;
    close_sessions(&mut engine)?;
    Ok(summarize(plan, &mut recorder, 0))
}

/// Measures short-lived sessions. Every client repeatedly opens a session, creates an ephemeral
/// znode and closes the session. An operation is one such cycle, from the first packet to the last
/// response.
/// A detector, if given, decides how long the warm-up lasts.
///
/// # Errors
/// Fails if the servers reject sessions.
pub fn measure_session_churn(
    plan: &BenchPlan,
    detector: Option<&mut WarmUpDetector>,
    on_milestone: &mut dyn FnMut(Milestone),
) -> Result<Measurement, LabError> {
    // Markers that are passed in place of timestamps, to distinguish the two responses.
    const CREATE_MARKER: u64 = 1;
    const CLOSE_MARKER: u64 = 2;

    let mut engine = ClientEventLoop::new()?;
    open_sessions(&mut engine, plan)?;
    let root = plan.root();
    let mut generator = RequestGenerator::new(Workload::Write, &root, 1, plan.size, plan.seed);
    send_setup_request_and_wait(&mut engine, "create the root znode", |out| {
        generator.put_root(out)
    })?;
    on_milestone(Milestone::Ready);

    let mut recorder = Recorder::after_warm_up(plan, engine.now_ns(), detector);
    let mut began_ns = vec![engine.now_ns(); plan.clients];
    let mut create_errors = vec![0; plan.clients];
    let server = |client: usize| plan.servers[client % plan.servers.len()];
    let mut lost = 0;
    let mut has_begun = false;

    for client in 0..plan.clients {
        engine.reconnect(client, server(client), plan.session_timeout)?;
    }

    while engine.now_ns() < recorder.to_ns {
        let from_ns = recorder.start_if_warmed_up(engine.now_ns());
        if !has_begun && engine.now_ns() >= from_ns {
            has_begun = true;
            on_milestone(Milestone::Begin);
        }

        engine.poll(if has_begun { recorder.to_ns } else { from_ns })?;
        for arrival in std::mem::take(&mut engine.events) {
            let client = arrival.client;
            match arrival.event {
                ConnectionEvent::SessionOpened => {
                    engine.send(client, CREATE_MARKER, |out| {
                        generator.put_ephemeral(client as u64, out)
                    });
                    engine.send(client, CLOSE_MARKER, put_close_session);
                    engine.flush(client);
                }
                ConnectionEvent::Response(err) if arrival.sent_ns == CREATE_MARKER => {
                    create_errors[client] = err;
                }
                // The server closes the connection after this response.
                ConnectionEvent::Response(close_error) if arrival.sent_ns == CLOSE_MARKER => {
                    let err = match create_errors[client] {
                        0 => close_error,
                        create_error => create_error,
                    };
                    recorder.record(began_ns[client], arrival.at_ns, err);
                    began_ns[client] = engine.now_ns();
                    engine.reconnect(client, server(client), plan.session_timeout)?;
                }
                ConnectionEvent::Lost => {
                    lost += 1;
                    began_ns[client] = engine.now_ns();
                    engine.reconnect(client, server(client), plan.session_timeout)?;
                }
                _ => {}
            }
        }
    }

    on_milestone(Milestone::End);
    Ok(summarize(plan, &mut recorder, lost))
}

/// Waits for `count` events equal to `wanted`, and calls `each` with the arrival time of each.
fn await_all(
    engine: &mut ClientEventLoop,
    count: usize,
    wanted: ConnectionEvent,
    each: &mut dyn FnMut(u64),
) -> Result<(), LabError> {
    let deadline_ns = engine.now_ns() + RESPONSE_TIMEOUT_NS;
    let mut received = 0;
    while received < count {
        engine.poll(deadline_ns)?;
        for arrival in std::mem::take(&mut engine.events) {
            match arrival.event {
                ConnectionEvent::Lost => return Err(all_lost_error(engine)),
                event if event == wanted && arrival.client < count => {
                    each(arrival.at_ns);
                    received += 1;
                }
                _ => {}
            }
        }

        if engine.now_ns() >= deadline_ns {
            let cause = format!(
                "only {received} of {count} clients received the expected message ({wanted:?})"
            );
            return Err(LabError::new(Exit::Missed, cause));
        }
    }
    Ok(())
}

/// Waits until `writer` has no request in flight. Fails at the deadline or on a lost connection.
pub(crate) fn await_write_response(
    engine: &mut ClientEventLoop,
    writer: usize,
    deadline_ns: u64,
) -> Result<(), LabError> {
    while engine.outstanding(writer) > 0 {
        if engine
            .events
            .iter()
            .any(|arrival| arrival.event == ConnectionEvent::Lost)
        {
            let cause = "a connection was lost during the write of the watched znode";
            return Err(LabError::new(Exit::Missed, cause));
        }
        if engine.now_ns() >= deadline_ns {
            let cause = "timed out waiting for the response to the write of the watched znode";
            return Err(LabError::new(Exit::Missed, cause));
        }
        engine.poll(deadline_ns)?;
    }
    Ok(())
}

/// Closes every session, so that none is left to expire.
pub(crate) fn close_sessions(engine: &mut ClientEventLoop) -> Result<(), LabError> {
    for client in 0..engine.len() {
        if engine.is_open(client) {
            engine.send(client, 0, put_close_session);
            engine.flush(client);
        } else {
            // A handshake that completes later would prolong the wait below.
            engine.close_connection_silently(client);
        }
    }
    let give_up_ns = engine.now_ns() + RESPONSE_TIMEOUT_NS;
    while (0..engine.len()).any(|client| engine.is_open(client)) && engine.now_ns() < give_up_ns {
        engine.poll(give_up_ns)?;
        engine.events.clear();
    }
    Ok(())
}

fn put_close_session(out: &mut Vec<u8>) {
    out.extend_from_slice(&OpCode::CloseSession.code().to_be_bytes());
}
