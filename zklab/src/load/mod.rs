//! Workload: clients with real sessions that send a mix of requests and record them in a history.
//! `writers` provides the continuous writers that measure downtime.

mod client;
mod client_kind;
mod connection;
mod generator;
mod handle;
mod mix;
mod recorder;
mod request;
mod third_party_client;
mod watches;
pub mod writers;

use std::fs::File;
use std::io::Write;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};
use zkd::client::SessionState;
use zkd::ids::Zxid;
use zkd::jute::{DecodeError, Reader, Record, Writer};
use zkd::prng::Prng;
use zkd::record::opcode::OpCode;
use zkd::record::proto::{DataResponse, OptPathRequest, PathWatchRequest};

use self::client::BuiltinClient;
pub use self::client_kind::ClientKind;
use self::generator::{OpGenerator, PAIRS, REGISTERS};
pub use self::handle::LoadHandle;
pub use self::mix::{OpMix, WorkloadOp};
use self::recorder::{OpStats, Recorder};
use self::request::LoadRequest;
use self::third_party_client::ThirdPartyClient;
use crate::clock::{ms, now_us};
use crate::error::{ErrorContext, Exit, LabError};
use crate::history::{FinalLine, HistoryLine, OpKind};

#[doc(hidden)]
pub use crate::compat::in_load::*;

/// Maximum time to wait for the ensemble during setup and while reading the final state.
const READY_TIMEOUT: Duration = Duration::from_secs(15);
/// Path prefix of the workload's root znode, which is created as a sequential znode.
const ROOT_PREFIX: &str = "/load-";

/// Configuration of a workload.
#[derive(Clone, Debug)]
pub struct LoadConfig {
    /// Name of the lab, which is recorded in the history.
    pub lab: String,
    /// The servers' client addresses.
    pub addresses: Vec<SocketAddr>,
    /// Number of clients.
    pub clients: u32,
    /// Client implementation to use.
    pub via: ClientKind,
    /// Operations per second, summed over all clients.
    pub rate: u32,
    /// Relative frequency of each kind of operation.
    pub mix: OpMix,
    /// Duration of the workload.
    pub for_: Duration,
    /// Session timeout that the clients request.
    pub session_timeout: Duration,
    /// Path of the history file to write.
    pub history: PathBuf,
    /// Seed for all random choices.
    pub seed: u64,
}

/// Statistics of a finished workload.
#[derive(Clone, Debug, PartialEq)]
pub struct LoadSummary {
    /// Number of clients.
    pub clients: u32,
    /// Number of clients that used the zookeeper-client crate.
    pub foreign: u32,
    /// Number of successful operations.
    pub ok: u64,
    /// Number of operations whose response was an error.
    pub failed: u64,
    /// Number of `failed` operations that were expected conflicts with other clients.
    pub refused: u64,
    /// Number of operations without a response.
    pub unknown: u64,
    /// Median latency, in milliseconds.
    pub p50_ms: f64,
    /// 99th percentile of the latency, in milliseconds.
    pub p99_ms: f64,
    /// Longest interval in which no write of any client was acknowledged, in milliseconds.
    pub longest_gap_ms: f64,
    /// Znode below which the workload operated.
    pub root: String,
    /// Zxid of the final state, if it could be read.
    pub end: Option<Zxid>,
}

