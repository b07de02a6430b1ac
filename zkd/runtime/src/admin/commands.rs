//! The admin server: Apache ZooKeeper's admin commands, and the probes `/live` and `/ready`.
//!
//! Invariant: a command that bypasses ACLs requires a super user of the configuration. No ACL can
//! grant that right, because a client that finds a znode open can write any ACL.

use std::sync::Arc;
use std::time::{Duration, Instant};

use http_body_util::{BodyExt, Limited};
use hyper::header::AUTHORIZATION;
use hyper::{Method, Response, StatusCode};
use parking_lot::Mutex;
use serde_json::{Value, json};
use zkd_config::DigestAlgorithm;
use zkd_proto::log;
use zkd_proto::prng::Prng;
use zkd_proto::record::data::Id;
use zkd_state::auth;

use super::backup;
use super::body::Body;
use super::diagnostics::{DiagnosticCommand, Diagnostics};
use super::end_session::Operator;
use super::http::{self, Handler, HttpRequest};
use crate::os::clock;
use crate::status::admin::{self, Command};
use crate::status_source::StatusSource;
use crate::storage::SnapshotHandle;
use crate::tls::{self, ReloadableTrust};

/// `/live` fails if the driver does not respond within this time.
const LIVENESS_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum request body size in bytes, for all commands except `restore`.
const BODY_MAX: usize = 64 << 10;

/// Apache's error text while the server is not serving clients.
const NOT_SERVING: &str = "This ZooKeeper instance is not currently serving requests";

/// HTTP handler of the admin port.
pub(super) struct AdminServer {
    pub(super) status: Arc<StatusSource>,
    diagnostics: Arc<Diagnostics>,
    pub(super) snapshots: SnapshotHandle,
    /// Held while the file for a `snapshot` command is prepared.
    pub(super) snapshot_turn: Arc<tokio::sync::Mutex<()>>,
    pub(super) snapshot_rate: RateLimiter,
    pub(super) restore_rate: RateLimiter,
    /// The text of the configuration that the server was started with.
    initial_config: Option<String>,
    /// Trust store that validates certificates for `x509` authentication. If `None`, any
    /// certificate that passed the TLS handshake is accepted.
    x509_trust_store: Option<Arc<ReloadableTrust>>,
}

/// Rate limiter that permits one operation per interval.
pub(super) struct RateLimiter {
    interval: Duration,
    last_permitted_at: Mutex<Option<Instant>>,
}

impl RateLimiter {
    fn new(interval_ms: u64) -> Self {
        Self {
            interval: Duration::from_millis(interval_ms),
            last_permitted_at: Mutex::default(),
        }
    }

    /// Returns true and starts a new interval if the previous interval has elapsed.
    pub(super) fn try_acquire(&self) -> bool {
        let mut last = self.last_permitted_at.lock();
        let is_allowed = last.is_none_or(|last| last.elapsed() >= self.interval);
        if is_allowed {
            *last = Some(Instant::now());
        }
        is_allowed
    }

    /// Ends the current interval, because its operation has failed.
    pub(super) fn release(&self) {
        *self.last_permitted_at.lock() = None;
    }
}

impl Handler for AdminServer {
    async fn handle(&self, request: HttpRequest) -> Response<Body> {
        let is_complete = !self.status.startup_config.admin.is_for_health_checks;
        match request.path() {
            "/live" if is_complete => return self.liveness_probe().await,
            "/ready" if is_complete => return self.readiness_probe(),
            _ => {}
        }

        let url = &self.status.startup_config.admin.command_url;
        let name = match request.path().strip_prefix(url.as_str()) {
            Some("" | "/") => return command_index(url, is_complete),
            Some(rest) if rest.starts_with('/') => rest[1..].to_owned(),
            _ if !is_complete => {
                return http::text(StatusCode::NOT_FOUND, &format!("Commands are at {url}.\n"));
            }
            _ => {
                let text = format!("Commands are at {url}, probes at /live and /ready.\n");
                return http::text(StatusCode::NOT_FOUND, &text);
            }
        };
        let is_post = match *request.method() {
            Method::GET | Method::HEAD => false,
            Method::POST => true,
            _ => return http::text(StatusCode::METHOD_NOT_ALLOWED, "Expected GET or POST.\n"),
        };

        if !is_complete && is_privileged(&name) {
            let error = "this port is open only for health checks; set ZOO_ENABLE_ADMIN_SERVER=yes, or \
                         admin.enableServer=true in a mounted zoo.cfg";
            return error_response(&name, (StatusCode::FORBIDDEN, error.to_owned()));
        }
        if let Some(command) = DiagnosticCommand::find(&name) {
            return self.run_diagnostic(command, is_post, &request).await;
        }

        let Some(command) = Command::find(&name) else {
            let error = format!("Unknown command: {name}");
            return json_response(StatusCode::OK, &admin::bare_response(&name, Some(&error)));
        };
        let name = command.names()[0];
        if command.requires_auth() {
            if !self.status.server.is_serving() {
                return error_response(name, (StatusCode::OK, NOT_SERVING.to_owned()));
            }
            if let Err(rejection) = self.authorize_logged(name, &request) {
                return error_response(name, rejection);
            }
        }
        if command.is_post() != is_post {
            return wrong_method(name, command.is_post());
        }

        match command {
            Command::Snapshot => backup::handle_snapshot_command(self, &request).await,
            Command::ShedConnections => self.shed_connections(request).await,
            Command::Restore => backup::handle_restore_command(self, request).await,
            Command::SetTraceMask => self.set_trace_mask(&request).await,
            _ => self.run_status_command(command).await,
        }
    }
}

