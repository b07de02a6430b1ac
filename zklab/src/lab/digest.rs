//! `zklab digest`: checks whether all nodes have the same data tree at one zxid, and finds the
//! first path that differs.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::thread::sleep;
use std::time::{Duration, Instant};

use serde_json::json;
use zklab_account::join_names;
use zklab_base::error::{ErrorContext as _, Exit, LabError};
use zklab_base::event::HexZxid;
use zklab_base::id::NodeId;
use zklab_base::time_text::format_ms;
use zklab_check::trees::TreeCopy;
use zklab_ensemble::cluster::catch_up::CatchUpReport;
use zklab_ensemble::cluster::status::{NodeState, NodeStatus, Status};
use zklab_ensemble::observe::tree_readers::TreeReaders;
use zklab_ensemble::supervisor::protocol::Request;
use zklab_net::probe::login::Login;

use super::args::digest::DigestArgs;
use super::wait::await_caught_up;
use crate::context::Context;

/// Delay between two attempts.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Timeout for one response from a server.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);

/// Result of comparing the data trees at one zxid.
#[derive(Debug)]
struct TreeComparison {
    zxid: HexZxid,
    /// The nodes, grouped by digest.
    nodes_by_digest: BTreeMap<String, Vec<NodeId>>,
    /// The first path that differs, with a description of the difference.
    first_difference: Option<String>,
}

pub(crate) fn run(context: &Context, args: &DigestArgs) -> Result<Exit, LabError> {
    let begin = Instant::now();
    let deadline = begin + args.timeout;
    let mut waited: Option<(CatchUpReport, Duration)> = None;
    let mut leader_zxids = BTreeSet::new();
    loop {
        let status: Status = context.request_supervisor(&Request::Status)?;
        let serving = status
            .nodes
            .iter()
            .filter(|node| node.state == NodeState::Serving);
        let serving_ids = Vec::from_iter(serving.clone().map(|node| node.id));
        if serving_ids.is_empty() {
            return Err(LabError::new(Exit::Missed, "no node is serving")
                .hint("`zklab status` shows the state of each node"));
        }
        let leader = serving.clone().find(|node| Some(node.id) == status.leader);
        leader_zxids.extend(leader.and_then(|leader| leader.zxid));

        // A server that is still joining is waited for too, unless a fault keeps it away.
        let is_joining =
            |node: &&NodeStatus| node.state == NodeState::Looking && node.faults.is_empty();
        let joining = status.nodes.iter().filter(is_joining).map(|node| node.id);
        let joining = Vec::from_iter(joining.filter(|_| status.quorum && waited.is_none()));

        let all_have_digest = serving.clone().all(|node| node.digest.is_some());
        let found = if !joining.is_empty() {
            None
        } else if args.diff || !all_have_digest {
            read_and_compare(&status, &crate::context::lab_login(&context.lab)?)?
        } else {
            compare_reported_digests(&status, args.at.map(|at| at.0))?
        };
        if let Some(found) = found {
            let exit = show(context, &found);
            print_waits_and_omissions(context, waited.as_ref(), &status)?;
            return Ok(exit);
        }

        if waited.is_none() {
            let time_left = deadline.saturating_duration_since(Instant::now());
            let report = await_caught_up(context, [serving_ids, joining].concat(), time_left)?;
            waited = Some((report, begin.elapsed()));
            continue;
        }
        if Instant::now() >= deadline {
            let is_writing = leader_zxids.len() > 1;
            return Err(timeout_error(context, args, serving_ids, is_writing));
        }
        sleep(POLL_INTERVAL);
    }
}

