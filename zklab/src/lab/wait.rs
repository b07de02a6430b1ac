//! `zklab wait`: waits until a quorum serves clients, or the selected nodes have caught up.
//!
//! Only a client can determine whether a server is serving, so the command tries to open a session
//! on each. After a rejection it retries as soon as the supervisor reports an event.

use std::net::SocketAddr;
use std::thread;
use std::time::Duration;

use serde_json::{Value, json};
use tokio::runtime::Runtime;
use tokio::sync::watch::{self, Receiver};
use tokio::time::{Instant, timeout, timeout_at};
use zklab_account::join_names;
use zklab_base::clock::{ms, now_us};
use zklab_base::error::{ErrorContext as _, Exit, LabError};
use zklab_base::id::NodeId;
use zklab_base::time_text::format_ms;
use zklab_ensemble::cluster::catch_up::CatchUpReport;
use zklab_ensemble::cluster::status::{NodeState, Status};
use zklab_ensemble::supervisor::client::Connection;
use zklab_ensemble::supervisor::command_log::CommandsReport;
use zklab_ensemble::supervisor::lab_dir::RuntimeDir;
use zklab_ensemble::supervisor::protocol::{LabInfo, NodeInfo, Request};
use zklab_net::probe::readiness;

use super::args::observe::WaitArgs;
use crate::args::value::millis;
use crate::context::Context;
use crate::output::progress::Progress;

/// Timeout of one attempt to open a session.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// Retry interval for changes that produce no event: traffic resumes on a link, a port opens just
/// after it was announced, or a lab is still starting.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// Time that the servers get for one poll, however short the wait is.
const POLL_TIMEOUT_MIN_MS: u64 = 200;

pub(crate) fn run(context: &Context, args: &WaitArgs) -> Result<Exit, LabError> {
    if let [word] = &args.nodes[..]
        && let Ok(length) = zklab_base::clock::duration(word)
    {
        context.out.line(&format!(
            "sleeping for {word}; `zklab wait --timeout {word}` waits for a quorum instead"
        ));
        thread::sleep(length);
        context.out.json(&json!({"v": 1, "cmd": "wait", "lab": context.lab, "for": "time", "nodes": [], "ms": length.as_secs_f64() * 1e3}));
        return Ok(Exit::Ok);
    }
    if let [word] = &args.nodes[..]
        && word.parse::<u64>().is_ok()
    {
        let hint =
            format!("`zklab wait {word}s` sleeps, and `zklab wait n{word}` waits for a node");
        return Err(LabError::usage(format!("{word} could be a time or a node")).hint(hint));
    }
    wait_until_serving(context, args)
}

