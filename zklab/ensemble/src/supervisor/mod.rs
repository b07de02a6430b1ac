//! The supervisor: the long-lived process that owns a lab.
//!
//! `zklab up` starts it. It detaches from the terminal, locks the lab's directory, starts the
//! servers as its children, and serves later commands on a Unix socket. If it exits for any reason,
//! the kernel kills the servers and the reaper process removes the lab's files.
//!
//! It runs a current-thread runtime on its main thread, because the kernel ties the parent-death
//! signal to the thread that spawned the child.

mod apps;
pub mod client;
pub mod command_log;
pub mod config_import;
mod connection;
pub mod description;
mod election_results;
mod faults;
mod first_use;
pub mod import;
pub mod kill_leader;
mod lab;
pub mod lab_dir;
pub mod lab_facts;
pub mod lifecycle;
mod liveness;
mod local_sockets;
mod members;
mod network_setup;
mod owner;
pub mod packet_events;
pub mod pcap;
pub mod protocol;
pub mod reaper;
mod restart;
mod start_failure;
mod startup_logs;
pub mod up;
mod validation;
mod znode_owners;

use std::fs::{self, File};
use std::os::fd::AsFd;
use std::os::unix::fs::PermissionsExt;
use std::str::FromStr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use nix::fcntl::{FcntlArg, fcntl};
use nix::sys::signal::SigSet;
use tokio::io::{AsyncReadExt, BufReader};
use tokio::net::unix::OwnedReadHalf;
use tokio::net::{UnixListener, UnixStream};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::mpsc;
use tokio::time::Instant;
use zkd_proto::log;
use zklab_account::Account;
use zklab_base::clock::now_us;
use zklab_base::error::{ErrorContext, Exit, LabError};
use zklab_base::event::{EventSource, LabEventKind};
use zklab_net::links::open_sockets;
use zklab_net::links::{self, NetKind};

use self::connection::{CommandConnection, ProgressSink};
use self::lab::{DataRemoval, Lab};
use self::lab_dir::{CleanupList, LabDir, RuntimeDir};
use self::owner::OwnerProcess;
use self::packet_events::PacketObserverState;
use self::packet_events::stream_matching_messages;
use self::protocol::{Request, UpReport, UpRequest};
use crate::cluster::status_probe::probe_all_nodes;
use crate::cluster::{Ensemble, catch_up};
use crate::fault::context::FaultContext;
use crate::fault::network::new_link_fault_set;
use crate::fault::takeover::add_owner_gaps;
use crate::observe::stall::StallMeter;

/// Shortest host stall that is recorded as an event.
const RECORDED_HOST_STALL_MIN: Duration = Duration::from_millis(20);

/// Entry point of the supervisor process. Standard input is the connection to the command that
/// launched it, and standard output the one to the reaper.
///
/// # Errors
/// Fails if the process cannot be set up. Later errors are sent to the command instead.
pub fn run() -> Result<(), LabError> {
    // This process outlives the shell, so it must not keep the shell's lock files and pipes open.
    close_inherited();
    zklab_base::rlimit::raise_open_files();
    grow_descriptor_table();

    let context = || "cannot start the supervisor".to_owned();
    // The launcher may have blocked signals. The servers would inherit that mask and never receive
    // SIGTERM.
    SigSet::all().thread_unblock().doing(context)?;
    nix::unistd::setsid().doing(context)?;
    std::env::set_current_dir("/").doing(context)?;

    // Entering a user namespace requires a single thread, so do it before the runtime starts. An
    // error is reported to the command later.
    let prepared = acquire_privileges();

    let reaper = std::io::stdout().as_fd().try_clone_to_owned();
    open_sockets::delegate_to(reaper.doing(context)?.into());
    let stdin = std::io::stdin()
        .as_fd()
        .try_clone_to_owned()
        .doing(context)?;
    let stream = std::os::unix::net::UnixStream::from(stdin);
    stream.set_nonblocking(true).doing(context)?;

    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .doing(context)?;
    runtime.block_on(async {
        let stream = UnixStream::from_std(stream).doing(context)?;
        serve(stream, prepared).await
    })
}

/// Enters a user namespace if the network kind named in the arguments needs its privileges.
fn acquire_privileges() -> Result<(), LabError> {
    let argument = std::env::args().nth(2).unwrap_or_default();
    let kind = NetKind::from_str(&argument).unwrap_or(NetKind::Loopback);
    match kind {
        NetKind::Loopback | NetKind::Proxy => Ok(()),
        NetKind::Tun | NetKind::Packet => links::enter_user_namespace(),
        NetKind::Auto => {
            // On failure, the lab falls back to the proxy network.
            let _ = links::enter_user_namespace();
            Ok(())
        }
    }
}

