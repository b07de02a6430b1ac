//! The `add` and `rm` commands: add nodes to a running lab and remove them permanently.
//!
//! If the servers support it, the membership is changed with `reconfig` while they serve
//! ([`live`]). Otherwise the configuration is static:
//!
//! - Adding an observer needs no restart. A leader accepts a learner that is not in its member
//!   list, and counts only the acknowledgements of listed voters (Apache: `LearnerHandler.run`,
//!   `SyncedLearnerTracker.addAck`).
//! - A voter counts only for servers that list it. Adding or removing one therefore needs a rolling
//!   restart of the others, the leader last, as an operator would do it. The old and new lists
//!   differ in one server, so their quorums always intersect.

mod live;

use std::fs;
use std::time::Duration;

use nix::sys::signal::Signal;
use tokio::time::Instant;

use super::protocol::{Act, AddRequest, MemberReport, News, Synced};
use super::{Lab, NewsSink, lifecycle};
use crate::clock::{ms, now_us};
use crate::ensemble::Ensemble;
use crate::ensemble::status::{self, State, Status};
use crate::event::{LabEventKind, Source};
use crate::failure::{Context, Exit, Failure};
use crate::fault::links::board::Healed;
use crate::fault::{acts, network};
use crate::id::NodeId;
use crate::load::steady::Clients;
use crate::net::emulator::Emulator;
use crate::node::{NodeSpec, tail};

/// Maximum time for a server to shut down gracefully.
const STOP_PATIENCE: Duration = Duration::from_secs(10);
/// Maximum time for the ensemble to serve again after a membership change.
const SERVE_PATIENCE: Duration = Duration::from_secs(30);
/// Maximum time for the packet decoder to report a learner synchronization.
const WIRE_PATIENCE: Duration = Duration::from_millis(500);
/// Maximum time to wait for the first write of the lab's own clients.
const WARM_PATIENCE: Duration = Duration::from_secs(5);

/// Number of voters, and how many of them are serving.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Voters {
    all: usize,
    serving: usize,
}

impl Voters {
    fn of(lab: &Ensemble, now: &Status, without: Option<NodeId>) -> Self {
        let mut voters = lab.voters();
        voters.retain(|id| Some(*id) != without);
        let serves = |id: &&NodeId| {
            let node = now.nodes.iter().find(|node| node.id == **id);
            node.is_some_and(|node| node.state == State::Serving)
        };
        Self {
            all: voters.len(),
            serving: voters.iter().filter(serves).count(),
        }
    }

    fn need(self) -> usize {
        self.all / 2 + 1
    }
}

/// Adds a node and waits until it serves.
///
/// # Errors
/// Fails if the node cannot be added safely, no quorum is serving, or the node does not serve in
/// time. The node is then removed again, unless other nodes have already been restarted.
pub(super) async fn add(
    lab: &Lab,
    request: &AddRequest,
    news: &NewsSink,
) -> Result<MemberReport, Failure> {
    let _alone = lab.members.lock().await;
    let ensemble = &lab.ensemble;
    let now = status::probe(ensemble).await;
    if !now.quorum {
        return Err(Failure::new(
            Exit::Missed,
            "cannot add a node because no quorum is serving; nothing was changed",
        )
        .hint("`zklab start all` starts the nodes that are down; `zklab heal` removes faults"));
    }
    let spec = design(lab, request)?;
    let is_live = live::is_possible(ensemble, ensemble.nodes().len())?;
    if !is_live {
        check_room(ensemble, &now, &spec)?;
    }
    // A single server runs standalone, and must be restarted to join an ensemble.
    let is_first = ensemble.nodes().len() == 1;
    let others_must_know = spec.votes() || is_first;
    let begin_us = now_us();
    let old = Voters::of(ensemble, &now, None);
    take_in(lab, &spec, is_live)?;
    let deadline = Instant::now() + Duration::from_millis(request.timeout_ms);
    let mut first_us = None;
    // Voters that do not list the new node can still point it to their leader, if they also form a
    // quorum of the new member list.
    let can_follow = old.serving >= ensemble.quorum_size();
    if is_live || can_follow && !is_first {
        news.tell(News::Doing(format!("{} is joining", spec.id)));
        match serves(ensemble, &spec, deadline).await {
            Ok(at_us) => first_us = Some(at_us),
            Err(failure) => {
                take_out(lab, &spec, true, is_live).await?;
                return Err(failure);
            }
        }
    }
    let mut restarted = (Vec::new(), None);
    if is_live {
        let changed = live::change(lab, &spec, true).await;
        // After a timeout, the node may have become a member anyway, so remove it only on
        // rejection.
        if changed
            .as_ref()
            .is_err_and(|failure| failure.exit == Exit::Usage)
        {
            take_out(lab, &spec, true, is_live).await?;
        }
        restarted.1 = Some(changed?);
    } else if others_must_know {
        let clients = Clients::start(ensemble);
        clients.warm(Instant::now() + WARM_PATIENCE).await;
        restarted = renew(lab, &now, spec.id, clients, news).await?;
        // The new node may start serving only after all the others have been restarted.
        let deadline = deadline.max(Instant::now() + WARM_PATIENCE);
        let at_us = serves(ensemble, &spec, deadline).await?;
        first_us = first_us.or(Some(at_us));
    }
    let synced = synced(ensemble, spec.id, begin_us).await;
    let view = ensemble.view(spec.id);
    let addr = ensemble.net.address(spec.id);
    Ok(MemberReport {
        addr: Some(addr.to_string()),
        client: Some(ensemble.net.client(spec.id).to_string()),
        pid: view.process.map(|process| process.pid()),
        role: view.state,
        synced,
        ms: ms(first_us.map_or(0, |at_us| at_us.saturating_sub(begin_us))),
        ..report(ensemble, "add", &spec, restarted)
    })
}

