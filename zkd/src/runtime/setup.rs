//! Server startup: opens the data directories, loads the database, binds the ports and runs the
//! driver.

use std::fmt;
use std::sync::Arc;
use std::time::{Duration, Instant as StdInstant};

use tokio::runtime::Runtime;
use tokio::sync::mpsc::UnboundedReceiver;

use crate::auth::AuthConfig;
use crate::auth::sasl::NonceKey;
use crate::config::{Config, Modes, SnapshotCompression};
use crate::event::{FeedTarget, PeerEvent};
use crate::ids::ServerId;
use crate::metrics::Metrics;
use crate::peer::{Input, PeerConfig, QuorumPeer, RecoveredState};
use crate::pipeline::audit::{self, Outcome};
use crate::pipeline::{PrepOptions, ServerOptions, ZkServer};
use crate::quorum::{ReconfigRules, View};
use crate::storage::{Compression, RealDisk, Recovered, Storage, StorageError, StorageOptions};
use crate::time::Instant;

use super::admin;
use super::clock;
use super::core::{Core, CoreInput, CoreSender, Solitude};
use super::descriptors::Shares;
use super::feed::Feed;
use super::ports::{open_client_port, open_ensemble_ports, reserve_master_port};

use super::links::{LinkLimits, Links};
use super::memory_budget::MemoryBudget;
use super::meter::Meter;
use super::net::{BindError, Gate};
use super::oracle;
use super::pauses;
use super::soft_limit;
use super::stand_in;
use super::status::StatusSource;
use super::storage_thread::{PurgeHandle, StorageThread};
use super::validate::Validated;

/// Command-line options of `zkd serve` that are not part of the configuration.
#[derive(Clone, Debug, Default)]
pub struct ServeOptions {
    /// Destination of the event feed.
    pub events: Option<FeedTarget>,
}

/// Error that prevented a server from starting, or made it stop.
#[derive(Debug)]
pub struct ServeError {
    /// Exit status for the process.
    pub code: u8,
    /// Description of the failure and its remedy.
    pub message: String,
}

impl fmt::Display for ServeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl std::error::Error for ServeError {}

impl From<StorageError> for ServeError {
    fn from(error: StorageError) -> Self {
        Self {
            code: 3,
            message: error.to_string(),
        }
    }
}

impl ServeError {
    pub(super) fn unexpected(what: &str, error: &dyn fmt::Display) -> Self {
        Self {
            code: 1,
            message: format!("{what}: {error}"),
        }
    }
}

impl ServeError {
    /// Creates the error for TLS or SASL files that cannot be loaded.
    pub(super) fn of_tls(what: String) -> Self {
        Self {
            code: 2,
            message: what,
        }
    }
}

impl From<BindError> for ServeError {
    fn from(error: BindError) -> Self {
        Self {
            code: 14,
            message: error.to_string(),
        }
    }
}

/// Runs a server until it receives SIGTERM or SIGINT, or a fatal error occurs.
///
/// # Errors
/// If startup fails or a fatal error occurs. The error carries the exit status.
pub fn serve(config: &Config, options: &ServeOptions) -> Result<(), ServeError> {
    let Validated {
        config,
        members,
        view,
        ..
    } = Validated::new(config)?;
    let config = &config;
    let my_id = config.my_id;
    MemoryBudget::of(&config.load).configure_allocator();
    let peer = peer_config(config, view, members.next.clone());
    let metrics = Arc::new(Metrics::default());
    let mut feed = Feed::open(
        my_id.map_or(0, |id| id.0),
        options.events.as_ref(),
        Arc::clone(&metrics),
    )
    .map_err(|error| ServeError {
        code: 2,
        message: format!(
            "--events {}: {error}",
            options
                .events
                .as_ref()
                .map_or_else(String::new, ToString::to_string)
        ),
    })?;
    let version = env!("CARGO_PKG_VERSION").to_owned();
    feed.tell(PeerEvent::Starting {
        version,
        pid: std::process::id(),
    });
    if config.emulate_353_ttl_nodes && config.extended_types_enabled {
        crate::tree::emulate_353_ttl_nodes();
    }
    let begin = StdInstant::now();
    let disk = RealDisk::open(
        &config.data_dir,
        &config.data_log_dir,
        config.datadir_autocreate,
    )?;
    members.settle()?;
    let open = if config.history_trust_damaged {
        Storage::open_damaged
    } else {
        Storage::open
    };
    let (storage, recovered) = open(disk.clone(), storage_options(config, &disk))?;
    disk.remove_initialize_marker()?;
    metrics.startup_txns_loaded.record(recovered.replayed);
    tell_recovered(&mut feed, &recovered, begin);
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|error| ServeError::unexpected("failed to start the async runtime", &error))?;
    let opened = runtime.block_on(bring_up(
        config, peer, disk, storage, recovered, feed, metrics,
    ));
    run(runtime, opened)
}

