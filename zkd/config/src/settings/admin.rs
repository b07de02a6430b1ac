//! The keys of the admin server and of the metrics endpoint.

use std::fmt;

use super::SettingSource::{LenientProperty, StrictProperty, ZooCfgOnly};
use super::{
    EXPECTED_BOOLEAN, EXPECTED_COUNT, EXPECTED_MS, EXPECTED_POSITIVE_MS, Setting, boolean,
    clamp_to_unsigned, java_bool, java_int, positive_ms, text,
};

/// Class name of Apache's Prometheus metrics provider.
const PROMETHEUS_CLASS: &str = "org.apache.zookeeper.metrics.prometheus.PrometheusMetricsProvider";
const DEFAULT_CLASS: &str = "org.apache.zookeeper.metrics.impl.DefaultMetricsProvider";
const NULL_CLASS: &str = "org.apache.zookeeper.metrics.impl.NullMetricsProvider";

/// Settings of the admin server and the Prometheus endpoint.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AdminConfig {
    /// Enables the admin server (`admin.enableServer`).
    pub enabled: bool,
    /// True if only an image's default has enabled the admin server. It then offers only Apache's
    /// unprivileged commands, and the server also starts if the port is taken.
    pub is_for_health_checks: bool,
    /// Bind address of the admin server (`admin.serverAddress`).
    pub address: String,
    /// Port of the admin server (`admin.serverPort`).
    pub port: u16,
    /// URL path prefix of the commands (`admin.commandURL`).
    pub command_url: String,
    /// An idle connection is closed after this many ms (`admin.idleTimeout`).
    pub idle_timeout_ms: u64,
    /// Enables the `snapshot` command (`admin.snapshot.enabled`).
    pub snapshot_enabled: bool,
    /// Enables the `restore` command (`admin.restore.enabled`).
    pub restore_enabled: bool,
    /// Minimum ms between two snapshots, and between two restores
    /// (`admin.rateLimiterIntervalInMS`). 0 means no limit.
    pub rate_interval_ms: u64,
    /// Accepts only HTTPS (`admin.forceHttps`).
    pub force_https: bool,
    /// Accepts both HTTP and HTTPS (`admin.portUnification`).
    pub port_unification: bool,
    /// Requires HTTPS clients to present a certificate (`admin.needClientAuth`).
    pub need_client_auth: bool,
    /// Takes the client address from the `X-Forwarded-For` header
    /// (`IPAuthenticationProvider.usexforwardedfor`).
    pub behind_proxy: bool,
    /// The metrics provider (`metricsProvider.className`).
    pub metrics: MetricsProvider,
    /// Bind address of the Prometheus endpoint (`metricsProvider.httpHost`).
    pub metrics_address: String,
    /// Port of the Prometheus endpoint (`metricsProvider.httpPort`).
    pub metrics_port: u16,
    /// Also exports process metrics (`metricsProvider.exportJvmInfo`).
    pub export_process: bool,
    /// Accepts `top` and `end_session` on a Unix socket (`admin.enableLocalSocket`).
    pub local_socket_enabled: bool,
    /// Latency in ms from which a request is logged (`slowRequestThresholdMs`). 0 logs none.
    pub slow_request_threshold_ms: u64,
    /// Number of namespaces that get their own label in the metrics (`namespaceMetricsMax`).
    pub namespace_labels_max: usize,
}

impl Default for AdminConfig {
    fn default() -> Self {
        Self {
            enabled: false,
            is_for_health_checks: false,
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
            local_socket_enabled: true,
            slow_request_threshold_ms: 1000,
            namespace_labels_max: 100,
        }
    }
}

impl AdminConfig {
    /// Returns true if the admin port accepts HTTPS.
    #[must_use]
    pub fn has_https(&self) -> bool {
        self.force_https || self.port_unification
    }
}

/// How metrics are exported, in addition to `mntr`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MetricsProvider {
    /// No additional export.
    Default,
    /// An HTTP endpoint at `/metrics` for Prometheus.
    Prometheus,
}

impl MetricsProvider {
    fn parse(class: &str) -> Option<Self> {
        match class {
            PROMETHEUS_CLASS => Some(Self::Prometheus),
            // Disabling metrics would save nothing, so treat the null provider as the default.
            DEFAULT_CLASS | NULL_CLASS => Some(Self::Default),
            _ => None,
        }
    }
}