/// Runs the workload for the configured duration, or until it is stopped through `handle`.
///
/// # Errors
/// Fails if no server accepts a session or the history cannot be written.
pub async fn run(plan: &LoadConfig, handle: &LoadHandle) -> Result<LoadSummary, LabError> {
    let write_error = || format!("cannot write {}", plan.history.display());
    let mut file = File::create(&plan.history).doing(write_error)?;
    let mut prng = Prng::new(plan.seed);
    let started = Instant::now();
    let start_us = now_us();
    let root = create_root(plan, &mut prng).await?;
    let third_party = plan.via.third_party_count(plan.clients);
    let header = serde_json::json!({
        "k": "history", "v": 1, "lab": plan.lab, "seed": format!("{:#x}", plan.seed), "start_us": start_us,
        "root": root, "clients": plan.clients, "own": plan.clients - third_party, "rate": plan.rate,
        "servers": plan.addresses.iter().map(ToString::to_string).collect::<Vec<_>>(),
    });
    writeln!(file, "{header}").doing(write_error)?;
    let recorder = Arc::new(Recorder::new(file, handle.clone()));
    let new_client = |number: u32, prng: &mut Prng| {
        BuiltinClient::new(
            number,
            plan.addresses.clone(),
            plan.session_timeout,
            Arc::clone(&recorder),
            OpGenerator::new(prng.fork(), root.clone()).with_persistent_watches(number),
        )
    };
    let mut first = new_client(0, &mut prng);
    prepare(&mut first, &root, started + READY_TIMEOUT).await?;
    // Close the setup session, because nothing would keep it alive during the workload.
    close(&mut first, Instant::now() + READY_TIMEOUT).await;
    recorder.start_counting(now_us());
    handle.start(plan.for_);
    let interval = Duration::from_secs_f64(f64::from(plan.clients) / f64::from(plan.rate.max(1)));
    let mut clients = JoinSet::new();
    for number in 1..=plan.clients {
        let (mix, handle) = (plan.mix.clone(), handle.clone());
        if number <= plan.clients - third_party {
            let client = new_client(number, &mut prng);
            clients.spawn(client.run(mix, interval, handle, READY_TIMEOUT));
        } else {
            let client = ThirdPartyClient::new(
                number,
                &plan.addresses,
                plan.session_timeout,
                Arc::clone(&recorder),
                OpGenerator::new(prng.fork(), root.clone()),
            );
            clients.spawn(client.run(mix, interval, handle, READY_TIMEOUT));
        }
    }
    let _ = clients.join_all().await;
    let mut counts = recorder.take_counts();
    let since = u64::try_from(handle.deadline().elapsed().as_micros()).unwrap_or(0);
    counts.end(now_us().saturating_sub(since));
    // Use a new client that has seen no zxid, because a server that has lost its data rejects
    // clients that are ahead of it.
    let mut last = new_client(0, &mut prng);
    let end = record_final_state(&mut last, &recorder, &root).await;
    if let Some(error) = recorder.flush().or(counts.error.clone()) {
        return Err(LabError::environment(format!("{}: {error}", write_error())));
    }
    let mut summary = summarize(counts, root, end);
    (summary.clients, summary.foreign) = (plan.clients, third_party);
    Ok(summary)
}

fn summarize(mut counts: OpStats, root: String, end: Option<Zxid>) -> LoadSummary {
    counts.latencies_us.sort_unstable();
    let quantile = |percent: usize| {
        let last = counts.latencies_us.len().saturating_sub(1);
        let at = counts.latencies_us.get(last * percent / 100);
        ms(at.map_or(0, |us| u64::from(*us)))
    };
    LoadSummary {
        clients: 0,
        foreign: 0,
        ok: counts.ok,
        failed: counts.failed,
        refused: counts.conflicts,
        unknown: counts.unknown,
        p50_ms: quantile(50),
        p99_ms: quantile(99),
        longest_gap_ms: ms(counts.longest_gap_us),
        root,
        end,
    }
}

fn no_server_error() -> LabError {
    LabError::new(Exit::Missed, "no server accepts a session")
        .hint("`zklab status` shows whether there is a quorum")
}

/// Creates the workload's root znode. It is sequential, so that each workload has its own.
async fn create_root(plan: &LoadConfig, prng: &mut Prng) -> Result<String, LabError> {
    let deadline = Instant::now() + READY_TIMEOUT;
    let mut request = LoadRequest::new(OpKind::Create, ROOT_PREFIX);
    request.sequential = true;
    while Instant::now() < deadline {
        let address = *prng.pick(&plan.addresses);
        let mut new_session = SessionState::default();
        let opened = connection::Connection::open(
            address,
            &mut new_session,
            plan.session_timeout,
            Duration::from_secs(2),
        );
        let Ok(mut conn) = opened.await else {
            sleep(Duration::from_millis(20)).await;
            continue;
        };
        let sent = conn
            .send(zkd::ids::Xid(1), request.opcode(), |out| {
                request.encode(0, out)
            })
            .await;
        let response = tokio::time::timeout(Duration::from_secs(2), conn.frames.recv()).await;
        let (Ok(()), Ok(Some((_, bytes)))) = (sent, response) else {
            continue;
        };
        let mut reader = Reader::new(&bytes);
        let header = zkd::record::proto::ReplyHeader::decode(&mut reader);
        let _ = conn
            .send(zkd::ids::Xid(2), OpCode::CloseSession, |_| ())
            .await;
        // Wait for the session to close before dropping the connection.
        let _ = tokio::time::timeout(Duration::from_secs(1), conn.frames.recv()).await;
        if header.is_ok_and(|header| header.err == 0)
            && let Ok(body) = request.decode_response(&mut reader)
            && let Some(made) = body.created_path
        {
            return Ok(made);
        }
    }
    Err(no_server_error())
}

