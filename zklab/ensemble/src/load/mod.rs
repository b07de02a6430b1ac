//! Workload: clients with real sessions that send a mix of requests and record them in a history.
//! `writers` provides the continuous writers of the commands, and `monitors` those of a scenario
//! with its lock holders. `canaries` show how clients that behave like Java's fare.
//!
//! Except for `third_party_client`, each client is a policy for a `zklab_net` session.

mod access;
mod acl;
pub mod canaries;
mod client;
mod client_kind;
mod generator;
mod handle;
mod mix;
pub mod monitors;
mod probe_writer;
mod recorder;
mod request;
pub mod request_probe;
mod response;
pub mod session_log;
mod situations;
mod subtree;
mod third_party_client;
mod tls_stream;
mod tree;
mod watches;
pub mod writers;

use std::fs::File;
use std::io::Write;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Deserializer, Serialize, Serializer};
use tokio::task::JoinSet;
use tokio::time::Instant;
use zkd_proto::ids::Zxid;
use zkd_proto::prng::Prng;
use zklab_base::clock::{ms, now_us};
use zklab_base::error::{ErrorContext, LabError};
use zklab_check::history::{self, OpKind};

pub use self::access::ConnectionSettings;
use self::client::BuiltinClient;
pub use self::client_kind::ClientKind;
use self::generator::{MULTI_PAIR_COUNT, OpGenerator, REGISTER_COUNT};
pub use self::handle::LoadHandle;
use self::handle::READY_TIMEOUT;
pub use self::mix::{OpMix, WorkloadOp};
pub use self::probe_writer::ProbeWriter;
use self::recorder::{OpStats, Recorder};
use self::request::LoadRequest;
pub use self::situations::LoadSituations;
pub use self::subtree::{LeftoverEphemeral, SubtreeClient, probe_server};
use self::third_party_client::ThirdPartyClient;
pub use self::tree::TreeFeatures;
use self::tree::TreeWorkload;

/// Interval at which the workload evaluates its write pauses.
const WRITE_PAUSE_INTERVAL: Duration = Duration::from_millis(250);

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
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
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
    /// The longest write pause in milliseconds, or 0 if no client wrote.
    pub longest_gap_ms: f64,
    /// Znode below which the workload operated.
    pub root: String,
    /// Zxid of the final state, if it could be read.
    #[serde(
        serialize_with = "serialize_zxid",
        deserialize_with = "deserialize_zxid"
    )]
    pub end: Option<Zxid>,
    /// An ephemeral that outlasted the wait before the final state was read.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub leftover: Option<LeftoverEphemeral>,
    /// The situations that the workload has met. `None` in the runs of earlier releases.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub situations: Option<LoadSituations>,
}

fn serialize_zxid<S: Serializer>(zxid: &Option<Zxid>, serializer: S) -> Result<S::Ok, S::Error> {
    zxid.map(|zxid| zxid.0).serialize(serializer)
}

fn deserialize_zxid<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Zxid>, D::Error> {
    Ok(Option::deserialize(deserializer)?.map(Zxid))
}

/// Runs the workload for the configured duration, or until it is stopped through `handle`.
///
/// # Errors
/// Fails if no server accepts a session or the history cannot be written.
pub async fn run(plan: &LoadConfig, handle: &LoadHandle) -> Result<LoadSummary, LabError> {
    run_with(plan, &Arc::default(), true, handle).await
}