impl AdminServer {
    pub(super) fn new(
        diagnostics: Arc<Diagnostics>,
        snapshots: SnapshotHandle,
        trust: Option<Arc<ReloadableTrust>>,
    ) -> Self {
        let status = Arc::clone(&diagnostics.status);
        let interval_ms = status.startup_config.admin.rate_interval_ms;
        // The file may not exist: the configuration can come from environment variables.
        let initial = crate::config_files::read_text(status.startup_config.file.as_ref()).ok();
        Self {
            status,
            diagnostics,
            snapshots,
            snapshot_turn: Arc::default(),
            snapshot_rate: RateLimiter::new(interval_ms),
            restore_rate: RateLimiter::new(interval_ms),
            initial_config: initial.map(|text| zkd_config::without_secrets(&text)),
            x509_trust_store: trust,
        }
    }

    /// Liveness probe: succeeds if the driver responds, even without a leader, because a restart
    /// would not help in that case.
    async fn liveness_probe(&self) -> Response<Body> {
        let response =
            tokio::time::timeout(LIVENESS_TIMEOUT, self.status.driver.request_status(false)).await;
        probe_response("live", matches!(response, Ok(Some(_))))
    }

    /// Readiness probe: succeeds if the server is serving clients.
    fn readiness_probe(&self) -> Response<Body> {
        probe_response("ready", self.status.server.is_serving())
    }

    /// Runs a command that reports the server's status as JSON.
    async fn run_status_command(&self, command: Command) -> Response<Body> {
        let query = command.status_query();
        let peer = self.status.driver.request_status(query.sessions).await;
        let status = self.status.status(query, peer.as_ref()).await;
        let (config, metrics) = (
            self.status.current_config.borrow().clone(),
            Arc::clone(&self.status.metrics),
        );
        let initial = self.initial_config.clone();
        let render =
            move || admin::respond(command, &status, &config, &metrics, initial.as_deref());
        let text = if query.may_have_large_response() {
            let rendered = tokio::task::spawn_blocking(render).await;
            rendered.unwrap_or_default()
        } else {
            render()
        };
        if self.status.server.is_serving() {
            self.status.apply_effect(command.effect());
        }
        http::response(StatusCode::OK, "application/json", text)
    }

    async fn set_trace_mask(&self, request: &HttpRequest) -> Response<Body> {
        let name = Command::SetTraceMask.names()[0];
        let error = "setTraceMask requires long traceMask argument";
        let Some(value) = request.parameter("traceMask") else {
            return json_response(StatusCode::OK, &admin::bare_response(name, Some(error)));
        };
        let Ok(mask) = value.parse() else {
            let error = format!("{error}, got {value}");
            return json_response(StatusCode::OK, &admin::bare_response(name, Some(&error)));
        };
        self.status.store_trace_mask(mask);
        self.run_status_command(Command::SetTraceMask).await
    }

