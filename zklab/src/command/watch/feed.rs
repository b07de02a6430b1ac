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

use crate::clock::now_us;
use crate::ensemble::status::Status;
use crate::event::LabEvent;
use crate::failure::{Context, Failure};
use crate::fault::step::{Options, parse};
use crate::probe::session::{Session, SessionError};
use crate::supervisor::client::{Connection, Early};
use crate::supervisor::home::Root;
use crate::supervisor::protocol::{Info, Request};

/// Interval between two status requests.
const ASK: Duration = Duration::from_millis(250);
/// Pause between two writes of the probe.
const WRITE: Duration = Duration::from_millis(100);
/// Time after which a write is reported as pending. The report is repeated every
/// `PENDING_REPEAT_US`, so that no column of the plot is empty.
const LONG: Duration = Duration::from_millis(700);
const STILL_US: u64 = 200_000;
/// Minimum time to wait for the current server before the probe tries all servers.
const PATIENCE: Duration = Duration::from_millis(300);
/// Delay between the attempts on two consecutive servers.
const STAGGER: Duration = Duration::from_millis(100);
/// Timeout after which an attempt on one server is restarted.
const PATIENCE_MAX: Duration = Duration::from_secs(8);
/// Delay before retrying a server that rejected the probe.
const BREATH: Duration = Duration::from_millis(20);
/// Timeout of the probe's sessions. It is short so that abandoned sessions expire soon.
const SESSION: Duration = Duration::from_secs(4);

/// Update that a background thread sends to the live view.
#[derive(Debug)]
pub(super) enum News {
    /// An event of the lab.
    Event(LabEvent),
    /// The current status of all nodes.
    Status(Box<Status>),
    /// A probe write completed after `took_us`, or is still pending (`None`, sent repeatedly).
    /// `at_us` is the time of the sample on the monotonic clock.
    Probe { at_us: u64, took_us: Option<u64> },
    /// The result of an action that a key triggered.
    Done {
        words: String,
        result: Result<String, Failure>,
    },
    /// The lab has stopped, or this process received a signal to exit.
    Ended(Option<Failure>),
}

/// Starts the background threads.
///
/// # Errors
/// Fails if the lab does not exist or a thread cannot be started.
pub(super) fn start(
    lab: &str,
    info: &Info,
    probing: bool,
    news: &Sender<News>,
) -> Result<(), Failure> {
    let root = Root::open()?;
    events(Connection::open(&root, lab)?, news.clone())?;
    statuses(lab.to_owned(), news.clone())?;
    let addresses: Vec<SocketAddr> = info
        .nodes
        .iter()
        .filter_map(|node| node.addr.parse().ok())
        .collect();
    let path = format!("/zklab-watch-{}", std::process::id());
    let sender = news.clone();
    spawn("watch-probe", move || {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build();
        // Without a runtime there are no probe latencies, but everything else works.
        let Ok(runtime) = runtime else { return };
        runtime.block_on(async {
            tokio::select! {
                () = asked_to_end() => { let _ = sender.send(News::Ended(None)); }
                () = probe(&addresses, &path, probing, &sender) => {}
            }
        });
    })
}

fn spawn(name: &str, work: impl FnOnce() + Send + 'static) -> Result<(), Failure> {
    let thread = thread::Builder::new().name(name.to_owned()).spawn(work);
    thread
        .map(drop)
        .doing(|| "cannot start a thread".to_owned())
}

fn events(mut connection: Connection, news: Sender<News>) -> Result<(), Failure> {
    spawn("watch-events", move || {
        let ended =
            connection.call::<Value>(&Request::Events { follow: true }, |early| match early {
                Early::Event(event) => news.send(News::Event(event)).is_ok(),
                Early::News(_) | Early::Bytes(_) => true,
            });
        let _ = news.send(News::Ended(ended.err()));
    })
}

fn statuses(lab: String, news: Sender<News>) -> Result<(), Failure> {
    spawn("watch-status", move || {
        loop {
            let asked = Root::open().and_then(|root| {
                Connection::open(&root, &lab)?.call::<Status>(&Request::Status, |_| true)
            });
            // Ignore errors: the event thread reports when the lab has stopped.
            if let Ok(Some(status)) = asked
                && news.send(News::Status(Box::new(status))).is_err()
            {
                return;
            }
            thread::sleep(ASK);
        }
    })
}

