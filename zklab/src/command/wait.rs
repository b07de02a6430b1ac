//! `zklab wait`: waits until a quorum, or each of the selected nodes, serves clients.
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

use super::Context;
use crate::cli::WaitArgs;
use crate::clock::{ms, now_us};
use crate::ensemble::status::{State, Status};
use crate::failure::{Context as _, Exit, Failure};
use crate::id::NodeId;
use crate::observe::waterfall::join;
use crate::probe::client;
use crate::report::progress::Progress;
use crate::report::time;
use crate::supervisor::client::Connection;
use crate::supervisor::home::Root;
use crate::supervisor::protocol::{Info, InfoNode, Request};

/// Timeout of one attempt to open a session.
const PATIENCE: Duration = Duration::from_secs(2);
/// Retry interval for changes that produce no event: traffic resumes on a link, a port opens just
/// after it was announced, or a lab is still starting.
const AGAIN: Duration = Duration::from_millis(50);

pub(super) fn run(context: &Context, args: &WaitArgs) -> Result<Exit, Failure> {
    let begun_us = now_us();
    let deadline = Instant::now() + args.for_;
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .doing(|| "cannot start clients".to_owned())?;
    let _progress = Progress::start(&context.out, "waiting");
    let info = info(context, deadline)?;
    let mut news = news(context)?;
    let is_quorum = args.nodes.is_empty() && !args.all;
    let nodes = if is_quorum {
        let mut nodes: Vec<&InfoNode> = info.nodes.iter().collect();
        // Try the nodes that are most likely serving first.
        nodes.sort_by_key(|node| (!node.leads, !node.running));
        nodes
    } else {
        chosen(context, args, &info, (&runtime, &mut news, deadline))?
    };
    let servers = addresses(&nodes)?;
    let work = async {
        if is_quorum {
            quorum(&servers, news).await
        } else {
            every(&servers, news).await
        }
    };
    let done = runtime.block_on(async { timeout_at(deadline, work).await });
    let served = match done {
        Ok(served) => served.ok_or_else(|| over(&info.lab))?,
        Err(_) => {
            let waited_for = if is_quorum { None } else { Some(&nodes[..]) };
            return Err(in_vain(context, args.for_, waited_for));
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
        "ms": took,
    }));
    let who = match &served[..] {
        _ if is_quorum => "a quorum is serving".to_owned(),
        [one] => format!("{one} is serving"),
        all => format!("{} are serving", join(all)),
    };
    context.out.line(&format!("{who}, {}", time(took)));
    Ok(Exit::Ok)
}

/// Fetches the node addresses. Retries while the lab is starting and has no socket yet.
fn info(context: &Context, deadline: Instant) -> Result<Info, Failure> {
    loop {
        match context.ask(&Request::Info) {
            Err(_) if Instant::now() < deadline && is_being_made(context)? => thread::sleep(AGAIN),
            other => return other,
        }
    }
}

fn is_being_made(context: &Context) -> Result<bool, Failure> {
    Ok(Root::open()?.labs()?.contains(&context.lab))
}

/// Returns a channel that is notified of every lab event and closes when the lab stops.
fn news(context: &Context) -> Result<Receiver<()>, Failure> {
    let mut connection = Connection::open(&Root::open()?, &context.lab)?;
    let (tell, news) = watch::channel(());
    let listen = move || {
        let follow = Request::Events { follow: true };
        // When the stream ends for any reason, the sender is dropped and closes the channel.
        let _ = connection.call::<Value>(&follow, |_| tell.send(()).is_ok());
    };
    thread::Builder::new()
        .name("wait-events".to_owned())
        .spawn(listen)
        .doing(|| "cannot start a thread".to_owned())?;
    Ok(news)
}

/// Resolves the node selectors. Retries while no node has a requested role.
fn chosen<'a>(
    context: &Context,
    args: &WaitArgs,
    info: &'a Info,
    (runtime, news, deadline): (&Runtime, &mut Receiver<()>, Instant),
) -> Result<Vec<&'a InfoNode>, Failure> {
    loop {
        match context.nodes(info, &args.nodes) {
            Err(failure) if failure.exit == Exit::Missed && Instant::now() < deadline => {
                if !runtime.block_on(something(news)) {
                    return Err(over(&info.lab));
                }
            }
            other => return other,
        }
    }
}

fn addresses(nodes: &[&InfoNode]) -> Result<Vec<SocketAddr>, Failure> {
    let addresses = nodes.iter().map(|node| node.addr.parse());
    addresses
        .collect::<Result<_, _>>()
        .doing(|| "the lab reported an invalid address".to_owned())
}

/// Waits for any server to accept a session and returns it. Returns `None` if the lab stops first.
async fn quorum(servers: &[SocketAddr], mut news: Receiver<()>) -> Option<Vec<SocketAddr>> {
    loop {
        news.mark_unchanged();
        if let Some(server) = client::first_to_serve(servers, PATIENCE).await {
            return Some(vec![server]);
        }
        something(&mut news).await.then_some(())?;
    }
}

/// Waits until each server has accepted a session. Returns `None` if the lab stops first.
async fn every(servers: &[SocketAddr], mut news: Receiver<()>) -> Option<Vec<SocketAddr>> {
    for server in servers {
        news.mark_unchanged();
        while !client::serves(*server, PATIENCE).await {
            something(&mut news).await.then_some(())?;
            news.mark_unchanged();
        }
    }
    Some(servers.to_vec())
}

/// Waits for a lab event, for at most `RETRY_INTERVAL`. Returns false if the lab has stopped.
async fn something(news: &mut Receiver<()>) -> bool {
    !matches!(timeout(AGAIN, news.changed()).await, Ok(Err(_)))
}

fn over(lab: &str) -> Failure {
    Failure::environment(format!("lab {lab} was stopped while waiting"))
}

/// Builds the timeout error with the nodes' states. `nodes` is `None` when waiting for a quorum.
fn in_vain(context: &Context, patience: Duration, nodes: Option<&[&InfoNode]>) -> Failure {
    let within = time(patience.as_secs_f64() * 1e3);
    let status: Status = match context.ask(&Request::Status) {
        Ok(status) => status,
        Err(failure) => return failure,
    };
    let is_meant = |id: NodeId| nodes.is_none_or(|nodes| nodes.iter().any(|node| node.id == id));
    let states = status.nodes.iter().filter(|node| is_meant(node.id));
    let states = states.filter(|node| nodes.is_none() || node.state != State::Serving);
    let states: Vec<String> = states
        .map(|node| format!("{} {}", node.id, node.state))
        .collect();
    let who = if nodes.is_none() {
        "no quorum is serving"
    } else {
        "not every node is serving"
    };
    let mut cause = format!("{who} after {within}");
    if !states.is_empty() {
        cause = format!("{cause}: {}", states.join(", "));
    }
    let advice = status.advice();
    Failure::new(Exit::Missed, cause).hint(advice.unwrap_or_else(|| {
        "`zklab status` shows the active faults, and `zklab heal` removes them".to_owned()
    }))
}