/// Prints which nodes had to catch up, and why others were not compared.
fn print_waits_and_omissions(
    context: &Context,
    waited: Option<&(CatchUpReport, Duration)>,
    status: &Status,
) -> Result<(), LabError> {
    let absent = (status.nodes.iter()).filter(|node| node.state != NodeState::Serving);
    let absent = Vec::from_iter(absent.map(|node| node.id));

    if let Some((report, took)) = waited.filter(|(report, _)| !report.awaited.is_empty()) {
        let took = format_ms(took.as_secs_f64() * 1e3);
        let names = join_names(&report.awaited);
        context
            .out
            .line(&format!("waited {took} for {names} to catch up"));
    }
    if !absent.is_empty() && !context.out.json {
        for lag in await_caught_up(context, absent, Duration::ZERO)?.lagging {
            context.out.line(&format!("not compared: {}", lag.why));
        }
    }
    Ok(())
}

/// Explains why the nodes were never at the same zxid. `is_writing` is true if the leader's zxid has
/// changed meanwhile.
fn timeout_error(
    context: &Context,
    args: &DigestArgs,
    nodes: Vec<NodeId>,
    is_writing: bool,
) -> LabError {
    let lagging = match await_caught_up(context, nodes, Duration::ZERO) {
        Ok(report) => report.lagging,
        Err(error) => return error,
    };
    let mut reasons = Vec::from_iter(lagging.iter().map(|lag| lag.why.as_str()));
    if is_writing {
        reasons.push("a client is still writing");
    }

    let mut cause = match args.at {
        Some(at) => format!("the nodes were never all at {at} at the same time"),
        None => "the nodes never reached the same zxid".to_owned(),
    };
    if !reasons.is_empty() {
        cause += &format!(": {}", reasons.join("; "));
    }

    let remedy = match (lagging.is_empty(), is_writing) {
        (true, true) => "stop the writes or increase --timeout",
        (false, _) => "heal the faults that `zklab status` shows, or increase --timeout",
        (true, false) => "increase --timeout",
    };
    LabError::new(Exit::Inconclusive, cause).hint(format!(
        "{remedy}; digests can only be compared at the same zxid"
    ))
}

/// Compares the digests that the servers report. Returns `None` unless all are at the same zxid.
fn compare_reported_digests(
    status: &Status,
    at: Option<i64>,
) -> Result<Option<TreeComparison>, LabError> {
    let mut nodes: BTreeMap<String, Vec<NodeId>> = BTreeMap::new();
    let mut zxid = None;
    for node in &status.nodes {
        let Some(digest) = node
            .digest
            .as_ref()
            .filter(|_| node.state == NodeState::Serving)
        else {
            continue;
        };

        if let Some(at) = at
            && digest.zxid.0 > at
        {
            let at = HexZxid(at);
            let now = digest.zxid;
            return Err(LabError::new(
                Exit::Inconclusive,
                format!("{} is at {now}, which is past {at}", node.id),
            )
            .hint("a server reports its digest only for its current zxid"));
        }
        if *zxid.get_or_insert(digest.zxid) != digest.zxid {
            return Ok(None);
        }
        nodes.entry(digest.value.clone()).or_default().push(node.id);
    }

    let found = zxid.filter(|zxid| at.is_none_or(|at| zxid.0 == at));
    Ok(found.map(|zxid| TreeComparison {
        zxid,
        nodes_by_digest: nodes,
        first_difference: None,
    }))
}

