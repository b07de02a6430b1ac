//! Workload: clients with real sessions that send a mix of requests and record them in a history.
//! `writers` provides the continuous writers that measure downtime.

mod ask;
mod chooser;
mod client;
mod foreign;
mod link;
mod mix;
mod recorder;
mod reins;
pub mod steady;
mod via;
mod watches;

use std::fs::File;
use std::io::Write;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};
use zkd::client::Ticket;
use zkd::ids::Zxid;
use zkd::jute::{DecodeError, Reader, Record, Writer};
use zkd::prng::Prng;
use zkd::record::opcode::OpCode;
use zkd::record::proto::{DataResponse, OptPathRequest, PathWatchRequest};

use self::ask::Ask;
use self::chooser::{Chooser, PAIRS, REGISTERS};
use self::client::Client;
use self::foreign::Foreign;
pub use self::mix::{Mix, Work};
use self::recorder::{Counts, Recorder};
pub use self::reins::Reins;
pub use self::via::Via;
use crate::clock::{ms, now_us};
use crate::failure::{Context, Exit, Failure};
use crate::history::{FinalLine, Kind, Line};

/// Maximum time to wait for the ensemble during setup and while reading the final state.
const PATIENCE: Duration = Duration::from_secs(15);
/// Path prefix of the workload's root znode, which is created as a sequential znode.
const ROOT: &str = "/load-";

