//! The few requests that a pod sends to the Kubernetes API: it reads its StatefulSet, that set's
//! pods and claims, and annotates its own claim.
//!
//! Each request is one HTTP/1.0 exchange, so the response ends with the connection.

use std::io::{self, ErrorKind, Read, Write};
use std::net::{IpAddr, TcpStream, ToSocketAddrs};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use std::{env, fs};

use serde_json::{Value, json};
use zkd_config::{TlsConfig, bracket_host};
use zkd_proto::ids::ServerId;

use super::KubernetesOptions;
use crate::tls::TlsClient;

/// Directory in which Kubernetes provides a pod's token, namespace and CA.
const SERVICE_ACCOUNT_DIR: &str = "/var/run/secrets/kubernetes.io/serviceaccount";
/// Annotation of a claim that records whether a server has ever run on it.
const CLAIM_ANNOTATION: &str = "zkd/volume";
/// Annotation of a claim with the version, in hex, of its server's latest list with several voters.
const VERSION_ANNOTATION: &str = "zkd/list-version";
/// Annotation of the StatefulSet with the size of the static ensemble that it takes over.
pub(super) const STATIC_ANNOTATION: &str = "zkd/static-replicas";
/// Timeout for connecting, and for each read and write.
const TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum size of a response. Kubernetes stores no larger object.
const RESPONSE_BYTES_MAX: u64 = 4 << 20;

/// Reason why a request to the Kubernetes API has no result.
#[derive(Debug, thiserror::Error)]
pub(super) enum ApiError {
    #[error("--kubernetes needs a pod with a service account token: {0}")]
    ServiceAccount(io::Error),
    #[error("failed to reach the Kubernetes API: {0}")]
    Io(#[from] io::Error),
    #[error("the Kubernetes API returned status {code}: {message}")]
    Status { code: u16, message: String },
    #[error("the Kubernetes API returned an invalid response")]
    InvalidResponse,
}

impl ApiError {
    /// Returns true if the object or the permission to read it is gone, as after an uninstall.
    pub(super) fn is_permanent(&self) -> bool {
        matches!(
            self,
            Self::Status {
                code: 401 | 403 | 404,
                ..
            }
        )
    }
}

/// The sizes that a StatefulSet specifies.
#[derive(Clone, Copy, Debug)]
pub(super) struct StatefulSetSize {
    /// The desired number of pods; 0 if the StatefulSet is being deleted.
    pub(super) replicas: i64,
    /// The value of [`STATIC_ANNOTATION`].
    pub(super) static_replicas: Option<i64>,
}

/// The state of a pod.
#[derive(Clone, Copy, Debug)]
pub(super) struct PodState {
    pub(super) is_ready: bool,
    pub(super) ip: Option<IpAddr>,
    /// The grace period, if the pod is being deleted.
    pub(super) deletion_grace: Option<Duration>,
    /// The grace period that a deletion has by default.
    pub(super) default_grace: Option<Duration>,
}

/// A server's persistent volume claim.
#[derive(Clone, Copy, Debug)]
pub(super) struct VolumeClaim {
    pub(super) state: ClaimState,
    /// The value of [`VERSION_ANNOTATION`], or 0.
    pub(super) list_version: i64,
    pub(super) is_being_deleted: bool,
}

/// What a claim's annotation records about its volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ClaimState {
    /// No pod has inspected the volume, so it may hold data.
    Unmarked,
    /// The volume was empty, and no server has run on it since.
    Empty,
    /// A server has run on the volume.
    Used,
}

/// Client for the objects of one StatefulSet.
pub(super) struct StatefulSetApi {
    endpoint: Arc<Endpoint>,
    namespace: String,
    name: String,
}

struct Endpoint {
    /// `HOST:PORT`.
    address: String,
    /// The TLS client and the host that the certificate must name; `None` for a proxy.
    tls: Option<(TlsClient, String)>,
}

impl StatefulSetApi {
    /// Creates a client without contacting the API.
    pub(super) fn new(options: &KubernetesOptions) -> Result<Self, ApiError> {
        let (endpoint, namespace) = match options.api_proxy.clone() {
            Some(address) => (Endpoint { address, tls: None }, "default".to_owned()),
            None => Endpoint::in_cluster().map_err(ApiError::ServiceAccount)?,
        };
        Ok(Self {
            endpoint: Arc::new(endpoint),
            namespace,
            name: options.stateful_set.clone(),
        })
    }