/// Reads and compares the trees through the client protocol. Returns `None` unless all are at the
/// same zxid.
fn read_and_compare(status: &Status, login: &Login) -> Result<Option<TreeComparison>, LabError> {
    let serving = || {
        let all = status.nodes.iter();
        all.filter(|node| node.state == NodeState::Serving)
    };
    let nodes: Vec<(NodeId, SocketAddr)> = serving()
        .filter_map(|node| Some((node.id, node.addr.parse().ok()?)))
        .collect();
    let addresses: Vec<SocketAddr> = nodes.iter().map(|(_, address)| *address).collect();

    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .doing(|| "cannot start clients".to_owned())?;
    let done = runtime.block_on(async {
        let mut readers = TreeReaders::open_as(&addresses, RESPONSE_TIMEOUT, login).await?;
        for (index, (id, _)) in nodes.iter().enumerate() {
            let node = serving().find(|node| node.id == *id);
            readers.set_method(index, node.map_or_default(NodeStatus::read_method));
        }
        let trees = readers.read_subtree("/").await;
        readers.close().await;
        trees
    });
    let trees = match done {
        Ok(trees) => trees,
        Err((index, error)) => {
            let id = nodes[index].0;
            return Err(LabError::new(
                Exit::Missed,
                format!("cannot read the data tree of {id}: {error}"),
            ));
        }
    };

    let Some(first) = trees.first() else {
        return Ok(None);
    };
    if !trees
        .iter()
        .all(|tree| tree.was_unchanged_during_read() && tree.to == first.to)
    {
        return Ok(None);
    }
    Ok(Some(compare(&nodes, &trees)))
}

fn compare(nodes: &[(NodeId, SocketAddr)], trees: &[TreeCopy]) -> TreeComparison {
    let mut by_digest: BTreeMap<String, Vec<NodeId>> = BTreeMap::new();
    let mut first = None;
    for (index, tree) in trees.iter().enumerate() {
        let digest = format!("{:016x}", tree.digest());
        by_digest.entry(digest).or_default().push(nodes[index].0);
        if let (None, Some((path, what))) = (&first, trees[0].first_difference(tree)) {
            let one = nodes[0].0;
            let two = nodes[index].0;
            first = Some(match what {
                zklab_check::trees::Difference::OnlyFirst(owner) => {
                    format!(
                        "{path} ({one} has it, {two} does not{})",
                        owner_suffix(owner)
                    )
                }
                zklab_check::trees::Difference::OnlySecond(owner) => {
                    format!(
                        "{path} ({two} has it, {one} does not{})",
                        owner_suffix(owner)
                    )
                }
                other => format!("{path} ({other} on {one} and {two})"),
            });
        }
    }

    TreeComparison {
        zxid: HexZxid(trees[0].to.0),
        nodes_by_digest: by_digest,
        first_difference: first,
    }
}

fn owner_suffix(owner: Option<String>) -> String {
    owner.map_or(String::new(), |session| {
        format!("; owner session {session}")
    })
}

fn show(context: &Context, found: &TreeComparison) -> Exit {
    let out = &context.out;
    let equal = found.nodes_by_digest.len() <= 1 && found.first_difference.is_none();
    out.json(&json!({
        "v": 1,
        "cmd": "digest",
        "zxid": found.zxid,
        "equal": equal,
        "nodes": found.nodes_by_digest,
        "first_path": found.first_difference,
    }));

    let short = |digest: &str| {
        let digits = digest.trim_start_matches('0');
        if digits.is_empty() { "0" } else { digits }.to_owned()
    };
    let names = |ids: &[NodeId]| {
        let ids: Vec<String> = ids.iter().map(ToString::to_string).collect();
        ids.join(" ")
    };

    if equal {
        for (digest, ids) in &found.nodes_by_digest {
            let text = format!("({}) on {}", short(digest), names(ids));
            out.line(&format!("digest equal at {} {text}", found.zxid));
        }
        return Exit::Ok;
    }

    // List the largest group first.
    let mut sides: Vec<(&String, &Vec<NodeId>)> = found.nodes_by_digest.iter().collect();
    sides.sort_by_key(|(_, ids)| std::cmp::Reverse(ids.len()));
    let sides: Vec<String> = sides
        .iter()
        .map(|(digest, ids)| format!("{} {}", names(ids), short(digest)))
        .collect();
    let first = match &found.first_difference {
        Some(first) => format!("; first path that differs: {first}"),
        None => "; `zklab digest --diff` shows where".to_owned(),
    };
    let word = out.paint.red("DIVERGED");
    out.line(&format!(
        "{word} at {}: {}{first}",
        found.zxid,
        sides.join(", ")
    ));
    Exit::Bug
}