fn wait_until_serving(context: &Context, args: &WaitArgs) -> Result<Exit, LabError> {
    let begun_us = now_us();
    let deadline = Instant::now() + args.for_;
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .doing(|| "cannot start clients".to_owned())?;

    let _progress = Progress::start(&context.out, "waiting");
    let info = fetch_lab_info(context, deadline)?;
    let mut changes = subscribe(context)?;

    let is_quorum = args.nodes.is_empty() && !args.all;
    let nodes = if is_quorum {
        let mut nodes: Vec<&NodeInfo> = info.nodes.iter().collect();
        // Try the nodes that are most likely serving first.
        nodes.sort_by_key(|node| (!node.leads, !node.running));
        nodes
    } else {
        resolve_nodes(context, args, &info, (&runtime, &mut changes, deadline))?
    };
    let servers = addresses(&nodes)?;

    let mut report = CatchUpReport::default();
    if !is_quorum {
        let ids = nodes.iter().map(|node| node.id).collect();
        report = await_caught_up(
            context,
            ids,
            deadline.saturating_duration_since(Instant::now()),
        )?;
    }
    if !report.lagging.is_empty() {
        return Err(timeout_error(context, args.for_, Some(&nodes), &report));
    }

    let commands: Option<CommandsReport> = context.request_supervisor(&Request::Commands).ok();
    let has_serving_leader =
        commands.is_none_or(|report| report.up.lab.setup.settings.has_serving_leader());
    let work = async {
        if is_quorum {
            wait_for_any_serving(&servers, changes).await
        } else {
            wait_for_all_serving(&servers, changes, |server| {
                !has_serving_leader && is_leader_of_quorum(context, server)
            })
            .await
        }
    };
    let done = runtime.block_on(async { timeout_at(deadline, work).await });
    let served = match done {
        Ok(served) => served.ok_or_else(|| lab_stopped_error(&info.lab))?,
        Err(_) => {
            let waited_for = if is_quorum { None } else { Some(&nodes[..]) };
            return Err(timeout_error(context, args.for_, waited_for, &report));
        }
    };

    let of_served = nodes.iter().zip(&servers);
    let of_served = of_served.filter(|(_, server)| served.contains(server));
    let served: Vec<NodeId> = of_served.map(|(node, _)| node.id).collect();
    let took = ms(now_us() - begun_us);
    context.out.json(&json!({
        "v": 1,
        "cmd": "wait",
        "lab": info.lab,
        "for": if is_quorum { "quorum" } else { "nodes" },
        "nodes": served,
        "awaited": report.awaited,
        "ms": took,
    }));

    let message = match &served[..] {
        _ if is_quorum => "a quorum is serving".to_owned(),
        [one] => format!("{one} is serving and has caught up"),
        all => format!("{} are serving and have caught up", join_names(all)),
    };
    let behind = match &report.awaited[..] {
        [] => String::new(),
        awaited => format!(" for {}", join_names(awaited)),
    };
    let line = format!("{message}, after waiting {}{behind}", format_ms(took));
    context.out.line(&context.out.wrap(&line, 2));
    Ok(Exit::Ok)
}

/// Waits until the nodes have applied what the leader has now.
pub(crate) fn await_caught_up(
    context: &Context,
    nodes: Vec<NodeId>,
    limit: Duration,
) -> Result<CatchUpReport, LabError> {
    let request = Request::CatchUp {
        nodes,
        timeout_ms: millis(limit).max(POLL_TIMEOUT_MIN_MS),
    };
    context.request_supervisor(&request)
}

/// Fetches the node addresses. Retries while the lab is starting and has no socket yet.
fn fetch_lab_info(context: &Context, deadline: Instant) -> Result<LabInfo, LabError> {
    loop {
        match context.request_supervisor(&Request::Info) {
            Err(_) if Instant::now() < deadline && is_starting(context)? => {
                thread::sleep(RETRY_INTERVAL)
            }
            other => return other,
        }
    }
}

fn is_starting(context: &Context) -> Result<bool, LabError> {
    Ok(RuntimeDir::open()?
        .list_running_and_clean_up()?
        .contains(&context.lab))
}

/// Returns a channel that is notified of every lab event and closes when the lab stops.
fn subscribe(context: &Context) -> Result<Receiver<()>, LabError> {
    let mut connection = Connection::open(&RuntimeDir::open()?, &context.lab)?;
    let (sender, changes) = watch::channel(());
    let listen = move || {
        let follow = Request::Events { follow: true };
        // When the stream ends for any reason, the sender is dropped and closes the channel.
        let _ = connection.call::<Value>(&follow, |_| sender.send(()).is_ok());
    };
    thread::Builder::new()
        .name("wait-events".to_owned())
        .spawn(listen)
        .doing(|| "cannot start a thread".to_owned())?;
    Ok(changes)
}

/// Resolves the node selectors. Retries while no node has a requested role.
fn resolve_nodes<'a>(
    context: &Context,
    args: &WaitArgs,
    info: &'a LabInfo,
    (runtime, changes, deadline): (&Runtime, &mut Receiver<()>, Instant),
) -> Result<Vec<&'a NodeInfo>, LabError> {
    loop {
        match context.select_nodes(info, &args.nodes) {
            Err(failure) if failure.exit == Exit::Missed && Instant::now() < deadline => {
                if !runtime.block_on(wait_for_event(changes)) {
                    return Err(lab_stopped_error(&info.lab));
                }
            }
            other => return other,
        }
    }
}

