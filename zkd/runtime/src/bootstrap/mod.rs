//! Server startup: opens the data directories, loads the database, binds the ports and runs the
//! driver.

mod database;
pub(crate) mod listeners;
mod outage_log;
pub(crate) mod read_retry;
pub(crate) mod resolve;
pub(crate) mod validate;

use std::sync::Arc;
use std::time::{Duration, Instant as StdInstant};

use parking_lot::Mutex;
use tokio::runtime::Runtime;
use tokio::sync::mpsc::UnboundedReceiver;
use zkd_config::{Config, FeatureConfig, ServerAddress};
use zkd_proto::error::ExitStatus;
use zkd_proto::event::{FeedTarget, PeerEvent};
use zkd_proto::ids::ServerId;
use zkd_proto::log;
use zkd_proto::time::Instant;
use zkd_replication::database::{DataDirs, Database, IdentityFiles, purge_if_full};
use zkd_replication::identity::{IdentityExchange, SharedIdentity, TreeSource};
use zkd_replication::peer::{Input, PeerConfig, QuorumPeer, RecoveredState};
use zkd_replication::storage::commit_search::CommitSearch;
use zkd_replication::storage::{RealDisk, RecoveredData, RecoveryNote};
use zkd_state::auth::AuthConfig;
use zkd_state::auth::sasl::NonceKey;
use zkd_state::metrics::Metrics;
use zkd_state::pipeline::audit::{self, Outcome};
use zkd_state::pipeline::{PrepOptions, ServerOptions, ZkServer};
use zkd_state::quorum::{ReconfigRules, View};

use self::listeners::{open_client_port, open_ensemble_ports};
use self::validate::ValidatedConfig;
use crate::admin;
use crate::driver::metrics::DriverMetrics;
use crate::driver::slow_log::SlowLog;
use crate::driver::{RuntimeDriver, oracle, root_acl};
use crate::error::ServeError;
use crate::event_log::EventLog;
use crate::inbox::{DriverInput, DriverSender};
use crate::kubernetes::{KubernetesOptions, Pod};
use crate::net::PeerHandshake;
use crate::net::endpoints::reserve_master_port;
use crate::os::fd_budget::FdBudget;
use crate::os::memory_budget::MemoryBudget;
use crate::os::memory_monitor::MemoryMonitor;
use crate::os::{clock, pause_monitor};
use crate::quorum_port::{LinkLimits, QuorumLinks};
use crate::status_source::StatusSource;
use crate::storage::identity_writer::{IdentityWriter, SharedIdentityFiles};
use crate::storage::{PurgeHandle, StorageThread};

/// Command-line options of `zkd serve` that are not part of the configuration.
#[derive(Clone, Debug, Default)]
pub struct ServeOptions {
    /// Destination of the event feed.
    pub events: Option<FeedTarget>,
}

/// Runs a server until it receives SIGTERM or SIGINT, or a fatal error occurs.
///
/// # Errors
/// If startup fails or a fatal error occurs. The error carries the exit status.
pub fn serve(config: &Config, options: &ServeOptions) -> Result<(), ServeError> {
    serve_on(new_runtime(config)?, config, options, None)
}

/// Like [`serve`], as a pod of a StatefulSet whose replicas determine the member list.
///
/// # Errors
/// See [`serve`].
pub fn serve_in_kubernetes(
    config: &Config,
    options: &ServeOptions,
    kubernetes: &KubernetesOptions,
) -> Result<(), ServeError> {
    let runtime = new_runtime(config)?;
    match runtime.block_on(Pod::prepare(config, kubernetes))? {
        Some((pod, config)) => serve_on(runtime, &config, options, Some(pod)),
        None => Ok(()),
    }
}

fn new_runtime(config: &Config) -> Result<Runtime, ServeError> {
    crate::os::ip_family::set_ipv4_only(config.is_ipv4_only);
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|error| ServeError::unexpected("failed to start the async runtime", &error))
}