/// Checks that a quorum stays available while a voter is added with a rolling restart. Restarted
/// servers need the larger quorum, and each server is down once.
fn check_room(lab: &Ensemble, now: &Status, spec: &NodeSpec) -> Result<(), Failure> {
    let old = Voters::of(lab, now, None);
    let need = old.all.div_ceil(2) + 1;
    if !spec.votes() || old.all == 1 || old.serving >= need {
        return Ok(());
    }
    Err(Failure::usage(format!(
        "adding a voter would lose quorum: {} voters need a quorum of {need}, and {} of the \
         current {} are serving; nothing was changed",
        old.all + 1,
        old.serving,
        old.all
    ))
    .hint(
        "`zklab start all` starts the nodes that are down; `zklab add --observer` does not \
        change the quorum size",
    ))
}

/// Builds the spec of the next node, if an id is free and its directory does not exist.
fn design(lab: &Lab, request: &AddRequest) -> Result<NodeSpec, Failure> {
    let ensemble = &lab.ensemble;
    let nodes = ensemble.nodes();
    let id = ensemble.next_id().ok_or_else(|| {
        Failure::usage(format!(
            "lab {} already has the maximum of {} nodes",
            ensemble.spec.name,
            nodes.len()
        ))
    })?;
    let first = nodes.first().map(|node| node.server.clone());
    let server = request.server.clone().or(first);
    let server = server.ok_or_else(|| Failure::usage("the lab has no nodes"))?;
    let dir = ensemble.spec.data_dir.join(id.to_string());
    if dir.exists() {
        return Err(Failure::usage(format!(
            "{} already exists, but {id} must start without data",
            dir.display()
        ))
        .hint("move it away; nothing was changed"));
    }
    Ok(NodeSpec {
        id,
        membership: request.membership,
        server,
        dir,
    })
}

/// Creates the node's network and files, adds it to the other nodes' configuration files, and
/// starts it.
fn take_in(lab: &Lab, spec: &NodeSpec, is_live: bool) -> Result<(), Failure> {
    let ensemble = &lab.ensemble;
    let net = &*ensemble.net;
    net.join(spec.id)?;
    ensemble.join(spec.clone());
    // No await in between, so no task sees the network and the link faults disagree about the
    // links.
    lab.faults.board.join(net, spec.id, lab.profile.as_ref());
    let kind = LabEventKind::NodeAdded {
        membership: spec.membership,
    };
    let journal = &ensemble.journal;
    journal.push(now_us(), Some(spec.id), Source::Lab, kind);
    let started = lab
        .note(ensemble.ids(), ensemble.spec.keep_data)
        .and_then(|()| {
            if is_live {
                crate::node::config::prepare(spec)?;
                ensemble.describe()
            } else {
                ensemble.write_configuration()
            }
        })
        .and_then(|()| ensemble.start(spec.id));
    if let Err(failure) = started {
        forget(lab, spec, is_live)?;
        return Err(failure);
    }
    Ok(())
}

/// Waits until a node serves and returns when it started to, on the system clock. Fails if the node
/// exits first.
async fn serves(lab: &Ensemble, spec: &NodeSpec, deadline: Instant) -> Result<u64, Failure> {
    let id = spec.id;
    let is_over = |lab: &Ensemble| {
        let view = lab.view(id);
        view.serving || view.process.is_none()
    };
    lab.until(deadline, is_over).await;
    let view = lab.view(id);
    let log = || tail(&spec.log_file(), 5).join("\n  ");
    match (view.serving, view.process, view.end) {
        (true, ..) => Ok(view.serving_us),
        (false, None, Some(end)) => Err(Failure::new(
            Exit::NodeDied,
            format!(
                "{id} exited ({}); its last log lines:\n  {}",
                end.how,
                log()
            ),
        )),
        _ => Err(Failure::new(
            Exit::Missed,
            format!(
                "timed out waiting for {id} to serve; its last log lines:\n  {}",
                log()
            ),
        )
        .hint("increase --timeout")),
    }
}

