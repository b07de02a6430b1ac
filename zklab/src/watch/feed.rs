//! Three background threads that send updates to the live view: events, status and probe latencies.

use std::net::SocketAddr;
use std::pin::pin;
use std::sync::mpsc::Sender;
use std::thread;
use std::time::{Duration, Instant};

use serde_json::Value;
use tokio::signal::unix::{SignalKind, signal};
use tokio::task::JoinSet;
use tokio::time::timeout;
use zklab_account::Account;
use zklab_base::clock::now_us;
use zklab_base::error::{ErrorContext, LabError};
use zklab_base::event::LabEvent;
use zklab_ensemble::cluster::status::Status;
use zklab_ensemble::fault::step::{StepOptions, parse};
use zklab_ensemble::load::ProbeWriter;
use zklab_ensemble::supervisor::client::{Connection, InterimMessage};
use zklab_ensemble::supervisor::lab_dir::RuntimeDir;
use zklab_ensemble::supervisor::protocol::{FaultReply, FaultResponse, LabInfo, Request};
use zklab_net::probe::login::Login;
use zklab_net::probe::session::{Session, SessionError};

use crate::context::call_supervisor;

/// Interval between two status requests.
const STATUS_INTERVAL: Duration = Duration::from_millis(250);
/// Time for which a step of the account can stay on the screen.
const ACCOUNT_PERIOD_US: u64 = 120_000_000;
/// Pause between two writes of the probe.
const PROBE_INTERVAL: Duration = Duration::from_millis(100);
/// Time after which a write is reported as pending. The report is repeated every
/// `PENDING_REPEAT_US`, so that no column of the plot is empty.
const REPORT_WRITE_PENDING_AFTER: Duration = Duration::from_millis(700);
const PENDING_REPEAT_US: u64 = 200_000;
/// Minimum time to wait for the current server before the probe tries all servers.
const TRY_ALL_SERVERS_AFTER: Duration = Duration::from_millis(300);
/// Delay between the attempts on two consecutive servers.
const SERVER_ATTEMPT_STAGGER: Duration = Duration::from_millis(100);
/// Timeout after which an attempt on one server is restarted.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(8);
/// Delay before retrying a server that rejected the probe.
const RETRY_DELAY: Duration = Duration::from_millis(20);
/// Timeout of the probe's sessions. It is short so that abandoned sessions expire soon.
const SESSION_TIMEOUT: Duration = Duration::from_secs(4);

/// Update that a background thread sends to the live view.
#[derive(Debug)]
pub(super) enum Update {
    /// An event of the lab.
    Event(LabEvent),
    /// The current status of all nodes.
    Status(Box<Status>),
    /// The account of the last minutes.
    Account(Box<Account>),
    /// A probe write completed after `took_us`, or is still pending (`None`, sent repeatedly).
    /// `at_us` is the time of the sample on the monotonic clock.
    ProbeWrite { at_us: u64, took_us: Option<u64> },
    /// The result of an action that a key triggered.
    ActionFinished {
        step: String,
        result: Result<String, LabError>,
    },
    /// The lab has stopped, or this process received a signal to exit.
    Ended(Option<LabError>),
}

/// Starts the background threads.
///
/// # Errors
/// Fails if the lab does not exist or a thread cannot be started.
pub(super) fn start(
    lab: &str,
    info: &LabInfo,
    probing: bool,
    updates: &Sender<Update>,
) -> Result<(), LabError> {
    let root = RuntimeDir::open()?;
    spawn_events(Connection::open(&root, lab)?, updates.clone())?;
    spawn_status(lab.to_owned(), updates.clone())?;

    let addresses: Vec<SocketAddr> = info
        .nodes
        .iter()
        .filter_map(|node| node.addr.parse().ok())
        .collect();
    let login = root.lab_dir(lab)?.login();
    let writer = ProbeWriter::Counter(format!("/zklab-watch-{}", std::process::id()));
    let sender = updates.clone();
    spawn("watch-probe", move || {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build();
        // Without a runtime there are no probe latencies, but everything else works.
        let Ok(runtime) = runtime else { return };
        runtime.block_on(async {
            tokio::select! {
                () = wait_for_signal() => { let _ = sender.send(Update::Ended(None)); }
                () = run_write_probe(&addresses, &login, &writer, probing, &sender) => {}
            }
        });
    })
}