    pub(super) fn qualified_name(&self) -> String {
        format!("{}/{}", self.namespace, self.name)
    }

    pub(super) fn claim_name(&self, id: ServerId) -> String {
        format!("data-{}-{id}", self.name)
    }

    pub(super) async fn size(&self) -> Result<StatefulSetSize, ApiError> {
        let (namespace, name) = (&self.namespace, &self.name);
        let path = format!("/apis/apps/v1/namespaces/{namespace}/statefulsets/{name}");
        let set = self.send("GET", path, String::new()).await?;
        let replicas = set["spec"]["replicas"].as_i64();
        let replicas = replicas.ok_or(ApiError::InvalidResponse)?;
        let is_deleted = set["metadata"]["deletionTimestamp"].is_string();
        let annotation = set["metadata"]["annotations"][STATIC_ANNOTATION].as_str();
        let static_replicas = annotation.and_then(|text| text.parse().ok());
        Ok(StatefulSetSize {
            replicas: if is_deleted { 0 } else { replicas },
            static_replicas: static_replicas.filter(|count| *count > 0),
        })
    }

    /// Returns the state of a server's pod, or `None` if there is no such pod.
    pub(super) async fn pod(&self, id: ServerId) -> Result<Option<PodState>, ApiError> {
        let (namespace, name) = (&self.namespace, &self.name);
        let path = format!("/api/v1/namespaces/{namespace}/pods/{name}-{id}");
        Ok(self.get_if_exists(path).await?.map(|pod| {
            let mut conditions = pod["status"]["conditions"].as_array().into_iter().flatten();
            let grace_s = pod["metadata"]["deletionGracePeriodSeconds"].as_u64();
            let default_grace_s = pod["spec"]["terminationGracePeriodSeconds"].as_u64();
            PodState {
                is_ready: conditions.any(|it| it["type"] == "Ready" && it["status"] == "True"),
                ip: pod["status"]["podIP"]
                    .as_str()
                    .and_then(|ip| ip.parse().ok()),
                deletion_grace: grace_s.map(Duration::from_secs),
                default_grace: default_grace_s.map(Duration::from_secs),
            }
        }))
    }

    /// Returns a server's claim, or `None` if there is no such claim.
    pub(super) async fn claim(&self, id: ServerId) -> Result<Option<VolumeClaim>, ApiError> {
        Ok(self.get_if_exists(self.claim_path(id)).await?.map(|claim| {
            let annotations = &claim["metadata"]["annotations"];
            let version = annotations[VERSION_ANNOTATION].as_str();
            let version = version.and_then(|text| i64::from_str_radix(text, 16).ok());
            VolumeClaim {
                state: match annotations[CLAIM_ANNOTATION].as_str() {
                    None => ClaimState::Unmarked,
                    Some("empty") => ClaimState::Empty,
                    Some(_) => ClaimState::Used,
                },
                list_version: version.unwrap_or(0),
                is_being_deleted: claim["metadata"]["deletionTimestamp"].is_string(),
            }
        }))
    }

    pub(super) async fn mark_claim_empty(&self, id: ServerId) -> Result<(), ApiError> {
        self.annotate_claim(id, json!({CLAIM_ANNOTATION: "empty"}))
            .await
    }

    /// Marks a claim as used, and records `list_version` if there is one.
    pub(super) async fn mark_claim_used(
        &self,
        id: ServerId,
        list_version: Option<i64>,
    ) -> Result<(), ApiError> {
        let mut annotations = json!({CLAIM_ANNOTATION: "used"});
        if let Some(version) = list_version {
            annotations[VERSION_ANNOTATION] = format!("{version:x}").into();
        }
        self.annotate_claim(id, annotations).await
    }

    async fn annotate_claim(&self, id: ServerId, annotations: Value) -> Result<(), ApiError> {
        let patch = json!({"metadata": {"annotations": annotations}});
        let response = self.send("PATCH", self.claim_path(id), patch.to_string());
        response.await.map(drop)
    }

    fn claim_path(&self, id: ServerId) -> String {
        let (namespace, name) = (&self.namespace, self.claim_name(id));
        format!("/api/v1/namespaces/{namespace}/persistentvolumeclaims/{name}")
    }

    async fn get_if_exists(&self, path: String) -> Result<Option<Value>, ApiError> {
        match self.send("GET", path, String::new()).await {
            Err(ApiError::Status { code: 404, .. }) => Ok(None),
            result => result.map(Some),
        }
    }