/// Configuration of a workload.
#[derive(Clone, Debug)]
pub struct Plan {
    /// Name of the lab, which is recorded in the history.
    pub lab: String,
    /// The servers' client addresses.
    pub addresses: Vec<SocketAddr>,
    /// Number of clients.
    pub clients: u32,
    /// Client implementation to use.
    pub via: Via,
    /// Operations per second, summed over all clients.
    pub rate: u32,
    /// Relative frequency of each kind of operation.
    pub mix: Mix,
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
pub struct Summary {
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
pub async fn run(plan: &Plan, reins: &Reins) -> Result<Summary, Failure> {
    let cannot = || format!("cannot write {}", plan.history.display());
    let mut file = File::create(&plan.history).doing(cannot)?;
    let mut prng = Prng::new(plan.seed);
    let begun = Instant::now();
    let start_us = now_us();
    let root = make_root(plan, &mut prng).await?;
    let foreign = plan.via.foreign(plan.clients);
    let header = serde_json::json!({
        "k": "history", "v": 1, "lab": plan.lab, "seed": format!("{:#x}", plan.seed), "start_us": start_us,
        "root": root, "clients": plan.clients, "own": plan.clients - foreign, "rate": plan.rate,
        "servers": plan.addresses.iter().map(ToString::to_string).collect::<Vec<_>>(),
    });
    writeln!(file, "{header}").doing(cannot)?;
    let recorder = Arc::new(Recorder::new(file, reins.clone()));
    let make = |number: u32, prng: &mut Prng| {
        Client::new(
            number,
            plan.addresses.clone(),
            plan.session_timeout,
            Arc::clone(&recorder),
            Chooser::new(prng.fork(), root.clone()).with_lasting_watches(number),
        )
    };
    let mut first = make(0, &mut prng);
    prepare(&mut first, &root, begun + PATIENCE).await?;
    // Close the setup session, because nothing would keep it alive during the workload.
    close(&mut first, Instant::now() + PATIENCE).await;
    recorder.begin(now_us());
    reins.begin(plan.for_);
    let every = Duration::from_secs_f64(f64::from(plan.clients) / f64::from(plan.rate.max(1)));
    let mut clients = JoinSet::new();
    for number in 1..=plan.clients {
        let (mix, reins) = (plan.mix.clone(), reins.clone());
        if number <= plan.clients - foreign {
            let client = make(number, &mut prng);
            clients.spawn(client.work(mix, every, reins, PATIENCE));
        } else {
            let client = Foreign::new(
                number,
                &plan.addresses,
                plan.session_timeout,
                Arc::clone(&recorder),
                Chooser::new(prng.fork(), root.clone()),
            );
            clients.spawn(client.work(mix, every, reins, PATIENCE));
        }
    }
    let _ = clients.join_all().await;
    let mut counts = recorder.take_counts();
    let since = u64::try_from(reins.until().elapsed().as_micros()).unwrap_or(0);
    counts.end(now_us().saturating_sub(since));
    // Use a new client that has seen no zxid, because a server that has lost its data rejects
    // clients that are ahead of it.
    let mut last = make(0, &mut prng);
    let end = finish(&mut last, &recorder, &root).await;
    if let Some(why) = recorder.flush().or(counts.error.clone()) {
        return Err(Failure::environment(format!("{}: {why}", cannot())));
    }
    let mut summary = summary(counts, root, end);
    (summary.clients, summary.foreign) = (plan.clients, foreign);
    Ok(summary)
}

fn summary(mut counts: Counts, root: String, end: Option<Zxid>) -> Summary {
    counts.latencies_us.sort_unstable();
    let quantile = |percent: usize| {
        let last = counts.latencies_us.len().saturating_sub(1);
        let at = counts.latencies_us.get(last * percent / 100);
        ms(at.map_or(0, |us| u64::from(*us)))
    };
    Summary {
        clients: 0,
        foreign: 0,
        ok: counts.ok,
        failed: counts.failed,
        refused: counts.refused,
        unknown: counts.unknown,
        p50_ms: quantile(50),
        p99_ms: quantile(99),
        longest_gap_ms: ms(counts.longest_gap_us),
        root,
        end,
    }
}

fn nobody() -> Failure {
    Failure::new(Exit::Missed, "no server accepts a session")
        .hint("`zklab status` shows whether there is a quorum")
}

/// Creates the workload's root znode. It is sequential, so that each workload has its own.
async fn make_root(plan: &Plan, prng: &mut Prng) -> Result<String, Failure> {
    let deadline = Instant::now() + PATIENCE;
    let mut ask = Ask::new(Kind::Create, ROOT);
    ask.sequential = true;
    while Instant::now() < deadline {
        let address = *prng.pick(&plan.addresses);
        let mut nobodys = Ticket::default();
        let opened = link::Link::open(
            address,
            &mut nobodys,
            plan.session_timeout,
            Duration::from_secs(2),
        );
        let Ok(mut link) = opened.await else {
            sleep(Duration::from_millis(20)).await;
            continue;
        };
        let sent = link
            .send(zkd::ids::Xid(1), ask.op(), |out| ask.encode(0, out))
            .await;
        let answer = tokio::time::timeout(Duration::from_secs(2), link.frames.recv()).await;
        let (Ok(()), Ok(Some((_, bytes)))) = (sent, answer) else {
            continue;
        };
        let mut reader = Reader::new(&bytes);
        let header = zkd::record::proto::ReplyHeader::decode(&mut reader);
        let _ = link
            .send(zkd::ids::Xid(2), OpCode::CloseSession, |_| ())
            .await;
        // Wait for the session to close before dropping the connection.
        let _ = tokio::time::timeout(Duration::from_secs(1), link.frames.recv()).await;
        if header.is_ok_and(|header| header.err == 0)
            && let Ok(told) = ask.told(&mut reader)
            && let Some(made) = told.made
        {
            return Ok(made);
        }
    }
    Err(nobody())
}

/// Creates the parent znodes, the registers and the pairs.
async fn prepare(client: &mut Client, root: &str, until: Instant) -> Result<(), Failure> {
    let dirs = ["r", "n", "s", "e", "m"].map(|dir| format!("{root}/{dir}"));
    let registers = (0..REGISTERS).map(|number| format!("{root}/r/{number}"));
    let pairs =
        (0..PAIRS).flat_map(|number| ["a", "b"].map(|half| format!("{root}/m/{number}-{half}")));
    for path in dirs.into_iter().chain(registers).chain(pairs) {
        // Retrying is safe: if the first attempt succeeded, the retry fails with `NodeExists`.
        while client
            .one(Ask::new(Kind::Create, &path), until)
            .await
            .is_none()
        {
            if Instant::now() >= until {
                return Err(nobody());
            }
        }
    }
    Ok(())
}

/// Closes a client's session.
async fn close(client: &mut Client, until: Instant) {
    let nothing = |_: &mut Writer<'_>| ();
    // If the request is lost, the session expires instead.
    let _ = client
        .quietly(OpCode::CloseSession, nothing, |_| Ok(()), until)
        .await;
    client.leave();
}

/// Waits until all ephemerals are deleted, for at most three session timeouts plus 5 s.
async fn wait_for_ephemerals(client: &mut Client, root: &str) -> Option<()> {
    let patience = Instant::now() + client.granted() * 3 + Duration::from_secs(5);
    while Instant::now() < patience {
        let (_, left) = children(client, &format!("{root}/e"), patience).await?;
        if left.is_empty() {
            break;
        }
        sleep(Duration::from_millis(100)).await;
    }
    Some(())
}

/// Waits for the ephemerals to be deleted, then records the final state and returns its zxid.
async fn finish(client: &mut Client, recorder: &Recorder, root: &str) -> Option<Zxid> {
    let until = Instant::now() + PATIENCE;
    let sync = OptPathRequest {
        path: Some(root.to_owned()),
    };
    let (mut end, ()) = client
        .quietly(OpCode::Sync, |out| sync.encode(out), |_| Ok(()), until)
        .await?
        .ok()?;
    wait_for_ephemerals(client, root).await?;
    let until = Instant::now() + PATIENCE;
    let mut paths = vec![root.to_owned()];
    while let Some(path) = paths.pop() {
        let get = PathWatchRequest {
            path: path.clone(),
            watch: false,
        };
        let found = client
            .quietly(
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
        let (owner, czxid, mzxid) = ask::owner(&found.stat);
        // No operation in the history wrote the root's data.
        recorder.write(&Line::Final(FinalLine {
            path: &path,
            value: if path == root {
                0
            } else {
                ask::value(found.data.as_deref())
            },
            version: found.stat.version,
            czxid,
            mzxid,
            owner,
            zxid,
        }));
        if found.stat.num_children > 0 {
            let (zxid, names) = children(client, &path, until).await?;
            end = end.max(zxid);
            paths.extend(names.into_iter().map(|name| format!("{path}/{name}")));
        }
    }
    recorder.write(&Line::End {
        zxid: end,
        at: now_us(),
    });
    close(client, until).await;
    Some(end)
}

/// Lists a znode's children. The list is empty if the znode no longer exists.
async fn children(client: &mut Client, path: &str, until: Instant) -> Option<(Zxid, Vec<String>)> {
    let request = PathWatchRequest {
        path: path.to_owned(),
        watch: false,
    };
    let read = |from: &mut Reader<'_>| -> Result<Vec<String>, DecodeError> {
        let count = from.int("children")?;
        (0..count).map(|_| from.string("child")).collect()
    };
    let found = client
        .quietly(OpCode::GetChildren, |out| request.encode(out), read, until)
        .await?;
    Some(found.unwrap_or_default())
}