    /// Runs `top` or `end_session`. `top` is privileged because it shows paths and session ids,
    /// whatever the ACLs.
    async fn run_diagnostic(
        &self,
        command: DiagnosticCommand,
        is_post: bool,
        request: &HttpRequest,
    ) -> Response<Body> {
        let name = command.name();
        let server = &self.status.server;
        if !server.is_serving() && !server.is_tree_committed() {
            return error_response(
                name,
                (StatusCode::SERVICE_UNAVAILABLE, NOT_SERVING.to_owned()),
            );
        }

        let ids = match self.authorize_logged(name, request) {
            Ok(ids) => ids,
            Err(rejection) => return error_response(name, rejection),
        };
        if command.is_post() != is_post {
            return wrong_method(name, command.is_post());
        }

        let address = request.client_address(self.status.startup_config.admin.behind_proxy);
        let operator = Operator::remote(&ids, address.unwrap_or(request.peer));
        let query = request.inner.uri().query().unwrap_or_default();
        let (status, response) = self.diagnostics.run(command, query, operator).await;
        json_response(status, &response)
    }

    /// Calls [`Self::authorize`], and logs a rejection of the command `name`.
    fn authorize_logged(
        &self,
        name: &str,
        request: &HttpRequest,
    ) -> Result<Vec<Id>, (StatusCode, String)> {
        self.authorize(request).inspect_err(|(_, error)| {
            log::warn!(peer = %request.peer, "rejected the admin command {name}: {error}");
        })
    }

    /// Checks that the requester is a super user, and returns its identities. The error texts start
    /// with Apache's.
    fn authorize(&self, request: &HttpRequest) -> Result<Vec<Id>, (StatusCode, String)> {
        let reject = |status, cause: &str| {
            let advice = super_user_advice(&self.status.server.options().auth);
            let error = format!("{cause}; the command requires a super user: {advice}");
            (status, error)
        };

        let Some(header) = request.inner.headers().get(AUTHORIZATION) else {
            let cause = "Auth info is missing for the command";
            return Err(reject(StatusCode::UNAUTHORIZED, cause));
        };
        let ids = self.authenticate_header(header.as_bytes(), request);
        let ids = ids.map_err(|reason| {
            self.status.metrics.auth_failed_count.increment();
            let cause = format!("Not authenticated: {reason}");
            reject(StatusCode::UNAUTHORIZED, &cause)
        })?;

        if !ids.iter().any(|id| id.scheme.as_deref() == Some("super")) {
            return Err(reject(StatusCode::FORBIDDEN, "Not authorized"));
        }
        Ok(ids)
    }

    /// Authenticates the requester from an `Authorization` header such as `digest user:password`,
    /// `ip` or `x509`.
    fn authenticate_header(&self, header: &[u8], request: &HttpRequest) -> Result<Vec<Id>, String> {
        let expected = "expected a scheme, optionally followed by a space and credentials";
        let text = std::str::from_utf8(header).map_err(|_| expected)?;
        let mut parts = text.split(' ');
        let scheme = parts.next().unwrap_or_default();
        let data = parts.next();
        if parts.next().is_some() {
            return Err(expected.to_owned());
        }

        match scheme {
            "ip" => {
                let address =
                    request.client_address(self.status.startup_config.admin.behind_proxy)?;
                Ok(auth::initial_ids(address).to_vec())
            }
            "x509" => self.certificate_ids(request),
            _ => {
                let options = &self.status.server.options().auth;
                let data = data.map(str::as_bytes);
                let ids = auth::authenticate(Some(scheme), data, options);
                let ids = ids.map_err(|_| "invalid credentials")?;
                if ids.is_empty() {
                    return Err(format!("scheme {scheme} does not identify a user"));
                }
                Ok(ids)
            }
        }
    }

    fn certificate_ids(&self, request: &HttpRequest) -> Result<Vec<Id>, String> {
        let leaf = request.certificates.first();
        let own = leaf.ok_or(
            "the client presented no certificate; this requires HTTPS and \
             admin.needClientAuth=true",
        )?;
        if let Some(trust) = &self.x509_trust_store {
            let validated = trust.validate(&request.certificates);
            validated.map_err(|error| error.to_string())?;
        }
        let subject = tls::subject(own).ok_or("failed to parse the certificate's subject")?;
        let super_user = self.status.startup_config.tls.super_user.as_deref();
        Ok(auth::certificate_ids(&subject, super_user))
    }