/// Waits for SIGTERM or SIGHUP, which would otherwise exit without restoring the terminal.
async fn asked_to_end() {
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
async fn probe(addresses: &[SocketAddr], path: &str, probing: bool, news: &Sender<News>) {
    if !probing || addresses.is_empty() {
        return std::future::pending().await;
    }
    let mut session: Option<Session> = None;
    let mut usual = Duration::ZERO;
    loop {
        let begun_us = now_us();
        let mut at_us = begun_us;
        {
            let alone = PATIENCE.max(usual * 4);
            let mut writing = pin!(write(&mut session, addresses, path, alone));
            let mut patience = LONG;
            loop {
                if let Ok(took) = timeout(patience, &mut writing).await {
                    usual = took;
                    break;
                }
                patience = Duration::from_micros(STILL_US);
                // Backfill the samples: the write has been pending since it started.
                while at_us < now_us() {
                    let took_us = None;
                    if news.send(News::Probe { at_us, took_us }).is_err() {
                        return;
                    }
                    at_us += STILL_US;
                }
            }
        }
        let now_us = now_us();
        let (at_us, took_us) = (at_us.min(now_us), Some(now_us - begun_us));
        if news.send(News::Probe { at_us, took_us }).is_err() {
            return;
        }
        tokio::time::sleep(WRITE).await;
    }
}

/// Waits until any server has acknowledged a write, and returns the latency on that server. The
/// previous server is tried alone for `failover_after`, then all are tried, because one dead or
/// paused server is not an outage.
async fn write(
    session: &mut Option<Session>,
    addresses: &[SocketAddr],
    path: &str,
    patience: Duration,
) -> Duration {
    let begun = Instant::now();
    if let Some(mut open) = session.take()
        && let Ok(Ok(_)) = timeout(patience, open.set(path, b"")).await
    {
        *session = Some(open);
        return begun.elapsed();
    }
    let mut asked = JoinSet::new();
    for (place, address) in (0..).zip(addresses) {
        let (address, path) = (*address, path.to_owned());
        asked.spawn(async move {
            // Stagger the attempts, so that a healthy ensemble gets only one.
            tokio::time::sleep(STAGGER * place).await;
            loop {
                let begun = Instant::now();
                if let Ok(mut open) = enter(address, &path).await
                    && open.set(&path, b"").await.is_ok()
                {
                    return (open, begun.elapsed());
                }
                tokio::time::sleep(BREATH).await;
            }
        });
    }
    match asked.join_next().await {
        Some(Ok((open, took))) => {
            *session = Some(open);
            took
        }
        // Unreachable: the tasks do not panic.
        _ => Duration::ZERO,
    }
}

async fn enter(address: SocketAddr, path: &str) -> Result<Session, SessionError> {
    // NodeExists: an earlier session of the probe has not expired yet, and its znode can be reused.
    const EXISTS: i32 = -110;
    let mut session = Session::open(address, SESSION, None, PATIENCE_MAX).await?;
    match session.create_ephemeral(path, b"").await {
        Ok(_) | Err(SessionError::Refused(EXISTS)) => Ok(session),
        Err(error) => Err(error),
    }
}

/// Sends a scenario step to the supervisor from a new thread. The result arrives as
/// [`Update::Done`].
pub(super) fn carry_out(lab: &str, words: &str, nodes: usize, news: &Sender<News>) {
    let (lab, words, sender) = (lab.to_owned(), words.to_owned(), news.clone());
    let started = spawn("watch-action", move || {
        let result = ask(&lab, &words, nodes);
        let _ = sender.send(News::Done { words, result });
    });
    if let Err(failure) = started {
        let _ = news.send(News::Ended(Some(failure)));
    }
}

fn ask(lab: &str, words: &str, nodes: usize) -> Result<String, Failure> {
    let nodes = u8::try_from(nodes).unwrap_or(u8::MAX);
    let deed =
        parse(words, &Options::default(), nodes).map_err(|wrong| Failure::usage(wrong.cause))?;
    let mut connection = Connection::open(&Root::open()?, lab)?;
    let answer: Option<Value> = connection.call(&Request::Fault(deed.request), |_| true)?;
    Ok(outcome(&answer.unwrap_or_default()))
}

/// Summarizes the supervisor's response in one line.
fn outcome(answer: &Value) -> String {
    let nodes = answer["nodes"].as_array().into_iter().flatten();
    let told: Vec<String> = nodes
        .filter_map(|node| {
            Some(format!(
                "{} {}",
                node["id"].as_str()?,
                node["text"].as_str()?
            ))
        })
        .collect();
    if !told.is_empty() {
        return told.join(" · ");
    }
    let healed = answer["healed"].as_array().into_iter().flatten();
    let healed: Vec<&str> = healed.filter_map(Value::as_str).collect();
    match (answer["what"].as_str(), answer["done"].as_str()) {
        (Some(what), Some(done)) => format!("{what}: {done}"),
        _ if !healed.is_empty() => format!("healed {}", healed.join(" ")),
        _ if answer["healed"].is_array() => "nothing to heal".to_owned(),
        _ => "done".to_owned(),
    }
}