fn serve_on(
    runtime: Runtime,
    config: &Config,
    options: &ServeOptions,
    pod: Option<Pod>,
) -> Result<(), ServeError> {
    let ValidatedConfig {
        config,
        members,
        view,
        ..
    } = ValidatedConfig::new(config)?;
    let config = &config;
    let my_id = config.my_id;
    let peer = peer_config(config, view, members.pending_reconfig.clone());

    let metrics = Arc::new(Metrics::default());
    let mut event_log = EventLog::open(
        my_id.map_or(0, |id| id.0),
        options.events.as_ref(),
        Arc::clone(&metrics),
    )
    .map_err(|error| {
        let target = options.events.as_ref().map(ToString::to_string);
        ServeError::invalid_config(format!("--events {}: {error}", target.unwrap_or_default()))
    })?;
    let version = env!("CARGO_PKG_VERSION").to_owned();
    event_log.emit(PeerEvent::Starting {
        version,
        pid: std::process::id(),
    });

    if config.emulate_353_ttl_nodes && config.extended_types_enabled {
        zkd_state::tree::emulate_353_ttl_nodes();
    }
    let load_started = StdInstant::now();
    let disk = RealDisk::open(
        &config.data_dir,
        &config.data_log_dir,
        config.datadir_autocreate,
    )?;
    let dirs = database::data_dirs(config, &disk);
    let database = database::open(config, &dirs, pod.as_ref().map(Pod::stateful_set))?;

    if let Some(lockout) = root_acl::describe_lockout(config) {
        if root_acl::is_root_new(&database.recovered.tree) {
            return Err(ServeError::invalid_config(lockout));
        }
        log::warn!("{lockout}");
    }

    if let Err(error) = members.log_and_persist() {
        if !purge_if_full(&dirs, &database::start_settings(config), &error) {
            return Err(error.into());
        }
        members.log_and_persist()?;
    }
    disk.remove_initialize_marker()?;
    database.publish_state(&metrics.data);
    let load_duration = load_started.elapsed();
    emit_recovered(&mut event_log, &metrics, &database.recovered, load_duration);

    let started = runtime.block_on(start_services(
        config,
        peer,
        dirs,
        (database, load_duration),
        event_log,
        metrics,
        pod,
    ));
    run_driver(runtime, started)
}

type StartupResult = Result<(RuntimeDriver, UnboundedReceiver<DriverInput>), ServeError>;

fn run_driver(runtime: Runtime, started: StartupResult) -> Result<(), ServeError> {
    let (mut driver, inputs) = match started {
        Ok(opened) => opened,
        Err(error) => {
            runtime.shutdown_background();
            return Err(error);
        }
    };

    // Start the peer before any other task runs, so that a standalone server is already serving
    // when it accepts the first waiting client.
    let shutdown = runtime.block_on(async { driver.start() });
    let driver = runtime.spawn(driver.run(shutdown, inputs));
    let ended = runtime.block_on(driver);
    let shutdown = ended.unwrap_or_else(|error| std::panic::resume_unwind(error.into_panic()));

    // The process is about to exit, so the connections' tasks need no cleanup.
    std::mem::forget(runtime);
    if shutdown.status == ExitStatus::Success {
        return Ok(());
    }
    Err(ServeError::new(shutdown.status, shutdown.reason))
}

fn emit_recovered(
    event_log: &mut EventLog,
    metrics: &Metrics,
    recovered: &RecoveredData,
    load_duration: Duration,
) {
    metrics.startup_txns_loaded.record(recovered.replayed);
    for note in &recovered.notes {
        log::warn!("{note}");
        if matches!(note, RecoveryNote::DigestMismatchAccepted(_)) {
            metrics.digest_mismatches_count.increment();
        }
    }
    for warning in recovered.tree.sequence_warnings() {
        log::warn!("{warning}");
    }
    event_log.emit(PeerEvent::Recovered {
        zxid: recovered.last_zxid.0,
        znodes: recovered.tree.node_count() as u64,
        took_us: u64::try_from(load_duration.as_micros()).unwrap_or(u64::MAX),
    });
}