/// Like [`run`], but with a chroot, TLS and credentials. The history's header records `keep`:
/// whether the caller leaves the workload's znodes in place.
pub async fn run_with(
    plan: &LoadConfig,
    access: &Arc<ConnectionSettings>,
    keep: bool,
    handle: &LoadHandle,
) -> Result<LoadSummary, LabError> {
    let write_error = || format!("cannot write {}", plan.history.display());
    let mut file = File::create(&plan.history).doing(write_error)?;
    let mut prng = Prng::new(plan.seed);
    let start_us = now_us();
    let mut creator = SubtreeClient::new(&plan.addresses, access, prng.fork());
    let prepared = creator.prepare_workload().await;

    // Each close takes a round trip to the quorum, for which only the final read must wait.
    let mut closes = JoinSet::new();
    closes.spawn(creator.close());
    let (root, has_persistent_watches) = match prepared {
        Ok(prepared) => prepared,
        Err(error) => {
            closes.join_all().await;
            return Err(error);
        }
    };

    handle.root.get_or_init(|| root.clone());

    let is_plain = !access.uses_tls_or_auth();
    let third_party_mix = plan.mix.without_tree().filter(|_| is_plain);
    let third_party = third_party_mix
        .as_ref()
        .map_or(0, |_| plan.via.third_party_count(plan.clients));
    let has_tree = plan.mix.has_tree() && third_party < plan.clients;
    let tree =
        has_tree.then(|| Arc::new(TreeWorkload::new(&root, access.tree_features, plan.seed)));

    let mut header = header(plan, plan.clients - third_party, start_us, &root, keep);
    add_guarantees(&mut header, access, has_tree);
    writeln!(file, "{header}").doing(write_error)?;

    let client_access = builtin_access(access, has_tree);
    let recorder = Arc::new(Recorder::new(file, handle.clone()));
    let new_client = |number: u32, prng: &mut Prng| {
        let mut generator = OpGenerator::new(prng.fork(), root.clone());
        if has_persistent_watches {
            generator = generator.with_persistent_watches(number);
        }
        BuiltinClient::new(
            number,
            plan.addresses.clone(),
            Arc::clone(&client_access),
            plan.session_timeout,
            Arc::clone(&recorder),
            generator,
        )
        .with_tree(tree.as_ref())
    };

    let mut setup_client = new_client(0, &mut prng);
    create_initial_znodes(&mut setup_client, &root).await?;
    // Close the setup session, because nothing would keep it alive during the workload.
    let timeout = setup_client.negotiated_timeout();
    closes.spawn(async move { setup_client.close(Instant::now() + READY_TIMEOUT).await });

    recorder.reset_stats();
    handle.start(plan.for_);
    let interval = Duration::from_secs_f64(f64::from(plan.clients) / f64::from(plan.rate.max(1)));
    let mut clients = JoinSet::new();
    for number in 1..=plan.clients {
        let handle = handle.clone();
        let is_third_party = number > plan.clients - third_party;
        if let Some(mix) = third_party_mix.clone().filter(|_| is_third_party) {
            let client = ThirdPartyClient::new(
                number,
                &plan.addresses,
                access.lab_login.clone(),
                plan.session_timeout,
                Arc::clone(&recorder),
                OpGenerator::new(prng.fork(), root.clone()),
            );
            clients.spawn(client.run(mix, interval, handle, READY_TIMEOUT));
        } else {
            let client = new_client(number, &mut prng);
            clients.spawn(client.run(plan.mix.clone(), interval, handle, READY_TIMEOUT));
        }
    }
    if has_tree {
        clients.spawn(new_client(0, &mut prng).abandon_sessions(handle.clone(), READY_TIMEOUT));
    }
    tokio::select! {
        _ = clients.join_all() => {}
        () = count_write_pauses(&recorder, handle) => {}
    }

    recorder.count_write_pause(|waits| waits.take_longest_until(handle.stop_time_us()));
    let counts = recorder.take_counts();
    recorder.mark_stopped().doing(write_error)?;

    closes.join_all().await;
    handle.wait_for_final_read().await;
    // Use a new client that has seen no zxid, because a server that has lost its data rejects
    // clients that are ahead of it.
    let mut final_reader = SubtreeClient::new(&plan.addresses, access, prng.fork());
    let end = final_reader.read_final_state(&root, timeout, |line, details| {
        recorder.write_with(line, &details)
    });
    let end = end.await;
    let leftover = final_reader.leftover.take();
    final_reader.close().await;
    recorder.flush().doing(write_error)?;

    let mut summary = summarize(counts, root, end);
    summary.clients = plan.clients;
    summary.foreign = third_party;
    summary.leftover = leftover;
    summary.situations = Some(recorder.situations());
    Ok(summary)
}

/// Counts the write pauses while the workload runs, so that its record of them stays small.
async fn count_write_pauses(recorder: &Recorder, handle: &LoadHandle) {
    loop {
        // A write is recorded when it ends, so the pauses of the last interval are still incomplete.
        let until_us = handle.stop_time_us();
        tokio::time::sleep(WRITE_PAUSE_INTERVAL).await;
        recorder.count_write_pause(|waits| waits.take_longest_before(until_us));
        recorder.report_open_pause(until_us);
    }
}

/// Returns the settings of the built-in clients. They send no credentials if they can, because no
/// ACL restricts the lab's super user.
fn builtin_access(access: &Arc<ConnectionSettings>, has_tree: bool) -> Arc<ConnectionSettings> {
    if has_tree && access.tree_features.accepts_anonymous && !access.uses_tls_or_auth() {
        Arc::default()
    } else {
        Arc::clone(access)
    }
}

/// Adds to the header what the checks may assume about the servers and the clients.
fn add_guarantees(header: &mut serde_json::Value, access: &ConnectionSettings, has_tree: bool) {
    header["bursts"] = has_tree.into();
    header["enforces_acls"] = access.tree_features.enforces_acls.into();
    header["global_sessions"] = access.tree_features.has_only_global_sessions.into();
    if let Some(is_zkd) = access.is_zkd {
        header["fresh_sync"] = is_zkd.into();
    }
}

/// Returns the first line of the history.
fn header(
    plan: &LoadConfig,
    builtin_count: u32,
    start_us: u64,
    root: &str,
    keep: bool,
) -> serde_json::Value {
    serde_json::json!({
        "k": "history",
        "v": history::VERSION,
        "lab": plan.lab,
        "seed": format!("{:#x}", plan.seed),
        "start_us": start_us,
        "root": root,
        "clients": plan.clients,
        "own": builtin_count,
        "rate": plan.rate,
        "servers": plan.addresses.iter().map(ToString::to_string).collect::<Vec<_>>(),
        "keep": keep,
        "marks_stop": true,
    })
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
        refused: counts.expected_conflicts,
        unknown: counts.unknown,
        p50_ms: quantile(50),
        p99_ms: quantile(99),
        longest_gap_ms: ms(counts.longest_write_pause_us),
        root,
        end,
        leftover: None,
        situations: None,
    }
}

/// Creates the parent znodes, the registers, the pairs and the subtrees.
async fn create_initial_znodes(client: &mut BuiltinClient, root: &str) -> Result<(), LabError> {
    let dirs = ["r", "n", "s", "e", "m"].map(|dir| format!("{root}/{dir}"));
    let registers = (0..REGISTER_COUNT).map(|number| format!("{root}/r/{number}"));
    let pairs = (0..MULTI_PAIR_COUNT)
        .flat_map(|number| ["a", "b"].map(|half| format!("{root}/m/{number}-{half}")));
    let paths = dirs.into_iter().chain(registers).chain(pairs);
    let creates = Vec::from_iter(paths.map(|path| LoadRequest::new(OpKind::Create, path)));

    // Retrying is safe: if the first attempt succeeded, the retry fails with `NodeExists`.
    if !client.call_all_recorded(&creates, READY_TIMEOUT).await
        || !client.fill_tree(READY_TIMEOUT).await
    {
        return Err(client.unavailable_error());
    }
    Ok(())
}
