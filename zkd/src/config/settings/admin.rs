//! The keys of the admin server and of the metrics endpoint.

use std::fmt;

use super::Source::{File, Property, Strict};
use super::{
    BOOLEAN, MILLISECONDS, MILLISECONDS_FROM_ONE, Setting, boolean, from_zero, java_int,
    positive_ms, text, truth,
};

/// Apache's class for metrics that Prometheus fetches.
const PROMETHEUS: &str = "org.apache.zookeeper.metrics.prometheus.PrometheusMetricsProvider";
const DEFAULT: &str = "org.apache.zookeeper.metrics.impl.DefaultMetricsProvider";
const NULL: &str = "org.apache.zookeeper.metrics.impl.NullMetricsProvider";

/// What is served over HTTP beside the clients.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AdminConfig {
    /// There is an admin server (`admin.enableServer`).
    pub enabled: bool,
    /// Where it listens (`admin.serverAddress`).
    pub address: String,
    /// Its port (`admin.serverPort`).
    pub port: u16,
    /// What stands before a command in its URL (`admin.commandURL`).
    pub command_url: String,
    /// A connection that says nothing is closed after this time, in ms (`admin.idleTimeout`).
    pub idle_timeout_ms: u64,
    /// Snapshots may be taken (`admin.snapshot.enabled`).
    pub snapshot_enabled: bool,
    /// The database may be replaced (`admin.restore.enabled`).
    pub restore_enabled: bool,
    /// Time between two snapshots, and between two restores, in ms; 0 for none (`admin.rateLimiterIntervalInMS`).
    pub rate_interval_ms: u64,
    /// Only HTTPS is spoken (`admin.forceHttps`).
    pub force_https: bool,
    /// HTTPS is spoken, too (`admin.portUnification`).
    pub port_unification: bool,
    /// Whoever comes by HTTPS has to show a certificate (`admin.needClientAuth`).
    pub need_client_auth: bool,
    /// Where somebody asks from, a proxy has written into the request (`IPAuthenticationProvider.usexforwardedfor`).
    pub behind_proxy: bool,
    /// Who gets the metrics (`metricsProvider.className`).
    pub metrics: MetricsProvider,
    /// Where Prometheus fetches them (`metricsProvider.httpHost`).
    pub metrics_address: String,
    /// The port for that (`metricsProvider.httpPort`).
    pub metrics_port: u16,
    /// The process is told of, too (`metricsProvider.exportJvmInfo`).
    pub export_process: bool,
}

impl Default for AdminConfig {
    fn default() -> Self {
        Self {
            enabled: false,
            address: "0.0.0.0".to_owned(),
            port: 8080,
            command_url: "/commands".to_owned(),
            idle_timeout_ms: 30_000,
            snapshot_enabled: true,
            restore_enabled: true,
            rate_interval_ms: 300_000,
            force_https: false,
            port_unification: false,
            need_client_auth: false,
            behind_proxy: false,
            metrics: MetricsProvider::Default,
            metrics_address: "0.0.0.0".to_owned(),
            metrics_port: 7000,
            export_process: true,
        }
    }
}

impl AdminConfig {
    /// Whether the admin port speaks HTTPS at all.
    #[must_use]
    pub fn has_https(&self) -> bool {
        self.force_https || self.port_unification
    }
}

/// Who gets the metrics beside `mntr`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MetricsProvider {
    /// Nobody.
    Default,
    /// Whoever fetches `/metrics`.
    Prometheus,
}

impl MetricsProvider {
    fn parse(class: &str) -> Option<Self> {
        match class {
            PROMETHEUS => Some(Self::Prometheus),
            // Without metrics there would be nothing to save.
            DEFAULT | NULL => Some(Self::Default),
            _ => None,
        }
    }
}

impl fmt::Display for MetricsProvider {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Default => DEFAULT,
            Self::Prometheus => PROMETHEUS,
        })
    }
}

const HOST: &str = "a host name or an address";
const PORT: &str = "a port, 1 to 65535";

fn port(value: &str) -> Option<u16> {
    u16::try_from(java_int(value)?)
        .ok()
        .filter(|port| *port != 0)
}

fn host(value: &str) -> Option<String> {
    text(value.trim_start_matches('[').trim_end_matches(']'))
}

/// An absolute path without a slash at its end.
fn url(value: &str) -> Option<String> {
    let value = value.trim_end_matches('/');
    (value.starts_with('/') && value.is_ascii()).then(|| value.to_owned())
}

pub(super) const ADMIN: &[Setting] = &[
    plain!(
        "admin.enableServer",
        Property,
        admin.enabled,
        BOOLEAN,
        truth
    ),
    plain!("admin.serverAddress", Property, admin.address, HOST, host),
    plain!("admin.serverPort", Property, admin.port, PORT, port),
    plain!(
        "admin.commandURL",
        Property,
        admin.command_url,
        "a path that begins with /",
        url
    ),
    plain!(
        "admin.idleTimeout",
        Property,
        admin.idle_timeout_ms,
        MILLISECONDS_FROM_ONE,
        positive_ms
    ),
    plain!(
        "admin.snapshot.enabled",
        Property,
        admin.snapshot_enabled,
        BOOLEAN,
        truth
    ),
    plain!(
        "admin.restore.enabled",
        Property,
        admin.restore_enabled,
        BOOLEAN,
        truth
    ),
    plain!(
        "admin.rateLimiterIntervalInMS",
        Property,
        admin.rate_interval_ms,
        MILLISECONDS,
        |v| java_int(v).map(from_zero)
    ),
    // These guard something.
    plain!(
        "admin.forceHttps",
        Strict,
        admin.force_https,
        BOOLEAN,
        boolean
    ),
    plain!(
        "admin.needClientAuth",
        Strict,
        admin.need_client_auth,
        BOOLEAN,
        boolean
    ),
    plain!(
        "admin.portUnification",
        Property,
        admin.port_unification,
        BOOLEAN,
        truth
    ),
    plain!(
        "IPAuthenticationProvider.usexforwardedfor",
        Property,
        admin.behind_proxy,
        BOOLEAN,
        truth
    ),
    plain!(
        "metricsProvider.className",
        File,
        admin.metrics,
        "org.apache.zookeeper.metrics.prometheus.PrometheusMetricsProvider, or no such line for the default; Apache ZooKeeper \
         does not start with another one either",
        MetricsProvider::parse
    ),
    plain!(
        "metricsProvider.httpHost",
        File,
        admin.metrics_address,
        HOST,
        host
    ),
    plain!(
        "metricsProvider.httpPort",
        File,
        admin.metrics_port,
        PORT,
        port
    ),
    plain!(
        "metricsProvider.exportJvmInfo",
        File,
        admin.export_process,
        BOOLEAN,
        truth
    ),
];