async fn start_services(
    config: &Config,
    peer_config: PeerConfig,
    dirs: DataDirs<RealDisk>,
    (database, load_duration): (Database<RealDisk>, Duration),
    mut event_log: EventLog,
    metrics: Arc<Metrics>,
    pod: Option<Pod>,
) -> StartupResult {
    let my_id = config.my_id;
    let fd_budget = FdBudget::raise_limit_and_divide(my_id.is_some());
    let (sender, inputs) = DriverSender::new();
    let server = new_zk_server(config, my_id, &metrics)?;
    let state = install_tree(&server, database.recovered, my_id.map(|_| &peer_config));

    let limits = link_limits(config, fd_budget);
    let (handshake, (identity_writer, clean_stop)) =
        peer_handshake(config, pod.as_ref(), database.files, &dirs, &server)?;
    let identity = IdentityExchange::new(handshake.identity.clone());
    let links = QuorumLinks::new(sender.clone(), server.clone(), limits, handshake.clone());
    let links = Arc::new(links);
    let events = &mut event_log;
    let ports = open_ensemble_ports(config, my_id, handshake, fd_budget, &links, &sender, events);
    let (election, quorum_port) = ports.await?;

    let replayed_log_bytes = database.storage.replayed_log_bytes();
    let commit_search = CommitSearch::for_storage(&database.storage);
    let storage = StorageThread::start(
        database.storage,
        (database.upkeep, clean_stop),
        Arc::clone(&server),
        Arc::clone(&metrics),
        sender.clone(),
        config,
        links.backlog(),
    )
    .map_err(|error| ServeError::unexpected("failed to start the storage thread", &error))?;

    let flow = MemoryBudget::from_config(&config.load).flow_limits(config.servers.servers.len());
    let peer = QuorumPeer::new(peer_config.clone(), server.clone(), state);
    let peer = peer.with_flow_limits(storage.free_space.restrict(flow));
    let load_ms = u64::try_from(load_duration.as_millis()).unwrap_or(u64::MAX);
    let peer = peer.with_startup_load(replayed_log_bytes, load_ms);
    let peer = peer.with_data_state(database.report.reason, database.protected);
    let peer = peer.with_voter_record(database.voter);
    read_retry::start(database.report.reason, &metrics.data, &sender);
    let status = Arc::new(StatusSource::new(
        &server, config, &metrics, &sender, &dirs.disk,
    ));

    let slots = fd_budget.client_connections_max;
    let clients = open_client_port(&status, &mut event_log, slots).await?;
    admin::start_http_services(&status, &mut event_log, &storage).await?;

    start_autopurge(config, storage.purge_handle());
    let memory_monitor = start_monitors(config, &server);
    oracle::spawn_poller(config, sender.clone());
    spawn_signal_handler(sender.clone(), config.auth.server_audit_user(), pod)?;

    let driver = RuntimeDriver {
        peer,
        current_config: status.current_config.clone(),
        own_peer_addresses: own_addresses(config),
        sender,
        config: peer_config,
        server,
        storage,
        commit_search,
        links,
        quorum_port,
        master_port: reserve_master_port(config).await?,
        listening_learner_port: None,
        election,
        identity,
        identity_writer,
        event_log,
        metrics: DriverMetrics::new(metrics),
        memory_monitor,
        flow_limits: flow,
        slow_log: SlowLog::default(),
        clients,
        is_reading_arrivals: false,
        batches_awaiting_fsync: std::collections::VecDeque::new(),
        steps_since_ready: 0,
        serving_since: Instant::default(),
        leader_serves: config.leader_serves,
    };
    Ok((driver, inputs))
}

/// Gives the recovered tree to the server and returns the rest of the recovered state. A member of
/// an ensemble also publishes its member list in `/zookeeper/config`.
fn install_tree(
    server: &ZkServer,
    recovered: RecoveredData,
    member: Option<&PeerConfig>,
) -> RecoveredState {
    let (tree, state) = RecoveredState::split(recovered);
    server.replace_tree(tree);
    if let Some(PeerConfig { view, .. }) = member {
        server.set_config_node(view.text().to_string(), view.version(), clock::wall_ms());
    }
    state
}

fn own_addresses(config: &Config) -> Vec<ServerAddress> {
    let mine = config.my_spec().map(|mine| mine.addresses.clone());
    mine.unwrap_or_default()
}