fn spawn(name: &str, work: impl FnOnce() + Send + 'static) -> Result<(), LabError> {
    let thread = thread::Builder::new().name(name.to_owned()).spawn(work);
    thread
        .map(drop)
        .doing(|| "cannot start a thread".to_owned())
}

fn spawn_events(mut connection: Connection, updates: Sender<Update>) -> Result<(), LabError> {
    spawn("watch-events", move || {
        let ended =
            connection.call::<Value>(&Request::Events { follow: true }, |message| match message {
                InterimMessage::Event(event) => updates.send(Update::Event(event)).is_ok(),
                InterimMessage::News(_) | InterimMessage::Bytes(_) => true,
            });
        let _ = updates.send(Update::Ended(ended.err()));
    })
}

fn spawn_status(lab: String, updates: Sender<Update>) -> Result<(), LabError> {
    spawn("watch-status", move || {
        loop {
            let response = RuntimeDir::open().and_then(|root| {
                Connection::open(&root, &lab)?.call::<Status>(&Request::Status, |_| true)
            });
            // Ignore errors: the event thread reports when the lab has stopped.
            if let Ok(Some(status)) = response
                && updates.send(Update::Status(Box::new(status))).is_err()
            {
                return;
            }

            let since_us = now_us().saturating_sub(ACCOUNT_PERIOD_US);
            if let Ok(account) = call_supervisor(&lab, &Request::Account { since_us }) {
                let _ = updates.send(Update::Account(account));
            }
            thread::sleep(STATUS_INTERVAL);
        }
    })
}

/// Waits for SIGTERM or SIGHUP, which would otherwise exit without restoring the terminal.
async fn wait_for_signal() {
    let (Ok(mut term), Ok(mut hangup)) = (
        signal(SignalKind::terminate()),
        signal(SignalKind::hangup()),
    ) else {
        return std::future::pending().await;
    };
    tokio::select! {
        _ = term.recv() => {}
        _ = hangup.recv() => {}
    }
}

/// Repeatedly writes one small ephemeral znode through any server that responds.
async fn run_write_probe(
    addresses: &[SocketAddr],
    login: &Login,
    writer: &ProbeWriter,
    probing: bool,
    updates: &Sender<Update>,
) {
    if !probing || addresses.is_empty() {
        return std::future::pending().await;
    }

    let mut session: Option<Session> = None;
    let mut last_latency = Duration::ZERO;
    loop {
        let begun_us = now_us();
        let mut at_us = begun_us;
        {
            let failover_after = TRY_ALL_SERVERS_AFTER.max(last_latency * 4);
            let mut writing = pin!(write_through_any_server(
                &mut session,
                addresses,
                login,
                writer,
                failover_after
            ));
            let mut report_after = REPORT_WRITE_PENDING_AFTER;
            loop {
                if let Ok(took) = timeout(report_after, &mut writing).await {
                    last_latency = took;
                    break;
                }
                report_after = Duration::from_micros(PENDING_REPEAT_US);
                // Backfill the samples: the write has been pending since it started.
                while at_us < now_us() {
                    let took_us = None;
                    if updates.send(Update::ProbeWrite { at_us, took_us }).is_err() {
                        return;
                    }
                    at_us += PENDING_REPEAT_US;
                }
            }
        }

        let now_us = now_us();
        let at_us = at_us.min(now_us);
        let took_us = Some(now_us - begun_us);
        if updates.send(Update::ProbeWrite { at_us, took_us }).is_err() {
            return;
        }
        tokio::time::sleep(PROBE_INTERVAL).await;
    }
}

