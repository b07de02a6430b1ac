//! Dispatches fault requests from commands to their implementations.
//!
//! Invariant: a fault is applied completely, with its timer, even if its command disconnects. Only
//! a rolling restart is cancelled, between two nodes.

use std::sync::Arc;

use super::protocol::{Fault, NetworkRequest, ProgressMessage};
use super::{CommandConnection, Lab, apps, first_use, lifecycle, members};
use crate::fault::disk::PowerCutOptions;
use crate::fault::network::{FaultDuration, LinkSpec};
use crate::fault::process::KillOptions;
use crate::fault::{clock, heal, message, network, partition, process};

/// Executes a fault request and sends the response.
pub(super) async fn handle(lab: &Arc<Lab>, request: Fault, connection: CommandConnection) {
    let progress = connection.progress();
    let faults = &lab.faults;
    let ensemble = &lab.ensemble;
    if let Some(done) = apps::handle(lab, &request).await {
        return connection.send_final_response(done).await;
    }
    match request {
        Fault::Network(request) => on_network(lab, request, connection).await,
        Fault::Withhold(request) => {
            let armed = |id: &str| progress.send(ProgressMessage::Doing(format!("{id} armed")));
            let work = message::install_drop_or_hold_rule(faults, &request, armed);
            connection.send_final_response(work.await).await;
        }
        Fault::Start { nodes } => {
            connection
                .send_final_response(lifecycle::start(lab, &nodes).await)
                .await
        }
        Fault::Stop {
            nodes,
            for_ms,
            wait,
        } => {
            let duration = FaultDuration { for_ms, wait };
            respond(connection, process::stop(faults, &nodes, duration)).await;
        }
        Fault::Restart {
            nodes,
            rolling,
            hard,
            server,
        } => {
            let options = lifecycle::RestartOptions {
                rolling,
                hard,
                server,
            };
            restart(lab, &nodes, &options, connection).await;
        }
        Fault::Kill { .. } => kill(lab, request, connection).await,
        Fault::Pause {
            nodes,
            for_ms,
            wait,
        } => respond(connection, process::pause(ensemble, &nodes, for_ms, wait)).await,
        Fault::Add(request) => respond(connection, members::add(lab, &request, &progress)).await,
        Fault::Rm { node } => respond(connection, members::rm(lab, &node, &progress)).await,
        Fault::Resume { nodes } => respond(connection, process::resume(ensemble, &nodes)).await,
        Fault::Client(request) => {
            respond(connection, first_use::handle_client_request(lab, request)).await
        }
        Fault::Disk(request) => {
            respond(connection, first_use::inject_disk_fault(lab, &request)).await
        }
        Fault::Clock(request) => {
            respond(
                connection,
                clock::skew_or_restore_clocks(ensemble, &request),
            )
            .await
        }
    }
}

/// Runs `work` to completion and sends its result.
async fn respond<T: serde::Serialize>(
    connection: CommandConnection,
    work: impl Future<Output = Result<T, crate::error::LabError>>,
) {
    connection.send_final_response(work.await).await;
}

async fn restart(
    lab: &Lab,
    nodes: &[String],
    options: &lifecycle::RestartOptions,
    connection: CommandConnection,
) {
    let progress = connection.progress();
    let work = lifecycle::restart(lab, nodes, options, &progress);
    if options.rolling {
        connection.respond_unless_disconnected(work).await;
    } else {
        connection.send_final_response(work.await).await;
    }
}

async fn kill(lab: &Arc<Lab>, request: Fault, connection: CommandConnection) {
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
    let power = lose_unsynced.then_some(PowerCutOptions {
        torn,
        seed: faults.seed,
    });
    let options = KillOptions {
        death,
        power: power.as_ref(),
    };
    let duration = FaultDuration {
        for_ms: restart_after_ms,
        wait,
    };
    let work = process::kill(faults, &nodes, signal, options, duration);
    if lose_unsynced && signal == nix::libc::SIGKILL {
        return respond(connection, first_use::with_interception(lab, &nodes, work)).await;
    }
    respond(connection, work).await;
}

async fn on_network(lab: &Arc<Lab>, request: NetworkRequest, connection: CommandConnection) {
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
            let duration = FaultDuration { for_ms, wait };
            let spec = LinkSpec {
                change,
                profile,
                trace,
            };
            connection
                .send_final_response(
                    network::inject_link_fault(faults, &links, spec, duration).await,
                )
                .await;
        }
        NetworkRequest::LinkReset { links } => {
            connection
                .send_final_response(network::reset(faults, &links).await)
                .await;
        }
        NetworkRequest::LinkShow { links } => {
            connection
                .send_final_response(network::link_status_report(faults, &links).await)
                .await;
        }
        NetworkRequest::Partition(request) => {
            connection
                .send_final_response(partition::partition(faults, &request).await)
                .await;
        }
        NetworkRequest::Heal { what, core, wait } => {
            connection
                .send_final_response(heal::heal(faults, what.as_deref(), &core, wait).await)
                .await;
        }
    }
}