type Opened = Result<(Core, UnboundedReceiver<CoreInput>), ServeError>;

fn run(runtime: Runtime, opened: Opened) -> Result<(), ServeError> {
    let (mut core, inputs) = match opened {
        Ok(opened) => opened,
        Err(error) => {
            runtime.shutdown_background();
            return Err(error);
        }
    };
    let desk = core.storage.desk.clone();
    // Start the peer before any other task runs, so that a standalone server is already serving
    // when it accepts the first waiting client.
    let ended = runtime.block_on(async { core.start() });
    let core = runtime.spawn(core.run(ended, inputs));
    let ended = stand_in::drive(runtime, core, desk.bell(), || desk.help())
        .map_err(|error| ServeError::unexpected("failed to start the watchdog thread", &error))?;
    if ended.code == 0 {
        return Ok(());
    }
    Err(ServeError {
        code: u8::try_from(ended.code).unwrap_or(1),
        message: ended.reason,
    })
}

fn tell_recovered(feed: &mut Feed, recovered: &Recovered, begin: StdInstant) {
    for note in &recovered.notes {
        tracing::warn!("{note}");
    }
    feed.tell(PeerEvent::Recovered {
        zxid: recovered.last_zxid.0,
        znodes: recovered.tree.node_count() as u64,
        took_us: u64::try_from(begin.elapsed().as_micros()).unwrap_or(u64::MAX),
    });
}

async fn bring_up(
    config: &Config,
    peer_config: PeerConfig,
    disk: RealDisk,
    storage: Storage<RealDisk>,
    recovered: Recovered,
    mut feed: Feed,
    metrics: Arc<Metrics>,
) -> Opened {
    let my_id = config.my_id;
    let shares = Shares::take(my_id.is_some());
    let (sender, inputs) = CoreSender::new();
    let server = zk_server(config, my_id, &metrics)?;
    let (tree, state) = RecoveredState::split(recovered);
    server.replace_tree(tree);

    if my_id.is_some() {
        let view = &peer_config.view;
        server.show_members(view.text().to_string(), view.version(), clock::wall_ms());
    }

    let (limits, dir) = (link_limits(config, shares), config.data_dir.clone());
    let gate = Gate::of(config).map_err(ServeError::of_tls)?;
    let links = Links::new(sender.clone(), server.clone(), limits, gate.clone(), dir);
    let links = Arc::new(links);
    let (election, quorum_port) =
        open_ensemble_ports(config, my_id, gate, shares, &links, &sender, &mut feed).await?;
    let storage = StorageThread::start(
        storage,
        Arc::clone(&server),
        Arc::clone(&metrics),
        sender.clone(),
        Duration::from_millis(config.fsync_warning_threshold_ms),
        links.backlog(),
    )
    .map_err(|error| ServeError::unexpected("failed to start the storage thread", &error))?;
    let peer = QuorumPeer::new(peer_config.clone(), Arc::clone(&server), state);
    let status = StatusSource::new(&server, config, &metrics, &sender, &disk);
    let status = Arc::new(status);
    let turnstile = Arc::default();
    open_client_port(&status, &mut feed, shares.clients, Arc::clone(&turnstile)).await?;
    admin::open(&status, &mut feed, storage.snapshots()).await?;
    autopurge(config, storage.purge_handle());
    watch_load(config, &server);
    oracle::watch(config, sender.clone());
    watch_signals(sender.clone(), config.auth.auditor())?;
    let core = Core {
        peer,
        present: status.present.clone(),
        addresses: config
            .my_spec()
            .map(|mine| mine.addresses.clone())
            .unwrap_or_default(),
        sender,
        config: peer_config,
        server,
        storage,
        links,
        quorum_port,
        master_port: reserve_master_port(config).await?,
        open_port: None,
        election,
        feed,
        meter: Meter::new(metrics),
        solitude: Solitude::default(),
        turnstile,
        in_flight: std::collections::VecDeque::new(),
        serving_since: Instant::default(),
        leader_serves: config.leader_serves,
    };
    Ok((core, inputs))
}