/// Restarts the other running servers one at a time, the leader last, so that they load the new
/// member list. Returns the result for each, and the longest write pause.
async fn renew(
    lab: &Lab,
    now: &Status,
    new: NodeId,
    clients: Clients,
    news: &NewsSink,
) -> Result<(Vec<Act>, Option<f64>), Failure> {
    let ensemble = &lab.ensemble;
    let leader = ensemble.serving_leader().map(|(id, _)| id);
    let mut others: Vec<NodeId> = now
        .nodes
        .iter()
        .filter(|node| node.state == State::Serving || node.state == State::Looking)
        .map(|node| node.id)
        .filter(|id| *id != new && ensemble.has(*id))
        .collect();
    if ensemble.voters().len() > 2 {
        others.sort_by_key(|id| Some(*id) == leader);
    } else {
        // A sole voter, before or after the change, serves only once it has the new list. Restart
        // voters first, because no node can follow before that.
        others.sort_by_key(|id| !ensemble.node(*id).votes());
    }
    let acts = lifecycle::roll_each(lab, &others, leader, false, news).await;
    let paused = paused(clients).await;
    Ok((acts?, Some(paused?)))
}

/// Stops the clients and returns their longest write pause, in milliseconds.
async fn paused(clients: Clients) -> Result<f64, Failure> {
    let paused = clients.longest_pause_us();
    let (_, findings) = clients.finish().await;
    if !findings.is_empty() {
        return Err(Failure::new(Exit::Bug, findings.join("; ")));
    }
    Ok(ms(paused))
}

/// Returns how a node was synchronized after `begin_us`, if the packet decoder observed it.
async fn synced(lab: &Ensemble, id: NodeId, begin_us: u64) -> Option<Synced> {
    if !lab.net.links().is_some_and(Emulator::listens) {
        return None;
    }
    let begin_us = lab.journal.since_start(begin_us);
    let name = id.to_string();
    let find = |lab: &Ensemble| {
        let events = lab.journal.after(0);
        events.into_iter().rev().find_map(|event| match event.kind {
            LabEventKind::Sync {
                to,
                mode,
                txns,
                bytes,
                took_us,
                ..
            } if to == name && event.src == Source::Wire && event.t_us >= begin_us => {
                Some(Synced {
                    mode,
                    txns: txns.unwrap_or(0),
                    bytes,
                    ms: ms(took_us.unwrap_or(0)),
                })
            }
            _ => None,
        })
    };
    let deadline = Instant::now() + WIRE_PATIENCE;
    lab.until(deadline, |lab| find(lab).is_some()).await;
    find(lab)
}

fn report(
    lab: &Ensemble,
    cmd: &str,
    spec: &NodeSpec,
    (restarted, writes_paused_ms): (Vec<Act>, Option<f64>),
) -> MemberReport {
    MemberReport {
        v: 1,
        cmd: cmd.to_owned(),
        lab: lab.spec.name.clone(),
        id: spec.id,
        membership: spec.membership,
        addr: None,
        client: None,
        pid: None,
        role: None,
        synced: None,
        ms: 0.0,
        restarted,
        writes_paused_ms,
        voters: lab.voters().len(),
        need: lab.quorum_size(),
        exit: Exit::Ok,
    }
}

/// Removes a node permanently.
///
/// # Errors
/// Fails if the selector matches no node or several, or the other nodes could not serve without it.
/// Nothing is changed in these cases.
pub(super) async fn rm(lab: &Lab, word: &str, news: &NewsSink) -> Result<MemberReport, Failure> {
    let _alone = lab.members.lock().await;
    let ensemble = &lab.ensemble;
    let (chosen, now) = acts::choose(ensemble, &[word.to_owned()]).await?;
    let [id] = chosen[..] else {
        return Err(Failure::usage(format!(
            "{word:?} selects more than one node; `zklab rm` removes one at a time"
        )));
    };
    let spec = ensemble.node(id);
    let rest = Voters::of(ensemble, &now, Some(id));
    let is_live = live::is_possible(ensemble, ensemble.nodes().len() - 1)?;
    check(ensemble, &now, &spec, rest, is_live)?;
    let role = now.nodes.iter().find(|node| node.id == id);
    let role = role.and_then(|node| node.role);
    let begin_us = now_us();
    // An observer can be removed without a quorum, because its stale `server.N` line is harmless.
    let paused = if is_live && now.quorum {
        Some(live::change(lab, &spec, false).await?)
    } else {
        None
    };
    let clients = if spec.votes() && !is_live {
        let clients = Clients::start(ensemble);
        clients.warm(Instant::now() + WARM_PATIENCE).await;
        Some(clients)
    } else {
        None
    };
    news.tell(News::Doing(format!("{id} is leaving")));
    take_out(lab, &spec, false, is_live).await?;
    let gone_ms = ms(now_us().saturating_sub(begin_us));
    let restarted = match clients {
        None => (Vec::new(), paused),
        Some(clients) => {
            // If only one voter remains, it serves only after its restart with the new list.
            if rest.all > 1 {
                let serves = |lab: &Ensemble| lab.serving_leader().is_some();
                let deadline = Instant::now() + SERVE_PATIENCE;
                ensemble.until(deadline, serves).await;
            }
            renew(lab, &now, id, clients, news).await?
        }
    };
    Ok(MemberReport {
        role,
        ms: gone_ms,
        ..report(ensemble, "rm", &spec, restarted)
    })
}