/// Grows the file descriptor table while the process has one thread. With several, the kernel
/// blocks for an RCU grace period, about 10 ms, each time that the table doubles.
fn grow_descriptor_table() {
    // If this fails, the table grows on demand.
    let _ = fcntl(std::io::stdin(), FcntlArg::F_DUPFD_CLOEXEC(1023)).and_then(nix::unistd::close);
}

fn close_inherited() {
    let Ok(entries) = fs::read_dir("/proc/self/fd") else {
        return;
    };
    let open: Vec<i32> = entries
        .flatten()
        .filter_map(|entry| entry.file_name().to_str()?.parse().ok())
        .filter(|fd| *fd > 2)
        .collect();
    for fd in open {
        // Ignore the error: the descriptor of the directory listing is already closed.
        let _ = nix::unistd::close(fd);
    }
}

/// Starts the lab for the first connection, and then serves further commands until the lab stops.
async fn serve(stream: UnixStream, prepared: Result<(), LabError>) -> Result<(), LabError> {
    let mut connection = CommandConnection::new(stream);
    let Some(Request::Up(request)) = connection.read_request().await else {
        return Ok(());
    };

    let (shutdown, mut shutdown_requests) = mpsc::channel(1);
    let owner = prepared.and_then(|()| request.owner.map(OwnerProcess::find).transpose());
    let created = owner.and_then(|owner| Ok((Lab::create(&request, shutdown)?, owner)));
    let (lab, owner) = match created {
        Ok((lab, owner)) => (Arc::new(lab), owner),
        Err(failure) => {
            // Listing the labs removes the root directory if it is empty.
            let _ = RuntimeDir::open().and_then(|root| root.list_running_and_clean_up());
            connection.send_final_response(Err::<(), _>(failure)).await;
            return Ok(());
        }
    };

    let started = {
        let progress = connection.progress();
        tokio::select! {
            result = lab.start_up(&request, progress) => Some(result),
            () = connection.wait_for_disconnect() => None,
            () = owner::wait_for_exit(owner) => None,
        }
    };
    let (listener, mut lease) = match started {
        Some(Ok((listener, report))) => {
            let reader = connection.respond_and_keep_reader(Ok(report)).await;
            (listener, request.lease.then_some(reader))
        }
        Some(Err(failure)) => return abort_startup(&lab, connection, failure).await,
        None => {
            let failure = LabError::new(Exit::Interrupted, "interrupted");
            return abort_startup(&lab, connection, failure).await;
        }
    };

    let context = || "cannot install signal handlers".to_owned();
    let mut terminate = signal(SignalKind::terminate()).doing(context)?;
    let mut interrupt = signal(SignalKind::interrupt()).doing(context)?;
    loop {
        tokio::select! {
            accepted = listener.accept() => {
                if let Ok((stream, _)) = accepted {
                    tokio::spawn(handle_connection(Arc::clone(&lab), CommandConnection::new(stream)));
                }
            }
            () = owner::wait_for_exit(owner) => return lab.down(DataRemoval::Created).await.map(drop),
            _ = shutdown_requests.recv() => return Ok(()),
            () = wait_for_lease_close(&mut lease) => return lab.down(DataRemoval::Created).await.map(drop),
            _ = terminate.recv() => return lab.down(DataRemoval::Created).await.map(drop),
            _ = interrupt.recv() => return lab.down(DataRemoval::Created).await.map(drop),
        }
    }
}

/// Waits until the lease connection closes. Never completes for a lab without a lease.
async fn wait_for_lease_close(lease: &mut Option<BufReader<OwnedReadHalf>>) {
    let Some(reader) = lease else {
        return std::future::pending().await;
    };
    let mut rest = [0; 64];
    while matches!(reader.read(&mut rest).await, Ok(count) if count > 0) {}
}

async fn abort_startup(
    lab: &Lab,
    connection: CommandConnection,
    mut failure: LabError,
) -> Result<(), LabError> {
    if failure.exit != Exit::Interrupted
        && let Some(logs_dir) = startup_logs::save_startup_logs(lab)
    {
        let kept = format!(
            "the server logs were kept: {}/n*/server.log",
            logs_dir.display()
        );
        failure.hint = Some(match failure.hint {
            Some(hint) => format!("{hint}; {kept}"),
            None => kept,
        });
    }
    let stopped = lab.down(DataRemoval::Created).await.map(drop);
    connection.send_final_response(Err::<(), _>(failure)).await;
    stopped
}