impl fmt::Display for MetricsProvider {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Default => DEFAULT_CLASS,
            Self::Prometheus => PROMETHEUS_CLASS,
        })
    }
}

const EXPECTED_HOST: &str = "a host name or an address";
const EXPECTED_PORT: &str = "a port, 1 to 65535";

fn port(value: &str) -> Option<u16> {
    u16::try_from(java_int(value)?)
        .ok()
        .filter(|port| *port != 0)
}

fn host(value: &str) -> Option<String> {
    text(value.trim_start_matches('[').trim_end_matches(']'))
}

/// Parses an absolute URL path and removes trailing slashes.
fn parse_url_path(value: &str) -> Option<String> {
    let value = value.trim_end_matches('/');
    (value.starts_with('/') && value.is_ascii()).then(|| value.to_owned())
}

pub(super) const ADMIN: &[Setting] = &[
    setting!(
        "admin.enableServer",
        LenientProperty,
        admin.enabled,
        EXPECTED_BOOLEAN,
        java_bool
    ),
    setting!(
        "admin.serverAddress",
        LenientProperty,
        admin.address,
        EXPECTED_HOST,
        host
    ),
    setting!(
        "admin.serverPort",
        LenientProperty,
        admin.port,
        EXPECTED_PORT,
        port
    ),
    setting!(
        "admin.commandURL",
        LenientProperty,
        admin.command_url,
        "a path that begins with /",
        parse_url_path
    ),
    setting!(
        "admin.idleTimeout",
        LenientProperty,
        admin.idle_timeout_ms,
        EXPECTED_POSITIVE_MS,
        positive_ms
    ),
    setting!(
        "admin.snapshot.enabled",
        LenientProperty,
        admin.snapshot_enabled,
        EXPECTED_BOOLEAN,
        java_bool
    ),
    setting!(
        "admin.restore.enabled",
        LenientProperty,
        admin.restore_enabled,
        EXPECTED_BOOLEAN,
        java_bool
    ),
    setting!(
        "admin.rateLimiterIntervalInMS",
        LenientProperty,
        admin.rate_interval_ms,
        EXPECTED_MS,
        |v| java_int(v).map(clamp_to_unsigned)
    ),
    // The next two are security settings, so an invalid value is an error.
    setting!(
        "admin.forceHttps",
        StrictProperty,
        admin.force_https,
        EXPECTED_BOOLEAN,
        boolean
    ),
    setting!(
        "admin.needClientAuth",
        StrictProperty,
        admin.need_client_auth,
        EXPECTED_BOOLEAN,
        boolean
    ),
    setting!(
        "admin.portUnification",
        LenientProperty,
        admin.port_unification,
        EXPECTED_BOOLEAN,
        java_bool
    ),
    setting!(
        "IPAuthenticationProvider.usexforwardedfor",
        LenientProperty,
        admin.behind_proxy,
        EXPECTED_BOOLEAN,
        java_bool
    ),
    setting!(
        "metricsProvider.className",
        ZooCfgOnly,
        admin.metrics,
        "org.apache.zookeeper.metrics.prometheus.PrometheusMetricsProvider or the default",
        MetricsProvider::parse
    ),
    setting!(
        "metricsProvider.httpHost",
        ZooCfgOnly,
        admin.metrics_address,
        EXPECTED_HOST,
        host
    ),
    setting!(
        "metricsProvider.httpPort",
        ZooCfgOnly,
        admin.metrics_port,
        EXPECTED_PORT,
        port
    ),
    setting!(
        "metricsProvider.exportJvmInfo",
        ZooCfgOnly,
        admin.export_process,
        EXPECTED_BOOLEAN,
        java_bool
    ),
    setting!(
        "admin.enableLocalSocket",
        StrictProperty,
        admin.local_socket_enabled,
        EXPECTED_BOOLEAN,
        boolean
    ),
    setting!(
        "slowRequestThresholdMs",
        StrictProperty,
        admin.slow_request_threshold_ms,
        EXPECTED_MS,
        |v: &str| v.parse().ok()
    ),
    setting!(
        "namespaceMetricsMax",
        StrictProperty,
        admin.namespace_labels_max,
        EXPECTED_COUNT,
        |v: &str| v.parse().ok()
    ),
];