/// Checks that the ensemble can keep its quorum while this node is removed.
fn check(
    lab: &Ensemble,
    now: &Status,
    spec: &NodeSpec,
    rest: Voters,
    is_live: bool,
) -> Result<(), Failure> {
    let id = spec.id;
    if !spec.votes() {
        return Ok(());
    }
    if rest.all == 0 {
        return Err(Failure::usage(format!(
            "cannot remove {id}: it is the only voter of lab {}",
            lab.spec.name
        ))
        .hint("add another voter first with `zklab add`, or stop the lab with `zklab down`"));
    }
    if rest.serving < rest.need() {
        return Err(Failure::usage(format!(
            "removing {id} would lose quorum: of the other {} voters, {} are serving and {} are \
             needed",
            rest.all,
            rest.serving,
            rest.need()
        ))
        .hint("`zklab start all` starts the nodes that are down; `zklab heal` removes faults"));
    }
    // Until they are restarted, the other servers need a quorum of the old member list.
    let need = rest.all.div_ceil(2) + 1;
    if !is_live && rest.all > 1 && rest.serving < need {
        return Err(Failure::usage(format!(
            "removing {id} needs {need} of the other voters to be serving, but only {} are; \
             nothing was changed",
            rest.serving
        ))
        .hint("`zklab start all` starts the nodes that are down; `zklab heal` removes faults"));
    }
    if !now.quorum {
        return Err(
            Failure::usage(format!("cannot remove {id} because no quorum is serving"))
                .hint("see `zklab status`"),
        );
    }
    Ok(())
}

/// Stops a node and removes its resources.
async fn take_out(lab: &Lab, spec: &NodeSpec, at_once: bool, is_live: bool) -> Result<(), Failure> {
    let (ensemble, id) = (&lab.ensemble, spec.id);
    if ensemble.view(id).process.is_some() {
        let signal = if at_once {
            Signal::SIGKILL
        } else {
            Signal::SIGTERM
        };
        ensemble.signal(id, signal)?;
        // A paused process does not handle SIGTERM until it is resumed.
        ensemble.signal(id, Signal::SIGCONT)?;
        if ensemble.gone(id, STOP_PATIENCE).await.is_err() {
            ensemble.signal(id, Signal::SIGKILL)?;
            ensemble.gone(id, STOP_PATIENCE).await?;
        }
    }
    let healed = forget(lab, spec, is_live)?;
    network::tell_healed(ensemble, healed).await?;
    Ok(())
}

/// Removes a node from the lab, from the link faults and from the other nodes' configuration files,
/// and deletes its data.
fn forget(lab: &Lab, spec: &NodeSpec, is_live: bool) -> Result<Healed, Failure> {
    let (ensemble, id) = (&lab.ensemble, spec.id);
    let now = now_us();
    for fault in ensemble.standing_on(id, |what| !what.is_of_network()) {
        ensemble.fault_off(now, &fault.id);
    }
    // No await in between, so no task sees the network and the link faults disagree about the
    // links.
    let healed = lab.faults.board.leave(&*ensemble.net, id);
    ensemble.net.leave(id);
    ensemble.leave(id);
    let kind = LabEventKind::NodeRemoved {
        membership: spec.membership,
    };
    ensemble.journal.push(now, Some(id), Source::Lab, kind);
    if is_live {
        ensemble.describe()?;
    } else {
        ensemble.write_configuration()?;
    }
    if !ensemble.spec.keep_data && spec.dir.exists() {
        fs::remove_dir_all(&spec.dir).doing(|| format!("cannot remove {}", spec.dir.display()))?;
    }
    lab.note(ensemble.ids(), ensemble.spec.keep_data)?;
    Ok(healed)
}