/// Creates the parent znodes, the registers and the pairs.
async fn prepare(client: &mut BuiltinClient, root: &str, until: Instant) -> Result<(), LabError> {
    let dirs = ["r", "n", "s", "e", "m"].map(|dir| format!("{root}/{dir}"));
    let registers = (0..REGISTERS).map(|number| format!("{root}/r/{number}"));
    let pairs =
        (0..PAIRS).flat_map(|number| ["a", "b"].map(|half| format!("{root}/m/{number}-{half}")));
    for path in dirs.into_iter().chain(registers).chain(pairs) {
        // Retrying is safe: if the first attempt succeeded, the retry fails with `NodeExists`.
        while client
            .call(LoadRequest::new(OpKind::Create, &path), until)
            .await
            .is_none()
        {
            if Instant::now() >= until {
                return Err(no_server_error());
            }
        }
    }
    Ok(())
}

/// Closes a client's session.
async fn close(client: &mut BuiltinClient, until: Instant) {
    let empty_body = |_: &mut Writer<'_>| ();
    // If the request is lost, the session expires instead.
    let _ = client
        .call_unrecorded(OpCode::CloseSession, empty_body, |_| Ok(()), until)
        .await;
    client.disconnect();
}

/// Waits until all ephemerals are deleted, for at most three session timeouts plus 5 s.
async fn wait_for_ephemerals(client: &mut BuiltinClient, root: &str) -> Option<()> {
    let deadline = Instant::now() + client.negotiated_timeout() * 3 + Duration::from_secs(5);
    while Instant::now() < deadline {
        let (_, left) = list_children(client, &format!("{root}/e"), deadline).await?;
        if left.is_empty() {
            break;
        }
        sleep(Duration::from_millis(100)).await;
    }
    Some(())
}

/// Waits for the ephemerals to be deleted, then records the final state and returns its zxid.
async fn record_final_state(
    client: &mut BuiltinClient,
    recorder: &Recorder,
    root: &str,
) -> Option<Zxid> {
    let until = Instant::now() + READY_TIMEOUT;
    let sync = OptPathRequest {
        path: Some(root.to_owned()),
    };
    let (mut end, ()) = client
        .call_unrecorded(OpCode::Sync, |out| sync.encode(out), |_| Ok(()), until)
        .await?
        .ok()?;
    wait_for_ephemerals(client, root).await?;
    let until = Instant::now() + READY_TIMEOUT;
    let mut paths = vec![root.to_owned()];
    while let Some(path) = paths.pop() {
        let get = PathWatchRequest {
            path: path.clone(),
            watch: false,
        };
        let found = client
            .call_unrecorded(
                OpCode::GetData,
                |out| get.encode(out),
                DataResponse::decode,
                until,
            )
            .await?;
        // A znode that is deleted during the walk is not part of the final state.
        let Ok((zxid, found)) = found else {
            continue;
        };
        end = end.max(zxid);
        let (owner, czxid, mzxid) = request::owner_and_zxids(&found.stat);
        // No operation in the history wrote the root's data.
        recorder.write(&HistoryLine::Final(FinalLine {
            path: &path,
            value: if path == root {
                0
            } else {
                request::decode_value(found.data.as_deref())
            },
            version: found.stat.version,
            czxid,
            mzxid,
            owner,
            zxid,
        }));
        if found.stat.num_children > 0 {
            let (zxid, names) = list_children(client, &path, until).await?;
            end = end.max(zxid);
            paths.extend(names.into_iter().map(|name| format!("{path}/{name}")));
        }
    }
    recorder.write(&HistoryLine::End {
        zxid: end,
        at: now_us(),
    });
    close(client, until).await;
    Some(end)
}

/// Lists a znode's children. The list is empty if the znode no longer exists.
async fn list_children(
    client: &mut BuiltinClient,
    path: &str,
    until: Instant,
) -> Option<(Zxid, Vec<String>)> {
    let request = PathWatchRequest {
        path: path.to_owned(),
        watch: false,
    };
    let read = |from: &mut Reader<'_>| -> Result<Vec<String>, DecodeError> {
        let count = from.int("children")?;
        (0..count).map(|_| from.string("child")).collect()
    };
    let found = client
        .call_unrecorded(OpCode::GetChildren, |out| request.encode(out), read, until)
        .await?;
    Some(found.unwrap_or_default())
}
