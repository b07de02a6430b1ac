//! HTTP services: the admin server and the Prometheus metrics endpoint.
//!
//! Both are disabled by default, and each has its own port, as in Apache ZooKeeper.

mod backup;
mod body;
mod commands;
mod door;
mod guests;
mod http;
mod process;

use std::sync::Arc;

use hyper::{Method, Response, StatusCode};
use parking_lot::Mutex;

use crate::config::MetricsProvider;
use crate::status::{Needs, Scrapes};

use super::clock;
use super::feed::Feed;
use super::net::Port;
use super::ports::tell_listening;
use super::setup::ServeError;
use super::status::StatusSource;
use super::storage_thread::SnapshotHandle;
use super::tls::{Side, Trust};
use body::Body;
use commands::AdminServer;
use door::Door;
use http::{Asked, Site};

/// Listen backlog of both ports.
const BACKLOG: i32 = 64;
/// Maximum number of concurrent connections on each port.
const CONNECTIONS_MAX: usize = 64;

/// Starts the HTTP services that the configuration enables.
///
/// # Errors
/// If a port cannot be bound. The message names the configuration key that selects the port.
pub(super) async fn open(
    status: &Arc<StatusSource>,
    feed: &mut Feed,
    snapshots: SnapshotHandle,
) -> Result<(), ServeError> {
    let admin = &status.config.admin;
    if admin.metrics == MetricsProvider::Prometheus {
        let place = (admin.metrics_address.clone(), admin.metrics_port);
        let port = bind("metrics", place, "metricsProvider.httpPort").await?;
        tell_listening(feed, "metrics", &port.addresses());
        let metrics = Metrics {
            status: Arc::clone(status),
            scrapes: Mutex::default(),
        };
        let door = Door {
            name: "metrics",
            tls: None,
            https_only: None,
            key: "the metrics port supports only HTTP",
        };
        http::serve(port, door, Arc::new(metrics), status, CONNECTIONS_MAX);
    }
    if admin.enabled {
        let tls = &status.config.tls;
        let side = tls.admin(admin).map(|settings| Side::start(&settings));
        let door = Door {
            name: "admin",
            tls: side.transpose().map_err(ServeError::of_tls)?,
            https_only: admin.force_https.then_some("admin.forceHttps=true"),
            key: "admin.portUnification, admin.forceHttps",
        };
        let place = (admin.address.clone(), admin.port);
        let port = bind("admin", place, "admin.serverPort").await?;
        tell_listening(feed, "admin", &port.addresses());
        let server = AdminServer::new(Arc::clone(status), snapshots, trust(status)?);
        http::serve(port, door, Arc::new(server), status, CONNECTIONS_MAX);
    }
    Ok(())
}

/// Loads the client trust store, if one is configured, for `x509` authentication of admin commands.
/// As on the client port and in Apache ZooKeeper, that store decides which certificates give an
/// identity. The admin port's TLS handshake uses the quorum trust store instead.
fn trust(status: &StatusSource) -> Result<Option<Arc<Trust>>, ServeError> {
    let config = &status.config;
    let is_asked = config.admin.has_https() && config.admin.need_client_auth;
    let clients = &config.tls.clients;
    let trust = clients.trust_store.location.as_ref().filter(|_| is_asked);
    let trust = trust.map(|_| Trust::start(clients)).transpose();
    trust.map_err(ServeError::of_tls)
}

async fn bind(name: &'static str, place: (String, u16), key: &str) -> Result<Port, ServeError> {
    let opened = Port::open(name, &[place], BACKLOG, 1).await;
    opened.map_err(|error| {
        let error = ServeError::from(error);
        ServeError {
            message: format!("{error} (set {key} to use another port)"),
            ..error
        }
    })
}

/// HTTP handler of the Prometheus endpoint `/metrics`.
struct Metrics {
    status: Arc<StatusSource>,
    scrapes: Mutex<Scrapes>,
}

impl Site for Metrics {
    async fn answer(&self, asked: Asked) -> Response<Body> {
        if asked.path() != "/metrics" {
            return http::text(StatusCode::NOT_FOUND, "Metrics are at /metrics.\n");
        }
        if !matches!(*asked.method(), Method::GET | Method::HEAD) {
            return http::text(StatusCode::METHOD_NOT_ALLOWED, "Expected a GET.\n");
        }
        let needs = Needs {
            open_files: true,
            ..Needs::default()
        };
        let peer = self.status.core.status(false).await;
        let status = self.status.status(needs, peer.as_ref()).await;
        let process = self.status.config.admin.export_process;
        let process = process.then(process::status);
        let (now, metrics) = (clock::monotonic_us() / 1000, &self.status.metrics);
        let mut scrapes = self.scrapes.lock();
        let page = scrapes.answer(&status, metrics, process.as_ref(), now);
        http::typed(
            StatusCode::OK,
            "text/plain; version=0.0.4; charset=utf-8",
            page,
        )
    }
}
