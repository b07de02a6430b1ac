//! `zklab load`: runs a workload against a lab or a running ensemble, and records its history.

use std::net::SocketAddr;
use std::sync::{Arc, mpsc};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use tokio::runtime::Runtime;
use zkd_proto::prng::Prng;
use zklab_base::error::{ErrorContext as _, Exit, LabError};
use zklab_base::event::LabEventKind;
use zklab_ensemble::load::{
    self, ClientKind, ConnectionSettings, LoadConfig, LoadHandle, OpMix, SubtreeClient,
};
use zklab_ensemble::supervisor::lab_facts::LabFacts;
use zklab_ensemble::supervisor::protocol::{LabInfo, Request};
use zklab_scenario::unexpected_exit;

use super::args::load::LoadArgs;
use super::external::ExternalEnsemble;
use super::output;
use crate::context::{Context, call_supervisor, hangup, interrupt};
use crate::lab::events;
use crate::output::Printer;
use crate::output::progress::Progress;

/// Interval at which the workload checks for Ctrl-C.
const INTERRUPT_INTERVAL: Duration = Duration::from_millis(50);

/// Lab or running ensemble that receives the workload.
struct LoadTarget {
    /// Name of the lab. Empty for a running ensemble.
    lab: String,
    addresses: Vec<SocketAddr>,
    access: Arc<ConnectionSettings>,
}

pub(crate) fn run(context: &mut Context, args: LoadArgs) -> Result<Exit, LabError> {
    let mix = OpMix::parse(&args.mix)?;
    let is_external = args.external.servers.is_some();
    // Ctrl-C must leave a complete history, and none of the workload's znodes.
    interrupt::install_signal_handler()?;
    let runtime = client_runtime()?;
    let target = find_target(context, &args, &runtime)?;

    let seed = match args.seed {
        Some(seed) => seed,
        None => crate::context::seed::draw()?.0,
    };
    let plan = LoadConfig {
        lab: target.lab,
        addresses: target.addresses,
        clients: args.clients,
        via: choose_client(args.via, &target.access)?,
        rate: args.rate,
        mix,
        for_: args.for_,
        session_timeout: args.session_timeout,
        history: args.history,
        seed,
    };
    context.out.print_verbose(&format!("seed {seed:#x}"));

    let handle = LoadHandle::default();
    runtime.spawn(stop_on_interrupt(handle.clone(), context.out.clone()));
    if !is_external {
        let handle = handle.clone();
        hangup::fail_when_lab_stops(context, move || {
            handle.stop();
            true
        })?;
        hangup::exit_when_terminal_closes()?;
    }

    let reporter = (!is_external).then(|| report_write_pauses(&context.lab, &handle));
    let result = runtime.block_on(async {
        let progress = Progress::start(&context.out, "running the workload");
        let summary = load::run_with(&plan, &target.access, args.keep, &handle).await?;
        // Without a final state no server is serving, so the znodes cannot be deleted.
        if args.keep || summary.end.is_none() {
            return Ok((summary, true));
        }
        progress.set_message("deleting the workload's znodes");
        let mut client = SubtreeClient::new(&plan.addresses, &target.access, Prng::new(seed));
        let is_deleted = client.delete(&summary.root).await;
        client.close().await;
        Ok::<_, LabError>((summary, !is_deleted))
    });

    handle.set_write_pause_receiver(None);
    if let Some(reporter) = reporter {
        // Ignore the error: the thread does not panic.
        let _ = reporter.join();
    }

    let servers = if is_external {
        Ok(())
    } else {
        check_no_server_exited(context)
    };
    // A server's exit is the likely cause of a failed workload.
    let (summary, left) = result.map_err(|failure| servers.clone().err().unwrap_or(failure))?;

    let name = plan.history.display().to_string();
    if is_external {
        output::external_load(&context.out, seed, &name, &summary, left);
    } else {
        output::load(&context.out, seed, &name, &summary, left);
    }

    if interrupt::is_requested() {
        return Ok(Exit::Interrupted);
    }
    servers?;
    let has_failed = summary.ok + summary.refused == 0 || summary.end.is_none();
    Ok(if has_failed { Exit::Missed } else { Exit::Ok })
}

