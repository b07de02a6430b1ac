//! What is served over HTTP: the admin server, and the metrics that Prometheus fetches.
//!
//! Both are off unless the configuration asks for them, and each has a port of its own, as with Apache ZooKeeper.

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
/// Connections that are served at a time on each.
const CONNECTIONS_MAX: usize = 64;

/// Opens the ports that the configuration asks for.
///
/// # Errors
/// If one of them cannot be opened, with the key that names another one.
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
            key: "metrics are told by HTTP",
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

/// Who has an identity by certificate is for the trust store of the clients to say, as on their port and as in Apache, if there
/// is one. The admin port itself believes whom other servers believe.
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
            message: format!("{error} ({key} chooses another port)"),
            ..error
        }
    })
}

/// The page that Prometheus fetches.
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