/// Waits until any server has acknowledged a write, and returns the latency on that server. The
/// previous server is tried alone for `failover_after`, then all are tried, because one dead or
/// paused server is not an outage.
async fn write_through_any_server(
    session: &mut Option<Session>,
    addresses: &[SocketAddr],
    login: &Login,
    writer: &ProbeWriter,
    failover_after: Duration,
) -> Duration {
    let begun = Instant::now();
    if let Some(mut open) = session.take()
        && let Ok(Ok(_)) = timeout(failover_after, writer.write(&mut open, 0)).await
    {
        *session = Some(open);
        return begun.elapsed();
    }

    let mut attempts = JoinSet::new();
    for (index, address) in (0..).zip(addresses) {
        let address = *address;
        let writer = writer.clone();
        let login = login.clone();
        attempts.spawn(async move {
            // Stagger the attempts, so that a healthy ensemble gets only one.
            tokio::time::sleep(SERVER_ATTEMPT_STAGGER * index).await;
            loop {
                let begun = Instant::now();
                if let Ok(open) = connect_and_write(address, &login, &writer).await {
                    return (open, begun.elapsed());
                }
                tokio::time::sleep(RETRY_DELAY).await;
            }
        });
    }

    match attempts.join_next().await {
        Some(Ok((open, took))) => {
            *session = Some(open);
            took
        }
        // Unreachable: the tasks do not panic.
        _ => Duration::ZERO,
    }
}

async fn connect_and_write(
    address: SocketAddr,
    login: &Login,
    writer: &ProbeWriter,
) -> Result<Session, SessionError> {
    let mut session = login
        .open(address, SESSION_TIMEOUT, None, ATTEMPT_TIMEOUT)
        .await?;

    // The znode of an earlier session of the probe, which has not expired yet, can be reused.
    writer.create_znode(&mut session, true).await?;
    writer.write(&mut session, 0).await?;
    Ok(session)
}

/// Sends a scenario step to the supervisor from a new thread. The result arrives as
/// [`Update::ActionFinished`].
pub(super) fn submit_step(lab: &str, step: &str, nodes: usize, updates: &Sender<Update>) {
    let (lab, step, sender) = (lab.to_owned(), step.to_owned(), updates.clone());
    let started = spawn("watch-action", move || {
        let result = request_step(&lab, &step, nodes);
        let _ = sender.send(Update::ActionFinished { step, result });
    });
    if let Err(failure) = started {
        let _ = updates.send(Update::Ended(Some(failure)));
    }
}

fn request_step(lab: &str, step: &str, nodes: usize) -> Result<String, LabError> {
    let nodes = u8::try_from(nodes).unwrap_or(u8::MAX);
    let parsed = parse(step, &StepOptions::default(), nodes)
        .map_err(|wrong| LabError::usage(wrong.cause))?;
    let mut connection = Connection::open(&RuntimeDir::open()?, lab)?;
    let response: Option<FaultResponse> =
        connection.call(&Request::Fault(parsed.request), |_| true)?;
    Ok(response.map_or_else(
        || "interrupted".to_owned(),
        |response| summarize(&response.reply),
    ))
}

/// Summarizes the supervisor's reply in one line.
fn summarize(reply: &FaultReply) -> String {
    match reply {
        FaultReply::Action(report) if !report.nodes.is_empty() => {
            let results = report
                .nodes
                .iter()
                .map(|node| format!("{} {}", node.id, node.text));
            Vec::from_iter(results).join(" · ")
        }
        FaultReply::Links(report) => format!("{}: {}", report.what, report.done),
        FaultReply::Heal(report) if report.healed.is_empty() => "nothing to heal".to_owned(),
        FaultReply::Heal(report) => format!("healed {}", report.healed.join(" ")),
        _ => "done".to_owned(),
    }
}
