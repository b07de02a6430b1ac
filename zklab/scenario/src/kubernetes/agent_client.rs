//! Connection to the agent in the Job, and the conversion between its clock and this host's.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::process::Child;
use tokio::sync::{mpsc, oneshot};
use zklab_base::clock::now_us;
use zklab_base::error::{ErrorContext, LabError};

use super::agent::AGENT;
use super::kubectl;
use super::kubectl::Kubectl;
use super::protocol::{AgentMessage, AgentRequest, NumberedRequest, ProbeReport, VERSION};

/// Time in which the agent must respond to a request that does not wait for a server.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);
/// Number of round trips, of which the fastest determines the clock offset.
const CLOCK_SAMPLES: usize = 8;
/// Capacity of the queues of requests and probe reports. A sender waits while its queue is full.
const QUEUE_CAPACITY: usize = 256;

/// Requests in flight, and the reason why the connection has closed.
#[derive(Debug, Default)]
struct PendingResponses {
    senders: HashMap<u64, oneshot::Sender<Result<Value, LabError>>>,
    closed: Option<LabError>,
}

/// Client of one agent.
#[derive(Debug)]
pub(super) struct AgentClient {
    lines: mpsc::Sender<String>,
    pending: Arc<Mutex<PendingResponses>>,
    next_id: AtomicU64,
    /// The agent's clock minus this host's clock, in microseconds.
    clock_offset_us: i64,
}

fn lock(pending: &Mutex<PendingResponses>) -> MutexGuard<'_, PendingResponses> {
    pending.lock().unwrap_or_else(PoisonError::into_inner)
}

impl AgentClient {
    /// Starts the agent in the Job's pod. Returns its client and the queue of its probe reports.
    pub(super) async fn connect(
        kubectl: &Kubectl,
        pod: &str,
        node_count: u8,
    ) -> Result<(Self, mpsc::Receiver<ProbeReport>), LabError> {
        let exec = [
            "exec",
            "--stdin",
            pod,
            "--container=zklab",
            "--",
            "zklab",
            AGENT,
            "serve",
        ];
        let mut child = kubectl.spawn_with_input(&exec)?;

        let (lines, mut queued) = mpsc::channel::<String>(QUEUE_CAPACITY);
        let (report_sender, reports) = mpsc::channel(QUEUE_CAPACITY);
        let mut stdin = child.stdin.take().expect("the standard input is a pipe");
        tokio::spawn(async move {
            while let Some(line) = queued.recv().await
                && stdin.write_all(line.as_bytes()).await.is_ok()
            {}
        });

        let mut client = Self {
            lines,
            pending: Arc::default(),
            next_id: AtomicU64::new(0),
            clock_offset_us: 0,
        };
        tokio::spawn(receive(child, Arc::clone(&client.pending), report_sender));

        let version: String = client.call(AgentRequest::Hello { node_count }).await?;
        if version != VERSION {
            return Err(LabError::environment(format!(
                "the Job's image has zklab {version}, but this is zklab {VERSION}"
            )));
        }

        let mut samples = Vec::new();
        for _ in 0..CLOCK_SAMPLES {
            let sent_us = now_us();
            let agent_us = client.call(AgentRequest::ReadClock).await?;
            samples.push(ClockSample {
                sent: sent_us,
                agent: agent_us,
                received: now_us(),
            });
        }
        client.clock_offset_us = clock_offset_us(&samples);
        Ok((client, reports))
    }

    /// Sends a request to which the agent responds at once.
    pub(super) async fn call<T: DeserializeOwned>(
        &self,
        request: AgentRequest,
    ) -> Result<T, LabError> {
        let response = tokio::time::timeout(RESPONSE_TIMEOUT, self.call_and_wait(request)).await;
        response.map_err(|_| LabError::environment("the workload's Job is not responding"))?
    }

    /// Sends a request, and waits for its response as long as the connection is open.
    pub(super) async fn call_and_wait<T: DeserializeOwned>(
        &self,
        request: AgentRequest,
    ) -> Result<T, LabError> {
        let id = self.next_id.fetch_add(1, Ordering::Relaxed);
        let line = serde_json::to_string(&NumberedRequest { id, request });
        let line = line.doing(|| "cannot encode a request".to_owned())?;
        let (sender, response) = oneshot::channel();
        {
            let mut pending = lock(&self.pending);
            pending.closed.clone().map_or(Ok(()), Err)?;
            pending.senders.insert(id, sender);
        }
        // If the connection has closed, the receiving task reports the reason.
        let _ = self.lines.send(line + "\n").await;
        let invalid = || "invalid response from the workload's Job".to_owned();
        serde_json::from_value(response.await.doing(invalid)??).doing(invalid)
    }

    /// Converts a time on the agent's clock to this host's clock.
    pub(super) fn to_host_time(&self, agent_us: u64) -> u64 {
        agent_us.saturating_add_signed(-self.clock_offset_us)
    }

    /// Converts a time on this host's clock to the agent's clock.
    pub(super) fn to_agent_time(&self, host_us: u64) -> u64 {
        host_us.saturating_add_signed(self.clock_offset_us)
    }
}

/// Reading of the agent's clock, with the host's times of the request and the response, all in µs.
pub(super) struct ClockSample {
    pub(super) sent: u64,
    pub(super) agent: u64,
    pub(super) received: u64,
}

/// Estimates the clock offset from the sample with the shortest round trip.
pub(super) fn clock_offset_us(samples: &[ClockSample]) -> i64 {
    let fastest = samples
        .iter()
        .min_by_key(|sample| sample.received - sample.sent);
    fastest.map_or(0, |sample| {
        sample.agent.cast_signed() - sample.sent.midpoint(sample.received).cast_signed()
    })
}

/// Dispatches the agent's messages, and fails all requests when the connection closes.
async fn receive(
    mut child: Child,
    pending: Arc<Mutex<PendingResponses>>,
    reports: mpsc::Sender<ProbeReport>,
) {
    let stdout = child.stdout.take().expect("the standard output is a pipe");
    let mut lines = BufReader::new(stdout).lines();
    let reason = loop {
        let Ok(Some(line)) = lines.next_line().await else {
            let exit = kubectl::finish(child, "exec").await;
            break exit.map_or_else(|error| error.cause, |_| "the agent exited".to_owned());
        };
        match serde_json::from_str(&line) {
            Ok(AgentMessage::Probe(report)) => drop(reports.send(report).await),
            Ok(AgentMessage::Response { id, result }) => {
                if let Some(sender) = lock(&pending).senders.remove(&id) {
                    // The caller may have timed out.
                    let _ = sender.send(result);
                }
            }
            Err(error) => break format!("invalid message: {error}"),
        }
    };

    let error = LabError::environment(format!("lost the workload's Job: {reason}"));
    let mut pending = lock(&pending);
    for (_, sender) in pending.senders.drain() {
        let _ = sender.send(Err(error.clone()));
    }
    pending.closed = Some(error);
}
