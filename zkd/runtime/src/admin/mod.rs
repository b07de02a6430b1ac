//! HTTP services: the admin server and the Prometheus metrics endpoint.
//!
//! Both are disabled by default, and each has its own port, as in Apache ZooKeeper. The commands
//! `top` and `end_session` are also available on a Unix socket, which is enabled by default.

mod acceptor;
mod backup;
mod body;
mod commands;
mod connection_limit;
mod diagnostics;
mod end_session;
mod http;
mod local_socket;
mod outage;
mod socket_directory;
mod step_down;

use std::net::SocketAddr;
use std::sync::Arc;

use hyper::{Method, Response, StatusCode};
use parking_lot::Mutex;
use zkd_config::MetricsProvider;
use zkd_proto::log;

use self::acceptor::HttpAcceptor;
use self::body::Body;
use self::commands::AdminServer;
use self::diagnostics::Diagnostics;
use self::http::{Handler, HttpRequest};
pub use self::local_socket::local_socket_name;
use crate::error::ServeError;
use crate::event_log::EventLog;
use crate::net::PortListener;
use crate::os::clock;
use crate::os::memory_budget::{MemoryBudget, format_client_metrics};
use crate::status::{PrometheusExporter, StatusQuery};
use crate::status_source::StatusSource;
use crate::storage::StorageThread;
use crate::storage::space::FreeSpace;
use crate::tls::{ReloadableTls, ReloadableTrust, expiry_metric};

/// Listen backlog of both ports.
const BACKLOG: i32 = 64;
/// Maximum number of concurrent connections on each port.
const CONNECTIONS_MAX: usize = 64;

/// Starts the HTTP services that the configuration enables.
///
/// # Errors
/// If a port cannot be bound. The message names the configuration key that selects the port.
pub(crate) async fn start_http_services(
    status: &Arc<StatusSource>,
    event_log: &mut EventLog,
    storage: &StorageThread,
) -> Result<(), ServeError> {
    let admin = &status.startup_config.admin;
    let diagnostics = Arc::new(Diagnostics::new(Arc::clone(status)));
    if admin.local_socket_enabled {
        local_socket::open(&diagnostics).await;
    }

    if admin.metrics == MetricsProvider::Prometheus {
        let address = (admin.metrics_address.clone(), admin.metrics_port);
        let port = bind("metrics", address, "metricsProvider.httpPort").await?;
        event_log.emit_listening("metrics", &port.addresses());

        let metrics = MetricsHandler {
            status: Arc::clone(status),
            exporter: Mutex::default(),
            free_space: Arc::clone(&storage.free_space),
        };
        let acceptor = HttpAcceptor {
            name: "metrics",
            tls: None,
            https_only_setting: None,
            https_hint: "the metrics port supports only HTTP",
        };
        http::spawn_http_server(port, acceptor, Arc::new(metrics), status, CONNECTIONS_MAX);
    }

    if admin.enabled {
        let tls = &status.startup_config.tls;
        let context = tls
            .admin_port_settings(admin)
            .map(|settings| ReloadableTls::load_and_watch(&settings));
        let acceptor = HttpAcceptor {
            name: "admin",
            tls: context.transpose().map_err(ServeError::invalid_config)?,
            https_only_setting: admin.force_https.then_some("admin.forceHttps=true"),
            https_hint: "admin.portUnification, admin.forceHttps",
        };

        let address = (admin.address.clone(), admin.port);
        let port = match bind("admin", address, "admin.serverPort").await {
            // As in `QuorumPeer.start`. Members that share a host often leave this port alone.
            Err(error) if status.startup_config.is_distributed() || admin.is_for_health_checks => {
                log::warn!("Problem starting AdminServer: {}", error.message);
                return Ok(());
            }
            port => port?,
        };
        event_log.emit_listening("admin", &port.addresses());
        let number = port
            .addresses()
            .first()
            .map_or(admin.port, SocketAddr::port);
        log::info!(
            "Started AdminServer on address {}, port {number} and command URL {}",
            admin.address,
            admin.command_url
        );

        let server = AdminServer::new(
            diagnostics,
            storage.snapshots(),
            client_trust_store(status)?,
        );
        http::spawn_http_server(port, acceptor, Arc::new(server), status, CONNECTIONS_MAX);
    }
    Ok(())
}

/// Loads the client trust store, if one is configured, for `x509` authentication of admin commands.
/// As on the client port and in Apache ZooKeeper, that store decides which certificates give an
/// identity. The admin port's TLS handshake uses the quorum trust store instead.
fn client_trust_store(status: &StatusSource) -> Result<Option<Arc<ReloadableTrust>>, ServeError> {
    let config = &status.startup_config;
    let needs_client_auth = config.admin.has_https() && config.admin.need_client_auth;
    let clients = &config.tls.clients;
    let trust = (needs_client_auth && ReloadableTrust::is_configured(clients))
        .then(|| ReloadableTrust::load_and_watch(clients))
        .transpose();
    trust.map_err(ServeError::invalid_config)
}

async fn bind(
    name: &'static str,
    address: (String, u16),
    key: &str,
) -> Result<PortListener, ServeError> {
    let opened = PortListener::open(name, &[address], BACKLOG, 1).await;
    opened.map_err(|error| {
        let error = ServeError::from(error);
        ServeError {
            message: format!("{error} (set {key} to use another port)"),
            ..error
        }
    })
}

/// HTTP handler of the Prometheus endpoint `/metrics`.
struct MetricsHandler {
    status: Arc<StatusSource>,
    exporter: Mutex<PrometheusExporter>,
    free_space: Arc<FreeSpace>,
}

impl Handler for MetricsHandler {
    async fn handle(&self, request: HttpRequest) -> Response<Body> {
        if request.path() != "/metrics" {
            return http::text(StatusCode::NOT_FOUND, "Metrics are at /metrics.\n");
        }
        if !matches!(*request.method(), Method::GET | Method::HEAD) {
            return http::text(StatusCode::METHOD_NOT_ALLOWED, "Expected a GET.\n");
        }

        let query = StatusQuery {
            open_files: true,
            ..StatusQuery::default()
        };
        let peer = self.status.driver.request_status(false).await;
        let status = self.status.status(query, peer.as_ref()).await;
        let process = self.status.startup_config.admin.export_process;
        let process = process.then(crate::os::process_stats::status);

        let now_ms = clock::monotonic_us() / 1000;
        let metrics = &self.status.metrics;
        let mut exporter = self.exporter.lock();
        let budget = MemoryBudget::from_config(&self.status.startup_config.load);
        let page = exporter.render(&status, metrics, process.as_ref(), now_ms)
            + &expiry_metric()
            + &budget.format_metric()
            + &self.free_space.format_metric()
            + &format_client_metrics(self.status.server.budget());
        http::response(
            StatusCode::OK,
            "text/plain; version=0.0.4; charset=utf-8",
            page,
        )
    }
}