    async fn send(
        &self,
        method: &'static str,
        path: String,
        body: String,
    ) -> Result<Value, ApiError> {
        let endpoint = Arc::clone(&self.endpoint);
        let task = tokio::task::spawn_blocking(move || endpoint.exchange(method, &path, &body));
        parse_response(&task.await.map_err(io::Error::other)??)
    }
}

impl Endpoint {
    /// Returns the API server of this pod's cluster, and the pod's namespace.
    fn in_cluster() -> io::Result<(Self, String)> {
        let variable = |name: &str| {
            env::var(name).map_err(|error| io::Error::other(format!("{name}: {error}")))
        };
        let host = variable("KUBERNETES_SERVICE_HOST")?;
        let port = variable("KUBERNETES_SERVICE_PORT")?;
        let namespace = read_account_file("namespace")?;
        let mut settings = TlsConfig::default().clients;
        settings.trust_store.location = Some(Path::new(SERVICE_ACCOUNT_DIR).join("ca.crt"));
        let client = TlsClient::from_settings(&settings, None).map_err(io::Error::other)?;
        let endpoint = Self {
            address: format!("{}:{port}", bracket_host(&host)),
            tls: Some((client, host)),
        };
        Ok((endpoint, namespace))
    }

    /// Sends one request and returns the whole response.
    fn exchange(&self, method: &str, path: &str, body: &str) -> io::Result<Vec<u8>> {
        let address = self.address.to_socket_addrs()?.next();
        let address = address.ok_or(ErrorKind::AddrNotAvailable)?;
        let socket = TcpStream::connect_timeout(&address, TIMEOUT)?;
        socket.set_read_timeout(Some(TIMEOUT))?;
        socket.set_write_timeout(Some(TIMEOUT))?;
        let head = format!(
            "{method} {path} HTTP/1.0\r\nHost: {}\r\nUser-Agent: zkd\r\n\
             Content-Type: application/merge-patch+json\r\nContent-Length: {}\r\n",
            self.address,
            body.len()
        );
        let Some((client, host)) = &self.tls else {
            return write_and_read(socket, &format!("{head}\r\n{body}"));
        };
        // The kubelet replaces the token before it expires.
        let token = read_account_file("token")?;
        let request = format!("{head}Authorization: Bearer {token}\r\n\r\n{body}");
        write_and_read(client.connect(socket, host)?, &request)
    }
}

fn read_account_file(name: &str) -> io::Result<String> {
    let path = Path::new(SERVICE_ACCOUNT_DIR).join(name);
    match fs::read_to_string(&path) {
        Ok(text) => Ok(text.trim().to_owned()),
        Err(error) => Err(io::Error::other(format!("{}: {error}", path.display()))),
    }
}

fn write_and_read(mut stream: impl Read + Write, request: &str) -> io::Result<Vec<u8>> {
    stream.write_all(request.as_bytes())?;
    let mut response = Vec::new();
    stream.take(RESPONSE_BYTES_MAX).read_to_end(&mut response)?;
    Ok(response)
}

/// Returns the object in a successful response. A failure counts as [`ApiError::Status`] only if
/// the API server itself reports it, so that a proxy's 404 cannot pass for a missing claim.
fn parse_response(response: &[u8]) -> Result<Value, ApiError> {
    let parse = || {
        let (head, body) = str::from_utf8(response).ok()?.split_once("\r\n\r\n")?;
        let code: u16 = head.split_ascii_whitespace().nth(1)?.parse().ok()?;
        Some((code, serde_json::from_str::<Value>(body).ok()?))
    };
    match parse() {
        Some((200, object)) => Ok(object),
        Some((code, status)) if status["kind"] == "Status" => Err(ApiError::Status {
            code,
            message: status["message"].as_str().unwrap_or_default().to_owned(),
        }),
        _ => Err(ApiError::InvalidResponse),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_api_server_can_report_a_missing_object() {
        let parse = |text: &str| parse_response(text.as_bytes());
        let missing = parse("HTTP/1.0 404 Not Found\r\n\r\n{\"kind\":\"Status\"}");
        assert!(missing.unwrap_err().is_permanent());
        for text in [
            "HTTP/1.0 404 Not Found\r\n\r\n404 page not found",
            "HTTP/1.0 200 OK\r\n\r\n{\"metadata\":",
            "",
        ] {
            assert!(matches!(parse(text), Err(ApiError::InvalidResponse)));
        }
    }
}
