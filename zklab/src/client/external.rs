//! Turns `--servers` and its options into the addresses and credentials of a running ensemble.

use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::net::TcpSocket;
use zkd_proto::client::ConnectString;
use zkd_proto::record::proto::AuthPacket;
use zkd_runtime::TlsClient;
use zkd_runtime::config_files::{ClientConfigError, ClientOptions, env_var, load_client_login};
use zklab_base::error::{ErrorContext as _, LabError};
use zklab_ensemble::load::{self, ConnectionSettings};
use zklab_ensemble::node::credentials::parse_identity;
use zklab_net::links::UnconnectedSocket;
use zklab_net::probe::four_letter;

use crate::args::external::ExternalArgs;

/// Timeout for a server to report its version.
const VERSION_TIMEOUT: Duration = Duration::from_secs(2);

/// Running ensemble that zklab did not start.
#[derive(Debug)]
pub(super) struct ExternalEnsemble {
    /// One entry for each host of the connect string.
    pub(crate) servers: Vec<ExternalServer>,
    pub(super) credentials_and_tls: Arc<ConnectionSettings>,
}

/// One host of a connect string.
#[derive(Debug)]
pub(super) struct ExternalServer {
    /// Host and port, as the user wrote them.
    pub(crate) name: String,
    /// Addresses of the host that accepted a session, or all of them if none did.
    pub(crate) addresses: Vec<SocketAddr>,
    /// Reason why no address accepted a session.
    pub(crate) error: Option<String>,
}

impl ExternalEnsemble {
    /// Loads the credentials and opens one session at every server. Fails if no server accepts one.
    pub(crate) async fn connect(text: &str, args: &ExternalArgs) -> Result<Self, LabError> {
        let connect_string = ConnectString::parse(text)
            .map_err(|cause| LabError::usage(format!("--servers: {cause}")))?;
        let mut access = load_credentials_and_tls(args).map_err(LabError::usage)?;
        access.chroot = connect_string.chroot;
        let mut servers = Vec::new();
        for (host, port) in &connect_string.hosts {
            servers.push(ExternalServer::probe(host, *port, &mut access).await?);
        }
        // A server that accepts only TLS would log an error for a four-letter word in plaintext.
        if access.tls.is_none() {
            access.is_zkd = are_all_zkd(&servers).await;
        }
        let ensemble = Self {
            servers,
            credentials_and_tls: Arc::new(access),
        };
        let errors: Vec<String> = ensemble.errors().collect();
        if errors.len() == ensemble.servers.len() {
            let cause = format!("no server accepts a session: {}", errors.join("; "));
            return Err(LabError::environment(cause));
        }
        Ok(ensemble)
    }

    /// Returns one message for each server that did not accept a session.
    pub(crate) fn errors(&self) -> impl Iterator<Item = String> {
        let servers = self.servers.iter();
        servers.filter_map(|server| Some(format!("{}: {}", server.name, server.error.as_ref()?)))
    }

    /// Returns the addresses of all servers, including those that may come up later.
    pub(crate) fn addresses(&self) -> Vec<SocketAddr> {
        let servers = self.servers.iter();
        servers
            .flat_map(|server| server.addresses.clone())
            .collect()
    }
}

impl ExternalServer {
    async fn probe(
        host: &str,
        port: u16,
        access: &mut ConnectionSettings,
    ) -> Result<Self, LabError> {
        let name = if host.contains(':') {
            format!("[{host}]:{port}")
        } else {
            format!("{host}:{port}")
        };
        let resolved = (host, port).to_socket_addrs();
        let resolved = resolved.doing(|| format!("--servers: failed to resolve {host}"))?;

        let mut accepting = Vec::new();
        let mut failing = Vec::new();
        let mut errors = Vec::new();
        for address in resolved {
            access.host_names.insert(address, host.to_owned());
            match load::probe_server(address, access).await {
                Ok(()) => accepting.push(address),
                Err(error) => {
                    failing.push(address);
                    errors.push(error);
                }
            }
        }

        errors.dedup();
        let error = accepting.is_empty().then(|| errors.join(", "));
        let addresses = if error.is_some() { failing } else { accepting };
        Ok(Self {
            name,
            addresses,
            error,
        })
    }
}

/// Returns whether the servers that accept sessions are all zkd, or `None` if one of them does not
/// report its version.
async fn are_all_zkd(servers: &[ExternalServer]) -> Option<bool> {
    let mut are_all = true;
    for server in servers.iter().filter(|server| server.error.is_none()) {
        let to = *server.addresses.first()?;
        let socket = if to.is_ipv4() {
            TcpSocket::new_v4()
        } else {
            TcpSocket::new_v6()
        };
        let dial = UnconnectedSocket {
            socket: socket.ok()?,
            to,
        };
        let status = four_letter::send(dial, "srvr", VERSION_TIMEOUT)
            .await
            .ok()?;
        are_all &= status.strip_prefix("Zookeeper version:")?.contains("-zkd-");
    }
    Some(are_all)
}

/// Loads the certificates, keys and credentials.
fn load_credentials_and_tls(args: &ExternalArgs) -> Result<ConnectionSettings, String> {
    let options = ClientOptions {
        tls: args.tls,
        ca: args.ca.as_deref(),
        cert: args.cert.as_deref(),
        password_file: args.password_file.as_deref(),
        jaas: args.jaas.as_deref(),
        properties_file: args.client_configuration.as_deref(),
    };
    let settings = options.load_settings(&env_var).map_err(describe_error)?;
    let tls = settings
        .secure
        .then(|| TlsClient::from_settings(&settings.tls, args.key.as_deref()));

    let from_env = std::env::var("ZKLAB_AUTH").ok();
    let from_env = from_env.filter(|text| !text.is_empty() && args.auth.is_empty());
    let identities = args.auth.iter().chain(&from_env);

    Ok(ConnectionSettings {
        tls: tls.transpose()?,
        login: load_client_login(&settings, &env_var).map_err(describe_error)?,
        identities: identities
            .map(|text| identity_packet(text))
            .collect::<Result<_, _>>()?,
        ..ConnectionSettings::default()
    })
}

/// Returns zklab's message for an error. Unlike `zkd cli`, zklab never ignores a missing section.
fn describe_error(error: ClientConfigError) -> String {
    match error {
        ClientConfigError::UnreadableProperties { file, error } => {
            format!("failed to read {file}: {error}")
        }
        ClientConfigError::SectionNotFound { file, section }
        | ClientConfigError::NoCredentials { file, section } => format!(
            "{file}: expected a section {section} with a username and a password; zklab supports \
             only DIGEST-MD5, not Kerberos"
        ),
        error => error.to_string(),
    }
}

fn identity_packet(text: &str) -> Result<AuthPacket, String> {
    let (scheme, credentials) = parse_identity(text)?;
    Ok(AuthPacket {
        kind: 0,
        scheme: Some(scheme),
        auth: Some(Bytes::from(credentials)),
    })
}