/// Starts a thread that adds the workload's write pauses to the lab's account.
fn report_write_pauses(lab: &str, handle: &LoadHandle) -> JoinHandle<()> {
    let (sender, pauses) = mpsc::channel();
    handle.set_write_pause_receiver(Some(sender));

    let lab = lab.to_owned();
    thread::spawn(move || {
        for (during_us, is_open) in pauses {
            // Ignore the error: another thread reports that the lab has stopped.
            let _ = call_supervisor::<()>(&lab, &Request::WritePause { during_us, is_open });
        }
    })
}

/// Fails if a server has exited during this command, and no fault explains the exit.
fn check_no_server_exited(context: &Context) -> Result<(), LabError> {
    let info: LabInfo = context.request_supervisor(&Request::Info)?;
    let begin_us = context.started_us.saturating_sub(info.start_us);
    let mut events = events::fetch_all(context)?;
    events.retain(|event| {
        event.t_us >= begin_us || !matches!(event.kind, LabEventKind::NodeExited { .. })
    });
    let server_log = |id| {
        let node = info.nodes.iter().find(|node| node.id == id);
        let log = node.and_then(|node| std::fs::read(&node.log).ok());
        String::from_utf8_lossy(&log.unwrap_or_default()).into_owned()
    };
    unexpected_exit(&events, &server_log).map_or(Ok(()), |cause| {
        Err(LabError::new(Exit::NodeDied, cause).hint("see `zklab status` and `zklab logs`"))
    })
}

/// Returns a single-threaded runtime for ZooKeeper clients.
pub(super) fn client_runtime() -> Result<Runtime, LabError> {
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .doing(|| "cannot start clients".to_owned())
}

fn find_target(
    context: &mut Context,
    args: &LoadArgs,
    runtime: &Runtime,
) -> Result<LoadTarget, LabError> {
    if let Some(servers) = &args.external.servers {
        if args.name.is_some() || context.is_lab_explicit {
            return Err(LabError::usage("both a lab and --servers are given")
                .hint("omit the lab's name to use the running ensemble"));
        }
        let ensemble = runtime.block_on(ExternalEnsemble::connect(servers, &args.external))?;
        for error in ensemble.errors() {
            context.out.stderr_line(&format!("warning: {error}"));
        }
        return Ok(LoadTarget {
            lab: String::new(),
            addresses: ensemble.addresses(),
            access: ensemble.credentials_and_tls,
        });
    }

    if let Some(name) = &args.name {
        context.lab.clone_from(name);
    }
    let info: LabInfo = context.request_supervisor(&Request::Info)?;

    let origin_us = context.started_us;
    let facts: LabFacts = context.request_supervisor(&Request::Facts { origin_us })?;
    let access = ConnectionSettings {
        is_zkd: Some(!facts.runs_apache()),
        ..ConnectionSettings::of_lab(&crate::context::lab_login(&info.lab)?)
    };
    Ok(LoadTarget {
        addresses: info.addresses()?,
        lab: info.lab,
        access: Arc::new(access),
    })
}

fn choose_client(
    requested: ClientKind,
    access: &ConnectionSettings,
) -> Result<ClientKind, LabError> {
    match requested {
        _ if !access.uses_tls_or_auth() => Ok(requested),
        ClientKind::Crate => Err(LabError::usage(
            "--via crate supports neither TLS nor authentication",
        )
        .hint("omit --via to use the built-in client")),
        ClientKind::Own | ClientKind::Both => Ok(ClientKind::Own),
    }
}

async fn stop_on_interrupt(handle: LoadHandle, out: Printer) {
    while !interrupt::is_requested() {
        tokio::time::sleep(INTERRUPT_INTERVAL).await;
    }
    out.stderr_line("finishing the history; press Ctrl-C again to exit now");
    handle.stop();
}
