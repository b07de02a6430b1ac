//! Dispatches fault requests from commands to their implementations.

use std::sync::Arc;

use super::protocol::{Fault, NetworkRequest, News};
use super::{Lab, Talk, apps, lifecycle, members};
use crate::fault::disk::PowerCut;
use crate::fault::network::{Span, Wish};
use crate::fault::process::Way;
use crate::fault::{clock, disk, heal, message, network, partition, process};

/// Executes a fault request and sends the response.
pub(super) async fn answer(lab: &Arc<Lab>, request: Fault, talk: Talk) {
    let news = talk.news();
    let faults = &lab.faults;
    let ensemble = &lab.ensemble;
    if let Some(done) = apps::answer(lab, &request).await {
        return talk.finish(done).await;
    }
    match request {
        Fault::Network(request) => on_network(lab, request, talk).await,
        Fault::Withhold(request) => {
            let armed = |id: &str| news.tell(News::Doing(format!("{id} armed")));
            let work = message::withhold(faults, &request, armed);
            talk.finish_unless_gone(work).await;
        }
        Fault::Start { nodes } => talk.finish(lifecycle::start(lab, &nodes).await).await,
        Fault::Stop {
            nodes,
            for_ms,
            wait,
        } => {
            let span = Span { for_ms, wait };
            talk.finish_unless_gone(process::stop(faults, &nodes, span))
                .await;
        }
        Fault::Restart {
            nodes,
            rolling,
            hard,
            server,
        } => {
            let how = lifecycle::Restart {
                rolling,
                hard,
                server,
            };
            let work = lifecycle::restart(lab, &nodes, &how, &news);
            talk.finish_unless_gone(work).await;
        }
        Fault::Kill { .. } => kill(lab, request, talk).await,
        Fault::Pause {
            nodes,
            for_ms,
            wait,
        } => {
            talk.finish(process::pause(ensemble, &nodes, for_ms, wait).await)
                .await;
        }
        // These run to completion even if the command disconnects, to avoid a half-applied change.
        Fault::Add(request) => talk.finish(members::add(lab, &request, &news).await).await,
        Fault::Rm { node } => talk.finish(members::rm(lab, &node, &news).await).await,
        Fault::Resume { nodes } => talk.finish(process::resume(ensemble, &nodes).await).await,
        Fault::Disk(request) => talk.finish(disk::disk(ensemble, &request).await).await,
        Fault::Clock(request) => talk.finish(clock::clock(ensemble, &request).await).await,
    }
}

async fn kill(lab: &Arc<Lab>, request: Fault, talk: Talk) {
    let faults = &lab.faults;
    let Fault::Kill {
        nodes,
        signal,
        restart_after_ms,
        lose_unsynced,
        torn,
        death,
        wait,
    } = request
    else {
        return;
    };
    let power = lose_unsynced.then_some(PowerCut {
        torn,
        seed: faults.seed,
    });
    let way = Way {
        death,
        power: power.as_ref(),
    };
    let span = Span {
        for_ms: restart_after_ms,
        wait,
    };
    let work = process::kill(faults, &nodes, signal, way, span);
    talk.finish_unless_gone(work).await;
}

async fn on_network(lab: &Arc<Lab>, request: NetworkRequest, talk: Talk) {
    let faults = &lab.faults;
    match request {
        NetworkRequest::LinkSet {
            links,
            change,
            profile,
            trace,
            for_ms,
            wait,
        } => {
            let span = Span { for_ms, wait };
            let wish = Wish {
                change,
                profile,
                trace,
            };
            talk.finish_unless_gone(network::set(faults, &links, wish, span))
                .await;
        }
        NetworkRequest::LinkReset { links } => {
            talk.finish(network::reset(faults, &links).await).await;
        }
        NetworkRequest::LinkShow { links } => {
            talk.finish(network::show(faults, &links).await).await;
        }
        NetworkRequest::Partition(request) => {
            talk.finish_unless_gone(partition::partition(faults, &request))
                .await;
        }
        NetworkRequest::Heal { what, core, wait } => {
            talk.finish_unless_gone(heal::heal(faults, what.as_deref(), &core, wait))
                .await;
        }
    }
}