    async fn shed_connections(&self, request: HttpRequest) -> Response<Body> {
        let name = Command::ShedConnections.names()[0];
        let bad_request = |error: &str| {
            json_response(
                StatusCode::BAD_REQUEST,
                &admin::bare_response(name, Some(error)),
            )
        };

        let timeout = request.body_chunk_timeout;
        let body = Limited::new(request.inner.into_body(), BODY_MAX).collect();
        let body = match tokio::time::timeout(timeout, body).await {
            Ok(Ok(body)) => body.to_bytes(),
            Ok(Err(error)) => return bad_request(&format!("failed to read request body: {error}")),
            Err(_) => return bad_request("failed to read request body: timed out"),
        };
        if body.is_empty() {
            return bad_request("Request body is required");
        }

        let value: Value = match serde_json::from_slice(&body) {
            Ok(value) => value,
            Err(error) => return bad_request(&format!("Invalid JSON: {error}")),
        };
        let Some(percentage) = value.get("percentage") else {
            return bad_request("Missing required field: percentage");
        };
        let percentage = percentage.as_u64().filter(|percentage| *percentage <= 100);
        let Some(percentage) = percentage else {
            return bad_request("Percentage must be between 0 and 100");
        };

        let mut prng = Prng::new(clock::monotonic_us());
        let server = &self.status.server;
        let shed = server.shed_connections(|| prng.below(100) < percentage);
        log::info!("closed {shed} client connections: shed_connections requested {percentage} %");

        let mut response = admin::bare_response(name, None);
        response["connections_shed"] = json!(shed);
        response["percentage_requested"] = json!(percentage);
        json_response(StatusCode::OK, &response)
    }
}

/// Describes how a caller becomes a super user. It never advises replacing an existing one, whose
/// password other jobs may use.
fn super_user_advice(config: &auth::AuthConfig) -> String {
    const KEY: &str = "DigestAuthenticationProvider.superDigest";
    const HEADER: &str = "send the header `Authorization: digest super:PASSWORD`";

    if config.super_digest.is_some() {
        return format!("{HEADER}, with the user and the password that {KEY} stands for");
    }
    let hash = match config.digest_algorithm {
        DigestAlgorithm::Md5 => "md5",
        DigestAlgorithm::Sha1 => "sha1",
        DigestAlgorithm::Sha224 => "sha224",
        DigestAlgorithm::Sha256 => "sha256",
        DigestAlgorithm::Sha384 => "sha384",
        DigestAlgorithm::Sha512 => "sha512",
        DigestAlgorithm::Sha512_224 => "sha512-224",
        DigestAlgorithm::Sha512_256 => "sha512-256",
        DigestAlgorithm::Sha3_224 => "sha3-224",
        DigestAlgorithm::Sha3_256 => "sha3-256",
        DigestAlgorithm::Sha3_384 => "sha3-384",
        DigestAlgorithm::Sha3_512 => "sha3-512",
    };
    format!(
        "add the line `{KEY}=super:DIGEST` to zoo.cfg, where DIGEST is the output of `printf %s \
         super:PASSWORD | openssl dgst -{hash} -binary | base64 -w0` for a secret PASSWORD; then \
         restart the server, and {HEADER}"
    )
}

fn pretty(value: &Value) -> String {
    serde_json::to_string_pretty(value).expect("a JSON value always serializes")
}

/// Builds a JSON response.
pub(super) fn json_response(status: StatusCode, value: &Value) -> Response<Body> {
    http::response(status, "application/json", pretty(value))
}

fn error_response(name: &str, (status, error): (StatusCode, String)) -> Response<Body> {
    json_response(status, &admin::bare_response(name, Some(&error)))
}

fn wrong_method(name: &str, needs_post: bool) -> Response<Body> {
    let method = if needs_post { "POST" } else { "GET" };
    let error = format!("{name} requires the {method} method");
    error_response(name, (StatusCode::METHOD_NOT_ALLOWED, error))
}

fn probe_response(name: &str, is_ok: bool) -> Response<Body> {
    let status = if is_ok {
        StatusCode::OK
    } else {
        StatusCode::SERVICE_UNAVAILABLE
    };
    json_response(status, &json!({name: is_ok}))
}

fn is_privileged(name: &str) -> bool {
    DiagnosticCommand::find(name).is_some()
        || Command::find(name).is_some_and(Command::requires_auth)
}

fn command_index(url: &str, is_complete: bool) -> Response<Body> {
    let names = Command::ALL.iter().map(|command| command.names()[0]);
    let names = names.chain(DiagnosticCommand::ALL.map(DiagnosticCommand::name));
    let names = names.filter(|name| is_complete || !is_privileged(name));
    let link = |name| format!("<a href=\"{url}/{name}\">{name}</a>\n<br/>\n");
    let page: String = names.map(link).collect();
    http::response(StatusCode::OK, "text/html; charset=utf-8", page)
}