fn peer_handshake(
    config: &Config,
    pod: Option<&Pod>,
    files: IdentityFiles,
    dirs: &DataDirs<RealDisk>,
    server: &Arc<ZkServer>,
) -> Result<(PeerHandshake, (IdentityWriter, Option<SharedIdentityFiles>)), ServeError> {
    let mut handshake = PeerHandshake::from_config(config).map_err(ServeError::invalid_config)?;
    handshake.identity = SharedIdentity {
        status: Arc::clone(server.data_status()),
        stateful_set: pod.map(Pod::stateful_set),
        left: files.record.left_ensemble.clone(),
        restore: files.record.restore.clone(),
        tree: TreeSource(Some(Arc::clone(server))),
    };
    let writer = IdentityWriter::start(files, dirs.clone(), Arc::clone(server.data_status()))
        .map_err(|error| ServeError::unexpected("failed to start the identity thread", &error))?;
    Ok((handshake, writer))
}

fn link_limits(config: &Config, fd_budget: FdBudget) -> LinkLimits {
    LinkLimits {
        learner_record_bytes_max: config.jute_max_buffer + config.jute_max_buffer_extra,
        links_max: fd_budget.connections_per_peer_port,
        user_timeout: Duration::from_millis(config.init_limit_ms() + config.sync_limit_ms()),
    }
}

/// Starts the monitors of pauses, outages and memory. Returns the monitor of the soft limit, unless
/// that limit is turned off.
fn start_monitors(config: &Config, server: &Arc<ZkServer>) -> Option<Arc<Mutex<MemoryMonitor>>> {
    pause_monitor::spawn_monitor(&config.load);
    if config.is_distributed() {
        let status = || Arc::clone(server.data_status());
        let vote_interval = Duration::from_millis(config.max_notification_interval_ms);
        tokio::spawn(outage_log::run(status()));
        tokio::spawn(outage_log::forget_silent_members(status(), vote_interval));
    }
    crate::os::compactor::spawn_compactor(Arc::clone(server));
    crate::os::malloc_trim::spawn_trimmer(Arc::clone(server));

    let has_soft_limit = config.load.memory_soft_limit_bytes != Some(0);
    let sizes_client_budget = config.client_memory_max_bytes.is_none();
    has_soft_limit.then(|| MemoryMonitor::spawn(Arc::clone(server), sizes_client_budget))
}

/// Purges old snapshots and transaction logs at startup and then at every purge interval.
fn start_autopurge(config: &Config, storage: PurgeHandle) {
    if config.purge_interval_ms == 0 {
        return;
    }
    let interval = Duration::from_millis(config.purge_interval_ms);
    let retain = usize::try_from(config.snap_retain_count).unwrap_or(usize::MAX);
    tokio::spawn(async move {
        let mut ticks = tokio::time::interval(interval);
        loop {
            ticks.tick().await;
            storage.purge(retain);
        }
    });
}

/// Spawns the signal handler. If auditing is enabled, logs the server's start and stop with
/// `auditor` as the user. A `pod` decides when SIGTERM takes effect.
fn spawn_signal_handler(
    driver: DriverSender,
    auditor: Option<String>,
    pod: Option<Pod>,
) -> Result<(), ServeError> {
    use tokio::signal::unix::{SignalKind, signal};

    let failed = |error: std::io::Error| {
        ServeError::unexpected("failed to install the signal handlers", &error)
    };
    let mut terminate = signal(SignalKind::terminate()).map_err(failed)?;
    let mut interrupt = signal(SignalKind::interrupt()).map_err(failed)?;
    let mut hangup = signal(SignalKind::hangup()).map_err(failed)?;
    let mut step_down = signal(SignalKind::user_defined1()).map_err(failed)?;

    if let Some(user) = &auditor {
        log::info!("ZooKeeper audit is enabled.");
        audit::log_server_event(user, "serverStart", Outcome::Success);
    } else {
        log::info!("ZooKeeper audit is disabled.");
    }

    tokio::spawn(async move {
        let mut terminated = std::pin::pin!(async {
            match pod {
                Some(pod) => pod.run(driver.clone()).await,
                None => _ = terminate.recv().await,
            }
        });
        loop {
            tokio::select! {
                () = &mut terminated => break,
                _ = interrupt.recv() => break,
                _ = step_down.recv() => {
                    log::info!("received SIGUSR1; transferring leadership if this server is the leader");
                    driver.send_input(Input::HandOver);
                }
                // SIGHUP comes from a closed terminal or a reload request, so it does not stop the
                // server.
                _ = hangup.recv() => log::info!(
                    "received SIGHUP; reloading TLS certificates (zoo.cfg is read only at startup)"
                ),
            }
        }

        log::info!("Shutting down: received a stop signal; finishing the requests in flight");
        if let Some(user) = &auditor {
            audit::log_server_event(user, "serverStop", Outcome::Invoked);
        }
        driver.shutdown();
    });
    Ok(())
}