/// Handles the request on one connection.
async fn handle_connection(lab: Arc<Lab>, mut connection: CommandConnection) {
    let Some(request) = connection.read_request().await else {
        return;
    };
    log::info!(?request, "received request");

    let progress = connection.progress();
    let ensemble = &lab.ensemble;
    match request {
        Request::Up(_) => {
            let refusal = Err::<(), _>(LabError::usage("the lab is already running"));
            connection.send_final_response(refusal).await;
        }
        Request::Status => send_status(ensemble, connection).await,
        Request::Info => connection.send_final_response(Ok(lab.info())).await,
        Request::LastLoading => {
            let loading_us = ensemble.last_loading_us();
            connection.send_final_response(Ok(loading_us)).await;
        }
        Request::AwaitClients => {
            let work = async {
                ensemble.await_clients().await;
                Ok(())
            };
            connection.respond_unless_disconnected(work).await;
        }
        Request::UnfinishedWaits => {
            let waits = ensemble.unfinished_waits();
            connection.send_final_response(Ok(waits)).await;
        }
        Request::CompareImport => {
            let work = async { Ok(up::compare_import(&lab, &progress).await) };
            connection.respond_unless_disconnected(work).await;
        }
        Request::Commands => {
            let report = lab.commands.report(ensemble);
            connection.send_final_response(Ok(report)).await;
        }
        Request::InterceptDisks => {
            let has_restarted = first_use::start_interception(&lab).await;
            connection.send_final_response(has_restarted).await;
        }
        Request::Fault(request) => faults::handle(&lab, request, connection).await,
        Request::Watch(request) => stream_matching_messages(&lab, request, connection).await,
        Request::Facts { origin_us } => {
            let facts = lab_facts::LabFacts::since(&lab, origin_us);
            connection.send_final_response(Ok(facts)).await;
        }
        Request::Flow(request) => {
            let trace = packet_events::trace_writes(&lab, &request).await;
            connection.send_final_response(Ok(trace)).await;
        }
        Request::EndpointAccess { node } => {
            let access = lifecycle::endpoint_access(ensemble, &node, connection.peer_pid());
            connection.send_final_response(access.await).await
        }
        Request::KillLeader(request) => {
            let work = kill_leader::run(&lab, &request, &progress);
            connection.respond_unless_disconnected(work).await;
        }
        Request::Owner { path } => {
            let report = lab.find_owner(path).await;
            connection.send_final_response(report).await;
        }
        Request::Presence => {
            let periods = lab.znode_owners.presence().await;
            connection.send_final_response(periods).await;
        }
        Request::Pcap(request) => pcap::handle(&lab, request, connection).await,
        Request::Events { follow } => connection.stream_events(ensemble, 0, follow).await,
        Request::LastEvents { count } => {
            let skipped = ensemble.event_log.last_seq().saturating_sub(count);
            connection.stream_events(ensemble, skipped, false).await;
        }
        Request::EventsAround { t_us, count } => {
            let events = ensemble.event_log.around(t_us, count);
            connection.send_events(events).await;
        }
        Request::Account { since_us } => {
            let account = account_with_owners(ensemble, since_us).await;
            connection.send_final_response(Ok(account)).await;
        }
        Request::CatchUp { nodes, timeout_ms } => {
            let deadline = Instant::now() + Duration::from_millis(timeout_ms);
            let work = async { Ok(ensemble.await_caught_up(&nodes, deadline).await) };
            connection.respond_unless_disconnected(work).await;
        }
        Request::WritePause { during_us, is_open } => {
            ensemble.offer_write_pause(&during_us, is_open);
            connection.send_final_response(Ok(())).await;
        }
        Request::Down {
            keep_data,
            is_named_by_user,
        } => {
            let removal = DataRemoval::requested(keep_data, is_named_by_user);
            shut_down(&lab, removal, connection).await;
        }
    }
}

async fn send_status(ensemble: &Ensemble, connection: CommandConnection) {
    let status = probe_all_nodes(ensemble).await;
    connection.send_final_response(Ok(status)).await;
}

/// Returns the account from a time on the system clock, with the takeovers between applications.
async fn account_with_owners(ensemble: &Ensemble, since_us: u64) -> Account {
    let mut account = ensemble.account_since(since_us).await;
    let events = ensemble
        .live_account()
        .builder
        .application_events()
        .to_vec();

    add_owner_gaps(
        &mut account,
        &events,
        ensemble.event_log.since_start(since_us),
    );
    account
}

/// Stops the lab, sends the result, and ends this process.
async fn shut_down(lab: &Arc<Lab>, removal: DataRemoval, connection: CommandConnection) {
    let report = lab.down(removal).await;
    connection.send_final_response(report).await;

    // Ignore the error: the process is already exiting.
    let _ = lab.shutdown.send(()).await;
}