fn addresses(nodes: &[&NodeInfo]) -> Result<Vec<SocketAddr>, LabError> {
    let addresses = nodes.iter().map(|node| node.addr.parse());
    addresses
        .collect::<Result<_, _>>()
        .doing(|| "the lab reported an invalid address".to_owned())
}

/// Waits for any server to accept a session and returns it. Returns `None` if the lab stops first.
async fn wait_for_any_serving(
    servers: &[SocketAddr],
    mut changes: Receiver<()>,
) -> Option<Vec<SocketAddr>> {
    loop {
        changes.mark_unchanged();
        if let Some(server) = readiness::first_accepting_session(servers, PROBE_TIMEOUT).await {
            return Some(vec![server]);
        }
        wait_for_event(&mut changes).await.then_some(())?;
    }
}

fn is_leader_of_quorum(context: &Context, server: SocketAddr) -> bool {
    let Ok(status) = context.request_supervisor::<Status>(&Request::Status) else {
        return false;
    };
    let leader = status
        .nodes
        .iter()
        .find(|node| Some(node.id) == status.leader);
    status.quorum && leader.is_some_and(|node| node.addr == server.to_string())
}

/// Waits until each server has accepted a session, or is ready without one. Returns `None` if the
/// lab stops first.
async fn wait_for_all_serving(
    servers: &[SocketAddr],
    mut changes: Receiver<()>,
    is_ready_without_session: impl Fn(SocketAddr) -> bool,
) -> Option<Vec<SocketAddr>> {
    for server in servers {
        changes.mark_unchanged();
        while !readiness::accepts_session(*server, PROBE_TIMEOUT).await
            && !is_ready_without_session(*server)
        {
            wait_for_event(&mut changes).await.then_some(())?;
            changes.mark_unchanged();
        }
    }
    Some(servers.to_vec())
}

/// Waits for a lab event, for at most `RETRY_INTERVAL`. Returns false if the lab has stopped.
async fn wait_for_event(changes: &mut Receiver<()>) -> bool {
    !matches!(timeout(RETRY_INTERVAL, changes.changed()).await, Ok(Err(_)))
}

fn lab_stopped_error(lab: &str) -> LabError {
    LabError::environment(format!("lab {lab} was stopped while waiting"))
}

/// Builds the timeout error with the nodes' states. `nodes` is `None` when waiting for a quorum.
fn timeout_error(
    context: &Context,
    limit: Duration,
    nodes: Option<&[&NodeInfo]>,
    report: &CatchUpReport,
) -> LabError {
    let within = format_ms(limit.as_secs_f64() * 1e3);
    let status: Status = match context.request_supervisor(&Request::Status) {
        Ok(status) => status,
        Err(failure) => return failure,
    };

    let is_selected = |id: NodeId| nodes.is_none_or(|nodes| nodes.iter().any(|node| node.id == id));
    let states = status.nodes.iter().filter(|node| is_selected(node.id));
    let states = states.filter(|node| nodes.is_none() || node.state != NodeState::Serving);
    let states: Vec<String> = states
        .map(|node| format!("{} {}", node.id, node.state))
        .collect();

    let problem = match nodes {
        None => "no quorum is serving",
        Some(_) if states.is_empty() && !report.lagging.is_empty() => {
            "not every node has caught up"
        }
        Some(_) => "not every node is serving",
    };
    let mut cause = format!("{problem} after {within}");
    if !states.is_empty() {
        cause = format!("{cause}: {}", states.join(", "));
    }
    for node in &status.nodes {
        let is_explained = matches!(node.state, NodeState::Down | NodeState::Paused);
        let lag = report.lagging.iter().find(|lag| lag.node == node.id);
        if let Some(lag) = lag.filter(|_| !is_explained) {
            cause += &format!("; {}", lag.why);
        }
    }

    let advice = status.recovery_hint();
    LabError::new(Exit::Missed, cause).hint(advice.unwrap_or_else(|| {
        "`zklab status` shows the active faults, and `zklab heal` removes them".to_owned()
    }))
}