fn link_limits(config: &Config, shares: Shares) -> LinkLimits {
    LinkLimits {
        request_max: config.jute_max_buffer + config.jute_max_buffer_extra,
        links_max: shares.servers,
        silence_max: Duration::from_millis(config.init_limit_ms() + config.sync_limit_ms()),
    }
}

/// Starts the pause monitor and the memory monitors.
fn watch_load(config: &Config, server: &Arc<ZkServer>) {
    pauses::watch(&config.load);
    super::trim::watch(Arc::clone(server));
    if config.load.memory_soft_limit_bytes != Some(0) {
        let soft_limit = MemoryBudget::of(&config.load).soft_limit;
        soft_limit::watch(Arc::clone(server), soft_limit);
    }
}

/// Purges old snapshots and transaction logs at startup and then at every purge interval.
fn autopurge(config: &Config, storage: PurgeHandle) {
    if config.purge_interval_ms == 0 {
        return; // loading the configuration has warned about this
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
/// `auditor` as the user.
fn watch_signals(core: CoreSender, auditor: Option<String>) -> Result<(), ServeError> {
    use tokio::signal::unix::{SignalKind, signal};
    let failed =
        |error: std::io::Error| ServeError::unexpected("failed to install the signal handlers", &error);
    let mut terminate = signal(SignalKind::terminate()).map_err(failed)?;
    let mut interrupt = signal(SignalKind::interrupt()).map_err(failed)?;
    let mut hangup = signal(SignalKind::hangup()).map_err(failed)?;
    let mut step_down = signal(SignalKind::user_defined1()).map_err(failed)?;
    if let Some(user) = &auditor {
        audit::server(user, "serverStart", Outcome::Success);
    }
    tokio::spawn(async move {
        loop {
            tokio::select! {
                _ = terminate.recv() => break,
                _ = interrupt.recv() => break,
                _ = step_down.recv() => {
                    tracing::info!("received SIGUSR1; transferring leadership if this server is the leader");
                    core.peer(Input::HandOver);
                }
                // SIGHUP comes from a closed terminal or a reload request, so it does not stop the
                // server.
                _ = hangup.recv() => tracing::info!(
                    "received SIGHUP; reloading TLS certificates (zoo.cfg is read only at startup)"
                ),
            }
        }
        tracing::info!("Shutting down: received a stop signal; finishing the requests in flight");
        if let Some(user) = &auditor {
            audit::server(user, "serverStop", Outcome::Invoked);
        }
        core.shutdown();
    });
    Ok(())
}

fn storage_options(config: &Config, disk: &RealDisk) -> StorageOptions {
    StorageOptions {
        prealloc_bytes: config.pre_alloc_size_bytes,
        force_sync: config.force_sync,
        compression: match config.snapshot_compression {
            SnapshotCompression::None => Compression::None,
            SnapshotCompression::Gz => Compression::Gzip,
            SnapshotCompression::Snappy => Compression::Snappy,
        },
        digest_enabled: config.digest_enabled,
        commit_log_count: config.commit_log_count,
        snap_count: config.snap_count,
        snap_size_limit_bytes: config.snap_size_limit_bytes,
        log_size_max: config.load.txn_log_size_limit_bytes,
        distributed: config.is_distributed(),
        db_autocreate: config.db_autocreate,
        initialize: disk.has_initialize_marker(),
        trust_empty_snapshot: config.snapshot_trust_empty,
        // Servers should not snapshot at the same time. The id varies the seed between servers, and
        // the clock between restarts.
        seed: clock::monotonic_us() ^ config.my_id.map_or(0, |id| id.0.cast_unsigned() << 48),
    }
}

/// Creates the state that all client connections share, with a random key for SASL nonces.
fn zk_server(
    config: &Config,
    my_id: Option<ServerId>,
    metrics: &Arc<Metrics>,
) -> Result<Arc<ZkServer>, ServeError> {
    let started = Instant(clock::wall_ms().cast_unsigned());
    let mut nonce_key = NonceKey::default();
    getrandom::fill(&mut nonce_key.0)
        .map_err(|error| ServeError::unexpected("failed to get random bytes from the system", &error))?;
    let server = ZkServer::new(server_options(config, my_id), started)
        .with_metrics(Arc::clone(metrics))
        .with_nonce_key(nonce_key);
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
            Modes::default()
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
            reconfig: config.reconfig_enabled.then_some(ReconfigRules {
                standalone_enabled: config.standalone_enabled,
                multi_address_enabled: config.multi_address_enabled,
            }),
            ..PrepOptions::default()
        },
        load: config.load.clone(),
    }
}