impl Lab {
    /// Acquires the lab's resources: its network, its lab directory and its data directory.
    fn create(request: &UpRequest, shutdown: mpsc::Sender<()>) -> Result<Self, LabError> {
        let root = RuntimeDir::open()?;
        let begin = now_us();
        let (mut spec, nodes, net) = up::build_parts(request, &root)?;
        let net_ready_us = now_us();

        let mut cleanup = CleanupList {
            data_dir: spec.data_dir.clone(),
            nodes: Vec::new(),
            keep_data: spec.keep_data,
            supervisor: std::process::id(),
        };
        let (dir, lock) = root.create_and_lock_lab_dir(&spec.name, &cleanup)?;
        // The leftovers of a dead lab are gone now, so any data that remains was kept on purpose.
        let inherited_nodes = lab_dir::stored_nodes(&spec.data_dir);
        let ids = nodes.iter().map(|node| node.id);
        cleanup.nodes = ids.filter(|id| !inherited_nodes.contains(id)).collect();
        dir.save_cleanup_list(&cleanup)?;

        log_to(&dir)?;
        spec.login = dir.login();
        for (app, log) in &mut spec.apps {
            *log = dir.app_log(&app.name);
        }

        let ensemble = Ensemble::new(spec, nodes, net, request.asked_us);
        lab_facts::record_start(&ensemble, request.profile.as_deref());
        ensemble.set_fault_seed(request.seed);
        let _ = ensemble.relay().login.set(dir.login());
        if request.lab.setup.forces_relay {
            if let Some(port) = request.lab.setup.publish {
                let _ = ensemble.relay().published_port.set(port);
            }
            ensemble.enable_relay(&dir.log_file().with_file_name(zklab_net::relay::TRACE_FILE))?;
        }

        if ensemble.net.kind().has_namespaces() {
            let kind = LabEventKind::NetReady {
                net: ensemble.net.kind().to_string(),
                took_us: net_ready_us - begin,
            };
            ensemble
                .event_log
                .push(net_ready_us, None, EventSource::Lab, kind);
        }

        let stall = {
            let ensemble = Arc::clone(&ensemble);
            StallMeter::start(RECORDED_HOST_STALL_MIN, move |end_us, length_us| {
                let kind = LabEventKind::HostStall {
                    ms: length_us / 1000,
                };
                ensemble
                    .event_log
                    .push(end_us, None, EventSource::Host, kind);
            })
        };
        let weak = Arc::downgrade(&ensemble);
        tokio::spawn(election_results::publish_until_down(weak.clone()));
        tokio::spawn(catch_up::record_catch_ups_until_down(weak.clone()));

        let wire = Arc::new(PacketObserverState::default());
        if !request.lab.setup.no_wire {
            packet_events::start_packet_observer(&ensemble, &wire)?;
        }
        // A benchmark is left undisturbed.
        if !ensemble.spec.is_measured {
            ensemble.measure_client_waits();
            tokio::spawn(liveness::observe_until_down(weak));
        }
        let faults = Arc::new(FaultContext {
            link_faults: new_link_fault_set(&ensemble, request.seed, request.profile.as_deref())?,
            intercept_rules: Arc::clone(&wire.rules),
            seed: request.seed,
            ensemble: Arc::clone(&ensemble),
        });
        ensemble.follow_cut_links(faults.link_faults.cut_links());

        Ok(Self {
            faults,
            wire,
            profile: request.profile.as_deref().cloned(),
            commands: command_log::CommandLog::new(request),
            membership_lock: tokio::sync::Mutex::default(),
            znode_owners: znode_owners::OwnerTracker::start(&ensemble),
            import: OnceLock::new(),
            ensemble,
            stall,
            inherited_nodes,
            root,
            dir,
            _lock: lock,
            shutdown,
        })
    }

    /// Starts the servers, and last the applications, which may run a `zklab` command at once.
    async fn start_up(
        &self,
        request: &UpRequest,
        progress: ProgressSink,
    ) -> Result<(UnixListener, UpReport), LabError> {
        let mut report = up::run(self, request, progress).await?;
        let listener = self.listen()?;
        up::start_apps(&self.ensemble, request).await?;
        report.apps = self.ensemble.app_statuses();
        Ok((listener, report))
    }

    fn listen(&self) -> Result<UnixListener, LabError> {
        for node in self.ensemble.ids() {
            local_sockets::forward(self, node);
        }
        let socket = self.dir.socket();
        let context = || format!("cannot listen on {}", socket.display());
        let listener = UnixListener::bind(&socket).doing(context)?;
        fs::set_permissions(&socket, fs::Permissions::from_mode(0o600)).doing(context)?;
        Ok(listener)
    }
}

/// Directs the supervisor's log to a file in the lab directory, because it has no terminal.
fn log_to(dir: &LabDir) -> Result<(), LabError> {
    let file = dir.log_file();
    let file = File::create(&file).doing(|| format!("cannot write {}", file.display()))?;
    // Cannot fail by being set twice: a supervisor creates only one lab.
    let _ = tracing_subscriber::fmt()
        .with_ansi(false)
        .with_writer(file)
        .try_init();
    Ok(())
}