/// Creates the state that all client connections share, with a random key for SASL nonces.
fn new_zk_server(
    config: &Config,
    my_id: Option<ServerId>,
    metrics: &Arc<Metrics>,
) -> Result<Arc<ZkServer>, ServeError> {
    let started = Instant(clock::wall_ms().cast_unsigned());
    let mut nonce_key = NonceKey::default();
    getrandom::fill(&mut nonce_key.0).map_err(|error| {
        ServeError::unexpected("failed to get random bytes from the system", &error)
    })?;

    let admin = &config.admin;
    metrics
        .activity
        .set_slow_threshold(admin.slow_request_threshold_ms);
    (metrics.activity.clock).get_or_init(|| clock::monotonic_instant);
    metrics
        .namespaces
        .set_labels_max(admin.namespace_labels_max);

    let server = ZkServer::new(server_options(config, my_id), started)
        .with_metrics(Arc::clone(metrics))
        .with_nonce_key(nonce_key);
    if config.global_outstanding_limit == Config::default().global_outstanding_limit {
        server.allow_wide_window();
    }
    Ok(Arc::new(server))
}

fn server_options(config: &Config, my_id: Option<ServerId>) -> ServerOptions {
    let voters = config.servers.voters().len();
    let divisor = if voters > 2 { voters - 1 } else { 1 };
    ServerOptions {
        server_id: my_id.unwrap_or(ServerId(1)),
        min_session_timeout_ms: config.min_session_timeout_ms,
        max_session_timeout_ms: config.max_session_timeout_ms,
        jute_max_buffer: config.jute_max_buffer,
        max_client_cnxns: config.max_client_cnxns,
        max_cnxns: config.max_cnxns,
        global_outstanding_limit: (config.global_outstanding_limit as usize / divisor).max(1),
        sessionless_timeout_ms: config.sessionless_timeout_ms,
        auth: AuthConfig::from(config),
        load: config.load.clone(),
        modes: if my_id.is_some() {
            config.modes.clone()
        } else {
            FeatureConfig {
                keeper_extensions: config.modes.keeper_extensions,
                ..FeatureConfig::default()
            }
        },
    }
}

fn peer_config(config: &Config, view: View, next_view: Option<View>) -> PeerConfig {
    PeerConfig {
        my_id: config.my_id,
        view,
        next_view,
        tick_time_ms: config.tick_time_ms,
        init_limit: config.init_limit,
        sync_limit: config.sync_limit,
        notification_interval_min_ms: config.min_notification_interval_ms,
        notification_interval_max_ms: config.max_notification_interval_ms,
        commit_log_count: config.commit_log_count,
        epoch_txns_max: u32::MAX - 1,
        container_check_interval_ms: config.container_check_interval_ms,
        container_max_per_minute: config.container_max_per_minute as usize,
        container_never_used_ms: config.container_max_never_used_ms.cast_signed(),
        prep: PrepOptions {
            auth: AuthConfig::from(config),
            extended_types_enabled: config.extended_types_enabled,
            enforce_quota: config.enforce_quota,
            digest_enabled: config.digest_enabled,
            close_session_txn_enabled: config.close_session_txn_enabled,
            txn_max: config.jute_max_buffer + config.jute_max_buffer_extra,
            local_sessions: config.my_id.is_some() && config.modes.local_sessions,
            keeper_extensions: config.modes.keeper_extensions,
            reconfig: config.reconfig_enabled.then_some(ReconfigRules {
                standalone_enabled: config.standalone_enabled,
                multi_address_enabled: config.multi_address_enabled,
            }),
            ..PrepOptions::default()
        },
        load: config.load.clone(),
    }
}
